//! All records that are accepted and not yet settled, by partition.
//!
//! The accumulator is plain data under one lock. Work that would take long under that lock is left to the caller: it
//! compresses the batches that it gets, and wakes the senders of settled records.
//!
//! Invariants:
//! - A partition is in the `active` set of its leader exactly if it has a leader, has batches, and has none in flight.
//! - `unsettled` has the id of every batch that exists.
//! - A partition has one series of sequence numbers in each session. A topic that leaves the metadata may not be
//!   deleted: it comes back if an ACL had only hidden it. So it keeps its entry, or else its sessions are left.

mod append;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_env::Entropy;
use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, Outcome, PartitionId, TopicId, TopicName};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::ProduceError;
use crate::producer::batch::Batch;
use crate::producer::delivery::Delivery;
use crate::producer::failure::{AttemptFailure, expired_error};
use crate::producer::failures::Failures;
use crate::producer::queue::LingerRules;
use crate::producer::sequences::{ProducerMode, ProducerSession};
use crate::producer::sessions::ends_session;
use crate::producer::topic::TopicQueues;
use crate::producer::{ProducerConfig, ProducerRecord};

/// The place of a partition's queue in the accumulator. It is not given to another partition while a request refers to
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueIndex {
    pub topic: usize,
    pub partition: usize,
}

/// The batches of one partition that go into one request.
pub(crate) struct Outgoing {
    pub queue_index: QueueIndex,
    pub topic_id: TopicId,
    pub partition: PartitionId,
    pub epoch: LeaderEpoch,
    pub batches: Vec<Batch>,
}

/// A batch that is finished, with the outcome of its records.
pub(crate) type SettledBatch = (Batch, Result<crate::producer::delivery::Acknowledged, ProduceError>);

/// The partitions that one broker leads, as far as they have something to send.
#[derive(Default)]
pub(crate) struct BrokerQueue {
    /// Partitions with batches to send.
    pub(super) active: BTreeSet<QueueIndex>,
    /// Grows with each request, so that another partition comes first each time.
    rotation: usize,
    /// Wakes the broker's sender task.
    pub wake: Arc<Notify>,
    /// True once the broker's sender task was started.
    pub sender_runs: bool,
}

/// The result of appending a record.
pub(crate) enum AppendResult {
    Accepted(Delivery),
    /// The topic, or the partition that the record names, is new to this producer: wait for its metadata, and append
    /// the record again.
    NeedsMetadata(ProducerRecord),
    Rejected(ProduceError),
}

const TOPIC_DELETED: &str =
    "the topic was deleted before the record was acknowledged, or this user may no longer see it";

pub(crate) struct Accumulator {
    pub(super) topics: Vec<TopicQueues>,
    by_id: BTreeMap<TopicId, usize>,
    /// The indexes of the entries that were given up.
    unused: Vec<usize>,
    /// The topics that accept records.
    by_name: BTreeMap<TopicName, usize>,
    pub brokers: BTreeMap<BrokerId, BrokerQueue>,
    next_id: u64,
    pub(super) unsettled: BTreeSet<u64>,
    /// Open batches with ids below this do not linger.
    no_linger_below: u64,
    pub closed: bool,
    /// The records that failed since the last flush.
    pub failures: Failures,
    pub(super) mode: ProducerMode,
    /// The session (producer id and epoch) in which partitions start to number their batches.
    pub(super) session: Option<ProducerSession>,
    /// True while a partition can't send because there is no session.
    pub session_wanted: bool,
    /// Why the transaction can only be aborted. `None` if it can be committed.
    pub(super) abort_reason: Option<ProduceError>,
}

impl Accumulator {
    pub fn new(mode: ProducerMode) -> Self {
        Self {
            mode,
            session: None,
            session_wanted: false,
            abort_reason: None,
            topics: Vec::new(),
            by_id: BTreeMap::new(),
            unused: Vec::new(),
            by_name: BTreeMap::new(),
            brokers: BTreeMap::new(),
            next_id: 0,
            unsettled: BTreeSet::new(),
            no_linger_below: 0,
            closed: false,
            failures: Failures::default(),
        }
    }

