//! The state of the producers that write to a partition: which batches each of them has stored lately, and which
//! transactions are open.
//!
//! The state follows from the batches alone ([`ProducerStates::apply`]), so every replica has the same. Leaders and
//! followers update it as they append. A truncation takes uncommitted batches out again ([`undo`]). Recovery rebuilds
//! the state from a snapshot and the batches after it (T30). The rules are those of KIP-98, KIP-360 and KIP-890.
//!
//! **Example: a marker raises the producer epoch.** Producer 7 has epoch 0, and writes offsets 10 and 11 in a
//! transaction. The coordinator commits it with a marker at offset 12, which has epoch 1. From then on batches with
//! epoch 0 are rejected. So a late batch of the old transaction can't become a part of the next one (T33, T34). The
//! next transaction begins with epoch 1 and sequence number 0.
//!
//! **Invariants**
//! - The last [`BATCHES_KEPT`] batches of each producer are known. If one of them is sent again, it is not stored
//!   again, and the response has its offset (T29).
//! - No other batch counts as a duplicate. An older sequence number is out of order, as in Kafka, because its producer
//!   may have used the number again for other records.
//! - Producer epochs and coordinator epochs never decrease.
//! - Any client can state any producer id, but only the owner of a transactional id gets transactional batches and
//!   markers into the log. So other batches never change the state of a transactional producer: they are rejected once
//!   the log knows it, and its first batch or marker discards the state that they have left before.
//! - A transaction counts as open until its marker is committed (T32).
//! - An aborted transaction is listed no longer than its marker is in the log. Readers skip a producer's records from
//!   the start of a listed transaction to the next abort marker.

mod deleted;
mod gap;
mod invariants;
mod lost_markers;
mod recency;
mod snapshot;
#[cfg(test)]
mod tests;
mod undo;

pub(crate) use gap::Gap;
pub(crate) use lost_markers::{LostMarkers, Markers, Placed};
pub use recency::{ProducerCutoff, ProducerGeneration, RecentProducers};
pub(crate) use snapshot::Snapshots;
pub(crate) use undo::UndoList;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use highwater_record::{Batch, BatchHeader, EndTransactionMarker, TransactionResult};
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{ErrorCode, Offset, ProducerEpoch, ProducerId, Sequence, TimestampMs, TimestampType};

/// The number of batches that are remembered of each producer. So it may have as many in flight.
pub const BATCHES_KEPT: usize = 5;

/// The most producers that a partition remembers, besides those with an open transaction. This is 16 times the number
/// of connections of a broker.
pub const PRODUCERS_MAX: usize = 1 << 16;
/// The number of producers above [`PRODUCERS_MAX`] that are forgotten at a time, so that the search for the oldest ones
/// is rare.
const PRODUCERS_SLACK: usize = PRODUCERS_MAX / 8;

/// A batch of a producer that is stored in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct StoredBatch {
    first_sequence: i32,
    last_sequence: i32,
    base_offset: Offset,
    last_offset: Offset,
    /// The timestamp of its records, if the topic uses LogAppendTime.
    append_time: Option<TimestampMs>,
}

/// The state of one producer.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ProducerState {
    epoch: ProducerEpoch,
    /// The coordinator epoch of its last transaction marker; -1: there was none.
    coordinator_epoch: i32,
    /// The timestamp of its last batch or marker.
    last_timestamp: TimestampMs,
    /// The producer's last batches in the current epoch, the oldest first.
    batches: VecDeque<StoredBatch>,
    /// The first offset of its open transaction.
    transaction_start: Option<Offset>,
    /// The offset of its last transaction marker. Below the log start, it may be another offset of the producer.
    last_marker: Option<Offset>,
    last_write: recency::LastWrite,
}

impl ProducerState {
    fn new(header: &BatchHeader) -> Self {
        Self {
            epoch: header.producer_epoch,
            coordinator_epoch: -1,
            last_timestamp: header.max_timestamp,
            batches: VecDeque::new(),
            transaction_start: None,
            last_marker: None,
            last_write: recency::LastWrite::default(),
        }
    }

    /// Returns whether the producer has written a transactional batch or a marker.
    fn is_transactional(&self) -> bool {
        self.transaction_start.is_some() || self.last_marker.is_some()
    }

