//! Converts the configs of topics and groups, and the state of partitions.

use highwater_types::{BrokerId, LeaderEpoch, PartitionId, TierProblem, TierProblemKind, TierStatus};
use highwater_views::{ConfigEntry, PartitionDescription, ReplicaProgress};

use crate::{Wire, convert, convert_enum, v1};

convert! { ConfigEntry = v1::TopicConfigEntry { key, value, overridden, help } }

convert! { ConfigEntry = v1::GroupConfigEntry { key: name, value, overridden: is_set, help: description } }

impl From<PartitionDescription> for v1::PartitionDescription {
    fn from(described: PartitionDescription) -> Self {
        Self {
            partition: described.partition.get(),
            error: described.error.map(|(code, message)| v1::Error::new(code, message)),
            leader: described.leader.map_or(0, BrokerId::get),
            leader_epoch: described.leader_epoch.get(),
            log_start_offset: described.log_start_offset.get(),
            high_watermark: described.high_watermark.get(),
            log_end_offset: described.log_end_offset.get(),
            size_bytes: described.size_bytes,
            tier: described.tier.into_wire(),
            replicas: described.replicas.into_wire(),
        }
    }
}

/// A message with an error names no leader.
impl From<v1::PartitionDescription> for PartitionDescription {
    fn from(wire: v1::PartitionDescription) -> Self {
        let mut described = Self::new(PartitionId::new(wire.partition), LeaderEpoch::new(wire.leader_epoch));
        described.leader = wire.error.is_none().then_some(BrokerId::new(wire.leader));
        described.error = wire.error.map(|error| (error.error_code(), error.message));
        described.log_start_offset = Wire::from_wire(wire.log_start_offset);
        described.high_watermark = Wire::from_wire(wire.high_watermark);
        described.log_end_offset = Wire::from_wire(wire.log_end_offset);
        described.size_bytes = wire.size_bytes;
        described.tier = Wire::from_wire(wire.tier);
        described.replicas = Wire::from_wire(wire.replicas);
        described
    }
}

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
