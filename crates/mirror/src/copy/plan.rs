//! Turns the records in a response of the source into the batches of one append. Nothing here does I/O.
//!
//! A batch keeps all its bytes but the leader epoch, which no CRC covers. Kafka's compaction leaves gaps between
//! batches, and a log here has none, so fillers close them.
//!
//! Example: the log ends at offset 7, and the response has batches with the offsets 5 to 9 and 12 to 14. The plan has
//! the records 7 to 9 of the first batch, a filler for 10 and 11, and the second batch.

use bytes::{Bytes, BytesMut};
use highwater_record::{
    Batch, BatchError, BatchHeader, EndTransactionMarker, FILLER_OFFSETS_MAX, TransactionResult, control_batch, filler,
    stamp,
};
use highwater_replica::partition::ProducerDescription;
use highwater_types::{BATCH_BYTES_MAX, LeaderEpoch, Offset, ProducerId};

/// The most bytes to which a batch is decompressed.
pub(crate) const DECOMPRESSED_BYTES_MAX: usize = 128 << 20;
/// The highest offset that is mirrored. A partition with a million records a second reaches it in two years. The limit
/// bounds the number of fillers that a source can cause.
const OFFSET_MAX: Offset = Offset::new(1 << 46);

/// Why a partition is not copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The next attempt may succeed.
    Retry(String),
    /// The topic has to stop (M4).
    Stop(String),
}

/// The batches of one append. They continue the log without a gap.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub batches: Vec<Batch>,
    /// The source has removed records from these offsets.
    pub has_gap: bool,
}

/// The log that a plan continues.
pub(crate) struct Target<'a> {
    pub log_end: Offset,
    pub leader_epoch: LeaderEpoch,
    /// Returns whether a producer of this cluster may have the same id as this one of the source.
    pub is_ambiguous: &'a dyn Fn(ProducerId) -> bool,
}

/// Takes the first batch out of `records`. `None`: it is incomplete, which is usual at the end of a response.
pub(crate) fn next_batch(records: &mut Bytes) -> Result<Option<Batch>, Failure> {
    let offset = records.first_chunk().map_or(-1, |offset| i64::from_be_bytes(*offset));
    let corrupt = |error| Failure::Retry(format!("the source's batch at offset {offset} is corrupt: {error}"));
    let length = match BatchHeader::parse(records) {
        Ok(header) => header.total_len(),
        Err(BatchError::Truncated { .. }) => return Ok(None),
        Err(BatchError::Magic { found: format @ (0 | 1), .. }) => {
            return Err(Failure::Stop(format!(
                "the source's record at offset {offset} has message format {format}, from before Kafka 0.11, and only \
                 format 2 can be mirrored"
            )));
        }
        Err(error) => return Err(corrupt(error)),
    };
    if length > BATCH_BYTES_MAX as usize {
        return Err(Failure::Stop(format!(
            "the source's batch at offset {offset} has {length} bytes, and the limit is 64 MiB"
        )));
    }
    (length <= records.len()).then(|| Batch::from_bytes(records.split_to(length)).map_err(corrupt)).transpose()
}

/// Returns the filler from `log_end` towards `to`. It stops short of `to` if one filler can't cover the distance.
pub(crate) fn filler_towards(log_end: Offset, to: Offset, leader_epoch: LeaderEpoch) -> Result<Batch, Failure> {
    if to > OFFSET_MAX {
        return Err(Failure::Stop(format!("the source has reached offset {to}, and the limit is {OFFSET_MAX}")));
    }
    let next = to.min(log_end.plus(FILLER_OFFSETS_MAX as i64));
    Ok(Batch::from_bytes(filler(log_end, next, leader_epoch)).expect("a filler is a valid batch"))
}

/// Returns the marker at `offset` that aborts a producer's open transaction.
pub(crate) fn abort_marker(producer: &ProducerDescription, offset: Offset, leader_epoch: LeaderEpoch) -> Batch {
    let marker =
        EndTransactionMarker { result: TransactionResult::Abort, coordinator_epoch: producer.coordinator_epoch };
    let batch = control_batch(marker, producer.producer_id, producer.epoch, producer.last_timestamp);
    let mut bytes = batch.expect("a marker fits into a batch").to_vec();
    stamp(&mut bytes, offset, leader_epoch);
    Batch::from_bytes(bytes.into()).expect("a marker is a valid batch")
}

impl Plan {
    /// Plans as much of `records` as one append can take. Fails only if that is nothing; the next fetch then begins at
    /// the batch that has failed.
    pub fn new(mut records: Bytes, target: &Target<'_>) -> Result<Self, Failure> {
        let mut plan = Self::default();
        let mut stamped = BytesMut::with_capacity(records.len());
        loop {
            let added = next_batch(&mut records)
                .and_then(|batch| batch.map_or(Ok(false), |batch| plan.add(batch, target, &mut stamped)));
            match added {
                Ok(true) => {}
                Err(failure) if plan.batches.is_empty() => return Err(failure),
                Ok(false) | Err(_) => return Ok(plan),
            }
        }
    }

    /// Returns the offset after the plan's last batch.
    pub fn end(&self) -> Option<Offset> {
        self.batches.last().map(|batch| batch.header().next_offset())
    }

    /// Returns false if the plan is full. One append goes into one segment, whose index has 32 bits for an offset.
    fn add(&mut self, batch: Batch, target: &Target<'_>, stamped: &mut BytesMut) -> Result<bool, Failure> {
        let header = *batch.header();
        let end = self.end().unwrap_or(target.log_end);
        if header.next_offset() <= end {
            return Ok(true);
        }
        if header.producer_id != ProducerId::NONE && (target.is_ambiguous)(header.producer_id) {
            return Err(Failure::Stop(format!(
                "the source's batch at offset {} has producer id {}, which is in this cluster's range, so new records \
                 could be mistaken for its duplicates; if the source has taken over from this cluster, create the \
                 mirror with --adopt",
                header.base_offset, header.producer_id
            )));
        }
        let is_too_wide = header.next_offset().distance_from(target.log_end) > FILLER_OFFSETS_MAX;
        if is_too_wide && !self.batches.is_empty() {
            return Ok(false);
        }
        if end < header.base_offset {
            self.batches.push(filler_towards(end, header.base_offset, target.leader_epoch)?);
            self.has_gap = true;
            if is_too_wide {
                return Ok(false);
            }
        }
        let bytes = if end <= header.base_offset {
            batch.into_bytes()
        } else {
            let rest = batch.unpack(DECOMPRESSED_BYTES_MAX).and_then(|unpacked| unpacked.from_offset(end));
            rest.map_err(|error| Failure::Stop(format!("the source's batch at offset {end} can't be read: {error}")))?
        };
        stamped.extend_from_slice(&bytes);
        stamp(stamped, end.max(header.base_offset), target.leader_epoch);
        let batch = Batch::from_bytes_unchecked_crc(stamped.split().freeze());
        let batch =
            batch.map_err(|error| Failure::Retry(format!("the source's batch at offset {end} is corrupt: {error}")))?;
        self.has_gap |= batch.header().lacks_records();
        self.batches.push(batch);
        Ok(true)
    }
}
