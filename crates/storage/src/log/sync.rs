//! The log's part in group commit: what is not synced yet, the jobs that sync it, and what counts as durable after
//! them.

use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use highwater_types::Offset;
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use tokio::time::{Instant, sleep};

use super::{Log, LogState, remove_files};
use crate::disk::{self, Disk, DiskFile, OpenMode};
use crate::error::LogError;
use crate::index;
use crate::log_directory::TOPIC_ID_FILE;
use crate::segment::SealedSegment;
use crate::time_index;

/// Number of sealed segments whose files stay open until they are synced. The files of further ones are opened again
/// for the sync. So a log with tiny segments does not use up the file descriptors of the process.
const SEALED_OPEN_MAX: usize = 8;
/// Number of files that a sync opens at a time.
const OPENED_AT_ONCE_MAX: usize = 16;
/// Interval at which a sync tries again to open a file while no file descriptor is free. It never gives up, because a
/// failed sync would end the log. Replicas on other disks take over meanwhile (T58).
const DESCRIPTOR_RETRY_PERIOD: Duration = Duration::from_millis(20);

/// What becomes of the records of a log in the operating system's page cache, once they are on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PageCacheUse {
    /// They stay until the system needs the memory. For logs that are read soon.
    #[default]
    Keep,
    /// They are dropped, so that the next writes use the same memory again. For logs that nobody reads, such as those
    /// of most followers. On virtual machines, memory that was never used before is several times as expensive.
    EvictSynced,
}

/// Everything that was written since the last sync began.
#[derive(Default)]
pub(super) struct Unsynced {
    pub(super) active: bool,
    /// Files of sealed segments that are still open.
    pub(super) files: Vec<Arc<dyn DiskFile>>,
    /// Files that are closed, such as indexes. One that does not exist any more when the sync runs needs no sync.
    pub(super) closed_files: Vec<PathBuf>,
    /// Files were created, renamed or removed in the log's directory.
    pub(super) file_names: bool,
    /// The log's directory is new, so that its name in the data dir must be synced.
    pub(super) directory_name: bool,
    pub(super) epochs: bool,
    pub(super) checkpoint: bool,
}

impl Unsynced {
    fn is_empty(&self) -> bool {
        let flags = self.active || self.file_names || self.directory_name || self.epochs || self.checkpoint;
        !flags && self.files.is_empty() && self.closed_files.is_empty()
    }

    pub(super) fn add_sealed(&mut self, sealed: &SealedSegment, file: Option<Arc<dyn DiskFile>>) {
        match file.filter(|_| self.files.len() < SEALED_OPEN_MAX) {
            Some(file) => self.files.push(file),
            None => self.closed_files.push(sealed.segment.log_path()),
        }
        let extensions = [index::EXTENSION, time_index::EXTENSION];
        self.closed_files.extend(extensions.map(|extension| sealed.segment.path(extension)));
    }
}

/// Files to be removed once the new log start offset is durable. They are numbered in order, so that a sync job removes
/// only those that were added before it began. Jobs share the list with the log. So a log that is emptied can remove
/// the files itself, and use their names again.
#[derive(Clone, Default)]
pub(super) struct PendingRemovals {
    files: Arc<Mutex<Vec<(u64, PathBuf)>>>,
    next: u64,
}

impl PendingRemovals {
    pub(super) fn add(&mut self, paths: impl IntoIterator<Item = PathBuf>) {
        let mut files = self.files.lock();
        for path in paths {
            files.push((self.next, path));
            self.next += 1;
        }
    }

    /// Removes the files whose numbers are below `before`.
    pub(super) fn remove(&self, disk: &dyn Disk, before: u64) -> io::Result<()> {
        // The lock is held during the removal, so that nobody creates a file of the same name in between.
        let mut files = self.files.lock();
        let (go, stay) = files.drain(..).partition(|(number, _)| *number < before);
        *files = stay;
        let go: Vec<PathBuf> = go.into_iter().map(|(_, path)| path).collect();
        remove_files(disk, &go)
    }

