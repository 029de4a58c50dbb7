//! Searches for the record with the newest timestamp. The result is exact, although timestamps may decrease within a
//! log, and although the newest record of a segment may lie where the reader must not see it.

use std::sync::Arc;

use highwater_types::{Offset, TimestampMs};

use super::Log;
use super::read::{BatchLimit, SearchError, TimestampFound, next_visible_batch, search_segment};
use crate::disk::{self, Disk};
use crate::error::{CorruptRange, ReadError};
use crate::index::{self, OffsetIndex};
use crate::scan::Scanner;
use crate::segment::{BatchPosition, SealedSegment, locate_batch};
use crate::time_index::{self, TimeIndex};

/// The newest record in the part of a segment that the reader can see, as the time index has it: a record before `end`
/// with the timestamp `newest`. That record may lie before the log's start, though.
#[derive(Clone, Copy)]
struct NewestByIndex {
    newest: TimestampMs,
    /// A batch from which a search for that record can begin.
    search_from: BatchPosition,
    end: Offset,
    /// A batch from which a scan of the records from `end` on can begin.
    scan_from: BatchPosition,
}

impl NewestByIndex {
    fn look_up(
        sealed: &SealedSegment,
        times: &TimeIndex,
        offsets: &OffsetIndex,
        first: Offset,
        below: Offset,
    ) -> Option<Self> {
        let base = sealed.base();
        let (newest, end) = if sealed.end <= below {
            (sealed.max_timestamp, sealed.end)
        } else {
            let entry = times.last_before(base, below)?;
            (entry.max_timestamp, base.plus(entry.relative.into()))
        };
        let search_from = offsets.floor(base, times.search_start(base, newest).max(first));
        Some(Self { newest, search_from, end, scan_from: offsets.floor(base, end) })
    }
}

/// A search for the newest record. Run it outside the log's lock.
pub struct NewestSearch {
    disk: Arc<dyn Disk>,
    /// The segments that may hold the record, the newest first. The second value is what the index says; it is known
    /// beforehand for the active segment only, whose index is in memory.
    segments: Vec<(SealedSegment, Option<Option<NewestByIndex>>)>,
    start: Offset,
    below: Offset,
    /// The first known corrupt range before the limit.
    corruption: Option<CorruptRange>,
}

impl NewestSearch {
    /// Returns the record with the greatest timestamp from the log's start up to the limit. If several have it, returns
    /// the first of them. Fails if some of these records are corrupt, because they may be the newest.
    pub async fn run(self, limit: BatchLimit) -> Result<Option<TimestampFound>, ReadError> {
        if let Some(range) = self.corruption {
            return Err(ReadError::Corrupt(range));
        }
        let mut best = None;
        for (sealed, indexed) in self.segments {
            // No record of the segment is newer than this, so perhaps the segment need not be read.
            let upper = TimestampFound { offset: sealed.base(), timestamp: sealed.max_timestamp };
            if newer_of(best, Some(upper)) == best && best.is_some() {
                continue;
            }
            let (disk, limit) = (Arc::clone(&self.disk), limit.clone());
            let segment = sealed.segment.clone();
            let first = self.start;
            let below = self.below;
            let found =
                disk::run_on(&*self.disk, move || newest_in_segment(&*disk, &sealed, indexed, first, below, &limit))
                    .await;
            let found = found.unwrap_or_else(|error| Err(error.into())).map_err(|error| error.in_segment(&segment))?;
            best = newer_of(best, found);
        }
        Ok(best)
    }
}

/// Returns the newer record. If both have the same timestamp, returns the one with the lower offset.
fn newer_of(one: Option<TimestampFound>, other: Option<TimestampFound>) -> Option<TimestampFound> {
    let key = |found: &TimestampFound| (found.timestamp, std::cmp::Reverse(found.offset));
    one.into_iter().chain(other).max_by_key(key)
}

fn newest_in_segment(
    disk: &dyn Disk,
    sealed: &SealedSegment,
    indexed: Option<Option<NewestByIndex>>,
    first: Offset,
    below: Offset,
    limit: &BatchLimit,
) -> Result<Option<TimestampFound>, SearchError> {
    let indexed = match indexed {
        Some(indexed) => indexed,
        None => {
            let times = TimeIndex::load(disk, &sealed.segment.path(time_index::EXTENSION))?;
            let offsets = OffsetIndex::load(disk, &sealed.segment.path(index::EXTENSION), sealed.len)?;
            NewestByIndex::look_up(sealed, &times, &offsets, first, below)
        }
    };
    let mut found = None;
    let mut scan_from = (sealed.base(), 0);
    if let Some(indexed) = indexed {
        let end = indexed.end.min(below);
        // The record that the index refers to may lie before the log's start. It may have been removed by compaction.
        // Then the whole segment is scanned.
        if let Some(one) = search_segment(disk, sealed, Some(indexed.search_from), indexed.newest, first..end, limit)? {
            found = Some(one);
            scan_from = indexed.scan_from;
        }
        if found.is_some() && end >= sealed.end.min(below) {
            return Ok(found);
        }
    }
    Ok(newer_of(found, newest_by_scan(disk, sealed, scan_from, first, below, limit)?))
}

/// Finds the newest record from the batch at `from` on, by looking at every batch. `from` may be a wrong index entry.
fn newest_by_scan(
    disk: &dyn Disk,
    sealed: &SealedSegment,
    from: BatchPosition,
    first: Offset,
    below: Offset,
    limit: &BatchLimit,
) -> Result<Option<TimestampFound>, SearchError> {
    let file = sealed.segment.file(disk)?;
    let from =
        locate_batch(&*file, (sealed.base(), sealed.end), sealed.len, &[from], from.0)?.unwrap_or_else(|stop| stop);
    let mut scanner = Scanner::new(&*file, from.1, from.0, sealed.len).with_end_offset(Some(sealed.end));
    let mut best: Option<TimestampFound> = None;
    while let Some((header, position)) = next_visible_batch(&mut scanner, sealed.end, first..below, limit)? {
        if header.record_count > 0 && best.is_none_or(|best| header.max_timestamp > best.timestamp) {
            let records = limit.records(scanner.batch_bytes(position, &header)?)?;
            best = records
                .filter(|record| (first..below).contains(&record.offset))
                .map(|record| TimestampFound { offset: record.offset, timestamp: record.timestamp })
                .fold(best, |best, one| newer_of(best, Some(one)));
        }
    }
    Ok(best)
}

impl Log {
    /// Plans a search for the newest record below offset `below`.
    pub fn newest_record(&self, below: Offset) -> NewestSearch {
        let active = self.segments.active_as_sealed();
        let start = self.start.offset();
        let all = self.segments.sealed().iter().chain(std::iter::once(&active));
        let visible = all.filter(|sealed| sealed.end > start && sealed.base() < below && sealed.len > 0);
        let mut segments: Vec<_> = visible
            .map(|sealed| {
                let known = &self.segments.active().index;
                let is_active = self.segments.is_active(sealed);
                let indexed =
                    is_active.then(|| NewestByIndex::look_up(sealed, &known.times, &known.offsets, start, below));
                (sealed.clone(), indexed)
            })
            .collect();
        segments.sort_by_key(|(sealed, _)| (std::cmp::Reverse(sealed.max_timestamp), sealed.base()));
        let corruption = self.corruption().filter(|range| range.start < below);
        NewestSearch { disk: Arc::clone(&self.disk), segments, start, below, corruption }
    }
}
