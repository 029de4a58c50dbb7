//! A block: the unit in which records are read from the bucket, checked and cached.

use bytes::{Buf, BufMut, Bytes};
use highwater_record::BatchHeader;
use highwater_types::{Offset, ProducerId, TimestampMs};
use serde::{Deserialize, Serialize};

use super::ObjectKey;
use crate::{Bucket, TierError};

const ABORTED_BYTES: usize = 24;

/// An aborted transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aborted {
    pub producer_id: ProducerId,
    pub first_offset: Offset,
    /// The offset of its marker, which can lie beyond the tier's end.
    pub last_offset: Offset,
}

impl Aborted {
    /// Returns whether a reader of the offsets `from..to` must know of this transaction.
    pub(crate) fn overlaps(&self, from: Offset, to: Offset) -> bool {
        self.first_offset < to && self.last_offset >= from
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_i64(self.producer_id.get());
        out.put_i64(self.first_offset.get());
        out.put_i64(self.last_offset.get());
    }

    fn decode(mut bytes: &[u8]) -> Self {
        Self {
            producer_id: ProducerId::new(bytes.get_i64()),
            first_offset: Offset::new(bytes.get_i64()),
            last_offset: Offset::new(bytes.get_i64()),
        }
    }
}

/// A range of bytes of an object, with their CRC-32C.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Section {
    pub position: u64,
    pub bytes: u64,
    pub crc: u32,
}

impl Section {
    /// Reads the bytes, and checks their CRC.
    pub async fn read(&self, bucket: &dyn Bucket, object: &ObjectKey) -> Result<Bytes, TierError> {
        if self.bytes == 0 {
            return Ok(Bytes::new());
        }
        let range = self.position..self.position + self.bytes;
        let bytes = bucket.get(&object.to_string(), range).await.map_err(|error| TierError::of_get(object, error))?;
        self.check(&bytes, object)?;
        Ok(bytes)
    }

    /// Fails unless `bytes` have the CRC of this section.
    pub fn check(&self, bytes: &[u8], object: &ObjectKey) -> Result<(), TierError> {
        if crc32c::crc32c(bytes) != self.crc {
            let range = self.position..self.position + self.bytes;
            return Err(TierError::corrupt(object, format_args!("the bytes {range:?} do not match their CRC")));
        }
        Ok(())
    }
}

/// The entry of a block in the footer's index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BlockEntry {
    /// The offset after the block's last record.
    pub end: Offset,
    pub max_timestamp: TimestampMs,
    /// The size of the batches. The aborted transactions fill the rest of the section.
    pub batch_bytes: u64,
    pub section: Section,
}

impl BlockEntry {
    pub(super) fn is_consistent(&self) -> bool {
        let rest = self.section.bytes.checked_sub(self.batch_bytes);
        self.batch_bytes > 0 && rest.is_some_and(|rest| rest.is_multiple_of(ABORTED_BYTES as u64))
    }

    pub async fn read(&self, bucket: &dyn Bucket, object: &ObjectKey) -> Result<Block, TierError> {
        let mut batches = self.section.read(bucket, object).await?;
        let aborted = batches.split_off(self.batch_bytes as usize);
        Ok(Block { batches, aborted })
    }
}

/// A block whose CRC is checked. Clones share the bytes.
#[derive(Clone)]
pub(crate) struct Block {
    pub batches: Bytes,
    aborted: Bytes,
}

impl Block {
    /// Returns the header of each batch, with the batch's position in `batches`. Ends early at an invalid batch.
    pub fn headers(&self) -> impl Iterator<Item = (usize, BatchHeader)> {
        let mut next = 0;
        std::iter::from_fn(move || {
            let position = next;
            let header = BatchHeader::parse(&self.batches[next..]).ok()?;
            next = Some(position + header.total_len()).filter(|end| *end <= self.batches.len())?;
            Some((position, header))
        })
    }

    pub fn aborted(&self) -> impl Iterator<Item = Aborted> {
        self.aborted.as_chunks::<ABORTED_BYTES>().0.iter().map(|bytes| Aborted::decode(bytes))
    }
}
