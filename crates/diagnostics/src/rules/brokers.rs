//! Brokers that are fenced or do not respond, and the reason.

use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::{BrokerState, BrokerStatus, EventKind, FenceCause};
use highwater_types::BrokerId;

use super::{ago, describe_first};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{
    BROKER_DOWN, BROKER_SILENT, BROKER_STARTING, BROKER_STOPPED, BROKER_UNRESPONSIVE, REMOVED_BROKER_RUNS,
};
use crate::report::{ClusterReport, Link};
use crate::scan::Scan;
use crate::words::{brokers, by_number, count};

/// The time in which brokers ping one that has come online, or are pinged by it.
const SETTLING_MS: i64 = 1000;

/// The state of a broker that does not serve as it should.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BrokerFault {
    /// The connection to the controllers was closed.
    Died,
    /// The broker has sent nothing for the session timeout.
    Silent,
    /// The controllers do not hear from it, and no event says why.
    Unheard,
    Unresponsive,
    /// The broker was removed, and has started again.
    Returned,
    Stopped,
    Stopping,
    Starting,
}

/// Returns findings about brokers, except for those in `blamed`.
pub(super) fn find(scan: &Scan<'_>, blamed: &BTreeSet<BrokerId>) -> Vec<Finding> {
    let causes = fence_causes(scan.report);
    let mut by_fault: BTreeMap<BrokerFault, Vec<&BrokerState>> = BTreeMap::new();
    for broker in scan.report.image.brokers.values().filter(|broker| !blamed.contains(&broker.id)) {
        if let Some(fault) = fault_of(scan.report, broker, causes.get(&broker.id).copied()) {
            by_fault.entry(fault).or_default().push(broker);
        }
    }
    if by_fault.is_empty() {
        return Vec::new();
    }
    let missing = count_missing(scan);
    let mut found = Vec::new();
    for (fault, brokers) in by_fault {
        found.extend(describe_first(
            &brokers,
            "broker",
            |broker| Subject::Broker(broker.id),
            |broker| describe(scan.report, fault, broker, missing.get(&broker.id).copied().unwrap_or(0)),
        ));
    }
    found
}

/// Returns why each broker was last fenced, as far as the events tell.
pub(crate) fn fence_causes(report: &ClusterReport) -> BTreeMap<BrokerId, FenceCause> {
    let fenced = report.image.events.iter().filter_map(|event| match event.kind {
        EventKind::BrokerFenced { broker, cause, .. } => Some((broker, cause)),
        _ => None,
    });
    fenced.collect()
}

fn fault_of(report: &ClusterReport, broker: &BrokerState, cause: Option<FenceCause>) -> Option<BrokerFault> {
    match (broker.status(), cause) {
        (BrokerStatus::Online, _)
            if !report.brokers.contains_key(&broker.id) || !cut_off_from(report, broker).is_empty() =>
        {
            Some(BrokerFault::Unresponsive)
        }
        (BrokerStatus::Online, _) => {
            report.image.removed_brokers.contains_key(&broker.id).then_some(BrokerFault::Returned)
        }
        (BrokerStatus::ShuttingDown, _) => Some(BrokerFault::Stopping),
        (BrokerStatus::Starting, _) => Some(BrokerFault::Starting),
        (BrokerStatus::Stopped, _) => Some(BrokerFault::Stopped),
        (BrokerStatus::Unreachable, Some(FenceCause::ConnectionClosed)) => Some(BrokerFault::Died),
        (BrokerStatus::Unreachable, Some(FenceCause::Silent)) => Some(BrokerFault::Silent),
        (BrokerStatus::Unreachable, _) => Some(BrokerFault::Unheard),
    }
}

/// Returns the online brokers to whose pings `broker` does not respond. Each broker reports its own pings, so the
/// result does not depend on which broker has collected the reports.
fn cut_off_from(report: &ClusterReport, broker: &BrokerState) -> BTreeSet<BrokerId> {
    let is_settled =
        |broker: &BrokerState| broker.is_active() && broker.changed_at.is_none_or(|at| at <= ago(report, SETTLING_MS));
    let pinging = report.brokers.iter().filter(|(id, _)| report.image.broker(**id).is_some_and(is_settled));
    let unanswered =
        pinging.filter(|(_, own)| is_settled(broker) && own.links.get(&broker.id) == Some(&Link::Unanswered));
    unanswered.map(|(id, _)| *id).collect()
}

/// Counts for each broker the partitions that lack its copy.
fn count_missing(scan: &Scan<'_>) -> BTreeMap<BrokerId, usize> {
    let mut missing: BTreeMap<BrokerId, usize> = BTreeMap::new();
    for partition in scan.unavailable.iter().chain(&scan.rejecting).chain(&scan.under_replicated) {
        for broker in partition.missing_replicas() {
            *missing.entry(broker).or_default() += 1;
        }
    }
    missing
}

