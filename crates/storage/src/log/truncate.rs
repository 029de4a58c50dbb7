//! Truncates the log, or empties it and continues at another offset. A follower does so when its log differs from its
//! leader's.

use std::io;

use highwater_record::EpochHistory;
use highwater_types::Offset;
use highwater_types::reach::{self, Mark};

use super::walk::{Walked, walk_segment};
use super::{Log, remove_files};
use crate::checkpoint::Checkpoint;
use crate::disk::{self, OpenMode};
use crate::epoch_file::EpochRecord;
use crate::error::LogError;
use crate::indexer::Indexer;
use crate::producers::{ProducerStates, Snapshots};
use crate::segment::{ActiveSegment, SealedSegment, Segment, locate_batch};

/// The extension of a restarted log's first segment, until it replaces the old ones. A repair job may still write to
/// `tmp`.
const EMPTY_SEGMENT: &str = "empty.tmp";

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
    /// This reads the batches around `offset`. It blocks on a small fsync only if it truncates
    /// below the high watermark of the checkpoint. That takes an unclean election, or a compacted log that is
    /// fetched again.
    ///
    /// Fails if `offset` lies inside a corrupt range. A cut before that range would remove records that may be
    /// committed, and leave a log that seems intact.
    pub fn truncate_to(&mut self, offset: Offset) -> Result<(), LogError> {
        self.checked(|log| {
            log.check_open()?;
            let end = log.end_offset();
            if offset >= end {
                // No record is to be removed. But the latest leader epoch may have no record yet, and the next append
                // may be of an older epoch. So that epoch is removed.
                let trimmed = log.change_epochs(|epochs| epochs.truncate_from(end), EpochRecord::TruncateFrom(end));
                return log.check_io(trimmed);
            }
            if offset < log.start.offset() {
                return Err(LogError::OffsetOutOfRange { asked: offset, start: log.start.offset(), end });
            }
            // A read that fails in the middle of a truncation would cost the whole log.
            if let Some(range) = log.unreadable() {
                return Err(LogError::Unreadable(range));
            }
            log.create_files()?;
            let settled = log.settle_compaction();
            log.check_retriable_io(settled)?;
            let target = log.segments.at(offset);
            log.cancel_repair_from(target.base());
            let file = if log.segments.is_active(&target) {
                Ok(log.segments.active().file.clone())
            } else {
                log.disk.open(&target.segment.log_path(), OpenMode::ReadWrite)
            };
            let file = log.check_retriable_io(file)?;
            log.require_free_descriptor()?;
            let loaded = if log.segments.is_active(&target) {
                Ok(None)
            } else {
                Indexer::load_sealed(&*log.disk, &target).map(Some)
            };
            let mut loaded = log.check_io(loaded)?;
            let offsets = loaded.as_ref().map_or(&log.segments.active().index.offsets, |index| &index.offsets);
            let candidate = offsets.floor(target.base(), offset);
            let found = locate_batch(&*file, (target.base(), target.end), target.len, &[candidate], offset);
            let found = found.inspect_err(|error| target.segment.note_read_error(error));
            if let Some(range) = log.unreadable() {
                return Err(LogError::Unreadable(range));
            }
            let (end, position) = match log.check_io(found)? {
                Err((corrupt_from, _)) if corrupt_from.max(log.start.offset()) < offset => {
                    let noted = log.note_corruption_of(&target);
                    log.check_io(noted)?;
                    return Err(LogError::TruncatesIntoCorruption(corrupt_from.max(log.start.offset())));
                }
                Ok(place) | Err(place) => place,
            };
            if end < log.start.offset() {
                // The log's start lies inside that batch, so nothing is left of the log.
                reach::mark(Mark::TruncatedIntoStartBatch);
                return log.restart_at(log.start.offset(), &[]);
            }

            let settled = log.prepare_truncation(end);
            log.check_io(settled)?;
            if end < log.checkpoint.promised_end() {
                reach::mark(Mark::TruncatedBelowRecoveryPoint);
                let forgotten = log.forget_snapshots_after(end);
                log.check_io(forgotten)?;
                let latest = *log.checkpoint.latest();
                let lowered = Checkpoint {
                    recovery_point: latest.recovery_point.min(end),
                    high_watermark: latest.high_watermark.min(end),
                    ..latest
                };
                let written = log.checkpoint.write_durably(&*log.disk, lowered);
                log.check_io(written)?;
            }
            while let Some(last) = log.segments.sealed().back().filter(|last| last.base() > target.base()).cloned() {
                let removed = log.remove_segment(&last);
                log.check_io(removed)?;
                log.segments.drop_newest_sealed();
            }
            if !log.segments.is_active(&target) {
                reach::mark(Mark::TruncatedIntoSealedSegment);
                let active = log.segments.active_as_sealed();
                let removed = log.remove_segment(&active);
                log.check_io(removed)?;
                let index = loaded.take().unwrap_or_default();
                let resumed = ActiveSegment::resume(target.segment.clone(), file, target.end, target.len, index);
                log.segments.resume_newest(resumed);
                log.sync.add_file_names();
            }
            let cut = log.segments.active_mut().truncate(&*log.disk, end, position);
            log.check_io(cut)?;
            log.forget_from(end)
        })
    }

    fn note_corruption_of(&mut self, segment: &SealedSegment) -> io::Result<()> {
        let disk = self.disk.clone();
        walk_segment(&*disk, segment, |walked| {
            if let Walked::Corrupt { range, .. } = walked {
                self.note_corruption(range);
            }
        })
    }

    /// Fails unless a file can be opened. Call it before steps that can't be undone, and that open one file at a time.
    fn require_free_descriptor(&self) -> Result<(), LogError> {
        match self.disk.open(self.checkpoint.path(), OpenMode::Read) {
            Err(error) if disk::is_out_of_descriptors(&error) => Err(LogError::Io(error)),
            _ => Ok(()),
        }
    }

    /// Removes all that is kept beside the records from `end` on, which a truncation has just removed.
    fn forget_from(&mut self, end: Offset) -> Result<(), LogError> {
        self.sync.on_truncated(end);
        self.high_watermark = self.high_watermark.min(end);
        self.cache.truncate_to(end);
        self.corruption.truncate_from(end);
        self.producers.is_outdated = true;
        let trimmed = self.change_epochs(|epochs| epochs.truncate_from(end), EpochRecord::TruncateFrom(end));
        self.check_io(trimmed)?;
        let learned = self.truncate_producers(end);
        self.check_io(learned)
    }

    /// Removes all records, and continues with an empty log at `offset`. Log start offset, high watermark and end
    /// offset move there together (T5). The move is durable, so that no crash brings the old records back. Blocks on
    /// small fsyncs; rare.
    ///
    /// `deleted_batches` is another replica's [`Self::batches_before`] for `offset`, or empty. These producer states
    /// are durable before the log moves, so after any crash a log that starts at `offset` has them (T30).
    ///
    /// Without disk space for the new files, or without two free file descriptors, the log is unchanged.
    pub fn restart_at(&mut self, offset: Offset, deleted_batches: &[u8]) -> Result<(), LogError> {
        self.checked(|log| {
            log.check_open()?;
            log.create_files()?;
            // The new segment may have the name of an old one, so its file gets that name last.
            let segment = Segment::new(log.dir.clone(), offset);
            let file = log.disk.open(&segment.path(EMPTY_SEGMENT), OpenMode::Create);
            let file = log.check_retriable_io(file.and_then(|file| file.truncate(0).map(|()| file)))?;
            log.require_free_descriptor()?;
            let mut states = ProducerStates::default();
            reach::mark_if(states.adopt_deleted(offset, deleted_batches), Mark::DeletedBatchesAdopted);
            // A snapshot without producers is needed too. It hides older ones, whose open transactions would never end.
            let written = Snapshots::write_for_start(&*log.disk, &log.dir, offset, &states);
            log.check_retriable_io(written)?;
            log.cancel_repair_from(Offset::ZERO);
            let settled = log.prepare_truncation(Offset::ZERO);
            log.check_io(settled)?;
            // From here on the files and the log in memory may disagree, so any error ends all writing.
            let empty = ActiveSegment::resume(segment, file, offset, 0, Indexer::default());
            log.replace_segments(empty, states).map_err(|error| {
                log.fail_after("emptying", &error);
                LogError::Io(error)
            })
        })
    }

    /// Replaces all segments by `empty`, whose file still has a temporary name, and the producer states by `states`.
    ///
    /// The directory has a segment at every moment, because recovery takes a log without one for one that has lost
    /// files.
    fn replace_segments(&mut self, empty: ActiveSegment, states: ProducerStates) -> io::Result<()> {
        let offset = empty.base();
        let state = Checkpoint {
            start_offset: offset,
            recovery_point: offset,
            high_watermark: offset,
            closed_at: None,
            possibly_truncated_at: self.possibly_truncated_at,
            journal: self.sync.journal(),
            entry_origin: self.sync.journal().and(self.origin),
            has_lost_state: false,
        };
        self.checkpoint.write_durably(&*self.disk, state)?;
        self.sync_names_if_needed()?;
        let active = self.segments.active_as_sealed();
        let old: Vec<_> = self.segments.sealed().iter().chain([&active]).collect();
        // Later segments are removed first, newest first, so that a crash leaves no gap before intact batches.
        let (earlier, later) = old.split_at(old.partition_point(|sealed| sealed.base() <= offset).max(1));
        later.iter().rev().try_for_each(|sealed| self.remove_segment(sealed))?;
        self.start.remove_pending_segments(&*self.disk)?;
        let [path, indexes @ ..] = empty.segment.paths();
        remove_files(&*self.disk, &indexes)?;
        self.disk.rename(&empty.segment.path(EMPTY_SEGMENT), &path)?;
        self.disk.sync_dir_blocking(&self.dir)?;
        earlier.iter().filter(|sealed| sealed.base() != offset).try_for_each(|sealed| self.remove_segment(sealed))?;
        self.cache.clear();
        self.corruption.clear();
        self.segments.replace_all(empty);
        self.start.on_emptied(offset);
        self.sync.on_emptied(offset);
        self.high_watermark = offset;
        let clear = |epochs: &mut EpochHistory| {
            epochs.clear();
            true
        };
        let cleared = self.change_epochs(clear, EpochRecord::Clear { following: 0 });
        self.restart_producers(states).and(cleared)
    }
}
