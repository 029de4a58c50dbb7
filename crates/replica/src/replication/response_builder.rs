//! Encodes a leader's response to a follower, without copying the records.

use bytes::Bytes;
use highwater_proto::internal::ReplicaFetchPartitionResult;
use highwater_proto::vectored::VectoredMessage;
use highwater_replication_core::FollowerFetch;
use highwater_types::{Offset, TopicPartition};

use super::wire::{self, PARTITIONS_FIELD, RECORDS_FIELD};

/// The most bytes of `deleted_batches` in one response. They must fit into a message beside the largest batch.
const DELETED_BATCHES_BYTES_MAX: usize = 512 << 10;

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
            let is_first = self.deleted_batches_bytes == 0;
            self.deleted_batches_bytes += result.deleted_batches.len();
            is_first || self.deleted_batches_bytes <= DELETED_BATCHES_BYTES_MAX
        };
        let count = results.iter().take_while(fits).count();
        results.drain(..count).for_each(|result| self.add(&result, &[]));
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
        records: &[Bytes],
    ) {
        self.record_bytes += records.iter().map(Bytes::len).sum::<usize>();
        let head = ReplicaFetchPartitionResult {
            high_watermark: positions.0.get(),
            log_start_offset: positions.1.get(),
            ..wire::result_head(tp, fetch)
        };
        self.add(&head, records);
    }
}
