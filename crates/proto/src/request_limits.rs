//! Limits the memory that a request of a client takes once it is decoded.
//!
//! A limit in bytes does not do that. An empty list element takes 2 bytes in a message and about 100 in memory, so a
//! request of 60 MiB would take gigabytes. So the elements are counted before anything is allocated for them (T47).
//!
//! **Invariant**: each decoder of requests demands [`RequestMessage`], and calls [`check_request`] first. The decoders
//! are [`RequestCodec`], [`Inbound`](crate::Inbound), and that of the generated unary calls.

use std::marker::PhantomData;

use bytes::Buf;
use highwater_types::ErrorCode;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic_prost::ProstCodec;

use crate::{status_from_error, v1};

/// The most messages, strings and map entries in all lists of a request. A request can name 200,000 partitions.
pub const REQUEST_ELEMENTS_MAX: usize = 250_000;
/// The most numbers in all lists of a request. A reassignment has the old and the new replicas of each partition.
pub const REQUEST_NUMBERS_MAX: usize = 2_000_000;
/// The most bytes in one string. An error message that quotes a string takes up to twenty times its size.
const STRING_BYTES_MAX: usize = 64 << 10;
/// The most bytes in all strings of a request. Unlike records, strings are copied.
const ALL_STRINGS_BYTES_MAX: usize = 16 << 20;

/// The request of a gRPC call. `proto-generator` implements this from the descriptors.
pub trait RequestMessage: Message + Default {
    /// The fields that count toward the limits, by number. The calls between nodes have none.
    const FIELDS: Fields;
}

/// The fields of a message that count toward the limits, each with its number.
pub type Fields = &'static [(u32, Field)];

/// A field that takes memory of its own when it is decoded.
#[derive(Debug, Clone, Copy)]
pub enum Field {
    String,
    Message(Fields),
    /// A list of strings or messages, or a map.
    List(&'static Field),
    /// A list of numbers, packed or not.
    Numbers,
}

/// Why a request is not decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Rejection {
    #[error("a request has at most {0} list elements, such as partitions, records and headers: send several")]
    Elements(usize),
    #[error("a request has at most {REQUEST_NUMBERS_MAX} numbers in its lists: send several")]
    Numbers,
    #[error("a request has at most {STRING_BYTES_MAX} bytes in a string, not {0}")]
    LongString(usize),
    #[error("a request has at most {ALL_STRINGS_BYTES_MAX} bytes in all of its strings: send several")]
    StringBytes,
    /// The decoder would notice a field that is longer than its message only after it has decoded that field.
    #[error("the request is not a valid Protobuf message")]
    Malformed,
}

impl From<prost::DecodeError> for Rejection {
    fn from(_: prost::DecodeError) -> Self {
        Self::Malformed
    }
}

/// Fails if the request in the first `length` bytes of `bytes` exceeds a limit. Skips records without reading them.
pub(crate) fn check_request(
    fields: Fields,
    bytes: &(impl Buf + Clone),
    length: usize,
    elements_max: usize,
) -> Result<(), Status> {
    // A short request can't exceed a limit, because each element has at least one byte.
    if fields.is_empty() || length <= elements_max.min(STRING_BYTES_MAX) {
        return Ok(());
    }
    let mut counts = Counts { elements_max, ..Counts::default() };
    let counted = counts.add_message(fields, &mut bytes.clone(), length);
    counted.map_err(|rejection| status_from_error(v1::Error::new(ErrorCode::InvalidRequest, rejection.to_string())))
}

/// The elements, numbers and string bytes of a request, up to some position.
#[derive(Default)]
struct Counts {
    elements: usize,
    elements_max: usize,
    numbers: usize,
    string_bytes: usize,
}

impl Counts {
    /// Counts the message in the next `length` bytes.
    fn add_message(&mut self, fields: Fields, bytes: &mut impl Buf, length: usize) -> Result<(), Rejection> {
        let after = bytes.remaining() - length;
        while bytes.remaining() > after {
            let (number, wire_type) = decode_key(bytes)?;
            let field = fields.iter().find(|(known, _)| *known == number).map(|(_, field)| *field);
            if let Some(field) = field.filter(|_| wire_type == WireType::LengthDelimited) {
                let length = usize::try_from(decode_varint(bytes)?).unwrap_or(usize::MAX);
                if length > bytes.remaining().saturating_sub(after) {
                    return Err(Rejection::Malformed);
                }
                self.add_field(field, bytes, length)?;
            } else {
                self.numbers += usize::from(matches!(field, Some(Field::Numbers)));
                skip_field(wire_type, number, bytes, DecodeContext::default())?;
            }
            self.check()?;
        }
        if bytes.remaining() == after { Ok(()) } else { Err(Rejection::Malformed) }
    }

