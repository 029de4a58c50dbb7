//! Applies the controller's decisions: this replica leads its partition, follows another broker, or does neither.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use highwater_metadata::{PartitionLogEnd, TopicMirror};
use highwater_replication_core::{
    AliveBrokers, Follower, InheritedLog, Leader, LeaderConfig, PartitionView, last_epoch,
};
use highwater_storage::{AppendError, LogConfig, PageCacheUse};
use highwater_types::mutation::{self, Mutation};
use highwater_types::{BrokerId, LeaderEpoch, Offset, TopicConfig};

use super::{DeferredWakeups, FollowChange, LockedState, Partition, PartitionChange, TierView, log_offsets};

/// Followers keep no batches in memory. They serve few reads, and the page cache has those records. Batches that
/// arrive over the network would keep whole receive buffers in memory.
const FOLLOWER_CACHE_BYTES: usize = 0;

/// The controller's decision about one partition, with the topic's configuration and the brokers of the same metadata
/// image (T16).
#[derive(Clone)]
pub(crate) struct Assignment {
    pub view: PartitionView,
    pub config: Arc<TopicConfig>,
    /// True for the cluster's own topics, which only coordinators write to.
    pub internal: bool,
    /// The unfenced brokers that are not shutting down, each with its newest broker epoch.
    pub alive: AliveBrokers,
    /// `None`: the topic is not tiered.
    pub tier: Option<TierView>,
    /// See [`highwater_metadata::PartitionState::compared_start`].
    pub compared_start: Option<Offset>,
    /// The end of the snapshot from which the partition is being restored.
    pub snapshot_end: Option<Offset>,
    /// See [`highwater_metadata::ClusterImage::may_have_lost_tiers`].
    pub may_have_lost_tier: bool,
    /// `None`: the topic has never been mirrored.
    pub mirror: Option<Arc<TopicMirror>>,
}

impl Partition {
    /// Applies the controller's newest decision. The caller passes decisions in the order of their metadata versions.
    pub(crate) fn assign(self: &Arc<Self>, assignment: &Assignment) {
        self.internal.store(assignment.internal, Ordering::Relaxed);
        self.batch_bytes_max.store(assignment.config.max_message_bytes, Ordering::Relaxed);
        self.accepts_dead_letters.store(assignment.config.accepts_dead_letters, Ordering::Relaxed);
        self.keys_required.store(assignment.config.cleanup_policy.compacts(), Ordering::Relaxed);
        self.with_state(|state, wakeups| state.assign(self, assignment, wakeups));
    }

    /// Ends this replica's role, because the partition was deleted or the broker stops. Responds to all requests that
    /// wait here, and serves no new ones. With `delete`, the log counts as closed; otherwise it stays open until
    /// [`close`](Self::close).
    pub(crate) fn retire(self: &Arc<Self>, delete: bool) {
        self.with_state(|state, wakeups| {
            state.end_role(self, wakeups);
            state.waiting.fail_all(wakeups);
            state.role.set_view(None);
            if delete {
                state.log.discard();
            }
            state.waiting.notify(PartitionChange::ROLE, wakeups);
        });
    }

    /// Returns the latest leader epoch in this log, if this replica should lead in an earlier one and so can't.
    ///
    /// Example: the controllers were restored from an old copy, and make this replica the leader in epoch 7. Its log
    /// has records of epoch 9. Once 9 is reported, the controllers choose a later epoch.
    pub(crate) fn later_epoch(&self) -> Option<LeaderEpoch> {
        let state = self.lock();
        let log = state.log.open().filter(|_| state.role.is_none())?;
        let view = state.role.view()?;
        let latest = log.epochs().latest()?;
        (view.leader == Some(self.context.me) && latest > view.leader_epoch).then_some(latest)
    }

    /// Returns where this replica's log ends, for an election. `None` while it leads or follows, because the end may
    /// still move.
    pub(crate) fn log_end_to_report(&self) -> Option<PartitionLogEnd> {
        let state = self.lock();
        let log = state.log.open().filter(|_| state.role.is_none())?;
        let offsets = log_offsets(log);
        // A log that has lost its checkpoint starts at 0 with a corrupt range, and its high watermark is a guess.
        let may_be_guessed = log.corruption().is_some_and(|range| range.start == Offset::ZERO);
        let high_watermark =
            if may_be_guessed { offsets.start } else { log.checkpointed_hw().clamp(offsets.start, offsets.end) };
        let last_epoch = last_epoch(log.epochs(), offsets);
        Some(PartitionLogEnd::new(self.tp, last_epoch, offsets.start..offsets.end, high_watermark))
    }
}

