//! Tells fetch sessions and fetchers which partitions have changed.
//!
//! A partition that changes puts itself into the set of each subscriber, and wakes the subscriber once. The subscriber
//! then reads the partition's current state.
//!
//! **Invariants**: a change after [`ChangedPartitions::take_changes`] is reported by the next call, so none is missed.
//! A set has each partition at most once, so it never has more entries than the subscriber has partitions.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use highwater_types::TopicPartition;
use tokio::sync::Notify;

/// The kinds of changes of a partition. Several can be combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PartitionChange {
    bits: u8,
}

impl PartitionChange {
    /// The end of the log moved. A leader has records to send, a follower has records to acknowledge.
    pub const LOG_END: Self = Self { bits: 1 };
    /// The high watermark or the log start moved.
    pub const POSITIONS: Self = Self { bits: 2 };
    /// More of the log is on disk.
    pub const DURABLE: Self = Self { bits: 4 };
    /// The leader, the leader epoch or this replica's role changed, or its storage became unusable or usable again.
    pub const ROLE: Self = Self { bits: 8 };

    pub const fn has(self, other: Self) -> bool {
        self.bits & other.bits != 0
    }
    pub(crate) const fn and(self, other: Self) -> Self {
        Self { bits: self.bits | other.bits }
    }
    pub(crate) const fn is_empty(self) -> bool {
        self.bits == 0
    }
}

/// The changed partitions of one subscriber, which is a fetch session or a fetcher.
#[derive(Default)]
pub struct ChangedPartitions {
    partitions: Mutex<Vec<Arc<Subscription>>>,
    notify: Notify,
}

/// The subscription of one [`ChangedPartitions`] to one partition.
pub struct Subscription {
    partition: TopicPartition,
    set: Arc<ChangedPartitions>,
    /// Changes that were not taken yet.
    changes: AtomicU8,
    /// The kinds of changes to report.
    wants: PartitionChange,
}

impl ChangedPartitions {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Creates a subscription to the changes in `wants`. Pass it to [`super::Partition::subscribe`].
    pub fn subscription(self: &Arc<Self>, partition: TopicPartition, wants: &[PartitionChange]) -> Arc<Subscription> {
        let wants = wants.iter().fold(PartitionChange::default(), |all, one| all.and(*one));
        Arc::new(Subscription { partition, set: Arc::clone(self), changes: AtomicU8::new(0), wants })
    }

    /// Returns the changed partitions, and empties the set. Call it before you read the partitions' state: later
    /// changes are then reported again.
    pub fn take_changes(&self) -> Vec<(TopicPartition, PartitionChange)> {
        let taken = std::mem::take(&mut *self.partitions.lock());
        let take = |entry: Arc<Subscription>| {
            (entry.partition, PartitionChange { bits: entry.changes.swap(0, Ordering::AcqRel) })
        };
        taken.into_iter().map(take).collect()
    }

    /// Resolves when [`take_changes`](Self::take_changes) may return something. For one waiter at a time.
    /// Can be dropped and called again.
    pub async fn changed(&self) {
        self.notify.notified().await;
    }

    /// Wakes the waiter although no partition has changed.
    pub fn wake(&self) {
        self.notify.notify_one();
    }
}

impl Subscription {
    /// Adds the partition to the subscriber's set, if it wants to know of such changes. A session calls this itself to
    /// have each partition read a first time.
    pub fn mark(self: &Arc<Self>, changes: PartitionChange) {
        let changes = PartitionChange { bits: changes.bits & self.wants.bits };
        if !changes.is_empty() && self.changes.fetch_or(changes.bits, Ordering::AcqRel) == 0 {
            self.set.partitions.lock().push(Arc::clone(self));
            self.set.notify.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{PartitionId, TopicId};

    use super::*;

    fn tp() -> TopicPartition {
        TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0))
    }

    #[tokio::test]
    async fn several_changes_of_a_partition_are_merged_and_wake_the_reader_once() {
        let set = ChangedPartitions::new();
        let entry = set.subscription(tp(), &[PartitionChange::LOG_END, PartitionChange::POSITIONS]);
        entry.mark(PartitionChange::LOG_END);
        entry.mark(PartitionChange::LOG_END);
        entry.mark(PartitionChange::POSITIONS);
        set.changed().await;
        let taken = set.take_changes();
        assert_eq!(taken, [(tp(), PartitionChange::LOG_END.and(PartitionChange::POSITIONS))]);
        assert!(set.take_changes().is_empty());
        entry.mark(PartitionChange::POSITIONS);
        assert_eq!(set.take_changes(), [(tp(), PartitionChange::POSITIONS)], "a change after the take marks again");
    }

    #[test]
    fn changes_that_nobody_subscribed_to_mark_nothing() {
        let set = ChangedPartitions::new();
        let entry = set.subscription(tp(), &[PartitionChange::DURABLE]);
        entry.mark(PartitionChange::LOG_END);
        assert!(set.take_changes().is_empty());
    }
}
