//! Groups that keep rebalancing, and the member that causes it.
//!
//! Many rebalances alone are no problem. These patterns are normal, and get no finding:
//! - A deployment replaces each member once.
//! - A machine with several members fails once.
//! - A job that is the only member joins, reads and leaves, again and again.
//! - With a cooperative assignor, members ask for a second rebalance after each change (KIP-429).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_types::units::format_duration;
use highwater_types::{ErrorCode, MemberChange, MemberChangeKind, TimestampMs};

use super::absences::longest_absence;
use super::{MINUTE_MS, ago, rejections};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::GROUP_REBALANCING;
use crate::lag::age;
use crate::members::member_name;
use crate::report::{ClusterReport, GroupReport, ResourceKind};
use crate::words::count;

/// Older changes do not count. A member with the default `max.poll.interval.ms` leaves every 5 minutes at most.
const WINDOW_MS: i64 = 20 * MINUTE_MS;
/// Changes that are closer together count as one.
const SAME_MOMENT_MS: i64 = 1000;
/// The number of evictions, and of departures of new members, from which a group keeps rebalancing.
const DEPARTURES_MIN: usize = 3;
/// A member that stays away for longer does so on purpose.
const RESTART_MAX: Duration = Duration::from_secs(20);
/// The same as [`DEPARTURES_MIN`] for rebalances that members ask for without another change.
const REJOINS_MIN: usize = 10;
/// The tolerance for the time at which a client leaves. It covers the first rebalance, or one interval of auto-commit.
const POLL_SLACK: Duration = Duration::from_secs(6);
/// The number of departures that must match the poll interval. A single one can be a coincidence.
const POLL_TIMEOUTS_MIN: usize = 2;

fn recent_changes<'a>(report: &ClusterReport, group: &'a GroupReport) -> Vec<&'a MemberChange> {
    group.changes.iter().filter(|change| change.at >= ago(report, WINDOW_MS)).collect()
}

/// Returns whether a member has left just when its `max.poll.interval.ms` expired, if it last polled at about
/// `polled_at`.
pub(super) fn left_one_poll_interval_after(change: &MemberChange, polled_at: TimestampMs) -> bool {
    let time = age(polled_at, change.at);
    let interval = change.rebalance_timeout;
    change.kind == MemberChangeKind::Left && time >= interval.mul_f64(0.9) && time.abs_diff(interval) <= POLL_SLACK
}

/// Returns the departures of members whose first batch outlasted `max.poll.interval.ms`, if most departures are such.
///
/// Example with 10 s: a member joins at second 0, and gets records at second 3, when the rebalance completes. Its
/// client leaves at second 13. A rebalance can also wait for up to one interval, until another member joins or leaves.
fn poll_timeouts<'a>(recent: &[&'a MemberChange]) -> Vec<&'a MemberChange> {
    let is_timeout = |(index, left): &(usize, &MemberChange)| {
        let is_join = |change: &&MemberChange| change.kind == MemberChangeKind::Joined && change.member == left.member;
        let Some(joined) = recent[..*index].iter().rposition(is_join) else { return false };
        age(recent[joined].at, left.at) <= 2 * left.rebalance_timeout + POLL_SLACK
            && recent[joined..*index].iter().any(|change| left_one_poll_interval_after(left, change.at))
    };
    let departures = recent.iter().copied().enumerate().filter(|(_, change)| change.kind == MemberChangeKind::Left);
    let timeouts: Vec<&MemberChange> = departures.clone().filter(is_timeout).map(|(_, change)| change).collect();
    let are_most = 2 * timeouts.len() > departures.count();
    at_distinct_moments(timeouts.into_iter().filter(|_| are_most), POLL_TIMEOUTS_MIN)
}

/// Returns whether the facts show why members keep leaving. Otherwise they may also crash at a record.
pub(super) fn is_cause_known(report: &ClusterReport, group: &GroupReport) -> bool {
    exceeds_poll_interval(report, group) || shares_instance_id(report, group)
}

/// Returns whether running members keep fencing each other (KIP-345). A member that has crashed gets no such error.
fn shares_instance_id(report: &ClusterReport, group: &GroupReport) -> bool {
    let clients = report.brokers.get(&group.coordinator).into_iter().flat_map(|broker| &broker.clients);
    let fenced = clients.flat_map(|client| &client.rejections).filter(|rejection| {
        (rejection.code, rejection.kind) == (ErrorCode::FencedInstanceId, ResourceKind::Group)
            && rejection.resource == group.group.as_str()
            && rejection.last_at >= ago(report, 2 * MINUTE_MS)
    });
    fenced.map(|rejection| rejection.times).max() >= Some(DEPARTURES_MIN as u64)
}

