//! Looks at a simulated disk from outside, and changes it as an administrator does. None of this counts as a call of
//! the process, takes time or draws a random number. So looking does not change a run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::{SimDisk, SimState};

/// The two states of a disk's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum View {
    /// What a process reads, with the page cache.
    Cached,
    /// What certainly survives a power loss.
    Durable,
}

/// The files of one directory, by name.
pub type Files = BTreeMap<String, Vec<u8>>;

/// A call that takes data away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Discard<'a> {
    /// The file is removed or truncated.
    File(&'a Path),
    /// The directory is removed.
    Directory(&'a Path),
    /// A file or directory is renamed to this path.
    RenamedTo(&'a Path),
}

/// Selects the calls that [`SimDisk::take_discarded`] reports.
pub type DiscardFilter = fn(Discard<'_>) -> bool;

impl SimDisk {
    /// Returns the names in a directory, sorted. Empty if there is no such directory.
    pub fn names_in(&self, directory: &Path, view: View) -> Vec<String> {
        self.state().tree.names_in(directory, view)
    }

    /// Returns a copy of the files in a directory. Empty if there is no such directory.
    pub fn files_in(&self, directory: &Path, view: View) -> Files {
        self.state().tree.files_in(directory, view)
    }

    /// Returns the number of bytes that were read since the last call.
    pub fn take_bytes_read(&self) -> u64 {
        std::mem::take(&mut self.state().bytes_read)
    }

    /// From now on, keeps a copy of the affected directory before each call that `filter` selects.
    pub fn watch_discards(&self, filter: DiscardFilter) {
        self.state().discard_filter = Some(filter);
    }

    /// Returns the directories that selected calls have affected since the last time, each as it was before the first
    /// of these calls.
    pub fn take_discarded(&self) -> BTreeMap<PathBuf, Files> {
        std::mem::take(&mut self.state().discarded)
    }

    /// Writes the whole page cache to the device, as `umount` does.
    pub fn sync_all(&self) {
        self.state().tree.sync_all();
    }

    /// Durably exchanges two names in the root directory, as if two file systems had changed their mount points. Either
    /// name may be missing. The process that used the disk must have ended.
    pub fn exchange_mounts(&self, one: &str, other: &str) {
        self.state().tree.exchange_in_root(one, other);
    }

    /// Exchanges the contents of two different disks. The processes that used them must have ended.
    pub fn swap_with(&self, other: &Self) {
        std::mem::swap(&mut self.state().tree, &mut other.state().tree);
    }
}

impl SimState {
    /// Keeps a copy of `directory` if the call that is about to affect it is watched.
    pub(super) fn note_discard(&mut self, call: Discard<'_>, directory: Option<&Path>) {
        if let Some(directory) = directory.filter(|_| self.discard_filter.is_some_and(|filter| filter(call))) {
            let tree = &self.tree;
            self.discarded.entry(directory.to_owned()).or_insert_with(|| tree.files_in(directory, View::Cached));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use super::*;
    use crate::disk::OpenMode;

    #[test]
    fn views_and_discards_show_what_the_disk_has_and_had() {
        let disk = SimDisk::new(1);
        let mount = disk.mount();
        let directory = Path::new("/data");
        let path = Path::new("/data/file");
        mount.create_dir_all(directory).unwrap();
        mount.open(path, OpenMode::Create).unwrap().write_at(0, &[IoSlice::new(b"abc")]).unwrap();
        let files = Files::from([("file".to_owned(), b"abc".to_vec())]);
        assert_eq!(disk.files_in(directory, View::Cached), files);
        assert_eq!(disk.files_in(directory, View::Durable), Files::new());
        disk.sync_all();
        disk.exchange_mounts("data", "other");
        assert_eq!(disk.names_in(Path::new("/"), View::Durable), ["other"]);
        disk.exchange_mounts("data", "other");
        assert_eq!(disk.files_in(directory, View::Durable), files);

        disk.watch_discards(|call| matches!(call, Discard::File(_)));
        mount.remove_file(path).unwrap();
        assert_eq!(disk.take_discarded(), BTreeMap::from([(directory.to_owned(), files)]));
        mount.remove_dir_all(directory).unwrap();
        assert_eq!(disk.take_discarded(), BTreeMap::new());
    }
}
