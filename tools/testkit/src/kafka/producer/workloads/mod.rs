//! Applications that write with the stock producers, and record in the history what they are told.
//!
//! Each function runs until it is told to stop, and returns once all its records have an outcome. It draws the flavors
//! and settings of its producers from the entropy of the context. The caller creates the topic and records its
//! [`Event::Topic`].

mod transactions;
mod writers;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use self::transactions::{fence_one_another, transact, transact_steadily};
pub use self::writers::{write, write_steadily, write_table, write_with_new_producers};
use super::{Outcome, Producer, ProducerConfig, Record};
use crate::history::{Event, PartitionName, RecordId, TransactionId, checksum, payload};
use crate::kafka::{Context, Flavor};
use crate::workloads::readers::ID_HEADER;

/// The topic that a workload writes to, and its writer number.
#[derive(Clone)]
pub struct Load {
    pub context: Context,
    pub topic: Arc<str>,
    pub partitions: u32,
    /// The writer's number in the history. A workload with many producers uses up to [`WRITERS_MAX`] numbers from this
    /// one on.
    pub writer: u32,
    /// `None`: each producer draws its flavor.
    pub flavor: Option<Flavor>,
    /// `None`: the client's default, which is minutes. With a short timeout, a client gives records up during faults,
    /// and may then duplicate others: see [`Event::Renumbered`].
    pub delivery_timeout: Option<Duration>,
    /// `None`: each producer draws its `request.timeout.ms`.
    pub request_timeout: Option<Duration>,
    /// True if each record needs a key, as in a compacted topic. No two records then have the same key.
    pub has_keys: bool,
    /// The usual pause between two steps of the workload, which sets its rate.
    pub pause: Duration,
}

/// The number of writers that a workload with many producers may use. It ends when they are used up.
pub const WRITERS_MAX: u32 = 100_000;

impl Load {
    /// A load without keys, with both flavors, their default delivery timeouts, and a pause of 50 ms.
    pub fn new(context: &Context, topic: &str, partitions: u32, writer: u32) -> Self {
        Self {
            context: context.clone(),
            topic: topic.into(),
            partitions,
            writer,
            flavor: None,
            delivery_timeout: None,
            request_timeout: None,
            has_keys: false,
            pause: Duration::from_millis(50),
        }
    }

    fn below(&self, bound: u64) -> u64 {
        self.context.env.entropy.below(bound)
    }

    fn draw_config(&self) -> ProducerConfig {
        let random = &*self.context.env.entropy;
        let config = ProducerConfig::draw(self.flavor.unwrap_or_else(|| Flavor::draw(random)), random);
        let delivery_timeout = self.delivery_timeout.unwrap_or(config.delivery_timeout);
        // Java rejects a delivery timeout below the request timeout.
        let request_timeout = self.request_timeout.unwrap_or(config.request_timeout).min(delivery_timeout / 2);
        ProducerConfig { delivery_timeout, request_timeout, ..config }
    }

    fn start_producer(&self, writer: u32, config: ProducerConfig) -> Producer {
        Producer::start(&self.context, &format!("writer-{writer}"), config)
    }

    /// Records a producer's fatal error, unless the application has caused it.
    fn record_fatal_error(&self, writer: u32, producer: &Producer) {
        producer.record_fatal_error(&self.context.history, &format!("writer {writer}"), &self.topic);
    }

    /// A record whose value has `bytes` bytes and carries `id`.
    pub(in crate::kafka) fn record(&self, id: RecordId, partition: u32, bytes: usize) -> Record {
        let key = self.has_keys.then(|| Bytes::from(id.to_string()));
        Record { key, ..Record::new(PartitionName::new(&self.topic, partition), payload(id, bytes)) }
    }

    /// Sends a record, and records that and its outcome. The outcome of a transaction stands for those of its records.
    pub(in crate::kafka) fn send(
        &self,
        producer: &Producer,
        id: RecordId,
        mut record: Record,
        transaction: Option<TransactionId>,
    ) {
        let history = self.context.history.clone();
        let key = record.key.as_deref().filter(|_| transaction.is_none());
        history.record(Event::Sent {
            id,
            topic: Arc::clone(&self.topic),
            checksum: checksum(record.key.as_deref(), record.value.as_deref()),
            key: key.map(|key| String::from_utf8_lossy(key).into()),
            tombstone: record.value.is_none(),
            transaction,
        });
        if record.value.is_none() {
            record.headers.push((ID_HEADER.to_owned(), payload(id, 0)));
        }
        let partition = record.partition.clone();
        producer.send_with(record, move |delivery| {
            let Some(transaction) = transaction else { return delivery.record(&history, id, partition) };
            if delivery.was_renumbered {
                history.record(Event::Renumbered { id });
            }
            if matches!(delivery.outcome, Outcome::Delivered(_)) {
                history.record(Event::Appended { transaction });
            }
        });
    }
}
