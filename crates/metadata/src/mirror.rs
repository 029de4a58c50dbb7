//! Mirrors: which topics are copied from another cluster, and who may write to them.
//!
//! ```text
//!                  cut-over begins           all records are here
//!   Following ───────────────────► Closing ──────────────────────► Promoted
//!       │     ◄───────────────────    │                               ▲
//!       ▼       cut-over fails        ▼                               │ fail-over, from any state
//!    Stopped ◄────────────────────────┘                               │
//! ```
//!
//! **Invariant**: each leader epoch of a partition has one [`Writer`]. So the offset at which the epoch of the
//! promotion starts, the *cut offset*, separates the source's records from those of this cluster's clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_security::{Acl, Operation, PatternType, Permission, Principal, ResourceType};
use highwater_types::{
    GroupId, LeaderEpoch, MetadataVersion, Offset, PartitionId, ProducerId, TimestampMs, TopicId, TopicName,
};
use serde::{Deserialize, Serialize};

use crate::image::{ClusterImage, TopicState};
use crate::replica_condition::is_default;

/// A read-only topic config that DescribeConfigs returns only if it is asked for by name. Its value is the name of the
/// topic's mirror, unless the topic is promoted. So another cluster can tell whether this one has the original.
pub const MIRRORED_BY_KEY: &str = "highwater.mirrored.by";

/// The distance from the source's leader epochs to the mirror's. Clients ignore metadata with a lower epoch than they
/// know, and no source has this many elections during a move.
pub const EPOCHS_ABOVE_SOURCE: i32 = 1 << 20;

/// The least time for which a mirrored topic keeps records uncompacted. It learns of a change of the source's
/// `cleanup.policy` later than it gets the records that are written after that.
pub(crate) const MIRROR_COMPACTION_LAG_MS: u64 = 300_000;

/// A mirror. Its name is also that of the file in which brokers find the source's address and credentials.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Mirror {
    /// Nothing is copied from a cluster with another id.
    pub source_cluster_id: String,
    /// The regular expression that the whole name of a topic must match.
    pub topics: String,
    /// Topics that match this expression are left out on purpose. Empty: none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exclude_pattern: String,
    /// The same as `topics`, for the ids of groups and queues.
    pub groups: String,
    /// The number of replicas of new topics. In a command, 0 stands for the cluster's default. It stays 0 if that
    /// default is capped at the number of brokers.
    pub replication_factor: u32,
    /// The maximum rate at which each broker fetches from the source.
    pub bytes_per_second_max: Option<u64>,
    /// The source has taken over from this cluster, so its records may have this cluster's producer ids.
    pub adopts: bool,
    /// No more topics and offsets are copied.
    pub is_failed_over: bool,
    /// The mirror's topics that an operator has deleted. They are not created again.
    pub excluded: BTreeSet<TopicName>,
    /// The ids that the `excluded` topics had at the source. They tell a later topic of the same name from these.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub excluded_ids: BTreeMap<TopicName, TopicId>,
    /// Fences late copies of configs. A broker notes this epoch before it reads configs at the source, and its update
    /// is rejected if the epoch has been raised since.
    #[serde(default, skip_serializing_if = "is_default")]
    pub config_epoch: MetadataVersion,
}

/// The state of a topic that has, or had, its records from another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicMirror {
    /// `None`: the topic is promoted, and its mirror is deleted.
    pub mirror: Option<String>,
    /// The topic's id at the source. Nil if the source has no topic ids.
    pub source_id: TopicId,
    /// The first leader epoch in which records are mirrored. It is far above all epochs of the source.
    pub first_epoch: LeaderEpoch,
    /// The topic had records and offsets of its own before it was mirrored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_adopted: bool,
    pub state: MirrorState,
    /// A cut-over may have created the [fence](fence_acl) at the source. It is removed unless the cut-over succeeds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_fence: bool,
    /// Why the last cut-over has failed. While this is set, the manager reports a fence that arrives late.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut_over_failure: Option<String>,
    /// The topic has all records that the source had at this time, or it was empty then. `None`: not known.
    pub caught_up_at: Option<TimestampMs>,
    /// All partitions have caught up once. Records that the source deletes before they are copied count as missed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_caught_up: bool,
    /// The last records that the source deleted before they were copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed: Option<MissedRecords>,
    /// The cut offset of each partition, once its leader has reported it. A log forgets its own once retention has
    /// passed it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cut_offsets: Vec<Option<Offset>>,
}

