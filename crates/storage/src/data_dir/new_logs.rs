//! Creates many logs together, with one fsync: each gets a [placeholder](crate::placeholder) instead of a directory.

use std::io;
use std::sync::Arc;

use highwater_types::{LeaderEpoch, TopicPartition};

use super::{DataDir, DataDirError};
use crate::config::LogConfig;
use crate::disk::{self, OpenMode};
use crate::journal::JOURNAL_FILE;
use crate::log::{Log, remove_files};
use crate::log_directory::LogOrigin;
use crate::placeholder::{self, Placeholder};

/// The most that a log needs when it gets its files: a directory, four files and the placeholder, with its first
/// records.
const INODES_OF_LOG: u64 = 6;
const BYTES_OF_LOG: u64 = 32 << 10;

/// A log for [`DataDir::create_logs`].
pub struct NewLog {
    pub partition: TopicPartition,
    /// The partition's current leader epoch, which the log stores in its [`LogOrigin`].
    pub leader_epoch: LeaderEpoch,
    pub config: LogConfig,
}

impl DataDir {
    /// Durably creates empty logs for partitions that have none here, and returns them in the same order. They have no
    /// files yet. Flush each of them soon ([`Log::request_flush`]), because it holds its records in memory until then.
    ///
    /// Returns `None`, and creates nothing, if the journal is not running, before [`DataDir::begin_run`], or if the
    /// disk fails, is short of file descriptors, or would have no room for the files. Use
    /// [`DataDir::open_log_in_epoch`] then.
    pub async fn create_logs(self: &Arc<Self>, logs: Vec<NewLog>) -> Option<Vec<Log>> {
        let run = *self.current_run.get()?;
        let journal = self.journal.id()?;
        if self.check_online().is_err() || self.status.is_full() {
            return None;
        }
        let this = Arc::clone(self);
        let create = move || {
            if !this.has_room_for_logs(logs.len()) {
                return None;
            }
            let placeholder_of = |log: &NewLog| Placeholder {
                partition: log.partition,
                origin: LogOrigin { run, leader_epoch: log.leader_epoch },
                journal,
            };
            let placeholders: Vec<Placeholder> = logs.iter().map(placeholder_of).collect();
            match this.create_placeholders(&placeholders) {
                Ok(()) => {}
                Err(DataDirError::Io { source, .. }) if disk::is_shortage(&source) => return None,
                Err(error) => {
                    this.status.take_offline(&error.to_string());
                    return None;
                }
            }
            let in_memory = |(log, placeholder): (NewLog, Placeholder)| {
                Log::in_memory(this.disk.clone(), &this.path, placeholder, this.complete_config(log.config))
            };
            Some(logs.into_iter().zip(placeholders).map(in_memory).collect())
        };
        disk::run_on(&*self.disk, create).await.ok()?
    }

    /// Returns whether the disk has room for the files of `count` more logs. The logs that were created in bulk before
    /// count as having no files yet. Blocks.
    pub(super) fn has_room_for_logs(&self, count: usize) -> bool {
        let logs = (self.placeholders.lock().len() + count) as u64;
        self.disk.space(&self.path).is_ok_and(|space| {
            space.free_inodes >= logs * INODES_OF_LOG && space.available >= self.reserve_bytes + logs * BYTES_OF_LOG
        })
    }

    /// Creates all of the placeholders, or none.
    fn create_placeholders(&self, placeholders: &[Placeholder]) -> Result<(), DataDirError> {
        let paths: Vec<_> = placeholders.iter().map(|placeholder| placeholder.path_in(&self.path)).collect();
        let created = paths.iter().try_for_each(|path| self.disk.open(path, OpenMode::Create).map(drop));
        if let Err(error) = created.and_then(|()| self.disk.sync_dir_blocking(&self.path)) {
            // A log that is created in the usual way syncs the data directory before anything counts as durable.
            let source = remove_files(&*self.disk, &paths).map_or_else(io::Error::other, |()| error);
            return Err(DataDirError::Io { path: self.path.clone(), source });
        }
        self.placeholders.lock().extend(placeholders.iter().map(|placeholder| (placeholder.partition, *placeholder)));
        Ok(())
    }

    /// Returns the placeholder that the partition has on the disk now.
    pub(super) fn placeholder(&self, partition: TopicPartition) -> Option<Placeholder> {
        let known = self.placeholders.lock().get(&partition).copied()?;
        // After an error it is not known that the placeholder is gone.
        (!matches!(self.disk.file_id(&known.path_in(&self.path)), Ok(None))).then_some(known)
    }

    /// Opens a log of an earlier run without files, if it has none and the disk has no room for them. Blocks.
    pub(super) fn open_in_memory(&self, partition: TopicPartition, config: &LogConfig) -> Option<Log> {
        let placeholder = self.placeholder(partition).filter(|_| !self.has_room_for_logs(0))?;
        if !placeholder.has_no_files(&*self.disk, &self.path).ok()? {
            return None;
        }
        // The previous run may have died between the write of a group and its fsync.
        self.disk.open(&self.path.join(JOURNAL_FILE), OpenMode::ReadWrite).ok()?.sync_blocking().ok()?;
        Log::in_memory_again(self.disk.clone(), &self.path, placeholder, config.clone())
    }

    /// Gives a log that is not open a directory, if it has a placeholder. Blocks.
    pub(super) fn replace_placeholder(&self, partition: TopicPartition) -> io::Result<()> {
        if let Some(placeholder) = self.placeholder(partition) {
            placeholder.replace_by_directory(&*self.disk, &self.path, self.journal.id())?;
        }
        self.placeholders.lock().remove(&partition);
        Ok(())
    }

    /// Durably removes the placeholder of a deleted log, if it has one. Blocks.
    pub(super) fn remove_placeholder(&self, partition: TopicPartition) -> io::Result<()> {
        if let Some(placeholder) = self.placeholder(partition) {
            placeholder::remove_durably(&*self.disk, &placeholder.path_in(&self.path))?;
        }
        self.placeholders.lock().remove(&partition);
        Ok(())
    }
}
