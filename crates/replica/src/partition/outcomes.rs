//! Answers producers whose records were not yet committed when this broker stopped leading.
//!
//! Their records are still in this broker's log, and the next leader may commit them. As long as nothing is truncated
//! here, a high watermark above the records proves that they are committed. The producer then hears of a success, and
//! need not send them again. If that is not known soon, the producer is told that the outcome is unknown.
//!
//! Example: broker 1 leads and appends offsets 100 to 109 with `acks=all`. Broker 2 is elected in its place.
//! - Broker 2 has offsets up to 109. Broker 1 follows it without truncation, and learns of the high watermark 110:
//!   success.
//! - Broker 2 has offsets up to 104 only. Broker 1 truncates its log to 105: the outcome is unknown.
//!
//! **Invariant**: a request is answered as `Committed` only if its records were never truncated from this log, and a
//! high watermark above them was decided by this broker as leader, or told by a leader whose log has all of this one.

use std::time::Duration;

use highwater_replication::AckOutcome;
use highwater_types::LeaderEpoch;
use highwater_types::mutation::{self, Mutation};

use super::{DeferredWakeups, LockedState, Partition, Role};

/// Time for the next leader to commit records that this broker appended. The producers wait for that long.
const OUTCOME_WAIT: Duration = Duration::from_secs(2);

impl LockedState {
    /// Ends the waits that only a leader in the present epoch can complete. Requests with `acks=all` go on waiting,
    /// for [`OUTCOME_WAIT`] at most after this broker last stopped leading.
    pub(super) fn release_waiters_of_role(&mut self, partition: &Partition, wakeups: &mut DeferredWakeups) {
        self.refuse_unverified_appends(partition, wakeups);
        wakeups.wake_fetches(self.fetch_waiters.take_all());
        self.pending_deletes.clear();
        // With `acks=leader`, the records must be on the leader's disk. This broker's disk proves nothing any more.
        let synced = self.awaiting_sync.fail_all();
        wakeups.complete_acks(synced.into_iter().map(|waiter| (waiter, AckOutcome::LeadershipLost)));
        if mutation::is_on(Mutation::SuccessWhenDeposed) || mutation::is_on(Mutation::RefusalWhenDeposed) {
            return self.fail_waiters(wakeups);
        }
        let was_leader = matches!(self.role, Role::Leader(_));
        if !self.awaiting_commit.is_empty() && (was_leader || self.outcome_deadline.is_none()) {
            self.outcome_deadline = Some(partition.context.clock.now() + OUTCOME_WAIT);
        }
    }

    /// Answers all waiting producers with "outcome unknown", because their records were truncated or this replica
    /// retires. Wakes waiting consumers.
    pub(super) fn fail_waiters(&mut self, wakeups: &mut DeferredWakeups) {
        self.outcome_deadline = None;
        let waiting = self.awaiting_commit.fail_all().into_iter().chain(self.awaiting_sync.fail_all());
        wakeups.complete_acks(waiting.map(|waiter| (waiter, AckOutcome::LeadershipLost)));
        wakeups.wake_fetches(self.fetch_waiters.take_all());
        self.pending_deletes.clear();
    }

    /// Refuses the records that waited for a transaction coordinator. None of them is written, so the producer can
    /// send them to the next leader.
    fn refuse_unverified_appends(&mut self, partition: &Partition, wakeups: &mut DeferredWakeups) {
        for to_append in self.awaiting_verification.take_all() {
            let error = self.not_leader_error(partition.context.me, LeaderEpoch::NONE);
            self.reject(partition, to_append, error, wakeups);
        }
    }

    /// Takes a higher high watermark from the leader. Completes producers that wait since this broker led, and wakes
    /// waiting consumers.
    pub(super) fn on_high_watermark_as_follower(
        &mut self,
        high_watermark: highwater_types::Offset,
        wakeups: &mut DeferredWakeups,
    ) {
        wakeups.wake_fetches(self.fetch_waiters.take_all());
        if !self.awaiting_commit.is_empty() {
            wakeups.complete_acks(self.awaiting_commit.complete(high_watermark, true));
        }
    }

    /// Answers producers that have waited for too long since this broker stopped leading.
    pub(super) fn fail_late_waiters(&mut self, now: Duration, wakeups: &mut DeferredWakeups) {
        match (&self.role, self.outcome_deadline) {
            // This broker leads again, and will commit the records itself.
            (Role::Leader(_), Some(_)) => self.outcome_deadline = None,
            (_, Some(by)) if now >= by => self.fail_waiters(wakeups),
            _ => {}
        }
    }
}

impl Partition {
    /// Returns whether producers still wait to hear if their records are committed.
    pub(crate) fn has_unknown_outcomes(&self) -> bool {
        !self.lock().awaiting_commit.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, broker, eventually, partition_of};

    #[tokio::test]
    async fn producers_wait_for_the_whole_time_each_time_that_their_broker_is_deposed() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
        let _waiting = test.append(tp, Acks::All, None, batch(&["a"]));
        eventually(|| test.log_end(tp) == 1).await;
        test.change(tp, |state| state.leader = Some(broker(2))).await;
        let first = test.partition(tp).lock().outcome_deadline.unwrap();
        // The broker leads again for a moment, so short that no tick of the partition comes in between.
        test.change(tp, |state| state.leader = Some(broker(ME))).await;
        test.change(tp, |state| state.leader = Some(broker(2))).await;
        let second = test.partition(tp).lock().outcome_deadline.unwrap();
        assert!(second > first);
    }
}
