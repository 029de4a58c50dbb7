//! Consumer groups that can't start, or are behind.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::units::{format_duration, format_thousands};
use highwater_types::{PUBLISHER_PREFIX, TRANSACTIONS_TOPIC, TopicName};

use super::{absences, rebalances, retention, stalls};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{FINDING_KINDS, GROUP_BEHIND, GROUP_FALLS_BEHIND, GROUPS_UNAVAILABLE, TRANSACTIONS_UNAVAILABLE};
use crate::lag::Trend;
use crate::members::member_name;
use crate::report::{ClientErrorKind, ClusterReport, GroupPartition, GroupReport, GroupState};
use crate::words::{by_number, count, sentence};

/// A group that catches up sooner needs no finding.
const CATCH_UP_SOON: Duration = Duration::from_secs(60);
/// A smaller lag that does not grow says nothing about the speed of a group.
const BEHIND_RECORDS_MIN: u64 = 1000;
/// The same for a lag that grows.
const GROWING_RECORDS_MIN: u64 = 100;
/// A partition or a member with this share of a group's lag is named as its cause.
const MOST_OF_LAG: f64 = 0.7;
/// A partition is hot if it gets this many times the records of the other partitions of its topic, on average.
const HOT_FACTOR: f64 = 2.0;

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let mut all = Vec::new();
    // A publisher's group stores what was written, and not what was read.
    for group in report.groups.iter().filter(|group| !group.group.as_str().starts_with(PUBLISHER_PREFIX)) {
        // Each of these explains the later ones: a bad record crashes members, and a group that rebalances reads little.
        let progress = stalls::blocking_record(report, group)
            .or_else(|| rebalances::storm(report, group))
            .or_else(|| stalls::stalled_member(report, group))
            .or_else(|| absences::unassigned_partitions(report, group))
            .or_else(|| lag(report, group));
        all.extend(progress);
        all.extend(retention::find(report, group));
    }
    all.sort_by_key(|finding| FINDING_KINDS.iter().position(|kind| kind.code == finding.code));
    [uncreated_topics(report), all].concat()
}

/// Describes a group that is behind.
fn lag(report: &ClusterReport, group: &GroupReport) -> Option<Finding> {
    // A group that works through an old topic delays nothing new.
    if group.records_in_per_second(report) <= 0.0 {
        return None;
    }
    if group.state == GroupState::Empty && !absences::has_standalone_consumers(report, group) {
        return absences::missing_members(report, group);
    }
    if !group.is_behind() {
        return None;
    }
    let lag = group.known_lag();
    let grows = group.catch_up_rate.is_some_and(|closing| closing < 0.0);
    let is_large = lag >= if grows { GROWING_RECORDS_MIN } else { BEHIND_RECORDS_MIN };
    match group.trend() {
        Trend::CatchesUp(time) if is_large && time > CATCH_UP_SOON => Some(describe_catching_up(report, group, time)),
        Trend::StaysBehind if is_large => Some(describe_falling(report, group)),
        Trend::CatchesUp(_) | Trend::StaysBehind | Trend::Unknown => None,
    }
}

/// Says how many records wait for the group, and how old they are.
pub(super) fn waiting(report: &ClusterReport, group: &GroupReport) -> String {
    let lag = group.known_lag();
    let oldest = group.lag_time(report.now).map(|time| format!(", and the oldest is {} old", format_duration(time)));
    format!(
        "{} {} for it{}.",
        count(lag, "record"),
        if lag == 1 { "waits" } else { "wait" },
        oldest.unwrap_or_default()
    )
}

fn describe_falling(report: &ClusterReport, group: &GroupReport) -> Finding {
    let more = match group.catch_up_rate.map_or(0, |closing| (-closing).ceil() as u64) {
        0 => "Their number does not shrink.".to_owned(),
        growth => {
            format!("In each second, {} {} added.", count(growth, "record"), if growth == 1 { "is" } else { "are" })
        }
    };
    let finding = Finding {
        what: format!("Group `{}` reads more slowly than producers write, and will not catch up.", group.group),
        why: format!("{} {more}", waiting(report, group)),
        ..GROUP_FALLS_BEHIND.finding()
    };
    with_cause(report, group, finding)
}

fn describe_catching_up(report: &ClusterReport, group: &GroupReport, time: Duration) -> Finding {
    Finding {
        subjects: vec![Subject::Group(group.group.clone())],
        what: format!("Group `{}` is behind, and catches up in about {}.", group.group, format_duration(time)),
        why: waiting(report, group),
        advice: "Wait.".to_owned(),
        commands: vec![commands::describe_group(&group.group)],
        ..GROUP_BEHIND.finding()
    }
}

/// The reason for which a group falls behind.
struct LagCause {
    evidence: String,
    advice: String,
    subject: Option<Subject>,
    command: Option<String>,
}

/// Adds to a finding about lag the first cause for which there is evidence.
fn with_cause(report: &ClusterReport, group: &GroupReport, finding: Finding) -> Finding {
    let cause = quota(report, group).or_else(|| hot_partition(report, group)).or_else(|| slow_member(group));
    let LagCause { evidence, advice, subject, command } = cause.unwrap_or_else(|| too_few_members(group));
    Finding {
        subjects: [Subject::Group(group.group.clone())].into_iter().chain(subject).collect(),
        why: format!("{} {evidence}", finding.why).trim_end().to_owned(),
        advice,
        commands: command.into_iter().chain([commands::describe_group(&group.group)]).collect(),
        ..finding
    }
}

