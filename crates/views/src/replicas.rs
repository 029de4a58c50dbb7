//! The replicas of a partition, as its leader reports them.

use std::time::Duration;

use highwater_types::{BrokerId, Offset};
use serde::Serialize;

use crate::json;

/// The progress of a replica that copies its leader's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReplicaProgress {
    /// The broker that holds the replica.
    pub broker: BrokerId,
    /// The end of what the replica has acknowledged, exclusive. `None`: it has acknowledged nothing yet in this leader
    /// epoch.
    pub acknowledged_offset: Option<Offset>,
    /// The end of what the replica has fsynced, exclusive. `None`: it has not fetched from this leader yet.
    #[serde(skip)]
    pub durable_offset: Option<Offset>,
    /// True if the replica is in sync (in the ISR).
    pub in_sync: bool,
    /// The time since the replica last had everything that its leader has. `None`: never since this leader took over.
    #[serde(rename = "behind_ms", serialize_with = "json::optional_milliseconds")]
    pub behind: Option<Duration>,
}
