//! An in-memory log of a coordinator's partition, with a model of compaction. Tests check with it that a coordinator
//! which loads the compacted log has the same state as its predecessor (T55).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use highwater_types::{Offset, ProducerId};

use crate::{CoordinatorRecord, EndMarker, ProducerIdentity, Shard};

#[derive(Debug, Clone)]
pub enum LogEntry {
    Record { transaction_of: Option<ProducerIdentity>, record: CoordinatorRecord },
    Marker(EndMarker),
}

#[derive(Debug, Clone, Default)]
pub struct InMemoryLog {
    entries: Vec<(Offset, LogEntry)>,
    end: Offset,
}

impl InMemoryLog {
    /// Returns a log of these records, all written outside of transactions.
    pub fn from_records(records: &[CoordinatorRecord]) -> Self {
        let mut log = Self::default();
        for record in records {
            log.push(LogEntry::Record { transaction_of: None, record: record.clone() });
        }
        log
    }

    /// The offset that the next entry will get.
    pub const fn end(&self) -> Offset {
        self.end
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn push(&mut self, entry: LogEntry) {
        self.entries.push((self.end, entry));
        self.end = self.end.plus(1);
    }

    /// Applies all records and markers to the shard, in the order of the log.
    pub fn replay<S: Shard>(&self, shard: &mut S) {
        for (offset, entry) in &self.entries {
            match entry {
                LogEntry::Record { transaction_of, record } => {
                    shard.replay(*offset, *transaction_of, record).unwrap();
                }
                LogEntry::Marker(marker) => shard.replay_marker(*offset, *marker),
            }
        }
    }

    /// Returns the log as compaction of everything below `clean_to` leaves it. Tombstones are removed, and so are
    /// markers of transactions without any records left. As in storage, compaction stops before the first open
    /// transaction.
    pub fn compacted(&self, clean_to: Offset) -> Self {
        let clean_to = clean_to.min(self.first_unstable());
        let aborted = self.aborted_offsets();
        let mut newest: BTreeMap<&Bytes, Offset> = BTreeMap::new();
        for (offset, entry) in self.entries.iter().filter(|(offset, _)| *offset < clean_to && !aborted.contains(offset))
        {
            if let LogEntry::Record { record, .. } = entry {
                newest.insert(&record.key, *offset);
            }
        }
        let mut in_transaction: BTreeSet<ProducerId> = BTreeSet::new();
        let mut stays = |offset: Offset, entry: &LogEntry| match entry {
            LogEntry::Marker(marker) => in_transaction.remove(&marker.producer.id) || offset >= clean_to,
            LogEntry::Record { transaction_of, record } => {
                let stays = offset >= clean_to || (newest.get(&record.key) == Some(&offset) && record.value.is_some());
                in_transaction.extend(transaction_of.filter(|_| stays).map(|producer| producer.id));
                stays
            }
        };
        let entries = self.entries.iter().filter(|(offset, entry)| stays(*offset, entry)).cloned().collect();
        Self { entries, end: self.end }
    }

    /// Returns the offsets of the records of each transaction that is still open at the end of the log.
    fn open_transactions(&self) -> BTreeMap<ProducerId, Vec<Offset>> {
        let mut open = BTreeMap::new();
        self.walk_transactions(&mut open, |_, _| {});
        open
    }

    fn first_unstable(&self) -> Offset {
        self.open_transactions().into_values().flatten().min().unwrap_or(self.end)
    }

    fn aborted_offsets(&self) -> BTreeSet<Offset> {
        let mut aborted = BTreeSet::new();
        self.walk_transactions(&mut BTreeMap::new(), |marker, records| {
            if !marker.commit {
                aborted.extend(records);
            }
        });
        aborted
    }

    /// Calls `ended` for each marker, with the offsets of the records in its transaction. Leaves the records of open
    /// transactions in `open`.
    fn walk_transactions(
        &self,
        open: &mut BTreeMap<ProducerId, Vec<Offset>>,
        mut ended: impl FnMut(&EndMarker, Vec<Offset>),
    ) {
        for (offset, entry) in &self.entries {
            match entry {
                LogEntry::Record { transaction_of: Some(producer), .. } => {
                    open.entry(producer.id).or_default().push(*offset);
                }
                LogEntry::Record { transaction_of: None, .. } => {}
                LogEntry::Marker(marker) => ended(marker, open.remove(&marker.producer.id).unwrap_or_default()),
            }
        }
    }
}
