//! The state that the application and the worker's task share: records go one way, and decisions the other.

use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use highwater_types::share::{AcknowledgeType, FailureReason};
use highwater_types::{ErrorCode, Offset, TopicPartition};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::queue::acquired::{Acquired, Lock};
use crate::{AcknowledgeError, ConsumeError, StalledPartition};

/// What the application has decided about a delivery.
pub(super) struct Decision {
    pub lock: Lock,
    pub kind: AcknowledgeType,
    pub reason: Option<FailureReason>,
    /// `None` if nobody waits for the result.
    pub reply: Option<oneshot::Sender<Result<(), AcknowledgeError>>>,
}

impl Decision {
    pub fn is_renewal(&self) -> bool {
        self.kind == AcknowledgeType::Renew
    }

    /// Returns why the work has failed. Empty if the application has not said so.
    pub fn reason(&self) -> &str {
        self.reason.as_ref().map_or("", FailureReason::as_str)
    }

    /// Completes the decision's confirmation.
    pub fn resolve(self, result: Result<(), AcknowledgeError>) {
        if let Some(reply) = self.reply {
            // The application need not wait for the confirmation.
            let _ = reply.send(result);
        }
    }
}

/// The way in which the application ends the worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Close,
    Disconnect,
}

/// What the application has done since the task last looked.
#[derive(Default)]
pub(super) struct Inbox {
    pub decisions: Vec<Decision>,
    /// The locks of records that were not handed out, because they have waited for too long.
    pub expired: Vec<Lock>,
    pub credit: u64,
    pub ending: Option<Ending>,
}

#[derive(Default)]
struct State {
    /// Records that wait for `recv`.
    records: VecDeque<Acquired>,
    bytes: usize,
    inbox: Inbox,
    failure: Option<ConsumeError>,
    /// True once the application wants no more fetches.
    has_stopped_fetching: bool,
    /// True once the task takes no more decisions.
    has_ended: bool,
}

impl State {
    /// Returns whether a record has waited for half of its lock. Further fetches would acquire it again each time that
    /// the lock expires, until it has used up its deliveries.
    fn is_application_behind(&self) -> bool {
        self.records.front().is_some_and(|Acquired { lock, .. }| lock.requested_at.elapsed() >= lock.duration / 2)
    }
}

pub(super) struct Exchange {
    state: Mutex<State>,
    bytes_max: usize,
    pub stalls: Mutex<Vec<StalledPartition>>,
    pub assignment_error: Mutex<Option<crate::AdminError>>,
    /// Wakes one caller of `recv`. That caller wakes the next one if something is left.
    pub arrived: Notify,
    /// Wakes the task.
    pub wake: Notify,
}

/// Tells the application that the task has ended, also if the end of its runtime has dropped it.
pub(super) struct ExchangeGuard(pub Arc<Exchange>);

