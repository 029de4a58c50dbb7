//! Converts a data directory that 0.6.0 has shut down cleanly. No other module of this crate knows that format.
//!
//! 1. `meta.json` gets the version [`CONVERTING`]. From now on 0.6.0 rejects the data directory.
//! 2. The files `checkpoint` and `topic-id` of each log are replaced, each atomically. Segments do not change.
//!    The [`OBSOLETE_FILES`] are removed.
//! 3. `meta.json` gets the current version.
//!
//! **Invariant**: each step is durable before the next one begins, and can be repeated. After a crash the next start
//! begins again at step 1. Step 2 skips a file that does not parse in the old format: it is converted already, or it is
//! corrupt, and recovery deals with it.

use std::io;
use std::num::NonZeroU64;
use std::path::Path;

use bytes::Buf;
use highwater_types::{FormatHeader, FormatVersion, Offset, UnsupportedFormat};

use super::copies::COPIED_SUFFIX;
use super::meta::{DataDirMeta, read_meta, write_meta};
use super::{CLEAN_FILE, DataDirError, QUARANTINE_SUFFIX, SMALL_FILE_BYTES_MAX};
use crate::checkpoint::{self, Checkpoint, CheckpointFile};
use crate::disk::{self, Disk};
use crate::journal::JournalId;
use crate::log::remove_files;
use crate::log_directory::{DirectoryOwner, TOPIC_ID_FILE, parse_partition};

/// The version that a clean shutdown of 0.6.0 leaves. With 2 or 3, logs may have records in the journal.
const PREVIOUS: FormatVersion = FormatVersion::new(1);
/// The data directory may have files of both formats.
const CONVERTING: FormatVersion = FormatVersion::new(4);

/// The files of a data directory that only 0.6.0 uses.
const OBSOLETE_FILES: [&str; 2] = ["created-logs", "page-cache.json"];

const OLD_SLOT_POSITIONS: [usize; 2] = [0, 4096];
/// The length of the first part of an old checkpoint slot. The second part matters only with a journal.
const OLD_SLOT_LEN: usize = 64;

/// Fails unless the data directory `dir` is new, has the current format, or can be converted. Changes nothing. Blocks.
pub fn check_format(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    let unsupported = |format| DataDirError::Format { path: dir.to_owned(), format };
    let Some(header) = read_meta::<FormatHeader>(disk, dir)? else { return Ok(()) };
    let version = header.version().map_err(unsupported)?;
    if version >= CONVERTING {
        return Ok(());
    }
    // All older formats lack the id. Version 0.5.0 wrote the same files as 0.6.0, so only controllers reject it.
    let meta = read_meta::<serde_json::Value>(disk, dir)?;
    if meta.is_none_or(|meta| meta["data_dir_id"].is_null()) {
        return Err(unsupported(UnsupportedFormat::Older));
    }
    if version != PREVIOUS || !disk.exists(&dir.join(CLEAN_FILE)) {
        return Err(unsupported(UnsupportedFormat::Unclean));
    }
    Ok(())
}

/// Gives the data directory `dir` the current format, unless it has that. It must be locked, and must have passed
/// [`check_format`]. Blocks.
pub(super) fn convert(disk: &dyn Disk, dir: &Path, meta: &mut DataDirMeta) -> Result<(), DataDirError> {
    if meta.format_version == FormatVersion::CURRENT {
        return Ok(());
    }
    tracing::info!(path = %dir.display(), "converting the data directory from the format of 0.6.0");
    meta.format_version = CONVERTING;
    write_meta(disk, dir, &*meta)?;
    let entries = disk.read_dir(dir).map_err(|source| DataDirError::Io { path: dir.to_owned(), source })?;
    for entry in entries.iter().filter(|entry| entry.is_dir && is_log(&entry.name)) {
        let path = dir.join(&entry.name);
        convert_log(disk, &path).map_err(|source| DataDirError::Io { path, source })?;
    }
    remove_files(disk, &OBSOLETE_FILES.map(|name| dir.join(name)))
        .and_then(|()| disk.sync_dir_blocking(dir))
        .map_err(|source| DataDirError::Io { path: dir.to_owned(), source })?;
    meta.format_version = FormatVersion::CURRENT;
    write_meta(disk, dir, &*meta)
}

/// Returns whether a directory has a log that may be opened again. An operator can put back one that was quarantined.
fn is_log(name: &str) -> bool {
    let quarantined = name.split_once(QUARANTINE_SUFFIX).map(|(partition, _)| partition);
    parse_partition(quarantined.or(name.strip_suffix(COPIED_SUFFIX)).unwrap_or(name)).is_some()
}

fn convert_log(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let slots = disk::read_small_file(disk, &dir.join(checkpoint::FILE_NAME), SMALL_FILE_BYTES_MAX)?;
    if let Some(checkpoint) = slots.as_deref().and_then(decode_old_checkpoint) {
        CheckpointFile::create_durably(disk, dir, checkpoint)?;
    }
    // The old file has the same lines as the new one, without the checksum.
    let lines = disk::read_small_file(disk, &dir.join(TOPIC_ID_FILE), SMALL_FILE_BYTES_MAX)?;
    if let Some(owner) = lines.as_deref().and_then(DirectoryOwner::parse_lines) {
        return disk::replace_file(disk, &dir.join(TOPIC_ID_FILE), owner.encode().as_bytes());
    }
    // An earlier attempt may have died between a rename and its fsync.
    disk.sync_dir_blocking(dir)
}

/// Returns the content of the newest intact slot.
fn decode_old_checkpoint(file: &[u8]) -> Option<Checkpoint> {
    let slots = OLD_SLOT_POSITIONS.into_iter().filter_map(|at| decode_old_slot(file.get(at..at + OLD_SLOT_LEN)?));
    slots.max_by_key(|(sequence, _)| *sequence).map(|(_, checkpoint)| checkpoint)
}

fn decode_old_slot(slot: &[u8]) -> Option<(u64, Checkpoint)> {
    let (body, crc) = slot.split_last_chunk::<4>()?;
    if *crc != crc32c::crc32c(body).to_be_bytes() {
        return None;
    }
    let offset = |number: i64| (number >= 0).then(|| Offset::new(number));
    let mut fields = body.strip_prefix(b"HWCP")?;
    let sequence = fields.get_u64();
    let checkpoint = Checkpoint {
        start_offset: offset(fields.get_i64())?,
        recovery_point: offset(fields.get_i64())?,
        high_watermark: offset(fields.get_i64())?,
        closed_at: offset(fields.get_i64()),
        possibly_truncated_at: offset(fields.get_i64()),
        journal: NonZeroU64::new(fields.get_u64()).map(JournalId),
        ..Checkpoint::default()
    };
    Some((sequence, checkpoint))
}

#[cfg(test)]
mod tests;
