//! Reads the offsets of the groups that this broker coordinates, with few requests.
//!
//! A source may have thousands of groups that have nothing to do with the mirror. These *unrelated* groups take turns,
//! so a group that begins to read a mirrored topic is noticed after some rounds. The admission of a member does not
//! depend on that, because it asks the source about its own group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_broker::requests::{Caller, coordinator_of};
use highwater_coordination::group::CopiedOffset;
use highwater_diagnostics::Omission;
use highwater_metadata::{Mirror, NODES_LISTENER};
use highwater_types::{GROUPS_TOPIC, GroupId};
use tokio::time::Instant;

use super::offsets::{Evidence, GroupTopics};
use crate::patterns::Unmatched;
use crate::service::RunningMirror;
use crate::source::{GroupOffsets, SourceError, SourceGroup};

/// The number of requests in one round for the offsets of unrelated groups.
const UNRELATED_REQUESTS_MAX: usize = 4;
/// The number of groups in one round for which the source is asked although it does not list them.
const UNLISTED_MAX: usize = 8;
/// The number of refresh intervals after which all topics of the source are listed again.
const TOPICS_KEPT_FOR: u32 = 12;

/// What a round reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Routine,
    /// Everything, because an operator is about to decide on the result.
    All,
}

/// The state that one round leaves for the next.
#[derive(Default)]
pub(super) struct Memory {
    /// When each unrelated group was last read.
    unrelated: BTreeMap<GroupId, Instant>,
    unmatched: Unmatched,
    /// When `unmatched` was computed, and from which state of the mirror.
    topics_listed: Option<(Instant, Arc<Mirror>)>,
}

/// The groups that have offsets in the mirror's topics, at the source or as copies here.
#[derive(Default)]
pub(super) struct Round {
    /// Each group with its offsets at the source in these topics.
    pub groups: Vec<(SourceGroup, Result<Vec<CopiedOffset>, String>)>,
    /// `None`: there are no groups.
    pub evidence: Option<Evidence>,
    /// Why groups may be missing.
    pub problems: Vec<String>,
    /// The topics that groups need, and that the mirror leaves out.
    pub omissions: BTreeMap<GroupId, Omission>,
}

impl Round {
    pub async fn read(mirror: &RunningMirror, topics: &GroupTopics<'_>, memory: &mut Memory, scope: Scope) -> Self {
        let mut round = Self::default();
        let with_copies = mirror.groups_with_copies(topics).await;
        let listed = mirror.own_groups(memory, scope, &mut round.problems).await;
        let ids: BTreeSet<GroupId> = listed.iter().map(|group| group.id.clone()).collect();
        memory.unrelated.retain(|id, _| ids.contains(id) && !with_copies.contains(id) && scope == Scope::Routine);
        let (mut unrelated, related): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|group| memory.unrelated.contains_key(&group.id));
        unrelated.sort_by_key(|group| memory.unrelated[&group.id]);
        let mut read = mirror.source.offsets_of(related, usize::MAX).await;
        read.extend(mirror.source.offsets_of(unrelated, UNRELATED_REQUESTS_MAX).await);
        if round.problems.is_empty() {
            let mut unlisted: BTreeSet<GroupId> = mirror.groups.unmoved().chain(with_copies.iter().cloned()).collect();
            unlisted.retain(|id| !ids.contains(id) && mirror.coordinates(id));
            let all = unlisted.len();
            for id in unlisted.into_iter().take(if scope == Scope::All { all } else { UNLISTED_MAX }) {
                match mirror.read_unlisted(id).await {
                    Ok(found) => read.push(found),
                    Err(error) => round.problems.push(error.message),
                }
            }
        }
        let now = Instant::now();
        for (group, offsets) in read {
            let needed = memory
                .unmatched
                .needed_by(&group.id, offsets.as_deref().unwrap_or_default(), |name| topics.is_unpromoted(name));
            round.omissions.extend(needed.map(|needed| (group.id.clone(), needed)));
            let offsets = offsets.map(|offsets| topics.select(offsets)).map_err(String::from);
            if offsets.as_ref().is_ok_and(Vec::is_empty) && !with_copies.contains(&group.id) {
                memory.unrelated.insert(group.id, now);
            } else {
                memory.unrelated.remove(&group.id);
                round.groups.push((group, offsets));
            }
        }
        if !round.groups.is_empty() {
            let ids = round.groups.iter().flat_map(|(_, offsets)| offsets.iter().flatten()).map(|one| one.topic.id);
            match topics.evidence(mirror, ids.collect()).await {
                Ok(evidence) => round.evidence = Some(evidence),
                Err(error) => {
                    round.problems.push(error.message);
                    round.groups.clear();
                }
            }
        }
        round
    }
}

