//! Writers that record in the history what they send, and what becomes of it.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Acks, Client, Outcome, ProducerConfig, ProducerRecord};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval};

use crate::history::{AckedBy, Event, History, PartitionName, RecordId, checksum, payload};

/// The settings of a group of writers.
#[derive(Debug, Clone)]
pub struct WritersConfig {
    pub topic: String,
    /// The number of partitions of the topic. Each writer sends to all of them in turn.
    pub partitions: u32,
    pub writers: u32,
    /// The number of the first writer. All writers of a history must have different numbers.
    pub first_writer: u32,
    pub value_bytes: usize,
    /// The number of keys of each writer; 0: its records have no keys. With keys, the key decides to which partition
    /// a record goes.
    pub keys: u64,
    /// The number of records that each writer sends after every interval.
    pub burst: u32,
    /// The interval.
    pub every: Duration,
    pub producer: ProducerConfig,
}

impl WritersConfig {
    /// Three writers that each send about 600 small records a second, with `acks=all`.
    pub fn new(topic: &str, partitions: u32) -> Self {
        Self {
            topic: topic.to_owned(),
            partitions,
            writers: 3,
            first_writer: 1,
            value_bytes: 100,
            keys: 0,
            burst: 3,
            every: Duration::from_millis(5),
            producer: ProducerConfig::default().acks(Acks::All),
        }
    }
}

/// Writers that are running.
pub struct Writers {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Writers {
    /// Starts the writers. They record the fate of each record in `history`. If the producer rejects its settings,
    /// [`Self::stop`] panics.
    pub fn start(client: &Client, history: &History, config: &WritersConfig) -> Self {
        let (stop, stopping) = watch::channel(false);
        let tasks = (0..config.writers).map(|index| {
            let client = client.clone();
            let history = history.clone();
            let config = config.clone();
            tokio::spawn(write(client, history, config.first_writer + index, config, stopping.clone()))
        });
        let tasks = tasks.collect();
        Self { stop, tasks }
    }

    /// Stops the writers, and waits until the outcome of every record is known.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        for task in self.tasks {
            if let Err(error) = task.await
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
        }
    }
}

async fn write(
    client: Client,
    history: History,
    writer: u32,
    config: WritersConfig,
    mut stopping: watch::Receiver<bool>,
) {
    let producer = client.producer(config.producer.clone()).expect("the settings of a test's producer are allowed");
    let topic: Arc<str> = config.topic.as_str().into();
    history.record(writer_event(writer, &config.producer));
    let mut ticks = interval(config.every);
    // After a stall the writers do not catch up, so the load stays the same.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut settling = JoinSet::new();
    let mut number = 0;
    loop {
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => break,
            _ = ticks.tick() => {}
        }
        for _ in 0..config.burst {
            number += 1;
            let id = RecordId { writer, number };
            let value = payload(id, config.value_bytes);
            let mut record = ProducerRecord::new(Arc::clone(&topic)).value(value.clone());
            let key = (config.keys > 0).then(|| format!("key-{writer}-{}", number % config.keys));
            record = match &key {
                Some(key) => record.key(key.clone()),
                None => record.partition(u32::try_from(number % u64::from(config.partitions)).unwrap_or(0)),
            };
            let sum = checksum(key.as_deref().map(str::as_bytes), Some(&value));
            history.record(Event::sent(id, &topic, sum));
            match producer.send(record).await {
                Ok(delivery) => {
                    let history = history.clone();
                    let topic = Arc::clone(&topic);
                    settling.spawn(async move { record_outcome(&history, id, topic, delivery.await) });
                }
                Err(error) => record_outcome(&history, id, Arc::clone(&topic), Err(error)),
            }
        }
        while settling.try_join_next().is_some() {}
    }
    settling.join_all().await;
}

/// The event that says which guarantees the producer of `writer` asks for.
pub fn writer_event(writer: u32, config: &ProducerConfig) -> Event {
    let acks = match config.acks {
        Acks::None => AckedBy::Nobody,
        Acks::Leader => AckedBy::Leader,
        Acks::All => AckedBy::All,
    };
    Event::Writer { writer, acks, idempotent: config.idempotence.unwrap_or(config.acks == Acks::All) }
}

/// Records the outcome of a record.
pub fn record_outcome(
    history: &History,
    id: RecordId,
    topic: Arc<str>,
    result: Result<highwater_client::RecordMetadata, highwater_client::ProduceError>,
) {
    history.record(match result {
        Ok(at) => {
            let partition = PartitionName { topic, partition: at.partition };
            // With `acks=none` the producer does not learn the offset. The outcome is recorded as unknown.
            match at.offset {
                Some(offset) => Event::Acknowledged { id, partition, offset },
                None => Event::Unknown { id, why: "acks=none".to_owned() },
            }
        }
        Err(error) if error.outcome == Outcome::NotApplied => Event::Rejected { id, why: error.to_string() },
        Err(error) => Event::Unknown { id, why: error.to_string() },
    });
}
