//! The offset index of a segment: at which position of the file a batch starts. It is sparse, with one entry for about
//! `index_interval_bytes` of the log, or [fewer](crate::indexer).
//!
//! The index can be rebuilt. Whoever uses an entry checks that the batch is there. So a corrupt index costs time, and
//! never leads to a wrong result.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use highwater_types::Offset;

use crate::disk::{Disk, OpenMode};
use crate::indexer::ENTRIES_MAX;

pub(crate) const EXTENSION: &str = "index";
const ENTRY_LEN: usize = 8;

/// A batch starts at `position`, and its base offset is the segment's base offset plus `relative`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetEntry {
    pub relative: u32,
    pub position: u32,
}

/// The entries of one segment, in order. Offsets and positions grow strictly.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct OffsetIndex {
    entries: Vec<OffsetEntry>,
}

impl OffsetIndex {
    /// Reads the entries up to the first one that can't be right for a segment of `segment_len` bytes.
    pub(crate) fn load(disk: &dyn Disk, path: &Path, segment_len: u64) -> io::Result<Self> {
        let bytes = crate::disk::read_index(disk, path)?;
        let mut index = Self::default();
        for entry in bytes.as_chunks::<ENTRY_LEN>().0 {
            let [a, b, c, d, e, f, g, h] = *entry;
            let entry =
                OffsetEntry { relative: u32::from_be_bytes([a, b, c, d]), position: u32::from_be_bytes([e, f, g, h]) };
            let last = index.entries.last().copied().unwrap_or(OffsetEntry { relative: 0, position: 0 });
            if entry.relative <= last.relative
                || entry.position <= last.position
                || u64::from(entry.position) >= segment_len
            {
                break;
            }
            index.entries.push(entry);
        }
        Ok(index)
    }

    pub(crate) fn push(&mut self, entry: OffsetEntry) {
        self.entries.push(entry);
    }

    /// Removes the entries for which `stays` is false, and frees their memory.
    pub(crate) fn retain(&mut self, stays: impl FnMut(&OffsetEntry) -> bool) {
        self.entries.retain(stays);
        self.entries.shrink_to(ENTRIES_MAX);
    }

    pub(crate) fn entries(&self) -> &[OffsetEntry] {
        &self.entries
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns offset and position of the last indexed batch that starts at or before `offset`. If there is none,
    /// returns the start of the segment.
    pub(crate) fn floor(&self, base: Offset, offset: Offset) -> (Offset, u64) {
        let relative = offset.distance_from(base);
        let after = self.entries.partition_point(|entry| u64::from(entry.relative) <= relative);
        match after.checked_sub(1) {
            Some(index) => (base.plus(self.entries[index].relative.into()), self.entries[index].position.into()),
            None => (base, 0),
        }
    }

    /// Removes the entries of batches that start at `position` or later.
    pub(crate) fn truncate(&mut self, position: u64) {
        let keep = self.entries.partition_point(|entry| u64::from(entry.position) < position);
        self.entries.truncate(keep);
    }

    /// Removes the entries of batches that start after the segment's base offset plus `relative`.
    pub(crate) fn truncate_after(&mut self, relative: u32) {
        let keep = self.entries.partition_point(|entry| entry.relative <= relative);
        self.entries.truncate(keep);
    }

    /// Writes the entries from number `from` on to their places in the file.
    pub(crate) fn save(&self, disk: &dyn Disk, path: &Path, from: usize) -> io::Result<()> {
        let file = disk.open(path, OpenMode::Create)?;
        let entries = self.entries[from..].iter();
        let bytes: Vec<u8> =
            entries.flat_map(|entry| [entry.relative.to_be_bytes(), entry.position.to_be_bytes()]).flatten().collect();
        file.truncate((from * ENTRY_LEN) as u64)?;
        file.write_at((from * ENTRY_LEN) as u64, &[IoSlice::new(&bytes)])
    }
}

/// Returns the path `<20-digit base offset>.<extension>` in `dir`.
pub(crate) fn path(dir: &Path, base: Offset, extension: &str) -> PathBuf {
    dir.join(format!("{:020}.{extension}", base.get()))
}
