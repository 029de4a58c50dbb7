//! Notes which partitions a group of the classic protocol, or one without members, has had from the beginning. A
//! consumer reads all others from their start. The target assignment does the same for KIP-848 groups.
//!
//! Example: a classic group subscribes to a topic with one partition. The topic gets a second one, and a producer
//! writes 100 records to it before the members notice. They are told to begin there at offset 0, and not at the end.

use std::collections::BTreeSet;

use highwater_types::{FeatureLevel, GroupId, PUBLISHER_PREFIX, TopicId, TopicPartition};

use super::classic::{ClassicEffects, ClassicGroup};
use super::record;
use super::shard::GroupShard;
use super::state::{Group, ReplayedGroup};
use crate::{CoordinatorRecord, Now, TopicInfo, Topics};

fn partition_count(topics: &Topics, id: TopicId) -> u32 {
    topics.get(id).map_or(0, TopicInfo::partitions)
}

impl GroupShard {
    /// Returns the existing topics to which the members of a classic group subscribe.
    fn classic_topics(&self, id: &GroupId) -> Vec<TopicId> {
        let names = self.classic.get(id).and_then(|classic| classic.subscribed_topics()).unwrap_or_default();
        names.iter().filter_map(|name| self.topics.id_of(name)).collect()
    }

    /// Returns the record for the topics that a classic group begins to read with its new assignment.
    pub(super) fn note_classic_topics(&self, id: &GroupId) -> Vec<CoordinatorRecord> {
        let before = self.groups.copy_of(id);
        let mut after = before.clone();
        for topic in self.classic_topics(id) {
            after.first_partitions.entry(topic).or_insert_with(|| partition_count(&self.topics, topic));
        }
        after.remember_topic_names(&self.topics);
        record::changes(id, &before, &after)
    }

    /// Returns the records for the topics in which a group commits for the first time. A coordinator that loads the
    /// group can then tell which partitions were added, and which topics were created again, while nobody led it.
    pub(super) fn note_committed_topics(&self, id: &GroupId, committed: &[TopicPartition]) -> Vec<CoordinatorRecord> {
        let nothing = Group::default();
        let group = self.groups.get(id).map_or(&nothing, |entry| &entry.group);
        if !group.has_topics_to_note(id, committed) || self.topics.feature_level() < FeatureLevel::V0_8 {
            return Vec::new();
        }
        let before = self.groups.copy_of(id);
        let mut after = before.clone();
        for tp in committed {
            after.first_partitions.entry(tp.topic).or_insert_with(|| partition_count(&self.topics, tp.topic));
        }
        after.remember_topic_names(&self.topics);
        record::changes(id, &before, &after)
    }

    /// Does the same for the offsets that no commit could note: those from a transaction or an earlier feature level.
    pub(super) fn note_topics_of_offsets(&self, id: &GroupId, entry: &ReplayedGroup) -> Vec<CoordinatorRecord> {
        let is_copy = |tp: &TopicPartition| entry.mirror_marks.get(tp).is_some_and(|mark| !mark.has_moved);
        let is_unnoted = |tp: &&TopicPartition| !entry.group.first_partitions.contains_key(&tp.topic) && !is_copy(tp);
        self.note_committed_topics(id, &entry.offsets.keys().filter(is_unnoted).copied().collect::<Vec<_>>())
    }

    /// Rebalances each classic group whose members may have positions in a deleted topic, once another topic has its
    /// name. Clients without leader epochs would use these positions there. Call it before the group notes the new
    /// topic.
    ///
    /// At the deletion it would be too early: OffsetFetch returns no offset for a topic that does not exist, so a
    /// member would wait for the new topic, and begin at its end.
    pub(super) fn rebalance_readers_of_replaced_topics(&mut self, now: Now) -> ClassicEffects {
        let replaced_topics = |(id, classic): (&GroupId, &ClassicGroup)| {
            let entry = self.groups.get(id).filter(|entry| entry.has_members())?;
            let is_read = |topic: &TopicId| {
                if classic.is_stable() {
                    classic.assignments(&self.topics).any(|(_, owned)| owned.iter().any(|tp| tp.topic == *topic))
                } else {
                    self.classic_topics(id).contains(topic)
                }
            };
            let known = entry.group.topic_names.iter().filter_map(|name| self.topics.id_of(name.as_str()));
            let replaced: Vec<TopicId> =
                known.filter(|topic| !entry.group.first_partitions.contains_key(topic)).filter(is_read).collect();
            (!replaced.is_empty()).then(|| (id.clone(), replaced))
        };
        let readers: Vec<_> = self.classic.iter().filter_map(replaced_topics).collect();
        let mut all = ClassicEffects::default();
        for (id, topics) in readers {
            let ((), out) = self.with_classic_group(now, &id, |operation| operation.replace_topics(topics));
            all.records.extend(out.records);
            all.replies.extend(out.replies);
        }
        all
    }

