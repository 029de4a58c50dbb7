//! What a replica knows of its partition: the controller's decision, and the positions of its own log.

use highwater_types::mutation::{self, Mutation};
use highwater_types::{BrokerId, LeaderEpoch, Offset, PartitionEpoch};

/// The controller's decision about one partition, at one partition epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionView {
    pub replicas: Vec<BrokerId>,
    /// The number of replicas by which `min.insync.replicas` is bounded. While replicas are being moved, it is smaller
    /// than the length of `replicas`.
    pub replication_factor: usize,
    /// Replicas that the current move takes away.
    pub removing: Vec<BrokerId>,
    pub isr: Vec<BrokerId>,
    /// Eligible leader replicas (KIP-966): they are outside the ISR, and have every committed record.
    pub elr: Vec<BrokerId>,
    /// Replicas that have reported that their disk can't serve the partition. They can't join the ISR.
    pub unusable: Vec<BrokerId>,
    /// Replicas whose brokers run without the data directory that had their log. They fetch into a new log, but the old
    /// one returns if the disk is mounted again.
    pub missing: Vec<BrokerId>,
    /// Replicas whose logs may be from before an unclean election.
    pub possibly_diverged: Vec<BrokerId>,
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// The leader was chosen by an unclean election, and has not reported yet that others can join its ISR.
    pub recovering: bool,
    /// The leader epoch that the last unclean election began. Committed records of earlier epochs may be lost.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// The controller has accepted a [`crate::Proposal::inherited_epoch`] in this leader epoch.
    pub has_abandoned_epochs: bool,
}

impl PartitionView {
    /// Returns whether `broker` has to fsync the committed records before it joins the ISR, whatever the topic's
    /// durability.
    ///
    /// `durability=replicated` puts only the newest records at risk in a power loss. Once a replica is in the ISR,
    /// others may delete their logs, as at the end of a move. So it must have the older records on its disk by then.
    pub fn must_sync_to_join(&self, broker: BrokerId) -> bool {
        !self.isr.contains(&broker) && !mutation::is_on(Mutation::MoveEndsBeforeFsync)
    }

    /// Returns whether the other replicas can take `acks=all` writes without `broker`, as far as the controller knows.
    ///
    /// Example with a slow disk at broker 1 and `min_insync` 2: with an ISR of 1, 2 and 3 the others can. With an ISR
    /// of 1 and 2 they can't, so broker 1 has to stay.
    pub fn can_spare(&self, broker: BrokerId, min_insync: usize) -> bool {
        let others = self.isr.iter().filter(|b| **b != broker && !self.unusable.contains(b));
        others.count() >= min_insync.max(1)
    }

    /// Returns whether `broker` should leave the partition to other replicas while its disk is full (T46).
    ///
    /// A follower always should: it can't store new records, and would reject writes if it were elected. A leader
    /// should if the others can take writes without it. If nobody leads, the replica stays, because it can still serve
    /// reads.
    pub fn can_leave_while_full(&self, broker: BrokerId, min_insync: usize) -> bool {
        match self.leader {
            None => false,
            Some(leader) => leader != broker || self.can_spare(broker, min_insync),
        }
    }
}

/// The offsets at which one replica's log starts and ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogOffsets {
    /// The first offset that has not been deleted.
    pub start: Offset,
    /// The log end offset: the next record gets it.
    pub end: Offset,
    /// Everything below this offset is on the replica's disk. At most `end`.
    pub durable: Offset,
}

impl LogOffsets {
    pub const fn new(start: Offset, end: Offset, durable: Offset) -> Self {
        Self { start, end, durable }
    }
    pub const fn is_empty(&self) -> bool {
        self.start.get() >= self.end.get()
    }
}
