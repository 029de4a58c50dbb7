//! The methods of the leader's replica that the scrubber of a tier uses.

use std::ops::Range;
use std::time::Duration;

use highwater_storage::CorruptRange;
use highwater_types::{BrokerId, Offset};

use super::{TierHandle, TierView};
use crate::partition::Partition;
use crate::partition::fetch::last_stable;

impl TierHandle {
    /// Returns the tier, and the offsets that local retention deletes next: the oldest quarter of the log, in whole
    /// segments. Returns `None` until this broker leads, and knows that all of the tier is stable. It could replace no
    /// object before that.
    pub(crate) fn tier_to_scrub(&self) -> Option<(TierView, Range<Offset>)> {
        let state = self.partition.lock();
        let view = &state.tier_in(self.term)?.view;
        let log = state.log.open()?;
        let stable = last_stable(log, state.role.leader()?.high_watermark());
        let config = &state.config.tier;
        let has_local_retention = config.local_retention_ms.or(config.local_retention_bytes).is_some();
        let start = log.start_offset();
        let end = if has_local_retention { log.segment_end_after(start, log.size_bytes() / 4) } else { start };
        (!view.is_unverified && view.state.end() <= stable).then(|| (view.clone(), start..end))
    }

    /// Returns the in-sync followers whose logs have `offset`, and start before this leader's. The longest log comes
    /// first.
    pub(crate) fn followers_with_older_records(&self, offset: Offset) -> Vec<BrokerId> {
        let state = self.partition.lock();
        let (Some(leader), Some(log)) = (state.role.leader(), state.log.open()) else { return Vec::new() };
        let mut replicas = leader.progress();
        replicas.retain(|replica| {
            replica.broker != self.partition.context.me && replica.in_isr && replica.log_end.is_some()
        });
        replicas.retain(|replica| replica.log_start <= offset && replica.log_start < log.start_offset());
        replicas.sort_by_key(|replica| replica.log_start);
        replicas.iter().map(|replica| replica.broker).collect()
    }

    /// Returns the first known corrupt range of the log that overlaps `offsets`.
    pub(crate) fn corruption_in(&self, offsets: Range<Offset>) -> Option<CorruptRange> {
        let state = self.partition.lock();
        let mut ranges = state.log.open()?.corrupt_ranges().iter().copied();
        ranges.find(|range| range.start < offsets.end && offsets.start < range.end)
    }
}

impl Partition {
    /// Returns the time since [`highwater_metadata::TierScrub::verified_at`]. It is zero before the first pass, and for
    /// a partition without objects.
    pub fn tier_scrub_age(&self) -> Duration {
        let verified_at = self.lock().tier.as_ref().and_then(|tier| Some(tier.view.state.scrub.as_ref()?.verified_at));
        let age = verified_at.map_or(0, |at| self.context.clock.cluster_timestamp().get().saturating_sub(at.get()));
        Duration::from_millis(age.try_into().unwrap_or(0))
    }
}
