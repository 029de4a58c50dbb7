//! Evaluates the links of the chain from a report.
//!
//! Fetches and connections do not name their group, so they are matched by client id and address. Other clients can
//! share both. Therefore they only break a link if the group's own heartbeats or commits have stopped or fallen behind
//! too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_types::units::{format_duration, format_thousands};
use highwater_types::{ErrorCode, MemberStatus, TopicId, TopicName};

use super::Verdict::{No, Unknown, Yes};
use super::{Break, Fact, LagChain};
use crate::finding::Finding;
use crate::lag::{Trend, age};
use crate::members::member_name;
use crate::report::{
    ClientErrorKind, ClientErrorReport, ClientReport, ClusterReport, GroupPartition, GroupReport, GroupState,
    Rejection, ResourceKind,
};
use crate::rules::{absences, rebalances};
use crate::words::count;

/// Restarts and rebalances take less time, and clients send heartbeats more often.
const GRACE: Duration = Duration::from_secs(30);
/// Errors and commits within this time count as current.
const RECENT: Duration = Duration::from_secs(60);
/// A group that catches up sooner needs no finding.
const CATCH_UP_SOON: Duration = Duration::from_secs(60);
/// A smaller lag that does not grow says nothing about the speed of a group.
const BEHIND_RECORDS_MIN: u64 = 1000;
/// The same for a lag that grows.
const GROWING_RECORDS_MIN: u64 = 100;

/// The facts that all partitions of a group share.
pub(super) struct GroupFacts<'a> {
    pub report: &'a ClusterReport,
    pub group: &'a GroupReport,
    clients: &'a Clients<'a>,
    /// The members keep leaving, or have all gone.
    pub membership: Option<Finding>,
    /// The consumers assign partitions to themselves, and only commit to the group.
    is_standalone: bool,
    /// The topics in which a partition has an owner.
    owned_topics: BTreeSet<TopicId>,
    /// A member for which a rebalance waits.
    blocker: Option<&'a MemberStatus>,
    trend: Fact<'static>,
}

fn unknown(detail: &str) -> Fact<'static> {
    (Unknown, detail.to_owned())
}

pub(super) fn is_owner(partition: &GroupPartition, client_id: &str, address: &str) -> bool {
    partition.member.as_ref().is_some_and(|(id, host)| id == client_id && host.trim_start_matches('/') == address)
}

/// Returns whether the committed offset has moved lately, or since the oldest unread record has arrived.
pub(super) fn is_advancing(report: &ClusterReport, partition: &GroupPartition) -> bool {
    let backlog = &partition.backlog;
    let unchanged_for =
        partition.last_commit.map(|at| age(at, report.now).max(backlog.unchanged_for.unwrap_or_default()));
    !partition.is_stalled && unchanged_for.is_some_and(|time| time < backlog.waited.max(GRACE))
}

/// Returns whether the owner keeps committing the same offset. Java does that in `poll()`, so the application still
/// polls.
pub(super) fn is_recommitting(report: &ClusterReport, partition: &GroupPartition) -> bool {
    partition.last_commit.is_some_and(|at| age(at, report.now) < GRACE)
        && partition.backlog.unchanged_for.is_some_and(|time| time >= GRACE)
}

/// Returns whether only the last record is uncommitted, although the owner has received it, and has committed after it
/// was written.
fn is_off_by_one(partition: &GroupPartition) -> bool {
    let backlog = &partition.backlog;
    partition.lag() == Some(1)
        && partition.member.is_some()
        && backlog.waited >= RECENT
        && backlog.received.is_none_or(|(below, _)| Some(below) >= partition.end)
        && backlog.oldest.is_some_and(|(_, written_at)| partition.last_commit >= Some(written_at))
}

/// The clients of all brokers, by client id and address. A large cluster has too many to search them for each
/// partition.
pub(crate) struct Clients<'a>(BTreeMap<&'a str, BTreeMap<&'a str, Vec<&'a ClientReport>>>);

impl<'a> Clients<'a> {
    pub fn of(report: &'a ClusterReport) -> Self {
        let mut all = Self(BTreeMap::new());
        for client in report.brokers.values().flat_map(|broker| &broker.clients) {
            all.0.entry(&client.name.client_id).or_default().entry(&client.name.address).or_default().push(client);
        }
        all
    }

    /// Returns those for which [`is_owner`] holds.
    fn owning(&self, partition: &GroupPartition) -> &[&'a ClientReport] {
        let find = |(id, host): &(String, String)| self.0.get(id.as_str())?.get(host.trim_start_matches('/'));
        partition.member.as_ref().and_then(find).map_or(&[], Vec::as_slice)
    }
}

