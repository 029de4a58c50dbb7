//! The records that clients may have seen: all that were ever below the high watermark of a leader. They include every
//! record that was acknowledged with `acks=all`.

use std::collections::BTreeSet;

use highwater_types::LeaderEpoch;

use crate::log::{Log, Record};

#[derive(Debug)]
pub struct Committed {
    /// The records by offset. After an unclean election, a record is `None` if the new leader had deleted it.
    records: Vec<Option<Record>>,
    /// The ids of all records that were ever committed, also of those that an unclean election discarded.
    ids: BTreeSet<u32>,
    /// The ids of all records that a client has deleted. An unclean election can give their offsets to other records.
    deleted: BTreeSet<u32>,
    /// The offset of the first record that no client has deleted.
    start: usize,
    /// The highest high watermark of any leader.
    pub high_watermark_max: usize,
    /// The leader epoch of the last unclean election. Earlier leaders and their followers may have another history.
    pub since: LeaderEpoch,
}

impl Committed {
    pub fn new() -> Self {
        Self {
            records: Vec::new(),
            ids: BTreeSet::new(),
            deleted: BTreeSet::new(),
            start: 0,
            high_watermark_max: 0,
            since: LeaderEpoch::NONE,
        }
    }

    pub fn end(&self) -> usize {
        self.records.len()
    }

    /// Returns the first record from offset `from` on that no client has deleted, with its offset.
    pub fn first_from(&self, from: usize) -> Option<(usize, Record)> {
        let at = from.max(self.start);
        Some((at, self.records.get(at)?.expect("only deleted records are unknown")))
    }

    /// Returns whether the record was ever committed, and no client has deleted it.
    pub fn must_be_kept(&self, record: Record) -> bool {
        self.ids.contains(&record.id) && !self.deleted.contains(&record.id)
    }

    /// Returns the offset of the first committed record that `log` does not have below `end`. If it has all, returns
    /// [`Self::end`]. A record before the log's start is missing, unless a client has deleted it.
    pub fn first_missing(&self, log: &Log, end: usize) -> usize {
        if log.start() > self.start {
            return self.start;
        }
        let start = log.start();
        let end = end.clamp(start, self.end());
        let mut pairs = self.records[start..end].iter().zip(log.records());
        let differs = pairs.position(|(committed, own)| committed.is_some_and(|committed| committed.id != own.id));
        differs.map_or(end, |position| start + position)
    }

    /// Notes the high watermark of the leader of `epoch`. An offset below a high watermark keeps its record (P2).
    pub fn advance(&mut self, epoch: LeaderEpoch, log: &Log, high_watermark: usize) {
        assert!(high_watermark <= log.end(), "a high watermark is beyond the log: {high_watermark} in {log:?}");
        self.high_watermark_max = self.high_watermark_max.max(high_watermark);
        if epoch < self.since {
            return;
        }
        let missing = self.first_missing(log, high_watermark);
        assert!(
            missing >= high_watermark.min(self.end()),
            "a committed record has changed: the leader of epoch {epoch} shows another one at offset {missing}"
        );
        for at in self.end()..high_watermark {
            self.records.push(log.get(at));
            self.ids.extend(log.get(at).map(|record| record.id));
        }
        self.advance_start();
    }

    /// Notes that a client deletes these records at a leader.
    pub fn delete(&mut self, records: &[Record]) {
        self.deleted.extend(records.iter().map(|record| record.id));
        self.advance_start();
    }

    fn advance_start(&mut self) {
        let is_deleted = |record: &&Option<Record>| record.is_none_or(|record| self.deleted.contains(&record.id));
        self.start += self.records[self.start..].iter().take_while(is_deleted).count();
    }

    /// Discards the records from `end` on, because of the unclean election that begins `epoch`.
    pub fn discard(&mut self, end: usize, epoch: LeaderEpoch) {
        self.records.truncate(end);
        self.start = self.start.min(end);
        self.since = epoch;
    }
}
