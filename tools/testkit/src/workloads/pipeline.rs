//! Pipelines that can be killed: each reads records, writes copies of them, and commits the copies and its offsets in
//! one transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_client::{
    AdminError, Client, ConsumeError, ErrorCode, GroupConfig, GroupConsumer, GroupMetadata, IsolationLevel, Offset,
    OffsetAt, OffsetToCommit, PartitionId, ProducerRecord, StartAt, TopicName, TransactionError, TransactionalConfig,
    TransactionalProducer,
};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::{OwnRuntime, PAUSE, is_caused_by_administrator, retry};
use crate::history::{Event, History, PartitionName, RecordId, Timed};
use crate::oracle::{Excuses, KeptRecord, acknowledged_and_kept, location_of, split_lives};

/// Longer than a broker needs to fail over within a transaction. Short enough for a test that waits until the
/// transaction of a dead pipeline times out.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15);

/// A running pipeline. It has a runtime of its own, so that it can be killed like a process.
pub struct Pipeline {
    number: u32,
    history: History,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
    runtime: OwnRuntime,
}

impl Pipeline {
    /// Starts a pipeline that copies records from topic `from` to topic `to`, as a member of `group`. Pipelines with
    /// the same `number` share a transactional id, so a new one fences the one before.
    ///
    /// # Panics
    /// If no thread can be started.
    pub fn start(bootstrap: &str, history: &History, number: u32, group: &str, from: &str, to: &str) -> Self {
        let runtime = OwnRuntime::start(format!("pipeline-{number}"));
        let (stop, stopping) = watch::channel(false);
        let bootstrap = bootstrap.to_owned();
        let group = group.to_owned();
        let from = from.to_owned();
        let to = to.to_owned();
        let recorded = history.clone();
        let task = runtime.spawn(async move {
            let client = Client::connect(&bootstrap).await.expect("the cluster is there");
            run_pipeline(&client, &recorded, number, &group, [&from, &to], stopping).await;
        });
        Self { number, history: history.clone(), stop, task, runtime }
    }

    /// Stops the pipeline after its open transaction.
    ///
    /// # Panics
    /// If the pipeline has panicked.
    pub async fn close(self) {
        self.stop.send_replace(true);
        let ended = self.task.await;
        drop(self.runtime);
        ended.expect("a pipeline does not panic");
    }

    /// Kills the pipeline. A transaction that is open stays open.
    pub fn kill(self) {
        self.history.fault(format!("pipeline {} dies", self.number));
        self.task.abort();
        drop(self.runtime);
    }
}

/// Copies records from one topic to the other until told to stop; see [`Pipeline::start`].
///
/// # Panics
/// On an error that a retry can't help.
pub async fn run_pipeline(
    client: &Client,
    history: &History,
    number: u32,
    group: &str,
    [from, to]: [&str; 2],
    mut stopping: watch::Receiver<bool>,
) {
    let mut config = GroupConfig::new(group).auto_commit(false);
    config.consumer.isolation = IsolationLevel::ReadCommitted;
    config.consumer.poll_records_max = 200;
    let join = || {
        let mut consumer = client.group_consumer(config.clone()).expect("the settings of a test's consumer");
        consumer.subscribe(from);
        consumer
    };
    let is_withdrawn = |code| is_caused_by_administrator(history, from, code);
    let mut consumer = join();
    let mut producer = None;
    loop {
        let polled = tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => break,
            polled = consumer.poll(Duration::from_millis(50)) => polled,
        };
        let records = match polled {
            Ok(records) => records,
            Err(error) if error.is_retriable() => continue,
            Err(error) if is_withdrawn(error.code()) => {
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            // The log was truncated below the position of this pipeline. The oracle decides whether that was allowed.
            Err(ConsumeError::LogTruncated { partition, diverged_at, .. }) => {
                match consumer.seek(from, partition, StartAt::Offset(diverged_at)).await {
                    // The partition belongs to another member by now.
                    Ok(()) | Err(ConsumeError::NotAssigned { .. }) => continue,
                    Err(error) => history.fail_client(&format!("pipeline {number} can't go back: {error}")),
                }
            }
            Err(error) => history.fail_client(&format!("pipeline {number} can't read on: {error}")),
        };
        if records.is_empty() {
            continue;
        }
        let done = transact(client, &mut producer, number, &consumer.group_metadata(), &records, to).await;
        if let Err(error) = done {
            tracing::debug!(number, %error, "the pipeline's transaction failed; its records are copied again");
            if error.is_fatal() || matches!(error, TransactionError::Unavailable { .. }) {
                // The next producer with this transactional id ends the open transaction. The group's committed
                // offsets tell whether it was committed.
                producer = None;
            }
            let partitions: BTreeSet<_> =
                records.iter().map(|record| (record.topic.clone(), record.partition)).collect();
            if let Err((code, why)) = rewind(&mut consumer, &Vec::from_iter(partitions)).await {
                if !is_withdrawn(code) {
                    history.fail_client(&format!("pipeline {number} can't go back: {why}"));
                }
                // A new member starts at the committed offsets.
                let _ = consumer.close().await;
                consumer = join();
            }
        }
    }
    // The partitions go to other members whether or not this succeeds.
    let _ = consumer.close().await;
    if let Some(producer) = producer {
        let _ = producer.close().await;
    }
}

