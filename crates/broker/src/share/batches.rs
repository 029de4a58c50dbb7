//! Reads batches for a share-partition, and keeps them decompressed while workers get their records.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use highwater_coordination::share::{KeyHash, LogRecord};
use highwater_record::{Batch, BatchHeader, IndexedBatch, IndexedRecord, split};
use highwater_replica::partition::{FetchFrom, PartitionError, ReadBounds};
use highwater_storage::{AbortedTransaction, ReadError};
use highwater_types::mutation::{self, Mutation};
use highwater_types::share::DELIVER_AT_HEADER;
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, TimestampMs};

use super::led::LedSharePartition;

/// The bytes of one read of the log, unless its first batch is larger.
const READ_BYTES: usize = 1 << 20;
/// The same while the memory for batches is short. Most of a larger read would be dropped unused.
const SMALL_READ_BYTES: usize = 64 << 10;
/// A read ends early once its batches take this much memory.
const READ_MEMORY_MAX: usize = 4 << 20;
/// Timeout for records from the bucket, for dead letters and redrives. Fetches do not wait for them.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(5);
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
            key: record.key.map(KeyHash::of),
            deliver_at: record.header.map(|text| parse_time(text).ok_or(())),
        };
        self.batch.iter().flat_map(move |batch| batch.records_from(offset, DELIVER_AT_HEADER)).map(convert)
    }
}

/// The batches that one share-partition has read lately.
pub(super) struct BatchCache {
    /// The memory of the batches of all share-partitions.
    all_bytes: Arc<AtomicUsize>,
    /// Beyond this size of `all_bytes`, batches are kept only while a fetch uses them.
    all_bytes_max: usize,
    /// The isolation level with which all batches were read.
    isolation: IsolationLevel,
    /// Each span with the time (as `Now::elapsed`) of its last use, by its last offset.
    spans: BTreeMap<Offset, (Span, Duration)>,
}

impl BatchCache {
    pub fn new(all_bytes: Arc<AtomicUsize>, all_bytes_max: usize) -> Self {
        Self { all_bytes, all_bytes_max, isolation: IsolationLevel::default(), spans: BTreeMap::new() }
    }

    pub fn set_isolation(&mut self, isolation: IsolationLevel) {
        if std::mem::replace(&mut self.isolation, isolation) != isolation {
            self.remove(.., |_| true);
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
        self.remove(..start, |_| true);
        self.drop_if_memory_is_short();
        for span in spans {
            // After compaction, one span covers the offsets of several earlier ones.
            self.remove(span.first..span.next, |_| true);
            self.all_bytes.fetch_add(span.memory_bytes(), Relaxed);
            self.spans.insert(span.next.plus(-1), (span, now));
        }
    }

    pub fn drop_if_memory_is_short(&mut self) {
        if self.all_bytes.load(Relaxed) > self.all_bytes_max {
            self.remove(.., |_| true);
        }
    }

    pub fn drop_unused(&mut self, now: Duration) {
        self.remove(.., |used_at| used_at + UNUSED_TIME_MAX < now);
    }

    /// Removes the spans that end in `last_offsets`, if `is_removed` is true of the time of their last use.
    fn remove(&mut self, last_offsets: impl RangeBounds<Offset>, is_removed: impl Fn(Duration) -> bool) {
        let removed = self.spans.extract_if(last_offsets, |_, (_, used_at)| is_removed(*used_at));
        self.all_bytes.fetch_sub(removed.map(|(_, (span, _))| span.memory_bytes()).sum(), Relaxed);
    }
}

impl Drop for BatchCache {
    fn drop(&mut self) {
        self.remove(.., |_| true);
    }
}

/// A read in progress. It counts like the batches that it will return, so that the reads of many share-partitions do
/// not all find room at the same moment.
struct ReadReservation<'a> {
    all_bytes: &'a AtomicUsize,
    bytes: usize,
}

impl<'a> ReadReservation<'a> {
    fn new(all_bytes: &'a AtomicUsize, all_bytes_max: usize) -> Self {
        let bytes = if all_bytes.load(Relaxed) + READ_BYTES <= all_bytes_max { READ_BYTES } else { SMALL_READ_BYTES };
        all_bytes.fetch_add(bytes, Relaxed);
        Self { all_bytes, bytes }
    }
}

