//! The log's part in group commit: what is not synced yet, the jobs that sync it, and what counts as durable after
//! them.

use std::io;
use std::path::PathBuf;

use highwater_types::Offset;
use highwater_types::reach::{self, Mark};
use tokio::time::Instant;

use super::Log;
use super::creation::DirectoryState;
use super::sync_job::{FileSync, PageCacheUse, SyncJob, SyncWork};
use super::sync_state::Unsynced;
use crate::disk;
use crate::error::LogError;
use crate::log_directory::TOPIC_ID_FILE;
use crate::segment::SealedSegment;

/// A sync between [`Log::begin_sync_now`] and [`Log::end_sync_now`].
pub(crate) struct BegunSync {
    sync: FileSync,
    before: Unsynced,
}

impl BegunSync {
    /// Returns the placeholder that the caller has to remove durably if a sync of the file system covers this one. It
    /// stays if files of the log are missing, in which case this sync fails.
    pub(crate) fn removable_placeholder(&self) -> Option<PathBuf> {
        let FileSync { disk, paths, placeholder, .. } = &self.sync;
        placeholder.clone().filter(|_| paths.iter().all(|(path, must_exist)| !must_exist || disk.exists(path)))
    }
}

impl Log {
    /// Sets what becomes of this log's records in the page cache. Holds for syncs that begin later.
    pub fn set_page_cache_use(&mut self, page_cache: PageCacheUse) {
        self.checked(|log| log.page_cache = page_cache);
    }

    /// Returns whether a sync can begin and has something to do.
    pub fn needs_sync(&self) -> bool {
        self.sync.needs_job() && self.is_writable()
    }

    /// Returns whether a sync was requested, and lacked disk space or a file descriptor to do all of its work. Request
    /// another one after a pause.
    pub fn has_deferred_sync(&self) -> bool {
        self.sync.is_deferred() && self.needs_sync()
    }

    /// Returns whether anything is left undone without disk space or a file descriptor, even if a sync is running.
    pub fn has_deferred_work(&self) -> bool {
        self.sync.is_deferred() || self.lacks_for_files().is_some()
    }

    /// Returns whether a sync job is running.
    pub fn is_syncing(&self) -> bool {
        self.sync.is_running()
    }

    fn is_writable(&self) -> bool {
        !self.is_failed() && self.config.status.offline_reason().is_none()
    }

    /// Returns everything that is not synced yet as one job. Returns `None` if there is nothing to sync, if a job is
    /// running, or if a failure has ended all writing. Also returns `None` if the leader epochs, which belong to it,
    /// can't be written without disk space or a file descriptor.
    pub fn begin_sync(&mut self) -> Option<SyncJob> {
        self.checked(|log| {
            log.begin_journal_sync().or_else(|| {
                log.name_journal();
                let sync = log.take_unsynced()?;
                Some(log.begin_job(SyncWork::Files(Box::new(sync))))
            })
        })
    }

    pub(super) fn begin_job(&mut self, work: SyncWork) -> SyncJob {
        self.sync.begin_job(self.end_offset());
        SyncJob { began: Instant::now(), end: self.end_offset(), work }
    }

