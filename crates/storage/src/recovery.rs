//! Opens a log. After an unclean stop, this finds out how much of its files can be trusted.
//!
//! Everything below the recovery point was synced. What is wrong there is corruption. It is kept and reported, and
//! never truncated. Offsets that are missing there, because a file was cut short or lost, count as corruption too, and
//! the log continues behind them.
//!
//! Above the recovery point an unclean stop can leave torn writes. There the scan takes from the journal
//! what the segment lacks ([`replay`]), and the log is truncated at the first fault that remains.
//!
//! **A truncation can remove synced records.** The recovery point lags behind what was synced, so a fault above it may
//! be corruption after all. Example: the recovery point is 100, and batches start at offsets 100, 110, 120 and 130.
//! After a power loss the batch at 110 has a wrong CRC. The log is truncated there in any case.
//! - If no intact batch follows, the batch at 110 was the end of the log, where torn writes are expected.
//! - If the batch at 120 is sound, there are two explanations. Perhaps both were never synced, and the disk wrote the
//!   later one first. Then nothing is lost. Or the batch at 110 was synced and acknowledged, and is corrupt now.
//!   Nothing on the disk tells which (T43). So the log is possibly truncated from offset 110 on
//!   ([`crate::Log::possibly_truncated_at`]).
//!
//! **Missing files can hide synced records too.** If the segments end before the recovery point, or there is none, the
//! end of the log is lost, and nothing tells how far it went beyond the recovery point. The same holds if the
//! checkpoint was removed ([`missing_checkpoint`]). The loss of segments that begin at or after the recovery point
//! can't be noticed, unless the journal or a later segment has records: they look as if they were never synced.
//!
//! **Invariant**: the mark of a possible truncation is on the disk before the log is truncated, because a scan after
//! the truncation finds no fault any more.

mod epochs;
mod missing_checkpoint;
mod replay;
mod report;
mod segment_scan;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_record::EpochHistory;
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, TimestampMs, TopicPartition};

use crate::checkpoint::{Checkpoint, CheckpointFile};
use crate::compaction;
use crate::config::LogConfig;
use crate::disk::{Disk, OpenMode, is_disk_full};
use crate::epoch_file::{EpochFile, EpochRecord};
use crate::error::{CorruptRange, OpenError};
use crate::index;
use crate::indexer::Indexer;
use crate::journal::JournaledRun;
use crate::log::{LogOpenOptions, RecoveredLog, remove_files};
use crate::log_directory::{DirectoryOwner, LogOrigin, claim_directory, segment_base_offsets};
use crate::scan::{Fault, Scanned, Scanner};
use crate::segment::{ActiveSegment, SealedSegment, Segment};
use crate::time_index;
use epochs::StoredEpochs;
use missing_checkpoint::open_checkpoint;
pub use report::RecoveryReport;

struct Recovery<'a> {
    disk: &'a dyn Disk,
    dir: &'a Arc<Path>,
    config: &'a LogConfig,
    checkpoint: Checkpoint,
    checkpoint_file: CheckpointFile,
    /// The broker was shut down cleanly.
    was_clean: bool,
    epochs: EpochHistory,
    stored_epochs: StoredEpochs,
    report: RecoveryReport,
    /// The leader epoch of the last batch that was scanned. If a batch above the recovery point has an older one, it
    /// had been truncated before the crash, and the disk has brought it back.
    latest_epoch: LeaderEpoch,
    /// Index files that were written and are not synced yet.
    unsynced_indexes: Vec<PathBuf>,
    /// The log's batches in the journal, until the scan arrives at their segment.
    journaled: Vec<JournaledRun>,
    /// The journal of the previous run has batches of this log.
    has_journaled_batches: bool,
    /// The segments that have got batches from the journal, and are not synced yet.
    replayed: BTreeSet<PathBuf>,
}

