//! Offsets that a mirror copies from another cluster.
//!
//! A group has a [`MirrorMark`] for each partition whose offset was copied. The last copy, which precedes the first
//! member here, makes all these offsets the group's own: the group has *moved*. A commit here does so for its
//! partitions.
//!
//! **Invariant** (M3): a copy replaces no offset of the group's own. Only in an adopted topic does it replace an
//! earlier one from before the adoption.
//!
//! Example: the source has offset 40, and a copy stores it. The members move, and commit 90 here. They stop for a
//! while. A later copy still has 40, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::mutation::{self, Mutation};
use highwater_types::{GroupId, LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};

use super::classic::ClassicGroup;
use super::shard::GroupShard;
use super::state::ReplayedGroup;
use super::{CommittedOffset, Error, record};
use crate::{CoordinatorRecord, Now};

/// Says whose a group's offset in one mirrored partition is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorMark {
    /// See [`MirroredTopic::term`].
    pub term: LeaderEpoch,
    /// False: the offset is a copy, which the next copy replaces.
    pub has_moved: bool,
    /// The last offset that was copied before the move. Another one at the source shows that the group is in use there
    /// too. `None`: the partition has not moved, or no offset was copied.
    pub last_copy: Option<Offset>,
}

/// A topic whose offsets are copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirroredTopic {
    pub id: TopicId,
    /// The topic's first mirrored leader epoch. A topic that is mirrored a second time has a higher one.
    pub term: LeaderEpoch,
    /// Groups may have offsets from before the topic was mirrored, and may have gone on at the source.
    pub is_adopted: bool,
}

/// An offset that a group has at the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiedOffset {
    pub topic: MirroredTopic,
    pub partition: PartitionId,
    pub offset: Offset,
    pub metadata: String,
}

/// The offsets that a group has at the source.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OffsetsCopy {
    /// The group is a share group, and the offsets are its start offsets.
    pub is_queue: bool,
    pub offsets: Vec<CopiedOffset>,
    /// If the group has left the source, all topics of the mirror. The group moves in them with this copy.
    pub moves_in: Vec<MirroredTopic>,
    /// The topics in which the source certainly has no other offsets than `offsets`. Earlier copies of others are
    /// deleted.
    pub complete: BTreeSet<TopicId>,
    /// The partitions whose offsets the source has deleted. Their copies are deleted too.
    pub deleted: BTreeSet<TopicPartition>,
}

/// What a mirror has to know of a group in this cluster, which need not exist.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MirrorTarget {
    pub is_queue: bool,
    pub has_members: bool,
    /// The committed offsets, or the start offsets of a share group.
    pub offsets: BTreeMap<TopicPartition, Offset>,
    pub marks: BTreeMap<TopicPartition, MirrorMark>,
}

impl CopiedOffset {
    pub fn tp(&self) -> TopicPartition {
        TopicPartition::new(self.topic.id, self.partition)
    }
}

impl MirrorTarget {
    /// Returns whether the group's offset in a partition is its own. `None`: it has none, or one from before an
    /// adoption.
    pub fn has_moved(&self, topic: MirroredTopic, tp: TopicPartition) -> Option<bool> {
        let mark = self.marks.get(&tp).filter(|mark| mark.term == topic.term);
        mark.map(|mark| mark.has_moved).or((!topic.is_adopted && self.offsets.contains_key(&tp)).then_some(true))
    }

    /// Returns the partitions of a topic in which the group has an offset or a mark.
    pub fn partitions(&self, topic: TopicId) -> BTreeSet<TopicPartition> {
        let all =
            TopicPartition::new(topic, PartitionId::new(0))..=TopicPartition::new(topic, PartitionId::new(u32::MAX));
        let marked = self.marks.range(all.clone()).map(|(tp, _)| *tp);
        marked.chain(self.offsets.range(all).map(|(tp, _)| *tp)).collect()
    }

    /// Returns whether an offset of the source would be stored.
    ///
    /// A source that has taken over from this cluster has copies of the groups that never moved to it. They may be
    /// behind the offsets here, and must not rewind these. Once both are equal, the source's offset leads in both
    /// directions.
    pub fn takes(&self, copied: &CopiedOffset) -> bool {
        match self.has_moved(copied.topic, copied.tp()) {
            _ if self.is_queue && self.has_members => false,
            Some(has_moved) => !has_moved || mutation::is_on(Mutation::MirrorOverwritesMovedGroup),
            None => self.offsets.get(&copied.tp()).is_none_or(|own| *own <= copied.offset && !self.has_members),
        }
    }
}

impl GroupShard {
    pub(super) fn mirror_target(&self, id: &GroupId) -> MirrorTarget {
        let nothing = ReplayedGroup::default();
        let entry = self.groups.get(id).unwrap_or(&nothing);
        let committed = entry.offsets.iter().map(|(tp, committed)| (*tp, committed.offset));
        let starts = entry.shares.iter().map(|(tp, stored)| (*tp, stored.window.start()));
        MirrorTarget {
            is_queue: entry.group.is_share,
            has_members: entry.has_members() || self.classic.get(id).is_some_and(ClassicGroup::has_members),
            offsets: committed.chain(starts).collect(),
            marks: entry.mirror_marks.clone(),
        }
    }

