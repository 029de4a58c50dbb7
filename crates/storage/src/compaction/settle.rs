//! Swaps a rewritten segment in, so that a crash at any moment leaves either the old segments or the new one.
//!
//! One or more segments, with the offsets `b..e`, are replaced in these steps:
//! 1. `<b>.compacted.tmp` and its indexes are written and synced, and then their names.
//! 2. If there is more than one old segment, the mark `<b>-<e>.compacted` is created, and its name is synced.
//! 3. Under the log's lock, `<b>.compacted.tmp` is renamed to `<b>.log`.
//! 4. The directory is synced. The other old segments are removed, and the directory is synced. The mark is removed,
//!    and the directory is synced.
//!
//! **Invariant**: after a crash the file names tell which step was reached.
//! - The mark and `<b>.compacted.tmp` are there: the swap has not happened, and every old segment is there.
//! - Only the mark is there: `<b>.log` is the new segment. Segments that begin inside `b..e` are old ones, to be
//!   removed. So if a truncation lets the log create new segments there, step 4 is completed first.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Buf as _;
use highwater_types::{LeaderEpoch, Offset, TimestampMs};

use crate::disk::{self, DirEntry, Disk};
use crate::index;
use crate::log::remove_files;
use crate::segment::{self, SealedSegment};
use crate::time_index;

const MARK: &str = "compacted";
pub(super) const TEMPORARY: &str = "compacted.tmp";
const CLEANED_FILE: &str = "compacted-to";
const CLEANED_MAGIC: u32 = 0x4857_4354;

pub(super) fn mark_path(dir: &Path, base: Offset, end: Offset) -> PathBuf {
    dir.join(format!("{:020}-{:020}.{MARK}", base.get(), end.get()))
}

fn parse_mark(name: &str) -> Option<(Offset, Offset)> {
    let (base, end) = name.strip_suffix(MARK)?.strip_suffix('.')?.split_once('-')?;
    let offset = |digits: &str| digits.parse().ok().filter(|_| digits.len() == 20).map(Offset::new);
    Some((offset(base)?, offset(end)?))
}

/// The remaining work once a segment was swapped in: step 4 in the module's list.
pub struct Settlement {
    dir: PathBuf,
    mark: Option<PathBuf>,
    old: Vec<PathBuf>,
    /// Whether all steps are done. The lock is held while files are removed, so that nobody creates new ones with their
    /// names in between.
    done: Mutex<bool>,
}

impl Settlement {
    /// `old` are the segments that were replaced. The files of the first one have the new content by now, so they stay.
    pub(super) fn new(dir: &Path, old: &[SealedSegment], mark: Option<PathBuf>) -> Self {
        let old = old.iter().skip(1).flat_map(|sealed| sealed.segment.paths()).collect();
        Self { dir: dir.to_owned(), mark, old, done: Mutex::new(false) }
    }

    /// Removes the old files, unless that is done already. Blocks.
    pub(crate) fn settle(&self, disk: &dyn Disk) -> io::Result<()> {
        let mut done = self.done.lock();
        if !*done {
            disk.sync_dir_blocking(&self.dir)?;
            remove_files(disk, &self.old)?;
            if let Some(mark) = &self.mark {
                disk.sync_dir_blocking(&self.dir)?;
                remove_files(disk, std::slice::from_ref(mark))?;
                disk.sync_dir_blocking(&self.dir)?;
            }
            *done = true;
        }
        Ok(())
    }

    pub(crate) fn is_done(&self) -> bool {
        *self.done.lock()
    }
}

/// Cleans up after interrupted passes. Removes what is left of those that ended before their swap, and completes those
/// that ended after it. Must not be called while the log has a swap to settle. Blocks.
pub(crate) fn recover_interrupted_swaps(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    recover_swaps_among(disk, dir, disk.read_dir(dir)?)
}

