//! The files of the operating system. Syncs, consumers' reads of old records, and other work that may wait for the
//! device run on three separate pools of threads. So none of them holds up the others.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use highwater_types::TimestampMs;
use rustix::fs::{FlockOperation, StatVfs, Timespec, Timestamps};

use super::file_calls::FileCall;
use super::platform::{NATIVE, Platform, Portable};
use super::read_ahead::{Announced, READ_AHEAD_BYTES, ReadAhead};
use super::removal::FileRemover;
use super::threads::DiskThreads;
use super::{DirEntry, Disk, DiskFile, DiskJob, DiskLock, DiskSpace, FileId, OpenMode};

/// The most buffers that one call can write (`IOV_MAX` on Linux is 1024).
const BUFFERS_MAX: usize = 1024;
/// The fewest directories for which the whole file system is synced. That also waits for the writes of other programs.
const SYNCED_TOGETHER_MIN: usize = 256;

/// The operating system's file system.
pub struct RealDisk {
    threads: Arc<ThreadPools>,
    platform: &'static dyn Platform,
}

struct ThreadPools {
    sync: DiskThreads,
    read: DiskThreads,
    replay: DiskThreads,
    remover: FileRemover,
    read_ahead: ReadAhead,
}

impl RealDisk {
    /// Creates a disk with up to 16 threads for syncs, 8 for reads and 8 for replays. Each starts when it is first
    /// needed. More threads would hardly speed up the syncs of separate files.
    pub fn new() -> Self {
        Self::with_remover(FileRemover::new(space_of))
    }

    /// Creates a disk that makes only the calls that macOS has too, so that tests can run them on Linux.
    pub fn portable() -> Self {
        Self { platform: &Portable, ..Self::new() }
    }

    pub(super) fn with_remover(remover: FileRemover) -> Self {
        let threads = ThreadPools {
            sync: DiskThreads::new("disk-sync", 16),
            read: DiskThreads::new("disk-read", 8),
            replay: DiskThreads::new("disk-replay", 8),
            remover,
            read_ahead: ReadAhead::default(),
        };
        Self { threads: Arc::new(threads), platform: NATIVE }
    }
}

impl Default for RealDisk {
    fn default() -> Self {
        Self::new()
    }
}

/// Runs `work` on `threads` and awaits its result.
fn run_on_threads<T: Send + 'static>(
    threads: &DiskThreads,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> BoxFuture<'static, io::Result<T>> {
    let (tx, rx) = tokio::sync::oneshot::channel();
    threads.submit(Box::new(move || {
        // The caller was dropped. The work is done all the same.
        let _ = tx.send(work());
    }));
    async move { rx.await.unwrap_or_else(|_| Err(io::Error::other("a disk thread panicked"))) }.boxed()
}

fn execute_on(threads: &DiskThreads, job: DiskJob) -> BoxFuture<'static, ()> {
    let done = run_on_threads(threads, move || {
        job();
        Ok(())
    });
    // If the job panics, its caller notices that there is no result.
    done.map(|_| ()).boxed()
}

pub(super) fn id_of(metadata: &fs::Metadata) -> FileId {
    FileId { device: metadata.dev(), inode: metadata.ino() }
}

/// Returns the space of the file system that has `path`.
fn space_of(path: &Path) -> io::Result<DiskSpace> {
    Ok(usable_space(&rustix::fs::statvfs(path)?))
}

/// Leaves out the blocks that are reserved for others, as `df` does in its column `Use%`.
///
/// Example: of 100 GB, 40 are used, 50 are reserved and 10 are available. The total is 50 GB, of which 80 % are used.
fn usable_space(stat: &StatVfs) -> DiskSpace {
    let used_blocks = stat.f_blocks.saturating_sub(stat.f_bfree);
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    // A file system without a fixed number of inodes, such as Btrfs, reports none.
    let free_inodes = if stat.f_files == 0 { u64::MAX } else { stat.f_favail };
    DiskSpace { available: bytes(stat.f_bavail), total: bytes(used_blocks.saturating_add(stat.f_bavail)), free_inodes }
}

fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let _call = FileCall::begin();
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::ReadWrite => drop(options.write(true)),
            OpenMode::Create => drop(options.write(true).create(true)),
        }
        let file = options.open(path)?;
        let id = id_of(&file.metadata()?);
        let threads = self.threads.clone();
        threads.remover.note_opened(id);
        let file = RealFile { file, synchronous: OnceLock::new(), id, threads, platform: self.platform };
        // A removal that did not know of this handle yet may have emptied the file.
        match file.file.metadata()?.nlink() {
            0 => Err(io::ErrorKind::NotFound.into()),
            _ => Ok(Arc::new(file)),
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        // Other users must not read the records.
        DirBuilder::new().recursive(true).mode(0o700).create(path)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.threads.remover.unlink(path, || fs::remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        for entry in self.read_dir(path)?.into_iter().filter(|entry| !entry.is_dir) {
            match self.remove_file(&path.join(entry.name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        fs::remove_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.threads.remover.unlink(to, || fs::rename(from, to))
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let is_dir = entry.file_type()?.is_dir();
            entries.push(DirEntry { name: entry.file_name().to_string_lossy().into_owned(), is_dir });
        }
        entries.sort();
        Ok(entries)
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        match fs::metadata(path) {
            Ok(found) => Ok(Some(id_of(&found))),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn sync_dir(&self, path: &Path) -> BoxFuture<'static, io::Result<()>> {
        let path = path.to_owned();
        run_on_threads(&self.threads.sync, move || sync_dir(&path))
    }

    fn sync_dir_blocking(&self, path: &Path) -> io::Result<()> {
        sync_dir(path)
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        space_of(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(RealLock { scope: self.platform.lock_scope(&file), file, platform: self.platform }))
    }

    fn execute(&self, job: DiskJob) -> BoxFuture<'static, ()> {
        execute_on(&self.threads.read, job)
    }

    fn execute_replay(&self, job: DiskJob) -> BoxFuture<'static, ()> {
        execute_on(&self.threads.replay, job)
    }

    fn with_own_threads(self: Arc<Self>) -> Arc<dyn Disk> {
        Arc::new(Self { platform: self.platform, ..Self::new() })
    }
}

struct RealLock {
    /// See [`Platform::lock_scope`].
    scope: Option<String>,
    file: File,
    platform: &'static dyn Platform,
}

impl DiskLock for RealLock {
    /// The identity consists of the kernel's boot id, the device and the inode. A copy of the directory has another
    /// inode, and another machine has another boot id.
    fn identity(&self) -> Option<String> {
        let file = self.file.metadata().ok()?;
        Some(format!("{}/{:x}/{:x}", self.scope.as_ref()?, file.dev(), file.ino()))
    }

    fn sync_together_blocking(&self, dirs: &[PathBuf]) -> io::Result<bool> {
        let device = self.file.metadata()?.dev();
        // A directory may be a mount point, or a symbolic link to another file system.
        let is_elsewhere = |dir: &PathBuf| fs::metadata(dir).is_ok_and(|dir| dir.dev() != device);
        if dirs.len() < SYNCED_TOGETHER_MIN || dirs.iter().any(is_elsewhere) {
            return Ok(false);
        }
        self.platform.sync_file_system(&self.file)
    }
}

struct RealFile {
    file: File,
    /// The result of [`Platform::open_synchronous`], from the first durable write on.
    synchronous: OnceLock<Option<File>>,
    id: FileId,
    threads: Arc<ThreadPools>,
    platform: &'static dyn Platform,
}

impl Drop for RealFile {
    fn drop(&mut self) {
        self.threads.remover.note_closed(self.id);
    }
}

impl RealFile {
    fn write_all_at(&self, mut offset: u64, bufs: &[IoSlice<'_>]) -> io::Result<()> {
        for bufs in bufs.chunks(BUFFERS_MAX) {
            let mut bufs = bufs.to_vec();
            let mut left = bufs.as_mut_slice();
            IoSlice::advance_slices(&mut left, 0);
            while !left.is_empty() {
                match rustix::io::pwritev(self.file.as_fd(), left, offset) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(written) => {
                        offset += written as u64;
                        IoSlice::advance_slices(&mut left, written);
                    }
                    Err(rustix::io::Errno::INTR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }
}

impl DiskFile for RealFile {
    fn write_at(&self, offset: u64, bufs: &[IoSlice<'_>]) -> io::Result<()> {
        let _call = FileCall::begin();
        let written = self.write_all_at(offset, bufs);
        self.threads.read_ahead.forget_from(self.id, offset);
        written
    }

    fn read_at(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let _call = FileCall::begin();
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = offset + bytes.len() as u64;
            let wanted = len - bytes.len();
            // The vector may have more spare capacity than is wanted. Then a read into all of it would return too much.
            let read = if bytes.capacity() - bytes.len() == wanted {
                rustix::io::pread(self.file.as_fd(), rustix::buffer::spare_capacity(&mut bytes), at)
            } else {
                let mut rest = vec![0; wanted];
                rustix::io::pread(self.file.as_fd(), &mut rest, at)
                    .inspect(|read| bytes.extend_from_slice(&rest[..*read]))
            };
            match read {
                Ok(0) => break,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(super::bad_blocks::failed_read(error.into())),
            }
        }
        Ok(bytes)
    }

    fn prefetch(&self, offset: u64, len: u64) {
        self.platform.prefetch(&self.file, offset, len);
    }

    fn prefetch_chunk(&self, offset: u64) {
        // The probe is in the middle, because the kernel's own read-ahead may have cached the beginning.
        let open = || self.platform.open_direct_if_uncached(&self.file, offset + READ_AHEAD_BYTES / 2);
        match self.threads.read_ahead.announce(self.id, offset, open) {
            Announced::New(chunk) => self.threads.replay.submit(Box::new(move || _ = chunk.load())),
            Announced::Known => {}
            Announced::Declined => self.prefetch(offset, READ_AHEAD_BYTES),
        }
    }

    fn read_prefetched(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.threads.read_ahead.read(self.id, offset, len, |offset, len| self.read_at(offset, len))
    }

    fn file_id(&self) -> io::Result<FileId> {
        Ok(self.id)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.metadata().map(|metadata| metadata.len())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let truncated = self.file.set_len(len);
        self.threads.read_ahead.forget_from(self.id, len);
        truncated
    }

    fn modified(&self) -> io::Result<Option<TimestampMs>> {
        let stat = self.file.metadata()?;
        let ms = stat.mtime().saturating_mul(1000).saturating_add(stat.mtime_nsec() / 1_000_000);
        Ok(Some(TimestampMs::new(ms)))
    }

    fn set_modified(&self, time: TimestampMs) -> io::Result<()> {
        let seconds = time.get().div_euclid(1000);
        let ms = time.get().rem_euclid(1000);
        let last_access = Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_OMIT };
        let last_modification = Timespec { tv_sec: seconds, tv_nsec: ms * 1_000_000 };
        Ok(rustix::fs::futimens(&self.file, &Timestamps { last_access, last_modification })?)
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        self.platform.allocate(&self.file, offset, len)
    }

    fn sync_blocking(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync(self: Arc<Self>) -> BoxFuture<'static, io::Result<()>> {
        let threads = self.threads.clone();
        run_on_threads(&threads.sync, move || self.sync_blocking())
    }

    fn write_durably(self: Arc<Self>, offset: u64, bytes: Vec<u8>) -> BoxFuture<'static, io::Result<()>> {
        let threads = self.threads.clone();
        run_on_threads(&threads.sync, move || {
            let written = match self.synchronous.get_or_init(|| self.platform.open_synchronous(&self.file)) {
                Some(synchronous) => synchronous.write_all_at(&bytes, offset),
                None => self.file.write_all_at(&bytes, offset).and_then(|()| self.sync_blocking()),
            };
            self.threads.read_ahead.forget_from(self.id, offset);
            written
        })
    }

    fn sync_and_evict(self: Arc<Self>) -> BoxFuture<'static, io::Result<()>> {
        let threads = self.threads.clone();
        run_on_threads(&threads.sync, move || {
            self.sync_blocking()?;
            let len = self.len()?;
            self.platform.evict(&self.file, 0, len - len % rustix::param::page_size() as u64);
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn reserved_blocks_do_not_make_a_disk_look_full() {
        let any = rustix::fs::statvfs(".").unwrap();
        let stat =
            StatVfs { f_frsize: 4096, f_blocks: 100, f_bfree: 98, f_bavail: 10, f_files: 20, f_favail: 3, ..any };
        assert_eq!(usable_space(&stat), DiskSpace { available: 10 * 4096, total: 12 * 4096, free_inodes: 3 });
        assert_eq!(usable_space(&StatVfs { f_files: 0, f_favail: 0, ..stat }).free_inodes, u64::MAX);
    }

    #[test]
    fn only_the_owner_can_open_new_directories_and_existing_ones_stay_as_they_are() {
        let root = tempfile::tempdir().unwrap();
        let existing = root.path().join("existing");
        fs::create_dir(&existing).unwrap();
        fs::set_permissions(&existing, fs::Permissions::from_mode(0o755)).unwrap();
        let above = existing.join("above");
        let new = above.join("new");
        RealDisk::new().create_dir_all(&new).unwrap();
        let modes = [existing, above, new].map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777);
        assert_eq!(modes, [0o755, 0o700, 0o700]);
    }
}
