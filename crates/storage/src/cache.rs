//! The cache of a log's recent appends. Followers, and consumers at the end of the log, read from it without touching
//! files.
//!
//! **Invariant**: the entries are contiguous, end at the log's end offset, and hold whole batches.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use highwater_record::BatchHeader;
use highwater_types::Offset;

/// Entries below this size are merged, so that a reader gets few pieces.
const SMALL_BYTES: usize = 16 << 10;
/// Small entries are merged once they have this size together.
const MERGED_BYTES: usize = 64 << 10;
/// Each log may keep this much, until the caches of the process have twice their budget.
const LOG_BYTES_MIN: usize = 256 << 10;
/// The number of calls of [`AppendCache::drop_idle`] for which a batch is recent. That is 30 s by default.
const RECENT_AGES: usize = 6;

/// Limits the memory that all caches of a process use together.
///
/// While the budget is used up, a log that holds more than its even share drops old batches with each append. A log
/// that holds less can still grow, because the larger ones make room with their next appends. So the limit is exceeded
/// by what idle logs hold, until [`crate::Log::age_cache`] empties their caches. Very many logs get up to twice the
/// limit.
pub struct CacheBudget {
    limit: usize,
    used: AtomicUsize,
    /// The number of caches that hold anything.
    holders: AtomicUsize,
}

impl CacheBudget {
    pub const fn new(limit_bytes: usize) -> Self {
        Self { limit: limit_bytes, used: AtomicUsize::new(0), holders: AtomicUsize::new(0) }
    }
    pub fn used_bytes(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }
    /// Returns whether a log that holds `held_bytes` has to drop some of them.
    fn must_shrink(&self, held_bytes: usize) -> bool {
        let share = self.limit / self.holders.load(Ordering::Relaxed).max(1);
        let used = self.used_bytes();
        used > self.limit && held_bytes > share && (held_bytes > LOG_BYTES_MIN || used / 2 > self.limit)
    }
}

struct CachedRun {
    base: Offset,
    end: Offset,
    bytes: Bytes,
}

pub(crate) struct AppendCache {
    entries: VecDeque<CachedRun>,
    bytes: usize,
    /// The newest entries that are small and not merged yet: their number, and their bytes.
    small: (usize, usize),
    /// The log's end offset at the last call of `drop_idle`. The next call drops what lies before it.
    aged_end: Offset,
    /// The log's end offsets at the last calls of `drop_idle`, oldest first.
    past_ends: [Offset; RECENT_AGES],
    budget: Arc<CacheBudget>,
}

/// Selects the part of a run of batches that a read gets, and returns its byte range. The part begins with the batch
/// that holds `from`, and ends at or before offset `below`. It has no more than `max_bytes`, but with `first_anyway`
/// its first batch may be larger.
fn select_batches(bytes: &[u8], from: Offset, below: Offset, max_bytes: usize, first_anyway: bool) -> (usize, usize) {
    let mut position = 0;
    let mut start = None;
    while position < bytes.len() {
        // Whatever is in the cache was appended, so it can be parsed.
        let Ok(header) = BatchHeader::parse(&bytes[position..]) else { break };
        let end = position + header.total_len();
        if header.next_offset() > from {
            let begun = *start.get_or_insert(position);
            let first = begun == position;
            if header.next_offset() > below || (end - begun > max_bytes && !(first && first_anyway)) {
                break;
            }
        }
        position = end;
    }
    (start.unwrap_or(position), position)
}

impl AppendCache {
    pub(crate) fn new(budget: Arc<CacheBudget>, log_end: Offset) -> Self {
        let past_ends = [log_end; RECENT_AGES];
        Self { entries: VecDeque::new(), bytes: 0, small: (0, 0), aged_end: Offset::ZERO, past_ends, budget }
    }

    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds an append. `bytes` are whole batches with the offsets `base..end`.
    pub(crate) fn push(&mut self, base: Offset, end: Offset, bytes: Bytes, limit: usize) {
        if self.entries.back().is_some_and(|last| last.end != base) {
            self.clear();
        }
        let len = bytes.len();
        if self.bytes == 0 && len > 0 {
            self.budget.holders.fetch_add(1, Ordering::Relaxed);
        }
        self.bytes += len;
        self.budget.used.fetch_add(len, Ordering::Relaxed);
        self.entries.push_back(CachedRun { base, end, bytes });
        if len >= SMALL_BYTES {
            self.small = (0, 0);
        } else {
            self.small = (self.small.0 + 1, self.small.1 + len);
            if self.small.1 >= MERGED_BYTES {
                self.merge_small();
            }
        }
        self.shrink_to(limit);
        while self.budget.must_shrink(self.bytes) {
            self.pop_oldest();
        }
    }

