//! The events of a history by subject: what became of each record, and what readers found in each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_types::Offset;

use super::excuses::Location;
use super::{Excuses, Expectations};
use crate::history::{AckedBy, Event, PartitionName, RecordId, Removal, ReportedResult, Timed, TransactionId};

/// A record that was sent, and its outcome.
pub struct RecordOutcome<'a> {
    pub sent_at: Duration,
    pub topic: &'a Arc<str>,
    pub checksum: u32,
    pub key: Option<&'a Arc<str>>,
    pub tombstone: bool,
    pub transaction: Option<TransactionId>,
    pub acknowledged: Option<Ack<'a>>,
    /// The partition and the time of an acknowledgement that had no offset.
    pub acknowledged_without_offset: Option<(&'a PartitionName, Duration)>,
    /// See [`Event::Renumbered`].
    pub is_renumbered: bool,
    pub rejected: Option<&'a str>,
    pub unknown: Option<&'a str>,
}

pub struct Ack<'a> {
    pub partition: &'a PartitionName,
    pub offset: Offset,
    pub at: Duration,
}

/// A record that readers were given at one offset of a partition.
#[derive(Clone, Copy)]
pub struct SeenRecord {
    pub id: Option<RecordId>,
    pub checksum: u32,
    pub reader: u32,
    /// When a reader was given the record first.
    pub at: Duration,
    /// When a reader of committed records was given it first.
    pub committed_at: Option<Duration>,
    pub timestamp_ms: Option<i64>,
}

impl std::fmt::Display for SeenRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.id {
            Some(id) => write!(f, "{id}")?,
            None => f.write_str("a record without an id")?,
        }
        write!(f, " (checksum {:08x})", self.checksum)
    }
}

/// A read of a whole partition: every record from `from` (inclusive) to `to` (exclusive).
pub struct WholeRead {
    pub reader: u32,
    pub from: Offset,
    pub to: Offset,
    pub began: Duration,
    pub at: Duration,
}

#[derive(Default)]
pub struct PartitionFacts {
    pub seen: BTreeMap<Offset, SeenRecord>,
    pub by_reader: BTreeMap<u32, BTreeSet<Offset>>,
    pub whole_reads: Vec<WholeRead>,
    /// Records before this offset may be gone, because they were deleted on purpose.
    pub start: Offset,
    /// A client has asked to delete the records before this offset.
    requested_start: Offset,
}

/// The properties of a topic, from [`Event::Topic`].
#[derive(Clone, Copy)]
pub struct TopicFacts {
    pub removal: Removal,
    pub dense: bool,
}

/// The records that retention must leave in a topic: see [`Event::Keeps`].
#[derive(Clone, Copy)]
pub struct RetentionRule {
    pub records: Option<u64>,
    pub age: Option<Duration>,
}

#[derive(Default)]
pub struct TransactionFacts<'a> {
    pub records: Vec<RecordId>,
    pub producer: Option<(&'a Arc<str>, u32)>,
    pub began_at: Duration,
    pub ended: Option<Ended>,
}

pub struct Ended {
    pub reported: ReportedResult,
    pub asked: Duration,
    pub at: Duration,
}

impl TransactionFacts<'_> {
    pub fn reported(&self) -> Option<ReportedResult> {
        self.ended.as_ref().map(|ended| ended.reported)
    }
}

/// A pipeline: see [`Event::Copies`].
pub struct Copies<'a> {
    pub group: &'a Arc<str>,
    pub from: &'a Arc<str>,
    pub to: &'a Arc<str>,
}

