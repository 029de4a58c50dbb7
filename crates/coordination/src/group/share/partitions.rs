//! Opens, saves, describes, resets and deletes the stored state of share-partitions.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::mutation::{self, Mutation};
use highwater_types::share::ShareConfig;
use highwater_types::{GroupId, LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};

use super::stored::Owner;
use super::{Handled, OpenSharePartition, ShareResponse, StoredSharePartition};
use crate::group::replayed::ReplayedGroups;
use crate::group::state::ReplayedGroup;
use crate::group::{Error, record};
use crate::share::{Save, StoredWindow};
use crate::{CoordinatorRecord, Now, TopicInfo, Topics};

/// The share-partitions of one shard. It returns the records of each change, and can't reach members' sessions or
/// consumer groups' rebalances.
pub(in crate::group) struct SharePartitions<'a> {
    groups: &'a ReplayedGroups,
    topics: &'a Topics,
}

impl<'a> SharePartitions<'a> {
    pub(super) fn new(groups: &'a ReplayedGroups, topics: &'a Topics) -> Self {
        Self { groups, topics }
    }

    /// Makes the leader the owner. If the partition has no state yet, stores its start offset now: otherwise a group
    /// with `latest` would skip records when its leader changes before the first acknowledgement.
    pub(super) fn open(&self, id: &GroupId, open: OpenSharePartition) -> Handled {
        let OpenSharePartition { partition, leader_epoch, token, .. } = open;
        let entry = self.groups.find(id)?;
        self.topics.check_partition(partition)?;
        let owner = Some(Owner { leader_epoch, token, sequence: 0 });
        let stored = entry.shares.get(&partition);
        if let Some(current) = stored.and_then(|stored| stored.owner).map(|owner| owner.leader_epoch)
            && leader_epoch < current
            && !open.is_epoch_confirmed
        {
            return Err(Error::ReplacedLeader { partition, found: leader_epoch, current });
        }
        let forgets_start = mutation::is_on(Mutation::ShareStartNotStored);
        let (window, record) = match stored.filter(|stored| !forgets_start || stored.has_changed()) {
            Some(stored) => (stored.window.clone(), stored.record(id, partition, owner, stored.window.no_change())),
            None => {
                let start = if entry.group.was_added_later(&partition) { open.log_start } else { open.start_offset };
                let window = StoredWindow::starting_at(start, leader_epoch);
                (window.clone(), StoredSharePartition::snapshot(stored, id, partition, owner, window))
            }
        };
        Ok((ShareResponse::Opened { window, usage: self.groups.window_usage(id) }, vec![record]))
    }

    /// Returns the lowest offset that a queue has not finished, for each partition of `topics` that a queue reads. A
    /// partition that was added later and has no state yet is read from its beginning. In the `mirrored` topics, a
    /// queue that only has copies of the source's offsets does not count.
    pub(in crate::group) fn queue_starts(
        &self,
        topics: &BTreeSet<TopicId>,
        mirrored: &BTreeSet<TopicId>,
    ) -> BTreeMap<TopicPartition, Offset> {
        let mut starts = BTreeMap::new();
        for ReplayedGroup { group, shares, mirror_marks, .. } in
            self.groups.values().filter(|entry| entry.group.is_share)
        {
            let topics_with = |has_moved: bool| -> BTreeSet<TopicId> {
                mirror_marks.iter().filter(|(_, mark)| mark.has_moved == has_moved).map(|(tp, _)| tp.topic).collect()
            };
            let at_source = &topics_with(false) - &topics_with(true);
            let is_read = |topic: TopicId| {
                let is_copy = group.members.is_empty() && mirrored.contains(&topic) && at_source.contains(&topic);
                topics.contains(&topic) && !is_copy
            };
            for (topic, first) in group.first_partitions.iter().filter(|(topic, _)| is_read(**topic)) {
                let added = *first..self.topics.get(*topic).map_or(0, TopicInfo::partitions);
                let added = added.map(|index| TopicPartition::new(*topic, PartitionId::new(index)));
                starts.extend(added.filter(|tp| !shares.contains_key(tp)).map(|tp| (tp, Offset::ZERO)));
            }
            for (tp, stored) in shares.iter().filter(|(tp, _)| is_read(tp.topic)) {
                let start = stored.window.start();
                starts.entry(*tp).and_modify(|lowest: &mut Offset| *lowest = start.min(*lowest)).or_insert(start);
            }
        }
        starts
    }

