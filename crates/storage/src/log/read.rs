//! Reads by offset, and searches by timestamp. Both are planned under the log's lock. If they need files, they run
//! outside it.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_record::{Batch, BatchError, BatchHeader, EpochHistory, HEADER_LEN, Record};
use highwater_types::{Offset, TimestampMs};
use tokio::sync::OwnedSemaphorePermit;

use super::Log;
use crate::disk::{self, Disk, DiskFile, DiskJob, READ_AHEAD_BYTES};
use crate::error::{CorruptRange, ReadError};
use crate::index::{self, OffsetIndex};
use crate::scan::{Scanned, Scanner};
use crate::segment::{BatchPosition, SealedSegment, Segment, locate_batch};
use crate::time_index::{self, TimeIndex};

/// The most bytes to which a batch is decompressed in a search by timestamp.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// The way in which a read is served.
pub enum ReadPlan {
    /// There is nothing to read yet, or the next batch exceeds the limits.
    Empty,
    /// Whole batches from memory, in order.
    Cached(Vec<Bytes>),
    /// A read from a file. Run it outside the log's lock.
    File(FileRead),
}

impl ReadPlan {
    /// Returns the size of the records in bytes. `None` if they are not in memory, so that [`read`](Self::read) has to
    /// wait for them.
    pub fn cached_bytes(&self) -> Option<usize> {
        match self {
            Self::Empty => Some(0),
            Self::Cached(pieces) => Some(pieces.iter().map(Bytes::len).sum()),
            Self::File(_) => None,
        }
    }

    /// Returns whether [`read`](Self::read) has to wait for a device. The caller then holds no lock, and takes a share
    /// of its budget first.
    pub fn needs_io(&self) -> bool {
        self.cached_bytes().is_none()
    }

    /// Returns the records, as pieces with whole batches. Resolves immediately unless it [needs I/O](Self::needs_io).
    pub async fn read(self) -> Result<Vec<Bytes>, ReadError> {
        match self {
            Self::Empty => Ok(Vec::new()),
            Self::Cached(pieces) => Ok(pieces),
            Self::File(file) => Ok(vec![file.run().await?]),
        }
    }

    /// Makes a read from a file fail with [`ReadError::LargeBatch`] if its first batch exceeds both its own limit and
    /// `bytes_max`. So the caller can reserve the memory before the batch is read.
    pub fn limit_first_batch(&mut self, bytes_max: usize) {
        if let Self::File(read) = self {
            read.first_batch_bytes_max = bytes_max;
        }
    }

    /// Returns whether the records are in a file, and too old to be in the page cache for sure.
    pub fn is_replay(&self) -> bool {
        matches!(self, Self::File(read) if read.is_old)
    }

    /// Does the same as [`read`](Self::read) for a consumer. A [replay](Self::is_replay) waits only for other replays,
    /// and only these wait for it.
    pub async fn read_for_consumer(self) -> Result<Vec<Bytes>, ReadError> {
        match self {
            Self::File(file) if file.is_old => Ok(vec![file.run_by(<dyn Disk>::execute_replay).await?]),
            plan => plan.read().await,
        }
    }

    /// Returns an offset that no record reaches which this plan reads.
    pub fn records_end(&self) -> Offset {
        let mut end = Offset::ZERO;
        let mut position = 0;
        match self {
            Self::Empty => {}
            Self::File(read) => end = read.end.min(read.below),
            Self::Cached(pieces) => {
                let last = pieces.last().map_or(&[][..], |last| &last[..]);
                while let Ok(header) = BatchHeader::parse(&last[position..]) {
                    end = header.next_offset();
                    position += header.total_len();
                }
            }
        }
        end
    }
}

/// A read from one segment file. It returns at most `max_bytes`, or one larger batch if `at_least_one` is set. It never
/// goes past the end of its segment: the next read continues there.
pub struct FileRead {
    disk: Arc<dyn Disk>,
    segment: Arc<Segment>,
    /// False for the active segment, to which records are appended.
    is_sealed: bool,
    is_old: bool,
    len: u64,
    end: Offset,
    /// The base offset and the position of a batch at or before `from`, if the log knows one.
    start: Option<(Offset, u64)>,
    from: Offset,
    below: Offset,
    max_bytes: usize,
    at_least_one: bool,
    first_batch_bytes_max: usize,
    epochs: Arc<EpochHistory>,
}

