//! Reads batches for a share-partition, and keeps them decompressed while workers get their records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use highwater_coordination::share::LogRecord;
use highwater_record::{Batch, BatchHeader, IndexedBatch, IndexedRecord, murmur2, split};
use highwater_replica::partition::{FetchFrom, PartitionError, ReadBounds};
use highwater_storage::{AbortedTransaction, ReadError};
use highwater_types::mutation::{self, Mutation};
use highwater_types::share::DELIVER_AT_HEADER;
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, TimestampMs};

use super::ShareRequests;
use super::led::LedSharePartition;

/// The bytes of one read of the log, unless its first batch is larger.
const READ_BYTES: usize = 1 << 20;
/// A read ends early once its batches take this much memory.
const READ_MEMORY_MAX: usize = 4 << 20;
/// The memory for the batches of all share-partitions. Each may keep its last read beyond that.
const CACHE_BYTES_MAX: usize = 128 << 20;
/// A batch is dropped after this time without use.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(3);

/// The offsets of one batch.
#[derive(Clone)]
pub(super) struct Span {
    pub first: Offset,
    pub next: Offset,
    /// `None`: the batch is not for the group, because it is a control batch or was aborted.
    pub batch: Option<Arc<IndexedBatch>>,
}

impl Span {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.batch.as_ref().map_or(0, |batch| batch.memory_bytes())
    }

    /// Returns the records from `offset` on.
    pub fn records_from(&self, offset: Offset) -> impl Iterator<Item = LogRecord> {
        let convert = move |record: IndexedRecord<'_>| LogRecord {
            offset: record.offset,
            key: record.key.map(murmur2),
            deliver_at: record.header.map(|text| parse_time(text).ok_or(())),
        };
        self.batch.iter().flat_map(move |batch| batch.records_from(offset, DELIVER_AT_HEADER)).map(convert)
    }
}

/// The batches that one share-partition has read lately.
pub(super) struct BatchCache {
    shares: Arc<ShareRequests>,
    /// The isolation level with which all batches were read.
    isolation: IsolationLevel,
    /// Each span with the time (as `Now::elapsed`) of its last use, by its last offset.
    spans: BTreeMap<Offset, (Span, Duration)>,
}

impl BatchCache {
    pub fn new(shares: Arc<ShareRequests>) -> Self {
        Self { shares, isolation: IsolationLevel::default(), spans: BTreeMap::new() }
    }

    pub fn set_isolation(&mut self, isolation: IsolationLevel) {
        if std::mem::replace(&mut self.isolation, isolation) != isolation {
            self.remove(|_, _| true);
        }
    }

    /// Returns the span that has `offset`.
    pub fn get(&mut self, offset: Offset, now: Duration) -> Option<&Span> {
        let (_, (span, used_at)) =
            self.spans.range_mut(offset..).next().filter(|(_, (span, _))| span.first <= offset)?;
        *used_at = now;
        Some(span)
    }

    /// Adds the result of a read. Drops the batches below `start` first, and all others if memory is short.
    pub fn add(&mut self, spans: Vec<Span>, isolation: IsolationLevel, start: Offset, now: Duration) {
        if isolation != self.isolation {
            return;
        }
        while let Some(first) = self.spans.first_entry().filter(|first| *first.key() < start) {
            self.shares.cached_bytes.fetch_sub(first.remove().0.memory_bytes(), Relaxed);
        }
        if self.shares.cached_bytes.load(Relaxed) > CACHE_BYTES_MAX {
            self.remove(|_, _| true);
        }
        for span in spans {
            self.shares.cached_bytes.fetch_add(span.memory_bytes(), Relaxed);
            if let Some((replaced, _)) = self.spans.insert(span.next.plus(-1), (span, now)) {
                self.shares.cached_bytes.fetch_sub(replaced.memory_bytes(), Relaxed);
            }
        }
    }

    pub fn drop_unused(&mut self, now: Duration) {
        self.remove(|_, used_at| used_at + UNUSED_TIME_MAX < now);
    }

    fn remove(&mut self, is_removed: impl Fn(&Span, Duration) -> bool) {
        let removed = self.spans.extract_if(.., |_, (span, used_at)| is_removed(span, *used_at));
        self.shares.cached_bytes.fetch_sub(removed.map(|(_, (span, _))| span.memory_bytes()).sum(), Relaxed);
    }
}

impl Drop for BatchCache {
    fn drop(&mut self) {
        self.remove(|_, _| true);
    }
}

