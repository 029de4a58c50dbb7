//! The log's part in compaction: it chooses the segments that may be cleaned, and swaps in the rewritten ones. The work
//! in between is done in [`crate::compaction`].

use std::io;
use std::sync::{Arc, Weak};

use highwater_record::EpochHistory;
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, TimestampMs};

use super::Log;
use super::producers::epoch_before;
use crate::compaction::{
    self, Cleaned, Compacted, CompactionError, CompactionJob, CompactionLimits, CompactionNeed, PassPlan, Rewritten,
    Settlement,
};
use crate::disk::Disk;
use crate::error::LogError;
use crate::segment::SealedSegment;

/// Passes that are due only because of their records' age read no more of a log on average: about 1 MB/s.
const AGED_BYTES_PER_MS: u64 = 1000;

/// The state of a log's compaction.
#[derive(Default)]
pub(super) struct CompactionState {
    /// A compaction pass has completed, in this run of the process or an earlier one.
    has_run: bool,
    /// No key has two values below this offset, as far as is known.
    cleaned_to: Offset,
    /// See [`Compacted::expires_at`].
    expires_at: Option<TimestampMs>,
    /// When the last pass of this process began.
    began_at: Option<TimestampMs>,
    /// Segments below this offset may have been rewritten. So no recovery point may be written down that is lower: a
    /// rewritten batch could reach across it.
    rewritten_to: Offset,
    /// The lowest offset from which on the log was truncated or repaired since the current pass began.
    changed_from: Option<Offset>,
    /// A pass is running as long as this can be upgraded.
    running: Weak<()>,
    /// Swaps whose old files may still have to be removed.
    unsettled: Vec<Arc<Settlement>>,
}

impl CompactionState {
    /// Reads what the last pass noted in the log's directory. It is ignored if the log was truncated and rewritten
    /// since.
    pub(super) fn load(
        disk: &dyn Disk,
        dir: &std::path::Path,
        epochs: &EpochHistory,
        (end, recovery_point): (Offset, Offset),
    ) -> io::Result<Self> {
        let saved = compaction::load_cleaned(disk, dir)?;
        let holds = |Cleaned { to, epoch, .. }: &Cleaned| {
            *to <= end && [*epoch, LeaderEpoch::NONE].contains(&epoch_before(epochs, *to))
        };
        Ok(Self {
            has_run: saved.is_some(),
            cleaned_to: saved.filter(holds).map_or(Offset::ZERO, |cleaned| cleaned.to),
            expires_at: saved.and_then(|cleaned| cleaned.expires_at),
            rewritten_to: recovery_point.min(end),
            ..Self::default()
        })
    }

    /// The log was truncated to `end`, or repaired from there on.
    fn mark_dirty_from(&mut self, end: Offset) {
        self.cleaned_to = self.cleaned_to.min(end);
        self.changed_from = Some(self.changed_from.map_or(end, |cut| cut.min(end)));
    }

    /// The lowest recovery point that may be written down, provided that the log is durable up to there.
    pub(super) fn recovery_point_min(&self) -> Offset {
        self.rewritten_to
    }
}

impl Log {
    /// Returns how much a pass would have to clean now. `None` if the topic is not compacted, or if nothing can be
    /// cleaned.
    pub fn compaction_need(&self, limits: &CompactionLimits) -> Option<CompactionNeed> {
        let config = self.config.compaction?;
        let segments = self.compactable_segments(limits)?;
        let bytes = |segments: &mut dyn Iterator<Item = &SealedSegment>| segments.map(|sealed| sealed.len).sum::<u64>();
        let is_dirty = |sealed: &&SealedSegment| sealed.end > self.compaction.cleaned_to.max(self.start.offset());
        let clean_bytes = bytes(&mut segments.iter().filter(|sealed| !is_dirty(sealed)));
        let dirty_bytes = bytes(&mut segments.iter().filter(is_dirty));
        // A pass that stopped short of the clean part's end would forget the tombstones there.
        if limits.all_in_sync
            && self.compaction.expires_at.is_some_and(|at| at <= limits.now)
            && segments.last()?.end >= self.compaction.cleaned_to
        {
            return Some(CompactionNeed { clean_bytes, dirty_bytes, is_overdue: true });
        }
        let first = segments.iter().find(is_dirty)?;
        // After a restart it is not known when the segment was begun. Its newest record tells its age then.
        let written =
            first.first_append_at.or_else(|| self.sealed_record_time(first, limits.now)).unwrap_or(first.max_timestamp);
        let has_passed = |since: TimestampMs, ms: u64| {
            u64::try_from(limits.now.get().saturating_sub(since.get())).is_ok_and(|age| age >= ms)
        };
        let wait_ms = self.dirty_wait_ms()?;
        // Timestamps can be old from the start, so the time since the last pass counts too.
        let has_waited = has_passed(written, config.lag_min_ms.saturating_add(wait_ms))
            && self.compaction.began_at.is_none_or(|began_at| has_passed(began_at, wait_ms));
        let is_overdue = has_waited || config.lag_max_ms.is_some_and(|lag| has_passed(written, lag));
        Some(CompactionNeed { clean_bytes, dirty_bytes, is_overdue })
    }