impl FileRead {
    /// Reads batches and checks each of them: its CRC, and what the CRC does not cover. The latter means that offsets
    /// continue, and that the leader epoch is the one that is known for the offset. If corruption follows good batches,
    /// the next read reports it.
    pub async fn run(self) -> Result<Bytes, ReadError> {
        self.run_by(<dyn Disk>::execute).await
    }

    async fn run_by(self, execute: fn(&dyn Disk, DiskJob) -> BoxFuture<'static, ()>) -> Result<Bytes, ReadError> {
        let disk = self.disk.clone();
        let path = self.segment.log_path();
        let read = disk::run_with(|job| execute(&*disk, job), move || self.read()).await;
        read.unwrap_or_else(|source| Err(ReadError::Io { path, source }))
    }

    fn read(&self) -> Result<Bytes, ReadError> {
        let io = |source| SearchError::Io(source).in_segment(&self.segment);
        let file = self.segment.file(&*self.disk).map_err(io)?;
        // A consumer usually continues where its last read stopped. The segment remembers that position, so no search
        // is needed.
        if let Some(position) = self.segment.remembered_position(self.from).filter(|position| *position < self.len)
            && let Some(bytes) = self.read_from(&*file, (self.from, position)).map_err(io)?
        {
            return bytes;
        }
        let place = self.find_start(&*file).map_err(io)??;
        match self.read_from(&*file, place).map_err(io)? {
            Some(bytes) => bytes,
            None => Err(self.corruption_from(&*file, place.0, place.1).map_err(io)?),
        }
    }

    /// Reads good batches from `offset` on, which should be at `position`. Returns `None` if the batch there has
    /// another offset or is corrupt.
    fn read_from(
        &self,
        file: &dyn DiskFile,
        (offset, position): BatchPosition,
    ) -> io::Result<Option<Result<Bytes, ReadError>>> {
        let left = self.len - position;
        let wanted = left.min(self.max_bytes.max(HEADER_LEN) as u64);
        self.prefetch(file, position, wanted);
        let mut bytes = file.read_prefetched(position, wanted as usize)?;
        if let (true, Ok(header)) = (self.at_least_one, BatchHeader::parse(&bytes))
            && bytes.len() < header.total_len()
            && header.total_len() as u64 <= left
        {
            if header.total_len() > self.first_batch_bytes_max {
                return Ok(Some(Err(ReadError::LargeBatch(header.total_len()))));
            }
            bytes = file.read_prefetched(position, header.total_len())?;
        }
        let mut expected = offset;
        let mut taken = 0;
        let mut first = true;
        while taken < bytes.len() {
            match self.check_batch(&bytes.slice(taken..), expected, left - taken as u64) {
                BatchCheck::Batch(header) => {
                    let too_much = taken + header.total_len() > self.max_bytes && !(first && self.at_least_one);
                    if header.next_offset() > self.below || too_much {
                        break;
                    }
                    taken += header.total_len();
                    expected = header.next_offset();
                    first = false;
                }
                BatchCheck::Incomplete => break,
                BatchCheck::Bad if first => return Ok(None),
                BatchCheck::Bad => break,
            }
        }
        // Somebody has shortened the file. An active segment is not checked, because the log itself truncates those.
        let first_len = || BatchHeader::parse(&bytes).map_or(HEADER_LEN, |header| header.total_len()) as u64;
        if taken == 0 && self.is_sealed && file.len()? < position + first_len() {
            return Ok(None);
        }
        if taken > 0 && position + (taken as u64) < self.len {
            self.segment.remember_position(expected, position + taken as u64);
        }
        Ok(Some(Ok(bytes.slice(..taken))))
    }

    /// Asks the disk to read ahead. The kernel does so by itself only while a file stays open, and segment files are
    /// closed between two requests.
    ///
    /// Example: a consumer reads 1 MiB at a time. When it reads from 4 to 5 MiB, the disk begins to read 8 to 12 MiB.
    fn prefetch(&self, file: &dyn DiskFile, position: u64, wanted: u64) {
        let next = (position + wanted).next_multiple_of(READ_AHEAD_BYTES);
        if position.next_multiple_of(READ_AHEAD_BYTES) == next || next >= self.len {
            return;
        }
        let len = READ_AHEAD_BYTES.min(self.len - next);
        // A larger read would skip chunks, whose buffers would then stay occupied.
        if self.is_sealed && len == READ_AHEAD_BYTES && wanted <= READ_AHEAD_BYTES {
            file.prefetch_chunk(next);
        } else {
            file.prefetch(next, len);
        }
    }

