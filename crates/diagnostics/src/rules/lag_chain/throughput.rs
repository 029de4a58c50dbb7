//! The last link of the chain: members that work, but not fast enough.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::units::{format_duration, format_thousands};

use super::advice::possible_causes;
use super::facts::is_owner;
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{GROUP_BEHIND, GROUP_FALLS_BEHIND};
use crate::lag::lag_between;
use crate::members::member_name;
use crate::report::{ClusterReport, GroupPartition, GroupReport};
use crate::rules::groups::waiting;
use crate::words::{by_number, count, sentence};

/// A partition or a member with this share of a group's lag is named as its cause.
const MOST_OF_LAG: f64 = 0.7;
/// A partition is hot if it gets this many times the records of the other partitions of its topic, on average.
const HOT_FACTOR: f64 = 2.0;
/// With fewer commits in a second, their round trips take only a small part of the time.
const COMMITS_MIN: f64 = 5.0;

pub(super) fn describe_falling(report: &ClusterReport, group: &GroupReport) -> Finding {
    let more = match group.catch_up_rate.map_or(0, |closing| (-closing).ceil() as u64) {
        0 => "The lag does not shrink.".to_owned(),
        growth => format!("The lag grows by {} a second.", count(growth, "record")),
    };
    let finding = Finding {
        what: format!("Group `{}` reads more slowly than producers write, and will not catch up.", group.group),
        why: format!("{} {more}", waiting(report, group)),
        ..GROUP_FALLS_BEHIND.finding()
    };
    with_cause(report, group, finding)
}

pub(super) fn describe_catching_up(report: &ClusterReport, group: &GroupReport, time: Duration) -> Finding {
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
    let cause = hot_partition(report, group).or_else(|| uneven_assignment(group)).or_else(|| slow_member(group));
    let LagCause { evidence, advice, subject, command } = cause.unwrap_or_else(|| slow_members(report, group));
    Finding {
        subjects: [Subject::Group(group.group.clone())].into_iter().chain(subject).collect(),
        why: format!("{} {evidence}", finding.why).trim_end().to_owned(),
        advice,
        commands: command.into_iter().chain([commands::describe_group(&group.group)]).collect(),
        ..finding
    }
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

/// Finds a member that is behind in more partitions than an even assignment would give it.
fn uneven_assignment(group: &GroupReport) -> Option<LagCause> {
    let mut behind: BTreeMap<&str, usize> = BTreeMap::new();
    let overdue = group.partitions.iter().filter(|partition| partition.backlog.is_overdue);
    for owner in overdue.filter_map(|partition| partition.backlog.owner.as_ref()) {
        *behind.entry(&owner.member).or_default() += 1;
    }
    let (member, owned) = behind.into_iter().max_by_key(|(_, owned)| *owned)?;
    let even = group.partitions.len().div_ceil(group.members.max(1) as usize);
    (owned > even).then(|| LagCause {
        evidence: format!(
            "Member `{member}` is behind in {owned} partitions. An even assignment would give it {even}."
        ),
        advice: "Compare the members' subscriptions. If they are equal, change the assignor: `range` does not balance \
                 across topics."
            .to_owned(),
        subject: None,
        command: None,
    })
}

/// Describes members that are all too slow. The broker sees whether their time goes into commits, and whether they have
/// records in stock. It does not see what the application does with them.
fn slow_members(report: &ClusterReport, group: &GroupReport) -> LagCause {
    let (members, partitions) = (group.members as usize, group.partitions.len());
    let written: f64 = group.partitions.iter().map(|partition| partition.backlog.written_per_second).sum();
    let committed = written + group.catch_up_rate.unwrap_or_default();
    let mut evidence = Vec::new();
    if members > 0 && committed >= 1.0 {
        evidence.push(format!(
            "Producers write {} records/s, and the group commits {}: one record every {} for each member.",
            format_thousands(written.round() as u64),
            format_thousands(committed.round() as u64),
            format_record_time(members.min(partitions) as f64 / committed)
        ));
    }
    let commits = commits_per_second(report, group);
    let commits_each_record = commits >= COMMITS_MIN && (0.5..=2.0).contains(&(commits / committed));
    if commits_each_record {
        evidence.push(format!("The members send {commits:.0} commits/s, about one for each record."));
    }
    let fetched = share_of_lag(group.partitions.iter().map(fetched_and_uncommitted).sum(), group);
    if fetched >= MOST_OF_LAG {
        evidence.push(format!(
            "They have already fetched {:.0} % of the lag, so fetching is not the cause.",
            fetched * 100.0
        ));
    }
    if let idle @ 1.. = members.saturating_sub(partitions) {
        evidence.push(format!("{idle} of {members} members {} no partition.", by_number(idle, "has", "have")));
    }
    let causes = [
        commits_each_record
            .then_some("Each record waits for its commit: commit once for each poll, on a timer, or asynchronously."),
        Some(
            "Processing is slow: profile the application for a slow call for each record, and check what was deployed \
             lately.",
        ),
        (fetched < MOST_OF_LAG).then_some(
            "The clients fetch too little: their polls return nothing although records wait. Check \
             `max.partition.fetch.bytes`, the latency to the brokers, and librdkafka's `fetch.queue.backoff.ms` and \
             `queued.max.messages.kbytes`.",
        ),
    ];
    let advice = format!("{} {}", possible_causes(causes.into_iter().flatten()), scaling_advice(members, partitions));
    LagCause { evidence: evidence.join(" "), advice, subject: None, command: None }
}

fn format_record_time(seconds: f64) -> String {
    let decimals = if seconds < 0.01 { 2 } else { 0 };
    format!("{:.decimals$} ms", seconds * 1000.0)
}

/// Returns the commit requests in a second of the clients with an owner's client id and address.
fn commits_per_second(report: &ClusterReport, group: &GroupReport) -> f64 {
    let clients = report.brokers.get(&group.coordinator).into_iter().flat_map(|broker| &broker.clients);
    let owners = clients.filter(|client| {
        group.partitions.iter().any(|partition| is_owner(partition, &client.name.client_id, &client.name.address))
    });
    let requests = owners.flat_map(|client| client.requests.iter().flatten());
    requests.filter(|(api, _)| matches!(api.as_str(), "OffsetCommit" | "CommitOffsets")).map(|(_, rate)| rate).sum()
}

fn fetched_and_uncommitted(partition: &GroupPartition) -> u64 {
    let received = partition.backlog.received.map(|(below, _)| below);
    lag_between(partition.next, received.min(partition.end)).unwrap_or_default()
}

fn scaling_advice(members: usize, partitions: usize) -> String {
    if members == 0 {
        "Its consumers assign partitions to themselves. If they can't be faster, spread the partitions over more of \
         them."
            .to_owned()
    } else if members < partitions {
        format!(
            "If the members can't be faster, start more of them: there {} {} for {}.",
            by_number(members, "is", "are"),
            count(members, "member"),
            count(partitions, "partition")
        )
    } else {
        "If the members can't be faster, add partitions. More members do not help, because each partition has one \
         already."
            .to_owned()
    }
}
