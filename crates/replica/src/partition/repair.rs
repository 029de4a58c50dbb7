//! Repairs corrupt parts of the log with records from other replicas, and reports replicas that should not lead.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use highwater_replication_core::Follower;
use highwater_storage::{
    CorruptRange, DiscardError, DiscardJob, FileRead, Log, LogError, RepairError, RepairJob, Repaired,
};
use highwater_tier::Tier;
use highwater_types::{BrokerId, LeaderEpoch, Offset, TopicPartition, UncleanElection};

use super::{Partition, PartitionError};

/// A corrupt range, and the replicas from which to fetch it.
pub(crate) struct RepairPlan {
    pub(crate) range: CorruptRange,
    /// The replicas in the order in which to ask them.
    pub(crate) peers: Vec<BrokerId>,
    pub(crate) leader_epoch: LeaderEpoch,
    /// The leader is unusable itself, so no intact replica can take over. Only then are followers asked, because the
    /// leader alone is known to have all committed records.
    pub(crate) is_last_resort: bool,
}

/// The access of the repair task to a partition. It can replace corrupt and unreadable records, and nothing else.
pub struct RepairHandle {
    partition: Arc<Partition>,
}

impl RepairHandle {
    pub(crate) fn tp(&self) -> TopicPartition {
        self.partition.tp
    }

    /// See [`Partition::corruption_in_tier`].
    pub(crate) fn corruption_in_tier(&self) -> Option<(CorruptRange, Tier)> {
        self.partition.corruption_in_tier()
    }

    /// Returns the first corrupt range that ends after `after`. `None` if there is none, or if the partition has no
    /// leader.
    pub(crate) fn next_corruption_to_repair(&self, after: Offset) -> Option<RepairPlan> {
        let state = self.partition.lock();
        let range = *state.log.open()?.corrupt_ranges().iter().find(|range| range.end > after)?;
        let view = state.role.view()?;
        let leader = view.leader?;
        let is_last_resort = view.unusable.contains(&leader);
        let followers = view.replicas.iter().copied().filter(|broker| is_last_resort && *broker != leader);
        let peers =
            std::iter::once(leader).chain(followers).filter(|broker| *broker != self.partition.context.me).collect();
        Some(RepairPlan { range, peers, leader_epoch: view.leader_epoch, is_last_resort })
    }

    /// Returns the first corrupt range of a leader's log, with the leader epoch and the current time. `None` if the
    /// topic's policy for unclean elections forbids to go on without lost records, and until the metadata shows this
    /// leader as unusable: former replicas learn only from the metadata that they must keep their logs.
    pub fn corruption_to_discard(&self) -> Option<(CorruptRange, LeaderEpoch, Duration)> {
        let state = self.partition.lock();
        let leader = state.role.leader().filter(|_| state.config.unclean_election != UncleanElection::None)?;
        state.role.view().filter(|view| view.unusable.contains(&self.partition.context.me))?;
        Some((state.log.open()?.corruption()?, leader.leader_epoch(), self.partition.context.clock.now()))
    }

    /// Returns whether no replica can repair a corrupt range: this broker leads in `epoch`, and every other replica has
    /// shown after the time `noted` that its log ends before the range, or is among those `lacking` its first records.
    ///
    /// Example: broker 1 leads, and offsets 10 to 19 of its log are corrupt.
    /// 1. Followers 2 and 3 have the offsets below 10. Both ask for offset 10, and get an error: the partition is
    ///    stalled.
    /// 2. Once the corruption is noted, 2 and 3 state again that their logs end at 10. So no other copy of these
    ///    offsets exists.
    /// 3. Broker 1 puts one empty batch with the offsets 10 to 19 in their place. The followers copy it, and go on at
    ///    20.
    ///
    /// If broker 3 runs without the disk that had its log, that disk may still have the records. Broker 1 then waits
    /// for it, unless the policy is `proactive`. Once the disk is back, broker 3 leads, and broker 1 is repaired from
    /// it. A single replica needs `proactive` too, because a former replica may still have its log. So does a leader
    /// whose other replica is fenced, and is being moved away.
    pub fn has_only_copy(
        &self,
        range: CorruptRange,
        epoch: LeaderEpoch,
        noted: Duration,
        lacking: &[BrokerId],
    ) -> bool {
        let state = self.partition.lock();
        let waits_for_disks = state.config.unclean_election != UncleanElection::Proactive;
        let leader = state.role.leader().filter(|leader| leader.leader_epoch() == epoch);
        leader.is_some_and(|leader| leader.is_only_copy_from(range.start, noted, lacking, waits_for_disks))
    }

