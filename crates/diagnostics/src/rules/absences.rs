//! Groups whose members have all gone.

use std::time::Duration;

use highwater_types::units::format_duration;
use highwater_types::{MemberChange, MemberChangeKind, TimestampMs};

use super::{DAY_MS, MINUTE_MS, ago, groups, rebalances};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::GROUP_WITHOUT_MEMBERS;
use crate::lag::age;
use crate::report::{ClusterReport, GroupReport};

/// The time for which a member that has failed must have been away.
const UNREAD_MIN: Duration = Duration::from_secs(30);
/// Members that leave cleanly within this time were a job, or a person who looked at the topic.
const SHORT_RUN: Duration = Duration::from_secs(5 * 60);
/// The default of `auto.commit.interval.ms`. librdkafka commits in the background, so up to this long after the last
/// poll.
const AUTO_COMMIT_MS: i64 = 5_000;
/// A consumer that is closed leaves within this time after its last commit.
const CLOSE_TIME: Duration = Duration::from_secs(2);

/// Returns whether the member has left one `max.poll.interval.ms` after the poll that its last commit suggests.
fn has_left_at_poll_timeout(departure: &MemberChange, last_commit: TimestampMs) -> bool {
    let mut polls = (0..=AUTO_COMMIT_MS).step_by(1_000).map(|delay| TimestampMs::new(last_commit.get() - delay));
    age(last_commit, departure.at) >= CLOSE_TIME
        && polls.any(|at| rebalances::left_one_poll_interval_after(departure, at))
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
    let poll_timeout =
        departure.filter(|last| has_left_at_poll_timeout(last, last_commit)).map(|last| last.rebalance_timeout);
    let has_failed = has_crashed || poll_timeout.is_some();
    let is_missed = group.is_behind() || (has_failed && group.known_lag() > 0 && away >= UNREAD_MIN);
    // A job that runs now and then is missing only once it stays away for much longer than usual.
    if !is_missed
        || away <= 2 * longest_absence(group)
        || (departure.is_some() && !has_failed && was_one_short_run(group))
    {
        return None;
    }
    let away = format_duration(away);
    let evidence = match departure {
        Some(_) if has_crashed => format!("The session of its last member expired {away} ago."),
        Some(_) => format!("Its last member left {away} ago."),
        None => format!("Nothing was committed for {away}."),
    };
    let advice = match poll_timeout {
        Some(interval) => format!(
            "It left about one `max.poll.interval.ms` ({}) after the last commit. If its process still runs, it is \
             blocked between two polls: take a thread dump. Otherwise start it.",
            format_duration(interval)
        ),
        None => {
            "Start its consumers, unless they run only periodically. If they are running, they are blocked, can't join \
                 or do not commit: check their logs."
                .to_owned()
        }
    };
    Some(Finding {
        subjects: vec![Subject::Group(group.group.clone())],
        what: format!("Group `{}` has no members, and new records wait for it.", group.group),
        since: Some(last_commit),
        why: format!("{} {evidence}", groups::waiting(report, group)),
        advice,
        commands: vec![commands::describe_group(&group.group)],
        ..GROUP_WITHOUT_MEMBERS.finding()
    })
}
