//! Tells whether a controller has caught up with its quorum.

use openraft::rt::WatchReceiver;
use tokio::sync::watch;

use crate::active::Role;
use crate::eligibility::VoterEligibility;
use crate::raft::MetricsReceiver;

/// Access to a controller's progress in catching up. The controller's store stays open while this exists.
#[derive(Clone)]
pub struct ControllerProgress {
    pub(crate) raft: MetricsReceiver,
    pub(crate) role: watch::Receiver<Role>,
    pub(crate) eligibility: VoterEligibility,
}

impl ControllerProgress {
    /// Returns whether this controller votes, and has all committed metadata. The quorum can then lose another member.
    pub fn has_caught_up(&self) -> bool {
        let is_active = matches!(*self.role.borrow(), Role::Active { .. });
        is_active
            || (!self.eligibility.is_incomplete() && self.eligibility.has_leaders_metadata(&self.raft.borrow_watched()))
    }
}
