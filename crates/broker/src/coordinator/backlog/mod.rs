//! Watches the records that groups have not read, and decides whether they have waited for too long. No I/O: the
//! coordinator passes on the offsets that it sees now and then, and the responses of the partitions' leaders.
//!
//! A member is stalled if a record has waited for longer than the member's *patience*, and nothing was committed
//! meanwhile. The patience is at least `broker.progress_time_max_ms`, and follows the member's way of committing. With
//! the default:
//!
//! | the member | patience |
//! |---|---|
//! | commits every 5 s | 1 min |
//! | commits every 2 min | 4 to 6 min |
//! | has not committed twice yet, but others have | that of the member that commits least often |
//! | is of a group in which nobody has | 3 min; 10 min while its fetch offset moves |
//!
//! Some members only look stalled, and do not count:
//! - One that works through a backlog in another one of its partitions.
//! - One that has read everything but a transaction marker or aborted records, or that waits for an open transaction.
//! - One that has just got the partition.
//! - Those of a group that has never committed anything, as long as they fetch. It may keep its offsets elsewhere.

mod partition;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_coordination::Now;
use highwater_diagnostics::{Inspected, Inspection};
use highwater_types::{GroupId, MemberChangeKind, MemberId, TopicPartition};

use self::partition::PartitionWatch;
use super::lag::GroupLag;

/// The number of partitions that are inspected at a time. The others have their turn at the next look.
const INSPECTIONS_MAX: usize = 100;
/// The number of former members whose fetches are looked for.
const FORMER_MEMBERS_MAX: usize = 8;
/// The number of fetches from the same offset that shows a loop.
const REPEATS_MIN: u32 = 3;

/// Selects the partitions that are inspected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inspect {
    /// All backlogs with a lag, because somebody looks at the cluster.
    All,
    /// Only backlogs in which a record has waited for a while, so that groups that keep up cost nothing.
    Overdue,
}

/// Boxed, because a node of the map has room for eleven values, and many groups have only one.
type Watches = BTreeMap<TopicPartition, Box<PartitionWatch>>;

/// The unread records of the groups that this broker coordinates.
#[derive(Debug)]
pub(super) struct Backlogs {
    /// `broker.progress_time_max_ms`.
    unit: Duration,
    groups: BTreeMap<GroupId, Watches>,
    /// A shard has not responded at the last look, so its groups were missing.
    pub lacks_groups: bool,
    /// The number of groups that did not fit into `limits.lag_bytes_max` at the last look.
    pub unwatched_groups: usize,
}

/// The way in which one member commits, over all its partitions.
#[derive(Debug, Clone, Copy, Default)]
struct Habits {
    shortest_interval: Option<Duration>,
    longest_pause: Duration,
    /// The last commit in a partition with a backlog.
    backlog_commit_at: Option<Duration>,
    is_fetching: bool,
}

impl Habits {
    fn add(&mut self, watch: &PartitionWatch, unit: Duration) {
        self.shortest_interval = self.shortest_interval.into_iter().chain(watch.commits.shortest_interval).min();
        self.longest_pause = self.longest_pause.max(watch.commits.longest_pause.0);
        self.backlog_commit_at = self.backlog_commit_at.max(watch.commits.backlog_commit_at);
        self.is_fetching |= watch.fetches.idle_for.is_some_and(|time| time < unit);
    }

    /// Members run the same application. So one whose own interval is not known yet commits as `slowest` does.
    fn or_those_of(self, slowest: Self) -> Self {
        if self.shortest_interval.is_some() {
            return self;
        }
        let longest_pause = self.longest_pause.max(slowest.longest_pause);
        Self { shortest_interval: slowest.shortest_interval, longest_pause, ..self }
    }

    fn patience(&self, unit: Duration) -> Duration {
        let usual = match self.shortest_interval {
            Some(interval) => unit.max(2 * interval),
            None if self.is_fetching => 10 * unit,
            None => 3 * unit,
        };
        usual.max(3 * self.longest_pause).min(30 * unit)
    }
}

impl Backlogs {
    pub fn new(progress_time_max: Duration) -> Self {
        Self { unit: progress_time_max, groups: BTreeMap::new(), lacks_groups: false, unwatched_groups: 0 }
    }

    /// Notes how far the groups are.
    pub fn observe(&mut self, groups: &[GroupLag], now: Now) {
        for group in groups {
            let watches = self.groups.entry(group.group.clone()).or_default();
            watches.retain(|tp, _| group.partitions.contains_key(tp));
            for (tp, lag) in &group.partitions {
                let Some(log) = lag.log else { continue };
                let watch = watches
                    .entry(*tp)
                    .or_insert_with(|| Box::new(PartitionWatch::new(&lag.progress, log, now.elapsed)));
                watch.observe(&lag.progress, log, self.unit, now);
            }
        }
    }

    /// Returns the number of the watched groups and of their partitions.
    pub fn weight(&self) -> usize {
        self.groups.values().map(|watches| 1 + watches.len()).sum()
    }

    /// Forgets all groups but these, if the list is complete. The others were deleted, or have another coordinator.
    pub fn note_all_groups(&mut self, groups: &[GroupLag], is_complete: bool) {
        self.lacks_groups = !is_complete;
        let known: BTreeSet<&GroupId> = groups.iter().map(|group| &group.group).collect();
        self.groups.retain(|group, _| !is_complete || known.contains(group));
    }

