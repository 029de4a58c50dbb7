//! Tracks what of a log is durable, and what its next sync has to cover. Nothing here does I/O.
//!
//! **Invariants**
//! - flushed offset <= durable offset.
//! - A job makes only records durable that were written before it began, and that were not truncated since.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use highwater_types::Offset;
use highwater_types::reach::{self, Mark};

use crate::disk::DiskFile;
use crate::journal::{ENTRY_BYTES_MAX, JournalId};
use crate::segment::SealedSegment;
use crate::{index, time_index};

/// Number of sealed segments whose files stay open until they are synced. The files of further ones are opened again
/// for the sync. So a log with tiny segments does not use up the file descriptors of the process.
const SEALED_OPEN_MAX: usize = 8;

/// The most bytes that a log has in the journal only. Its appends wait while it is flushed, so a flush must be short.
///
/// Example: a log gets 3 MB a second. Flushed every five seconds, it would stall for the time that 15 MB take to write.
const UNFLUSHED_BYTES_MAX: u64 = 512 << 10;

/// See the [module](self).
pub(super) struct SyncState {
    /// All records below this offset are in synced segments or in the journal.
    durable: Offset,
    /// All records below this offset are in synced segments.
    flushed: Offset,
    journal: JournalUse,
    unsynced: Unsynced,
    /// `Some` while a sync job runs: the log's end offset when the job began, or the lowest offset to which the log was
    /// truncated since. Only records below it become durable by this job.
    job_valid_to: Option<Offset>,
}

/// The work that [`SyncState::take_files`] hands to a job. The fields are those of [`Unsynced`].
pub(super) struct FilesToSync {
    pub(super) active: bool,
    pub(super) void_entries: bool,
    pub(super) files: Vec<Arc<dyn DiskFile>>,
    pub(super) closed_files: Vec<PathBuf>,
    pub(super) file_names: bool,
    pub(super) directory_name: bool,
    pub(super) epochs: bool,
    pub(super) checkpoint: bool,
}

impl SyncState {
    /// Returns the state of a log that is flushed up to `durable`, and whose checkpoint names `journal`.
    pub(super) fn new(durable: Offset, journal: Option<JournalId>) -> Self {
        let journal = JournalUse { id: journal, end: None, unflushed_bytes: 0 };
        Self { durable, flushed: durable, journal, unsynced: Unsynced::default(), job_valid_to: None }
    }

    pub(super) fn durable(&self) -> Offset {
        self.durable
    }
    pub(super) fn flushed(&self) -> Offset {
        self.flushed
    }
    /// The journal that the log's checkpoints name.
    pub(super) fn journal(&self) -> Option<JournalId> {
        self.journal.id
    }
    pub(super) fn is_running(&self) -> bool {
        self.job_valid_to.is_some()
    }
    /// Returns whether something is unsynced, and no job is running.
    pub(super) fn needs_job(&self) -> bool {
        !self.unsynced.is_empty() && !self.is_running()
    }
    pub(super) fn is_deferred(&self) -> bool {
        self.unsynced.is_deferred
    }
    pub(super) fn has_unsynced_checkpoint(&self) -> bool {
        self.unsynced.checkpoint
    }
    /// Returns whether files of sealed segments stay open until the next sync.
    pub(super) fn holds_open_files(&self) -> bool {
        !self.unsynced.files.is_empty()
    }
    pub(super) fn has_unflushed_entries(&self) -> bool {
        self.journal.end > Some(self.flushed)
    }

    /// Lets the next sync cover `pieces`, which are whole batches from the offset `base` on, and have `total` bytes.
    pub(super) fn add_batches(&mut self, base: Offset, pieces: &[Bytes], total: u64) {
        self.unsynced.appends.add(base, pieces, total);
    }

    /// See [`UnsyncedAppends::free_before`].
    pub(super) fn free_batches_before(&mut self, offset: Offset) {
        self.unsynced.appends.free_before(offset);
    }

    /// Lets the next sync fsync the active segment, instead of using the journal.
    pub(super) fn add_active_segment(&mut self) {
        self.unsynced.active = true;
    }

    pub(super) fn add_epochs(&mut self) {
        self.unsynced.epochs = true;
    }

    pub(super) fn add_checkpoint(&mut self) {
        self.unsynced.checkpoint = true;
    }

    pub(super) fn add_file_names(&mut self) {
        self.unsynced.file_names = true;
    }

