//! The check for divergence (M4): is the log here still a prefix of the source's?
//!
//! Leader epochs can't tell, because the log has its own. So the mirror fetches its last records again, and compares
//! them.
//!
//! Example: the mirror has copied the offsets 0 to 99. An unclean election at the source truncates its log to 90, and
//! producers write other records from there on. Without the check, the mirror would continue at 100, and the two
//! clusters would have different records at 90 to 99.

use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::time::Duration;

use highwater_metadata::EPOCHS_ABOVE_SOURCE;
use highwater_record::Record;
use highwater_replica::partition::{MirrorHandle, PartitionError};
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, TimestampMs};
use siphasher::sip::SipHasher13;

use super::plan::{DECOMPRESSED_BYTES_MAX, Failure, next_batch};
use crate::local_log;
use crate::source::{Boundary, FetchOptions, Source, SourceError, SourcePartition};

/// The number of records that are compared. Compaction is least likely to have removed the newest ones.
const TAIL_RECORDS: usize = 16;
/// The number of batches without records that are passed in the search for them.
const EMPTY_BATCHES_MAX: usize = 1000;
/// The number of fetches without records after which there are none. A single one proves nothing.
const EMPTY_FETCHES: usize = 3;
/// The waits of further fetches for a record that must exist. Kafka before 3.8 cancels a read from tiered storage when
/// the fetch's wait ends (KAFKA-15776).
const TIER_WAITS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];
/// Fetches one batch.
pub(crate) const ONE_BATCH: FetchOptions =
    FetchOptions { isolation: IsolationLevel::ReadUncommitted, max_bytes: 1, max_wait: Duration::from_millis(200) };

impl From<SourceError> for Failure {
    fn from(error: SourceError) -> Self {
        Self::Retry(error.message)
    }
}

impl From<PartitionError> for Failure {
    fn from(error: PartitionError) -> Self {
        Self::Retry(error.to_string())
    }
}

/// The result of a check that has found no different record. `source_end` is the end of the leader's log at the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Checked {
    /// The source continues the log. `last_timestamp` is that of the log's last record.
    ///
    /// `is_proven`: the log has no records, or the source has one of its last ones, or has taken over at its end.
    /// Otherwise the source has deleted or compacted all that could be compared, and an unrelated topic would look the
    /// same.
    Continues { last_timestamp: Option<TimestampMs>, source_end: Offset, is_proven: bool },
    /// The source has deleted all records up to `source_start`, which lies beyond the log's end.
    StartsLater { log_end: Offset, source_start: Offset, source_end: Offset },
    /// The source's log ends before this one. That is a divergence, unless the broker there is an outdated leader.
    EndsEarlier { log_end: Offset, source_end: Offset },
}

/// The end of the local log.
#[derive(Debug, Default)]
struct Tail {
    /// The offset and the digest of each of the last records, markers included.
    records: Vec<(Offset, u64)>,
    last_timestamp: Option<TimestampMs>,
    last_epoch: Option<LeaderEpoch>,
}

fn digest(record: &Record) -> u64 {
    let mut hasher = SipHasher13::new();
    (&record.key, &record.value, record.timestamp.get()).hash(&mut hasher);
    record.headers.iter().for_each(|header| (&header.name, &header.value).hash(&mut hasher));
    hasher.finish()
}

impl Tail {
    async fn read(partition: &MirrorHandle, log_start: Offset, log_end: Offset) -> Result<Self, PartitionError> {
        let mut tail = Self::default();
        let mut before = log_end;
        for _ in 0..EMPTY_BATCHES_MAX {
            if before <= log_start || !tail.records.is_empty() {
                break;
            }
            let read = local_log::read(partition, before.plus(-1), 1, IsolationLevel::ReadUncommitted).await?;
            let batch = read.batches.first().ok_or(PartitionError::OffsetNotAvailable)?;
            before = batch.header().base_offset;
            tail.last_epoch.get_or_insert(batch.header().leader_epoch);
            let records = batch.records(DECOMPRESSED_BYTES_MAX).into_iter().flatten().map_while(Result::ok);
            let skipped = usize::try_from(batch.header().record_count).unwrap_or(0).saturating_sub(TAIL_RECORDS);
            for record in records.skip(skipped) {
                tail.last_timestamp = Some(record.timestamp);
                tail.records.push((record.offset, digest(&record)));
            }
        }
        Ok(tail)
    }
}

