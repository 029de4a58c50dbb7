//! A topic with retention. [`FrontReader`](super::front::FrontReader) tries to read the records that it deletes.

use std::time::Duration;

use highwater_client::{Acks, NewTopic, ProducerConfig};

use super::appends::WritersConfig;
use crate::history::Event;

const SEGMENT_BYTES: u64 = 4_096;
/// `retention.bytes` of the topic. A partition never has less than this once retention has deleted some of its
/// records.
const KEPT_BYTES: u64 = 16_384;
const KEPT_FOR: Duration = Duration::from_secs(3);
/// No offset of these partitions takes more bytes than this: neither a record in a batch of its own nor a transaction
/// marker.
const OFFSET_BYTES_MAX: u64 = 200;

/// Retention deletes records by their size or by their age.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bound {
    Size,
    Age,
}

/// The settings of the topic, with small segments.
pub fn topic(name: &str, partitions: u32, replicas: u32, bound: Bound) -> NewTopic {
    let topic = NewTopic::new(name, partitions, replicas)
        .config("min.insync.replicas", "2")
        .config("segment.bytes", SEGMENT_BYTES.to_string());
    match bound {
        Bound::Size => topic.config("retention.bytes", KEPT_BYTES.to_string()),
        Bound::Age => topic.config("retention.ms", KEPT_FOR.as_millis().to_string()),
    }
}

/// The event that says what the topic must keep. For retention by size that is half of `KEPT_BYTES`: retention also
/// counts the uncommitted end of a log, which the next leader may not have.
pub fn keeps_event(name: &str, bound: Bound) -> Event {
    let (records, age) = match bound {
        Bound::Size => (Some(KEPT_BYTES / 2 / OFFSET_BYTES_MAX), None),
        Bound::Age => (None, Some(KEPT_FOR)),
    };
    Event::Keeps { topic: name.into(), records, age }
}

/// Settings for two writers, whose numbers begin with `first`. Their batches are many and small compared to a
/// segment. So a batch that is sent again may find that retention has deleted everything before it.
pub fn writers(topic: &str, partitions: u32, first: u32, delivery: Duration) -> WritersConfig {
    let producer = ProducerConfig::default()
        .acks(Acks::All)
        .idempotence(true)
        .batch_bytes(512)
        .in_flight_max(5)
        .delivery_timeout(delivery);
    WritersConfig {
        writers: 2,
        first_writer: first,
        value_bytes: 64,
        burst: 6,
        every: Duration::from_millis(50),
        producer,
        ..WritersConfig::new(topic, partitions)
    }
}
