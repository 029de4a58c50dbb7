//! A partition and its replicas, as its leader reports them.

use std::time::Duration;

use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionId, TierStatus};
use serde::Serialize;

use crate::json;

/// A partition, as its leader reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionDescription {
    /// The partition's id.
    pub partition: PartitionId,
    /// Why the other fields are not known, if they are not. An example is that the partition has no leader.
    pub error: Option<(ErrorCode, String)>,
    /// The broker that leads the partition.
    pub leader: Option<BrokerId>,
    /// The current leader epoch. It grows with each new leader.
    pub leader_epoch: LeaderEpoch,
    /// The log start offset: the first offset in the log.
    pub log_start_offset: Offset,
    /// The high watermark: records below it are committed, and can be read.
    pub high_watermark: Offset,
    /// The log end offset: the offset after the leader's last record.
    pub log_end_offset: Offset,
    /// The size of the log on the leader's disk, in bytes.
    pub size_bytes: u64,
    /// The records in the bucket. `None`: the topic is not tiered.
    pub tier: Option<TierStatus>,
    /// The progress of each replica.
    pub replicas: Vec<ReplicaProgress>,
}

impl PartitionDescription {
    /// Describes an empty log without a leader. Other crates begin with this, because the type is not exhaustive.
    #[doc(hidden)]
    pub const fn new(partition: PartitionId, leader_epoch: LeaderEpoch) -> Self {
        Self {
            partition,
            error: None,
            leader: None,
            leader_epoch,
            log_start_offset: Offset::ZERO,
            high_watermark: Offset::ZERO,
            log_end_offset: Offset::ZERO,
            size_bytes: 0,
            tier: None,
            replicas: Vec::new(),
        }
    }
}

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