    /// Takes the batches for the next request to `broker`. If none are due now, returns when some will be.
    pub fn take_request(
        &mut self,
        broker: BrokerId,
        now: Instant,
        config: &ProducerConfig,
    ) -> (Vec<Outgoing>, Option<Instant>) {
        let due = LingerRules {
            now,
            linger: config.linger,
            no_linger_below: if self.closed { u64::MAX } else { self.no_linger_below },
        };
        let Some(queue) = self.brokers.get_mut(&broker) else { return (Vec::new(), None) };
        let mut out = Vec::new();
        let mut bytes = 0;
        let mut next = None::<Instant>;
        let queue_indexes: Vec<QueueIndex> = queue.active.iter().copied().collect();
        queue.rotation = queue.rotation.wrapping_add(1);
        for index in 0..queue_indexes.len() {
            // Begins with another partition each time: one with much to send must not fill every request.
            let queue_index = queue_indexes[(index + queue.rotation) % queue_indexes.len()];
            let topic = &mut self.topics[queue_index.topic];
            let topic_id = topic.topic.id;
            let partition = &mut topic.queues[queue_index.partition];
            let Some(at) = partition.due_at(&due) else { continue };
            if at > now {
                next = Some(next.map_or(at, |next| next.min(at)));
                continue;
            }
            if self.mode != ProducerMode::Plain && !partition.has_session(self.session) {
                self.session_wanted = true;
                continue;
            }
            let batches = partition.take_due(&due, config.request_bytes_max.saturating_sub(bytes), self.mode);
            bytes += batches.iter().map(Batch::size).sum::<usize>();
            queue.active.remove(&queue_index);
            out.push(Outgoing { queue_index, topic_id, partition: partition.id, epoch: partition.epoch, batches });
            if bytes >= config.request_bytes_max {
                break;
            }
        }
        (out, next)
    }

    /// Handles the success of a request: all batches of the partition that were in flight are settled.
    pub fn on_success(&mut self, queue_index: QueueIndex) {
        let queue = &mut self.topics[queue_index.topic].queues[queue_index.partition];
        queue.in_flight = false;
        queue.backoff.reset();
        queue.last_failure = None;
        self.activate_queue(queue_index);
    }

    /// Handles the failure of a request, with the `batches` of the partition that were in flight. Those that can be
    /// tried again go back to the front of the queue. The others are returned with their error.
    #[must_use]
    pub fn on_failure(
        &mut self,
        queue_index: QueueIndex,
        batches: Vec<Batch>,
        failure: &AttemptFailure,
        now: Instant,
        entropy: &dyn Entropy,
    ) -> Vec<SettledBatch> {
        let abort_only_error = self.abort_only_error();
        let topic = &mut self.topics[queue_index.topic];
        let removed = topic.removed;
        let queue = &mut topic.queues[queue_index.partition];
        queue.in_flight = false;
        let never_sent = !failure.from_broker && failure.outcome == Outcome::NotApplied;
        if !never_sent || queue.last_failure.as_ref().is_none_or(|last| last.rejection.is_none()) {
            queue.last_failure = Some(failure.to_last_failure());
        }
        // The leader does not accept the session's sequence numbers any more. Batches that are certainly not in the log
        // are sent again in a new session. A batch that may be in the log fails: in a new session it could be stored
        // twice, and in the old one it is rejected.
        let session_ended = self.mode == ProducerMode::Idempotent && failure.from_broker && ends_session(failure.code);
        let mut settled = Vec::new();
        let mut retried = Vec::new();
        for mut batch in batches {
            let was_in_doubt = batch.maybe_applied;
            batch.maybe_applied |= failure.outcome == Outcome::Unknown;
            let retriable = failure.retriable || (session_ended && !was_in_doubt && batch.sequence.is_some());
            if let Some((code, why)) = abort_only_error.as_ref().filter(|_| retriable) {
                let error = batch.to_error(*code, Arc::clone(why), failure.outcome);
                settled.push((batch, Err(error)));
                continue;
            }
            if batch.completion.is_settled() || (retriable && !removed && batch.deadline <= now) {
                let error = expired_error(&batch, queue.last_failure.as_ref());
                settled.push((batch, Err(error)));
            } else if retriable && !removed {
                retried.push(batch);
            } else {
                // The topic is gone: that explains the failure better than the last attempt's error.
                let (code, message) = if removed && retriable {
                    (ErrorCode::UnknownTopic, TOPIC_DELETED.into())
                } else {
                    (failure.code, Arc::clone(&failure.message))
                };
                let error = batch.to_error(code, message, failure.outcome);
                settled.push((batch, Err(error)));
            }
        }
        if failure.retriable || !retried.is_empty() {
            let pause = queue.backoff.next(entropy);
            // The previous transaction completes within milliseconds, so the pause is short.
            let soon = failure.code == ErrorCode::ConcurrentTransactions;
            queue.retry_at = Some(now + if soon { pause / 10 } else { pause });
        }
        let ended_session = if session_ended { retried.iter().find_map(|batch| batch.sequence) } else { None };
        for batch in retried.into_iter().rev() {
            queue.ready.push_front(batch);
        }
        if let Some(sequence) = ended_session {
            queue.leave_session(sequence.session);
            self.leave_session(sequence.session);
        }
        for (batch, _) in &settled {
            self.on_batch_failed(queue_index, batch);
        }
        self.activate_queue(queue_index);
        settled
    }

