//! Moves replicas to other brokers, and cancels such moves (KIP-455).
//!
//! A move begins by adding the new replicas to the old ones. The new ones copy the log like any follower. Once all of
//! them are in sync, [`election`](crate::election) lets the old ones go. [`move_end`](crate::move_end) says when a
//! move also waits for the replicas that stay.
//!
//! **Example**: a partition with the replicas 1 and 2 moves to brokers 2 and 3.
//!
//! | step | replicas | adding | removing | ISR |
//! |---|---|---|---|---|
//! | the move begins | 2, 3, 1 | 3 | 1 | 1, 2 |
//! | broker 3 has caught up | 2, 3 | | | 2, 3 |
//! | or, before that, the move is cancelled | 2, 1 | | | 1, 2 |
//!
//! **Invariant**: a replica that is in the ISR or eligible to lead leaves only while at least `min.insync.replicas`
//! others are in sync.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerId, MoveReason, TopicPartition};

use super::topics::REPLICATION_FACTOR_MAX;
use super::{Brokers, Decision};
use crate::command::{CommandResponse, PlanBasis};
use crate::error::CommandError;
use crate::image::{ClusterImage, TopicState};
use crate::partition_state::PartitionState;
use crate::record::Record;

/// Begins, replaces or cancels the moves of several partitions. Each is accepted or rejected individually.
pub(super) fn reassign_partitions(
    image: &ClusterImage,
    partitions: &[(TopicPartition, Option<Vec<BrokerId>>)],
    planned: &[PlanBasis],
    allow_replication_factor_change: bool,
) -> Decision {
    let brokers = Brokers::unchanged(image);
    let bases: BTreeMap<TopicPartition, &PlanBasis> = planned.iter().map(|basis| (basis.partition, basis)).collect();
    let mut room = RoomForPartitions::new(image);
    let mut records = Vec::new();
    let mut results = Vec::with_capacity(partitions.len());
    let mut seen = BTreeSet::new();
    for (partition, target) in partitions {
        let partition = *partition;
        let reject = |why| CommandError::InvalidReplicas { partition, why };
        let planned = find_partition(image, partition).and_then(|(topic, old)| {
            if !seen.insert(partition) {
                return Err(reject("the request names the partition twice".to_owned()));
            }
            let next = match target {
                Some(target) => {
                    let basis = bases.get(&partition);
                    if let Some(basis) = basis {
                        check_plan(image, old, target, basis)
                            .map_err(|why| CommandError::OutdatedPlan { partition, why })?;
                    }
                    check_target(image, target).map_err(reject)?;
                    if !allow_replication_factor_change {
                        check_same_replication_factor(partition, old, target)?;
                    }
                    let reason = basis.map_or(MoveReason::Requested, |basis| basis.reason);
                    let next = begin_move(image, old, target, reason);
                    room.take(&next.replicas, &old.replicas).map_err(reject)?;
                    next
                }
                None if !old.is_moving() => return Err(CommandError::NoReassignment { partition }),
                None => cancel_move(image, topic, old).map_err(reject)?,
            };
            Ok((topic, old, next))
        });
        let result = planned.map(|(topic, old, next)| {
            let config = topic.config();
            let changed = brokers.decide_leadership(old, next, &old.isr, &[], &config);
            records.extend(changed.map(|state| Record::PartitionChanged { partition, state }));
        });
        results.push((partition, result));
    }
    Decision::new(records, CommandResponse::PartitionsReassigned { partitions: results })
}

fn find_partition(
    image: &ClusterImage,
    partition: TopicPartition,
) -> Result<(&TopicState, &PartitionState), CommandError> {
    let unknown = CommandError::UnknownTopicId { topic: partition.topic };
    let topic: &TopicState = image.topic(partition.topic).ok_or(unknown)?;
    let partitions = topic.partitions.len();
    let state = topic.partition(partition.partition);
    Ok((topic, state.ok_or(CommandError::UnknownPartition { partition, partitions })?))
}

/// Checks the replicas that a partition should have. Returns why they are rejected. Brokers that are down are allowed:
/// the move waits for them.
fn check_target(image: &ClusterImage, target: &[BrokerId]) -> Result<(), String> {
    if target.is_empty() || target.len() > REPLICATION_FACTOR_MAX as usize {
        return Err(format!("a partition has 1 to {REPLICATION_FACTOR_MAX} replicas, not {}", target.len()));
    }
    let unique: BTreeSet<_> = target.iter().collect();
    if unique.len() != target.len() {
        return Err("a broker is named twice".to_owned());
    }
    if let Some(unknown) = target.iter().find(|b| image.broker(**b).is_none()) {
        return Err(format!("broker {unknown} is not registered"));
    }
    Ok(())
}

fn check_same_replication_factor(
    partition: TopicPartition,
    old: &PartitionState,
    target: &[BrokerId],
) -> Result<(), CommandError> {
    let (asked, current) = (target.len(), old.target_replicas().len());
    if asked == current {
        return Ok(());
    }
    let message =
        format!("{asked} replicas are given, {partition} has {current}, and the request does not allow another number");
    Err(CommandError::InvalidReplicationFactor { message })
}

