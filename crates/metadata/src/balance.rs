//! Plans which replicas move to other brokers: to empty brokers that are removed from the cluster, and to balance the
//! cluster.
//!
//! Balancing has five duties, in this order:
//!
//! 1. The replicas of a partition are in different racks, as far as there are such racks.
//! 2. No disk is too full ([`DISK_USE_MAX`](crate::DISK_USE_MAX)). A broker whose disks are too full gives replicas to
//!    others, with as few bytes as possible.
//! 3. All brokers have the same number of replicas. Of the replicas that serve this equally well, the smallest move.
//! 4. All brokers are the preferred leaders of the same number of partitions (module `leaders`).
//! 5. No broker has much more traffic with clients than the others (module `traffic`).
//!
//! Before these, the cluster's own balancer adds the replicas for which it had too few brokers (module `growth`).
//!
//! No change breaks a duty that comes before its own. No replica goes to a broker that has a disk which is too full.
//!
//! The preferred leader is the first of a partition's replicas. So another order of the replicas is enough to change
//! it, and no record is copied.
//!
//! A plan only says which replicas partitions should have. [`AdminCommand::ReassignPartitions`](crate::Command) moves
//! them. If replicas are being moved already, a plan counts them where they will be after that. So while the moves of a
//! plan go on, planning again gives no further moves.

mod disk_use;
mod growth;
mod leaders;
mod traffic;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use highwater_types::{BrokerId, MoveReason, TopicPartition};

use crate::command::PlanBasis;
use crate::disks::{ClusterDisks, DISK_USE_GOAL, DISK_USE_MAX};
use crate::image::{BrokerState, ClusterImage};
use disk_use::DiskUse;
pub use growth::ReplicationOrigin;
pub(crate) use traffic::TrafficLimits;

/// To even out numbers of replicas, a broker gets replicas only if it has room for this much more, in percent of its
/// disks, or if the other broker's disks are as full.
///
/// **Example**: broker 1 has a small disk. It has given replicas to others until 80 % were in use, so it has few left.
/// If it got others for the sake of even numbers, it would have to give replicas away again as soon as these grow.
const ROOM_MIN: u64 = 5;

/// A partition to which a plan gives other replicas, or another preferred leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedMove {
    pub partition: TopicPartition,
    /// The replicas without the plan, the preferred leader first.
    pub from: Vec<BrokerId>,
    /// The replicas that the partition shall have, the preferred leader first.
    pub to: Vec<BrokerId>,
    pub reason: MoveReason,
}

impl PlannedMove {
    /// Returns whether a broker gets a new replica. If not, only the order of the replicas changes, and no record is
    /// copied.
    pub fn copies_records(&self) -> bool {
        self.to.iter().any(|broker| !self.from.contains(broker))
    }

    /// Returns what the controller compares before it begins this move.
    pub fn basis(&self) -> PlanBasis {
        PlanBasis { partition: self.partition, replicas: self.from.clone(), reason: self.reason }
    }
}

/// Moves that were planned, and replicas that can't be moved as asked.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReassignmentPlan {
    pub moves: Vec<PlannedMove>,
    /// Partitions that keep replicas on leaving brokers, because too few other brokers can take them.
    pub impossible: Vec<TopicPartition>,
}

/// Plans how to move all replicas away from the brokers in `leaving`.
///
/// Other replicas stay where they are. Each replica goes to an unfenced broker that has room on its disks: first of all
/// to a rack in which the partition has no other replica, and then to the broker with the fewest replicas.
///
/// A move away from a leaving broker may wait for a new replica that can't catch up, for example because its broker has
/// died. The plan replaces that replica too, if another broker can take it.
pub fn plan_removal(image: &ClusterImage, disks: &ClusterDisks, leaving: &BTreeSet<BrokerId>) -> ReassignmentPlan {
    let mut planner = Planner::new(image, disks);
    let takers: Vec<BrokerId> = takers(image, disks).collect();
    let mut impossible = Vec::new();
    for index in 0..planner.partitions.len() {
        let stuck = stuck_new_replicas(image, planner.partitions[index].id, leaving);
        let without_stuck =
            if stuck.is_empty() { None } else { planner.replicas_without(index, &(leaving | &stuck), &takers) };
        match without_stuck.or_else(|| planner.replicas_without(index, leaving, &takers)) {
            Some(replicas) => planner.place(PlanStep { index, replicas, reason: MoveReason::Removal }),
            None => impossible.push(planner.partitions[index].id),
        }
    }
    ReassignmentPlan { moves: planner.into_moves(), impossible }
}