    pub(super) fn add_closed_files(&mut self, paths: impl IntoIterator<Item = PathBuf>) {
        self.unsynced.closed_files.extend(paths);
    }

    /// Adds the name of the log's directory, with the active segment, the leader epochs and the checkpoint.
    pub(super) fn add_directory(&mut self) {
        self.unsynced.directory_name = true;
        self.add_active_segment();
        self.add_epochs();
        self.add_checkpoint();
    }

    /// Adds a sealed segment with its indexes. `file` is its log file, if that is still open.
    pub(super) fn add_sealed(&mut self, sealed: &SealedSegment, file: Option<Arc<dyn DiskFile>>) {
        match file.filter(|_| self.unsynced.files.len() < SEALED_OPEN_MAX) {
            Some(file) => self.unsynced.files.push(file),
            None => self.add_closed_files([sealed.segment.log_path()]),
        }
        let extensions = [index::EXTENSION, time_index::EXTENSION];
        self.add_closed_files(extensions.map(|extension| sealed.segment.path(extension)));
    }

    /// Notes that the records from `end` on were removed.
    pub(super) fn on_truncated(&mut self, end: Offset) {
        reach::mark_if(self.is_running(), Mark::TruncatedDuringSync);
        self.add_active_segment();
        self.durable = self.durable.min(end);
        self.flushed = self.flushed.min(end);
        self.invalidate_from(end);
    }

    /// Notes that all segments were replaced by an empty one that begins at `start`.
    pub(super) fn on_emptied(&mut self, start: Offset) {
        self.add_file_names();
        self.durable = start;
        self.flushed = start;
        self.invalidate_from(Offset::ZERO);
    }

    /// Keeps the running job from counting for the records from `end` on. If the journal has some of them, the next
    /// sync voids the log's entries, so that recovery does not bring them back.
    fn invalidate_from(&mut self, end: Offset) {
        self.job_valid_to = self.job_valid_to.map(|valid_to| valid_to.min(end));
        if self.journal.end.take_if(|journaled_to| *journaled_to > end).is_some() {
            reach::mark(Mark::JournaledRecordsTruncated);
            self.add_active_segment();
            self.unsynced.void_entries = true;
        }
    }

    /// Notes that all records up to `end` were read from an earlier run's journal, and so are durable.
    pub(super) fn on_replayed(&mut self, end: Offset) {
        self.durable = end;
        self.unsynced.appends = UnsyncedAppends::None;
    }

    /// Lets the following checkpoints name the journal `id`.
    pub(super) fn join_journal(&mut self, id: JournalId) {
        self.journal.id = Some(id);
        // Entries are worthless without the records before them, which an operator may just have copied here.
        self.add_active_segment();
    }

    pub(super) fn leave_journal(&mut self) {
        self.journal.id = None;
    }

    /// Returns the unsynced batches and their size, if one entry in the journal can make the log durable.
    pub(super) fn batches_for_journal(&self) -> Option<(&[Bytes], u64)> {
        let (batches, bytes) = self.unsynced.appends.batches_from(self.durable)?;
        let fits = self.journal.unflushed_bytes + bytes <= UNFLUSHED_BYTES_MAX;
        (fits && self.unsynced.are_only_appends()).then_some((batches, bytes))
    }

    /// Notes that the journal has taken the [batches](Self::batches_for_journal), which end at the offset `end`.
    pub(super) fn on_journaled(&mut self, end: Offset, bytes: u64) {
        self.journal.unflushed_bytes += bytes;
        self.journal.end = Some(end);
        self.unsynced.appends = UnsyncedAppends::None;
    }

    /// Notes that a sync could not begin without disk space or a file descriptor.
    pub(super) fn defer(&mut self) {
        self.unsynced.is_deferred = true;
    }

    /// Hands all unsynced files to a job. A checkpoint that could not be written is deferred to a later one.
    pub(super) fn take_files(&mut self, is_checkpoint_written: bool) -> FilesToSync {
        let taken = std::mem::take(&mut self.unsynced);
        if taken.checkpoint && !is_checkpoint_written {
            self.add_checkpoint();
            self.defer();
        }
        let checkpoint = taken.checkpoint && is_checkpoint_written;
        let Unsynced { active, void_entries, files, closed_files, file_names, directory_name, epochs, .. } = taken;
        FilesToSync { active, void_entries, files, closed_files, file_names, directory_name, epochs, checkpoint }
    }