    fn find_start(&self, file: &dyn DiskFile) -> io::Result<Result<(Offset, u64), ReadError>> {
        let start = match self.start {
            Some(start) => start,
            None => {
                let index = OffsetIndex::load(&*self.disk, &self.segment.path(index::EXTENSION), self.len)?;
                index.floor(self.segment.base, self.from)
            }
        };
        match locate_batch(file, (self.segment.base, self.end), self.len, &[start], self.from)? {
            Ok(found) => Ok(Ok(found)),
            Err((expected, position)) => Ok(Err(self.corruption_from(file, expected, position)?)),
        }
    }

    fn check_batch(&self, bytes: &Bytes, expected: Offset, left: u64) -> BatchCheck {
        if bytes.len() < HEADER_LEN && left >= HEADER_LEN as u64 {
            return BatchCheck::Incomplete;
        }
        let Ok(header) = BatchHeader::parse(bytes) else { return BatchCheck::Bad };
        let known_epoch = self.epochs.epoch_at(expected).is_none_or(|epoch| epoch == header.leader_epoch);
        if header.base_offset != expected || !known_epoch || header.total_len() as u64 > left {
            return BatchCheck::Bad;
        }
        if header.total_len() > bytes.len() {
            return BatchCheck::Incomplete;
        }
        let good = Batch::from_bytes(bytes.slice(..header.total_len())).is_ok();
        if good { BatchCheck::Batch(header) } else { BatchCheck::Bad }
    }

    /// Finds out the extent of the corruption that starts at offset `expected`, and returns it as an error.
    fn corruption_from(&self, file: &dyn DiskFile, expected: Offset, position: u64) -> io::Result<ReadError> {
        let mut scanner = Scanner::new(file, position, expected, self.len).with_end_offset(Some(self.end));
        let next = scanner.find_next_good_batch(self.end)?.map_or(self.end, |(_, offset)| offset);
        // A corrupt range has one offset at least.
        Ok(ReadError::Corrupt(CorruptRange { start: expected, end: next.max(expected.next()) }))
    }
}

enum BatchCheck {
    Batch(BatchHeader),
    /// The bytes that were read end before the batch does.
    Incomplete,
    Bad,
}

/// A record that a search by timestamp has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampFound {
    pub offset: Offset,
    pub timestamp: TimestampMs,
}

/// The size of the largest batch that a search reads, also after decompression. At a larger one, the search fails with
/// [`ReadError::LargeBatch`]. The default has no limit.
#[derive(Clone, Default)]
pub enum BatchLimit {
    #[default]
    None,
    Bytes(usize),
    /// The permit for batches of any size. A disk thread keeps it, also if the search is cancelled.
    Permit(Arc<OwnedSemaphorePermit>),
}

impl BatchLimit {
    const fn bytes(&self) -> usize {
        match self {
            Self::Bytes(bytes) => *bytes,
            Self::None | Self::Permit(_) => usize::MAX,
        }
    }

    /// Returns the records of a batch, without their headers. A corrupt batch has none.
    pub(super) fn records(&self, bytes: Bytes) -> Result<impl Iterator<Item = Record>, SearchError> {
        let records =
            Batch::from_bytes(bytes).and_then(|batch| batch.records(self.bytes().min(DECOMPRESSED_BYTES_MAX)));
        if let (Self::Bytes(_), Err(BatchError::DecompressedTooLarge { limit, .. })) = (self, &records) {
            return Err(SearchError::LargeBatch(*limit));
        }
        Ok(records.into_iter().flat_map(|records| records.without_headers().map_while(Result::ok)))
    }
}

/// A search by timestamp. Run it outside the log's lock.
pub struct TimestampSearch {
    disk: Arc<dyn Disk>,
    /// The segments that may hold the record, in order. For the active segment there is also a batch from which to
    /// start.
    segments: Vec<(SealedSegment, Option<(Offset, u64)>)>,
    timestamp: TimestampMs,
    start: Offset,
    below: Offset,
    /// The first known corrupt range before the requested limit. The search ends there.
    corruption: Option<CorruptRange>,
}