    /// Handles a request that the leader rejected because of one of its batches, with nothing written. The `others` are
    /// sent again immediately, with new sequence numbers. `given_up`, the batch at fault, is returned with its error.
    #[must_use]
    pub fn on_rejection(
        &mut self,
        queue_index: QueueIndex,
        given_up: Option<Batch>,
        others: Vec<Batch>,
        failure: &AttemptFailure,
        now: Instant,
        entropy: &dyn Entropy,
    ) -> Vec<SettledBatch> {
        // The other batches were not at fault, so the rejection must not count against them.
        let message = format!("another batch of the same request was rejected: {}", failure.message).into();
        let again = AttemptFailure { message, retriable: true, from_broker: false, ..failure.clone() };
        let mut settled = self.on_failure(queue_index, others, &again, now, entropy);
        if let Some(batch) = given_up {
            self.on_batch_failed(queue_index, &batch);
            let error = batch.to_error(failure.code, Arc::clone(&failure.message), failure.outcome);
            settled.push((batch, Err(error)));
        }
        let queue = &mut self.topics[queue_index.topic].queues[queue_index.partition];
        queue.take_back_sequences();
        queue.retry_at = None;
        queue.backoff.reset();
        self.activate_queue(queue_index);
        settled
    }

    /// Returns whether attempts at the partition have failed so often that the metadata may name the wrong leader.
    pub fn suggests_stale_metadata(&self, queue_index: QueueIndex) -> bool {
        self.topics[queue_index.topic].queues[queue_index.partition].backoff.suggests_stale_metadata()
    }

    /// Returns whether the partition's leader epoch is newer than `epoch`, in which a request was sent.
    pub fn has_newer_epoch(&self, queue_index: QueueIndex, epoch: LeaderEpoch) -> bool {
        self.topics[queue_index.topic].queues[queue_index.partition].epoch > epoch
    }

    /// Puts the partition into its leader's `active` set, if it has something to send, and wakes the sender.
    fn activate_queue(&mut self, queue_index: QueueIndex) {
        let queue = &self.topics[queue_index.topic].queues[queue_index.partition];
        if !queue.is_empty()
            && !queue.in_flight
            && let Some(leader) = queue.leader
        {
            let broker = self.brokers.entry(leader).or_default();
            broker.active.insert(queue_index);
            broker.wake.notify_one();
        }
    }

    /// Forgets settled batches. Returns whether no unsettled batch is left.
    pub fn forget_settled<'a>(&mut self, settled: impl IntoIterator<Item = &'a SettledBatch>) -> bool {
        for (batch, _) in settled {
            self.unsettled.remove(&batch.id);
        }
        self.unsettled.is_empty()
    }

    /// Notes the failure of so many records, for the next flush. A transaction can then only be aborted.
    pub fn note_failure(&mut self, records: u32, error: &ProduceError) {
        self.note_abort_reason(error);
        self.failures.add(records, error);
    }

    /// Sends all accepted records without lingering. Returns the batch id below which everything has to be settled for
    /// a flush.
    pub fn stop_lingering(&mut self) -> u64 {
        self.no_linger_below = self.next_id;
        self.wake_senders();
        self.next_id
    }

    pub fn wake_senders(&self) {
        self.brokers.values().for_each(|broker| broker.wake.notify_one());
    }

    pub fn is_settled_below(&self, id: u64) -> bool {
        self.unsettled.first().is_none_or(|first| *first >= id)
    }

    pub fn is_idle(&self) -> bool {
        self.unsettled.is_empty()
    }

    /// Takes the waiting batches whose delivery timeout has passed, and returns when the next one will. The sender
    /// takes care of the batches in flight.
    #[must_use]
    pub fn take_expired(&mut self, now: Instant) -> (Vec<SettledBatch>, Option<Instant>) {
        let mut settled = Vec::new();
        let mut in_doubt = Vec::new();
        let mut next = None::<Instant>;
        for (index, topic) in self.topics.iter_mut().enumerate().filter(|(_, topic)| !topic.removed) {
            for (number, queue) in topic.queues.iter_mut().enumerate() {
                for batch in queue.take_expired(now) {
                    let error = expired_error(&batch, queue.last_failure.as_ref());
                    in_doubt.extend(queue.on_batch_failed(&batch));
                    settled.push((batch, Err(error)));
                }
                if queue.is_empty()
                    && let Some(broker) = queue.leader.and_then(|leader| self.brokers.get_mut(&leader))
                {
                    broker.active.remove(&QueueIndex { topic: index, partition: number });
                }
                if let Some(deadline) = queue.first_deadline() {
                    next = Some(next.map_or(deadline, |next| next.min(deadline)));
                }
            }
        }
        for session in in_doubt {
            self.leave_session(session);
        }
        (settled, next)
    }
}