fn returned(broker: &BrokerState) -> Finding {
    Finding {
        subjects: vec![Subject::Broker(broker.id)],
        what: format!("Broker {} was removed from the cluster, and runs again.", broker.id),
        since: broker.changed_at,
        why: "Its supervisor may have restarted it. It gets no replicas.".to_owned(),
        advice: "Stop it and remove it again. To keep it, undrain it with `highwater cluster undrain`.".to_owned(),
        commands: vec![commands::plan_removal(broker.id)],
        ..REMOVED_BROKER_RUNS.finding()
    }
}

/// Describes one broker. `missing` is the number of partitions that lack its copy.
fn describe(report: &ClusterReport, fault: BrokerFault, broker: &BrokerState, missing: usize) -> Finding {
    let id = broker.id;
    let (kind, what, why) = match fault {
        BrokerFault::Died => (
            BROKER_DOWN,
            "is down",
            "Its connection to the controllers was closed, and it has not connected again. Its process has \
             probably ended.",
        ),
        BrokerFault::Unheard => (BROKER_DOWN, "is down", "The controllers receive no heartbeats from it."),
        BrokerFault::Silent => (
            BROKER_SILENT,
            "has stopped sending heartbeats",
            "Its session has timed out, although its connection is open: its process, its machine or its network is \
             stalled.",
        ),
        BrokerFault::Stopped => (BROKER_STOPPED, "is stopped", "It was shut down cleanly."),
        BrokerFault::Stopping => (BROKER_STOPPED, "is shutting down", "It transfers leadership to other brokers."),
        BrokerFault::Starting => {
            (BROKER_STARTING, "is starting, and not online yet", "It opens its logs, and reads the metadata.")
        }
        BrokerFault::Unresponsive => return unresponsive(report, broker),
        BrokerFault::Returned => return returned(broker),
    };
    let copies = match missing {
        0 if fault == BrokerFault::Stopping => "Once it has stopped, its partitions are under-replicated.".to_owned(),
        0 => "No partition is under-replicated because of that.".to_owned(),
        missing => {
            format!(
                "Until it is back, {} {} under-replicated.",
                count(missing, "partition"),
                by_number(missing, "is", "are")
            )
        }
    };
    let first_step = match fault {
        BrokerFault::Silent => "Check its machine and its network.",
        _ => "Start it again.",
    };
    let (advice, command) = if fault == BrokerFault::Starting {
        ("Wait. If it takes long, its log says why.".to_owned(), commands::check_health(&broker.client_endpoint))
    } else if can_do_without(report, id) {
        let advice = "If it will not return, move its replicas to other brokers.";
        (format!("{first_step} {advice}"), commands::plan_removal(id))
    } else {
        let advice = "If its machine is lost, start another one with the same `broker.id` and an empty data directory.";
        (format!("{first_step} {advice}"), commands::explain_broker(id))
    };
    Finding {
        subjects: vec![Subject::Broker(id)],
        what: format!("Broker {id} {what}."),
        since: broker.changed_at,
        why: format!("{why} {copies}"),
        advice,
        commands: vec![command],
        ..kind.finding()
    }
}

/// Returns whether there are enough other brokers for the replicas of this one.
fn can_do_without(report: &ClusterReport, id: BrokerId) -> bool {
    let others = report.image.brokers.values().filter(|broker| broker.id != id && broker.takes_load()).count();
    report.image.partitions_of(id).all(|(_, state)| state.replication_factor() <= others)
}

/// Describes a broker that the controllers list as unfenced, and that does not respond to the other brokers.
fn unresponsive(report: &ClusterReport, broker: &BrokerState) -> Finding {
    let led = count(report.image.led_by(broker.id), "partition");
    let why = match report.active_controller {
        Some(_) if report.image.led_by(broker.id) == 0 => {
            "The controllers receive its heartbeats. It leads no partitions.".to_owned()
        }
        Some(_) => {
            format!("The controllers receive its heartbeats, so it still leads {led}. Clients may not reach it either.")
        }
        None => {
            format!("No controller is active that could fence it, so nobody takes over the {led} that it leads.")
        }
    };
    let cut_off = cut_off_from(report, broker);
    let others = report.image.brokers.values().filter(|other| other.id != broker.id && !other.fenced).count();
    let whom = if (1..others).contains(&cut_off.len()) { brokers(&cut_off) } else { "the other brokers".to_owned() };
    Finding {
        subjects: vec![Subject::Broker(broker.id)],
        what: format!("Broker {} does not respond to {whom}.", broker.id),
        why,
        advice: format!(
            "Check whether it still runs, and whether the other brokers can resolve and reach its address {}.",
            broker.internal_endpoint
        ),
        commands: vec![commands::check_health(&broker.client_endpoint)],
        ..BROKER_UNRESPONSIVE.finding()
    }
}
