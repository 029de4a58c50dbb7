//! Encodes gRPC messages without copying the records in them.
//!
//! tonic's encoder copies a whole message into one buffer. This one makes several pieces: small buffers with the
//! fields, and between them the buffers that hold the records. The transport sends them one after the other.
//!
//! **Invariant**: all pieces together are a normal protobuf encoding of the message. So peers need no support for
//! this.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use futures::Stream;
use http::{HeaderMap, HeaderValue, header};
use http_body::Frame;
use prost::Message;
use tonic::Status;
use tonic::body::Body;

/// Records smaller than this are copied, because a piece of its own would cost more.
const COPY_BELOW_BYTES: usize = 4 << 10;
/// The length of the prefix of a gRPC message: 1 byte tells whether the message is compressed, and 4 bytes state its
/// length.
pub const PREFIX_BYTES: usize = 5;

/// An encoded message, as a list of pieces.
#[derive(Debug, Default)]
pub struct VectoredMessage {
    pieces: VecDeque<Bytes>,
    /// Encoded fields after the last piece.
    tail: BytesMut,
    /// The length of the whole message in bytes.
    len: usize,
    guard: Option<Box<dyn Debug + Send>>,
}

/// The last piece of a message. The transport drops it once the whole message is written, or the stream has ended.
struct LastPiece {
    piece: Bytes,
    _guard: Box<dyn Debug + Send>,
}

impl AsRef<[u8]> for LastPiece {
    fn as_ref(&self) -> &[u8] {
        &self.piece
    }
}

impl VectoredMessage {
    /// Creates an empty message, to which fields can be added.
    pub fn new() -> Self {
        Self::default()
    }

    /// Encodes `message` in the usual way, into one piece.
    pub fn encode(message: &impl Message) -> Self {
        let mut this = Self::new();
        this.fields(message);
        this
    }

    /// Adds the fields of `message` to this message.
    pub fn fields(&mut self, message: &impl Message) {
        let len = message.encoded_len();
        self.len += len;
        self.tail.reserve(len);
        // Encoding fails only if the buffer is too small, and a `BytesMut` grows.
        let _ = message.encode(&mut self.tail);
    }

    /// Adds a nested message as field number `tag`. It has the fields of `message`, and `payload` as field number
    /// `payload_tag`. That field must be empty in `message`.
    pub fn field_with_payload(&mut self, tag: u32, message: &impl Message, payload_tag: u32, payload: &[Bytes]) {
        let payload_len: usize = payload.iter().map(Bytes::len).sum();
        let payload_head_len = match payload_len {
            0 => 0,
            len => prost::encoding::key_len(payload_tag) + prost::encoding::encoded_len_varint(len as u64),
        };
        let message_len = message.encoded_len() + payload_head_len + payload_len;
        let before = self.tail.len();
        put_key(&mut self.tail, tag);
        prost::encoding::encode_varint(message_len as u64, &mut self.tail);
        let _ = message.encode(&mut self.tail);
        if payload_len > 0 {
            put_key(&mut self.tail, payload_tag);
            prost::encoding::encode_varint(payload_len as u64, &mut self.tail);
        }
        self.len += self.tail.len() - before + payload_len;
        for piece in payload {
            if piece.len() < COPY_BELOW_BYTES {
                self.tail.extend_from_slice(piece);
            } else {
                self.end_piece();
                self.pieces.push_back(piece.clone());
            }
        }
    }

    /// Adds `message` as field number `tag`, without copying its payloads.
    pub fn nested_field(&mut self, tag: u32, message: Self) {
        debug_assert!(message.guard.is_none(), "only the outer message has a guard");
        let before = self.tail.len();
        put_key(&mut self.tail, tag);
        prost::encoding::encode_varint(message.len as u64, &mut self.tail);
        self.len += self.tail.len() - before + message.len;
        if !message.pieces.is_empty() {
            self.end_piece();
            self.pieces.extend(message.pieces);
        }
        self.tail.unsplit(message.tail);
    }

    /// Returns the length of the message, without the gRPC prefix.
    pub fn encoded_len(&self) -> usize {
        self.len
    }

    /// Keeps `guard` for as long as the message is in memory, also after the transport has taken its pieces.
    pub fn keep_until_sent(&mut self, guard: impl Debug + Send + 'static) {
        self.guard = Some(Box::new(guard));
    }

    /// Makes the encoded fields so far a piece.
    fn end_piece(&mut self) {
        if !self.tail.is_empty() {
            self.pieces.push_back(self.tail.split().freeze());
        }
    }

    /// Returns the pieces, beginning with the gRPC prefix.
    pub fn into_frames(mut self) -> VecDeque<Bytes> {
        self.end_piece();
        let mut prefix = BytesMut::with_capacity(PREFIX_BYTES + self.pieces.front().map_or(0, Bytes::len));
        prefix.put_u8(0);
        // Limits on requests keep messages far below 4 GiB.
        prefix.put_u32(u32::try_from(self.len).unwrap_or(u32::MAX));
        // The first piece is usually small. It is sent together with the prefix.
        if let Some(first) = self.pieces.front().filter(|first| first.len() < COPY_BELOW_BYTES) {
            prefix.extend_from_slice(first);
            self.pieces.pop_front();
        }
        self.pieces.push_front(prefix.freeze());
        if let (Some(guard), Some(last)) = (self.guard, self.pieces.back_mut()) {
            *last = Bytes::from_owner(LastPiece { piece: std::mem::take(last), _guard: guard });
        }
        self.pieces
    }
}

