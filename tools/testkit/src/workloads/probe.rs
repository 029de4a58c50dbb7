//! Checks that everything works again after the faults, and records a sign for each part that does.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use highwater_client::{Client, ConsumeError, Offset, Producer, ProducerConfig, ProducerRecord, StartAt};
use tokio::time::{Instant, sleep, timeout_at};

use super::appends::{record_outcome, writer_event};
use super::readers::{Reader, read_event, record_out_of_range};
use super::transactors::{TransactionLoad, config};
use super::{PAUSE, retry};
use crate::history::{Event, History, PartitionName, ProgressSignal, RecordId, checksum, payload};

/// Tries the parts of a cluster, each until it works or `patience` is over.
pub struct Probe {
    pub client: Client,
    pub history: History,
    /// The writer and reader numbers of the probe. No other client may have them, and `writer + 1` must be free too.
    pub writer: u32,
    pub reader: u32,
    pub patience: Duration,
}

/// The topics and groups that the probe tries.
#[derive(Default)]
pub struct ProbeTargets {
    pub topics: Vec<Arc<str>>,
    /// A topic for a transaction, and the number of its partitions.
    pub transactional: Option<(Arc<str>, u32)>,
    /// Groups, each with the topic that it reads.
    pub groups: Vec<(Arc<str>, Arc<str>)>,
}

impl Probe {
    /// Tries everything concurrently. Returns the signs that the history must have now if everything works.
    ///
    /// # Panics
    /// If the producer rejects its settings.
    pub async fn check_all(&self, targets: &ProbeTargets) -> Vec<ProgressSignal> {
        let config = ProducerConfig::default().delivery_timeout(self.patience);
        self.history.record(writer_event(self.writer, &config));
        let producer = self.client.producer(config).expect("the settings of a probe are allowed");
        let admin = self.client.admin();
        let mut partitions = Vec::new();
        for topic in &targets.topics {
            let found = retry(self.patience, || admin.describe_topic(topic)).await;
            let count = found.map_or(1, |found| found.partitions.len()) as u32;
            partitions.extend((0..count).map(|partition| PartitionName::new(topic, partition)));
        }
        let looked = partitions.iter().zip(1..).map(|(tp, number)| {
            let producer = &producer;
            async move {
                let (written, ()) = tokio::join!(self.check_write(producer, tp, number), self.check_in_sync(tp));
                Some((tp.clone(), written?))
            }
        });
        let (ends, ()) = tokio::join!(join_all(looked), self.check_transaction(targets));
        let ends: Vec<_> = ends.into_iter().flatten().collect();
        join_all(targets.groups.iter().map(|(group, topic)| self.check_group(group, topic, &ends))).await;
        let mut signals: Vec<ProgressSignal> = Vec::new();
        for tp in partitions {
            signals
                .extend([ProgressSignal::Written { partition: tp.clone() }, ProgressSignal::InSync { partition: tp }]);
        }
        signals.extend(
            targets.transactional.iter().map(|(topic, _)| ProgressSignal::Transacted { topic: Arc::clone(topic) }),
        );
        signals.extend(targets.groups.iter().map(|(group, _)| ProgressSignal::Consumed { group: Arc::clone(group) }));
        signals
    }