/// The stage of a mirrored topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum MirrorState {
    Following,
    /// A cut-over waits for the source's last records. All topics of one command have the same `attempt`.
    Closing {
        attempt: MetadataVersion,
        timeout_ms: u64,
    },
    /// The topic can't be kept equal to the source's. It keeps its records, and gets no more.
    Stopped {
        why: String,
    },
    /// Clients write to the topic, from leader epoch `epoch` on.
    Promoted {
        epoch: LeaderEpoch,
        is_fail_over: bool,
    },
}

/// The offsets `from..to` of a partition, which the source deleted before they were copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedRecords {
    pub partition: PartitionId,
    pub from: Offset,
    pub to: Offset,
    pub at: TimestampMs,
}

/// Who may change the log of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    Clients,
    Mirror,
    /// The topic is stopped, or the partition has yet to begin the leader epoch of its next writer.
    Nobody,
}

/// A topic as the source describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceTopic {
    pub name: TopicName,
    /// Nil if the source has no topic ids.
    pub id: TopicId,
    pub partitions: u32,
    /// The highest leader epoch of its partitions.
    pub leader_epoch: LeaderEpoch,
    /// The values of the configs that mirrors copy. `None`: they were not asked for.
    pub configs: Option<BTreeMap<String, String>>,
}

/// An operator's change of a mirror.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorCommand {
    /// Creates the mirror and its first topics. If the mirror [adopts](Mirror::adopts), topics that exist become its
    /// own.
    Create {
        mirror: Mirror,
        topics: Vec<SourceTopic>,
        at: TimestampMs,
        validate_only: bool,
    },
    SetRate {
        bytes_per_second_max: Option<u64>,
    },
    /// Replaces the patterns that are given. Topics that the mirror has already stay in it.
    SetPatterns {
        topics: Option<String>,
        exclude: Option<String>,
        groups: Option<String>,
    },
    /// Begins a cut-over of these topics, each with whether it needs a fence.
    CutOver {
        topics: Vec<(TopicId, bool)>,
        timeout_ms: u64,
    },
    /// Promotes these topics as they are. Without topics, promotes all, and ends the copying of topics and offsets.
    FailOver {
        topics: BTreeSet<TopicId>,
    },
    /// Deletes these topics, unless they are deleted already, and creates them again without records.
    Restart {
        topics: Vec<SourceTopic>,
        at: TimestampMs,
    },
    /// Deletes the mirror. Fails if it has topics that are not promoted, unless these are to be deleted too.
    Delete {
        deletes_topics: bool,
    },
}

/// A change that follows from what a broker has seen at a mirror's source. An outdated one changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorUpdate {
    /// Creates a topic, or gives it the source's partitions and configs.
    Follow {
        source_cluster_id: String,
        topic: SourceTopic,
        at: TimestampMs,
        config_epoch: MetadataVersion,
    },
    /// Gives a queue the source's configs. The queue must still have the configs `previous`. Changes nothing if a
    /// client has set configs of the queue here.
    FollowQueue {
        queue: GroupId,
        previous: BTreeMap<String, String>,
        set: BTreeMap<String, String>,
        config_epoch: MetadataVersion,
    },
    /// Raises [`Mirror::config_epoch`].
    RaiseConfigEpoch,
    Stop {
        topic: TopicId,
        first_epoch: LeaderEpoch,
        why: String,
    },
    /// Completes a cut-over. `partitions` has the number of partitions that were found complete in each of its topics.
    Promote {
        attempt: MetadataVersion,
        partitions: Vec<(TopicId, u32)>,
    },
    CutOverFailed {
        attempt: MetadataVersion,
        why: String,
    },
    FenceRemoved {
        topics: Vec<TopicId>,
    },
    CaughtUp {
        topics: Vec<(TopicId, TimestampMs)>,
    },
    /// Lowers [`TopicMirror::cut_offsets`], if the topic was promoted in `epoch`.
    CutOffsets {
        topic: TopicId,
        epoch: LeaderEpoch,
        offsets: Vec<(PartitionId, Offset)>,
    },
    Missed {
        topic: TopicId,
        missed: MissedRecords,
    },
}

