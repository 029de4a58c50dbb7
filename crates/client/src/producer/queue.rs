//! The batches that wait to be sent to one partition.
//!
//! Invariants:
//! - At most one request in flight has batches of a partition, and failed batches go back to the front of the queue. So
//!   a partition keeps its order over retries.
//! - Batches queue up while a request is in flight. The next request takes as many as fit. With idempotence it takes
//!   five at most, because the leader recognises the last five batches of a producer (T29).
//! - With idempotence, a batch that may be in the log already is sent alone. So the response is about this batch and no
//!   other.

use std::collections::VecDeque;

use highwater_limits::Backoff;
use highwater_types::{BrokerId, LeaderEpoch, PartitionId, TimestampMs};
use tokio::time::Instant;

use crate::deadline::deadline_after;
use crate::producer::batch::Batch;
use crate::producer::failure::LastFailure;
use crate::producer::sequences::{ProducerMode, ProducerSession, SequenceNumbers};

/// The most batches of a partition in one request, with idempotence: the leader recognises a producer's last five
/// (T29).
const SEQUENCED_BATCHES_MAX: usize = 5;

pub(crate) struct PartitionQueue {
    pub id: PartitionId,
    /// The leader, as far as the metadata says. `None`: nothing can be sent.
    pub leader: Option<BrokerId>,
    /// The leader epoch of `leader`.
    pub epoch: LeaderEpoch,
    /// Closed batches in the order in which they are sent, those to be retried first.
    pub ready: VecDeque<Batch>,
    /// The batch that still takes records. It follows all batches in `ready`.
    pub open: Option<Batch>,
    /// True while a request with batches of this partition awaits its response.
    pub in_flight: bool,
    /// After a failure, nothing is sent before this time.
    pub retry_at: Option<Instant>,
    pub backoff: Backoff,
    /// Why the last attempt failed.
    pub last_failure: Option<LastFailure>,
    pub sequences: SequenceNumbers,
    /// The size of the last closed batch, in bytes: the next one will need about as much memory.
    pub batch_bytes_hint: usize,
}

/// Decides which batches may be sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LingerRules {
    pub now: Instant,
    /// Open batches younger than this wait for more records.
    pub linger: std::time::Duration,
    /// Open batches with ids below this do not wait.
    pub no_linger_below: u64,
}

impl LingerRules {
    /// Returns when the open batch may be sent. `None`: now.
    fn open_batch_due_at(&self, batch: &Batch) -> Option<Instant> {
        let at = deadline_after(batch.created, self.linger);
        if at <= self.now || batch.id < self.no_linger_below { None } else { Some(at) }
    }
}