impl LockedState {
    pub(super) fn assign(
        &mut self,
        partition: &Arc<Partition>,
        assignment: &Assignment,
        wakeups: &mut DeferredWakeups,
    ) {
        self.may_have_lost_tier = assignment.may_have_lost_tier && partition.context.tiering.is_some();
        self.set_tier(assignment.tier.as_ref());
        self.snapshot.assign(assignment);
        self.mirror.clone_from(&assignment.mirror);
        self.assign_role(partition, assignment, wakeups);
        self.apply_tier_start(partition, wakeups);
    }

    fn assign_role(&mut self, partition: &Arc<Partition>, assignment: &Assignment, wakeups: &mut DeferredWakeups) {
        let Assignment { view, config, alive, .. } = assignment;
        if self.config != *config {
            self.config = Arc::clone(config);
            if let Some(log) = self.log.open_mut() {
                let changed = log.config().clone().with_topic(config);
                log.update_config(changed);
                if self.must_sync() {
                    // Records that were appended with another durability count once they are on disk.
                    wakeups.request_flush();
                }
            }
        }
        let leader_config = LeaderConfig::new(
            config.min_insync_effective(view.replication_factor),
            config.durability,
            partition.context.replica_lag_time_max,
        );
        if let (Some(before), true) = (self.role.view(), view.leader == Some(partition.context.me)) {
            partition.context.metrics.isr_changed(&before.isr, &view.isr);
        }
        // A replica that has left keeps its log until the others have fsynced the same records.
        let has_left = |broker| !view.replicas.contains(broker) && !mutation::is_on(Mutation::MoveEndsBeforeFsync);
        let has_one_left = self.role.view().is_some_and(|before| before.replicas.iter().any(has_left));
        self.note_whether_left(partition, view);
        self.role.set_view(Some(view.clone()));
        self.note_whether_needed(partition);
        if has_one_left || view.must_sync_to_join(partition.context.me) {
            wakeups.request_flush();
        }
        let Some(leader_id) = view.leader else {
            if !self.role.is_none() {
                tracing::debug!(partition = %partition.tp, epoch = %view.leader_epoch, "the partition has no leader");
                self.end_role(partition, wakeups);
                self.waiting.notify(PartitionChange::ROLE, wakeups);
            }
            return;
        };
        if leader_id == partition.context.me {
            // The controllers let a replica lead that they know to be unusable only if no better one exists.
            if let Some(log) = self.log.open_mut().filter(|log| log.has_lost_state())
                && view.unusable.contains(&leader_id)
                && log.accept_lost_state().is_ok()
            {
                wakeups.report_unusable();
                wakeups.request_flush();
            }
            let Some(leader) = self.role.leader_mut().filter(|leader| leader.leader_epoch() == view.leader_epoch)
            else {
                return self.become_leader(partition, assignment, leader_config, wakeups);
            };
            let effects = leader.on_view(view, leader_config, alive, partition.context.clock.now());
            self.set_leader_cache_bytes(partition);
            self.apply_effects(partition, effects, wakeups);
            self.complete_deletes();
        } else {
            let follower =
                self.role.follower_mut().filter(|follower| follower.view().leader_epoch == view.leader_epoch);
            let Some(follower) = follower else { return self.become_follower(partition, leader_id, view, wakeups) };
            follower.on_view(view);
            if follower.readable_below().is_none() {
                // T25: consumers that wait here have to read from another replica.
                self.waiting.wake_fetches(wakeups);
            }
        }
    }

