//! Copies the offsets of the source's groups that this broker coordinates (M3).
//!
//! A copied offset is never above the high watermark here. After a fail-over, a group then skips no record that clients
//! write to this cluster (KAFKA-12468).

mod admission;
mod offsets;
mod publishers;
mod round;
mod split;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use highwater_coordination::group::{CopiedOffset, OffsetsCopy};
use highwater_diagnostics::{MirroredGroup, Omission};
use highwater_types::{GroupId, Offset, RequestError, TopicPartition};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use self::admission::Wait;
pub(crate) use self::admission::admit;
use self::offsets::{Evidence, GroupTopics};
pub(crate) use self::publishers::forget_publishers;
use self::round::{Memory, Round, Scope};
use self::split::{Sides, SplitWatch};
use crate::patterns::Patterns;
use crate::service::RunningMirror;
use crate::source::SourceGroup;
use crate::verify::Outcome;

/// The number of groups whose offsets are stored at once.
const COPIES_MAX: usize = 16;
/// The time until the next copy, while offsets wait for their partitions to catch up, or a coordinator is not ready.
/// It doubles with each such round, because a first copy can take hours.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(500);
/// The number of rounds after the start that come at that interval in any case.
const EARLY_ROUNDS: u32 = 3;

/// The state of the groups that this broker coordinates, for reports and for the admission of members.
#[derive(Default)]
pub(crate) struct KnownGroups {
    listed: Mutex<BTreeMap<GroupId, ListedGroup>>,
    waiting: Mutex<BTreeMap<GroupId, Arc<Wait>>>,
    /// `None`: the source has not listed all its groups since this broker started.
    at_source: Mutex<Option<SourceListing>>,
    /// Locked during a round, so that no round stores older offsets than the one before.
    round: tokio::sync::Mutex<Memory>,
}

/// The source's groups that match `patterns`, whichever broker coordinates them here.
struct SourceListing {
    patterns: Arc<Patterns>,
    groups: BTreeSet<GroupId>,
}

/// A group of the source, as of the last round.
struct ListedGroup {
    report: MirroredGroup,
    watch: SplitWatch,
    omissions: Vec<Omission>,
}

impl KnownGroups {
    /// Notes the source's groups that match `patterns`. An incomplete list only adds to the last complete one.
    fn note_listing(&self, patterns: Arc<Patterns>, groups: &[SourceGroup], is_complete: bool) {
        let ids = groups.iter().map(|group| group.id.clone());
        let mut at_source = self.at_source.lock();
        if is_complete {
            *at_source = Some(SourceListing { patterns, groups: ids.collect() });
        } else if let Some(listing) = at_source.as_mut() {
            listing.groups.extend(ids);
        }
    }

    /// Returns true unless the last complete list of the source's groups shows that the source did not have the group.
    fn may_be_at_source(&self, group: &GroupId) -> bool {
        let at_source = self.at_source.lock();
        at_source
            .as_ref()
            .is_none_or(|listing| listing.groups.contains(group) || !listing.patterns.has_group(group.as_str()))
    }

    /// Returns the groups of the last round that had not moved.
    fn unmoved(&self) -> impl Iterator<Item = GroupId> + use<> {
        let listed = self.listed.lock();
        Vec::from_iter(listed.iter().filter(|(_, one)| !one.report.has_moved).map(|(id, _)| id.clone())).into_iter()
    }

    pub fn omissions(&self) -> Vec<Omission> {
        self.listed.lock().values().flat_map(|listed| listed.omissions.clone()).collect()
    }

    pub fn report(&self) -> Vec<MirroredGroup> {
        let mut groups: BTreeMap<_, _> =
            self.listed.lock().iter().map(|(id, listed)| (id.clone(), listed.report.clone())).collect();
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, wait| Arc::strong_count(wait) > 1 || wait.reason().is_some());
        for (id, wait) in waiting.iter() {
            let Some(reason) = wait.reason() else { continue };
            groups.entry(id.clone()).or_insert_with(|| unknown_group(id)).waits_for = Some(reason);
        }
        groups.into_values().collect()
    }
}

fn unknown_group(id: &GroupId) -> MirroredGroup {
    MirroredGroup {
        group: id.clone(),
        topics: Vec::new(),
        has_moved: false,
        has_source_members: false,
        waits_for: None,
        problem: None,
    }
}

