//! Turns a broken link into a finding.
//!
//! A finding gives one remedy only if the facts exclude the other causes. Otherwise it lists the causes, and how to
//! tell them apart. No command here moves or deletes an offset: a broker can't know that a record is at fault.

use highwater_types::units::format_duration;
use highwater_types::{MemberChange, MemberChangeKind, MemberStatus};

use super::facts::{GroupFacts, is_advancing, is_recommitting};
use super::{Break, LagChain, throughput};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{
    FindingKind, GROUP_FALLS_BEHIND, GROUP_REBALANCING, LAST_RECORD_UNCOMMITTED, MEMBER_SILENT, MEMBER_STALLED,
    PARTITIONS_UNASSIGNED, RECORD_BLOCKS_GROUP, TOPIC_UNSUBSCRIBED,
};
use crate::members::member_name;
use crate::report::{ClientErrorReport, ClusterReport, GroupPartition, GroupReport, Rejection, RepeatedFetch};
use crate::rules::{DAY_MS, ago, before, rebalances, rejections};
use crate::words::{by_number, count, list, sentence};

/// The number of later members with the client id and address of a silent one that suggests a crash loop.
const RESTARTS_MIN: usize = 2;

/// The partitions of a group whose chains break in the same way.
struct BrokenPartitions<'a> {
    report: &'a ClusterReport,
    group: &'a GroupReport,
    worst: &'a LagChain<'a>,
    all: &'a [&'a LagChain<'a>],
}

/// Describes the chains in `all`, of which the first is the worst. `None`: the break needs no finding of the group.
pub(super) fn describe(facts: &GroupFacts<'_>, broken: Break<'_>, all: &[&LagChain<'_>]) -> Option<Finding> {
    let GroupFacts { report, group, .. } = *facts;
    let partitions = BrokenPartitions { report, group, worst: all.first()?, all };
    Some(match broken {
        // The rules for partitions and transactions report these, once for all groups.
        Break::NoLeader | Break::OpenTransaction => return None,
        Break::Unsubscribed => partitions.unsubscribed()?,
        Break::Membership(finding) => match partitions.worst.partition.backlog.repeated {
            Some(repeated) if !rebalances::is_cause_known(report, group) => {
                let refetching = partitions.refetching(repeated);
                Finding { why: format!("{} {}", refetching.why, finding.what), ..refetching }
            }
            Some(_) | None => finding.clone(),
        },
        Break::Rebalancing(blocker) => partitions.rebalancing(blocker),
        Break::Unassigned => partitions.unassigned(),
        Break::Silent(owner) => partitions.silent(owner),
        Break::NotFetching => partitions.stalled("fetching"),
        Break::OffByOne => partitions.off_by_one(),
        Break::NotCommitting => partitions.stalled("committing"),
        Break::Denied(error) => partitions.denied(error),
        Break::Throttled(error) => partitions.throttled(error),
        Break::Rejected(rejection) => partitions.rejected(rejection),
        Break::Refetching(repeated) => partitions.refetching(repeated),
        Break::TooSlow => throughput::describe_falling(report, group),
        Break::CatchingUp(time) => throughput::describe_catching_up(report, group, time),
    })
}

/// Numbers the causes that the facts leave open, if there are several.
pub(super) fn possible_causes<'a>(causes: impl IntoIterator<Item = &'a str>) -> String {
    let causes: Vec<&str> = causes.into_iter().collect();
    if let [only] = causes[..] {
        return only.to_owned();
    }
    let numbered: Vec<String> = (1..).zip(causes).map(|(number, cause)| format!("({number}) {cause}")).collect();
    format!("Possible causes: {}", numbered.join(" "))
}

