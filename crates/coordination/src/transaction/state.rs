//! The state of one transactional id, and its transitions.

use std::collections::BTreeSet;
use std::fmt;

use highwater_record::TransactionResult;
use highwater_types::{ProducerEpoch, ProducerId, TimestampMs, TopicPartition, TransactionalId};

use super::{Error, TransactionDescription};
use crate::ProducerIdentity;

/// The last epoch of a producer id. Only markers may have it: a producer gets a new id before it would reach this
/// epoch.
pub(super) const EPOCH_MAX: ProducerEpoch = ProducerEpoch::new(i16::MAX);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TransactionState {
    /// The producer has not begun a transaction yet.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The result is final, and the markers are being written.
    Prepare(TransactionResult),
    /// The last transaction has ended, and every partition has its marker.
    Complete(TransactionResult),
}

impl TransactionState {
    /// The name of the state in the output of tools and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::Prepare(TransactionResult::Commit) => "PrepareCommit",
            Self::Prepare(TransactionResult::Abort) => "PrepareAbort",
            Self::Complete(TransactionResult::Commit) => "CompleteCommit",
            Self::Complete(TransactionResult::Abort) => "CompleteAbort",
        }
    }
}

impl fmt::Display for TransactionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The state of a transactional id, as its record has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Transaction {
    /// The current producer id and epoch: that of the open transaction, or of the next one.
    pub(super) producer: ProducerIdentity,
    /// The identity of the same producer before its last change. A request that still has it is a repetition, and gets
    /// `producer` as its response (T35). `None` after another producer has taken over.
    pub(super) previous: Option<ProducerIdentity>,
    pub(super) state: TransactionState,
    pub(super) timeout_ms: u32,
    /// Start of the transaction that is open or being completed.
    pub(super) started_at: TimestampMs,
    pub(super) updated_at: TimestampMs,
    /// Partitions of the transaction that is open or being completed.
    pub(super) partitions: BTreeSet<TopicPartition>,
    /// In state `Prepare`, the producer id and epoch of the markers.
    pub(super) marker_producer: Option<ProducerIdentity>,
    /// The last transaction was aborted because it exceeded its timeout.
    pub(super) timed_out: bool,
    /// The producer that ended the last transaction continues in the same epoch.
    pub(super) keeps_epoch: bool,
}

/// The reason why a transaction ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EndReason {
    /// The producer asked for this result. The producer id is a new one, in case the current one has no epochs left.
    Requested(TransactionResult, ProducerId),
    /// The producer asked for this result, and can't be told a new epoch.
    RequestedKeepingEpoch(TransactionResult),
    /// The transaction exceeded its timeout.
    TimedOut,
    /// The producer has restarted, and continues from its own epoch.
    ProducerRestarted,
    /// Another producer has taken over the transactional id.
    TakenOver,
}

impl Transaction {
    pub(super) fn new(producer: ProducerIdentity, timeout_ms: u32, now: TimestampMs) -> Self {
        Self {
            producer,
            previous: None,
            state: TransactionState::Empty,
            timeout_ms,
            started_at: TimestampMs::NONE,
            updated_at: now,
            partitions: BTreeSet::new(),
            marker_producer: None,
            timed_out: false,
            keeps_epoch: false,
        }
    }

    /// Returns the identity for the producer's next transaction: the next epoch, or the id `fresh` if no epochs are
    /// left.
    fn next_identity(&self, fresh: ProducerId) -> ProducerIdentity {
        let next = self.producer.epoch.get().saturating_add(1);
        if next < EPOCH_MAX.get() {
            ProducerIdentity { id: self.producer.id, epoch: ProducerEpoch::new(next) }
        } else {
            ProducerIdentity { id: fresh, epoch: ProducerEpoch::FIRST }
        }
    }

    /// Returns the next epoch of the same producer id, even if it is the last one. Markers with this epoch fence the
    /// current one.
    fn fencing_identity(&self) -> ProducerIdentity {
        let epoch = self.producer.epoch.get().saturating_add(1);
        ProducerIdentity { id: self.producer.id, epoch: ProducerEpoch::new(epoch) }
    }

