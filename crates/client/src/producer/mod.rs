//! The producer: sends records in batches, keeps their order, and reports the outcome of each record.
//!
//! The path of a record:
//! 1. [`Producer::send`] reserves room in the buffer. Under one lock it then appends the record to the open batch of
//!    its partition (`accumulator`, `topic`, `queue`).
//! 2. One task for each broker (`tasks/send`) takes the batches that are due there, encodes them, and keeps several
//!    requests in flight.
//! 3. The broker's response settles whole batches, and so the [`Delivery`] of each of their records (`delivery`).

mod accumulator;
mod batch;
mod batch_writer;
mod config;
mod delivery;
mod failure;
mod failures;
mod outbox;
mod partitioner;
mod queue;
mod record;
mod rejected;
mod sequences;
mod sessions;
mod shared;
mod spans;
mod tasks;
mod topic;
mod transaction;

pub use batch_writer::{BatchWriter, WrittenBatch};
pub use config::{Acks, Partitioning, ProducerConfig};
pub use delivery::Delivery;
pub use partitioner::{Partitioner, Placement};
pub use record::{PartitionNumber, ProducerRecord, RecordMetadata, TopicRef};
pub(crate) use transaction::is_fencing;
pub use transaction::{Transaction, TransactionalConfig, TransactionalProducer};

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use highwater_proto::MESSAGE_SIZE_MAX;
use highwater_types::{ErrorCode, PartitionId, TimestampMs, TopicName};
use tokio::sync::TryAcquireError;
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::client::ClientInner;
use crate::producer::accumulator::AppendResult;
use crate::producer::shared::ProducerShared;
use crate::{FlushError, InvalidSetting, ProduceError};

/// Sends records. Cloning is cheap: clones share buffer, batches and connections.
///
/// - The records of a partition are appended in the order in which [`send`](Self::send) accepted them, even if some
///   have to be sent again.
/// - By default, each record is stored once, however often it is sent. [`ProducerConfig`] lists the alternatives and
///   what each of them guarantees.
/// - When the last clone is dropped, the accepted records are still sent while the tokio runtime lives.
///   [`close`](Self::close) waits for that.
///
/// # Cancel safety
///
/// All methods are cancel safe. A cancelled [`send`](Self::send) has not accepted its record. After a cancelled
/// [`flush`](Self::flush) or [`close`](Self::close), the records are still sent, and the next call reports their
/// failures.
pub struct Producer {
    handle: Arc<ProducerHandle>,
    /// The number of failed records that this clone need not report any more.
    known_failures: AtomicU64,
}

impl Clone for Producer {
    fn clone(&self) -> Self {
        Self { handle: Arc::clone(&self.handle), known_failures: self.shared().lock().failures.reported().into() }
    }
}

/// Closes the producer when the last clone of it is dropped.
struct ProducerHandle {
    shared: Arc<ProducerShared>,
}

impl Drop for ProducerHandle {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// The longest time that [`Producer::close`] waits for the background tasks after the last record is settled.
const TASKS_END_WAIT: Duration = Duration::from_secs(10);

/// The bytes after which [`Producer::send_without_waiting`] lets other senders have the lock.
const AT_ONCE_BYTES_MAX: usize = 4 << 20;

impl Producer {
    pub(crate) fn new(client: Arc<ClientInner>, config: ProducerConfig) -> Result<Self, InvalidSetting> {
        config.check()?;
        let is_idempotent = config.is_idempotent();
        let producer = Self::start(ProducerShared::new(client, config, String::new()));
        if is_idempotent {
            tokio::spawn(tasks::session::provide_sessions(Arc::clone(&producer.handle.shared)));
        }
        Ok(producer)
    }

    fn start(shared: ProducerShared) -> Self {
        let shared = Arc::new(shared);
        tasks::supervise::spawn(&shared);
        Self { handle: Arc::new(ProducerHandle { shared }), known_failures: AtomicU64::new(0) }
    }

    fn shared(&self) -> &ProducerShared {
        &self.handle.shared
    }

    /// Accepts a record for sending, and returns a [`Delivery`] that resolves to the outcome.
    ///
    /// Waits while the buffer is full, and for the metadata of a topic or partition that is new to this producer, but
    /// not until the record is sent. Dropping the future before it is ready accepts nothing.
    ///
    /// Fails, with nothing accepted, if the topic or partition does not exist, the record is too large, the buffer
    /// stays full for the delivery timeout, or the producer is closed.
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivery, ProduceError> {
        match self.handle.shared.config.trace_parent {
            None => self.accept(record).await,
            Some(trace_parent) => Box::pin(self.accept_in_span(record, trace_parent)).await,
        }
    }