    /// Returns what [`Self::restore`] needs to undo the next [`Self::take_files`].
    pub(super) fn save(&self, has_waiting_epochs: bool) -> Unsynced {
        Unsynced { epochs: self.unsynced.epochs || has_waiting_epochs, ..self.unsynced.clone() }
    }

    pub(super) fn restore(&mut self, saved: Unsynced) {
        self.unsynced = saved;
    }

    /// Notes that a job begins while the log ends at `end`.
    pub(super) fn begin_job(&mut self, end: Offset) {
        self.job_valid_to = Some(end);
    }

    /// Notes that the job for the records up to `end` has succeeded. Returns the offset below which it still counts.
    pub(super) fn finish_job(&mut self, end: Offset) -> Offset {
        let valid_to = self.job_valid_to.take().unwrap_or(Offset::ZERO);
        self.durable = self.durable.max(end.min(valid_to));
        valid_to
    }

    /// Notes that the job which has just finished has synced the segments.
    pub(super) fn on_flushed(&mut self) {
        self.flushed = self.durable;
        self.journal.unflushed_bytes = 0;
    }

    pub(super) fn fail_job(&mut self) {
        self.job_valid_to = None;
    }
}

/// A log's use of the journal.
struct JournalUse {
    /// The journal that the log's checkpoints name (J7).
    id: Option<JournalId>,
    /// The end of the log's newest entry, unless that was voided.
    end: Option<Offset>,
    /// The size of the batches in the log's entries since its last flush.
    unflushed_bytes: u64,
}

/// Everything that was written since the last sync began.
#[derive(Clone, Default)]
pub(super) struct Unsynced {
    appends: UnsyncedAppends,
    /// The active segment must be fsynced itself: it was truncated, or the log is to be flushed.
    active: bool,
    /// The journal has records that were truncated.
    void_entries: bool,
    /// Files of sealed segments that are still open.
    files: Vec<Arc<dyn DiskFile>>,
    /// Files that are closed, such as indexes. One that does not exist any more when the sync runs needs no sync.
    closed_files: Vec<PathBuf>,
    /// Files were created, renamed or removed in the log's directory.
    file_names: bool,
    /// The log's directory is new, so that its name in the data directory must be synced.
    directory_name: bool,
    epochs: bool,
    checkpoint: bool,
    /// The last attempt to sync could not write the leader epochs, the checkpoint, or the files of a new log.
    is_deferred: bool,
}

impl Unsynced {
    fn is_empty(&self) -> bool {
        matches!(self.appends, UnsyncedAppends::None) && !self.epochs && self.are_only_appends()
    }

    /// Returns whether only appends are unsynced, apart from leader epochs: recovery takes those from the journal.
    fn are_only_appends(&self) -> bool {
        let flags = self.active || self.file_names || self.directory_name || self.checkpoint;
        !flags && self.files.is_empty() && self.closed_files.is_empty()
    }
}

/// The batches that were appended since the last sync began.
#[derive(Clone, Default)]
enum UnsyncedAppends {
    #[default]
    None,
    /// Few enough for an entry. They begin at the offset `from`, and share their memory with the cache.
    Kept { from: Offset, batches: Vec<Bytes>, bytes: u64 },
    /// The batches are only in the segment, which has to be fsynced.
    NotKept,
}

impl UnsyncedAppends {
    /// Adds `pieces`, which are whole batches from the offset `base` on, and have `total` bytes.
    fn add(&mut self, base: Offset, pieces: &[Bytes], total: u64) {
        match self {
            Self::None if total <= ENTRY_BYTES_MAX => {
                *self = Self::Kept { from: base, batches: pieces.to_vec(), bytes: total };
            }
            Self::Kept { batches, bytes, .. } if *bytes + total <= ENTRY_BYTES_MAX => {
                batches.extend_from_slice(pieces);
                *bytes += total;
            }
            Self::None | Self::Kept { .. } | Self::NotKept => *self = Self::NotKept,
        }
    }

    /// Frees the batches, if they begin before `offset`. So a log that is seldom synced does not hold on to them.
    fn free_before(&mut self, offset: Offset) {
        if matches!(self, Self::Kept { from, .. } if *from < offset) {
            *self = Self::NotKept;
        }
    }

    /// Returns the batches and their size, if they are kept and begin at `offset`.
    fn batches_from(&self, offset: Offset) -> Option<(&[Bytes], u64)> {
        match self {
            Self::Kept { from, batches, bytes } if *from == offset => Some((batches, *bytes)),
            Self::None | Self::Kept { .. } | Self::NotKept => None,
        }
    }
}