    /// Returns the age at which dirty records are compacted however few they are, so that the tombstones among them
    /// take effect. That is `delete.retention.ms`, or longer for a large log. `None` if the topic is not compacted.
    pub(super) fn dirty_wait_ms(&self) -> Option<u64> {
        Some(self.config.compaction?.delete_retention_ms.max(self.size_bytes() / AGED_BYTES_PER_MS))
    }

    /// Returns the segments that a pass may clean, from the log's first one on. [`crate::compaction`] has the rules.
    /// `None` if there is no such segment, or if corruption, a repair job or another pass is in the way.
    fn compactable_segments(&self, limits: &CompactionLimits) -> Option<Vec<SealedSegment>> {
        let config = self.config.compaction?;
        let usable = self.check_open().is_ok() && !self.config.status.is_full();
        if !usable || !self.corruption.is_empty() || self.producers.has_gaps() || self.running_repair.is_some() {
            return None;
        }
        if self.compaction.running.upgrade().is_some() {
            return None;
        }
        let synced = self.sync.flushed().min(self.checkpoint.recovery_point_after_crash());
        let bound = self.stable_end(limits).min(synced);
        let lag = i64::try_from(config.lag_min_ms).unwrap_or(i64::MAX);
        let newest = limits.now.get().saturating_sub(lag);
        let is_old = |sealed: &SealedSegment| {
            lag == 0 || self.sealed_record_time(sealed, limits.now).unwrap_or(sealed.max_timestamp).get() <= newest
        };
        let may_be_cleaned = |sealed: &&SealedSegment| sealed.end <= bound && is_old(sealed);
        let segments: Vec<SealedSegment> = self.segments.sealed().iter().take_while(may_be_cleaned).cloned().collect();
        (!segments.is_empty()).then_some(segments)
    }

    /// Returns the offset below which all records are committed, and all transactions have ended.
    fn stable_end(&self, limits: &CompactionLimits) -> Offset {
        let high_watermark = limits.high_watermark.min(self.high_watermark);
        high_watermark.min(self.producers.states.first_unstable_offset(high_watermark).unwrap_or(Offset::MAX))
    }

    /// Begins a pass. Returns `None` if there is nothing to clean, or if another pass is running.
    pub fn begin_compaction(&mut self, limits: CompactionLimits) -> Option<CompactionJob> {
        self.checked(|log| {
            log.compaction_need(&limits)?;
            let segments = log.compactable_segments(&limits)?;
            let end = segments.last()?.end;
            let running = Arc::new(());
            log.compaction.running = Arc::downgrade(&running);
            log.compaction.changed_from = None;
            log.compaction.began_at = Some(limits.now);
            log.compaction.unsettled.retain(|settlement| !settlement.is_done());
            Some(CompactionJob::new(PassPlan {
                disk: log.disk.clone(),
                dir: log.dir.clone(),
                dirty_from: log.compaction.cleaned_to.max(log.start.offset()),
                segments,
                epochs: log.epochs.clone(),
                producers: log.producers.states.describe().iter().map(|known| known.producer_id).collect(),
                batches_to_keep: log.producers.states.batches_to_keep(end),
                aborted: log.producers.states.aborted_in(Offset::ZERO, end),
                unsettled: log.compaction.unsettled.clone(),
                segment_bytes: log.config.segment_bytes,
                merge_window_ms: log.config.retention_ms.map(|_| log.config.segment_ms),
                index_interval_bytes: log.config.index_interval_bytes,
                delete_retention_ms: log.config.compaction?.delete_retention_ms,
                keeps_last_record: end >= log.stable_end(&limits) && log.config.compaction?.lag_max_ms.is_none(),
                limits,
                _running: running,
            }))
        })
    }

    /// Replaces the old segments by the rewritten one. This renames files, without an fsync. If the log has changed
    /// there since the pass read it, nothing is replaced, and the inner `Err` gives `rewritten` back.
    pub fn swap_compacted(&mut self, rewritten: Rewritten) -> Result<Result<Arc<Settlement>, Rewritten>, LogError> {
        self.checked(|log| {
            log.check_open()?;
            let Some(place) = log.index_of_replaced(&rewritten) else {
                reach::mark(Mark::CompactionOutdated);
                return Ok(Err(rewritten));
            };
            rewritten.old.iter().for_each(|old| old.segment.mark_replaced());
            for (from, to) in &rewritten.renames {
                if let Err(error) = log.disk.rename(from, to) {
                    log.fail_after("renaming a segment of", &error);
                    return Err(LogError::Io(error));
                }
            }
            let settlement = Arc::new(rewritten.settlement());
            let end = rewritten.new.end;
            reach::mark_if(!rewritten.removed_markers.is_empty(), Mark::MarkersCompacted);
            log.on_markers_removed(&rewritten.removed_markers);
            // The cache still has the removed records, also aborted ones that readers are no longer told to skip.
            log.cache.forget_before(end);
            log.segments.replace_sealed(place..place + rewritten.old.len(), rewritten.new);
            log.segments.check_contiguous(log.partition, place.saturating_sub(1)..place + 1);
            log.compaction.rewritten_to = log.compaction.rewritten_to.max(end);
            log.compaction.unsettled.retain(|settlement| !settlement.is_done());
            log.compaction.unsettled.push(settlement.clone());
            Ok(Ok(settlement))
        })
    }

