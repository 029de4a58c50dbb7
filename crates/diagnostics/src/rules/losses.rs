//! Records that may be lost: unclean elections, logs that were quarantined after them, and failed safety checks.

use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::{EventKind, LeaderCause, TopicState, UncleanReport};
use highwater_types::{BrokerId, Durability, Offset, PartitionId, TimestampMs, TopicName};

use super::{DAY_MS, ago, describe_first};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{SAFETY_CHECK_FAILED, UNCLEAN_ELECTION};
use crate::report::{ClusterReport, HaltedReplica};
use crate::words::{brokers, list};

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let mut halted: Vec<(BrokerId, &HaltedReplica)> = Vec::new();
    for (id, broker) in &report.brokers {
        halted.extend(broker.halted.iter().map(|replica| (*id, replica)));
    }
    let mut found = describe_first(
        &halted,
        "replica",
        |(broker, _)| Subject::Broker(*broker),
        |(broker, replica)| describe_halted(report, *broker, replica),
    );
    found.extend(find_unclean_elections(report));
    found
}

fn describe_halted(report: &ClusterReport, broker: BrokerId, replica: &HaltedReplica) -> Finding {
    let HaltedReplica { partition, directory, reason } = replica;
    let topic = report.image.topic(partition.topic).map(|topic| topic.name.clone());
    let name = topic.as_ref().map_or_else(|| "a deleted topic".to_owned(), |name| format!("`{name}`"));
    Finding {
        subjects: [Subject::Broker(broker)].into_iter().chain(topic.map(Subject::Topic)).collect(),
        what: format!("Broker {broker} has taken its replica of partition {} of {name} offline.", partition.partition),
        why: format!("It reports that {reason}. The files in {directory} may have the only copy of some records."),
        advice: SAFETY_CHECK_FAILED.advice.to_owned(),
        commands: vec![commands::EVENTS.to_owned()],
        ..SAFETY_CHECK_FAILED.finding()
    }
}

/// The reasons to report a topic's unclean elections.
#[derive(Default)]
struct ElectionTraces {
    /// The time of the last one, if that was in the last 24 hours.
    at: Option<TimestampMs>,
    /// Each directory that was quarantined, with its broker.
    quarantined: Vec<String>,
}

fn find_unclean_elections(report: &ClusterReport) -> Vec<Finding> {
    let yesterday = ago(report, DAY_MS);
    let mut by_name: BTreeMap<&TopicName, ElectionTraces> = BTreeMap::new();
    for event in report.image.events.iter().filter(|event| event.at >= yesterday) {
        if let EventKind::LeaderChanged { cause: LeaderCause::Unclean, partitions, .. } = &event.kind {
            for (topic, _) in &partitions.first {
                by_name.entry(topic).or_default().at = Some(event.at);
            }
        }
    }
    for (id, broker) in &report.brokers {
        for (partition, directory) in &broker.quarantined_logs {
            let Some(topic) = report.image.topic(partition.topic) else { continue };
            by_name.entry(&topic.name).or_default().quarantined.push(format!("{directory} on broker {id}"));
        }
    }
    let existing =
        by_name.into_iter().filter_map(|(name, traces)| Some((&**report.image.topic_by_name(name.as_str())?, traces)));
    // A topic may have been deleted since, and another one may have its name now.
    let mut topics: Vec<(&TopicState, ElectionTraces)> =
        existing.filter(|(topic, _)| elections(topic).next().is_some()).collect();
    topics.sort_by_key(|(_, traces)| traces.quarantined.is_empty());
    describe_first(
        &topics,
        "topic",
        |(topic, _)| Subject::Topic(topic.name.clone()),
        |(topic, traces)| describe_elections(topic, traces),
    )
}

/// Returns the last unclean election of each partition that has had one.
fn elections(topic: &TopicState) -> impl Iterator<Item = (PartitionId, &UncleanReport)> {
    topic.iter().filter_map(|(id, state)| Some((id.partition, state.unclean.as_ref()?)))
}

fn describe_elections(topic: &TopicState, traces: &ElectionTraces) -> Finding {
    let discarded = list(elections(topic).filter_map(|(id, election)| {
        let (first, end) = election.discarded()?;
        Some(format!("the offsets {first} to {} of partition {id}", end.get() - 1))
    }));
    let ends = list(
        elections(topic).map(|(id, election)| format!("offset {} in partition {id}", election.chosen.log_end_offset)),
    );
    let mut why = why_unclean(topic);
    if !discarded.is_empty() {
        why += &format!(" Lost: {discarded}.");
    }
    let advice = if !traces.quarantined.is_empty() {
        let logs = list(&traces.quarantined);
        why += &format!(" The elected log ended at {ends}. Logs that may have more records were quarantined: {logs}.");
        "Print them with `highwater log dump DIRECTORY --records`, and write the missing records again. Then remove \
         the directories, which their brokers notice at the next start."
    } else if discarded.is_empty() {
        why += &format!(" No better log is known. The elected one ended at {ends}.{}", harmless_cause(topic));
        "Compare that with what the producers wrote, because it is possible that nothing was lost. Write only the \
         missing records again."
    } else {
        "Write these records again, if their producers still have them."
    };
    Finding {
        subjects: vec![Subject::Topic(topic.name.clone())],
        what: format!("`{}`: acknowledged records may be permanently lost.", topic.name),
        since: traces.at,
        why,
        advice: advice.to_owned(),
        commands: vec![commands::describe_topic(&topic.name)],
        ..UNCLEAN_ELECTION.finding()
    }
}

fn why_unclean(topic: &TopicState) -> String {
    let timed_out: Vec<&UncleanReport> =
        elections(topic).map(|(_, election)| election).filter(|election| election.timed_out).collect();
    if timed_out.is_empty() {
        return "No available replica was known to have all records, so there was an unclean election.".to_owned();
    }
    let late: BTreeSet<BrokerId> = timed_out.iter().flat_map(|election| &election.not_heard).copied().collect();
    let late = if late.is_empty() { "another replica".to_owned() } else { brokers(&late) };
    format!("The wait for {late} timed out (`controller.replica_wait_ms`), so there was an unclean election.")
}

/// Returns a sentence that says when an election among all candidates has lost nothing. It begins with a space.
fn harmless_cause(topic: &TopicState) -> &'static str {
    if elections(topic).any(|(_, election)| !election.not_heard.is_empty()) {
        ""
    } else if elections(topic).all(|(_, election)| election.chosen.log_end_offset == Offset::ZERO) {
        " Nothing is lost if no record had been written yet, as after a crash during the topic's creation."
    } else if topic.config().durability == Durability::Replicated {
        " With `durability=replicated`, every crash of all replicas ends like this. Nothing is lost if only the \
         processes crashed, and not their machines or disks."
    } else {
        " Records that were written with `durability=replicated` also lead to this, even if the topic has had \
         `durability=sync` since. Nothing is lost then if only the processes crashed."
    }
}
