//! Blocks that the device can't read: bad sectors, and blocks with a wrong checksum on Btrfs or ZFS.

use std::io;

use super::{DiskFile, is_unreadable};

pub(super) const BLOCK_BYTES: u64 = 4 << 10;
/// With more unreadable blocks in one file, the device has failed as a whole. Each attempt can take seconds.
const BAD_BLOCKS_MAX: usize = 4096;
const FILLER: u8 = 0xA5;

/// The cause of an error of [`DiskFile::read_at`]. It lets the caller of a step that also writes tell the two apart.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct FailedRead(io::Error);

pub(super) fn failed_read(error: io::Error) -> io::Error {
    if is_unreadable(&error) { io::Error::new(error.kind(), FailedRead(error)) } else { error }
}

/// Returns whether the device could not read a block of an open file. Unlike a failed write or fsync, that leaves the
/// page cache and all other files as they were.
pub(crate) fn is_failed_read(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<FailedRead>())
}

/// Reads the bytes `start..end`, with [`FILLER`] for each unreadable block. Adds these blocks to `bad_blocks`.
pub(crate) fn read_with_filler(
    file: &dyn DiskFile,
    start: u64,
    end: u64,
    bad_blocks: &mut usize,
) -> io::Result<Vec<u8>> {
    if let Ok(bytes) = file.read_at(start, (end - start) as usize) {
        return Ok(bytes);
    }
    let mut bytes = Vec::new();
    for block in (start..end).step_by(BLOCK_BYTES as usize) {
        let len = BLOCK_BYTES.min(end - block) as usize;
        match file.read_at(block, len) {
            Ok(read) => bytes.extend(read),
            Err(error) if is_failed_read(&error) && *bad_blocks < BAD_BLOCKS_MAX => {
                *bad_blocks += 1;
                bytes.resize(bytes.len() + len, FILLER);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}
