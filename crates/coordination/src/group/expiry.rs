//! Deletes the offsets and groups that nobody uses.
//!
//! By default a group keeps its offsets for as long as the shard has room, because it would skip records without them.
//! A retention time replaces that rule. It always applies to the groups in which publishers store sequence numbers.
//!
//! **Invariant** (T39): nothing expires while its group has members, or while an open transaction may change it. Share
//! groups never expire, because their unfinished records would be lost.

use std::time::Duration;

use highwater_types::{GroupId, PUBLISHER_PREFIX, TimestampMs, TopicPartition};

use super::GroupConfig;
use super::admin::tombstones;
use super::shard::GroupShard;
use super::state::ReplayedGroup;
use crate::{CoordinatorRecord, Now};

/// Without a retention time, no group is deleted before it has been unused for this long.
pub const IDLE_TIME_MIN: Duration = Duration::from_secs(7 * 24 * 3600);

impl GroupConfig {
    /// Returns the time without use after which offsets may be deleted.
    pub(super) fn idle_time(&self) -> Duration {
        self.offsets_retention.unwrap_or(IDLE_TIME_MIN)
    }
}

impl GroupShard {
    /// Returns the tombstones of all offsets and groups that have expired, or whose room is needed.
    pub(super) fn expire_offsets(&self, now: Now) -> Vec<CoordinatorRecord> {
        let idle_ms = i64::try_from(self.config.idle_time().as_millis()).unwrap_or(i64::MAX);
        let cutoff = TimestampMs::new(now.earliest().get().saturating_sub(idle_ms));
        let mut records = Vec::new();
        let mut idle = Vec::new();
        // A classic group is in `self.classic` while it has members or promised member ids.
        let unused = |(id, entry): &(&GroupId, &ReplayedGroup)| {
            !self.classic.contains_key(*id) && !entry.has_members() && !entry.group.is_share
        };
        for (id, entry) in self.groups.iter().filter(unused) {
            if entry.pending.is_empty() && entry.last_use().is_none_or(|at| at < cutoff) {
                idle.push((id, entry));
            } else if self.expires_by_time(id) {
                let expired = entry.offsets_unused_since(cutoff);
                records.extend((!expired.is_empty()).then(|| tombstones(id, entry, expired)).into_iter().flatten());
            }
        }
        let has_place = |id, entry: &ReplayedGroup| {
            !self.expires_by_time(id) && (!entry.offsets.is_empty() || entry.has_added_partitions(&self.topics))
        };
        idle.sort_by_cached_key(|(id, entry)| (has_place(id, entry), entry.last_use()));
        let (mut count, mut bytes) = (self.group_count(), self.creators.bytes());
        for (id, entry) in idle {
            // Half of each limit is less than the share of a single user, so idle groups keep nobody out.
            if has_place(id, entry) && count <= self.config.groups_max / 2 && bytes <= self.config.bytes_max / 2 {
                break;
            }
            records.extend(tombstones(id, entry, entry.offsets.keys().copied().collect()));
            count -= 1;
            bytes -= self.creators.bytes_of(id.as_str());
        }
        records
    }

    fn expires_by_time(&self, id: &GroupId) -> bool {
        self.config.offsets_retention.is_some() || id.as_str().starts_with(PUBLISHER_PREFIX)
    }
}

impl ReplayedGroup {
    /// Returns the time of the last commit, or at which the last member left if that is later.
    fn last_use(&self) -> Option<TimestampMs> {
        self.offsets.values().map(|offset| offset.at).max().max(self.group.empty_since)
    }

    /// Returns the partitions that have had neither a member nor a commit since `cutoff`.
    fn offsets_unused_since(&self, cutoff: TimestampMs) -> Vec<TopicPartition> {
        if self.group.empty_since.is_some_and(|since| since >= cutoff) {
            return Vec::new();
        }
        let expired = self.offsets.iter().filter(|(tp, offset)| offset.at < cutoff && !self.is_pending(tp));
        expired.map(|(tp, _)| *tp).collect()
    }
}