    pub(super) fn remove_all(&self, disk: &dyn Disk) -> io::Result<()> {
        self.remove(disk, u64::MAX)
    }
}

/// Everything that is to be synced. [`Log::begin_sync`] returns it. Run it outside the log's lock, and then pass it to
/// [`Log::finish_sync`] or [`Log::fail_sync`]. If a job is dropped instead, the log is never synced again, and nothing
/// more becomes durable.
pub struct SyncJob {
    began: Instant,
    disk: Arc<dyn Disk>,
    files: Vec<Arc<dyn DiskFile>>,
    /// Files to open for the sync, and whether each of them must exist. The others may have been removed meanwhile.
    paths: Vec<(PathBuf, bool)>,
    dirs: Vec<PathBuf>,
    end: Offset,
    /// The log start offset in the checkpoint, if the job syncs the checkpoint.
    start: Option<Offset>,
    covers_names: bool,
    removals: Option<(PendingRemovals, u64)>,
    page_cache: PageCacheUse,
}

impl SyncJob {
    /// Returns the time at which the log returned this job.
    pub fn began(&self) -> Instant {
        self.began
    }

    /// Syncs the files, several at a time, and then the directories. After an error the disk may lack any of the data
    /// for good, so the job must not be run again (T44).
    pub async fn run(&self) -> io::Result<()> {
        let mut files = self.files.clone();
        let mut left = self.paths.as_slice();
        loop {
            let (paths, later) = left.split_at(left.len().min(OPENED_AT_ONCE_MAX));
            for (path, must_exist) in paths {
                let opened = loop {
                    match self.disk.open(path, OpenMode::ReadWrite) {
                        Err(error) if disk::is_out_of_descriptors(&error) => sleep(DESCRIPTOR_RETRY_PERIOD).await,
                        opened => break opened,
                    }
                };
                match opened {
                    Err(error) if error.kind() == io::ErrorKind::NotFound && !must_exist => {}
                    opened => files.push(opened?),
                }
            }
            let sync = |file: Arc<dyn DiskFile>| match self.page_cache {
                PageCacheUse::Keep => file.sync(),
                PageCacheUse::EvictSynced => file.sync_and_evict(),
            };
            match files.as_slice() {
                [] => {}
                [one] => sync(one.clone()).await?,
                _ => drop(try_join_all(files.drain(..).map(sync)).await?),
            }
            files.clear();
            if later.is_empty() {
                break;
            }
            left = later;
        }
        for dir in &self.dirs {
            while let Err(error) = self.disk.sync_dir(dir).await {
                if !disk::is_out_of_descriptors(&error) {
                    return Err(error);
                }
                sleep(DESCRIPTOR_RETRY_PERIOD).await;
            }
        }
        if let Some((removals, before)) = &self.removals {
            let removals = removals.clone();
            let before = *before;
            let disk = self.disk.clone();
            disk::run_on(&*self.disk, move || removals.remove(&*disk, before)).await??;
        }
        Ok(())
    }

    fn run_blocking(&self) -> io::Result<()> {
        for (path, must_exist) in &self.paths {
            if *must_exist || self.disk.exists(path) {
                self.disk.open(path, OpenMode::ReadWrite)?.sync_blocking()?;
            }
        }
        self.files.iter().try_for_each(|file| file.sync_blocking())?;
        self.dirs.iter().try_for_each(|dir| self.disk.sync_dir_blocking(dir))?;
        match &self.removals {
            Some((removals, before)) => removals.remove(&*self.disk, *before),
            None => Ok(()),
        }
    }
}

impl Log {
    /// Sets what becomes of this log's records in the page cache. Holds for syncs that begin later.
    pub fn set_page_cache_use(&mut self, page_cache: PageCacheUse) {
        self.checked(|log| log.page_cache = page_cache);
    }

