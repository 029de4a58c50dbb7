//! A segment: a file of whole batches, named after the offset of the first one, with two indexes.
//!
//! **Invariants**
//! - Only the last segment of a log is written to.
//! - A segment covers the offsets from its own base offset up to the base offset of the next segment.
//! - Bytes in the file beyond the segment's length do not count.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use highwater_record::{Batch, BatchHeader, HEADER_LEN};
use highwater_types::{Offset, TimestampMs};

use crate::disk::{self, Disk, DiskFile, MemoryFile, OpenMode};
use crate::index;
use crate::indexer::Indexer;
use crate::log::remove_files;
use crate::scan::{Scanned, Scanner};
use crate::time_index::{self, TimeEntry, TimeIndex};

pub(crate) const EXTENSION: &str = "log";
/// The number of positions that a segment remembers, at which sequential readers are likely to continue.
const POSITIONS_MAX: usize = 8;
/// The number of bytes to reserve first, once a segment has as many. Most partitions hold next to nothing.
const ALLOCATE_FIRST: u64 = 64 << 10;
const ALLOCATE_STEP_MAX: u64 = 16 << 20;
/// The modification time of a segment's file is at most so much earlier than the arrival of its records.
pub(crate) const FILE_TIME_ERROR_MS: i64 = 1000;
/// The value of [`Segment::arrived_at`] while only the file has the time.
const NOT_LOADED: i64 = i64::MIN;

/// The number of segments in this process that are marked as unreadable.
static UNREADABLE_SEGMENTS: AtomicUsize = AtomicUsize::new(0);

/// Returns false if no log in this process has an [unreadable](crate::Log::unreadable) segment. Readers mark a segment
/// without its log's lock, so this is how the owner of many idle logs knows when to look at them.
pub fn has_unreadable_segments() -> bool {
    UNREADABLE_SEGMENTS.load(Ordering::Relaxed) > 0
}

/// The part of a segment that readers share. They can still use it after the log has removed the segment.
pub(crate) struct Segment {
    pub(crate) base: Offset,
    dir: Arc<Path>,
    open: Mutex<Weak<dyn DiskFile>>,
    positions: Mutex<VecDeque<(Offset, u64)>>,
    /// The file name belongs to another segment by now. Set under the lock of `open`.
    is_replaced: AtomicBool,
    /// A read of the file has failed: see [`crate::Log::unreadable`].
    is_unreadable: AtomicBool,
    /// When the last record arrived in the cluster, in milliseconds since 1970, or [`NOT_LOADED`].
    arrived_at: AtomicI64,
}

impl Segment {
    pub(crate) fn new(dir: Arc<Path>, base: Offset) -> Arc<Self> {
        Arc::new(Self {
            base,
            dir,
            open: Mutex::new(Weak::<MemoryFile>::new()),
            positions: Mutex::default(),
            is_replaced: AtomicBool::new(false),
            is_unreadable: AtomicBool::new(false),
            arrived_at: AtomicI64::new(NOT_LOADED),
        })
    }

    pub(crate) fn path(&self, extension: &str) -> PathBuf {
        index::path(&self.dir, self.base, extension)
    }

    pub(crate) fn dir(&self) -> &Arc<Path> {
        &self.dir
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.path(EXTENSION)
    }

    /// Returns the paths of the segment's three files.
    pub(crate) fn paths(&self) -> [PathBuf; 3] {
        [EXTENSION, index::EXTENSION, time_index::EXTENSION].map(|extension| self.path(extension))
    }

    /// Returns the file to read from. Readers share it while any of them has it open.
    pub(crate) fn file(&self, disk: &dyn Disk) -> io::Result<Arc<dyn DiskFile>> {
        let mut open = self.open.lock();
        if let Some(file) = open.upgrade() {
            return Ok(file);
        }
        if self.is_replaced.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let file = disk.open(&self.log_path(), OpenMode::Read)?;
        *open = Arc::downgrade(&file);
        Ok(file)
    }

    /// Returns the segment's file if it is open.
    pub(crate) fn open_file(&self) -> Option<Arc<dyn DiskFile>> {
        self.open.lock().upgrade()
    }

    /// Returns when the last record arrived in the cluster. `None` if the disk has no times.
    pub(crate) fn arrival(&self, disk: &dyn Disk) -> io::Result<Option<TimestampMs>> {
        match self.loaded_arrival() {
            None => self.load_arrival(&*self.file(disk)?),
            loaded => Ok(loaded),
        }
    }

