//! Decides how topics begin and stop to use the bucket, and which changes of their tiers are committed.

use std::collections::BTreeMap;

use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, BrokerId, LeaderEpoch, MetadataVersion, TierConfig, TimestampMs, TopicId};

use super::leaders::hand_over;
use super::topics::invalid_config;
use super::{Decision, LEADER_EPOCHS_SKIPPED, check_broker_epoch};
use crate::{
    ClusterImage, CommandError, CommandResponse, NewestObject, PartitionState, Purge, Record, TierCommit, TierState,
    TopicState,
};

/// Checks the configs that `topic` is about to get, and returns the records that follow from them. `image` has the
/// earlier configs, unless the topic is new.
pub(super) fn apply_configs(image: &ClusterImage, topic: &TopicState) -> Result<Vec<Record>, CommandError> {
    let id = topic.id;
    let name = &topic.name;
    let config = topic.config();
    let before = tier_config(image, id);
    let after = config.tier;
    let reject = |why: &str| Err(invalid_config(format!("topic {name}: {why}")));
    if after.is_enabled && config.cleanup_policy.compacts() {
        return reject("a compacted topic can't have remote.storage.enable=true; backup.enable=true backs it up");
    }
    if after.is_backed_up && (before.is_enabled || after.is_enabled) {
        return reject(
            "a topic with remote.storage.enable=true is backed up already, and can't have backup.enable=true",
        );
    }
    if after.is_enabled && before.is_backed_up {
        return reject("set backup.enable=false first, in a change of its own, so that its snapshots are deleted");
    }
    if !after.is_backed_up && topic.iter().any(|(tp, _)| image.source_snapshot(tp).is_some()) {
        return reject("it needs backup.enable=true until its restore is complete; try again later");
    }
    if after.uses_bucket() && image.tiers.purges.contains_key(&id) {
        if let Some(reader) = image.purge_waits_for(id) {
            return reject(&format!("its earlier objects must be deleted first, and {reader} still reads them"));
        }
        return reject("its earlier objects are still being deleted from the bucket; try again later");
    }
    if before.is_enabled && !after.is_enabled {
        let may_have_objects = topic.iter().any(|(tp, state)| {
            image.tier(tp).is_some_and(|tier| tier.newest.is_some() || tier.is_unverified(state.leader_epoch))
        });
        // The leader's log proves nothing: another replica may start at the tier's end, and lead later.
        if may_have_objects {
            return reject(
                "it has records in the bucket, which replicas do not copy back. Set remote.log.copy.disable=true, and \
                 disable tiering once they have expired, or once `highwater topic delete-records` has removed them",
            );
        }
    }
    if before.is_backed_up && !after.uses_bucket() && !after.deletes_on_disable {
        return reject(
            "without backup.enable=true its snapshots would be deleted immediately. To delete them, also set \
             remote.log.delete.on.disable=true",
        );
    }
    Ok(follow_configs(image, topic))
}

/// Returns the records that follow from the configs that `topic` is about to get, without any check.
fn follow_configs(image: &ClusterImage, topic: &TopicState) -> Vec<Record> {
    let before = tier_config(image, topic.id);
    let after = topic.config().tier;
    let mut records = match (before.is_enabled, after.is_enabled) {
        (false, true) => vec![Record::TieringEnabled { topic: topic.id, inherited: Vec::new() }],
        (true, false) => vec![Record::TieringDisabled { topic: topic.id }],
        _ => Vec::new(),
    };
    if before.uses_bucket() && !after.uses_bucket() {
        records.push(schedule_purge(image, topic.id, None));
    }
    records
}

fn tier_config(image: &ClusterImage, topic: TopicId) -> TierConfig {
    image.topic(topic).map_or_else(TierConfig::default, |topic| topic.config().tier)
}

/// Lets a new partition of an existing topic skip the leader epochs that restores of the metadata have skipped. The
/// lost history may have had the partition, with objects. So its tier must be unverified, and its objects must be the
/// later ones.
pub(super) fn skip_lost_epochs(image: &ClusterImage, state: &mut PartitionState) {
    let restorations = i32::try_from(image.restorations).unwrap_or(i32::MAX);
    let skipped = LEADER_EPOCHS_SKIPPED.saturating_mul(restorations);
    state.leader_epoch = LeaderEpoch::new(state.leader_epoch.get().saturating_add(skipped));
}