    /// Returns whether a sync can begin and has something to do.
    pub fn needs_sync(&self) -> bool {
        !self.unsynced.is_empty() && self.sync_valid_to.is_none() && self.is_writable()
    }

    /// Returns whether a sync job is running.
    pub fn is_syncing(&self) -> bool {
        self.sync_valid_to.is_some()
    }

    fn is_writable(&self) -> bool {
        !self.is_failed() && self.config.status.offline_reason().is_none()
    }

    /// Returns everything that is not synced yet as one job. Returns `None` if there is nothing to sync, if a job is
    /// running, or if a failure has ended all writing. Also returns `None` if the leader epochs, which belong to it,
    /// can't be written for want of disk space or a file descriptor.
    pub fn begin_sync(&mut self) -> Option<SyncJob> {
        self.checked(|log| {
            if !log.needs_sync() {
                return None;
            }
            log.unsynced.epochs |= log.epoch_file.is_waiting();
            match log.epoch_file.write_waiting(&*log.disk) {
                Ok(true) => {}
                Ok(false) => {
                    reach::mark(Mark::SyncWaitsForEpochs);
                    return None;
                }
                Err(error) => {
                    log.fail_after("writing the leader epochs of", &error);
                    return None;
                }
            }
            let covers_checkpoint = match log.checkpoint.write_waiting(&*log.disk) {
                Ok(written) => written && log.unsynced.checkpoint,
                Err(error) => {
                    log.fail_after("writing the checkpoint of", &error);
                    return None;
                }
            };
            let unsynced = std::mem::take(&mut log.unsynced);
            // If the checkpoint could not be written for want of a file descriptor, a later job syncs it.
            log.unsynced.checkpoint = unsynced.checkpoint && !covers_checkpoint;
            let mut files = unsynced.files;
            files.extend(unsynced.active.then(|| log.active.file.clone()));
            let flagged = [(unsynced.epochs, log.epoch_file.path()), (covers_checkpoint, log.checkpoint.path())];
            let mut paths: Vec<(PathBuf, bool)> =
                flagged.into_iter().filter(|(flag, _)| *flag).map(|(_, path)| (path.to_owned(), true)).collect();
            paths.extend(unsynced.closed_files.into_iter().map(|path| (path, false)));
            let mut dirs = Vec::new();
            if unsynced.file_names && !mutation::is_on(Mutation::DirectoryNotSynced) {
                dirs.push(log.dir.to_path_buf());
            }
            if let (true, Some(parent)) = (unsynced.directory_name, log.dir.parent()) {
                dirs.push(parent.to_owned());
            }
            if covers_checkpoint {
                log.checkpoint.on_sync_begun();
            }
            log.sync_valid_to = Some(log.end_offset());
            Some(SyncJob {
                began: Instant::now(),
                disk: log.disk.clone(),
                files,
                paths,
                dirs,
                end: log.end_offset(),
                start: covers_checkpoint.then(|| log.checkpoint.latest().start_offset),
                covers_names: unsynced.directory_name,
                removals: covers_checkpoint.then(|| (log.removals.clone(), log.removals.next)),
                page_cache: log.page_cache,
            })
        })
    }

    /// Takes back a job that has succeeded. Returns the durable offset.
    ///
    /// Example: the log ends at offset 10 when a job begins. While the job runs, the log is truncated to offset 4, and
    /// new records are appended at offsets 4 to 11. The job has not synced those. So the durable offset becomes 4, and
    /// not 10.
    pub fn finish_sync(&mut self, job: SyncJob) -> Offset {
        self.checked(|log| {
            // Records that were truncated and written again since the job began are not covered by it.
            let cut_to = log.sync_valid_to.take().unwrap_or(Offset::ZERO);
            log.durable = log.durable.max(job.end.min(cut_to));
            log.names_are_durable |= job.covers_names;
            let mut written = match job.start {
                Some(start) => {
                    log.durable_start = log.durable_start.max(start).min(log.start);
                    log.checkpoint.on_sync_succeeded(&*log.disk)
                }
                None => Ok(()),
            };
            let state = log.state_to_checkpoint();
            if written.is_ok() && state != *log.checkpoint.latest() {
                written = log.checkpoint.write(&*log.disk, state);
            }
            // The checkpoint has its space on the disk already. So this error means that the device has failed, or that
            // somebody removed the file.
            if let Err(error) = written {
                log.fail_after("writing the checkpoint of", &error);
            }
            log.durable
        })
    }