    /// Returns the state after an idle producer has asked for its next epoch.
    pub(super) fn after_init(
        &self,
        previous: Option<ProducerIdentity>,
        fresh: ProducerId,
        timeout_ms: u32,
        now: TimestampMs,
    ) -> Self {
        Self { previous, ..Self::new(self.next_identity(fresh), timeout_ms, now) }
    }

    /// Returns the state after partitions were added. Begins a transaction if none is open.
    pub(super) fn after_adding(&self, partitions: &[TopicPartition], now: TimestampMs) -> Self {
        let mut next = self.clone();
        if self.state != TransactionState::Ongoing {
            next.state = TransactionState::Ongoing;
            next.started_at = now;
            next.partitions.clear();
            next.timed_out = false;
            next.keeps_epoch = false;
        }
        next.partitions.extend(partitions);
        next.updated_at = now;
        next
    }

    /// Returns the state after the end of the transaction: prepared, or complete if no markers are needed.
    ///
    /// The epoch is bumped in any case, so that a delayed write can't get into the next transaction (T34). The only
    /// exception is a producer that can't be told a new epoch. Its next transaction begins only when this one is
    /// complete, and partitions join it only if the producer itself has added them.
    pub(super) fn after_end(&self, end: EndReason, now: TimestampMs) -> Self {
        let (result, producer, previous) = match end {
            EndReason::Requested(result, fresh) => (result, self.next_identity(fresh), Some(self.producer)),
            EndReason::RequestedKeepingEpoch(result) => (result, self.producer, None),
            EndReason::TimedOut | EndReason::ProducerRestarted => {
                (TransactionResult::Abort, self.fencing_identity(), Some(self.producer))
            }
            EndReason::TakenOver => (TransactionResult::Abort, self.fencing_identity(), None),
        };
        let open = self.state == TransactionState::Ongoing;
        let keeps_epoch = matches!(end, EndReason::RequestedKeepingEpoch(_));
        let marker = || if keeps_epoch { self.producer } else { self.fencing_identity() };
        Self {
            producer,
            previous,
            state: if open { TransactionState::Prepare(result) } else { TransactionState::Complete(result) },
            timeout_ms: self.timeout_ms,
            started_at: if open { self.started_at } else { TimestampMs::NONE },
            updated_at: now,
            partitions: if open { self.partitions.clone() } else { BTreeSet::new() },
            marker_producer: open.then(marker),
            timed_out: end == EndReason::TimedOut,
            keeps_epoch,
        }
    }

    /// Returns the state after all markers have been written.
    pub(super) fn after_completion(&self, result: TransactionResult, now: TimestampMs) -> Self {
        Self {
            state: TransactionState::Complete(result),
            started_at: TimestampMs::NONE,
            updated_at: now,
            partitions: BTreeSet::new(),
            marker_producer: None,
            ..self.clone()
        }
    }

    /// Returns whether no transaction is open or being completed.
    pub(super) const fn is_idle(&self) -> bool {
        matches!(self.state, TransactionState::Empty | TransactionState::Complete(_))
    }

    /// Checks that `found` is the current producer of the transactional id. The error says why it is not.
    pub(super) fn check_current(&self, id: &TransactionalId, found: ProducerIdentity) -> Result<(), Error> {
        if found == self.producer {
            return Ok(());
        }
        let id = id.clone();
        let current = self.producer;
        if self.previous == Some(found) {
            return Err(if self.timed_out {
                Error::TimedOut { id, found: found.epoch, timeout_ms: self.timeout_ms }
            } else {
                Error::EpochOver { id, producer: found.id, found: found.epoch, current: current.epoch }
            });
        }
        Err(if found.id != current.id {
            Error::NotCurrentProducer { id, found: found.id, current: current.id }
        } else {
            Error::Fenced { id, producer: found.id, found: found.epoch, current: current.epoch }
        })
    }

    pub(super) fn describe(&self, id: &TransactionalId) -> TransactionDescription {
        TransactionDescription {
            transactional_id: id.clone(),
            producer: self.producer,
            state: self.state,
            timeout_ms: self.timeout_ms,
            started_at: Some(self.started_at).filter(|at| *at != TimestampMs::NONE),
            partitions: self.partitions.iter().copied().collect(),
        }
    }
}
