//! Decides what fits into the journal and where it goes. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use highwater_types::{TopicPartition, invariant};

use super::format::{self, ENTRY_HEADER_BYTES, EntryHeader, GroupHeader, JournalId, PAGE_BYTES};

/// The size of the smallest journal: 64 KiB.
pub(crate) const PAGES_MIN: u64 = 16;
/// The size of the largest group: 4 MiB.
const GROUP_PAGES_MAX: u64 = 1024;
/// The most pages by which the file grows at a time: 1 MiB. They delay the fdatasync of one group.
const GROWTH_PAGES_MAX: u64 = 256;
/// The most pages that are erased at a time: 1 MiB. They delay one group.
const ERASED_PAGES_MAX: u64 = 256;
/// The number of checks for overdue logs in one round through the ring.
const CHECKS_PER_ROUND: u64 = 16;

/// Identifies a group: the number of its first page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupId(u64);

/// A group that takes no more entries, and its place in the file.
pub(super) struct SealedGroup {
    pub(super) header: GroupHeader,
    pub(super) entries: Vec<u8>,
    pub(super) position: u64,
    /// The number of bytes from `position` to the end of the ring. The rest of the group goes to position 0.
    pub(super) bytes_to_end: usize,
}

/// The state of a running journal. Page `n` is at position `n % capacity` of the file.
pub(super) struct Ring {
    pub(super) id: JournalId,
    capacity: u64,
    /// The number of pages that the file has.
    allocated: u64,
    /// All earlier pages are durable.
    synced_to: u64,
    /// The first page of the group that is gathering.
    next: u64,
    gathered: Vec<u8>,
    /// The oldest page that each log needs, and the same ordered by page.
    pins: BTreeMap<TopicPartition, u64>,
    pins_by_page: BTreeSet<(u64, TopicPartition)>,
    /// The newest sealed group says that no earlier page is needed.
    released_to: u64,
    /// The page after the newest group that may have records, and that page at the last [`expire`](Self::expire).
    records_end: u64,
    aged_to: u64,
    /// The pages `erased_to..expired_to` have to be erased, unless later pages have overwritten them.
    erased_to: u64,
    expired_to: u64,
}

impl Ring {
    /// Creates the state of a file that has only its synced page 0.
    pub(super) fn new(id: JournalId, capacity: u64) -> Self {
        invariant!(capacity >= PAGES_MIN, "a journal of {capacity} pages");
        Self {
            id,
            capacity,
            allocated: 1,
            synced_to: 1,
            next: 1,
            gathered: Vec::new(),
            pins: BTreeMap::new(),
            pins_by_page: BTreeSet::new(),
            released_to: 0,
            records_end: 0,
            aged_to: 0,
            erased_to: 0,
            expired_to: 0,
        }
    }

    fn needed_from(&self) -> u64 {
        self.pins_by_page.first().map_or(self.next, |(page, _)| *page)
    }

    pub(super) fn pinned_pages(&self) -> u64 {
        self.next - self.needed_from()
    }

    pub(super) fn allocated_bytes(&self) -> u64 {
        self.allocated * PAGE_BYTES as u64
    }

    /// Adds an entry to the gathering group, if it fits. Its log pins that group, unless it pins an older one.
    pub(super) fn add(&mut self, header: &EntryHeader, batches: &[Bytes]) -> Option<GroupId> {
        let bytes = ENTRY_HEADER_BYTES + batches.iter().map(Bytes::len).sum::<usize>();
        if !self.has_room_for(format::pages_for(self.gathered.len() + bytes)) {
            return None;
        }
        format::encode_entry(&mut self.gathered, header, batches);
        if !batches.is_empty() {
            self.pins.entry(header.partition).or_insert_with(|| {
                self.pins_by_page.insert((self.next, header.partition));
                self.next
            });
        }
        Some(GroupId(self.next))
    }

    /// Returns whether the gathering group may have so many pages.
    ///
    /// The largest possible group must still fit behind it. Example: a ring has 100 pages, and the group at page 195
    /// says that pages from 100 on are needed. The log that pins them is flushed. If the next group took pages 196 to
    /// 205 and were torn, recovery would go by the group at page 195, and take the overwritten pages 100 to 105 for
    /// corrupt.
    fn has_room_for(&self, pages: u64) -> bool {
        let group_pages_max = GROUP_PAGES_MAX.min(self.capacity / 4);
        let end = self.next + pages;
        pages <= group_pages_max
            && end.min(self.capacity) <= self.allocated
            && end + group_pages_max <= self.needed_from() + self.capacity
    }

