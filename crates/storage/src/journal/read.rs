//! Reads the journal that a crash has left.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use highwater_record::{Batch, split};
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, TopicPartition};

use super::format::{self, EntryHeader, GroupHeader, JournalId, PAGE_BYTES};
use crate::disk::{DiskFile, read_with_filler};

const PAGES_PER_READ: usize = 256;

/// The batches that logs may need from a journal.
#[derive(Debug, Default)]
pub struct JournalContent {
    /// `None` if no page is intact.
    pub id: Option<JournalId>,
    /// The runs of each log, in the order of their offsets. There are several only if the entries between them are
    /// corrupt.
    pub runs: BTreeMap<TopicPartition, Vec<JournaledRun>>,
    /// Pages that were synced and pinned are corrupt or missing. Any log may have had entries there.
    pub is_corrupt: bool,
}

/// Entries of one log that continue each other. The log was flushed after the entries before its first run (J2).
#[derive(Debug, Clone)]
pub struct JournaledRun {
    /// The header of the first entry.
    pub header: EntryHeader,
    /// Contiguous, and never empty.
    pub batches: Vec<Batch>,
}

impl JournaledRun {
    pub fn start(&self) -> Offset {
        self.batches[0].header().base_offset
    }

    pub fn end(&self) -> Offset {
        self.batches[self.batches.len() - 1].header().next_offset()
    }

    pub(crate) fn last_epoch(&self) -> LeaderEpoch {
        self.batches[self.batches.len() - 1].header().leader_epoch
    }

    /// Returns the batches that continue a log which ends at `end` with a batch of `last_epoch`. Empty if the run was
    /// written behind other records (J6). [`LeaderEpoch::NONE`] stands for a batch before the log's start.
    pub(crate) fn continuation(&self, end: Offset, last_epoch: LeaderEpoch) -> &[Batch] {
        let Ok(index) = self.batches.binary_search_by_key(&end, |batch| batch.header().base_offset) else { return &[] };
        let previous = self.batches[..index].last().map_or(self.header.previous_epoch, |one| one.header().leader_epoch);
        if may_be_same(previous, last_epoch) { &self.batches[index..] } else { &[] }
    }

    /// Returns whether `next` lies behind this run, in the same segment.
    fn precedes(&self, next: &Self) -> bool {
        (self.header.origin, self.header.segment) == (next.header.origin, next.header.segment)
            && self.end() <= next.start()
    }

    fn is_continued_by(&self, next: &Self) -> bool {
        self.precedes(next) && self.end() == next.start() && may_be_same(next.header.previous_epoch, self.last_epoch())
    }
}

fn may_be_same(one: LeaderEpoch, other: LeaderEpoch) -> bool {
    one == other || one == LeaderEpoch::NONE || other == LeaderEpoch::NONE
}

/// Reads a journal. Corrupt content and unreadable pages are not errors: the result says so. Blocks.
pub(crate) fn read_journal(file: &dyn DiskFile) -> io::Result<JournalContent> {
    let mut bad_blocks = 0;
    let pages = find_pages(file, &mut bad_blocks)?;
    // An unreadable page may have been the newest one, so it can't pass for a torn write.
    let mut content = JournalContent { is_corrupt: bad_blocks > 0, ..JournalContent::default() };
    let Some((_, (_, newest))) = pages.last_key_value() else { return Ok(content) };
    content.id = Some(newest.journal);
    let mut expected = newest.needed_from;
    for (number, (_, group)) in pages.range(expected..).filter(|(number, (_, group))| **number == group.first_page) {
        let entries = read_group(file, &pages, *group)?;
        let is_whole = entries.len() == group.entry_bytes as usize;
        // Each group before the newest one was synced, so its entries before a corrupt page were acknowledged.
        if is_whole || group != newest {
            content.is_corrupt |= *number != expected;
            content.is_corrupt |= content.add_entries(entries).is_none() || !is_whole;
            expected = number.saturating_add(format::pages_for(group.entry_bytes as usize));
        }
    }
    reach::mark_if(expected == newest.first_page, Mark::JournalGroupTorn);
    content.is_corrupt |= expected < newest.first_page;
    Ok(content)
}

/// The position and the group of each intact page, by its number.
type Pages = BTreeMap<u64, (u64, GroupHeader)>;

fn find_pages(file: &dyn DiskFile, bad_blocks: &mut usize) -> io::Result<Pages> {
    let mut pages = Pages::new();
    let len = file.len()?;
    for start in (0..len).step_by(PAGES_PER_READ * PAGE_BYTES) {
        let bytes = read_with_filler(file, start, len.min(start + (PAGES_PER_READ * PAGE_BYTES) as u64), bad_blocks)?;
        for (position, page) in (start..).step_by(PAGE_BYTES).zip(bytes.chunks(PAGE_BYTES)) {
            pages.extend(format::decode_page(page).map(|page| (page.number, (position, page.group))));
        }
    }
    if pages.is_empty() && *bad_blocks > 1 {
        // The device may have failed as a whole, and the pages may be intact.
        return Err(io::Error::other("no page of the journal can be read"));
    }
    Ok(pages)
}

/// Returns the entries of a group, up to its first missing page.
fn read_group(file: &dyn DiskFile, pages: &Pages, group: GroupHeader) -> io::Result<Bytes> {
    let mut entries = Vec::new();
    for index in 0..format::pages_for(group.entry_bytes as usize) {
        let found = group.first_page.checked_add(index).and_then(|number| pages.get(&number));
        let Some((position, _)) = found.filter(|(_, of)| *of == group) else { break };
        let bytes = file.read_at(*position, PAGE_BYTES)?;
        let Some(page) = format::decode_page(&bytes) else { break };
        let left = group.entry_bytes as usize - entries.len();
        entries.extend_from_slice(&page.payload[..left.min(page.payload.len())]);
    }
    Ok(entries.into())
}

impl JournalContent {
    /// Returns `None` at an entry that is malformed.
    fn add_entries(&mut self, mut entries: Bytes) -> Option<()> {
        while !entries.is_empty() {
            let (header, batches) = format::decode_entry(&mut entries)?;
            if batches.is_empty() {
                self.runs.remove(&header.partition);
                continue;
            }
            let next = JournaledRun { header, batches: split(batches).ok()? };
            let runs = self.runs.entry(header.partition).or_default();
            match runs.last_mut() {
                Some(run) if run.is_continued_by(&next) => run.batches.extend(next.batches),
                // The offsets in between may have been in a corrupt page, so they do not prove a flush.
                Some(run) if self.is_corrupt && run.precedes(&next) && run.end() < next.start() => runs.push(next),
                _ => *runs = vec![next],
            }
        }
        Some(())
    }
}
