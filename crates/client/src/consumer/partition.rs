//! The state of one partition that is read: the fetch position, and the batches that wait to be polled.

use std::collections::VecDeque;

use bytes::Bytes;
use highwater_limits::Backoff;
use highwater_record::{Batch, BatchError, BatchHeader, HEADER_LEN};
use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, TopicName, TopicPartition};
use tokio::time::Instant;

use crate::consumer::aborted::AbortedTransactions;
use crate::consumer::{Position, StalledPartition, StartAt};

pub(crate) struct PartitionFetch {
    pub id: TopicPartition,
    pub topic: TopicName,
    /// The position of the next fetch.
    pub next: Position,
    /// A start that has yet to be looked up. Until then, `next` means nothing.
    pub unresolved_start: Option<StartAt>,
    /// True once a broker has accepted a fetch at the position.
    pub is_position_checked: bool,
    /// True from the report that the topic is hidden or not authorized until the next successful fetch.
    pub is_access_lost: bool,
    /// The leader, as far as the metadata says.
    pub leader: Option<BrokerId>,
    /// The leader epoch of `leader`.
    pub epoch: LeaderEpoch,
    /// The replica that the leader has named to fetch from, and when to ask the leader again which replica is best.
    pub preferred: Option<(BrokerId, Instant)>,
    /// Set after a replica has failed: until then, the partition is fetched from the leader.
    pub leader_until: Option<Instant>,
    /// Changes with each seek and each new leader. A response to a request with an older token is ignored.
    pub token: u64,
    pub in_flight: bool,
    /// After a failure, nothing is fetched before this time.
    pub retry_at: Option<Instant>,
    pub backoff: Backoff,
    /// The number of corrupt responses in a row.
    pub corrupt_responses: u32,
    /// Set while fetches are retried without progress.
    pub stall: Option<StalledPartition>,
    /// True once an error was reported. Nothing is fetched until a seek.
    pub failed: bool,
    /// True while the application has paused the partition: nothing is fetched or returned.
    pub paused: bool,
    /// Batches that wait to be polled.
    pub buffered: VecDeque<FetchedBatch>,
    pub buffered_bytes: usize,
    /// The number of the last turn in which a batch was returned. The partition with the lowest is served first.
    pub last_turn: u64,
}

/// A batch that waits to be polled.
pub(crate) struct FetchedBatch {
    pub batch: Batch,
    /// The position before this batch. Records with lower offsets were not asked for.
    pub from: Position,
}

/// The result of adding the records of a response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AddedBatches {
    /// Bytes that now wait to be polled.
    pub bytes: usize,
    /// True if the fetch position moved, even if only past records that are hidden from applications.
    pub advanced: bool,
    /// Why the rest of the response can't be used.
    pub error: Option<BatchError>,
}

impl PartitionFetch {
    pub fn new(id: TopicPartition, topic: TopicName, next: Position, token: u64, backoff: Backoff) -> Self {
        Self {
            id,
            topic,
            next,
            unresolved_start: None,
            is_position_checked: false,
            is_access_lost: false,
            leader: None,
            epoch: LeaderEpoch::NONE,
            preferred: None,
            leader_until: None,
            token,
            in_flight: false,
            retry_at: None,
            backoff,
            corrupt_responses: 0,
            stall: None,
            failed: false,
            paused: false,
            buffered: VecDeque::new(),
            buffered_bytes: 0,
            last_turn: 0,
        }
    }

    /// Returns the position of the next record to poll. Does not consider the batch that the consumer is returning
    /// records of.
    pub fn position(&self) -> Position {
        self.buffered.front().map_or(self.next, |fetched| fetched.from)
    }

    /// Returns the broker to fetch from.
    pub fn fetch_source(&self) -> Option<BrokerId> {
        self.preferred.map(|(broker, _)| broker).or(self.leader)
    }

    /// Records why the partition makes no progress.
    pub fn set_stall(&mut self, code: ErrorCode, message: String) {
        let since = self.stall.as_ref().map_or_else(Instant::now, |stall| stall.since);
        let topic = self.topic.clone();
        let partition = self.id.partition;
        let offset = self.next.offset;
        self.stall = Some(StalledPartition { topic, partition, offset, since, code, message });
    }

    /// Notes that a fetch has moved the position, or has found it at the end of the log.
    pub fn on_fetch_success(&mut self) {
        self.is_position_checked = true;
        self.is_access_lost = false;
        self.clear_stall();
    }

    /// Forgets the earlier fetches. A partition without a leader stays stalled, because it is not fetched at all.
    pub fn clear_stall(&mut self) {
        self.stall = None;
        if self.leader.is_none() {
            self.set_stall(ErrorCode::LeaderNotAvailable, "the partition has no leader now".to_owned());
        }
    }

