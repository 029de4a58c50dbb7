//! The list of a log's segments. Nothing here reads or writes a file.

use std::collections::VecDeque;
use std::ops::Range;

use highwater_types::{Offset, TimestampMs, TopicPartition, invariant};

use crate::error::CorruptRange;
use crate::segment::{ActiveSegment, SealedSegment, Segment};

/// The sealed segments of a log, oldest first, and the active one. Each segment ends where the next one begins.
pub(super) struct Segments {
    sealed: VecDeque<SealedSegment>,
    active: ActiveSegment,
}

impl Segments {
    pub(super) fn new(sealed: VecDeque<SealedSegment>, active: ActiveSegment) -> Self {
        Self { sealed, active }
    }

    pub(super) fn sealed(&self) -> &VecDeque<SealedSegment> {
        &self.sealed
    }

    pub(super) fn active(&self) -> &ActiveSegment {
        &self.active
    }

    /// Returns the active segment for a change that keeps its base offset.
    pub(super) fn active_mut(&mut self) -> &mut ActiveSegment {
        &mut self.active
    }

    /// Returns the sealed segment that begins at `base`, for a change that keeps its offsets.
    pub(super) fn sealed_mut(&mut self, base: Offset) -> Option<&mut SealedSegment> {
        self.sealed.iter_mut().find(|sealed| sealed.base() == base)
    }

    pub(super) fn is_active(&self, segment: &SealedSegment) -> bool {
        segment.base() == self.active.base()
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.sealed.iter().map(|sealed| sealed.len).sum::<u64>() + self.active.len
    }

    /// Returns the offsets of the oldest segment.
    pub(super) fn first_offsets(&self) -> Range<Offset> {
        self.sealed.front().map_or(self.active.base()..self.active.end, |sealed| sealed.base()..sealed.end)
    }

    /// Returns the index of the segment that holds `offset`. The active segment has the highest index.
    pub(super) fn index_at(&self, offset: Offset) -> usize {
        self.sealed.partition_point(|sealed| sealed.end <= offset)
    }

    /// Returns the segment that holds `offset`: the last one whose base offset is not greater. The active segment is
    /// returned as if it were sealed now.
    pub(super) fn at(&self, offset: Offset) -> SealedSegment {
        self.sealed.get(self.index_at(offset)).cloned().unwrap_or_else(|| self.active_as_sealed())
    }

    /// Returns the active segment as if it were sealed now.
    pub(super) fn active_as_sealed(&self) -> SealedSegment {
        SealedSegment {
            segment: self.active.segment.clone(),
            end: self.active.end,
            len: self.active.len,
            max_timestamp: self.active.index.max_timestamp.unwrap_or(TimestampMs::NONE),
            first_append_at: self.active.first_append_at,
        }
    }

    /// Returns all segments in order, the active one as if it were sealed now.
    pub(super) fn to_vec(&self) -> Vec<SealedSegment> {
        self.sealed.iter().cloned().chain([self.active_as_sealed()]).collect()
    }

    /// Returns the segment that holds `offset`, and its end offset.
    pub(super) fn segment_and_end(&self, offset: Offset) -> (&Segment, Offset) {
        match self.sealed.get(self.index_at(offset)) {
            Some(sealed) => (&sealed.segment, sealed.end),
            None => (&self.active.segment, self.active.end),
        }
    }

    /// Returns the segments that have records at or after `from`, the newest one first.
    pub(super) fn with_records_from(&self, from: Offset) -> impl Iterator<Item = &Segment> {
        let active = (self.active.len > 0 && self.active.end > from).then_some(&*self.active.segment);
        let sealed = self.sealed.iter().rev().take_while(move |sealed| sealed.end > from);
        active.into_iter().chain(sealed.map(|sealed| &*sealed.segment))
    }

