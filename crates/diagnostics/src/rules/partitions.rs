//! Partitions that clients can't use as they should, and the brokers that cause it.

use std::collections::BTreeSet;

use highwater_metadata::{BrokerStatus, PartitionState, TopicState};
use highwater_types::{BrokerId, GROUPS_TOPIC, TRANSACTIONS_TOPIC, TopicName, TopicPartition, UncleanElection};

use super::describe_first;
use crate::absence::{Absence, Causes};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{
    FindingKind, GROUPS_UNAVAILABLE, PARTITIONS_UNAVAILABLE, RECORDS_CORRUPT, REPLICAS_LOST, TRANSACTIONS_UNAVAILABLE,
    WRITES_REJECTED,
};
use crate::report::BrokerReport;
use crate::scan::{PartitionOfTopic, Scan};
use crate::words::{brokers, by_number, list, partitions_of};

/// The number of brokers that a finding suggests to look at.
const BROKERS_TO_EXPLAIN_MAX: usize = 2;
/// The number of corrupt ranges that a finding lists.
const CORRUPT_RANGES_LISTED_MAX: usize = 5;

/// The partitions of one topic that have the same problem.
struct AffectedTopic<'s, 'a> {
    topic: &'a TopicState,
    partitions: &'s [PartitionOfTopic<'a>],
}

impl AffectedTopic<'_, '_> {
    /// Returns the number of affected partitions in words, as in `4 of 12 partitions`.
    fn number(&self) -> String {
        partitions_of(self.partitions.len(), self.topic.partitions.len())
    }

    /// Returns the first word for one affected partition, and the second word for several.
    fn pick(&self, one: &'static str, several: &'static str) -> &'static str {
        by_number(self.partitions.len(), one, several)
    }

    /// Returns a finding that lacks `why` and `advice`. `problem` is what clients notice.
    fn finding(&self, kind: FindingKind, problem: &str, causes: &Causes) -> Finding {
        let name = &self.topic.name;
        let (kind, what) = headline(kind, name, problem);
        let causing = causes.brokers();
        let to_explain = causing.iter().copied().take(BROKERS_TO_EXPLAIN_MAX);
        Finding {
            subjects: [Subject::Topic(name.clone())]
                .into_iter()
                .chain(causing.iter().copied().map(Subject::Broker))
                .collect(),
            what,
            since: self.partitions.iter().filter_map(|partition| partition.state.changed_at).min(),
            commands: to_explain.map(commands::explain_broker).chain([commands::describe_topic(name)]).collect(),
            ..kind.finding()
        }
    }
}

pub(super) fn find(scan: &Scan<'_>) -> Vec<Finding> {
    let timed: BTreeSet<TopicPartition> =
        scan.report.image.elections_awaiting_timeout().into_iter().map(|(partition, _)| partition).collect();
    let mut comparing = Vec::new();
    let mut recoverable = Vec::new();
    let mut lost = Vec::new();
    for &partition in &scan.unavailable {
        if timed.contains(&partition.id_with_topic()) {
            comparing.push(partition);
        } else if full_copies(&partition).next().is_some() {
            recoverable.push(partition);
        } else if partition.state.candidates().any(|broker| partition.state.seems_intact(broker)) {
            comparing.push(partition);
        } else {
            lost.push(partition);
        }
    }
    let mut found = describe_topics(&recoverable, |affected| unavailable(scan, affected));
    found.extend(describe_topics(&comparing, |affected| awaits_comparison(scan, affected, &timed)));
    found.extend(describe_topics(&lost, |affected| replicas_lost(scan, affected)));
    found.extend(describe_topics(&scan.rejecting, |affected| writes_rejected(scan, affected)));
    found.extend(describe_topics(&scan.corrupt, |affected| records_corrupt(scan, affected)));
    found
}

/// Describes the topics that have the most partitions in the list. The list must be in the order of topics.
fn describe_topics(
    partitions: &[PartitionOfTopic<'_>],
    describe: impl Fn(&AffectedTopic<'_, '_>) -> Finding,
) -> Vec<Finding> {
    let by_topic = partitions.chunk_by(|one, next| one.topic.id == next.topic.id);
    let affected =
        by_topic.filter_map(|partitions| Some(AffectedTopic { topic: partitions.first()?.topic, partitions }));
    let mut topics: Vec<AffectedTopic<'_, '_>> = affected.collect();
    topics.sort_by(|one, other| {
        let most_first = other.partitions.len().cmp(&one.partitions.len());
        most_first.then_with(|| one.topic.name.cmp(&other.topic.name))
    });
    describe_first(&topics, "topic", |affected| Subject::Topic(affected.topic.name.clone()), describe)
}

/// Returns the kind and the first sentence of a finding. Few users know the internal topics. For these, the sentence
/// says what does not work.
fn headline(kind: FindingKind, topic: &TopicName, problem: &str) -> (FindingKind, String) {
    match topic.as_str() {
        GROUPS_TOPIC => {
            (GROUPS_UNAVAILABLE, format!("Some consumer groups are unavailable, because in `{topic}` {problem}."))
        }
        TRANSACTIONS_TOPIC => {
            (TRANSACTIONS_UNAVAILABLE, format!("Some transactions can't begin or end, because in `{topic}` {problem}."))
        }
        _ => (kind, format!("`{topic}`: {problem}.")),
    }
}

/// Returns the replicas that have every committed record of a partition that no broker can serve.
fn full_copies<'a>(partition: &PartitionOfTopic<'a>) -> impl Iterator<Item = BrokerId> + use<'a> {
    let state = partition.state;
    // The ISR is empty, unless the leader can't open its copy.
    state.elr.iter().chain(&state.isr).copied()
}

