//! Divides the records of a request into batches.
//!
//! **Invariant**: which records form a batch, and its partition, producer id and epoch, follow from the request and its
//! token alone. The topic's current state can only reject the request.

use std::collections::BTreeMap;

use bytes::Bytes;
use highwater_client::{ErrorCode, PartitionId, TimestampMs, TopicMetadata};
use highwater_proto::v1;
use highwater_record::{BatchBuilder, Compression, HEADER_LEN, ProduceLimits, partition_for_key};
use highwater_types::{ProducerEpoch, ProducerId, Sequence, TopicConfig, TraceParent};

use super::token::{EPOCHS_MAX, PublishToken};

/// The most bytes that a batch takes for a record and for a header, beyond their contents.
const RECORD_OVERHEAD_BYTES: usize = 36;
const HEADER_OVERHEAD_BYTES: usize = 10;
/// The room that each batch keeps for the header that [`crate::trace_context`] may add.
const TRACE_PARENT_BYTES: usize = 128;

/// A batch of a request.
pub(super) struct RequestBatch {
    pub partition: PartitionId,
    /// The indexes of its records in the request.
    pub records: Vec<usize>,
    /// True if this batch is the request's last one in its partition.
    pub is_last: bool,
    pub bytes: Bytes,
}

/// The batches of a request.
pub(super) struct RequestBatches {
    /// Round `n` has the `n`th batch of each partition, which has the `n`th epoch from that of the token.
    pub rounds: Vec<Vec<RequestBatch>>,
    /// The bytes of the records that have gone to the token's sticky partition.
    pub sticky_bytes: u64,
}

/// The records of a batch that is not encoded yet.
#[derive(Default)]
struct BatchRecords {
    indexes: Vec<usize>,
    bytes: usize,
}

/// Returns the batches. Fails if the topic does not allow one of the records, which get the time `now` by default.
pub(super) fn divide(
    records: &[v1::PublishRecord],
    token: &PublishToken,
    topic: &TopicMetadata,
    now: TimestampMs,
) -> Result<RequestBatches, v1::Error> {
    let rejection = |index: usize, code, why: String| {
        let which = if records.len() > 1 { format!("record {index} of the request") } else { "the record".to_owned() };
        let message = format!("nothing is stored in topic {:?}, because {which} {why}", topic.name.as_str());
        v1::Error { retriable: false, ..v1::Error::new(code, message) }
    };
    let rules = RecordRules::of(topic, now);
    let room = (token.batch_bytes as usize).saturating_sub(HEADER_LEN + TRACE_PARENT_BYTES);
    let mut by_partition: BTreeMap<PartitionId, Vec<BatchRecords>> = BTreeMap::new();
    let mut sticky_bytes = 0;
    for (index, record) in records.iter().enumerate() {
        rules.check(record).map_err(|(code, why)| rejection(index, code, why))?;
        let bytes = bytes_max(record, index);
        let partition = match (record.partition, &record.key) {
            (Some(partition), _) => PartitionId::new(partition),
            (None, Some(key)) => partition_for_key(key, token.partitions),
            (None, None) => {
                sticky_bytes += bytes as u64;
                PartitionId::new(token.sticky_partition)
            }
        };
        let batches = by_partition.entry(partition).or_default();
        if batches.last().is_none_or(|batch| batch.bytes + bytes > room) {
            batches.push(BatchRecords::default());
        }
        if batches.len() > EPOCHS_MAX as usize {
            let why = format!("is behind {EPOCHS_MAX} batches of its partition; send smaller requests");
            return Err(rejection(index, ErrorCode::InvalidRequest, why));
        }
        let batch = batches.last_mut().expect("a batch was added");
        batch.indexes.push(index);
        batch.bytes += bytes;
    }
    let mut rounds: Vec<Vec<RequestBatch>> = Vec::new();
    let size_max = topic.batch_bytes_max();
    for (partition, batches) in by_partition {
        let count = batches.len();
        rounds.resize_with(rounds.len().max(count), Vec::new);
        for (round, batch) in batches.into_iter().enumerate() {
            let first = batch.indexes[0];
            let bytes = encode(records, &batch, token, round, now)
                .map_err(|error| rejection(first, error.code(), format!("begins an invalid batch: {error}")))?;
            if bytes.len() > size_max {
                let why =
                    format!("makes a batch of {} bytes; the topic's max.message.bytes is {size_max}", bytes.len());
                return Err(rejection(first, ErrorCode::RecordTooLarge, why));
            }
            rounds[round].push(RequestBatch { partition, records: batch.indexes, is_last: round + 1 == count, bytes });
        }
    }
    Ok(RequestBatches { rounds, sticky_bytes })
}

