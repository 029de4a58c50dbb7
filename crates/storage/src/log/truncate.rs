//! Truncates the log, or empties it and continues at another offset. A follower does so when its log differs from its
//! leader's.

use std::sync::Arc;

use highwater_types::Offset;
use highwater_types::mutation::{self, Mutation};

use super::Log;
use crate::checkpoint::Checkpoint;
use crate::disk::{self, OpenMode};
use crate::epoch_file::EpochRecord;
use crate::error::LogError;
use crate::segment::{ActiveSegment, Indexer, locate_batch};

impl Log {
    /// Removes all records from `offset` on, with the whole batch that holds `offset`. Removes their leader epochs and
    /// producer states too (T3).
    ///
    /// The caller derives `offset` from the leader's epochs, and never from a high watermark (T1). Example: broker 1
    /// leads in epoch 3, appends offsets 0 to 104, and fails. Broker 2 has copied offsets 0 to 99. It becomes the
    /// leader in epoch 4, which starts at offset 100. Broker 1 returns as a follower that ends at offset 105 in epoch
    /// 3. The leader responds that epoch 3 ends at offset 100. So broker 1 calls `truncate_to(100)`, and offsets 100 to
    /// 104, which only it has, are gone.
    ///
    /// This reads the batches around `offset` from the page cache. It blocks on a small fsync only if it truncates
    /// below the recovery point, and so below the high watermark. That happens after an unclean election only.
    pub fn truncate_to(&mut self, offset: Offset) -> Result<(), LogError> {
        self.check_open()?;
        let end = self.end_offset();
        if offset >= end {
            // No record is to be removed. But the latest leader epoch may have no record yet, and the next append may
            // be of an older epoch. So that epoch is removed.
            let trimmed = self.change_epochs(|epochs| epochs.truncate_from(end), EpochRecord::TruncateFrom(end));
            return self.check_io(trimmed);
        }
        if offset < self.start {
            return Err(LogError::OffsetOutOfRange { asked: offset, start: self.start, end: self.end_offset() });
        }
        let settled = self.settle_compaction();
        self.check_io(settled)?;
        let target = self.segment_at(offset);
        self.cancel_heal_from(target.base());
        let file = if target.base() == self.active.base() {
            Ok(self.active.file.clone())
        } else {
            self.disk.open(&target.segment.log_path(), OpenMode::ReadWrite)
        };
        let file = match file {
            // Nothing has changed yet, so the follower can try again.
            Err(error) if disk::is_out_of_descriptors(&error) => return Err(LogError::Io(error)),
            file => self.check_io(file)?,
        };
        let loaded = if target.base() == self.active.base() {
            Ok(None)
        } else {
            Indexer::load(&*self.disk, &target.segment, target.len).map(Some)
        };
        let mut loaded = self.check_io(loaded)?;
        let offsets = loaded.as_ref().map_or(&self.active.index.offsets, |index| &index.offsets);
        let candidate = offsets.floor(target.base(), offset);
        let found = locate_batch(&*file, (target.base(), target.end), target.len, &[candidate], offset);
        // If `offset` lies in a corrupt range, the log is truncated where the corruption starts.
        let (end, position) = self.check_io(found)?.unwrap_or_else(|stop| stop);
        if end < self.start {
            // The log's start lies inside that batch, so nothing is left of the log.
            return self.restart_at(self.start);
        }

        let settled = self.prepare_truncation(end);
        self.check_io(settled)?;
        if end < self.checkpoint.greatest_recovery_point() {
            let forgotten = self.forget_snapshots_after(end);
            self.check_io(forgotten)?;
            let latest = *self.checkpoint.latest();
            let lowered = Checkpoint { recovery_point: end, high_watermark: latest.high_watermark.min(end), ..latest };
            let written = self.checkpoint.write_durably(&*self.disk, lowered);
            self.check_io(written)?;
        }
        while let Some(last) = self.sealed.back().filter(|last| last.base() > target.base()).cloned() {
            let removed = self.remove_segment(&last);
            self.check_io(removed)?;
            self.sealed.pop_back();
        }
        if target.base() != self.active.base() {
            let active = self.segment_at(self.end_offset());
            let removed = self.remove_segment(&active);
            self.check_io(removed)?;
            self.sealed.pop_back();
            let index = loaded.take().unwrap_or_default();
            self.active = ActiveSegment::resume(target.segment.clone(), file, target.end, target.len, index);
            self.unsynced.file_names = true;
        }
        let cut = self.active.truncate(&*self.disk, end, position);
        self.check_io(cut)?;
        self.unsynced.active = true;
        self.durable = self.durable.min(end);
        self.high_watermark = self.high_watermark.min(end);
        self.sync_valid_to = self.sync_valid_to.map(|cut| cut.min(end));
        self.cache.truncate_to(end);
        self.corruption.retain_mut(|range| {
            range.end = range.end.min(end);
            !range.is_empty()
        });
        if !mutation::is_on(Mutation::EpochsNotTruncated) {
            let trimmed = self.change_epochs(|epochs| epochs.truncate_from(end), EpochRecord::TruncateFrom(end));
            self.check_io(trimmed)?;
        }
        if mutation::is_on(Mutation::ForgetProducersOnTruncation) {
            return Ok(());
        }
        let learned = self.rebuild_producers();
        self.check_io(learned)
    }

    /// Removes all records, and continues with an empty log at `offset`. Log start offset, high watermark and end
    /// offset move there together (T5). The move is durable, so that no crash brings the old records back. Blocks on
    /// small fsyncs; rare.
    pub fn restart_at(&mut self, offset: Offset) -> Result<(), LogError> {
        self.check_open()?;
        self.cancel_heal_from(Offset::ZERO);
        let settled = self.prepare_truncation(Offset::ZERO);
        self.check_io(settled)?;
        let doubt = self.doubt;
        let state =
            Checkpoint { start_offset: offset, recovery_point: offset, high_watermark: offset, closed_at: None, doubt };
        let written = self.checkpoint.write_durably(&*self.disk, state).and_then(|()| self.sync_names_if_needed());
        self.check_io(written)?;
        let active = self.segment_at(self.end_offset());
        for sealed in self.sealed.iter().chain(std::iter::once(&active)) {
            if let Err(error) = self.remove_segment(sealed) {
                return self.check_io(Err(error));
            }
        }
        let removed = self.removals.remove_all(&*self.disk);
        self.check_io(removed)?;
        self.sealed.clear();
        self.cache.clear();
        self.corruption.clear();
        let dir: Arc<_> = self.dir.clone();
        let created = ActiveSegment::create(&*self.disk, &dir, offset);
        self.active = self.check_io(created)?;
        let forgotten = self.clear_producers();
        self.check_io(forgotten)?;
        self.start = offset;
        self.durable = offset;
        self.high_watermark = offset;
        self.durable_start = offset;
        self.sync_valid_to = self.sync_valid_to.map(|_| Offset::ZERO);
        self.unsynced.file_names = true;
        let cleared = self.change_epochs(
            |epochs| {
                epochs.clear();
                true
            },
            EpochRecord::Clear { following: 0 },
        );
        self.check_io(cleared)
    }

    /// Makes the names of the log's files durable, unless they are. Without its name the checkpoint would be lost in a
    /// power loss.
    fn sync_names_if_needed(&self) -> std::io::Result<()> {
        if self.names_are_durable {
            return Ok(());
        }
        self.disk.sync_dir_blocking(&self.dir)?;
        self.dir.parent().map_or(Ok(()), |parent| self.disk.sync_dir_blocking(parent))
    }
}
