//! Describes the unread records of partitions that this broker leads, for the coordinators of groups.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use highwater_diagnostics::{HotKey, Inspected, Inspection, Unread};
use highwater_record::{Batch, BatchHeader, Record, split};
use highwater_replica::partition::{FetchFrom, Partition, PartitionRead, ReadBounds};
use highwater_storage::AbortedTransaction;
use highwater_types::{IsolationLevel, LeaderEpoch, Offset};
use tokio::time::Instant;

use super::Observer;

/// The time after which no further partition of a request is inspected. The coordinator asks for these first next time.
const TIME_MAX: Duration = Duration::from_millis(400);
/// The number of batches that one search looks at.
const BATCHES_MAX: usize = 16;
/// The size of the records whose keys are counted, and the most records that count.
const SAMPLE_BYTES: usize = 256 << 10;
const SAMPLE_RECORDS: usize = 1000;
/// Fewer records say nothing about their keys.
const SAMPLE_RECORDS_MIN: usize = 10;
/// Batches that decompress to more are not looked into.
const DECOMPRESSED_BYTES_MAX: usize = 2 << 20;
/// Longer keys are truncated.
const KEY_BYTES_MAX: usize = 64;

pub(super) async fn inspect_all(observer: &Observer, inspections: &[Inspection]) -> Vec<Option<Inspected>> {
    let mut results = Vec::new();
    let began = Instant::now();
    for (inspection, fetches) in inspections.iter().zip(observer.clients.fetches(inspections)) {
        let inspect = async {
            let partition = observer.partitions.find(inspection.partition).ok()?;
            let unread = search(&partition, inspection.from).await?;
            let hot_key = match unread {
                Unread::Record(from, _) if inspection.with_keys => {
                    hot_key(&partition, from, !observer.access.is_enabled()).await
                }
                Unread::Record(..) | Unread::NothingBelow(_) | Unread::OpenTransaction => None,
            };
            let log_bytes = partition.tier_status().map_or(partition.gauges().size_bytes, |tier| tier.total_bytes());
            Some(Inspected { unread, log_bytes, hot_key, fetches })
        };
        results.push(if began.elapsed() < TIME_MAX { inspect.await } else { None });
        tokio::task::yield_now().await;
    }
    results
}

/// Plans a read of at least one batch, as a consumer would.
async fn read(
    partition: &Partition,
    offset: Offset,
    isolation: IsolationLevel,
    max_bytes: usize,
) -> Option<PartitionRead> {
    let leader_epoch = LeaderEpoch::NONE;
    let last_fetched_epoch = LeaderEpoch::NONE;
    let from = FetchFrom {
        partition: partition.tp(),
        offset,
        leader_epoch,
        last_fetched_epoch,
        isolation,
        max_bytes,
        no_redirect: true,
    };
    let bounds = ReadBounds { max_bytes, at_least_one: true, nearby: None, to_log_end: false };
    partition.fetch_with_download(&from, bounds, TIME_MAX).await.ok()
}

/// Searches for a record that consumers see, from offset `from` on. `None`: the partition can't be read here.
async fn search(partition: &Partition, mut from: Offset) -> Option<Unread> {
    let asked = from;
    for _ in 0..BATCHES_MAX {
        let mut planned = read(partition, from, IsolationLevel::ReadCommitted, 1).await?;
        if asked > planned.last_stable {
            // The group has got past an open transaction, so it reads uncommitted records.
            planned = read(partition, from, IsolationLevel::ReadUncommitted, 1).await?;
        } else if from >= planned.last_stable && from < planned.high_watermark {
            return Some(Unread::OpenTransaction);
        }
        let pieces = planned.records.read().await.ok()?;
        let Some(first) = pieces.first() else { break };
        let batch = BatchHeader::parse(first).ok()?;
        if is_visible(&batch, &planned.aborted) {
            // All records of a batch are at least as old as its newest one.
            return Some(Unread::Record(batch.base_offset.max(from), batch.max_timestamp));
        }
        from = batch.next_offset();
    }
    Some(Unread::NothingBelow(from))
}

/// Returns whether consumers see records of the batch. `aborted` are the aborted transactions around it.
fn is_visible(batch: &BatchHeader, aborted: &[AbortedTransaction]) -> bool {
    let is_aborted = || aborted.iter().any(|aborted| aborted.producer_id == batch.producer_id);
    !batch.attributes.is_control() && batch.record_count > 0 && !is_aborted()
}

async fn hot_key(partition: &Partition, from: Offset, shows_key: bool) -> Option<HotKey> {
    let pieces =
        read(partition, from, IsolationLevel::ReadUncommitted, SAMPLE_BYTES).await?.records.read().await.ok()?;
    most_frequent_key(&split(pieces.concat().into()).ok()?, shows_key)
}

/// Returns the key of at least half of the first records, if there is one.
fn most_frequent_key(batches: &[Batch], shows_key: bool) -> Option<HotKey> {
    let mut bytes_left = DECOMPRESSED_BYTES_MAX;
    let mut records: Vec<Record> = Vec::new();
    for batch in batches.iter().filter(|batch| !batch.header().attributes.is_control()) {
        let Ok(of_batch) = batch.records(bytes_left) else { break };
        for record in of_batch.without_headers().map_while(Result::ok).take(SAMPLE_RECORDS - records.len()) {
            bytes_left =
                bytes_left.saturating_sub([&record.key, &record.value].into_iter().flatten().map(Bytes::len).sum());
            records.push(record);
        }
        if records.len() == SAMPLE_RECORDS {
            break;
        }
    }
    let mut by_key: BTreeMap<&[u8], (usize, Offset)> = BTreeMap::new();
    for record in &records {
        if let Some(key) = &record.key {
            by_key.entry(key).or_insert((0, record.offset)).0 += 1;
        }
    }
    let (key, (times, example)) = by_key.into_iter().max_by_key(|(_, (times, _))| *times)?;
    let key = shows_key.then(|| key[..key.len().min(KEY_BYTES_MAX)].escape_ascii().to_string());
    let is_hot = records.len() >= SAMPLE_RECORDS_MIN && 2 * times >= records.len();
    is_hot.then_some(HotKey { key, example, records: times as u32, sampled: records.len() as u32 })
}

#[cfg(test)]
mod tests {
    use highwater_record::{BatchBuilder, Compression};
    use highwater_types::TimestampMs;

    use super::*;

    fn with_keys(keys: &str) -> Vec<Batch> {
        let mut builder = BatchBuilder::new(Compression::None, None);
        for key in keys.bytes() {
            builder.append(TimestampMs::new(0), Some(&[key]), None, &[]).unwrap();
        }
        split(builder.build().unwrap()).unwrap()
    }

    #[test]
    fn a_key_is_hot_if_half_of_enough_records_have_it_and_is_hidden_under_access_control() {
        let hot = HotKey { key: Some("b".to_owned()), example: Offset::new(1), records: 7, sampled: 10 };
        assert_eq!(most_frequent_key(&with_keys("abbcbbbdbb"), true), Some(hot.clone()));
        assert_eq!(most_frequent_key(&with_keys("abbcbbbdbb"), false), Some(HotKey { key: None, ..hot }));
        assert_eq!(most_frequent_key(&with_keys("abcabcabcabc"), true), None);
        assert_eq!(most_frequent_key(&with_keys("bbb"), true), None);
    }
}