/// Does the same as [`recover_interrupted_swaps`], for the `entries` that `dir` has.
pub(super) fn recover_swaps_among(disk: &dyn Disk, dir: &Path, entries: Vec<DirEntry>) -> io::Result<()> {
    let names: BTreeSet<String> = entries.into_iter().map(|entry| entry.name).collect();
    let temporary = |base: Offset| format!("{:020}.{TEMPORARY}", base.get());
    let base_of = |name: &str| {
        let (stem, extension) = name.split_once('.')?;
        let is_of_segment = [segment::EXTENSION, index::EXTENSION, time_index::EXTENSION].contains(&extension);
        stem.parse().ok().filter(|_| is_of_segment && stem.len() == 20).map(Offset::new)
    };
    for (name, (base, end)) in names.iter().filter_map(|name| Some((name, parse_mark(name)?))) {
        let mark = dir.join(name);
        if !names.contains(&temporary(base)) {
            // The names that were read may exist in the page cache only.
            disk.sync_dir_blocking(dir)?;
            let inside = |name: &&String| base_of(name).is_some_and(|found| base < found && found < end);
            let old: Vec<PathBuf> = names.iter().filter(inside).map(|name| dir.join(name)).collect();
            tracing::info!(
                mark = %mark.display(),
                files = old.len(),
                "removing old segments of a compaction that a crash has interrupted"
            );
            remove_files(disk, &old)?;
            disk.sync_dir_blocking(dir)?;
        }
        remove_files(disk, &[mark])?;
        disk.sync_dir_blocking(dir)?;
    }
    let leftovers: Vec<PathBuf> = names
        .iter()
        .filter(|name| name.contains(".compacted.") && name.ends_with(".tmp"))
        .map(|n| dir.join(n))
        .collect();
    if !leftovers.is_empty() {
        // The removal of a mark may not be durable yet. A mark without its temporary segment means a completed swap.
        disk.sync_dir_blocking(dir)?;
    }
    remove_files(disk, &leftovers)
}

/// The state of a log after its last whole pass, as the file `compacted-to` stores it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cleaned {
    pub(crate) to: Offset,
    /// The leader epoch of the record before `to`. If a truncation replaces that record, the epoch differs, and the log
    /// does not count as clean.
    pub(crate) epoch: LeaderEpoch,
    /// See [`Compacted::expires_at`](super::Compacted::expires_at).
    pub(crate) expires_at: Option<TimestampMs>,
}

/// Durably writes down up to which offset the log is clean. Blocks.
pub(super) fn save_cleaned(disk: &dyn Disk, dir: &Path, cleaned: Cleaned) -> io::Result<()> {
    let mut out = Vec::with_capacity(28);
    out.extend_from_slice(&CLEANED_MAGIC.to_be_bytes());
    out.extend_from_slice(&cleaned.to.get().to_be_bytes());
    out.extend_from_slice(&cleaned.epoch.get().to_be_bytes());
    out.extend_from_slice(&cleaned.expires_at.unwrap_or(TimestampMs::NONE).get().to_be_bytes());
    out.extend_from_slice(&crc32c::crc32c(&out).to_be_bytes());
    disk::replace_file(disk, &dir.join(CLEANED_FILE), &out)
}

/// Reads what [`save_cleaned`] has written. Returns `None` if there is nothing readable: then everything counts as
/// dirty.
pub(crate) fn load_cleaned(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Cleaned>> {
    Ok(disk::read_small_file(disk, &dir.join(CLEANED_FILE), 4096)?.as_deref().and_then(decode_cleaned))
}

fn decode_cleaned(bytes: &[u8]) -> Option<Cleaned> {
    let (body, _) = bytes.split_last_chunk().filter(|(body, crc)| **crc == crc32c::crc32c(body).to_be_bytes())?;
    let mut fields = body.strip_prefix(&CLEANED_MAGIC.to_be_bytes())?;
    let to = fields.try_get_i64().ok().filter(|to| *to >= 0).map(Offset::new)?;
    let epoch = LeaderEpoch::new(fields.try_get_i32().ok()?);
    let expires_at = fields.try_get_i64().ok()?;
    Some(Cleaned { to, epoch, expires_at: (expires_at >= 0).then(|| TimestampMs::new(expires_at)) })
}