/// Returns the new replicas of a partition that can't catch up, if the partition has a replica on a leaving broker.
fn stuck_new_replicas(image: &ClusterImage, id: TopicPartition, leaving: &BTreeSet<BrokerId>) -> BTreeSet<BrokerId> {
    let concerned = image.partition(id).filter(|state| state.replicas.iter().any(|broker| leaving.contains(broker)));
    let Some(state) = concerned else { return BTreeSet::new() };
    let is_stuck = |broker: &BrokerId| !state.removing.contains(broker) && !image.can_be_in_sync(state, *broker);
    state.adding.iter().copied().filter(is_stuck).collect()
}

/// Plans how to balance the cluster, for example after a broker has joined. Drained brokers keep what they have.
///
/// No partition gets into fewer racks than before. With room on all disks, a new plan is empty once all moves have
/// ended. Without racks, the numbers of replicas differ by one at most then.
pub fn plan_balance(image: &ClusterImage, disks: &ClusterDisks) -> Vec<PlannedMove> {
    let limits = PlanLimits {
        steps_max: usize::MAX,
        only_worthwhile: false,
        stay: &BTreeSet::new(),
        traffic: None,
        internal_replication_factor: None,
    };
    plan_balance_within(image, disks, &limits)
}

/// Limits for [`plan_balance_within`].
pub(crate) struct PlanLimits<'a> {
    /// The most changes in the plan. So a large cluster can be balanced in several plans, each of which takes little
    /// time.
    pub steps_max: usize,
    /// Numbers of replicas and of leaders are evened out only if some of them [differ enough](is_worthwhile).
    pub only_worthwhile: bool,
    /// Partitions that do not move to even out numbers of replicas.
    pub stay: &'a BTreeSet<TopicPartition>,
    /// `None`: the traffic does not matter.
    pub traffic: Option<TrafficLimits<'a>>,
    /// The number of replicas that the brokers ask for internal topics. `None`: no replication factor changes.
    pub internal_replication_factor: Option<u32>,
}

/// Returns whether two numbers, of replicas or of leaders, differ enough for a change: by at least two, and by more
/// than a tenth.
fn is_worthwhile(most: usize, fewest: usize) -> bool {
    let difference = most.saturating_sub(fewest);
    difference >= 2 && difference * 10 > most
}

/// Plans as [`plan_balance`] does, within limits.
pub(crate) fn plan_balance_within(
    image: &ClusterImage,
    disks: &ClusterDisks,
    limits: &PlanLimits<'_>,
) -> Vec<PlannedMove> {
    let mut planner = Planner::new(image, disks);
    let takers: Vec<BrokerId> = takers(image, disks).collect();
    let mut evens_load = !limits.only_worthwhile;
    let mut has_changed = false;
    let mut steps =
        limits.internal_replication_factor.map_or(0, |factor| planner.add_replicas(&takers, factor, limits.steps_max));
    if steps > 0 {
        // The next plan evens the cluster out. Until then, each partition keeps the replicas that it has.
        return planner.into_moves();
    }
    // The loop ends also without a limit. Steps for racks make the number of racks larger that the partitions are in,
    // and no other step makes it smaller. Steps for disks take bytes from disks that are too full, and no other step
    // adds to those. Steps for the load make the sum of the squares of the numbers smaller.
    while steps < limits.steps_max {
        let mut step = planner.next_for_racks(&takers).or_else(|| planner.next_for_disks(&takers));
        if step.is_none() {
            step = planner.next_for_load(&takers, limits.stay, evens_load);
            evens_load |= step.is_some();
        }
        match step {
            Some(step) => {
                planner.place(step);
                has_changed = true;
                steps += 1;
            }
            // The changes may have made room for replicas that still share a rack.
            None if has_changed => {
                planner.spread_over_racks = 0;
                has_changed = false;
            }
            None => break,
        }
    }
    steps += planner.spread_leaders(limits.steps_max.saturating_sub(steps), limits.only_worthwhile);
    if let Some(traffic) = &limits.traffic {
        planner.spread_traffic(traffic, limits.steps_max.saturating_sub(steps));
    }
    planner.into_moves()
}

