//! Complete record batches, as slices of the buffer in which they arrived.
//!
//! **Invariant**: a [`Batch`] has all of its bytes and a valid header. Its CRC was checked, unless it was made
//! by [`Batch::from_bytes_unchecked_crc`].

use bytes::Bytes;
use highwater_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, TimestampMs};

use crate::compression::DecompressError;
use crate::header::{self, Attributes, BatchHeader, at};
use crate::{BatchError, Compression, Records};

/// A complete record batch: its bytes and its parsed header. Clones share the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    header: BatchHeader,
    bytes: Bytes,
}

impl Batch {
    /// Parses `bytes`, which must be exactly one batch, and checks header and CRC.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, BatchError> {
        let length = whole_len(&bytes)?;
        check_crc(&bytes[..length])?;
        Self::parse_exactly(bytes, length)
    }

    /// Like [`Batch::from_bytes`], but does not check the CRC. For callers that have checked it or will do so.
    pub fn from_bytes_unchecked_crc(bytes: Bytes) -> Result<Self, BatchError> {
        let length = whole_len(&bytes)?;
        Self::parse_exactly(bytes, length)
    }

    fn parse_exactly(bytes: Bytes, length: usize) -> Result<Self, BatchError> {
        match bytes.len() - length {
            0 => Ok(Self { header: BatchHeader::parse(&bytes)?, bytes }),
            extra => Err(BatchError::Trailing { at: 0, extra }),
        }
    }

    pub fn header(&self) -> &BatchHeader {
        &self.header
    }
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Returns the batch's records. Decompresses them if necessary, and fails if that yields more than
    /// `limit_bytes`. Records that are not compressed are slices of this batch.
    pub fn records(&self, limit_bytes: usize) -> Result<Records, BatchError> {
        self.unpack(limit_bytes).map(|unpacked| unpacked.records())
    }

    /// Returns the batch with another greatest timestamp and the matching CRC.
    pub(crate) fn with_max_timestamp(self, max_timestamp: TimestampMs) -> Self {
        let mut bytes = Vec::from(self.bytes);
        header::put(&mut bytes, at::MAX_TIMESTAMP, max_timestamp.get().to_be_bytes());
        let crc = put_crc(&mut bytes);
        Self { header: BatchHeader { max_timestamp, crc, ..self.header }, bytes: bytes.into() }
    }
}

pub(crate) fn decompress_error(codec: Compression, limit: usize, error: DecompressError) -> BatchError {
    match error {
        DecompressError::TooLarge => BatchError::DecompressedTooLarge { at: 0, limit },
        DecompressError::Corrupt(reason) => BatchError::Decompress { at: 0, codec, reason },
    }
}

/// Splits `bytes` into batches and checks their headers and CRCs. Does not check that the offsets of one batch
/// continue those of the batch before it; the log does. If one batch is invalid, no batch is returned, and the
/// error states the position at which that batch starts.
pub fn split(bytes: Bytes) -> Result<Vec<Batch>, BatchError> {
    split_with(bytes, false)
}

/// Like [`split`], but leaves out an incomplete batch at the end. Kafka's responses to fetch requests can end
/// with one.
pub fn split_prefix(bytes: Bytes) -> Result<Vec<Batch>, BatchError> {
    split_with(bytes, true)
}

fn split_with(bytes: Bytes, may_be_cut: bool) -> Result<Vec<Batch>, BatchError> {
    let mut batches = Vec::new();
    let mut start = 0;
    while start < bytes.len() {
        let rest = &bytes[start..];
        let length = match whole_len(rest) {
            Err(BatchError::Truncated { .. }) if may_be_cut => break,
            result => result.map_err(|error| error.shifted(start))?,
        };
        check_crc(&rest[..length]).map_err(|error| error.shifted(start))?;
        let header = BatchHeader::parse(rest).map_err(|error| error.shifted(start))?;
        batches.push(Batch { header, bytes: bytes.slice(start..start + length) });
        start += length;
    }
    Ok(batches)
}

/// Returns the length in bytes of the batch at the start of `bytes`. Fails if the batch is incomplete.
pub(crate) fn whole_len(bytes: &[u8]) -> Result<usize, BatchError> {
    let needed = header::total_len(bytes)?;
    if needed > bytes.len() {
        return Err(BatchError::Truncated { at: 0, needed, found: bytes.len() });
    }
    Ok(needed)
}

/// Checks the CRC of `batch`, which must be exactly one batch.
pub(crate) fn check_crc(batch: &[u8]) -> Result<(), BatchError> {
    let stated = u32::from_be_bytes(header::field(batch, at::CRC));
    let computed = crc32c::crc32c(&batch[at::ATTRIBUTES..]);
    if stated == computed { Ok(()) } else { Err(BatchError::Crc { at: 0, stated, computed }) }
}

/// Computes the CRC of `batch`, which must be exactly one batch, and writes it into the header.
pub(crate) fn put_crc(batch: &mut [u8]) -> u32 {
    let crc = crc32c::crc32c(&batch[at::ATTRIBUTES..]);
    header::put(batch, at::CRC, crc.to_be_bytes());
    crc
}

/// Writes base offset and leader epoch into a batch. The CRC stays valid, because it does not cover them.
/// Panics if `batch` is shorter than a header.
pub fn stamp(batch: &mut [u8], base_offset: Offset, leader_epoch: LeaderEpoch) {
    header::put(batch, at::BASE_OFFSET, base_offset.get().to_be_bytes());
    header::put(batch, at::LEADER_EPOCH, leader_epoch.get().to_be_bytes());
}

/// Writes the producer's id, epoch and sequence number into `batch` and recomputes the CRC. `batch` must be
/// exactly one batch. Panics if it is shorter than a header.
pub fn set_producer(batch: &mut [u8], id: ProducerId, epoch: ProducerEpoch, base_sequence: Sequence) {
    header::put(batch, at::PRODUCER_ID, id.get().to_be_bytes());
    header::put(batch, at::PRODUCER_EPOCH, epoch.get().to_be_bytes());
    header::put(batch, at::BASE_SEQUENCE, base_sequence.get().to_be_bytes());
    put_crc(batch);
}

/// Turns `batch` into one without a producer and outside of any transaction. `batch` must be exactly one batch. Panics
/// if it is shorter than a header.
pub fn remove_producer(batch: &mut [u8]) {
    let bits = Attributes::without_transaction(i16::from_be_bytes(header::field(batch, at::ATTRIBUTES)));
    header::put(batch, at::ATTRIBUTES, bits.to_be_bytes());
    set_producer(batch, ProducerId::NONE, ProducerEpoch::NONE, Sequence::NONE);
}

/// Gives all records of `batch` the timestamp `now` (`message.timestamp.type=LogAppendTime`) and recomputes the
/// CRC. `batch` must be exactly one batch. Panics if it is shorter than a header.
pub fn set_append_time(batch: &mut [u8], now: TimestampMs) {
    let bits = Attributes::with_append_time(i16::from_be_bytes(header::field(batch, at::ATTRIBUTES)));
    header::put(batch, at::ATTRIBUTES, bits.to_be_bytes());
    header::put(batch, at::MAX_TIMESTAMP, now.get().to_be_bytes());
    put_crc(batch);
}
