//! Keeps the assignments of groups within the memory of their coordinator. Topics appear and grow without a request of
//! the group, so there is nothing to reject. A group keeps the partitions that it has, and the others wait for room.
//!
//! Example: a group reads 100 partitions, and has room for 50 more. Its topic grows to 400 partitions. The members get
//! partitions 0 to 149, and the broker warns. Once other groups are deleted, the members get the rest.
//!
//! **Invariant**: a partition that has waited counts as added later. So the group reads it from its start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_types::{GroupId, TopicId};

use super::shard::GroupShard;
use super::size::{TARGETED_PARTITION, TOPIC_MAX};
use super::state::Group;
use super::{Action, record};
use crate::assignor::{Subscriptions, shared_assignment_size};
use crate::{CoordinatorRecord, Now, Topics};

/// Time between two attempts to assign the partitions that wait.
const RETRY_PERIOD: Duration = Duration::from_secs(5);
const REPORT_PERIOD: Duration = Duration::from_secs(60);

/// The groups that have partitions which wait for room.
#[derive(Debug, Clone, Default)]
pub(super) struct ShortGroups {
    groups: BTreeSet<GroupId>,
    pub retry_at: Option<Duration>,
    reported_at: Option<Duration>,
}

impl ShortGroups {
    pub(super) fn contains(&self, id: &GroupId) -> bool {
        self.groups.contains(id)
    }

    pub(super) fn set(&mut self, now: Now, id: &GroupId, is_short: bool) {
        if is_short {
            self.groups.insert(id.clone());
            self.retry_at.get_or_insert(now.elapsed + RETRY_PERIOD);
        } else {
            self.groups.remove(id);
        }
    }
}

impl Group {
    /// Returns the subscriptions, cut to the partitions of the target and those that fit into `room` more bytes. Also
    /// returns whether any were left out.
    pub(super) fn subscriptions_within(&self, topics: &Topics, mut room: usize) -> (Subscriptions, bool) {
        let mut subscribed = self.subscriptions(topics);
        let bytes = |partitions: u32, members: usize| {
            let entries =
                if self.is_share { shared_assignment_size(partitions as usize, members) } else { partitions as usize };
            entries * TARGETED_PARTITION
        };
        if subscribed.sizes().map(|(partitions, members)| TOPIC_MAX + bytes(partitions, members)).sum::<usize>() <= room
        {
            return (subscribed, false);
        }
        let (targeted, mut is_short) = (self.targeted_counts(), false);
        subscribed.truncate(|id, partitions, members| {
            let kept = targeted.get(&id).copied().unwrap_or_default().min(partitions);
            let of_topic = if kept == 0 { TOPIC_MAX } else { 0 };
            let growth = |count| of_topic + bytes(count, members).saturating_sub(bytes(kept, members));
            let count = (kept + 1..=partitions).take_while(|count| growth(*count) <= room).last();
            room -= count.map_or(0, growth);
            is_short |= count.unwrap_or(kept) < partitions;
            count.unwrap_or(kept)
        });
        (subscribed, is_short)
    }

    /// Returns the number of partitions of each topic in the target.
    pub(super) fn targeted_counts(&self) -> BTreeMap<TopicId, u32> {
        let mut counts: BTreeMap<TopicId, u32> = BTreeMap::new();
        self.targeted_partitions().iter().for_each(|tp| *counts.entry(tp.topic).or_default() += 1);
        counts
    }

    /// Returns the bytes of the parts that an assignment changes.
    fn assignment_bytes(&self) -> usize {
        let entries: usize = self.target.values().map(|target| target.len()).sum();
        entries * TARGETED_PARTITION + self.first_partitions.len() * TOPIC_MAX
    }
}

impl GroupShard {
    /// Begins a new epoch with a new target, after a change of members or subscriptions.
    pub(super) fn assign_after_member_change(&mut self, now: Now, id: &GroupId, group: &mut Group) {
        // Only `assign_to_topics` adds partitions that have waited, because they count as added later.
        let room = if self.short_groups.contains(id) { 0 } else { self.creators.room_of(id.as_str()) };
        let (subscribed, is_short) = group.subscriptions_within(&self.topics, room);
        self.short_groups.set(now, id, is_short);
        group.assign_after_member_change(&subscribed, &self.topics);
    }

    /// Gives a group with members a new target if its current one does not suit the topics. `before` are the earlier
    /// topics, if they are known. `spent` counts the growth of all groups whose records are not replayed yet. Returns
    /// whether partitions have to wait.
    pub(super) fn assign_to_topics(
        &self,
        id: &GroupId,
        group: &mut Group,
        before: Option<&Topics>,
        spent: &mut usize,
    ) -> bool {
        let room = self.creators.room_of(id.as_str()).saturating_sub(*spent);
        let (subscribed, is_short) = group.subscriptions_within(&self.topics, room);
        let has_other_partitions = !subscribed.partitions().eq(group.targeted_partitions());
        if group.awaits_assignment() || has_other_partitions || group.has_better_target(before, &self.topics) {
            let (bytes, nothing) = (group.assignment_bytes(), Topics::default());
            let before = if self.short_groups.contains(id) { Some(&nothing) } else { before };
            group.assign_after_topic_change(&subscribed, before, &self.topics);
            *spent += group.assignment_bytes().saturating_sub(bytes);
        }
        is_short
    }

