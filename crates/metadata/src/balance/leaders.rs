//! Spreads the preferred leaders over the brokers. Only the order of replicas changes, so no record is copied.
//!
//! A broker can lead only what it has a replica of. So a partition may have to change its leader for the sake of
//! another one.
//!
//! **Example**: broker 1 is the preferred leader of 5 partitions, broker 2 of 3, and broker 3 of 1. Brokers 1 and 3
//! have replicas of no common partition. So broker 2 takes over a partition from broker 1, and broker 3 takes over
//! another one from broker 2. After that, the brokers lead 4, 3 and 2 partitions. Once they have done so again, each
//! leads 3.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use highwater_types::BrokerId;

use super::{MoveReason, Placed, Planner, is_worthwhile};

/// The partitions that one broker leads and another one has a replica of, by the two brokers. A partition stays in the
/// lists after its leader has changed. [`Successors::of`] removes such entries.
#[derive(Default)]
struct Successors(BTreeMap<(BrokerId, BrokerId), Vec<usize>>);

impl Successors {
    fn add(&mut self, index: usize, partition: &Placed, brokers: &BTreeSet<BrokerId>) {
        let mut replicas = partition.replicas.iter().copied();
        let Some(leader) = replicas.next().filter(|leader| !partition.is_moving && brokers.contains(leader)) else {
            return;
        };
        for follower in replicas.filter(|follower| brokers.contains(follower)) {
            self.0.entry((leader, follower)).or_default().push(index);
        }
    }

    /// Returns the brokers that can take over a partition from `leader`, each with such a partition.
    fn of(&mut self, leader: BrokerId, partitions: &[Placed]) -> Vec<(BrokerId, usize)> {
        let all = (leader, BrokerId::new(0))..=(leader, BrokerId::new(u32::MAX));
        let mut found = Vec::new();
        for ((_, successor), led) in self.0.range_mut(all) {
            while led.pop_if(|index| partitions[*index].replicas.first() != Some(&leader)).is_some() {}
            found.extend(led.last().map(|index| (*successor, *index)));
        }
        found
    }
}

impl Planner<'_> {
    /// Evens out the numbers of partitions for which the brokers are the preferred leaders. Returns the number of
    /// steps. Begins no further change after `steps_max` steps.
    ///
    /// With `only_worthwhile`, nothing changes unless the numbers of two brokers [differ enough](is_worthwhile).
    pub(super) fn spread_leaders(&mut self, steps_max: usize, only_worthwhile: bool) -> usize {
        let brokers = self.possible_leaders();
        let counts: Vec<usize> = brokers.iter().map(|broker| self.leaders.get(*broker)).collect();
        let most = counts.iter().copied().max().unwrap_or(0);
        let fewest = counts.iter().copied().min().unwrap_or(0);
        if most < fewest + 2 || (only_worthwhile && !is_worthwhile(most, fewest)) {
            return 0;
        }
        let mut successors = Successors::default();
        for (index, partition) in self.partitions.iter().enumerate() {
            successors.add(index, partition, &brokers);
        }
        let mut evens_all = !only_worthwhile;
        let mut steps = 0;
        // Each change makes the sum of the squares of the numbers smaller, so the loop ends also without a limit.
        while steps < steps_max {
            let Some(changes) = self.next_for_leaders(&brokers, &mut successors, evens_all) else { break };
            evens_all = true;
            for (index, leader) in changes {
                if let Some(step) = self.step_to_leader(index, leader, MoveReason::Leaders) {
                    self.place(step);
                    successors.add(index, &self.partitions[index], &brokers);
                    steps += 1;
                }
            }
        }
        steps
    }

    /// Returns the partitions that get another leader, each with the new one, so that one broker leads fewer partitions
    /// and another one leads more.
    fn next_for_leaders(
        &self,
        brokers: &BTreeSet<BrokerId>,
        successors: &mut Successors,
        evens_all: bool,
    ) -> Option<Vec<(usize, BrokerId)>> {
        let count = |broker: &BrokerId| self.leaders.get(*broker);
        let fewest = brokers.iter().map(count).min()?;
        let mut by_count: Vec<BrokerId> =
            brokers.iter().copied().filter(|broker| count(broker) >= fewest + 2).collect();
        by_count.sort_by_key(count);
        by_count.into_iter().rev().find_map(|from| {
            let (reached, before) = self.reachable_from(from, successors);
            let has_fewer =
                |to: &BrokerId| count(to) + 2 <= count(&from) && (evens_all || is_worthwhile(count(&from), count(to)));
            // `min_by_key` returns the first of several brokers with the fewest partitions, which is the nearest one.
            let mut to = reached.into_iter().min_by_key(count).filter(has_fewer)?;
            let mut changes = Vec::new();
            while let Some((index, leader)) = before.get(&to) {
                changes.push((*index, to));
                to = *leader;
            }
            Some(changes)
        })
    }

    /// Returns the brokers to which leadership can go from the broker `from`, the nearest ones first. For each of them,
    /// also returns the partition that it would take over, and from whom.
    fn reachable_from(
        &self,
        from: BrokerId,
        successors: &mut Successors,
    ) -> (Vec<BrokerId>, BTreeMap<BrokerId, (usize, BrokerId)>) {
        let mut reached = Vec::new();
        let mut before = BTreeMap::new();
        let mut next = VecDeque::from([from]);
        while let Some(leader) = next.pop_front() {
            for (successor, index) in successors.of(leader, &self.partitions) {
                if successor != from && !before.contains_key(&successor) {
                    before.insert(successor, (index, leader));
                    reached.push(successor);
                    next.push_back(successor);
                }
            }
        }
        (reached, before)
    }
}