/// Writes the key of a length-delimited field.
fn put_key(out: &mut BytesMut, tag: u32) {
    prost::encoding::encode_key(tag, prost::encoding::WireType::LengthDelimited, out);
}

/// Creates a gRPC response with the messages of `stream`. An error ends the response, with its status.
pub fn response(stream: impl Stream<Item = Result<VectoredMessage, Status>> + Send + 'static) -> http::Response<Body> {
    let body = VectoredBody { stream: Box::pin(stream), frames: VecDeque::new(), state: BodyState::Open };
    let mut response = http::Response::new(Body::new(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

#[derive(PartialEq, Eq)]
enum BodyState {
    Open,
    Ended,
}

/// The body of a gRPC response: the pieces of each message, and the status as trailers.
struct VectoredBody {
    stream: Pin<Box<dyn Stream<Item = Result<VectoredMessage, Status>> + Send>>,
    /// The pieces of the current message that were not sent yet.
    frames: VecDeque<Bytes>,
    state: BodyState,
}

impl http_body::Body for VectoredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.state == BodyState::Ended {
            return Poll::Ready(None);
        }
        if let Some(frame) = self.frames.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(frame))));
        }
        let status = match ready!(self.stream.as_mut().poll_next(cx)) {
            Some(Ok(message)) => {
                self.frames = message.into_frames();
                // There is at least one piece, which has the prefix.
                let first = self.frames.pop_front().unwrap_or_default();
                return Poll::Ready(Some(Ok(Frame::data(first))));
            }
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.state = BodyState::Ended;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.state == BodyState::Ended
    }
}

#[cfg(test)]
mod tests {
    use crate::v1::{FetchPartitionResult, FetchResponse};

    use super::*;

    fn result(partition: u32, records: Vec<u8>) -> FetchPartitionResult {
        FetchPartitionResult {
            topic_id: Bytes::from_static(&[7; 16]),
            partition,
            high_watermark: 12,
            log_start_offset: 3,
            records: records.into(),
            leader_epoch: -1,
            ..FetchPartitionResult::default()
        }
    }

    /// The payloads have no, one or several pieces, small and large ones.
    #[test]
    fn the_pieces_decode_to_the_same_message() {
        let sizes: &[&[usize]] = &[&[], &[1], &[100, 5000], &[70_000], &[5000, 3, 4, 9000, 1], &[4096, 4095]];
        let mut encoded = VectoredMessage::new();
        let mut expected = FetchResponse { request_id: 99, ..FetchResponse::default() };
        encoded.fields(&expected);
        for (i, sizes) in sizes.iter().enumerate() {
            let pieces: Vec<Bytes> = sizes.iter().map(|n| Bytes::from(vec![i as u8 + 1; *n])).collect();
            expected.partitions.push(result(i as u32, pieces.concat()));
            encoded.field_with_payload(2, &result(i as u32, Vec::new()), 7, &pieces);
        }
        let len = encoded.len;
        let wire: Vec<u8> = encoded.into_frames().into_iter().flatten().collect();
        assert_eq!(wire[0], 0);
        assert_eq!(u32::from_be_bytes(wire[1..5].try_into().unwrap()) as usize, len);
        assert_eq!(wire.len(), len + PREFIX_BYTES);
        assert_eq!(FetchResponse::decode(&wire[5..]).unwrap(), expected);
    }

    #[test]
    fn a_nested_message_decodes_with_its_payloads() {
        use crate::v1::{AcquiredPartition, ShareFetched, ShareResponse, share_response};
        for sizes in [&[][..], &[10], &[5000], &[10, 5000, 10]] {
            let mut nested = VectoredMessage::new();
            let mut partitions = Vec::new();
            for size in sizes {
                let (head, records) = (AcquiredPartition::default(), Bytes::from(vec![7; *size]));
                nested.field_with_payload(1, &head, 5, std::slice::from_ref(&records));
                partitions.push(AcquiredPartition { records, ..head });
            }
            let head = ShareResponse { request_id: 99, ..ShareResponse::default() };
            let mut encoded = VectoredMessage::encode(&head);
            encoded.nested_field(4, nested);
            let result = Some(share_response::Result::Fetched(ShareFetched { partitions, withheld_bytes: 0 }));
            let expected = ShareResponse { result, ..head };
            assert_eq!(encoded.encoded_len(), expected.encoded_len());
            let wire: Vec<u8> = encoded.into_frames().into_iter().flatten().collect();
            assert_eq!(ShareResponse::decode(&wire[PREFIX_BYTES..]).unwrap(), expected);
        }
    }

    #[test]
    fn large_payloads_are_not_copied() {
        let piece = Bytes::from(vec![1; 64 << 10]);
        let mut encoded = VectoredMessage::new();
        encoded.field_with_payload(2, &result(0, Vec::new()), 7, std::slice::from_ref(&piece));
        let frames = encoded.into_frames();
        assert_eq!(frames.len(), 2);
        assert_eq!(frames[1].as_ptr(), piece.as_ptr());
    }
}