    /// Takes back a job that has failed. Nothing more is written to this log and to its whole data dir (T44). If the
    /// reason is that files were removed, only this log stops, until [`Log::restore_files`] has succeeded.
    pub fn fail_sync(&mut self, job: SyncJob, error: &io::Error) {
        self.checked(|log| {
            reach::mark(Mark::SyncFailed);
            drop(job);
            log.sync_valid_to = None;
            log.fail_after("syncing", error);
        });
    }

    /// Marks everything above the durable offset as unsynced. After an unclean stop it is not known how much of it the
    /// disk has.
    pub(super) fn mark_unsynced_after_recovery(&mut self, indexes: Vec<PathBuf>) {
        self.unsynced = Unsynced {
            active: true,
            epochs: true,
            file_names: true,
            directory_name: true,
            checkpoint: true,
            closed_files: indexes,
            files: Vec::new(),
        };
        self.unsynced.closed_files.push(self.dir.join(TOPIC_ID_FILE));
        // A segment that ends exactly at the durable offset may have been sealed after the last sync.
        let unsynced: Vec<SealedSegment> =
            self.sealed.iter().filter(|sealed| sealed.end >= self.durable).cloned().collect();
        unsynced.iter().for_each(|sealed| self.unsynced.add_sealed(sealed, None));
    }

    /// Syncs everything, and marks the log as closed cleanly. It takes no more writes after that. Blocks, so call it at
    /// shutdown or inside [`Disk::execute`]. No sync job may be running.
    pub fn flush_and_close(&mut self, high_watermark: Offset) -> Result<(), LogError> {
        self.checked(|log| {
            log.check_open()?;
            log.note_high_watermark(high_watermark);
            log.save_indexes()?;
            log.sync_now()?;
            let settled = log.settle_compaction();
            log.check_io(settled)?;
            if log.durable < log.end_offset() {
                if !log.is_syncing() {
                    // The disk has not failed, so the data dir stays in use.
                    let why = "its leader epochs can't be written for want of disk space or a file descriptor";
                    return Err(LogError::Io(io::Error::other(why)));
                }
                log.fail("a sync was still running when the log was closed");
                return Err(LogError::Closed);
            }
            let trimmed = disk::trim(&*log.active.file, log.active.len);
            log.check_io(trimmed)?;
            log.write_producer_snapshot();
            log.state = LogState::Closed;
            let [_, offsets, times] = log.active.segment.paths();
            log.unsynced.closed_files.extend([offsets, times]);
            log.write_checkpoint_to_sync()?;
            log.unsynced.active = true;
            log.sync_now()
        })
    }

    /// Lets the log take writes again after [`flush_and_close`](Self::flush_and_close). Until the next sync, its
    /// checkpoint still says that it is closed. That does not matter, because a data dir that is in use has no
    /// clean-shutdown marker.
    pub(super) fn undo_close(&mut self) {
        if self.state == LogState::Closed {
            self.state = LogState::Open;
        }
    }

    /// Syncs everything while the log is locked. Only for moments at which nobody else waits for the lock.
    pub(super) fn sync_now(&mut self) -> Result<(), LogError> {
        if let Some(job) = self.begin_sync() {
            if let Err(error) = job.run_blocking() {
                self.fail_sync(job, &error);
                return Err(LogError::Io(error));
            }
            self.finish_sync(job);
        }
        Ok(())
    }
}
