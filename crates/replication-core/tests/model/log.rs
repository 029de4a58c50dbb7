//! One replica's log: its records and leader epochs, and how much of it would survive a loss of power.

use highwater_record::EpochHistory;
use highwater_replication_core::LogOffsets;
use highwater_types::{LeaderEpoch, Offset};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRecord {
    pub epoch: LeaderEpoch,
    /// No other record in the whole run has this value.
    pub value: u64,
}

#[derive(Debug, Clone, Default)]
pub struct ReplicaLog {
    start: usize,
    /// The records from offset `start` on.
    entries: Vec<LogRecord>,
    durable: usize,
    pub epochs: EpochHistory,
}

pub fn offset(at: usize) -> Offset {
    Offset::new(i64::try_from(at).unwrap())
}
pub fn index(offset: Offset) -> usize {
    usize::try_from(offset.get()).unwrap()
}

impl ReplicaLog {
    pub fn start(&self) -> usize {
        self.start
    }
    pub fn end(&self) -> usize {
        self.start + self.entries.len()
    }
    pub fn durable(&self) -> usize {
        self.durable
    }
    pub fn ends(&self) -> LogOffsets {
        LogOffsets::new(offset(self.start), offset(self.end()), offset(self.durable))
    }
    /// Returns the record at an offset; `None` before the log's start and from its end on.
    pub fn get(&self, at: usize) -> Option<LogRecord> {
        self.entries.get(at.checked_sub(self.start)?).copied()
    }

    pub fn read(&self, from: usize, count: usize) -> Vec<LogRecord> {
        self.entries.iter().skip(from - self.start).take(count).copied().collect()
    }

    pub fn begin_epoch(&mut self, epoch: LeaderEpoch) {
        self.epochs.assign(epoch, offset(self.end())).unwrap();
    }

    pub fn append(&mut self, entry: LogRecord) {
        self.epochs.assign(entry.epoch, offset(self.end())).unwrap();
        self.entries.push(entry);
    }

    /// Forgets the epoch of a leadership that left no record. The next leader may send records of an older epoch.
    pub fn forget_empty_epoch(&mut self) {
        self.epochs.truncate_from(offset(self.end()));
    }

    pub fn truncate_to(&mut self, end: usize) {
        assert!(end >= self.start && end <= self.end(), "truncation to {end}: {self:?}");
        self.entries.truncate(end - self.start);
        self.durable = self.durable.min(end);
        self.epochs.truncate_from(offset(end));
    }

    pub fn restart_at(&mut self, start: usize) {
        *self = Self { start, durable: start, ..Self::default() };
    }

    pub fn advance_start(&mut self, start: usize) {
        assert!(start >= self.start && start <= self.end(), "start moves to {start}: {self:?}");
        self.entries.drain(..start - self.start);
        self.start = start;
        self.durable = self.durable.max(start);
        self.epochs.truncate_before(offset(start));
    }

    pub fn sync(&mut self, upto: usize) {
        self.durable = self.durable.max(upto.min(self.end()));
    }

    /// Ends the process, and loses the records from `kept` on, as if they were only in the page cache. Synced records
    /// stay.
    pub fn lose_from(&mut self, kept: usize) {
        let kept = kept.max(self.durable).min(self.end());
        self.truncate_to(kept);
    }
}
