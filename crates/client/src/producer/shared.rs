//! The state that a producer's handles and background tasks share.

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use highwater_types::{BrokerId, TimestampMs};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

use crate::ProduceError;
use crate::client::ClientInner;
use crate::metadata::TopicMetadata;
use crate::producer::accumulator::{Accumulator, AppendResult, Outgoing, QueueIndex, SettledBatch};
use crate::producer::batch::Batch;
use crate::producer::failure::AttemptFailure;
use crate::producer::sequences::ProducerMode;
use crate::producer::{ProducerConfig, ProducerRecord};

pub(crate) struct ProducerShared {
    pub client: Arc<ClientInner>,
    pub config: ProducerConfig,
    /// Empty for a producer without transactions.
    pub transactional_id: String,
    /// Has one permit for each free byte of the buffer.
    pub buffer: Semaphore,
    accumulator: Mutex<Accumulator>,
    /// Bytes accepted since [`Producer::send`](crate::Producer::send) last let other tasks run.
    bytes_since_yield: AtomicUsize,
    /// Grows with each refresh of the metadata, which may have changed leaders.
    metadata_refreshes: AtomicU64,
    /// Fires whenever batches were settled.
    pub settled: Notify,
    /// Fires when the supervisor has something to do.
    pub supervisor_wake: Notify,
    /// Fires when a partition needs a session to number its batches in.
    pub session_wanted: Notify,
    /// True once the producer is closed and everything is settled. The tasks then end.
    pub done: watch::Sender<bool>,
    /// True once all tasks have ended.
    pub ended: watch::Sender<bool>,
    /// True if the tasks ended early, with their tokio runtime.
    runtime_ended: AtomicBool,
}

const RUNTIME_ENDED: &str = "the tokio runtime in which the producer was created has shut down, and its background \
                             tasks with it: create a new producer";

