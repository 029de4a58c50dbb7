//! The offsets from which the connections of one client fetch.
//!
//! A *run* is a series of fetches from growing offsets. It begins with a connection's first fetch, and after each seek
//! back. A consumer that fails at a record begins many runs at the same offset, whether it restarts or seeks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use highwater_diagnostics::{Fetches, RepeatedFetch};
use highwater_types::{Offset, TopicPartition};
use tokio::time::Instant;

/// The number of entries of all clients together. Further reads are not noted.
const ENTRIES_MAX: usize = 200_000;
/// The same for one client.
const CLIENT_ENTRIES_MAX: usize = ENTRIES_MAX / 10;
/// An entry without a fetch for this time is forgotten.
const AGE_MAX: Duration = Duration::from_secs(20 * 60);

/// The reads of one client, by partition and the number of the connection.
pub(super) struct Reads {
    entries: BTreeMap<(TopicPartition, u64), Read>,
    /// The number of entries of all clients.
    total: Arc<AtomicUsize>,
}

/// The fetches of one connection from one partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct Read {
    /// The offset of the last fetch, and the time at which it last changed.
    position: Offset,
    moved_at: Instant,
    /// The offset after the records that the last fetch has got.
    received_below: Option<Offset>,
    /// The offset at which the current run has begun, and the number of runs in a row that have begun there.
    began: Offset,
    runs: u32,
    /// The beginning of the first and of the last of these runs.
    first_run_at: Instant,
    last_run_at: Instant,
    /// The last offset that was asked for after its deletion, and the start of the log at that time.
    out_of_range: Option<(Offset, Offset)>,
}

impl Reads {
    pub fn new(total: Arc<AtomicUsize>) -> Self {
        Self { entries: BTreeMap::new(), total }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the entry of a connection. A new one has no run yet. `None`: there are too many entries.
    fn entry(&mut self, key: (TopicPartition, u64), now: Instant) -> Option<&mut Read> {
        if self.entries.len() >= CLIENT_ENTRIES_MAX || self.total.load(Ordering::Relaxed) >= ENTRIES_MAX {
            return self.entries.get_mut(&key);
        }
        Some(self.entries.entry(key).or_insert_with(|| {
            self.total.fetch_add(1, Ordering::Relaxed);
            let position = Offset::MAX;
            let began = Offset::MAX;
            Read {
                position,
                moved_at: now,
                received_below: None,
                began,
                runs: 0,
                first_run_at: now,
                last_run_at: now,
                out_of_range: None,
            }
        }))
    }

    /// Notes that a fetch from `offset` on has got the records below `end`.
    pub fn note_records(&mut self, tp: TopicPartition, connection: u64, offset: Offset, end: Offset, now: Instant) {
        let Some(read) = self.entry((tp, connection), now) else { return };
        read.received_below = Some(end);
        if offset <= read.position {
            if offset != read.began {
                (read.began, read.runs, read.first_run_at) = (offset, 0, now);
            }
            (read.runs, read.last_run_at) = (read.runs.saturating_add(1), now);
        }
        if offset != read.position {
            (read.position, read.moved_at) = (offset, now);
        }
    }

    /// Notes that a fetch has asked for the first of the `deleted` offsets.
    pub fn note_out_of_range(&mut self, tp: TopicPartition, connection: u64, deleted: Range<Offset>, now: Instant) {
        if let Some(read) = self.entry((tp, connection), now) {
            (read.out_of_range, read.moved_at) = (Some((deleted.start, deleted.end)), now);
        }
    }

    pub fn of(&self, tp: TopicPartition) -> impl Iterator<Item = Read> {
        self.entries.range((tp, 0)..=(tp, u64::MAX)).map(|(_, read)| *read)
    }

    pub fn forget_old(&mut self, now: Instant) {
        let before = self.entries.len();
        self.entries.retain(|_, read| now - read.moved_at.max(read.last_run_at) <= AGE_MAX);
        self.total.fetch_sub(before - self.entries.len(), Ordering::Relaxed);
    }
}

impl Drop for Reads {
    fn drop(&mut self) {
        self.total.fetch_sub(self.entries.len(), Ordering::Relaxed);
    }
}

/// Sums up the reads of a group's members. Each says whether it is of the partition's current member. The group has
/// committed everything below `from`.
pub(super) fn summarize(reads: &[(bool, Read)], from: Offset, now: Instant) -> Fetches {
    let mut by_offset: BTreeMap<Offset, RepeatedFetch> = BTreeMap::new();
    for (_, read) in reads.iter().filter(|(_, read)| read.runs > 0) {
        let first_ago = now - read.first_run_at;
        let last_ago = now - read.last_run_at;
        let sum =
            by_offset.entry(read.began).or_insert(RepeatedFetch { offset: read.began, times: 0, first_ago, last_ago });
        sum.times = sum.times.saturating_add(read.runs);
        (sum.first_ago, sum.last_ago) = (sum.first_ago.max(first_ago), sum.last_ago.min(last_ago));
    }
    let with_loss = reads.iter().filter(|(_, read)| read.out_of_range.is_some());
    let current = reads.iter().filter(|(is_current, _)| *is_current).map(|(_, read)| read);
    let newest = current.max_by_key(|read| read.moved_at);
    Fetches {
        idle_for: newest.map(|read| now - read.moved_at),
        received_below: newest.and_then(|read| read.received_below),
        repeated: by_offset.range(from..).map(|(_, sum)| *sum).filter(|sum| sum.times > 1).max_by_key(|sum| sum.times),
        out_of_range: with_loss.filter_map(|(_, read)| read.out_of_range).max(),
    }
}
