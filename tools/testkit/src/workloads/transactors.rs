//! Producers of transactions. Each transaction appends records to all partitions of a topic, and is then committed or
//! aborted.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{
    Client, ProducerRecord, Transaction, TransactionError, TransactionalConfig, TransactionalProducer,
};
use tokio::sync::watch;

use super::{BackgroundTask, PAUSE, maybe_cancel};
use crate::history::{Event, History, RecordId, ReportedResult, TransactionId, checksum, payload};
use crate::rng::Rng;

/// The number of records that a transaction appends to each partition.
const PER_PARTITION: u64 = 2;
/// The chance that a transaction has a short deadline, if its writer cancels at all.
const CANCEL_PERCENT: u64 = 30;

/// A running producer of transactions.
pub struct Transactor(BackgroundTask);

impl Transactor {
    /// Starts the producer. It aborts every third transaction, unless that repeats a failed one.
    pub fn start(client: &Client, load: TransactionLoad) -> Self {
        let client = client.clone();
        Self(BackgroundTask::start(|stopping| run(client, load, stopping)))
    }

    /// Stops the producer after its open transaction.
    ///
    /// # Panics
    /// If the producer has panicked.
    pub async fn stop(self) {
        self.0.stop().await;
    }
}

/// The settings of one writer of transactions.
#[derive(Clone)]
pub struct TransactionLoad {
    pub history: History,
    pub writer: u32,
    /// The transactional id.
    pub producer: Arc<str>,
    pub topic: Arc<str>,
    pub partitions: u32,
    /// A transaction stays open for this long after its records are in the log. With a time, the writer waits for
    /// each record, which so has a batch of its own. `None`: it does not wait for its records.
    pub held: Option<Duration>,
    /// True if each record has a key that no other has, as a compacted topic needs it.
    pub has_keys: bool,
    /// If set, this generator decides where the writer drops a transaction or one of its futures, as `?` and `timeout`
    /// do.
    pub cancellations: Option<Arc<Rng>>,
}

