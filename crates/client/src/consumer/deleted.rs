//! Records that were deleted before the consumer read them.

use highwater_types::{Offset, PartitionId, TopicName};

use crate::consumer::Consumer;

/// Offsets that retention or `delete_records` removed before the consumer read them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeletedOffsets {
    /// The topic that is read.
    pub topic: TopicName,
    /// The partition that is read.
    pub partition: PartitionId,
    /// The consumer's position: the first offset that it has missed.
    pub start: Offset,
    /// The start of the log: the offset after the last one that the consumer has missed.
    pub end: Offset,
}

impl DeletedOffsets {
    pub(super) fn log(&self) {
        let Self { topic, partition, start, end } = self;
        let last = end.plus(-1);
        tracing::warn!("offsets {start} to {last} of {topic}-{partition} were deleted before they were read");
    }
}

impl Consumer {
    /// Returns the offsets that were found deleted since the last call: one range for each partition, which spans
    /// all its gaps. A [reset policy](crate::OffsetReset) passes them with a warning in the log.
    pub fn take_deleted_offsets(&mut self) -> Vec<DeletedOffsets> {
        std::mem::take(&mut self.shared.lock().deleted).into_values().collect()
    }
}
