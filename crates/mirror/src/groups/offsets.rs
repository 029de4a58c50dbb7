//! Which of the source's offsets fit the topics here, and how they are stored.
//!
//! The source names the topic of an offset, and neither its id nor its history. So an offset counts only while the
//! mirror knows that both clusters have the same records, and if the source still has the same topic after the offset
//! was read.

use std::collections::{BTreeMap, BTreeSet};

use highwater_broker::AdminChange;
use highwater_broker::requests::Caller;
use highwater_coordination::group::{CopiedOffset, MirrorTarget, MirroredTopic, OffsetsCopy, Request, Response};
use highwater_diagnostics::{MirroredPartition, Omission};
use highwater_kafka_client::Metadata;
use highwater_metadata::{ClusterImage, MirrorState, MirrorUpdate, TopicState};
use highwater_types::share::normalize_group_config;
use highwater_types::{ErrorCode, GroupId, Offset, RequestError, TopicId, TopicPartition};

use crate::service::{Broker, RunningMirror};
use crate::source::{SourceError, SourceOffset, source_topic};

/// The topics of a mirror whose offsets come from the source. A fail-over ends that.
pub(super) struct GroupTopics<'a> {
    image: &'a ClusterImage,
    by_name: BTreeMap<&'a str, MirroredTopic>,
}

/// The state of both clusters after offsets were read.
pub(super) struct Evidence {
    pub metadata: Metadata,
    partitions: BTreeMap<TopicPartition, MirroredPartition>,
    /// The topics that the source still has, with the same ids.
    pub unchanged: BTreeSet<TopicId>,
}

impl<'a> GroupTopics<'a> {
    pub fn new(image: &'a ClusterImage, mirror: &'a RunningMirror) -> Self {
        let mut by_name = BTreeMap::new();
        for (topic, state) in image.mirror_topics(&mirror.name) {
            if mirror.is_active(image) && !matches!(state.state, MirrorState::Promoted { is_fail_over: true, .. }) {
                let mirrored = MirroredTopic { id: topic.id, term: state.first_epoch, is_adopted: state.is_adopted };
                by_name.insert(topic.name.as_str(), mirrored);
            }
        }
        Self { image, by_name }
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn all(&self) -> impl Iterator<Item = MirroredTopic> {
        self.by_name.values().copied()
    }

    pub fn topic(&self, id: TopicId) -> &'a TopicState {
        self.image.topic(id).expect("the topic is from this image")
    }

    /// Returns the partitions in which the group has an offset, each with whether that is its own.
    pub fn moves(&self, target: &MirrorTarget) -> Vec<(TopicPartition, bool)> {
        let partitions =
            self.all().flat_map(|topic| target.partitions(topic.id).into_iter().map(move |tp| (topic, tp)));
        partitions.filter_map(|(topic, tp)| Some((tp, target.has_moved(topic, tp)?))).collect()
    }

    /// Returns whether all of the group's offsets in these topics are its own. `None`: it has none.
    pub fn has_moved(&self, target: &MirrorTarget) -> Option<bool> {
        self.moves(target).into_iter().map(|(_, has_moved)| has_moved).min()
    }

    pub fn is_unpromoted(&self, name: &str) -> bool {
        self.by_name.get(name).is_some_and(|topic| self.topic(topic.id).unpromoted_mirror().is_some())
    }

    /// Returns the partitions in which the group has a copy that is deleted with its original. After a promotion, the
    /// source is being dismantled, so a deletion there says nothing about the group.
    pub fn copies(&self, target: &MirrorTarget) -> impl Iterator<Item = TopicPartition> {
        let is_copy = |tp: &TopicPartition| {
            let Some(topic) = self.image.topic(tp.topic) else { return false };
            let mirrored = self.by_name.get(topic.name.as_str());
            topic.mirror.as_ref().is_some_and(|state| state.is_copied())
                && mirrored.is_some_and(|mirrored| target.has_moved(*mirrored, *tp) == Some(false))
        };
        target.marks.keys().copied().filter(is_copy)
    }

    /// Takes partitions in which the source had no offset. Returns those whose topics all of its brokers still have,
    /// because a topic's deletion also deletes its offsets. The copy of such a topic stops, and keeps them.
    pub async fn confirm_deleted(
        &self,
        mirror: &RunningMirror,
        mut partitions: BTreeSet<TopicPartition>,
    ) -> Result<BTreeSet<TopicPartition>, SourceError> {
        let names = BTreeSet::from_iter(partitions.iter().map(|tp| self.topic(tp.topic).name.to_string()));
        if !names.is_empty() {
            let responses = mirror.source.metadata_of_each_broker(&Vec::from_iter(names)).await?;
            partitions.retain(|tp| responses.iter().all(|metadata| self.is_unchanged(metadata, tp.topic)));
        }
        Ok(partitions)
    }

    /// Describes an offset of the source that is below the one that the group had here before the adoption.
    pub fn rewind(&self, group: &GroupId, target: &MirrorTarget, copied: &CopiedOffset) -> Option<Omission> {
        let topic = self.topic(copied.topic.id);
        let here = *target.offsets.get(&copied.tp())?;
        let is_undecided = target.has_moved(copied.topic, copied.tp()).is_none() && topic.unpromoted_mirror().is_some();
        (is_undecided && copied.offset < here && !target.has_members).then(|| Omission::Rewind {
            group: group.to_string(),
            topic: topic.name.to_string(),
            partition: copied.partition.get(),
            here,
            at_source: copied.offset,
        })
    }

