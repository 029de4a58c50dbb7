//! Converts the plans, states and verifications of mirrors.

use std::time::Duration;

use highwater_types::{Offset, PartitionId};
use highwater_views::{
    MirrorGroupState, MirrorGroupStatus, MirrorLoss, MirrorLossKind, MirrorPartitionStatus, MirrorPlan, MirrorStatus,
    MirrorTopicState, MirrorTopicStatus, MirrorVerification, PlannedMirrorTopic,
};

use super::milliseconds;
use crate::v1;

impl From<MirrorStatus> for v1::MirrorStatus {
    fn from(status: MirrorStatus) -> Self {
        Self {
            name: status.name,
            source_addresses: status.source_addresses,
            source_cluster_id: status.source_cluster_id,
            topic_pattern: status.topic_pattern,
            group_pattern: status.group_pattern,
            bytes_per_second_max: status.bytes_per_second_max,
            bytes_per_second: status.bytes_per_second,
            is_failed_over: status.is_failed_over,
            problems: status.problems,
            topics: status.topics.into_iter().map(Into::into).collect(),
            groups: status.groups.into_iter().map(Into::into).collect(),
            exclude_pattern: status.exclude_pattern,
            losses: status.losses.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<v1::MirrorStatus> for MirrorStatus {
    fn from(wire: v1::MirrorStatus) -> Self {
        Self {
            name: wire.name,
            source_addresses: wire.source_addresses,
            source_cluster_id: wire.source_cluster_id,
            topic_pattern: wire.topic_pattern,
            group_pattern: wire.group_pattern,
            bytes_per_second_max: wire.bytes_per_second_max,
            bytes_per_second: wire.bytes_per_second,
            is_failed_over: wire.is_failed_over,
            problems: wire.problems,
            topics: wire.topics.into_iter().map(Into::into).collect(),
            groups: wire.groups.into_iter().map(Into::into).collect(),
            exclude_pattern: wire.exclude_pattern,
            losses: wire.losses.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<MirrorLoss> for v1::MirrorLoss {
    fn from(MirrorLoss { kind, topics, description }: MirrorLoss) -> Self {
        let kind = match kind {
            MirrorLossKind::RecordsNotCopied => v1::MirrorLossKind::RecordsNotCopied,
            MirrorLossKind::TopicStopped => v1::MirrorLossKind::TopicStopped,
            MirrorLossKind::RecordsLeftAtSource => v1::MirrorLossKind::RecordsLeftAtSource,
            MirrorLossKind::GroupOffsets => v1::MirrorLossKind::GroupOffsets,
            MirrorLossKind::ApplicationState => v1::MirrorLossKind::ApplicationState,
            MirrorLossKind::Unknown => v1::MirrorLossKind::Unspecified,
        };
        Self { kind: kind.into(), topics, description }
    }
}

impl From<v1::MirrorLoss> for MirrorLoss {
    fn from(wire: v1::MirrorLoss) -> Self {
        let kind = match wire.kind() {
            v1::MirrorLossKind::RecordsNotCopied => MirrorLossKind::RecordsNotCopied,
            v1::MirrorLossKind::TopicStopped => MirrorLossKind::TopicStopped,
            v1::MirrorLossKind::RecordsLeftAtSource => MirrorLossKind::RecordsLeftAtSource,
            v1::MirrorLossKind::GroupOffsets => MirrorLossKind::GroupOffsets,
            v1::MirrorLossKind::ApplicationState => MirrorLossKind::ApplicationState,
            v1::MirrorLossKind::Unspecified => MirrorLossKind::Unknown,
        };
        Self { kind, topics: wire.topics, description: wire.description }
    }
}

impl From<MirrorTopicState> for v1::MirrorTopicState {
    fn from(state: MirrorTopicState) -> Self {
        match state {
            MirrorTopicState::Following => Self::Following,
            MirrorTopicState::Closing => Self::Closing,
            MirrorTopicState::Stopped => Self::Stopped,
            MirrorTopicState::Promoted => Self::Promoted,
        }
    }
}

/// A state of a later release counts as `Following`, so that no client takes the topic for promoted or for stopped.
impl From<v1::MirrorTopicState> for MirrorTopicState {
    fn from(wire: v1::MirrorTopicState) -> Self {
        match wire {
            v1::MirrorTopicState::Following | v1::MirrorTopicState::Unspecified => Self::Following,
            v1::MirrorTopicState::Closing => Self::Closing,
            v1::MirrorTopicState::Stopped => Self::Stopped,
            v1::MirrorTopicState::Promoted => Self::Promoted,
        }
    }
}

impl From<MirrorTopicStatus> for v1::MirrorTopicStatus {
    fn from(status: MirrorTopicStatus) -> Self {
        Self {
            topic: status.topic,
            state: v1::MirrorTopicState::from(status.state).into(),
            problem: status.problem,
            cut_over_failure: status.cut_over_failure,
            is_fenced: status.is_fenced,
            missed_records: status.missed_records,
            source_written_ms_ago: status.source_written_ago.map(milliseconds),
            partitions: status.partitions.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<v1::MirrorTopicStatus> for MirrorTopicStatus {
    fn from(wire: v1::MirrorTopicStatus) -> Self {
        Self {
            state: wire.state().into(),
            topic: wire.topic,
            problem: wire.problem,
            cut_over_failure: wire.cut_over_failure,
            is_fenced: wire.is_fenced,
            missed_records: wire.missed_records,
            source_written_ago: wire.source_written_ms_ago.map(Duration::from_millis),
            partitions: wire.partitions.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<MirrorPartitionStatus> for v1::MirrorPartitionStatus {
    fn from(status: MirrorPartitionStatus) -> Self {
        Self {
            partition: status.partition.get(),
            copied_to: status.copied_to.map(Offset::get),
            source_start: status.source_start.map(Offset::get),
            source_end: status.source_end.map(Offset::get),
            behind_ms: status.behind.map(milliseconds),
        }
    }
}

impl From<v1::MirrorPartitionStatus> for MirrorPartitionStatus {
    fn from(wire: v1::MirrorPartitionStatus) -> Self {
        Self {
            partition: PartitionId::new(wire.partition),
            copied_to: wire.copied_to.map(Offset::new),
            source_start: wire.source_start.map(Offset::new),
            source_end: wire.source_end.map(Offset::new),
            behind: wire.behind_ms.map(Duration::from_millis),
        }
    }
}

impl From<MirrorGroupState> for v1::MirrorGroupState {
    fn from(state: MirrorGroupState) -> Self {
        match state {
            MirrorGroupState::Following => Self::Following,
            MirrorGroupState::Waiting => Self::Waiting,
            MirrorGroupState::Moved => Self::Moved,
        }
    }
}

/// A state of a later release counts as `Following`, so that no client takes the group for moved.
impl From<v1::MirrorGroupState> for MirrorGroupState {
    fn from(wire: v1::MirrorGroupState) -> Self {
        match wire {
            v1::MirrorGroupState::Following | v1::MirrorGroupState::Unspecified => Self::Following,
            v1::MirrorGroupState::Waiting => Self::Waiting,
            v1::MirrorGroupState::Moved => Self::Moved,
        }
    }
}

impl From<MirrorGroupStatus> for v1::MirrorGroupStatus {
    fn from(status: MirrorGroupStatus) -> Self {
        let MirrorGroupStatus { group, topics, state, has_source_members, reason } = status;
        Self { group_id: group, topics, state: v1::MirrorGroupState::from(state).into(), has_source_members, reason }
    }
}

impl From<v1::MirrorGroupStatus> for MirrorGroupStatus {
    fn from(wire: v1::MirrorGroupStatus) -> Self {
        let state = wire.state().into();
        Self {
            group: wire.group_id,
            topics: wire.topics,
            state,
            has_source_members: wire.has_source_members,
            reason: wire.reason,
        }
    }
}

impl From<MirrorPlan> for v1::CreateMirrorResponse {
    fn from(plan: MirrorPlan) -> Self {
        let MirrorPlan { source_cluster_id, source_brokers, topics, groups, warnings, losses } = plan;
        let topics = topics.into_iter().map(Into::into).collect();
        Self {
            source_cluster_id,
            source_brokers,
            topics,
            groups,
            warnings,
            losses: losses.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<v1::CreateMirrorResponse> for MirrorPlan {
    fn from(wire: v1::CreateMirrorResponse) -> Self {
        let v1::CreateMirrorResponse { source_cluster_id, source_brokers, topics, groups, warnings, losses } = wire;
        let topics = topics.into_iter().map(Into::into).collect();
        Self {
            source_cluster_id,
            source_brokers,
            topics,
            groups,
            warnings,
            losses: losses.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<PlannedMirrorTopic> for v1::PlannedMirrorTopic {
    fn from(planned: PlannedMirrorTopic) -> Self {
        let PlannedMirrorTopic { topic, partitions, offsets, bytes, cleanup_policy, is_adopted } = planned;
        Self { topic, partitions, offsets, size_bytes: bytes, cleanup_policy, is_adopted }
    }
}

impl From<v1::PlannedMirrorTopic> for PlannedMirrorTopic {
    fn from(wire: v1::PlannedMirrorTopic) -> Self {
        let v1::PlannedMirrorTopic { topic, partitions, offsets, size_bytes, cleanup_policy, is_adopted } = wire;
        Self { topic, partitions, offsets, bytes: size_bytes, cleanup_policy, is_adopted }
    }
}

impl From<MirrorVerification> for v1::MirrorVerification {
    fn from(verification: MirrorVerification) -> Self {
        let MirrorVerification { compared, bytes, skipped, difference } = verification;
        Self { compared, read_bytes: bytes, skipped, difference }
    }
}

impl From<v1::MirrorVerification> for MirrorVerification {
    fn from(wire: v1::MirrorVerification) -> Self {
        let v1::MirrorVerification { compared, read_bytes, skipped, difference } = wire;
        Self { compared, bytes: read_bytes, skipped, difference }
    }
}