    /// Continues at another position, and drops all fetched batches. Returns how many bytes were freed.
    pub fn restart_at(&mut self, next: Position, token: u64) -> usize {
        self.next = next;
        self.unresolved_start = None;
        self.is_position_checked = false;
        self.is_access_lost = false;
        self.token = token;
        self.in_flight = false;
        self.retry_at = None;
        self.backoff.reset();
        self.corrupt_responses = 0;
        self.failed = false;
        self.clear_stall();
        self.buffered.clear();
        std::mem::take(&mut self.buffered_bytes)
    }

    /// Goes on at another offset, because the position was unknown or not in the log. The batches that wait to be
    /// polled lie before the gap, and are still returned.
    pub fn reset_to(&mut self, next: Position) {
        self.next = next;
        self.clear_stall();
        if self.unresolved_start.take().is_none() {
            tracing::info!(topic = %self.topic, partition = %self.id.partition, offset = %next.offset,
                "the position was not in the log; the reset policy has moved it to this offset");
        }
    }

    /// Adds the batches of a response, except those of aborted transactions.
    pub fn add_batches(&mut self, records: Bytes, mut aborted: AbortedTransactions) -> AddedBatches {
        let found = records.len();
        let began = self.next;
        let mut rest = records;
        let mut taken = 0;
        let mut error = None;
        while !rest.is_empty() {
            match self.split_first(&mut rest) {
                Ok(Some(batch)) => {
                    let next = batch.header().next_offset();
                    let from = self.next;
                    let hidden = aborted.is_hidden(batch.header());
                    // A batch before the position has nothing that was asked for.
                    if next > from.offset {
                        self.next = Position { offset: next, leader_epoch: batch.header().leader_epoch };
                        // Compaction leaves empty batches.
                        if !hidden && batch.header().record_count > 0 {
                            taken += batch.bytes().len();
                            self.buffered.push_back(FetchedBatch { batch, from });
                        }
                    }
                }
                // The last batch may be incomplete, because the size of a response is bounded.
                Ok(None) => break,
                Err(found) => {
                    error = Some(found);
                    break;
                }
            }
        }
        let advanced = self.next != began;
        if !advanced && found > 0 && error.is_none() {
            error = Some(BatchError::Empty { found });
        }
        self.buffered_bytes += taken;
        AddedBatches { bytes: taken, advanced, error }
    }

    /// Splits the first batch off `rest`. `None` if it is incomplete.
    fn split_first(&self, rest: &mut Bytes) -> Result<Option<Batch>, BatchError> {
        if rest.len() < HEADER_LEN {
            return Ok(None);
        }
        let header = BatchHeader::parse(rest)?;
        if header.total_len() > rest.len() {
            return Ok(None);
        }
        let batch = Batch::from_bytes(rest.split_to(header.total_len()))?;
        if let Some(last) = self.buffered.back()
            && batch.header().base_offset <= last.batch.header().last_offset()
            && batch.header().next_offset() > self.next.offset
        {
            let found = batch.header().base_offset.get();
            let why = "the batch overlaps the one before it";
            return Err(BatchError::Field { at: 0, field: "base offset", found, why });
        }
        Ok(Some(batch))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use highwater_proto::v1;
    use highwater_record::{
        BatchBuilder, Compression, EndTransactionMarker, LENGTH_PREFIX, TransactionResult, control_batch, set_producer,
        stamp,
    };
    use highwater_types::{Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, TimestampMs, TopicId};

    use super::*;

    fn batch(base: i64, records: usize) -> Vec<u8> {
        let mut builder = BatchBuilder::new(Compression::None, None);
        for _ in 0..records {
            builder.append(TimestampMs::new(1), None, Some(b"value"), &[]).unwrap();
        }
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, Offset::new(base), LeaderEpoch::new(4));
        bytes
    }

