//! Holds back the members of a group until it has left the source (M3).
//!
//! Example: `billing` has three members at the source, which are restarted one by one with the new address.
//! 1. The first two wait here. The third has all partitions at the source meanwhile, and commits offset 500.
//! 2. It leaves. The coordinator reads the offsets again, and waits until the partition has reached 500 here.
//! 3. It stores 500 as the group's own offset, and admits all three.
//!
//! While the source is away, the groups wait that have copied offsets. So does a group without offsets, until a list of
//! the source's groups has shown that it is not among them. All others must not depend on a mirror.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use highwater_coordination::group::{CopiedOffset, MirrorTarget, OffsetsCopy};
use highwater_diagnostics::Omission;
use highwater_types::mutation::{self, Mutation};
use highwater_types::words::some_of;
use highwater_types::{ErrorCode, GroupId, RequestError, TopicId, TopicPartition};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use super::offsets::GroupTopics;
use crate::patterns::is_streams_topic_of;
use crate::service::RunningMirror;
use crate::source::{Boundary, SourceError, SourceOffset, SourcePartition, quoted};

/// The time for which a request to join is held. Some clients retry at once, 1,500 times a second.
const HOLD: Duration = Duration::from_secs(1);
/// The interval at which the source is asked about a group whose members wait.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// The time that the source has for all questions of one attempt.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time after its last attempt for which a group is reported as waiting.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// The members of one group that try to join.
#[derive(Default)]
pub(super) struct Wait {
    /// Locked during an attempt, so that the source is asked once for all members.
    attempt: tokio::sync::Mutex<()>,
    /// When and why the last attempt has failed.
    last: Mutex<Option<(Instant, String)>>,
}

impl Wait {
    pub fn reason(&self) -> Option<String> {
        self.last.lock().clone().filter(|(at, _)| at.elapsed() < REPORTED_FOR).map(|(_, reason)| reason)
    }
}

/// Why members are not admitted yet.
enum Obstacle {
    /// The group is at the source.
    Wait(String),
    /// The source does not say whether it has the group.
    Unknown(String),
}

/// Returns once a member may join the group. Fails after about [`HOLD`] with an error at which all clients retry.
pub(crate) async fn admit(mirror: &RunningMirror, group: &GroupId) -> Result<(), RequestError> {
    if !mirror.patterns().has_group(group.as_str()) || mutation::is_on(Mutation::MirrorAdmitsMembersEarly) {
        return Ok(());
    }
    let deadline = Instant::now() + HOLD;
    let wait = Arc::clone(mirror.groups.waiting.lock().entry(group.clone()).or_default());
    loop {
        let attempt = wait.attempt.lock().await;
        let recent = wait.last.lock().clone().filter(|(at, _)| at.elapsed() < ASK_INTERVAL);
        let (at, reason) = match recent {
            Some(recent) => recent,
            None => match try_to_move(mirror, group).await {
                Ok(Some(reason)) => wait.last.lock().insert((Instant::now(), reason)).clone(),
                result => {
                    *wait.last.lock() = None;
                    mirror.groups.waiting.lock().remove(group);
                    return result.map(drop);
                }
            },
        };
        drop(attempt);
        sleep_until(deadline.min(at + ASK_INTERVAL)).await;
        if Instant::now() >= deadline {
            let message = format!("group {group} comes from the source of mirror {}, and waits: {reason}", mirror.name);
            return Err(RequestError::new(ErrorCode::CoordinatorLoadInProgress, message));
        }
    }
}

