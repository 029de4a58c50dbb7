//! Unfenced brokers whose replicas do not exist yet, are not in sync, or leave the in-sync replicas again and again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_metadata::{EventKind, IsrCause};
use highwater_types::units::format_duration;
use highwater_types::{BrokerId, TimestampMs};

use super::{HOUR_MS, ago, before, describe_first};
use crate::absence::{Absence, Throttle};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{BROKER_FLAPPING, LOGS_BEING_CREATED, REPLICAS_BEHIND, REPLICAS_MISSING};
use crate::report::{BrokerReport, ClusterReport, LaggingReplica};
use crate::scan::Scan;
use crate::words::{by_number, count};

/// A broker is unsteady if it has fallen behind so often within an hour.
const DEPARTURES_MIN: usize = 3;
/// A disk is suspicious if its fsyncs take at least this time, and this many times as long as those of other brokers.
const SLOW_FSYNC: Duration = Duration::from_millis(50);
const SLOW_FSYNC_FACTOR: u32 = 3;
/// The time after a change of the ISR, or after the broker's return, in which a missing replica that lacks no records
/// is about to join the ISR. Later, something else is wrong with it.
const TIME_TO_JOIN_MS: i64 = 30_000;

/// A broker creates this many logs faster than anybody could read a finding about them.
const NEW_LOGS_UNREPORTED_MAX: u64 = 100;

/// The copies that are missing although their broker is unfenced.
#[derive(Default)]
struct Missing<'a> {
    /// The broker still copies records for these.
    behind: Vec<&'a LaggingReplica>,
    /// A throttle that keeps some of them behind.
    throttle: Option<Throttle>,
    /// The number of copies that are about to be in sync.
    joining: usize,
    /// The number of copies that the broker can't use, although its disks are fine.
    unusable: usize,
    /// The number of those that have corrupt records.
    corrupt: usize,
    /// The number of copies that are missing for no known reason.
    unexplained: usize,
}

