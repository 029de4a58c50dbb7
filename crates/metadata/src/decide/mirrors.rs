//! Decides how mirrors and their topics are created, stopped, promoted and deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_types::share::COPIED_BY_KEY;
use highwater_types::{
    LeaderEpoch, MetadataVersion, TimestampMs, TopicId, TopicName, mirrored_topic_configs, topic_config_is_mirrored,
};

use super::topics::{self, ConfigChanges, Growth, TopicSize};
use super::{Decision, groups, tiers};
use crate::command::CommandResponse;
use crate::disks::ClusterDisks;
use crate::error::CommandError;
use crate::image::{ClusterImage, TopicState};
use crate::mirror::{
    EPOCHS_ABOVE_SOURCE, Mirror, MirrorCommand, MirrorState, MirrorUpdate, SourceTopic, TopicMirror, check_mirror_name,
    fence_acl,
};
use crate::partition_state::PartitionState;
use crate::record::Record;

/// The highest leader epoch of a source. It leaves room for this cluster's elections.
const SOURCE_EPOCH_MAX: i32 = 1 << 30;

fn invalid(message: String) -> CommandError {
    CommandError::InvalidRequest { message }
}

/// The records of a decision about one mirror so far, and the image after them.
struct MirrorDecision<'a> {
    name: &'a str,
    image: ClusterImage,
    disks: &'a ClusterDisks,
    seed: u64,
    records: Vec<Record>,
}

pub(super) fn decide_command(
    image: &ClusterImage,
    disks: &ClusterDisks,
    name: &str,
    command: &MirrorCommand,
    seed: u64,
) -> Result<Decision, CommandError> {
    let mut decision = MirrorDecision { name, image: image.clone(), disks, seed, records: Vec::new() };
    match command {
        MirrorCommand::Create { mirror, topics, at, validate_only: _ } => decision.create(mirror, topics, *at)?,
        MirrorCommand::SetRate { bytes_per_second_max: Some(0) } => {
            return Err(invalid("the rate limit of a mirror must be above 0".to_owned()));
        }
        MirrorCommand::SetRate { bytes_per_second_max } => {
            decision.change_mirror(|mirror| mirror.bytes_per_second_max = *bytes_per_second_max)?;
        }
        MirrorCommand::SetPatterns { topics, exclude, groups } => {
            decision.check_no_cut_over()?;
            decision.check_not_failed_over()?;
            decision.change_mirror(|mirror| {
                let Mirror { topics: old_topics, exclude_pattern, groups: old_groups, .. } = mirror;
                for (pattern, new) in [(old_topics, topics), (exclude_pattern, exclude), (old_groups, groups)] {
                    new.iter().for_each(|new| pattern.clone_from(new));
                }
            })?;
            // A manager that has yet to learn of the change must not create a topic.
            decision.raise_config_epoch()?;
        }
        MirrorCommand::CutOver { topics, timeout_ms } => decision.begin_cut_over(topics, *timeout_ms)?,
        MirrorCommand::FailOver { topics } => decision.fail_over(topics)?,
        MirrorCommand::Restart { topics, at } => topics.iter().try_for_each(|topic| decision.restart(topic, *at))?,
        MirrorCommand::Delete { deletes_topics } => decision.delete(*deletes_topics)?,
    }
    Ok(Decision::new(decision.records, CommandResponse::Done))
}