/// A segment as recovery has scanned it.
struct ScannedSegment {
    segment: Arc<Segment>,
    index: Indexer,
    end: Offset,
    len: u64,
    /// The file continues after `len` with corrupt bytes, which were synced.
    has_corrupt_tail: bool,
}

/// The segments that the scan has passed. Only the last one keeps its indexes in memory.
#[derive(Default)]
struct ScannedLog {
    sealed: VecDeque<SealedSegment>,
    last: Option<ScannedSegment>,
}

impl ScannedLog {
    fn end(&self) -> Option<Offset> {
        self.last.as_ref().map(|last| last.end).or(self.sealed.back().map(|sealed| sealed.end))
    }
}

impl ScannedSegment {
    fn to_sealed(&self) -> SealedSegment {
        SealedSegment {
            segment: Arc::clone(&self.segment),
            end: self.end,
            len: self.len,
            max_timestamp: self.index.max_timestamp.unwrap_or(TimestampMs::NONE),
            first_append_at: None,
        }
    }
}

/// Opens the log in `dir`, or creates it. Also returns the index files that were written, and are not synced yet.
pub(crate) fn recover(
    disk: &dyn Disk,
    dir: &Arc<Path>,
    partition: TopicPartition,
    config: &LogConfig,
    options: LogOpenOptions,
) -> Result<(RecoveredLog, Vec<PathBuf>, RecoveryReport), OpenError> {
    let at = |path: &Path| {
        let path = path.to_owned();
        move |source| OpenError::Io { path, source }
    };
    disk.create_dir_all(dir).map_err(at(dir))?;
    let origin = claim_directory(disk, dir, DirectoryOwner { partition, origin: options.origin })?;
    compaction::recover_interrupted_swaps(disk, dir).map_err(at(dir))?;
    let bases = segment_base_offsets(disk, dir).map_err(at(dir))?;
    let (mut epoch_file, replayed) = EpochFile::open(disk, dir).map_err(at(dir))?;
    // This creates the last files of a new log, and makes the names of all of them durable.
    let (checkpoint_file, checkpoint, has_checkpoint) = open_checkpoint(disk, dir, &bases, options).map_err(at(dir))?;
    let mut recovery = Recovery {
        disk,
        dir,
        config,
        checkpoint,
        checkpoint_file,
        was_clean: options.clean,
        stored_epochs: StoredEpochs::of(&replayed, checkpoint.recovery_point),
        epochs: replayed.history,
        report: RecoveryReport::default(),
        latest_epoch: LeaderEpoch::NONE,
        unsynced_indexes: Vec::new(),
        journaled: Vec::new(),
        has_journaled_batches: false,
        replayed: BTreeSet::new(),
    };
    recovery.report.created = !has_checkpoint && bases.is_empty();
    recovery.report.origin = origin;
    recovery.report.recovery_point = checkpoint.recovery_point;

    let must_rebuild_epochs = replayed.corrupt || recovery.lacks_synced_epochs();
    reach::mark_if(must_rebuild_epochs, Mark::EpochsRebuilt);
    let clean =
        if options.clean && !must_rebuild_epochs { recovery.open_clean(&bases).map_err(at(dir))? } else { None };
    let (sealed, active) = match clean {
        Some(opened) => opened,
        None => {
            let segments = recovery.scan_with_journal(&bases, partition, has_checkpoint).map_err(at(dir))?;
            reach::mark_if(options.clean && !recovery.report.created, Mark::CleanShutdownContradicted);
            if must_rebuild_epochs {
                recovery.rebuild_epochs(&segments).map_err(at(dir))?;
            }
            recovery.finish_segments(segments).map_err(at(dir))?
        }
    };
    let start = recovery.checkpoint.start_offset;
    let before = recovery.epochs.clone();
    // A log whose records were all deleted keeps its latest epoch, which tells whether the metadata is older.
    let is_emptied = start == active.end && start > Offset::ZERO;
    let epochs_end = if is_emptied { start.next() } else { active.end };
    let is_truncated = recovery.epochs.truncate_from(epochs_end);
    recovery.epochs.truncate_before(start);
    let is_file_whole = !must_rebuild_epochs && before == epochs_on_disk(disk, dir).map_err(at(dir))?;
    // Every idle leader has an epoch without records. A record in the file removes it without an fsync of its own.
    let has_unsynced_epochs = is_file_whole && options.is_synced && is_truncated;
    if has_unsynced_epochs {
        epoch_file.append(disk, EpochRecord::TruncateFrom(epochs_end)).map_err(at(dir))?;
    } else if !is_file_whole || (!options.is_synced && recovery.epochs != before) {
        epoch_file = epoch_file.rewrite(disk, &recovery.epochs).map_err(at(dir))?;
    }
    if !recovery.report.clean {
        recovery.leave_previous_journal(&mut epoch_file, options.is_synced).map_err(at(dir))?;
    }
    let end = active.end;
    let recovered = RecoveredLog {
        sealed,
        active,
        start,
        durable: if recovery.report.clean { end } else { checkpoint.recovery_point.min(end).max(start) },
        high_watermark: checkpoint.high_watermark.min(end).max(start),
        epochs: recovery.epochs,
        epoch_file,
        has_unsynced_epochs,
        checkpoint: recovery.checkpoint_file,
        corruption: recovery.report.corruption.clone(),
        possibly_truncated_at: recovery.checkpoint.possibly_truncated_at,
    };
    recovery.report.log(partition);
    Ok((recovered, recovery.unsynced_indexes, recovery.report))
}

