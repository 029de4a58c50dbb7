//! The bytes of the journal. `docs/internals/formats-on-disk.md` has the layout.
//!
//! The file is a ring of pages. Pages are numbered from 0 without an end, and each begins with a header of its own. So
//! the bytes of a record are never where a reader looks for a header, whatever a producer sends.

use std::num::NonZeroU64;
use std::path::Path;

use bytes::{Buf, BufMut, Bytes};
use highwater_types::{BrokerEpoch, LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};

use crate::log_directory::LogOrigin;

/// A group begins with a page of its own, so that no synced page is written again.
pub(crate) const PAGE_BYTES: usize = 4096;
const PAGE_HEADER_BYTES: usize = 40;
const PAGE_PAYLOAD_BYTES: usize = PAGE_BYTES - PAGE_HEADER_BYTES;
pub(super) const ENTRY_HEADER_BYTES: usize = 48;

/// Tells the journal of one run in one data directory from all others that a log may meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JournalId(pub(crate) NonZeroU64);

impl JournalId {
    /// Returns the id of the journal with this number, counted in the data directory at `path`.
    pub(crate) fn new(path: &Path, number: u32) -> Self {
        let of_path = u64::from(crc32c::crc32c(path.as_os_str().as_encoded_bytes()));
        Self(NonZeroU64::new(of_path << 32 | u64::from(number)).unwrap_or(NonZeroU64::MAX))
    }
}

/// The description of a group, which each of its pages repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct GroupHeader {
    pub(super) journal: JournalId,
    /// The number of the group's first page. All earlier pages were synced before this one was written.
    pub(super) first_page: u64,
    /// No log needs a page before this one.
    pub(super) needed_from: u64,
    /// The size of the group's entries.
    pub(super) entry_bytes: u32,
}

/// Returns the number of pages that hold entries of this size.
pub(super) fn pages_for(entry_bytes: usize) -> u64 {
    entry_bytes.div_ceil(PAGE_PAYLOAD_BYTES) as u64
}

/// Returns the pages of a group.
pub(super) fn encode_group(header: GroupHeader, entries: &[u8]) -> Vec<u8> {
    let mut pages = Vec::with_capacity(pages_for(entries.len()) as usize * PAGE_BYTES);
    for (number, payload) in (header.first_page..).zip(entries.chunks(PAGE_PAYLOAD_BYTES)) {
        let start = pages.len();
        pages.put_u32(0);
        pages.put_u64(number);
        pages.put_u64(header.journal.0.get());
        pages.put_u64(header.first_page);
        pages.put_u64(header.needed_from);
        pages.put_u32(header.entry_bytes);
        pages.put_slice(payload);
        pages.resize(start + PAGE_BYTES, 0);
        let crc = crc32c::crc32c(&pages[start + 4..]);
        pages[start..start + 4].copy_from_slice(&crc.to_be_bytes());
    }
    pages
}

/// Returns page 0 of a new journal. It has the id, and an entry that belongs to no log.
pub(super) fn first_page(journal: JournalId) -> Vec<u8> {
    let header = GroupHeader { journal, first_page: 0, needed_from: 0, entry_bytes: ENTRY_HEADER_BYTES as u32 };
    encode_group(header, &[0; ENTRY_HEADER_BYTES])
}

/// An intact page.
pub(super) struct Page<'a> {
    pub(super) number: u64,
    pub(super) group: GroupHeader,
    /// With the padding, if this is the group's last page.
    pub(super) payload: &'a [u8],
}

/// Returns `None` if the page is incomplete, corrupt, or was never written.
pub(super) fn decode_page(page: &[u8]) -> Option<Page<'_>> {
    let mut rest = page.get(..PAGE_BYTES)?;
    if rest.get_u32() != crc32c::crc32c(rest) {
        return None;
    }
    let number = rest.get_u64();
    let journal = JournalId(NonZeroU64::new(rest.get_u64())?);
    let group =
        GroupHeader { journal, first_page: rest.get_u64(), needed_from: rest.get_u64(), entry_bytes: rest.get_u32() };
    let is_in_group = number.checked_sub(group.first_page)? < pages_for(group.entry_bytes as usize);
    (is_in_group && group.needed_from <= group.first_page).then_some(Page { number, group, payload: rest })
}

/// Says where the batches of an entry belong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryHeader {
    pub partition: TopicPartition,
    pub origin: LogOrigin,
    /// The base offset of the segment that has the batches.
    pub segment: Offset,
    /// The leader epoch of the batch before them. [`LeaderEpoch::NONE`] if the log starts with them.
    pub previous_epoch: LeaderEpoch,
}

impl EntryHeader {
    /// Belongs to no log, because no topic has the nil id. A group needs at least one entry.
    pub(super) const OF_NO_LOG: Self = Self {
        partition: TopicPartition::new(TopicId::NIL, PartitionId::new(0)),
        origin: LogOrigin { run: BrokerEpoch::NONE, leader_epoch: LeaderEpoch::NONE },
        segment: Offset::ZERO,
        previous_epoch: LeaderEpoch::NONE,
    };
}

/// Appends an entry to `entries`. `batches` has whole batches.
pub(super) fn encode_entry(entries: &mut Vec<u8>, header: &EntryHeader, batches: &[Bytes]) {
    entries.put_slice(header.partition.topic.as_bytes());
    entries.put_u32(header.partition.partition.get());
    entries.put_i64(header.origin.run.get());
    entries.put_i32(header.origin.leader_epoch.get());
    entries.put_i64(header.segment.get());
    entries.put_i32(header.previous_epoch.get());
    entries.put_u32(batches.iter().map(|piece| piece.len() as u32).sum());
    batches.iter().for_each(|piece| entries.put_slice(piece));
}

/// Takes the next entry from `entries`. `None` if that is incomplete.
pub(super) fn decode_entry(entries: &mut Bytes) -> Option<(EntryHeader, Bytes)> {
    if entries.len() < ENTRY_HEADER_BYTES {
        return None;
    }
    let header = EntryHeader {
        partition: TopicPartition::new(TopicId::from_u128(entries.get_u128()), PartitionId::new(entries.get_u32())),
        origin: LogOrigin {
            run: BrokerEpoch::new(entries.get_i64()),
            leader_epoch: LeaderEpoch::new(entries.get_i32()),
        },
        segment: Offset::new(entries.get_i64()),
        previous_epoch: LeaderEpoch::new(entries.get_i32()),
    };
    let len = entries.get_u32() as usize;
    (len <= entries.len()).then(|| (header, entries.split_to(len)))
}
