//! Replication of one partition. As leader, responds to the fetches of followers. As follower, applies the leader's
//! responses.

use std::borrow::Cow;
use std::time::Duration;

use highwater_record::Batch;
use highwater_replication_core::{
    EpochEnd, FollowerEffect, FollowerFetch, FollowerReaction, LeaderError, LeaderResponse,
};
use highwater_storage::{LogError, ReadError, ReadPlan, SegmentArrival};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset};

use super::times::FollowerEnds;
use super::{DeferredWakeups, LockedState, Partition, PartitionChange, PartitionError, log_offsets};

/// The leader's positions, after a follower's fetch was taken as an acknowledgement.
pub struct AcknowledgedFetch {
    pub high_watermark: Offset,
    pub log_start: Offset,
    /// The end of the leader's log. If the fetch begins before it, there are records to send.
    pub log_end: Offset,
    /// Set if the follower's log is not a prefix of the leader's. Then the fetch has acknowledged nothing, and must get
    /// no records.
    pub diverging: Option<EpochEnd>,
}

/// The records for a follower's fetch.
pub struct ReplicaRead {
    pub high_watermark: Offset,
    pub log_start: Offset,
    /// The end of the leader's log. If the records end before it, there are more to fetch.
    pub log_end: Offset,
    pub records: ReadPlan,
    /// The records are in a file, and nobody waits for the follower to have them.
    pub can_wait: bool,
    pub arrival: SegmentArrival,
}

/// The effect of a leader's response on the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppliedResponse {
    /// True if records were appended. If the response had records and this is false, it belonged to an outdated fetch.
    pub appended: bool,
    /// True if records were truncated. The next fetch has to begin elsewhere.
    pub truncated: bool,
    /// True if an fsync was requested, whose end the follower will acknowledge.
    pub is_being_synced: bool,
    pub log_end: Offset,
}

impl Partition {
    /// Takes a follower's fetch as an acknowledgement of the records before its offsets (T7). Reads no records: see
    /// [`replica_read`](Self::replica_read).
    pub(crate) fn on_replica_fetch(&self, fetch: &FollowerFetch) -> Result<AcknowledgedFetch, PartitionError> {
        self.with_state(|state, wakeups| {
            // The leader's state machine checks the leader epoch: its errors tell the follower more than `as_leader`
            // could.
            let mut log_start = state.log_start();
            let (Some(leader), Some(log)) = (state.role.leader_mut(), state.log.open()) else {
                return Err(state.not_leader_error(self.context.me, fetch.leader_epoch));
            };
            let tier = state.tier.as_ref().filter(|_| fetch.leader_epoch == leader.leader_epoch());
            if let Some(start) = tier.and_then(|tier| tier.start_for_follower(log, fetch)) {
                reach::mark(Mark::FollowerStartsAtTierEnd);
                return Err(PartitionError::OffsetOutOfRange {
                    asked: fetch.fetch_offset,
                    start,
                    end: log.end_offset(),
                });
            }
            let epochs = tier.and_then(|tier| tier.epochs_back_to(log, fetch.last_fetched_epoch));
            let had = self.context.is_traced.then(|| FollowerEnds::of(leader, fetch.follower));
            let outcome =
                leader.on_fetch(fetch, self.context.clock.now(), epochs.as_deref().unwrap_or(log.epochs()))?;
            if outcome.diverging.is_some() {
                // The follower can continue only from records on this disk.
                log_start = log.start_offset();
            }
            let log_end = log.end_offset();
            if let Some(had) = had {
                state.note_acknowledgement(fetch.follower, had);
            }
            state.apply_effects(self, outcome.effects, wakeups);
            // A safety check may have taken the log out.
            state.log.get()?;
            state.complete_deletes();
            let high_watermark = state.high_watermark();
            Ok(AcknowledgedFetch { high_watermark, log_start, log_end, diverging: outcome.diverging })
        })
    }

