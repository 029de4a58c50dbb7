//! The committed state of the records in the bucket. `docs/internals/tier.md` has the design.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use highwater_types::{
    BrokerId, LeaderEpoch, MetadataVersion, Offset, PartitionId, PersistentMap, TimestampMs, TopicId, TopicPartition,
};
use serde::{Deserialize, Serialize};

use crate::decide::LEADER_EPOCHS_SKIPPED;
use crate::{BorrowedObjects, ClusterImage};

/// The tiers of all topics.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tiers {
    /// An entry for each topic with `remote.storage.enable=true`.
    pub topics: PersistentMap<TopicId, Arc<TopicTiers>>,
    /// The topics whose objects are to be deleted.
    pub purges: BTreeMap<TopicId, Purge>,
}

/// The tiers of one topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicTiers {
    /// The version at which tiering was enabled. Commits state it, because objects from before it are purged.
    pub since: MetadataVersion,
    /// The partitions that have had a commit.
    pub partitions: BTreeMap<PartitionId, TierState>,
    /// The directories (`CLUSTER/TOPIC_ID`) that a restore has taken over. The topic deletes their objects as its own.
    pub inherited: Vec<String>,
}

/// The tier of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierState {
    /// Retention or delete-records has deleted the records before this offset.
    pub start: Offset,
    /// The object that ends the tier, after `start`. `None`: the tier has no records.
    pub newest: Option<TierObject>,
    /// The bytes of batches in the tier's objects, for display. It follows a new start with a delay.
    pub bytes: u64,
    /// The leader epoch of the last commit.
    pub leader_epoch: LeaderEpoch,
    #[serde(default)]
    pub deleted: DeletedObjects,
    /// `None`: no pass has begun since the tier got its first object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub: Option<TierScrub>,
}

/// The progress of the scrubber in a tier, so that the next leader continues it. A *pass* verifies the objects in the
/// order of their offsets. No deletion of an object depends on this state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierScrub {
    /// When the latest pass began.
    pub began_at: TimestampMs,
    /// The offsets that the latest pass has yet to verify. `None` once that pass has ended.
    pub remaining: Option<Range<Offset>>,
    /// When the last pass ended, and no object was left `unreadable`. Before that, when the first pass began.
    pub verified_at: TimestampMs,
    /// The offsets from the first to the last object that was found missing or corrupt, and is not replaced. Objects in
    /// between may be intact. A replica whose log starts before the end suspends its local retention, because it may
    /// have the last copy.
    pub lost: Option<Range<Offset>>,
    /// The objects that the scrubber has skipped, and has not verified since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable: Option<UnreadableObjects>,
}

/// Objects that can't be read although the store responds to other calls, for example because they are archived or
/// denied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadableObjects {
    /// The offsets from the first to the last such object. Objects in between may be intact.
    pub offsets: Range<Offset>,
    /// The error of the first one.
    pub error: String,
}

/// The progress in deleting a tier's expired objects. Leaders look for such objects only while they have not deleted
/// all, so a restart does not delete what an operator has undeleted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeletedObjects {
    /// The objects that end at or before this offset were deleted, unless they are kept.
    pub end: Offset,
    /// The offsets whose objects were left, because other topics read them.
    pub kept: Vec<Range<Offset>>,
}

/// The newest object of a tier, with the facts that replicas need while the bucket is unreachable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierObject {
    pub key: String,
    /// The size of the object.
    pub bytes: u64,
    /// The offset after the object's last record.
    pub end: Offset,
    /// The leader epoch of that record.
    pub last_epoch: LeaderEpoch,
    /// No record of the whole tier has a later timestamp.
    pub max_timestamp: TimestampMs,
    /// The cluster's time when the upload began.
    pub uploaded_at: TimestampMs,
}

/// The pending deletion of all objects of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purge {
    /// The version of the decision. It tells this purge from an earlier one of the same topic.
    pub since: MetadataVersion,
    /// When the topic was deleted. `None`: the topic exists, and has stopped using the bucket.
    pub deleted_at: Option<TimestampMs>,
    /// See [`TopicTiers::inherited`].
    pub inherited: Vec<String>,
    /// A broker may be deleting the objects, so the purge can't be cancelled.
    pub is_started: bool,
    /// The objects of other topics that a restore of the deleted topic would read.
    #[serde(default)]
    pub borrowed: BorrowedObjects,
}

/// A leader's request to change its tier. Repeating it has no further effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierCommit {
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    /// See [`TopicTiers::since`].
    pub since: MetadataVersion,
    /// The new start. A higher current one stays.
    pub start: Offset,
    /// The new [`TierState::bytes`]. `None`: unchanged.
    pub bytes: Option<u64>,
    pub newest: NewestObject,
    /// The new [`TierState::deleted`]. `None`: unchanged.
    pub deleted: Option<DeletedObjects>,
    /// The new [`TierState::scrub`]. `None`: unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub: Option<TierScrub>,
    /// Followers whose logs have records of a lost object that the leader lacks. The first one that can lead is
    /// elected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub successors: Vec<BrokerId>,
}

/// The change of a tier's newest object. `previous` is the key of the current one, for a compare-and-set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum NewestObject {
    Unchanged,
    /// The leader has uploaded an object that continues the tier.
    Uploaded {
        previous: Option<String>,
        object: TierObject,
    },
    /// The leader has listed the bucket. Only this change is accepted for an unverified tier.
    Listed {
        previous: Option<String>,
        object: Option<TierObject>,
    },
}

impl TierState {
    /// The state before the first commit.
    pub const EMPTY: Self = Self {
        start: Offset::ZERO,
        newest: None,
        bytes: 0,
        leader_epoch: LeaderEpoch::FIRST,
        deleted: DeletedObjects { end: Offset::ZERO, kept: Vec::new() },
        scrub: None,
    };

    /// Returns the offset below which all records are in the bucket, or deleted.
    pub fn end(&self) -> Offset {
        self.newest.as_ref().map_or(self.start, |newest| newest.end)
    }

    pub fn newest_key(&self) -> Option<String> {
        self.newest.as_ref().map(|newest| newest.key.clone())
    }

    /// Returns whether the metadata was restored from an older copy since the last commit, so that the bucket may have
    /// newer objects (T53). `leader_epoch` is the partition's current one, and each restore skips leader epochs.
    pub fn is_unverified(&self, leader_epoch: LeaderEpoch) -> bool {
        leader_epoch.get().saturating_sub(self.leader_epoch.get()) >= LEADER_EPOCHS_SKIPPED
    }
}

impl Tiers {
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.purges.is_empty()
    }

    /// Returns the topics whose tiers differ from those in `before`.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = TopicId> + 'a {
        self.topics.changes_since(&before.topics).map(|(id, ..)| *id)
    }
}

impl ClusterImage {
    /// Returns the tier of a partition. `None` if its topic is not tiered.
    pub fn tier(&self, tp: TopicPartition) -> Option<&TierState> {
        static EMPTY: TierState = TierState::EMPTY;
        Some(self.tiers.topics.get(&tp.topic)?.partitions.get(&tp.partition).unwrap_or(&EMPTY))
    }
}