    /// Returns whether a member of the current generation may mean a deleted topic when it commits in `topic`.
    pub(super) fn is_replaced_in_generation(&self, id: &GroupId, topic: TopicId) -> bool {
        self.classic.get(id).is_some_and(|classic| classic.replaced_topics.contains(&topic))
    }

    /// Returns whether the group has members, and none of them subscribes to the topic.
    pub(super) fn has_left_topic(&self, id: &GroupId, entry: &ReplayedGroup, topic: TopicId) -> bool {
        if self.classic.get(id).is_some_and(ClassicGroup::has_members) {
            return !self.classic_topics(id).contains(&topic);
        }
        let is_assigned = |member| entry.group.target_of(member).iter().any(|tp| tp.topic == topic);
        !entry.group.members.is_empty() && !entry.group.members.keys().any(is_assigned)
    }

    /// Returns the record that follows from a change of topics, for a consumer group without KIP-848 members. `before`
    /// are the topics before the change, if this coordinator knows them.
    pub(super) fn note_topic_change(
        &self,
        id: &GroupId,
        entry: &ReplayedGroup,
        before: Option<&Topics>,
    ) -> Vec<CoordinatorRecord> {
        if id.as_str().starts_with(PUBLISHER_PREFIX) {
            return Vec::new();
        }
        let mut after = entry.group.clone();
        if let Some(before) = before {
            self.remember_deleted_topics(entry, before, &mut after);
        }
        after.adopt_created_topics(&self.topics);
        for topic in self.classic_topics(id) {
            after.first_partitions.entry(topic).or_insert_with(|| match before {
                Some(before) => partition_count(before, topic),
                // Every assignment notes its topics, so this one was created since.
                None if !entry.group.first_partitions.is_empty() => 0,
                None => partition_count(&self.topics, topic),
            });
        }
        // The topics of offsets from a mirror or an earlier feature level may not be noted yet.
        if let Some(before) = before {
            for TopicPartition { topic, .. } in entry.offsets.keys() {
                let count = partition_count(before, *topic);
                if count < partition_count(&self.topics, *topic) {
                    after.first_partitions.entry(*topic).or_insert(count);
                }
            }
        }
        after.remember_topic_names(&self.topics);
        record::changes(id, &entry.group, &after)
    }

    /// Adds to `after` the names of the deleted topics in which the group has committed. Offsets are the only trace of
    /// consumers that assign their own partitions, and are deleted with their topic. A mirror's copies don't count.
    fn remember_deleted_topics(&self, entry: &ReplayedGroup, before: &Topics, after: &mut Group) {
        if self.topics.feature_level() < FeatureLevel::V0_8 {
            return;
        }
        let is_copy = |tp: &TopicPartition| entry.mirror_marks.get(tp).is_some_and(|mark| !mark.has_moved);
        let deleted = entry.offsets.keys().filter(|tp| self.topics.get(tp.topic).is_none() && !is_copy(tp));
        for topic in deleted.filter_map(|tp| before.get(tp.topic)) {
            after.topic_names.insert(topic.name.clone());
            // The time of the last commit is deleted too, and the group must not count as unused for that.
            if after.empty_since.is_none() && !entry.has_members() {
                after.empty_since = entry.last_use();
            }
        }
    }
}

impl Group {
    /// Returns whether one of the partitions is in a topic that the group `id` has not noted. Publishers note none.
    pub(super) fn has_topics_to_note(&self, id: &GroupId, partitions: &[TopicPartition]) -> bool {
        !id.as_str().starts_with(PUBLISHER_PREFIX)
            && partitions.iter().any(|tp| !self.first_partitions.contains_key(&tp.topic))
    }
}

impl ReplayedGroup {
    /// Returns the group without the topics in which these partitions have the last offsets. Once those are deleted,
    /// the group begins there like a new one.
    pub(super) fn without_topics_of(&self, deleted: &[TopicPartition], topics: &Topics) -> Group {
        let deleted: BTreeSet<_> = deleted.iter().collect();
        let kept: BTreeSet<_> = self.offsets.keys().filter(|tp| !deleted.contains(tp)).map(|tp| tp.topic).collect();
        let mut after = self.group.clone();
        for tp in deleted.iter().filter(|tp| !kept.contains(&tp.topic)) {
            after.first_partitions.remove(&tp.topic);
            if let Some(topic) = topics.get(tp.topic) {
                after.topic_names.remove(&topic.name);
            }
        }
        after
    }

    /// Returns whether a topic that the group has read is deleted, and has not been created again.
    pub(super) fn has_deleted_topics(&self, topics: &Topics) -> bool {
        self.group.topic_names.iter().any(|name| topics.id_of(name.as_str()).is_none())
    }

    /// Returns whether the group reads a partition from its start because it was added later.
    pub(super) fn has_added_partitions(&self, topics: &Topics) -> bool {
        self.group.first_partitions.iter().any(|(topic, first)| *first < partition_count(topics, *topic))
    }
}