    /// Counts the value of a field in the next `length` bytes.
    fn add_field(&mut self, field: Field, bytes: &mut impl Buf, length: usize) -> Result<(), Rejection> {
        match field {
            Field::Message(fields) => return self.add_message(fields, bytes, length),
            Field::List(element) => {
                self.elements += 1;
                return self.add_field(*element, bytes, length);
            }
            Field::String if length > STRING_BYTES_MAX => return Err(Rejection::LongString(length)),
            Field::String => {
                self.string_bytes += length;
                bytes.advance(length);
            }
            Field::Numbers => {
                let mut packed = bytes.take(length);
                while packed.has_remaining() {
                    // Only the last byte of a varint is below 128.
                    self.numbers += packed.chunk().iter().filter(|byte| **byte < 0x80).count();
                    packed.advance(packed.chunk().len());
                }
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Rejection> {
        if self.elements > self.elements_max {
            Err(Rejection::Elements(self.elements_max))
        } else if self.numbers > REQUEST_NUMBERS_MAX {
            Err(Rejection::Numbers)
        } else if self.string_bytes > ALL_STRINGS_BYTES_MAX {
            Err(Rejection::StringBytes)
        } else {
            Ok(())
        }
    }
}

/// The codec of a server, with responses `R` and requests `Q`. It checks each request after its decompression.
pub struct RequestCodec<R, Q> {
    elements_max: usize,
    messages: PhantomData<fn(R) -> Q>,
}

impl<R, Q> RequestCodec<R, Q> {
    /// Creates a codec with another limit than [`REQUEST_ELEMENTS_MAX`].
    pub fn with_elements_max(elements_max: usize) -> Self {
        Self { elements_max, messages: PhantomData }
    }
}

impl<R, Q> Default for RequestCodec<R, Q> {
    fn default() -> Self {
        Self::with_elements_max(REQUEST_ELEMENTS_MAX)
    }
}

impl<R: Message + 'static, Q: RequestMessage + 'static> Codec for RequestCodec<R, Q> {
    type Encode = R;
    type Decode = Q;
    type Encoder = <ProstCodec<R, Q> as Codec>::Encoder;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<R, Q>::default().encoder()
    }

    fn decoder(&mut self) -> Self {
        Self::with_elements_max(self.elements_max)
    }
}

impl<R, Q: RequestMessage> Decoder for RequestCodec<R, Q> {
    type Item = Q;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Q>, Status> {
        // tonic has the whole message in one chunk.
        check_request(Q::FIELDS, &message.chunk(), message.remaining(), self.elements_max)?;
        Q::decode(message).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count<Q: RequestMessage>(bytes: &[u8]) -> Result<[usize; 3], Rejection> {
        let mut counts = Counts { elements_max: REQUEST_ELEMENTS_MAX, ..Counts::default() };
        counts.add_message(Q::FIELDS, &mut &*bytes, bytes.len())?;
        Ok([counts.elements, counts.numbers, counts.string_bytes])
    }

    #[test]
    fn nested_lists_maps_and_numbers_are_counted() {
        let request = v1::CreateTopicRequest {
            name: "orders".to_owned(),
            configs: [("key".to_owned(), "value".to_owned())].into(),
            assignments: vec![v1::ReplicaAssignment { replicas: vec![1, 300, 70_000] }; 2],
            ..Default::default()
        };
        assert_eq!(count::<v1::CreateTopicRequest>(&request.encode_to_vec()), Ok([3, 6, 14]));
    }

    #[test]
    fn records_do_not_count_as_strings() {
        let header = v1::RecordHeader { name: "h".to_owned(), value: Some("2".into()) };
        let record =
            v1::PublishRecord { value: Some(vec![0x12; 300].into()), headers: vec![header; 2], ..Default::default() };
        let request = v1::PublishRequest { records: vec![record, Default::default()], ..Default::default() };
        assert_eq!(count::<v1::PublishRequest>(&request.encode_to_vec()), Ok([4, 0, 2]));
    }

    #[test]
    fn a_reassignment_of_200_000_partitions_is_valid() {
        let mut partition =
            v1::PartitionReassignment { planned_from: vec![1001, 1002, 1003, 1004, 1005], ..Default::default() };
        partition.target.get_or_insert_default().replicas = vec![1006, 1007, 1008, 1009, 1010];
        let one = v1::ReassignPartitionsRequest { partitions: vec![partition], ..Default::default() }.encode_to_vec();
        assert_eq!(count::<v1::ReassignPartitionsRequest>(&one.repeat(200_000)), Ok([200_000, 2_000_000, 0]));
    }

    #[test]
    fn strings_are_limited_alone_and_together() {
        let count = |length, strings| {
            let request = v1::GetMetadataRequest { topics: vec!["t".repeat(length); strings] };
            count::<v1::GetMetadataRequest>(&request.encode_to_vec())
        };
        assert_eq!(count(STRING_BYTES_MAX, 256), Ok([256, 0, ALL_STRINGS_BYTES_MAX]));
        assert_eq!(count(STRING_BYTES_MAX, 257), Err(Rejection::StringBytes));
        assert_eq!(count(STRING_BYTES_MAX + 1, 1), Err(Rejection::LongString(STRING_BYTES_MAX + 1)));
    }

    #[test]
    fn a_field_that_is_longer_than_its_message_is_rejected() {
        // A record of 2 bytes has a header of 4 bytes.
        assert_eq!(count::<v1::PublishRequest>(&[0x12, 2, 0x1a, 4, 0x0a, 0, 0x0a, 0]), Err(Rejection::Malformed));
    }
}
