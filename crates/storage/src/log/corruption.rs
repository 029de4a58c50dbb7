//! The offsets of a log whose records are corrupt or missing.

use std::ops::Range;

use highwater_types::{Offset, TopicPartition, invariant};

use crate::error::CorruptRange;

/// The known corrupt ranges of a log. They are in ascending order, and none of them is empty.
pub(super) struct Corruption {
    ranges: Vec<CorruptRange>,
}

impl Corruption {
    pub(super) fn new(ranges: Vec<CorruptRange>) -> Self {
        Self { ranges }
    }

    pub(super) fn ranges(&self) -> &[CorruptRange] {
        &self.ranges
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the range that has `offset`.
    pub(super) fn range_at(&self, offset: Offset) -> Option<CorruptRange> {
        self.ranges.iter().find(|known| known.contains(offset)).copied()
    }

    /// Returns whether any of `offsets` is corrupt.
    pub(super) fn overlaps(&self, offsets: Range<Offset>) -> bool {
        self.ranges.iter().any(|known| known.start < offsets.end && offsets.start < known.end)
    }

    /// Returns whether one known range has all of `range`.
    pub(super) fn covers(&self, range: CorruptRange) -> bool {
        self.ranges.iter().any(|known| known.start <= range.start && range.end <= known.end)
    }

    /// Adds `range`, which must not be empty. Ranges that touch become one, but only within a segment, because a repair
    /// job works on one segment. `segment_of` returns the index of the segment that has an offset.
    pub(super) fn add(&mut self, range: CorruptRange, segment_of: impl Fn(Offset) -> usize) {
        let segment = segment_of(range.start);
        let mut joined = range;
        self.ranges.retain(|known| {
            let joins = known.start <= joined.end && joined.start <= known.end && segment_of(known.start) == segment;
            if joins {
                joined = CorruptRange { start: joined.start.min(known.start), end: joined.end.max(known.end) };
            }
            !joins
        });
        self.ranges.push(joined);
        self.ranges.sort_unstable();
    }

    /// Removes the range that equals `noted`.
    pub(super) fn remove(&mut self, noted: CorruptRange) {
        self.ranges.retain(|known| *known != noted);
    }

    /// Removes the offsets of `repaired` from all ranges. That can split a range in two.
    pub(super) fn subtract(&mut self, repaired: CorruptRange) {
        self.ranges = std::mem::take(&mut self.ranges)
            .into_iter()
            .flat_map(|range| {
                let before = CorruptRange { start: range.start, end: range.end.min(repaired.start) };
                let after = CorruptRange { start: range.start.max(repaired.end), end: range.end };
                [before, after]
            })
            .filter(|range| !range.is_empty())
            .collect();
    }

    /// Removes the offsets below `start`.
    pub(super) fn truncate_before(&mut self, start: Offset) {
        self.ranges.retain_mut(|range| {
            range.start = range.start.max(start);
            !range.is_empty()
        });
    }

    /// Removes the offsets from `end` on.
    pub(super) fn truncate_from(&mut self, end: Offset) {
        self.ranges.retain_mut(|range| {
            range.end = range.end.min(end);
            !range.is_empty()
        });
    }

    pub(super) fn clear(&mut self) {
        self.ranges.clear();
    }

    /// Checks the invariant of this type, and that all ranges lie within the log's `offsets`.
    pub(super) fn check_within(&self, tp: TopicPartition, offsets: Range<Offset>) {
        let Range { start, end } = offsets;
        let corrupt = &self.ranges;
        invariant!(
            corrupt.is_sorted_by_key(|range| range.start)
                && corrupt.iter().all(|range| start <= range.start && range.start < range.end && range.end <= end),
            "{tp} has the offsets {start}..{end} and the corrupt ranges {corrupt:?}"
        );
    }
}
