//! Builds the two indexes of a segment, and keeps them small.
//!
//! The indexes of each active segment are in memory, and a start reads them. So they have at most [`ENTRIES_MAX`]
//! entries, however large the segment is. Old entries are thinned out, and the newest ones keep their interval, because
//! truncations, recovery and most consumers look there.
//!
//! Example: a segment has 256 MiB, and the interval is 16 KiB. Its last 4 MiB have an entry for each interval. The
//! entries before them are up to 1 MiB apart, so a consumer that seeks there first scans so many headers.

use std::io;

use highwater_record::BatchHeader;
use highwater_types::{Offset, TimestampMs};

use crate::disk::Disk;
use crate::index::{self, OffsetEntry, OffsetIndex};
use crate::segment::{SealedSegment, Segment};
use crate::time_index::{self, TimeEntry, TimeIndex};

/// The most entries of an offset index. With the time index, they take 24 KiB of memory.
pub(crate) const ENTRIES_MAX: usize = 1024;
/// The number of newest entries that thinning leaves as they are.
const NEWEST_KEPT: usize = ENTRIES_MAX / 4;
/// The most older entries that thinning leaves.
const OLDER_KEPT_MAX: usize = ENTRIES_MAX / 2;

/// Builds both indexes of a segment while its batches are appended or read.
#[derive(Default)]
pub(crate) struct Indexer {
    pub(crate) offsets: OffsetIndex,
    pub(crate) times: TimeIndex,
    pub(crate) max_timestamp: Option<TimestampMs>,
    bytes_since_entry: u64,
    /// The numbers of entries of the two indexes that are in their files.
    saved: (usize, usize),
}

impl Indexer {
    /// Loads the indexes from their files. Entries of the offset index that go beyond the time index are dropped.
    pub(crate) fn load(disk: &dyn Disk, segment: &Segment, len: u64) -> io::Result<Self> {
        let mut offsets = OffsetIndex::load(disk, &segment.path(index::EXTENSION), len)?;
        let times = TimeIndex::load(disk, &segment.path(time_index::EXTENSION))?;
        offsets.truncate_after(times.last().map_or(0, |entry| entry.relative));
        let max_timestamp = times.last().map(|entry| entry.max_timestamp);
        let saved = (offsets.len(), times.len());
        let mut this = Self { offsets, times, max_timestamp, bytes_since_entry: 0, saved };
        if this.offsets.len() > ENTRIES_MAX {
            this.thin_out();
        }
        Ok(this)
    }

    /// Loads the indexes of a segment that is to be appended to again. Its newest time is known even without them.
    pub(crate) fn load_sealed(disk: &dyn Disk, sealed: &SealedSegment) -> io::Result<Self> {
        let index = Self::load(disk, &sealed.segment, sealed.len)?;
        Ok(Self { max_timestamp: Some(sealed.max_timestamp), ..index })
    }

    /// Adds the batch at `position`, which follows the one that was added last. `interval` is the number of bytes
    /// between two entries.
    pub(crate) fn add(&mut self, base: Offset, header: &BatchHeader, position: u64, interval: u32) {
        if self.bytes_since_entry >= u64::from(interval) && position > 0 {
            if self.offsets.len() >= ENTRIES_MAX {
                self.thin_out();
            }
            let relative = header.base_offset.distance_from(base) as u32;
            self.offsets.push(OffsetEntry { relative, position: position as u32 });
            if let Some(max_timestamp) = self.max_timestamp {
                self.times.push(TimeEntry { max_timestamp, relative });
            }
            self.bytes_since_entry = 0;
        }
        self.bytes_since_entry += header.total_len() as u64;
        self.max_timestamp = self.max_timestamp.max(Some(header.max_timestamp));
    }

    fn thin_out(&mut self) {
        let older = self.offsets.len() - NEWEST_KEPT;
        let first_new = self.offsets.entries()[older];
        let distance_min = first_new.position.div_ceil(OLDER_KEPT_MAX as u32);
        let mut previous = 0;
        self.offsets.retain(|entry| {
            let stays = entry.position >= first_new.position || entry.position - previous >= distance_min;
            previous = if stays { entry.position } else { previous };
            stays
        });
        let kept = self.offsets.entries();
        let has_offset = |relative| kept.binary_search_by_key(&relative, |entry| entry.relative).is_ok();
        self.times.retain(|entry| entry.relative >= first_new.relative || has_offset(entry.relative));
        self.set_saved(false);
    }

    /// Says whether the files have all entries. Otherwise the next [save](Self::save) rewrites them.
    pub(crate) fn set_saved(&mut self, are_saved: bool) {
        self.saved = if are_saved { (self.offsets.len(), self.times.len()) } else { (0, 0) };
    }

    /// Writes the entries that are not in the files of `segment` yet.
    pub(crate) fn save(&mut self, disk: &dyn Disk, segment: &Segment) -> io::Result<()> {
        if self.offsets.len() > self.saved.0 {
            self.offsets.save(disk, &segment.path(index::EXTENSION), self.saved.0)?;
            self.saved.0 = self.offsets.len();
        }
        if self.times.len() > self.saved.1 {
            self.times.save(disk, &segment.path(time_index::EXTENSION), self.saved.1)?;
            self.saved.1 = self.times.len();
        }
        Ok(())
    }

    /// Removes what the indexes say of batches from `position` on. `end` is the offset of the first of them.
    pub(crate) fn truncate(&mut self, base: Offset, end: Offset, position: u64) {
        self.offsets.truncate(position);
        self.times.truncate(end.distance_from(base));
        self.bytes_since_entry = position - self.offsets.floor(base, end).1;
        self.set_saved(false);
    }

    /// Adds the last entry of the time index: how new the whole segment is. `end` is the segment's end offset.
    pub(crate) fn seal(&mut self, base: Offset, end: Offset) {
        let relative = end.distance_from(base) as u32;
        let known = self.times.last().is_some_and(|last| last.relative >= relative);
        if let (Some(max_timestamp), false) = (self.max_timestamp, known) {
            self.times.push(TimeEntry { max_timestamp, relative });
        }
    }
}
