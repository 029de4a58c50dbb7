//! Records that no member reads: the group has no members, or none of them has the partition.

use std::time::Duration;

use highwater_types::units::format_duration;
use highwater_types::{MemberChange, MemberChangeKind};

use super::{DAY_MS, HOUR_MS, MINUTE_MS, ago, before, groups};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{GROUP_WITHOUT_MEMBERS, PARTITIONS_UNASSIGNED};
use crate::lag::age;
use crate::report::{ClusterReport, GroupPartition, GroupReport, GroupState};
use crate::words::{by_number, count, list};

/// The time for which a record must have waited in a partition without a member.
const UNREAD_MIN: Duration = Duration::from_secs(30);
/// Members that leave cleanly within this time were a job, or a person who looked at the topic.
const SHORT_RUN: Duration = Duration::from_secs(5 * 60);
/// The number of partitions that a finding lists.
const LISTED_MAX: usize = 5;

/// Describes partitions that no member of a stable group has, although the group reads their topic. In a classic group,
/// the member that assigns may not know that they were added.
pub(super) fn unassigned_partitions(report: &ClusterReport, group: &GroupReport) -> Option<Finding> {
    let has_settled = group.changes.last().is_none_or(|last| age(last.at, report.now) >= UNREAD_MIN);
    if group.state != GroupState::Stable || !has_settled {
        return None;
    }
    let is_unread =
        |of: &GroupPartition| of.member.is_none() && of.backlog.oldest.is_some() && of.backlog.waited >= UNREAD_MIN;
    let (topic, unread) = group.topics().into_iter().find_map(|topic| {
        let of_topic = || group.partitions.iter().filter(|of| of.partition.topic == topic);
        let unread: Vec<&GroupPartition> = of_topic().filter(|of| is_unread(of)).collect();
        (!unread.is_empty() && of_topic().any(|of| of.member.is_some())).then_some((topic, unread))
    })?;
    let name = &report.image.topic(topic)?.name;
    let partitions = match unread.len() {
        number @ ..=LISTED_MAX => {
            let ids = list(unread.iter().map(|of| of.partition.partition.to_string()));
            format!("{} {ids}", by_number(number, "partition", "partitions"))
        }
        number => count(number, "partition"),
    };
    let lag: u64 = unread.iter().filter_map(|of| of.lag()).sum();
    Some(Finding {
        subjects: vec![Subject::Group(group.group.clone()), Subject::Topic(name.clone())],
        what: format!("No member of group `{}` reads {partitions} of `{name}`.", group.group),
        since: unread.iter().map(|of| of.backlog.waited).max().map(|waited| before(report, waited)),
        why: format!(
            "{} there, and the members have the topic's other partitions. If partitions were added, the member that \
             assigns them may not have noticed.",
            if lag == 1 { "1 record waits".to_owned() } else { format!("{} wait", count(lag, "record")) }
        ),
        advice: "Clients notice new partitions within 5 minutes by default (`metadata.max.age.ms`). If they do not, \
                 restart the members. With `auto.offset.reset=latest`, they may skip the records that wait."
            .to_owned(),
        commands: vec![commands::describe_group(&group.group)],
        ..PARTITIONS_UNASSIGNED.finding()
    })
}

/// Returns the change with which the last member has left, unless offsets were committed since.
fn last_departure(group: &GroupReport) -> Option<&MemberChange> {
    group.changes.last().filter(|last| group.last_commit.is_none_or(|at| at <= last.at))
}

/// Returns whether consumers that assign partitions to themselves commit offsets to the group, as Flink's do.
pub(super) fn has_standalone_consumers(report: &ClusterReport, group: &GroupReport) -> bool {
    last_departure(group).is_none() && group.last_commit.is_some_and(|at| at >= ago(report, MINUTE_MS))
}

/// Returns the longest time after which members have come back to the empty group.
pub(super) fn longest_absence(group: &GroupReport) -> Duration {
    let returns = group.changes.windows(2).filter(|pair| is_first_to_join(&pair[1]));
    returns.map(|pair| age(pair[0].at, pair[1].at)).max().unwrap_or_default()
}

fn is_first_to_join(change: &MemberChange) -> bool {
    change.kind == MemberChangeKind::Joined && change.other_members == 0
}

/// Returns whether the group's whole history is one short run that ended cleanly. Nothing says that it will return.
fn was_one_short_run(group: &GroupReport) -> bool {
    let [first, between @ .., last] = &group.changes[..] else { return false };
    is_first_to_join(first)
        && !between.iter().any(is_first_to_join)
        && last.kind == MemberChangeKind::Left
        && age(first.at, last.at) < SHORT_RUN
}

/// Describes a group without members, if they should be back by now.
pub(super) fn missing_members(report: &ClusterReport, group: &GroupReport) -> Option<Finding> {
    let last_commit = group.last_commit.filter(|at| *at >= ago(report, DAY_MS))?;
    let departure = last_departure(group);
    let away = age(departure.map_or(last_commit, |last| last.at), report.now);
    let has_crashed = departure.is_some_and(|last| last.kind.is_eviction());
    let is_missed = group.is_behind() || (has_crashed && group.known_lag() > 0 && away >= UNREAD_MIN);
    // A job that runs now and then is missing only once it stays away for much longer than usual.
    if !is_missed || away <= 2 * longest_absence(group) || (departure.is_some() && was_one_short_run(group)) {
        return None;
    }
    let away = format_duration(away);
    let evidence = match departure {
        Some(_) if has_crashed => format!("Its last member fell silent, and was removed {away} ago."),
        Some(_) => format!("Its last member left {away} ago."),
        None => format!("Nothing was committed for {away}."),
    };
    let mut advice = "Start its consumers, unless they run only now and then.".to_owned();
    let mut commands = vec![commands::describe_group(&group.group)];
    if last_commit < ago(report, HOUR_MS) {
        advice.push_str(" If nobody needs the group any more, delete it.");
        commands.push(commands::delete_group(&group.group));
    }
    Some(Finding {
        subjects: vec![Subject::Group(group.group.clone())],
        what: format!("Group `{}` has no members, and new records wait for it.", group.group),
        since: Some(last_commit),
        why: format!("{} {evidence}", groups::waiting(report, group)),
        advice,
        commands,
        ..GROUP_WITHOUT_MEMBERS.finding()
    })
}
