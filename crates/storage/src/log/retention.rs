//! Removes the oldest records, by retention or delete-records. Also starts new segments by age.
//!
//! **Invariants**
//! - The files of removed segments are deleted only once the new log start offset is durable. So a missing first
//!   segment always means corruption, and never a retention that a crash has interrupted.
//! - A checkpoint states a log start offset only once the producer states before it are durable (T30), because a
//!   checkpoint can reach the disk at any time. Only a bad disk or a corrupt batch lets the start move without them.
//!
//! **Example**: a log has one segment with the offsets 0 to 9, and all records are deleted. Readers see the start 10
//! immediately. The first sync makes the snapshot at offset 10 durable, while the checkpoint still has the start 0. The
//! second sync makes the start 10 durable, and deletes the segment. If a snapshot at or after the new start is durable
//! already, one sync is enough.

use std::sync::Arc;

use highwater_record::EpochHistory;
use highwater_types::reach::{self, Mark};
use highwater_types::{Offset, TimestampMs};

use super::Log;
use crate::disk;
use crate::error::LogError;
use crate::segment::SealedSegment;

/// The reason for which retention removed a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletionReason {
    /// Both the segment's newest timestamp and the arrival of its last record are older than `retention.ms`.
    Age,
    /// The log is larger than `retention.bytes`.
    Size,
}

/// A segment that retention has removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeletedSegment {
    pub base_offset: Offset,
    pub end_offset: Offset,
    pub bytes: u64,
    pub reason: DeletionReason,
}

impl Log {
    /// Returns a segment's greatest timestamp, unless it is missing, before 1970, in the future, or not known because
    /// the segment is corrupt.
    ///
    /// Example: a producer writes one timestamp in microseconds instead of milliseconds. If it counted, that record
    /// would keep its segment, and all later ones, for 50,000 years.
    fn usable_timestamp(&self, sealed: &SealedSegment, now: TimestampMs) -> Option<TimestampMs> {
        let is_corrupt = self.corruption.overlaps(sealed.base()..sealed.end);
        Some(sealed.max_timestamp).filter(|time| !is_corrupt && (TimestampMs::new(0)..=now).contains(time))
    }

    /// Returns the time of a segment's newest record: its timestamp, or else its arrival. `None` if neither is known.
    pub(super) fn sealed_record_time(&self, sealed: &SealedSegment, now: TimestampMs) -> Option<TimestampMs> {
        self.usable_timestamp(sealed, now).or_else(|| sealed.segment.arrival(&*self.disk).ok().flatten())
    }

    /// Returns whether both the newest timestamp of a segment and the arrival of its last record are older than
    /// `retention.ms`.
    fn has_expired(&self, sealed: &SealedSegment, now: TimestampMs) -> bool {
        let Some(retention_ms) = self.config.retention_ms else { return false };
        let is_old = |time: TimestampMs| {
            u64::try_from(now.get().saturating_sub(time.get())).is_ok_and(|age_ms| age_ms > retention_ms)
        };
        let timestamp = self.usable_timestamp(sealed, now);
        timestamp.is_none_or(is_old)
            && sealed.segment.arrival(&*self.disk).is_ok_and(|arrival| arrival.or(timestamp).is_some_and(is_old))
    }

    pub(super) fn is_roll_due(&self, now: TimestampMs) -> bool {
        self.has_active_segment_age(self.config.segment_ms, now)
    }

    fn has_active_segment_age(&self, age_ms: u64, now: TimestampMs) -> bool {
        let active = self.segments.active();
        let age = active.first_append_at.map_or(0, |first_append_at| now.get().saturating_sub(first_append_at.get()));
        active.len > 0 && u64::try_from(age).is_ok_and(|age| age >= age_ms)
    }

    /// Starts a new segment if the active one is older than `segment.ms`, or has waited long enough for compaction.
    /// Call this regularly, so that the records of an idle partition expire too. Returns whether a new segment was
    /// started.
    pub fn roll_if_due(&mut self, now: TimestampMs) -> Result<bool, LogError> {
        self.checked(|log| {
            log.check_open()?;
            let active = log.segments.active_mut();
            if active.len > 0 && active.first_append_at.is_none() {
                // The records were copied from a leader. Their `max.compaction.lag.ms` began when they were written
                // there.
                let has_lag_limit = log.config.compaction.is_some_and(|compaction| compaction.lag_max_ms.is_some());
                let written = active.first_timestamp.filter(|_| has_lag_limit);
                active.first_append_at = Some(written.map_or(now, |written| written.min(now)));
            }
            let awaits_compaction = log.dirty_wait_ms().is_some_and(|wait| log.has_active_segment_age(wait, now));
            if !log.is_roll_due(now) && !awaits_compaction {
                return Ok(false);
            }
            match log.roll() {
                // Disk space or file descriptors ran out, which will pass: the segment stays the active one until the
                // next call.
                Err(error) if disk::is_shortage(&error) => Ok(false),
                rolled => log.check_io(rolled).map(|()| true),
            }
        })
    }