    /// Returns whether this state is from batches that have only stated the id of the transactional producer of
    /// `header`.
    fn is_discarded_by(&self, header: &BatchHeader) -> bool {
        header.attributes.is_transactional() && !self.is_transactional()
    }

    /// Remembers a batch that was appended. If it is the rest of the newest one, which the log start has cut, that one
    /// stays.
    fn remember(&mut self, batch: StoredBatch) {
        let end_of = |batch: &StoredBatch| (batch.last_offset, batch.last_sequence);
        // After an unclean election, other batches can have the offsets of that rest.
        let overlaps = self.batches.back().is_some_and(|newest| newest.last_offset >= batch.base_offset);
        let cut = if overlaps { self.batches.pop_back() } else { None };
        self.batches.push_back(cut.filter(|cut| end_of(cut) == end_of(&batch)).unwrap_or(batch));
        if self.batches.len() > BATCHES_KEPT {
            self.batches.pop_front();
        }
    }

    /// Returns the offset of its newest batch or marker; `None` if neither is known.
    fn last_offset(&self) -> Option<Offset> {
        self.batches.back().map(|batch| batch.last_offset).max(self.last_marker)
    }
}

/// A transaction that was aborted in this partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTransaction {
    pub producer_id: ProducerId,
    pub first_offset: Offset,
    /// The offset of its marker.
    pub last_offset: Offset,
}

/// An aborted transaction in the list that [`ProducerStates`] keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ListedAborted {
    transaction: AbortedTransaction,
    /// Every transaction that ends after this one begins at this offset or later. So a search for those that begin
    /// before some offset can stop early, however many follow.
    later_start_min: Offset,
}

/// An open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OngoingTransaction {
    pub epoch: ProducerEpoch,
    pub first_offset: Offset,
}

/// The state of a producer, to be shown to people.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerDescription {
    pub producer_id: ProducerId,
    pub epoch: ProducerEpoch,
    /// The sequence number of its last record; `NONE` if only markers are known.
    pub last_sequence: Sequence,
    pub last_timestamp: TimestampMs,
    /// The coordinator epoch of its last transaction marker; -1: there was none.
    pub coordinator_epoch: i32,
    pub transaction_start: Option<Offset>,
}

/// The place of a batch in the log that was sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DuplicateOf {
    pub base_offset: Offset,
    pub last_offset: Offset,
    /// The timestamp of its records, if the topic uses LogAppendTime.
    pub append_time: Option<TimestampMs>,
}

/// The result of checking the sequence number of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequenceCheck {
    /// The batch is the producer's next one.
    Append,
    /// The log knows no sequence number of the producer in this epoch, and the batch does not begin at 0. The producer
    /// may have expired (KIP-360), or an earlier batch may be missing.
    Unconfirmed,
    /// The batch is stored already. This must get a success response (T29, T31).
    Duplicate(DuplicateOf),
}

/// Why a batch can't be appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProducerStateError {
    #[error("expected sequence number {expected}, got {found}: a batch is missing, or this number was used before")]
    OutOfOrder { expected: Sequence, found: Sequence },
    #[error("producer epoch {found} is fenced: epoch {current} has written to this partition")]
    Fenced { current: ProducerEpoch, found: ProducerEpoch },
    #[error("the transaction marker has coordinator epoch {found}, but one with epoch {current} came before")]
    CoordinatorFenced { current: i32, found: i32 },
    #[error("the producer id belongs to a transactional producer, but the batch is not transactional")]
    NotInTransaction,
}

impl ProducerStateError {
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::OutOfOrder { .. } => ErrorCode::OutOfOrderSequence,
            Self::Fenced { .. } => ErrorCode::InvalidProducerEpoch,
            Self::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
            Self::NotInTransaction => ErrorCode::InvalidTransactionState,
        }
    }
}

/// The states of all producers that write to a partition. The module describes them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProducerStates {
    producers: BTreeMap<ProducerId, ProducerState>,
    /// The first offsets of the open transactions.
    open: BTreeSet<Offset>,
    /// Transactions that have ended: first offset, and offset of the marker. Each stays here until its marker is
    /// committed.
    ended: BTreeMap<Offset, Offset>,
    /// The aborted transactions, in the order of their markers.
    aborted: Vec<ListedAborted>,
    /// The stamp for the producers of the next batches.
    current: recency::LastWrite,
}

