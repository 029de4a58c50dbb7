//! The time index of a segment: how new the records before a batch can be. It has one entry beside each of the offset
//! index. A sealed segment has one more at its end, for all of its records. The index can be rebuilt.
//!
//! Retention deletes records by this index, and searches skip records by it. So its file ends with a CRC, and counts as
//! missing if that is wrong.
//!
//! The file of a large sealed segment also has a *seal*: the CRC of the last entry and of the segment's length. With
//! it, a start reads only the last 20 bytes of the index, and nothing of the segment.

use std::io::{self, IoSlice};
use std::path::Path;

use highwater_types::{Offset, TimestampMs};

use crate::disk::{Disk, OpenMode};
use crate::indexer::ENTRIES_MAX;

pub(crate) const EXTENSION: &str = "timeindex";
const ENTRY_LEN: usize = 12;
const CRC_LEN: usize = 4;
/// An index with fewer entries gets no seal. Its segment is checked with a few reads.
const SEALED_ENTRIES_MIN: usize = 16;

/// Each record of the segment that lies before its base offset plus `relative` has the timestamp `max_timestamp` or an
/// earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeEntry {
    pub max_timestamp: TimestampMs,
    pub relative: u32,
}

impl TimeEntry {
    fn encode(self) -> [u8; ENTRY_LEN] {
        let mut bytes = [0; ENTRY_LEN];
        bytes[..8].copy_from_slice(&self.max_timestamp.get().to_be_bytes());
        bytes[8..].copy_from_slice(&self.relative.to_be_bytes());
        bytes
    }

    fn decode([a, b, c, d, e, f, g, h, i, j, k, l]: [u8; ENTRY_LEN]) -> Self {
        let max_timestamp = TimestampMs::new(i64::from_be_bytes([a, b, c, d, e, f, g, h]));
        Self { max_timestamp, relative: u32::from_be_bytes([i, j, k, l]) }
    }

    /// Returns the seal of an index that ends with this entry, for a segment of `segment_len` bytes.
    fn seal(self, segment_len: u64) -> [u8; CRC_LEN] {
        crc32c::crc32c_append(crc32c::crc32c(&self.encode()), &segment_len.to_be_bytes()).to_be_bytes()
    }
}

/// The entries of one segment, in order. Offsets grow strictly, and timestamps never decrease.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TimeIndex {
    entries: Vec<TimeEntry>,
    /// The CRC of all encoded entries.
    crc: u32,
    seal: Option<[u8; CRC_LEN]>,
}

impl TimeIndex {
    /// Reads the entries up to the first one that can't be right. The index is empty if the file's CRC is wrong.
    pub(crate) fn load(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let bytes = crate::disk::read_index(disk, path)?;
        let mut index = Self::default();
        let (entries, rest) = bytes.as_chunks::<ENTRY_LEN>();
        let crc = crc32c::crc32c(entries.as_flattened());
        let seal = rest.strip_prefix(&crc.to_be_bytes());
        if !bytes.is_empty() && seal.is_none() {
            tracing::warn!(path = %path.display(), "a time index is corrupt or torn, and is ignored");
            return Ok(index);
        }
        index.seal = seal.and_then(|seal| seal.try_into().ok());
        for entry in entries.iter().copied().map(TimeEntry::decode) {
            let grows = index
                .entries
                .last()
                .is_none_or(|last| last.relative < entry.relative && last.max_timestamp <= entry.max_timestamp);
            if entry.relative == 0 || !grows {
                break;
            }
            index.entries.push(entry);
        }
        index.crc = if index.len() == entries.len() { crc } else { crc32c::crc32c(&index.encode_from(0)) };
        Ok(index)
    }

    /// Reads only the last entry. Returns `None` unless the file is sealed for a segment of `segment_len` bytes.
    pub(crate) fn load_sealed_end(disk: &dyn Disk, path: &Path, segment_len: u64) -> Option<TimeEntry> {
        const END_LEN: usize = ENTRY_LEN + 2 * CRC_LEN;
        let file = disk.open(path, OpenMode::Read).ok()?;
        let position = file.len().ok()?.checked_sub(END_LEN as u64).filter(|at| at % ENTRY_LEN as u64 == 0)?;
        let end = file.read_at(position, END_LEN).ok()?;
        let last = TimeEntry::decode(*end.first_chunk()?);
        end.ends_with(&last.seal(segment_len)).then_some(last)
    }

    /// States that the last entry covers a whole segment of `segment_len` bytes, which ends with an intact batch.
    pub(crate) fn seal(&mut self, segment_len: u64) {
        self.seal = self.last().filter(|_| self.len() >= SEALED_ENTRIES_MIN).map(|last| last.seal(segment_len));
    }

    fn encode_from(&self, from: usize) -> Vec<u8> {
        self.entries[from..].iter().flat_map(|entry| entry.encode()).collect()
    }

    pub(crate) fn push(&mut self, entry: TimeEntry) {
        if self.entries.last().is_none_or(|last| last.relative < entry.relative) {
            self.entries.push(entry);
            self.seal = None;
            self.crc = crc32c::crc32c_append(self.crc, &entry.encode());
        }
    }

    /// Removes the entries for which `stays` is false, and frees their memory. The last entry must stay.
    pub(crate) fn retain(&mut self, stays: impl FnMut(&TimeEntry) -> bool) {
        self.entries.retain(stays);
        self.entries.shrink_to(ENTRIES_MAX);
        self.crc = crc32c::crc32c(&self.encode_from(0));
    }

    pub(crate) fn entries(&self) -> &[TimeEntry] {
        &self.entries
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn last(&self) -> Option<TimeEntry> {
        self.entries.last().copied()
    }

    /// Returns the last entry that covers no record at `offset` or later.
    pub(crate) fn last_before(&self, base: Offset, offset: Offset) -> Option<TimeEntry> {
        let after = self.entries.partition_point(|entry| base.plus(entry.relative.into()) <= offset);
        after.checked_sub(1).map(|index| self.entries[index])
    }

    /// Returns an offset before which every record is older than `timestamp`. A search for that time can begin there.
    pub(crate) fn search_start(&self, base: Offset, timestamp: TimestampMs) -> Offset {
        let after = self.entries.partition_point(|entry| entry.max_timestamp < timestamp);
        after.checked_sub(1).map_or(base, |index| base.plus(self.entries[index].relative.into()))
    }

    /// Removes the entries that cover records at the segment's base offset plus `relative`, or later. The others also
    /// hold for a segment that was truncated there.
    pub(crate) fn truncate(&mut self, relative: u64) {
        self.seal = None;
        let keep = self.entries.partition_point(|entry| u64::from(entry.relative) <= relative);
        if keep < self.entries.len() {
            self.entries.truncate(keep);
            self.crc = crc32c::crc32c(&self.encode_from(0));
        }
    }

    /// Writes the entries from number `from` on to their places in the file, and the CRC and the seal behind them.
    pub(crate) fn save(&self, disk: &dyn Disk, path: &Path, from: usize) -> io::Result<()> {
        let file = disk.open(path, OpenMode::Create)?;
        let mut bytes = self.encode_from(from);
        if !self.entries.is_empty() {
            bytes.extend_from_slice(&self.crc.to_be_bytes());
            bytes.extend(self.seal.into_iter().flatten());
        }
        file.truncate((from * ENTRY_LEN) as u64)?;
        file.write_at((from * ENTRY_LEN) as u64, &[IoSlice::new(&bytes)])
    }
}