/// Returns the most bytes that a record takes in a batch. The context of a trace in the request's first record does not
/// count, because only some attempts may have one.
fn bytes_max(record: &v1::PublishRecord, index: usize) -> usize {
    let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().filter(|header| index > 0 || header.name != TraceParent::HEADER);
    let headers: usize = headers.map(|header| HEADER_OVERHEAD_BYTES + header.name.len() + length(&header.value)).sum();
    RECORD_OVERHEAD_BYTES + length(&record.key) + length(&record.value) + headers
}

fn encode(
    records: &[v1::PublishRecord],
    batch: &BatchRecords,
    token: &PublishToken,
    round: usize,
    now: TimestampMs,
) -> Result<Bytes, highwater_record::BatchError> {
    let mut builder = BatchBuilder::with_capacity(Compression::None, None, HEADER_LEN + batch.bytes);
    let epoch = i16::try_from(token.epoch as usize + round).expect("both numbers are below 2^14");
    builder.set_producer(ProducerId::new(token.producer_id), ProducerEpoch::new(epoch), Sequence::FIRST);
    for record in batch.indexes.iter().map(|index| &records[*index]) {
        let headers = record.headers.iter().map(|header| (header.name.as_bytes(), header.value.as_deref()));
        let timestamp = record.timestamp_ms.map_or(now, TimestampMs::new);
        builder.append_with(timestamp, record.key.as_deref(), record.value.as_deref(), headers)?;
    }
    builder.build()
}

/// The rules of a topic for each record. The leaders check them again.
struct RecordRules {
    partitions: usize,
    keys_required: bool,
    timestamps: (TimestampMs, TimestampMs),
}

impl RecordRules {
    fn of(topic: &TopicMetadata, now: TimestampMs) -> Self {
        let configs = topic.configs.iter().filter(|(key, _)| key.starts_with("message.timestamp."));
        let config = TopicConfig::from_overrides(&configs.map(|(key, value)| (key.clone(), value.clone())).collect());
        // A value that only a later release knows is left to the leaders.
        let timestamps = config.map_or(ProduceLimits::ANY_TIME, |config| config.timestamps_allowed((now, now)));
        Self { partitions: topic.partitions.len(), keys_required: topic.is_compacted(), timestamps }
    }

    fn check(&self, record: &v1::PublishRecord) -> Result<(), (ErrorCode, String)> {
        if let Some(partition) = record.partition.filter(|partition| *partition as usize >= self.partitions) {
            let why = format!("is for partition {partition}; the topic has {}, numbered from 0", self.partitions);
            return Err((ErrorCode::UnknownPartition, why));
        }
        if self.keys_required && record.key.is_none() {
            let why = "has no key, and the topic is compacted (cleanup.policy): give it one, or use another topic";
            return Err((ErrorCode::InvalidRecord, why.to_owned()));
        }
        let (min, max) = self.timestamps;
        match record.timestamp_ms.map(TimestampMs::new).filter(|timestamp| *timestamp != TimestampMs::NONE) {
            Some(timestamp) if !(min..=max).contains(&timestamp) => {
                let (side, config) = if timestamp < min { ("past", "before") } else { ("future", "after") };
                let why = format!(
                    "has the timestamp {timestamp}, which is further in the {side} than the topic's \
                     message.timestamp.{config}.max.ms allows; timestamps are milliseconds since 1970"
                );
                Err((ErrorCode::InvalidRecord, why))
            }
            _ => Ok(()),
        }
    }
}