/// Returns whether members keep leaving because they exceed `max.poll.interval.ms`.
fn exceeds_poll_interval(report: &ClusterReport, group: &GroupReport) -> bool {
    goes_on(report, &poll_timeouts(&recent_changes(report, group)))
}

pub(super) fn storm(report: &ClusterReport, group: &GroupReport) -> Option<Finding> {
    let recent = recent_changes(report, group);
    let causes = [
        poll_timeouts(&recent),
        evictions(&recent),
        short_stays(group, &recent),
        rejoins(&recent),
        restarts(group, &recent),
    ];
    let causes = causes.into_iter().find(|causes| goes_on(report, causes))?;
    let first = causes.first()?;
    let last = causes.last()?;
    let (verb, why, advice) = match last.kind {
        MemberChangeKind::Restarted if shares_instance_id(report, group) => (
            "was replaced",
            "Running members have the same `group.instance.id`, and fence each other.",
            rejections::SHARED_INSTANCE_ID,
        ),
        MemberChangeKind::Left if exceeds_poll_interval(report, group) => (
            "exceeded `max.poll.interval.ms`",
            "Each time, it left one poll interval after a rebalance, as clients do when a batch takes longer. It can't \
             commit after that, so records may be processed again.",
            "Raise `max.poll.interval.ms` above the time of the slowest batch, or take fewer records per poll \
             (`max.poll.records`). The client's log confirms the cause: it names the setting.",
        ),
        MemberChangeKind::SessionExpired => (
            "stopped sending heartbeats",
            "Each time, its session expired: it crashes, is paused, or loses its network. Its partitions go unread \
             until then.",
            "Check the client's log, and whether its process restarts.",
        ),
        MemberChangeKind::MissedRebalance => (
            "missed a rebalance",
            "Each time, the other members waited for it until its rebalance timeout was over.",
            "Let the application handle fewer records between two polls, or raise its `max.poll.interval.ms`.",
        ),
        MemberChangeKind::Joined => (
            "joined",
            "Sessions of these new members have expired, and nothing was committed meanwhile. Each rebalance waits for \
             the members that have died.",
            "Check whether its process keeps crashing: see its restart count and exit code.",
        ),
        MemberChangeKind::Left | MemberChangeKind::Restarted => (
            "left",
            "Either its process restarts, or its application takes longer than `max.poll.interval.ms` between two \
             polls.",
            "Check the client's log. If it does not restart, lower `max.poll.records` or raise `max.poll.interval.ms`.",
        ),
        MemberChangeKind::Rejoined => (
            "asked for a rebalance",
            "No member has come or gone. The members may disagree about their subscriptions or their assignor.",
            "Compare the settings of the members, and check the client's log.",
        ),
    };
    let interval = matches!(last.kind, MemberChangeKind::Left | MemberChangeKind::MissedRebalance)
        .then(|| format!(" Its `max.poll.interval.ms` is {}.", format_duration(last.rebalance_timeout)));
    let time = format_duration(age(first.at, report.now));
    Some(Finding {
        subjects: vec![Subject::Group(group.group.clone())],
        what: format!(
            "Group `{}` keeps rebalancing: {} {verb} {} in {time}.",
            group.group,
            culprit(&causes),
            count(causes.len(), "time")
        ),
        since: Some(first.at),
        why: format!("{why}{}", interval.unwrap_or_default()),
        advice: advice.to_owned(),
        commands: vec![commands::EVENTS.to_owned(), commands::describe_group(&group.group)],
        ..GROUP_REBALANCING.finding()
    })
}

/// Returns whether there are changes, and the pause since the last one is not much longer than those between them.
fn goes_on(report: &ClusterReport, changes: &[&MemberChange]) -> bool {
    let [first, .., last] = changes else { return false };
    let usual_pause = (last.at.get() - first.at.get()) / (changes.len() as i64 - 1);
    last.at >= ago(report, MINUTE_MS.max(3 * usual_pause))
}

fn at_distinct_moments<'a>(changes: impl Iterator<Item = &'a MemberChange>, min: usize) -> Vec<&'a MemberChange> {
    let mut changes: Vec<&MemberChange> = changes.collect();
    changes.dedup_by(|later, earlier| later.at.get() - earlier.at.get() < SAME_MOMENT_MS);
    if changes.len() >= min { changes } else { Vec::new() }
}