impl RunningMirror {
    /// Lists the source's groups that match, and that this broker coordinates. Notes why the list may be incomplete.
    async fn own_groups(&self, memory: &mut Memory, scope: Scope, problems: &mut Vec<String>) -> Vec<SourceGroup> {
        let kept_for = TOPICS_KEPT_FOR * self.broker.refresh_interval();
        let image = self.broker.api.image();
        let current = image.mirrors.get(&self.name);
        let is_outdated = |(at, mirror): &(Instant, Arc<Mirror>)| at.elapsed() >= kept_for || Some(mirror) != current;
        let lists_topics = scope == Scope::All || memory.topics_listed.as_ref().is_none_or(is_outdated);
        let metadata = match self.source.metadata(if lists_topics { None } else { Some(&[]) }).await {
            Ok(metadata) => metadata,
            Err(error) => {
                problems.push(error.message);
                return Vec::new();
            }
        };
        if lists_topics {
            memory.unmatched = self.patterns().unmatched(metadata.topics.keys(), &image);
            memory.topics_listed = current.map(|mirror| (Instant::now(), Arc::clone(mirror)));
        }
        let patterns = self.patterns();
        let (mut groups, errors) = self.source.groups(&metadata, &patterns).await;
        self.groups.note_listing(patterns, &groups, errors.is_empty());
        problems.extend(errors.into_iter().map(String::from));
        if !groups.is_empty() {
            problems.extend(self.broker.coordinators.create_groups_topic().await.err().map(|error| error.message));
        }
        groups.retain(|group| self.coordinates(&group.id));
        groups
    }

    /// Returns the groups here whose offsets are copies. The source may have deleted them while this broker was down.
    async fn groups_with_copies(&self, topics: &GroupTopics<'_>) -> BTreeSet<GroupId> {
        let mut found = BTreeSet::new();
        // A coordinator that is loading is asked again in the next round.
        for listed in self.broker.api.coordinator.list_groups(&Caller::local()).await.unwrap_or_default() {
            if self.broker.target(&listed.group).await.is_ok_and(|target| topics.copies(&target).next().is_some()) {
                found.insert(listed.group);
            }
        }
        found
    }

    /// Reads a group that the source does not list. It also leaves out those that the mirror has lost the permission to
    /// see. A group that is deleted there, or that does not match any more, has no offsets.
    async fn read_unlisted(&self, id: GroupId) -> Result<GroupOffsets, SourceError> {
        let found = if self.patterns().has_group(id.as_str()) { self.source.group(&id).await? } else { None };
        let Some(group) = found else { return Ok((SourceGroup::unlisted(id, -1), Ok(Vec::new()))) };
        let offsets = self.source.group_offsets(&group, false).await;
        Ok((group, offsets))
    }

    pub(super) fn coordinates(&self, group: &GroupId) -> bool {
        let coordinator = coordinator_of(&self.image(), GROUPS_TOPIC, group.as_str(), NODES_LISTENER);
        coordinator.is_ok_and(|coordinator| coordinator.broker == self.broker.api.partitions.me())
    }
}
