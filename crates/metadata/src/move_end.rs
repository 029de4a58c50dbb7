//! Decides which replicas a move has to wait for (KIP-455, KAFKA-19975).
//!
//! A move always waits for its new replicas, also for those that fetch a corrupt log again.
//! It waits for another replica that stays only in two cases:
//!
//! - The move lowers the replication factor. Otherwise each replica that leaves is replaced by one that is in sync, so
//!   the ISR is not smaller than without the move.
//! - Fewer than `min.insync.replicas` of the replicas after the move are in sync. The replicas that leave may then have
//!   committed records that too few others have. Kafka lacks this condition.
//!
//! **Examples** with the replicas 1, 4 and 5, where broker 5 is down and all others are in sync:
//!
//! | target | `min.insync.replicas` | the move |
//! |---|---|---|
//! | 1, 2, 5 | 2 | ends with the ISR 1, 2 |
//! | 1, 2, 5 | 3 | waits for broker 5 |
//! | 1, 5 | 1 | waits for broker 5, because the ISR would shrink from 1, 4 to 1 |

use highwater_types::BrokerId;

use crate::image::{ClusterImage, TopicState};
use crate::partition_state::PartitionState;

impl PartitionState {
    /// Returns the replicas that keep the current move from ending, if exactly those are in sync for which `is_ready`
    /// is true. The move may end if the result is empty. `min_insync_replicas` is the topic's config.
    pub fn move_waits_for(&self, min_insync_replicas: usize, is_ready: impl Fn(BrokerId) -> bool) -> Vec<BrokerId> {
        let target = self.target_replicas();
        let mut missing: Vec<BrokerId> = target.iter().copied().filter(|broker| !is_ready(*broker)).collect();
        let lowers_replication_factor = target.len() < self.replication_factor();
        if !lowers_replication_factor && target.len() - missing.len() >= min_insync_replicas.max(1) {
            missing.retain(|broker| self.adding.contains(broker) || self.condition(*broker).new_since.is_some());
        }
        missing
    }
}

impl ClusterImage {
    /// Returns the replicas that the current move of a partition needs, and that can't join the ISR: their brokers are
    /// fenced, or can't use their logs. Empty if the move ends once the other replicas have caught up.
    pub fn move_blockers(&self, topic: &TopicState, state: &PartitionState) -> Vec<BrokerId> {
        let can_join = |broker| self.can_be_in_sync(state, broker);
        let min_insync_replicas = topic.config().min_insync_replicas as usize;
        state.move_waits_for(min_insync_replicas, can_join)
    }

    /// Returns whether the broker is unfenced, and can use its log of the partition.
    pub(crate) fn can_be_in_sync(&self, state: &PartitionState, broker: BrokerId) -> bool {
        self.is_active(broker) && !state.is_unusable(broker)
    }
}
