//! Mirrors, which copy topics and groups from another cluster.

use std::time::Duration;

use highwater_types::{Offset, PartitionId};
use serde::Serialize;

use crate::json;

/// The state of a mirror.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct MirrorStatus {
    /// The mirror's name.
    pub name: String,
    /// The bootstrap addresses of the source, in the settings of the brokers that have responded.
    pub source_addresses: Vec<String>,
    /// The id of the cluster from which it copies.
    pub source_cluster_id: String,
    /// The regular expression that selects the topics.
    pub topic_pattern: String,
    /// The regular expression for the topics that are left out on purpose. Empty: none.
    pub exclude_pattern: String,
    /// The regular expression that selects the groups and queues.
    pub group_pattern: String,
    /// The rate limit of each broker.
    pub bytes_per_second_max: Option<u64>,
    /// The rate at which all brokers together have copied records in the last seconds.
    pub bytes_per_second: u64,
    /// The mirror copies nothing any more.
    pub is_failed_over: bool,
    /// Why brokers can't use the source, and which of its topics are not mirrored. Each is a sentence without a full
    /// stop.
    pub problems: Vec<String>,
    /// The topics, by name.
    pub topics: Vec<MirrorTopicStatus>,
    /// The groups and queues that have offsets in these topics at the source, or whose members wait here.
    pub groups: Vec<MirrorGroupStatus>,
    /// What would be lost if the source were abandoned now.
    pub losses: Vec<MirrorLoss>,
}

/// Something that the source has, and that is, or may be, missing from this cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct MirrorLoss {
    /// Decides which steps stop at the loss.
    pub kind: MirrorLossKind,
    /// The mirrored topics that it concerns. Empty: the mirror as a whole.
    pub topics: Vec<String>,
    /// The loss and its remedy. A sentence without a full stop.
    pub description: String,
}

/// The kinds of [`MirrorLoss`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorLossKind {
    /// A topic has yet to get some records.
    RecordsNotCopied,
    /// A topic is stopped, so either cluster may have records that the other one does not have.
    TopicStopped,
    /// A promoted topic will never get some records of the source.
    RecordsLeftAtSource,
    /// A group's offsets may still change at the source, or can't be copied.
    GroupOffsets,
    /// An application would not continue as it ran at the source: it needs other topics, configs or offsets.
    ApplicationState,
    /// The mirror has a problem that may hide other losses, such as a topic that it can't create.
    Unknown,
}

/// The steps that check a mirror's losses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MirrorStep {
    /// Compares both clusters. It finds out by itself which records are not copied.
    Verify,
    /// Promotes topics. It waits for their last records, and offsets are still copied afterwards.
    CutOver,
    /// Promotes topics as they are.
    FailOver,
    /// Deletes a mirror whose topics are promoted.
    Delete,
    /// Deletes a mirror with the topics that are not promoted, so the source must still have them.
    Abandon,
}

/// The stage of a mirrored topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorTopicState {
    /// The source's records are copied, and producers are rejected.
    #[default]
    Following,
    /// A cut-over waits for the source's last records.
    Closing,
    /// The topic can't be kept equal to the source's. It keeps its records, and gets no more.
    Stopped,
    /// Producers write to the topic, after a cut-over or a fail-over.
    Promoted,
}

/// The state of a mirrored topic.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct MirrorTopicStatus {
    /// The topic's name.
    pub topic: String,
    /// The topic's stage.
    pub state: MirrorTopicState,
    /// Why the topic is stopped, or why some partitions are not copied now.
    pub problem: Option<String>,
    /// Why the last cut-over has failed.
    pub cut_over_failure: Option<String>,
    /// The source has an ACL that denies writes to the topic: that of a cut-over, or any after a failed cut-over.
    pub is_fenced: bool,
    /// The source has deleted records before they were copied, within the last day. This text names the last of them.
    pub missed_records: Option<String>,
    /// The time since the source last got a record. `None`: it got none while the current leaders watched it.
    #[serde(rename = "source_written_ms_ago", serialize_with = "json::optional_milliseconds")]
    pub source_written_ago: Option<Duration>,
    /// All partitions, in the order of their numbers.
    pub partitions: Vec<MirrorPartitionStatus>,
}

/// The state of a mirrored partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MirrorPartitionStatus {
    /// The partition's number.
    pub partition: PartitionId,
    /// The offset up to which the source's records are committed here. `None`: no leader has reported it.
    pub copied_to: Option<Offset>,
    /// The source's log start offset, when the leader last heard of it.
    pub source_start: Option<Offset>,
    /// The source's high watermark, when the leader last heard of it.
    pub source_end: Option<Offset>,
    /// The time since the partition last had all of the source's records, or at least since its leader began to copy.
    /// `None`: not known, or the partition is not being copied.
    #[serde(rename = "behind_ms", serialize_with = "json::optional_milliseconds")]
    pub behind: Option<Duration>,
}

/// The stage of a mirrored group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorGroupState {
    /// The group's offsets are copied from the source.
    Following,
    /// Members have tried to join here, and are held back.
    Waiting,
    /// The group has had members or commits here, so its offsets are not copied any more.
    Moved,
}