/// Compares the end of a partition that this broker leads with the source. The log's records of leader epochs below
/// `first_mirrored_epoch` were written by this cluster's clients. `is_compacted`: the source may lack any record.
/// The range is that of the source's log, in the leader epoch of `at`.
pub(crate) async fn check(
    source: &Source,
    at: &SourcePartition,
    Range { start: source_start, end: source_end }: Range<Offset>,
    partition: &MirrorHandle,
    first_mirrored_epoch: LeaderEpoch,
    is_compacted: bool,
) -> Result<Checked, Failure> {
    let positions = partition.leader_positions()?;
    let log_end = positions.log_end;
    let tail = Tail::read(partition, positions.log_start, log_end).await?;
    let mut is_proven = tail.records.is_empty();
    if let Some(own_epoch) = tail.last_epoch.filter(|epoch| *epoch < first_mirrored_epoch) {
        // A source that has taken over from this cluster knows where it did. So compaction can't hide the divergence.
        let cut = source.offset(at, Boundary::EpochEnd(own_epoch)).await?;
        is_proven |= cut == log_end && at.leader_epoch.get().saturating_sub(own_epoch.get()) >= EPOCHS_ABOVE_SOURCE;
        if (Offset::ZERO..log_end).contains(&cut) {
            return Err(Failure::Stop(format!(
                "the source has taken over at offset {cut}, and this log ends at {log_end}"
            )));
        }
    }
    if log_end < source_start {
        return Ok(Checked::StartsLater { log_end, source_start, source_end });
    }
    let mut expected = &tail.records[..];
    let mut from = source_start;
    while let Some((next, _)) = expected.iter().find(|(offset, _)| (from..source_end).contains(offset)) {
        from = *next;
        let Some(batch) = fetch_batch(source, at, from, is_compacted).await? else { break };
        let unreadable = |error| Failure::Retry(format!("the source's batch at offset {from} can't be read: {error}"));
        for record in batch.records(DECOMPRESSED_BYTES_MAX).map_err(unreadable)? {
            let record = record.map_err(unreadable)?;
            expected = &expected[expected.partition_point(|(offset, _)| *offset < record.offset)..];
            let Some((_, known)) = expected.first().filter(|(offset, _)| *offset == record.offset) else { continue };
            is_proven = true;
            if *known != digest(&record) {
                return Err(Failure::Stop(format!(
                    "the source has another record at offset {}, so it has lost records that were copied, for example \
                     by an unclean leader election",
                    record.offset
                )));
            }
        }
        from = batch.header().next_offset().max(from.next());
    }
    Ok(if source_end < log_end {
        Checked::EndsEarlier { log_end, source_end }
    } else {
        Checked::Continues { last_timestamp: tail.last_timestamp, source_end, is_proven }
    })
}

/// Returns the source's next batch from the offset `from` on. `None`: compaction has removed all up to the high
/// watermark.
async fn fetch_batch(
    source: &Source,
    at: &SourcePartition,
    from: Offset,
    is_compacted: bool,
) -> Result<Option<highwater_record::Batch>, Failure> {
    let mut probed = probe(source, at, from).await?;
    for max_wait in TIER_WAITS.into_iter().filter(|_| !is_compacted) {
        if matches!(probed, Probed::NothingBelow(high_watermark) if from < high_watermark) {
            let fetched = source.fetch_one(at, from, FetchOptions { max_wait, ..ONE_BATCH }).await?;
            if !fetched.records.is_empty() {
                probed = Probed::Records(fetched.records);
            }
        }
    }
    match probed {
        Probed::Records(mut records) => next_batch(&mut records)?.map(Some),
        Probed::NothingBelow(high_watermark) => (is_compacted && from < high_watermark).then_some(None),
    }
    .ok_or_else(|| Failure::Retry(format!("the source does not send its record at offset {from} yet")))
}

/// The result of [`probe`].
#[derive(Debug)]
pub(crate) enum Probed {
    Records(bytes::Bytes),
    /// The lowest high watermark in the responses.
    NothingBelow(Offset),
}

/// Finds out whether the source has any record from the offset `from` on. Kafka before 4.0 can compact away the end of
/// a log (KAFKA-17076). But a quota, or the other partitions of a fetch, also cause a response without records.
pub(crate) async fn probe(source: &Source, at: &SourcePartition, from: Offset) -> Result<Probed, SourceError> {
    let mut high_watermark = Offset::MAX;
    for _ in 0..EMPTY_FETCHES {
        let fetched = source.fetch_one(at, from, ONE_BATCH).await?;
        if !fetched.records.is_empty() {
            return Ok(Probed::Records(fetched.records));
        }
        high_watermark = high_watermark.min(fetched.high_watermark);
    }
    Ok(Probed::NothingBelow(high_watermark))
}
