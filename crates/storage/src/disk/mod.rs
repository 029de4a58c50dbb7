//! The interface to the disk. Everything that storage does to files goes through [`Disk`] and [`DiskFile`].
//!
//! **Invariant**: a method that is not async takes no longer than an access to the page cache, unless its name ends in
//! `_blocking`. Whatever can wait for the device is async, or is given to [`Disk::execute`], which runs it on the
//! disk's own threads. The simulated disk runs it inline, after simulated time, so that a simulation stays
//! deterministic.

mod bad_blocks;
mod file_calls;
mod memory_file;
mod platform;
mod read_ahead;
mod real;
mod removal;
pub mod sim;
mod threads;

pub(crate) use bad_blocks::{is_failed_read, read_with_filler};
pub use file_calls::FileCalls;
pub(crate) use memory_file::MemoryFile;
pub(crate) use read_ahead::READ_AHEAD_BYTES;
pub use real::RealDisk;

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_types::TimestampMs;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// For reading. The file must exist.
    Read,
    /// For reading and writing. The file must exist.
    ReadWrite,
    /// For reading and writing. An empty file is created if there is none. Its name is durable only after `sync_dir` of
    /// its directory.
    Create,
}

/// One entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    pub name: String,
    pub is_dir: bool,
}

/// Identifies a file or a directory, whatever its name is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FileId {
    pub device: u64,
    pub inode: u64,
}

/// A lock on a path. It is held until it is dropped, or until the process dies.
pub trait DiskLock: Send + Sync {
    /// Identifies the locked file, on this machine and since its last start. If two processes have held locks with the
    /// same identity, the first one has ended, or has released its lock. `None` where a lock proves nothing about other
    /// processes, as on network file systems.
    fn identity(&self) -> Option<String>;

    /// Makes the files and names in `dirs` durable, and the names of `dirs` themselves, with one sync of the file
    /// system that has the locked file. Returns `false`, and does nothing, where fsyncs are the better way.
    ///
    /// Fails if any write to that file system has failed since the last call, or else since the lock was taken. Only a
    /// file that was open before a failure is sure to learn of it, which is why this is a method of the lock.
    fn sync_together_blocking(&self, dirs: &[PathBuf]) -> io::Result<bool>;
}

/// A piece of work that may wait for the device.
pub type DiskJob = Box<dyn FnOnce() + Send + 'static>;

/// A file system, real or simulated.
pub trait Disk: Send + Sync + 'static {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Removes the name of a file. Readers that opened it through this disk can go on reading. Its space is free soon
    /// after they have closed it.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Renames a file atomically. The new name is durable after `sync_dir` of the directory.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Returns the entries of a directory, sorted by name.
    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    fn exists(&self, path: &Path) -> bool;
    /// Identifies the file that is at `path` now. `None` if there is none.
    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>>;
    /// Makes the names in a directory durable, after files were created, renamed or removed in it (T24).
    fn sync_dir(&self, path: &Path) -> BoxFuture<'static, io::Result<()>>;
    fn sync_dir_blocking(&self, path: &Path) -> io::Result<()>;
    /// Returns the free space and the size of the file system that holds `path`.
    fn space(&self, path: &Path) -> io::Result<DiskSpace>;
    /// Locks the file at `path`. Fails with `WouldBlock` if another process has locked it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;
    /// Runs `job` where it may block: on the disk's threads, or inline after the simulated latency of a read. If the
    /// future is dropped, the job may still run.
    fn execute(&self, job: DiskJob) -> BoxFuture<'static, ()>;
    /// Does the same for a consumer's read of old records. Such jobs can keep the device busy for hours, so they have
    /// threads of their own, and the other jobs do not queue behind them.
    fn execute_replay(&self, job: DiskJob) -> BoxFuture<'static, ()> {
        self.execute(job)
    }
    /// Returns the same file system, with threads of its own if it has any. This is for a directory on another device,
    /// so that a device that hangs does not hold up the others (T58).
    fn with_own_threads(self: Arc<Self>) -> Arc<dyn Disk>;
}

/// An open file. Its owner lets only one writer at a time write. Readers may run beside it.
pub trait DiskFile: Send + Sync {
    /// Writes all of `bufs`, one after the other, from `offset` on. After an error, a part of it may have been written.
    fn write_at(&self, offset: u64, bufs: &[IoSlice<'_>]) -> io::Result<()>;
    /// Reads `len` bytes, or fewer at the end of the file.
    fn read_at(&self, offset: u64, len: usize) -> io::Result<Vec<u8>>;
    /// Announces that this range will be read soon, so that the disk can begin. It may do nothing.
    fn prefetch(&self, _offset: u64, _len: u64) {}
    /// Announces the 4 MiB at `offset`, which is a multiple of that size. The disk may read them past the page cache.
    /// Writes to the file then wait for the device, so this is only for files to which nobody appends.
    fn prefetch_chunk(&self, offset: u64) {
        self.prefetch(offset, READ_AHEAD_BYTES);
    }
    /// Reads as [`read_at`](Self::read_at) does, and uses what [`prefetch_chunk`](Self::prefetch_chunk) has read.
    fn read_prefetched(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.read_at(offset, len).map(Bytes::from)
    }
    fn len(&self) -> io::Result<u64>;
    /// Identifies the file. The identity stays the same if the file loses its name.
    fn file_id(&self) -> io::Result<FileId>;
    fn is_empty(&self) -> io::Result<bool> {
        self.len().map(|len| len == 0)
    }
    /// Sets the length. Also gives back the space that `allocate` has reserved beyond it.
    fn truncate(&self, len: u64) -> io::Result<()>;
    /// Returns when the file was last written to or truncated, by the wall clock. `None` if the disk does not say.
    fn modified(&self) -> io::Result<Option<TimestampMs>>;
    /// Sets the time at which the file was last written to.
    fn set_modified(&self, time: TimestampMs) -> io::Result<()>;
    /// Reserves disk space for `offset..offset + len`, without changing the file's length. It may do nothing.
    fn allocate(&self, offset: u64, len: u64) -> io::Result<()>;
    /// Makes durable what was written before the call: data and length, but not the name.
    fn sync_blocking(&self) -> io::Result<()>;
    fn sync(self: Arc<Self>) -> BoxFuture<'static, io::Result<()>>;
    /// Writes all of `bytes` from `offset` on, and makes them durable. Earlier writes to the file may stay unsynced.
    fn write_durably(self: Arc<Self>, offset: u64, bytes: Vec<u8>) -> BoxFuture<'static, io::Result<()>> {
        match self.write_at(offset, &[IoSlice::new(&bytes)]) {
            Ok(()) => self.sync(),
            failed => Box::pin(std::future::ready(failed)),
        }
    }
    /// Syncs the file, and then lets the operating system drop its pages from the page cache. A last page that is not
    /// full stays, because the next append would have to read it from the device.
    fn sync_and_evict(self: Arc<Self>) -> BoxFuture<'static, io::Result<()>> {
        self.sync()
    }
}

