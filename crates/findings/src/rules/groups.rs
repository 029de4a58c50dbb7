//! Consumer groups that can't start, are behind, or have stopped reading.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_metadata::TopicState;
use highwater_types::units::format_duration;
use highwater_types::{Offset, PUBLISHER_PREFIX, TRANSACTIONS_TOPIC, TimestampMs, TopicName, utc};

use super::{DAY_MS, ago, describe_first};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{
    GROUP_BEHIND, GROUP_FALLS_BEHIND, GROUP_WITHOUT_MEMBERS, GROUPS_UNAVAILABLE, MEMBER_STALLED,
    TRANSACTIONS_UNAVAILABLE,
};
use crate::lag::Trend;
use crate::report::{ClusterReport, GroupPartition, GroupReport, GroupState};
use crate::words::{by_number, count, sentence};

/// A group is behind if it has not read what producers write in this time.
const BEHIND_SECONDS: f64 = 60.0;
/// A smaller lag says nothing about the speed of a group with members. They commit only every few seconds.
const BEHIND_RECORDS_MIN: u64 = 1000;

/// A member that commits nothing although records wait for it.
struct StuckMember<'a> {
    group: &'a GroupReport,
    topic: &'a TopicState,
    /// The partition with the most unread records, if the group has stopped reading in several ones.
    partition: &'a GroupPartition,
    /// The record that the member does not get past.
    next: Offset,
    other_partitions: usize,
}

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let mut stuck = Vec::new();
    let mut falling_behind = Vec::new();
    let mut catching_up = Vec::new();
    let mut without_members = Vec::new();
    // A publisher's group stores what was written, and not what was read.
    for group in report.groups.iter().filter(|group| !group.group.as_str().starts_with(PUBLISHER_PREFIX)) {
        let lag = group.known_lag();
        if let Some(member) = stuck_member(report, group) {
            stuck.push(member);
        } else if group.state == GroupState::Empty {
            let was_used = group.last_commit.is_some_and(|at| at >= ago(report, DAY_MS));
            if was_used && is_behind(report, group, lag) {
                without_members.push(group);
            }
        } else if lag >= BEHIND_RECORDS_MIN && !group.keeps_up(report) {
            match group.trend() {
                Trend::CatchesUp(time) if time.as_secs_f64() > BEHIND_SECONDS => catching_up.push((group, time)),
                Trend::StaysBehind if is_behind(report, group, lag) => falling_behind.push(group),
                _ => {}
            }
        }
    }
    let subject = |group: &GroupReport| Subject::Group(group.group.clone());
    let mut found = uncreated_topics(report);
    found.extend(describe_first(
        &stuck,
        "group",
        |member| subject(member.group),
        |member| describe_stuck(member, report.now),
    ));
    found.extend(describe_first(&falling_behind, "group", |group| subject(group), |group| describe_falling(group)));
    found.extend(describe_first(
        &catching_up,
        "group",
        |(group, _)| subject(group),
        |(group, time)| describe_catching_up(group, *time),
    ));
    found.extend(describe_first(&without_members, "group", |group| subject(group), |group| describe_empty(group)));
    found
}

fn is_behind(report: &ClusterReport, group: &GroupReport, lag: u64) -> bool {
    let written = group.records_in_per_second(report);
    written > 0.0 && lag as f64 > written * BEHIND_SECONDS
}

fn waiting(records: u64) -> String {
    format!("{} {} for it.", count(records, "record"), if records == 1 { "waits" } else { "wait" })
}

/// Returns the stalled member of a group, if there is one.
fn stuck_member<'a>(report: &'a ClusterReport, group: &'a GroupReport) -> Option<StuckMember<'a>> {
    let still: Vec<&GroupPartition> = group.partitions.iter().filter(|partition| partition.is_stalled).collect();
    let partition = still.iter().copied().max_by_key(|partition| partition.lag())?;
    let topic = report.image.topic(partition.partition.topic)?;
    Some(StuckMember { group, topic, partition, next: partition.next?, other_partitions: still.len() - 1 })
}