async fn run(client: Client, load: TransactionLoad, stopping: watch::Receiver<bool>) {
    let mut producer: Option<TransactionalProducer> = None;
    let mut instance = 0;
    let mut has_failed = false;
    for turn in 0_u64.. {
        if *stopping.borrow() {
            break;
        }
        let open = match &mut producer {
            Some(open) => open,
            None => match client.transactional_producer(config(&load.producer)).await {
                Ok(new) => {
                    instance += 1;
                    load.history.record(Event::LetIn { producer: Arc::clone(&load.producer), instance });
                    producer.insert(new)
                }
                // The coordinator is unavailable for a while.
                Err(error) if !error.is_fatal() => continue,
                Err(error) => load.history.fail_client(&format!("{}: {error}", load.producer)),
            },
        };
        let transaction = load.transact(open, instance, turn, has_failed || turn % 3 != 2);
        let ended = match &load.cancellations {
            Some(rng) => maybe_cancel(rng, CANCEL_PERCENT, transaction).await,
            None => Some(transaction.await),
        };
        has_failed = matches!(ended, Some(Err(_)));
        if let Some(Err((reported, error))) = ended {
            if error.is_fatal() || reported == ReportedResult::Unknown {
                // The next producer with this transactional id ends the open transaction.
                producer = None;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
    if let Some(producer) = producer {
        let _ = producer.close().await;
    }
}

/// Settings for a producer of short transactions.
pub fn config(producer: &str) -> TransactionalConfig {
    let mut config = TransactionalConfig::new(producer.to_owned());
    config.timeout = Duration::from_secs(10);
    config
}

/// An open transaction whose records were sent.
pub struct RunningTransaction<'w, 'p> {
    end: EndRecorder<'w>,
    open: Transaction<'p>,
}

/// A transaction's outcome as its writer knows it. Dropping this records the outcome, also after a cancellation.
struct EndRecorder<'w> {
    history: &'w History,
    transaction: TransactionId,
    reported: ReportedResult,
    asked: Duration,
    why: String,
}

impl Drop for EndRecorder<'_> {
    fn drop(&mut self) {
        let Self { history, transaction, reported, asked, .. } = *self;
        history.record(Event::Ended { transaction, reported, asked, why: std::mem::take(&mut self.why) });
    }
}

impl TransactionLoad {
    /// The settings of writer `number`, which has a transactional id of its own.
    pub fn new(history: &History, number: u32, topic: &str, partitions: u32) -> Self {
        Self {
            history: history.clone(),
            writer: number,
            producer: format!("transactor-{number}").into(),
            topic: topic.into(),
            partitions,
            held: None,
            has_keys: false,
            cancellations: None,
        }
    }

    #[must_use]
    /// Keeps each transaction open for `time`.
    pub fn held_open_for(self, time: Duration) -> Self {
        Self { held: Some(time), ..self }
    }

    /// Runs a whole transaction, the writer's `turn`-th. An error says what the producer was told of the transaction.
    pub async fn transact(
        &self,
        producer: &mut TransactionalProducer,
        instance: u32,
        turn: u64,
        commit: bool,
    ) -> Result<(), (ReportedResult, TransactionError)> {
        match self.open(producer, instance, turn).await {
            Ok(_dropped) if !commit && self.cancellations.as_ref().is_some_and(|rng| rng.chance(50)) => Ok(()),
            Ok(open) => open.end(commit).await,
            // The transaction has no records.
            Err(error) => Err((ReportedResult::Aborted, error)),
        }
    }

    /// Begins a transaction, and sends its records.
    pub async fn open<'w, 'p>(
        &'w self,
        producer: &'p mut TransactionalProducer,
        instance: u32,
        turn: u64,
    ) -> Result<RunningTransaction<'w, 'p>, TransactionError> {
        let transaction = TransactionId { writer: self.writer, number: turn };
        let open = producer.begin().await?;
        self.history.record(Event::Began { transaction, producer: Arc::clone(&self.producer), instance });
        // The transaction can only be aborted until the writer asks for a commit.
        let end = EndRecorder {
            history: &self.history,
            transaction,
            reported: ReportedResult::Aborted,
            asked: self.history.now(),
            why: "dropped".to_owned(),
        };
        let count = u64::from(self.partitions) * PER_PARTITION;
        for (number, partition) in (turn * count..).zip((0..self.partitions).cycle().take(count as usize)) {
            let id = RecordId { writer: self.writer, number };
            let value = payload(id, 80);
            let key = self.has_keys.then(|| id.to_string());
            let sum = checksum(key.as_ref().map(String::as_bytes), Some(&value));
            self.history.record(Event::sent_in(Some(transaction), id, &self.topic, sum));
            // The end of the transaction tells whether the record was written.
            let mut record = ProducerRecord::new(Arc::clone(&self.topic)).partition(partition).value(value);
            if let Some(key) = key {
                record = record.key(key);
            }
            if let Ok(delivery) = open.send(record).await
                && self.held.is_some()
                && delivery.await.is_ok()
            {
                self.history.record(Event::Appended { transaction });
            }
            if let Some(rng) = self.cancellations.as_ref().filter(|rng| rng.chance(20)) {
                tokio::time::sleep(rng.millis(0..60)).await;
            }
        }
        if let Some(held) = self.held {
            tokio::time::sleep(held).await;
        }
        Ok(RunningTransaction { end, open })
    }
}

impl RunningTransaction<'_, '_> {
    /// Commits or aborts the transaction, and records what the producer was told.
    pub async fn end(self, commit: bool) -> Result<(), (ReportedResult, TransactionError)> {
        let Self { mut end, open } = self;
        end.asked = end.history.now();
        let ended = if commit {
            end.reported = ReportedResult::Unknown;
            let ended = open.commit().await;
            end.reported = match &ended {
                Ok(()) => ReportedResult::Committed,
                Err(TransactionError::Unavailable { .. }) => ReportedResult::Unknown,
                Err(_) => ReportedResult::Aborted,
            };
            ended
        } else {
            open.abort().await
        };
        end.why = ended.as_ref().err().map_or_else(|| "as asked".to_owned(), ToString::to_string);
        ended.map_err(|error| (end.reported, error))
    }
}
