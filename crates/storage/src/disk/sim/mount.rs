//! The simulated disk as one run of a process sees it.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use highwater_types::TimestampMs;

use super::tree::NodeId;
use super::{Discard, SimDisk, SimState, View};
use crate::disk::bad_blocks::failed_read;
use crate::disk::{DirEntry, Disk, DiskFile, DiskJob, DiskLock, DiskSpace, FileId, OpenMode};

pub(super) struct Mount {
    pub(super) disk: SimDisk,
    pub(super) run: u64,
}

impl Mount {
    fn with_state<T>(&self, work: impl FnOnce(&mut SimState) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.disk.state();
        state.check_run(self.run)?;
        work(&mut state)
    }

    /// Does the same for a call that opens a file or a directory.
    fn with_descriptor<T>(&self, work: impl FnOnce(&mut SimState) -> io::Result<T>) -> io::Result<T> {
        self.with_state(|state| {
            if state.open_files >= state.open_files_max { Err(rustix::io::Errno::MFILE.into()) } else { work(state) }
        })
    }
}

impl Disk for Mount {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let node = self.with_descriptor(|state| {
            let node = match mode {
                OpenMode::Create => state.tree.create_file(path),
                OpenMode::Read | OpenMode::ReadWrite => state.tree.file_at(path),
            }?;
            state.open_files += 1;
            Ok(node)
        })?;
        let path = path.to_owned();
        Ok(Arc::new(SimFile { disk: self.disk.clone(), run: self.run, node, path, writable: mode != OpenMode::Read }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.with_state(|state| state.tree.create_dir_all(path))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.with_state(|state| {
            state.tree.file_at(path)?;
            state.note_discard(Discard::File(path), path.parent());
            state.tree.remove(path)
        })
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.with_descriptor(|state| {
            state.note_discard(Discard::Directory(path), Some(path));
            state.tree.remove(path)
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.with_state(|state| {
            state.note_discard(Discard::RenamedTo(to), Some(from));
            state.tree.rename(from, to)
        })
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.with_descriptor(|state| state.tree.read_dir(path))
    }

    fn exists(&self, path: &Path) -> bool {
        self.with_state(|state| Ok(state.tree.exists(path))).unwrap_or(false)
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        self.with_state(|state| Ok(state.tree.find(path).map(NodeId::file_id)))
    }

    fn sync_dir(&self, path: &Path) -> BoxFuture<'static, io::Result<()>> {
        let time = self.with_state(|state| Ok(state.random.between(state.latency.sync)));
        let mount = Self { disk: self.disk.clone(), run: self.run };
        let path = path.to_owned();
        async move {
            let time = time?;
            mount.disk.pause(time).await;
            mount.sync_dir_blocking(&path)
        }
        .boxed()
    }

    fn sync_dir_blocking(&self, path: &Path) -> io::Result<()> {
        self.with_descriptor(|state| state.sync_dir(path))
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        self.with_state(|state| {
            let available = state.capacity.saturating_sub(state.tree.used_bytes());
            Ok(DiskSpace { available, total: state.capacity, free_inodes: u64::MAX })
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.with_state(|state| {
            if state.locks.iter().any(|locked| locked == path) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            state.locks.push(path.to_owned());
            Ok(())
        })?;
        Ok(Box::new(SimLock { disk: self.disk.clone(), run: self.run, path: path.to_owned() }))
    }

    fn execute(&self, job: DiskJob) -> BoxFuture<'static, ()> {
        let time = self.with_state(|state| Ok(state.random.between(state.latency.read)));
        let disk = self.disk.clone();
        async move {
            // If the run has ended meanwhile, the job notices that its files are unusable.
            disk.pause(time.unwrap_or_default()).await;
            job();
        }
        .boxed()
    }

    fn with_own_threads(self: Arc<Self>) -> Arc<dyn Disk> {
        self
    }
}

struct SimLock {
    disk: SimDisk,
    run: u64,
    path: PathBuf,
}

impl DiskLock for SimLock {
    fn identity(&self) -> Option<String> {
        None
    }

    /// Syncs no more than it promises, and in steps between which the run can end.
    fn sync_together_blocking(&self, dirs: &[PathBuf]) -> io::Result<bool> {
        let mut state = self.disk.state();
        if !state.syncs_together {
            return Ok(false);
        }
        let syncs = state.syncs;
        for dir in dirs {
            let names = state.tree.names_in(dir, View::Cached);
            for path in names.iter().map(|name| dir.join(name)) {
                state.check_run(self.run)?;
                if let Ok(file) = state.tree.file_at(&path) {
                    let covered = state.tree.content(file).written();
                    state.end_sync(file, &path, covered)?;
                }
            }
            if !names.is_empty() {
                dir.ancestors().take(2).try_for_each(|dir| state.sync_dir(dir))?;
            }
        }
        state.syncs = syncs + 1;
        Ok(true)
    }
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.run == self.run {
            state.locks.retain(|locked| *locked != self.path);
        }
    }
}

struct SimFile {
    disk: SimDisk,
    run: u64,
    node: NodeId,
    path: PathBuf,
    writable: bool,
}

impl SimFile {
    fn with_state<T>(&self, work: impl FnOnce(&mut SimState) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.disk.state();
        state.check_run(self.run)?;
        work(&mut state)
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.writable { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.run == self.run {
            state.open_files = state.open_files.saturating_sub(1);
        }
    }
}

impl DiskFile for SimFile {
    fn write_at(&self, offset: u64, bufs: &[IoSlice<'_>]) -> io::Result<()> {
        self.check_writable()?;
        let mut data = bufs.iter().map(|buf| &buf[..]).collect::<Vec<_>>().concat();
        self.with_state(|state| {
            state.tree.content(self.node).modified = state.time;
            if SimState::is_hit(&state.faults.fail_writes, &self.path) {
                let cut = state.random.below(data.len() as u64) as usize;
                data.truncate(cut);
                state.tree.content(self.node).write(offset, data);
                return Err(io::Error::other("simulated: the device failed to write"));
            }
            let len = state.tree.content(self.node).len();
            let growth = (offset + data.len() as u64).saturating_sub(len);
            if growth > 0 && state.capacity != u64::MAX {
                let room = state.capacity.saturating_sub(state.tree.used_bytes());
                if growth > room {
                    // As on a real disk, what fits is written, and then the call fails. If a write begins beyond the
                    // end of the file, and there is no room for the space in between, nothing is written.
                    data.truncate((data.len() as u64 + room).saturating_sub(growth) as usize);
                    if data.is_empty() {
                        return Err(io::ErrorKind::StorageFull.into());
                    }
                    state.tree.content(self.node).write(offset, data);
                    return Err(io::ErrorKind::StorageFull.into());
                }
            }
            state.tree.content(self.node).write(offset, data);
            Ok(())
        })
    }

    fn read_at(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        self.with_state(|state| {
            let content = state.tree.content(self.node);
            let wanted = offset..content.len().min(offset.saturating_add(len as u64));
            let is_bad = content.bad_bytes.iter().any(|byte| wanted.contains(byte));
            if is_bad || SimState::is_hit(&state.faults.fail_reads, &self.path) {
                return Err(failed_read(io::Error::other("simulated: the device failed to read")));
            }
            let bytes = state.tree.content(self.node).read(offset, len);
            state.bytes_read += bytes.len() as u64;
            Ok(bytes)
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.with_state(|state| Ok(state.tree.content(self.node).len()))
    }

    fn file_id(&self) -> io::Result<FileId> {
        self.with_state(|_| Ok(self.node.file_id()))
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.check_writable()?;
        self.with_state(|state| {
            state.tree.content(self.node).modified = state.time;
            if len < state.tree.content(self.node).len() {
                state.note_discard(Discard::File(&self.path), self.path.parent());
            }
            state.tree.content(self.node).set_len(len);
            Ok(())
        })
    }

    fn modified(&self) -> io::Result<Option<TimestampMs>> {
        // This call is not counted as one of the run, because it changes nothing, and because the moments at which runs
        // end must not depend on it.
        Ok(self.disk.state().tree.content(self.node).modified)
    }

    fn set_modified(&self, time: TimestampMs) -> io::Result<()> {
        self.disk.state().tree.content(self.node).modified = Some(time);
        Ok(())
    }

    fn allocate(&self, _offset: u64, _len: u64) -> io::Result<()> {
        self.check_writable()
    }

    fn sync_blocking(&self) -> io::Result<()> {
        self.with_state(|state| {
            let (covered, _) = state.begin_sync(self.node);
            state.end_sync(self.node, &self.path, covered)
        })
    }

    fn sync(self: Arc<Self>) -> BoxFuture<'static, io::Result<()>> {
        let begun = self.with_state(|state| Ok(state.begin_sync(self.node)));
        async move {
            let (covered, time) = begun?;
            self.disk.pause(time).await;
            self.with_state(|state| state.end_sync(self.node, &self.path, covered))
        }
        .boxed()
    }

    fn sync_and_evict(self: Arc<Self>) -> BoxFuture<'static, io::Result<()>> {
        self.disk.state().evictions += 1;
        self.sync()
    }
}
