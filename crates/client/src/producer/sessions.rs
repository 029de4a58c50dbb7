//! The accumulator's part in sequence numbers: in which session (producer id and epoch) partitions number their
//! batches, and when they leave it.

use std::sync::Arc;

use highwater_types::{ErrorCode, Outcome};

use crate::ProduceError;
use crate::producer::accumulator::{Accumulator, QueueIndex, SettledBatch};
use crate::producer::batch::Batch;
use crate::producer::failure::LastFailure;
use crate::producer::sequences::{ProducerMode, ProducerSession, SequenceNumbers};

impl Accumulator {
    /// Begins the session of the next transaction: all partitions number their batches from 0. Nothing may be in
    /// flight.
    pub fn begin_session(&mut self, session: ProducerSession) {
        for queue in self.topics.iter_mut().flat_map(|topic| &mut topic.queues) {
            queue.sequences = SequenceNumbers::default();
        }
        self.clear_abort_reason();
        self.set_session(session);
    }

    /// Allows for the next transaction, after one that could only be aborted has ended.
    pub fn clear_abort_reason(&mut self) {
        self.abort_reason = None;
    }

    /// Returns why the transaction can only be aborted. `None` if it can be committed.
    pub fn abort_reason(&self) -> Option<ProduceError> {
        self.abort_reason.clone()
    }

    /// Makes the transaction abort-only because of `error`. Keeps the first reason.
    pub fn note_abort_reason(&mut self, error: &ProduceError) {
        if self.mode == ProducerMode::Transactional {
            self.abort_reason.get_or_insert_with(|| error.clone());
        }
    }

    /// Returns the error for records of a transaction that can only be aborted. `None` if it can be committed.
    pub fn abort_only_error(&self) -> Option<(ErrorCode, Arc<str>)> {
        let abort_reason = self.abort_reason.as_ref()?;
        let why = format!("the transaction can only be aborted: {}", abort_reason.message);
        Some((ErrorCode::TransactionAbortable, why.into()))
    }

    /// Takes all queued batches if the transaction can only be aborted: they fail with it. Batches in flight stay.
    #[must_use]
    pub fn take_queued_if_abort_only(&mut self) -> Vec<SettledBatch> {
        let Some((code, why)) = self.abort_only_error() else { return Vec::new() };
        let mut settled = Vec::new();
        for queue in self.topics.iter_mut().flat_map(|topic| &mut topic.queues) {
            queue.close_open_batch();
            for batch in queue.ready.drain(..) {
                let error = batch.to_error(code, Arc::clone(&why), Outcome::NotApplied);
                settled.push((batch, Err(error)));
            }
        }
        self.brokers.values_mut().for_each(|broker| broker.active.clear());
        settled
    }

    /// Takes all queued batches, to fail because the producer's tasks have ended. Batches in flight stay.
    #[must_use]
    pub fn take_all_queued(&mut self, why: &str) -> Vec<SettledBatch> {
        let why: Arc<str> = why.into();
        let mut settled = Vec::new();
        for queue in self.topics.iter_mut().flat_map(|topic| &mut topic.queues) {
            queue.close_open_batch();
            for batch in queue.ready.drain(..) {
                let error = batch.to_error(ErrorCode::Unavailable, Arc::clone(&why), Outcome::NotApplied);
                settled.push((batch, Err(error)));
            }
        }
        settled
    }

    /// Forgets the batches in flight, which were lost with the tasks that sent them. The next flush reports one failure
    /// for each batch.
    pub fn forget_in_flight(&mut self, why: &str) {
        for _ in std::mem::take(&mut self.unsettled) {
            self.note_failure(1, &ProduceError::new("", ErrorCode::Unavailable, why));
        }
    }

    /// Handles a batch that has failed for good, and is in no queue any more.
    pub fn on_batch_failed(&mut self, queue_index: QueueIndex, batch: &Batch) {
        let in_doubt = self.topics[queue_index.topic].queues[queue_index.partition].on_batch_failed(batch);
        if let Some(session) = in_doubt {
            self.leave_session(session);
        }
    }

    /// Partitions do not start to number in `session` any more. Those that use it already stay in it.
    /// So a partition that has left a session never starts at 0 in it again.
    pub fn leave_session(&mut self, session: ProducerSession) {
        if self.session == Some(session) {
            self.session = None;
        }
    }

    /// Handles a batch that could not be encoded. The batches `behind` it go back to their queue, to be sent without
    /// it.
    pub fn on_encoding_failure(&mut self, queue_index: QueueIndex, batch: &Batch, behind: Vec<Batch>) {
        let queue = &mut self.topics[queue_index.topic].queues[queue_index.partition];
        for batch in behind.into_iter().rev() {
            queue.ready.push_front(batch);
        }
        self.on_batch_failed(queue_index, batch);
    }

    /// Starts a session for the partitions that have none.
    pub fn set_session(&mut self, session: ProducerSession) {
        self.session = Some(session);
        self.session_wanted = false;
        self.wake_senders();
    }

    /// Returns whether a partition still waits for a session.
    pub fn waits_for_session(&mut self) -> bool {
        self.session_wanted &= self.session.is_none() && !self.unsettled.is_empty();
        self.session_wanted
    }

    /// Handles a failed attempt to get a session. If `is_final`, another attempt will not help: the batches that wait
    /// for a session are returned with the error.
    #[must_use]
    pub fn on_session_failure(&mut self, code: ErrorCode, message: &Arc<str>, is_final: bool) -> Vec<SettledBatch> {
        let mut settled = Vec::new();
        for (index, topic) in self.topics.iter_mut().enumerate() {
            for (number, queue) in topic.queues.iter_mut().enumerate() {
                if queue.is_empty() || queue.in_flight || queue.sequences.session().is_some() {
                    continue;
                }
                queue.last_failure = Some(LastFailure { message: Arc::clone(message), rejection: None });
                if !is_final || queue.ready.front().is_some_and(|batch| batch.sequence.is_some()) {
                    continue;
                }
                queue.close_open_batch();
                for batch in queue.ready.drain(..) {
                    let error = batch.to_error(code, Arc::clone(message), Outcome::NotApplied);
                    settled.push((batch, Err(error)));
                }
                if let Some(broker) = queue.leader.and_then(|leader| self.brokers.get_mut(&leader)) {
                    broker.active.remove(&QueueIndex { topic: index, partition: number });
                }
            }
        }
        self.session_wanted &= !is_final;
        settled
    }
}

/// Returns whether a leader that responds with this code does not accept the session's sequence numbers any more.
pub(crate) fn ends_session(code: ErrorCode) -> bool {
    use ErrorCode::{InvalidProducerEpoch, OutOfOrderSequence, ProducerFenced, UnknownProducerId};
    matches!(code, OutOfOrderSequence | UnknownProducerId | InvalidProducerEpoch | ProducerFenced)
}
