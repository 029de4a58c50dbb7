//! The footer of an object, which describes the object and the tier that ends with it.

use bytes::{Buf, BufMut, Bytes};
use highwater_record::EpochHistory;
use highwater_types::{LeaderEpoch, Offset, TimestampMs, TopicName};
use serde::{Deserialize, Serialize};

use super::block::{BlockEntry, Section};
use super::list::Run;
use super::{ObjectKey, ObjectRef};
use crate::{Bucket, TierError};

const MAGIC: &[u8; 4] = b"HWTO";
const VERSION: u16 = 1;
const TRAILER_BYTES: usize = 14;
/// The end of an object that is read at first. A longer footer needs a second request.
pub(crate) const TAIL_BYTES: u64 = 64 << 10;
/// The size of the largest footer. A corrupt length must not cause a read of the whole object (T47).
const FOOTER_BYTES_MAX: usize = 32 << 20;

/// The stored fields of a footer. Unknown fields are ignored, so a field that readers may miss needs no new version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fields {
    /// The object's own key, by which an object under another key is noticed.
    pub key: ObjectKey,
    pub topic: TopicName,
    pub start: Offset,
    pub tier_start: Offset,
    /// The bytes of batches in all objects before this one, also in those that have expired.
    pub uploaded_before: u64,
    pub blocks: Vec<BlockEntry>,
    pub producers: Section,
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    pub uploaded_at: TimestampMs,
    pub earlier: Vec<Run>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replacement: bool,
    /// When the last record arrived in the cluster. Snapshots and the objects of 0.7.0 do not state it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arrived_at: Option<TimestampMs>,
}

/// The footer of an object. Its CRC is checked, and its fields fit together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Footer {
    pub(crate) fields: Fields,
    /// The size of footer and trailer.
    pub(crate) encoded_bytes: u64,
}

/// The reason why bytes do not end with a footer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FooterError {
    #[error("the footer has {0} bytes, and so begins before the object")]
    Incomplete(u64),
    #[error("the footer has the format version {0}")]
    NewerFormat(u16),
    #[error("{0}")]
    Invalid(String),
}

impl Fields {
    /// Returns footer and trailer.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = serde_json::to_vec(self).expect("a footer serializes");
        let crc = crc32c::crc32c_append(crc32c::crc32c(&out), &VERSION.to_be_bytes());
        out.put_u32(u32::try_from(out.len()).unwrap_or(u32::MAX));
        out.put_u32(crc);
        out.put_u16(VERSION);
        out.put_slice(MAGIC);
        out
    }

    /// Checks all that readers rely on. In particular, each step of a search leads to an object that ends earlier.
    fn is_consistent(&self) -> bool {
        let mut offset = self.start;
        let mut position = 0_u64;
        for block in &self.blocks {
            if !block.is_consistent() || block.end <= offset || block.section.position != position {
                return false;
            }
            (offset, position) = (block.end, position.saturating_add(block.section.bytes));
        }
        let is_continued = match self.earlier.last() {
            Some(run) => run.last.key.end == self.start && !self.blocks.is_empty(),
            None => self.start <= self.tier_start,
        };
        let sizes = [position, self.producers.bytes, self.uploaded_before];
        is_continued
            && self.start >= Offset::ZERO
            && offset == self.key.end
            && self.producers.position == position
            && sizes.iter().all(|size| *size < 1 << 62)
            && self.earlier.is_sorted_by(|a, b| a.last.key.end < b.last.key.end)
            && EpochHistory::from_entries(self.epochs.iter().copied()).is_ok()
    }
}

impl Footer {
    /// Decodes the footer at the end of `tail`, which is the end of an object.
    pub fn decode(tail: &[u8]) -> Result<Self, FooterError> {
        let invalid = |problem: &str| FooterError::Invalid(problem.to_owned());
        let split = tail.split_last_chunk::<TRAILER_BYTES>().filter(|(_, trailer)| trailer.ends_with(MAGIC));
        let (before, trailer) = split.ok_or_else(|| invalid("it does not end with a footer"))?;
        let mut trailer = &trailer[..];
        let length = trailer.get_u32() as usize;
        let crc = trailer.get_u32();
        let version = trailer.get_u16();
        if length > FOOTER_BYTES_MAX {
            return Err(invalid("the length of its footer is impossible"));
        }
        let encoded_bytes = (length + TRAILER_BYTES) as u64;
        let json = &before[before.len().checked_sub(length).ok_or(FooterError::Incomplete(encoded_bytes))?..];
        if crc32c::crc32c_append(crc32c::crc32c(json), &version.to_be_bytes()) != crc {
            return Err(invalid("the CRC of its footer does not match"));
        }
        if version != VERSION {
            return Err(FooterError::NewerFormat(version));
        }
        let fields: Fields = serde_json::from_slice(json).map_err(|error| invalid(&error.to_string()))?;
        if !fields.is_consistent() {
            return Err(invalid("the fields of its footer contradict each other"));
        }
        Ok(Self { fields, encoded_bytes })
    }

