//! Deletes the segments that exceed the topic's retention.
//!
//! The leader deletes them, and followers do so when its log start moves. In a tiered topic, each replica deletes the
//! uploaded segments that exceed the local retention.

use std::sync::Arc;

use highwater_storage::{DeletedSegment, LogError};
use highwater_types::{Offset, TimestampMs, TopicConfig};

use super::{DeferredWakeups, Partition};

/// The records of a partition that exceed its retention.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Expired {
    pub end: Offset,
    /// The records below this offset do not wait for queues. At most `end`.
    pub unconditional_end: Offset,
    /// The `retention.ms` by which `end` was found.
    pub retention_ms: Option<u64>,
}

impl Expired {
    pub fn waits_for_queues(self) -> bool {
        self.unconditional_end < self.end
    }
}

/// The records that had expired at the time `now`, if `config` was in force.
pub(crate) struct RetentionPlan {
    config: Arc<TopicConfig>,
    now: TimestampMs,
    pub expired: Expired,
}

impl Partition {
    /// Starts a new segment if the current one is old enough. Returns `None` if no segment has expired.
    pub(crate) fn plan_retention(&self, now: TimestampMs) -> Option<RetentionPlan> {
        let arrival = self.context.clock.wall_times().confirmed_arrival();
        self.with_state(|state, wakeups| {
            let deletable_below = state.deletable_below(self);
            let log = state.log.open_mut()?;
            if let Some(arrival) = arrival {
                log.review_arrivals(arrival);
            }
            let expired = log.roll_if_due(now).and_then(|_| match deletable_below {
                Some(below) => log.expired_segments(now, below),
                None => Ok(Vec::new()),
            });
            let end = self.segments_or_report(expired, wakeups).last()?.end_offset;
            let config = Arc::clone(&state.config);
            // Queues read uploaded records from the bucket.
            let wait_ms = if config.tier.uploads() { Some(0) } else { config.queue_wait_ms_max };
            let earlier = wait_ms.map_or(0, |wait_ms| now.get().saturating_sub_unsigned(wait_ms).max(0));
            let unconditional = self.segments_or_report(log.expired_segments(TimestampMs::new(earlier), end), wakeups);
            let unconditional_end = unconditional.last().map_or(Offset::ZERO, |segment| segment.end_offset);
            let expired = Expired { end, unconditional_end, retention_ms: config.retention_ms };
            Some(RetentionPlan { config, now, expired })
        })
    }

    /// Deletes the planned segments below `end`, unless the configs have changed. The metadata must have been
    /// [confirmed](crate::Partitions::confirm_deletion) since the plan.
    pub(crate) fn delete_expired(&self, plan: &RetentionPlan, end: Offset) {
        self.with_state(|state, wakeups| {
            let Some(below) = state.deletable_below(self).filter(|_| state.config == plan.config) else { return };
            let Some(log) = state.log.open_mut() else { return };
            let deleted = self.segments_or_report(log.apply_retention(plan.now, below.min(end)), wakeups);
            if !deleted.is_empty() {
                let bytes: u64 = deleted.iter().map(|segment| segment.bytes).sum();
                tracing::info!(
                    partition = %self.tp, segments = deleted.len(), bytes, start = %log.start_offset(),
                    "retention has deleted old segments"
                );
                state.log_start_moved(self, wakeups);
            }
        });
    }

    /// Plans and deletes in one step, for tests whose metadata is current.
    #[cfg(test)]
    pub(crate) fn apply_retention(&self, now: TimestampMs) {
        if let Some(plan) = self.plan_retention(now) {
            self.delete_expired(&plan, plan.expired.end);
        }
    }

    fn segments_or_report(
        &self,
        segments: Result<Vec<DeletedSegment>, LogError>,
        wakeups: &mut DeferredWakeups,
    ) -> Vec<DeletedSegment> {
        segments.unwrap_or_else(|error| {
            if !matches!(error, LogError::DiskFull) {
                tracing::debug!(partition = %self.tp, %error, "old segments could not be deleted");
                wakeups.report_unusable();
            }
            Vec::new()
        })
    }
}
