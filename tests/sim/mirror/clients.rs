//! The applications: an idempotent and a transactional producer, the members of a group, and a transaction at the
//! target.

use std::collections::BTreeMap;

use highwater_client::{
    Client, ConsumerConfig, Delivery, GroupCommitter, GroupConfig, IsolationLevel, OffsetToCommit, PartitionId,
    ProduceError, ProducerConfig, ProducerRecord, RebalanceListener, TopicName, TransactionalProducer, async_trait,
};
use highwater_kafka_client::{Cluster, CoordinatorType, text};
use highwater_testkit::workloads::{BackgroundTask, Fallible, PAUSE, sleep_unless_stopped, transactors};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest};
use tokio::sync::watch;
use tokio::time::sleep;

use super::logs::{ORDERS, Origin, Partition, Record};
use super::oracle::{Acknowledged, MemberId, Oracle};
use crate::rng::Rng;

pub const GROUP: &str = "billing";
pub const IDEMPOTENT: &str = "idempotent";
pub const TRANSACTIONAL: &str = "transactional";
/// The number of keys of each origin.
const KEYS: u64 = 8;

/// A producer that writes one record to each of its partitions in every round.
pub struct Writer {
    /// [`IDEMPOTENT`] or [`TRANSACTIONAL`].
    pub name: &'static str,
    pub client: Client,
    pub origin: Origin,
    pub partitions: Vec<Partition>,
    pub oracle: Oracle,
    pub rng: Rng,
}

impl Writer {
    pub fn start(self) -> BackgroundTask {
        if self.name == TRANSACTIONAL {
            BackgroundTask::start(|stopping| self.write_transactions(stopping))
        } else {
            BackgroundTask::start(|stopping| self.write_idempotently(stopping))
        }
    }

    async fn write_idempotently(self, mut stopping: watch::Receiver<bool>) {
        let producer = self.client.producer(ProducerConfig::default()).expect("the default settings are valid");
        let mut round = 0;
        while sleep_unless_stopped(&mut stopping, self.rng.millis(20..150)).await {
            round += 1;
            self.oracle.on_acknowledged(self.write_round(round, |record| producer.send(record)).await);
        }
    }

