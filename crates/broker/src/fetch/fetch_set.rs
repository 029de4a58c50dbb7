//! The partitions that one consumer fetches, with what is known about each. The set outlives a request: a fetch
//! session, a Kafka connection or a gRPC stream keeps it for the next one.
//!
//! A partition is *idle* if the consumer is caught up there, an earlier request has found that out, and neither the
//! partition nor the requested position has changed since. Requests do not read idle partitions. All others are
//! *active*.
//!
//! Example: a consumer fetches partitions 0 to 999.
//! 1. Its first request reads all of them, and registers a watch with each. None has records.
//! 2. Its second request reads none, and waits. Partition 7 commits a record, and fires. The request reads partition 7.
//! 3. Its third request names a new offset for partition 7, and reads only that partition.
//!
//! **Invariant**: a read of an idle partition would return the [`CaughtUp`] that the set has, unless its watch has
//! fired. Debug builds check that for each response.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Weak};
use std::time::Duration;

use highwater_replica::Partitions;
use highwater_replica::partition::{
    CaughtUp, FetchFrom, FetchWaiter, FetchWatch, NearbyBrokers, Partition, PartitionError, PartitionRead, ReadBounds,
};
use highwater_types::{Offset, PartitionId, TopicId, TopicPartition, invariant};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::FetchedPartition;
use crate::records::RecordRequests;

/// The longest delay of a response without records, if its request [may not wait](RecordRequests::may_wait).
pub const UNWATCHED_WAIT_MAX: Duration = Duration::from_millis(500);
/// A request for so many partitions can always wait. They take a part of the memory of its connection.
const ALWAYS_WATCHED_MAX: usize = 32;

/// See the module. It holds no records, and keeps no replica open.
pub struct FetchSet {
    waiter: Arc<FetchWaiter>,
    pub(super) entries: Vec<Entry>,
    /// The index in `entries` of each partition.
    indexes: BTreeMap<TopicPartition, usize>,
    /// The indexes in `entries`, in the consumer's order.
    order: Vec<usize>,
    active: BTreeSet<TopicPartition>,
    /// The consumer's location in all reads that the entries know.
    nearby: Option<NearbyBrokers>,
    /// The current request has found too few bytes, and counts new records until they reach `min_bytes`.
    pub(super) is_counting: bool,
    /// The set's share of `limits.fetch_partitions_max`.
    share: Option<OwnedSemaphorePermit>,
}

pub(super) struct Entry {
    pub from: FetchFrom,
    pub progress: Progress,
    /// The position in [`FetchSet::order`].
    rank: usize,
    /// The index of the entry that followed this one in the last list. It is only a guess for the next list.
    next: usize,
    /// The replica that was read last, unless that read has failed.
    replica: Option<(Weak<Partition>, Arc<FetchWatch>)>,
}

/// The result of the reads of one partition so far.
#[derive(Clone, Copy)]
pub(super) enum Progress {
    /// The partition has to be read from the requested offset.
    Unread,
    /// The current request has found `bytes` that count toward `min_bytes`. They end at `end`.
    Counted {
        bytes: usize,
        end: Offset,
    },
    CaughtUp(CaughtUp),
}