fn unavailable(scan: &Scan<'_>, affected: &AffectedTopic<'_, '_>) -> Finding {
    let why_absent = |partition: &PartitionOfTopic<'_>| -> Vec<(Absence, BrokerId)> {
        full_copies(partition).map(|broker| (scan.absence(partition, broker), broker)).collect()
    };
    let causes: Causes = affected.partitions.iter().flat_map(why_absent).collect();
    let down = causes.down();
    // A broker that has crashed waits for a second one, to compare their logs.
    let are_stopped = down
        .iter()
        .filter_map(|id| scan.report.image.broker(*id))
        .all(|broker| matches!(broker.status(), BrokerStatus::Stopped));
    let is_one_enough = are_stopped
        && affected.partitions.iter().all(|partition| down.iter().all(|broker| partition.state.elr.contains(broker)));
    let holders = causes.brokers();
    let why = format!(
        "No broker can serve {}, because {}. Only {} {} all of {} records.",
        affected.pick("it", "them"),
        causes.text(),
        brokers(&holders),
        by_number(holders.len(), "has", "have"),
        affected.pick("its", "their"),
    );
    let problem = format!("{} {} offline", affected.number(), affected.pick("is", "are"));
    let advice = causes.advice(is_one_enough);
    Finding { why, advice, cause: Some(causes.shared()), ..affected.finding(PARTITIONS_UNAVAILABLE, &problem, &causes) }
}

/// Returns the brokers whose logs an election waits for: the candidates first, and then any that may have a log.
fn awaited_brokers(state: &PartitionState) -> Vec<BrokerId> {
    let missing = state.missing_replicas();
    let is_awaited = |broker: &BrokerId| {
        missing.contains(broker)
            || state.is_unusable(*broker)
            || state.log_ends().iter().all(|end| end.broker != *broker)
    };
    let mut awaited: Vec<BrokerId> = state.candidates().filter(is_awaited).collect();
    if awaited.is_empty() {
        awaited.extend(state.replicas.iter().chain(state.unheard_brokers()).copied().filter(is_awaited));
    }
    awaited
}

/// Describes partitions whose election waits for logs to compare. The wait of those in `timed` has a timeout.
fn awaits_comparison(scan: &Scan<'_>, affected: &AffectedTopic<'_, '_>, timed: &BTreeSet<TopicPartition>) -> Finding {
    let why_absent = |partition: &PartitionOfTopic<'_>| -> Vec<(Absence, BrokerId)> {
        awaited_brokers(partition.state).into_iter().map(|broker| (scan.absence(partition, broker), broker)).collect()
    };
    let causes: Causes = affected.partitions.iter().flat_map(why_absent).collect();
    let mut why = format!(
        "After a crash, one replica can't prove that it has all records. So the election waits for {} to compare logs.",
        brokers(&causes.brokers())
    );
    let mut advice = causes.advice(false);
    let elect = commands::elect_unclean_leaders(&affected.topic.name);
    if affected.partitions.iter().any(|partition| timed.contains(&partition.id_with_topic())) {
        why += " After `controller.replica_wait_ms`, the best available log is elected uncleanly. If a better one \
                returns later, it is quarantined, and its additional records are missing from the topic.";
        advice += &format!(" To discard them now, run `{elect}`.");
    } else {
        why += " The wait has no timeout, so that no acknowledged record is lost.";
        advice += &format!(" If those logs are gone for good, run `{elect}`: records that only they had are lost.");
    }
    let problem = format!("{} {} offline", affected.number(), affected.pick("is", "are"));
    Finding { why, advice, cause: Some(causes.shared()), ..affected.finding(PARTITIONS_UNAVAILABLE, &problem, &causes) }
}

