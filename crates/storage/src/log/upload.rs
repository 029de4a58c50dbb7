//! Sizes of the end of a log, for its upload to a bucket. They are computed without reading a file.

use highwater_types::Offset;

use super::Log;

impl Log {
    /// Estimates the bytes of the batches in `from..to`, as if all records of a segment had the same size.
    pub fn estimate_bytes(&self, from: Offset, to: Offset) -> u64 {
        let share = |(base, end, bytes): (Offset, Offset, u64)| {
            let offsets = end.min(to).distance_from(base.max(from));
            (u128::from(bytes) * u128::from(offsets) / u128::from(end.distance_from(base))) as u64
        };
        self.segments.sizes_from(from).take_while(|(base, ..)| from.max(*base) < to).map(share).sum()
    }

    /// Returns the bytes of the segments that begin at or after `from`.
    pub fn segment_bytes_from(&self, from: Offset) -> u64 {
        self.segments.sizes_from(from).filter(|(base, ..)| *base >= from).map(|(.., bytes)| bytes).sum()
    }

    /// Returns the first end of a segment that lies about `bytes` or more after `from`; at most the log's end.
    pub fn segment_end_after(&self, from: Offset, bytes: u64) -> Offset {
        let mut sum = 0;
        let found = self.segments.sizes_from(from).find(|(base, end, _)| {
            sum += self.estimate_bytes(from.max(*base), *end);
            sum >= bytes
        });
        found.map_or(self.end_offset(), |(_, end, _)| end)
    }
}