pub(super) fn decide_update(
    image: &ClusterImage,
    disks: &ClusterDisks,
    name: &str,
    update: &MirrorUpdate,
    seed: u64,
) -> Result<Decision, CommandError> {
    let mut decision = MirrorDecision { name, image: image.clone(), disks, seed, records: Vec::new() };
    match update {
        MirrorUpdate::Follow { source_cluster_id, topic, at, config_epoch } => {
            decision.follow(source_cluster_id, topic, *at, *config_epoch)?;
        }
        MirrorUpdate::FollowQueue { queue, previous, set, config_epoch } => {
            decision.check_config_epoch(*config_epoch)?;
            if image.group_configs.of_group(queue) != previous {
                return Err(invalid(format!("the configs of queue {queue} have changed during the copy")));
            }
            if image.group_configs.follow_mirror(queue, name) {
                let mut set = set.clone();
                set.insert(COPIED_BY_KEY.to_owned(), name.to_owned());
                decision.add(groups::alter_group_configs(image, queue, &set, &BTreeSet::new())?.records);
            }
        }
        MirrorUpdate::RaiseConfigEpoch => decision.raise_config_epoch()?,
        MirrorUpdate::Stop { topic, first_epoch, why } => decision.change_topic(*topic, |mirror| {
            if mirror.is_copied() && mirror.first_epoch == *first_epoch {
                if mirror.attempt().is_some() {
                    mirror.cut_over_failure = Some("the topic has stopped".to_owned());
                }
                mirror.state = MirrorState::Stopped { why: why.clone() };
            }
        }),
        MirrorUpdate::Promote { attempt, partitions } => decision.complete_cut_over(*attempt, partitions)?,
        MirrorUpdate::CutOverFailed { attempt, why } => {
            for topic in decision.topics(|mirror| mirror.attempt() == Some(*attempt)) {
                decision.change_topic(topic.id, |mirror| {
                    mirror.state = MirrorState::Following;
                    mirror.cut_over_failure = Some(why.clone());
                });
            }
        }
        MirrorUpdate::FenceRemoved { topics } => topics.iter().for_each(|topic| {
            decision.change_topic(*topic, |mirror| mirror.has_fence &= mirror.attempt().is_some());
        }),
        MirrorUpdate::CaughtUp { topics } => topics.iter().for_each(|(topic, at)| {
            decision.change_topic(*topic, |mirror| {
                mirror.caught_up_at = mirror.caught_up_at.max(Some(*at));
                mirror.has_caught_up = true;
            });
        }),
        MirrorUpdate::CutOffsets { topic, epoch, offsets } => decision.change_topic(*topic, |mirror| {
            if mirror.promotion_epoch() == Some(*epoch) {
                for (partition, offset) in offsets {
                    let index = partition.get() as usize;
                    mirror.cut_offsets.resize(mirror.cut_offsets.len().max(index + 1), None);
                    mirror.cut_offsets[index] = mirror.cut_offsets[index].into_iter().chain([*offset]).min();
                }
            }
        }),
        MirrorUpdate::Missed { topic, missed } => decision.change_topic(*topic, |mirror| mirror.missed = Some(*missed)),
    }
    Ok(Decision::new(decision.records, CommandResponse::Done))
}

/// Rejects an operator's change of a topic if it touches what the topic's mirror copies.
pub(super) fn check_altered(image: &ClusterImage, decision: Decision) -> Result<Decision, CommandError> {
    let CommandResponse::Topic { topic: new } = &decision.response else { return Ok(decision) };
    let Some(old) = image.topic(new.id).filter(|old| old.unpromoted_mirror().is_some()) else { return Ok(decision) };
    let advice = "change it at the source, or after `highwater mirror cut-over`";
    if new.partitions.len() != old.partitions.len() {
        let message = format!("topic {} is mirrored, and so is its number of partitions: {advice}", old.name);
        return Err(CommandError::InvalidPartitionCount { message });
    }
    match mirrored_topic_configs().find(|key| old.configs.get(*key) != new.configs.get(*key)) {
        Some(key) => Err(topics::invalid_config(format!("topic {} is mirrored, and so is {key}: {advice}", old.name))),
        None => Ok(decision),
    }
}