/// Moves the group to this cluster, if it has to. Returns the reason if it has to wait.
async fn try_to_move(mirror: &RunningMirror, group: &GroupId) -> Result<Option<String>, RequestError> {
    let image = mirror.broker.api.image();
    let topics = GroupTopics::new(&image, mirror);
    if topics.is_empty() {
        return Ok(None);
    }
    let target = mirror.broker.target(group).await?;
    let has_moved = topics.has_moved(&target);
    // The source may have listed the group, although none of its offsets could be stored yet.
    let is_listed = mirror.groups.listed.lock().get(group).is_some_and(|listed| !listed.report.has_moved);
    let must_ask = has_moved.map_or(is_listed, |has_moved| !has_moved);
    let is_known = must_ask || target.offsets.keys().all(|tp| topics.all().any(|topic| topic.id == tp.topic));
    // After the last cut-over, the source may be gone for good.
    let is_following = topics.all().any(|topic| topics.topic(topic.id).unpromoted_mirror().is_some());
    let needs_response = must_ask || (is_known && is_following && mirror.groups.may_be_at_source(group));
    if target.has_members || has_moved == Some(true) || (!needs_response && mirror.source.problem().is_some()) {
        return Ok(None);
    }
    let asked = timeout(SOURCE_TIMEOUT, Box::pin(last_offsets(mirror, &topics, group, must_ask, is_known))).await;
    let (is_queue, offsets) =
        match asked.unwrap_or_else(|_| Err(Obstacle::Unknown("the source does not respond".to_owned()))) {
            Ok(last) => last,
            Err(Obstacle::Wait(reason)) => return Ok(Some(reason)),
            Err(Obstacle::Unknown(reason)) => {
                return Ok(needs_response.then(|| {
                    format!("{reason}; if the source is gone, run `highwater mirror fail-over {}`", mirror.name)
                }));
            }
        };
    if offsets.is_empty() && has_moved.is_none() {
        return Ok(None);
    }
    let copy = OffsetsCopy { is_queue: is_queue.unwrap_or(target.is_queue), offsets, ..OffsetsCopy::default() };
    if let Err(reason) = Box::pin(store_last_copy(mirror, &topics, group, &target, copy)).await {
        return Ok(Some(reason));
    }
    tracing::info!(
        mirror = mirror.name, %group, "the group has moved to this cluster, and continues at its offsets of the source"
    );
    if let Some(listed) = mirror.groups.listed.lock().get_mut(group) {
        listed.report.has_moved = true;
        listed.report.has_source_members = false;
    }
    Ok(None)
}

/// Returns whether the group is a queue at the source, and its offsets in the mirrored topics, once it has no members
/// there. `has_copies`: it had offsets in those topics before. `is_known`: the group here uses no other topics, so one
/// without offsets at the source may be the same application.
async fn last_offsets(
    mirror: &RunningMirror,
    topics: &GroupTopics<'_>,
    group: &GroupId,
    has_copies: bool,
    is_known: bool,
) -> Result<(Option<bool>, Vec<CopiedOffset>), Obstacle> {
    let unknown = |error: SourceError| Obstacle::Unknown(error.message);
    let Some(found) = mirror.source.group(group).await.map_err(unknown)? else { return Ok((None, Vec::new())) };
    let has_members = || Obstacle::Wait("it still has members at the source".to_owned());
    let offsets = mirror.source.group_offsets(&found, !found.has_members).await;
    let offsets = offsets.map_err(|error| if is_known { Obstacle::Wait(error.message) } else { unknown(error) })?;
    let image = mirror.broker.api.image();
    if let Some(coming) = offsets.iter().find(|one| mirror.is_to_be_created(&image, &one.topic)) {
        return Err(Obstacle::Wait(format!(
            "it has offsets in topic {}, which is not mirrored yet",
            quoted(&coming.topic)
        )));
    }
    let selected = topics.select(offsets.clone());
    // A group that has committed only in other topics just has the same name.
    if found.has_members && (has_copies || !selected.is_empty() || (is_known && offsets.is_empty())) {
        return Err(has_members());
    }
    if !selected.is_empty() {
        check_has_its_topics(mirror, topics, group, &offsets).await?;
    }
    Ok((Some(found.is_queue), selected))
}