impl LedSharePartition {
    /// Reads committed batches. The first span has `offset`. Returns none if the log can't be read there now, but may be
    /// later: behind an open transaction, at a new leader, or while files are replaced.
    pub(super) async fn read(&self, offset: Offset, isolation: IsolationLevel) -> Result<Vec<Span>, PartitionError> {
        let from = FetchFrom {
            partition: self.partition.tp(),
            offset,
            leader_epoch: self.epoch,
            last_fetched_epoch: LeaderEpoch::NONE,
            isolation,
            max_bytes: READ_BYTES,
            no_redirect: true,
        };
        let bounds = ReadBounds { max_bytes: READ_BYTES, at_least_one: true, nearby: None, to_log_end: false };
        let read = match self.partition.fetch(&from, bounds, None) {
            Err(PartitionError::OffsetOutOfRange { .. } | PartitionError::OffsetNotAvailable) => return Ok(Vec::new()),
            read => read?,
        };
        let budget = &self.shares.records.read_budget;
        let _permit = if read.records.needs_io() { budget.acquire(READ_BYTES).await } else { None };
        let pieces = match read.records.read().await {
            Ok(pieces) => pieces,
            Err(ReadError::Gone) => {
                self.partition.note_missing_file();
                return Ok(Vec::new());
            }
            Err(ReadError::Corrupt(range)) => {
                self.partition.note_corruption(range);
                return Err(PartitionError::Corrupt(range));
            }
            Err(error) => return Err(error.into()),
        };
        let (mut spans, mut memory, mut first) = (Vec::new(), 0, offset);
        for piece in pieces {
            for batch in split(piece)?.into_iter().filter(|batch| batch.header().next_offset() > offset) {
                let span = self.index(batch, first, &read.aborted)?;
                (memory, first) = (memory + span.memory_bytes(), span.next);
                spans.push(span);
                if memory >= READ_MEMORY_MAX {
                    return Ok(spans);
                }
            }
        }
        Ok(spans)
    }

    /// Returns the span of a batch, which begins at `first` at the latest.
    fn index(&self, batch: Batch, first: Offset, aborted: &[AbortedTransaction]) -> Result<Span, PartitionError> {
        let header = *batch.header();
        let is_skipped = header.attributes.is_control() || is_aborted(&header, aborted);
        let limit_bytes = self.shares.limits.decompressed_bytes_max;
        let batch = if is_skipped { None } else { Some(Arc::new(IndexedBatch::new(batch, limit_bytes)?)) };
        Ok(Span { first: first.min(header.base_offset), next: header.next_offset(), batch })
    }

    /// Calls `each` for all `offsets`, which ascend, with the span that has the offset. It gets `None` for an offset
    /// below the start of the log. Fails if the log can't be read now.
    pub(super) async fn read_each(
        &self,
        offsets: impl Iterator<Item = Offset>,
        isolation: IsolationLevel,
        mut each: impl FnMut(Offset, Option<&Span>) -> std::ops::ControlFlow<()>,
    ) -> Result<(), PartitionError> {
        let mut spans: Vec<Span> = Vec::new();
        for offset in offsets {
            let is_deleted = offset < self.partition.leader_positions()?.log_start;
            if !is_deleted && spans.last().is_none_or(|last| last.next <= offset) {
                spans = self.read(offset, isolation).await?;
            }
            let span = spans.get(spans.partition_point(|span| span.next <= offset));
            let span = if is_deleted { None } else { Some(span.ok_or(PartitionError::OffsetNotAvailable)?) };
            if each(offset, span).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Parses milliseconds since 1970. A fraction, as in Python's `time.time() * 1000`, is rounded up.
fn parse_time(text: &[u8]) -> Option<TimestampMs> {
    let text = str::from_utf8(text).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let whole: i64 = whole.parse().ok().filter(|_| fraction.bytes().all(|byte| byte.is_ascii_digit()))?;
    Some(TimestampMs::new(whole.saturating_add(fraction.bytes().any(|byte| byte != b'0').into())))
}

fn is_aborted(header: &BatchHeader, aborted: &[AbortedTransaction]) -> bool {
    let covers = |transaction: &AbortedTransaction| {
        transaction.producer_id == header.producer_id
            && (transaction.first_offset..=transaction.last_offset).contains(&header.last_offset())
    };
    header.attributes.is_transactional()
        && aborted.iter().any(covers)
        && !mutation::is_on(Mutation::AbortedRecordsShared)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delivery_time_is_a_number_of_milliseconds_and_is_never_rounded_down() {
        let parsed = ["1700", "1700.0", "1700.25", "", "1700.x", "2026-01-31T12:00:00Z"]
            .map(|text| parse_time(text.as_bytes()).map(TimestampMs::get));
        assert_eq!(parsed, [Some(1700), Some(1700), Some(1701), None, None, None]);
    }
}