    async fn write_transactions(self, mut stopping: watch::Receiver<bool>) {
        let mut round = 0;
        // A new producer ends the transaction that its predecessor has left open, also before the writer stops.
        loop {
            if let Ok(mut producer) = self.client.transactional_producer(transactors::config(self.name)).await {
                loop {
                    if !sleep_unless_stopped(&mut stopping, self.rng.millis(0..100)).await {
                        return;
                    }
                    round += 1;
                    if self.transact(&mut producer, round).await.is_err() {
                        break;
                    }
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Keeps a transaction open for a while, so that most cut-overs and fail-overs meet one.
    async fn transact(&self, producer: &mut TransactionalProducer, round: u64) -> Fallible<()> {
        let transaction = producer.begin().await?;
        let written = self.write_round(round, |record| transaction.send(record)).await;
        sleep(self.rng.millis(50..600)).await;
        if self.rng.chance(30) {
            self.oracle.on_aborted(written);
            transaction.abort().await?;
        } else {
            transaction.commit().await?;
            self.oracle.on_acknowledged(written);
        }
        Ok(())
    }

    /// Returns the records that have got an offset.
    async fn write_round<F>(&self, round: u64, send: impl Fn(ProducerRecord) -> F) -> Vec<Acknowledged>
    where
        F: Future<Output = Result<Delivery, ProduceError>>,
    {
        let origin = self.origin.name();
        let mut sent = Vec::new();
        for partition in self.partitions.iter().copied() {
            let key = format!("{origin}-{}", self.rng.below(KEYS));
            let is_tombstone = partition.is_compacted() && self.rng.chance(10);
            let value = (!is_tombstone).then(|| format!("{origin}/{}/{partition}/{round}", self.name));
            let mut record = ProducerRecord::new(partition.topic).partition(partition.id()).key(key.clone());
            if let Some(value) = value.clone() {
                record = record.value(value);
            }
            sent.extend(send(record).await.ok().map(|delivery| (partition, key, value, delivery)));
        }
        let mut written = Vec::new();
        for (partition, key, value, delivery) in sent {
            if let Ok(stored) = delivery.await {
                let offset = stored.offset.expect("an acknowledgement with acks=all has an offset");
                written.push(Acknowledged {
                    writer: self.name,
                    partition,
                    offset,
                    record: Record { key, value, timestamp: stored.timestamp },
                });
            }
        }
        written
    }
}

/// A member of [`GROUP`]. It reads the committed records of [`ORDERS`], and commits after each poll.
#[derive(Clone)]
pub struct Member {
    pub id: MemberId,
    pub oracle: Oracle,
}

impl Member {
    pub fn start(self, client: &Client) -> BackgroundTask {
        let client = client.clone();
        BackgroundTask::start(|stopping| self.run(client, stopping))
    }

    async fn run(self, client: Client, mut stopping: watch::Receiver<bool>) {
        let reading = ConsumerConfig::default().isolation(IsolationLevel::ReadCommitted);
        let config = GroupConfig::new(GROUP).auto_commit(false).consumer(reading);
        let mut consumer = client.group_consumer(config).expect("the settings are valid");
        consumer.subscribe_with(ORDERS, self.clone());
        while sleep_unless_stopped(&mut stopping, PAUSE).await {
            let records = match consumer.poll(PAUSE).await {
                Ok(records) => records,
                Err(error) if error.is_retriable() => continue,
                Err(error) => return self.oracle.report("M3", "MemberFailed", format!("{:?}: {error}", self.id)),
            };
            records.iter().for_each(|record| self.oracle.on_read(self.id, record));
            let offsets: BTreeMap<_, _> =
                records.iter().map(|record| (record.partition, OffsetToCommit::after(record))).collect();
            let offsets: Vec<_> = offsets.into_values().collect();
            let had_moved = self.oracle.has_group_moved();
            // After a failure, the next commit covers these records, or the next owner reads them again.
            if !offsets.is_empty() && consumer.commit_sync(&offsets).await.is_ok() {
                offsets
                    .iter()
                    .for_each(|one| self.oracle.on_committed(self.id, one.partition, one.position.offset, had_moved));
            }
        }
        // After a failure, the member's session times out.
        let _ = consumer.close().await;
    }
}

#[async_trait]
impl RebalanceListener for Member {
    async fn assigned(&mut self, partitions: &[(TopicName, PartitionId)], _: &GroupCommitter) {
        partitions.iter().for_each(|(_, partition)| self.oracle.on_assigned(self.id, *partition));
    }

    async fn lost(&mut self, _: &[(TopicName, PartitionId)]) {
        self.oracle.on_lost(self.id);
    }
}

/// Ends a transaction at the target that has a mirrored partition, so that the coordinator sends a marker to it. Only
/// Kafka's protocol can add a partition without writing to it.
pub async fn end_empty_transaction(target: &Cluster, partition: Partition, commits: bool) -> Fallible<()> {
    let check = |code| ResponseError::try_from_code(code).map_or(Ok(()), Err);
    let id = text("local");
    let coordinator = target.broker(target.coordinator(CoordinatorType::Transaction, &id).await?.id).await?;
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone().into()))
        .with_transaction_timeout_ms(10_000);
    let producer = coordinator.call(|_| init).await?;
    check(producer.error_code)?;
    let topic = AddPartitionsToTxnTopic::default()
        .with_name(text(partition.topic).into())
        .with_partitions(vec![partition.index as i32]);
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id.clone().into())
        .with_v3_and_below_producer_id(producer.producer_id)
        .with_v3_and_below_producer_epoch(producer.producer_epoch)
        .with_v3_and_below_topics(vec![topic]);
    let added = coordinator.call(|_| add).await?.results_by_topic_v3_and_below;
    added
        .iter()
        .flat_map(|topic| &topic.results_by_partition)
        .try_for_each(|result| check(result.partition_error_code))?;
    let end = EndTxnRequest::default()
        .with_transactional_id(id.into())
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_committed(commits);
    Ok(check(coordinator.call(|_| end).await?.error_code)?)
}