fn epochs_on_disk(disk: &dyn Disk, dir: &Path) -> io::Result<EpochHistory> {
    EpochFile::load(disk, dir).map(|replayed| replayed.history)
}

impl Recovery<'_> {
    /// Opens the log without a scan if its checkpoint says that it was closed where its last segment ends. Returns
    /// `None` if anything contradicts that.
    fn open_clean(&mut self, bases: &[Offset]) -> io::Result<Option<(VecDeque<SealedSegment>, ActiveSegment)>> {
        let (Some(closed_at), Some(last)) = (self.checkpoint.closed_at, bases.last()) else { return Ok(None) };
        if bases[0] > self.checkpoint.start_offset {
            return Ok(None);
        }
        let mut sealed = VecDeque::new();
        for (index, base) in bases[..bases.len() - 1].iter().enumerate() {
            let segment = Segment::new(self.dir.clone(), *base);
            let end = bases[index + 1];
            if end <= self.checkpoint.start_offset {
                remove_files(self.disk, &segment.paths())?;
                continue;
            }
            let opened = match SealedSegment::open_by_seal(self.disk, &segment, end)? {
                None => SealedSegment::open_by_index(self.disk, &segment, end)?,
                opened => opened,
            };
            let Some(opened) = opened else { return Ok(None) };
            sealed.push_back(opened);
        }
        let segment = Segment::new(self.dir.clone(), *last);
        let file = self.disk.open(&segment.log_path(), OpenMode::ReadWrite)?;
        let len = file.len()?;
        let mut index = Indexer::load(self.disk, &segment, len)?;
        let (offset, position) = index.offsets.floor(*last, Offset::MAX);
        let mut scanner = Scanner::new(&*file, position, offset, len).headers_only();
        while let Scanned::Batch { mut header, position } = scanner.next()? {
            // Retention must not go by the timestamp of a corrupt batch. The last write to the file counts instead.
            if !scanner.has_valid_crc(position, &header)? {
                header.max_timestamp = file.modified()?.unwrap_or(header.max_timestamp);
            }
            index.add(segment.base, &header, position, self.config.index_interval_bytes);
        }
        if scanner.expected_offset() != closed_at || scanner.position() != len {
            return Ok(None);
        }
        self.report.clean = true;
        Ok(Some((sealed, ActiveSegment::resume(segment, file, closed_at, len, index))))
    }

    /// Scans the log, and puts back what it has in the journal of the previous run. The log is possibly truncated
    /// afterwards if that journal may have had records that it lacks.
    fn scan_with_journal(
        &mut self,
        bases: &[Offset],
        partition: TopicPartition,
        has_checkpoint: bool,
    ) -> io::Result<ScannedLog> {
        let named = self.checkpoint.journal;
        let needs_previous = if has_checkpoint { self.names_previous_journal() } else { !bases.is_empty() };
        if !needs_previous {
            return self.scan(bases);
        }
        let leftover = self.config.journal.leftover(partition, named);
        // The journal may have entries of an earlier log of this partition.
        let origin = self.checkpoint.entry_origin.or(self.report.origin).unwrap_or(LogOrigin::OLDEST);
        // A log that has lost its origin can't tell whether the entries are its own.
        let last = leftover.runs.last().filter(|run| run.header.origin == origin || origin == LogOrigin::OLDEST);
        let journaled_to = last.map(JournaledRun::end);
        self.journaled = leftover.runs.into_iter().filter(|run| run.header.origin == origin).collect();
        self.has_journaled_batches = !self.journaled.is_empty();
        let segments = self.scan(bases)?;
        let end = segments.end().unwrap_or_default();
        if leftover.may_be_incomplete || journaled_to > Some(end) {
            reach::mark(Mark::JournalMayHaveLostRecords);
            tracing::error!(
                %partition, %end,
                "the journal is corrupt or missing, or is not the one that this log has used. The log may be missing \
                 its newest records. This replica fetches them from the leader, and does not lead while a complete \
                 replica could still return"
            );
            self.mark_possibly_truncated(end)?;
        }
        Ok(segments)
    }

    fn names_previous_journal(&self) -> bool {
        self.checkpoint.journal.is_some() && self.checkpoint.journal != self.config.journal.id()
    }

    /// Makes the journaled batches and their leader epochs durable, and then removes the journal from the checkpoint.
    /// Like the replay of those batches, this fails if it has something to add and the disk is full.
    ///
    /// If the log is one of many that are `synced_together`, [`crate::DataDir::finish_opening`] does that for all.
    fn leave_previous_journal(&mut self, epoch_file: &mut EpochFile, synced_together: bool) -> io::Result<()> {
        if self.stored_epochs == StoredEpochs::BehindJournal {
            epoch_file.write_waiting(self.disk)?;
        }
        if self.has_journaled_batches {
            epoch_file.write_again(self.disk)?;
        }
        if synced_together && self.names_previous_journal() && !epoch_file.is_waiting() {
            return Ok(());
        }
        for path in self.replayed.iter().filter(|path| self.disk.exists(path)) {
            self.disk.open(path, OpenMode::ReadWrite)?.sync_blocking()?;
        }
        if self.has_journaled_batches {
            self.disk.open(epoch_file.path(), OpenMode::ReadWrite)?.sync_blocking()?;
            // An earlier recovery may have died between the rename of that file and the fsync after it.
            self.disk.sync_dir_blocking(self.dir)?;
        }
        if self.names_previous_journal() {
            self.checkpoint = Checkpoint { journal: None, entry_origin: None, ..self.checkpoint };
            self.checkpoint_file.write_durably(self.disk, self.checkpoint)?;
        }
        Ok(())
    }

    /// Scans all segments in order. Truncates the log at the first fault above the recovery point, and notes the
    /// corruption below it. Segments that were sealed before the recovery point are not read.
    fn scan(&mut self, bases: &[Offset]) -> io::Result<ScannedLog> {
        let start = self.checkpoint.start_offset;
        let recovery_point = self.checkpoint.recovery_point;
        let mut segments = ScannedLog::default();
        let mut cut = false;
        for (index, &base) in bases.iter().enumerate() {
            let segment = Segment::new(self.dir.clone(), base);
            let next_base = bases.get(index + 1).copied();
            if next_base.is_some_and(|next| next <= start) {
                remove_files(self.disk, &segment.paths())?;
                continue;
            }
            // The end of the segments before this one. A log begins with its first segment, or at its start offset if
            // that segment is lost.
            let expected = segments.end().unwrap_or(base.min(start));
            if !cut && base != expected && base.max(expected) > recovery_point {
                reach::mark(Mark::TruncatedAtMissingSegment);
                self.report.cut_because = Some(Fault::Offset { expected, found: base });
                self.prepare_cut(expected, self.any_has_sound_batch(&bases[index..])?)?;
                cut = true;
            }
            if cut {
                self.report.cut_bytes += self.disk.open(&segment.log_path(), OpenMode::Read)?.len()?;
                remove_files(self.disk, &segment.paths())?;
                continue;
            }
            if base != expected {
                reach::mark(Mark::SyncedRangeMissing);
                self.add_missing_range(&mut segments, expected, base)?;
            }
            self.seal_last(&mut segments)?;
            if let Some(end) = next_base.filter(|end| *end < recovery_point)
                && let Some(sealed) = SealedSegment::open_by_seal(self.disk, &segment, end)?
            {
                segments.sealed.push_back(sealed);
                continue;
            }
            segments.last = Some(self.scan_segment(segment, &bases[index + 1..], &mut cut)?);
        }
        self.check_end(segments.last.as_ref())?;
        let end = segments.end().unwrap_or(start);
        if end < recovery_point {
            reach::mark(Mark::SyncedTailMissing);
            self.add_missing_range(&mut segments, end, recovery_point)?;
            self.seal_last(&mut segments)?;
            segments.last = Some(self.empty_segment(recovery_point)?);
        }
        // If the log was emptied and continued at another offset, a crash may have left old segments.
        while let Some(old) = segments.sealed.pop_front_if(|old| old.end <= start) {
            reach::mark(Mark::InterruptedRestartFinished);
            remove_files(self.disk, &old.segment.paths())?;
        }
        if segments.last.is_none() {
            segments.last = Some(self.empty_segment(start)?);
        }
        Ok(segments)
    }

    /// Writes the indexes of the last segment, because another one follows it, and frees them.
    fn seal_last(&mut self, segments: &mut ScannedLog) -> io::Result<()> {
        let Some(mut last) = segments.last.take() else { return Ok(()) };
        last.index.seal(last.segment.base, last.end);
        // Corrupt ranges are not stored, so the next scan has to find them again.
        if self.report.corruption.last().is_none_or(|range| range.end <= last.segment.base) {
            last.index.times.seal(last.len);
        }
        if last.end > self.checkpoint.start_offset {
            self.save_changed_indexes(&mut last)?;
        }
        segments.sealed.push_back(last.to_sealed());
        Ok(())
    }

    /// Marks the log as possibly truncated if it may have gone further than the recovery point and the segments. `last`
    /// is the last segment.
    fn check_end(&mut self, last: Option<&ScannedSegment>) -> io::Result<()> {
        let Checkpoint { start_offset, recovery_point, closed_at, .. } = self.checkpoint;
        let known_end = last.map_or(recovery_point, |last| last.end.max(recovery_point));
        let has_lost_end = match (closed_at.filter(|_| self.was_clean), last) {
            (Some(clean_end), _) => known_end < clean_end,
            (None, None) => !self.report.created,
            // If the recovery point is the start offset, segments that end before it are left from `Log::restart_at`.
            (None, Some(last)) => last.end < recovery_point && start_offset < recovery_point && !last.has_corrupt_tail,
        };
        if !has_lost_end {
            return Ok(());
        }
        tracing::error!(
            path = %self.dir.display(), end = %known_end,
            "the last segment of this log is missing or too short. The log may be missing its newest records. This \
             replica fetches them from the leader, and does not lead while a complete replica could still return"
        );
        self.mark_possibly_truncated(known_end)
    }

    /// Notes that no file has a batch for offsets `from..to`, although they were synced. They become a corrupt range at
    /// the end of the segment before them, or in an empty segment.
    fn add_missing_range(&mut self, segments: &mut ScannedLog, from: Offset, to: Offset) -> io::Result<()> {
        let last = segments.last.take().map_or_else(|| self.empty_segment(from), Ok)?;
        segments.last = Some(ScannedSegment { end: to, ..last });
        self.note_corruption(from, to);
        Ok(())
    }

    fn empty_segment(&self, base: Offset) -> io::Result<ScannedSegment> {
        let segment = Segment::new(self.dir.clone(), base);
        self.disk.open(&segment.log_path(), OpenMode::Create)?.truncate(0)?;
        Ok(ScannedSegment { segment, index: Indexer::default(), end: base, len: 0, has_corrupt_tail: false })
    }

    fn note_corruption(&mut self, from: Offset, to: Offset) {
        let start = from.max(self.checkpoint.start_offset);
        if start < to {
            self.report.corruption.push(CorruptRange { start, end: to });
        }
    }

    /// Must be called before the log is truncated at `end`. If intact batches follow the truncation point, this writes
    /// the mark of a possible truncation to the disk, because the next scan finds no fault any more.
    fn prepare_cut(&mut self, end: Offset, good_after: bool) -> io::Result<()> {
        self.report.good_after_cut |= good_after;
        if !good_after {
            return Ok(());
        }
        reach::mark(Mark::LogPossiblyTruncated);
        self.mark_possibly_truncated(end)
    }

    /// Notes durably that the log may lack records from `end` on.
    fn mark_possibly_truncated(&mut self, end: Offset) -> io::Result<()> {
        if self.checkpoint.possibly_truncated_at.is_some_and(|known| known <= end) {
            return Ok(());
        }
        self.checkpoint = Checkpoint { possibly_truncated_at: Some(end), closed_at: None, ..self.checkpoint };
        self.checkpoint_file.write_durably(self.disk, self.checkpoint)?;
        self.disk.sync_dir_blocking(self.dir)
    }

    /// Makes the last segment the active one.
    fn finish_segments(&mut self, segments: ScannedLog) -> io::Result<(VecDeque<SealedSegment>, ActiveSegment)> {
        let ScannedLog { sealed, last: Some(mut last) } = segments else {
            return Err(io::Error::other("recovery made no segment"));
        };
        self.save_changed_indexes(&mut last)?;
        let file = self.disk.open(&last.segment.log_path(), OpenMode::ReadWrite)?;
        Ok((sealed, ActiveSegment::resume(last.segment, file, last.end, last.len, last.index)))
    }

    /// Writes the index files of a segment whose content has changed. On a full disk the segment goes without them.
    /// Reads then walk over its batches, and the next start builds the indexes again (T46).
    fn save_changed_indexes(&mut self, scanned: &mut ScannedSegment) -> io::Result<()> {
        let [_, offsets, times] = scanned.segment.paths();
        let mut are_saved = true;
        if index::OffsetIndex::load(self.disk, &offsets, u64::MAX)? != scanned.index.offsets {
            let saved = scanned.index.offsets.save(self.disk, &offsets, 0);
            are_saved &= self.handle_saved_index(saved, offsets)?;
        }
        if time_index::TimeIndex::load(self.disk, &times)? != scanned.index.times {
            let saved = scanned.index.times.save(self.disk, &times, 0);
            are_saved &= self.handle_saved_index(saved, times)?;
        }
        scanned.index.set_saved(are_saved);
        Ok(())
    }

    /// Notes that an index file has to be synced, or removes it if the disk was full. Returns whether it is there.
    fn handle_saved_index(&mut self, saved: io::Result<()>, path: PathBuf) -> io::Result<bool> {
        match saved {
            Err(error) if is_disk_full(&error) => {
                reach::mark(Mark::RecoveryOnFullDisk);
                remove_files(self.disk, &[path]).map(|()| false)
            }
            saved => {
                saved?;
                self.unsynced_indexes.push(path);
                Ok(true)
            }
        }
    }
}
