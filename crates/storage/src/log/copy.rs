//! Copies a log to another data directory of the broker while it is in use (KIP-113).
//!
//! [`LogCopy::copy_piece`] copies the log piece by piece, the oldest segments first. Records that are appended
//! meanwhile are at the end, and are copied last. Once little is left, [`LogCopy::finish`] closes the log, copies the
//! rest, and opens the copy. Requests that come during this short pause fail with an error after which clients try
//! again. If the last step fails before the copy has replaced the original, the log goes on where it is.
//!
//! **Invariant**: the copy is opened only with everything that the log had when it was closed. A segment that was
//! truncated, repaired or compacted after it was copied is copied again.
//!
//! The module `data_dir::copies` describes the steps by which the copy replaces the original, and what happens if the
//! broker crashes between them.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use highwater_types::{Offset, TimestampMs, TopicPartition};

use super::repair::copy_range;
use super::{Log, remove_files};
use crate::data_dir::{AdoptError, DataDir, DataDirError, remove_directory};
use crate::disk::{self, Disk, DiskFile, OpenMode};
use crate::error::OpenError;
use crate::log_directory::segment_of;
use crate::segment::{EXTENSION, SealedSegment, Segment};
use crate::{index, time_index};

/// A copy is nearly complete once it lacks at most this number of bytes, all of them of the segment that is written to.
const REST_BYTES_MAX: u64 = 1 << 20;
/// [`LogCopy::finish`] may begin while no more than this is left. It is more than [`REST_BYTES_MAX`], because producers
/// go on while the caller waits for the end of a sync.
const LATE_REST_BYTES_MAX: u64 = 64 << 20;
const LATE_REST_SEGMENTS_MAX: usize = 8;

/// The segments of a log at one moment, for a [`LogCopy`].
pub struct CopySource {
    disk: Arc<dyn Disk>,
    /// All segments, in order. The last one is written to, and is described as if it were sealed now.
    segments: Vec<SealedSegment>,
    /// The lowest offset from which on records were truncated or replaced since the last call of [`Log::copy_source`].
    replaced_from: Offset,
}

impl Log {
    /// Returns the current segments, for the only copy of this log that is being made.
    pub fn copy_source(&mut self) -> CopySource {
        self.checked(|log| CopySource {
            disk: log.disk.clone(),
            segments: log.segments.to_vec(),
            replaced_from: log.replaced_from.take().unwrap_or(Offset::MAX),
        })
    }

    /// Notes that records from `offset` on were truncated or replaced, so that they have to be copied again.
    pub(super) fn note_replaced_from(&mut self, offset: Offset) {
        self.replaced_from = Some(self.replaced_from.map_or(offset, |from| from.min(offset)));
    }
}

/// The progress of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyProgress {
    pub bytes: u64,
    /// The copy has all records before this offset.
    pub end: Offset,
    /// At most 1 MiB is left, so that [`LogCopy::finish`] takes a short time.
    pub is_nearly_complete: bool,
    /// [`LogCopy::finish`] takes an acceptable time. False if much was truncated and rewritten, for example.
    pub can_be_finished: bool,
}

/// The end of a copy.
pub enum CopyEnd {
    /// The log is in the new data directory. The files in the old one are left to [`DataDir::remove_deleted`].
    Moved(Result<Box<Log>, OpenError>),
    /// The log stays in the old data directory, for this reason, and is as it was.
    Stayed(Box<Log>, io::Error),
    /// A disk failed at a moment at which either copy may be the one that counts. The next start of the broker decides.
    Undecided(DataDirError),
}

/// A copy of a log in another data directory, which is being made. If it is dropped, its directory stays until the next
/// start of the broker: prefer [`LogCopy::discard`].
pub struct LogCopy {
    partition: TopicPartition,
    to: Arc<DataDir>,
    dir: Arc<Path>,
    /// The segments that are copied, at least in part, by their base offsets.
    copied: BTreeMap<Offset, CopiedSegment>,
}

struct CopiedSegment {
    segment: Arc<Segment>,
    /// The number of bytes that are copied, without the indexes.
    bytes: u64,
    /// The segment is copied as a whole, with its indexes, and synced.
    is_complete: bool,
}

/// A part of a segment to be copied.
struct Piece {
    from_disk: Arc<dyn Disk>,
    to_disk: Arc<dyn Disk>,
    to_dir: Arc<Path>,
    segment: SealedSegment,
    start: u64,
    end: u64,
    /// The segment ends with this piece, and is not written to any more.
    completes: bool,
}

