//! The log of a replica: its records and leader epochs, and how much of it would survive a power loss.

use highwater_metadata::LogExtent;
use highwater_record::EpochHistory;
use highwater_replication_core::{LogOffsets, last_epoch};
use highwater_types::{BrokerEpoch, Durability, LeaderEpoch, Offset};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record {
    pub epoch: LeaderEpoch,
    /// No other record of the history has this id.
    pub id: u32,
    /// The id of the record that this one followed in its leader's log; `None` if that log was empty.
    pub previous: Option<u32>,
}

#[derive(Debug, Clone)]
pub struct Log {
    start: usize,
    /// The records from offset `start` on.
    records: Vec<Record>,
    durable: usize,
    pub epochs: EpochHistory,
    /// The high watermark that a replica without a role knows, and that a restart finds.
    checkpointed: usize,
    pub created_in_run: BrokerEpoch,
    pub created_in_epoch: LeaderEpoch,
    /// Recovery has truncated the log where fsynced records may have been (T43).
    pub is_possibly_truncated: bool,
    /// The last leader epoch in which the log was the leader's, or a prefix of it. Only the checks read this.
    pub matched_in: LeaderEpoch,
    /// The log has sent a fetch, which is enough to join the ISR of an empty partition. Only the excuses read this.
    pub has_fetched: bool,
}

pub fn offset(at: usize) -> Offset {
    Offset::new(i64::try_from(at).unwrap())
}

pub fn index(offset: Offset) -> usize {
    usize::try_from(offset.get()).unwrap()
}

impl Log {
    pub fn new(run: BrokerEpoch, epoch: LeaderEpoch) -> Self {
        Self {
            start: 0,
            records: Vec::new(),
            durable: 0,
            epochs: EpochHistory::new(),
            checkpointed: 0,
            created_in_run: run,
            created_in_epoch: epoch,
            is_possibly_truncated: false,
            matched_in: LeaderEpoch::NONE,
            has_fetched: false,
        }
    }

    pub fn start(&self) -> usize {
        self.start
    }
    pub fn end(&self) -> usize {
        self.start + self.records.len()
    }
    pub fn durable(&self) -> usize {
        self.durable
    }
    pub fn checkpointed(&self) -> Offset {
        offset(self.checkpointed)
    }
    /// Returns the records from the log's start on.
    pub fn records(&self) -> &[Record] {
        &self.records
    }
    pub fn offsets(&self) -> LogOffsets {
        LogOffsets::new(offset(self.start), offset(self.end()), offset(self.durable))
    }

    /// Returns the end of the records that are stored as durably as the topic promises.
    pub fn stored(&self, durability: Durability) -> usize {
        match durability {
            Durability::Sync => self.durable,
            Durability::Replicated => self.end(),
        }
    }

    /// Returns whether the log has ever led, or got a response from a leader.
    pub fn was_replicated(&self) -> bool {
        self.matched_in != LeaderEpoch::NONE
    }

    pub fn extent(&self) -> LogExtent {
        LogExtent {
            latest_epoch: self.epochs.latest().unwrap_or(LeaderEpoch::NONE),
            last_record_epoch: last_epoch(&self.epochs, self.offsets()),
            end: Some(offset(self.end())),
        }
    }

    /// Returns the record at an offset; `None` before the log's start and from its end on.
    pub fn get(&self, at: usize) -> Option<Record> {
        self.records.get(at.checked_sub(self.start)?).copied()
    }

    pub fn read(&self, from: usize, count: usize) -> Vec<Record> {
        self.records.iter().skip(from - self.start).take(count).copied().collect()
    }

    pub fn begin_epoch(&mut self, epoch: LeaderEpoch) {
        self.epochs.assign(epoch, offset(self.end())).unwrap();
    }

    /// Appends a record, which must follow the same record as in its leader's log.
    ///
    /// Each leader epoch has one leader. So if two logs have a record of the same epoch at the same offset, they are
    /// equal up to there. Truncation by epoch relies on that (T1).
    pub fn append(&mut self, record: Record) {
        if let (Some(last), Some(previous)) = (self.records.last(), record.previous) {
            assert_eq!(last.id, previous, "a log mixes two histories: {record:?} follows {last:?}");
        }
        self.begin_epoch(record.epoch);
        self.records.push(record);
    }

    /// Removes the records from `end` on, and the leader epochs that begin there or later.
    pub fn truncate_to(&mut self, end: usize) {
        assert!(end >= self.start && end <= self.end(), "a truncation is outside the log: {end} in {self:?}");
        self.records.truncate(end - self.start);
        self.durable = self.durable.min(end);
        self.checkpointed = self.checkpointed.min(end);
        self.epochs.truncate_from(offset(end));
    }

    pub fn restart_at(&mut self, start: usize) {
        self.records.clear();
        self.epochs.clear();
        self.start = start;
        self.durable = start;
        self.checkpointed = start;
    }

    pub fn advance_start(&mut self, start: usize) {
        assert!(start >= self.start && start <= self.end(), "a new start is outside the log: {start} in {self:?}");
        self.records.drain(..start - self.start);
        self.start = start;
        self.durable = self.durable.max(start);
        self.checkpointed = self.checkpointed.max(start);
        self.epochs.truncate_before(offset(start));
    }

    pub fn checkpoint(&mut self, high_watermark: Offset) {
        self.checkpointed = index(high_watermark).clamp(self.start, self.end());
    }

    /// Writes a part of the unsynced records to the disk.
    pub fn sync(&mut self, sixteenths: usize) {
        self.durable += (self.end() - self.durable) * sixteenths / 16;
    }

    pub fn sync_all(&mut self) {
        self.durable = self.end();
    }
}
