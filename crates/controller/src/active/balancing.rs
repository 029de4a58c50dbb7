//! Moves replicas and leadership so that the cluster balances itself. [`AutoBalancer`] decides what changes, and when.

use std::time::Duration;

use highwater_metadata::{
    AdminCommand, AutoBalancer, BalanceLimits, BalanceMove, BalanceObstacle, ClusterDisks, ClusterImage, ClusterTraffic,
};
use highwater_types::TimestampMs;

/// The interval at which the active controller looks for replicas that should move.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

const LIMITS: BalanceLimits = BalanceLimits { settle_ms: 10_000, moves_at_once_max: 5 };

/// The plan of the active controller, and what the brokers have stated since it became the active one.
#[derive(Default)]
pub(super) struct Balancing {
    pub balancer: AutoBalancer,
    pub disks: ClusterDisks,
    pub traffic: ClusterTraffic,
}

impl Balancing {
    /// Returns the reason for which the balancer is paused, if it is.
    pub(super) fn obstacle(&self) -> Option<BalanceObstacle> {
        self.balancer.obstacle().cloned()
    }

    /// Returns the command that begins the next changes, and logs the reason of each. Returns `None` if nothing should
    /// change now.
    pub(super) fn next_command(&mut self, image: &ClusterImage, now: TimestampMs) -> Option<AdminCommand> {
        let obstacle = self.obstacle();
        let moves = self.balancer.next_moves(image, &self.disks, &self.traffic, now, &LIMITS);
        if let Some(why) = self.balancer.obstacle().filter(|found| Some(*found) != obstacle.as_ref()) {
            tracing::warn!(%why, "no replicas move to balance the cluster");
        }
        moves.iter().for_each(|replica_move| log_move(image, replica_move));
        let planned = moves.iter().map(|replica_move| replica_move.planned.basis()).collect();
        let partitions: Vec<_> = moves
            .into_iter()
            .map(|replica_move| (replica_move.planned.partition, Some(replica_move.planned.to)))
            .collect();
        let has_moves = !partitions.is_empty();
        has_moves.then_some(AdminCommand::ReassignPartitions {
            partitions,
            // If a move goes back because it can't end, it may have been one that changed the number of replicas.
            allow_replication_factor_change: true,
            planned,
        })
    }
}

fn log_move(image: &ClusterImage, BalanceMove { planned, reason }: &BalanceMove) {
    let topic = image.topic(planned.partition.topic).map_or("", |topic| topic.name.as_str());
    let partition = planned.partition.partition.get();
    let from = &planned.from;
    let to = &planned.to;
    if planned.copies_records() {
        tracing::info!(topic, partition, ?from, ?to, reason, "moving replicas to balance the cluster")
    } else {
        tracing::info!(topic, partition, ?from, ?to, reason, "changing the preferred leader to balance the cluster")
    }
}
