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
//! Older clients keep their epoch from one transaction to the next, so a late marker fits the next transaction too.
//! That transaction begins only after a leader has accepted some copy of the marker. Three fences stop all other copies
//! (T82):
//!
//! | the accepted copy | fence |
//! |---|---|
//! | came from a later coordinator | The log has its coordinator epoch: a marker is written even if it ends nothing |
//! | went to a later leader | Each copy names the leader epoch that it was sent to |
//! | had the same coordinator and leader | The leader remembers its sequence number in [`WrittenMarkers`] |

use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_coordination::ProducerIdentity;
use highwater_record::{Batch, EndTransactionMarker, control_batch};
use highwater_storage::{Log, ProducerDescription};
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, ProducerId};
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
    /// transaction.
    CoordinatorInEpoch {
        /// Grows with each transaction that this coordinator ends. Retries have the same number.
        sequence: u64,
        /// The partition's leader epoch when the marker was sent. A leader in any other epoch rejects it.
        leader_epoch: LeaderEpoch,
    },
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

/// The newest marker that this broker has written for each producer that keeps its epoch: the leader epoch, the
/// coordinator epoch and the sequence number.
#[derive(Default)]
pub(super) struct WrittenMarkers(BTreeMap<ProducerId, (LeaderEpoch, i32, u64)>);

impl WrittenMarkers {
    /// Returns whether this marker, or a later one of the same coordinator, was written in its leader epoch.
    fn contains(&self, end: &TransactionEnd) -> bool {
        let EndedBy::CoordinatorInEpoch { sequence, leader_epoch } = end.by else { return false };
        self.0.get(&end.producer.id).is_some_and(|&(leader, coordinator, newest)| {
            (leader, coordinator) == (leader_epoch, end.marker.coordinator_epoch) && sequence <= newest
        })
    }

    fn insert(&mut self, end: &TransactionEnd) {
        if let EndedBy::CoordinatorInEpoch { sequence, leader_epoch } = end.by {
            self.0.insert(end.producer.id, (leader_epoch, end.marker.coordinator_epoch, sequence));
        }
    }

    /// Forgets the producers that `log` has forgotten.
    pub(super) fn expire(&mut self, log: &Log) {
        self.0.retain(|id, _| log.producer_epoch(*id).is_some());
    }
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
            is_duplicate: appended.is_none(),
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
        if let EndedBy::CoordinatorInEpoch { leader_epoch, .. } = end.by {
            self.as_leader(partition.context.me, leader_epoch)?;
            // Responses that the coordinator gave about the old transaction are outdated now. The producer epoch does
            // not show it, because the next transaction has the same one.
            self.awaiting_verification.outdate_response(end.producer);
        }
        self.awaiting_verification.on_transaction_end(end.producer.id);
        // A producer can add a mirrored partition to its transaction, although it can't write to it.
        let is_mirrored = self.is_mirrored() && !mutation::is_on(Mutation::MirrorWritesOwnMarker);
        let is_written = self.written_markers.contains(end);
        let (leader, log) = self.as_leader(partition.context.me, epoch)?;
        if is_mirrored && end.by != EndedBy::Administrator {
            return Ok(None);
        }
        if !must_be_written(log, end, is_written)? {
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
        self.written_markers.insert(end);
        Ok(Some(appended.into()))
    }
}

/// Returns the coordinator epoch in the producer's last marker; -1 if there was none.
fn last_coordinator_epoch(log: &Log, producer: ProducerIdentity) -> i32 {
    let known = log.producers().into_iter().find(|known| known.producer_id == producer.id);
    known.map_or(-1, |known| known.coordinator_epoch)
}

/// Returns whether the marker is missing. The [module](self) has an example.
fn must_be_written(log: &Log, end: &TransactionEnd, is_written: bool) -> Result<bool, PartitionError> {
    let TransactionEnd { producer, by, .. } = *end;
    let open = log.ongoing_transaction(producer.id).map(|open| open.epoch);
    let newest = open.or_else(|| log.producer_epoch(producer.id));
    reach::mark_if(is_written && open.is_some(), Mark::LateMarkerIgnored);
    match by {
        EndedBy::Coordinator => Ok(newest.is_none_or(|newest| newest < producer.epoch)),
        EndedBy::CoordinatorInEpoch { .. } if mutation::is_on(Mutation::RedundantMarkerSkipped) => {
            Ok(open == Some(producer.epoch))
        }
        EndedBy::CoordinatorInEpoch { .. } => Ok(!is_written && newest.is_none_or(|newest| newest <= producer.epoch)),
        EndedBy::Administrator if open == Some(producer.epoch) => Ok(true),
        EndedBy::Administrator => Err(PartitionError::NoSuchTransaction { producer, open }),
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use highwater_record::TransactionResult;
    use highwater_types::{ProducerEpoch, RequestError, TransactionalId};

    use super::*;
    use crate::partition::{InTransaction, Verification, Verifier};
    use crate::testing::{ME, TestReplicas, partition_of, producer_batch};

    struct ConfirmsAll;

    impl Verifier for ConfirmsAll {
        fn verify(&self, _: Verification) -> BoxFuture<'static, Result<(), RequestError>> {
            Box::pin(std::future::ready(Ok(())))
        }
    }

    fn abort(coordinator_epoch: i32, sequence: u64, leader_epoch: LeaderEpoch) -> TransactionEnd {
        TransactionEnd {
            producer: ProducerIdentity { id: ProducerId::new(7), epoch: ProducerEpoch::new(3) },
            marker: EndTransactionMarker { result: TransactionResult::Abort, coordinator_epoch },
            by: EndedBy::CoordinatorInEpoch { sequence, leader_epoch },
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_copy_of_a_marker_never_ends_the_next_transaction() {
        let mut torn = Vec::new();
        for case in 0..16 {
            let flags @ [has_records, first_copy_arrives, coordinator_changes, leader_changes] =
                [1, 2, 4, 8].map(|bit| case & bit != 0);
            let mut test = TestReplicas::start().await;
            test.partitions.set_verifier(Arc::new(ConfirmsAll));
            let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
            let partition = test.partition(tp);
            let leader_epoch = || partition.leader_positions().unwrap().leader_epoch;
            let is_open = || partition.producers().unwrap()[0].transaction_start.is_some();
            let write = |test: &TestReplicas, sequence| {
                let transaction = InTransaction { id: TransactionalId::new("t").unwrap(), joins: false };
                test.append(tp, Acks::All, Some(transaction), producer_batch((7, 3), sequence, &["v"], true))
            };
            if has_records {
                write(&test, 0).await.unwrap();
            }
            let late = abort(5, 40, leader_epoch());
            if first_copy_arrives {
                partition.write_marker(&late).await.unwrap();
            }
            if leader_changes {
                test.change(tp, |state| state.leader_epoch = state.leader_epoch.next()).await;
            }
            let (coordinator_epoch, sequence) = if coordinator_changes { (6, 1) } else { (5, 40) };
            partition.write_marker(&abort(coordinator_epoch, sequence, leader_epoch())).await.unwrap();
            write(&test, has_records.into()).await.unwrap();

            let _ = partition.write_marker(&late).await;
            let _ = partition.write_marker(&abort(5, 40, leader_epoch())).await;
            if !is_open() {
                torn.push(flags);
            }
            partition.write_marker(&abort(coordinator_epoch, sequence + 1, leader_epoch())).await.unwrap();
            assert!(!is_open(), "the next marker ends the transaction: {flags:?}");
        }
        assert!(torn.is_empty(), "{torn:?}");
    }
}
