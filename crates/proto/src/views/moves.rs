//! Converts moves of replicas.

use highwater_types::BrokerId;
use highwater_views::MovingPartition;

use crate::{PartitionKey as _, ProtocolError, topic_id_bytes, v1};

impl From<MovingPartition> for v1::Reassignment {
    fn from(moving: MovingPartition) -> Self {
        let numbers = |brokers: Vec<BrokerId>| brokers.into_iter().map(BrokerId::get).collect();
        Self {
            topic_id: topic_id_bytes(moving.partition.topic),
            topic: moving.topic,
            partition: moving.partition.partition.get(),
            replicas: numbers(moving.replicas),
            adding: numbers(moving.adding),
            removing: numbers(moving.removing),
            isr: numbers(moving.isr),
            blocked_by: numbers(moving.blocked_by),
            is_leader_unusable: moving.is_leader_unusable,
            reason: v1::MoveReason::from(moving.reason).into(),
        }
    }
}

impl TryFrom<v1::Reassignment> for MovingPartition {
    type Error = ProtocolError;

    fn try_from(wire: v1::Reassignment) -> Result<Self, ProtocolError> {
        let brokers = |numbers: Vec<u32>| numbers.into_iter().map(BrokerId::new).collect();
        Ok(Self {
            partition: wire.topic_partition()?,
            reason: wire.reason().into(),
            topic: wire.topic,
            replicas: brokers(wire.replicas),
            adding: brokers(wire.adding),
            removing: brokers(wire.removing),
            isr: brokers(wire.isr),
            blocked_by: brokers(wire.blocked_by),
            is_leader_unusable: wire.is_leader_unusable,
        })
    }
}