    /// Writes a record to the partition, and reads it back. Returns its offset.
    async fn check_write(&self, producer: &Producer, partition: &PartitionName, number: u64) -> Option<Offset> {
        let until = Instant::now() + self.patience;
        let topic = &*partition.topic;
        let id = RecordId { writer: self.writer, number };
        let key = Bytes::from(format!("probe-{number}"));
        let value = payload(id, 64);
        self.history.record(Event::Sent {
            id,
            topic: Arc::clone(&partition.topic),
            checksum: checksum(Some(&key), Some(&value)),
            key: Some(String::from_utf8_lossy(&key).into()),
            tombstone: false,
            transaction: None,
        });
        let record = ProducerRecord::new(topic).partition(partition.partition).key(key).value(value);
        let result = match producer.send(record).await {
            Ok(delivery) => delivery.await,
            Err(error) => Err(error),
        };
        let offset = result.as_ref().ok().and_then(|at| at.offset);
        record_outcome(&self.history, id, Arc::clone(&partition.topic), result);
        let offset = offset?;
        let reader = Reader::of_all(self.reader);
        let mut consumer = reader.consumer(&self.client, &self.history);
        self.history.record(Event::Sought { reader: self.reader, partition: partition.clone(), to: Some(offset) });
        while consumer.assign([(topic, partition.partition, StartAt::Offset(offset))]).await.is_err() {
            if Instant::now() >= until {
                return None;
            }
            sleep(PAUSE).await;
        }
        while Instant::now() < until {
            let records = match timeout_at(until, consumer.poll(PAUSE)).await {
                Ok(Ok(records)) => records,
                // Retention has already deleted the record.
                Ok(Err(ref error @ ConsumeError::OffsetOutOfRange { position, start, .. })) if position < start => {
                    record_out_of_range(&self.history, self.reader, partition, error);
                    self.history
                        .record(Event::Works { signal: ProgressSignal::Written { partition: partition.clone() } });
                    return Some(offset);
                }
                _ => continue,
            };
            // Later records are left to other readers. They can be an aborted attempt of a publisher with an id, whose
            // retry the oracle would then take for a duplicate.
            if let Some(record) = records.first() {
                self.history.record(read_event(self.reader, &partition.topic, record));
                self.history.record(Event::Works { signal: ProgressSignal::Written { partition: partition.clone() } });
                return Some(offset);
            }
        }
        None
    }

    async fn check_in_sync(&self, tp: &PartitionName) {
        let until = Instant::now() + self.patience;
        while Instant::now() < until {
            let found = self.client.admin().describe_topic(&tp.topic).await;
            let partition = found
                .ok()
                .and_then(|found| found.partitions.into_iter().find(|partition| partition.id == tp.partition));
            if partition
                .is_some_and(|partition| partition.leader.is_some() && partition.isr.len() == partition.replicas.len())
            {
                return self.history.record(Event::Works { signal: ProgressSignal::InSync { partition: tp.clone() } });
            }
            sleep(PAUSE).await;
        }
    }

    async fn check_transaction(&self, targets: &ProbeTargets) {
        let Some((topic, partitions)) = &targets.transactional else { return };
        let until = Instant::now() + self.patience;
        // Transactions have a writer number of their own, because record numbers must be unique for each writer.
        let writer = self.writer + 1;
        let producer: Arc<str> = format!("probe-{writer}").into();
        let work = TransactionLoad {
            producer: Arc::clone(&producer),
            ..TransactionLoad::new(&self.history, writer, topic, *partitions)
        };
        for turn in 0.. {
            if Instant::now() >= until {
                return;
            }
            let Ok(mut open) = self.client.transactional_producer(config(&producer)).await else {
                sleep(PAUSE).await;
                continue;
            };
            let instance = u32::try_from(turn).unwrap_or(u32::MAX) + 1;
            self.history.record(Event::LetIn { producer: Arc::clone(&producer), instance });
            if work.transact(&mut open, instance, turn, true).await.is_ok() {
                let signal = ProgressSignal::Transacted { topic: Arc::clone(&work.topic) };
                return self.history.record(Event::Works { signal });
            }
        }
    }

    /// Waits until the group has committed offsets past the records that the probe has just written.
    async fn check_group(&self, group: &Arc<str>, topic: &Arc<str>, ends: &[(PartitionName, Offset)]) {
        let until = Instant::now() + self.patience;
        while Instant::now() < until {
            let offsets = self.client.admin().group_offsets(group).await.unwrap_or_default();
            let is_past = |(partition, end): &(PartitionName, Offset)| {
                let of_partition = |at: &&highwater_client::CommittedOffset| {
                    at.topic.as_str() == &*partition.topic && at.partition == partition.partition
                };
                offsets.iter().find(of_partition).is_some_and(|at| at.position.offset > *end)
            };
            if ends.iter().filter(|(partition, _)| partition.topic == *topic).all(is_past) {
                return self
                    .history
                    .record(Event::Works { signal: ProgressSignal::Consumed { group: Arc::clone(group) } });
            }
            sleep(PAUSE).await;
        }
    }
}
