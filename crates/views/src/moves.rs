//! Moves of replicas to other brokers.

use highwater_types::{BrokerId, MoveReason, TopicPartition};

/// A partition whose replicas are being moved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovingPartition {
    /// The topic's name.
    pub topic: String,
    /// The partition, with the id of its topic.
    pub partition: TopicPartition,
    /// The brokers that have a replica during the move: first those that it has after the move.
    pub replicas: Vec<BrokerId>,
    /// The brokers that get a replica by this move.
    pub adding: Vec<BrokerId>,
    /// The brokers that lose their replica at the end of the move.
    pub removing: Vec<BrokerId>,
    /// The in-sync replicas.
    pub isr: Vec<BrokerId>,
    /// The replicas that the move needs, and that can't catch up: their brokers are fenced, or can't use the log.
    pub blocked_by: Vec<BrokerId>,
    /// True if the leader's log is corrupt, or its disk is full or has failed. New replicas may be unable to copy all
    /// of it.
    pub is_leader_unusable: bool,
    /// Why the replicas are being moved.
    pub reason: MoveReason,
}

impl MovingPartition {
    /// Returns the brokers that have the replicas after the move, the preferred leader first.
    pub fn target(&self) -> Vec<BrokerId> {
        self.replicas.iter().copied().filter(|broker| !self.removing.contains(broker)).collect()
    }

    /// Returns the brokers that had the replicas before the move, and keep them if it is cancelled.
    pub fn original(&self) -> Vec<BrokerId> {
        self.replicas.iter().copied().filter(|broker| !self.adding.contains(broker)).collect()
    }

    /// Returns the brokers that should have a replica, and are not in sync. The move waits for the new ones among them.
    pub fn catching_up(&self) -> Vec<BrokerId> {
        self.target().into_iter().filter(|broker| !self.isr.contains(broker)).collect()
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn a_move_waits_for_the_replicas_that_it_keeps_or_brings_and_not_for_those_that_leave() {
        let ids = |ids: &[u32]| ids.iter().copied().map(BrokerId::new).collect::<Vec<_>>();
        let moving = MovingPartition {
            topic: "t".to_owned(),
            partition: TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0)),
            replicas: ids(&[2, 4, 3, 1]),
            adding: ids(&[4]),
            removing: ids(&[1]),
            isr: ids(&[3]),
            blocked_by: Vec::new(),
            is_leader_unusable: false,
            reason: MoveReason::Requested,
        };
        assert_eq!((moving.target(), moving.catching_up()), (ids(&[2, 4, 3]), ids(&[2, 4])));
    }
}
