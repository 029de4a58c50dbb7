//! A compacted topic as a table: writes put values under keys, and tombstones delete keys.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_client::{Client, NewTopic, ProducerConfig, ProducerRecord};
use tokio::sync::watch;

use super::appends::record_outcome;
use super::readers::ID_HEADER;
use super::sleep_unless_stopped;
use crate::history::{Event, History, RecordId, Removal, checksum, payload};

const KEYS: u64 = 20;
/// Every 7th write is a tombstone. 7 does not divide `KEYS`, so every key is deleted now and then.
const DELETION: u64 = 7;
/// Among 20 writes in a row, the 3rd and the 13th go to keys that are written only once. Keys of the 3rd are deleted
/// 505 writes later, and keys of the 13th stay. Only such keys show whether compaction keeps what is not written any
/// more.
const ROUND: u64 = 20;
const ONCE: [u64; 2] = [3, 13];
const DELETED_AFTER: u64 = 505;

/// The settings of the topic, which is compacted often.
pub fn topic(name: &str, partitions: u32, replicas: u32) -> NewTopic {
    NewTopic::new(name, partitions, replicas)
        .config("min.insync.replicas", "2")
        .config("cleanup.policy", "compact")
        .config("segment.bytes", "8192")
        .config("min.cleanable.dirty.ratio", "0.2")
        // Short enough for tombstones to be removed while the test runs.
        .config("delete.retention.ms", "3000")
}

/// The event that describes the topic in the history.
pub fn topic_event(name: &str) -> Event {
    Event::Topic { topic: name.into(), synced: true, removal: Removal::Compaction, dense: false }
}

/// The key of the writer's `number`-th write, and whether the write is a tombstone.
pub(crate) fn key_of_write(number: u64) -> (String, bool) {
    let once = |number| format!("once-{number}");
    match number.checked_sub(DELETED_AFTER).filter(|before| before % ROUND == ONCE[0]) {
        Some(before) => (once(before), true),
        None if ONCE.contains(&(number % ROUND)) => (once(number), false),
        None => ((number % KEYS).to_string(), number.is_multiple_of(DELETION)),
    }
}

/// Writes as `writer` until told to stop. No other writer uses its keys. Five writes may be under way at a time, each
/// with another key.
///
/// # Panics
/// If the producer rejects its settings.
pub async fn write(
    client: Client,
    history: History,
    writer: u32,
    topic: Arc<str>,
    config: ProducerConfig,
    mut stopping: watch::Receiver<bool>,
) {
    let producer = client.producer(config).expect("the settings of a test's producer are allowed");
    let mut number = 0;
    while sleep_unless_stopped(&mut stopping, Duration::from_millis(20)).await {
        let mut deliveries = Vec::new();
        for _ in 0..5 {
            number += 1;
            let id = RecordId { writer, number };
            let (key, tombstone) = key_of_write(number);
            let key = format!("{writer}-{key}");
            let value = (!tombstone).then(|| payload(id, 24));
            history.record(Event::Sent {
                id,
                topic: Arc::clone(&topic),
                checksum: checksum(Some(key.as_bytes()), value.as_deref()),
                key: Some(key.as_str().into()),
                tombstone,
                transaction: None,
            });
            let record = ProducerRecord::new(Arc::clone(&topic)).key(Bytes::from(key));
            let record = match value {
                Some(value) => record.value(value),
                None => record.header(ID_HEADER, payload(id, 0)),
            };
            deliveries.push((id, producer.send(record).await));
        }
        for (id, sent) in deliveries {
            let result = match sent {
                Ok(delivery) => delivery.await,
                Err(error) => Err(error),
            };
            record_outcome(&history, id, Arc::clone(&topic), result);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn some_keys_are_written_once_and_some_of_those_are_deleted_later() {
        let mut writes: BTreeMap<String, Vec<bool>> = BTreeMap::new();
        for (key, tombstone) in (1..=2_000).map(key_of_write) {
            writes.entry(key).or_default().push(tombstone);
        }
        let once: Vec<_> =
            writes.iter().filter(|(key, _)| key.starts_with("once-")).map(|(_, writes)| &writes[..]).collect();
        assert!(once.iter().all(|writes| [&[false][..], &[false, true]].contains(writes)), "{once:?}");
        assert!(once.iter().filter(|writes| writes.len() == 2).count() > 50);
        assert!(writes.iter().filter(|(key, _)| !key.starts_with("once-")).all(|(_, writes)| writes.contains(&true)));
    }
}
