//! Decides when a leader may commit the records of earlier leader epochs.
//!
//! After a crash of all replicas, the log whose last record has the latest epoch wins. So a record is committed only
//! once no log without it can win (Raft, section 5.4.2). Raft's leader appends an empty entry for that, but here every
//! entry has an offset that clients see.
//!
//! **Example**: the leader of epoch 6 begins with a log that ends in epoch 4. The leader of epoch 5 may have appended
//! other records, and a snapshot of its disk would win. So the high watermark waits until the ISR has a record of epoch
//! 6, or the controller has stored that epoch 5 is abandoned. In an ordinary failover no epoch lies in between.

use highwater_types::{LeaderEpoch, Offset};

use super::Leader;
use crate::view::LogOffsets;

/// The log with which a leader begins.
#[derive(Debug, Clone, Copy)]
pub struct InheritedLog {
    pub offsets: LogOffsets,
    /// The last high watermark that the replica knew, as a follower or from before a restart.
    pub high_watermark: Offset,
    /// The leader epoch of the last record; [`LeaderEpoch::NONE`] for an empty log.
    pub last_epoch: LeaderEpoch,
}

impl Leader {
    /// Returns whether the high watermark may advance to an offset that the ISR has acknowledged.
    pub(super) fn may_commit(&self, acknowledged: Offset) -> bool {
        acknowledged > self.epoch_start || (acknowledged == self.epoch_start && !self.may_be_outranked())
    }

    /// Returns the last epoch of the inherited log, if only the controller is needed to commit that log.
    pub(super) fn inherited_epoch_to_propose(&self) -> Option<LeaderEpoch> {
        let is_due = self.may_be_outranked() && self.least_acknowledged_offset() == Some(self.epoch_start);
        is_due.then_some(self.inherited_epoch)
    }

    pub(super) fn may_be_outranked(&self) -> bool {
        !self.high_watermark_is_certain()
            && self.inherited_epoch.next() < self.view.leader_epoch
            && !self.view.has_abandoned_epochs
            && !self.followers.is_empty()
    }
}