    /// See [`highwater_storage::Log::begin_discard`]. Returns `None` if the log is not open.
    pub(crate) fn begin_discard(&self, range: CorruptRange) -> Option<Result<DiscardJob, DiscardError>> {
        Some(self.partition.lock().log.open()?.begin_discard(range))
    }

    /// See [`highwater_storage::Log::correct_corruption`].
    pub(crate) fn correct_corruption(&self, noted: CorruptRange, found: &[CorruptRange]) -> std::io::Result<()> {
        self.partition.with_state(|state, wakeups| {
            wakeups.report_unusable();
            state.log.open_mut().map_or(Ok(()), |log| log.correct_corruption(noted, found))
        })
    }

    /// Makes the first unreadable segment readable, if there is one: see [`highwater_storage::SalvageJob`]. Unreadable
    /// blocks are discarded only once this replica has left the ISR, and an intact one leads.
    pub(crate) async fn salvage(&self) -> Result<(), LogError> {
        if self.partition.lock().log.open().and_then(Log::unreadable).is_none() {
            return Ok(());
        }
        let _files = self.partition.lock_files().await;
        let (job, may_discard) = {
            let mut state = self.partition.lock();
            let may_discard = state.role.view().is_some_and(|view| {
                !view.isr.contains(&self.partition.context.me)
                    && view.leader.is_some_and(|leader| !view.unusable.contains(&leader))
            });
            (state.log.open_mut().ok_or(LogError::Closed)?.begin_salvage()?, may_discard)
        };
        let Some(job) = job else { return Ok(()) };
        let salvaged = job.run(may_discard).await.inspect_err(|_| self.abandon_repair()).map_err(LogError::Io)?;
        self.partition.with_state(|state, wakeups| {
            state.log.open_mut().ok_or(LogError::Closed)?.finish_salvage(salvaged);
            wakeups.report_unusable();
            Ok(())
        })
    }

    /// Lets `run` replace a corrupt range. Returns the part of the range that it has replaced.
    pub(crate) async fn write_range<F: Future<Output = Result<Repaired, RepairError>>>(
        &self,
        range: CorruptRange,
        run: impl FnOnce(RepairJob) -> F,
    ) -> Result<CorruptRange, String> {
        let _files = self.partition.lock_files().await;
        let job = self.begin_repair(range).map_err(|error| error.to_string())?;
        match run(job).await {
            Ok(repaired) => {
                let replaced = repaired.range();
                if self.finish_repair(repaired) {
                    Ok(replaced)
                } else {
                    Err("the log was truncated meanwhile".to_owned())
                }
            }
            Err(error) => {
                self.abandon_repair();
                if let RepairError::BeginsEarlier { range, at } = error {
                    self.partition.note_corruption(CorruptRange { start: at, end: range.start });
                }
                if let RepairError::NotIdentical(range) = error {
                    self.note_unrepairable(range);
                }
                Err(error.to_string())
            }
        }
    }

    fn begin_repair(&self, range: CorruptRange) -> Result<RepairJob, PartitionError> {
        self.partition.lock().log.get_mut()?.begin_repair(range).map_err(PartitionError::from)
    }

    /// Notes that a peer's batches for `range` are not the lost ones, so that the controllers are told.
    fn note_unrepairable(&self, range: CorruptRange) {
        self.partition.with_state(|state, wakeups| {
            state.log.note_unrepairable(range.start);
            wakeups.report_unusable();
        });
    }