    /// Returns the records that store a copy, as far as the group has not moved.
    pub(super) fn copy_offsets(
        &self,
        now: Now,
        id: &GroupId,
        copy: OffsetsCopy,
    ) -> Result<Vec<CoordinatorRecord>, Error> {
        let OffsetsCopy { is_queue, mut offsets, moves_in, complete, mut deleted } = copy;
        let target = self.mirror_target(id);
        let nothing = ReplayedGroup::default();
        let entry = self.groups.get(id).unwrap_or(&nothing);
        let at_source: BTreeSet<TopicPartition> = offsets.iter().map(CopiedOffset::tp).collect();
        offsets.retain(|copied| target.takes(copied) && !entry.offsets.is_pending(&copied.tp()));
        offsets.iter().try_for_each(|copied| self.topics.check_partition(copied.tp()))?;
        let has_moved = !moves_in.is_empty();
        let mark = |copied: &CopiedOffset| {
            let last_copy = has_moved.then_some(copied.offset);
            (copied.tp(), Some(MirrorMark { term: copied.topic.term, has_moved, last_copy }))
        };
        let mut marks: BTreeMap<_, _> = offsets.iter().map(mark).collect();
        deleted.retain(|tp| target.marks.get(tp).is_some_and(|mark| !mark.has_moved) && !target.has_members);
        for topic in moves_in {
            for tp in target.partitions(topic.id) {
                let is_copy = target.has_moved(topic, tp) == Some(false) && !target.has_members;
                if is_copy && complete.contains(&topic.id) && !at_source.contains(&tp) {
                    deleted.insert(tp);
                } else if target.has_moved(topic, tp) != Some(true) {
                    let last_copy = target.offsets.get(&tp).copied().filter(|_| is_copy);
                    marks.entry(tp).or_insert(Some(MirrorMark { term: topic.term, has_moved, last_copy }));
                }
            }
        }
        let mut records = Vec::new();
        for tp in deleted {
            marks.insert(tp, None);
            records.extend(entry.offsets.contains_key(&tp).then(|| record::offset(id, &tp, None)));
            records.extend(entry.shares.get(&tp).into_iter().flat_map(|stored| stored.tombstones(id, tp)));
        }
        if is_queue {
            let starts = offsets.iter().map(|copied| (copied.tp(), copied.offset));
            let starts: Vec<_> = starts.filter(|(tp, start)| target.offsets.get(tp) != Some(start)).collect();
            if !starts.is_empty() {
                records.extend(self.share_partitions().reset_offsets(id, starts)?.1);
            }
        } else {
            records.extend(offsets.into_iter().filter_map(|copied| self.changed_offset(now, id, copied)));
        }
        marks.retain(|tp, mark| target.marks.get(tp) != mark.as_ref());
        records.extend(marks.into_iter().map(|(tp, mark)| record::mirror_mark(id, tp, mark)));
        let found =
            records.iter().map(|record| record.key.len() + record.value.as_ref().map_or(0, |value| value.len())).sum();
        let max = self.config.classic_bytes_max;
        if found > max { Err(Error::TooLarge { group: id.clone(), found, max }) } else { Ok(records) }
    }

    /// Returns the tombstones of the offsets that still have these values, and that no open transaction is changing.
    pub(super) fn delete_unchanged_offsets(
        &self,
        id: &GroupId,
        offsets: &BTreeMap<TopicPartition, Offset>,
    ) -> Vec<CoordinatorRecord> {
        let Some(entry) = self.groups.get(id) else { return Vec::new() };
        let unchanged = entry
            .offsets
            .iter()
            .filter(|&(tp, stored)| offsets.get(tp) == Some(&stored.offset) && !entry.offsets.is_pending(tp));
        unchanged.map(|(tp, _)| record::offset(id, tp, None)).collect()
    }

    /// Returns the record of an offset that is new. An unchanged one is written again long before it would expire. It
    /// has no leader epoch, because the source's epochs mean nothing here (KIP-1279).
    fn changed_offset(&self, now: Now, id: &GroupId, copied: CopiedOffset) -> Option<CoordinatorRecord> {
        let tp = copied.tp();
        let new = CommittedOffset {
            offset: copied.offset,
            leader_epoch: LeaderEpoch::NONE,
            metadata: copied.metadata,
            at: now.wall,
        };
        let is_stored = self.groups.get(id).and_then(|entry| entry.offsets.get(&tp)).is_some_and(|old| {
            let is_recent =
                u128::from(now.wall.get().abs_diff(old.at.get())) <= self.config.idle_time().as_millis() / 8;
            is_recent && (old.offset, old.leader_epoch, &old.metadata) == (new.offset, new.leader_epoch, &new.metadata)
        });
        (!is_stored).then(|| record::offset(id, &tp, Some(&new)))
    }

    /// Returns the records by which the offsets of these partitions become the group's own, because it sets them here.
    pub(super) fn moved_marks(
        &self,
        id: &GroupId,
        partitions: impl Iterator<Item = TopicPartition>,
    ) -> Vec<CoordinatorRecord> {
        let Some(entry) = self.groups.get(id).filter(|entry| !entry.mirror_marks.is_empty()) else { return Vec::new() };
        let copied =
            partitions.filter_map(|tp| Some((tp, *entry.mirror_marks.get(&tp).filter(|mark| !mark.has_moved)?)));
        let moved = |(tp, mark)| {
            let last_copy = entry.offsets.get(&tp).map(|committed| committed.offset);
            record::mirror_mark(id, tp, Some(MirrorMark { has_moved: true, last_copy, ..mark }))
        };
        copied.map(moved).collect()
    }
}

impl ReplayedGroup {
    /// Returns the tombstones of the marks in the topics for which `is_deleted` is true.
    pub(super) fn mirror_tombstones(
        &self,
        id: &GroupId,
        is_deleted: impl Fn(TopicId) -> bool,
    ) -> Vec<CoordinatorRecord> {
        let deleted = self.mirror_marks.keys().filter(|tp| is_deleted(tp.topic));
        deleted.map(|tp| record::mirror_mark(id, *tp, None)).collect()
    }
}

#[cfg(test)]
mod tests;