/// Checks that a planned move still fits the cluster. Returns what has changed since the plan was made. A move that has
/// begun or ended already passes, so that a request can be retried.
///
/// **Example**: a plan moves the only replica from broker 4 to broker 1. Before its turn comes, an operator gives the
/// partition the replicas 1, 2 and 3. The planned move would delete two of them.
///
/// **Example**: two operators remove brokers 4 and 5 at the same time. The first one has planned moves to broker 5
/// before that was drained.
fn check_plan(
    image: &ClusterImage,
    old: &PartitionState,
    target: &[BrokerId],
    basis: &PlanBasis,
) -> Result<(), String> {
    let current = old.target_replicas();
    if current != basis.replicas && current != target {
        return Err("its replicas have changed since the plan was made".to_owned());
    }
    match target.iter().find(|broker| !old.replicas.contains(broker) && !image.takes_load(**broker)) {
        Some(broker) => Err(format!("broker {broker} is drained or fenced")),
        None => Ok(()),
    }
}

/// Returns the partition with the replicas of `target` and those that are let go later.
///
/// If another move is replaced, the replicas from before it stay the ones that a cancel goes back to. A replica that
/// the replaced move has brought leaves immediately if it is not in sync. Otherwise it stays until the end of the new
/// move, because it may have committed records that few others have.
fn begin_move(image: &ClusterImage, old: &PartitionState, target: &[BrokerId], reason: MoveReason) -> PartitionState {
    reach::mark_if(old.is_moving(), Mark::MoveReplaced);
    let original = old.original_replicas();
    let stays = |b: &BrokerId| !target.contains(b) && !old.is_expendable(*b);
    let removing: Vec<BrokerId> = old.replicas.iter().copied().filter(stays).collect();
    let replicas: Vec<BrokerId> = target.iter().chain(&removing).copied().collect();
    let adding = replicas.iter().copied().filter(|b| !original.contains(b)).collect();
    let mut next = old.clone();
    next.set_replicas(replicas, adding, removing);
    // A move that is asked for again keeps its reason.
    if next.is_moving() && !next.has_same_move(old) {
        next.move_reason = reason;
    }
    let leader_epoch = old.leader_epoch;
    let added = target.iter().filter(|b| !old.replicas.contains(b)).filter_map(|b| image.broker(*b));
    for broker in added {
        next.update_condition(broker.id, |condition| condition.new_since = Some(leader_epoch));
    }
    next
}

/// Returns the partition with the replicas from before the move, or why the move can't be cancelled.
///
/// Example: a partition with `min.insync.replicas` 2 moves from brokers 1 and 2 to 3 and 4. The ISR is 1 and 3, because
/// broker 2 is down. The last committed records are on brokers 1 and 3 only. After a cancel, broker 1 would be alone
/// with them. So the cancel is rejected until broker 2 is back.
fn cancel_move(image: &ClusterImage, topic: &TopicState, old: &PartitionState) -> Result<PartitionState, String> {
    let original = old.original_replicas();
    let stays_in_sync =
        |b: &&BrokerId| old.isr.contains(b) && image.is_active(**b) && !old.is_unusable(**b) && !old.recovering;
    let in_sync = original.iter().filter(stays_in_sync).count();
    let needed = topic.config().min_insync_effective(old.replication_factor());
    if in_sync < needed && !old.adding.iter().all(|b| old.is_expendable(*b)) {
        reach::mark(Mark::CancelRejected);
        return Err(format!(
            "{in_sync} of the replicas from before the move are in sync, and {needed} have to be, because the new \
             replicas have committed records; try again once more of them are in sync, or let the move end"
        ));
    }
    let mut next = old.clone();
    next.set_replicas(original, Vec::new(), Vec::new());
    Ok(next)
}

/// The number of further partitions for which each broker has file descriptors (T56). Brokers without a known limit are
/// left out.
struct RoomForPartitions(BTreeMap<BrokerId, usize>);

impl RoomForPartitions {
    fn new(image: &ClusterImage) -> Self {
        let limits = image.brokers.values().filter_map(|broker| Some((broker.id, broker.partitions_max? as usize)));
        let mut room: BTreeMap<BrokerId, usize> = limits.collect();
        if !room.is_empty() {
            for replica in image.partitions().flat_map(|(_, state)| &state.replicas) {
                room.entry(*replica).and_modify(|left| *left = left.saturating_sub(1));
            }
        }
        Self(room)
    }

    /// Takes the place of one partition at each broker that is in `replicas` and not in `current`. Takes nothing if one
    /// of them has no room.
    fn take(&mut self, replicas: &[BrokerId], current: &[BrokerId]) -> Result<(), String> {
        let added: Vec<BrokerId> = replicas.iter().copied().filter(|b| !current.contains(b)).collect();
        if let Some(full) = added.iter().find(|b| self.0.get(*b) == Some(&0)) {
            return Err(format!(
                "broker {full} has reached its open-file limit: raise it (ulimit \
                 -n, LimitNOFILE) and restart it"
            ));
        }
        for broker in added {
            self.0.entry(broker).and_modify(|left| *left -= 1);
        }
        Ok(())
    }
}
