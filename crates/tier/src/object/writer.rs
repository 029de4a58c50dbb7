//! Uploads one object, with at most one part and one block of it in memory.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use highwater_record::{BatchError, EpochHistory, EpochOrderError, split};
use highwater_types::{Offset, TimestampMs, TopicName};

use super::block::{BlockEntry, Section};
use super::footer::Fields;
use super::{Aborted, Footer, FooterError, ObjectKey, list};
use crate::{Bucket, BucketError, Upload};

/// The size of a part of an upload. S3 takes 10,000 parts, so an object can have 78 GiB.
pub const PART_BYTES: usize = 8 << 20;

/// Says which object to write.
#[derive(Debug, Clone)]
pub struct ObjectPlan {
    /// A key that has never been used. It has the object's end.
    pub key: ObjectKey,
    pub topic: TopicName,
    /// The base offset of the first batch.
    pub start: Offset,
    /// The tier's start, as it is committed. It may lie inside an object or a batch.
    pub tier_start: Offset,
    /// The cluster's time when the upload begins.
    pub uploaded_at: TimestampMs,
}

/// The state of the log at the end of an object. A replica needs it to continue the log there.
#[derive(Debug, Clone, Default)]
pub struct EndState {
    /// The leader epochs of the log. The footer keeps those from the tier's start to the object's end.
    pub epochs: EpochHistory,
    /// The states of the producers at the object's end, encoded by the caller.
    pub producers: Bytes,
}