impl TimestampSearch {
    /// Returns the first record whose timestamp is the requested one or later, from the log's start up to the limit.
    ///
    /// Fails if corrupt records come before it. Their timestamps are not known, and a consumer that began behind them
    /// would skip records without an error.
    pub async fn run(self, limit: BatchLimit) -> Result<Option<TimestampFound>, ReadError> {
        let disk = self.disk.clone();
        for (sealed, start) in self.segments {
            let segment = sealed.segment.clone();
            let timestamp = self.timestamp;
            let first = self.start;
            let below = self.below;
            let (reader, limit) = (disk.clone(), limit.clone());
            let search =
                disk::run_on(&*disk, move || search_segment(&*reader, &sealed, start, timestamp, first..below, &limit))
                    .await;
            let found = search.unwrap_or_else(|error| Err(error.into())).map_err(|error| error.in_segment(&segment))?;
            if found.is_some() {
                return Ok(found);
            }
        }
        self.corruption.map_or(Ok(None), |range| Err(ReadError::Corrupt(range)))
    }
}

/// Why the search in one segment failed.
pub(super) enum SearchError {
    Corrupt(CorruptRange),
    /// A batch has at least so many bytes.
    LargeBatch(usize),
    Io(io::Error),
}

impl From<io::Error> for SearchError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl SearchError {
    /// Returns the error for the reader. Marks `segment` if it can't be read.
    pub(super) fn in_segment(self, segment: &Segment) -> ReadError {
        match self {
            Self::Corrupt(range) => ReadError::Corrupt(range),
            Self::LargeBatch(bytes) => ReadError::LargeBatch(bytes),
            Self::Io(source) if source.kind() == io::ErrorKind::NotFound => ReadError::Gone,
            Self::Io(source) => {
                segment.note_read_error(&source);
                ReadError::Io { path: segment.log_path(), source }
            }
        }
    }
}

/// Returns the next batch that has some of the `visible` offsets, with its position. `end` is the segment's end offset.
/// Fails at corruption among these offsets.
pub(super) fn next_visible_batch(
    scanner: &mut Scanner<'_>,
    end: Offset,
    visible: Range<Offset>,
    limit: &BatchLimit,
) -> Result<Option<(BatchHeader, u64)>, SearchError> {
    while scanner.expected_offset() < visible.end.min(end) {
        if let Some(bytes) = scanner.next_batch_len()?.filter(|bytes| *bytes > limit.bytes()) {
            return Err(SearchError::LargeBatch(bytes));
        }
        let start = scanner.expected_offset();
        let next_good = match scanner.next()? {
            Scanned::Batch { header, .. } if header.next_offset() <= visible.start => continue,
            Scanned::Batch { header, position } => return Ok(Some((header, position))),
            Scanned::End => None,
            Scanned::Bad(_) => scanner.find_next_good_batch(end)?,
        };
        match next_good {
            Some((position, offset)) if offset <= visible.start => scanner.seek(position, offset),
            _ => {
                let end = next_good.map_or(end, |(_, offset)| offset).max(start.next());
                return Err(SearchError::Corrupt(CorruptRange { start, end }));
            }
        }
    }
    Ok(None)
}

/// Finds the first record of a segment whose timestamp is `timestamp` or later, among the `visible` offsets.
pub(super) fn search_segment(
    disk: &dyn Disk,
    sealed: &SealedSegment,
    start: Option<BatchPosition>,
    timestamp: TimestampMs,
    visible: Range<Offset>,
    limit: &BatchLimit,
) -> Result<Option<TimestampFound>, SearchError> {
    let (first, below) = (visible.start, visible.end);
    let segment = &sealed.segment;
    let file = segment.file(disk)?;
    let candidate = match start {
        Some(start) => start,
        None => {
            let times = TimeIndex::load(disk, &segment.path(time_index::EXTENSION))?;
            let offsets = OffsetIndex::load(disk, &segment.path(index::EXTENSION), sealed.len)?;
            offsets.floor(segment.base, times.search_start(segment.base, timestamp).max(first))
        }
    };
    let start = locate_batch(&*file, (segment.base, sealed.end), sealed.len, &[candidate], candidate.0)?
        .unwrap_or_else(|stop| stop);
    let mut scanner = Scanner::new(&*file, start.1, start.0, sealed.len).with_end_offset(Some(sealed.end));
    while let Some((header, position)) = next_visible_batch(&mut scanner, sealed.end, first..below, limit)? {
        if header.max_timestamp >= timestamp
            && let Some(found) =
                search_batch(scanner.batch_bytes(position, &header)?, &header, timestamp, first, limit)?
        {
            return Ok(Some(found).filter(|found| found.offset < below));
        }
    }
    Ok(None)
}

