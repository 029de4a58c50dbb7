//! Transaction markers, at the leader of a partition.
//!
//! **Invariant** (T34): a marker ends the transaction that it was written for, or none. The producer epoch in the
//! marker ensures this.
//!
//! Example: producer 7 writes in epoch 3, and commits.
//! 1. The coordinator raises the producer's epoch to 4, and sends a marker with epoch 4. The open transaction has
//!    epoch 3, so the marker is written.
//! 2. The response is lost, and the coordinator sends the marker again. The log has epoch 4 for this producer by now:
//!    nothing is written.
//! 3. The producer begins its next transaction, in epoch 4. Should the old marker arrive again, it does not end that
//!    transaction, because 4 is not below 4.
//!
//! Older clients keep their epoch from one transaction to the next. For those the coordinator keeps the transactions
//! apart: see [`EndedBy::CoordinatorInEpoch`].

use std::sync::Arc;

use highwater_coordination::ProducerIdentity;
use highwater_record::{Batch, EndTransactionMarker, control_batch};
use highwater_storage::{Log, ProducerDescription};
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset};
use tokio::sync::mpsc;

use super::leader_append::LeaderRecords;
use super::{
    AckWaiter, Acks, DeferredWakeups, LockedState, OwnAppend, Partition, PartitionError, PendingProduce, Produced,
};

/// The sender of a transaction marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndedBy {
    /// The transaction's coordinator. The marker's epoch is one above that of the transaction.
    Coordinator,
    /// The transaction's coordinator, for a producer that keeps its epoch. The marker has the epoch of the
    /// transaction. If no transaction is open in that epoch, the marker is there already: the next transaction can't
    /// open before the coordinator has heard from all partitions.
    CoordinatorInEpoch,
    /// An administrator who ends a hanging transaction (KIP-664). The marker has the epoch of the transaction, which
    /// must be open.
    Administrator,
}

/// The end of a transaction, to be written to one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionEnd {
    pub producer: ProducerIdentity,
    pub marker: EndTransactionMarker,
    pub by: EndedBy,
}

impl Partition {
    /// Writes the marker, unless the log has it already. Returns once it is committed.
    pub async fn write_marker(&self, end: &TransactionEnd) -> Result<(), PartitionError> {
        let (responses, mut response) = mpsc::unbounded_channel();
        let request = PendingProduce::new(0, std::iter::once(self.tp), None, responses, None);
        let appended = self.with_state(|state, wakeups| state.write_marker(self, end, &request, wakeups));
        if let Some(result) = appended.transpose() {
            request.complete(0, result);
        }
        match response.recv().await.and_then(|response| response.results.into_iter().next()) {
            Some((_, result)) => result.map(|_| ()),
            None => Err(PartitionError::ShuttingDown),
        }
    }

    /// Writes a marker to a partition of a coordinator's own topic, which was loaded in leader epoch `epoch`. Returns
    /// `None` if the log has the marker already. The caller waits until the marker is committed.
    pub fn append_own_marker(
        &self,
        end: &TransactionEnd,
        epoch: LeaderEpoch,
    ) -> Result<Option<OwnAppend>, PartitionError> {
        self.with_state(|state, wakeups| state.append_marker(self, end, epoch, wakeups))
    }

    /// Returns the producers that the leader's log knows.
    pub fn producers(&self) -> Result<Vec<ProducerDescription>, PartitionError> {
        let mut state = self.lock();
        let (_, log) = state.as_leader(self.context.me, LeaderEpoch::NONE)?;
        Ok(log.producers())
    }

    /// Returns the producers that this replica's log knows, in any role.
    pub fn producers_of_replica(&self) -> Result<Vec<ProducerDescription>, PartitionError> {
        Ok(self.lock().log.get()?.producers())
    }
}