/// Returns findings about replicas, except for those of the brokers in `blamed`.
pub(super) fn find(scan: &Scan<'_>, blamed: &BTreeSet<BrokerId>) -> Vec<Finding> {
    let report = scan.report;
    let serves = |broker| report.image.broker(broker).is_some_and(|state| !state.fenced);
    let flapping: Vec<(BrokerId, Departures)> = count_departures(report)
        .into_iter()
        .filter(|(broker, departures)| departures.count >= DEPARTURES_MIN && serves(*broker))
        .collect();
    let is_covered = |broker: &BrokerId| blamed.contains(broker) || flapping.iter().any(|(it, _)| it == broker);
    let missing: Vec<(BrokerId, Missing<'_>)> =
        missing_by_broker(scan).into_iter().filter(|(broker, _)| !is_covered(broker)).collect();
    let behind: Vec<&(BrokerId, Missing<'_>)> =
        missing.iter().filter(|(_, it)| !it.behind.is_empty() || it.joining > 0).collect();
    let unexplained: Vec<&(BrokerId, Missing<'_>)> =
        missing.iter().filter(|(_, it)| it.unusable + it.unexplained > 0).collect();

    let mut found = describe_first(
        &flapping,
        "broker",
        |(broker, _)| Subject::Broker(*broker),
        |(broker, departures)| describe_flapping(report, *broker, departures),
    );
    found.extend(describe_first(
        &behind,
        "broker",
        |(broker, _)| Subject::Broker(*broker),
        |(broker, missing)| describe_behind(report, *broker, missing),
    ));
    found.extend(describe_first(
        &unexplained,
        "broker",
        |(broker, _)| Subject::Broker(*broker),
        |(broker, missing)| describe_unexplained(*broker, missing),
    ));
    let creating: Vec<_> =
        report.brokers.iter().filter(|(_, broker)| broker.logs_being_created > NEW_LOGS_UNREPORTED_MAX).collect();
    found.extend(describe_first(
        &creating,
        "broker",
        |(id, _)| Subject::Broker(**id),
        |(id, broker)| describe_creation(**id, broker.logs_being_created),
    ));
    found
}

fn describe_creation(broker: BrokerId, logs: u64) -> Finding {
    Finding {
        subjects: vec![Subject::Broker(broker)],
        what: format!("Broker {broker} is creating the logs of {}.", count(logs, "new partition")),
        why: "Until it is done, clients wait for these partitions.".to_owned(),
        advice: "Wait. If it takes more than a minute, check its disk.".to_owned(),
        commands: vec![commands::explain_broker(broker)],
        ..LOGS_BEING_CREATED.finding()
    }
}

fn missing_by_broker<'a>(scan: &Scan<'a>) -> BTreeMap<BrokerId, Missing<'a>> {
    let mut by_broker: BTreeMap<BrokerId, Missing<'a>> = BTreeMap::new();
    let settled = ago(scan.report, TIME_TO_JOIN_MS);
    for partition in scan.rejecting.iter().chain(&scan.under_replicated) {
        for broker in partition.missing_replicas() {
            let online_since = scan.report.image.broker(broker).and_then(|state| state.changed_at);
            let is_settled = online_since.max(partition.state.changed_at).is_none_or(|at| at <= settled);
            match scan.absence(partition, broker) {
                absence @ (Absence::CatchingUp | Absence::FallingBehind | Absence::Throttled(_)) => {
                    let missing = by_broker.entry(broker).or_default();
                    missing.behind.extend(scan.lagging.get(&(partition.id_with_topic(), broker)).copied());
                    if let Absence::Throttled(throttle) = absence {
                        missing.throttle = Some(throttle);
                    }
                }
                absence @ (Absence::Corrupt | Absence::Unusable) => {
                    let missing = by_broker.entry(broker).or_default();
                    missing.unusable += 1;
                    missing.corrupt += usize::from(absence == Absence::Corrupt);
                }
                Absence::Unknown if is_settled => by_broker.entry(broker).or_default().unexplained += 1,
                Absence::Unknown => by_broker.entry(broker).or_default().joining += 1,
                // Other rules report brokers that are fenced, and disks.
                _ => {}
            }
        }
    }
    by_broker
}

fn describe_behind(report: &ClusterReport, broker: BrokerId, missing: &Missing<'_>) -> Finding {
    let behind = missing.behind.as_slice();
    let wait = || "Wait. If the replica lag does not shrink, check the load.".to_owned();
    let (what, advice) = match missing.throttle {
        Some(throttle) => ("can't catch up under a replication throttle", throttle.advice()),
        None if behind.is_empty() => ("is about to rejoin the ISR", wait()),
        None => ("is catching up", wait()),
    };
    let records = behind.iter().map(|replica| replica.missing_records).sum::<u64>();
    let records = format!("{} {} missing", count(records, "record"), if records == 1 { "is" } else { "are" });
    let progress = match time_left(behind) {
        _ if behind.is_empty() => "Its replica lag is 0".to_owned(),
        Some(left) => format!("{records}, which takes about {} more", format_duration(left)),
        None => format!("{records}, and the remaining time is unknown"),
    };
    let number = behind.len() + missing.joining;
    let partitions = count(number, "partition");
    let are = by_number(number, "is", "are");
    Finding {
        subjects: vec![Subject::Broker(broker)],
        what: format!("Broker {broker} {what}."),
        since: behind.iter().filter_map(|replica| replica.behind_for).max().map(|time| before(report, time)),
        why: format!("{progress}. Until it is in sync, {partitions} {are} under-replicated."),
        advice,
        commands: vec![commands::TOP.to_owned()],
        ..REPLICAS_BEHIND.finding()
    }
}

/// Returns the time after which all of the replicas have caught up. `None`: not known, or never.
fn time_left(behind: &[&LaggingReplica]) -> Option<Duration> {
    let mut longest: f64 = 0.0;
    for replica in behind {
        let rate = replica.catch_up_rate.filter(|rate| *rate > 0.0)?;
        longest = longest.max(replica.missing_records as f64 / rate);
    }
    Duration::try_from_secs_f64(longest).ok()
}

fn describe_unexplained(broker: BrokerId, missing: &Missing<'_>) -> Finding {
    let number = missing.unusable + missing.unexplained;
    let why = match missing.unexplained {
        0 if missing.corrupt == number => "The broker has found corrupt records, and fetches them again.",
        0 => "The broker reports that it is too slow, or that its logs are unusable.",
        _ => "The cause is not known: the broker is online, and no leader reports that it is behind.",
    };
    Finding {
        subjects: vec![Subject::Broker(broker)],
        what: format!("Broker {broker} has no usable replica of {}.", count(number, "partition")),
        why: format!("{why} Clients are not affected, but redundancy is reduced."),
        advice: "Check the log of the broker.".to_owned(),
        commands: vec![commands::EVENTS.to_owned()],
        ..REPLICAS_MISSING.finding()
    }
}

/// The number of times that a broker has fallen behind in the last hour.
struct Departures {
    count: usize,
    first: TimestampMs,
}

/// Counts how often each broker has fallen behind in the last hour. A broker that leaves the ISR of several partitions
/// before it joins one again has fallen behind once.
fn count_departures(report: &ClusterReport) -> BTreeMap<BrokerId, Departures> {
    let hour_ago = ago(report, HOUR_MS);
    let mut away = BTreeSet::new();
    let mut departures: BTreeMap<BrokerId, Departures> = BTreeMap::new();
    for event in report.image.events.iter().filter(|event| event.at >= hour_ago) {
        match event.kind {
            EventKind::LeftIsr { broker, cause: IsrCause::Slow, .. } => {
                let has_just_left = away.insert(broker);
                let first = Departures { count: 0, first: event.at };
                departures.entry(broker).or_insert(first).count += usize::from(has_just_left);
            }
            EventKind::JoinedIsr { broker, .. } => _ = away.remove(&broker),
            _ => {}
        }
    }
    departures
}

fn describe_flapping(report: &ClusterReport, broker: BrokerId, departures: &Departures) -> Finding {
    let slowest = |report: &BrokerReport| report.data_dirs.iter().filter_map(|dir| dir.fsync_p99).max();
    let own = report.brokers.get(&broker).and_then(slowest);
    let others = report.brokers.iter().filter(|(id, _)| **id != broker).filter_map(|(_, broker)| slowest(broker)).max();
    let cpu_wait = report.brokers.get(&broker).and_then(|own| own.cpu_wait_p99);
    let (cause, advice, command) = match own.filter(|own| !super::latency::is_cpu_bound(*own, cpu_wait)).zip(others) {
        Some((own, others)) if own >= SLOW_FSYNC && own >= others * SLOW_FSYNC_FACTOR => (
            format!(
                "Its disk is probably too slow: its fsync p99 is {} ms, against {} ms on the other \
                 brokers.",
                own.as_millis(),
                others.as_millis()
            ),
            "Replace the disk. Until then, let other brokers lead its partitions.",
            commands::drain(broker),
        ),
        _ => (
            "The cause is not known.".to_owned(),
            "Compare its load and its network with those of the other brokers.",
            commands::TOP.to_owned(),
        ),
    };
    Finding {
        subjects: vec![Subject::Broker(broker)],
        what: format!("Broker {broker} has dropped out of the ISR {} times within an hour.", departures.count),
        since: Some(departures.first),
        why: format!("{cause} Each time, its partitions are under-replicated until it has caught up."),
        advice: advice.to_owned(),
        commands: vec![command],
        ..BROKER_FLAPPING.finding()
    }
}
