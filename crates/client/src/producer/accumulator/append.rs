//! Adds records to the open batches of their partitions.

use std::sync::Arc;

use highwater_env::Entropy;
use highwater_record::{BatchBuilder, Compression};
use highwater_types::{ErrorCode, PartitionId, TimestampMs};
use tokio::time::Instant;

use super::{Accumulator, AppendResult, QueueIndex};
use crate::ProduceError;
use crate::deadline::deadline_after;
use crate::producer::batch::Batch;
use crate::producer::delivery::Completion;
use crate::producer::sequences::ProducerMode;
use crate::producer::topic::TopicQueues;
use crate::producer::{ProducerConfig, ProducerRecord, unknown_partition_message};

impl Accumulator {
    /// Appends a record to the open batch of its partition. `reserved` is its share of the buffer, in bytes.
    pub fn append(
        &mut self,
        record: ProducerRecord,
        reserved: usize,
        timestamp: TimestampMs,
        config: &ProducerConfig,
        entropy: &dyn Entropy,
    ) -> AppendResult {
        let name = record.topic.as_str();
        if self.closed {
            return reject(name, (ErrorCode::InvalidRequest, "the producer is closed".into()));
        }
        if let Some(error) = self.abort_only_error() {
            return reject(name, error);
        }
        let Some(&index) = self.by_name.get(name) else { return AppendResult::NeedsMetadata(record) };
        let topic = &mut self.topics[index];
        if record.partition.is_some_and(|partition| partition.get() as usize >= topic.queues.len()) {
            return AppendResult::NeedsMetadata(record);
        }
        let partition = topic.choose_partition(&record, &config.partitioning, entropy);
        if let Err(error) = check_record(topic, partition, &record, reserved, config) {
            return reject(name, error);
        }
        let queue = &mut topic.queues[partition.get() as usize];
        let was_empty = queue.is_empty();
        let has_closed_batch = queue.close_unless_it_fits(reserved, timestamp, topic.batch_bytes);
        let batch = queue.open.get_or_insert_with(|| {
            let id = self.next_id;
            self.next_id += 1;
            self.unsettled.insert(id);
            let room = queue.batch_bytes_hint.clamp(reserved, topic.batch_bytes.max(reserved));
            let mut builder = BatchBuilder::with_capacity(config.compression, config.compression_level, room);
            builder.set_transactional(self.mode == ProducerMode::Transactional);
            let completion = Completion::new(topic.topic.name.clone(), partition);
            let now = Instant::now();
            Batch::new(id, completion, builder, now, deadline_after(now, config.delivery_timeout))
        });
        let appended = batch.append(&record, reserved, timestamp);
        if batch.records == 0 {
            // The batch has no records, so nobody waits for it.
            self.unsettled.remove(&batch.id);
            queue.open = None;
        }
        topic.count_bytes(partition, reserved);
        if was_empty || has_closed_batch {
            self.activate_queue(QueueIndex { topic: index, partition: partition.get() as usize });
        }
        match appended {
            Ok(delivery) => AppendResult::Accepted(delivery),
            Err(error) => reject(name, (error.code(), error.to_string().into())),
        }
    }
}

/// The reason for which a record is rejected.
type Rejection = (ErrorCode, Arc<str>);

fn reject(topic: &str, (code, why): Rejection) -> AppendResult {
    AppendResult::Rejected(ProduceError::unsent(topic, code, why))
}

/// Checks whether the topic takes the record.
fn check_record(
    topic: &TopicQueues,
    partition: PartitionId,
    record: &ProducerRecord,
    reserved: usize,
    config: &ProducerConfig,
) -> Result<(), Rejection> {
    let count = topic.queues.len();
    if partition.get() as usize >= count {
        return Err((ErrorCode::UnknownPartition, unknown_partition_message(count, partition).into()));
    }
    if topic.keys_required && record.key.is_none() {
        let why =
            "the record has no key, and the topic is compacted (cleanup.policy): give it one, or use another topic";
        return Err((ErrorCode::InvalidRecord, why.into()));
    }
    // With compression, the record may still fit. The broker decides then.
    if reserved > topic.batch_bytes
        && config.compression == Compression::None
        && record.batch_bytes_min() > topic.batch_bytes_max
    {
        let size = record.batch_bytes_min();
        let max = topic.batch_bytes_max;
        let why = format!("the record makes a batch of {size} bytes; the topic's max.message.bytes is {max}");
        return Err((ErrorCode::RecordTooLarge, why.into()));
    }
    Ok(())
}