/// Returns the first record of a batch, from offset `first` on, whose timestamp is `timestamp` or later.
pub fn find_in_batch(
    bytes: Bytes,
    header: &BatchHeader,
    timestamp: TimestampMs,
    first: Offset,
) -> Option<TimestampFound> {
    search_batch(bytes, header, timestamp, first, &BatchLimit::None).ok().flatten()
}

fn search_batch(
    bytes: Bytes,
    header: &BatchHeader,
    timestamp: TimestampMs,
    first: Offset,
    limit: &BatchLimit,
) -> Result<Option<TimestampFound>, SearchError> {
    use highwater_types::TimestampType;
    // Compaction leaves gaps between the offsets of records, and batches without records.
    let is_dense = header.record_count == header.last_offset_delta.saturating_add(1);
    if header.record_count == 0 {
        return Ok(None);
    }
    if is_dense && header.attributes.timestamp_type() == TimestampType::LogAppendTime {
        let offset = header.base_offset.max(first);
        return Ok(Some(TimestampFound { offset, timestamp: header.max_timestamp }));
    }
    let found = limit.records(bytes)?.find(|record| record.offset >= first && record.timestamp >= timestamp);
    Ok(found.map(|record| TimestampFound { offset: record.offset, timestamp: record.timestamp }))
}

impl Log {
    /// Plans a read of whole batches, from the one that holds offset `from` on. So the first batch may start before
    /// `from`. The read returns up to `max_bytes`, or one larger batch if `at_least_one` is set, and no batch that
    /// reaches past offset `below`.
    pub fn read(
        &self,
        from: Offset,
        below: Offset,
        max_bytes: usize,
        at_least_one: bool,
    ) -> Result<ReadPlan, ReadError> {
        let start = self.start.offset();
        let end = self.end_offset();
        if from < start || from > end {
            return Err(ReadError::OffsetOutOfRange { asked: from, start, end });
        }
        if from >= below || from == end {
            return Ok(ReadPlan::Empty);
        }
        if let Some(pieces) = self.cache.read(from, below, max_bytes, at_least_one) {
            return Ok(if pieces.is_empty() { ReadPlan::Empty } else { ReadPlan::Cached(pieces) });
        }
        self.read_file(from, below, max_bytes, at_least_one).map(ReadPlan::File).map_err(ReadError::Corrupt)
    }

    /// Plans a read of a segment's file, also of batches that are in memory. `from` must be an offset of the log.
    /// Fails with the known corrupt range that has it.
    pub fn read_file(
        &self,
        from: Offset,
        below: Offset,
        max_bytes: usize,
        at_least_one: bool,
    ) -> Result<FileRead, CorruptRange> {
        if let Some(range) = self.corruption.range_at(from) {
            return Err(range);
        }
        let sealed = self.segments.at(from);
        Ok(FileRead {
            disk: self.disk.clone(),
            start: self.segments.active_index_floor(&sealed, from),
            is_sealed: !self.segments.is_active(&sealed),
            is_old: !self.cache.is_recent(from),
            len: sealed.len,
            end: sealed.end,
            segment: sealed.segment,
            from,
            below,
            max_bytes,
            at_least_one,
            first_batch_bytes_max: usize::MAX,
            epochs: self.epochs.clone(),
        })
    }

    /// Plans a search for the first record below offset `below` whose timestamp is `timestamp` or later.
    pub fn offset_for_timestamp(&self, timestamp: TimestampMs, below: Offset) -> TimestampSearch {
        let corruption = self.corruption().filter(|range| range.start < below);
        let below = corruption.map_or(below, |range| range.start);
        let active = self.segments.active_as_sealed();
        let all = self.segments.sealed().iter().chain(std::iter::once(&active));
        let may_hold = all.filter(|sealed| {
            sealed.max_timestamp >= timestamp
                && sealed.end > self.start.offset()
                && sealed.base() < below
                && sealed.len > 0
        });
        let segments = may_hold.map(|sealed| {
            let base = sealed.base();
            let is_active = self.segments.is_active(sealed);
            let index = &self.segments.active().index;
            let from = || index.times.search_start(base, timestamp).max(self.start.offset());
            (sealed.clone(), is_active.then(|| index.offsets.floor(base, from())))
        });
        TimestampSearch {
            disk: self.disk.clone(),
            segments: segments.collect(),
            timestamp,
            start: self.start.offset(),
            below,
            corruption,
        }
    }
}
