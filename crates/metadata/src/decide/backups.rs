//! Decides how topics are restored from the bucket, and who deletes the objects of their sources.

use highwater_types::backup::RestoredPartition;
use highwater_types::{LeaderEpoch, TimestampMs, TopicId, TopicPartition};

use super::topics::{TopicSize, check_not_internal, new_topic};
use super::{Decision, LEADER_EPOCHS_SKIPPED, mix, tiers};
use crate::backup::{BackupChange, CatalogRegistration, TopicRestore};
use crate::command::CommandResponse;
use crate::disks::ClusterDisks;
use crate::error::CommandError;
use crate::image::ClusterImage;
use crate::record::Record;
use crate::shared_objects::BorrowedObjects;
use crate::tier::{DeletedObjects, Purge, TierState};

fn record(change: BackupChange) -> Record {
    Record::BackupChanged { change, catalog: None }
}

/// Chooses the cluster's generation, once.
pub(super) fn begin_backups(image: &ClusterImage, seed: u64) -> Decision {
    let chosen = image.backups.generation.is_none().then(|| record(BackupChange::GenerationChosen(mix(seed) as u32)));
    Decision::new(chosen.into_iter().collect(), CommandResponse::Done)
}

/// Registers `next` unless there is a later registration than `previous`. A broker with stale metadata would take its
/// own cluster's catalog for a foreign one.
pub(super) fn register_catalog(
    image: &ClusterImage,
    previous: Option<&CatalogRegistration>,
    next: &CatalogRegistration,
) -> Decision {
    let known = previous.map(|previous| previous.number);
    if image.backups.last_catalog.as_ref().map(|last| last.number) > known {
        return Decision::new(Vec::new(), CommandResponse::Done);
    }
    let change = image.backups.generation.map(BackupChange::GenerationChosen);
    let registered = change.map(|change| Record::BackupChanged { change, catalog: Some(next.clone()) });
    Decision::new(registered.into_iter().collect(), CommandResponse::Done)
}

/// Creates a topic together with its records, so that no broker ever sees it empty.
///
/// The leader epochs skip those that the source may have used after its last upload. So a consumer that has read
/// further there detects the truncation.
pub(super) fn restore_topic(
    image: &ClusterImage,
    disks: &ClusterDisks,
    restore: &TopicRestore,
    seed: u64,
) -> Result<Decision, CommandError> {
    check_not_internal(&restore.name)?;
    if let Some(topic) = image.topic_by_name(&restore.name)
        && let Some(origin) = image.backups.origins.get(&topic.id).filter(|origin| origin.source == restore.source)
    {
        let is_used = image.tiers.topics.contains_key(&topic.id) || !origin.snapshots.is_empty();
        let records =
            if origin.inherited.is_empty() { inherit(image, topic.id, restore, is_used)? } else { Vec::new() };
        return Ok(Decision::new(records, CommandResponse::Done));
    }
    let mut sources = restore.history.writers.iter().chain([&restore.source]);
    if sources.any(|source| image.tiers.purges.get(source).is_some_and(|purge| purge.is_started)) {
        return Err(reject(restore, "its objects are being deleted already"));
    }
    let partitions = u32::try_from(restore.partitions.len()).unwrap_or(u32::MAX);
    let size = TopicSize { partitions, replication_factor: restore.replication_factor, assignments: &[] };
    let configs = image.cluster_configs.shield_from_defaults(restore.configs.clone());
    let mut topic = new_topic(image, disks, &restore.name, &size, &configs, seed)?;
    for (state, source) in topic.partitions.iter_mut().zip(&restore.partitions) {
        let after_source = LeaderEpoch::new(source.leader_epoch.get().saturating_add(LEADER_EPOCHS_SKIPPED));
        state.leader_epoch = state.leader_epoch.max(after_source);
        // The restored records keep their leader epochs.
        state.first_epoch = LeaderEpoch::FIRST;
    }
    let mut records = tiers::apply_configs(image, &topic)?;
    let is_tiered = topic.config().tier.is_enabled;
    let mut partitions = Vec::new();
    let mut snapshots = Vec::new();
    for ((tp, state), source) in topic.iter().zip(&restore.partitions) {
        let uploaded_at = source.newest.as_ref().map(|newest| newest.uploaded_at);
        partitions.push(RestoredPartition { start: source.start, end: source.end(), uploaded_at });
        if is_tiered {
            let state =
                TierState { leader_epoch: state.leader_epoch, deleted: DeletedObjects::default(), ..source.clone() };
            records.push(Record::TierChanged { partition: tp, state });
        } else {
            snapshots.extend(source.newest.clone().map(|snapshot| (tp.partition, snapshot)));
        }
    }
    let is_used = is_tiered || !snapshots.is_empty();
    records.push(record(BackupChange::TopicRestored {
        topic: topic.id,
        source: restore.source,
        partitions,
        snapshots,
        history: restore.history.clone(),
    }));
    records.extend(inherit(image, topic.id, restore, is_used)?);
    // A broker may apply an image from between two records, so the topic comes last.
    records.push(Record::TopicCreated { topic });
    Ok(Decision::new(records, CommandResponse::Done))
}