    /// Reads the records for a fetch that [`on_replica_fetch`](Self::on_replica_fetch) has taken, up to the end of
    /// their segment, so that they have one time of arrival. Returns up to `max_bytes`, or one larger batch if
    /// `at_least_one` is set.
    pub(crate) fn replica_read(
        &self,
        fetch: &FollowerFetch,
        max_bytes: usize,
        at_least_one: bool,
    ) -> Result<ReplicaRead, PartitionError> {
        let mut state = self.lock();
        // T25: a fetch that has waited is valid only in the leader epoch in which it was sent.
        let (leader, log) = state.as_leader(self.context.me, fetch.leader_epoch)?;
        let log_end = log.end_offset();
        let arrival = log.arrival_at(fetch.fetch_offset);
        let records = match log.read(fetch.fetch_offset, log.segment_end(fetch.fetch_offset), max_bytes, at_least_one) {
            Ok(plan) => plan,
            Err(ReadError::Corrupt(range)) => return Err(PartitionError::Corrupt(range)),
            Err(error) => return Err(error.into()),
        };
        let can_wait = records.needs_io() && leader.can_copy_slowly(fetch.follower);
        let high_watermark = leader.high_watermark();
        let log_start = state.log_start();
        Ok(ReplicaRead { high_watermark, log_start, log_end, records, can_wait, arrival })
    }

    /// Returns the arrival of the records from `offset` to the end of their segment.
    pub(crate) fn arrival_at(&self, offset: Offset) -> SegmentArrival {
        self.lock().log.open().map(|log| log.arrival_at(offset)).unwrap_or_default()
    }

    /// Reads the log in any role, whether its records are committed or not.
    pub fn read_log(&self, from: Offset, max_bytes: usize) -> Result<ReadPlan, ReadError> {
        let state = self.lock();
        let log = state.log.open().ok_or(ReadError::Gone)?;
        log.read(from, log.end_offset(), max_bytes, true)
    }

    /// Returns the high watermark and the log start offset, which followers are told even if there are no records.
    /// `None` if this broker does not lead in `epoch`.
    pub fn replica_positions(&self, epoch: LeaderEpoch) -> Option<(Offset, Offset)> {
        let state = self.lock();
        let leader = state.role.leader().filter(|leader| leader.leader_epoch() == epoch)?;
        state.log.open().map(|_| (leader.high_watermark(), state.log_start()))
    }

    /// Takes note that the replication stream of `follower` has ended. `silent_for`: the time for which the follower
    /// owed a response before that.
    pub(crate) fn on_replica_session_closed(&self, follower: BrokerId, silent_for: Duration) {
        self.with_state(|state, wakeups| {
            if let Some(leader) = state.role.leader_mut() {
                let open_until = self.context.clock.now().saturating_sub(silent_for);
                let effects = leader.on_session_closed(follower, open_until);
                state.apply_effects(self, effects, wakeups);
            }
        });
    }

    /// Returns whether `broker` should be fetching from here: this broker leads, and the metadata lists `broker` as a
    /// replica.
    pub(crate) fn should_be_followed_by(&self, broker: BrokerId) -> bool {
        self.lock().role.leader().is_some_and(|leader| leader.view().replicas.contains(&broker))
    }

    /// Returns the leader, and the fetch to send to it. `None` if this broker does not follow anybody.
    pub fn follower_fetch(&self, broker_epoch: BrokerEpoch) -> Option<(BrokerId, FollowerFetch)> {
        let state = self.lock();
        let follower = state.role.follower()?;
        let log = state.log.open()?;
        let mut fetch = follower.fetch(broker_epoch, log_offsets(log), log.epochs());
        // The leader waits for this offset before it confirms a delete-records request. Only the durable start
        // is safe from a crash.
        fetch.log_start_offset = log.durable_start_offset();
        follower.leader().map(|leader| (leader, fetch))
    }