impl LogCopy {
    /// Begins to copy a partition to the data directory `to`. Fails if that has a directory of the partition.
    pub async fn begin(partition: TopicPartition, to: Arc<DataDir>) -> io::Result<Self> {
        if to.has_partition(partition) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let dir: Arc<Path> = to.copying_path(partition).into();
        let disk = Arc::clone(to.disk());
        let path = Arc::clone(&dir);
        let created = disk::run_on(&**to.disk(), move || {
            // An earlier attempt may have left something.
            remove_directory(&*disk, &path)?;
            disk.create_dir_all(&path)
        });
        created.await??;
        Ok(Self { partition, to, dir, copied: BTreeMap::new() })
    }

    /// Removes what was copied. The log goes on where it is.
    pub async fn discard(self) {
        let disk = Arc::clone(self.to.disk());
        let path = Arc::clone(&self.dir);
        // If this fails, the next start of the broker removes the directory.
        let _ = disk::run_on(&**self.to.disk(), move || remove_directory(&*disk, &path)).await;
    }

    /// Compares the copy with the log. Forgets segments that have changed since they were copied.
    pub fn update(&mut self, source: &CopySource) -> CopyProgress {
        let segments = &source.segments;
        self.copied.retain(|base, copied| {
            let now = segments.binary_search_by_key(base, SealedSegment::base).map(|index| &segments[index]);
            now.is_ok_and(|now| Arc::ptr_eq(&now.segment, &copied.segment) && now.end < source.replaced_from)
        });
        // The last segment is incomplete until the log is closed.
        let incomplete = || segments.iter().filter(|segment| !self.is_complete(segment));
        let segments_left = incomplete().count();
        let rest: u64 = incomplete().map(|segment| segment.len.saturating_sub(self.bytes_of(segment))).sum();
        CopyProgress {
            bytes: self.copied.values().map(|copied| copied.bytes).sum(),
            end: incomplete().next().map_or(Offset::ZERO, SealedSegment::base),
            is_nearly_complete: segments_left <= 1 && rest <= REST_BYTES_MAX,
            can_be_finished: segments_left <= LATE_REST_SEGMENTS_MAX && rest <= LATE_REST_BYTES_MAX,
        }
    }

    fn is_complete(&self, segment: &SealedSegment) -> bool {
        self.copied.get(&segment.base()).is_some_and(|copied| copied.is_complete)
    }

    fn bytes_of(&self, segment: &SealedSegment) -> u64 {
        self.copied.get(&segment.base()).map_or(0, |copied| copied.bytes)
    }

