//! Tells consumers' fetch requests which of their partitions have changed. Requests wait for that, and later requests
//! rely on it to skip the other partitions.
//!
//! **Invariants**
//! - A registered watch fires before the lock is released under which the [`ConsumerView`] has changed, whichever code
//!   has changed it. So nobody learns of a change, such as a producer by its acknowledgement, while a fetch can still
//!   miss it.
//! - A partition fires each registration once, and the next read registers the watch again.
//! - Dropped watches are removed when others register, so that an idle partition does not collect them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use highwater_types::{LeaderEpoch, Offset, PartitionEpoch, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::LockedState;
use super::fetch::last_stable;

/// Collects the changed partitions of one consumer, and wakes its request.
pub struct FetchWaiter {
    token: AtomicU64,
    changed: Mutex<BTreeSet<TopicPartition>>,
    ready: mpsc::UnboundedSender<u64>,
}

impl FetchWaiter {
    /// Creates a waiter that sends its token to `ready` at the first change, and at the first one after each call of
    /// [`take_changed`](Self::take_changed).
    pub fn new(ready: mpsc::UnboundedSender<u64>) -> Arc<Self> {
        Arc::new(Self { token: AtomicU64::new(0), changed: Mutex::default(), ready })
    }

    /// Sets the token for the changes after the next call of [`take_changed`](Self::take_changed).
    pub fn set_token(&self, token: u64) {
        self.token.store(token, Ordering::Relaxed);
    }

    /// Returns the partitions that have fired since the last call.
    pub fn take_changed(&self) -> BTreeSet<TopicPartition> {
        std::mem::take(&mut *self.changed.lock())
    }

    /// Returns a watch for one replica. Reads of that replica register it.
    pub fn watch(self: &Arc<Self>, partition: TopicPartition) -> Arc<FetchWatch> {
        Arc::new(FetchWatch { waiter: Arc::clone(self), partition, is_registered: AtomicBool::new(false) })
    }
}

/// The interest of a [`FetchWaiter`] in one replica. It ends when the watch is dropped.
pub struct FetchWatch {
    waiter: Arc<FetchWaiter>,
    partition: TopicPartition,
    /// Used only under the partition's lock.
    is_registered: AtomicBool,
}

impl FetchWatch {
    pub(super) fn is_registered(&self) -> bool {
        self.is_registered.load(Ordering::Relaxed)
    }
}

/// All state on which the result of a [caught-up read](super::PartitionRead::is_caught_up) depends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ConsumerView {
    is_leader: bool,
    leader_epoch: LeaderEpoch,
    /// Stands for the ISR, which has the replicas that a leader may prefer.
    partition_epoch: PartitionEpoch,
    high_watermark: Offset,
    last_stable: Offset,
    log_start: Offset,
    local_start: Offset,
    /// The oldest and the latest leader epoch in the log, with which a consumer's last fetched epoch is compared.
    epochs: [Option<(LeaderEpoch, Offset)>; 2],
    is_being_restored: bool,
}

impl LockedState {
    /// Returns `None` if this replica serves no consumer.
    fn consumer_view(&self) -> Option<ConsumerView> {
        let log = self.log.open()?;
        let (view, high_watermark) = match self.role.leader() {
            Some(leader) => (leader.view(), leader.high_watermark()),
            None => self.role.follower().and_then(|follower| Some((follower.view(), follower.readable_below()?)))?,
        };
        let epochs = log.epochs().entries();
        Some(ConsumerView {
            is_leader: self.role.leader().is_some(),
            leader_epoch: view.leader_epoch,
            partition_epoch: view.partition_epoch,
            high_watermark,
            last_stable: last_stable(log, high_watermark),
            log_start: self.log_start(),
            local_start: log.start_offset(),
            epochs: [epochs.first().copied(), epochs.last().copied()],
            is_being_restored: self.snapshot.is_partial_at(high_watermark),
        })
    }