impl Drop for ExchangeGuard {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl Exchange {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            state: Mutex::default(),
            bytes_max,
            stalls: Mutex::default(),
            assignment_error: Mutex::default(),
            arrived: Notify::new(),
            wake: Notify::new(),
        }
    }

    /// Takes the oldest record whose lock has certainly not expired. Fails once the worker has failed.
    pub fn take_record(&self) -> Result<Option<Acquired>, ConsumeError> {
        let mut state = self.state.lock();
        if let Some(failure) = &state.failure {
            self.arrived.notify_one();
            return Err(failure.clone());
        }
        let was_full = state.bytes >= self.bytes_max || state.is_application_behind();
        let mut taken = None;
        while taken.is_none()
            && let Some(acquired) = state.records.pop_front()
        {
            state.bytes -= acquired.bytes();
            if acquired.lock.deadline() > Instant::now() {
                taken = Some(acquired);
            } else {
                state.inbox.expired.push(acquired.lock);
            }
        }
        if !state.records.is_empty() {
            self.arrived.notify_one();
        }
        if !state.inbox.expired.is_empty() || (was_full && state.bytes < self.bytes_max) {
            self.wake.notify_one();
        }
        Ok(taken)
    }

    /// Passes a decision to the task, or fails it if the task has ended.
    pub fn decide(&self, decision: Decision) {
        let mut state = self.state.lock();
        if state.has_ended {
            return decision.resolve(Err(worker_ended()));
        }
        state.inbox.decisions.push(decision);
        let is_first = state.inbox.decisions.len() == 1;
        drop(state);
        if is_first {
            self.wake.notify_one();
        }
    }

    pub fn add_credit(&self, records: u64) {
        let mut state = self.state.lock();
        state.inbox.credit = state.inbox.credit.saturating_add(records);
        self.wake.notify_one();
    }

    pub fn stop_fetching(&self) {
        self.state.lock().has_stopped_fetching = true;
    }

    pub fn begin_ending(&self, ending: Ending) {
        self.state.lock().inbox.ending = Some(ending);
        self.wake.notify_one();
    }

    pub fn take_inbox(&self) -> Inbox {
        std::mem::take(&mut self.state.lock().inbox)
    }

    /// Returns whether the application can use more records.
    pub fn wants_records(&self) -> bool {
        let state = self.state.lock();
        state.failure.is_none()
            && !state.has_stopped_fetching
            && state.bytes < self.bytes_max
            && !state.is_application_behind()
    }

    /// Removes the waiting records at these offsets of a partition, and returns their number.
    pub fn remove_records(&self, partition: TopicPartition, offsets: &BTreeSet<Offset>) -> usize {
        let state = &mut *self.state.lock();
        let before = state.records.len();
        state.records.retain(|Acquired { lock, .. }| lock.partition != partition || !offsets.contains(&lock.offset));
        state.bytes = state.records.iter().map(Acquired::bytes).sum();
        before - state.records.len()
    }

    /// Removes all waiting records, and returns the decisions that refund their deliveries.
    pub fn refund_records(&self) -> Vec<Decision> {
        let mut state = self.state.lock();
        state.bytes = 0;
        let refund =
            |Acquired { lock, .. }| Decision { lock, kind: AcknowledgeType::Refund, reason: None, reply: None };
        state.records.drain(..).map(refund).collect()
    }

    pub fn add_records(&self, records: Vec<Acquired>) {
        let bytes: usize = records.iter().map(Acquired::bytes).sum();
        let mut state = self.state.lock();
        state.bytes += bytes;
        state.records.extend(records);
        drop(state);
        self.arrived.notify_one();
    }

    /// Stops the fetching, and lets `recv` fail. The first error stays.
    pub fn fail(&self, error: ConsumeError) {
        self.state.lock().failure.get_or_insert(error);
        self.arrived.notify_one();
    }

    /// Fails all later decisions. The task still sends the earlier ones.
    pub fn reject_later_decisions(&self) {
        self.state.lock().has_ended = true;
    }

    /// Fails the decisions that the task has not taken, and all later ones.
    pub fn end(&self) {
        // Only the end of the task's runtime leaves a worker on which `recv` can be called.
        self.fail(ConsumeError::RuntimeEnded);
        let mut state = self.state.lock();
        state.has_ended = true;
        state.records.clear();
        state.bytes = 0;
        state.inbox.decisions.drain(..).for_each(|decision| decision.resolve(Err(worker_ended())));
    }
}

fn worker_ended() -> AcknowledgeError {
    AcknowledgeError::new(ErrorCode::InvalidRecordState, "the worker was closed or dropped, and has released its locks")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use highwater_record::Header;
    use highwater_types::{LeaderEpoch, PartitionId, TimestampMs, TopicId, TopicName};

    use super::*;
    use crate::ConsumerRecord;

    #[test]
    fn empty_headers_count_toward_the_prefetched_bytes() {
        let (topic_id, partition, offset, leader_epoch) =
            (TopicId::NIL, PartitionId::new(0), Offset::ZERO, LeaderEpoch::FIRST);
        let record = ConsumerRecord {
            topic: TopicName::new("t").unwrap(),
            topic_id,
            partition,
            offset,
            leader_epoch,
            timestamp: TimestampMs::NONE,
            key: None,
            value: None,
            headers: vec![Header { name: bytes::Bytes::new(), value: None }; 1 << 16],
        };
        let lock = Lock {
            partition: TopicPartition::new(topic_id, partition),
            offset,
            fetch: 1,
            session: 1,
            leader_epoch,
            delivery_count: 1,
            requested_at: Instant::now(),
            duration: Duration::from_secs(3600),
        };
        let exchange = Exchange::new(2 << 20);
        exchange.add_records(vec![Acquired { record, lock }]);
        assert!(!exchange.wants_records());
        assert!(exchange.take_record().unwrap().is_some() && exchange.wants_records());
    }
}
