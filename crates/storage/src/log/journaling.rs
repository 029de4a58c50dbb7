//! The log's use of its data dir's [journal](crate::Journal).

use bytes::Bytes;
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset};

use super::Log;
use super::sync_job::{SyncJob, SyncWork};
use crate::journal::{ENTRY_BYTES_MAX, EntryHeader, JournalId};
use crate::log_directory::LogOrigin;

/// The most bytes that a log has in the journal only. Its appends wait while it is flushed, so a flush must be short.
///
/// Example: a log gets 3 MB a second. Flushed every five seconds, it would stall for the time that 15 MB take to write.
const UNFLUSHED_BYTES_MAX: u64 = 512 << 10;

/// A log's use of the journal.
pub(super) struct JournalUse {
    /// The journal that the log's checkpoints name (J7).
    pub(super) id: Option<JournalId>,
    /// The end of the log's newest entry, unless that was voided.
    end: Option<Offset>,
    /// The size of the batches in the log's entries since its last flush.
    pub(super) unflushed_bytes: u64,
}

impl JournalUse {
    pub(super) fn new(id: Option<JournalId>) -> Self {
        Self { id, end: None, unflushed_bytes: 0 }
    }
}

/// The batches that were appended since the last sync began.
#[derive(Clone, Default)]
pub(super) enum UnsyncedAppends {
    #[default]
    None,
    /// Few enough for an entry. They begin at the offset `from`, and share their memory with the cache.
    Kept { from: Offset, batches: Vec<Bytes>, bytes: u64 },
    /// The batches are only in the segment, which has to be fsynced.
    NotKept,
}

impl UnsyncedAppends {
    /// Adds `pieces`, which are whole batches from the offset `base` on, and have `total` bytes.
    pub(super) fn add(&mut self, base: Offset, pieces: &[Bytes], total: u64) {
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
    pub(super) fn free_before(&mut self, offset: Offset) {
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

impl Log {
    /// Does the same as [`Log::begin_sync`] if an entry in the journal is all that it takes. Otherwise returns `None`.
    ///
    /// All such jobs that are begun before one of them is run share one synchronous write.
    pub fn begin_journal_sync(&mut self) -> Option<SyncJob> {
        self.checked(|log| {
            if !log.needs_sync() || !log.unsynced.are_only_appends() || log.epoch_file.is_waiting() {
                return None;
            }
            log.journal_use.id.filter(|id| log.checkpoint.names_journal(*id))?;
            let (batches, bytes) = log.unsynced.appends.batches_from(log.durable)?;
            if log.journal_use.unflushed_bytes + bytes > UNFLUSHED_BYTES_MAX {
                return None;
            }
            let group = log.config.journal.add(&log.entry_header(), batches)?;
            log.journal_use.unflushed_bytes += bytes;
            log.unsynced.appends = UnsyncedAppends::None;
            log.journal_use.end = Some(log.end_offset());
            Some(log.begin_job(SyncWork::Journal(log.config.journal.clone(), group)))
        })
    }

    /// Writes the id of the running journal to the checkpoint, unless it is there. Once that is synced, the log can use
    /// the journal. An error ends writing to the log.
    pub(super) fn name_journal(&mut self) {
        let Some(id) = self.config.journal.id().filter(|id| !self.checkpoint.names_journal(*id)) else { return };
        if self.needs_sync() && self.check_open().is_ok() {
            self.config.journal.add_user(self.partition);
            self.journal_use.id = Some(id);
            // Entries are worthless without the records before them, which an operator may just have copied here.
            self.unsynced.active = true;
            let _ = self.write_checkpoint_to_sync();
        }
    }

    /// Lets the next sync fsync the log's segments, if records are durable only in the journal. The log does not pin
    /// the journal after that, and has no placeholder.
    pub fn request_flush(&mut self) {
        self.checked(|log| log.unsynced.active |= log.journal_use.end > Some(log.flushed) || log.has_placeholder());
    }

    /// Returns whether the log has records that are not flushed, and the journal has made all of them durable.
    pub fn relies_on_journal(&self) -> bool {
        self.flushed < self.durable && self.config.fsyncs_appends
    }

    /// Returns the header of an entry that begins at the durable offset.
    pub(super) fn entry_header(&self) -> EntryHeader {
        EntryHeader {
            partition: self.partition,
            origin: self.origin.unwrap_or(LogOrigin::OLDEST),
            segment: self.active.base(),
            previous_epoch: self.epochs.epoch_at(self.durable.plus(-1)).unwrap_or(LeaderEpoch::NONE),
        }
    }

    /// Notes that the records from `end` on were removed. If the journal has some of them, the next sync voids the log's
    /// entries, so that recovery does not bring them back.
    pub(super) fn void_entries_beyond(&mut self, end: Offset) {
        if self.journal_use.end.take_if(|journaled_to| *journaled_to > end).is_some() {
            reach::mark(Mark::JournaledRecordsTruncated);
            self.unsynced.active = true;
            self.unsynced.void_entries = true;
        }
    }
}
