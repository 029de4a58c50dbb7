//! Spreads the traffic of clients over the brokers. Two brokers exchange partitions, a busy one for a quiet one, so
//! that both lead as many partitions as before.
//!
//! At first, brokers exchange only the leadership of partitions of which both have a replica. That costs nothing but
//! new connections. If a broker still has far too much traffic, two brokers exchange replicas, and records are copied.
//!
//! **Example**: clients write and read 100 MB/s at broker 1, 40 of them in partition A, and 20 MB/s at broker 2. Broker
//! 2 has a replica of A, and leads the quiet partition B, of which broker 1 has a replica. So broker 2 becomes the
//! leader of A, and broker 1 that of B. After that, both brokers have 60 MB/s.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{BrokerId, TopicPartition};

use super::{MoveReason, Placed, PlanStep, Planner};
use crate::traffic::{ClusterTraffic, TRAFFIC_MIN};

/// An exchange has to relieve the busier broker by at least this part of the average traffic, in percent.
const RELIEF_MIN: u64 = 5;

/// The traffic that a plan spreads, and the limits for that.
pub(crate) struct TrafficLimits<'a> {
    pub traffic: &'a ClusterTraffic,
    /// Partitions whose replicas stay on their brokers. Their leadership can still change.
    pub stay: &'a BTreeSet<TopicPartition>,
}

/// A kind of exchange, and how uneven the traffic has to be for it. Between the two limits, exchanges that have begun
/// go on, and others do not begin. So small changes of the traffic have no effect.
struct ExchangeRules {
    /// Exchanges begin if a broker has this much more traffic than the average, in percent.
    begins_above: u64,
    /// Exchanges end once no broker has this much more.
    ends_below: u64,
    copies_records: bool,
}

const OF_LEADERSHIP: ExchangeRules = ExchangeRules { begins_above: 25, ends_below: 10, copies_records: false };
const OF_REPLICAS: ExchangeRules = ExchangeRules { begins_above: 50, ends_below: 25, copies_records: true };

/// The traffic that partitions and brokers have in the plan.
struct PlannedTraffic {
    /// The traffic of each partition, in the order of [`Planner::partitions`].
    of_partitions: Vec<u64>,
    /// The brokers that should lead partitions, with the traffic of the partitions that they lead.
    of_brokers: BTreeMap<BrokerId, u64>,
    average: u64,
}

impl PlannedTraffic {
    fn new(planner: &Planner<'_>, stated: &ClusterTraffic) -> Self {
        let leader_of = |placed: &Placed| planner.image.partition(placed.id).and_then(|state| state.leader());
        let busy = |placed: &Placed| stated.get(leader_of(placed)?)?.busy_partitions.get(&placed.id).copied();
        let mut quiet_partitions: BTreeMap<BrokerId, u64> = BTreeMap::new();
        for leader in planner.partitions.iter().filter(|placed| busy(placed).is_none()).filter_map(leader_of) {
            *quiet_partitions.entry(leader).or_default() += 1;
        }
        let average_of_quiet = |leader: BrokerId| {
            let count = quiet_partitions.get(&leader).copied().unwrap_or(0).max(1);
            stated.get(leader).map_or(0, |traffic| traffic.other_bytes / count)
        };
        let bytes = |placed: &Placed| busy(placed).or_else(|| leader_of(placed).map(average_of_quiet)).unwrap_or(0);
        let of_partitions: Vec<u64> = planner.partitions.iter().map(bytes).collect();
        let mut of_brokers: BTreeMap<BrokerId, u64> =
            planner.possible_leaders().into_iter().map(|broker| (broker, 0)).collect();
        for (placed, bytes) in planner.partitions.iter().zip(&of_partitions) {
            if let Some(of_broker) = placed.replicas.first().and_then(|leader| of_brokers.get_mut(leader)) {
                *of_broker += bytes;
            }
        }
        let average = of_brokers.values().sum::<u64>() / (of_brokers.len() as u64).max(1);
        Self { of_partitions, of_brokers, average }
    }

    /// Notes that a partition gets another leader.
    fn note(&mut self, index: usize, old: Option<BrokerId>, new: Option<BrokerId>) {
        let bytes = self.of_partitions[index];
        if let Some(of_old) = old.and_then(|leader| self.of_brokers.get_mut(&leader)) {
            *of_old = of_old.saturating_sub(bytes);
        }
        if let Some(of_new) = new.and_then(|leader| self.of_brokers.get_mut(&leader)) {
            *of_new += bytes;
        }
    }
}

