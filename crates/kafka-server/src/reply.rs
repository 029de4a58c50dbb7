//! Encodes responses. A response may consist of several chunks that are written one after the other, so that the
//! records of a fetch are never copied.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::Encodable;

/// Size of the length that each frame begins with.
const LENGTH_BYTES: usize = 4;

/// A response can't be encoded. This is a bug: a field has a value that the version of the response does not have.
#[derive(Debug, thiserror::Error)]
#[error("the response can't be encoded: {0}")]
pub(crate) struct EncodeError(String);

/// The header of a response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyHeader {
    pub correlation_id: i32,
    /// The header ends with tagged fields. This broker sends none, so they are a zero byte.
    pub is_flexible: bool,
}

impl ReplyHeader {
    const fn len(self) -> usize {
        4 + self.is_flexible as usize
    }

    fn write_to(self, out: &mut BytesMut) {
        out.put_i32(self.correlation_id);
        if self.is_flexible {
            out.put_u8(0);
        }
    }
}

/// Encodes a response as a frame: length, header and message.
pub(crate) fn encode_frame<M: Encodable>(header: ReplyHeader, message: &M, version: i16) -> Result<Bytes, EncodeError> {
    let size = message.compute_size(version).map_err(|error| EncodeError(error.to_string()))?;
    let mut out = BytesMut::with_capacity(LENGTH_BYTES + header.len() + size);
    out.put_bytes(0, LENGTH_BYTES);
    header.write_to(&mut out);
    message.encode(&mut out, version).map_err(|error| EncodeError(error.to_string()))?;
    let length = frame_length(out.len() - LENGTH_BYTES)?;
    out[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(out.freeze())
}

fn frame_length(length: usize) -> Result<i32, EncodeError> {
    i32::try_from(length).map_err(|_| EncodeError(format!("{length} bytes are more than a frame can have")))
}

/// A response that is encoded by hand. Payloads, such as record batches, become chunks of their own and are not copied.
pub(crate) struct VectoredReply {
    /// The finished chunks. The first one begins with the frame's length, which is filled in at the end.
    chunks: Vec<Bytes>,
    /// The fields since the last payload.
    fields: BytesMut,
    /// Number of bytes in `chunks`.
    chunk_bytes: usize,
}

impl VectoredReply {
    pub(crate) fn new(header: ReplyHeader) -> Self {
        let mut fields = BytesMut::with_capacity(256);
        fields.put_bytes(0, LENGTH_BYTES);
        header.write_to(&mut fields);
        Self { chunks: Vec::new(), fields, chunk_bytes: 0 }
    }

    /// Returns the buffer for the fields that come next.
    pub(crate) fn fields(&mut self) -> &mut BytesMut {
        &mut self.fields
    }

    /// Appends a payload behind the fields that were written so far.
    pub(crate) fn push_payload(&mut self, payload: Bytes) {
        if !payload.is_empty() {
            let fields = self.fields.split().freeze();
            self.chunk_bytes += fields.len() + payload.len();
            self.chunks.extend([fields, payload]);
        }
    }

    /// Writes the length into the frame, and returns its chunks.
    pub(crate) fn finish(mut self) -> Result<Vec<Bytes>, EncodeError> {
        self.chunk_bytes += self.fields.len();
        let length = frame_length(self.chunk_bytes - LENGTH_BYTES)?;
        match self.chunks.first_mut() {
            None => self.fields[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes()),
            Some(first) => {
                // Nothing else refers to the first chunk, so `from` does not copy it.
                let mut head = BytesMut::from(std::mem::take(first));
                head[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
                *first = head.freeze();
            }
        }
        if !self.fields.is_empty() {
            self.chunks.push(self.fields.freeze());
        }
        Ok(self.chunks)
    }
}

/// Writes an unsigned varint.
pub(crate) fn put_varint(out: &mut BytesMut, mut value: u32) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Writes the length of an array, a string or bytes in a flexible version. Every length fits, as responses are bounded.
pub(crate) fn put_count(out: &mut BytesMut, count: usize) {
    put_varint(out, count as u32 + 1);
}

/// Writes a string in a flexible version. `None` stands for null.
pub(crate) fn put_text(out: &mut BytesMut, text: Option<&str>) {
    match text {
        None => put_varint(out, 0),
        Some(text) => {
            put_count(out, text.len());
            out.put_slice(text.as_bytes());
        }
    }
}
