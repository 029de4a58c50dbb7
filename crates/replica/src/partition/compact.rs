//! Compaction of this replica's log. Each replica compacts its own committed records, in any role.

use std::sync::Arc;

use highwater_storage::{
    Compacted, CompactionError, CompactionJob, CompactionLimits, CompactionNeed, LogError, Rewritten, Settlement,
};
use highwater_types::{Offset, TimestampMs, TopicConfig};

use super::{LockedState, Partition};

/// A pass may clean up to `limits`, if `config` was in force when they were taken.
pub(crate) struct CompactionPlan {
    config: Arc<TopicConfig>,
    limits: CompactionLimits,
}

impl Partition {
    /// Returns how much of the log can be compacted, if that is enough to begin a pass.
    pub(crate) fn compaction_due(&self, now: TimestampMs, keys_max: usize) -> Option<CompactionNeed> {
        let state = self.lock();
        let log = state.log.get().ok()?;
        let config = log.config().compaction.filter(|_| state.may_compact())?;
        let need = log.compaction_need(&state.compaction_limits(now, keys_max))?;
        (need.is_overdue || need.dirty_millionths() >= u64::from(config.dirty_millionths_min)).then_some(need)
    }

    pub(crate) fn plan_compaction(&self, now: TimestampMs, keys_max: usize) -> CompactionPlan {
        let state = self.lock();
        let limits =
            CompactionLimits { latest: self.context.clock.arrival_time(), ..state.compaction_limits(now, keys_max) };
        CompactionPlan { config: Arc::clone(&state.config), limits }
    }

    /// See [`highwater_storage::Log::begin_compaction`]. Also returns the limits of the pass. The metadata must have
    /// been [confirmed](crate::Partitions::confirm_deletion) since the plan.
    pub(crate) fn begin_compaction(&self, plan: &CompactionPlan) -> Option<(CompactionJob, CompactionLimits)> {
        let mut state = self.lock();
        if !state.may_compact() || state.config != plan.config {
            return None;
        }
        let limits = CompactionLimits {
            high_watermark: plan.limits.high_watermark.min(state.high_watermark()),
            all_in_sync: state.are_all_in_sync(),
            ..plan.limits
        };
        Some((state.log.get_mut().ok()?.begin_compaction(limits)?, limits))
    }

    /// Returns `None` if a running pass is in the way of the log's deletion or repair, or of anybody who waits for its
    /// files.
    pub(crate) fn log_start_for_compaction(&self) -> Option<Offset> {
        let state = self.lock();
        let log = state.log.open().filter(|log| !log.is_failed() && log.corruption().is_none())?;
        state.role.view().filter(|_| !self.files.is_awaited()).map(|_| log.start_offset())
    }

    /// Returns whether a snapshot reads the log, so that no segment can be replaced.
    pub(crate) fn is_compaction_paused(&self) -> bool {
        self.lock().snapshot.pauses_compaction()
    }

    /// See [`highwater_storage::Log::swap_compacted`]. The segment is also rejected while compaction is paused.
    ///
    /// So is a segment of a pass whose `limits` let it remove tombstones and markers, unless all replicas are still in
    /// sync. A new replica may have copied their records before the pass removed these.
    pub(crate) fn swap_compacted(
        &self,
        rewritten: Rewritten,
        limits: &CompactionLimits,
    ) -> Result<Result<Arc<Settlement>, Rewritten>, LogError> {
        let mut state = self.lock();
        if state.snapshot.pauses_compaction() || (limits.all_in_sync && !state.are_all_in_sync()) {
            return Ok(Err(rewritten));
        }
        match state.log.open_mut() {
            Some(log) => log.swap_compacted(rewritten),
            _ => Err(LogError::Closed),
        }
    }

    /// See [`highwater_storage::Log::finish_compaction`].
    pub(crate) fn finish_compaction(&self, result: &Result<Compacted, CompactionError>) {
        self.with_state(|state, wakeups| {
            // The partition was deleted meanwhile, and its files with it.
            let Some(log) = state.log.open_mut() else { return };
            log.finish_compaction(result);
            if matches!(result, Err(CompactionError::Corrupt(_) | CompactionError::Unsettled(_))) || log.is_failed() {
                wakeups.report_unusable();
            }
        });
    }
}

impl LockedState {
    fn may_compact(&self) -> bool {
        !self.snapshot.pauses_compaction()
    }

    fn are_all_in_sync(&self) -> bool {
        self.role.view().is_some_and(|view| view.replicas.iter().all(|replica| view.isr.contains(replica)))
    }

    pub(super) fn compaction_limits(&self, now: TimestampMs, keys_max: usize) -> CompactionLimits {
        CompactionLimits {
            high_watermark: self.high_watermark(),
            now,
            latest: now,
            all_in_sync: self.are_all_in_sync(),
            keys_max,
        }
    }
}
