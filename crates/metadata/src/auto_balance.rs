//! Decides when the cluster balances itself, and what changes next. The module [`balance`](crate::balance) has the
//! duties of balancing.
//!
//! The moves are gentle. They begin only while the cluster is healthy, and few partitions move at a time. Numbers of
//! replicas are evened out only if that is worth it: two brokers between which replicas can move differ by at least
//! two, and by more than a tenth.
//!
//! **Example**: brokers 1, 2 and 3 have 9 replicas each, and broker 4 joins. Once it was unfenced for 10 s, a plan
//! moves 6 replicas to it. 5 partitions begin to move, and the last one follows when one of them has ended. After that,
//! the brokers have 7, 7, 7 and 6 replicas. Nothing moves if a single partition is created later.
//!
//! **The cluster comes to rest**: a plan names each partition once, and makes the replicas as even as racks and disks
//! allow. Several plans can follow each other: a plan has [`PLAN_STEPS_MAX`] changes at most, and the moves may make
//! room on a disk that had none. A partition that has moved does not move again for the sake of even numbers before the
//! cluster has come to rest. A plan is replaced before its end if brokers join or leave, if another disk becomes too
//! full, or if another controller becomes active.
//!
//! **If somebody cancels moves**, no others begin for an hour, unless another controller becomes active. Otherwise the
//! next plan would begin them again immediately. A move that is reversed within seconds counts as cancelled. A move to
//! a broker that is drained or removed by now does not: the broker's removal reverses it, and no plan begins it again.

mod text;

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::{BrokerId, MetadataVersion, MoveReason, PartitionEpoch, TimestampMs, TopicPartition};

pub use text::BalanceObstacle;

use crate::balance::{PlanLimits, PlannedMove, TrafficLimits, plan_balance_within};
use crate::disks::ClusterDisks;
use crate::image::{BrokerState, ClusterImage};
use crate::partition_state::{PartitionState, has_same_brokers};
use crate::traffic::ClusterTraffic;
use text::Reasons;

/// The most changes of one plan. It limits the time for which planning keeps the active controller busy.
const PLAN_STEPS_MAX: usize = 256;
/// Time for which no move begins after somebody has cancelled some.
const PAUSE_MS: u64 = 60 * 60 * 1000;
/// Time that a broker has to state its disks before this counts as an obstacle.
const STATEMENT_MS: u64 = 60 * 1000;
/// Traffic counts in a plan only if no partition got another leader in this time. The new leader has to measure it
/// first.
const TRAFFIC_SETTLE_MS: u64 = 5 * 60 * 1000;
/// While leaders change, the interval at which a cluster at rest looks at the traffic again.
const LOOK_AGAIN_MS: u64 = 60 * 1000;
/// Time for which a replica that has moved does not move again because of the traffic.
const TRAFFIC_STAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Limits that keep the moves from slowing clients down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BalanceLimits {
    /// The time for which every broker has to be unfenced before further replicas move, in milliseconds.
    pub settle_ms: u64,
    /// The most partitions that move at the same time. Those that an operator moves count as well.
    pub moves_at_once_max: usize,
}

/// A change that should begin now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BalanceMove {
    pub planned: PlannedMove,
    /// The reason in words, as in `broker 1 had 9 replicas, and broker 4 had 0`.
    pub reason: String,
}

/// The plan by which an active controller balances the cluster.
#[derive(Debug, Default)]
pub struct AutoBalancer {
    /// The changes that have not begun.
    waiting: Vec<BalanceMove>,
    /// The partitions that were moving at the last call, whoever has moved them.
    moving: BTreeMap<TopicPartition, ObservedMove>,
    /// The unfenced brokers that are not drained, as they were at the last call.
    brokers: BTreeSet<BrokerId>,
    /// The brokers that had a disk which was too full, at the last call.
    too_full: BTreeSet<BrokerId>,
    /// The replication factor that each broker asks for internal topics.
    internal_factors: BTreeMap<BrokerId, u32>,
    /// The partitions that have moved since the cluster was last at rest.
    moved: BTreeSet<TopicPartition>,
    /// The last time at which a partition was moving.
    moving_at: Option<TimestampMs>,
    /// When somebody has last cancelled a move.
    cancelled_at: Option<TimestampMs>,
    /// Since when a broker is unfenced that has not stated its disks.
    disks_unknown_since: Option<TimestampMs>,
    obstacle: Option<BalanceObstacle>,
    rest: Option<Rest>,
}

