//! Notes where a group has begun in a partition that was empty. Many clients commit only where they have consumed. The
//! end of an empty log is also its start, so the note is right under both reset policies.
//!
//! Example: a member asks for the offset of an empty partition in generation 1, and stops. The partition gets the
//! offsets 0 to 99. A member of generation 3 is told to begin at offset 0, and not at the end.
//!
//! Applications expect no committed offset before the first commit. So a note is returned only after a rebalance, or
//! after a static member has restarted, and only while the group has members.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{FeatureLevel, GroupId, Offset, TopicPartition};

use super::record;
use super::shard::GroupShard;
use super::state::ReplayedGroup;
use crate::CoordinatorRecord;

/// The offset at which a partition was empty while the group had no offset there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EmptyStart {
    pub offset: Offset,
    /// The group's [`ReplayedGroup::membership`] at that time.
    pub membership: u64,
}

impl GroupShard {
    /// Returns those of the partitions that the group's members read, and in which only their reset policy decides
    /// where they begin.
    pub(super) fn without_start<'a>(
        &self,
        entry: &ReplayedGroup,
        partitions: impl IntoIterator<Item = &'a TopicPartition>,
    ) -> BTreeSet<TopicPartition> {
        if self.topics.feature_level() < FeatureLevel::V0_8 || !entry.has_members() || entry.group.is_share {
            return BTreeSet::new();
        }
        let lacks_start = |tp: &TopicPartition| {
            !entry.offsets.contains_key(tp)
                && !entry.empty_starts.contains_key(tp)
                && entry.group.first_partitions.contains_key(&tp.topic)
                && !entry.group.was_added_later(tp)
        };
        partitions.into_iter().copied().filter(lacks_start).collect()
    }

    /// Returns the records that note the ends of these empty partitions, where the group still has no start.
    pub(super) fn note_empty_starts(
        &self,
        id: &GroupId,
        ends: &BTreeMap<TopicPartition, Offset>,
    ) -> Vec<CoordinatorRecord> {
        let Some(entry) = self.groups.get(id) else { return Vec::new() };
        let membership = entry.membership();
        let note = |tp: TopicPartition| record::empty_start(id, tp, Some(EmptyStart { offset: ends[&tp], membership }));
        self.without_start(entry, ends.keys()).into_iter().map(note).collect()
    }
}

impl ReplayedGroup {
    /// Returns an FNV-1a hash of the epoch and the member ids. A static member that restarts changes only its id.
    fn membership(&self) -> u64 {
        let classic = self.classic.iter().flat_map(|classic| classic.members.keys());
        let ids = self.group.members.keys().chain(classic).flat_map(|member| member.as_str().bytes());
        let add = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        ids.chain(self.group.epoch.to_be_bytes()).fold(0xcbf2_9ce4_8422_2325, add)
    }

    /// Returns the starts that were noted in these partitions before the last change of members or epoch.
    pub(super) fn earlier_starts(&self, partitions: &[TopicPartition]) -> BTreeMap<TopicPartition, Offset> {
        if self.empty_starts.is_empty() || !self.has_members() {
            return BTreeMap::new();
        }
        let current = self.membership();
        let noted = partitions.iter().filter_map(|tp| Some((*tp, *self.empty_starts.get(tp)?)));
        noted.filter(|(_, start)| start.membership != current).map(|(tp, start)| (tp, start.offset)).collect()
    }

    /// Returns the tombstones of the starts that are noted in these partitions.
    pub(super) fn start_tombstones<'a>(
        &self,
        id: &GroupId,
        partitions: impl IntoIterator<Item = &'a TopicPartition>,
    ) -> Vec<CoordinatorRecord> {
        let noted = partitions.into_iter().filter(|tp| self.empty_starts.contains_key(*tp));
        noted.map(|tp| record::empty_start(id, *tp, None)).collect()
    }
}
