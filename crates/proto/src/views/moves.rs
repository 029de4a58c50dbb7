//! Converts moves of replicas.

use highwater_types::MoveReason;
use highwater_views::MovingPartition;

use crate::{PartitionKey as _, ProtocolError, Wire, convert_enum, topic_id_bytes, v1};

convert_enum! {
    MoveReason = v1::MoveReason {
        Removal, ClusterGrowth, Racks, DiskSpace, Load, Leaders, Traffic, Requested, Unknown: Unspecified,
    }
}

impl From<MovingPartition> for v1::Reassignment {
    fn from(moving: MovingPartition) -> Self {
        Self {
            topic_id: topic_id_bytes(moving.partition.topic),
            topic: moving.topic,
            partition: moving.partition.partition.get(),
            replicas: moving.replicas.into_wire(),
            adding: moving.adding.into_wire(),
            removing: moving.removing.into_wire(),
            isr: moving.isr.into_wire(),
            blocked_by: moving.blocked_by.into_wire(),
            is_leader_unusable: moving.is_leader_unusable,
            reason: moving.reason.into_wire(),
        }
    }
}

impl TryFrom<v1::Reassignment> for MovingPartition {
    type Error = ProtocolError;

    fn try_from(wire: v1::Reassignment) -> Result<Self, ProtocolError> {
        Ok(Self {
            partition: wire.topic_partition()?,
            reason: wire.reason().into(),
            topic: wire.topic,
            replicas: Wire::from_wire(wire.replicas),
            adding: Wire::from_wire(wire.adding),
            removing: Wire::from_wire(wire.removing),
            isr: Wire::from_wire(wire.isr),
            blocked_by: Wire::from_wire(wire.blocked_by),
            is_leader_unusable: wire.is_leader_unusable,
        })
    }
}