    /// Does the same with the segment's open file. Call it before a write that adds no new records.
    pub(crate) fn load_arrival(&self, file: &dyn DiskFile) -> io::Result<Option<TimestampMs>> {
        if self.loaded_arrival().is_none()
            && let Some(modified) = file.modified()?
        {
            self.set_arrival(TimestampMs::new(modified.get().saturating_add(FILE_TIME_ERROR_MS)));
        }
        Ok(self.loaded_arrival())
    }

    pub(crate) fn loaded_arrival(&self) -> Option<TimestampMs> {
        Some(self.arrived_at.load(Ordering::Relaxed)).filter(|ms| *ms != NOT_LOADED).map(TimestampMs::new)
    }

    pub(crate) fn set_arrival(&self, time: TimestampMs) {
        self.arrived_at.store(time.get(), Ordering::Relaxed);
    }

    /// Lets the time of the last write count, because records were added.
    pub(crate) fn unload_arrival(&self) {
        self.arrived_at.store(NOT_LOADED, Ordering::Relaxed);
    }

    /// Makes the arrival the modification time of `file`, which has the segment's records.
    pub(crate) fn store_arrival(&self, file: &dyn DiskFile) -> io::Result<()> {
        self.loaded_arrival().map_or(Ok(()), |time| file.set_modified(time))
    }

    /// Must be called before another file takes the name of this one. Whoever has the old file open can go on with it,
    /// but nobody can open it any more.
    pub(crate) fn mark_replaced(&self) {
        let _open = self.open.lock();
        self.is_replaced.store(true, Ordering::Relaxed);
    }

    /// Marks the segment as unreadable, if that is what `error` means.
    pub(crate) fn note_read_error(&self, error: &io::Error) {
        if disk::is_unreadable(error) && !self.is_unreadable.swap(true, Ordering::Relaxed) {
            UNREADABLE_SEGMENTS.fetch_add(1, Ordering::Relaxed);
            tracing::error!(
                path = %self.log_path().display(), %error,
                "a segment can't be read; it will be repaired from another replica if there is one. Check the disk"
            );
        }
    }

    pub(crate) fn is_unreadable(&self) -> bool {
        self.is_unreadable.load(Ordering::Relaxed)
    }

    /// Remembers that a reader stopped before the batch with the base offset `offset`, which is at `position`.
    pub(crate) fn remember_position(&self, offset: Offset, position: u64) {
        let mut positions = self.positions.lock();
        positions.retain(|(known, _)| *known != offset);
        if positions.len() == POSITIONS_MAX {
            positions.pop_front();
        }
        positions.push_back((offset, position));
    }

