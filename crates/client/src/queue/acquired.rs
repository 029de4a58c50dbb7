//! The records of a response, each with its lock.

use std::time::Duration;

use highwater_proto::v1;
use highwater_record::BatchError;
use highwater_types::{LeaderEpoch, Offset, TopicName, TopicPartition};
use tokio::time::Instant;

use crate::ConsumerRecord;
use crate::read_memory::ReadMemory;

/// The lock of one delivery.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lock {
    pub partition: TopicPartition,
    pub offset: Offset,
    /// The id of the fetch. It tells this delivery from others of the same offset, whose counts may be equal.
    pub fetch: u64,
    /// The number of the session that has fetched the record.
    pub session: u64,
    pub leader_epoch: LeaderEpoch,
    pub delivery_count: u16,
    /// When the fetch was sent.
    pub requested_at: Instant,
    pub duration: Duration,
}

impl Lock {
    /// Returns the earliest time at which the lock expires if it is not renewed.
    pub fn deadline(&self) -> Instant {
        self.requested_at + self.duration
    }
}

/// A record that is locked for this worker.
pub(super) struct Acquired {
    pub record: ConsumerRecord,
    pub lock: Lock,
}

impl Acquired {
    /// Returns the bytes that the record takes in memory.
    pub fn bytes(&self) -> usize {
        self.record.memory_bytes()
    }
}

/// Decodes the acquired records of one partition, and leaves out any others. Their locks differ from `common` in offset
/// and delivery count.
pub(super) fn decode(
    response: v1::AcquiredPartition,
    topic: &TopicName,
    common: Lock,
    memory: &ReadMemory,
    decompressed_bytes_max: usize,
) -> Result<Vec<Acquired>, BatchError> {
    let mut ranges = response.acquired.iter().peekable();
    let mut acquired = Vec::new();
    for batch in highwater_record::split(response.records)? {
        for record in memory.decode(&batch, decompressed_bytes_max)? {
            let record = record?;
            let offset = record.offset;
            while ranges.next_if(|range| range.last_offset < offset.get()).is_some() {}
            let Some(range) = ranges.peek().filter(|range| range.first_offset <= offset.get()) else { continue };
            let delivery_count = u16::try_from(range.delivery_count).unwrap_or(u16::MAX);
            let record = ConsumerRecord {
                topic: topic.clone(),
                topic_id: common.partition.topic,
                partition: common.partition.partition,
                offset,
                leader_epoch: batch.header().leader_epoch,
                timestamp: record.timestamp,
                key: record.key,
                value: record.value,
                headers: record.headers,
            };
            acquired.push(Acquired { record, lock: Lock { offset, delivery_count, ..common } });
        }
    }
    Ok(acquired)
}
