//! Keeps disk space in reserve for the metadata store, so that the controller can go on when something else
//! fills the disk.
//!
//! The reserve is a file that takes up space. When the disk is full, the file is shortened part by part.
//! CockroachDB has the same and calls it a ballast file.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

const NAME: &str = "reserve";
/// The size of the reserve. It is enough for eight starts on a full disk.
const RESERVE_BYTES: u64 = 8 << 20;
/// The bytes that are released at a time.
const PART_BYTES: u64 = 1 << 20;
/// The reserve is filled up again once the disk has this many free bytes.
const FREE_BYTES_PLENTY: u64 = 8 * RESERVE_BYTES;

/// The file that takes up the reserved space.
pub(super) struct Reserve {
    path: PathBuf,
}

impl Reserve {
    /// Creates a reserve in `directory`, which must exist. Takes no space yet.
    pub(super) fn new(directory: &Path) -> Self {
        Self { path: directory.join(NAME) }
    }

    /// Releases parts of the reserve until the disk has room for a write of `bytes`. Fills the reserve up again if
    /// there is plenty of space.
    pub(super) fn adjust(&self, bytes: u64) {
        let Ok(disk) = self.path.parent().map_or(Err(rustix::io::Errno::NOENT), statvfs) else { return };
        let available = disk.f_bavail.saturating_mul(disk.f_frsize);
        // sled writes a batch to its log, and may write its pages again.
        let needed = PART_BYTES + 2 * bytes;
        if available < needed {
            (0..(needed - available).div_ceil(PART_BYTES)).all(|_| self.release_part());
        } else if available >= FREE_BYTES_PLENTY && self.length() < RESERVE_BYTES {
            // Some file systems can't reserve space. The controller then works without a reserve.
            if let Err(error) = self.fill() {
                tracing::debug!(path = %self.path.display(), %error, "no space can be reserved for the metadata");
            }
        }
    }

    /// Releases a part of the reserve. Returns false if the reserve is empty.
    pub(super) fn release_part(&self) -> bool {
        let left = self.length();
        if left == 0 {
            return false;
        }
        let shortened = OpenOptions::new().write(true).open(&self.path);
        let shortened = shortened.and_then(|file| file.set_len(left.saturating_sub(PART_BYTES)));
        tracing::error!(
            path = %self.path.display(),
            reserve_left = left.saturating_sub(PART_BYTES),
            "the disk of the metadata is full: the controller continues on its reserved space; free some \
             space now"
        );
        shortened.is_ok()
    }

    fn length(&self) -> u64 {
        std::fs::metadata(&self.path).map_or(0, |file| file.len())
    }

    fn fill(&self) -> io::Result<()> {
        let file: File = OpenOptions::new().write(true).create(true).truncate(false).open(&self.path)?;
        Ok(fallocate(&file, FallocateFlags::empty(), 0, RESERVE_BYTES)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_given_back_in_parts_until_nothing_is_left() {
        let directory = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(directory.path());
        assert!(!reserve.release_part());
        reserve.fill().unwrap();
        let parts = std::iter::from_fn(|| reserve.release_part().then_some(())).count();
        assert_eq!(parts as u64, RESERVE_BYTES / PART_BYTES);
    }
}
