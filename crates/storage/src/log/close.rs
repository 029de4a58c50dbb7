//! Closes a log cleanly, so that the next start need not scan it.

use std::io;

use highwater_types::Offset;

use super::{Log, LogState};
use crate::disk;
use crate::error::LogError;

impl Log {
    /// Syncs everything, and marks the log as closed cleanly. It accepts no more writes after that. Blocks, so call it
    /// at shutdown or inside `Disk::execute`. No sync job may be running.
    pub fn flush_and_close(&mut self, high_watermark: Offset) -> Result<(), LogError> {
        self.checked(|log| {
            log.note_high_watermark(high_watermark);
            log.prepare_close()?;
            log.sync_now()?;
            log.mark_closed()?;
            log.sync_now()
        })
    }

    /// Writes what is only in memory. A sync must follow.
    pub(crate) fn prepare_close(&mut self) -> Result<(), LogError> {
        self.check_open()?;
        self.create_files()?;
        self.save_indexes()
    }

    /// Writes the checkpoint that calls the log closed. Fails unless the log is flushed. A sync must follow.
    pub(crate) fn mark_closed(&mut self) -> Result<(), LogError> {
        let settled = self.settle_compaction();
        self.check_retriable_io(settled)?;
        if self.sync.flushed() < self.end_offset() {
            if !self.is_syncing() {
                // The disk has not failed, so the data directory stays in use.
                let why = "its leader epochs can't be written without disk space or a file descriptor";
                return Err(LogError::Io(io::Error::other(why)));
            }
            self.fail("a sync was still running when the log was closed");
            return Err(LogError::Closed);
        }
        if !self.segments.active().is_small() {
            let trimmed = disk::trim(&*self.segments.active().file, self.segments.active().len);
            self.check_io(trimmed)?;
            self.sync.add_active_segment();
        }
        // A small log is read quickly, but only a snapshot keeps the outcome of a marker that becomes corrupt.
        let is_small = self.segments.active().is_small() && self.segments.sealed().is_empty();
        if !is_small || self.producers.states.has_transactions() {
            let _ = self.write_producer_snapshot();
        }
        self.state = LogState::Closed;
        self.sync.leave_journal();
        let [_, offsets, times] = self.segments.active().segment.paths();
        self.sync.add_closed_files([offsets, times]);
        self.write_checkpoint_to_sync()
    }

    /// Lets the log take writes again after [`flush_and_close`](Self::flush_and_close). Until the next sync, its
    /// checkpoint still says that it is closed. That does not matter, because a data directory that is in use has no
    /// clean-shutdown marker.
    pub(super) fn undo_close(&mut self) {
        if self.state == LogState::Closed {
            self.state = LogState::Open;
        }
    }
}
