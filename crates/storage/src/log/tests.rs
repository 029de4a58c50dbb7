//! Tests of a log on a simulated disk, with one behaviour in each test.

mod append;
mod compacted_repair;
mod compaction;
mod corruption;
mod deleted_producers;
mod descriptors;
mod discarding;
mod flipped_bits;
mod large;
mod possible_truncation;
mod producers;
mod reading;
mod recovery;
mod restoring;
mod retention;
mod syncing;
mod truncation;
mod unreadable;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::executor::block_on;
use highwater_record::{Batch, BatchBuilder, Compression, split};
use highwater_types::{LeaderEpoch, Offset, PartitionId, TimestampMs, TimestampType, TopicId, TopicPartition};

use crate::disk::sim::{Crash, SimDisk};
use crate::{
    AppendError, CorruptRange, Log, LogConfig, LogOpenOptions, ReadError, ReadPlan, RecoveryReport, RepairError,
};

pub(super) const DIR: &str = "/data/p";
const EPOCH: LeaderEpoch = LeaderEpoch::new(1);

fn offset(value: i64) -> Offset {
    Offset::new(value)
}

fn ms(value: i64) -> TimestampMs {
    TimestampMs::new(value)
}

fn range(start: i64, end: i64) -> CorruptRange {
    CorruptRange { start: offset(start), end: offset(end) }
}

/// Returns a batch of `records` records, each with a value of `bytes` bytes. Their timestamps go up by 1 from `time`
/// on.
fn batch(records: usize, bytes: usize, time: i64) -> Batch {
    compressed(records, bytes, time, Compression::None)
}

fn compressed(records: usize, bytes: usize, time: i64, compression: Compression) -> Batch {
    let mut builder = BatchBuilder::new(compression, None);
    for index in 0..records {
        let value = vec![b'a' + (index % 26) as u8; bytes];
        builder.append(ms(time + index as i64), None, Some(&value), &[]).unwrap();
    }
    split(builder.build().unwrap()).unwrap().remove(0)
}

/// Returns a disk that has a data directory.
fn hardware(seed: u64) -> SimDisk {
    let hardware = SimDisk::new(seed);
    let disk = hardware.mount();
    disk.create_dir_all(Path::new("/data")).unwrap();
    disk.sync_dir_blocking(Path::new("/")).unwrap();
    hardware
}

struct Fixture {
    hardware: SimDisk,
    config: LogConfig,
    log: Log,
    report: RecoveryReport,
}

fn open(hardware: &SimDisk, config: &LogConfig, clean: bool) -> (Log, RecoveryReport) {
    let partition = TopicPartition::new(TopicId::from_u128(7), PartitionId::new(3));
    // A new process has a health of its own.
    let config = LogConfig { status: Arc::default(), ..config.clone() };
    Log::open(
        hardware.mount(),
        Path::new(DIR),
        partition,
        config,
        LogOpenOptions { clean, ..Default::default() },
        ms(0),
    )
    .unwrap()
}

impl Fixture {
    fn new() -> Self {
        Self::with(|_| {})
    }

    /// A log with segments of a few batches, and with small index intervals.
    fn small() -> Self {
        Self::with(|config| (config.segment_bytes, config.index_interval_bytes) = (1000, 100))
    }

    fn with(change: impl FnOnce(&mut LogConfig)) -> Self {
        let mut config = LogConfig::default();
        change(&mut config);
        let hardware = hardware(42);
        let (log, report) = open(&hardware, &config, false);
        Self { hardware, config, log, report }
    }

    fn append(&mut self, batch: Batch) -> Offset {
        self.try_append(batch).unwrap()
    }

    fn try_append(&mut self, batch: Batch) -> Result<Offset, AppendError> {
        self.append_at(batch, EPOCH)
    }

    fn append_at(&mut self, batch: Batch, epoch: LeaderEpoch) -> Result<Offset, AppendError> {
        self.log.append_leader(&[batch], epoch, TimestampType::CreateTime, ms(0)).map(|appended| appended.base_offset)
    }

