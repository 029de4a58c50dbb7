//! The clients of a round that speak Kafka's protocol. They are models of librdkafka.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::Client;
use highwater_env::Env;
use highwater_kafka_client::CoordinatorType;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::load::{KAFKA_WRITER, Topics};
use crate::history::{Event, History, PartitionName, RecordId, TransactionId, checksum, payload};
use crate::kafka::producer::{Producer, ProducerConfig, Record};
use crate::kafka::{Context, Flavor};
use crate::local_cluster::NodeId;
use crate::workloads::{PAUSE, sleep_unless_stopped};

/// With this `request.timeout.ms`, a producer leaves a silent broker after 4 s. The default would outlast every fault.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The number of producers in [`AimedTransactions`].
const AIMED_PRODUCERS: usize = 8;
/// The timeout for finding those producers' transactional ids, and for opening and ending their first transactions.
const AIM_TIMEOUT: Duration = Duration::from_secs(10);
/// Transactions stay open for this long after their former coordinator has resumed. It retries within a second.
pub const HELD_AFTER_RESUME: Duration = Duration::from_secs(2);

pub fn kafka_context(bootstrap: &str, history: &History) -> Context {
    let addresses = bootstrap.split(',').map(|address| address.parse().expect("a local cluster has valid addresses"));
    Context { env: Env::real(), bootstrap: addresses.collect(), sasl: None, history: history.clone() }
}

fn producer_config() -> ProducerConfig {
    ProducerConfig { request_timeout: REQUEST_TIMEOUT, ..ProducerConfig::new(Flavor::Librdkafka) }
}

/// Sends a record, and records that. The outcome of a transaction stands for those of its records.
fn send(producer: &Producer, history: &History, id: RecordId, to: PartitionName, transaction: Option<TransactionId>) {
    let value = payload(id, 80);
    history.record(Event::sent_in(transaction, id, &to.topic, checksum(None, Some(&value))));
    let history = history.clone();
    producer.send_with(Record::new(to.clone(), value), move |delivery| {
        if transaction.is_none() {
            delivery.record(&history, id, to);
        }
    });
}

/// Writes to every partition of the topic of single records at a steady rate, so that a gap is a stall.
pub async fn write_steadily(context: Context, topics: Topics, mut stopping: watch::Receiver<bool>) {
    let producer = Producer::start(&context, "steady", producer_config());
    let mut id = RecordId { writer: KAFKA_WRITER, number: 0 };
    while sleep_unless_stopped(&mut stopping, WRITE_INTERVAL).await {
        for partition in 0..topics.partitions {
            send(&producer, &context.history, id, PartitionName::new(&topics.events, partition), None);
            id.number += 1;
        }
    }
    producer.flush().await;
    producer.record_fatal_error(&context.history, "the Kafka producer", &topics.events.into());
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Opening,
    Ending,
    Resumed,
}

/// Transactions that are timed so that a paused coordinator could change their outcome.
///
/// 1. Each producer ends a transaction, and the coordinator is paused while its markers are in flight.
/// 2. Each producer opens its next transaction at the new coordinator. Like librdkafka, it keeps its epoch.
/// 3. The former coordinator resumes, finds that its calls have failed, and sends the markers again.
/// 4. Each producer ends its transaction with the opposite outcome. The oracle notices if an old marker has ended it.
///
/// If this is dropped, the producers finish without waiting for the remaining steps.
pub struct AimedTransactions(watch::Sender<Phase>);