    fn merge_small(&mut self) {
        let first = self.entries.len() - self.small.0;
        let mut merged = BytesMut::with_capacity(self.small.1);
        self.entries.range(first..).for_each(|entry| merged.extend_from_slice(&entry.bytes));
        let base = self.entries[first].base;
        let end = self.entries[self.entries.len() - 1].end;
        self.entries.truncate(first);
        self.entries.push_back(CachedRun { base, end, bytes: merged.freeze() });
        self.small = (0, 0);
    }

    fn pop_oldest(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.release(entry.bytes.len());
            if self.small.0 > self.entries.len() {
                self.small = (self.entries.len(), self.bytes);
            }
        }
    }

    fn release(&mut self, bytes: usize) {
        if bytes > 0 && self.bytes == bytes {
            self.budget.holders.fetch_sub(1, Ordering::Relaxed);
        }
        self.bytes -= bytes;
        self.budget.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(crate) fn shrink_to(&mut self, limit: usize) {
        while self.bytes > limit && !self.entries.is_empty() {
            self.pop_oldest();
        }
    }

    /// Drops the entries that begin before `offset`.
    pub(crate) fn forget_before(&mut self, offset: Offset) {
        while self.entries.front().is_some_and(|entry| entry.base < offset) {
            self.pop_oldest();
        }
    }

    /// Drops the entries that were there at the previous call. Called regularly, this empties the cache of an idle log.
    pub(crate) fn drop_idle(&mut self, log_end: Offset) {
        while self.entries.front().is_some_and(|entry| entry.end <= self.aged_end) {
            self.pop_oldest();
        }
        self.aged_end = log_end;
        self.past_ends.rotate_left(1);
        self.past_ends[RECENT_AGES - 1] = log_end;
    }

    /// Returns whether the record at `offset` was appended so recently that the page cache probably has it.
    pub(crate) fn is_recent(&self, offset: Offset) -> bool {
        offset >= self.past_ends[0]
    }

    /// Returns the log's end offset at the last call of [`drop_idle`](Self::drop_idle).
    pub(crate) fn aged_end(&self) -> Offset {
        self.aged_end
    }

    pub(crate) fn clear(&mut self) {
        self.release(self.bytes);
        self.entries = VecDeque::new();
        self.small = (0, 0);
        self.aged_end = Offset::ZERO;
    }

    /// Drops everything from offset `end` on. A batch starts there.
    pub(crate) fn truncate_to(&mut self, end: Offset) {
        self.small = (0, 0);
        self.aged_end = self.aged_end.min(end);
        self.past_ends = self.past_ends.map(|past| past.min(end));
        while let Some(last) = self.entries.back_mut() {
            if last.end <= end {
                break;
            }
            if last.base < end {
                let (_, keep) = select_batches(&last.bytes, last.base, end, usize::MAX, true);
                let cut = last.bytes.len() - keep;
                last.bytes.truncate(keep);
                last.end = end;
                self.release(cut);
                break;
            }
            let len = last.bytes.len();
            self.entries.pop_back();
            self.release(len);
        }
    }

    /// Reads as [`crate::Log::read`] does. Returns `None` if the batch that holds `from` is not in the cache.
    pub(crate) fn read(&self, from: Offset, below: Offset, max_bytes: usize, at_least_one: bool) -> Option<Vec<Bytes>> {
        if from < self.entries.front()?.base || from >= self.entries.back()?.end {
            return None;
        }
        let first = self.entries.partition_point(|entry| entry.end <= from);
        let mut pieces = Vec::new();
        let mut left = max_bytes;
        for entry in self.entries.range(first..) {
            let whole = entry.base >= from && entry.end <= below && entry.bytes.len() <= left;
            let (start, end) = if whole {
                (0, entry.bytes.len())
            } else {
                select_batches(&entry.bytes, from, below, left, at_least_one && pieces.is_empty())
            };
            if end > start {
                pieces.push(entry.bytes.slice(start..end));
                left = left.saturating_sub(end - start);
            }
            if end < entry.bytes.len() || left == 0 {
                break;
            }
        }
        Some(pieces)
    }
}

impl Drop for AppendCache {
    fn drop(&mut self) {
        self.clear();
    }
}