impl Drop for ReadReservation<'_> {
    fn drop(&mut self) {
        self.all_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

enum ReadOutcome {
    Spans(Vec<Span>),
    /// The first batch has so many bytes, and was not read.
    LargeBatch(usize),
}

impl LedSharePartition {
    /// Reads committed batches. The first span has `offset`. Returns none if the log can't be read there now, but may
    /// be later: behind an open transaction, at a new leader, while files are replaced, or, without a `download_wait`,
    /// while records come from the bucket.
    pub(super) async fn read(
        &self,
        offset: Offset,
        isolation: IsolationLevel,
        download_wait: Option<Duration>,
    ) -> Result<Vec<Span>, PartitionError> {
        let mut large = None;
        loop {
            let batch_bytes = large.as_ref().map(|(bytes, _)| *bytes);
            match self.read_within(offset, isolation, download_wait, batch_bytes).await? {
                ReadOutcome::Spans(spans) => return Ok(spans),
                ReadOutcome::LargeBatch(bytes) => {
                    drop(large.take());
                    large = Some((bytes, self.shares.large_reads.acquire(bytes).await));
                }
            }
        }
    }

    /// Does the work of [`Self::read`], unless the first batch is larger than an ordinary read and than `batch_bytes`.
    async fn read_within(
        &self,
        offset: Offset,
        isolation: IsolationLevel,
        download_wait: Option<Duration>,
        batch_bytes: Option<usize>,
    ) -> Result<ReadOutcome, PartitionError> {
        let reserved = ReadReservation::new(&self.shares.cached_bytes, self.shares.limits.share_batch_bytes_max);
        let from = FetchFrom {
            partition: self.partition.tp(),
            offset,
            leader_epoch: self.epoch,
            last_fetched_epoch: LeaderEpoch::NONE,
            isolation,
            max_bytes: reserved.bytes,
            no_redirect: true,
        };
        let bounds = ReadBounds { max_bytes: reserved.bytes, at_least_one: true, nearby: None, to_log_end: false };
        let read = match download_wait {
            Some(timeout) => self.partition.fetch_with_download(&from, bounds, timeout).await,
            None => self.partition.fetch(&from, bounds, None),
        };
        let mut read = match read {
            Err(PartitionError::OffsetOutOfRange { .. } | PartitionError::OffsetNotAvailable) => {
                return Ok(ReadOutcome::Spans(Vec::new()));
            }
            read => read?,
        };
        read.records.limit_first_batch(batch_bytes.unwrap_or(reserved.bytes));
        let budget = &self.shares.records.read_budget;
        let _permit = if read.records.is_replay() { budget.acquire(reserved.bytes).await } else { None };
        let pieces = match read.records.read_for_consumer().await {
            Ok(pieces) => pieces,
            Err(ReadError::LargeBatch(bytes)) => return Ok(ReadOutcome::LargeBatch(bytes)),
            Err(ReadError::Gone) => {
                self.partition.note_missing_file();
                return Ok(ReadOutcome::Spans(Vec::new()));
            }
            Err(ReadError::Corrupt(range)) => {
                self.partition.note_corruption(range);
                return Err(PartitionError::Corrupt(range));
            }
            Err(error) => return Err(error.into()),
        };
        let mut spans = Vec::new();
        let mut memory = 0;
        let mut first = offset;
        for piece in pieces {
            for batch in split(piece)?.into_iter().filter(|batch| batch.header().next_offset() > offset) {
                let span = self.index(batch, first, &read.aborted)?;
                (memory, first) = (memory + span.memory_bytes(), span.next);
                spans.push(span);
                if memory >= READ_MEMORY_MAX {
                    return Ok(ReadOutcome::Spans(spans));
                }
            }
        }
        Ok(ReadOutcome::Spans(spans))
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
                spans = self.read(offset, isolation, Some(DOWNLOAD_TIMEOUT)).await?;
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

/// Parses milliseconds since 1970. A fraction, as in Python's `time.time() * 1000`, is rounded up. A number with ten
/// digits is rejected, because it is meant as seconds.
fn parse_time(text: &[u8]) -> Option<TimestampMs> {
    let text = str::from_utf8(text).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let whole: i64 = whole.parse().ok().filter(|_| fraction.bytes().all(|byte| byte.is_ascii_digit()))?;
    let time = TimestampMs::new(whole.saturating_add(fraction.bytes().any(|byte| byte != b'0').into()));
    (whole.checked_ilog10() != Some(9)).then_some(time)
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

    const CACHE_BYTES_MAX: usize = 1 << 20;

    fn add(cache: &mut BatchCache, offsets: std::ops::Range<i64>) {
        let span = Span { first: Offset::new(offsets.start), next: Offset::new(offsets.end), batch: None };
        cache.add(vec![span], IsolationLevel::default(), Offset::ZERO, Duration::ZERO);
    }

    #[test]
    fn reads_beyond_the_memory_for_batches_are_small() {
        let all_bytes = AtomicUsize::new(0);
        let reads = [(); 3].map(|()| ReadReservation::new(&all_bytes, 2 * READ_BYTES));
        assert_eq!(reads.map(|read| read.bytes), [READ_BYTES, READ_BYTES, SMALL_READ_BYTES]);
        assert_eq!(all_bytes.load(Relaxed), 0);
    }

    #[test]
    fn a_span_of_a_compacted_log_replaces_those_that_it_covers() {
        let all_bytes = Arc::new(AtomicUsize::new(0));
        let mut cache = BatchCache::new(Arc::clone(&all_bytes), CACHE_BYTES_MAX);
        add(&mut cache, 5..7);
        add(&mut cache, 3..10);
        assert_eq!(cache.get(Offset::new(3), Duration::ZERO).map(|span| span.next), Some(Offset::new(10)));
        assert_eq!(all_bytes.load(Relaxed), size_of::<Span>());
    }

    #[test]
    fn no_batch_is_kept_while_other_share_partitions_use_all_memory() {
        let all_bytes = Arc::new(AtomicUsize::new(CACHE_BYTES_MAX));
        let mut cache = BatchCache::new(Arc::clone(&all_bytes), CACHE_BYTES_MAX);
        add(&mut cache, 0..10);
        assert!(cache.get(Offset::ZERO, Duration::ZERO).is_some(), "the fetch that has read it still needs it");
        cache.drop_if_memory_is_short();
        assert_eq!(all_bytes.load(Relaxed), CACHE_BYTES_MAX);
    }

    #[test]
    fn a_delivery_time_is_a_number_of_milliseconds_and_is_never_rounded_down() {
        let parsed = ["1700", "1700.0", "1700.25", "", "1700.x", "2026-01-31T12:00:00Z", "1767225600"]
            .map(|text| parse_time(text.as_bytes()).map(TimestampMs::get));
        assert_eq!(parsed, [Some(1700), Some(1700), Some(1701), None, None, None, None]);
    }
}