impl TopicMirror {
    /// Returns who may change the log of a partition in this leader epoch.
    pub fn writer(&self, leader_epoch: LeaderEpoch) -> Writer {
        match self.promotion_epoch() {
            Some(epoch) if leader_epoch >= epoch => Writer::Clients,
            None if self.is_copied() && leader_epoch >= self.first_epoch => Writer::Mirror,
            _ => Writer::Nobody,
        }
    }

    /// Returns the first leader epoch in which clients write. `None`: the topic is not promoted.
    pub fn promotion_epoch(&self) -> Option<LeaderEpoch> {
        if let MirrorState::Promoted { epoch, .. } = self.state { Some(epoch) } else { None }
    }

    pub fn cut_offset(&self, partition: PartitionId) -> Option<Offset> {
        *self.cut_offsets.get(partition.get() as usize)?
    }

    pub fn is_promoted(&self) -> bool {
        self.promotion_epoch().is_some()
    }

    /// Returns whether the source's records are being copied.
    pub fn is_copied(&self) -> bool {
        matches!(self.state, MirrorState::Following | MirrorState::Closing { .. })
    }

    /// Returns the number of the cut-over that is in progress.
    pub fn attempt(&self) -> Option<MetadataVersion> {
        if let MirrorState::Closing { attempt, .. } = self.state { Some(attempt) } else { None }
    }

    /// Returns whether the last cut-over has failed, and its fence counts as removed.
    pub fn is_cut_over_undone(&self) -> bool {
        self.cut_over_failure.is_some() && !self.has_fence
    }

    /// Returns whether the source's topic with this id is the one that is mirrored, as far as the source has ids.
    pub fn has_source_id(&self, id: TopicId) -> bool {
        id == self.source_id || id.is_nil() || self.source_id.is_nil()
    }
}

/// Returns the ACL by which a cut-over keeps the source's producers from writing to a topic.
pub fn fence_acl(topic: &TopicName) -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        name: topic.as_str().to_owned(),
        pattern_type: PatternType::Literal,
        principal: Principal::everybody(),
        host: "*".to_owned(),
        operation: Operation::Write,
        permission: Permission::Deny,
    }
}

/// Fails unless `name` can be the name of a mirror, and so of a file.
pub fn check_mirror_name(name: &str) -> Result<(), String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
    if (1..=64).contains(&name.len()) && name.chars().all(is_allowed) {
        Ok(())
    } else {
        Err(format!("{name:?} is not a valid name for a mirror: use 1 to 64 letters, digits, '-' and '_'"))
    }
}

impl TopicState {
    /// Returns the topic's state in its mirror, unless it is an ordinary topic or is promoted.
    pub fn unpromoted_mirror(&self) -> Option<&TopicMirror> {
        self.mirror.as_deref().filter(|mirror| !mirror.is_promoted())
    }

    /// Returns the topic's state in the mirror `name`.
    pub fn in_mirror(&self, name: &str) -> Option<&TopicMirror> {
        self.mirror.as_deref().filter(|mirror| mirror.mirror.as_deref() == Some(name))
    }
}

impl ClusterImage {
    /// Returns the topics of a mirror, also the promoted ones.
    pub fn mirror_topics<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a Arc<TopicState>, &'a TopicMirror)> {
        self.topics.values().filter_map(move |topic| Some((topic, topic.in_mirror(name)?)))
    }

    /// Returns whether a producer id is in the range of 2^40 ids from which this cluster gives out its own.
    pub fn is_own_producer_id(&self, id: ProducerId) -> bool {
        id.get() >> 40 == self.next_producer_id.0.get() >> 40
    }

    /// Stops all topics that are not promoted, after a restore of the metadata. The lost history may have promoted
    /// them, so their fences stay, and are not reported as late ones.
    pub(crate) fn stop_mirrored_topics(&mut self) {
        let why = "the cluster's metadata was restored from an older copy, so clients may have written to the topic";
        for id in Vec::from_iter(self.topics.keys().copied()) {
            let Some(mirror) = self.topics[&id].unpromoted_mirror() else { continue };
            let state = MirrorState::Stopped { why: why.to_owned() };
            let stopped = TopicMirror { state, has_fence: false, cut_over_failure: None, ..mirror.clone() };
            self.topics.settings_mut(id).expect("the topic exists").mirror = Some(Arc::new(stopped));
        }
    }
}