/// The reason why an attempt to upload an object has ended. The next attempt needs a new key.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    /// The object may exist nevertheless.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("the log is corrupt at or after offset {offset}: {error}")]
    CorruptBatch { offset: Offset, error: BatchError },
    #[error("the tier must continue at offset {expected}, and not at {found}")]
    NotContiguous { expected: Offset, found: Offset },
    #[error("the object's key says that it ends at offset {planned}, but its batches end at {found}")]
    WrongEnd { planned: Offset, found: Offset },
    #[error("the object could not be read again: {0}")]
    Footer(#[from] FooterError),
    #[error(transparent)]
    Epochs(#[from] EpochOrderError),
}

/// An upload in progress. The object appears only with [`finish`](Self::finish). Dropping the writer aborts the upload
/// in the background.
pub struct ObjectWriter {
    fields: Fields,
    parts: Parts,
}

impl ObjectWriter {
    /// Begins the object after `previous`, which is the footer of the tier's newest object.
    ///
    /// The object must begin where `previous` ends. If the tier's start has passed that end, or if there is no object
    /// yet, it must begin at or before the tier's start.
    pub fn begin(bucket: Arc<dyn Bucket>, plan: ObjectPlan, previous: Option<&Footer>) -> Result<Self, UploadError> {
        let ObjectPlan { key, topic, start, tier_start, uploaded_at } = plan;
        let adjacent = previous.filter(|previous| previous.end() == start);
        let earlier = adjacent.map(|previous| list::extended(&previous.fields.earlier, previous.run()));
        let lowest = previous.map_or(Offset::ZERO, Footer::end);
        let highest = lowest.max(tier_start);
        if !(lowest..=highest).contains(&start) {
            return Err(UploadError::NotContiguous { expected: highest, found: start });
        }
        let parts = Parts { bucket, key: key.to_string(), waiting: VecDeque::new(), sent: 0, added: 0, upload: None };
        let fields = Fields {
            key,
            topic,
            start,
            tier_start,
            uploaded_before: previous.map_or(0, |previous| previous.run().uploaded_bytes),
            blocks: Vec::new(),
            producers: Section { position: 0, bytes: 0, crc: 0 },
            epochs: Vec::new(),
            uploaded_at,
            earlier: earlier.unwrap_or_default(),
            is_replacement: false,
            arrived_at: None,
        };
        Ok(Self { fields, parts })
    }

    /// Notes in the footer that the tier has had these records in other objects: see [`Footer::is_replacement`].
    pub fn mark_as_replacement(&mut self) {
        self.fields.is_replacement = true;
    }

    /// Notes in the footer when the object's last record arrived in the cluster. Retention counts from then at the
    /// earliest.
    pub fn set_arrival(&mut self, arrived_at: TimestampMs) {
        self.fields.arrived_at = Some(arrived_at);
    }

    /// Returns the offset at which the next batch must begin.
    pub fn next_offset(&self) -> Offset {
        self.fields.blocks.last().map_or(self.fields.start, |block| block.end)
    }

    /// Checks whole batches, and adds them as one block. Readers fetch whole blocks, so about 1 MiB is a good size.
    ///
    /// The batches must be committed and lie below the last stable offset. `aborted` must include each aborted
    /// transaction that overlaps them.
    pub async fn append(mut self, batches: Bytes, aborted: &[Aborted]) -> Result<Self, UploadError> {
        let start = self.next_offset();
        let mut end = start;
        let mut max_timestamp = TimestampMs::new(i64::MIN);
        for batch in split(batches.clone()).map_err(|error| UploadError::CorruptBatch { offset: start, error })? {
            let header = batch.header();
            if header.base_offset != end {
                return Err(UploadError::NotContiguous { expected: end, found: header.base_offset });
            }
            (end, max_timestamp) = (header.next_offset(), max_timestamp.max(header.max_timestamp));
        }
        if end == start {
            return Ok(self);
        }
        let mut list = Vec::new();
        aborted.iter().filter(|aborted| aborted.overlaps(start, end)).for_each(|aborted| aborted.encode(&mut list));
        let batch_bytes = batches.len() as u64;
        let section = self.parts.add([batches, list.into()]);
        self.fields.blocks.push(BlockEntry { end, max_timestamp, batch_bytes, section });
        self.parts.send_full_parts().await?;
        Ok(self)
    }

    /// Completes the object, and returns its footer. The object is durable then.
    pub async fn finish(mut self, state: EndState) -> Result<Footer, UploadError> {
        let end = self.next_offset();
        if end != self.fields.key.end {
            return Err(UploadError::WrongEnd { planned: self.fields.key.end, found: end });
        }
        let EndState { mut epochs, producers } = state;
        // An object without records keeps the epoch of the record before it, which a new replica must state.
        epochs.truncate_from(end);
        epochs.truncate_before(self.fields.tier_start.min(end.plus(-1)));
        self.fields.epochs = epochs.entries().to_vec();
        self.fields.producers = self.parts.add([producers]);
        let encoded = self.fields.encode();
        // Replicas delete their records once this object is committed, so no reader may reject its footer.
        let footer = Footer::decode(&encoded)?;
        self.parts.add([encoded.into()]);
        self.parts.complete().await?;
        Ok(footer)
    }
}

/// Cuts the bytes of an object into parts of equal size, without copying them.
struct Parts {
    bucket: Arc<dyn Bucket>,
    key: String,
    waiting: VecDeque<Bytes>,
    /// The bytes that have left `waiting`, and those that have entered it.
    sent: u64,
    added: u64,
    /// `None` before the first part. An object of one part is written with one request instead of three.
    upload: Option<Box<dyn Upload>>,
}

impl Parts {
    fn add<const N: usize>(&mut self, chunks: [Bytes; N]) -> Section {
        let position = self.added;
        let mut crc = 0;
        for chunk in chunks.into_iter().filter(|chunk| !chunk.is_empty()) {
            crc = crc32c::crc32c_append(crc, &chunk);
            self.added += chunk.len() as u64;
            self.waiting.push_back(chunk);
        }
        Section { position, bytes: self.added - position, crc }
    }

    /// Leaves at least one byte, so that the last part is never empty.
    async fn send_full_parts(&mut self) -> Result<(), BucketError> {
        while self.added - self.sent > PART_BYTES as u64 {
            let mut part = Vec::new();
            let mut missing = PART_BYTES;
            while missing > 0 {
                let first = self.waiting.front_mut().expect("more than a part waits");
                let chunk = first.split_to(missing.min(first.len()));
                self.waiting.pop_front_if(|rest| rest.is_empty());
                missing -= chunk.len();
                part.push(chunk);
            }
            self.sent += PART_BYTES as u64;
            let upload = match &mut self.upload {
                Some(upload) => upload,
                none => none.insert(self.bucket.begin_upload(&self.key).await?),
            };
            upload.put_part(part).await?;
        }
        Ok(())
    }

    async fn complete(&mut self) -> Result<(), BucketError> {
        self.send_full_parts().await?;
        let rest = self.waiting.drain(..).collect();
        let Some(upload) = &mut self.upload else { return self.bucket.put(&self.key, rest).await };
        upload.put_part(rest).await?;
        upload.complete().await?;
        self.upload = None;
        Ok(())
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(runtime)) = (self.upload.take(), tokio::runtime::Handle::try_current()) {
            // If this fails, the parts stay as after a crash, until the bucket's lifecycle rule removes them.
            runtime.spawn(async move { upload.abort().await });
        }
    }
}
