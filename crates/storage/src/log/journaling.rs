//! The log's use of its data dir's [journal](crate::Journal).

use bytes::Bytes;
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset};

use super::Log;
use super::sync_job::{SyncJob, SyncWork};
use crate::journal::{ENTRY_BYTES_MAX, EntryHeader};
use crate::log_directory::LogOrigin;

impl Log {
    /// Does the same as [`Log::begin_sync`] if an entry in the journal is all that it takes. Otherwise returns `None`.
    ///
    /// All such jobs that are begun before one of them is run share one fdatasync.
    pub fn begin_journal_sync(&mut self) -> Option<SyncJob> {
        self.checked(|log| {
            let bytes = log.unsynced.only_appended().filter(|bytes| *bytes <= ENTRY_BYTES_MAX)?;
            if !log.needs_sync() || log.epoch_file.is_waiting() {
                return None;
            }
            let end = log.end_offset();
            let batches = log.cache.read(log.durable, end, usize::MAX, true)?;
            // There is more if the log was truncated during the previous sync, or recovered since.
            if batches.iter().map(Bytes::len).sum::<usize>() as u64 != bytes {
                return None;
            }
            let group = log.config.journal.add(&log.entry_header(), &batches)?;
            log.unsynced.appended = 0;
            log.journaled_to = Some(end);
            Some(log.begin_job(SyncWork::Journal(log.config.journal.clone(), group)))
        })
    }

    /// Lets the next sync fsync the log's segments, if records are durable only in the journal. The log does not pin
    /// the journal after that.
    pub fn request_flush(&mut self) {
        self.checked(|log| log.unsynced.active |= log.journaled_to > Some(log.flushed));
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
        if self.journaled_to.take_if(|journaled_to| *journaled_to > end).is_some() {
            reach::mark(Mark::JournaledRecordsTruncated);
            self.unsynced.active = true;
            self.unsynced.void_entries = true;
        }
    }
}