    /// Reads the footer of an object, usually with one request.
    pub async fn read(bucket: &dyn Bucket, object: &ObjectRef) -> Result<Self, TierError> {
        let ObjectRef { key, bytes } = object;
        let mut wanted = TAIL_BYTES.min(*bytes);
        while wanted > 0 {
            let tail = bucket.get(&key.to_string(), bytes - wanted..*bytes).await;
            match Self::decode(&tail.map_err(|error| TierError::of_get(key, error))?) {
                Ok(footer) if footer.object() == *object => return Ok(footer),
                Ok(_) => return Err(TierError::corrupt(key, "it has the footer of another object")),
                Err(FooterError::Incomplete(needed)) if needed <= *bytes => wanted = needed,
                Err(FooterError::NewerFormat(version)) => {
                    return Err(TierError::NewerFormat { object: key.clone(), version });
                }
                Err(error) => return Err(TierError::corrupt(key, error)),
            }
        }
        Err(TierError::corrupt(key, "it is empty"))
    }

    /// Returns the object that has this footer.
    pub fn object(&self) -> ObjectRef {
        let Fields { key, producers, .. } = &self.fields;
        ObjectRef { key: key.clone(), bytes: producers.position + producers.bytes + self.encoded_bytes }
    }

    pub fn topic(&self) -> &TopicName {
        &self.fields.topic
    }

    /// Returns the base offset of the object's first batch. It equals the end if the object has no records.
    pub fn start(&self) -> Offset {
        self.fields.start
    }

    /// Returns the offset after the object's last record.
    pub fn end(&self) -> Offset {
        self.fields.key.end
    }

    /// Returns the tier's start at the time of the upload.
    pub fn tier_start(&self) -> Offset {
        self.fields.tier_start
    }

    /// Returns the leader epochs from the tier's start to the object's end.
    pub fn epochs(&self) -> EpochHistory {
        EpochHistory::from_entries(self.fields.epochs.iter().copied()).expect("the fields are consistent")
    }

    /// Returns [`ObjectPlan::uploaded_at`](super::ObjectPlan::uploaded_at).
    pub fn uploaded_at(&self) -> TimestampMs {
        self.fields.uploaded_at
    }

    /// Returns whether the object has records that were uploaded again after a loss. Earlier catalogs name other
    /// objects for them.
    pub fn is_replacement(&self) -> bool {
        self.fields.is_replacement
    }

    /// Returns a timestamp that no record of the tier exceeds. The record that has it may have expired.
    pub fn max_timestamp(&self) -> TimestampMs {
        self.fields.earlier.iter().map(|run| run.max_timestamp).fold(self.run().max_timestamp, Ord::max)
    }

    /// Returns the size of the object's batches.
    pub fn batch_bytes(&self) -> u64 {
        self.run().uploaded_bytes - self.fields.uploaded_before
    }

    /// Reads [`EndState::producers`](super::EndState::producers).
    pub async fn read_producers(&self, bucket: &dyn Bucket) -> Result<Bytes, TierError> {
        self.fields.producers.read(bucket, &self.fields.key).await
    }

    /// Returns the entry for this object in the lists of later ones.
    pub(crate) fn run(&self) -> Run {
        let Fields { blocks, uploaded_before, uploaded_at, arrived_at, .. } = &self.fields;
        let greatest = blocks.iter().map(|block| block.max_timestamp).max().unwrap_or(TimestampMs::NONE);
        let stamped_at = if greatest.get() < 0 { *uploaded_at } else { greatest.min(*uploaded_at) };
        Run {
            last: self.object(),
            level: 0,
            max_timestamp: greatest,
            written_at: stamped_at.max(arrived_at.unwrap_or(stamped_at)),
            uploaded_bytes: uploaded_before + blocks.iter().map(|block| block.batch_bytes).sum::<u64>(),
        }
    }
}
