//! Frees the space of removed files in small steps.
//!
//! A file system frees the blocks of a large file in one transaction, and the fsyncs of all other files wait for it. On
//! ext4 with `discard`, removing a file of 200 MB held them up for 75 to 300 ms. In steps of 4 MiB, 99.9 % of them took
//! less than 8 ms.
//!
//! So a large file is only unlinked at first, and shortened step by step once no reader of the same
//! [`RealDisk`](super::RealDisk) has it open. If the process ends before that, the kernel frees the rest.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::real::id_of;
use super::threads::DiskThreads;
use super::{DiskSpace, FileId};

/// Bytes that are freed in one step. Smaller files are removed immediately.
const STEP_BYTES: u64 = 4 << 20;
/// Pause between two steps, in which fsyncs can run.
const PAUSE: Duration = Duration::from_millis(4);
/// The most files that wait to be freed. Each of them takes a file descriptor. Further ones are freed immediately.
const WAITING_MAX: usize = 64;

pub(super) type SpaceOf = fn(&Path) -> io::Result<DiskSpace>;

/// The files that are open, and those that were removed meanwhile.
pub(super) struct FileRemover {
    threads: DiskThreads,
    /// Returns the space of the file system that has a path.
    space_of: SpaceOf,
    files: Mutex<Files>,
}

#[derive(Default)]
struct Files {
    /// The number of handles of each open file.
    open: HashMap<FileId, usize>,
    /// Unlinked files that are still open.
    unlinked: HashMap<FileId, Arc<File>>,
    /// Unlinked files that are open or being freed. A file that is closed is dropped from here by the next removal.
    waiting: Vec<std::sync::Weak<File>>,
}

impl FileRemover {
    pub(super) fn new(space_of: SpaceOf) -> Self {
        Self { threads: DiskThreads::new("disk-remove", 1), space_of, files: Mutex::default() }
    }

    /// Notes that the file was opened. Each call needs a call of [`note_closed`](Self::note_closed).
    pub(super) fn note_opened(&self, id: FileId) {
        *self.files.lock().open.entry(id).or_default() += 1;
    }

    /// Notes that a handle of the file is closed.
    pub(super) fn note_closed(&self, id: FileId) {
        let mut files = self.files.lock();
        let Some(handles) = files.open.get_mut(&id) else { return };
        *handles -= 1;
        if *handles > 0 {
            return;
        }
        files.open.remove(&id);
        let unlinked = files.unlinked.remove(&id);
        drop(files);
        unlinked.into_iter().for_each(|file| self.free_in_steps(file));
    }

    /// Calls `unlink`, which removes the name `path` from its file, or gives it to another file. If nothing else needs
    /// the file, its space is free soon after that.
    pub(super) fn unlink(&self, path: &Path, unlink: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let is_large = fs::symlink_metadata(path).is_ok_and(|found| found.is_file() && found.len() > STEP_BYTES);
        // If the process has no file descriptor left, the file is removed in one step.
        let file = if is_large && !self.is_short_of_space(path) {
            OpenOptions::new().write(true).open(path).ok()
        } else {
            None
        };
        unlink()?;
        let Some((file, found)) = file.and_then(|file| file.metadata().ok().map(|found| (file, found))) else {
            return Ok(());
        };
        // A file with another name, such as a backup made of hard links, must keep its content.
        if found.nlink() > 0 {
            return Ok(());
        }
        let mut files = self.files.lock();
        files.waiting.retain(|file| file.strong_count() > 0);
        if files.waiting.len() >= WAITING_MAX {
            return Ok(());
        }
        let file = Arc::new(file);
        files.waiting.push(Arc::downgrade(&file));
        if files.open.contains_key(&id_of(&found)) {
            files.unlinked.insert(id_of(&found), file);
        } else {
            drop(files);
            self.free_in_steps(file);
        }
        Ok(())
    }

    /// Returns whether the file system needs the space of removed files immediately: less than a twentieth is
    /// available.
    fn is_short_of_space(&self, path: &Path) -> bool {
        (self.space_of)(path).is_ok_and(|space| space.available < space.total / 20)
    }

    fn free_in_steps(&self, file: Arc<File>) {
        self.threads.submit(Box::new(move || {
            // If this fails, the file system frees everything in one step when the file is closed.
            let mut len = file.metadata().map_or(0, |found| found.len());
            while len > 0 {
                // A whole number of steps, because a partial block would be written once more.
                len = (len - 1) / STEP_BYTES * STEP_BYTES;
                if file.set_len(len).is_err() {
                    return;
                }
                std::thread::sleep(PAUSE);
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::super::{Disk as _, OpenMode, RealDisk};
    use super::*;

    const LEN: u64 = 3 * STEP_BYTES + 1;

    /// Returns a disk that frees files in steps, however full the machine's file system is.
    fn disk_with_space() -> RealDisk {
        RealDisk::with_remover(FileRemover::new(|_| Ok(DiskSpace { available: 1, total: 1, free_inodes: 1 })))
    }

    fn create(path: &Path) -> File {
        let file = File::create_new(path).unwrap();
        file.set_len(LEN).unwrap();
        file
    }

    fn wait_until_empty(file: &File) {
        let began = Instant::now();
        while file.metadata().unwrap().len() > 0 {
            assert!(began.elapsed() < Duration::from_secs(30), "the file is not freed");
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_removed_file_is_freed_once_its_last_reader_has_closed_it() {
        let disk = disk_with_space();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let next_path = dir.path().join("b");
        let file = create(&path);
        let readers = [(); 2].map(|()| disk.open(&path, OpenMode::Read).unwrap());
        disk.remove_file(&path).unwrap();
        assert!(!path.exists());
        let [first, last] = readers;
        drop(first);
        // Files are freed in their order. So the first one would be empty by then.
        let next = create(&next_path);
        disk.remove_file(&next_path).unwrap();
        wait_until_empty(&next);
        assert_eq!(last.read_at(LEN - 1, 10).unwrap(), [0]);
        drop(last);
        wait_until_empty(&file);
    }

    #[test]
    fn a_nearly_full_file_system_gets_the_space_back_without_a_wait() {
        let remover = FileRemover::new(|_| Ok(DiskSpace { available: 4, total: 100, free_inodes: 1 }));
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        create(&path);
        remover.unlink(&path, || fs::remove_file(&path)).unwrap();
        assert!(!path.exists() && remover.files.lock().waiting.is_empty());
    }

    #[test]
    fn a_file_that_is_replaced_is_freed_and_one_with_another_name_keeps_its_content() {
        let disk = disk_with_space();
        let dir = tempfile::tempdir().unwrap();
        let [path, backup, new] = ["a", "backup", "new"].map(|name| dir.path().join(name));
        create(&path);
        fs::hard_link(&path, &backup).unwrap();
        disk.remove_file(&path).unwrap();
        let replaced = create(&path);
        fs::write(&new, "new").unwrap();
        disk.rename(&new, &path).unwrap();
        wait_until_empty(&replaced);
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&backup).unwrap().len(), LEN);
    }
}
