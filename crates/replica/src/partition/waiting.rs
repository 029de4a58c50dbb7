//! The requests that wait for a replica: producers for their acknowledgements, consumers for records, deletions for
//! the followers, and streams for any change.

use std::sync::Arc;
use std::time::Duration;

use highwater_replication_core::{AckOutcome, AckQueue};
use highwater_types::Offset;
use tokio::sync::oneshot;

use super::acks::AckWaiter;
use super::deferred_wakeups::DeferredWakeups;
use super::fetch_waiters::FetchWatches;
use super::subscription::{PartitionChange, Subscription};

/// See the [module](self). The methods collect the requests that get a response in a [`DeferredWakeups`].
#[derive(Default)]
pub(super) struct WaitingRequests {
    /// Requests with `acks=all`, by the offset that the high watermark must reach.
    for_commit: AckQueue<AckWaiter>,
    /// Time at which the requests in `for_commit` get "outcome unknown". Set only while this broker does
    /// not lead and such requests are left from when it did.
    outcome_deadline: Option<Duration>,
    /// Requests with `acks=leader`, by the offset up to which this replica's log must be on disk.
    for_sync: AckQueue<AckWaiter>,
    pub fetches: FetchWatches,
    /// Delete-records requests, by the offset at which the log of every in-sync replica must start.
    deletions: Vec<(Offset, oneshot::Sender<()>)>,
    subscriptions: Vec<Arc<Subscription>>,
}

impl WaitingRequests {
    /// Responds to `waiter` once the high watermark reaches `end`.
    pub fn wait_for_commit(&mut self, end: Offset, waiter: AckWaiter) {
        self.for_commit.insert(end, waiter);
    }

    /// Responds to `waiter` once this replica's log is on disk up to `end`.
    pub fn wait_for_sync(&mut self, end: Offset, waiter: AckWaiter) {
        self.for_sync.insert(end, waiter);
    }

    /// Returns a receiver that resolves once the log of every in-sync replica starts at `start`.
    pub fn wait_for_deletion(&mut self, start: Offset) -> oneshot::Receiver<()> {
        let (followed, done) = oneshot::channel();
        self.deletions.push((start, followed));
        done
    }

    pub fn subscribe(&mut self, subscription: Arc<Subscription>) {
        self.subscriptions.push(subscription);
    }

    pub fn unsubscribe(&mut self, subscription: &Arc<Subscription>) {
        self.subscriptions.retain(|one| !Arc::ptr_eq(one, subscription));
    }

    pub fn has_uncommitted(&self) -> bool {
        !self.for_commit.is_empty()
    }

    /// Returns whether a request waits that only a leader can complete.
    pub fn needs_leader(&self) -> bool {
        !self.for_sync.is_empty() || self.has_deletions()
    }

    /// Returns the highest offset that a producer waits for.
    pub fn last_awaited(&self) -> Option<Offset> {
        self.for_commit.last_offset().max(self.for_sync.last_offset())
    }

    pub fn has_deletions(&self) -> bool {
        !self.deletions.is_empty()
    }

    /// Returns the requests with `acks=all` whose records end after `from`, and at `to` at the latest.
    pub fn uncommitted_between(&self, from: Offset, to: Offset) -> impl Iterator<Item = &AckWaiter> {
        self.for_commit.between(from, to)
    }

    /// Returns the same as [`uncommitted_between`](Self::uncommitted_between), and those with `acks=leader`.
    pub fn producers_between(&self, from: Offset, to: Offset) -> impl Iterator<Item = &AckWaiter> {
        self.for_commit.between(from, to).chain(self.for_sync.between(from, to))
    }

    pub fn outcome_deadline(&self) -> Option<Duration> {
        self.outcome_deadline
    }

    pub fn set_outcome_deadline(&mut self, deadline: Option<Duration>) {
        self.outcome_deadline = deadline;
    }

    /// Tells the subscribers of a change.
    pub fn notify(&self, change: PartitionChange, wakeups: &mut DeferredWakeups) {
        wakeups.notify(&self.subscriptions, change);
    }

    pub fn wake_fetches(&mut self, wakeups: &mut DeferredWakeups) {
        self.fetches.fire(&mut wakeups.fetches);
    }

    /// Responds to the producers whose records are committed now, and wakes the consumers.
    pub fn on_committed(&mut self, high_watermark: Offset, has_min_isr: bool, wakeups: &mut DeferredWakeups) {
        wakeups.complete_acks(self.for_commit.complete(high_watermark, has_min_isr));
        self.wake_fetches(wakeups);
    }

    /// Responds to the producers that waited for this replica's disk.
    pub fn on_durable(&mut self, durable: Offset, wakeups: &mut DeferredWakeups) {
        wakeups.complete_acks(self.for_sync.complete(durable, true));
    }

    /// Responds to the deletions up to `start`, at which the log of every in-sync replica starts now.
    pub fn on_deleted(&mut self, start: Offset) {
        for (_, followed) in self.deletions.extract_if(.., |(asked, _)| *asked <= start) {
            // Sending fails if the caller does not wait any more.
            let _ = followed.send(());
        }
    }

    /// Ends the waits that only a leader in the current epoch can complete. Requests with `acks=all` go on waiting.
    pub fn on_role_ended(&mut self, wakeups: &mut DeferredWakeups) {
        self.wake_fetches(wakeups);
        self.deletions.clear();
        // With `acks=leader`, the records must be on the leader's disk. This broker's disk proves nothing any more.
        wakeups.complete_acks(self.for_sync.fail_all().into_iter().map(|waiter| (waiter, AckOutcome::LeadershipLost)));
    }

    /// Responds to all producers with "outcome unknown", because their records were truncated or this replica retires.
    /// Wakes the consumers.
    pub fn fail_all(&mut self, wakeups: &mut DeferredWakeups) {
        self.outcome_deadline = None;
        wakeups
            .complete_acks(self.for_commit.fail_all().into_iter().map(|waiter| (waiter, AckOutcome::LeadershipLost)));
        self.on_role_ended(wakeups);
    }
}