    /// Takes records from the front of `records` for as long as none has to wait, and returns what [`send`](Self::send)
    /// would for each. Nothing is sent meanwhile, so they form as few batches as possible. It creates no spans.
    #[doc(hidden)]
    pub fn send_without_waiting(&self, records: &mut VecDeque<ProducerRecord>) -> Vec<Result<Delivery, ProduceError>> {
        let shared = self.shared();
        let env = &shared.client.env;
        let now = TimestampMs::new(env.clock.now_ms());
        let mut results = Vec::with_capacity(records.len());
        let mut taken_bytes = 0;
        let mut accumulator = shared.lock();
        while taken_bytes < AT_ONCE_BYTES_MAX
            && let Some(record) = records.pop_front_if(|record| self.try_reserve(record, record.bytes_max()).is_ok())
        {
            let (bytes, timestamp) = (record.bytes_max(), record.timestamp.unwrap_or(now));
            taken_bytes += bytes;
            match accumulator.append(record, bytes, timestamp, &shared.config, &*env.entropy) {
                AppendResult::Accepted(delivery) => results.push(Ok(delivery)),
                AppendResult::Rejected(error) => {
                    shared.buffer.add_permits(bytes);
                    results.push(Err(error));
                }
                AppendResult::NeedsMetadata(record) => {
                    shared.buffer.add_permits(bytes);
                    records.push_front(record);
                    break;
                }
            }
        }
        results
    }

    /// Creates a span that lasts until the record is settled.
    async fn accept_in_span(
        &self,
        mut record: ProducerRecord,
        trace_parent: fn() -> Option<String>,
    ) -> Result<Delivery, ProduceError> {
        let span = spans::begin(&mut record, trace_parent);
        let accepted = self.accept(record).await;
        match (span, &accepted) {
            (Some(span), Ok(delivery)) => delivery.end_with(span),
            (Some(span), Err(error)) => spans::end(&span, Err(error)),
            (None, _) => {}
        }
        accepted
    }

    async fn accept(&self, record: ProducerRecord) -> Result<Delivery, ProduceError> {
        let shared = &*self.handle.shared;
        if shared.should_yield() {
            yield_now().await;
        }
        let bytes = record.bytes_max();
        if let Err(error) = self.try_reserve(&record, bytes) {
            let Some(wait) = error else { return Err(self.reservation_error(&record, bytes)) };
            self.wait_for_room(&record, wait).await?;
        }
        match shared.append(record, bytes) {
            AppendResult::Accepted(delivery) => Ok(delivery),
            AppendResult::Rejected(error) => {
                shared.buffer.add_permits(bytes);
                Err(error)
            }
            AppendResult::NeedsMetadata(record) => Box::pin(self.accept_with_metadata(record, bytes)).await,
        }
    }

    /// Waits until every record accepted before this call is settled. Their batches are sent without lingering. Fails
    /// if a record of any clone has failed since the last flush of this one. So each task that flushes needs its own
    /// clone.
    pub async fn flush(&self) -> Result<(), FlushError> {
        let known = self.known_failures.load(Ordering::Relaxed);
        self.wait_until_settled().await;
        let failures = &mut self.shared().lock().failures;
        let result = failures.report_since(known);
        self.known_failures.store(failures.reported(), Ordering::Relaxed);
        result
    }

    async fn wait_until_settled(&self) {
        let shared = &*self.handle.shared;
        let target = shared.lock().stop_lingering();
        loop {
            let settled = shared.settled.notified();
            tokio::pin!(settled);
            settled.as_mut().enable();
            if shared.lock().is_settled_below(target) {
                break;
            }
            settled.await;
        }
    }

    /// Rejects further records, flushes, and ends the connections. With `acks=none` it also waits, for a few seconds at
    /// most, until the brokers have read everything. It may be called several times.
    pub async fn close(&self) -> Result<(), FlushError> {
        self.handle.shared.close();
        self.wait_until_settled().await;
        let mut ended = self.handle.shared.ended.subscribe();
        // The tasks end by themselves, but a slow broker must not hold up the caller for longer.
        let _ = timeout(TASKS_END_WAIT, ended.wait_for(|ended| *ended)).await;
        self.flush().await
    }