/// Returns the record that schedules the deletion of the objects of a topic that is being deleted, if it has any.
pub(super) fn purge_deleted(image: &ClusterImage, topic: &TopicState) -> Option<Record> {
    topic.config().tier.uses_bucket().then(|| schedule_purge(image, topic.id, Some(TimestampMs::NONE)))
}

fn schedule_purge(image: &ClusterImage, topic: TopicId, deleted_at: Option<TimestampMs>) -> Record {
    let inherited = image.inherited_directories(topic).to_vec();
    let borrowed = deleted_at.map(|_| image.borrowed_by(topic)).unwrap_or_default();
    Record::PurgeChanged {
        topic,
        purge: Some(Purge { since: image.version, deleted_at, inherited, is_started: false, borrowed }),
    }
}

/// Starts a purge, or removes it if it `is_complete`. Fails if the purge is not pending any more, or has to wait.
pub(super) fn advance_purge(
    image: &ClusterImage,
    topic: TopicId,
    since: MetadataVersion,
    is_complete: bool,
) -> Result<Decision, CommandError> {
    let Some(purge) = image.tiers.purges.get(&topic).filter(|purge| purge.since == since) else {
        return Err(CommandError::InvalidRequest { message: format!("the purge of topic {topic} is not pending") });
    };
    if let Some(reader) = image.purge_waits_for(topic) {
        let message = format!("{reader} still reads the objects of topic {topic}");
        return Err(CommandError::InvalidRequest { message });
    }
    // A record is written also if nothing changes: only its commit proves that this controller is still the active one.
    let purge = (!is_complete).then(|| Purge { is_started: true, ..purge.clone() });
    Ok(Decision::new(vec![Record::PurgeChanged { topic, purge }], CommandResponse::Done))
}

/// Accepts or rejects each commit by itself. A later commit of a partition builds on the earlier ones.
pub(super) fn commit_tiers(
    image: &ClusterImage,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
    commits: &[TierCommit],
) -> Result<Decision, CommandError> {
    check_broker_epoch(image, broker, broker_epoch)?;
    let mut changed = BTreeMap::new();
    let mut handed_over = BTreeMap::new();
    let mut apply = |commit: &TierCommit| {
        let tp = commit.partition;
        let state = image
            .partition(tp)
            .filter(|state| (state.leader(), state.leader_epoch) == (Some(broker), commit.leader_epoch))?;
        image.tiers.topics.get(&tp.topic).filter(|tiers| tiers.since == commit.since)?;
        let next = next_state(changed.get(&tp).or(image.tier(tp))?, commit)?;
        changed.insert(tp, next);
        handed_over.extend(hand_over(image, state, &commit.successors).map(|state| (tp, state)));
        Some(())
    };
    let accepted: Vec<bool> = commits.iter().map(|commit| apply(commit).is_some()).collect();
    reach::mark_if(accepted.contains(&false), Mark::TierCommitRejected);
    let tiers = changed.into_iter().map(|(partition, state)| Record::TierChanged { partition, state });
    let leaders = handed_over.into_iter().map(|(partition, state)| Record::PartitionChanged { partition, state });
    let records = tiers.chain(leaders).collect();
    Ok(Decision::new(records, CommandResponse::TiersCommitted { accepted }))
}

/// Returns `None` if the commit was made for another state than `current`.
fn next_state(current: &TierState, commit: &TierCommit) -> Option<TierState> {
    let replace = |previous: &Option<String>, object| {
        (*previous == current.newest_key() || object == current.newest).then_some(object)
    };
    let newest = match &commit.newest {
        NewestObject::Listed { previous, object } => replace(previous, object.clone())?,
        NewestObject::Unchanged | NewestObject::Uploaded { .. } if current.is_unverified(commit.leader_epoch) => {
            return None;
        }
        NewestObject::Unchanged => current.newest.clone(),
        NewestObject::Uploaded { object, .. } if object.end < current.end() => return None,
        NewestObject::Uploaded { previous, object } => replace(previous, Some(object.clone()))?,
    };
    let start = current.start.max(commit.start);
    let newest = newest.filter(|newest| newest.end > start);
    let bytes = if newest.is_some() { commit.bytes.unwrap_or(current.bytes) } else { 0 };
    let scrub = commit.scrub.as_ref().or(current.scrub.as_ref()).filter(|_| newest.is_some()).cloned();
    Some(TierState {
        start,
        newest,
        bytes,
        leader_epoch: commit.leader_epoch,
        deleted: commit.deleted.as_ref().unwrap_or(&current.deleted).clone(),
        scrub,
    })
}