    /// Returns the position of the batch with the base offset `offset`, if a reader has stopped there.
    pub(crate) fn remembered_position(&self, offset: Offset) -> Option<u64> {
        let positions = self.positions.lock();
        positions.iter().find(|(known, _)| *known == offset).map(|(_, position)| *position)
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        if self.is_unreadable() {
            UNREADABLE_SEGMENTS.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// A segment that is not written to any more.
#[derive(Clone)]
pub(crate) struct SealedSegment {
    pub(crate) segment: Arc<Segment>,
    /// The base offset of the next segment.
    pub(crate) end: Offset,
    pub(crate) len: u64,
    pub(crate) max_timestamp: TimestampMs,
    /// The wall clock when the segment got its first record, if that was in this run of the process.
    pub(crate) first_append_at: Option<TimestampMs>,
}

impl SealedSegment {
    /// Opens a segment that ends at offset `end`, without reading its batches. Returns `None` unless its time index is
    /// sealed for that end and for the length of the file.
    pub(crate) fn open_by_seal(disk: &dyn Disk, segment: &Arc<Segment>, end: Offset) -> io::Result<Option<Self>> {
        let len = disk.open(&segment.log_path(), OpenMode::Read)?.len()?;
        let last = TimeIndex::load_sealed_end(disk, &segment.path(time_index::EXTENSION), len);
        Ok(last.and_then(|last| Self::ending_with(segment, end, len, last)))
    }

    /// Does the same by the whole time index, which need not be sealed.
    pub(crate) fn open_by_index(disk: &dyn Disk, segment: &Arc<Segment>, end: Offset) -> io::Result<Option<Self>> {
        let len = disk.open(&segment.log_path(), OpenMode::Read)?.len()?;
        let last = TimeIndex::load(disk, &segment.path(time_index::EXTENSION))?.last();
        Ok(last.and_then(|last| Self::ending_with(segment, end, len, last)))
    }

    fn ending_with(segment: &Arc<Segment>, end: Offset, len: u64, last: TimeEntry) -> Option<Self> {
        (u64::from(last.relative) == end.distance_from(segment.base)).then(|| Self {
            segment: Arc::clone(segment),
            end,
            len,
            max_timestamp: last.max_timestamp,
            first_append_at: None,
        })
    }

    pub(crate) fn base(&self) -> Offset {
        self.segment.base
    }
}

/// The segment that is written to.
pub(crate) struct ActiveSegment {
    pub(crate) segment: Arc<Segment>,
    pub(crate) file: Arc<dyn DiskFile>,
    /// The log's end offset.
    pub(crate) end: Offset,
    pub(crate) len: u64,
    /// The wall clock when the segment got its first record, or soon after. For `segment.ms`.
    pub(crate) first_append_at: Option<TimestampMs>,
    /// The timestamp of the first batch with one that was appended since the segment was opened.
    pub(crate) first_timestamp: Option<TimestampMs>,
    pub(crate) index: Indexer,
    /// Disk space is reserved up to this position.
    allocated: u64,
    /// The number of bytes to reserve next.
    allocate_next: u64,
}

impl ActiveSegment {
    pub(crate) fn create(disk: &dyn Disk, dir: &Arc<Path>, base: Offset) -> io::Result<Self> {
        let segment = Segment::new(dir.clone(), base);
        let file = disk.open(&segment.log_path(), OpenMode::Create)?;
        file.truncate(0)?;
        Ok(Self::resume(segment, file, base, 0, Indexer::default()))
    }

    /// Continues with a file that has `len` bytes and ends at offset `end`. `index` has its indexes.
    pub(crate) fn resume(
        segment: Arc<Segment>,
        file: Arc<dyn DiskFile>,
        end: Offset,
        len: u64,
        index: Indexer,
    ) -> Self {
        *segment.open.lock() = Arc::downgrade(&file);
        Self {
            segment,
            file,
            end,
            len,
            first_append_at: None,
            first_timestamp: None,
            index,
            allocated: len,
            allocate_next: ALLOCATE_FIRST,
        }
    }

    pub(crate) fn base(&self) -> Offset {
        self.segment.base
    }

    /// Returns the timestamp of the first batch. `None`: it has none, or its header can't be read.
    pub(crate) fn read_first_timestamp(&self) -> Option<TimestampMs> {
        let header = BatchHeader::parse(&self.file.read_at(0, HEADER_LEN).ok()?).ok()?;
        Some(header.max_timestamp).filter(|timestamp| timestamp.get() >= 0)
    }

    /// Continues with another file that has the same content. The index files will be rewritten.
    pub(crate) fn switch_file(&mut self, file: Arc<dyn DiskFile>) {
        // After a failure, the time of the copy counts once the broker has restarted.
        let _ = self.segment.load_arrival(&*self.file).and_then(|_| self.segment.store_arrival(&*file));
        let mut index = std::mem::take(&mut self.index);
        index.set_saved(false);
        let resumed = Self::resume(self.segment.clone(), file, self.end, self.len, index);
        *self = Self { first_append_at: self.first_append_at, first_timestamp: self.first_timestamp, ..resumed };
    }

    /// Returns whether the segment has no reserved space, and is read quickly enough at a start. Such a segment needs
    /// neither index files nor a snapshot of the producers behind it.
    pub(crate) fn is_small(&self) -> bool {
        self.allocated.max(self.len) < ALLOCATE_FIRST
    }

    /// Reserves disk space ahead, in growing steps, so that a small partition reserves little. A failure is ignored,
    /// because the write that follows reports what is wrong.
    pub(crate) fn allocate_for(&mut self, bytes: u64, segment_bytes: u64) {
        if self.len + bytes <= self.allocated.max(ALLOCATE_FIRST) {
            return;
        }
        while self.allocate_next <= bytes && self.allocate_next < ALLOCATE_STEP_MAX {
            self.allocate_next *= 2;
        }
        let room = segment_bytes.saturating_sub(self.len);
        let step = self.allocate_next.min(room);
        if step <= bytes {
            return;
        }
        if self.file.allocate(self.len, step).is_ok() {
            self.allocated = self.len + step;
            self.allocate_next = (self.allocate_next * 2).min(ALLOCATE_STEP_MAX);
        }
    }

    /// Writes the index entries that are not in their files yet.
    pub(crate) fn save_indexes(&mut self, disk: &dyn Disk) -> io::Result<()> {
        self.index.save(disk, &self.segment)
    }

    /// Truncates the segment to `position`, where a batch ends. `end` is the offset after that batch.
    pub(crate) fn truncate(&mut self, disk: &dyn Disk, end: Offset, position: u64) -> io::Result<()> {
        self.segment.load_arrival(&*self.file)?;
        self.truncate_file(position)?;
        self.segment.store_arrival(&*self.file)?;
        self.index.truncate(self.base(), end, position);
        self.end = end;
        self.len = position;
        // The index files are rewritten, so that nothing of what was truncated stays in them.
        let [_, offsets, times] = self.segment.paths();
        let saved = self.index.offsets.save(disk, &offsets, 0).and_then(|()| self.index.times.save(disk, &times, 0));
        match saved {
            Ok(()) => self.index.set_saved(true),
            Err(error) if disk::is_shortage(&error) => remove_files(disk, &[offsets, times])?,
            // The log's directory was removed. The truncation has to be completed in memory, from where it is restored.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Truncates the file to `len` bytes, and gives back the space that was reserved beyond.
    pub(crate) fn truncate_file(&mut self, len: u64) -> io::Result<()> {
        self.file.truncate(len)?;
        self.allocated = len;
        self.allocate_next = ALLOCATE_FIRST;
        Ok(())
    }

    /// Seals the segment: gives back the space that was reserved, and writes the indexes.
    pub(crate) fn seal(&mut self, disk: &dyn Disk) -> io::Result<SealedSegment> {
        if self.allocated > self.len {
            disk::trim(&*self.file, self.len)?;
        }
        self.index.seal(self.base(), self.end);
        self.index.times.seal(self.len);
        self.save_indexes(disk)?;
        Ok(SealedSegment {
            segment: self.segment.clone(),
            end: self.end,
            len: self.len,
            max_timestamp: self.index.max_timestamp.unwrap_or(TimestampMs::NONE),
            first_append_at: self.first_append_at,
        })
    }
}

/// The base offset and the position of a batch, or of a place where corruption starts.
pub(crate) type BatchPosition = (Offset, u64);

/// Finds the batch that holds `offset`, in a segment that has `len` bytes and covers the offsets `base..end`. If that
/// batch is corrupt or missing, `Err` says where the corruption starts.
///
/// The search starts at the first of `candidates` at which there really is a batch, or else at the beginning. So a
/// wrong index entry only makes it longer. It goes by headers. If they don't add up, it starts again, checks CRCs too,
/// and skips corruption.
pub(crate) fn locate_batch(
    file: &dyn DiskFile,
    (base, end): (Offset, Offset),
    len: u64,
    candidates: &[BatchPosition],
    offset: Offset,
) -> io::Result<Result<BatchPosition, BatchPosition>> {
    let scan = |(offset, position): BatchPosition| Scanner::new(file, position, offset, len).with_end_offset(Some(end));
    let mut start = (base, 0);
    for &candidate in candidates {
        if candidate.0 <= offset
            && candidate.1 < len
            && matches!(scan(candidate).headers_only().peek()?, Scanned::Batch { .. })
        {
            start = candidate;
            break;
        }
    }
    let mut scanner = scan(start).headers_only();
    loop {
        let place = (scanner.expected_offset(), scanner.position());
        match scanner.next()? {
            Scanned::Batch { header, .. } if header.next_offset() <= offset => {}
            // Only the header says that the batch reaches as far as `offset`, unless it starts there. So its CRC is
            // checked.
            Scanned::Batch { header, .. } => {
                if place.0 == offset || Batch::from_bytes(scanner.batch_bytes(place.1, &header)?).is_ok() {
                    return Ok(Ok(place));
                }
                break;
            }
            Scanned::End | Scanned::Bad(_) => break,
        }
    }
    let mut scanner = scan(start);
    loop {
        let place = (scanner.expected_offset(), scanner.position());
        match scanner.next()? {
            Scanned::Batch { header, .. } if header.next_offset() > offset => return Ok(Ok(place)),
            Scanned::Batch { .. } => {}
            Scanned::End => return Ok(Err(place)),
            Scanned::Bad(_) => match scanner.find_next_good_batch(offset)? {
                Some((position, offset)) => scanner.seek(position, offset),
                None => return Ok(Err(place)),
            },
        }
    }
}
