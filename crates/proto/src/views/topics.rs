//! Converts the configs of topics and groups, and the state of partitions.

use highwater_types::{TierProblem, TierProblemKind, TierStatus};
use highwater_views::{ConfigEntry, ReplicaProgress};

use crate::{convert, convert_enum, v1};

convert! { ConfigEntry = v1::TopicConfigEntry { key, value, overridden, help } }

convert! { ConfigEntry = v1::GroupConfigEntry { key: name, value, overridden: is_set, help: description } }

convert! {
    ReplicaProgress = v1::ReplicaProgress {
        broker: broker_id, acknowledged_offset, durable_offset, in_sync, behind: behind_ms,
    }
}

convert! {
    TierStatus = v1::TierStatus {
        start: start_offset, end: end_offset, bytes: size_bytes, local_start: local_start_offset, local_bytes,
        waiting_bytes, waiting_for: waiting_ms, is_held_by_transaction, is_paused, problem,
    }
}

convert! { TierProblem = v1::TierProblem { kind, message, lasted: lasted_ms } }

// A kind of a newer version counts as the most general one.
convert_enum! {
    TierProblemKind = v1::TierProblemKind { LogCorrupt, Unreachable, ObjectLost, NoBucket } Unspecified => Unreachable
}