fn replicas_lost(scan: &Scan<'_>, affected: &AffectedTopic<'_, '_>) -> Finding {
    let why_absent = |partition: &PartitionOfTopic<'_>| -> Vec<(Absence, BrokerId)> {
        let state = partition.state;
        let last_copies = if state.last_known_elr.is_empty() { &state.replicas } else { &state.last_known_elr };
        let why = |broker: BrokerId| {
            if state.lost_storage(broker).is_some() {
                Absence::Lost
            } else if state.condition(broker).possibly_truncated {
                Absence::PossiblyTruncated
            } else {
                scan.absence(partition, broker)
            }
        };
        last_copies.iter().map(|broker| (why(*broker), *broker)).collect()
    };
    let causes: Causes = affected.partitions.iter().flat_map(why_absent).collect();
    let down = causes.down();
    let start = if down.is_empty() { String::new() } else { format!("Start {} again. ", brokers(&down)) };
    let problem = format!("{} {} offline", affected.number(), affected.pick("is", "are"));
    let mut finding = affected.finding(REPLICAS_LOST, &problem, &causes);
    finding.why = format!("No remaining replica is known to have all records: {}.", causes.text());
    finding.advice = format!(
        "{start}If a disk is missing, mount it, and start its broker again. Otherwise run an unclean election of the \
         longest remaining replica: records that only other replicas had are permanently lost."
    );
    let unheard = affected.partitions.iter().flat_map(|partition| partition.state.unheard_brokers());
    let unheard: BTreeSet<BrokerId> = unheard.copied().collect();
    if !unheard.is_empty() {
        let unheard = brokers(&unheard);
        finding.why += &format!(" The metadata was restored from a backup, and replicas may have moved to {unheard}.");
        finding.advice = format!("Start {unheard}. {}", finding.advice);
    }
    let keepers = brokers_with_kept_logs(scan, affected);
    if !keepers.is_empty() {
        let has = by_number(keepers.len(), "has", "have");
        let keepers = brokers(&keepers);
        finding.why += &format!(" From before a move, {keepers} still {has} older records.");
        finding.advice +=
            &format!(" To save the older records, first add {keepers} to the replicas: `highwater topic move`.");
    }
    if affected.topic.config().tier.is_backed_up {
        finding.advice += " An election does not load the topic's backup, so first restore that as a copy.";
        finding.commands.push(commands::restore_copy(&affected.topic.name));
    }
    finding.commands.push(commands::elect_unclean_leaders(&affected.topic.name));
    finding
}

/// Returns the brokers that still have a log of one of the partitions that they no longer use.
fn brokers_with_kept_logs(scan: &Scan<'_>, affected: &AffectedTopic<'_, '_>) -> BTreeSet<BrokerId> {
    let partitions: BTreeSet<_> = affected.partitions.iter().map(|partition| partition.id_with_topic()).collect();
    let keeps_one = |report: &BrokerReport| report.kept_logs.iter().any(|tp| partitions.contains(tp));
    scan.report.brokers.iter().filter(|(_, report)| keeps_one(report)).map(|(id, _)| *id).collect()
}

fn writes_rejected(scan: &Scan<'_>, affected: &AffectedTopic<'_, '_>) -> Finding {
    let config = affected.topic.config();
    let needed = |partition: PartitionOfTopic<'_>| config.min_insync_effective(partition.state.replication_factor());
    let lacks_replicas = |partition: &PartitionOfTopic<'_>| partition.state.isr.len() < needed(*partition);
    let short: Vec<PartitionOfTopic<'_>> = affected.partitions.iter().copied().filter(lacks_replicas).collect();
    if short.is_empty() {
        return leader_without_disk(scan, affected);
    }
    let causes: Causes = short.iter().flat_map(|partition| scan.absences(partition)).collect();
    let down = causes.down();
    let is_one_enough = short.iter().all(|partition| {
        let lacks_one = partition.state.isr.len() + 1 == needed(*partition);
        lacks_one && down.iter().all(|broker| partition.state.replicas.contains(broker))
    });
    let mut why = format!(
        "{} {} in-sync replicas (`min.insync.replicas`) and {} {}, because {}.",
        affected.pick("It needs", "They need"),
        range(short.iter().map(|partition| needed(*partition))),
        affected.pick("has", "have"),
        range(short.iter().map(|partition| partition.state.isr.len())),
        causes.text(),
    );
    let has_failed_check = scan.report.brokers.values().any(|broker| !broker.halted.is_empty());
    if !has_failed_check && short.iter().all(|partition| partition.state.unclean.is_none()) {
        why += " Nothing that was acknowledged is lost.";
    }
    let problem = format!("writes with acks=all are rejected on {}", affected.number());
    let advice = causes.advice(is_one_enough);
    Finding { why, advice, cause: Some(causes.shared()), ..affected.finding(WRITES_REJECTED, &problem, &causes) }
}