impl ListedGroup {
    /// Describes a group after a round.
    fn new(before: Option<Self>, group: &SourceGroup, copied: Result<Copied, String>) -> Self {
        let (has_moved, watch, problem) = match (copied, before) {
            (Ok(Copied { has_moved, watch, .. }), _) => {
                let problem = watch.is_split.then(|| split::PROBLEM.to_owned());
                (has_moved, watch, problem)
            }
            (Err(problem), Some(before)) => (before.report.has_moved, before.watch, Some(problem)),
            (Err(problem), None) => (false, SplitWatch::default(), Some(problem)),
        };
        let report =
            MirroredGroup { has_moved, has_source_members: group.has_members, problem, ..unknown_group(&group.id) };
        Self { report, watch, omissions: Vec::new() }
    }
}

pub(crate) async fn run(mirror: Arc<RunningMirror>) {
    let mut early_pause = CATCH_UP_INTERVAL;
    for round in 0..u64::MAX {
        let began = Instant::now();
        let interval = mirror.broker.refresh_interval();
        let pause = if Box::pin(copy_all(&mirror, Scope::Routine)).await || round < EARLY_ROUNDS.into() {
            let pause = early_pause.min(interval);
            early_pause = if round < EARLY_ROUNDS.into() { pause } else { 2 * pause };
            pause
        } else {
            early_pause = CATCH_UP_INTERVAL;
            interval
        };
        sleep_until(began + pause).await;
    }
}

/// Copies the offsets of all groups now, so that the next report is current.
pub(crate) async fn refresh(mirror: &RunningMirror) {
    Box::pin(copy_all(mirror, Scope::All)).await;
}

/// Returns whether the next round should come early.
async fn copy_all(mirror: &RunningMirror, scope: Scope) -> bool {
    let mut memory = mirror.groups.round.lock().await;
    let image = mirror.image();
    let topics = GroupTopics::new(&image, mirror);
    if topics.is_empty() {
        mirror.groups.listed.lock().clear();
        mirror.set_problems("groups", Vec::new());
        return false;
    }
    let Round { groups, evidence, problems, mut omissions } = Round::read(mirror, &topics, &mut memory, scope).await;
    let mut copies = Vec::new();
    if let Some(evidence) = &evidence {
        copies.extend(
            groups.iter().map(|(group, offsets)| copy_group(mirror, &topics, evidence, group, offsets.clone())),
        );
    }
    let results: Vec<_> = stream::iter(copies).buffered(COPIES_MAX).collect().await;
    let is_catching_up = results.iter().flatten().any(|copied| copied.is_catching_up);
    let mut listed = mirror.groups.listed.lock();
    let mut before = std::mem::take(&mut *listed);
    for ((group, offsets), copied) in groups.into_iter().zip(results) {
        let before = before.remove(&group.id);
        if copied.is_ok() && offsets.as_ref().is_ok_and(Vec::is_empty) {
            continue;
        }
        let names = offsets.iter().flatten().map(|one| topics.topic(one.topic.id).name.to_string());
        let mut names = BTreeSet::from_iter(names);
        names.extend(before.iter().filter(|_| offsets.is_err()).flat_map(|before| before.report.topics.clone()));
        let rewind = copied.as_ref().ok().and_then(|copied| copied.rewind.clone());
        let mut after = ListedGroup::new(before, &group, copied);
        after.omissions = omissions.remove(&group.id).into_iter().chain(rewind).collect();
        after.report.topics = names.into_iter().collect();
        listed.insert(group.id, after);
    }
    listed.extend(before.into_iter().filter(|(id, _)| !problems.is_empty() && mirror.coordinates(id)));
    drop(listed);
    let of_source = mirror.source.problem();
    mirror.set_problems("groups", problems.into_iter().filter(|one| Some(one) != of_source.as_ref()).collect());
    is_catching_up
}

/// The result of one copy of a group's offsets.
struct Copied {
    has_moved: bool,
    /// An offset was lowered, because its partition has yet to catch up.
    is_catching_up: bool,
    /// An offset was not copied, because it is below the one that the group had here before the adoption.
    rewind: Option<Omission>,
    watch: SplitWatch,
}

