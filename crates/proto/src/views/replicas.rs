//! Converts the progress of replicas.

use std::time::Duration;

use highwater_types::{BrokerId, Offset};
use highwater_views::ReplicaProgress;

use super::milliseconds;
use crate::v1;

impl From<ReplicaProgress> for v1::ReplicaProgress {
    fn from(replica: ReplicaProgress) -> Self {
        Self {
            broker_id: replica.broker.get(),
            acknowledged_offset: replica.acknowledged_offset.map_or(-1, Offset::get),
            durable_offset: replica.durable_offset.map(Offset::get),
            in_sync: replica.in_sync,
            behind_ms: replica.behind.map(milliseconds),
        }
    }
}

impl From<v1::ReplicaProgress> for ReplicaProgress {
    fn from(wire: v1::ReplicaProgress) -> Self {
        Self {
            broker: BrokerId::new(wire.broker_id),
            acknowledged_offset: Some(wire.acknowledged_offset).filter(|offset| *offset >= 0).map(Offset::new),
            durable_offset: wire.durable_offset.map(Offset::new),
            in_sync: wire.in_sync,
            behind: wire.behind_ms.map(Duration::from_millis),
        }
    }
}