/// Describes partitions that have enough in-sync replicas, but whose leader can't write.
fn leader_without_disk(scan: &Scan<'_>, affected: &AffectedTopic<'_, '_>) -> Finding {
    let why_unusable = |partition: &PartitionOfTopic<'_>| {
        let leader = partition.state.leader()?;
        Some((scan.absence(partition, leader), leader))
    };
    let causes: Causes = affected.partitions.iter().filter_map(why_unusable).collect();
    let why = format!("No other replica can lead {}, and {}.", affected.pick("it", "them"), causes.text());
    let problem = format!("writes are rejected on {}", affected.number());
    let advice = causes.advice(false);
    Finding { why, advice, cause: Some(causes.shared()), ..affected.finding(WRITES_REJECTED, &problem, &causes) }
}

/// Describes partitions whose leader has corrupt records.
fn records_corrupt(scan: &Scan<'_>, affected: &AffectedTopic<'_, '_>) -> Finding {
    let leaders = affected.partitions.iter().filter_map(|partition| Some((partition, partition.state.leader()?)));
    let causes: Causes = leaders.clone().map(|(_, leader)| (Absence::Corrupt, leader)).collect();
    let ranges = leaders.filter_map(|(partition, leader)| scan.corruption(partition, leader));
    let are_all_uploaded = ranges.clone().all(|corrupt| {
        scan.report.image.tier(corrupt.partition).is_some_and(|tier| (tier.start..tier.end()).contains(&corrupt.start))
    });
    let ranges = ranges.take(CORRUPT_RANGES_LISTED_MAX).map(|corrupt| {
        format!(
            "the offsets {} to {} of partition {}",
            corrupt.start,
            corrupt.end.get() - 1,
            corrupt.partition.partition
        )
    });
    let problem = format!("some records can't be read on {}", affected.number());
    let mut finding = affected.finding(RECORDS_CORRUPT, &problem, &causes);
    finding.why = format!(
        "No other replica can lead {}, and {}. Consumers stop at {}. After a restart, `read_committed` consumers may \
         get nothing beyond them either.",
        affected.pick("it", "them"),
        causes.text(),
        list(ranges)
    );
    finding.advice = causes.advice(false);
    if are_all_uploaded {
        finding.advice += " The leader fetches these records again from the bucket. If that fails, its log says why.";
        return finding;
    }
    finding.advice += &where_copies_may_be(scan, affected);
    let has_single_replica = affected.partitions.iter().any(|partition| partition.state.replicas.len() == 1);
    let command = match affected.topic.config().unclean_election {
        UncleanElection::None | UncleanElection::Balanced if has_single_replica => {
            Some(commands::stop_waiting_for_copies(&affected.topic.name))
        }
        UncleanElection::None => Some(commands::allow_unclean_elections(&affected.topic.name)),
        UncleanElection::Balanced | UncleanElection::Proactive => None,
    };
    if let Some(command) = command {
        finding.advice += " If no other copy exists, the last command discards the corrupt records: they are \
                           permanently lost. Set the config back afterwards.";
        finding.commands.push(command);
    } else {
        finding.advice += " The leader discards the corrupt records once it knows that no other copy exists.";
    }
    finding
}

/// Returns sentences that say where an intact copy of a leader's corrupt records may be. Each begins with a space.
fn where_copies_may_be(scan: &Scan<'_>, affected: &AffectedTopic<'_, '_>) -> String {
    let states = || affected.partitions.iter().map(|partition| partition.state);
    let replicas = states().flat_map(|state| state.replicas.iter().copied());
    let down: BTreeSet<BrokerId> = replicas.filter(|broker| !scan.report.image.is_unfenced(*broker)).collect();
    let mut text = String::new();
    if !down.is_empty() {
        text += &format!(" Start {}, which may have an intact replica.", brokers(&down));
    }
    if states().any(|state| state.replicas.iter().any(|broker| state.lost_storage(*broker).is_some())) {
        text += " If the disk of another replica is missing, mount it, and restart its broker.";
    }
    let keepers = brokers_with_kept_logs(scan, affected);
    if !keepers.is_empty() {
        text += &format!(
            " An earlier log on {} may have these records. No replica fetches from it: print them there with \
             `highwater log dump DIRECTORY --records`.",
            brokers(&keepers)
        );
    } else if states().any(|state| state.replicas.len() == 1) {
        text += " After a move, start the former broker, which may still have a copy.";
    }
    text
}

/// Returns the smallest and the largest number, as in `1 to 3`, or one number if all are the same.
fn range(numbers: impl Iterator<Item = usize> + Clone) -> String {
    let min = numbers.clone().min().unwrap_or(0);
    let max = numbers.max().unwrap_or(0);
    if min == max { min.to_string() } else { format!("{min} to {max}") }
}
