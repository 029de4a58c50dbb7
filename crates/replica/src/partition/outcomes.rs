//! Responds to producers whose records were not yet committed when this broker stopped leading.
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
//! **Invariant**: a request gets `Committed` only if its records were never truncated from this log, and a
//! high watermark above them was decided by this broker as leader, or told by a leader whose log has all of this one.

use std::time::Duration;

use highwater_types::LeaderEpoch;
use highwater_types::reach::{self, Mark};

use super::{DeferredWakeups, LockedState, Partition};

/// Time for the next leader to commit records that this broker appended. The producers wait for that long.
const OUTCOME_WAIT: Duration = Duration::from_secs(2);

impl LockedState {
    /// Ends the waits that only a leader in the current epoch can complete. Requests with `acks=all` go on waiting,
    /// for [`OUTCOME_WAIT`] at most after this broker last stopped leading.
    pub(super) fn release_waiters_of_role(&mut self, partition: &Partition, wakeups: &mut DeferredWakeups) {
        self.reject_unverified_appends(partition, wakeups);
        self.waiting.on_role_ended(wakeups);
        let was_leader = self.role.leader().is_some();
        if self.waiting.has_uncommitted() && (was_leader || self.waiting.outcome_deadline().is_none()) {
            self.waiting.set_outcome_deadline(Some(partition.context.clock.now() + OUTCOME_WAIT));
        }
    }

    /// Rejects the records that waited for a transaction coordinator. None of them is written, so the producer can
    /// send them to the next leader.
    fn reject_unverified_appends(&mut self, partition: &Partition, wakeups: &mut DeferredWakeups) {
        for to_append in self.awaiting_verification.take_all() {
            let error = self.not_leader_error(partition.context.me, LeaderEpoch::NONE);
            self.reject(partition, to_append, error, wakeups);
        }
    }

    /// Responds to producers that have waited for too long since this broker stopped leading.
    pub(super) fn fail_late_waiters(&mut self, now: Duration, wakeups: &mut DeferredWakeups) {
        if self.role.leader().is_some() {
            // This broker leads again, and will commit the records itself.
            self.waiting.set_outcome_deadline(None);
        } else if self.waiting.outcome_deadline().is_some_and(|deadline| now >= deadline) {
            reach::mark(Mark::OutcomeNeverLearned);
            self.waiting.fail_all(wakeups);
        }
    }
}

impl Partition {
    /// Returns whether producers still wait to hear if their records are committed.
    pub(crate) fn has_unknown_outcomes(&self) -> bool {
        self.lock().waiting.has_uncommitted()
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
        test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
        let first = test.partition(tp).lock().waiting.outcome_deadline().unwrap();
        // The broker leads again for a moment, so short that no tick of the partition comes in between.
        test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
        test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
        let second = test.partition(tp).lock().waiting.outcome_deadline().unwrap();
        assert!(second > first);
    }
}