/// Returns the record that keeps a mirror from creating a topic again that is being deleted.
pub(super) fn exclude_deleted(image: &ClusterImage, topic: &TopicState) -> Result<Option<Record>, CommandError> {
    let Some(state) = &topic.mirror else { return Ok(None) };
    if state.attempt().is_some() {
        return Err(invalid(format!("a cut-over of topic {} is in progress; try again after it", topic.name)));
    }
    if state.has_fence && !state.is_promoted() {
        return Err(invalid(format!("the fence of topic {} is being removed at the source; try again", topic.name)));
    }
    let mirror = state.mirror.as_ref().and_then(|name| image.mirrors.get_key_value(name));
    Ok(mirror.map(|(name, mirror)| {
        let mut mirror = Mirror::clone(mirror);
        mirror.excluded.insert(topic.name.clone());
        mirror.excluded_ids.insert(topic.name.clone(), state.source_id);
        Record::MirrorChanged { name: name.clone(), mirror: Some(mirror) }
    }))
}

/// Lets a new partition of a mirrored topic begin in a leader epoch of the topic's current writer.
pub(super) fn begin_partition(mirror: &TopicMirror, state: &mut PartitionState) {
    state.leader_epoch = state.leader_epoch.max(mirror.promotion_epoch().unwrap_or(mirror.first_epoch));
    // Clients that come from the source commit positions with its lower epochs.
    state.first_epoch = LeaderEpoch::FIRST;
}

/// Returns a leader epoch above those of all partitions.
fn next_epoch(topic: &TopicState) -> LeaderEpoch {
    topic.partitions.iter().map(|state| state.leader_epoch.next()).max().unwrap_or(LeaderEpoch::FIRST)
}

