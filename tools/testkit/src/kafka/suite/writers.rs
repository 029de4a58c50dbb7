//! The suite's own producers: those that write in bursts, and those that show progress after the faults.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use highwater_env::Entropy as _;
use tokio::time::{Instant, sleep};

use super::App;
use super::readers::POLL;
use crate::history::{
    AckedBy, Event, PartitionName, ProgressSignal, RecordId, ReportedResult, TransactionId, record_id,
};
use crate::kafka::Flavor;
use crate::kafka::consumer::{OffsetReset, Position};
use crate::kafka::producer::workloads::{Load, WRITERS_MAX};
use crate::kafka::producer::{Producer, ProducerConfig, ProducerError};
use crate::workloads::{Fallible, PAUSE};

/// A probe sends another record if it has not read its last one within this time, which retention may have deleted.
const PROBE_WAIT: Duration = Duration::from_secs(2);
const VALUE_BYTES: usize = 32;

impl App {
    /// Describes a workload of producers on the first topic, and reserves its writer numbers.
    pub(super) fn load(&self) -> Load {
        let load = Load::new(&self.context, &self.name, self.config().partitions, self.numbers(WRITERS_MAX));
        Load { pause: self.config().pace / 2, ..load }
    }

    fn producer_config(&self, flavor: Flavor) -> ProducerConfig {
        let request_timeout = self.config().request_timeout;
        let call_timeout = self.config().patience;
        ProducerConfig { request_timeout, call_timeout, ..ProducerConfig::draw(flavor, &*self.random) }
    }

    /// Starts an idempotent producer. Returns it with its writer number.
    fn producer(&self) -> (Producer, u32) {
        let writer = self.number();
        self.history().record(Event::Writer { writer, acks: AckedBy::All, idempotent: true });
        (
            Producer::start(
                &self.context_of_new_client(),
                &format!("{}-{writer}", self.name),
                self.producer_config(self.flavor()),
            ),
            writer,
        )
    }

    /// Starts a transactional producer, which fences earlier ones with its id. `None`: it could not be initialized.
    pub(super) async fn transactional_producer(&self, flavor: Flavor, id: &str) -> Option<Producer> {
        let config = self.producer_config(flavor).transactional(id, self.config().transaction_timeout);
        let producer = Producer::start(&self.context_of_new_client(), id, config);
        if producer.init_transactions().await.is_ok() {
            return Some(producer);
        }
        producer.record_fatal_error(self.history(), id, &self.name);
        sleep(PAUSE).await;
        None
    }

    /// Writes a few records, and is then idle for up to five seconds, until the load ends.
    pub(super) async fn write_in_bursts(&self) {
        let load = self.load();
        while !self.is_stopping() {
            let (producer, writer) = self.producer();
            let mut numbers = 1..;
            while producer.error().is_none() && self.pause(self.millis(0..5_000)).await {
                for number in numbers.by_ref().take(1 + self.random.below(12) as usize) {
                    let id = RecordId { writer, number };
                    load.send(&producer, id, load.record(id, self.any_partition().unsigned_abs(), VALUE_BYTES), None);
                    sleep(self.millis(0..20)).await;
                }
            }
            producer.flush().await;
            producer.record_fatal_error(self.history(), &format!("writer {writer}"), &self.name);
        }
    }

    /// Waits until the load ends. Then it shows that each partition takes a write of a new producer, which a new reader
    /// is given, and that all replicas are in sync.
    pub(super) async fn probe(&self) -> Fallible<()> {
        self.stopped().await;
        let written = self.partitions().map(|index| {
            let partition = PartitionName::new(&self.name, index.unsigned_abs());
            self.show(ProgressSignal::Written { partition }, self.write_and_read(index))
        });
        tokio::try_join!(biased; try_join_all(written), self.show_in_sync(&self.name)).map(drop)
    }

    async fn write_and_read(&self, partition: i32) -> Fallible<()> {
        let load = Load { has_keys: true, ..self.load() };
        let (producer, writer) = self.producer();
        let ends = self.admin().list_offsets(&self.name, OffsetReset::Latest).await?;
        let offset = *ends.offsets.get(partition as usize).ok_or("the topic lacks the partition")?;
        let mut consumer = self.reader(&self.name, OffsetReset::Earliest, false).consumer;
        self.partitions().for_each(|other| consumer.unassign(other));
        consumer.assign(partition, Some(Position { offset, epoch: -1 }));
        for number in 1.. {
            let id = RecordId { writer, number };
            load.send(&producer, id, load.record(id, partition.unsigned_abs(), VALUE_BYTES), None);
            producer.flush().await;
            producer.error().map_or(Ok(()), Err)?;
            let until = Instant::now() + PROBE_WAIT;
            while Instant::now() < until {
                let records = consumer.poll(POLL).await;
                if records.iter().any(|(_, record)| record.value.as_deref().and_then(record_id) == Some(id)) {
                    return Ok(());
                }
            }
        }
        unreachable!("the numbers do not end")
    }

    /// Waits until the load ends. Then it shows that a transaction over all partitions is committed.
    pub(super) async fn probe_transaction(&self) -> Fallible<()> {
        self.stopped().await;
        let id: Arc<str> = format!("{}-probe", self.name).into();
        let committed = async {
            for instance in 1.. {
                if let Some(producer) = self.transactional_producer(self.flavor(), &id).await
                    && self.transact_once(&producer, &id, instance).await? == ReportedResult::Committed
                {
                    break;
                }
            }
            Ok(())
        };
        self.show(ProgressSignal::Transacted { topic: Arc::clone(&self.name) }, committed).await
    }

    async fn transact_once(
        &self,
        producer: &Producer,
        id: &Arc<str>,
        instance: u32,
    ) -> Result<ReportedResult, ProducerError> {
        let load = Load { has_keys: true, ..self.load() };
        let transaction = TransactionId { writer: load.writer, number: 1 };
        producer.begin()?;
        self.history().record(Event::Began { transaction, producer: Arc::clone(id), instance });
        for partition in 0..load.partitions {
            let id = RecordId { writer: load.writer, number: partition.into() };
            load.send(producer, id, load.record(id, partition, VALUE_BYTES), Some(transaction));
        }
        let asked = self.history().now();
        let (reported, error) = producer.end(true).await;
        let why = error.map_or_else(|| "as asked".to_owned(), |error| error.to_string());
        self.history().record(Event::Ended { transaction, reported, asked, why });
        Ok(reported)
    }
}
