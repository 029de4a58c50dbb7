//! Writes the log's checkpoint: the positions from which the next start recovers the log.

use highwater_types::Offset;

use super::{Log, LogState};
use crate::checkpoint::Checkpoint;
use crate::disk;
use crate::error::LogError;
use crate::producers::Snapshots;

/// A checkpoint is due once this many bytes were appended since the last one.
const CHECKPOINT_BYTES: u64 = 16 << 20;
/// A checkpoint writes a snapshot of the producers once the batches since the last one fill so many intervals of the
/// index. That is 256 KiB by default.
const SNAPSHOT_INDEX_INTERVALS: u64 = 16;
/// The smallest ratio of those batches' size to the size of the snapshot.
const SNAPSHOT_SAVING_MIN: u64 = 2;

impl Log {
    /// Returns whether [`Log::checkpoint`] is due before its regular time. There are three reasons:
    /// - Recovery would have much to read after a power loss.
    /// - Files of sealed segments stay open until they are synced.
    /// - Compaction can't clean a segment before the recovery point has passed it.
    pub fn needs_checkpoint(&self) -> bool {
        let committed = self.high_watermark.min(self.sync.flushed());
        let recovered = self.checkpoint.recovery_point_after_crash();
        let awaited = || self.segments.sealed().iter().rev().find(|sealed| sealed.end <= committed);
        self.bytes_since_checkpoint >= CHECKPOINT_BYTES
            || self.sync.holds_open_files()
            || (self.config.compaction.is_some() && awaited().is_some_and(|sealed| sealed.end > recovered))
    }

    /// Writes the high watermark and the recovery point to the page cache, without a sync. They outlive the process,
    /// but not a power loss. Call this every few seconds.
    pub fn note_positions(&mut self, high_watermark: Offset) -> Result<(), LogError> {
        self.checked(|log| {
            log.check_open()?;
            log.note_high_watermark(high_watermark);
            let state = log.state_to_checkpoint();
            if log.is_in_memory() || state == *log.checkpoint.latest() {
                return Ok(());
            }
            let written = log.checkpoint.write(&*log.disk, state);
            log.check_io(written)
        })
    }

    /// Writes the high watermark, the recovery point and the indexes. The next sync makes the first two durable and
    /// flushes the log, so request one after this call. Call it every minute, and when [`Log::needs_checkpoint`] says
    /// so.
    pub fn checkpoint(&mut self, high_watermark: Offset) -> Result<(), LogError> {
        self.checked(|log| {
            log.check_open()?;
            log.note_high_watermark(high_watermark);
            if log.is_in_memory() {
                return Ok(());
            }
            log.bytes_since_checkpoint = 0;
            log.request_flush();
            let changed = log.state_to_checkpoint() != *log.checkpoint.latest();
            log.save_indexes()?;
            log.shorten_recovery();
            if changed || log.checkpoint.is_newer_unsynced() { log.write_checkpoint_to_sync() } else { Ok(()) }
        })
    }

    /// Lets a start after a crash skip the batches up to the log's end, if they are many: writes a snapshot of the
    /// producers, and has it synced with the indexes.
    fn shorten_recovery(&mut self) {
        let interval = SNAPSHOT_INDEX_INTERVALS * u64::from(self.config.index_interval_bytes);
        let snapshot_bytes = Snapshots::size_of(&self.producers.states) as u64;
        let is_due = self.producers.bytes_since_snapshot >= interval.max(SNAPSHOT_SAVING_MIN * snapshot_bytes);
        // Without disk space or a file descriptor, the next checkpoint tries again.
        if is_due && !self.segments.active().is_small() && self.write_producer_snapshot().is_ok() {
            let [_, offsets, times] = self.segments.active().segment.paths();
            self.sync.add_closed_files([offsets, times]);
        }
    }

    /// Writes the indexes of the active segment, unless it is small. Without disk space or a free file descriptor they
    /// are left out too, and the next start rebuilds them (T46).
    pub(super) fn save_indexes(&mut self) -> Result<(), LogError> {
        if self.segments.active().is_small() {
            return Ok(());
        }
        match self.segments.active_mut().save_indexes(&*self.disk) {
            Err(error) if disk::is_shortage(&error) => Ok(()),
            saved => self.check_io(saved),
        }
    }

    pub(super) fn state_to_checkpoint(&self) -> Checkpoint {
        let committed = self.high_watermark.max(self.compaction.recovery_point_min());
        // The corrupt ranges are not stored. Without a scan at the next start, a log with gaps would count as intact.
        let needs_no_scan = self.state == LogState::Closed && self.corruption.is_empty();
        let start = self.start.stated();
        Checkpoint {
            start_offset: start,
            recovery_point: self.sync.flushed().min(committed).max(start),
            high_watermark: self.high_watermark,
            closed_at: needs_no_scan.then_some(self.end_offset()),
            possibly_truncated_at: self.possibly_truncated_at,
            journal: self.sync.journal(),
            entry_origin: self.sync.journal().and(self.origin),
            has_lost_state: self.has_lost_state(),
        }
    }

    /// Returns whether the log has lost leader epochs or producer states that it can't rebuild from its batches with
    /// certainty. It works, but a new copy of another replica's log is better. This outlives restarts.
    pub fn has_lost_state(&self) -> bool {
        self.checkpoint.latest().has_lost_state
    }

    /// Ends [`Log::has_lost_state`], because no replica has a better state. Request a sync after this call.
    pub fn accept_lost_state(&mut self) -> Result<(), LogError> {
        self.checked(|log| {
            log.check_open()?;
            log.write_producer_snapshot().map_err(LogError::Io)?;
            log.write_state_to_sync(Checkpoint { has_lost_state: false, ..log.state_to_checkpoint() })
        })
    }

    /// Writes the checkpoint to the page cache. The next sync makes it durable.
    pub(super) fn write_checkpoint_to_sync(&mut self) -> Result<(), LogError> {
        self.write_state_to_sync(self.state_to_checkpoint())
    }

    fn write_state_to_sync(&mut self, state: Checkpoint) -> Result<(), LogError> {
        self.sync.add_checkpoint();
        let written = self.checkpoint.write(&*self.disk, state);
        self.check_io(written)
    }
}