    /// Applies a leader's response. `batches` are the whole, checked batches that came with it. `deleted_batches` has
    /// the leader's producer states as of its log start, if the response says that the logs diverge.
    pub fn on_leader_response(
        &self,
        response: &LeaderResponse,
        batches: &[Batch],
        deleted_batches: &[u8],
    ) -> Result<AppliedResponse, PartitionError> {
        self.on_leader_records(response, batches, SegmentArrival::default(), deleted_batches)
    }

    /// Does the same as [`on_leader_response`](Self::on_leader_response). Retention counts from the stated `arrival`
    /// of the batches, or else from now.
    pub(crate) fn on_leader_records(
        &self,
        response: &LeaderResponse,
        batches: &[Batch],
        arrival: SegmentArrival,
        deleted_batches: &[u8],
    ) -> Result<AppliedResponse, PartitionError> {
        self.with_state(|state, wakeups| {
            let (Some(follower), Some(log)) = (state.role.follower_mut(), state.log.open_mut()) else {
                return Err(state.not_leader_error(self.context.me, response.position.leader_epoch));
            };
            let needed_new_log = follower.needs_new_log();
            let end_before = log.end_offset();
            let effects = if state.config.may_be_compacted() {
                let lacks_records = batches.iter().any(|batch| batch.header().lacks_records());
                follower.on_compacted_response(response, lacks_records, log_offsets(log), log.epochs())
            } else {
                follower.on_response(response, log_offsets(log), log.epochs())
            };
            if follower.needs_new_log() && !needed_new_log {
                wakeups.report_unusable();
            }
            let mut deleted_batches = Cow::Borrowed(deleted_batches);
            if let [FollowerEffect::TruncateTo(offset)] = effects[..] {
                let why = if response.diverging.is_some() {
                    "its last records are not in the leader's log"
                } else {
                    deleted_batches = Cow::Owned(log.batches_before(offset));
                    "the leader has compacted records that this replica has yet to fetch"
                };
                tracing::info!(partition = %self.tp, %offset, end = %log.end_offset(), "truncating the log: {why}");
            }
            if !batches.is_empty() && self.is_internal() {
                state.role.set_copied_at(self.context.clock.now());
            }
            let applied = state.apply_follower_effects(&effects, (batches, arrival), &deleted_batches, wakeups)?;
            if let Some(log) = state.log.open_mut().filter(|_| applied.appended) {
                let times = self.context.clock.wall_times();
                log.note_arrival(end_before, arrival.arrived_at.or(times.confirmed_arrival()), times.own);
                let bytes = batches.iter().map(|batch| batch.bytes().len() as u64).sum();
                self.context.metrics.replica_bytes_in.add(bytes);
            }
            Ok(applied)
        })
    }

    /// Returns what the log remembers of batches before `start`, for a follower that has to begin there.
    pub(crate) fn deleted_batches(&self, start: Offset) -> Vec<u8> {
        self.lock().log.open().map(|log| log.batches_before(start)).unwrap_or_default()
    }

    /// Applies a leader's error for this partition. Returns how to go on. `deleted_batches` has the leader's producer
    /// states as of the offset at which this log has to restart, if it has to.
    pub(crate) fn on_leader_error(
        &self,
        error: &LeaderError,
        deleted_batches: &[u8],
    ) -> Result<FollowerReaction, PartitionError> {
        self.with_state(|state, wakeups| {
            let (Some(follower), Some(log)) = (state.role.follower_mut(), state.log.open_mut()) else {
                return Ok(FollowerReaction::WaitForMetadata);
            };
            let reaction = follower.on_error(error, log_offsets(log), log.epochs());
            if let FollowerReaction::RestartAt(offset) = reaction {
                if log_offsets(log).is_empty() {
                    tracing::debug!(partition = %self.tp, %offset, "this empty replica starts where its leader says");
                } else {
                    tracing::warn!(
                        partition = %self.tp, %offset, end = %log.end_offset(),
                        "the leader can't continue this replica's log: the records there were deleted, or differ; \
                         deleting the log, and starting a new one at the leader's log start"
                    );
                }
                let effects = [FollowerEffect::RestartAt(offset)];
                state.apply_follower_effects(&effects, (&[], SegmentArrival::default()), deleted_batches, wakeups)?;
            }
            Ok(reaction)
        })
    }
}

