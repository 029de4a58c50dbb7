//! Explains lag from the group's own facts.
//!
//! A group keeps up in a partition only if a chain of conditions holds. [`facts`] evaluates each to yes, no or unknown.
//! The first "no" explains the later ones, so only it is reported. An unknown link never counts as broken.
//!
//! Example: a static member has crashed. Its partition is subscribed and assigned, but the member is not heartbeating.
//! It neither fetches nor commits either, and the finding is about the heartbeats.

mod advice;
mod facts;
mod throughput;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::time::Duration;

use highwater_types::{MemberStatus, TopicName};
use highwater_views::LagCheck;

pub(super) use self::facts::Clients;
use self::facts::GroupFacts;
use crate::finding::{Finding, Subject};
use crate::report::{ClientErrorReport, ClusterReport, GroupPartition, GroupReport, Rejection, RepeatedFetch};

/// The ways in which a link of the chain breaks, each with its evidence.
#[derive(Debug, Clone, Copy)]
enum Break<'a> {
    NoLeader,
    Unsubscribed,
    /// Members keep leaving, or have all gone. The history of the members says why.
    Membership(&'a Finding),
    /// A rebalance does not complete, because it waits for this member, if that is known.
    Rebalancing(Option<&'a MemberStatus>),
    Unassigned,
    Silent(&'a MemberStatus),
    NotFetching,
    Denied(&'a ClientErrorReport),
    Throttled(&'a ClientErrorReport),
    /// Fetches, or requests to the coordinator, fail.
    Rejected(&'a Rejection),
    OpenTransaction,
    Refetching(RepeatedFetch),
    /// The member has committed the offset of the last record, and not the one after it.
    OffByOne,
    NotCommitting,
    TooSlow,
    /// The group needs this time to catch up.
    CatchingUp(Duration),
}

/// The result of checking one link of the chain.
#[derive(Debug, Clone, Copy)]
enum Verdict<'a> {
    Yes,
    No(Break<'a>),
    Unknown,
}

/// A verdict, and the measurement from which it follows.
type Fact<'a> = (Verdict<'a>, String);

/// The facts of a lagging partition.
struct LagChain<'a> {
    topic: &'a TopicName,
    partition: &'a GroupPartition,
    /// The name and the fact of each link, in the order of the walk.
    links: [(&'static str, Fact<'a>); 9],
}

impl<'a> LagChain<'a> {
    /// Returns the broken links in order.
    fn breaks(&self) -> impl Iterator<Item = Break<'a>> {
        self.links.iter().filter_map(|(_, (verdict, _))| match verdict {
            Verdict::No(broken) => Some(*broken),
            Verdict::Yes | Verdict::Unknown => None,
        })
    }

    /// Adds the table of facts to a finding, and the subjects that a reader of the table must be allowed to see.
    fn attach_to(&self, finding: &mut Finding) {
        let id = self.partition.partition.partition;
        for (name, (verdict, detail)) in &self.links {
            let passed = match verdict {
                Verdict::Yes => Some(true),
                Verdict::No(_) => Some(false),
                Verdict::Unknown => None,
            };
            let partition = format!("{}/{id}", self.topic);
            finding.checks.push(LagCheck { partition, name: (*name).to_owned(), passed, detail: detail.clone() });
        }
        let has_client_errors =
            self.breaks().any(|broken| matches!(broken, Break::Denied(_) | Break::Throttled(_) | Break::Rejected(_)));
        let cluster = has_client_errors.then_some(Subject::Cluster);
        for subject in [Subject::Partition(self.topic.clone(), id)].into_iter().chain(cluster) {
            if !finding.subjects.contains(&subject) {
                finding.subjects.push(subject);
            }
        }
    }
}

/// Returns one finding for each way in which the group's chains first break, with the facts of the worst such
/// partition.
pub(super) fn find(report: &ClusterReport, clients: &Clients<'_>, group: &GroupReport) -> Vec<Finding> {
    let subscribed = without_unsubscribed(group);
    let facts = GroupFacts::new(report, clients, &subscribed);
    let mut chains: Vec<LagChain<'_>> =
        group.partitions.iter().filter_map(|partition| facts.chain(partition)).collect();
    chains.sort_by_key(|chain| Reverse((chain.partition.backlog.repeated.is_some(), chain.partition.lag())));
    let mut by_break: Vec<(Break<'_>, Vec<&LagChain<'_>>)> = Vec::new();
    for chain in &chains {
        let Some(first) = chain.breaks().next() else { continue };
        match by_break.iter_mut().find(|(known, _)| std::mem::discriminant(known) == std::mem::discriminant(&first)) {
            Some((_, same)) => same.push(chain),
            None => by_break.push((first, vec![chain])),
        }
    }
    // The trend is that of the whole group. While some partitions are stuck, it says nothing about the others.
    let is_trend = |broken: &Break<'_>| matches!(broken, Break::TooSlow | Break::CatchingUp(_));
    if by_break.iter().any(|(broken, _)| !is_trend(broken) && !matches!(broken, Break::Unsubscribed | Break::OffByOne))
    {
        by_break.retain(|(broken, _)| !is_trend(broken));
    }
    let mut found = Vec::new();
    for (broken, same) in &by_break {
        if let Some(mut finding) = advice::describe(&facts, *broken, same) {
            same[0].attach_to(&mut finding);
            found.push(finding);
        }
    }
    // A group that keeps rebalancing is in trouble also without lag.
    if !by_break.iter().any(|(broken, _)| matches!(broken, Break::Membership(_))) {
        found.extend(facts.membership.clone());
    }
    found
}

/// Returns the facts of the worst partition whose commits have paused, while no link of the group counts as broken yet.
/// The reader may know how often the members should commit.
pub(crate) fn undecided_checks(report: &ClusterReport, group: &GroupReport) -> Vec<String> {
    let clients = Clients::of(report);
    let facts = GroupFacts::new(report, &clients, group);
    let chains: Vec<LagChain<'_>> = group.partitions.iter().filter_map(|partition| facts.chain(partition)).collect();
    let is_decided = chains.iter().any(|chain| chain.breaks().next().is_some());
    let paused = chains.iter().filter(|chain| !is_decided && !facts::is_advancing(report, chain.partition));
    let Some(worst) = paused.max_by_key(|chain| chain.partition.lag()) else { return Vec::new() };
    let id = worst.partition.partition.partition;
    let heading =
        format!("Commits have paused in partition {id} of `{}`, which may be normal. Its checks:", worst.topic);
    let rows = worst.links.iter().map(|(name, (verdict, detail))| {
        format!("  {name}: {} ({detail})", if matches!(verdict, Verdict::Yes) { "yes" } else { "unknown" })
    });
    [heading].into_iter().chain(rows).collect()
}

/// Leaves out the topics of which only offsets are left. Their lag grows forever, and would make the members look slow.
fn without_unsubscribed(group: &GroupReport) -> Cow<'_, GroupReport> {
    let is_unsubscribed = |partition: &GroupPartition| partition.backlog.is_subscribed == Some(false);
    if !group.partitions.iter().any(is_unsubscribed) {
        return Cow::Borrowed(group);
    }
    let mut group = group.clone();
    let removed = group.partitions.extract_if(.., |partition| is_unsubscribed(partition));
    let growth: f64 = removed.map(|partition| partition.backlog.written_per_second).sum();
    group.catch_up_rate = group.catch_up_rate.map(|rate| rate + growth);
    Cow::Owned(group)
}
