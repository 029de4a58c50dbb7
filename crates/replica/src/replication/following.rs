//! The state of each partition that a fetcher copies from its leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_limits::Backoff;
use highwater_replication_core::FetchPosition;
use highwater_types::TopicPartition;
use tokio::time::Instant;

use crate::partition::{ChangedPartitions, Partition, PartitionChange, Subscription};

const RETRY_FIRST: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// The longest time for which a fetch waits to be sent together with an acknowledgement.
const HELD_FETCH_MAX: Duration = Duration::from_millis(10);

/// A partition that is copied from its leader.
pub(super) struct FollowedPartition {
    pub partition: Arc<Partition>,
    subscription: Arc<Subscription>,
    /// The position in the fetch to which the leader has yet to respond. A response to any other fetch is outdated.
    pub pending: Option<FetchPosition>,
    pub backoff: Backoff,
    /// The disk had no space for the last records. The leader is told, so that it does not wait for this replica.
    pub disk_full: bool,
    retry_at: Option<Instant>,
}

/// All partitions that are copied from one leader.
pub(super) struct FollowedPartitions {
    partitions: BTreeMap<TopicPartition, FollowedPartition>,
    /// Partitions whose next records are to be requested.
    pub to_fetch: BTreeSet<TopicPartition>,
    /// The same for partitions whose fetch goes with the next request, and the time at which that is due at the latest.
    held: Vec<TopicPartition>,
    held_until: Option<Instant>,
    /// Partitions with records on disk that the leader does not know of yet.
    pub to_acknowledge: BTreeSet<TopicPartition>,
    /// Partitions that the leader is to forget.
    pub forgotten: BTreeSet<TopicPartition>,
    retries: BTreeSet<(Instant, TopicPartition)>,
    pub dirty: Arc<ChangedPartitions>,
}

impl FollowedPartitions {
    pub(super) fn new() -> Self {
        Self {
            partitions: BTreeMap::new(),
            to_fetch: BTreeSet::new(),
            held: Vec::new(),
            held_until: None,
            to_acknowledge: BTreeSet::new(),
            forgotten: BTreeSet::new(),
            retries: BTreeSet::new(),
            dirty: ChangedPartitions::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.partitions.len()
    }
    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }
    pub(super) fn get(&mut self, tp: TopicPartition) -> Option<&mut FollowedPartition> {
        self.partitions.get_mut(&tp)
    }

    /// Adds the partition. If it is there already, it restarts, because its leader epoch has changed.
    pub(super) fn add(&mut self, partition: Arc<Partition>) {
        let tp = partition.tp();
        self.remove_partition(tp);
        self.forgotten.remove(&tp);
        let subscription = self.dirty.subscription(tp, &[PartitionChange::DURABLE]);
        partition.subscribe(Arc::clone(&subscription));
        let backoff = Backoff::with_half_jitter(RETRY_FIRST, RETRY_MAX);
        let pending = None;
        let retry_at = None;
        self.partitions
            .insert(tp, FollowedPartition { partition, subscription, pending, backoff, disk_full: false, retry_at });
        self.to_fetch.insert(tp);
    }

    pub(super) fn remove(&mut self, tp: TopicPartition) {
        if self.remove_partition(tp) {
            self.forgotten.insert(tp);
        }
    }

    fn remove_partition(&mut self, tp: TopicPartition) -> bool {
        let Some(following) = self.partitions.remove(&tp) else { return false };
        following.partition.unsubscribe(&following.subscription);
        if let Some(at) = following.retry_at {
            self.retries.remove(&(at, tp));
        }
        self.to_fetch.remove(&tp);
        self.to_acknowledge.remove(&tp);
        true
    }

    /// Notes which partitions have more records on disk, to acknowledge them.
    pub(super) fn note_durable_changes(&mut self) {
        for (tp, _) in self.dirty.take_changes() {
            if self.partitions.contains_key(&tp) {
                self.to_acknowledge.insert(tp);
            }
        }
    }

    pub(super) fn retry_after(&mut self, tp: TopicPartition, pause: Duration) {
        let Some(following) = self.partitions.get_mut(&tp) else { return };
        let at = Instant::now() + pause;
        if let Some(before) = following.retry_at.replace(at) {
            self.retries.remove(&(before, tp));
        }
        self.retries.insert((at, tp));
    }

    /// Requests the partition's next records with the next request, which is usually the acknowledgement of its last
    /// ones.
    ///
    /// A few records are fsynced in about the time of a round trip, and the next ones could not be fsynced before that.
    /// So this halves the requests of a follower, and delays no commit.
    pub(super) fn fetch_with_acknowledgement(&mut self, tp: TopicPartition) {
        self.held.push(tp);
        self.held_until.get_or_insert_with(|| Instant::now() + HELD_FETCH_MAX);
    }

    /// Returns the partitions whose records are to be requested now.
    pub(super) fn take_fetches(&mut self) -> BTreeSet<TopicPartition> {
        self.release_held();
        std::mem::take(&mut self.to_fetch)
    }

    fn release_held(&mut self) {
        self.held_until = None;
        self.to_fetch.extend(self.held.drain(..));
    }

    /// Returns when [`queue_due_fetches`](Self::queue_due_fetches) has something to do.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.retries.first().map(|(at, _)| *at).into_iter().chain(self.held_until).min()
    }

    /// Requests the partitions whose pause is over.
    pub(super) fn queue_due_fetches(&mut self) {
        let now = Instant::now();
        if self.held_until.is_some_and(|until| until <= now) {
            self.release_held();
        }
        while let Some((_, tp)) = self.retries.first().copied().filter(|(at, _)| *at <= now) {
            self.retries.pop_first();
            if let Some(following) = self.partitions.get_mut(&tp) {
                following.retry_at = None;
                self.to_fetch.insert(tp);
            }
        }
    }

    /// Requests all partitions again, because the leader knows nothing of earlier streams.
    pub(super) fn reset_for_new_stream(&mut self) {
        self.retries.clear();
        self.to_acknowledge.clear();
        self.forgotten.clear();
        for (tp, following) in &mut self.partitions {
            following.pending = None;
            following.retry_at = None;
            self.to_fetch.insert(*tp);
        }
    }

    pub(super) fn has_request(&self) -> bool {
        !self.to_fetch.is_empty() || !self.to_acknowledge.is_empty() || !self.forgotten.is_empty()
    }
}