fn describe_stuck(stuck: &StuckMember<'_>, now: TimestampMs) -> Finding {
    let StuckMember { group, topic, partition, next, other_partitions } = stuck;
    let (group, id) = (&group.group, partition.partition.partition);
    let member = match &partition.member {
        Some((client, host)) => format!("The client {client} at {host}"),
        None => "The member".to_owned(),
    };
    let others = match other_partitions {
        0 => String::new(),
        number => format!(" Nothing is read from {} either.", count(*number, "other partition")),
    };
    let lag = partition.lag().unwrap_or(0);
    let wait = if lag == 1 { "waits" } else { "wait" };
    let (place, advice, commands) = match partition.last_commit {
        Some(at) => (
            format!(
                "does not get past offset {next} in partition {id} of `{}`. Its last commit there was at {}. It hangs, \
                 or fails at that record again and again.",
                topic.name,
                utc::format_with_age(at, now)
            ),
            "Look at the record, and at the log of the client. To skip the record, stop the members of the group, run \
             the last command, and start them again.",
            vec![commands::show_record(&topic.name, id, *next), commands::skip_record(group, &topic.name, id, *next)],
        ),
        // Without a committed offset, the client's configuration says where it begins.
        None => (
            format!(
                "has committed nothing in partition {id} of `{}` yet. It hangs, or fails at its first record there \
                 again and again.",
                topic.name
            ),
            "Look at the log of the client.",
            vec![commands::describe_group(group)],
        ),
    };
    Finding {
        subjects: vec![Subject::Group(group.clone()), Subject::Partition(topic.name.clone(), id)],
        what: format!("A member of group `{group}` has stopped reading, while {} {wait}.", count(lag, "record")),
        why: format!("{member} is alive, but {place}{others}"),
        advice: advice.to_owned(),
        commands,
        ..MEMBER_STALLED.finding()
    }
}

fn describe_falling(group: &GroupReport) -> Finding {
    let growth = group.catch_up_rate.map_or(0, |closing| (-closing).max(0.0) as u64);
    let more = match growth {
        0 => "Their number does not shrink.".to_owned(),
        growth => {
            format!("In each second, {} {} added.", count(growth, "record"), if growth == 1 { "is" } else { "are" })
        }
    };
    let (members, partitions) = (group.members as usize, group.partitions.len());
    let advice = if members < partitions {
        format!(
            "Start more members: there {} {} for {}.",
            by_number(members, "is", "are"),
            count(members, "member"),
            count(partitions, "partition")
        )
    } else {
        "Make the members faster. More of them do not help, because each partition has one already.".to_owned()
    };
    Finding {
        subjects: vec![Subject::Group(group.group.clone())],
        what: format!("Group `{}` reads more slowly than producers write, and will not catch up.", group.group),
        why: format!("{} {more}", waiting(group.known_lag())),
        advice,
        commands: vec![commands::describe_group(&group.group)],
        ..GROUP_FALLS_BEHIND.finding()
    }
}

fn describe_catching_up(group: &GroupReport, time: Duration) -> Finding {
    Finding {
        subjects: vec![Subject::Group(group.group.clone())],
        what: format!("Group `{}` is behind, and catches up in about {}.", group.group, format_duration(time)),
        why: waiting(group.known_lag()),
        advice: "Wait, or start more members.".to_owned(),
        commands: vec![commands::describe_group(&group.group)],
        ..GROUP_BEHIND.finding()
    }
}

fn describe_empty(group: &GroupReport) -> Finding {
    Finding {
        subjects: vec![Subject::Group(group.group.clone())],
        what: format!("Group `{}` has no members, and new records wait for it.", group.group),
        since: group.last_commit,
        why: format!("{} Its members have stopped, or can't connect.", waiting(group.known_lag())),
        advice: "Start the members. If nobody needs the group any more, delete it.".to_owned(),
        commands: vec![commands::describe_group(&group.group), commands::delete_group(&group.group)],
        ..GROUP_WITHOUT_MEMBERS.finding()
    }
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