/// Returns the sequence number that comes `records` after `sequence`. Sequence numbers wrap to 0 after `i32::MAX`.
fn advance_sequence(sequence: i32, records: i32) -> i32 {
    let sum = i64::from(sequence) + i64::from(records);
    // The remainder is below 2^31.
    (sum % (i64::from(i32::MAX) + 1)) as i32
}

/// Returns the transaction marker in a batch, if it is a control batch of a known kind.
pub(crate) fn marker_of(batch: &Batch) -> Option<EndTransactionMarker> {
    if !batch.header().attributes.is_control() {
        return None;
    }
    // A marker is one small record, and never compressed.
    let record = batch.records(0).ok()?.without_headers().next()?.ok()?;
    EndTransactionMarker::parse(&record).ok().flatten()
}

impl ProducerStates {
    /// Checks whether a batch is the next one of its producer, or is stored already. Changes nothing.
    pub fn check(&self, header: &BatchHeader) -> Result<SequenceCheck, ProducerStateError> {
        let epoch = header.producer_epoch;
        let found = header.base_sequence;
        let without_history = if found > Sequence::FIRST && header.producer_id != ProducerId::NONE {
            SequenceCheck::Unconfirmed
        } else {
            SequenceCheck::Append
        };
        let Some(producer) = self.state_for(header) else { return Ok(without_history) };
        if epoch < producer.epoch {
            reach::mark(Mark::BatchOfFencedProducer);
            return Err(ProducerStateError::Fenced { current: producer.epoch, found: epoch });
        }
        // Batches of coordinators have no sequence number.
        if found == Sequence::NONE {
            return Ok(SequenceCheck::Append);
        }
        if producer.is_transactional() && !header.attributes.is_transactional() {
            return Err(ProducerStateError::NotInTransaction);
        }
        if epoch > producer.epoch && found != Sequence::FIRST {
            return Err(ProducerStateError::OutOfOrder { expected: Sequence::FIRST, found });
        }
        // A replica may know the epoch from a marker alone, if the batches before it were deleted.
        let Some(newest) = producer.batches.back().filter(|_| epoch == producer.epoch) else {
            return Ok(without_history);
        };
        let last = advance_sequence(found.get(), header.last_offset_delta);
        let same = |batch: &&StoredBatch| (batch.first_sequence, batch.last_sequence) == (found.get(), last);
        if let Some(stored) = producer.batches.iter().find(same) {
            if mutation::is_on(Mutation::DuplicateStoredAgain) {
                return Ok(SequenceCheck::Append);
            }
            return Ok(SequenceCheck::Duplicate(DuplicateOf {
                base_offset: stored.base_offset,
                last_offset: stored.last_offset,
                append_time: stored.append_time,
            }));
        }
        let expected = advance_sequence(newest.last_sequence, 1);
        if found.get() == expected {
            return Ok(SequenceCheck::Append);
        }
        Err(ProducerStateError::OutOfOrder { expected: Sequence::new(expected), found })
    }

    /// Returns the state that a batch or marker is checked against.
    fn state_for(&self, header: &BatchHeader) -> Option<&ProducerState> {
        self.producers.get(&header.producer_id).filter(|producer| !producer.is_discarded_by(header))
    }

    /// Checks whether a transaction marker may be appended. It may also be one that is there already: its transaction
    /// is not open any more, so it ends nothing.
    pub fn check_marker(&self, header: &BatchHeader, marker: EndTransactionMarker) -> Result<(), ProducerStateError> {
        let Some(producer) = self.state_for(header) else { return Ok(()) };
        if header.producer_epoch < producer.epoch {
            let current = producer.epoch;
            let found = header.producer_epoch;
            return Err(ProducerStateError::Fenced { current, found });
        }
        if marker.coordinator_epoch < producer.coordinator_epoch {
            let current = producer.coordinator_epoch;
            let found = marker.coordinator_epoch;
            reach::mark(Mark::MarkerOfOldCoordinator);
            return Err(ProducerStateError::CoordinatorFenced { current, found });
        }
        Ok(())
    }

    /// Updates the states by a batch that was appended. `marker` is the transaction marker in it, if it is a control
    /// batch of a known kind.
    pub fn apply(&mut self, header: &BatchHeader, marker: Option<EndTransactionMarker>) {
        self.checked(header, |states| states.apply_batch(header, marker));
    }

