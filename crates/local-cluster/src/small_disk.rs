//! A small in-memory file system for the data of a broker, which can be filled up.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, statvfs};
use rustix::io::Errno;

use crate::platform;

/// The file that takes up space. It is beside the broker's data directory and not in it, because the broker would not
/// expect it there.
const FILLER_FILE: &str = "filler";

/// A mounted file system. Dropping it unmounts it, and its files are lost.
#[derive(Debug)]
pub struct SmallDisk {
    at: PathBuf,
    data: PathBuf,
}

impl SmallDisk {
    /// Returns whether this process may mount a file system.
    pub fn is_possible() -> bool {
        let Ok(directory) = tempfile::tempdir() else { return false };
        Self::mount(&directory.path().join("disk"), 1 << 20).is_ok()
    }

    /// Mounts a file system of `bytes` at `at`, and creates the directory `data` on it.
    pub fn mount(at: &Path, bytes: u64) -> io::Result<Self> {
        std::fs::create_dir_all(at)?;
        platform::mount_tmpfs(at, bytes)?;
        let disk = Self { at: at.to_owned(), data: at.join("data") };
        std::fs::create_dir(&disk.data)?;
        Ok(disk)
    }

    /// Returns the directory for the broker's data.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Fills the file system until only `left` bytes are free.
    pub fn fill(&self, left: u64) -> io::Result<()> {
        let filler = File::create(self.at.join(FILLER_FILE))?;
        loop {
            let usage = statvfs(&self.at)?;
            let take = (usage.f_bavail * usage.f_frsize).saturating_sub(left);
            if take == 0 {
                return Ok(());
            }
            // A call that fails frees all that it has taken. A large one would fail as long as the broker writes.
            let end = filler.metadata()?.len();
            match rustix::fs::fallocate(&filler, FallocateFlags::empty(), end, take.min(1 << 20)) {
                // The broker has written something since the free space was measured. Measure it again.
                Ok(()) | Err(Errno::NOSPC) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Frees the space that [`SmallDisk::fill`] has taken.
    pub fn free(&self) -> io::Result<()> {
        match std::fs::remove_file(self.at.join(FILLER_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        if let Err(error) = platform::unmount(&self.at) {
            tracing::warn!(at = %self.at.display(), %error, "a small disk could not be unmounted");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// Mounts a file system. Returns `None`, and prints why, if this process may not do that.
    fn mounted(bytes: u64) -> Option<(tempfile::TempDir, SmallDisk)> {
        if !SmallDisk::is_possible() {
            crate::report_skip("this process may not mount a file system");
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let disk = SmallDisk::mount(&directory.path().join("disk"), bytes).unwrap();
        Some((directory, disk))
    }

    #[test]
    fn a_small_disk_can_be_filled_and_freed() {
        let Some((_directory, disk)) = mounted(1 << 20) else { return };
        let file = disk.data().join("file");
        disk.fill(0).unwrap();
        let full = std::fs::write(&file, [7; 8192]).unwrap_err();
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        disk.free().unwrap();
        std::fs::write(&file, [7; 8192]).unwrap();
        drop(disk);
        assert!(!file.exists());
    }

    #[test]
    fn a_small_disk_that_is_written_to_can_be_filled() {
        let Some((_directory, disk)) = mounted(4 << 20) else { return };
        let file = disk.data().join("file");
        let is_over = AtomicBool::new(false);
        std::thread::scope(|threads| {
            threads.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    // Writing fails while the file system is full.
                    let _ = std::fs::write(&file, [7; 65536]);
                    let _ = std::fs::remove_file(&file);
                }
            });
            let filled = (0..500).try_for_each(|_| disk.fill(0).and_then(|()| disk.free()));
            is_over.store(true, Ordering::Relaxed);
            filled.unwrap();
        });
    }
}
