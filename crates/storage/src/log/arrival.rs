//! The time at which the records of a segment arrived in the cluster, from which retention counts.
//!
//! Each segment has one such time: that of its last record. It is stored as the modification time of the segment's
//! file. The kernel sets that with each write, so it is set explicitly only if the machine's clock is wrong, or if the
//! records are older than their copy.
//!
//! **Example**: records dated January 1 arrive on March 1, in a topic that keeps them for 7 days. On March 5 the
//! partition moves to another broker. The leader states the arrival with the records, and the new replica sets the time
//! of its file to March 1. Whichever replica leads deletes them on March 8.

use std::io;

use highwater_types::{Offset, TimestampMs};

use super::Log;
use crate::disk;
use crate::error::LogError;
use crate::segment::{FILE_TIME_ERROR_MS, Segment};

/// Arrival times count as different if they are further apart than this.
const ARRIVAL_TOLERANCE_MS: i64 = 60_000;

/// The arrival of the records from some offset to the end of their segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SegmentArrival {
    /// None of the records has arrived later. `None`: not known.
    pub arrived_at: Option<TimestampMs>,
    /// The offset is the first one of the segment.
    pub begins_segment: bool,
}

impl Log {
    /// Notes when the records from `from` on have arrived, which were just appended. `file_time` is the machine's wall
    /// clock. Without `arrived_at`, they count as arriving at the next [review](Self::review_arrivals).
    pub fn note_arrival(&mut self, from: Offset, arrived_at: Option<TimestampMs>, file_time: TimestampMs) {
        self.checked(|log| {
            if from >= log.end_offset() {
                return;
            }
            let Some(arrived_at) = arrived_at else {
                log.unknown_arrival_from = log.unknown_arrival_from.min(from);
                return;
            };
            let is_file_time_wrong = arrived_at.get().abs_diff(file_time.get()) > FILE_TIME_ERROR_MS.unsigned_abs();
            for segment in log.segments.with_records_from(from) {
                segment.set_arrival(arrived_at);
                if is_file_time_wrong {
                    log.store_arrival(segment);
                }
            }
        });
    }

    /// Sets the arrival times that are unknown or in the future to `now`. Call it before retention, with a time that is
    /// known not to be too early.
    pub fn review_arrivals(&mut self, now: TimestampMs) {
        self.checked(|log| {
            let unknown_from = std::mem::replace(&mut log.unknown_arrival_from, Offset::MAX);
            let limit = TimestampMs::new(now.get().saturating_add(ARRIVAL_TOLERANCE_MS));
            let active = log.segments.active_mut();
            if active.first_append_at > Some(limit) {
                active.first_append_at = Some(now);
            }
            let future = log.segments.with_records_from(Offset::ZERO).filter(|it| it.loaded_arrival() > Some(limit));
            for segment in log.segments.with_records_from(unknown_from).chain(future) {
                segment.set_arrival(now);
                log.store_arrival(segment);
            }
        });
    }

    /// Returns the arrival of the records from `offset` to the end of their segment.
    pub fn arrival_at(&self, offset: Offset) -> SegmentArrival {
        let (segment, segment_end) = self.segments.segment_and_end(offset);
        let is_known = segment_end <= self.unknown_arrival_from;
        let arrived_at = if is_known { segment.arrival(&*self.disk).ok().flatten() } else { None };
        SegmentArrival { arrived_at, begins_segment: segment.base == offset }
    }

    /// Returns the end of the segment that has `offset`.
    pub fn segment_end(&self, offset: Offset) -> Offset {
        self.segments.segment_and_end(offset).1
    }

    /// Starts a new segment if the `next` records of the leader begin one, and have arrived later than those before.
    /// In one segment, the earlier records would be kept for as long as the later ones.
    pub fn roll_with_leader(&mut self, next: SegmentArrival) -> Result<(), LogError> {
        self.checked(|log| {
            let Some(arrived_at) = next.arrived_at.filter(|_| next.begins_segment) else { return Ok(()) };
            log.check_open()?;
            let is_earlier = |own: TimestampMs| own.get().saturating_add(ARRIVAL_TOLERANCE_MS) < arrived_at.get();
            if !log.arrival_at(log.end_offset()).arrived_at.is_some_and(is_earlier) {
                return Ok(());
            }
            match log.roll() {
                // Disk space or file descriptors ran out: the records share a segment, and are only kept for longer.
                Err(error) if disk::is_shortage(&error) => Ok(()),
                rolled => log.check_io(rolled),
            }
        })
    }

    fn store_arrival(&self, segment: &Segment) {
        let stored: io::Result<()> = segment.file(&*self.disk).and_then(|file| segment.store_arrival(&*file));
        if let Err(error) = stored {
            // The time is still in memory. After a restart, that of the last write counts.
            tracing::debug!(path = %segment.log_path().display(), %error, "the time of a segment could not be set");
        }
    }
}