/// Makes `topic` the only owner of the directories of its source. Unless their objects are used, they are purged.
fn inherit(
    image: &ClusterImage,
    topic: TopicId,
    restore: &TopicRestore,
    is_used: bool,
) -> Result<Vec<Record>, CommandError> {
    let TopicRestore { source, inherited, .. } = restore;
    if inherited.is_empty() {
        return Ok(Vec::new());
    }
    let overlaps = |directories: &[String]| directories.iter().any(|directory| inherited.contains(directory));
    let mut topics = image.topics.values();
    if let Some(owner) = topics.find(|other| other.id == *source || overlaps(image.inherited_directories(other.id))) {
        return Err(reject(
            restore,
            &format!("topic {} owns its objects, so it can only read them, without --own", owner.name),
        ));
    }
    if let Some((owner, _)) = image.tiers.purges.iter().find(|(id, purge)| *id != source && overlaps(&purge.inherited))
    {
        return Err(reject(restore, &format!("the deleted topic {owner} owns its objects; restore that one")));
    }
    let mut records = vec![record(BackupChange::Inherited { topic, directories: inherited.clone() })];
    match image.tiers.purges.get(source) {
        Some(purge) if purge.is_started => return Err(reject(restore, "its objects are being deleted already")),
        _ if !is_used => records.push(purge_source(image, *source, inherited)),
        Some(_) => records.push(Record::PurgeChanged { topic: *source, purge: None }),
        None => {}
    }
    Ok(records)
}

/// Notes that a partition does not need the snapshot of its source any more. After the last partition, inherited
/// snapshots are purged like those of a deleted topic.
pub(super) fn release_snapshot(image: &ClusterImage, tp: TopicPartition) -> Decision {
    let mut records = Vec::new();
    if let Some(origin) = image.backups.origins.get(&tp.topic)
        && origin.snapshots.contains_key(&tp.partition)
    {
        records.push(record(BackupChange::SnapshotReleased(tp)));
        if origin.snapshots.len() == 1 && !origin.inherited.is_empty() {
            records.push(purge_source(image, origin.source, &origin.inherited));
        }
    }
    Decision::new(records, CommandResponse::Done)
}

fn purge_source(image: &ClusterImage, source: TopicId, directories: &[String]) -> Record {
    let deleted_at = Some(TimestampMs::NONE);
    let inherited = directories.to_vec();
    let purge =
        Purge { since: image.version, deleted_at, inherited, is_started: false, borrowed: BorrowedObjects::default() };
    Record::PurgeChanged { topic: source, purge: Some(purge) }
}

fn reject(restore: &TopicRestore, why: &str) -> CommandError {
    CommandError::InvalidRequest { message: format!("topic {} can't be restored: {why}", restore.name) }
}
