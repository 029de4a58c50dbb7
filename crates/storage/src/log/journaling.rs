//! The log's use of its data directory's [journal](crate::Journal).

use highwater_types::LeaderEpoch;

use super::Log;
use super::creation::DirectoryState;
use super::sync_job::{SyncJob, SyncWork};
use crate::error::LogError;
use crate::journal::EntryHeader;
use crate::log_directory::LogOrigin;

impl Log {
    /// Does the same as [`Log::begin_sync`] if an entry in the journal is all that it takes. Otherwise returns `None`.
    ///
    /// All such jobs that are begun before one of them is run share one synchronous write.
    pub fn begin_journal_sync(&mut self) -> Option<SyncJob> {
        self.checked(|log| {
            if !log.needs_sync() || log.epoch_file.is_waiting() {
                return None;
            }
            log.sync.journal().filter(|id| log.checkpoint.names_journal(*id))?;
            let (batches, bytes) = log.sync.batches_for_journal()?;
            let group = log.config.journal.add(&log.entry_header(), batches)?;
            log.sync.on_journaled(log.end_offset(), bytes);
            Some(log.begin_job(SyncWork::Journal(log.config.journal.clone(), group)))
        })
    }

    /// Writes the id of the running journal to the checkpoint, unless it is there. Once that is synced, the log can use
    /// the journal. An error ends writing to the log.
    pub(super) fn name_journal(&mut self) {
        let Some(id) = self.config.journal.id().filter(|id| !self.checkpoint.names_journal(*id)) else { return };
        if self.needs_sync() && self.check_open().is_ok() {
            self.config.journal.add_user(self.partition);
            self.sync.join_journal(id);
            let _ = self.write_checkpoint_to_sync();
        }
    }

    /// Removes the journal of the previous run from the checkpoint, once a sync has covered all that recovery has
    /// taken from it. A sync must follow.
    pub(crate) fn leave_previous_journal(&mut self) -> Result<(), LogError> {
        if self.sync.journal().is_none() || !matches!(self.directory, DirectoryState::Durable) {
            return Ok(());
        }
        self.check_open()?;
        self.sync.leave_journal();
        self.write_checkpoint_to_sync()
    }

    /// Ends writing to a log that could not [leave](Self::leave_previous_journal) that journal, because its entries
    /// could undo a truncation. Only a lack of file descriptors leaves a log so without failing it.
    pub(crate) fn fail_unless_journal_is_left(&mut self) {
        if !self.checkpoint.names_no_journal() && !self.is_failed() {
            self.fail_after("syncing", &rustix::io::Errno::MFILE.into());
        }
    }

    /// Lets the next sync fsync the log's segments, if records are durable only in the journal. The log does not pin
    /// the journal after that, and has no placeholder.
    pub fn request_flush(&mut self) {
        self.checked(|log| {
            if log.sync.has_unflushed_entries() || log.has_placeholder() {
                log.sync.add_active_segment();
            }
        });
    }

    /// Returns whether the log has records that are not flushed, and the journal has made all of them durable.
    pub fn relies_on_journal(&self) -> bool {
        self.sync.flushed() < self.sync.durable() && self.config.fsyncs_appends
    }

    /// Returns the header of an entry that begins at the durable offset.
    pub(super) fn entry_header(&self) -> EntryHeader {
        EntryHeader {
            partition: self.partition,
            origin: self.origin.unwrap_or(LogOrigin::OLDEST),
            segment: self.segments.active().base(),
            previous_epoch: self.epochs.epoch_at(self.sync.durable().plus(-1)).unwrap_or(LeaderEpoch::NONE),
        }
    }
}