    /// Assigns waiting partitions for which there is room now, if an attempt is due. Leaves out the `changed` groups,
    /// whose records are not replayed yet.
    pub(super) fn assign_waiting_partitions(
        &mut self,
        now: Now,
        changed: &BTreeSet<GroupId>,
    ) -> (Vec<CoordinatorRecord>, Option<Action>) {
        let (mut records, mut spent) = (Vec::new(), 0);
        if self.short_groups.retry_at.take_if(|at| *at <= now.elapsed).is_none() {
            return (records, None);
        }
        for id in self.short_groups.groups.clone() {
            let before = self.groups.copy_of(&id);
            let mut is_short = !before.members.is_empty();
            if is_short && !changed.contains(&id) && self.creators.room_of(id.as_str()) > spent + TOPIC_MAX {
                let mut after = before.clone();
                is_short = self.assign_to_topics(&id, &mut after, Some(&self.topics), &mut spent);
                records.extend(record::changes(&id, &before, &after));
            }
            self.short_groups.set(now, &id, is_short);
        }
        let short = &mut self.short_groups;
        if short.groups.is_empty() || short.reported_at.is_some_and(|at| now.elapsed < at + REPORT_PERIOD) {
            return (records, None);
        }
        short.reported_at = Some(now.elapsed);
        (records, Some(Action::ReportUnassigned(short.groups.iter().cloned().collect())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Shard as _;
    use crate::group::tests::{World, beat, group, joining, topics, tp};
    use crate::group::{GroupConfig, Heartbeat, Request, ShareRequest};

    const BYTES_MAX: usize = 100_000;

    fn world() -> World {
        let mut world = World::new();
        world.config =
            GroupConfig { bytes_max: BYTES_MAX, session_timeout: Duration::from_secs(600), ..GroupConfig::default() };
        world.load();
        world
    }

    fn set_topics(world: &mut World, counts: &[u32]) {
        world.topics = topics(counts);
        let effects = world.shard.on_topics(world.now, &world.topics);
        world.append(effects.write);
    }

    fn targeted(world: &World, id: &GroupId) -> usize {
        world.shard.groups.copy_of(id).targeted_partitions().len()
    }

    #[test]
    fn groups_and_queues_stay_within_the_limit_when_their_topics_grow() {
        let mut world = world();
        let ids = ["a", "b", "q"].map(|name| GroupId::new(name).unwrap());
        for member in 1..=3 {
            let [a, b, q] = ids.clone().map(|group| Heartbeat { group, ..joining(member) });
            let q = ShareRequest::Heartbeat { heartbeat: Box::new(q), config: Box::default() };
            for request in [Request::Heartbeat(a), Request::Heartbeat(b), Request::Share(ids[2].clone(), q)] {
                world.ask(request).unwrap();
            }
        }
        for counts in [[7, 1], [200, 1], [5000, 1], [5000, 5000]] {
            set_topics(&mut world, &counts);
            world.pass(RETRY_PERIOD);
            assert!(world.shard.creators.bytes() <= BYTES_MAX, "{} with {counts:?}", world.shard.creators.bytes());
        }
        assert!(world.shard.creators.bytes() > BYTES_MAX * 9 / 10);
        let before = ids.each_ref().map(|id| targeted(&world, id));
        world.config.bytes_max = 1;
        world.load();
        assert_eq!(ids.each_ref().map(|id| targeted(&world, id)), before, "a group keeps what it has");
    }

    #[test]
    fn partitions_that_wait_are_reported_and_then_read_from_their_start() {
        let mut world = world();
        world.beat(joining(1)).unwrap();
        world.shard.creators.resize("other", 0, BYTES_MAX);
        set_topics(&mut world, &[6, 4]);
        world.now.elapsed += RETRY_PERIOD;
        assert_eq!(world.shard.on_time(world.now).actions, [Action::ReportUnassigned(vec![group()])]);
        world.shard.creators.resize("other", BYTES_MAX, 0);
        world.beat(joining(2)).unwrap();
        world.beat(beat(2, -1)).unwrap();
        assert_eq!(targeted(&world, &group()), 6);
        world.pass(RETRY_PERIOD);
        assert_eq!(targeted(&world, &group()), 10);
        assert!(world.shard.groups.copy_of(&group()).was_added_later(&tp(2, 0)));
        assert_eq!(world.shard.short_groups.retry_at, None);
    }

    #[test]
    fn the_first_member_is_judged_by_the_partitions_of_its_topics() {
        let mut world = world();
        set_topics(&mut world, &[5000, 0]);
        assert!(world.shard.growth(&Request::Heartbeat(joining(1))).unwrap().bytes > 5000 * TARGETED_PARTITION);
    }
}