/// A move that was in progress when the balancer last looked.
#[derive(Debug)]
struct ObservedMove {
    /// The replicas from before the move.
    original: Vec<BrokerId>,
    adding: Vec<BrokerId>,
}

impl ObservedMove {
    fn of(state: &PartitionState) -> Self {
        Self { original: state.original_replicas(), adding: state.adding.clone() }
    }

    /// Returns whether the partition has its original replicas again, although the move could have gone on.
    fn is_cancelled(&self, partition: TopicPartition, image: &ClusterImage) -> bool {
        let is_reversed =
            |state: &PartitionState| !state.is_moving() && has_same_brokers(&state.replicas, &self.original);
        let stays = |id: &BrokerId| image.broker(*id).is_some_and(|broker| !broker.drained);
        image.partition(partition).is_some_and(is_reversed) && self.adding.iter().all(stays)
    }
}

/// The version of the metadata, and the number of reports of brokers.
type Known = (MetadataVersion, u64);

/// The cluster is at rest: nothing was worth a change.
#[derive(Debug)]
struct Rest {
    since: TimestampMs,
    known: Known,
    /// Leaders have changed a short while ago, so the traffic is still to be looked at.
    looks_again: bool,
}

impl Rest {
    /// Returns whether nothing has to be planned yet. A plan takes long with very many partitions. So there is some
    /// time between two plans, even if the metadata changes all the time.
    fn lasts(&self, known: Known, now: TimestampMs, settle_ms: u64) -> bool {
        let has_news = known != self.known || (self.looks_again && !is_within(LOOK_AGAIN_MS, self.since, now));
        is_within(settle_ms, self.since, now) || !has_news
    }
}

/// Returns whether less than `ms` lies between two times. The clock of an earlier controller may have been ahead, so
/// `at` can be later than `now`.
fn is_within(ms: u64, at: TimestampMs, now: TimestampMs) -> bool {
    now.get().abs_diff(at.get()) < ms
}

impl AutoBalancer {
    /// Returns the changes that should begin now. The caller begins them by
    /// [`AdminCommand::ReassignPartitions`](crate::AdminCommand::ReassignPartitions). `now` is the time of the cluster.
    ///
    /// Nothing moves before every broker has reported its disks. A new active controller has to wait for these reports.
    pub fn next_moves(
        &mut self,
        image: &ClusterImage,
        disks: &ClusterDisks,
        traffic: &ClusterTraffic,
        now: TimestampMs,
        limits: &BalanceLimits,
    ) -> Vec<BalanceMove> {
        let known = (image.version, disks.count() + traffic.count());
        if self.rest.as_ref().is_some_and(|rest| rest.lasts(known, now, limits.settle_ms)) {
            return Vec::new();
        }
        self.note_brokers(image, disks);
        self.note_moves(image, now);
        let impossible = moves_without_space(image, disks);
        if !impossible.is_empty() {
            // The balancer ends these moves itself. They do not count as cancelled by an operator.
            impossible.iter().for_each(|planned| _ = self.moving.remove(&planned.planned.partition));
            return impossible;
        }
        let more_max = limits.moves_at_once_max.saturating_sub(self.moving.len());
        if self.has_obstacle(disks, now) || more_max == 0 || !is_healthy(image, disks, now, limits.settle_ms) {
            return Vec::new();
        }
        // Topics may have been deleted, and an operator may have moved replicas.
        self.waiting.retain(|it| {
            let state = image.partition(it.planned.partition);
            state.is_some_and(|state| !state.is_moving() && state.replicas == it.planned.from)
        });
        if self.waiting.is_empty() && self.moving.is_empty() {
            // After a move, the old replica is deleted, and then its broker states that there is more space.
            let has_just_moved = self.moving_at.is_some_and(|at| is_within(limits.settle_ms, at, now));
            if has_just_moved && !self.too_full.is_empty() {
                return Vec::new();
            }
            let has_new_leaders = has_new_leaders(image, now);
            let is_traffic_known = !has_new_leaders && self.brokers.iter().all(|broker| traffic.get(*broker).is_some());
            self.waiting = self.plan(image, disks, is_traffic_known.then_some(traffic), now);
            if self.waiting.is_empty() {
                self.rest = Some(Rest { since: now, known, looks_again: has_new_leaders });
                self.moved.clear();
            }
        }
        self.begin_moves(more_max, now)
    }

