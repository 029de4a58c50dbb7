//! Encodes a leader's response to a follower, without copying the records.

use bytes::Bytes;
use highwater_proto::internal::ReplicaFetchPartitionResult;
use highwater_proto::vectored::VectoredMessage;
use highwater_replication_core::FollowerFetch;
use highwater_storage::SegmentArrival;
use highwater_types::{Offset, TimestampMs, TopicPartition};

use super::wire::{self, PARTITIONS_FIELD, RECORDS_FIELD};

/// The most bytes of `deleted_batches` that fit into a message beside the largest batch. Those of one partition may be
/// larger, up to 15 MB. They are then sent in a response without records.
const DELETED_BATCHES_BYTES_MAX: usize = 512 << 10;

/// Records that were read from files are added up to this size. So a response is never larger than a follower accepts.
const READ_BYTES_MAX: usize = 32 << 20;

/// Builds a response.
#[derive(Default)]
pub(super) struct ResponseBuilder {
    pub(super) message: VectoredMessage,
    pub(super) results: usize,
    pub(super) record_bytes: usize,
    deleted_batches_bytes: usize,
}

impl ResponseBuilder {
    /// Adds results without records. Those whose `deleted_batches` do not fit stay in `results`, for the next response.
    pub(super) fn add_results(&mut self, results: &mut Vec<ReplicaFetchPartitionResult>) {
        let fits = |result: &&ReplicaFetchPartitionResult| {
            let bytes = self.deleted_batches_bytes + result.deleted_batches.len();
            let is_alone = self.deleted_batches_bytes == 0 && self.record_bytes == 0;
            let fits = is_alone || bytes <= DELETED_BATCHES_BYTES_MAX;
            if fits {
                self.deleted_batches_bytes = bytes;
            }
            fits
        };
        let count = results.iter().take_while(fits).count();
        results.drain(..count).for_each(|result| self.add(&result, &[]));
    }

    /// Returns whether the largest batch still fits into the message.
    pub(super) fn has_room_for_records(&self) -> bool {
        self.deleted_batches_bytes <= DELETED_BATCHES_BYTES_MAX
    }

    /// Returns whether records of this size, which were read from a file, fit into the message.
    pub(super) fn has_room_for_read(&self, bytes: usize) -> bool {
        self.record_bytes == 0 || self.record_bytes + bytes <= READ_BYTES_MAX
    }

    pub(super) fn add(&mut self, result: &ReplicaFetchPartitionResult, records: &[Bytes]) {
        self.results += 1;
        self.message.field_with_payload(PARTITIONS_FIELD, result, RECORDS_FIELD, records);
    }

    pub(super) fn add_records(
        &mut self,
        tp: TopicPartition,
        fetch: &FollowerFetch,
        positions: (Offset, Offset),
        arrival: SegmentArrival,
        records: &[Bytes],
    ) {
        self.record_bytes += records.iter().map(Bytes::len).sum::<usize>();
        let head = ReplicaFetchPartitionResult {
            high_watermark: positions.0.get(),
            log_start_offset: positions.1.get(),
            arrived_at_ms: arrival.arrived_at.map_or(0, TimestampMs::get),
            begins_segment: arrival.begins_segment,
            ..wire::result_head(tp, fetch)
        };
        self.add(&head, records);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_producer_states_share_no_response_with_records_or_with_other_states() {
        let deleted_batches = Bytes::from(vec![0; DELETED_BATCHES_BYTES_MAX + 1]);
        let mut results = vec![ReplicaFetchPartitionResult { deleted_batches, ..Default::default() }; 2];
        let mut with_records = ResponseBuilder { record_bytes: 1, ..ResponseBuilder::default() };
        with_records.add_results(&mut results);
        assert_eq!((with_records.results, with_records.has_room_for_records()), (0, true));
        let mut alone = ResponseBuilder::default();
        alone.add_results(&mut results);
        assert_eq!((alone.results, results.len(), alone.has_room_for_records()), (1, 1, false));
    }
}