    /// Registers `watch` after a successful read, unless it is registered.
    pub(super) fn register_watch(&mut self, watch: &Arc<FetchWatch>) {
        if self.waiting.fetches.watches.is_empty() {
            self.waiting.fetches.view = self.consumer_view();
        }
        self.waiting.fetches.register(watch);
    }

    /// Fires the watches if the [`ConsumerView`] has changed since their reads. Runs before each release of the lock.
    pub(super) fn fire_outdated_watches(&mut self, wakeups: &mut FetchWakeups) {
        if !self.waiting.fetches.watches.is_empty() && self.waiting.fetches.view != self.consumer_view() {
            self.waiting.fetches.fire(wakeups);
        }
    }
}

/// A list with fewer watches is not searched for dropped ones.
const SWEEP_MIN: usize = 16;

/// The registered watches of one partition.
#[derive(Default)]
pub(super) struct FetchWatches {
    watches: Vec<Weak<FetchWatch>>,
    /// The state that the reads of these watches have seen.
    view: Option<ConsumerView>,
    sweep_at: usize,
}

impl FetchWatches {
    fn register(&mut self, watch: &Arc<FetchWatch>) {
        if watch.is_registered.swap(true, Ordering::Relaxed) {
            return;
        }
        if self.watches.len() >= self.sweep_at.max(SWEEP_MIN) {
            self.watches.retain(|watch| watch.strong_count() > 0);
            self.sweep_at = self.watches.len() * 2;
        }
        self.watches.push(Arc::downgrade(watch));
    }

    /// Marks the partition as changed for all waiters, and ends the registrations.
    pub(super) fn fire(&mut self, wakeups: &mut FetchWakeups) {
        self.sweep_at = 0;
        for watch in self.watches.drain(..).filter_map(|watch| watch.upgrade()) {
            watch.is_registered.store(false, Ordering::Relaxed);
            let mut changed = watch.waiter.changed.lock();
            if changed.insert(watch.partition) && changed.len() == 1 {
                wakeups.0.push(Arc::clone(&watch.waiter));
            }
        }
        self.watches.shrink_to(SWEEP_MIN);
    }
}

/// Wakes the requests of fired watches when it is dropped. That happens after the partition's lock is released.
#[derive(Default)]
pub(super) struct FetchWakeups(Vec<Arc<FetchWaiter>>);

impl Drop for FetchWakeups {
    fn drop(&mut self) {
        for waiter in &self.0 {
            // Sending fails if the consumer has gone.
            let _ = waiter.ready.send(waiter.token.load(Ordering::Relaxed));
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::TopicId;

    use super::*;
    use crate::testing::partition_of;

    #[test]
    fn watches_do_not_pile_up_in_an_idle_partition() {
        let waiter = FetchWaiter::new(mpsc::unbounded_channel().0);
        let [lasting, dropped] = [0, 1].map(|index| partition_of(TopicId::from_u128(1), index));
        let mut watches = FetchWatches::default();
        let watch = waiter.watch(lasting);
        for _ in 0..10_000 {
            watches.register(&watch);
            watches.register(&waiter.watch(dropped));
            assert!(watches.watches.len() <= SWEEP_MIN + 1);
        }
        watches.fire(&mut FetchWakeups::default());
        assert_eq!(waiter.take_changed(), [lasting].into());
    }

    #[test]
    fn a_waiter_knows_of_changes_at_once_and_wakes_its_request_once() {
        let (ready, mut woken) = mpsc::unbounded_channel();
        let waiter = FetchWaiter::new(ready);
        waiter.set_token(7);
        let [a, b] = [0, 1].map(|index| waiter.watch(partition_of(TopicId::from_u128(1), index)));
        for changed in [vec![&a, &a, &b], vec![&b]] {
            let mut watches = FetchWatches::default();
            let mut wakeups = FetchWakeups::default();
            for watch in &changed {
                watches.register(watch);
                watches.fire(&mut wakeups);
            }
            assert_eq!(waiter.take_changed(), changed.iter().map(|watch| watch.partition).collect());
            assert!(woken.is_empty());
            drop(wakeups);
            assert_eq!((woken.try_recv(), woken.is_empty()), (Ok(7), true));
        }
    }
}