impl AimedTransactions {
    /// Starts the producers in `tasks`, and returns at the moment at which `coordinator` is to be paused.
    pub async fn start(
        client: &Client,
        context: &Context,
        topics: &Topics,
        coordinator: NodeId,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self, String> {
        let phase = watch::Sender::new(Phase::Opening);
        let partitions = partitions_led_by_others(client, &topics.ledger, coordinator);
        if partitions.is_empty() {
            return Err(format!("{coordinator} leads all partitions"));
        }
        let aim = async {
            let (progress, mut steps) = mpsc::unbounded_channel();
            let prefix = format!("{}-{}", topics.ledger, tasks.len());
            for id in find_transactional_ids(context, &prefix, coordinator).await {
                let writer = KAFKA_WRITER + 1 + tasks.len() as u32;
                let config = producer_config().transactional(Arc::clone(&id), Duration::from_secs(60));
                let producer = Producer::start(context, &id, config);
                let partition = PartitionName::new(&topics.ledger, partitions[tasks.len() % partitions.len()]);
                let aimed = AimedProducer { producer, history: context.history.clone(), id, writer, partition };
                tasks.spawn(aimed.run(phase.subscribe(), progress.clone()));
            }
            for _ in 0..AIMED_PRODUCERS {
                steps.recv().await;
            }
            phase.send_replace(Phase::Ending);
            // A coordinator responds once its decision is stored, and then sends the markers.
            steps.recv().await;
        };
        timeout(AIM_TIMEOUT, aim).await.map_err(|_| format!("{coordinator} ended no transaction in time"))?;
        Ok(Self(phase))
    }

    pub fn on_coordinator_resumed(self) {
        self.0.send_replace(Phase::Resumed);
    }
}

fn partitions_led_by_others(client: &Client, topic: &str, broker: NodeId) -> Vec<u32> {
    let metadata = client.metadata();
    let partitions = metadata.topic(topic).map_or(&[][..], |topic| &topic.partitions);
    let others = (0..).zip(partitions).filter(|(_, partition)| partition.leader.map(NodeId::Broker) != Some(broker));
    others.map(|(index, _)| index).collect()
}

/// Returns [`AIMED_PRODUCERS`] transactional ids that have this coordinator.
async fn find_transactional_ids(context: &Context, prefix: &str, coordinator: NodeId) -> Vec<Arc<str>> {
    let cluster = context.cluster(Flavor::Librdkafka, "finder");
    let mut ids = Vec::new();
    let mut number = 0;
    while ids.len() < AIMED_PRODUCERS {
        number += 1;
        let id = format!("{prefix}-{number}");
        match cluster.coordinator(CoordinatorType::Transaction, &id).await {
            Ok(broker) if NodeId::broker(broker.id.cast_unsigned()) == coordinator => ids.push(id.into()),
            Ok(_) => {}
            Err(_) => sleep(PAUSE).await,
        }
    }
    ids
}

struct AimedProducer {
    producer: Producer,
    history: History,
    id: Arc<str>,
    writer: u32,
    partition: PartitionName,
}

impl AimedProducer {
    /// Runs both transactions. Signals `progress` when the first one is open, and when it has ended.
    async fn run(self, mut phase: watch::Receiver<Phase>, progress: mpsc::UnboundedSender<()>) {
        // The channels fail only if nobody waits for this producer any more.
        let transact = async {
            self.producer.init_transactions().await.ok()?;
            self.history.record(Event::LetIn { producer: Arc::clone(&self.id), instance: 1 });
            let commits_first = self.writer.is_multiple_of(2);
            let first = self.open(0).await?;
            let _ = progress.send(());
            let _ = phase.wait_for(|phase| *phase >= Phase::Ending).await;
            self.end(first, commits_first).await;
            let _ = progress.send(());
            let second = self.open(1).await?;
            let _ = phase.wait_for(|phase| *phase == Phase::Resumed).await;
            sleep(HELD_AFTER_RESUME).await;
            self.end(second, !commits_first).await;
            Some(())
        };
        transact.await;
        self.producer.record_fatal_error(&self.history, &self.id, &self.partition.topic);
    }

    /// Begins a transaction, and writes one record. Returns `None` if the producer has failed.
    async fn open(&self, number: u64) -> Option<TransactionId> {
        self.producer.begin().ok()?;
        let transaction = TransactionId { writer: self.writer, number };
        self.history.record(Event::Began { transaction, producer: Arc::clone(&self.id), instance: 1 });
        let id = RecordId { writer: self.writer, number };
        send(&self.producer, &self.history, id, self.partition.clone(), Some(transaction));
        self.producer.flush().await;
        Some(transaction)
    }

    async fn end(&self, transaction: TransactionId, commit: bool) {
        let asked = self.history.now();
        let (reported, error) = self.producer.end(commit).await;
        let why = error.map_or_else(|| "as asked".to_owned(), |error| error.to_string());
        self.history.record(Event::Ended { transaction, reported, asked, why });
    }
}