async fn copy_group(
    mirror: &RunningMirror,
    topics: &GroupTopics<'_>,
    evidence: &Evidence,
    group: &SourceGroup,
    offsets: Result<Vec<CopiedOffset>, String>,
) -> Result<Copied, String> {
    let mut offsets = offsets?;
    let target = mirror.broker.target(&group.id).await.map_err(|error| error.message)?;
    let mut watch = mirror.groups.listed.lock().get(&group.id).map(|listed| listed.watch.clone()).unwrap_or_default();
    watch.observe(mirror, &Sides { topics, evidence, target: &target }, group, &offsets).await?;
    let at_source: BTreeSet<TopicPartition> = offsets.iter().map(CopiedOffset::tp).collect();
    let deleted =
        topics.confirm_deleted(mirror, topics.copies(&target).filter(|tp| !at_source.contains(tp)).collect()).await?;
    let rewind = offsets.iter().find_map(|one| topics.rewind(&group.id, &target, one));
    offsets.retain(|one| target.takes(one));
    let has_moved = target.has_members || (offsets.is_empty() && topics.has_moved(&target) == Some(true));
    let mut is_catching_up = false;
    // A group with members here gets the offsets that it lacks once and for all, so they must be final.
    let is_last = target.has_members;
    offsets.retain_mut(|one| {
        let Ok(copied_to) = evidence.copied_to(topics.topic(one.topic.id), one.tp()) else { return false };
        let is_reached = one.offset <= copied_to;
        is_catching_up |= !is_reached && evidence.is_behind(one.tp());
        one.offset = one.offset.min(copied_to);
        !is_last || (is_reached && !group.has_members)
    });
    if !offsets.is_empty() || !deleted.is_empty() {
        let moves_in = topics.all().filter(|_| is_last).collect();
        mirror
            .store(
                topics,
                &group.id,
                &target,
                OffsetsCopy { is_queue: group.is_queue, offsets, moves_in, deleted, ..OffsetsCopy::default() },
            )
            .await?;
    }
    Ok(Copied { has_moved, is_catching_up, rewind, watch })
}

/// Compares the offsets of the groups that this broker coordinates with the source's. Leaves out the groups that have
/// members at the source, and the offsets that a group has committed here.
pub(crate) async fn verify(mirror: &RunningMirror) -> Result<Outcome, RequestError> {
    // The source's offsets may change between a copy and the comparison.
    let deadline = Instant::now() + 2 * mirror.broker.refresh_interval();
    loop {
        refresh(mirror).await;
        let outcome = compare_offsets(mirror).await?;
        if outcome.difference.is_none() || Instant::now() >= deadline {
            return Ok(outcome);
        }
        sleep(mirror.broker.refresh_interval()).await;
    }
}

async fn compare_offsets(mirror: &RunningMirror) -> Result<Outcome, RequestError> {
    let image = mirror.image();
    let topics = GroupTopics::new(&image, mirror);
    let mut memory = mirror.groups.round.lock().await;
    let Round { groups, evidence, problems, .. } = Round::read(mirror, &topics, &mut memory, Scope::Routine).await;
    drop(memory);
    problems.into_iter().next().map_or(Ok(()), |problem| Err(RequestError::invalid(problem)))?;
    let is_split = |one: &&ListedGroup| one.watch.is_split || (one.report.has_moved && one.report.problem.is_some());
    let split = mirror.groups.listed.lock().values().find(is_split).map(|one| one.report.clone());
    let difference = split.map(|group| format!("group {}: {}", group.group, group.problem.unwrap_or_default()));
    let mut outcome = Outcome { difference, ..Outcome::default() };
    let Some(evidence) = evidence else { return Ok(outcome) };
    for (group, offsets) in groups {
        let target = mirror.broker.target(&group.id).await?;
        for one in offsets.map_err(RequestError::invalid)? {
            let topic = topics.topic(one.topic.id);
            let is_reached = evidence.copied_to(topic, one.tp()).is_ok_and(|copied_to| one.offset <= copied_to);
            if group.has_members || !is_reached || !target.takes(&one) {
                outcome.skipped += 1;
                continue;
            }
            outcome.compared += 1;
            let here = target.offsets.get(&one.tp());
            if here != Some(&one.offset) {
                let here = here.map_or("none".to_owned(), Offset::to_string);
                let CopiedOffset { offset, partition, .. } = one;
                let difference = format!(
                    "group {} has offset {offset} in {}-{partition} at the source, and {here} here",
                    group.id, topic.name
                );
                outcome.difference.get_or_insert(difference);
            }
        }
    }
    Ok(outcome)
}
