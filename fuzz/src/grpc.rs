//! The gRPC streams that [`Inbound`] reads.

use std::convert::Infallible;
use std::fmt::Debug;

use bytes::Bytes;
use highwater_proto::{Inbound, internal, v1};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tonic::Code;
use tonic::body::Body;

use crate::block_on;
use crate::memory::with_memory_limit;

/// Far above the limit on memory, so that an allocation for a stated length is noticed.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// A stream has the same messages and the same status whatever pieces it arrives in, and takes memory in proportion to
/// the bytes received. The first byte chooses the type of the messages, and the second one the size of the pieces.
pub fn check_stream(input: &[u8]) -> bool {
    let [kind, size, bytes @ ..] = input else { return false };
    let size = usize::from(*size) + 1;
    match kind % 5 {
        0 => check_messages::<v1::ProduceRequest>(bytes, size, Inbound::of_request),
        1 => check_messages::<v1::FetchRequest>(bytes, size, Inbound::of_request),
        2 => check_messages::<v1::ShareRequest>(bytes, size, Inbound::of_request),
        3 => check_messages::<internal::ReplicaFetchRequest>(bytes, size, Inbound::of_request),
        _ => check_messages::<internal::ReplicaFetchResponse>(bytes, size, responses),
    }
}

fn responses<T: Message + Default>(body: Body, message_bytes_max: usize) -> Inbound<T> {
    Inbound::of_response(tonic::codegen::http::Response::new(body), message_bytes_max).expect("the status is OK")
}

fn check_messages<T: Message + Default + PartialEq + Debug>(
    bytes: &[u8],
    piece_size: usize,
    read: fn(Body, usize) -> Inbound<T>,
) -> bool {
    let pieces: Vec<Result<_, Infallible>> =
        bytes.chunks(piece_size).map(|piece| Ok(Frame::data(Bytes::copy_from_slice(piece)))).collect();
    let body = Body::new(StreamBody::new(futures::stream::iter(pieces)));
    let mut inbound = read(body, MESSAGE_BYTES_MAX);
    let mut rest = bytes;
    loop {
        // An empty element of two bytes becomes a struct of several hundred, in a list that doubles as it grows.
        let found = with_memory_limit(1024 * bytes.len() + (64 << 10), || block_on(inbound.message()));
        let found = found.map_err(|status| status.code());
        assert_eq!(found, expected_message(&mut rest));
        if !matches!(found, Ok(Some(_))) {
            assert!(matches!(block_on(inbound.message()), Ok(None)), "the stream continues after its end");
            return found.is_ok();
        }
    }
}

/// Takes the next message from a stream that is in one piece.
fn expected_message<T: Message + Default>(bytes: &mut &[u8]) -> Result<Option<T>, Code> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let (&[compression, length @ ..], rest) = bytes.split_first_chunk::<5>().ok_or(Code::Internal)?;
    let length = u32::from_be_bytes(length) as usize;
    if compression != 0 {
        return Err(Code::Unimplemented);
    }
    if length > MESSAGE_BYTES_MAX {
        return Err(Code::OutOfRange);
    }
    let (message, rest) = rest.split_at_checked(length).ok_or(Code::Internal)?;
    *bytes = rest;
    T::decode(message).map(Some).map_err(|_| Code::InvalidArgument)
}

/// Returns a stream of two messages for each type.
pub fn samples() -> Vec<Vec<u8>> {
    let records = Bytes::from_static(&[7; 20]);
    let produced = v1::ProducePartition { records: records.clone(), ..Default::default() };
    let fetched = internal::ReplicaFetchPartitionResult { records, ..Default::default() };
    let messages = [
        v1::ProduceRequest { request_id: 300, partitions: vec![produced], ..Default::default() }.encode_to_vec(),
        v1::FetchRequest { rack: "rack".to_owned(), ..Default::default() }.encode_to_vec(),
        v1::ShareRequest { acknowledgements: vec![Default::default()], ..Default::default() }.encode_to_vec(),
        internal::ReplicaFetchRequest { partitions: vec![Default::default()], ..Default::default() }.encode_to_vec(),
        internal::ReplicaFetchResponse { partitions: vec![fetched], ..Default::default() }.encode_to_vec(),
    ];
    let stream = |(kind, message): (u8, Vec<u8>)| {
        let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        [vec![kind, 6], framed.repeat(2)].concat()
    };
    (0..).zip(messages).map(stream).collect()
}