    /// Reserves `bytes` of the buffer, if they are free now. `Err(Some(permits))`: so many permits have to be waited
    /// for. `Err(None)`: the record can never be accepted.
    fn try_reserve(&self, record: &ProducerRecord, bytes: usize) -> Result<(), Option<u32>> {
        let shared = &*self.handle.shared;
        let fits = bytes <= shared.config.buffer_bytes && record.batch_bytes_min() <= MESSAGE_SIZE_MAX - (1 << 20);
        // The buffer's size fits into 32 bits, so this does too.
        let permits = bytes as u32;
        if !fits {
            return Err(None);
        }
        match shared.buffer.try_acquire_many(permits) {
            Ok(permit) => {
                permit.forget();
                Ok(())
            }
            Err(TryAcquireError::NoPermits) => Err(Some(permits)),
            Err(TryAcquireError::Closed) => Err(None),
        }
    }

    /// Reserves room in the buffer, once there is some.
    async fn wait_for_room(&self, record: &ProducerRecord, permits: u32) -> Result<(), ProduceError> {
        let shared = &*self.handle.shared;
        // The caller waits for room, so no batch lingers any longer.
        shared.lock().stop_lingering();
        let topic = record.topic.as_str();
        match timeout(shared.config.delivery_timeout, shared.buffer.acquire_many(permits)).await {
            Ok(Ok(permit)) => {
                permit.forget();
                Ok(())
            }
            Ok(Err(_)) => Err(closed_error(shared, topic)),
            Err(_) => {
                let buffer = shared.config.buffer_bytes;
                let wait = shared.config.delivery_timeout;
                let why = format!(
                    "the buffer of {buffer} bytes stayed full for {wait:?}: the cluster is too slow, or unreachable"
                );
                Err(ProduceError::unsent(topic, ErrorCode::RequestTimedOut, why))
            }
        }
    }

    /// Returns why a record can never be accepted: the producer is closed, or the record is too large.
    fn reservation_error(&self, record: &ProducerRecord, bytes: usize) -> ProduceError {
        let shared = self.shared();
        let topic = record.topic.as_str();
        if shared.buffer.is_closed() {
            return closed_error(shared, topic);
        }
        let max = shared.config.buffer_bytes.min(MESSAGE_SIZE_MAX - (1 << 20));
        let why = format!("the record takes {bytes} bytes; this producer's buffer and message size allow {max}");
        ProduceError::unsent(topic, ErrorCode::RecordTooLarge, why)
    }

    /// Waits for the topic's metadata, and appends the record. `bytes` of the buffer are reserved for it already.
    async fn accept_with_metadata(&self, mut record: ProducerRecord, bytes: usize) -> Result<Delivery, ProduceError> {
        let shared = &*self.handle.shared;
        let reservation = Reservation { shared, bytes };
        let name = record.topic.clone();
        let name = name.as_str();
        if let Err(error) = TopicName::new(name) {
            return Err(ProduceError::unsent(name, ErrorCode::InvalidTopicName, error.to_string()));
        }
        let partition = record.partition.unwrap_or(PartitionId::new(0));
        shared.client.auto_create_topic(name).await;
        loop {
            let Some(topic) = shared.client.topic_with(name, partition).await else {
                let why = shared.client.unknown_topic_message(name);
                return Err(ProduceError::unsent(name, ErrorCode::UnknownTopic, why));
            };
            if topic.partition(partition).is_none() {
                let why = unknown_partition_message(topic.partitions.len(), partition);
                return Err(ProduceError::unsent(name, ErrorCode::UnknownPartition, why));
            }
            shared.add_topic(&topic);
            match shared.append(record, bytes) {
                AppendResult::Accepted(delivery) => {
                    std::mem::forget(reservation);
                    return Ok(delivery);
                }
                AppendResult::Rejected(error) => return Err(error),
                // The topic was deleted in between: look it up again.
                AppendResult::NeedsMetadata(back) => record = back,
            }
        }
    }
}

/// A reservation in the buffer, which is given back on drop.
struct Reservation<'a> {
    shared: &'a ProducerShared,
    bytes: usize,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.shared.buffer.add_permits(self.bytes);
    }
}

fn unknown_partition_message(count: usize, partition: PartitionId) -> String {
    format!("it has {count} partitions, numbered from 0; there is no partition {partition}")
}

fn closed_error(shared: &ProducerShared, topic: &str) -> ProduceError {
    ProduceError::unsent(topic, ErrorCode::InvalidRequest, shared.closed_reason())
}