    /// Notes the replication factor that a broker asks for internal topics; 0 if it states none. They get further
    /// replicas only up to the lowest factor of all brokers.
    pub fn set_internal_replication_factor(&mut self, broker: BrokerId, factor: u32) {
        if self.internal_factors.insert(broker, factor) != Some(factor) {
            self.rest = None;
        }
    }

    /// Returns why nothing moves, if somebody has to know it. Findings about brokers and partitions tell all other
    /// reasons.
    pub fn obstacle(&self) -> Option<&BalanceObstacle> {
        self.obstacle.as_ref()
    }

    /// Notes which brokers take part. Drops the plan if there are other ones than before, or if one more has a disk
    /// that is too full.
    fn note_brokers(&mut self, image: &ClusterImage, disks: &ClusterDisks) {
        let online = image.brokers.values().filter(|broker| broker.takes_load());
        let brokers: BTreeSet<BrokerId> = online.map(|broker| broker.id).collect();
        let too_full: BTreeSet<BrokerId> =
            brokers.iter().copied().filter(|broker| disks.are_too_full(*broker)).collect();
        if self.brokers != brokers {
            self.waiting.clear();
            self.moved.clear();
        } else if !too_full.is_subset(&self.too_full) {
            self.waiting.clear();
        }
        self.brokers = brokers;
        self.too_full = too_full;
    }

    /// Notes which partitions are moving. Drops the plan if somebody has cancelled a move.
    fn note_moves(&mut self, image: &ClusterImage, now: TimestampMs) {
        let moving = image.partitions().filter(|(_, state)| state.is_moving());
        let moving: BTreeMap<_, _> = moving.map(|(partition, state)| (partition, ObservedMove::of(state))).collect();
        if self.moving.iter().any(|(partition, observed)| observed.is_cancelled(*partition, image)) {
            self.cancelled_at = Some(now);
            self.waiting.clear();
        }
        if !moving.is_empty() {
            self.moving_at = Some(now);
        }
        self.moving = moving;
    }

    /// Returns whether nothing may move for a reason that lies outside of brokers and partitions.
    fn has_obstacle(&mut self, disks: &ClusterDisks, now: TimestampMs) -> bool {
        let is_paused = self.cancelled_at.is_some_and(|at| is_within(PAUSE_MS, at, now));
        let unknown: Vec<BrokerId> =
            self.brokers.iter().copied().filter(|broker| disks.get(*broker).is_none()).collect();
        let has_unknown = !unknown.is_empty();
        let since = has_unknown.then(|| self.disks_unknown_since.unwrap_or(now));
        self.disks_unknown_since = since;
        self.obstacle = match since {
            _ if is_paused => Some(BalanceObstacle::MovesCancelled),
            Some(since) if !is_within(STATEMENT_MS, since, now) => Some(BalanceObstacle::DisksUnknown(unknown)),
            _ => None,
        };
        is_paused || has_unknown
    }

    /// Plans the next changes. Returns nothing if none is worth it.
    fn plan(
        &self,
        image: &ClusterImage,
        disks: &ClusterDisks,
        traffic: Option<&ClusterTraffic>,
        now: TimestampMs,
    ) -> Vec<BalanceMove> {
        let has_moved = |state: &PartitionState| state.moved_at.is_some_and(|at| is_within(TRAFFIC_STAY_MS, at, now));
        let moved_lately = image.partitions().filter(|(_, state)| has_moved(state)).map(|(partition, _)| partition);
        let stay: BTreeSet<TopicPartition> = moved_lately.chain(self.moved.iter().copied()).collect();
        let internal_factor = |broker| self.internal_factors.get(broker).copied().unwrap_or(0);
        let limits = PlanLimits {
            internal_replication_factor: self.brokers.iter().map(internal_factor).min(),
            steps_max: PLAN_STEPS_MAX,
            only_worthwhile: true,
            stay: &self.moved,
            traffic: traffic.map(|traffic| TrafficLimits { traffic, stay: &stay }),
        };
        let moves = plan_balance_within(image, disks, &limits);
        let reasons = Reasons::new(image, disks, traffic);
        moves.into_iter().map(|planned| BalanceMove { reason: reasons.explain(&planned), planned }).collect()
    }