    /// Returns the index of the first segment to be replaced. `None` if these segments are corrupt, or are not the ones
    /// any more that were rewritten.
    fn index_of_replaced(&self, rewritten: &Rewritten) -> Option<usize> {
        let first = rewritten.old.first()?;
        let is_corrupt = self.corruption.overlaps(first.base()..rewritten.new.end);
        if is_corrupt || self.running_repair.is_some() {
            return None;
        }
        let place = self.segments.sealed().iter().position(|sealed| Arc::ptr_eq(&sealed.segment, &first.segment))?;
        let mut now = self.segments.sealed().iter().skip(place);
        let same = rewritten
            .old
            .iter()
            .all(|old| now.next().is_some_and(|now| Arc::ptr_eq(&now.segment, &old.segment) && now.len == old.len));
        same.then_some(place)
    }

    /// Takes the result of a pass. Corruption that the pass found is noted, so that it gets repaired. If a swap failed
    /// halfway, it is not known which files the disk has, so the data directory goes offline (T44). If it only lacked a
    /// file descriptor, the device is not at fault, and this log has to be opened again.
    pub fn finish_compaction(&mut self, result: &Result<Compacted, CompactionError>) {
        self.checked(|log| {
            log.replace_outdated_snapshots();
            match result {
                Ok(done) if done.is_whole => {
                    log.compaction.has_run = true;
                    log.compaction.expires_at = done.expires_at;
                    let cut = log.compaction.changed_from.unwrap_or(Offset::MAX);
                    log.compaction.cleaned_to = log.compaction.cleaned_to.max(done.cleaned_to.min(cut));
                }
                Ok(_) | Err(CompactionError::Batch(_) | CompactionError::Io(_) | CompactionError::Log(_)) => {}
                // The pass has read a file that was truncated under it.
                Err(CompactionError::Corrupt(range))
                    if log.compaction.changed_from.is_some_and(|cut| cut < range.end) => {}
                Err(CompactionError::Corrupt(range)) => {
                    reach::mark(Mark::CorruptionFoundByCompaction);
                    log.note_corruption(*range);
                }
                Err(CompactionError::Unsettled(error)) if crate::disk::is_out_of_descriptors(error) => {
                    log.fail_after("compacting", error);
                }
                Err(error @ CompactionError::Unsettled(_)) => {
                    log.fail(&format!("compacting {}: {error}", log.dir.display()));
                }
            }
        });
    }

    /// Returns whether compaction may have removed records or markers from the middle of the log.
    pub(super) fn may_be_compacted(&self) -> bool {
        self.compaction.has_run || self.config.was_compacted || self.config.compaction.is_some()
    }

    /// The offset up to which the log is clean: below it no key has two values.
    pub fn cleaned_to(&self) -> Offset {
        self.compaction.cleaned_to
    }

    /// Prepares a truncation to `end`. First removes the old files that a swap has left behind, because new segments
    /// may get their names. Blocks on fsyncs if there was a swap just before.
    pub(super) fn prepare_truncation(&mut self, end: Offset) -> io::Result<()> {
        self.settle_compaction()?;
        self.compaction.mark_dirty_from(end);
        self.note_replaced_from(end);
        self.compaction.rewritten_to = self.compaction.rewritten_to.min(end);
        Ok(())
    }

    /// Removes the old files of all swaps. Blocks on fsyncs if there are any.
    pub(super) fn settle_compaction(&mut self) -> io::Result<()> {
        for settlement in &self.compaction.unsettled {
            settlement.settle(&*self.disk)?;
        }
        self.compaction.unsettled.clear();
        Ok(())
    }

    /// Notes that the log was repaired from `start` on. A running pass may have read the corrupt bytes.
    pub(super) fn note_repaired_from(&mut self, start: Offset) {
        self.compaction.mark_dirty_from(start);
        self.note_replaced_from(start);
    }

    #[cfg(test)]
    pub(crate) fn compaction_limits(&self, now: i64) -> CompactionLimits {
        CompactionLimits {
            high_watermark: self.high_watermark,
            now: TimestampMs::new(now),
            latest: TimestampMs::new(now),
            all_in_sync: true,
            keys_max: 1 << 20,
        }
    }
}