/// Returns the brokers that can take replicas: the unfenced ones that are not drained, and have no disk that is too
/// full.
fn takers(image: &ClusterImage, disks: &ClusterDisks) -> impl Iterator<Item = BrokerId> {
    let online = image.brokers.values().filter(|broker| broker.takes_load()).map(|broker| broker.id);
    online.filter(|broker| !disks.are_too_full(*broker))
}

/// The number of replicas of each broker.
#[derive(Debug, Default)]
struct Counts(BTreeMap<BrokerId, usize>);

impl Counts {
    fn get(&self, broker: BrokerId) -> usize {
        self.0.get(&broker).copied().unwrap_or(0)
    }

    fn add(&mut self, broker: BrokerId) {
        *self.0.entry(broker).or_default() += 1;
    }

    fn remove(&mut self, broker: BrokerId) {
        if let Some(count) = self.0.get_mut(&broker) {
            *count = count.saturating_sub(1);
        }
    }
}

/// A partition with the replicas that it has in the plan.
struct Placed {
    id: TopicPartition,
    /// The position of its topic in [`Planner::topics`].
    topic: usize,
    /// Replicas of the partition are being moved already.
    is_moving: bool,
    /// The estimated size of each replica.
    size: u64,
    replicas: Vec<BrokerId>,
    /// Why the plan has changed the replicas.
    reason: Option<MoveReason>,
}

/// A step of a plan: it gives one partition other replicas.
struct PlanStep {
    /// The partition's position in [`Planner::partitions`].
    index: usize,
    replicas: Vec<BrokerId>,
    reason: MoveReason,
}

/// A topic's partitions, as positions in [`Planner::partitions`], and the replicas of all of them.
struct TopicCounts {
    partitions: Range<usize>,
    replicas: Counts,
}

/// The replicas of all partitions, while a plan is made.
struct Planner<'a> {
    image: &'a ClusterImage,
    partitions: Vec<Placed>,
    topics: Vec<TopicCounts>,
    replicas: Counts,
    /// The partitions for which each broker is the preferred leader.
    leaders: Counts,
    disks: DiskUse,
    /// The partitions before this position are in as many racks as possible. So they are not looked at again for each
    /// step, which would take long with many partitions.
    spread_over_racks: usize,
}

impl<'a> Planner<'a> {
    fn new(image: &'a ClusterImage, disks: &ClusterDisks) -> Self {
        let mut disks = DiskUse::new(image, disks);
        let mut partitions = Vec::new();
        let mut topics = Vec::with_capacity(image.topics.len());
        let mut all = Counts::default();
        let mut leaders = Counts::default();
        for (topic, state) in image.topics.values().enumerate() {
            let first = partitions.len();
            let mut of_topic = Counts::default();
            for (id, partition) in state.iter() {
                let replicas = partition.target_replicas();
                for broker in &replicas {
                    all.add(*broker);
                    of_topic.add(*broker);
                }
                if let Some(leader) = replicas.first() {
                    leaders.add(*leader);
                }
                let size = disks.replica_size(id, partition);
                partition
                    .adding
                    .iter()
                    .filter(|new| !partition.isr.contains(new))
                    .for_each(|new| disks.add(*new, size));
                partition.removing.iter().for_each(|old| disks.remove(*old, size));
                partitions.push(Placed { id, topic, is_moving: partition.is_moving(), size, replicas, reason: None });
            }
            topics.push(TopicCounts { partitions: first..partitions.len(), replicas: of_topic });
        }
        Self { image, partitions, topics, replicas: all, leaders, disks, spread_over_racks: 0 }
    }

    /// Returns the rack of a broker. Brokers without a rack count as if they were all in the same one.
    fn rack(&self, broker: BrokerId) -> Option<&str> {
        self.image.broker(broker)?.rack.as_deref()
    }

