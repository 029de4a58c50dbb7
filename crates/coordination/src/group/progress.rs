//! The progress of groups, as far as the coordinator knows it. The driver adds the ends of the partitions' logs, which
//! it gets from their leaders.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{GroupId, MemberId, Offset, PartitionId, TopicId, TopicPartition};

use super::request::{GroupProgress, PartitionProgress};
use super::shard::GroupShard;
use super::state::ReplayedGroup;
use super::{CommittedOffset, Error};
use crate::TopicInfo;

impl GroupShard {
    /// Returns the progress of one group, or of all consumer groups. A share group has no partitions here.
    pub(super) fn progress(&self, only: Option<&GroupId>) -> Result<Vec<GroupProgress>, Error> {
        let is_known = |id: &GroupId| self.groups.contains_key(id) || self.classic.contains_key(id);
        if let Some(id) = only {
            return if is_known(id) { Ok(vec![self.progress_of(id)]) } else { Err(Error::UnknownGroup(id.clone())) };
        }
        let without_records = self.classic.keys().filter(|id| !self.groups.contains_key(*id));
        let recorded = self.groups.iter().filter(|(_, entry)| !entry.group.is_share).map(|(id, _)| id);
        Ok(recorded.chain(without_records).map(|id| self.progress_of(id)).collect())
    }

    /// Returns the progress of a group in each partition that has a committed offset, and in all partitions of the topics
    /// that it reads. A partition counts although nobody owns it: a returning member will read it, or the leader of a
    /// classic group has overlooked it.
    fn progress_of(&self, id: &GroupId) -> GroupProgress {
        let mut partitions: BTreeMap<TopicPartition, PartitionProgress> = BTreeMap::new();
        let nothing = ReplayedGroup::default();
        let entry = self.groups.get(id).unwrap_or(&nothing);
        for (tp, committed) in &entry.offsets {
            partitions.entry(*tp).or_default().committed = Some(committed.clone()).filter(is_offset);
        }
        let mut held_by = |member: &MemberId, tp| partitions.entry(tp).or_default().member = Some(member.clone());
        let classic = self.classic.get(id).filter(|classic| classic.has_members());
        if let Some(classic) = classic {
            classic
                .assignments(&self.topics)
                .for_each(|(member, of)| of.into_iter().for_each(|tp| held_by(member, tp)));
        }
        for (member, known) in &entry.group.members {
            known.assigned.keys().chain(known.revoking.keys()).for_each(|tp| held_by(member, *tp));
        }
        let owned = partitions.iter().filter(|(_, progress)| progress.member.is_some()).map(|(tp, _)| tp);
        let targeted = entry.group.target.values().flat_map(|target| target.iter());
        let mut read: BTreeSet<TopicId> = owned.chain(targeted).map(|tp| tp.topic).collect();
        if classic.is_none() && entry.group.members.is_empty() {
            read.extend(entry.group.first_partitions.keys());
        }
        for topic in read {
            for partition in 0..self.topics.get(topic).map_or(0, TopicInfo::partitions) {
                partitions.entry(TopicPartition::new(topic, PartitionId::new(partition))).or_default();
            }
        }
        if entry.group.is_share {
            partitions.clear();
        }
        let (state, members) = match self.classic.get(id) {
            Some(classic) => (classic.state(), classic.clients()),
            None => (entry.group.state(), entry.group.clients()),
        };
        GroupProgress { group: id.clone(), state, members, partitions, changes: self.history.of(id) }
    }
}

/// Returns whether there is an offset. Some Kafka clients commit -1 or -2 to say that there is none.
fn is_offset(committed: &CommittedOffset) -> bool {
    committed.offset >= Offset::ZERO
}
