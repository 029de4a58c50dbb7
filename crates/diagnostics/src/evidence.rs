//! Says what a report lacks. A rule finds nothing without its facts, so then the absence of findings proves nothing.

use std::collections::BTreeSet;

use highwater_types::words::printable;
use highwater_types::{BrokerId, GroupId};

use crate::finding::Subject;
use crate::lag::Trend;
use crate::report::{BrokerReport, ClusterReport, GroupReport};
use crate::rules::undecided_checks;
use crate::summary::brokers_of;
use crate::words::{brokers, by_number, count};

/// Returns a sentence about the facts that are missing to call `subject` healthy. `None`: the report has them all.
pub fn missing_evidence(report: &ClusterReport, subject: &Subject) -> Option<String> {
    let of_coordinators = || report.lacks_groups().then(|| "a group coordinator has not reported".to_owned());
    let missing = match subject {
        Subject::Cluster => {
            of_brokers(report, &report.image.brokers.keys().copied().collect()).or_else(of_coordinators)
        }
        Subject::Topic(topic) | Subject::Partition(topic, _) => {
            of_brokers(report, &brokers_of(topic, report)).or_else(of_coordinators)
        }
        Subject::Broker(id) => of_brokers(report, &BTreeSet::from([*id])),
        Subject::Group(id) => of_group(report, id),
        Subject::Controller(_) => None,
    }?;
    let article = if *subject == Subject::Cluster { "the " } else { "" };
    Some(printable(&format!("Not enough evidence for {article}{subject}: {missing}.")))
}

fn of_brokers(report: &ClusterReport, ids: &BTreeSet<BrokerId>) -> Option<String> {
    let select = |holds: fn(Option<&BrokerReport>) -> bool| {
        let selected: BTreeSet<BrokerId> = ids.iter().copied().filter(|id| holds(report.brokers.get(id))).collect();
        Some(selected).filter(|selected| !selected.is_empty())
    };
    if let Some(silent) = select(|own| own.is_none()) {
        return Some(format!("{} {} not reported", brokers(&silent), by_number(silent.len(), "has", "have")));
    }
    let starved = select(|own| own.is_some_and(BrokerReport::has_cpu_bound_fsyncs))?;
    Some(format!("the fsyncs of {} are slow, but waits for a CPU can explain that", brokers(&starved)))
}

fn of_group(report: &ClusterReport, id: &GroupId) -> Option<String> {
    let unknown_lag = |partitions: usize| {
        (partitions > 0).then(|| format!("its lag is not known in {}", count(partitions, "partition")))
    };
    if let Some(queue) = report.queue(id.as_str()) {
        return unknown_lag(queue.partitions.iter().filter(|partition| partition.status.lag().is_none()).count());
    }
    let Some(group) = report.groups.iter().find(|group| group.group == *id) else {
        return Some("its coordinator has not reported".to_owned());
    };
    unknown_lag(group.partitions.iter().filter(|partition| partition.lag().is_none()).count())
        .or_else(|| unknown_progress(report, group).map(str::to_owned))
}

/// Says why it is not known whether a group with lag makes progress.
fn unknown_progress(report: &ClusterReport, group: &GroupReport) -> Option<&'static str> {
    if group.partitions.is_empty() {
        Some("it has neither offsets nor partitions")
    } else if group.known_lag() == 0 {
        None
    } else if group.last_commit.is_none() {
        Some("it has committed nothing, so its progress is not known")
    } else if !undecided_checks(report, group).is_empty() {
        Some("its commits have paused, which may be normal")
    } else if group.trend() == Trend::Unknown && !group.keeps_up(report) {
        Some("it is not known yet whether it catches up")
    } else {
        None
    }
}
