//! The rules that turn a report into findings, with a module for each part of the cluster.

mod absences;
mod access;
mod addresses;
mod brokers;
mod certificates;
mod client_load;
mod clients;
mod controllers;
mod disks;
mod groups;
mod lag_chain;
mod latency;
mod limits;
mod losses;
mod min_insync;
mod mirrors;
mod moves;
mod partitions;
mod queues;
mod rebalances;
mod rejections;
mod replicas;
mod retention;
mod space;
mod tier;
mod tls;
mod transactions;
mod unstable_brokers;

pub(crate) use self::lag_chain::undecided_checks;
pub use addresses::unreachable_address;
pub(crate) use brokers::fence_causes;

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_types::words::printable;
use highwater_types::{BrokerId, TimestampMs};

use crate::finding::{Finding, Severity, SharedCause, Subject};
use crate::kinds::{GROUPS_NOT_CHECKED, GROUPS_UNAVAILABLE};
use crate::merge::is_about_dead_nodes;
use crate::report::ClusterReport;
use crate::scan::Scan;
use crate::words::{by_number, count};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;

/// The largest number of findings of one kind.
const DESCRIBED_MAX: usize = 3;

/// Applies all rules.
pub(crate) fn find(report: &ClusterReport) -> Vec<Finding> {
    let scan = Scan::new(report);
    let mut found = tls::find_rejected_certificates(report);
    // A controller with a rejected certificate needs no second finding that it does not respond.
    let rejected: Vec<Subject> = found.iter().flat_map(|finding| finding.subjects.clone()).collect();
    let is_explained = |finding: &Finding| finding.subjects.iter().all(|subject| rejected.contains(subject));
    found.extend(controllers::find(report).into_iter().filter(|finding| !is_explained(finding)));
    found.extend(partitions::find(&scan));
    found.extend(losses::find(report));
    // The findings so far name the brokers that cause them. These brokers need no finding of their own.
    let blamed: BTreeSet<BrokerId> = found.iter().flat_map(|finding| &finding.subjects).filter_map(broker_of).collect();
    found.extend(brokers::find(&scan, &blamed));
    found.extend(replicas::find(&scan, &blamed));
    found.extend(disks::find(report));
    found.extend(tier::find(report));
    // The errors that clients get during an outage need no findings of their own.
    let has_cluster_fault = found.iter().any(|finding| finding.severity < Severity::Notice);
    found.extend(retention::find_paused_deletion(report));
    found.extend(mirrors::find(report));
    found.extend(unstable_brokers::find(report));
    found.extend(latency::find(report));
    found.extend(groups::find(report));
    found.extend(queues::find(report));
    found.extend(transactions::find(report));
    found.extend(tls::find_rejected_reloads(report));
    found.extend(certificates::find(report));
    found.extend(access::find(report));
    found.extend(addresses::find(report));
    found.extend(moves::find(&scan));
    found.extend(moves::find_paused_balancer(report));
    found.extend(min_insync::find(report));
    // A coordinator that can't load its partition describes no groups either.
    let are_groups_unavailable = found.iter().any(|finding| finding.code == GROUPS_UNAVAILABLE.code);
    let is_news = |finding: &Finding| !are_groups_unavailable || finding.code != GROUPS_NOT_CHECKED.code;
    found.extend(limits::find(report).into_iter().filter(is_news));
    // The finding about a group's lag may have named the same cause.
    let symptoms = rejections::find(report, has_cluster_fault);
    let symptoms: Vec<Finding> =
        symptoms.into_iter().filter(|symptom| !found.iter().any(|known| explains(known, symptom))).collect();
    found.extend(symptoms);
    found.extend(client_load::find(report));
    found.extend(clients::find(report));
    for finding in &mut found {
        if is_about_dead_nodes(report, finding) {
            finding.cause = Some(SharedCause::NodesDown);
        }
        // Clients choose the names of groups, and what else they say about themselves.
        finding.what = printable(&finding.what);
        finding.why = printable(&finding.why);
        finding.checks.iter_mut().for_each(|check| check.detail = printable(&check.detail));
        finding.advice = printable(&finding.advice);
    }
    found.sort_by_key(|finding| finding.severity);
    found
}

/// Returns whether `known` gives the same advice as `symptom`, for its group or its topic.
fn explains(known: &Finding, symptom: &Finding) -> bool {
    let is_same = |subject: &Subject| match (subject, symptom.subjects.first()) {
        (Subject::Partition(of, _), Some(Subject::Topic(topic))) => of == topic,
        (Subject::Group(_), first) => Some(subject) == first,
        _ => false,
    };
    known.advice == symptom.advice && known.subjects.iter().any(is_same)
}

fn broker_of(subject: &Subject) -> Option<BrokerId> {
    match subject {
        Subject::Broker(broker) => Some(*broker),
        _ => None,
    }
}

/// Describes the first items. The last of these findings also counts the other items, and has them as subjects.
///
/// Example: writes are rejected on 200 topics. That gives three findings. The third one describes the third topic, and
/// ends with `and 197 more topics have the same problem`.
fn describe_first<T>(
    items: &[T],
    noun: &str,
    subject: impl Fn(&T) -> Subject,
    describe: impl Fn(&T) -> Finding,
) -> Vec<Finding> {
    let (first, others) = items.split_at(items.len().min(DESCRIBED_MAX));
    let mut found: Vec<Finding> = first.iter().map(describe).collect();
    if let Some(last) = found.last_mut().filter(|_| !others.is_empty()) {
        let others_text = count(others.len(), &format!("more {noun}"));
        let have = by_number(others.len(), "has", "have");
        last.what = format!("{}, and {others_text} {have} the same problem.", last.what.trim_end_matches('.'));
        last.subjects.extend(others.iter().map(subject));
    }
    found
}

/// Describes the first of some findings, as [`describe_first`] does.
fn keep_first(findings: &[Finding], noun: &str) -> Vec<Finding> {
    describe_first(
        findings,
        noun,
        |finding| finding.subjects.first().cloned().unwrap_or(Subject::Cluster),
        Finding::clone,
    )
}

/// Returns the time `ms` before the report was made.
fn ago(report: &ClusterReport, ms: i64) -> TimestampMs {
    TimestampMs::new(report.now.get().saturating_sub(ms))
}

/// Returns the time at which something began that had lasted for `time` when the report was made.
fn before(report: &ClusterReport, time: Duration) -> TimestampMs {
    ago(report, i64::try_from(time.as_millis()).unwrap_or(i64::MAX))
}