impl FetchSet {
    /// Creates an empty set. It sends the token of the current request to `ready` whenever [`RecordRequests::poll`]
    /// should be called again. Between requests, it sends at most one token.
    pub fn new(ready: mpsc::UnboundedSender<u64>) -> Self {
        Self {
            waiter: FetchWaiter::new(ready),
            entries: Vec::new(),
            indexes: BTreeMap::new(),
            order: Vec::new(),
            active: BTreeSet::new(),
            nearby: None,
            is_counting: false,
            share: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Begins the request with this token. The partitions in which the previous one was caught up become idle.
    pub fn begin_request(&mut self, token: u64) {
        self.waiter.set_token(token);
        self.is_counting = false;
        self.active.retain(|partition| {
            let progress = &mut self.entries[self.indexes[partition]].progress;
            let is_caught_up = matches!(progress, Progress::CaughtUp(_));
            if !is_caught_up {
                *progress = Progress::Unread;
            }
            !is_caught_up
        });
    }

    /// Adds a partition at the end, or changes its position.
    pub fn insert(&mut self, from: FetchFrom) {
        self.insert_with_guess(from, 0);
    }

    /// Returns the index of the partition's entry. No search is needed if that is `guess`.
    fn insert_with_guess(&mut self, from: FetchFrom, guess: usize) -> usize {
        let new = self.entries.len();
        let index = match self.entries.get(guess) {
            Some(entry) if entry.from.partition == from.partition => guess,
            _ => *self.indexes.entry(from.partition).or_insert(new),
        };
        if index == new {
            self.entries.push(Entry { from, progress: Progress::Unread, rank: new, next: 0, replica: None });
            self.order.push(new);
            self.active.insert(from.partition);
        } else if self.entries[index].from != from {
            self.entries[index].from = from;
            self.forget_reads(index);
        }
        index
    }

    /// Removes a partition. The last one takes its place in the order.
    pub fn remove(&mut self, partition: TopicPartition) {
        let Some(index) = self.indexes.remove(&partition) else { return };
        self.active.remove(&partition);
        self.move_to(index, self.order.len() - 1);
        self.order.pop();
        self.entries.swap_remove(index);
        if let Some(moved) = self.entries.get(index) {
            self.order[moved.rank] = index;
            self.indexes.insert(moved.from.partition, index);
        }
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to_fit();
            self.order.shrink_to_fit();
        }
    }

    /// Makes `listed` the partitions of the set, in that order. As in Kafka, a partition that is listed twice has the
    /// first place and the last position.
    ///
    /// Clients rotate their lists, so most partitions follow the same one as before, and are found without a search.
    pub fn replace(&mut self, listed: impl IntoIterator<Item = FetchFrom>) {
        let mut count = 0;
        let mut previous = None::<usize>;
        for from in listed {
            let index = self.insert_with_guess(from, previous.map_or(0, |previous| self.entries[previous].next));
            if let Some(previous) = previous.replace(index) {
                self.entries[previous].next = index;
            }
            if self.entries[index].rank >= count {
                self.move_to(index, count);
                count += 1;
            }
        }
        while let Some(&unlisted) = self.order[count..].last() {
            self.remove(self.entries[unlisted].from.partition);
        }
    }

    /// Swaps the entry with the one that has `rank` in the order.
    fn move_to(&mut self, index: usize, rank: usize) {
        let other = self.order[rank];
        let old_rank = self.entries[index].rank;
        self.order.swap(rank, old_rank);
        (self.entries[other].rank, self.entries[index].rank) = (old_rank, rank);
    }

    /// Returns the position from which a partition is fetched.
    pub fn position(&self, partition: TopicPartition) -> Option<FetchFrom> {
        self.indexes.get(&partition).map(|index| self.entries[*index].from)
    }

    /// Returns the replica that was read for a partition, without the lock of [`Partitions::find`].
    pub fn replica(&self, partition: TopicPartition) -> Option<Arc<Partition>> {
        self.entries[*self.indexes.get(&partition)?].replica.as_ref()?.0.upgrade()
    }

    /// Returns a result for each partition, in the consumer's order. `fetched` has those of the active partitions, from
    /// a request with the token 0 and [`with_empty`](super::FetchRequest::with_empty).
    pub fn with_idle(&self, fetched: Vec<FetchedPartition>) -> impl Iterator<Item = FetchedPartition> {
        let mut fetched = fetched.into_iter().peekable();
        self.order.iter().filter_map(move |index| {
            let Entry { from: FetchFrom { partition, offset, .. }, progress, .. } = self.entries[*index];
            let result = fetched.next_if(|found| found.partition == partition).or_else(|| match progress {
                Progress::CaughtUp(positions) => {
                    Some(FetchedPartition { partition, offset, result: Ok(positions.into()) })
                }
                Progress::Unread | Progress::Counted { .. } => None,
            });
            invariant!(result.is_some(), "the response omits {partition}");
            result
        })
    }

    pub(super) fn active_entries(&self) -> impl Iterator<Item = &Entry> {
        self.active.iter().map(|partition| &self.entries[self.indexes[partition]])
    }

    /// Returns the indexes of the active entries in the consumer's order, from the partition that `token` selects on.
    pub(super) fn active_from(&self, token: u64) -> Vec<usize> {
        let first = (token % self.entries.len().max(1) as u64) as usize;
        let mut active: Vec<usize> = self.active.iter().map(|partition| self.indexes[partition]).collect();
        active.sort_unstable_by_key(|index| self.entries[*index].rank.wrapping_sub(first));
        active
    }

    /// Activates the partitions that have fired, and returns the indexes of their entries. The caller has to read them
    /// again, or to [forget their reads](Self::forget_reads).
    pub(super) fn take_changed(&mut self) -> Vec<usize> {
        let changed = self.waiter.take_changed();
        let indexes: Vec<usize> = changed.iter().filter_map(|partition| self.indexes.get(partition).copied()).collect();
        self.active.extend(indexes.iter().map(|index| self.entries[*index].from.partition));
        indexes
    }

    /// Has the next attempt read the entry from the requested offset.
    pub(super) fn forget_reads(&mut self, index: usize) {
        self.entries[index].progress = Progress::Unread;
        self.active.insert(self.entries[index].from.partition);
    }

    /// Forgets the reads of all topics that are not allowed. Asks once for each topic.
    pub(super) fn forget_denied(&mut self, is_allowed: impl Fn(TopicId) -> bool) {
        let mut after = Bound::Unbounded;
        while let Some((&first, _)) = self.indexes.range((after, Bound::Unbounded)).next() {
            let last = TopicPartition::new(first.topic, PartitionId::new(u32::MAX));
            if !is_allowed(first.topic) {
                let denied: Vec<usize> = self.indexes.range(first..=last).map(|(_, index)| *index).collect();
                denied.into_iter().for_each(|index| self.forget_reads(index));
            }
            after = Bound::Excluded(last);
        }
    }

    /// Forgets all reads if they were made from another location.
    pub(super) fn set_nearby(&mut self, nearby: Option<&NearbyBrokers>) {
        if self.nearby.as_ref() != nearby {
            self.nearby = nearby.cloned();
            (0..self.entries.len()).for_each(|index| self.forget_reads(index));
        }
    }

    /// Reads the partition of an entry, and registers its watch.
    pub(super) fn read(
        &mut self,
        partitions: &Partitions,
        index: usize,
        from: &FetchFrom,
        bounds: ReadBounds<'_>,
    ) -> Result<PartitionRead, PartitionError> {
        let kept = &mut self.entries[index].replica;
        let mut failed = None;
        if let Some((replica, watch)) = kept.as_ref().and_then(|(replica, watch)| Some((replica.upgrade()?, watch))) {
            match replica.fetch(from, bounds, Some(watch)) {
                Ok(read) => return Ok(read),
                Err(error) => failed = Some((replica, error)),
            }
        }
        *kept = None;
        // A replica that was deleted or replaced fails every read.
        let replica = partitions.find(from.partition)?;
        if let Some((_, error)) = failed.filter(|(failed, _)| Arc::ptr_eq(failed, &replica)) {
            return Err(error);
        }
        let watch = self.waiter.watch(from.partition);
        let read = replica.fetch(from, bounds, Some(&watch))?;
        *kept = Some((Arc::downgrade(&replica), watch));
        Ok(read)
    }

    /// Checks the invariant of the module.
    pub(super) fn check_caught_up(&self) {
        for Entry { from, progress, replica, .. } in &self.entries {
            let Progress::CaughtUp(positions) = progress else {
                invariant!(self.active.contains(&from.partition), "{from:?} would not be read");
                continue;
            };
            invariant!(replica.is_some(), "{from:?} has no watch");
            if let Some((Some(replica), watch)) = replica.as_ref().map(|(replica, watch)| (replica.upgrade(), watch)) {
                replica.check_caught_up(from, self.nearby.as_ref(), watch, *positions);
            }
        }
    }
}

impl RecordRequests {
    /// Returns whether a connection or stream may keep `set` for its next request. Otherwise the broker keeps too many
    /// partitions already, and that request begins with an empty set.
    pub fn may_keep(&self, set: &mut FetchSet) -> bool {
        self.reserve_for(set, set.entries.len())
    }

    /// Returns whether a request for `count` partitions may wait for records with them in `set`. Otherwise the broker
    /// keeps too many partitions already. The request then looks at each once, and frees its set. If it has found
    /// nothing, its response is delayed by up to [`UNWATCHED_WAIT_MAX`], so that its client does not spin.
    pub fn may_wait(&self, set: &mut FetchSet, count: usize) -> bool {
        count <= ALWAYS_WATCHED_MAX || self.reserve_for(set, count)
    }

    fn reserve_for(&self, set: &mut FetchSet, count: usize) -> bool {
        if set.share.as_ref().is_none_or(|share| !(count..=2 * count).contains(&share.num_permits())) {
            set.share = None;
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            set.share = Arc::clone(&self.kept_partitions).try_acquire_many_owned(count).ok();
        }
        set.share.is_some()
    }
}
