//! Transactional producers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::super::{Producer, ProducerError};
use super::{Load, WRITERS_MAX};
use crate::history::{Event, RecordId, TransactionId};
use crate::workloads::sleep_unless_stopped;

/// Shorter than the clients' default, so that a transaction that is left open does not hold readers back for long.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A producer that has, or had, a transactional id. Each instance is a separate writer in the history.
struct Instance<'a> {
    load: &'a Load,
    id: &'a Arc<str>,
    /// Counts the instances from 1.
    number: u32,
    producer: Producer,
    transactions: u64,
    records: u64,
}

impl<'a> Instance<'a> {
    /// Starts an instance, which fences the earlier ones. `None`: it was told to stop first, or has a fatal error.
    async fn start(load: &'a Load, id: &'a Arc<str>, number: u32, stopping: &watch::Receiver<bool>) -> Option<Self> {
        let config = load.draw_config().transactional(Arc::clone(id), TRANSACTION_TIMEOUT);
        let producer = load.start_producer(load.writer + number - 1, config);
        let instance = Self { load, id, number, producer, transactions: 0, records: 0 };
        loop {
            match instance.producer.init_transactions().await {
                Ok(()) => break,
                Err(ProducerError::Timeout(_)) if !*stopping.borrow() => {}
                Err(_) => {
                    instance.record_fatal_error();
                    return None;
                }
            }
        }
        load.context.history.record(Event::LetIn { producer: Arc::clone(id), instance: number });
        Some(instance)
    }

    fn writer(&self) -> u32 {
        self.load.writer + self.number - 1
    }

    fn record_fatal_error(&self) {
        self.load.record_fatal_error(self.writer(), &self.producer);
    }

    /// Begins a transaction, and sends records to random partitions. `None`: the producer has an error.
    async fn begin(&mut self) -> Option<TransactionId> {
        self.producer.begin().ok()?;
        let load = self.load;
        let writer = self.writer();
        self.transactions += 1;
        let transaction = TransactionId { writer, number: self.transactions };
        load.context.history.record(Event::Began { transaction, producer: Arc::clone(self.id), instance: self.number });
        for _ in 0..=load.below(2 * u64::from(load.partitions) + 2) {
            self.records += 1;
            let id = RecordId { writer, number: self.records };
            let partition = load.below(load.partitions.into()) as u32;
            load.send(&self.producer, id, load.record(id, partition, 80), Some(transaction));
            if load.below(3) == 0 {
                sleep(Duration::from_millis(load.below(10))).await;
            }
        }
        // Without a flush, an abort meets records that are queued or in flight.
        if load.below(3) > 0 {
            self.producer.flush().await;
        }
        Some(transaction)
    }

    async fn end(&self, transaction: TransactionId, commit: bool) {
        let history = &self.load.context.history;
        let asked = history.now();
        let (reported, error) = self.producer.end(commit).await;
        let why = error.map_or_else(|| "as asked".to_owned(), |error| error.to_string());
        history.record(Event::Ended { transaction, reported, asked, why });
    }
}

/// Runs transactions with the transactional id `id`, which no other workload may use. It aborts every third, and holds
/// some open for up to two seconds. After a fatal error or a timeout, a new producer takes over.
pub async fn transact(load: Load, id: Arc<str>, mut stopping: watch::Receiver<bool>) {
    for number in 1..=WRITERS_MAX {
        if let Some(mut instance) = Instance::start(&load, &id, number, &stopping).await {
            while sleep_unless_stopped(&mut stopping, 2 * load.pause).await
                && let Some(transaction) = instance.begin().await
            {
                if load.below(20) == 0 {
                    sleep(Duration::from_millis(load.below(2_000))).await;
                }
                instance.end(transaction, load.below(3) > 0).await;
            }
            instance.record_fatal_error();
        }
        if !sleep_unless_stopped(&mut stopping, 4 * load.pause).await {
            return;
        }
    }
}

/// Like [`transact`], for an application that almost always has an open transaction, as Kafka Streams does. Each stays
/// open for one pause, and every second one is aborted.
pub async fn transact_steadily(load: Load, id: Arc<str>, mut stopping: watch::Receiver<bool>) {
    for number in 1..=WRITERS_MAX {
        if let Some(mut instance) = Instance::start(&load, &id, number, &stopping).await {
            while sleep_unless_stopped(&mut stopping, load.pause / 10).await
                && let Some(transaction) = instance.begin().await
            {
                sleep(load.pause).await;
                instance.end(transaction, transaction.number % 2 == 1).await;
            }
            instance.record_fatal_error();
        }
        if !sleep_unless_stopped(&mut stopping, load.pause).await {
            return;
        }
    }
}

/// Starts one producer after the other with the transactional id `id`. Each is fenced by the next one in the middle of
/// a transaction, and goes on all the same: it may send another record, and asks for a commit.
pub async fn fence_one_another(load: Load, id: Arc<str>, mut stopping: watch::Receiver<bool>) {
    let mut zombie: Option<Instance<'_>> = None;
    for number in 1..=WRITERS_MAX {
        if !sleep_unless_stopped(&mut stopping, 8 * load.pause).await {
            return;
        }
        let open = match &mut zombie {
            Some(zombie) => zombie.begin().await,
            None => None,
        };
        zombie.iter().for_each(Instance::record_fatal_error);
        let mut successor = Instance::start(&load, &id, number, &stopping).await;
        if let (Some(zombie), Some(transaction)) = (&mut zombie, open) {
            if load.below(2) == 0 {
                zombie.records += 1;
                let id = RecordId { writer: zombie.writer(), number: zombie.records };
                let partition = load.below(load.partitions.into()) as u32;
                load.send(&zombie.producer, id, load.record(id, partition, 80), Some(transaction));
            }
            // The oracle checks that the fenced producer does not get its commit.
            zombie.end(transaction, true).await;
        }
        if let Some(successor) = &mut successor
            && let Some(transaction) = successor.begin().await
        {
            successor.end(transaction, true).await;
        }
        zombie = successor;
    }
}