    fn apply_batch(&mut self, header: &BatchHeader, marker: Option<EndTransactionMarker>) {
        let id = header.producer_id;
        if id == ProducerId::NONE {
            return;
        }
        if self.is_full_for(id) {
            self.forget_oldest();
        }
        let producer = self.producers.entry(id).or_insert_with(|| ProducerState::new(header));
        if producer.is_discarded_by(header) {
            *producer = ProducerState::new(header);
        }
        if header.producer_epoch > producer.epoch {
            producer.epoch = header.producer_epoch;
            producer.batches.clear();
        }
        producer.last_timestamp = header.max_timestamp;
        producer.last_write = self.current;
        if header.attributes.is_control() {
            let Some(marker) = marker else { return };
            producer.coordinator_epoch = producer.coordinator_epoch.max(marker.coordinator_epoch);
            producer.last_marker = Some(header.base_offset);
            if let Some(first_offset) = producer.transaction_start.take() {
                let last_offset = header.last_offset();
                self.open.remove(&first_offset);
                self.ended.insert(first_offset, last_offset);
                if marker.result == TransactionResult::Abort {
                    let transaction = AbortedTransaction { producer_id: id, first_offset, last_offset };
                    let later_start_min = self.open.first().copied().unwrap_or(Offset::MAX).min(last_offset.next());
                    self.aborted.push(ListedAborted { transaction, later_start_min });
                }
            }
            return;
        }
        if header.base_sequence != Sequence::NONE {
            let first_sequence = header.base_sequence.get();
            producer.remember(StoredBatch {
                first_sequence,
                // This counts offsets and not records, because compaction removes records.
                last_sequence: advance_sequence(first_sequence, header.last_offset_delta),
                base_offset: header.base_offset,
                last_offset: header.last_offset(),
                append_time: (header.attributes.timestamp_type() == TimestampType::LogAppendTime)
                    .then_some(header.max_timestamp),
            });
        }
        if header.attributes.is_transactional() {
            self.open.insert(*producer.transaction_start.get_or_insert(header.base_offset));
        }
    }

    /// Returns whether a batch of this producer would exceed the number of producers that a partition remembers.
    fn is_full_for(&self, id: ProducerId) -> bool {
        self.producers.len() >= PRODUCERS_MAX + PRODUCERS_SLACK && !self.producers.contains_key(&id)
    }

    /// Forgets the producers that have not written for longest, until [`PRODUCERS_MAX`] are left. Those with an open
    /// transaction stay. Only the order of the log decides, so every replica forgets the same ones.
    fn forget_oldest(&mut self) {
        let idle = self.producers.iter().filter(|(_, producer)| producer.transaction_start.is_none());
        let mut idle: Vec<_> = idle.map(|(id, producer)| (producer.last_offset(), *id)).collect();
        let surplus = self.producers.len().saturating_sub(PRODUCERS_MAX).min(idle.len());
        if surplus > 0 {
            idle.select_nth_unstable(surplus - 1);
            for (_, id) in &idle[..surplus] {
                self.producers.remove(id);
            }
        }
    }

    /// Must be called when the high watermark moves. Transactions whose marker lies below it have ended for good.
    pub fn on_high_watermark(&mut self, high_watermark: Offset) {
        self.ended.retain(|_, marker| *marker >= high_watermark);
    }

    /// Returns the first offset of the oldest transaction that is open, or whose marker is not committed yet (T32).
    pub fn first_unstable_offset(&self, high_watermark: Offset) -> Option<Offset> {
        let open = self.open.first().copied();
        let ended = self.ended.iter().find(|(_, marker)| **marker >= high_watermark).map(|(first, _)| *first);
        [open, ended].into_iter().flatten().min()
    }

    /// Returns the first offset of the oldest open transaction. Leaves out those that have ended, also if their marker
    /// is not committed yet.
    pub fn oldest_open(&self) -> Option<Offset> {
        self.open.first().copied()
    }

    /// Returns the newest epoch that a transactional batch or a marker of the producer had.
    pub fn epoch_of(&self, id: ProducerId) -> Option<ProducerEpoch> {
        self.producers.get(&id).filter(|producer| producer.is_transactional()).map(|producer| producer.epoch)
    }

    pub fn ongoing_transaction(&self, id: ProducerId) -> Option<OngoingTransaction> {
        let producer = self.producers.get(&id)?;
        producer.transaction_start.map(|first_offset| OngoingTransaction { epoch: producer.epoch, first_offset })
    }

