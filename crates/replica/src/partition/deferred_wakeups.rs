//! Collects the tasks that a change of a partition wakes.

use std::sync::Arc;

use highwater_replication_core::AckOutcome;

use super::append::ToAppend;
use super::fetch_waiters::FetchWakeups;
use super::{AckWaiter, Partition, PartitionChange, ProduceResult, Subscription};

/// Wakeups that are collected under the partition's lock and run after its release, so that a woken task finds the
/// lock free.
#[derive(Default)]
pub(super) struct DeferredWakeups {
    acks: Vec<(AckWaiter, AckOutcome)>,
    responses: Vec<(ToAppend, ProduceResult)>,
    pub(super) fetches: FetchWakeups,
    subscriptions: Vec<(Arc<Subscription>, PartitionChange)>,
    flush: bool,
    unusable: bool,
}

impl DeferredWakeups {
    pub(super) fn complete_acks(&mut self, completed: impl Iterator<Item = (AckWaiter, AckOutcome)>) {
        self.acks.extend(completed);
    }

    pub(super) fn respond_to_produce(&mut self, to_append: ToAppend, result: ProduceResult) {
        self.responses.push((to_append, result));
    }

    pub(super) fn notify(&mut self, subscriptions: &[Arc<Subscription>], changes: PartitionChange) {
        for subscription in subscriptions {
            match self.subscriptions.iter_mut().find(|(one, _)| Arc::ptr_eq(one, subscription)) {
                Some((_, all)) => *all = all.and(changes),
                None => self.subscriptions.push((Arc::clone(subscription), changes)),
            }
        }
    }

    /// Asks the flusher to sync what was written.
    pub(super) fn request_flush(&mut self) {
        self.flush = true;
    }

    /// Has the controllers told that this replica became unusable, or usable again.
    pub(super) fn report_unusable(&mut self) {
        self.unusable = true;
    }

    pub(super) fn run(self, partition: &Partition) {
        if self.flush {
            partition.request_flush();
        }
        for (subscription, changes) in &self.subscriptions {
            subscription.mark(*changes);
        }
        // Requests that waited come before those that get their responses immediately, because they arrived earlier.
        for (waiter, outcome) in self.acks {
            waiter.complete(outcome);
        }
        for (to_append, result) in self.responses {
            to_append.complete(result);
        }
        drop(self.fetches);
        if self.unusable {
            partition.context.unusable.notify_one();
        }
    }
}