impl<'a> GroupFacts<'a> {
    pub fn new(report: &'a ClusterReport, clients: &'a Clients<'a>, group: &'a GroupReport) -> Self {
        let is_empty = group.state == GroupState::Empty;
        let is_standalone = is_empty && absences::has_standalone_consumers(report, group);
        // A group that works through an old topic delays nothing new.
        let is_written = group.records_in_per_second(report) > 0.0;
        let mut membership = rebalances::storm(report, group);
        if membership.is_none() && is_empty && !is_standalone && is_written {
            membership = absences::missing_members(report, group);
        }
        let owned = group.partitions.iter().filter(|partition| partition.member.is_some());
        let owned_topics = owned.clone().map(|partition| partition.partition.topic).collect();
        let blocker =
            owned.filter_map(|partition| partition.backlog.owner.as_ref()).find(|owner| owner.blocks_rebalance);
        let trend = if is_written { trend(group) } else { unknown("no new records") };
        Self { report, group, clients, membership, is_standalone, owned_topics, blocker, trend }
    }

    /// Returns the facts of a partition. `None`: it does not lag.
    pub fn chain(&'a self, partition: &'a GroupPartition) -> Option<LagChain<'a>> {
        let backlog = &partition.backlog;
        let is_stuck = partition.is_stalled || backlog.repeated.is_some() || backlog.waits_for_transaction;
        let has_waited = backlog.oldest.is_some() && backlog.waited >= GRACE;
        if !(is_stuck || has_waited || backlog.is_overdue) {
            return None;
        }
        let topic = &self.report.image.topic(partition.partition.topic)?.name;
        let heartbeating = self.heartbeating(partition);
        let obstacle = self.fetch_obstacle(partition, topic);
        let links = [
            ("leader", self.leader(partition)),
            ("subscribed", self.subscribed(partition)),
            ("assigned", self.assigned(partition)),
            ("connected", self.connected(partition, &heartbeating)),
            ("heartbeating", heartbeating),
            ("fetching", if obstacle.is_some() { unknown("see receiving") } else { fetching(partition) }),
            ("receiving", obstacle.unwrap_or_else(|| receiving(partition))),
            ("committing", self.committing(partition)),
            ("keeping up", self.keeping_up(partition)),
        ];
        Some(LagChain { topic, partition, links })
    }

    /// Returns whether the members have had time to settle after their last change.
    fn has_settled(&self) -> bool {
        self.group.changes.last().is_none_or(|last| age(last.at, self.report.now) >= GRACE)
    }

    fn leader(&self, partition: &GroupPartition) -> Fact<'a> {
        let leader = self.report.image.partition(partition.partition).and_then(|state| state.leader());
        match leader.zip(partition.end) {
            Some((leader, end)) => (Yes, format!("broker {leader}, high watermark {end}")),
            None => (No(Break::NoLeader), "offline".to_owned()),
        }
    }

    fn subscribed(&self, partition: &GroupPartition) -> Fact<'a> {
        let members = count(self.group.members, "member");
        let is_owned = self.owned_topics.contains(&partition.partition.topic);
        match partition.backlog.is_subscribed.or(is_owned.then_some(true)) {
            Some(true) => (Yes, format!("group has {members}")),
            Some(false) if self.has_settled() => (No(Break::Unsubscribed), format!("0 of {members}")),
            Some(false) | None => (Unknown, format!("group has {members}")),
        }
    }

    fn assigned(&'a self, partition: &GroupPartition) -> Fact<'a> {
        let backlog = &partition.backlog;
        let owner = partition.member.as_ref().map_or_else(|| "no owner".to_owned(), |(id, host)| member_name(id, host));
        if let Some(finding) = &self.membership {
            let detail = if self.group.members == 0 { owner } else { format!("keeps rebalancing; now {owner}") };
            return (No(Break::Membership(finding)), detail);
        }
        let is_lasting = self.has_settled() && backlog.waited >= GRACE;
        // A silent owner blocks the rebalance too, but its heartbeats are the better explanation.
        let is_in_rebalance = backlog
            .owner
            .as_ref()
            .is_some_and(|owner| owner.silent_for.is_none_or(|time| owner.blocks_rebalance && time < GRACE));
        let is_subscribed = matches!(self.subscribed(partition).0, Yes);
        match self.group.state {
            GroupState::Empty if self.is_standalone => unknown("consumers use assign()"),
            GroupState::Rebalancing if partition.member.is_none() || is_in_rebalance => {
                let is_stuck = is_lasting && !self.group.changes.is_empty();
                (
                    if is_stuck { No(Break::Rebalancing(self.blocker)) } else { Unknown },
                    "rebalance in progress".to_owned(),
                )
            }
            GroupState::Stable | GroupState::Rebalancing if partition.member.is_some() => (Yes, owner),
            GroupState::Stable if is_lasting && is_subscribed => (No(Break::Unassigned), owner),
            GroupState::Empty | GroupState::Stable | GroupState::Rebalancing => (Unknown, owner),
        }
    }

    /// Returns what the brokers report about the clients with the owner's client id and address.
    fn clients(&self, partition: &'a GroupPartition) -> impl Iterator<Item = &'a ClientReport> + use<'a> {
        self.clients.owning(partition).iter().copied()
    }

    fn connections(&self, partition: &'a GroupPartition) -> u32 {
        self.clients(partition).map(|client| client.connections).sum()
    }

    fn connected(&self, partition: &'a GroupPartition, (heartbeating, _): &Fact<'a>) -> Fact<'a> {
        let connections = self.connections(partition);
        let detail = format!("{} with its client id and address", count(connections, "connection"));
        match heartbeating {
            _ if partition.member.is_none() => unknown("no owner"),
            Yes if connections == 0 => (Yes, "heartbeats arrive".to_owned()),
            No(_) if connections > 0 => (Unknown, detail),
            Yes | No(_) | Unknown => (*heartbeating, detail),
        }
    }

    fn heartbeating(&self, partition: &'a GroupPartition) -> Fact<'a> {
        let Some(owner) = &partition.backlog.owner else { return unknown("not reported") };
        let Some(silent_for) = owner.silent_for else { return unknown("waits for a rebalance") };
        // A member with a long session may send heartbeats seldom, so silence alone proves nothing.
        let is_gone = silent_for > owner.session_timeout / 2
            || partition.is_stalled
            || partition.backlog.is_fetching == Some(false)
            || self.connections(partition) == 0;
        let has_committed = partition.last_commit.is_some_and(|at| age(at, self.report.now) < GRACE);
        let verdict = if silent_for < GRACE {
            Yes
        } else if is_gone && !has_committed {
            No(Break::Silent(owner))
        } else {
            Unknown
        };
        let [last, session, poll] = [silent_for, owner.session_timeout, owner.rebalance_timeout].map(format_duration);
        (verdict, format!("last {last} ago; session timeout {session}, max.poll.interval.ms {poll}"))
    }

    /// Returns a recent error of the owner whose message has one of these texts.
    fn client_error(
        &self,
        partition: &GroupPartition,
        kind: ClientErrorKind,
        texts: &[&str],
    ) -> Option<&'a ClientErrorReport> {
        self.report.brokers.values().flat_map(|broker| &broker.client_errors).find(|error| {
            error.kind == kind
                && is_owner(partition, &error.client_id, &error.address)
                && age(error.last_at, self.report.now) <= RECENT
                && texts.iter().any(|text| error.reason.contains(text))
        })
    }

    /// Returns an error that the owner keeps getting for a resource.
    fn rejection(&self, partition: &'a GroupPartition, kind: ResourceKind, name: &str) -> Option<&'a Rejection> {
        self.clients(partition).flat_map(|client| &client.rejections).find(|rejection| {
            rejection.kind == kind
                && rejection.resource == name
                && age(rejection.first_at, rejection.last_at) >= GRACE
                && age(rejection.last_at, self.report.now) <= RECENT
        })
    }

    /// Returns an error that the owner keeps getting from the group's coordinator.
    fn group_rejection(&self, partition: &'a GroupPartition) -> Option<&'a Rejection> {
        self.rejection(partition, ResourceKind::Group, self.group.group.as_str())
    }

    /// Returns the reason for which the brokers withhold records from the owner, or the offset at which it begins.
    fn fetch_obstacle(&self, partition: &'a GroupPartition, topic: &TopicName) -> Option<Fact<'a>> {
        if partition.backlog.waits_for_transaction {
            return Some((No(Break::OpenTransaction), "at the last stable offset".to_owned()));
        }
        if !is_advancing(self.report, partition)
            && let Some(rejection) = self.group_rejection(partition)
            && rejection.code == ErrorCode::UnstableOffsetCommit
        {
            return Some((No(Break::Rejected(rejection)), rejection.reason.clone()));
        }
        let denial = format!("may not Read Topic {:?}", topic.as_str());
        if !is_advancing(self.report, partition)
            && let Some(error) = self.client_error(partition, ClientErrorKind::Denied, &[&denial])
        {
            return Some((No(Break::Denied(error)), error.reason.clone()));
        }
        if partition.is_stalled
            && partition.backlog.is_fetching != Some(true)
            && let Some(rejection) = self.rejection(partition, ResourceKind::Topic, topic.as_str())
        {
            return Some((No(Break::Rejected(rejection)), rejection.reason.clone()));
        }
        let quotas = ["consumer_byte_rate", "request_percentage"];
        let error = self.client_error(partition, ClientErrorKind::Throttled, &quotas)?;
        let is_behind = partition.backlog.is_overdue && matches!(self.trend.0, No(_));
        (is_behind || partition.is_stalled).then(|| (No(Break::Throttled(error)), error.reason.clone()))
    }

    fn committing(&self, partition: &'a GroupPartition) -> Fact<'a> {
        let mut detail = match partition.next.zip(partition.last_commit) {
            Some((next, at)) => format!("offset {next}, committed {} ago", format_duration(age(at, self.report.now))),
            None => "no committed offset".to_owned(),
        };
        if let Some(time) = partition.backlog.unchanged_for.filter(|_| is_recommitting(self.report, partition)) {
            detail.push_str(&format!(", unchanged for {}", format_duration(time)));
        }
        if let Some(repeated) = partition.backlog.repeated {
            return (No(Break::Refetching(repeated)), detail);
        }
        if is_advancing(self.report, partition) {
            return (Yes, detail);
        }
        if let Some(rejection) = self.group_rejection(partition) {
            return (No(Break::Rejected(rejection)), detail);
        }
        if is_off_by_one(partition) {
            return (No(Break::OffByOne), detail);
        }
        if partition.is_stalled
            || (self.is_standalone && partition.backlog.is_overdue && matches!(self.trend.0, No(Break::TooSlow)))
        {
            return (No(Break::NotCommitting), detail);
        }
        (Unknown, detail)
    }

    fn keeping_up(&self, partition: &GroupPartition) -> Fact<'a> {
        let (verdict, trend) = &self.trend;
        // Only consumers that make progress have a speed.
        let is_read = (partition.member.is_some() || self.is_standalone) && is_advancing(self.report, partition);
        let lag = partition.lag().map_or_else(|| "unknown".to_owned(), format_thousands);
        (if is_read && partition.backlog.is_overdue { *verdict } else { Unknown }, format!("lag {lag}; {trend}"))
    }
}

/// The leader only notes fetches that get records. A client that has all records, or a full buffer, gets none either.
fn fetching(partition: &GroupPartition) -> Fact<'static> {
    let backlog = &partition.backlog;
    let Some(is_fetching) = backlog.is_fetching else { return unknown("no fetch of an owner seen") };
    let Some((below, idle_for)) = backlog.received else {
        return if is_fetching {
            (Yes, "fetch offset moves".to_owned())
        } else {
            unknown("fetch offset does not move")
        };
    };
    let verdict = if idle_for < GRACE {
        Yes
    } else if !is_fetching && backlog.repeated.is_none() && partition.is_stalled && Some(below) < partition.end {
        No(Break::NotFetching)
    } else {
        Unknown
    };
    (verdict, format!("fetch offset last moved {} ago", format_duration(idle_for)))
}

fn receiving(partition: &GroupPartition) -> Fact<'static> {
    let Some((below, idle_for)) = partition.backlog.received else { return unknown("not reported") };
    let is_served = idle_for < GRACE || Some(below) >= partition.end;
    (if is_served { Yes } else { Unknown }, format!("received up to offset {below}"))
}

/// Says whether the group as a whole is faster than the producers.
fn trend(group: &GroupReport) -> Fact<'static> {
    let Some(closing) = group.catch_up_rate else { return unknown("trend not known yet") };
    let grows = closing < 0.0;
    let is_large = group.known_lag() >= if grows { GROWING_RECORDS_MIN } else { BEHIND_RECORDS_MIN };
    let verdict = match group.trend() {
        Trend::CatchesUp(time) if is_large && time > CATCH_UP_SOON => No(Break::CatchingUp(time)),
        Trend::CatchesUp(_) => Yes,
        Trend::StaysBehind if is_large => No(Break::TooSlow),
        Trend::StaysBehind | Trend::Unknown => Unknown,
    };
    let rate = format_thousands(closing.abs().ceil() as u64);
    (verdict, format!("group lag {} by {rate}/s", if grows { "grows" } else { "shrinks" }))
}
