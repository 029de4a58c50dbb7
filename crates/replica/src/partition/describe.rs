//! Descriptions of partitions, for administrators and metrics.

use highwater_metadata::LogExtent;
use highwater_replication_core::last_epoch;
use highwater_types::{LeaderEpoch, Offset};
use highwater_views::{PartitionDescription, ReplicaProgress};

use super::{Partition, PartitionError};

/// The size of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaSize {
    pub bytes: u64,
    /// Committed records that this replica does not have yet, as far as it knows.
    pub lacks: u64,
}

impl Partition {
    /// Returns the size of this replica, in any role. Fails if the log can't be used.
    pub fn replica_size(&self) -> Result<ReplicaSize, PartitionError> {
        let state = self.lock();
        let log = state.log.get()?;
        let lacks = state.role.follower().map_or(0, |follower| follower.lacks(log.end_offset()));
        Ok(ReplicaSize { bytes: log.size_bytes(), lacks })
    }

    /// Describes the partition. Fails if this broker does not lead it.
    pub fn describe(&self) -> Result<PartitionDescription, PartitionError> {
        let mut state = self.lock();
        let log_start = state.log_start();
        let (leader, log) = state.as_leader(self.context.me, LeaderEpoch::NONE)?;
        let replica = |progress: &highwater_replication_core::ReplicaProgress| ReplicaProgress {
            broker: progress.broker,
            acknowledged_offset: progress.log_end,
            durable_offset: progress.durable,
            in_sync: progress.in_isr,
            behind: progress.behind_for,
        };
        let mut described = PartitionDescription::new(self.tp.partition, leader.leader_epoch());
        described.leader = Some(self.context.me);
        described.log_start_offset = log_start;
        described.high_watermark = leader.high_watermark();
        described.log_end_offset = log.end_offset();
        described.size_bytes = log.size_bytes();
        described.replicas = leader.progress().iter().map(replica).collect();
        drop(state);
        described.tier = self.tier_status();
        Ok(described)
    }

    /// Returns how far this replica's log goes, in any role.
    pub(crate) fn extent(&self) -> LogExtent {
        let latest_epoch = self.latest_epoch().unwrap_or(LeaderEpoch::NONE);
        let state = self.lock();
        let log = state.log.get().ok();
        LogExtent {
            latest_epoch,
            last_record_epoch: log.map_or(LeaderEpoch::NONE, |log| last_epoch(log.epochs(), super::log_offsets(log))),
            end: log.map(|log| log.end_offset()),
        }
    }

    /// Returns the positions of this replica's log and its high watermark, in any role.
    pub fn positions(&self) -> Result<(highwater_replication_core::LogOffsets, Offset), PartitionError> {
        let state = self.lock();
        Ok((super::log_offsets(state.log.get()?), state.high_watermark()))
    }
}