    /// Takes the result of a repair. Returns false if the range was truncated meanwhile.
    fn finish_repair(&self, repaired: Repaired) -> bool {
        self.partition.with_state(|state, wakeups| {
            let Some(log) = state.log.open_mut() else { return false };
            let mattered = log.finish_repair(repaired);
            if mattered {
                wakeups.report_unusable();
            }
            mattered
        })
    }

    fn abandon_repair(&self) {
        if let Some(log) = self.partition.lock().log.open_mut() {
            log.abandon_repair();
        }
    }
}

impl Partition {
    pub fn repair_handle(self: &Arc<Self>) -> RepairHandle {
        RepairHandle { partition: Arc::clone(self) }
    }

    /// Plans a read of the log's files that verifies committed records in `offsets`, in any role. Returns `None` if
    /// none is left, or if the log is not open.
    pub(crate) fn plan_scrub(
        &self,
        offsets: Range<Offset>,
        max_bytes: usize,
    ) -> Option<Result<FileRead, CorruptRange>> {
        let state = self.lock();
        let log = state.log.open()?;
        let from = offsets.start.max(log.start_offset());
        let below = offsets.end.min(log.end_offset());
        (from < below.min(state.high_watermark())).then(|| log.read_file(from, below, max_bytes, true))
    }

    /// Notes that the controller does not count this log as a full copy (any more), so that the possible truncation
    /// need not be reported again ([`highwater_storage::Log::possibly_truncated_at`]).
    pub(crate) fn clear_possible_truncation(&self) {
        if let Some(log) = self.lock().log.open_mut() {
            log.clear_possible_truncation();
        }
    }

    /// Returns why this replica should not lead. Its log can't be opened, files of it are missing, some of it is
    /// corrupt or unreadable, or its disk is offline, full or does not respond.
    pub fn unusable_because(&self) -> Option<Arc<str>> {
        let state = self.lock();
        let Some(log) = state.log.open() else { return state.log.unopened_because(self.context.clock.now()) };
        let offline = log.config().status.offline_reason();
        let corrupt = || log.corruption().map(|range| format!("{range} are corrupt").into());
        let unreadable =
            || log.unreadable().map(|range| format!("the disk can't read the segment with {range}").into());
        let incomplete = || log.lost_files().cloned();
        let steps_back = || state.step_back_reason(self);
        let stalled = state.role.follower().filter(|follower| follower.needs_new_log());
        let outdated = || stalled.map(|_| "the leader has compacted records that this replica has yet to fetch".into());
        offline
            .or_else(incomplete)
            .or_else(|| log.failure())
            .or_else(corrupt)
            .or_else(unreadable)
            .or_else(outdated)
            .or_else(|| log.has_lost_state().then(|| "the log has lost leader epochs or producer states".into()))
            .or_else(steps_back)
    }

    /// Returns whether the log has failed although its data directory works: a read has failed, or file descriptors ran
    /// out.
    pub(crate) fn needs_recovery(&self) -> bool {
        let state = self.lock();
        state.log.open().is_some_and(|log| log.failure().is_some() && log.config().status.offline_reason().is_none())
    }

    /// Closes the files of a failed log, so that it can be opened again. Returns false while a job still uses them.
    pub(crate) fn drop_failed_log(&self) -> bool {
        let Some(_files) = self.try_lock_files() else { return false };
        let mut state = self.lock();
        let why = state.log.open().filter(|log| !log.is_syncing()).and_then(Log::failure);
        why.and_then(|why| state.log.take(why)).is_some()
    }

    /// Notes that a read error has kept the log from being opened, so that the replica asks for a new one.
    pub(crate) fn note_unreadable(&self) {
        self.lock().log.is_unreadable = true;
    }

    /// Returns whether the replica asks for a new log, because its own is
    /// [unrepairable](highwater_metadata::Availability::Unrepairable) or unreadable.
    pub fn is_unrepairable(&self) -> bool {
        let state = self.lock();
        state.log.is_unrepairable() || state.role.follower().is_some_and(Follower::needs_new_log)
    }

    /// Returns whether the log can't be opened.
    pub fn is_unopened(&self) -> bool {
        self.lock().log.unopened_because(self.context.clock.now()).is_some()
    }
}
