//! Notices that a leader has another history than the one that this controller has committed (T53).
//!
//! openraft takes every entry at or below the committed index for one that it has, and acknowledges it. After a restore
//! of the quorum, that can be false.
//!
//! **Invariant**: a controller acknowledges nothing of a leader that contradicts its committed entries. It stops once
//! that leader has proved that a majority follows it. Until then, the leader may be the one with the lost history.
//!
//! Example with three controllers:
//! 1. All have committed entry 100. Controllers 1 and 2 are rebuilt from a copy that ends at entry 40.
//! 2. Controller 1 leads, and commits another entry 41.
//! 3. Controller 3 returns with its old disk. It rejects the entries of controller 1, and asks for a proof.
//! 4. Controller 2 follows controller 1. So controller 3 stops, and keeps its log for the operator.

use std::sync::OnceLock;

use highwater_limits::LogLimiter;
use highwater_metadata::ClusterImage;
use highwater_types::MetadataVersion;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Vote;

/// The metadata that a controller has applied. Two histories can have the same Raft terms and leaders, but not the same
/// id of a metadata term.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct AppliedPosition {
    version: MetadataVersion,
    term: u64,
}

impl AppliedPosition {
    pub(super) fn of(image: &ClusterImage) -> Self {
        Self { version: image.version, term: image.term() }
    }

    /// Returns whether `image` has other records at this version.
    pub(super) fn contradicts(self, image: &ClusterImage) -> bool {
        self.version <= image.version && image.lacks(self.version, self.term)
    }
}

/// This controller's knowledge of leaders with another history.
#[derive(Default)]
pub(crate) struct Divergence {
    /// The last leader that has contradicted this controller. Its other messages, such as heartbeats, may not show it.
    leader: Mutex<Option<Vote>>,
    stop_reason: OnceLock<String>,
    errors: LogLimiter,
}

impl Divergence {
    pub(super) fn note_contradiction(&self, leader: Vote) {
        *self.leader.lock() = Some(leader);
    }

    pub(super) fn has_contradicted(&self, leader: Vote) -> bool {
        *self.leader.lock() == Some(leader)
    }

    /// Logs that it is not known yet which of the two histories the quorum has.
    pub(super) fn report_undecided(&self, leader: u64) {
        if self.errors.admit().is_some() {
            tracing::error!(
                leader,
                "this controller's metadata has diverged from that of the leader, which has no majority without it: \
                 the directory of one of them was replaced by an older copy. Start the other controllers. The one \
                 whose metadata the majority does not have then stops"
            );
        }
    }

    /// Notes that the quorum has another history than this controller, which has applied `version`.
    pub(super) fn note_outvoted(&self, version: MetadataVersion, leader: u64) {
        self.stop_reason.get_or_init(|| {
            format!(
                "this controller's metadata (version {version}) has diverged from that of the quorum, which controller \
                 {leader} leads: the quorum was rebuilt or restored without this controller. To continue with the \
                 quorum's metadata, empty this controller's directory and start it. Keep a copy of the directory in \
                 case topics are missing"
            )
        });
    }

    /// Returns why this controller has stopped Raft, if it has.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.stop_reason.get().cloned()
    }
}