    /// Removes the [expired segments](Self::expired_segments). The files are deleted by syncs, so request one if
    /// anything is returned.
    pub fn apply_retention(
        &mut self,
        now: TimestampMs,
        high_watermark: Offset,
    ) -> Result<Vec<DeletedSegment>, LogError> {
        self.checked(|log| {
            let expired = log.expired_segments(now, high_watermark)?;
            if let Some(last) = expired.last().filter(|last| last.end_offset > log.start.offset()) {
                log.set_start(last.end_offset)?;
            }
            Ok(expired)
        })
    }

    /// Returns the oldest segments that exceed the retention by age or size, and removes nothing. Only whole segments
    /// below the high watermark expire. If all records of the active segment are too old, it is sealed first.
    pub fn expired_segments(
        &mut self,
        now: TimestampMs,
        high_watermark: Offset,
    ) -> Result<Vec<DeletedSegment>, LogError> {
        self.checked(|log| {
            log.check_open()?;
            let active = log.segments.active();
            if active.len > 0 && active.end <= high_watermark && log.has_expired(&log.segments.active_as_sealed(), now)
            {
                match log.roll() {
                    // Disk space or file descriptors ran out: keep the segment, and seal it once that has passed.
                    Err(error) if disk::is_shortage(&error) => {}
                    rolled => log.check_io(rolled)?,
                }
            }
            let mut size = log.size_bytes();
            let mut deleted = Vec::new();
            for sealed in log.segments.sealed().iter().take_while(|sealed| sealed.end <= high_watermark) {
                let too_large = log.config.retention_bytes.is_some_and(|limit| size - sealed.len >= limit);
                let reason = if log.has_expired(sealed, now) {
                    DeletionReason::Age
                } else if too_large {
                    DeletionReason::Size
                } else {
                    break;
                };
                size -= sealed.len;
                let base_offset = sealed.base();
                let end_offset = sealed.end;
                let bytes = sealed.len;
                deleted.push(DeletedSegment { base_offset, end_offset, bytes, reason });
            }
            Ok(deleted)
        })
    }

    /// Moves the log start offset up, because of delete-records or because the leader's has moved. Readers no longer
    /// get the records before it, and their files are deleted by the next syncs. An offset below the current start
    /// changes nothing.
    pub fn advance_start(&mut self, offset: Offset) -> Result<(), LogError> {
        self.checked(|log| {
            log.check_open()?;
            if offset > log.end_offset() {
                return Err(LogError::OffsetOutOfRange {
                    asked: offset,
                    start: log.start.offset(),
                    end: log.end_offset(),
                });
            }
            if offset <= log.start.offset() {
                return Ok(());
            }
            log.create_files()?;
            if offset == log.end_offset() {
                match log.roll() {
                    // Disk space or file descriptors ran out: the records before the start stay in their file until the
                    // segment can be sealed.
                    Err(error) if disk::is_shortage(&error) => {}
                    rolled => log.check_io(rolled)?,
                }
            }
            log.set_start(offset)
        })
    }

    /// Returns whether the log start offset has moved, and a sync has yet to make that durable or to remove segments.
    /// That can take several syncs, so ask after each one, and request another. A deferred sync does not count, because
    /// it needs a pause first.
    pub fn has_unsynced_start(&self) -> bool {
        self.start.awaits_sync() && self.sync.has_unsynced_checkpoint() && !self.has_deferred_sync()
    }

    fn set_start(&mut self, start: Offset) -> Result<(), LogError> {
        reach::mark_if(
            self.producers.states.oldest_open().is_some_and(|first| first < start),
            Mark::OpenTransactionDeleted,
        );
        self.start.advance_to(start);
        self.high_watermark = self.high_watermark.max(start);
        self.producers.on_start_moved(start);
        let segments = self.segments.sealed().len();
        while let Some(first) = self.segments.pop_oldest_below(start) {
            self.start.add_removal(&first);
        }
        if self.segments.sealed().len() < segments {
            // The removed records can't be read again, and the last snapshot may have become corrupt since (T30).
            let _ = self.write_producer_snapshot();
        }
        if self.has_durable_snapshot_from(start) {
            self.start.state_current();
        }
        self.corruption.truncate_before(start);
        // The file of the leader epochs is not changed, because the start offset in the checkpoint says the same.
        let mut epochs = EpochHistory::clone(&self.epochs);
        if epochs.truncate_before(start) {
            self.epochs = Arc::new(epochs);
        }
        self.write_checkpoint_to_sync()
    }
}