/// Fails if the group needs topics that the mirror leaves out, or has yet to copy. If these were added after the move,
/// running members would get their partitions before the offsets are copied.
async fn check_has_its_topics(
    mirror: &RunningMirror,
    topics: &GroupTopics<'_>,
    group: &GroupId,
    offsets: &[SourceOffset],
) -> Result<(), Obstacle> {
    let is_of_topics = |omission: &Omission| matches!(omission, Omission::Topics { .. });
    // The list of all topics can be large, so it is not requested while the last round's result holds members back.
    let known = mirror
        .groups
        .listed
        .lock()
        .get(group)
        .and_then(|listed| listed.omissions.iter().find(|one| is_of_topics(one)).cloned());
    let needed = match known {
        Some(needed) => Some(needed),
        None => {
            let metadata = mirror.source.metadata(None).await.map_err(|error| Obstacle::Wait(error.message))?;
            let image = mirror.broker.api.image();
            let is_incomplete = |name: &&String| match image.topic_by_name(name) {
                Some(topic) => topic.unpromoted_mirror().is_some_and(|state| !state.has_caught_up),
                None => mirror.is_to_be_created(&image, name),
            };
            // Kafka Streams has no offsets in its changelogs, and would create an empty one here.
            let mut state = metadata.topics.keys().filter(|name| is_streams_topic_of(group, name));
            if let Some(name) = state.find(is_incomplete) {
                return Err(Obstacle::Wait(format!("its state in topic {} is not copied yet", quoted(name))));
            }
            let unmatched = mirror.patterns().unmatched(metadata.topics.keys(), &image);
            unmatched.needed_by(group, offsets, |name| topics.is_unpromoted(name))
        }
    };
    let Some(Omission::Topics { left_out, .. }) = needed else { return Ok(()) };
    Err(Obstacle::Wait(format!(
        "it also uses {}, which the mirror leaves out: add them to --topics or --exclude with `highwater mirror alter \
         {}`",
        some_of("topic", &left_out),
        mirror.name
    )))
}

/// Makes the offsets the group's own. Fails unless the records before them are committed here.
async fn store_last_copy(
    mirror: &RunningMirror,
    topics: &GroupTopics<'_>,
    group: &GroupId,
    target: &MirrorTarget,
    mut copy: OffsetsCopy,
) -> Result<(), String> {
    let copied = topics.moves(target).into_iter().filter(|(_, has_moved)| !has_moved).map(|(tp, _)| tp);
    let partitions: BTreeSet<TopicPartition> = copied.chain(copy.offsets.iter().map(CopiedOffset::tp)).collect();
    let evidence = topics.evidence(mirror, partitions.iter().map(|tp| tp.topic).collect()).await?;
    // The source may delete a topic, and the group's offsets with it. The earlier copies stay then. Before a promotion,
    // the mirror must have stopped the topic, and the group must not read another one of that name.
    let read: BTreeSet<TopicId> = copy.offsets.iter().map(|one| one.topic.id).collect();
    let is_released = |id: TopicId| {
        !evidence.unchanged.contains(&id)
            && topics.topic(id).unpromoted_mirror().is_none_or(|state| !state.is_copied() && !read.contains(&id))
    };
    copy.offsets.retain(|one| !is_released(one.topic.id));
    for tp in partitions.into_iter().filter(|tp| !is_released(tp.topic)) {
        evidence.copied_to(topics.topic(tp.topic), tp)?;
    }
    for one in &mut copy.offsets {
        let topic = topics.topic(one.topic.id);
        let copied_to = evidence.copied_to(topic, one.tp())?;
        if copied_to < one.offset && topic.unpromoted_mirror().is_some() {
            // Kafka takes any offset in a commit, also one that its log will not reach.
            let at = SourcePartition::of(&evidence.metadata, topic, one.partition)?;
            if copied_to < mirror.source.offset(&at, Boundary::LogEnd).await? {
                return Err(format!(
                    "it has read {at} up to offset {}, and the mirror has copied it up to {copied_to}",
                    one.offset
                ));
            }
        }
        one.offset = one.offset.min(copied_to);
    }
    if copy.is_queue
        && let Some(reason) = dead_letter_obstacle(mirror, group)
    {
        return Err(reason);
    }
    mirror
        .store(
            topics,
            group,
            target,
            OffsetsCopy { moves_in: topics.all().collect(), complete: evidence.unchanged, ..copy },
        )
        .await
}

/// A queue can't give up on a record while its dead-letter topic rejects writes.
fn dead_letter_obstacle(mirror: &RunningMirror, queue: &GroupId) -> Option<String> {
    let image = mirror.broker.api.image();
    let name = image.share_config(queue).dead_letter_topic?;
    image
        .topic_by_name(name.as_str())?
        .unpromoted_mirror()
        .map(|_| format!("its dead-letter topic {name} needs a cut-over"))
}
