//! The settings of a partition's leader.

use std::time::Duration;

use highwater_types::Durability;
use highwater_types::mutation::{self, Mutation};

/// The settings of topic and broker that a leader depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderConfig {
    /// `min.insync.replicas`, bounded by the replication factor (`TopicConfig::min_insync_effective`, T15).
    pub min_insync: usize,
    /// Decides which position of a follower is its acknowledgement: the end of its log, or what it has on disk.
    pub durability: Durability,
    /// A member leaves the ISR once it has not been caught up for longer than this.
    pub lag_time_max: Duration,
    /// The pause after each completed or failed proposal.
    pub proposal_backoff: Duration,
}

impl LeaderConfig {
    pub fn new(min_insync: usize, durability: Durability, lag_time_max: Duration) -> Self {
        let durability = if mutation::is_on(Mutation::AckBeforeSync) { Durability::Replicated } else { durability };
        Self { min_insync, durability, lag_time_max, proposal_backoff: Duration::from_millis(200) }
    }
}
