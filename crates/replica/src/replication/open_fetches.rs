//! The last fetch of each partition in a follower's session, and the state of its response.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use highwater_replication_core::FollowerFetch;
use highwater_types::{Offset, TopicPartition};
use tokio::time::Instant;

use crate::partition::{ChangedPartitions, Partition, PartitionChange, Subscription};

/// The state of the response to a fetch that asks for records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseState {
    /// No response is due: the fetch got a response, or asked for no records.
    Idle,
    /// The follower has all records. The response waits for new ones.
    Waiting,
    /// There are records, and the partition waits for its turn in a response.
    Ready,
    /// The records are being read from a file.
    Reading,
}

/// The last fetch of one partition.
pub(super) struct ReplicaFetch {
    pub partition: Arc<Partition>,
    subscription: Arc<Subscription>,
    pub fetch: FollowerFetch,
    pub response: ResponseState,
    /// True once the follower's log is known to be a prefix of this one. Before that the follower is told no high
    /// watermark, because records that it has below could be uncommitted ones (T4).
    pub matches: bool,
    /// The high watermark and the log start offset that the follower was told last.
    pub announced: Option<(Offset, Offset)>,
    /// When records were sent, and their size, until the follower asks for the next ones.
    pub sent: Option<(Instant, usize)>,
}

impl ReplicaFetch {
    /// Notes that a response has `records`, and the high watermark and log start offset in `positions`.
    pub(super) fn on_responded(&mut self, positions: (Offset, Offset), records: &[Bytes]) {
        self.response = ResponseState::Idle;
        self.announced = Some(positions);
        self.sent = Some((Instant::now(), records.iter().map(Bytes::len).sum()));
    }
}

/// The fetches of all partitions in one session.
pub(super) struct OpenFetches {
    entries: BTreeMap<TopicPartition, ReplicaFetch>,
    /// Partitions in the order of their turns. Some may not be ready any more.
    ready: VecDeque<TopicPartition>,
    pub dirty: Arc<ChangedPartitions>,
}

impl OpenFetches {
    pub(super) fn new() -> Self {
        Self { entries: BTreeMap::new(), ready: VecDeque::new(), dirty: ChangedPartitions::new() }
    }

    pub(super) fn get(&mut self, tp: TopicPartition) -> Option<&mut ReplicaFetch> {
        self.entries.get_mut(&tp)
    }

    /// Records the follower's fetch. If the partition is new to the session, gets it from `partition` and subscribes
    /// to its changes, so that no change after this call is missed.
    pub(super) fn record_entry<E>(
        &mut self,
        tp: TopicPartition,
        fetch: FollowerFetch,
        partition: impl FnOnce() -> Result<Arc<Partition>, E>,
    ) -> Result<&mut ReplicaFetch, E> {
        use std::collections::btree_map::Entry;
        match self.entries.entry(tp) {
            Entry::Occupied(slot) => {
                let entry = slot.into_mut();
                if entry.fetch.leader_epoch != fetch.leader_epoch {
                    entry.announced = None;
                    entry.matches = false;
                    entry.response = ResponseState::Idle;
                }
                entry.fetch = fetch;
                Ok(entry)
            }
            Entry::Vacant(slot) => {
                let partition = partition()?;
                let subscription = self
                    .dirty
                    .subscription(tp, &[PartitionChange::LOG_END, PartitionChange::POSITIONS, PartitionChange::ROLE]);
                partition.subscribe(Arc::clone(&subscription));
                Ok(slot.insert(ReplicaFetch {
                    partition,
                    subscription,
                    fetch,
                    response: ResponseState::Idle,
                    matches: false,
                    announced: None,
                    sent: None,
                }))
            }
        }
    }

    /// Puts the partition into the queue for the next response.
    pub(super) fn make_ready(&mut self, tp: TopicPartition) {
        if let Some(entry) = self.entries.get_mut(&tp) {
            if entry.response != ResponseState::Ready {
                self.ready.push_back(tp);
            }
            entry.response = ResponseState::Ready;
        }
    }

    pub(super) fn count_ready(&self) -> usize {
        self.ready.len()
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the next partition that has records to send.
    pub(super) fn next_ready(&mut self) -> Option<TopicPartition> {
        while let Some(tp) = self.ready.pop_front() {
            if self.entries.get(&tp).is_some_and(|entry| entry.response == ResponseState::Ready) {
                return Some(tp);
            }
        }
        None
    }

    /// Puts a partition that did not fit into this response first in the queue for the next one.
    pub(super) fn put_back(&mut self, tp: TopicPartition) {
        self.ready.push_front(tp);
    }

    /// Removes the partition. Returns whether a response was due.
    pub(super) fn forget(&mut self, tp: TopicPartition) -> bool {
        let Some(entry) = self.entries.remove(&tp) else { return false };
        entry.partition.unsubscribe(&entry.subscription);
        entry.response != ResponseState::Idle
    }

    /// Removes all partitions, and returns them.
    pub(super) fn close(&mut self) -> Vec<Arc<Partition>> {
        self.ready.clear();
        let entries = std::mem::take(&mut self.entries).into_values();
        entries
            .map(|entry| {
                entry.partition.unsubscribe(&entry.subscription);
                entry.partition
            })
            .collect()
    }
}