impl BrokenPartitions<'_> {
    /// Returns a finding whose headline is the group's name and `problem`.
    fn finding(
        &self,
        kind: FindingKind,
        problem: &str,
        evidence: &str,
        advice: &str,
        command: Option<String>,
    ) -> Finding {
        let group = &self.group.group;
        let lag: u64 = self.all.iter().filter_map(|chain| chain.partition.lag()).sum();
        let waited = self.worst.partition.backlog.waited;
        Finding {
            subjects: vec![Subject::Group(group.clone())],
            what: format!("Group `{group}` {problem}."),
            since: (!waited.is_zero()).then(|| before(self.report, waited)),
            why: format!(
                "{} Lag: {} in {}.",
                sentence(evidence),
                count(lag, "record"),
                count(self.all.len(), "partition")
            ),
            advice: advice.to_owned(),
            commands: command.into_iter().chain([commands::describe_group(group)]).collect(),
            ..kind.finding()
        }
    }

    /// Names the partitions of the worst one's topic, as in ``partitions 1 and 2 of `orders` ``.
    fn names(&self) -> String {
        let of_topic = self.all.iter().filter(|chain| chain.topic == self.worst.topic);
        let mut ids: Vec<_> = of_topic.map(|chain| chain.partition.partition.partition).collect();
        ids.sort();
        format!("{} {} of `{}`", by_number(ids.len(), "partition", "partitions"), list(&ids), self.worst.topic)
    }

    fn unsubscribed(&self) -> Option<Finding> {
        // After a day, the change counts as intended.
        self.all.iter().find(|chain| chain.partition.last_commit >= Some(ago(self.report, DAY_MS)))?;
        let problem = format!("has offsets for `{}`, but no member subscribes to it", self.worst.topic);
        let advice = "If that is intended, ignore this lag. Otherwise check the members' topic list or pattern, their \
                      permission to describe the topic, and whether the members that read it have stopped.";
        Some(self.finding(TOPIC_UNSUBSCRIBED, &problem, "nobody in the group reads the topic", advice, None))
    }

    fn rebalancing(&self, blocker: Option<&MemberStatus>) -> Finding {
        let evidence = blocker.map_or_else(
            || "the rebalance waits for a member".to_owned(),
            |member| {
                let name = member_name(&member.client_id, &member.host);
                let timeout = format_duration(member.rebalance_timeout);
                format!("the rebalance waits for {name}, whose `max.poll.interval.ms` is {timeout}")
            },
        );
        let advice = possible_causes([
            "That member is busy or blocked between two polls: a thread dump shows where.",
            "Its process has ended: `highwater group remove-member` ends the wait.",
        ]);
        self.finding(GROUP_REBALANCING, "is stuck in a rebalance", &evidence, &advice, None)
    }

    fn unassigned(&self) -> Finding {
        let advice = possible_causes([
            "The partitions are new: the group rebalances once the group leader refreshes its metadata, within \
             `metadata.max.age.ms` (5 min by default), or when a member restarts. With `auto.offset.reset=latest`, the \
             records that wait may then be skipped.",
            "The assignor leaves them out: they stay unassigned after the next rebalance.",
        ]);
        let problem = format!("has no owner for {}", self.names());
        self.finding(PARTITIONS_UNASSIGNED, &problem, "the group is stable, and subscribes to the topic", &advice, None)
    }

    fn silent(&self, owner: &MemberStatus) -> Finding {
        let name = owner.instance.as_ref().unwrap_or(&owner.member);
        let kind = if owner.instance.is_some() { "static member" } else { "member" };
        let silent_for = owner.silent_for.unwrap_or_default();
        let evidence = format!(
            "{kind} `{name}` ({}) has sent no heartbeat for {}. It keeps its partitions until its session expires in \
             {} (`session.timeout.ms`)",
            member_name(&owner.client_id, &owner.host),
            format_duration(silent_for),
            format_duration(owner.session_timeout.saturating_sub(silent_for))
        );
        let is_its_join = |change: &&MemberChange| {
            change.kind == MemberChangeKind::Joined
                && (&change.client_id, &change.host) == (&owner.client_id, &owner.host)
        };
        let joins = self.group.changes.iter().filter(is_its_join);
        let later_joins = joins.skip_while(|change| change.member != owner.member).skip(1).count();
        let (evidence, advice) = if later_joins >= RESTARTS_MIN {
            (
                format!(
                    "{evidence}. {} with its client id and address have joined after it",
                    count(later_joins, "member")
                ),
                "Check whether its process keeps crashing: see its restart count and exit code. Each crash holds \
                 partitions for a session timeout, unless the member has a `group.instance.id`.",
            )
        } else {
            (
                evidence,
                "If its process has ended, start it again, or remove the member so that its partitions are reassigned. \
                 If it still runs, it is frozen, cut off, or has exceeded `max.poll.interval.ms`: check its log.",
            )
        };
        let problem = format!("does not read {}: the owner sends no heartbeats", self.names());
        self.finding(MEMBER_SILENT, &problem, &evidence, advice, Some(commands::remove_member(&self.group.group, name)))
    }

    fn denied(&self, error: &ClientErrorReport) -> Finding {
        let problem = format!("is not authorized to read `{}`", self.worst.topic);
        let command = Some(error.command.clone()).filter(|command| !command.is_empty());
        self.finding(MEMBER_STALLED, &problem, &error.reason, "Change the ACLs, if it should read the topic.", command)
    }

    fn throttled(&self, error: &ClientErrorReport) -> Finding {
        let evidence = format!("{} is throttled: {}", error.name(), error.reason);
        let advice = "Raise the quota. More members do not help if they share it.";
        self.finding(
            GROUP_FALLS_BEHIND,
            "is behind, and a quota limits its fetches",
            &evidence,
            advice,
            Some(commands::QUOTAS.to_owned()),
        )
    }

    fn rejected(&self, rejection: &Rejection) -> Finding {
        let problem = format!("makes no progress in {}, and the owner's requests fail", self.names());
        let (advice, command) = rejections::remedy(self.report, rejection);
        let command = command.unwrap_or_else(|| commands::CLIENTS.to_owned());
        self.finding(MEMBER_STALLED, &problem, &rejection.reason, &advice, Some(command))
    }

    fn refetching(&self, repeated: RepeatedFetch) -> Finding {
        let RepeatedFetch { offset, times, first_ago, .. } = repeated;
        let topic = self.worst.topic;
        let id = self.worst.partition.partition.partition;
        let problem = format!("does not get past offset {offset} in partition {id} of `{topic}`");
        let evidence = format!(
            "its members have fetched from there {} in {}, and the committed offset has not moved",
            count(times, "time"),
            format_duration(first_ago)
        );
        // Members that exceed the poll interval start over at most once in that interval.
        let period = first_ago / times.saturating_sub(1).max(1);
        let poll_interval = self.worst.partition.backlog.owner.as_ref().map(|owner| owner.rebalance_timeout);
        let poll_interval = poll_interval.or_else(|| self.group.changes.last().map(|last| last.rebalance_timeout));
        let may_time_out = poll_interval.is_none_or(|interval| 2 * period >= interval);
        let causes = [
            may_time_out
                .then_some("A batch takes longer than `max.poll.interval.ms`: the client's log names that setting."),
            Some(
                "The application fails at a record at or after this offset: its log names the same record each time. \
                 Let it handle that error, for example with a dead-letter topic.",
            ),
            Some(
                "It fails for another reason, such as a dependency or a memory limit: check its errors and exit code.",
            ),
        ];
        let advice = possible_causes(causes.into_iter().flatten());
        self.finding(RECORD_BLOCKS_GROUP, &problem, &evidence, &advice, Some(commands::show_record(topic, id, offset)))
    }

    fn off_by_one(&self) -> Finding {
        let advice = possible_causes([
            "The application commits the offset of the last record that it has processed, so the lag never reaches 0, \
             and a restart repeats that record: commit that offset plus 1.",
            "It is blocked at that record: the record has no result downstream.",
        ]);
        let problem = format!("has committed all but the last record in {}", self.names());
        let evidence = "the owner has committed after that record was written";
        self.finding(LAST_RECORD_UNCOMMITTED, &problem, evidence, &advice, self.show_oldest())
    }

    /// Returns the command that prints the oldest unread record of the worst partition.
    fn show_oldest(&self) -> Option<String> {
        let partition = self.worst.partition;
        let (offset, _) = partition.backlog.oldest?;
        Some(commands::show_record(self.worst.topic, partition.partition.partition, offset))
    }

    /// Describes an owner that has stopped `activity` for a reason inside of the application.
    fn stalled(&self, activity: &str) -> Finding {
        let partition = self.worst.partition;
        let backlog = &partition.backlog;
        let is_sibling = |other: &&GroupPartition| other.member == partition.member;
        let others_advance =
            self.group.partitions.iter().filter(is_sibling).any(|other| is_advancing(self.report, other));
        let owner = partition.member.as_ref().map_or_else(
            || "the consumers assign partitions to themselves".to_owned(),
            |(id, host)| format!("the owner is {}", member_name(id, host)),
        );
        let evidence = if others_advance { format!("{owner}. Commits advance in other partitions") } else { owner };
        let has_all = backlog.received.is_some_and(|(below, _)| Some(below) >= partition.end);
        let may_receive = has_all || backlog.is_fetching != Some(false) || backlog.received.is_none();
        let may_be_paused = others_advance || backlog.is_fetching != Some(true);
        let is_polling = partition.member.is_some() && is_recommitting(self.report, partition);
        let has_next = backlog.received.is_none_or(|(below, _)| Some(below) > partition.next);
        let causes = [
            (is_polling && has_next).then_some(
                "It fails at the record at the committed offset, as with a deserialization error: its log names that \
                 record again and again. Let it handle that error, for example with a dead-letter topic.",
            ),
            partition
                .member
                .is_none()
                .then_some("No running consumer has the partition: check their calls of `assign()`."),
            may_be_paused.then_some("The application has paused the partition: look for `pause()` without `resume()`."),
            may_receive.then_some(
                "It processes records, but does not commit: its results keep arriving downstream. Check \
                 `enable.auto.commit` and its commit calls.",
            ),
            (!is_polling || may_receive)
                .then_some("It is blocked, or busy with one record: no results arrive, and a thread dump shows where."),
            (backlog.is_fetching != Some(true) && !has_all)
                .then_some("It can't reach the leader: its log has connection errors."),
        ];
        let advice = possible_causes(causes.into_iter().flatten());
        let problem = if is_polling {
            format!("keeps committing the same offset in {}", self.names())
        } else {
            format!("has stopped {activity} in {}", self.names())
        };
        self.finding(MEMBER_STALLED, &problem, &evidence, &advice, self.show_oldest())
    }
}
