//! Decides whether a broker can be stopped without an outage.
//!
//! Example: a partition has the replicas 1, 2 and 3, and `min.insync.replicas=2`. Broker 3 has just restarted, so the
//! ISR is 1 and 2. Broker 3 can be stopped again, but brokers 1 and 2 have to wait until it has caught up.

use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::{BrokerState, BrokerStatus, TopicState};
use highwater_types::{BrokerId, ControllerId, PartitionId};
use highwater_views::StopBlocker;

use crate::kinds::{FindingKind, NO_ACTIVE_CONTROLLER, NO_QUORUM, PARTITIONS_UNAVAILABLE, WRITES_REJECTED};
use crate::report::{BrokerReport, ClusterReport};
use crate::words::{brokers, count, partitions_of};

/// Returns the outages that stopping the broker's process would cause or prolong. Internal topics count like all
/// others.
pub fn stop_blockers(report: &ClusterReport, broker: &BrokerState) -> Vec<StopBlocker> {
    let topics = report.image.topics.values();
    let mut blockers: Vec<StopBlocker> = topics.flat_map(|topic| topic_blockers(report, topic, broker.id)).collect();
    blockers.extend(quorum_blocker(report, broker));
    blockers.sort_by(|one, other| one.topic.cmp(&other.topic));
    blockers
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outage {
    Offline,
    UnderMinIsr,
}

/// The partitions of a topic that would have the same outage.
#[derive(Default)]
struct Affected {
    partitions: Vec<PartitionId>,
    /// The other replicas that are not in sync.
    missing: BTreeSet<BrokerId>,
    /// Waiting for these replicas is not enough, because there are too few of them.
    lacks_replicas: bool,
}

fn topic_blockers(report: &ClusterReport, topic: &TopicState, broker: BrokerId) -> Vec<StopBlocker> {
    let config = topic.config();
    let responds = |id: &BrokerId| report.brokers.contains_key(id);
    let mut outages: BTreeMap<Outage, Affected> = BTreeMap::new();
    for (tp, state) in topic.iter() {
        // A replica that catches up counts too, because it may be the one that ends an outage.
        let relevant = if responds(&broker) { &state.replicas } else { &state.isr };
        if !relevant.contains(&broker) {
            continue;
        }
        // The ISR still has a broker that has just died, or is shutting down.
        let is_in_sync = |id: &BrokerId| {
            state.isr.contains(id) && report.image.is_active(*id) && responds(id) && !state.is_unusable(*id)
        };
        let others = || state.replicas.iter().copied().filter(|id| *id != broker);
        let needed = config.min_insync_effective(state.replication_factor());
        let outage = match others().filter(is_in_sync).count() {
            0 => Outage::Offline,
            left if left < needed => Outage::UnderMinIsr,
            _ => continue,
        };
        let affected = outages.entry(outage).or_default();
        affected.partitions.push(tp.partition);
        affected.missing.extend(others().filter(|id| !is_in_sync(id)));
        affected.lacks_replicas |= others().count() < needed;
    }
    outages.into_iter().map(|(outage, affected)| describe(topic, outage, affected)).collect()
}

fn describe(topic: &TopicState, outage: Outage, affected: Affected) -> StopBlocker {
    let (kind, effect) = match outage {
        Outage::Offline => (PARTITIONS_UNAVAILABLE, "be offline"),
        Outage::UnderMinIsr => (WRITES_REJECTED, "be below `min.insync.replicas`, and reject writes with acks=all"),
    };
    let wait =
        (!affected.missing.is_empty()).then(|| format!("Wait for {} to be in sync.", brokers(&affected.missing)));
    let raise = affected.lacks_replicas.then(|| "Raise the replication factor above `min.insync.replicas`.".to_owned());
    let advice = wait.into_iter().chain(raise).collect::<Vec<_>>().join(" ");
    let number = partitions_of(affected.partitions.len(), topic.partitions.len());
    StopBlocker {
        code: kind.code.to_owned(),
        topic: Some(topic.name.to_string()),
        partitions: affected.partitions,
        message: format!("`{}`: {number} would {effect}. {advice}", topic.name),
    }
}

fn quorum_blocker(report: &ClusterReport, broker: &BrokerState) -> Option<StopBlocker> {
    let blocker = |kind: FindingKind, message: String| {
        Some(StopBlocker { code: kind.code.to_owned(), topic: None, partitions: Vec::new(), message })
    };
    let voters = || report.controllers.iter().filter(|controller| controller.is_voter);
    let reachable: Vec<ControllerId> = voters().filter(|voter| !voter.is_unreachable).map(|voter| voter.id).collect();
    let needed = voters().count() / 2 + 1;
    if report.active_controller.is_none() || reachable.len() < needed {
        return blocker(NO_ACTIVE_CONTROLLER, "No controller is active, so no new leader could be elected.".to_owned());
    }
    if reachable.len() > needed {
        return None;
    }
    let own = reachable.into_iter().find(|id| may_run_controller(report, broker, *id))?;
    let runs = if report.brokers.contains_key(&broker.id) { "also runs" } else { "does not respond, and may also run" };
    let total = count(voters().count(), "voter");
    blocker(
        NO_QUORUM,
        format!("The node {runs} controller {own}. The quorum needs {needed} of {total}, and would be lost."),
    )
}

/// Returns whether a controller may be in the broker's process. If the broker does not respond, that holds for each
/// controller on its host that no other broker runs.
fn may_run_controller(report: &ClusterReport, broker: &BrokerState, id: ControllerId) -> bool {
    if let Some(own) = report.brokers.get(&broker.id) {
        return runs_controller(own, id);
    }
    broker.status() != BrokerStatus::Stopped
        && report.shares_host(broker, id)
        && !report.brokers.values().any(|other| runs_controller(other, id))
}

/// Reads the settings of a broker's process. By default, a process has both roles, and its controller has the id 1.
fn runs_controller(broker: &BrokerReport, id: ControllerId) -> bool {
    let setting = |name: &str| broker.changed_settings.get(name).map(String::as_str);
    setting("node.roles").is_none_or(|roles| roles.contains("controller"))
        && setting("controller.id").unwrap_or("1") == id.to_string()
}