    /// Returns whether the broker's process has file descriptors for another partition (T56).
    fn has_room(&self, broker: BrokerId) -> bool {
        let max = self.image.broker(broker).and_then(|state| state.partitions_max);
        max.is_none_or(|max| self.replicas.get(broker) < max as usize)
    }

    /// Gives a partition other replicas.
    fn place(&mut self, PlanStep { index, replicas, reason }: PlanStep) {
        let partition = &mut self.partitions[index];
        if partition.replicas == replicas {
            return;
        }
        let of_topic = &mut self.topics[partition.topic].replicas;
        for broker in partition.replicas.iter().filter(|old| !replicas.contains(old)) {
            self.replicas.remove(*broker);
            of_topic.remove(*broker);
            self.disks.remove(*broker, partition.size);
        }
        for broker in replicas.iter().filter(|new| !partition.replicas.contains(new)) {
            self.replicas.add(*broker);
            of_topic.add(*broker);
            self.disks.add(*broker, partition.size);
        }
        partition.replicas.first().into_iter().for_each(|leader| self.leaders.remove(*leader));
        replicas.first().into_iter().for_each(|leader| self.leaders.add(*leader));
        partition.replicas = replicas;
        partition.reason = Some(partition.reason.map_or(reason, |before| before.min(reason)));
    }

    /// Returns the step that moves a replica of a partition from one broker to another.
    fn step(&self, index: usize, from: BrokerId, to: BrokerId, reason: MoveReason) -> PlanStep {
        let replicas = self.partitions[index].replicas.iter();
        PlanStep {
            index,
            replicas: replicas.map(|replica| if *replica == from { to } else { *replica }).collect(),
            reason,
        }
    }

    /// Returns the replicas of a partition after others have taken the places of leaving brokers. Returns `None` if
    /// there are too few others.
    ///
    /// If the preferred leader leaves, the replica whose broker is the preferred leader of the fewest partitions takes
    /// that role.
    fn replicas_without(
        &self,
        index: usize,
        leaving: &BTreeSet<BrokerId>,
        takers: &[BrokerId],
    ) -> Option<Vec<BrokerId>> {
        let before = &self.partitions[index].replicas;
        let mut replicas: Vec<BrokerId> = before.iter().copied().filter(|broker| !leaving.contains(broker)).collect();
        self.fill_up(index, &mut replicas, before.len(), leaving, takers);
        if replicas.len() < before.len() {
            return None;
        }
        if before.first().is_some_and(|leader| leaving.contains(leader)) {
            let leader = (0..replicas.len()).min_by_key(|position| self.leaders.get(replicas[*position]))?;
            replicas[..=leader].rotate_right(1);
        }
        Some(replicas)
    }

    /// Adds brokers to the `replicas` of a partition until there are `count`, or no other broker can take one.
    fn fill_up(
        &self,
        index: usize,
        replicas: &mut Vec<BrokerId>,
        count: usize,
        leaving: &BTreeSet<BrokerId>,
        takers: &[BrokerId],
    ) {
        let Placed { topic, size, .. } = &self.partitions[index];
        let of_topic = &self.topics[*topic].replicas;
        while replicas.len() < count {
            let can_take = |broker: &BrokerId| {
                !replicas.contains(broker)
                    && !leaving.contains(broker)
                    && self.has_room(*broker)
                    && self.disks.has_room(*broker, *size, DISK_USE_MAX)
            };
            let taker = takers.iter().copied().filter(can_take).min_by_key(|broker| {
                let in_rack = replicas.iter().filter(|other| self.rack(**other) == self.rack(*broker)).count();
                (in_rack, self.replicas.get(*broker), of_topic.get(*broker), *broker)
            });
            let Some(taker) = taker else { return };
            replicas.push(taker);
        }
    }