    /// Begins to lead in the leader epoch of `assignment`, unless the log has to wait for the bucket.
    fn become_leader(
        &mut self,
        partition: &Arc<Partition>,
        assignment: &Assignment,
        config: LeaderConfig,
        wakeups: &mut DeferredWakeups,
    ) {
        let high_watermark = self.high_watermark();
        self.end_role(partition, wakeups);
        self.waiting.notify(PartitionChange::ROLE, wakeups);
        if self.postpone_leading(assignment) || self.postpone_for_snapshot(assignment) {
            return;
        }
        let Assignment { view, alive, .. } = assignment;
        self.set_leader_cache_bytes(partition);
        let Some(log) = self.log.open_mut() else { return };
        log.set_page_cache_use(PageCacheUse::Keep);
        if let Some(start) = assignment.compared_start.filter(|start| *start > log.start_offset()) {
            if let Err(error) = log.advance_start(start) {
                tracing::warn!(partition = %partition.tp, %error, "can't adopt another replica's log start offset");
            }
            wakeups.request_flush();
        }
        let high_watermark = high_watermark.max(log.start_offset());
        match log.begin_epoch(view.leader_epoch) {
            // The disk is full. The first append will write down the epoch, which starts there in any case.
            Ok(()) | Err(AppendError::DiskFull) => {}
            Err(error) => {
                tracing::error!(
                    partition = %partition.tp, epoch = %view.leader_epoch, %error,
                    "can't lead the partition: its log rejects the new leader epoch"
                );
                return wakeups.report_unusable();
            }
        }
        // An epoch without records needs no fsync. After a failover, thousands of them would delay the first appends.
        if log.durable_offset() < log.end_offset() {
            wakeups.request_flush();
        }
        let ends = log_offsets(log);
        let inherited = InheritedLog { offsets: ends, high_watermark, last_epoch: last_epoch(log.epochs(), ends) };
        let context = &partition.context;
        let (leader, effects) = Leader::new(context.me, view, config, inherited, alive, context.clock.now());
        tracing::debug!(
            partition = %partition.tp, epoch = %view.leader_epoch, end = %ends.end,
            "this broker leads the partition"
        );
        self.role.lead(leader, high_watermark);
        context.metrics.leaderships.inc();
        self.apply_effects(partition, effects, wakeups);
    }

    /// Begins to follow `leader` in the leader epoch of `view`.
    fn become_follower(
        &mut self,
        partition: &Arc<Partition>,
        leader: BrokerId,
        view: &PartitionView,
        wakeups: &mut DeferredWakeups,
    ) {
        let high_watermark = self.high_watermark();
        let previous = self.role.follower().cloned();
        self.end_role(partition, wakeups);
        self.waiting.notify(PartitionChange::ROLE, wakeups);
        let Some(log) = self.log.open_mut() else { return };
        // Consumers read from the leader. If one reads from this replica, it keeps its pages from then on.
        log.set_page_cache_use(PageCacheUse::EvictSynced);
        // T3: removes leader epochs without records from the log's epoch history.
        //
        // Example: this replica led in epoch 6, and wrote nothing. The leader of epoch 7 sends records of epoch 5.
        // With epoch 6 still in the history, the log would reject them, because epochs must not go back.
        let by_high_watermark = mutation::is_on(Mutation::TruncateByHighWatermark);
        if let Err(error) = log.truncate_to(if by_high_watermark { high_watermark } else { log.end_offset() }) {
            tracing::error!(
                partition = %partition.tp, epoch = %view.leader_epoch, %error,
                "can't follow the partition's leader: the log could not be prepared"
            );
            return wakeups.report_unusable();
        }
        let follower = Follower::new(partition.context.me, view, log_offsets(log), high_watermark);
        tracing::debug!(
            partition = %partition.tp, epoch = %view.leader_epoch, %leader,
            "this broker follows the partition's leader"
        );
        self.role.follow(follower.after(previous.as_ref()));
        let change = FollowChange { partition: Arc::clone(partition), leader: Some(leader) };
        // Sending fails only while the broker stops.
        let _ = partition.context.following.send(change);
    }

    /// A mirror's first copy would fill the cache with old records, which its followers read as fast from the page
    /// cache.
    fn set_leader_cache_bytes(&mut self, partition: &Partition) {
        self.set_cache_bytes(if self.is_in_first_copy() { 0 } else { partition.context.cache_bytes });
    }

    fn set_cache_bytes(&mut self, cache_bytes: usize) {
        if let Some(log) = self.log.open_mut().filter(|log| log.config().cache_bytes != cache_bytes) {
            let config = LogConfig { cache_bytes, ..log.config().clone() };
            log.update_config(config);
        }
    }

    /// Ends the current role. Stops the fetcher, and responds to the requests that depend on the role.
    fn end_role(&mut self, partition: &Arc<Partition>, wakeups: &mut DeferredWakeups) {
        let high_watermark = self.high_watermark();
        self.release_waiters_of_role(partition, wakeups);
        if self.role.follower().is_some() {
            self.rejected_batches.on_following_ended(partition.context.clock.now());
            let change = FollowChange { partition: Arc::clone(partition), leader: None };
            let _ = partition.context.following.send(change);
        }
        self.role.end();
        self.set_cache_bytes(FOLLOWER_CACHE_BYTES);
        if let Some(log) = self.log.open_mut() {
            log.note_high_watermark(high_watermark);
        }
    }
}
