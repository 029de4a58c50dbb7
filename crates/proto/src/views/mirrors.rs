//! Converts the plans, states and verifications of mirrors.

use highwater_views::{
    MirrorGroupState, MirrorGroupStatus, MirrorLoss, MirrorLossKind, MirrorPartitionStatus, MirrorPlan, MirrorStatus,
    MirrorTopicState, MirrorTopicStatus, MirrorVerification, PlannedMirrorTopic,
};

use crate::{convert, convert_enum, v1};

convert! {
    MirrorStatus = v1::MirrorStatus {
        name, source_addresses, source_cluster_id, topic_pattern, exclude_pattern, group_pattern, bytes_per_second_max,
        bytes_per_second, is_failed_over, problems, topics, groups, losses,
    }
}

convert! { MirrorLoss = v1::MirrorLoss { kind, topics, description } }

convert_enum! {
    MirrorLossKind = v1::MirrorLossKind {
        RecordsNotCopied, TopicStopped, RecordsLeftAtSource, GroupOffsets, ApplicationState, Unknown: Unspecified,
    }
}

// A state of a later release counts as `Following`, so that no client takes the topic for promoted or for stopped.
convert_enum! {
    MirrorTopicState = v1::MirrorTopicState { Following, Closing, Stopped, Promoted } Unspecified => Following
}

convert! {
    MirrorTopicStatus = v1::MirrorTopicStatus {
        topic, state, problem, cut_over_failure, is_fenced, missed_records, partitions,
        source_written_ago: source_written_ms_ago,
    }
}

convert! {
    MirrorPartitionStatus = v1::MirrorPartitionStatus {
        partition, copied_to, source_start, source_end, behind: behind_ms,
    }
}

// A state of a later release counts as `Following`, so that no client takes the group for moved.
convert_enum! { MirrorGroupState = v1::MirrorGroupState { Following, Waiting, Moved } Unspecified => Following }

convert! { MirrorGroupStatus = v1::MirrorGroupStatus { group: group_id, topics, state, has_source_members, reason } }

convert! {
    MirrorPlan = v1::CreateMirrorResponse { source_cluster_id, source_brokers, topics, groups, warnings, losses }
}

convert! {
    PlannedMirrorTopic = v1::PlannedMirrorTopic {
        topic, partitions, offsets, bytes: size_bytes, cleanup_policy, is_adopted,
    }
}

convert! { MirrorVerification = v1::MirrorVerification { compared, bytes: read_bytes, skipped, difference } }