    /// Chooses a replica that shares its rack with another one, and a broker in a rack that has none. Returns `None` if
    /// no partition can get into more racks.
    ///
    /// Racks count only once all brokers have one. **Example**: six brokers without racks get the setting one after the
    /// other. When only broker 1 has it, it would be the only one in another rack, and would get a replica of every
    /// partition.
    fn next_for_racks(&mut self, takers: &[BrokerId]) -> Option<PlanStep> {
        let online = self.image.brokers.values().filter(|broker| broker.takes_load());
        let racks: Option<BTreeSet<&str>> = online.map(|broker| broker.rack.as_deref()).collect();
        if racks.is_none_or(|racks| racks.len() < 2) {
            return None;
        }
        while self.spread_over_racks < self.partitions.len() {
            let step = self.step_for_racks(self.spread_over_racks, takers);
            if step.is_some() {
                return step;
            }
            self.spread_over_racks += 1;
        }
        None
    }

    fn step_for_racks(&self, index: usize, takers: &[BrokerId]) -> Option<PlanStep> {
        let Placed { is_moving, replicas, .. } = &self.partitions[index];
        let in_rack_of =
            |broker: BrokerId| replicas.iter().filter(|other| self.rack(**other) == self.rack(broker)).count();
        let shares_rack = |from: &BrokerId| in_rack_of(*from) > 1 && self.image.takes_load(*from);
        let count = |broker: &BrokerId| self.replicas.get(*broker);
        let from = replicas.iter().copied().filter(shares_rack).max_by_key(count).filter(|_| !is_moving)?;
        let can_take = |to: &BrokerId| in_rack_of(*to) == 0 && self.can_take(*to, index);
        let to = takers.iter().copied().filter(can_take).min_by_key(count)?;
        Some(self.step(index, from, to, MoveReason::Racks))
    }

    /// Chooses a replica that leaves a broker whose disks are too full. Returns `None` if there is no such broker, or
    /// if no other one can take a replica from it.
    ///
    /// To move few bytes, this chooses the largest replica that is not larger than the excess on the disks. If all are
    /// larger, it chooses the smallest one.
    fn next_for_disks(&self, takers: &[BrokerId]) -> Option<PlanStep> {
        let online = self.image.brokers.values().filter(|broker| broker.takes_load());
        online.map(|BrokerState { id, .. }| (*id, self.disks.excess(*id))).filter(|(_, excess)| *excess > 0).find_map(
            |(from, excess)| {
                let is_there = |index: &usize| {
                    let Placed { size, is_moving, replicas, .. } = &self.partitions[*index];
                    *size > 0 && !is_moving && replicas.contains(&from)
                };
                let mut candidates: Vec<usize> = (0..self.partitions.len()).filter(is_there).collect();
                candidates.sort_by_key(|index| match self.partitions[*index].size {
                    size if size <= excess => (false, excess - size),
                    size => (true, size),
                });
                candidates.into_iter().find_map(|index| {
                    let can_move = |to: &BrokerId| self.can_move(index, from, *to);
                    let use_after = |to: &BrokerId| (self.disks.percent(*to), self.replicas.get(*to));
                    let to = takers.iter().copied().filter(can_move).min_by_key(use_after)?;
                    Some(self.step(index, from, to, MoveReason::DiskSpace))
                })
            },
        )
    }

    /// Chooses the next replica to move, from a broker with more replicas to one with fewer. Returns `None` if the
    /// replicas are spread as evenly as possible.
    ///
    /// Unless `evens_all` is set, the numbers of the two brokers have to [differ enough](is_worthwhile). Brokers
    /// between which no replica can move do not count. **Example**: broker 4 is alone in its rack, so it has a replica
    /// of every partition. That is no reason to even out small differences between the other brokers.
    fn next_for_load(&self, takers: &[BrokerId], stay: &BTreeSet<TopicPartition>, evens_all: bool) -> Option<PlanStep> {
        let mut by_count = takers.to_vec();
        by_count.sort_by_key(|broker| self.replicas.get(*broker));
        for from in by_count.iter().rev().copied() {
            let most = self.replicas.get(from);
            let used = self.disks.percent(from);
            let has_space = |to: &BrokerId| self.disks.percent(*to) <= used.max(DISK_USE_GOAL - ROOM_MIN);
            // A move between brokers whose numbers differ by one would only swap the numbers.
            let has_fewer = |to: &BrokerId| {
                let fewest = self.replicas.get(*to);
                fewest + 2 <= most && (evens_all || is_worthwhile(most, fewest))
            };
            let fewer = by_count.iter().copied().take_while(has_fewer);
            for to in fewer.filter(|to| self.has_room(*to) && has_space(to)) {
                if let Some(index) = self.choose_partition(from, to, stay) {
                    return Some(self.step(index, from, to, MoveReason::Load));
                }
            }
        }
        None
    }