impl PartitionQueue {
    pub fn new(id: PartitionId, backoff: Backoff) -> Self {
        Self {
            id,
            leader: None,
            epoch: LeaderEpoch::NONE,
            ready: VecDeque::new(),
            open: None,
            in_flight: false,
            retry_at: None,
            backoff,
            last_failure: None,
            sequences: SequenceNumbers::default(),
            batch_bytes_hint: 256,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.open.is_none()
    }

    pub fn queued_bytes(&self) -> usize {
        self.ready.iter().chain(&self.open).map(Batch::size).sum()
    }

    /// Closes the open batch, so that it is sent without further records.
    pub fn close_open_batch(&mut self) {
        if let Some(batch) = self.open.take() {
            self.batch_bytes_hint = batch.size();
            self.ready.push_back(batch);
        }
    }

    /// Closes the open batch if it can't take a record of `bytes` with this timestamp. Returns whether it did.
    pub fn close_unless_it_fits(&mut self, bytes: usize, timestamp: TimestampMs, batch_bytes: usize) -> bool {
        let Some(open) = &mut self.open else { return false };
        let fits = open.size() + bytes <= batch_bytes && open.reaches(timestamp);
        if !fits {
            self.close_open_batch();
        }
        !fits
    }

    /// Returns when the next batch may be sent; a time that has passed means now. `None`: the queue is empty, or the
    /// response to a request has to come first.
    pub fn due_at(&self, due: &LingerRules) -> Option<Instant> {
        if self.in_flight {
            return None;
        }
        let at = match (&self.open, self.ready.is_empty()) {
            (_, false) => due.now,
            (Some(open), true) => due.open_batch_due_at(open).unwrap_or(due.now),
            (None, true) => return None,
        };
        Some(self.retry_at.map_or(at, |retry| retry.max(at)))
    }

    /// Returns whether the next batch has a sequence number, or can get one. A partition without a session starts to
    /// number in `current`.
    pub fn has_session(&mut self, current: Option<ProducerSession>) -> bool {
        if let Some(session) = current {
            self.sequences.start_session(session);
        }
        self.sequences.session().is_some() || self.ready.front().is_some_and(|batch| batch.sequence.is_some())
    }

    /// Takes the batches that may be sent now: at least one, and then as many as fit into `bytes`.
    pub fn take_due(&mut self, due: &LingerRules, bytes: usize, mode: ProducerMode) -> Vec<Batch> {
        if self.open.as_ref().is_some_and(|open| due.open_batch_due_at(open).is_none()) {
            self.close_open_batch();
        }
        let mut taken = Vec::new();
        let mut sum = 0;
        while let Some(next) = self.ready.front_mut() {
            sum += next.size();
            if !taken.is_empty() && sum > bytes {
                break;
            }
            let alone = mode != ProducerMode::Plain && next.maybe_applied;
            if mode != ProducerMode::Plain {
                if taken.len() == SEQUENCED_BATCHES_MAX || (alone && !taken.is_empty()) {
                    break;
                }
                next.sequence = next.sequence.or_else(|| self.sequences.assign(next.records));
                if next.sequence.is_none() {
                    break;
                }
            }
            taken.extend(self.ready.pop_front());
            if alone {
                break;
            }
        }
        if self.ready.is_empty() {
            // A producer of many partitions would otherwise keep a buffer for each.
            self.ready = VecDeque::new();
        }
        self.in_flight = !taken.is_empty();
        taken
    }

    /// Handles a batch that has failed for good, and is not in the queue any more.
    ///
    /// If it is certainly not in the log, its sequence numbers are used for the batches behind it. Otherwise the next
    /// sequence number is unknown: the partition leaves the session, which is returned.
    pub fn on_batch_failed(&mut self, batch: &Batch) -> Option<ProducerSession> {
        let sequence = batch.sequence?;
        if batch.maybe_applied {
            self.leave_session(sequence.session);
            return Some(sequence.session);
        }
        self.sequences.take_back(sequence);
        self.take_back_sequences();
        None
    }

    /// Continues in another session with the batches that are certainly not in the log. Batches that may be in the log
    /// keep their session and sequence number.
    pub fn leave_session(&mut self, session: ProducerSession) {
        self.sequences.leave_session(session);
        self.take_back_sequences();
    }

    /// Takes back the sequence numbers of all batches that are certainly not in the log. They get new ones when they
    /// are sent next.
    pub fn take_back_sequences(&mut self) {
        for batch in self.ready.iter_mut().filter(|batch| !batch.maybe_applied) {
            if let Some(sequence) = batch.sequence.take() {
                self.sequences.take_back(sequence);
            }
        }
    }

    /// Takes the batches whose delivery timeout has passed.
    pub fn take_expired(&mut self, now: Instant) -> Vec<Batch> {
        let mut expired = Vec::new();
        while self.ready.front().is_some_and(|batch| batch.deadline <= now) {
            expired.extend(self.ready.pop_front());
        }
        if self.ready.is_empty() && self.open.as_ref().is_some_and(|batch| batch.deadline <= now) {
            expired.extend(self.open.take());
        }
        expired
    }

    pub fn first_deadline(&self) -> Option<Instant> {
        self.ready.front().or(self.open.as_ref()).map(|batch| batch.deadline)
    }
}