async fn transact(
    client: &Client,
    producer: &mut Option<TransactionalProducer>,
    number: u32,
    group: &GroupMetadata,
    records: &[highwater_client::ConsumerRecord],
    to: &str,
) -> Result<(), TransactionError> {
    let producer = match producer {
        Some(producer) => producer,
        None => {
            let mut config = TransactionalConfig::new(format!("pipeline-{number}"));
            config.timeout = TRANSACTION_TIMEOUT;
            producer.insert(client.transactional_producer(config).await?)
        }
    };
    let transaction = producer.begin().await?;
    let mut ends = BTreeMap::new();
    for record in records {
        let mut output = ProducerRecord::new(to).value(record.value.clone().unwrap_or_default());
        if let Some(key) = &record.key {
            output = output.key(key.clone());
        }
        // The commit tells whether the record was written, so the delivery is not awaited.
        if let Ok(delivery) = transaction.send(output).await {
            drop(delivery);
        }
        ends.insert((record.topic.clone(), record.partition), OffsetToCommit::after(record));
    }
    let offsets: Vec<_> = ends.into_values().collect();
    match transaction.send_offsets(&offsets, group).await {
        Ok(()) => transaction.commit().await,
        Err(error) => transaction.abort().await.and(Err(error)),
    }
}

/// Moves the consumer back to the group's committed offsets in these partitions. In a partition without one it starts
/// at the beginning.
async fn rewind(
    consumer: &mut GroupConsumer,
    partitions: &[(TopicName, PartitionId)],
) -> Result<(), (ErrorCode, String)> {
    loop {
        let committed = match consumer.committed(partitions).await {
            Ok(committed) => committed,
            // The coordinator is unavailable for a while.
            Err(error) if error.is_retriable() => continue,
            Err(error) => return Err((error.code, error.to_string())),
        };
        for (topic, id) in partitions {
            let at = committed.iter().find(|committed| committed.topic == *topic && committed.partition == *id);
            let start = at.map_or(StartAt::Beginning, |it| StartAt::Offset(it.position.offset));
            match consumer.seek(topic.as_str(), *id, start).await {
                // The partition belongs to another member by now, which starts at the committed offset.
                Ok(()) | Err(ConsumeError::NotAssigned { .. }) => {}
                Err(error) => return Err((error.code(), error.to_string())),
            }
        }
        return Ok(());
    }
}

/// The event that says that a pipeline copies records from topic `from` to topic `to`.
pub fn copies_event(group: &str, from: &str, to: &str) -> Event {
    Event::Copies { group: group.into(), from: from.into(), to: to.into() }
}

/// The records that were acknowledged in topic `from`, and of which no reader of committed records has found a copy in
/// topic `to`. Other readers also find the copies of aborted transactions.
pub fn not_copied(events: &[Timed], from: &str, to: &str) -> BTreeSet<RecordId> {
    without_copy(&split_lives(events), from, to).into_keys().collect()
}

/// Like [`not_copied`], for a history with losses. After a loss that a record depends on, its copy may be missing, and
/// the oracle judges that. The record's partition must then be among those in which the pipeline's `group` has
/// [`caught_up`].
pub fn not_processed(
    events: &[Timed],
    group: &str,
    [from, to]: [&str; 2],
    caught_up: &BTreeSet<PartitionId>,
) -> BTreeSet<RecordId> {
    let events = split_lives(events);
    let excuses = Excuses::gather(&events);
    // After a loss in the output, its reader can also skip the copies of later records.
    let is_done = |partition: &PartitionName| {
        caught_up.contains(&partition.partition)
            && excuses.covers_copy(group, location_of(partition), to, Duration::ZERO..=Duration::MAX)
    };
    let waiting = without_copy(&events, from, to).into_iter();
    waiting.filter(|(_, record)| !is_done(record.partition)).map(|(id, _)| id).collect()
}