/// Returns the evictions, if members that have joined after the first one are among them.
fn evictions<'a>(recent: &[&'a MemberChange]) -> Vec<&'a MemberChange> {
    let from_first = recent.iter().copied().skip_while(|change| !change.kind.is_eviction());
    let successors = arrivals(from_first.clone());
    let evicted = from_first.filter(|change| change.kind.is_eviction());
    let recurs = evicted.clone().any(|change| successors.contains(change.member.as_str()));
    at_distinct_moments(evicted.filter(|_| recurs), DEPARTURES_MIN)
}

/// Returns the joins since the last commit, if the session of such a member has expired. A process that crashes faster
/// than its sessions expire leaves several dead members, which are then evicted at the same moment.
fn restarts<'a>(group: &GroupReport, recent: &[&'a MemberChange]) -> Vec<&'a MemberChange> {
    let is_uncommitted = |change: &&MemberChange| group.last_commit.is_some_and(|at| change.at > at);
    let changes = recent.iter().copied().filter(is_uncommitted);
    let newcomers = arrivals(changes.clone());
    let has_died = changes
        .clone()
        .any(|change| change.kind == MemberChangeKind::SessionExpired && newcomers.contains(change.member.as_str()));
    let joins = changes.filter(|change| change.kind == MemberChangeKind::Joined);
    at_distinct_moments(joins.filter(|_| has_died && group.known_lag() > 0), DEPARTURES_MIN + 1)
}

fn arrivals<'a>(changes: impl Iterator<Item = &'a MemberChange>) -> BTreeSet<&'a str> {
    let arrived =
        changes.filter(|change| matches!(change.kind, MemberChangeKind::Joined | MemberChangeKind::Restarted));
    arrived.map(|change| change.member.as_str()).collect()
}

/// Returns the departures of members that have replaced others, and have not stayed either.
fn short_stays<'a>(group: &GroupReport, recent: &[&'a MemberChange]) -> Vec<&'a MemberChange> {
    let is_departure =
        |change: &MemberChange| matches!(change.kind, MemberChangeKind::Left | MemberChangeKind::Restarted);
    let from_first = recent.iter().copied().skip_while(|change| !is_departure(change));
    let successors = arrivals(from_first.clone());
    let is_short = |change: &&MemberChange| is_departure(change) && successors.contains(change.member.as_str());
    // A job that is alone disturbs nobody. It is in trouble only if it comes back immediately, and does not get on.
    let has_not_committed =
        from_first.clone().next().is_some_and(|first| group.last_commit.is_none_or(|at| at < first.at));
    let has_records = group.partitions.is_empty() || group.known_lag() > 0;
    let is_stuck = longest_absence(group) <= RESTART_MAX && (group.is_behind() || (has_not_committed && has_records));
    let short = from_first.filter(is_short).filter(|change| change.other_members > 0 || is_stuck);
    let mut by_client: BTreeMap<(&str, &str), Vec<&MemberChange>> = BTreeMap::new();
    short.for_each(|change| by_client.entry((&change.client_id, &change.host)).or_default().push(change));
    let most = by_client.into_values().max_by_key(Vec::len).unwrap_or_default();
    // Members with the same client id on the same host can't be told apart. Each of them may have restarted once.
    let namesakes = group.partitions.iter().filter_map(|partition| partition.member.as_ref());
    let is_namesake =
        |(id, host): &&(String, String)| most.first().is_some_and(|it| (&it.client_id, &it.host) == (id, host));
    let namesakes = namesakes.filter(is_namesake).count().min(group.members as usize);
    at_distinct_moments(most.into_iter(), DEPARTURES_MIN.max(namesakes + 1))
}

fn rejoins<'a>(recent: &[&'a MemberChange]) -> Vec<&'a MemberChange> {
    let since_other_change =
        recent.rsplit(|change| change.kind != MemberChangeKind::Rejoined).next().unwrap_or_default();
    if since_other_change.len() >= REJOINS_MIN { since_other_change.to_vec() } else { Vec::new() }
}

/// Names the client of all these changes, or the one with the most of them.
fn culprit(changes: &[&MemberChange]) -> String {
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    changes.iter().for_each(|change| *counts.entry((&change.client_id, &change.host)).or_default() += 1);
    let most =
        counts.iter().max_by_key(|(_, times)| **times).map(|((client_id, host), _)| member_name(client_id, host));
    match counts.len() {
        0 | 1 => most.unwrap_or_default(),
        _ => format!("members such as {}", most.unwrap_or_default()),
    }
}
