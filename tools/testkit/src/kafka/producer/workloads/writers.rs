//! Idempotent producers.

use std::time::Duration;

use highwater_record::partition_for_key;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::super::config::one_of;
use super::super::{Producer, ProducerConfig, Record};
use super::{Load, WRITERS_MAX};
use crate::history::{AckedBy, Event, PartitionName, RecordId, payload};
use crate::kafka::Flavor;
use crate::workloads::sleep_unless_stopped;
use crate::workloads::table::key_of_write;

/// A writer sends no more while so many of its records have no report, like an application whose buffer is full.
const UNREPORTED_MAX: usize = 200;
/// The number of short-lived producers that may wait for their reports at the same time.
const NEW_PRODUCERS_MAX: usize = 8;

fn start_writer(load: &Load, writer: u32, config: ProducerConfig) -> Producer {
    load.context.history.record(Event::Writer { writer, acks: AckedBy::All, idempotent: true });
    load.start_producer(writer, config)
}

async fn close(load: &Load, writer: u32, producer: Producer) {
    producer.flush().await;
    load.record_fatal_error(writer, &producer);
}

/// Calls `step` after each pause that it returns. After a fatal error the application restarts as a new writer, whose
/// records have no order with those of the old one.
async fn run_writer(
    load: &Load,
    mut stopping: watch::Receiver<bool>,
    mut step: impl FnMut(&Producer, u32) -> Duration,
) {
    for writer in load.writer..load.writer + WRITERS_MAX {
        let producer = start_writer(load, writer, load.draw_config());
        let mut pause = load.pause;
        while sleep_unless_stopped(&mut stopping, pause).await && producer.error().is_none() {
            pause = if producer.unreported() < UNREPORTED_MAX { step(&producer, writer) } else { load.pause };
        }
        close(load, writer, producer).await;
        if !sleep_unless_stopped(&mut stopping, Duration::from_secs(1)).await {
            return;
        }
    }
}

/// A long-lived producer that writes to random partitions. Most steps send one to three records. Some send a burst, and
/// after some the producer is idle for seconds, in which leaders may change and its last batches may be deleted.
pub async fn write(load: Load, stopping: watch::Receiver<bool>) {
    let value_bytes = one_of(&*load.context.env.entropy, &[16, 64, 64, 600]);
    let mut number = 0;
    let step = |producer: &Producer, writer| {
        let (records, pause) = match load.below(100) {
            0 => (1, Duration::from_millis(1_000 + load.below(7_000))),
            1..=4 => (20, load.pause),
            // Records in quick succession make batches of their own, which are in flight together.
            5..=40 => (1, Duration::from_millis(1)),
            _ => (1 + load.below(3), 2 * load.pause),
        };
        for _ in 0..records {
            number += 1;
            let id = RecordId { writer, number };
            let partition = load.below(load.partitions.into()) as u32;
            load.send(producer, id, load.record(id, partition, value_bytes), None);
        }
        pause
    };
    run_writer(&load, stopping, step).await;
}

/// A long-lived producer that sends one record to `partition` after each pause.
pub async fn write_steadily(load: Load, partition: u32, stopping: watch::Receiver<bool>) {
    let mut number = 0;
    let step = |producer: &Producer, writer| {
        number += 1;
        let id = RecordId { writer, number };
        load.send(producer, id, load.record(id, partition, 64), None);
        load.pause
    };
    run_writer(&load, stopping, step).await;
}

/// A long-lived producer that puts values under keys of its own, and deletes keys by tombstones.
pub async fn write_table(load: Load, stopping: watch::Receiver<bool>) {
    let mut number = 0;
    let step = |producer: &Producer, writer| {
        for _ in 0..5 {
            number += 1;
            let id = RecordId { writer, number };
            let (key, is_tombstone) = key_of_write(number);
            let key = format!("{writer}-{key}");
            let partition = partition_for_key(key.as_bytes(), load.partitions);
            let record = Record {
                partition: PartitionName { topic: load.topic.clone(), partition },
                key: Some(key.into()),
                value: (!is_tombstone).then(|| payload(id, 24)),
                headers: Vec::new(),
            };
            load.send(producer, id, record, None);
        }
        load.pause
    };
    run_writer(&load, stopping, step).await;
}

/// Starts a new producer after every four pauses. Each sends a few batches of one record to one partition, without
/// waiting for the first response, and ends.
///
/// A partition does not know which sequence number such a producer begins with. If it rejects the first batch and
/// stores the second, librdkafka reports both as delivered.
pub async fn write_with_new_producers(load: Load, mut stopping: watch::Receiver<bool>) {
    let mut running = JoinSet::new();
    let mut writers = load.writer..load.writer + WRITERS_MAX;
    while sleep_unless_stopped(&mut stopping, 4 * load.pause).await {
        while let Some(ended) = running.try_join_next() {
            ended.expect("a writer does not panic");
        }
        if running.len() < NEW_PRODUCERS_MAX {
            let Some(writer) = writers.next() else { break };
            running.spawn(write_briefly(load.clone(), writer));
        }
    }
    running.join_all().await;
}

async fn write_briefly(load: Load, writer: u32) {
    let mut config = ProducerConfig { linger: Duration::ZERO, batch_bytes: 1, ..load.draw_config() };
    // librdkafka pipelines its retries. The more often it does, the more likely an outage ends between two of them.
    if config.flavor == Flavor::Librdkafka && load.below(2) == 0 {
        config.retry_backoff_max = Duration::from_millis(15);
    }
    let producer = start_writer(&load, writer, config);
    let partition = load.below(load.partitions.into()) as u32;
    // With gaps, the batches meet the broker in different states.
    let gap = Duration::from_millis(one_of(&*load.context.env.entropy, &[0, 2, 10, 30]));
    for number in 1..=2 + load.below(6) {
        let id = RecordId { writer, number };
        load.send(&producer, id, load.record(id, partition, 16), None);
        sleep(gap).await;
    }
    close(&load, writer, producer).await;
}