    /// Returns base offset, end offset and size of each segment with records at or after `from`.
    pub(super) fn sizes_from(&self, from: Offset) -> impl Iterator<Item = (Offset, Offset, u64)> {
        let sealed = self.sealed.range(self.index_at(from)..);
        let active = (self.active.base(), self.active.end, self.active.len);
        let all = sealed.map(|sealed| (sealed.base(), sealed.end, sealed.len)).chain([active]);
        all.filter(move |(base, end, _)| *end > from.max(*base))
    }

    /// Returns the index entry from which to look for `offset`, if `sealed` is the active segment, whose index is in
    /// memory.
    pub(super) fn active_index_floor(&self, sealed: &SealedSegment, offset: Offset) -> Option<(Offset, u64)> {
        let base = self.active.base();
        (sealed.base() == base).then(|| self.active.index.offsets.floor(base, offset))
    }

    /// Returns the offsets of the first segment of which a read has failed.
    pub(super) fn first_unreadable(&self) -> Option<CorruptRange> {
        let sealed = self.sealed.iter().map(|sealed| (&sealed.segment, sealed.end));
        let mut segments = sealed.chain([(&self.active.segment, self.active.end)]);
        let (segment, end) = segments.find(|(segment, end)| segment.is_unreadable() && segment.base < *end)?;
        Some(CorruptRange { start: segment.base, end })
    }

    /// Continues with the segment `next`. The active segment has become `sealed`.
    pub(super) fn roll(&mut self, sealed: SealedSegment, next: ActiveSegment) {
        self.sealed.push_back(sealed);
        self.active = next;
    }

    /// Removes the oldest sealed segment, if all its offsets are below `start`.
    pub(super) fn pop_oldest_below(&mut self, start: Offset) -> Option<SealedSegment> {
        self.sealed.pop_front_if(|sealed| sealed.end <= start)
    }

    /// Removes the newest sealed segment. That leaves a gap, until a truncation ends with [`Self::resume_newest`].
    pub(super) fn drop_newest_sealed(&mut self) {
        self.sealed.pop_back();
    }

    /// Drops the active segment, and continues with the newest sealed one, which was opened as `resumed`.
    pub(super) fn resume_newest(&mut self, resumed: ActiveSegment) {
        self.sealed.pop_back();
        self.active = resumed;
    }

    /// Replaces the sealed segments with these indexes by one that has the same offsets.
    pub(super) fn replace_sealed(&mut self, indexes: Range<usize>, new: SealedSegment) {
        let first = indexes.start;
        drop(self.sealed.drain(indexes));
        self.sealed.insert(first, new);
    }

    pub(super) fn replace_all(&mut self, empty: ActiveSegment) {
        self.sealed.clear();
        self.active = empty;
    }

    /// Checks the first and the last segments, and that the first one has the log's `start`.
    pub(super) fn check_ends(&self, tp: TopicPartition, start: Offset) {
        let base = self.active.base();
        let end = self.active.end;
        let bytes = self.active.len;
        invariant!(
            base <= end && (base == end) == (bytes == 0),
            "the active segment of {tp} has the offsets {base}..{end} in {bytes} bytes"
        );
        let first = self.first_offsets();
        invariant!(
            first.start <= start && start <= first.end,
            "{tp} starts at {start}, and its first segment has {first:?}"
        );
        self.check_contiguous(tp, 0..1);
        self.check_contiguous(tp, self.sealed.len().saturating_sub(2)..self.sealed.len());
    }

    /// Checks that each of the sealed segments with these indexes ends where the next segment begins.
    pub(super) fn check_contiguous(&self, tp: TopicPartition, indexes: Range<usize>) {
        if !invariant::are_checked() {
            return;
        }
        for index in indexes.start..indexes.end.min(self.sealed.len()) {
            let base = self.sealed[index].base();
            let end = self.sealed[index].end;
            let next = self.sealed.get(index + 1).map_or(self.active.base(), SealedSegment::base);
            invariant!(base < end && end == next, "{tp} has the segment {base}..{end} before one from {next}");
        }
    }
}