    /// Takes the next changes out of the plan: up to `more_max` that copy records, and all others.
    fn begin_moves(&mut self, more_max: usize, now: TimestampMs) -> Vec<BalanceMove> {
        let mut copying = 0;
        let begins = |it: &mut BalanceMove| {
            copying += usize::from(it.planned.copies_records());
            copying <= more_max || !it.planned.copies_records()
        };
        let next: Vec<BalanceMove> = self.waiting.extract_if(.., begins).collect();
        for BalanceMove { planned, .. } in next.iter().filter(|it| it.planned.copies_records()) {
            self.moving_at = Some(now);
            // A partition that only gets further replicas has not been placed for the sake of even numbers.
            if planned.to.len() == planned.from.len() {
                self.moved.insert(planned.partition);
            }
        }
        next
    }
}

/// Returns the moves that can't end, because the disk of a new replica is full. They go back to the replicas from
/// before.
///
/// Without this, they would be in the way of all others forever, also of those that make space on that disk.
fn moves_without_space(image: &ClusterImage, disks: &ClusterDisks) -> Vec<BalanceMove> {
    let lacks_space = |state: &PartitionState, broker: BrokerId| {
        // The broker may have several disks. It reports only the replicas on the full one.
        !state.removing.contains(&broker) && state.is_unusable(broker) && disks.reject_writes(broker)
    };
    let going_back = |(partition, state): (TopicPartition, &PartitionState)| {
        let broker = state.adding.iter().copied().find(|broker| lacks_space(state, *broker))?;
        let from = state.target_replicas();
        let to = state.original_replicas();
        let planned = PlannedMove { partition, from, to, reason: MoveReason::DiskSpace };
        Some(BalanceMove { planned, reason: format!("the disk of broker {broker} is full, so the move can't end") })
    };
    image.partitions().filter_map(going_back).collect()
}

/// Returns whether the cluster can copy replicas without a risk: all partitions have all of their replicas in sync, and
/// every broker is unfenced for `settle_ms`. A broker without replicas may be fenced.
///
/// A replica that is not in sync because its disk is full is not an obstacle: moving replicas away from there helps it.
fn is_healthy(image: &ClusterImage, disks: &ClusterDisks, now: TimestampMs, settle_ms: u64) -> bool {
    let has_settled = |broker: &BrokerState| broker.changed_at.is_none_or(|since| !is_within(settle_ms, since, now));
    let has_full_disk = |broker: &BrokerId| disks.reject_writes(*broker);
    let is_whole = |state: &PartitionState| {
        let excused =
            state.replicas.iter().filter(|broker| !state.isr.contains(broker) && has_full_disk(broker)).count();
        !state.is_offline()
            && state.isr.len() + excused >= state.replication_factor()
            && !state.recovering
            && state.unusable_replicas().iter().all(has_full_disk)
    };
    let is_ready = |broker: &BrokerState| {
        if broker.is_active() { has_settled(broker) } else { image.partitions_of(broker.id).next().is_none() }
    };
    image.brokers.values().all(is_ready) && image.partitions().all(|(_, state)| is_whole(state))
}

/// Returns whether a partition got another leader a short while ago.
fn has_new_leaders(image: &ClusterImage, now: TimestampMs) -> bool {
    let is_new = |state: &PartitionState| {
        let has_changed = state.changed_at.is_some_and(|at| is_within(TRAFFIC_SETTLE_MS, at, now));
        has_changed && state.leader_epoch > state.first_epoch && state.partition_epoch > PartitionEpoch::FIRST
    };
    image.partitions().any(|(_, state)| is_new(state))
}