    pub(super) fn save(&self, id: &GroupId, tp: TopicPartition, token: u64, save: Save) -> Handled {
        let not_owner = || Error::NotShareOwner { group: id.clone(), partition: tp };
        let stored = self.groups.get(id).and_then(|entry| entry.shares.get(&tp)).ok_or_else(not_owner)?;
        let owner = stored.owner.filter(|owner| owner.token == token).ok_or_else(not_owner)?;
        let response = ShareResponse::Saved { usage: self.groups.window_usage(id) };
        let (owner, change) = match save.change {
            _ if save.sequence <= owner.sequence => return Ok((response, Vec::new())),
            Some(change) if save.sequence == owner.sequence + 1 => (Owner { sequence: save.sequence, ..owner }, change),
            // This log has lost a save that was confirmed, by an unclean election. The leader starts over.
            _ => return Err(not_owner()),
        };
        Ok((response, vec![stored.record(id, tp, Some(owner), change)]))
    }

    pub(in crate::group) fn reset_offsets(&self, id: &GroupId, offsets: Vec<(TopicPartition, Offset)>) -> Handled {
        let (before, mut after) = self.groups.share_group(id);
        if !before.members.is_empty() {
            return Err(Error::NonEmpty(id.clone()));
        }
        let mut starts = BTreeMap::new();
        let mut results = Vec::with_capacity(offsets.len());
        for (tp, start) in offsets {
            let checked =
                if start < Offset::ZERO { Err(Error::NegativeOffset(start)) } else { self.topics.check_partition(tp) };
            if checked.is_ok() {
                let partitions = self.topics.get(tp.topic).map_or(0, TopicInfo::partitions);
                after.first_partitions.entry(tp.topic).or_insert(partitions);
                starts.insert(tp, start);
            }
            results.push((tp, checked));
        }
        after.remember_topic_names(self.topics);
        let mut records = record::changes(id, &before, &after);
        records.extend(starts.into_iter().map(|(tp, start)| {
            let stored = self.groups.get(id).and_then(|entry| entry.shares.get(&tp));
            StoredSharePartition::snapshot(stored, id, tp, None, StoredWindow::starting_at(start, LeaderEpoch::NONE))
        }));
        Ok((ShareResponse::Reset(results), records))
    }

    pub(super) fn describe(
        &self,
        now: Now,
        id: &GroupId,
        config: &ShareConfig,
        log_starts: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<ShareResponse, Error> {
        let ReplayedGroup { group, shares, .. } = self.groups.find(id)?;
        let mut partitions = BTreeMap::new();
        // Partitions that were added later begin at their start, so their records wait although they have no state yet.
        for (topic, first) in &group.first_partitions {
            let added = *first..self.topics.get(*topic).map_or(0, TopicInfo::partitions);
            partitions
                .extend(added.map(|index| (TopicPartition::new(*topic, PartitionId::new(index)), Default::default())));
        }
        let without_state = partitions.keys().copied().filter(|tp| !shares.contains_key(tp)).collect();
        for (tp, stored) in shares {
            let log_start = log_starts.get(tp).copied().unwrap_or(Offset::ZERO);
            let status = stored.window.status(config, log_start, |id| group.members.contains_key(id), now.wall);
            partitions.insert(*tp, (stored.token(), status));
        }
        Ok(ShareResponse::Described { members: group.members.keys().cloned().collect(), partitions, without_state })
    }

    pub(super) fn delete_offsets(&self, id: &GroupId, topics: &[TopicId]) -> Handled {
        let entry = self.groups.find(id)?;
        if entry.has_members() {
            return Err(Error::NonEmpty(id.clone()));
        }
        let mut after = entry.group.clone();
        after.first_partitions.retain(|topic, _| !topics.contains(topic));
        after.topic_names.retain(|name| self.topics.id_of(name.as_str()).is_none_or(|topic| !topics.contains(&topic)));
        let mut records = record::changes(id, &entry.group, &after);
        records.extend(entry.share_tombstones(id, |topic| topics.contains(&topic)));
        Ok((ShareResponse::Deleted, records))
    }
}

impl ReplayedGroup {
    /// Returns the tombstones of the share-partitions in the topics for which `is_deleted` is true.
    pub(in crate::group) fn share_tombstones(
        &self,
        id: &GroupId,
        is_deleted: impl Fn(TopicId) -> bool,
    ) -> Vec<CoordinatorRecord> {
        let deleted = self.shares.iter().filter(|(tp, _)| is_deleted(tp.topic));
        deleted.flat_map(|(tp, stored)| stored.tombstones(id, *tp)).collect()
    }
}
