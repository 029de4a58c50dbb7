//! Converts the events of a cluster.

use highwater_types::TimestampMs;
use highwater_views::ClusterEvent;

use crate::v1;

impl From<ClusterEvent> for v1::ClusterEvent {
    fn from(event: ClusterEvent) -> Self {
        Self { at_ms: event.at.get(), kind: event.kind, text: event.text }
    }
}

impl From<v1::ClusterEvent> for ClusterEvent {
    fn from(wire: v1::ClusterEvent) -> Self {
        Self { at: TimestampMs::new(wire.at_ms), kind: wire.kind, text: wire.text }
    }
}
