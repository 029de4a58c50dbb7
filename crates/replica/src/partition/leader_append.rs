//! The one way in which a leader adds records to its log: [`LockedState::append_as_leader`].

use highwater_metadata::Writer;
use highwater_record::Batch;
use highwater_replication_core::{AckOutcome, Leader};
use highwater_storage::{AppendError, Appended};
use highwater_types::LeaderEpoch;
use highwater_types::mutation::{self, Mutation};

use super::{Acks, DeferredWakeups, LockedState, Partition, PartitionChange, PartitionError};

/// The records that a leader appends: all of them or none. They were validated before.
pub(super) enum LeaderRecords<'a> {
    /// The log may keep the memory of these batches instead of copying it.
    Owned(Vec<Batch>),
    /// The log copies these batches.
    Borrowed(&'a [Batch]),
    /// The end of a transaction.
    Marker(&'a Batch),
    /// Batches of another cluster, which keep their offsets. They have this leader's epoch already.
    Mirrored(&'a [Batch]),
}

impl LockedState {
    /// Appends records to the log of a partition that this broker leads. Producers, coordinators, transaction
    /// markers and mirrors all append in this way.
    ///
    /// The order of the steps matters:
    /// 1. Check that this broker leads the partition in `epoch`, that the log is the sender's to change, and with
    ///    `acks=all` that enough replicas are in sync (T15).
    /// 2. Append. The log writes offsets and the leader epoch into the batches, and the batches to the page cache. If
    ///    the log accepts no more writes after a failure, the controllers are told.
    /// 3. Tell the [`Leader`] where the log ends now. If no other replica has to acknowledge the records, this moves
    ///    the high watermark.
    /// 4. Wake the followers, and have the log synced if the topic's durability asks for it.
    /// 5. Carry out what the `Leader` decided in step 3: complete the requests that waited for the high watermark.
    ///
    /// **Invariants**
    /// - After an error the log ends where it ended before. So every check comes before step 2, and no step after it
    ///   can fail. Only if the write itself or a safety check failed may records be on the disk: the error says then
    ///   that the outcome is unknown. Only of mirrored batches may the log keep the first ones.
    /// - The `Leader` knows the log's end whenever the lock is free. Otherwise a follower could acknowledge records
    ///   that the `Leader` has never heard of.
    /// - The caller holds the partition's lock from before its own checks until it has queued its waiter. So no other
    ///   append comes between the check of sequence numbers and the append, and no acknowledgement is missed between
    ///   the append and the wait.
    /// - Nobody is woken before the lock is released ([`DeferredWakeups`]), and no sync runs under the lock.
    ///
    /// **When the records are committed.** After this returns, the caller compares the high watermark with
    /// [`Appended::end_offset`]. If the high watermark is lower, the caller queues a waiter for that offset.
    ///
    /// Example: broker 1 leads in epoch 7, the ISR is brokers 1 and 2, and the log ends at offset 100. A producer sends
    /// 10 records with `acks=all`.
    /// - The records get the offsets 100 to 109 and leader epoch 7. The high watermark stays at 100, so the request
    ///   waits for 110. Broker 2 is woken and fetches the records. Its next fetch, from offset 110, acknowledges them.
    ///   Once they are on the disk of broker 1 as well, the high watermark moves to 110, and the request completes.
    /// - Had broker 1 been alone in the ISR, with `durability=replicated`, the high watermark would be 110 when this
    ///   returns. The request gets its response immediately, and is never queued.
    /// - Had broker 2 been elected in epoch 8 before, step 1 would fail, and the log would still end at 100.
    pub(super) fn append_as_leader(
        &mut self,
        partition: &Partition,
        epoch: LeaderEpoch,
        acks: Acks,
        records: LeaderRecords<'_>,
        wakeups: &mut DeferredWakeups,
    ) -> Result<Appended, PartitionError> {
        let timestamp_type = self.config.timestamp_type;
        match records {
            LeaderRecords::Mirrored(_) => self.check_writer(Writer::Mirror)?,
            LeaderRecords::Marker(_) if mutation::is_on(Mutation::MirrorWritesOwnMarker) => {}
            _ => self.check_writer(Writer::Clients)?,
        }
        let (leader, log) = self.as_leader(partition.context.me, epoch)?;
        if acks == Acks::All {
            check_min_isr(leader)?;
        }
        let times = partition.context.clock.wall_times();
        let timestamp = times.timestamp;
        let end_before = log.end_offset();
        let appended = match records {
            LeaderRecords::Owned(batches) => log.append_leader_owned(batches, epoch, timestamp_type, timestamp),
            LeaderRecords::Borrowed(batches) => log.append_leader(batches, epoch, timestamp_type, timestamp),
            LeaderRecords::Marker(marker) => log.append_marker(marker, epoch, timestamp),
            LeaderRecords::Mirrored(batches) => log.append_follower(batches),
        };
        let appended = appended.map_err(|error| partition.append_failed(error, wakeups));
        if appended.is_err() && log.end_offset() == end_before {
            return appended;
        }
        log.note_arrival(end_before, times.confirmed_arrival(), times.own);
        let effects = leader.on_append(log.end_offset(), partition.context.clock.now());
        self.waiting.notify(PartitionChange::LOG_END, wakeups);
        if self.must_sync() {
            wakeups.request_flush();
        }
        self.apply_effects(partition, effects, wakeups);
        if self.log.violation().is_some() {
            return Err(PartitionError::NotAcknowledged(AckOutcome::LeadershipLost));
        }
        appended
    }
}

/// Fails if fewer than `min.insync.replicas` replicas are in sync (T15).
pub(super) fn check_min_isr(leader: &Leader) -> Result<(), PartitionError> {
    if leader.has_min_isr() {
        Ok(())
    } else {
        Err(PartitionError::NotEnoughReplicas { in_sync: leader.isr().len(), needed: leader.config().min_insync })
    }
}

impl Partition {
    /// Returns the error for a failed append. Reports the replica as unusable if its log accepts no more writes.
    fn append_failed(&self, error: AppendError, wakeups: &mut DeferredWakeups) -> PartitionError {
        if matches!(error, AppendError::Io(_) | AppendError::Offline(_) | AppendError::OutOfDescriptors) {
            wakeups.report_unusable();
        }
        self.append_rejected(error)
    }

    /// Returns the error for a rejected append. If the disk is full, it names the broker and the data directory.
    pub(super) fn append_rejected(&self, error: AppendError) -> PartitionError {
        match error {
            AppendError::DiskFull => {
                PartitionError::DiskFull { broker: self.context.me, dir: self.dir().path().to_path_buf() }
            }
            AppendError::Producer(error) => PartitionError::Producer(error),
            error => PartitionError::Append(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{ErrorCode, Offset};

    use super::*;
    use crate::testing::{ME, TestReplicas, batch, broker, partition_of};

    #[tokio::test]
    async fn an_append_is_committed_when_it_returns_if_no_other_replica_has_to_acknowledge_it() {
        let mut test = TestReplicas::start().await;
        let alone = test.create_topic(1, &[ME], &[("durability", "replicated")]).await;
        let replicated = test.create_topic(1, &[ME, 2], &[("durability", "replicated")]).await;
        for (topic, high_watermark) in [(alone, 2), (replicated, 0)] {
            let partition = test.partition(partition_of(topic, 0));
            let epoch = partition.leader_positions().unwrap().leader_epoch;
            let records = Batch::from_bytes(batch(&["a", "b"])).unwrap();
            let appended = partition.append_own(&records, epoch).unwrap();
            assert_eq!((appended.base_offset, appended.end_offset), (Offset::ZERO, Offset::new(2)));
            assert_eq!(partition.leader_positions().unwrap().high_watermark, Offset::new(high_watermark));
        }
    }

    #[tokio::test]
    async fn a_rejected_append_writes_nothing() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[ME, 2], &[("min.insync.replicas", "2")]).await, 0);
        let partition = test.partition(tp);
        let epoch = partition.leader_positions().unwrap().leader_epoch;
        let append = |epoch| {
            let records = [Batch::from_bytes(batch(&["a"])).unwrap()];
            let records = LeaderRecords::Borrowed(&records);
            partition
                .with_state(|state, wakeups| state.append_as_leader(&partition, epoch, Acks::All, records, wakeups))
        };
        // T38: the epoch is over, or has not begun here.
        assert_eq!(append(epoch.next()).unwrap_err().code(), ErrorCode::UnknownLeaderEpoch);
        // T15: broker 2 is not in sync.
        test.change(tp, |state| state.isr = vec![broker(ME)]).await;
        assert_eq!(append(epoch).unwrap_err().code(), ErrorCode::NotEnoughReplicas);
        test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
        assert_eq!(append(epoch).unwrap_err().code(), ErrorCode::NotLeader);
        assert_eq!(test.log_end(tp), 0);
    }
}
