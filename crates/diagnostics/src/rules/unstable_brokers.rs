//! Brokers that keep failing and recovering. Between two failures, nothing but the events shows that.

use std::collections::BTreeMap;

use highwater_metadata::{EventKind, FenceCause};
use highwater_types::units::format_duration;
use highwater_types::{BrokerId, TimestampMs};

use super::{MINUTE_MS, ago, keep_first};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::BROKER_UNSTABLE;
use crate::lag::age;
use crate::report::ClusterReport;
use crate::words::count;

/// Older failures do not count.
const WINDOW_MS: i64 = 10 * MINUTE_MS;
/// The number of failures from which a broker is unstable.
const FAILURES_MIN: usize = 3;

/// The ways in which a broker fails for a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    Crash,
    Stall,
}

/// Returns at most one finding for each broker.
pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let mut failures: BTreeMap<(BrokerId, Failure), Vec<TimestampMs>> = BTreeMap::new();
    for event in report.image.events.iter().filter(|event| event.at >= ago(report, WINDOW_MS)) {
        let key = match event.kind {
            EventKind::BrokerFenced { broker, cause: FenceCause::ConnectionClosed | FenceCause::Restarted, .. } => {
                (broker, Failure::Crash)
            }
            EventKind::BrokerFenced { broker, cause: FenceCause::Silent, .. } => (broker, Failure::Stall),
            _ => continue,
        };
        failures.entry(key).or_default().push(event.at);
    }
    let mut found = BTreeMap::new();
    for ((broker, failure), times) in failures {
        if times.len() >= FAILURES_MIN && report.image.broker(broker).is_some() {
            found.entry(broker).or_insert_with(|| describe(report, broker, failure, &times));
        }
    }
    keep_first(&found.into_values().collect::<Vec<_>>(), "broker")
}

/// `times` are those of the failures, the oldest first.
fn describe(report: &ClusterReport, broker: BrokerId, failure: Failure, times: &[TimestampMs]) -> Finding {
    let (what, why, advice) = match failure {
        Failure::Crash => (
            "has gone down without a clean shutdown",
            "Each time, its connection to the controllers was closed, or a new process registered. A network that \
             resets connections looks the same.",
            "Check its restart count, its exit code and the end of its previous log. A memory limit or a liveness \
             probe may kill it.",
        ),
        Failure::Stall => (
            "was fenced for missed heartbeats",
            "Its process, its machine or its network stalls. Each time, it leaves the ISRs, and its leaders move.",
            "Check its machine for CPU throttling, swapping, disk stalls and packet loss at those times.",
        ),
    };
    let [first, last] = [times[0], times[times.len() - 1]].map(|at| format_duration(age(at, report.now)));
    Finding {
        subjects: vec![Subject::Broker(broker)],
        what: format!("Broker {broker} {what} {} in {first}.", count(times.len(), "time")),
        why: format!("{why} The last time was {last} ago."),
        advice: advice.to_owned(),
        commands: vec![commands::EVENTS.to_owned()],
        ..BROKER_UNSTABLE.finding()
    }
}