impl LockedState {
    /// Writes the marker if it is missing. Returns `None` if `request` has to wait until the marker is committed.
    fn write_marker(
        &mut self,
        partition: &Partition,
        end: &TransactionEnd,
        request: &Arc<PendingProduce>,
        wakeups: &mut DeferredWakeups,
    ) -> Result<Option<Produced>, PartitionError> {
        let appended = self.append_marker(partition, end, LeaderEpoch::NONE, wakeups)?;
        let (leader, log) = self.as_leader(partition.context.me, LeaderEpoch::NONE)?;
        let produced = Produced {
            base_offset: appended.map_or(Offset::new(-1), |appended| appended.base_offset),
            append_time: None,
            log_start: log.start_offset(),
            leader_epoch: leader.leader_epoch(),
        };
        // If the marker was there before, its offset is not known. It is committed at the latest when the whole log
        // is.
        let until = appended.map_or(log.end_offset(), |appended| appended.end_offset);
        if leader.high_watermark() >= until {
            return Ok(Some(produced));
        }
        let waiter = AckWaiter { request: Arc::clone(request), slot: 0, produced };
        self.waiting.wait_for_commit(until, waiter);
        Ok(None)
    }

    /// Appends the marker. Returns `None` if the log has it already.
    fn append_marker(
        &mut self,
        partition: &Partition,
        end: &TransactionEnd,
        epoch: LeaderEpoch,
        wakeups: &mut DeferredWakeups,
    ) -> Result<Option<OwnAppend>, PartitionError> {
        if end.by == EndedBy::CoordinatorInEpoch {
            // Responses that the coordinator gave about the old transaction are outdated now. The producer epoch does
            // not show it, because the next transaction has the same one.
            self.awaiting_verification.outdate_response(end.producer);
        }
        self.awaiting_verification.on_transaction_end(end.producer.id);
        // A producer can add a mirrored partition to its transaction, although it can't write to it.
        let is_mirrored = self.is_mirrored() && !mutation::is_on(Mutation::MirrorWritesOwnMarker);
        let (leader, log) = self.as_leader(partition.context.me, epoch)?;
        if is_mirrored && end.by != EndedBy::Administrator {
            return Ok(None);
        }
        if !must_be_written(log, end)? {
            reach::mark(Mark::MarkerRepeated);
            return Ok(None);
        }
        let leader_epoch = leader.leader_epoch();
        let TransactionEnd { producer, mut marker, by } = *end;
        if by == EndedBy::Administrator {
            // The administrator's marker must not fence the coordinator, which will still write its own. So its
            // coordinator epoch is not raised.
            marker.coordinator_epoch = marker.coordinator_epoch.min(last_coordinator_epoch(log, producer));
        }
        let now = partition.context.clock.timestamp();
        let batch = Batch::from_bytes(control_batch(marker, producer.id, producer.epoch, now)?)?;
        let marker = LeaderRecords::Marker(&batch);
        let appended = self.append_as_leader(partition, leader_epoch, Acks::All, marker, wakeups)?;
        Ok(Some(appended.into()))
    }
}

/// Returns the coordinator epoch in the producer's last marker; -1 if there was none.
fn last_coordinator_epoch(log: &Log, producer: ProducerIdentity) -> i32 {
    let known = log.producers().into_iter().find(|known| known.producer_id == producer.id);
    known.map_or(-1, |known| known.coordinator_epoch)
}

/// Returns whether the marker is missing. The [module](self) has an example.
fn must_be_written(log: &Log, end: &TransactionEnd) -> Result<bool, PartitionError> {
    let TransactionEnd { producer, by, .. } = *end;
    let open = log.ongoing_transaction(producer.id).map(|open| open.epoch);
    match by {
        EndedBy::Coordinator => {
            let newest = open.or_else(|| log.producer_epoch(producer.id));
            Ok(newest.is_none_or(|newest| newest < producer.epoch))
        }
        EndedBy::CoordinatorInEpoch => Ok(open == Some(producer.epoch)),
        EndedBy::Administrator if open == Some(producer.epoch) => Ok(true),
        EndedBy::Administrator => Err(PartitionError::NoSuchTransaction { producer, open }),
    }
}