    /// Appends `count` batches of two records each. Each has about 300 bytes.
    fn fill(&mut self, count: usize) {
        (0..count).for_each(|index| {
            self.append(batch(2, 100, 1000 * index as i64));
        });
    }

    fn sync(&mut self) -> Offset {
        if let Some(job) = self.log.begin_sync() {
            block_on(job.run()).unwrap();
            self.log.finish_sync(job);
        }
        self.log.durable_offset()
    }

    /// Commits everything: the high watermark is the log's end.
    fn commit(&mut self) {
        self.sync();
        self.log.checkpoint(self.log.end_offset()).unwrap();
        self.sync();
    }

    fn reopen(&mut self, crash: Crash) {
        self.hardware.crash(crash);
        (self.log, self.report) = open(&self.hardware, &self.config, false);
    }

    fn restart_in_order(&mut self) {
        self.log.flush_and_close(self.log.end_offset()).unwrap();
        self.hardware.crash(Crash::PowerLosingAll);
        (self.log, self.report) = open(&self.hardware, &self.config, true);
    }

    fn read(&self, from: i64) -> Result<Bytes, ReadError> {
        self.read_limited(from, Offset::MAX, usize::MAX >> 1, false)
    }

    fn read_limited(&self, from: i64, below: Offset, max_bytes: usize, one: bool) -> Result<Bytes, ReadError> {
        match self.log.read(offset(from), below, max_bytes, one)? {
            ReadPlan::Empty => Ok(Bytes::new()),
            ReadPlan::Cached(pieces) => Ok(pieces.concat().into()),
            ReadPlan::File(read) => block_on(read.run()),
        }
    }

    fn read_batches(&self, from: i64) -> Result<Vec<Batch>, ReadError> {
        self.read(from).map(|bytes| split(bytes).unwrap())
    }

    /// Returns every batch from the log's start to its end.
    fn all(&self) -> Vec<Batch> {
        let mut at = self.log.start_offset();
        let mut all = Vec::new();
        while at < self.log.end_offset() {
            let batches = self.read_batches(at.get()).unwrap();
            at = batches.last().unwrap().header().next_offset();
            all.extend(batches);
        }
        all
    }

    fn offsets(&self) -> Vec<i64> {
        self.all().iter().map(|batch| batch.header().base_offset.get()).collect()
    }

    fn path(&self, base: i64, extension: &str) -> std::path::PathBuf {
        Path::new(DIR).join(format!("{base:020}.{extension}"))
    }

    fn segments(&self) -> Vec<i64> {
        let files = self.hardware.files();
        let logs = files.iter().filter(|path| path.extension().is_some_and(|extension| extension == "log"));
        logs.map(|path| path.file_stem().unwrap().to_str().unwrap().parse().unwrap()).collect()
    }

    /// Makes the next truncation rebuild the producer states from the disk.
    fn drop_undo_list(&mut self) {
        self.log.producers.undo.forget_before(self.log.end_offset());
    }

    /// Empties the cache, as if every append were long ago.
    fn drop_cache(&mut self) {
        self.log.age_cache();
        self.log.age_cache();
    }

    fn repair_all(&mut self, source: &[Batch]) {
        while let Some(corruption) = self.log.corruption() {
            let job = self.log.begin_repair(corruption).unwrap();
            let wanted = job.range();
            let inside =
                |batch: &&Batch| batch.header().base_offset < wanted.end && batch.header().next_offset() > wanted.start;
            let batches = source.iter().filter(inside).cloned().collect();
            match block_on(job.run(batches)) {
                Ok(repaired) => assert!(self.log.finish_repair(repaired)),
                Err(RepairError::BeginsEarlier { range, at }) => {
                    self.log.abandon_repair();
                    assert!(at < range.start, "{at} {range}");
                    self.log.note_corruption(CorruptRange { start: at, end: range.start });
                }
                Err(error) => panic!("{error}"),
            }
        }
    }
}