impl Planner<'_> {
    /// Plans exchanges until no broker has much more traffic than the average. Begins none after `steps_max` steps.
    pub(super) fn spread_traffic(&mut self, limits: &TrafficLimits<'_>, steps_max: usize) {
        let mut traffic = PlannedTraffic::new(self, limits.traffic);
        let mut steps = 0;
        for rules in [OF_LEADERSHIP, OF_REPLICAS] {
            let mut excess_max = rules.begins_above;
            // Each exchange makes the sum of the squares of the traffic smaller, so the loop ends also without a limit.
            while steps < steps_max {
                let stay = rules.copies_records.then_some(limits.stay);
                let Some(exchange) = self.next_exchange(&traffic, excess_max, stay) else { break };
                excess_max = rules.ends_below;
                for step in exchange {
                    let old = self.partitions[step.index].replicas.first().copied();
                    traffic.note(step.index, old, step.replicas.first().copied());
                    self.place(step);
                    steps += 1;
                }
            }
        }
    }

    /// Chooses a broker that has more traffic than the average by more than `excess_max` percent, and the exchange that
    /// relieves it. With `stay`, brokers exchange replicas; without it, they exchange only leadership.
    fn next_exchange(
        &self,
        traffic: &PlannedTraffic,
        excess_max: u64,
        stay: Option<&BTreeSet<TopicPartition>>,
    ) -> Option<Vec<PlanStep>> {
        let average = traffic.average;
        let limit = average + average / 100 * excess_max + TRAFFIC_MIN;
        let mut by_traffic: Vec<BrokerId> = traffic.of_brokers.keys().copied().collect();
        by_traffic.sort_by_key(|broker| traffic.of_brokers[broker]);
        let busy = by_traffic.iter().rev().take_while(|broker| traffic.of_brokers[*broker] > limit);
        let quiet = by_traffic.iter().take_while(|broker| traffic.of_brokers[*broker] < average);
        let mut pairs = busy.flat_map(|from| quiet.clone().map(move |to| (*from, *to)));
        pairs.find_map(|(from, to)| self.exchange_between(from, to, traffic, stay))
    }

    /// Chooses the partition that goes from a busy broker to a quiet one, and the one that comes back. Nothing has to
    /// come back if the busy broker also leads more partitions.
    fn exchange_between(
        &self,
        from: BrokerId,
        to: BrokerId,
        traffic: &PlannedTraffic,
        stay: Option<&BTreeSet<TopicPartition>>,
    ) -> Option<Vec<PlanStep>> {
        let difference = traffic.of_brokers.get(&from)?.checked_sub(*traffic.of_brokers.get(&to)?)?;
        let relief_min = (traffic.average * RELIEF_MIN / 100).max(1);
        let bytes = |step: &PlanStep| traffic.of_partitions[step.index];
        let steps = |old: BrokerId, new: BrokerId, bytes_min: u64| -> Vec<PlanStep> {
            let is_led = |index: &usize| self.partitions[*index].replicas.first() == Some(&old);
            let led = (0..self.partitions.len()).filter(is_led);
            let busy = led.filter(|index| traffic.of_partitions[*index] >= bytes_min);
            busy.filter_map(|index| self.hand_over(index, old, new, stay)).collect()
        };
        let mut given = steps(from, to, relief_min);
        if given.is_empty() {
            return None;
        }
        let mut returned = steps(to, from, 0);
        // The relief is largest if both brokers have the same traffic after the exchange. A partition with nearly all
        // of the difference stays, because the other broker would only take the place of this one.
        let relief = |given: u64, returned: u64| {
            let bytes = given.checked_sub(returned)?;
            let left = difference.checked_sub(bytes).filter(|left| *left >= difference / 8)?;
            Some(bytes.min(left)).filter(|relief| *relief >= relief_min)
        };
        let needs_nothing = stay.is_none() && self.leaders.get(from) > self.leaders.get(to);
        let mut best: Option<(u64, usize, Option<usize>)> = None;
        for (given_at, give) in given.iter().enumerate() {
            let choices = returned.iter().enumerate().map(|(at, step)| (Some(at), bytes(step)));
            for (returned_at, returned) in choices.chain(needs_nothing.then_some((None, 0))) {
                if let Some(relief) = relief(bytes(give), returned)
                    && best.is_none_or(|(most, ..)| relief > most)
                {
                    best = Some((relief, given_at, returned_at));
                }
            }
        }
        let (_, given_at, returned_at) = best?;
        let returned = returned_at.map(|at| returned.swap_remove(at));
        Some([given.swap_remove(given_at)].into_iter().chain(returned).collect())
    }

    /// Returns the step by which the broker `new` leads a partition instead of `old`. With `stay`, it has no replica
    /// yet, and gets that of `old`. Returns `None` if that is not possible.
    fn hand_over(
        &self,
        index: usize,
        old: BrokerId,
        new: BrokerId,
        stay: Option<&BTreeSet<TopicPartition>>,
    ) -> Option<PlanStep> {
        let Placed { id, is_moving, .. } = &self.partitions[index];
        match stay {
            _ if *is_moving => None,
            None => self.step_to_leader(index, new, MoveReason::Traffic),
            Some(stay) if !stay.contains(id) && self.can_move(index, old, new) => {
                Some(self.step(index, old, new, MoveReason::Traffic))
            }
            Some(_) => None,
        }
    }
}