    fn is_unchanged(&self, metadata: &Metadata, id: TopicId) -> bool {
        let topic = self.topic(id);
        let found = source_topic(metadata, topic.name.as_str()).ok();
        found.zip(topic.mirror.as_ref()).is_some_and(|(found, state)| state.has_source_id(found.id))
    }

    /// Returns those of the source's offsets that are in these topics. A promoted topic will not get the partitions
    /// that the source has added since.
    pub fn select(&self, offsets: Vec<SourceOffset>) -> Vec<CopiedOffset> {
        let select = |SourceOffset { topic, partition, offset, metadata }| {
            let topic = *self.by_name.get(topic.as_str())?;
            let here = self.topic(topic.id);
            (here.unpromoted_mirror().is_some() || here.partition(partition).is_some()).then_some(CopiedOffset {
                topic,
                partition,
                offset,
                metadata,
            })
        };
        offsets.into_iter().filter_map(select).collect()
    }

    /// Asks both clusters about these topics. Call it after the offsets were read.
    pub async fn evidence(&self, mirror: &RunningMirror, ids: BTreeSet<TopicId>) -> Result<Evidence, SourceError> {
        let names: Vec<String> = ids.iter().map(|id| self.topic(*id).name.to_string()).collect();
        let metadata = mirror.source.metadata(Some(&names)).await?;
        let unchanged = ids.into_iter().filter(|id| self.is_unchanged(&metadata, *id)).collect();
        Ok(Evidence { partitions: mirror.partition_reports().await, metadata, unchanged })
    }
}

impl Evidence {
    /// Returns the offset up to which a partition has the source's records. Fails, with the reason, unless the source's
    /// offsets are known to mean the same records here.
    pub fn copied_to(&self, topic: &TopicState, tp: TopicPartition) -> Result<Offset, String> {
        let name = format!("{}-{}", topic.name, tp.partition);
        let unpromoted = topic.unpromoted_mirror();
        if unpromoted.is_some_and(|state| !state.is_copied()) {
            return Err(format!("topic {} is stopped", topic.name));
        }
        if !self.unchanged.contains(&topic.id) {
            return Err(format!("the source does not have the same topic {} any more", topic.name));
        }
        let report = self.partitions.get(&tp).ok_or_else(|| format!("{name} has no leader here that responds"))?;
        if unpromoted.is_some() && report.checked_in.is_none() {
            let problem = report.problem.as_deref().unwrap_or("it is being compared with the source");
            return Err(format!("{name} is not copied now: {problem}"));
        }
        Ok(report.copied_to)
    }

    /// Returns whether a partition has yet to catch up.
    pub fn is_behind(&self, tp: TopicPartition) -> bool {
        self.partitions.get(&tp).is_none_or(|report| report.behind.is_some_and(|behind| !behind.is_zero()))
    }
}

impl Broker {
    pub(super) async fn target(&self, group: &GroupId) -> Result<MirrorTarget, RequestError> {
        match self.coordinators.ask_group(group, Request::DescribeMirrorTarget(group.clone())).await? {
            Response::MirrorTarget(target) => Ok(target),
            other => Err(RequestError::new(ErrorCode::Internal, format!("the coordinator responded with {other:?}"))),
        }
    }
}

impl RunningMirror {
    /// Stores offsets. A queue first gets the source's configs, unless it has been in use or configured here.
    pub(super) async fn store(
        &self,
        topics: &GroupTopics<'_>,
        group: &GroupId,
        target: &MirrorTarget,
        copy: OffsetsCopy,
    ) -> Result<(), String> {
        let is_copy = |tp: &TopicPartition| {
            target.marks.get(tp).is_some_and(|mark| !mark.has_moved)
                || copy.offsets.iter().any(|one| one.tp() == *tp && target.takes(one))
        };
        let is_first = target.marks.is_empty() && copy.offsets.iter().any(|one| target.takes(one));
        if copy.is_queue && !copy.offsets.is_empty() && target.offsets.keys().all(is_copy) {
            self.copy_queue_configs(topics.image, group).await?;
            if !copy.moves_in.is_empty() {
                // No later round corrects the configs, so earlier copies must not arrive after this one.
                self.raise_config_epoch().await.map_err(|error| error.message)?;
                self.copy_queue_configs(&self.broker.api.image(), group).await?;
            }
        }
        let stored = self.broker.coordinators.ask_group(group, Request::CopyOffsets(group.clone(), copy)).await;
        let mut stored = stored.map(drop);
        // Offsets follow the source all the time, so only their first copy has an audit line.
        if is_first && stored.is_ok() {
            let node = Caller::local();
            let change = AdminChange::begin(&node, "copy offsets", group.as_str()).map_err(|error| error.message)?;
            stored = change.with_details(format!("by mirror {}", self.name)).end(stored);
        }
        stored.map_err(|error| error.message)
    }

    /// Gives a queue the source's configs. `image` must be from a time at which the queue had not moved.
    async fn copy_queue_configs(&self, image: &ClusterImage, queue: &GroupId) -> Result<(), String> {
        if !image.group_configs.follow_mirror(queue, &self.name) {
            return Ok(());
        }
        let configs = self.source.group_configs(queue.as_str()).await?.into_iter();
        let mut set: BTreeMap<_, _> = configs
            .filter_map(|(key, value)| Some((key.clone(), normalize_group_config(&key, &value).ok()?)))
            .collect();
        let previous = image.group_configs.of_group(queue).clone();
        set.retain(|key, value| previous.get(key) != Some(value));
        if set.is_empty() {
            return Ok(());
        }
        let config_epoch = self.config_epoch(image);
        let update = MirrorUpdate::FollowQueue { queue: queue.clone(), previous, set, config_epoch };
        self.update(update).await.map_err(|error| error.message)
    }
}