/// Runs `work` with [`Disk::execute`], and returns its result.
pub async fn run_on<T: Send + 'static>(disk: &dyn Disk, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    run_with(|job| disk.execute(job), work).await
}

/// Runs `work` with `execute`, and returns its result.
pub(crate) async fn run_with<T: Send + 'static>(
    execute: impl FnOnce(DiskJob) -> BoxFuture<'static, ()>,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (tx, mut rx) = tokio::sync::oneshot::channel();
    execute(Box::new(move || {
        // The receiver is gone if the caller was dropped. Then nobody wants the result.
        let _ = tx.send(work());
    }))
    .await;
    rx.try_recv().map_err(|_| io::Error::other("the work on the disk ended without a result"))
}

/// The space of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    pub available: u64,
    /// The sum of the used and the available bytes. Excludes space that the file system reserves for other users.
    pub total: u64,
    /// The number of files and directories that can still be created. `u64::MAX`: the file system has no such limit.
    pub free_inodes: u64,
}

/// Returns whether the error means that there is no disk space left.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Gives back the disk space that [`DiskFile::allocate`] has reserved beyond `len`. Keeps the time of the last write,
/// because retention goes by it where records have no usable timestamp.
pub(crate) fn trim(file: &dyn DiskFile, len: u64) -> io::Result<()> {
    let modified = file.modified()?;
    file.truncate(len)?;
    modified.map_or(Ok(()), |time| file.set_modified(time))
}

/// Returns whether the error means that this process, or the whole system, has no file descriptor left (`EMFILE`,
/// `ENFILE`). Such a shortage passes, and the device is not at fault.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    [Errno::MFILE, Errno::NFILE].iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// Returns whether the error means that disk space or file descriptors ran out. Then the device itself has not failed.
pub fn is_shortage(error: &io::Error) -> bool {
    is_disk_full(error) || is_out_of_descriptors(error)
}

/// Returns whether a read has failed because of the file or its device, and not because the file is gone or a resource
/// has run out.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    !is_shortage(error) && !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::OutOfMemory)
}

/// Reads an index file. One that is missing or unreadable is empty, which only makes searches longer.
pub(crate) fn read_index(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        file => file?,
    };
    match file.read_at(0, file.len()? as usize) {
        Err(error) if is_unreadable(&error) => Ok(Vec::new()),
        bytes => bytes,
    }
}

/// Creates the file at `path` with `content`, or overwrites it, and returns it. Syncs nothing.
pub(crate) fn write_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<Arc<dyn DiskFile>> {
    let file = disk.open(path, OpenMode::Create)?;
    // ext4 begins to write back a file that was truncated to 0 as soon as it is closed (`auto_da_alloc`).
    if !file.is_empty()? {
        file.truncate(0)?;
    }
    file.write_at(0, &[IoSlice::new(content)])?;
    Ok(file)
}

/// Replaces the file at `path` durably and atomically: after a crash it has the old content or the new one. Blocks on
/// fsyncs, so call it at start-up, at shutdown, or in [`Disk::execute`].
pub fn replace_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let file = disk.open(&temporary, OpenMode::Create)?;
    let written = file.truncate(0).and_then(|()| file.write_at(0, &[IoSlice::new(content)]));
    if let Err(error) = written {
        // Removes the incomplete file, because on a full disk every byte counts.
        let _ = disk.remove_file(&temporary);
        return Err(error);
    }
    file.sync_blocking()?;
    disk.rename(&temporary, path)?;
    match path.parent() {
        Some(parent) => disk.sync_dir_blocking(parent),
        None => Ok(()),
    }
}

/// Makes the name of the directory `path` durable, and those of all directories above it (T24). That they exist proves
/// nothing: an interrupted start, or `mkdir`, may have created them just now. Blocks on fsyncs.
pub(crate) fn sync_ancestors(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    std::path::absolute(path)?.ancestors().skip(1).try_for_each(|ancestor| match disk.sync_dir_blocking(ancestor) {
        // The directory belongs to another user, or to a file system without fsync.
        Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput | Unsupported) => {
            Ok(())
        }
        synced => synced,
    })
}

/// Returns the whole content of a small file, or `None` if there is no such file. Fails if the file has more than
/// `len_max` bytes.
pub fn read_small_file(disk: &dyn Disk, path: &Path, len_max: u64) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path, OpenMode::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let len = file.len()?;
    if len > len_max {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{} has {len} bytes, more than the {len_max} that such a file can have", path.display()),
        ));
    }
    file.read_at(0, len as usize).map(Some)
}
