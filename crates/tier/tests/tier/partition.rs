//! A partition whose whole log is in memory, and whose leader uploads it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use highwater_record::{BatchBuilder, Compression, EpochHistory, stamp};
use highwater_tier::*;
use highwater_types::{LeaderEpoch, Offset, PartitionId, TimestampMs, TopicId, TopicName, TopicPartition};

/// A batch of the log.
#[derive(Debug, Clone)]
pub struct Stored {
    pub start: Offset,
    pub end: Offset,
    pub timestamp: TimestampMs,
    pub bytes: Bytes,
}

pub struct Partition {
    pub bucket: Arc<dyn Bucket>,
    pub directory: Directory,
    pub log: Vec<Stored>,
    pub epochs: EpochHistory,
    pub aborted: Vec<Aborted>,
    /// The tier's start, and the footers of all objects that were committed.
    pub start: Offset,
    pub committed: Vec<Footer>,
    attempts: u64,
}

impl Partition {
    pub fn new(bucket: Arc<dyn Bucket>, cluster: &str, partition: u32) -> Self {
        Self {
            bucket,
            directory: Directory::new(cluster, TopicPartition::new(TopicId::from_u128(7), PartitionId::new(partition))),
            log: Vec::new(),
            epochs: EpochHistory::from_entries([(LeaderEpoch::FIRST, Offset::ZERO)]).unwrap(),
            aborted: Vec::new(),
            start: Offset::ZERO,
            committed: Vec::new(),
            attempts: 0,
        }
    }

    pub fn log_end(&self) -> Offset {
        self.log.last().map_or(Offset::ZERO, |batch| batch.end)
    }

    pub fn tier(&self) -> Tier {
        Tier { start: self.start, newest: self.committed.last().unwrap().object() }
    }

    pub fn elect(&mut self) {
        self.epochs.assign(self.epochs.latest().unwrap().next(), self.log_end()).unwrap();
        self.attempts = 0;
    }

    pub fn append(&mut self, records: usize, value_bytes: usize, timestamp: i64) {
        let start = self.log_end();
        let timestamp = TimestampMs::new(timestamp);
        let mut builder = BatchBuilder::new(Compression::None, None);
        for _ in 0..records {
            builder.append(timestamp, None, Some(&vec![start.get() as u8; value_bytes]), &[]).unwrap();
        }
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, start, self.epochs.latest().unwrap());
        self.log.push(Stored { start, end: start.plus(records as i64), timestamp, bytes: bytes.into() });
    }

    /// Returns the batches that overlap `offsets`.
    pub fn batches(&self, offsets: Range<Offset>) -> &[Stored] {
        let first = self.log.partition_point(|batch| batch.end <= offsets.start);
        &self.log[first..self.log.partition_point(|batch| batch.start < offsets.end).max(first)]
    }

    pub fn plan(&mut self, start: Offset) -> ObjectPlan {
        self.attempts += 1;
        let directory = self.directory.clone();
        let leader_epoch = self.epochs.latest().unwrap();
        let key = ObjectKey { directory, end: self.log_end(), leader_epoch, number: self.attempts, nonce: 0xabc };
        ObjectPlan {
            key,
            topic: TopicName::new("orders").unwrap(),
            start,
            tier_start: self.start,
            uploaded_at: TimestampMs::new(10_000),
        }
    }

    /// Writes an object with all that the tier lacks, and does not commit it.
    pub async fn attempt(&mut self, batches_per_block: usize) -> Result<Footer, UploadError> {
        let from = self.committed.last().map_or(Offset::ZERO, Footer::end).max(self.start);
        let batches = self.batches(from..self.log_end()).to_vec();
        let plan = self.plan(batches.first().map_or(from, |batch| batch.start));
        let mut writer = ObjectWriter::begin(Arc::clone(&self.bucket), plan, self.committed.last())?;
        for block in batches.chunks(batches_per_block) {
            writer = writer.append(concat(block), &self.aborted).await?;
        }
        let producers = Bytes::from(format!("producers at {}", self.log_end()));
        writer.finish(EndState { epochs: self.epochs.clone(), producers }).await
    }

    pub async fn upload(&mut self, batches_per_block: usize) {
        let footer = self.attempt(batches_per_block).await.unwrap();
        self.committed.push(footer);
    }

    /// Deletes the objects before the start, as a new leader would. Returns their number.
    pub async fn delete_expired(&self) -> Result<usize, BucketError> {
        Expiry::new(self.directory.clone()).delete(&*self.bucket, self.start..self.start, &[]).await
    }

    /// Uploads `count` objects with one record each.
    pub async fn upload_small_objects(&mut self, count: i64) {
        for time in 0..count {
            self.append(1, 10, time);
            self.upload(1).await;
        }
    }

    /// Reads the whole tier, and checks each response against the log.
    pub async fn check_reads(&self, reader: &TierReader, bytes_max: usize) -> Result<(), TierError> {
        let mut offset = self.start;
        while offset < self.tier().end() {
            let read = reader.read(&self.tier(), offset, bytes_max).await?;
            let expected = self.batches(offset..read.end);
            assert!(read.end > offset && read.batches == concat(expected), "the batches at {offset}");
            assert!(expected.len() == 1 || read.batches.len() <= bytes_max);
            let overlaps = |aborted: &&Aborted| aborted.first_offset < read.end && aborted.last_offset >= offset;
            assert_eq!(read.aborted, self.aborted.iter().filter(overlaps).copied().collect::<Vec<_>>());
            offset = read.end;
        }
        Ok(())
    }
}

pub fn concat(batches: &[Stored]) -> Bytes {
    batches.iter().map(|batch| &batch.bytes[..]).collect::<Vec<_>>().concat().into()
}

/// Returns an empty partition in a simulated bucket.
pub fn simulated() -> (SimulatedBucket, Partition) {
    let bucket = SimulatedBucket::new(1);
    (bucket.clone(), Partition::new(Arc::new(bucket), "cluster", 0))
}

/// Returns a reader with an empty cache that is large enough for all tests.
pub fn new_reader(partition: &Partition) -> TierReader {
    TierReader::new(Arc::clone(&partition.bucket), 64 << 20)
}
