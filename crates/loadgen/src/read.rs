//! Reads topics from their beginning to their end, as fast as possible.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use highwater_client::{
    Client, ConsumerConfig, Offset, PartitionId, ProducerConfig, ProducerRecord, StartAt, TopicRef,
};
use tokio::task::JoinSet;

use crate::MeasurementError;
use crate::value::record_key;

/// Time without progress after which a reader gives up.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// Interval at which a reader's positions are checked while no record arrives. The last record may be followed by
/// offsets that have no record.
const POSITION_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The number and the size of the records that were read.
#[derive(Debug, Default)]
pub struct ReadTotals {
    pub records: u64,
    /// The bytes of the records' values.
    pub bytes: u64,
    pub last_record_at: Option<Instant>,
}

/// Writes `records` records of `size` bytes, and waits until they are acknowledged. `keys` is the number of different
/// keys, if the records are to have one.
pub fn fill(
    client: &Client,
    config: ProducerConfig,
    topic: &str,
    records: u64,
    size: usize,
    keys: Option<u64>,
) -> BoxFuture<'static, Result<(), MeasurementError>> {
    let producer = client.producer(config);
    let topic = TopicRef::from(topic);
    async move {
        let producer = producer?;
        let mut value = vec![0; size];
        for number in 0..records {
            // The value repeats the bytes of one number. It differs from record to record, and can be compressed.
            for (place, chunk) in value.chunks_mut(8).enumerate() {
                let word = number.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(place as u32 % 64).to_be_bytes();
                chunk.copy_from_slice(&word[..chunk.len()]);
            }
            let mut record = ProducerRecord::new(&topic).value(Bytes::copy_from_slice(&value));
            if let Some(keys) = keys {
                record = record.key(record_key(number, keys));
            }
            // `close` waits for the record below, and reports a failure.
            drop(producer.send(record).await?);
        }
        Ok(producer.close().await?)
    }
    .boxed()
}

/// Reads these partitions from their beginning up to these ends. `consumers` share the partitions.
pub fn read_to_ends(
    client: &Client,
    topic: &str,
    ends: &[(PartitionId, Offset)],
    consumers: usize,
) -> BoxFuture<'static, Result<ReadTotals, MeasurementError>> {
    let mut readers = JoinSet::new();
    for index in 0..consumers {
        let share = ends.iter().filter(|(id, _)| id.get() as usize % consumers == index);
        readers.spawn(read_share(client.clone(), topic.to_owned(), share.copied().collect()));
    }
    async move {
        let mut all = ReadTotals::default();
        while let Some(read) = readers.join_next().await {
            let read = read??;
            all.records += read.records;
            all.bytes += read.bytes;
            all.last_record_at = all.last_record_at.max(read.last_record_at);
        }
        Ok(all)
    }
    .boxed()
}

/// Reads these partitions from their beginning up to these ends.
///
/// The number of records is not known before: the offsets of transaction markers and of compacted records have none. So
/// the consumer's positions tell when everything is read.
async fn read_share(
    client: Client,
    topic: String,
    mut ends: Vec<(PartitionId, Offset)>,
) -> Result<ReadTotals, MeasurementError> {
    let mut consumer = client.consumer(ConsumerConfig::default());
    let partitions: Vec<_> = ends.iter().map(|(id, _)| (topic.clone(), *id, StartAt::Beginning)).collect();
    consumer.assign(partitions).await?;
    let mut read = ReadTotals::default();
    let mut offsets_left = u64::MAX;
    let mut last_progress = Instant::now();
    loop {
        let left = |(id, end): &(PartitionId, Offset)| {
            consumer
                .position(&topic, *id)
                .map_or(end.get(), |at| end.get().saturating_sub(at.offset.get()).max(0))
                .unsigned_abs()
        };
        ends.retain(|partition| left(partition) > 0);
        if ends.is_empty() {
            return Ok(read);
        }
        let still_left: u64 = ends.iter().map(left).sum();
        if still_left < offsets_left {
            offsets_left = still_left;
            last_progress = Instant::now();
        } else if last_progress.elapsed() >= SILENCE_MAX {
            return Err(MeasurementError::Silence { seconds: SILENCE_MAX.as_secs(), offsets: offsets_left });
        }
        let records = consumer.poll(POSITION_CHECK_INTERVAL).await?;
        if !records.is_empty() {
            read.last_record_at = Some(Instant::now());
        }
        read.records += records.len() as u64;
        read.bytes += records.iter().map(|record| record.value.as_ref().map_or(0, Bytes::len) as u64).sum::<u64>();
    }
}