impl MirrorDecision<'_> {
    fn add(&mut self, records: impl IntoIterator<Item = Record>) {
        for record in records {
            self.image.replay(&record).expect("a record fits the image on which it was decided");
            self.records.push(record);
        }
    }

    fn mirror(&self) -> Result<Arc<Mirror>, CommandError> {
        let unknown = || invalid(format!("unknown mirror {:?}", self.name));
        self.image.mirrors.get(self.name).cloned().ok_or_else(unknown)
    }

    fn topics(&self, is_wanted: impl Fn(&TopicMirror) -> bool) -> Vec<Arc<TopicState>> {
        let wanted = self.image.mirror_topics(self.name).filter(|(_, mirror)| is_wanted(mirror));
        wanted.map(|(topic, _)| Arc::clone(topic)).collect()
    }

    fn topic(&self, id: TopicId) -> Result<(Arc<TopicState>, TopicMirror), CommandError> {
        let topic = self.image.topic(id).ok_or(CommandError::UnknownTopicId { topic: id })?;
        let other = || invalid(format!("topic {} does not belong to mirror {}", topic.name, self.name));
        Ok((Arc::clone(topic), topic.in_mirror(self.name).ok_or_else(other)?.clone()))
    }

    fn change_mirror(&mut self, change: impl FnOnce(&mut Mirror)) -> Result<(), CommandError> {
        let old = self.mirror()?;
        let mut new = Mirror::clone(&old);
        change(&mut new);
        self.add((new != *old).then(|| Record::MirrorChanged { name: self.name.to_owned(), mirror: Some(new) }));
        Ok(())
    }

    /// Changes the state of a topic, if it belongs to the mirror.
    fn change_topic(&mut self, topic: TopicId, change: impl FnOnce(&mut TopicMirror)) {
        let Ok((_, old)) = self.topic(topic) else { return };
        let mut mirror = old.clone();
        change(&mut mirror);
        self.add((mirror != old).then_some(Record::TopicMirrorChanged { topic, mirror }));
    }

    /// Lets all partitions of a topic begin this leader epoch, with the same leaders.
    fn begin_epoch(&mut self, topic: &TopicState, leader_epoch: LeaderEpoch) {
        self.add(topic.iter().map(|(partition, old)| {
            let state = PartitionState { leader_epoch, partition_epoch: old.partition_epoch.next(), ..old.clone() };
            Record::PartitionChanged { partition, state }
        }));
    }

    fn create(&mut self, mirror: &Mirror, topics: &[SourceTopic], at: TimestampMs) -> Result<(), CommandError> {
        check_mirror_name(self.name).map_err(invalid)?;
        if self.image.mirrors.contains_key(self.name) {
            return Err(invalid(format!("mirror {:?} already exists", self.name)));
        }
        if mirror.source_cluster_id == self.image.cluster_id {
            return Err(invalid(format!("the source has the id of this cluster, {}", self.image.cluster_id)));
        }
        self.add([Record::MirrorChanged { name: self.name.to_owned(), mirror: Some(mirror.clone()) }]);
        topics.iter().try_for_each(|source| match self.image.topic_by_name(source.name.as_str()).cloned() {
            Some(topic) if mirror.adopts => self.adopt(&topic, source),
            _ => self.create_topic(source, at),
        })
    }

    /// Returns the first state of a topic whose partitions can begin the leader epoch `next`.
    fn following(&self, source: &SourceTopic, next: LeaderEpoch) -> Result<TopicMirror, CommandError> {
        topics::check_not_internal(source.name.as_str())?;
        let epoch = source.leader_epoch.get().max(0);
        if epoch > SOURCE_EPOCH_MAX {
            return Err(invalid(format!("topic {} has leader epoch {epoch} at the source: too high", source.name)));
        }
        Ok(TopicMirror {
            mirror: Some(self.name.to_owned()),
            source_id: source.id,
            first_epoch: LeaderEpoch::new(epoch + EPOCHS_ABOVE_SOURCE).max(next),
            is_adopted: false,
            state: MirrorState::Following,
            has_fence: false,
            cut_over_failure: None,
            caught_up_at: None,
            has_caught_up: false,
            missed: None,
            cut_offsets: Vec::new(),
        })
    }

    fn create_topic(&mut self, source: &SourceTopic, at: TimestampMs) -> Result<(), CommandError> {
        let replication_factor = self.mirror()?.replication_factor;
        let size = TopicSize { partitions: source.partitions, replication_factor, assignments: &[] };
        let configs = source.configs.clone().unwrap_or_default();
        let mut topic = topics::new_topic(&self.image, self.disks, source.name.as_str(), &size, &configs, self.seed)?;
        let following = self.following(source, self.image.first_leader_epoch(&source.name))?;
        let mirror = TopicMirror { caught_up_at: Some(at), ..following };
        topic.partitions.iter_mut().for_each(|state| begin_partition(&mirror, state));
        topic.mirror = Some(Arc::new(mirror));
        let tiers = tiers::apply_configs(&self.image, &topic)?;
        self.add([Record::TopicCreated { topic }].into_iter().chain(tiers));
        Ok(())
    }

    fn adopt(&mut self, topic: &TopicState, source: &SourceTopic) -> Result<(), CommandError> {
        if let Some(other) = topic.mirror.as_ref().and_then(|mirror| mirror.mirror.as_ref()) {
            let name = &topic.name;
            return Err(invalid(format!(
                "topic {name} belongs to mirror {other}: run `highwater mirror delete {other}`"
            )));
        }
        let mirror = TopicMirror { is_adopted: true, ..self.following(source, next_epoch(topic))? };
        let first_epoch = mirror.first_epoch;
        self.add([Record::TopicMirrorChanged { topic: topic.id, mirror }]);
        self.begin_epoch(topic, first_epoch);
        self.alter_topic(source)
    }

    /// Gives a topic the source's configs and number of partitions.
    fn alter_topic(&mut self, source: &SourceTopic) -> Result<(), CommandError> {
        let none = BTreeMap::new();
        let set = source.configs.as_ref().unwrap_or(&none);
        let changes = ConfigChanges { set, unset: &BTreeSet::new(), lists: &[] };
        let growth = Growth { partitions: source.partitions, must_grow: false, assignments: &[] };
        let altered = topics::alter_topic(&self.image, self.disks, source.name.as_str(), &changes, &growth, self.seed)?;
        self.add(altered.records);
        Ok(())
    }

    fn raise_config_epoch(&mut self) -> Result<(), CommandError> {
        let version = self.image.version;
        self.change_mirror(|mirror| mirror.config_epoch = version)
    }

    fn check_config_epoch(&self, found: MetadataVersion) -> Result<(), CommandError> {
        if found == self.mirror()?.config_epoch {
            Ok(())
        } else {
            Err(invalid("the copy of the source's configs may be outdated, so the mirror reads them again".to_owned()))
        }
    }

    fn follow(
        &mut self,
        source_cluster_id: &str,
        source: &SourceTopic,
        at: TimestampMs,
        config_epoch: MetadataVersion,
    ) -> Result<(), CommandError> {
        let mirror = self.mirror()?;
        if mirror.is_failed_over || mirror.source_cluster_id != source_cluster_id {
            return Ok(());
        }
        match self.image.topic_by_name(source.name.as_str()).and_then(|topic| topic.in_mirror(self.name)) {
            Some(topic) if topic.is_copied() && topic.has_source_id(source.id) => {
                if source.configs.is_some() {
                    self.check_config_epoch(config_epoch)?;
                }
                self.alter_topic(source)
            }
            None if !mirror.excluded.contains(&source.name) && source.configs.is_some() => {
                self.check_config_epoch(config_epoch)?;
                self.create_topic(source, at)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn check_not_failed_over(&self) -> Result<(), CommandError> {
        if self.mirror()?.is_failed_over {
            return Err(invalid(format!("mirror {} has failed over, and copies nothing any more", self.name)));
        }
        Ok(())
    }

    fn check_no_cut_over(&self) -> Result<(), CommandError> {
        match self.topics(|mirror| mirror.attempt().is_some()).first() {
            Some(topic) => {
                Err(invalid(format!("a cut-over of topic {} is in progress; try again after it", topic.name)))
            }
            None => Ok(()),
        }
    }

    fn begin_cut_over(&mut self, topics: &[(TopicId, bool)], timeout_ms: u64) -> Result<(), CommandError> {
        self.check_no_cut_over()?;
        let attempt = self.image.version;
        for (id, has_fence) in topics {
            let (topic, mirror) = self.topic(*id)?;
            let name = &topic.name;
            if let MirrorState::Stopped { why } = &mirror.state {
                return Err(invalid(format!(
                    "topic {name} is stopped, so it may be missing records of the source: {why}"
                )));
            }
            if mirror.is_promoted() {
                continue;
            }
            if mirror.has_fence {
                return Err(invalid(format!("the fence of the last cut-over of {name} is being removed; try again")));
            }
            self.change_topic(*id, |mirror| {
                mirror.state = MirrorState::Closing { attempt, timeout_ms };
                mirror.has_fence = *has_fence;
                mirror.cut_over_failure = None;
            });
        }
        Ok(())
    }

    fn complete_cut_over(
        &mut self,
        attempt: MetadataVersion,
        partitions: &[(TopicId, u32)],
    ) -> Result<(), CommandError> {
        for (id, count) in partitions {
            let (topic, mirror) = self.topic(*id)?;
            if mirror.attempt() != Some(attempt) || topic.partitions.len() != *count as usize {
                return Err(invalid(format!("topic {} has changed during the cut-over", topic.name)));
            }
            self.promote(&topic, false)?;
        }
        Ok(())
    }

    fn fail_over(&mut self, topics: &BTreeSet<TopicId>) -> Result<(), CommandError> {
        self.change_mirror(|mirror| mirror.is_failed_over |= topics.is_empty())?;
        // Queues move without a last copy of their configs.
        self.raise_config_epoch()?;
        topics.iter().try_for_each(|id| self.topic(*id).map(drop))?;
        let mut promoted = self.topics(|mirror| !mirror.is_promoted());
        promoted.retain(|topic| topics.is_empty() || topics.contains(&topic.id));
        promoted.iter().try_for_each(|topic| self.promote(topic, true))
    }

    /// A broker may apply these records one by one. The state comes first, so that nothing is mirrored in the new
    /// epoch.
    fn promote(&mut self, topic: &TopicState, is_fail_over: bool) -> Result<(), CommandError> {
        // The cut-over that made the source take over from this cluster has left its fence here.
        let fence = fence_acl(&topic.name);
        let acls = &self.image.access.acls;
        if self.mirror()?.adopts && acls.contains(&fence) && acls.len() > 1 {
            self.add([Record::AclsDeleted { acls: vec![fence] }]);
        }
        let epoch = next_epoch(topic);
        self.change_topic(topic.id, |mirror| {
            mirror.state = MirrorState::Promoted { epoch, is_fail_over };
            mirror.cut_over_failure = None;
        });
        self.begin_epoch(topic, epoch);
        Ok(())
    }

    fn restart(&mut self, source: &SourceTopic, at: TimestampMs) -> Result<(), CommandError> {
        let name = &source.name;
        self.check_not_failed_over()?;
        let mut source = source.clone();
        let mut cut_over_failure = None;
        if let Some(old) = self.image.topic_by_name(name.as_str()).cloned() {
            let (_, mirror) = self.topic(old.id)?;
            if mirror.is_promoted() {
                return Err(invalid(format!(
                    "topic {name} is promoted, so it may have records that the source does not have"
                )));
            }
            // What the operator has set here, such as tiered storage, also holds for the new copy.
            let mut own = old.configs.clone();
            own.retain(|key, _| !topic_config_is_mirrored(key) && !old.defaulted.contains(key));
            source.configs.get_or_insert_default().extend(own);
            cut_over_failure.clone_from(&mirror.cut_over_failure);
            self.delete_topic(name)?;
        }
        self.change_mirror(|mirror| {
            mirror.excluded.remove(name);
            mirror.excluded_ids.remove(name);
        })?;
        self.create_topic(&source, at)?;
        // The fence of that cut-over may still arrive at the source.
        if let Some(new) = self.image.topic_by_name(name.as_str()).map(|topic| topic.id) {
            self.change_topic(new, |mirror| mirror.cut_over_failure = cut_over_failure);
        }
        Ok(())
    }

    fn delete_topic(&mut self, name: &TopicName) -> Result<(), CommandError> {
        let deleted = topics::delete_topic(&self.image, name.as_str())?;
        self.add(deleted.records.into_iter().filter(|record| !matches!(record, Record::MirrorChanged { .. })));
        Ok(())
    }

    fn delete(&mut self, deletes_topics: bool) -> Result<(), CommandError> {
        self.mirror()?;
        self.check_no_cut_over()?;
        let unpromoted = self.topics(|mirror| !mirror.is_promoted());
        if let Some(topic) = self.topics(|mirror| mirror.is_adopted && !mirror.is_promoted()).first() {
            return Err(invalid(format!(
                "topic {} is adopted, so it has this cluster's own records: make it writable again by a cut-over or a \
                 fail-over, or delete it with `highwater topic delete`",
                topic.name
            )));
        }
        if let Some(topic) = unpromoted.first().filter(|_| !deletes_topics) {
            return Err(invalid(format!(
                "mirror {} has topics that are not promoted, such as {}: keep them by a cut-over or a fail-over, or \
                 delete them with --delete-topics",
                self.name, topic.name
            )));
        }
        unpromoted.iter().try_for_each(|topic| self.delete_topic(&topic.name))?;
        for topic in self.topics(|_| true) {
            self.change_topic(topic.id, |mirror| {
                mirror.mirror = None;
                mirror.cut_offsets.clear();
            });
        }
        self.add([Record::MirrorChanged { name: self.name.to_owned(), mirror: None }]);
        Ok(())
    }
}