    /// Copies up to `bytes_max` bytes more. Call [`update`](Self::update) with the same source before. Returns the
    /// number of bytes, or `None` if the log was truncated meanwhile, or the segment was removed from it.
    pub async fn copy_piece(&mut self, source: &CopySource, bytes_max: u64) -> io::Result<Option<u64>> {
        let Some(segment) = source.segments.iter().find(|segment| !self.is_complete(segment)) else {
            return Ok(Some(0));
        };
        let start = self.bytes_of(segment).min(segment.len);
        let end = segment.len.min(start + bytes_max);
        self.check_target()?;
        // Other partitions must not be left without space.
        if !self.to.status().has_room(end - start) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let is_written_to = source.segments.last().is_some_and(|last| last.base() == segment.base());
        let piece = self.piece(source, segment, (start, end), end == segment.len && !is_written_to);
        let completes = piece.completes;
        let copied = disk::run_on(&**self.to.disk(), move || piece.copy()).await?;
        let has_changed =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof);
        let file = match copied {
            // Unless somebody has removed the directory of the copy, it is the log that has changed.
            Err(error) if has_changed(&error) && self.to.disk().exists(&self.dir) => return Ok(None),
            copied => copied?,
        };
        file.sync_and_evict().await?;
        self.to.status().spend(end - start);
        self.note_copied(segment, end, completes);
        Ok(Some(end - start))
    }

    fn piece(&self, source: &CopySource, segment: &SealedSegment, (start, end): (u64, u64), completes: bool) -> Piece {
        Piece {
            from_disk: Arc::clone(&source.disk),
            to_disk: Arc::clone(self.to.disk()),
            to_dir: Arc::clone(&self.dir),
            segment: segment.clone(),
            start,
            end,
            completes,
        }
    }

    fn note_copied(&mut self, segment: &SealedSegment, bytes: u64, is_complete: bool) {
        let copied = CopiedSegment { segment: Arc::clone(&segment.segment), bytes, is_complete };
        self.copied.insert(segment.base(), copied);
    }

    /// Fails if the new data directory has gone offline, because nothing may be written there any more (T44).
    fn check_target(&self) -> io::Result<()> {
        let offline = self.to.status().offline_reason();
        offline.map_or(Ok(()), |why| Err(io::Error::other(format!("the new data directory is offline: {why}"))))
    }

    /// Closes the log, copies the rest, replaces the original by the copy, and opens the copy. `from` is the data
    /// directory of the log. No sync may be running, and no other task may change the log's files. Blocks.
    pub fn finish(mut self, from: &DataDir, mut log: Box<Log>, high_watermark: Offset, now: TimestampMs) -> CopyEnd {
        let partition = self.partition;
        let copied = self.close_and_copy(&mut log, high_watermark);
        let adopted = copied.map_err(AdoptError::NotBegun).and_then(|()| self.to.adopt_copy(partition, from));
        match adopted {
            Ok(()) => {
                let config = log.config().clone();
                drop(log);
                CopyEnd::Moved(self.to.open_closed_log(partition, config, now).map(Box::new))
            }
            Err(AdoptError::Undecided(error)) => CopyEnd::Undecided(error),
            Err(AdoptError::NotBegun(error)) => {
                // If this fails, the next start of the broker removes the directory.
                let _ = remove_directory(&**self.to.disk(), &self.dir);
                log.undo_close();
                CopyEnd::Stayed(log, error)
            }
        }
    }

    fn close_and_copy(&mut self, log: &mut Log, high_watermark: Offset) -> io::Result<()> {
        self.check_target()?;
        if log.has_lost_files() {
            // The log stays open, because its open files are the last copy of the removed ones.
            return Err(io::Error::new(io::ErrorKind::NotFound, "files of the log were removed"));
        }
        log.flush_and_close(high_watermark).map_err(io::Error::other)?;
        if log.needs_sync() {
            return Err(io::Error::other("the checkpoint can't be written, because no file descriptor is free"));
        }
        self.copy_rest(&log.copy_source(), log.dir())
    }

    /// Copies everything of a closed log that the copy lacks, and syncs it.
    fn copy_rest(&mut self, source: &CopySource, from_dir: &Path) -> io::Result<()> {
        self.update(source);
        for segment in &source.segments {
            if !self.is_complete(segment) {
                let start = self.bytes_of(segment).min(segment.len);
                self.piece(source, segment, (start, segment.len), true).copy()?.sync_blocking()?;
                self.note_copied(segment, segment.len, true);
            }
        }
        let to_disk = Arc::clone(self.to.disk());
        for entry in source.disk.read_dir(from_dir)? {
            if !entry.is_dir && segment_of(&entry.name).is_none() {
                let from = from_dir.join(&entry.name);
                let to = self.dir.join(&entry.name);
                copy_file(&*source.disk, &from, &*to_disk, &to)?.sync_blocking()?;
            }
        }
        // Segments may have been removed from the log after they were copied.
        for entry in to_disk.read_dir(&self.dir)? {
            let is_gone = |base: Offset| source.segments.binary_search_by_key(&base, SealedSegment::base).is_err();
            if segment_of(&entry.name).is_some_and(is_gone) {
                remove_files(&*to_disk, &[self.dir.join(&entry.name)])?;
            }
        }
        to_disk.sync_dir_blocking(&self.dir)
    }
}

impl Piece {
    /// Copies the piece, and the indexes if it is the last one of its segment. Returns the file, which has to be
    /// synced.
    fn copy(&self) -> io::Result<Arc<dyn DiskFile>> {
        let segment = &self.segment.segment;
        let from = segment.file(&*self.from_disk)?;
        let path = index::path(&self.to_dir, segment.base, EXTENSION);
        let to = self.to_disk.open(&path, OpenMode::Create)?;
        if self.start == 0 {
            to.truncate(0)?;
        }
        copy_range(&*from, self.start, self.end, &*to, self.start)?;
        if self.completes {
            for extension in [index::EXTENSION, time_index::EXTENSION] {
                let to = index::path(&self.to_dir, segment.base, extension);
                match copy_file(&*self.from_disk, &segment.path(extension), &*self.to_disk, &to) {
                    // On a full disk a segment can be without its indexes.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => remove_files(&*self.to_disk, &[to])?,
                    copied => copied?.sync_blocking()?,
                }
            }
            keep_modified(&*from, &*to)?;
        }
        Ok(to)
    }
}

/// Copies a whole file. Returns the new one, which has to be synced.
fn copy_file(from_disk: &dyn Disk, from: &Path, to_disk: &dyn Disk, to: &Path) -> io::Result<Arc<dyn DiskFile>> {
    let from = from_disk.open(from, OpenMode::Read)?;
    let to = to_disk.open(to, OpenMode::Create)?;
    to.truncate(0)?;
    copy_range(&*from, 0, from.len()?, &*to, 0)?;
    keep_modified(&*from, &*to)?;
    Ok(to)
}

/// Gives a copied file the time of the last write, by which retention goes where records have no usable timestamp.
fn keep_modified(from: &dyn DiskFile, to: &dyn DiskFile) -> io::Result<()> {
    from.modified()?.map_or(Ok(()), |time| to.set_modified(time))
}
