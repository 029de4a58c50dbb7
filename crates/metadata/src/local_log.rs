//! Decides when a broker may continue a log that it has, and when it may delete one.
//!
//! **Invariants**
//! - A replica never continues an *outdated* log: one that was out of the partition's sight for a while. Compaction
//!   removes tombstones and abort markers once all replicas have them. An outdated log may have the records and lack
//!   the tombstones, and no leader can send these any more.
//! - No log is deleted while its partition has no leader, not even an outdated one. It may be the last.
//! - A log with records that an unclean election gave up without truncating them is never deleted, only renamed.
//!
//! **Example**: a backup of broker 3 has the key `a`. Later `a` is deleted, and all replicas remove the tombstone. Then
//! the backup is put back. If broker 1 leads, broker 3 deletes its log and fetches the partition again. If nobody
//! leads, broker 3 keeps the log, and an unclean election may choose it.

use highwater_types::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};

use crate::partition_state::{PartitionState, UncleanReport};

/// How far a broker's log of a partition goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogExtent {
    /// The latest leader epoch in the log; [`LeaderEpoch::NONE`] if it has none, or can't be opened.
    pub latest_epoch: LeaderEpoch,
    /// The log end offset; `None` if the log can't be opened.
    pub end: Option<Offset>,
}

impl PartitionState {
    /// Returns whether a log of `broker` is from before the broker was last added as a replica. `created_in` is the
    /// leader epoch in which the log was created, or [`LeaderEpoch::NONE`] if that is not known.
    pub fn predates_replica(&self, broker: BrokerId, created_in: LeaderEpoch) -> bool {
        self.newcomer(broker).is_some_and(|newcomer| created_in < newcomer.leader_epoch)
    }

    /// Returns whether a log of `broker` is from before the broker lost its copy, and so from an older disk.
    /// `created_in` is the broker epoch in which the log was created, or [`BrokerEpoch::NONE`] if that is not known.
    ///
    /// Returns false if the replica counts as a full copy again, as after it has won an unclean election.
    pub fn predates_loss(&self, broker: BrokerId, created_in: BrokerEpoch) -> bool {
        let is_copy = self.isr.contains(&broker) || self.elr.contains(&broker);
        !is_copy && self.lost_storage(broker).is_some_and(|lost| created_in < lost.found_in)
    }

    /// Returns whether the partition has a leader with every committed record of `log`, so that `log` can be deleted.
    pub fn leader_supersedes(&self, log: LogExtent) -> bool {
        let gave_up_records = |election: &UncleanReport| {
            log.latest_epoch < election.leader_epoch && log.end.is_none_or(|end| end > election.chosen.log_end_offset)
        };
        self.leader.is_some() && !self.unclean.as_ref().is_some_and(gave_up_records)
    }
}