impl ProducerShared {
    /// `transactional_id` is empty for a producer without transactions.
    pub fn new(client: Arc<ClientInner>, config: ProducerConfig, transactional_id: String) -> Self {
        let mode = match (transactional_id.is_empty(), config.is_idempotent()) {
            (false, _) => ProducerMode::Transactional,
            (true, true) => ProducerMode::Idempotent,
            (true, false) => ProducerMode::Plain,
        };
        let buffer = Semaphore::new(config.buffer_bytes);
        Self {
            client,
            config,
            transactional_id,
            buffer,
            accumulator: Mutex::new(Accumulator::new(mode)),
            bytes_since_yield: AtomicUsize::new(0),
            metadata_refreshes: AtomicU64::new(0),
            settled: Notify::new(),
            supervisor_wake: Notify::new(),
            session_wanted: Notify::new(),
            done: watch::Sender::new(false),
            ended: watch::Sender::new(false),
            runtime_ended: AtomicBool::new(false),
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, Accumulator> {
        self.accumulator.lock()
    }

    pub fn append(&self, record: ProducerRecord, reserved: usize) -> AppendResult {
        let timestamp = record.timestamp.unwrap_or_else(|| TimestampMs::new(self.client.env.clock.now_ms()));
        self.bytes_since_yield.fetch_add(reserved, Ordering::Relaxed);
        self.lock().append(record, reserved, timestamp, &self.config, &*self.client.env.entropy)
    }

    /// Returns whether [`Producer::send`](crate::Producer::send) should let other tasks run, which is once for each
    /// batch's worth of bytes. In a single-threaded runtime, a loop that sends without ever waiting would otherwise
    /// keep the sender tasks from running. Yielding for each record would make the requests small.
    pub fn should_yield(&self) -> bool {
        let due = self.bytes_since_yield.load(Ordering::Relaxed) >= self.config.batch_bytes;
        if due {
            self.bytes_since_yield.store(0, Ordering::Relaxed);
        }
        due
    }

    pub fn add_topic(&self, topic: &Arc<TopicMetadata>) {
        self.lock().add_topic(topic, &self.config);
        // The topic may have leaders without a sender task, and may have changed since it was looked up.
        self.supervisor_wake.notify_one();
    }

    /// Takes the batches for the next request to `broker`, or returns when there will be some.
    pub fn take_request(&self, broker: BrokerId, now: Instant) -> (Vec<Outgoing>, Option<Instant>) {
        let mut accumulator = self.lock();
        let drained = accumulator.take_request(broker, now, &self.config);
        if accumulator.session_wanted {
            self.session_wanted.notify_one();
        }
        drained
    }

    pub fn metadata_refreshes(&self) -> u64 {
        self.metadata_refreshes.load(Ordering::Acquire)
    }

    /// Applies the current metadata, and fails the batches whose delivery timeout has passed. Returns when the next
    /// timeout ends.
    pub fn apply_metadata(&self, now: Instant) -> Option<Instant> {
        let image = self.client.image();
        let (removed, expired, next) = {
            let mut accumulator = self.lock();
            let removed = accumulator.apply_metadata(&image, &self.config);
            self.metadata_refreshes.fetch_add(1, Ordering::AcqRel);
            let (expired, next) = accumulator.take_expired(now);
            (removed, expired, next)
        };
        self.settle(removed);
        self.settle(expired);
        next
    }

    /// Handles the failure of a request for one partition. Batches that can be tried again are queued, the others fail.
    pub fn on_attempt_failed(&self, queue_index: QueueIndex, batches: Vec<Batch>, failure: &AttemptFailure) {
        let entropy = &*self.client.env.entropy;
        let (settled, is_suspect) = {
            let mut accumulator = self.lock();
            let settled = accumulator.on_failure(queue_index, batches, failure, Instant::now(), entropy);
            (settled, accumulator.suggests_stale_metadata(queue_index))
        };
        self.settle(settled);
        if is_suspect {
            self.client.suspect_metadata();
        }
    }

    /// Handles a rejection that was caused by one batch of a request. That batch fails if it is `given_up`; otherwise
    /// the records at fault were removed, and it is among the `others`. The `others` are sent again.
    pub fn on_batch_rejected(
        &self,
        queue_index: QueueIndex,
        given_up: Option<Batch>,
        others: Vec<Batch>,
        failure: &AttemptFailure,
    ) {
        let entropy = &*self.client.env.entropy;
        let settled = self.lock().on_rejection(queue_index, given_up, others, failure, Instant::now(), entropy);
        self.settle(settled);
    }

    /// Tells the outcome to the senders of these records, and frees their share of the buffer.
    pub fn settle(&self, settled: Vec<SettledBatch>) {
        if settled.is_empty() {
            return;
        }
        let mut freed = 0;
        for (batch, result) in &settled {
            freed += batch.reserved;
            self.settle_in_flight(batch, result.clone());
        }
        self.buffer.add_permits(freed);
        let (idle, abort_only) = {
            let mut accumulator = self.lock();
            (accumulator.forget_settled(&settled) && accumulator.closed, accumulator.take_queued_if_abort_only())
        };
        if idle {
            self.done.send_replace(true);
        }
        self.settled.notify_waiters();
        // A failed record may have made the transaction abort-only. Its queued batches then fail too.
        self.settle(abort_only);
    }

    /// Settles a batch that is still in flight. It stays in the accumulator until its request ends.
    pub fn settle_in_flight(
        &self,
        batch: &Batch,
        result: Result<crate::producer::delivery::Acknowledged, ProduceError>,
    ) {
        let failure = result.as_ref().err().map(|error| (batch.records, error.clone()));
        if batch.settle(result) {
            let rejected = batch.rejected.first().map(|error| (batch.rejected.len() as u32, error.clone()));
            for (records, error) in rejected.into_iter().chain(failure) {
                self.lock().note_failure(records, &error);
            }
        }
    }

    /// Handles the end of the tokio runtime, and so of the producer's tasks: all unsettled records fail, and everybody
    /// who waits is woken.
    pub fn on_runtime_end(&self) {
        self.runtime_ended.store(true, Ordering::Release);
        let settled = {
            let mut accumulator = self.lock();
            accumulator.closed = true;
            accumulator.take_all_queued(RUNTIME_ENDED)
        };
        self.buffer.close();
        self.settle(settled);
        self.lock().forget_in_flight(RUNTIME_ENDED);
        self.done.send_replace(true);
        self.ended.send_replace(true);
        self.settled.notify_waiters();
    }

    /// Returns why no further record is accepted.
    pub fn closed_reason(&self) -> &'static str {
        if self.runtime_ended.load(Ordering::Acquire) { RUNTIME_ENDED } else { "the producer is closed" }
    }

    /// Rejects further records. The tasks end once all accepted records are settled.
    pub fn close(&self) {
        let idle = {
            let mut accumulator = self.lock();
            accumulator.closed = true;
            accumulator.wake_senders();
            accumulator.is_idle()
        };
        self.buffer.close();
        if idle {
            self.done.send_replace(true);
        }
    }
}
