//! Lets the joins and leaves of a large group share one assignment. An assignment takes time for each member and each
//! partition, so one for each of a thousand joins would stall the coordinator.
//!
//! Example: member 50 joins at 0 ms, and the group gets a new target. Members 51 to 400 join until 250 ms. They enter
//! the current epoch, without a target and without partitions. At 250 ms the group enters the next epoch, with a target
//! for all.
//!
//! **Invariant**: a group waits for an assignment exactly if its targets are for other members than it has. So a new
//! coordinator sees that in the records.

use std::time::Duration;

use highwater_types::{FeatureLevel, GroupId, MemberId};

use super::record;
use super::shard::GroupShard;
use super::state::Group;
use super::timers::Timer;
use crate::{CoordinatorRecord, Now};

/// The time after an assignment of a large group in which joins and leaves wait for the next one.
const ASSIGNMENT_PAUSE: Duration = Duration::from_millis(250);

impl Group {
    pub(super) fn awaits_assignment(&self) -> bool {
        !self.members.keys().eq(self.target.keys())
    }

    /// Returns whether the member is new, and reads the same topics as one that has a target. Other joins can't wait,
    /// because the group has to note the topics that it begins to read.
    fn is_like_another(&self, id: &MemberId) -> bool {
        let Some(new) = self.members.get(id).filter(|_| !self.target.contains_key(id)) else { return false };
        self.target
            .keys()
            .filter_map(|other| self.members.get(other))
            .any(|other| other.subscription == new.subscription)
    }
}

impl GroupShard {
    /// Gives the group a new target after `member` has joined or changed, unless that can wait.
    pub(super) fn assign_after_heartbeat(&mut self, now: Now, id: &GroupId, group: &mut Group, member: &MemberId) {
        if !(self.is_pausing(id, group) && group.is_like_another(member)) {
            self.assign(now, id, group);
        }
    }

    /// Gives the group a new target after members have left, unless that can wait.
    pub(super) fn assign_after_leave(&mut self, now: Now, id: &GroupId, group: &mut Group) {
        if !self.is_pausing(id, group) {
            self.assign(now, id, group);
        }
    }

    /// Returns the records of the assignment for which the group has waited, if it has.
    pub(super) fn end_assignment_pause(&mut self, now: Now, id: &GroupId) -> Vec<CoordinatorRecord> {
        let before = self.groups.copy_of(id);
        let mut after = before.clone();
        if before.awaits_assignment() {
            self.assign(now, id, &mut after);
        }
        record::changes(id, &before, &after)
    }

    fn is_pausing(&self, id: &GroupId, group: &Group) -> bool {
        self.is_batched(group) && self.timers.is_set(id, Timer::Assignment)
    }

    /// A coordinator of an earlier feature level would not notice that the group waits.
    fn is_batched(&self, group: &Group) -> bool {
        group.members.len() >= self.config.batched_members_min && self.topics.feature_level() >= FeatureLevel::V0_8
    }

    fn assign(&mut self, now: Now, id: &GroupId, group: &mut Group) {
        self.assign_after_member_change(now, id, group);
        self.timers.set(id, Timer::Assignment, self.is_batched(group).then(|| now.elapsed + ASSIGNMENT_PAUSE));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::group::tests::{World, beat, group, id, joining, topics};
    use crate::group::{GroupConfig, Heartbeat, Subscription};

    /// Returns a group with 6 partitions whose second member has just joined.
    fn pausing() -> World {
        let mut world = World::batching();
        world.beat(joining(1)).unwrap();
        world.beat(joining(2)).unwrap();
        world
    }

    /// Returns the group's epoch, and the size of each target.
    fn targets(world: &World) -> (i32, Vec<usize>) {
        let group = world.shard.groups.copy_of(&group());
        (group.epoch, group.target.values().map(|target| target.len()).collect())
    }

    #[test]
    fn joins_and_leaves_within_the_pause_share_one_assignment() {
        let mut world = pausing();
        for member in 3..=5 {
            let reply = world.beat(joining(member)).unwrap();
            assert_eq!((reply.epoch.get(), reply.assignment), (2, Some(BTreeSet::new())));
        }
        world.beat(beat(1, -1)).unwrap();
        world.beat(beat(4, -1)).unwrap();
        assert_eq!((targets(&world), world.shard.list()[0].state), ((2, vec![3, 3]), "Reconciling"));
        world.pass(ASSIGNMENT_PAUSE);
        assert_eq!(targets(&world), (3, vec![2, 2, 2]));
        world.pass(ASSIGNMENT_PAUSE);
        assert_eq!(targets(&world).0, 3, "nothing has changed in the second pause");
        world.beat(joining(6)).unwrap();
        assert_eq!(targets(&world).0, 4, "the pause has ended");
    }

    #[test]
    fn a_new_coordinator_assigns_to_the_members_that_wait() {
        let mut world = pausing();
        world.beat(joining(3)).unwrap();
        world.load();
        assert_eq!(targets(&world), (3, vec![2, 2, 2]));
    }

    #[test]
    fn a_member_with_other_topics_or_an_old_target_does_not_wait() {
        let mut world = pausing();
        let other = Subscription { topics: ["topic-0".to_owned()].into(), pattern: String::new() };
        world.beat(Heartbeat { subscription: other.into(), ..joining(3) }).unwrap();
        assert_eq!(targets(&world), (3, vec![2, 2, 2]));
        world.beat(beat(1, -1)).unwrap();
        assert!(world.shard.groups.copy_of(&group()).target.contains_key(&id(1)));
        assert_eq!(world.beat(joining(1)).unwrap().epoch.get(), 4);
    }

    #[test]
    fn small_groups_and_earlier_feature_levels_assign_for_each_join() {
        let mut small = World::batching();
        small.config = GroupConfig::default();
        let mut earlier = World::batching();
        earlier.topics = topics(&[6, 0]);
        for mut world in [small, earlier] {
            world.load();
            (1..=3).for_each(|member| _ = world.beat(joining(member)).unwrap());
            assert_eq!(targets(&world), (3, vec![2, 2, 2]));
        }
    }
}