fn quota(report: &ClusterReport, group: &GroupReport) -> Option<LagCause> {
    let errors = report.brokers.values().flat_map(|broker| &broker.client_errors);
    let mut throttled =
        errors.filter(|error| error.kind == ClientErrorKind::Throttled && !error.reason.contains("producer_"));
    let behind = || group.partitions.iter().filter(|partition| partition.backlog.is_overdue);
    let members = || behind().filter_map(|partition| partition.member.as_ref());
    let error = throttled.find(|error| {
        members().any(|(id, host)| *id == error.client_id && host.trim_start_matches('/') == error.address)
    })?;
    Some(LagCause {
        evidence: format!("{} is throttled: {}.", error.name(), error.reason.trim_end_matches('.')),
        advice: "Raise the quota. More members do not help, because they share it.".to_owned(),
        subject: Some(Subject::Cluster),
        command: Some(commands::QUOTAS.to_owned()),
    })
}

fn share_of_lag(lag: u64, group: &GroupReport) -> f64 {
    lag as f64 / group.known_lag().max(1) as f64
}

fn hot_partition(report: &ClusterReport, group: &GroupReport) -> Option<LagCause> {
    let hot = group.partitions.iter().max_by_key(|partition| partition.lag())?;
    let topic = report.image.topic(hot.partition.topic)?;
    let of_topic = group.partitions.iter().filter(|partition| partition.partition.topic == topic.id);
    let written: f64 = of_topic.map(|partition| partition.backlog.written_per_second).sum();
    let own = hot.backlog.written_per_second;
    let others = topic.partitions.len() - 1;
    let is_hot = others > 0 && own > HOT_FACTOR * (written - own) / others as f64;
    let lag_share = share_of_lag(hot.lag()?, group);
    if !is_hot || lag_share < MOST_OF_LAG {
        return None;
    }
    let name = &topic.name;
    let id = hot.partition.partition;
    let mut evidence = format!(
        "Partition {id} of `{name}` has {:.0} % of the lag, and gets {:.0} % of the topic's new records.",
        lag_share * 100.0,
        own / written * 100.0
    );
    if let Some(hot_key) = &hot.backlog.hot_key {
        let key = hot_key.key.as_ref().map_or_else(|| "the same key".to_owned(), |key| format!("the key `{key}`"));
        let records = format_thousands(hot_key.records.into());
        evidence.push_str(&format!(" {records} of {} there have {key}.", count(hot_key.sampled, "sampled record")));
    }
    Some(LagCause {
        evidence,
        advice: "More members do not help, because only one of them reads this partition. Let the producers spread \
                 their records over more keys, or make that member faster."
            .to_owned(),
        subject: Some(Subject::Partition(name.clone(), id)),
        command: hot.backlog.hot_key.as_ref().map(|hot_key| commands::show_record(name, id, hot_key.example)),
    })
}

fn slow_member(group: &GroupReport) -> Option<LagCause> {
    let mut by_member: BTreeMap<&(String, String), Vec<&GroupPartition>> = BTreeMap::new();
    for partition in &group.partitions {
        by_member.entry(partition.member.as_ref()?).or_default().push(partition);
    }
    let lag_of =
        |partitions: &[&GroupPartition]| partitions.iter().filter_map(|partition| partition.lag()).sum::<u64>();
    let ((client_id, host), partitions) = by_member.iter().max_by_key(|(_, partitions)| lag_of(partitions))?;
    let share = share_of_lag(lag_of(partitions), group);
    let others_keep_up =
        group.partitions.iter().filter(|partition| partition.backlog.is_overdue).count() <= partitions.len();
    (by_member.len() > 1 && share >= MOST_OF_LAG && others_keep_up).then(|| LagCause {
        evidence: sentence(&format!(
            "{} has {:.0} % of the lag, with {} of {}",
            member_name(client_id, host),
            share * 100.0,
            partitions.len(),
            count(group.partitions.len(), "partition")
        )),
        advice: "Compare that member's machine and log with those of the other members.".to_owned(),
        subject: None,
        command: None,
    })
}

fn too_few_members(group: &GroupReport) -> LagCause {
    let members = group.members as usize;
    let partitions = group.partitions.len();
    let advice = if members == 0 {
        "Its consumers assign partitions to themselves. Make them faster, or spread the partitions over more of them."
            .to_owned()
    } else if members < partitions {
        format!(
            "Start more members: there {} {} for {}.",
            by_number(members, "is", "are"),
            count(members, "member"),
            count(partitions, "partition")
        )
    } else {
        "Make the members faster. More of them do not help, because each partition has one already.".to_owned()
    };
    LagCause { evidence: String::new(), advice, subject: None, command: None }
}

/// Describes internal topics that brokers could not create.
fn uncreated_topics(report: &ClusterReport) -> Vec<Finding> {
    let mut reasons: BTreeMap<&TopicName, &str> = BTreeMap::new();
    for (topic, reason) in report.brokers.values().flat_map(|broker| &broker.uncreated_topics) {
        if report.image.topic_by_name(topic.as_str()).is_none() {
            reasons.insert(topic, reason);
        }
    }
    let describe = |(topic, reason): (&TopicName, &str)| {
        let (kind, what) = match topic.as_str() {
            TRANSACTIONS_TOPIC => (TRANSACTIONS_UNAVAILABLE, "No transaction can begin."),
            _ => (GROUPS_UNAVAILABLE, "No consumer group can start."),
        };
        Finding {
            subjects: vec![Subject::Topic(topic.clone())],
            what: what.to_owned(),
            why: format!("The internal topic `{topic}` can't be created. {}", sentence(reason)),
            advice: "Start more brokers, or lower `broker.internal_topics_replication_factor`. Clients try again by \
                     themselves."
                .to_owned(),
            commands: vec![commands::DESCRIBE_CLUSTER.to_owned()],
            ..kind.finding()
        }
    };
    reasons.into_iter().map(describe).collect()
}
