//! Says in words why replicas move, or why they do not.

use std::collections::BTreeMap;
use std::fmt;

use highwater_types::units::format_bytes;
use highwater_types::{BrokerId, MoveReason};

use crate::balance::PlannedMove;
use crate::disks::{BrokerDisks, ClusterDisks};
use crate::image::ClusterImage;
use crate::traffic::{BrokerTraffic, ClusterTraffic};

/// Why nothing moves, although all brokers and replicas may be in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BalanceObstacle {
    /// Somebody has cancelled moves.
    MovesCancelled,
    /// These brokers have not stated how full their disks are.
    DisksUnknown(Vec<BrokerId>),
}

impl fmt::Display for BalanceObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MovesCancelled => f.write_str("moves were cancelled, which pauses automatic balancing for an hour"),
            Self::DisksUnknown(brokers) => {
                let brokers: Vec<String> = brokers.iter().map(ToString::to_string).collect();
                let brokers = brokers.join(", ");
                write!(f, "these brokers have not reported their disk usage: {brokers}")
            }
        }
    }
}

/// The state of the brokers before a plan, as far as it explains the plan.
pub(super) struct Reasons<'a> {
    /// For each broker, the number of its replicas and of the partitions for which it is the preferred leader.
    counts: BTreeMap<BrokerId, (usize, usize)>,
    disks: &'a ClusterDisks,
    traffic: Option<&'a ClusterTraffic>,
}

impl<'a> Reasons<'a> {
    pub(super) fn new(image: &ClusterImage, disks: &'a ClusterDisks, traffic: Option<&'a ClusterTraffic>) -> Self {
        let mut counts: BTreeMap<BrokerId, (usize, usize)> = BTreeMap::new();
        for (_, state) in image.partitions() {
            for (position, broker) in state.target_replicas().into_iter().enumerate() {
                let (replicas, leaders) = counts.entry(broker).or_default();
                *replicas += 1;
                *leaders += usize::from(position == 0);
            }
        }
        Self { counts, disks, traffic }
    }

    /// Says why a partition changes, with the numbers of the brokers that it leaves and of those to which it goes.
    pub(super) fn explain(&self, planned: &PlannedMove) -> String {
        let PlannedMove { from, to, .. } = planned;
        if to.len() > from.len() {
            return format!("the cluster has brokers for {} replicas, and the partition had {}", to.len(), from.len());
        }
        let changed: Vec<(BrokerId, BrokerId)> = if planned.copies_records() {
            let old = from.iter().copied().filter(|broker| !to.contains(broker));
            old.zip(to.iter().copied().filter(|broker| !from.contains(broker))).collect()
        } else {
            from.first().copied().zip(to.first().copied()).into_iter().collect()
        };
        let reasons: Vec<String> = changed.iter().map(|(old, new)| self.compare(*old, *new, planned.reason)).collect();
        reasons.join("; ")
    }

    fn compare(&self, old: BrokerId, new: BrokerId, reason: MoveReason) -> String {
        let (replicas, leaders) = self.counts.get(&old).copied().unwrap_or_default();
        let (new_replicas, new_leaders) = self.counts.get(&new).copied().unwrap_or_default();
        match reason {
            MoveReason::Racks => format!("broker {old} shared a rack with another replica, and broker {new} does not"),
            MoveReason::DiskSpace => {
                let percent = |broker| self.disks.get(broker).map_or(0, BrokerDisks::percent_used);
                let used = percent(old);
                let new_used = percent(new);
                format!("the disks of broker {old} were {used} % full, and those of broker {new} {new_used} %")
            }
            MoveReason::Removal | MoveReason::ClusterGrowth | MoveReason::Requested | MoveReason::Unknown => {
                reason.to_string()
            }
            MoveReason::Load => {
                format!("broker {old} had {replicas} replicas, and broker {new} had {new_replicas}")
            }
            MoveReason::Leaders => {
                format!(
                    "broker {old} was the preferred leader of {leaders} partitions, and broker {new} of {new_leaders}"
                )
            }
            MoveReason::Traffic => {
                let stated = |broker| self.traffic.and_then(|traffic| traffic.get(broker));
                let rate = |broker| format_bytes(stated(broker).map_or(0, BrokerTraffic::total_bytes));
                let bytes = rate(old);
                let new_bytes = rate(new);
                format!(
                    "clients of broker {old} had a traffic of {bytes}/s, and those of broker {new} {new_bytes}/s, so \
                     the two brokers exchange partitions"
                )
            }
        }
    }
}