/// The state of a mirrored group or queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MirrorGroupStatus {
    /// The group's id.
    pub group: String,
    /// The mirrored topics in which the group has offsets at the source.
    pub topics: Vec<String>,
    /// The group's stage.
    pub state: MirrorGroupState,
    /// The group has members at the source.
    pub has_source_members: bool,
    /// Why members wait, or why the offsets can't be copied.
    pub reason: Option<String>,
}

/// What a new mirror copies, and what it does not.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct MirrorPlan {
    /// The id of the source.
    pub source_cluster_id: String,
    /// The number of the source's brokers.
    pub source_brokers: u32,
    /// The topics that match, by name.
    pub topics: Vec<PlannedMirrorTopic>,
    /// The ids of the groups and queues that match, and have offsets in these topics.
    pub groups: Vec<String>,
    /// What is not copied or not supported, and what to do about it. Each is a sentence without a full stop.
    pub warnings: Vec<String>,
    /// The losses of a cut-over, even with all records copied.
    pub losses: Vec<MirrorLoss>,
}

/// A topic that a new mirror copies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct PlannedMirrorTopic {
    /// The topic's name.
    pub topic: String,
    /// The number of its partitions.
    pub partitions: u32,
    /// The number of offsets at the source. A compacted topic has fewer records.
    pub offsets: u64,
    /// The size of one replica on the source's disks. `None`: the source does not tell.
    pub bytes: Option<u64>,
    /// The value of `cleanup.policy` at the source.
    pub cleanup_policy: String,
    /// The topic exists here, and continues with the source's records.
    pub is_adopted: bool,
}

/// The result of comparing a partition, or the offsets of the groups, with the source.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct MirrorVerification {
    /// The number of records that both clusters have, or of the groups' offsets that were compared.
    pub compared: u64,
    /// The bytes that were read from the source.
    pub bytes: u64,
    /// The source's offsets that were left out, because they are newer than the request, belong to open transactions,
    /// or are deleted here. For groups, the offsets of those that have members at the source or have moved.
    pub skipped: u64,
    /// The first difference. `None`: both clusters agree.
    pub difference: Option<String>,
}

impl MirrorStep {
    /// Returns whether this step makes such a loss final, or would report success despite it.
    pub const fn stops_at(self, kind: MirrorLossKind) -> bool {
        match kind {
            MirrorLossKind::RecordsNotCopied => matches!(self, Self::FailOver),
            MirrorLossKind::TopicStopped => matches!(self, Self::Verify | Self::FailOver | Self::Abandon),
            MirrorLossKind::RecordsLeftAtSource => matches!(self, Self::Verify | Self::Delete | Self::Abandon),
            MirrorLossKind::GroupOffsets => matches!(self, Self::FailOver | Self::Delete),
            MirrorLossKind::ApplicationState => matches!(self, Self::Verify | Self::CutOver | Self::FailOver),
            MirrorLossKind::Unknown => true,
        }
    }
}

impl MirrorStatus {
    /// Returns the losses at which a step stops. It is about these `topics`, or about the whole mirror if there are
    /// none.
    pub fn losses_of(&self, step: MirrorStep, topics: &[String]) -> Vec<MirrorLoss> {
        let is_concerned = |loss: &MirrorLoss| topics.is_empty() || loss.topics.iter().any(|one| topics.contains(one));
        self.losses.iter().filter(|loss| step.stops_at(loss.kind) && is_concerned(loss)).cloned().collect()
    }
}

impl MirrorTopicState {
    /// Returns the name that tables and JSON have.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Following => "following",
            Self::Closing => "closing",
            Self::Stopped => "stopped",
            Self::Promoted => "promoted",
        }
    }
}

impl MirrorGroupState {
    /// Returns the name that tables and JSON have.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Following => "following",
            Self::Waiting => "waiting",
            Self::Moved => "moved",
        }
    }
}

impl MirrorPartitionStatus {
    /// Returns the number of the source's offsets that are not here. In a promoted topic they will never be.
    pub fn offsets_behind(&self) -> Option<u64> {
        Some(self.source_end?.distance_from(self.copied_to?.max(self.source_start.unwrap_or(Offset::ZERO))))
    }
}

impl MirrorTopicStatus {
    /// Returns the sum of [`MirrorPartitionStatus::offsets_behind`]. `None`: it is not known for some partition.
    pub fn offsets_behind(&self) -> Option<u64> {
        self.partitions.iter().try_fold(0, |sum: u64, partition| Some(sum.saturating_add(partition.offsets_behind()?)))
    }

    /// Returns the number of offsets that the source has, as far as they are known.
    pub fn source_offsets(&self) -> u64 {
        let known = self.partitions.iter().filter_map(|one| Some(one.source_end?.distance_from(one.source_start?)));
        known.fold(0, u64::saturating_add)
    }

    /// Returns the longest [`MirrorPartitionStatus::behind`] that is known.
    pub fn behind(&self) -> Option<Duration> {
        self.partitions.iter().filter_map(|partition| partition.behind).max()
    }
}