    /// Returns whether the log had a pin.
    pub(super) fn unpin(&mut self, partition: TopicPartition) -> bool {
        self.pins.remove(&partition).is_some_and(|page| self.pins_by_page.remove(&(page, partition)))
    }

    pub(super) fn overdue(&self) -> impl Iterator<Item = TopicPartition> {
        self.pins_by_page.iter().take_while(|(page, _)| self.is_old(*page)).map(|(_, partition)| *partition)
    }

    pub(super) fn is_overdue(&self, partition: TopicPartition) -> bool {
        self.pins.get(&partition).is_some_and(|page| self.is_old(*page))
    }

    fn is_old(&self, page: u64) -> bool {
        page < self.expired_to || self.next - page >= self.capacity / 2
    }

    pub(super) fn is_synced(&self, group: GroupId) -> bool {
        group.0 < self.synced_to
    }

    /// Ends the gathering group, and begins the next one. `None` if the previous group was not synced.
    pub(super) fn seal(&mut self) -> Option<SealedGroup> {
        if self.synced_to < self.next {
            return None;
        }
        let entries = std::mem::take(&mut self.gathered);
        let first_page = self.next;
        let needed_from = self.needed_from();
        self.next += format::pages_for(entries.len());
        invariant!(
            first_page < self.next && self.next <= needed_from + self.capacity,
            "pages {first_page}..{} are written, and {needed_from} is needed",
            self.next
        );
        self.released_to = needed_from;
        if entries.len() > ENTRY_HEADER_BYTES {
            self.records_end = self.next;
        }
        let index = first_page % self.capacity;
        Some(SealedGroup {
            header: GroupHeader { journal: self.id, first_page, needed_from, entry_bytes: entries.len() as u32 },
            entries,
            position: index * PAGE_BYTES as u64,
            bytes_to_end: (self.capacity - index) as usize * PAGE_BYTES,
        })
    }

    /// Notes that the sealed group is durable. Returns whether it is time to flush the [overdue](Self::overdue) logs.
    pub(super) fn on_synced(&mut self) -> bool {
        let step = self.capacity / CHECKS_PER_ROUND;
        let before = std::mem::replace(&mut self.synced_to, self.next);
        before / step != self.next / step && self.overdue().next().is_some()
    }

    /// Returns the pages by which the file should grow now. The steps grow with the file, so that an idle broker takes
    /// little space.
    pub(super) fn pages_to_allocate(&self) -> Option<Range<u64>> {
        let step = self.allocated.clamp(2 * PAGES_MIN, GROWTH_PAGES_MAX);
        let is_due = self.allocated < self.capacity && self.allocated < self.next + step;
        is_due.then(|| self.allocated..(self.allocated + step).min(self.capacity))
    }

    pub(super) fn on_allocated(&mut self, pages: u64) {
        self.allocated = pages;
    }

    /// Lets the pages expire that were written before the previous call.
    pub(super) fn expire(&mut self) {
        self.expired_to = std::mem::replace(&mut self.aged_to, self.records_end);
    }

    /// Adds an entry of no log, if expired pages are unpinned and no group says so yet. Returns its group.
    pub(super) fn release_expired(&mut self) -> Option<GroupId> {
        let is_due = self.released_to < self.expired_to.min(self.needed_from());
        is_due.then(|| self.add(&EntryHeader::OF_NO_LOG, &[]))?
    }

    /// Returns the next expired pages that recovery would not read, and their position. They are adjacent in the file.
    pub(super) fn pages_to_erase(&self) -> Option<(Range<u64>, u64)> {
        let start = self.erased_to.max(self.next.saturating_sub(self.capacity));
        let index = start % self.capacity;
        let end = self.expired_to.min(self.released_to).min(start + ERASED_PAGES_MAX.min(self.capacity - index));
        (self.synced_to == self.next && start < end).then_some((start..end, index * PAGE_BYTES as u64))
    }

    pub(super) fn on_erased(&mut self, end: u64) {
        self.erased_to = end;
    }
}