    /// Chooses the partition whose replica moves from one broker to another. Takes the topics that are spread least
    /// evenly over the two brokers, and their smallest partition. Returns `None` if no replica may move.
    fn choose_partition(&self, from: BrokerId, to: BrokerId, stay: &BTreeSet<TopicPartition>) -> Option<usize> {
        let moves_leader = self.leaders.get(from) >= self.leaders.get(to) + 2;
        let surplus = |topic: &TopicCounts| (topic.replicas.get(from) + 1).saturating_sub(topic.replicas.get(to));
        let mut topics: Vec<&TopicCounts> = self.topics.iter().filter(|topic| topic.replicas.get(from) > 0).collect();
        topics.sort_by_cached_key(|topic| Reverse(surplus(topic)));
        let size = |index: usize| self.disks.listed_size(self.partitions[index].id);
        let best_of = |topic: &&TopicCounts| {
            let may_move =
                |index: &usize| !stay.contains(&self.partitions[*index].id) && self.can_move(*index, from, to);
            let unevens_leaders =
                |index: usize| (self.partitions[index].replicas.first() == Some(&from)) != moves_leader;
            topic.partitions.clone().filter(may_move).min_by_key(|index| (size(*index), unevens_leaders(*index)))
        };
        topics.chunk_by(|one, other| surplus(one) == surplus(other)).find_map(|equal| {
            // Few partitions are listed as large. So the first search ends early, even among very many topics.
            let candidates = || equal.iter().filter_map(best_of);
            candidates().find(|index| size(*index) == 0).or_else(|| candidates().min_by_key(|index| size(*index)))
        })
    }

    /// Returns whether a broker has room for a replica of a partition.
    fn can_take(&self, to: BrokerId, index: usize) -> bool {
        self.has_room(to) && self.disks.has_room(to, self.partitions[index].size, DISK_USE_GOAL)
    }

    /// Returns whether a replica may move: the new broker has none yet and has room for it, and the partition does not
    /// get into fewer racks.
    fn can_move(&self, index: usize, from: BrokerId, to: BrokerId) -> bool {
        let Placed { is_moving, replicas, .. } = &self.partitions[index];
        let is_only_one_in_rack =
            |broker| !replicas.iter().any(|other| *other != from && self.rack(*other) == self.rack(broker));
        !is_moving
            && replicas.contains(&from)
            && !replicas.contains(&to)
            && (is_only_one_in_rack(to) || !is_only_one_in_rack(from))
            && self.can_take(to, index)
    }

    /// Returns the brokers that should lead partitions. One with a full disk rejects writes, so it is none of them.
    fn possible_leaders(&self) -> BTreeSet<BrokerId> {
        let online = self.image.brokers.values().filter(|broker| broker.takes_load()).map(|broker| broker.id);
        online.filter(|broker| !self.disks.rejects_writes(*broker)).collect()
    }

    /// Returns the step that makes another replica the preferred leader. The others keep their order. Returns `None` if
    /// the broker has no replica of the partition.
    fn step_to_leader(&self, index: usize, leader: BrokerId, reason: MoveReason) -> Option<PlanStep> {
        let mut replicas = self.partitions[index].replicas.clone();
        let position = replicas.iter().position(|broker| *broker == leader)?;
        replicas[..=position].rotate_right(1);
        Some(PlanStep { index, replicas, reason })
    }

    fn into_moves(self) -> Vec<PlannedMove> {
        let image = self.image;
        let moved = |placed: Placed| {
            let from = image.partition(placed.id)?.target_replicas();
            let reason = placed.reason?;
            (from != placed.replicas).then_some(PlannedMove { partition: placed.id, from, to: placed.replicas, reason })
        };
        self.partitions.into_iter().filter_map(moved).collect()
    }
}
