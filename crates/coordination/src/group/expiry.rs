//! Deletes the offsets and groups that nobody uses.
//!
//! By default a group keeps its offsets for as long as the shard has room, because it would skip records without them.
//! A retention time replaces that rule. It always applies to the groups in which publishers store sequence numbers.
//!
//! Room is taken only from the creator that holds the most. Example: of 100 groups that the shard may have, Alice has
//! created 60 and Bob 1. Alice's unused groups are evicted. Bob's group stays, even if all of Alice's are in use.
//!
//! **Invariant** (T39): nothing expires while its group has members, or while an open transaction may change it. Share
//! groups never expire, because their unfinished records would be lost.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::time::Duration;

use highwater_security::ShareOwner;
use highwater_types::{GroupId, PUBLISHER_PREFIX, TimestampMs, TopicPartition};

use super::GroupConfig;
use super::admin::tombstones;
use super::shard::GroupShard;
use super::state::ReplayedGroup;
use crate::{CoordinatorRecord, Now};

/// Without a retention time, no group is deleted before it has been unused for this long.
pub const IDLE_TIME_MIN: Duration = Duration::from_secs(7 * 24 * 3600);

/// The groups of one creator. All groups without a creator count as those of one.
#[derive(Default)]
struct Holding<'a> {
    count: usize,
    bytes: usize,
    /// The groups that may be evicted, the longest unused first.
    idle: VecDeque<&'a GroupId>,
}

impl Holding<'_> {
    /// Returns the larger of the fractions that the creator holds of the two limits, times the product of the limits.
    fn share(&self, config: &GroupConfig) -> u128 {
        (self.count as u128 * config.bytes_max as u128).max(self.bytes as u128 * config.groups_max as u128)
    }
}

impl GroupConfig {
    /// Returns the time without use after which offsets may be deleted.
    pub(super) fn idle_time(&self) -> Duration {
        self.offsets_retention.unwrap_or(IDLE_TIME_MIN)
    }
}

impl GroupShard {
    /// Returns the tombstones of all offsets and groups that have expired, or whose room is needed. Also returns
    /// the ids of the latter. The unused groups that stay have their topics noted.
    pub(super) fn expire_offsets(&self, now: Now) -> (Vec<CoordinatorRecord>, Vec<GroupId>) {
        let idle_ms = i64::try_from(self.config.idle_time().as_millis()).unwrap_or(i64::MAX);
        let cutoff = TimestampMs::new(now.earliest().get().saturating_sub(idle_ms));
        let mut records = Vec::new();
        let mut idle = Vec::new();
        // A classic group is in `self.classic` while it has members or promised member ids.
        let unused = |(id, entry): &(&GroupId, &ReplayedGroup)| {
            !self.classic.contains_key(*id) && !entry.has_members() && !entry.group.is_share
        };
        for (id, entry) in self.groups.iter().filter(unused) {
            if !entry.offsets.has_pending() && entry.last_use().is_none_or(|at| at < cutoff) {
                idle.push((id, entry));
            } else if self.expires_by_time(id) {
                let expired = entry.offsets_unused_since(cutoff);
                records.extend((!expired.is_empty()).then(|| tombstones(id, entry, expired)).into_iter().flatten());
            } else {
                records.extend(self.note_topics_of_offsets(id, entry));
            }
        }
        idle.sort_by_cached_key(|(_, entry)| entry.last_use());
        let (kept, expired): (Vec<&GroupId>, Vec<&GroupId>) =
            idle.into_iter().map(|(id, _)| id).partition(|id| self.has_place(id));
        let evicted = self.choose_evictions(&kept, &expired);
        for id in expired.into_iter().chain(&evicted) {
            let entry = &self.groups[id];
            records.extend(tombstones(id, entry, entry.offsets.keys().copied().collect()));
        }
        let evicted_ids: BTreeSet<_> = evicted.iter().collect();
        for id in kept.into_iter().filter(|id| !evicted_ids.contains(id)) {
            records.extend(self.note_topics_of_offsets(id, &self.groups[id]));
        }
        (records, evicted)
    }

    /// Returns whether an idle group stays for as long as there is room, because it would skip records otherwise.
    fn has_place(&self, id: &GroupId) -> bool {
        let entry = &self.groups[id];
        !self.expires_by_time(id)
            && (!entry.offsets.is_empty()
                || !entry.empty_starts.is_empty()
                || entry.has_added_partitions(&self.topics)
                || entry.has_deleted_topics(&self.topics))
    }

    /// Returns those of the `idle` groups whose room is needed once the `expired` ones are deleted. `idle` begins with
    /// the longest unused.
    fn choose_evictions(&self, idle: &[&GroupId], expired: &[&GroupId]) -> Vec<GroupId> {
        let creator_of = |id: &GroupId| self.creators.creator_of(id.as_str());
        let bytes_of = |id: &GroupId| self.creators.bytes_of(id.as_str());
        let mut holdings: BTreeMap<Option<&ShareOwner>, Holding<'_>> = BTreeMap::new();
        for id in self.groups.keys().chain(&self.unrecorded_groups) {
            let holding = holdings.entry(creator_of(id)).or_default();
            holding.count += 1;
            holding.bytes += bytes_of(id);
        }
        let (mut count, mut bytes) = (self.group_count() - expired.len(), self.creators.bytes());
        for &id in expired {
            let holding = holdings.entry(creator_of(id)).or_default();
            holding.count -= 1;
            holding.bytes -= bytes_of(id);
            bytes -= bytes_of(id);
        }
        for &id in idle {
            holdings.entry(creator_of(id)).or_default().idle.push_back(id);
        }
        let mut largest: BinaryHeap<_> =
            holdings.iter().map(|(creator, holding)| (holding.share(&self.config), *creator)).collect();
        let mut evicted = Vec::new();
        // Half of each limit is less than the share of a single user, so a user's idle groups don't keep it out.
        while count > self.config.groups_max / 2 || bytes > self.config.bytes_max / 2 {
            let Some((_, creator)) = largest.pop() else { break };
            let holding = holdings.entry(creator).or_default();
            let Some(id) = holding.idle.pop_front() else { break };
            holding.count -= 1;
            holding.bytes -= bytes_of(id);
            count -= 1;
            bytes -= bytes_of(id);
            largest.push((holding.share(&self.config), creator));
            evicted.push(id.clone());
        }
        evicted
    }

    fn expires_by_time(&self, id: &GroupId) -> bool {
        self.config.offsets_retention.is_some() || id.as_str().starts_with(PUBLISHER_PREFIX)
    }
}

impl ReplayedGroup {
    /// Returns the time of the last commit, or at which the last member left if that is later.
    pub(super) fn last_use(&self) -> Option<TimestampMs> {
        self.offsets.last_commit().max(self.group.empty_since)
    }

    /// Returns the partitions that have had neither a member nor a commit since `cutoff`.
    fn offsets_unused_since(&self, cutoff: TimestampMs) -> Vec<TopicPartition> {
        if self.group.empty_since.is_some_and(|since| since >= cutoff) {
            return Vec::new();
        }
        let expired = self.offsets.iter().filter(|(tp, offset)| offset.at < cutoff && !self.offsets.is_pending(tp));
        expired.map(|(tp, _)| *tp).collect()
    }
}