pub struct Facts<'a> {
    pub events: &'a [Timed],
    pub expectations: &'a Expectations,
    writers: BTreeMap<u32, (AckedBy, bool)>,
    /// The transactional id and the group of each [`Event::Publisher`].
    publishers: BTreeMap<u32, (&'a str, &'a str)>,
    topics: BTreeMap<&'a Arc<str>, TopicFacts>,
    pub kept: BTreeMap<&'a Arc<str>, RetentionRule>,
    committed_readers: BTreeSet<u32>,
    pub outcomes: BTreeMap<RecordId, RecordOutcome<'a>>,
    pub partitions: BTreeMap<&'a PartitionName, PartitionFacts>,
    /// The offsets at which readers found each record.
    pub stored: BTreeMap<RecordId, Vec<(&'a PartitionName, Offset)>>,
    /// The offsets at which readers of committed records found each record, with the time of the first such read.
    /// Unlike `stored`, this also has a record that took the offset of a lost one.
    pub committed: BTreeMap<RecordId, BTreeMap<(&'a PartitionName, Offset), Duration>>,
    pub transactions: BTreeMap<TransactionId, TransactionFacts<'a>>,
    pub copies: Vec<Copies<'a>>,
    pub faults: Vec<Duration>,
    pub excuses: Excuses<'a>,
    healed: Option<Duration>,
}

impl<'a> Facts<'a> {
    pub fn gather(events: &'a [Timed], expectations: &'a Expectations) -> Self {
        let mut facts = Self {
            events,
            expectations,
            writers: BTreeMap::new(),
            publishers: BTreeMap::new(),
            topics: BTreeMap::new(),
            kept: BTreeMap::new(),
            committed_readers: BTreeSet::new(),
            outcomes: BTreeMap::new(),
            partitions: BTreeMap::new(),
            stored: BTreeMap::new(),
            committed: BTreeMap::new(),
            transactions: BTreeMap::new(),
            copies: Vec::new(),
            faults: Vec::new(),
            excuses: Excuses::gather(events),
            healed: None,
        };
        for timed in events {
            facts.add(timed);
        }
        for (partition, known) in &facts.partitions {
            for (offset, seen) in &known.seen {
                if let Some(id) = seen.id {
                    facts.stored.entry(id).or_default().push((*partition, *offset));
                }
            }
        }
        for (partition, start) in &expectations.starts {
            if let Some(known) = facts.partitions.get_mut(partition) {
                known.start = known.start.max(*start);
            }
        }
        facts
    }

    fn add(&mut self, timed: &'a Timed) {
        let at = timed.at;
        match &timed.event {
            Event::Publisher { writer, transactional_id, group } => {
                self.publishers.insert(*writer, (transactional_id, group));
            }
            Event::Writer { writer, acks, idempotent } => _ = self.writers.insert(*writer, (*acks, *idempotent)),
            Event::Topic { topic, removal, dense, .. } => {
                self.topics.insert(topic, TopicFacts { removal: *removal, dense: *dense });
            }
            Event::Keeps { topic, records, age } => {
                self.kept.insert(topic, RetentionRule { records: *records, age: *age });
            }
            Event::Copies { group, from, to } => self.copies.push(Copies { group, from, to }),
            Event::Sent { id, topic, checksum, key, tombstone, transaction } => {
                if let Some(transaction) = transaction {
                    self.transactions.entry(*transaction).or_default().records.push(*id);
                }
                self.outcomes.insert(
                    *id,
                    RecordOutcome {
                        sent_at: at,
                        topic,
                        checksum: *checksum,
                        key: key.as_ref(),
                        tombstone: *tombstone,
                        transaction: *transaction,
                        acknowledged: None,
                        acknowledged_without_offset: None,
                        is_renumbered: false,
                        rejected: None,
                        unknown: None,
                    },
                );
            }
            Event::Acknowledged { id, partition, offset } => {
                if let Some(outcome) = self.outcomes.get_mut(id) {
                    outcome.acknowledged = Some(Ack { partition, offset: *offset, at });
                }
            }
            Event::AcknowledgedWithoutOffset { id, partition } => {
                self.outcomes.entry(*id).and_modify(|sent| sent.acknowledged_without_offset = Some((partition, at)));
            }
            Event::Renumbered { id } => _ = self.outcomes.entry(*id).and_modify(|sent| sent.is_renumbered = true),
            Event::Rejected { id, why } => {
                if let Some(outcome) = self.outcomes.get_mut(id) {
                    outcome.rejected = Some(why);
                }
            }
            Event::Unknown { id, why } => {
                if let Some(outcome) = self.outcomes.get_mut(id) {
                    outcome.unknown = Some(why);
                }
            }
            Event::Began { transaction, producer, instance } => {
                let known = self.transactions.entry(*transaction).or_default();
                known.producer = Some((producer, *instance));
                known.began_at = at;
            }
            Event::Ended { transaction, reported, asked, .. } => {
                self.transactions.entry(*transaction).or_default().ended =
                    Some(Ended { reported: *reported, asked: *asked, at });
            }
            Event::ReadsCommitted { reader } => _ = self.committed_readers.insert(*reader),
            Event::Read { reader, partition, offset, id, checksum, timestamp_ms } => {
                let committed_at = self.committed_readers.contains(reader).then_some(at);
                let reader = *reader;
                let id = *id;
                let checksum = *checksum;
                let timestamp_ms = *timestamp_ms;
                self.add_read(partition, *offset, SeenRecord { id, checksum, reader, at, committed_at, timestamp_ms });
            }
            Event::ReadWhole { reader, partition, from, to, began } => {
                let whole = WholeRead { reader: *reader, from: *from, to: *to, began: *began, at };
                self.partitions.entry(partition).or_default().whole_reads.push(whole);
            }
            Event::DeleteRecords { partition, before } => {
                let known = self.partitions.entry(partition).or_default();
                known.start = known.start.max(*before);
                known.requested_start = known.requested_start.max(*before);
            }
            Event::Starts { partition, offset: start, .. } | Event::OutOfRange { partition, start, .. }
                if self.removal(&partition.topic) == Removal::Retention =>
            {
                let known = self.partitions.entry(partition).or_default();
                known.start = known.start.max(*start);
            }
            Event::Fault { .. } => self.faults.push(at),
            Event::Healed => self.healed = Some(at),
            _ => {}
        }
    }

    fn add_read(&mut self, partition: &'a PartitionName, offset: Offset, read: SeenRecord) {
        let known = self.partitions.entry(partition).or_default();
        known.by_reader.entry(read.reader).or_default().insert(offset);
        let first = known.seen.entry(offset).or_insert(read);
        first.committed_at = first.committed_at.or(read.committed_at);
        if let Some((id, at)) = read.id.zip(read.committed_at) {
            self.committed.entry(id).or_default().entry((partition, offset)).or_insert(at);
        }
    }

    pub fn acks(&self, writer: u32) -> AckedBy {
        self.writers.get(&writer).map_or(self.expectations.acks, |(acks, _)| *acks)
    }

    pub fn is_idempotent(&self, writer: u32) -> bool {
        self.writers.get(&writer).map_or(self.expectations.idempotent, |(_, idempotent)| *idempotent)
    }

    fn topic(&self, topic: &Arc<str>) -> TopicFacts {
        let plain = TopicFacts { removal: Removal::OnRequest, dense: true };
        self.topics.get(topic).copied().unwrap_or(plain)
    }

    pub fn removal(&self, topic: &Arc<str>) -> Removal {
        self.topic(topic).removal
    }

    /// Returns whether every offset of the partition must hold a record.
    pub fn is_dense(&self, partition: &PartitionName) -> bool {
        let topic = self.topic(&partition.topic);
        topic.dense && topic.removal != Removal::Compaction
    }

    /// When a record that a reader was given was sent. For an unknown record, when it was read.
    pub fn sent_at(&self, seen: &SeenRecord) -> Duration {
        seen.id.and_then(|id| self.outcomes.get(&id)).map_or(seen.at, |outcome| outcome.sent_at)
    }

    /// A time before which the log had not reached `position`. An earlier loss can't have outdated that position.
    pub fn reached_at(&self, partition: &PartitionName, position: Offset) -> Duration {
        let last = self.partitions.get(partition).and_then(|known| known.seen.range(..position).next_back());
        last.filter(|(offset, _)| offset.next() == position).map_or(Duration::ZERO, |(_, seen)| self.sent_at(seen))
    }

    /// Returns whether the faults excuse that a record which a reader was given at `offset` is lost at `missed_at`.
    pub fn may_be_lost(
        &self,
        partition: &PartitionName,
        offset: Offset,
        seen: &SeenRecord,
        missed_at: Duration,
    ) -> bool {
        self.excuses.covers_record(partition, offset, self.sent_at(seen)..=missed_at)
    }

    /// Returns whether the faults excuse that a transaction is not atomic, as observations up to `seen_at` show.
    pub fn may_be_broken(&self, transaction: TransactionId, seen_at: Duration) -> bool {
        let Some(transaction) = self.transactions.get(&transaction) else { return false };
        let mut written = transaction.records.iter().filter_map(|id| self.location_of(*id));
        self.excuses.covers_transactional_id(transaction.producer.map(|(id, _)| &**id), seen_at)
            || written.any(|location| self.excuses.covers_transaction_in(location, transaction.began_at..=seen_at))
    }

    /// Does the same as [`Self::may_be_broken`], for the transaction in which a broker has stored a publisher's record.
    pub fn may_be_published_in_broken_transaction(&self, id: RecordId, seen_at: Duration) -> bool {
        let Some(((transactional_id, _), outcome)) = self.publishers.get(&id.writer).zip(self.outcomes.get(&id)) else {
            return false;
        };
        let is_hit = |location| self.excuses.covers_transaction_in(location, outcome.sent_at..=seen_at);
        self.excuses.covers_transactional_id(Some(transactional_id), seen_at)
            || self.location_of(id).is_some_and(is_hit)
    }

    /// Returns whether brokers may have forgotten that they have stored a publisher's record, so that they store its
    /// retry.
    pub fn may_be_published_again(&self, id: RecordId, seen_at: Duration) -> bool {
        let Some(((_, group), outcome)) = self.publishers.get(&id.writer).zip(self.outcomes.get(&id)) else {
            return false;
        };
        self.excuses.covers_group(group, outcome.sent_at..=seen_at)
            || self.may_be_published_in_broken_transaction(id, seen_at)
    }

    /// Returns whether, at `seen_at`, the coordinator of `group` may have forgotten what a client learned at `told_at`.
    /// The response may have been under way during the loss, and a member acts on it until its next heartbeat.
    pub fn may_have_lost_group(&self, group: &str, told_at: Duration, seen_at: Duration) -> bool {
        self.excuses.covers_group(group, told_at.saturating_sub(self.expectations.settle)..=seen_at)
    }

    /// The topic that a record was sent to, and its partition there.
    pub fn location_of(&self, id: RecordId) -> Option<Location<'a>> {
        let outcome = self.outcomes.get(&id)?;
        let stored = self.stored.get(&id).into_iter().flatten().map(|(partition, _)| *partition);
        let mut known = outcome.acknowledged.iter().map(|ack| ack.partition).chain(stored);
        let topic: &'a Arc<str> = outcome.topic;
        Some((topic, known.find(|partition| partition.topic == *topic).map(|partition| partition.partition)))
    }

    pub fn may_be_deleted_on_request(&self, partition: &PartitionName, offset: Offset) -> bool {
        self.partitions.get(partition).is_some_and(|known| offset < known.requested_start)
    }

    /// Returns whether the faults excuse that an acknowledged record is lost at `missed_at`.
    pub fn is_ack_void(&self, outcome: &RecordOutcome<'_>, missed_at: Duration) -> bool {
        let is_lost =
            |ack: &Ack<'_>| self.excuses.covers_record(ack.partition, ack.offset, outcome.sent_at..=missed_at);
        outcome.acknowledged.as_ref().is_some_and(is_lost)
    }

    pub fn reads_committed(&self, reader: u32) -> bool {
        self.committed_readers.contains(&reader)
    }

    /// Returns whether a pipeline copies records of topic `from` to topic `to`.
    pub fn is_copied(&self, from: &Arc<str>, to: &Arc<str>) -> bool {
        self.copies.iter().any(|copies| copies.from == from && copies.to == to)
    }

    /// The number of offsets at which the record was found in the topic that it was sent to. `partitions`: all offsets
    /// at which it was found.
    pub fn copies_of(&self, id: RecordId, partitions: &[(&PartitionName, Offset)]) -> usize {
        let Some(outcome) = self.outcomes.get(&id) else { return 0 };
        partitions.iter().filter(|(partition, _)| partition.topic == *outcome.topic).count()
    }

    /// When the last fault was over. If the history has no [`Event::Healed`], this is the last [`Event::Fault`].
    pub fn healed_at(&self) -> Duration {
        self.healed.or(self.faults.last().copied()).unwrap_or_default()
    }

    /// The last read of the whole partition by a reader of committed records, or by a reader of everything.
    pub fn last_whole<'p>(&self, known: &'p PartitionFacts, committed: bool) -> Option<&'p WholeRead> {
        known.whole_reads.iter().rev().find(|whole| self.reads_committed(whole.reader) == committed)
    }
}