/// Returns the partitions of `topic` in which `group` has committed the high watermark, or a higher offset.
///
/// # Errors
/// If a leader or the coordinator is unavailable.
pub async fn caught_up(client: &Client, group: &str, topic: &str) -> Result<BTreeSet<PartitionId>, AdminError> {
    let admin = client.admin();
    let ends: BTreeMap<_, _> = admin.list_offsets(topic, OffsetAt::Latest).await?.into_iter().collect();
    let mut committed = admin.group_offsets(group).await?;
    committed.retain(|at| {
        let end = ends.get(&at.partition).and_then(|end| end.offset);
        at.topic.as_str() == topic && end.is_some_and(|end| end <= at.position.offset)
    });
    Ok(committed.into_iter().map(|at| at.partition).collect())
}

fn without_copy<'a>(events: &'a [Timed], from: &str, to: &str) -> BTreeMap<RecordId, KeptRecord<'a>> {
    let mut waiting = acknowledged_and_kept(events, from);
    let mut read_committed = BTreeSet::new();
    for timed in events {
        match &timed.event {
            Event::ReadsCommitted { reader } => _ = read_committed.insert(*reader),
            Event::Read { reader, partition, id: Some(id), .. }
                if &*partition.topic == to && read_committed.contains(reader) =>
            {
                waiting.remove(id);
            }
            _ => {}
        }
    }
    waiting
}

/// Records the group's committed offsets of all partitions of `topic`. Waits until no open transaction can change
/// them.
///
/// # Errors
/// If the cluster does not respond within `patience`.
pub async fn record_offsets(
    client: &Client,
    history: &History,
    group: &str,
    topic: &str,
    patience: Duration,
) -> Result<(), AdminError> {
    let admin = client.admin();
    let described = retry(patience, || admin.describe_topic(topic)).await?;
    for partition in &described.partitions {
        let at = retry(patience, || admin.stable_group_offset(group, topic, partition.id)).await?;
        history.record(Event::GroupIsAt {
            group: group.into(),
            partition: PartitionName::new(topic, partition.id.get()),
            offset: at.map_or(Offset::ZERO, |at| at.position.offset),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::checksum;

    #[test]
    fn a_copy_counts_once_a_reader_of_committed_records_has_found_it() {
        let id = RecordId { writer: 1, number: 1 };
        let at = |topic, offset| (PartitionName::new(topic, 0), Offset::new(offset));
        let read = |reader| {
            let (partition, offset) = at("out", 3);
            Event::Read { reader, partition, offset, id: Some(id), checksum: checksum(None, None), timestamp_ms: None }
        };
        let (partition, offset) = at("in", 0);
        let acknowledged = Event::Acknowledged { id, partition, offset };
        let missing = |events: Vec<Event>| {
            let events: Vec<Timed> = events.into_iter().map(|event| Timed { at: Duration::ZERO, event }).collect();
            not_copied(&events, "in", "out").len()
        };
        assert_eq!(missing(vec![acknowledged.clone(), read(1)]), 1, "the transaction may be aborted");
        assert_eq!(missing(vec![Event::ReadsCommitted { reader: 2 }, acknowledged, read(1), read(2)]), 0);
    }

    #[test]
    fn after_a_loss_a_pipeline_must_still_catch_up() {
        let id = RecordId { writer: 1, number: 1 };
        let input = PartitionName::new("in", 0);
        let is_awaited = |topic: &str, partition: u32, has_caught_up: bool| {
            let acknowledged = Event::Acknowledged { id, partition: input.clone(), offset: Offset::ZERO };
            let partition = PartitionName::new(topic, partition);
            let loss = Event::Destroyed { partition, from: Offset::ZERO, by_power_loss: false };
            let events = [acknowledged, loss].map(|event| Timed { at: Duration::ZERO, event });
            let caught_up = has_caught_up.then_some(input.partition).into_iter().collect();
            not_processed(&events, "g", ["in", "out"], &caught_up).contains(&id)
        };
        for topic in ["in", "out", "__consumer_offsets", "__transaction_state"] {
            assert!(is_awaited(topic, 0, false) && !is_awaited(topic, 0, true), "{topic}");
        }
        assert!(is_awaited("in", 1, true), "a loss in another partition excuses no missing copy");
    }
}