    /// Returns the aborted transactions that have records in `from..to`.
    pub fn aborted_in(&self, from: Offset, to: Offset) -> Vec<AbortedTransaction> {
        let mut found = Vec::new();
        let mut later_start_min = Offset::ZERO;
        for one in &self.aborted[self.ended_before(from)..] {
            if later_start_min >= to {
                break;
            }
            found.extend(Some(one.transaction).filter(|transaction| transaction.first_offset < to));
            later_start_min = one.later_start_min;
        }
        found
    }

    /// Returns the offset behind the abort marker that follows `count` others from `from` on, if there are so many.
    pub(crate) fn end_of_aborts(&self, from: Offset, count: usize) -> Option<Offset> {
        self.aborted[self.ended_before(from)..].get(count).map(|one| one.transaction.last_offset.next())
    }

    pub(crate) fn has_aborted_after(&self, offset: Offset) -> bool {
        self.aborted.last().is_some_and(|last| last.transaction.last_offset >= offset)
    }

    /// Returns the number of aborted transactions whose markers lie before `offset`.
    fn ended_before(&self, offset: Offset) -> usize {
        self.aborted.partition_point(|one| one.transaction.last_offset < offset)
    }

    /// Must be called when compaction has removed the transaction markers at `offsets`, which are ascending, and with
    /// them every record of these transactions. If one stayed in the list, readers would look for its marker, and skip
    /// what the producer has committed since.
    pub(crate) fn on_markers_removed(&mut self, offsets: &[Offset]) {
        if mutation::is_on(Mutation::AbortOutlivesItsMarker) {
            return;
        }
        self.aborted.retain(|one| offsets.binary_search(&one.transaction.last_offset).is_err());
    }

    /// Returns producer and offset of the abort markers in `from..to`, in order.
    pub(crate) fn abort_markers(&self, from: Offset, to: Offset) -> impl Iterator<Item = (ProducerId, Offset)> {
        let first = self.ended_before(from);
        let end = self.ended_before(to);
        let markers = self.aborted[first..end.max(first)].iter().map(|one| one.transaction);
        markers.map(|transaction| (transaction.producer_id, transaction.last_offset))
    }

    /// Must be called when the log start offset moves. Forgets the aborted transactions before it.
    pub fn on_start_moved(&mut self, start: Offset) {
        self.aborted.drain(..self.ended_before(start));
    }

    /// Forgets the producers for which `has_gone` returns `true`, except those with an open transaction. Returns how
    /// many it has forgotten.
    pub fn expire(&mut self, has_gone: impl Fn(ProducerId) -> bool) -> usize {
        let count = self.producers.len();
        self.producers.retain(|id, producer| producer.transaction_start.is_some() || !has_gone(*id));
        self.check_all_producers();
        count - self.producers.len()
    }

    pub fn describe(&self) -> Vec<ProducerDescription> {
        let one = |(id, producer): (&ProducerId, &ProducerState)| ProducerDescription {
            producer_id: *id,
            epoch: producer.epoch,
            last_sequence: producer.batches.back().map_or(Sequence::NONE, |last| Sequence::new(last.last_sequence)),
            last_timestamp: producer.last_timestamp,
            coordinator_epoch: producer.coordinator_epoch,
            transaction_start: producer.transaction_start,
        };
        self.producers.iter().map(one).collect()
    }

    /// Returns whether any known producer has written a transactional batch or a marker.
    pub(crate) fn has_transactions(&self) -> bool {
        self.producers.values().any(ProducerState::is_transactional)
    }

    /// Returns the states without what is known of transactions that have ended.
    #[cfg(test)]
    pub(crate) fn producers_alone(&self) -> Self {
        Self { producers: self.producers.clone(), ..Self::default() }
    }

    /// Returns the base offsets of the batches and markers below `end` from which these states follow, in order.
    /// Compaction must keep them, if need be without records (T30).
    pub fn batches_to_keep(&self, end: Offset) -> Vec<Offset> {
        let of = |producer: &ProducerState| {
            let batches = producer.batches.iter().map(|batch| batch.base_offset);
            batches.chain(producer.last_marker).collect::<Vec<_>>()
        };
        let mut offsets: Vec<Offset> = self.producers.values().flat_map(of).filter(|offset| *offset < end).collect();
        offsets.sort_unstable();
        offsets.dedup();
        offsets
    }
}