    fn partition(at: i64) -> PartitionFetch {
        let id = TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0));
        let next = Position { offset: Offset::new(at), leader_epoch: LeaderEpoch::NONE };
        let backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(1));
        PartitionFetch::new(id, TopicName::new("t").unwrap(), next, 1, backoff)
    }

    #[test]
    fn complete_batches_are_taken_and_an_incomplete_one_is_fetched_again() {
        let mut partition = partition(2);
        let mut bytes = [batch(0, 5), batch(5, 5), batch(10, 5)].concat();
        bytes.truncate(bytes.len() - 3);
        let taken = partition.add_batches(bytes.into(), AbortedTransactions::default());
        assert_eq!(taken, AddedBatches { bytes: batch(0, 5).len() * 2, advanced: true, error: None });
        assert_eq!(partition.next, Position { offset: Offset::new(10), leader_epoch: LeaderEpoch::new(4) });
        assert_eq!(partition.position().offset, Offset::new(2));
    }

    #[test]
    fn batches_before_a_corrupt_one_are_kept_and_the_corruption_is_reported() {
        let mut partition = partition(0);
        let mut bytes = [batch(0, 5), batch(5, 5)].concat();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        let taken = partition.add_batches(bytes.into(), AbortedTransactions::default());
        assert_eq!(taken.bytes, batch(0, 5).len());
        assert!(matches!(taken.error, Some(BatchError::Crc { .. })));
        assert_eq!(partition.next.offset, Offset::new(5));
    }

    #[test]
    fn a_response_without_progress_is_an_error_and_overlapping_batches_are_too() {
        let error = |at, bytes: Vec<u8>| partition(at).add_batches(bytes.into(), AbortedTransactions::default()).error;
        assert!(error(10, batch(0, 5)).is_some());
        assert!(error(0, batch(0, 5)[..30].to_vec()).is_some());
        let overlapping = error(0, [batch(0, 5), batch(3, 5)].concat());
        assert!(matches!(overlapping, Some(BatchError::Field { .. })));
    }

    fn transactional(producer: i64, base: i64, records: usize) -> Vec<u8> {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.set_producer(ProducerId::new(producer), ProducerEpoch::FIRST, Sequence::FIRST);
        builder.set_transactional(true);
        for _ in 0..records {
            builder.append(TimestampMs::new(1), None, Some(b"value"), &[]).unwrap();
        }
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, Offset::new(base), LeaderEpoch::new(4));
        bytes
    }

    fn marker(producer: i64, at: i64, result: TransactionResult) -> Vec<u8> {
        let marker = EndTransactionMarker { result, coordinator_epoch: 0 };
        let id = ProducerId::new(producer);
        let mut bytes = control_batch(marker, id, ProducerEpoch::FIRST, TimestampMs::new(1)).unwrap().to_vec();
        stamp(&mut bytes, Offset::new(at), LeaderEpoch::new(4));
        bytes
    }

    fn bases(partition: &PartitionFetch) -> Vec<i64> {
        partition.buffered.iter().map(|fetched| fetched.batch.header().base_offset.get()).collect()
    }

    #[test]
    fn aborted_records_and_markers_are_hidden_and_nothing_else() {
        use TransactionResult::{Abort, Commit};
        let log = [
            transactional(1, 0, 2),
            transactional(2, 2, 2),
            batch(4, 1),
            marker(1, 5, Abort),
            transactional(1, 6, 1),
            marker(2, 7, Commit),
            marker(1, 8, Commit),
            transactional(2, 9, 1),
            marker(2, 10, Abort),
        ];
        let named = |producer_id, first_offset| v1::AbortedTransaction { producer_id, first_offset };
        let mut reader = partition(0);
        let taken = reader.add_batches(log.concat().into(), AbortedTransactions::new(&[named(2, 9), named(1, 0)]));
        assert_eq!((taken.error, bases(&reader), reader.next.offset.get()), (None, vec![2, 4, 6], 11));
        // A response may begin within an aborted transaction, and have no visible record. The position moves
        // nevertheless.
        let mut late = partition(1);
        let taken = late.add_batches([&log[0][..], &log[3]].concat().into(), AbortedTransactions::new(&[named(1, 0)]));
        assert_eq!((taken, late.next.offset.get()), (AddedBatches { bytes: 0, advanced: true, error: None }, 6));
        // `read_uncommitted` consumers see all records, but no marker.
        let mut uncommitted = partition(0);
        uncommitted.add_batches(log.concat().into(), AbortedTransactions::default());
        assert_eq!(bases(&uncommitted), [0, 2, 4, 6, 9]);
    }

    /// Creates a batch as compaction leaves it: five offsets, and no record.
    fn emptied(base: i64) -> Vec<u8> {
        let mut bytes = batch(base, 5)[..HEADER_LEN].to_vec();
        bytes[8..12].copy_from_slice(&((HEADER_LEN - LENGTH_PREFIX) as i32).to_be_bytes());
        bytes[HEADER_LEN - 4..].copy_from_slice(&0i32.to_be_bytes());
        // Updates the checksum.
        set_producer(&mut bytes, ProducerId::NONE, ProducerEpoch::NONE, Sequence::NONE);
        bytes
    }

    #[test]
    fn an_empty_batch_moves_the_position_alone_or_among_others() {
        let mut alone = partition(2);
        let taken = alone.add_batches(emptied(0).into(), AbortedTransactions::default());
        assert_eq!(taken, AddedBatches { bytes: 0, advanced: true, error: None });
        assert_eq!((alone.position().offset.get(), bases(&alone)), (5, vec![]));
        let mut among = partition(0);
        let taken =
            among.add_batches([batch(0, 5), emptied(5), batch(10, 5)].concat().into(), AbortedTransactions::default());
        assert_eq!((taken.error, bases(&among), among.next.offset.get()), (None, vec![0, 10], 15));
    }
}