    /// Returns the questions for the leaders. Partitions whose last inspection is the oldest come first.
    pub fn plan_inspections(&self, groups: &[GroupLag], which: Inspect, now: Duration) -> Vec<(GroupId, Inspection)> {
        let mut wanted = Vec::new();
        for group in groups {
            let most_behind = group.partitions.iter().max_by_key(|(_, lag)| lag.lag()).map(|(tp, _)| tp);
            for (tp, watch) in self.groups.get(&group.group).into_iter().flatten() {
                let Some(lag) = group.partitions.get(tp).filter(|lag| lag.log.is_some()) else { continue };
                let is_overdue = watch.waited(now) >= self.unit / 2;
                let is_fresh = watch.record.is_some() && watch.inspected_at.is_some_and(|at| now < at + self.unit / 20);
                if watch.may_have_lost || (watch.has_unread() && !is_fresh && (is_overdue || which == Inspect::All)) {
                    let member = lag.progress.member.as_ref().and_then(|id| group.members.get(id));
                    let with_keys = is_overdue && most_behind == Some(tp) && member.is_some();
                    wanted.push((
                        (watch.inspected_at, Reverse(watch.waited(now))),
                        group,
                        *tp,
                        watch,
                        member,
                        with_keys,
                    ));
                }
            }
        }
        wanted.sort_by_key(|(order, ..)| *order);
        let mut planned = Vec::new();
        for (_, group, partition, watch, member, with_keys) in wanted.into_iter().take(INSPECTIONS_MAX) {
            let from = watch.first_unread();
            let member = member.map(|member| (member.client_id.clone(), member.host.clone()));
            let former_members = former_members(group);
            planned.push((group.group.clone(), Inspection { partition, from, with_keys, member, former_members }));
        }
        planned
    }

    pub fn note_inspection(&mut self, group: &GroupId, asked: &Inspection, found: Inspected, now: Now) {
        if let Some(watch) = self.groups.get_mut(group).and_then(|watches| watches.get_mut(&asked.partition)) {
            watch.note_inspection(asked.from, found, now);
        }
    }

    /// Adds to the groups what is known of their unread records.
    pub fn describe(&self, groups: &mut [GroupLag], now: Now) {
        for group in groups {
            if let Some(watches) = self.groups.get(&group.group) {
                self.describe_group(group, watches, now);
            }
        }
    }

    fn describe_group(&self, group: &mut GroupLag, watches: &Watches, time: Now) {
        let (unit, now) = (self.unit, time.elapsed);
        let mut habits: BTreeMap<Option<&MemberId>, Habits> = BTreeMap::new();
        watches.values().for_each(|watch| habits.entry(watch.member.as_ref()).or_default().add(watch, unit));
        let known = habits.values().copied().filter(|habits| habits.shortest_interval.is_some());
        let slowest = known.max_by_key(|habits| habits.patience(unit)).unwrap_or_default();
        let commits = group.partitions.values().any(|lag| lag.progress.committed.is_some());
        let has_evictions = group.changes.iter().any(|change| change.kind.is_eviction());
        for (tp, lag) in &mut group.partitions {
            let Some(watch) = watches.get(tp).filter(|_| lag.log.is_some()) else { continue };
            let habits = habits[&watch.member.as_ref()].or_those_of(slowest);
            let patience = habits.patience(unit);
            let has_stopped_fetching = watch.fetches.idle_for.is_some_and(|time| time >= patience);
            let is_judged = watch.has_found_record && (commits || has_stopped_fetching);
            let is_busy = habits.backlog_commit_at.is_some_and(|at| now.saturating_sub(at) < patience);
            let is_own_turn = watch.member.is_some() && now.saturating_sub(watch.member_since) >= patience;
            lag.backlog = watch.backlog(unit, now);
            let owner = lag.progress.member.as_ref().and_then(|id| group.members.get(id));
            // The reports of groups that keep up stay small.
            if watch.waited(now) >= unit / 4 || owner.is_some_and(|owner| owner.blocks_rebalance) {
                lag.backlog.owner = owner.cloned();
                lag.backlog.is_subscribed = lag.progress.is_subscribed;
                lag.backlog.received = watch.fetches.received_below.zip(watch.fetches.idle_for);
                lag.backlog.unchanged_for = Some(now.saturating_sub(watch.commits.unchanged_since));
            }
            let is_slow = watch.commits.has_left_old_record || watch.is_outpaced(unit, time);
            lag.backlog.is_overdue = is_judged && (watch.waited(now) >= patience || is_slow);
            lag.backlog.repeated = watch.fetches.repeated.filter(|repeated| {
                let lasts = repeated.first_ago.saturating_sub(repeated.last_ago) >= unit / 4;
                let goes_on = repeated.last_ago <= unit.max(2 * repeated.first_ago / repeated.times);
                let is_uncommitted = now.saturating_sub(watch.commits.unchanged_since) >= unit / 2;
                let counts = watch.record.is_some() && (commits || has_evictions);
                repeated.times >= REPEATS_MIN && lasts && goes_on && is_uncommitted && counts
            });
            let is_paused =
                is_judged && watch.record.is_some() && is_own_turn && !is_busy && watch.pause(now) >= patience;
            lag.is_stalled = is_paused || (watch.member.is_some() && lag.backlog.repeated.is_some());
        }
        if !group.partitions.values().any(|lag| lag.backlog.is_overdue) {
            group.partitions.values_mut().for_each(|lag| lag.backlog.written_per_second = 0.0);
        }
    }
}

/// Returns the client ids and hosts of the members that have left last.
fn former_members(group: &GroupLag) -> Vec<(String, String)> {
    let mut former = BTreeSet::new();
    for change in group.changes.iter().rev().filter(|change| change.kind != MemberChangeKind::Joined) {
        if former.len() < FORMER_MEMBERS_MAX {
            former.insert((change.client_id.clone(), change.host.clone()));
        }
    }
    former.into_iter().collect()
}