impl LockedState {
    /// Carries out the effects in their order: truncation comes before the high watermark of the same response (T4).
    /// Stops at the first failure.
    fn apply_follower_effects(
        &mut self,
        effects: &[FollowerEffect],
        (batches, arrival): (&[Batch], SegmentArrival),
        deleted_batches: &[u8],
        wakeups: &mut DeferredWakeups,
    ) -> Result<AppliedResponse, PartitionError> {
        let must_sync = self.must_sync() || self.role.follower().is_some_and(|follower| follower.must_sync_to_join());
        let Some(log) = self.log.open_mut() else { return Err(PartitionError::ShuttingDown) };
        let mut applied =
            AppliedResponse { appended: false, truncated: false, is_being_synced: false, log_end: log.end_offset() };
        let mut adopted = None;
        let mut start_moved = false;
        let mut unrepairable_at = None;
        for effect in effects {
            let done = match *effect {
                FollowerEffect::TruncateTo(offset) => {
                    applied.truncated = true;
                    let truncated = log.truncate_to(offset);
                    if let Err(LogError::TruncatesIntoCorruption(from)) = truncated {
                        unrepairable_at = Some(from);
                    }
                    truncated.map(|()| log.adopt_deleted_batches(deleted_batches)).map_err(PartitionError::from)
                }
                FollowerEffect::RestartAt(offset) => {
                    applied.truncated = true;
                    log.restart_at(offset, deleted_batches).map_err(PartitionError::from)
                }
                FollowerEffect::Append => {
                    applied.appended = true;
                    self.waiting.notify(PartitionChange::LOG_END, wakeups);
                    let rolled = log.roll_with_leader(arrival).map_err(PartitionError::from);
                    rolled.and_then(|()| log.append_follower(batches).map(drop).map_err(PartitionError::from))
                }
                FollowerEffect::AdvanceStart(offset) => {
                    start_moved = true;
                    log.advance_start(offset).map_err(PartitionError::from)
                }
                FollowerEffect::AdoptHighWatermark(offset) => {
                    log.note_high_watermark(offset);
                    adopted = Some(offset);
                    Ok(())
                }
            };
            if let Err(error) = done {
                reach::mark(Mark::FollowerChangeFailed);
                let ends = log_offsets(log);
                if let Some(follower) = self.role.follower_mut() {
                    follower.clamp_high_watermark(ends);
                }
                if let Some(offset) = unrepairable_at {
                    // The rest of that range is in no other log, so no peer can repair it.
                    self.log.note_unrepairable(offset);
                }
                if !matches!(error.code(), ErrorCode::DiskFull) {
                    wakeups.report_unusable();
                }
                if applied.truncated {
                    self.waiting.fail_all(wakeups);
                }
                return Err(error);
            }
        }
        applied.log_end = log.end_offset();
        if applied.truncated {
            if let Some(follower) = self.role.follower_mut() {
                follower.clamp_high_watermark(log_offsets(log));
            }
            if log.has_lost_state() {
                wakeups.report_unusable();
            }
            self.waiting.fail_all(wakeups);
        }
        if let Some(high_watermark) = adopted {
            reach::mark_if(self.waiting.has_uncommitted(), Mark::FormerLeaderLearnsOutcome);
            self.waiting.on_committed(high_watermark, true, wakeups);
        }
        applied.is_being_synced = applied.truncated || start_moved || (applied.appended && must_sync);
        if applied.is_being_synced {
            wakeups.request_flush();
        }
        Ok(applied)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use highwater_metadata::{Availability, PartitionState, Record, ReplicaLogEnd, UncleanReport};
    use highwater_record::{filler, split, stamp};
    use highwater_storage::Flushable;
    use highwater_types::{TimestampMs, TopicPartition};

    use super::*;
    use crate::testing::{EMFILE, ME, TestReplicas, batch, broker, partition_of, settings};

    /// Returns a replica outside the ISR that has got offsets 0 and 1 from broker 2, with this high watermark.
    async fn begin_copy(high_watermark: i64) -> (TestReplicas, TopicPartition) {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[2, 3, ME], &[("cleanup.policy", "compact")]).await, 0);
        test.change(tp, |state| state.isr = vec![broker(2), broker(3)]).await;
        send(&test, tp, Some("deleted"), high_watermark);
        assert_eq!(send(&test, tp, None, high_watermark), 2);
        (test, tp)
    }

    /// Responds to the replica's fetch with one record, or with a filler. Returns the end of its log.
    fn send(test: &TestReplicas, tp: TopicPartition, value: Option<&str>, high_watermark: i64) -> i64 {
        let partition = test.partition(tp);
        let (_, fetch) = partition.follower_fetch(BrokerEpoch::new(11)).unwrap();
        let (base, next) = (fetch.fetch_offset, fetch.fetch_offset.next());
        let mut bytes = value.map_or_else(|| filler(base, next, LeaderEpoch::new(0)), |value| batch(&[value])).to_vec();
        stamp(&mut bytes, base, LeaderEpoch::new(0));
        let response = LeaderResponse {
            position: (&fetch).into(),
            high_watermark: Offset::new(high_watermark),
            log_start_offset: Offset::ZERO,
            diverging: None,
            records: Some((base, next)),
        };
        partition.on_leader_response(&response, &split(bytes.into()).unwrap(), &[]).unwrap().log_end.get()
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_keeps_the_arrival_that_its_leader_states() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[2, 3, ME], &[]).await, 0);
        let partition = test.partition(tp);
        let (_, fetch) = partition.follower_fetch(BrokerEpoch::new(11)).unwrap();
        let mut bytes = batch(&["old"]).to_vec();
        stamp(&mut bytes, Offset::ZERO, LeaderEpoch::new(0));
        let response = LeaderResponse {
            position: (&fetch).into(),
            high_watermark: Offset::ZERO,
            log_start_offset: Offset::ZERO,
            diverging: None,
            records: Some((Offset::ZERO, Offset::new(1))),
        };
        let arrival = SegmentArrival { arrived_at: Some(TimestampMs::new(86_400_000)), begins_segment: true };
        partition.on_leader_records(&response, &split(bytes.into()).unwrap(), arrival, &[]).unwrap();
        assert_eq!(partition.arrival_at(Offset::ZERO), arrival);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unfinished_copy_begins_again_where_another_leader_has_removed_records() {
        let (mut test, tp) = begin_copy(4).await;
        test.change(tp, |state| state.leadership = Some(broker(3)).into()).await;
        assert_eq!(send(&test, tp, Some("live"), 4), 3);
        assert_eq!([(); 5].map(|()| send(&test, tp, None, 4)), [0, 1, 2, 3, 4]);
        assert_eq!(test.high_watermark(tp), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unfinished_copy_goes_on_in_the_next_epoch_of_its_leader() {
        let (mut test, tp) = begin_copy(4).await;
        test.change(tp, |state| state.leader_epoch = state.leader_epoch.next()).await;
        assert_eq!([(); 2].map(|()| send(&test, tp, None, 4)), [3, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_replica_begins_again_only_if_it_lacks_committed_records() {
        for (high_watermark, end) in [(9, 0), (2, 3)] {
            let (test, tp) = begin_copy(2).await;
            let mut image = test.image.clone();
            let disk = test.shut_down(11).await;
            let mut state = image.partition(tp).unwrap().clone();
            state.leadership = Some(broker(3)).into();
            state.leader_epoch = state.leader_epoch.next();
            state.partition_epoch = state.partition_epoch.next();
            image.replay(&Record::PartitionChanged { partition: tp, state }).unwrap();
            let test = TestReplicas::start_with(disk, image, &settings(ME)).await;
            assert_eq!(test.log_end(tp), 2);
            assert_eq!(send(&test, tp, None, high_watermark), end);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_keeps_records_that_make_it_eligible() {
        let changes: [fn(&mut PartitionState); 2] =
            [|state| state.isr.push(broker(ME)), |state| state.elr.push(broker(ME))];
        for change in changes {
            let (mut test, tp) = begin_copy(9).await;
            test.change(tp, |state| {
                state.leadership = Some(broker(3)).into();
                state.isr = vec![broker(3)];
                change(state);
            })
            .await;
            assert_eq!(send(&test, tp, None, 9), 3);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_asks_for_a_new_log_instead_of_truncating_corrupt_records_that_the_leader_has() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[2, 3, ME], &[]).await, 0);
        let value = "x".repeat(100_000);
        assert_eq!([(); 2].map(|()| send(&test, tp, Some(&value), 0)), [1, 2]);
        let segment = test.disk.files().into_iter().find(|file| file.extension().is_some_and(|e| e == "log")).unwrap();
        // The base offset of each batch.
        for byte in [6, batch(&[&value]).len() as u64 + 6] {
            test.disk.flip_bit(&segment, byte, 0).unwrap();
        }
        test.change(tp, |state| state.leadership = Some(broker(3)).into()).await;
        let (_, fetch) = test.partition(tp).follower_fetch(BrokerEpoch::new(11)).unwrap();
        let response = LeaderResponse {
            position: (&fetch).into(),
            high_watermark: Offset::new(1),
            log_start_offset: Offset::ZERO,
            diverging: Some(EpochEnd { epoch: LeaderEpoch::new(0), end: Offset::new(1) }),
            records: None,
        };
        assert!(test.partition(tp).on_leader_response(&response, &[], &[]).is_err());
        let reports = test.partitions.replica_reports(&test.partitions.faults());
        assert_eq!((test.log_end(tp), reports[&tp].availability), (2, Availability::Unrepairable));
    }

    /// The leader has won by the timeout with an empty log, and has loaded records of an old epoch from a backup since.
    #[tokio::test(start_paused = true)]
    async fn a_replica_keeps_the_log_with_which_it_may_be_joining_the_isr() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[2, 3, ME], &[]).await, 0);
        let chosen = ReplicaLogEnd {
            broker: broker(3),
            last_epoch: LeaderEpoch::NONE,
            log_start_offset: Offset::ZERO,
            high_watermark: Offset::ZERO,
            log_end_offset: Offset::ZERO,
        };
        let elect = |state: &mut PartitionState| {
            let leader_epoch = state.leader_epoch.next();
            let not_heard = vec![broker(2)];
            state.unclean = Some(UncleanReport { leader_epoch, chosen, others: vec![], not_heard, timed_out: true });
            (state.leadership, state.isr) = (Some(broker(3)).into(), vec![broker(3)]);
        };
        test.change(tp, elect).await;
        assert_eq!(send(&test, tp, Some("loaded"), 1), 1);
        test.change(tp, |state| state.isr.push(broker(2))).await;
        assert_eq!(test.log_end(tp), 1);

        let failed = test.partition(tp);
        assert_eq!(send(&test, tp, Some("unsynced"), 1), 2);
        let job = failed.begin_sync().unwrap();
        failed.finish_sync(job, Err(std::io::Error::from_raw_os_error(EMFILE)));
        test.partitions.reopen().await;
        assert!(!Arc::ptr_eq(&failed, &test.partition(tp)));
        assert_eq!(test.log_end(tp), 2, "the replica has lost its role, but not its log");
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_asks_for_a_new_log_if_its_leader_has_the_only_other_copy() {
        let (mut test, tp) = begin_copy(9).await;
        test.change(tp, |state| (state.leadership, state.isr) = (Some(broker(3)).into(), vec![broker(3)])).await;
        assert_eq!(send(&test, tp, None, 9), 2);
        let reports = test.partitions.replica_reports(&test.partitions.faults());
        assert_eq!(reports[&tp].availability, Availability::Unrepairable);
    }
}