    /// Returns the files that have to be synced to flush the log, if [`Log::begin_sync`] can return a job.
    fn take_unsynced(&mut self) -> Option<FileSync> {
        if !self.needs_sync() {
            return None;
        }
        if self.create_files().is_err() {
            self.sync.defer();
            return None;
        }
        if self.epoch_file.is_waiting() {
            self.sync.add_epochs();
        }
        match self.epoch_file.write_waiting(&*self.disk) {
            Ok(()) => {}
            Err(error) if disk::is_shortage(&error) => {
                reach::mark(Mark::SyncWaitsForEpochs);
                self.sync.defer();
                return None;
            }
            Err(error) => {
                self.fail_after("writing the leader epochs of", &error);
                return None;
            }
        }
        // A power loss can have taken the snapshot of a sealed segment. Its deletion then waits for a new one (T30).
        let can_delete = !self.lacks_snapshot_of_deleted() || self.write_producer_snapshot().is_ok();
        let unsynced = match self.checkpoint.write_waiting(&*self.disk) {
            Ok(written) => self.sync.take_files(written),
            Err(error) => {
                self.fail_after("writing the checkpoint of", &error);
                return None;
            }
        };
        if !can_delete {
            self.sync.add_checkpoint();
            self.sync.defer();
        }
        let covers_checkpoint = unsynced.checkpoint;
        let mut files = unsynced.files;
        if unsynced.active || self.sync.flushed().max(self.segments.active().base()) < self.end_offset() {
            files.push(self.segments.active().file.clone());
        }
        let flagged = [(unsynced.epochs, self.epoch_file.path()), (covers_checkpoint, self.checkpoint.path())];
        let mut paths: Vec<(PathBuf, bool)> =
            flagged.into_iter().filter(|(flag, _)| *flag).map(|(_, path)| (path.to_owned(), true)).collect();
        paths.extend(unsynced.closed_files.into_iter().map(|path| (path, false)));
        let mut dirs = Vec::new();
        if unsynced.file_names {
            dirs.push(self.dir.to_path_buf());
        }
        if let (true, Some(parent)) = (unsynced.directory_name, self.dir.parent()) {
            dirs.push(parent.to_owned());
        }
        if covers_checkpoint {
            self.checkpoint.on_sync_begun();
        }
        Some(FileSync {
            disk: self.disk.clone(),
            files,
            paths,
            dirs,
            start: covers_checkpoint.then(|| self.checkpoint.latest().start_offset),
            next_start: self.start.after_sync(can_delete),
            covers_names: unsynced.directory_name,
            placeholder: self.directory.placeholder().cloned(),
            removals: if covers_checkpoint { self.start.due_removals() } else { None },
            page_cache: self.page_cache,
            void: unsynced.void_entries.then(|| (self.config.journal.clone(), self.entry_header())),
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
            let cut_to = log.sync.finish_job(job.end);
            let SyncWork::Files(sync) = job.work else { return log.sync.durable() };
            log.sync.on_flushed();
            log.config.journal.unpin(log.partition);
            if sync.covers_names {
                log.directory = DirectoryState::Durable;
            }
            if log.start.on_files_synced(sync.next_start, cut_to) {
                log.sync.add_checkpoint();
            }
            if sync.removals.is_some_and(|(removals, before)| removals.has_any(before)) {
                log.sync.add_checkpoint();
            }
            let mut written = match sync.start {
                Some(start) => {
                    log.start.on_checkpoint_synced(start);
                    log.checkpoint.on_sync_succeeded(&*log.disk)
                }
                None => Ok(()),
            };
            if (sync.placeholder.is_some() || sync.start.is_some()) && log.checkpoint.names_no_journal() {
                log.config.journal.remove_user(log.partition);
            }
            let state = log.state_to_checkpoint();
            if written.is_ok() && state != *log.checkpoint.latest() {
                written = log.checkpoint.write(&*log.disk, state);
            }
            // The checkpoint has its space on the disk already. So this error means that the device has failed, or that
            // somebody removed the file.
            if let Err(error) = written {
                log.fail_after("writing the checkpoint of", &error);
            }
            log.sync.durable()
        })
    }

    /// Takes back a job that has failed. Nothing more is written to this log and to its whole data directory (T44). If
    /// the reason is that files were removed, only this log stops, until [`Log::restore_files`] has succeeded.
    pub fn fail_sync(&mut self, job: SyncJob, error: &io::Error) {
        self.checked(|log| {
            reach::mark(Mark::SyncFailed);
            drop(job);
            log.sync.fail_job();
            log.fail_after("syncing", error);
        });
    }

    /// Marks everything above the durable offset as unsynced. After an unclean stop it is not known how much of it the
    /// disk has. If the log `is_new`, recovery has made the names of its first files durable.
    pub(super) fn mark_unsynced_after_recovery(&mut self, indexes: Vec<PathBuf>, is_new: bool) {
        self.sync.add_directory();
        if !is_new || !indexes.is_empty() {
            self.sync.add_file_names();
        }
        self.sync.add_closed_files(indexes);
        self.sync.add_closed_files([self.dir.join(TOPIC_ID_FILE)]);
        // A segment that ends exactly at the durable offset may have been sealed after the last sync.
        let unsynced: Vec<SealedSegment> =
            self.segments.sealed().iter().filter(|sealed| sealed.end >= self.sync.durable()).cloned().collect();
        unsynced.iter().for_each(|sealed| self.sync.add_sealed(sealed, None));
    }

    /// Syncs all files while the log is locked. Only for moments at which nobody else waits for the lock.
    ///
    /// Without a free file descriptor it fails, and leaves the work to the next sync. No fsync has failed then, so the
    /// log stays usable.
    pub(super) fn sync_now(&mut self) -> Result<(), LogError> {
        self.begin_sync_now().map_or(Ok(()), |begun| self.end_sync_now(begun, Ok(false)))
    }

    /// The first half of [`Log::sync_now`]. Nothing else may be done with the log before the second half.
    pub(crate) fn begin_sync_now(&mut self) -> Option<BegunSync> {
        self.request_flush();
        let before = self.sync.save(self.epoch_file.is_waiting());
        Some(BegunSync { sync: self.take_unsynced()?, before })
    }

    /// The second half. `is_covered` says whether a sync of the file system has made the fsyncs needless, or has
    /// failed.
    pub(crate) fn end_sync_now(&mut self, begun: BegunSync, is_covered: io::Result<bool>) -> Result<(), LogError> {
        let BegunSync { sync, before } = begun;
        let result = is_covered.and_then(|is_covered| sync.run_blocking(is_covered));
        if result.as_ref().is_err_and(disk::is_out_of_descriptors) {
            reach::mark(Mark::CloseLacksDescriptor);
            self.sync.restore(before);
            self.checkpoint.on_sync_abandoned();
            return result.map_err(LogError::Io);
        }
        let job = self.begin_job(SyncWork::Files(Box::new(sync)));
        if let Err(error) = result {
            self.fail_sync(job, &error);
            return Err(LogError::Io(error));
        }
        self.finish_sync(job);
        Ok(())
    }
}
