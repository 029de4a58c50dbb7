//! Removes the log of a partition from a data directory: deletes it, or quarantines it under another name.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_types::TopicPartition;

use super::{DELETED_SUFFIX, DataDir, DataDirError, QUARANTINE_SUFFIX, remove_directory};
use crate::disk::{self, Disk};
use crate::log_directory::parse_partition;

/// The most directories that are deleted at a time. A large one takes minutes, and reads need the disk's threads too.
pub(super) const DELETED_AT_ONCE_MAX: usize = 4;

impl DataDir {
    /// Renames a partition's directory, so that it is not found any more, and returns its new path. The partition's log
    /// must not be in use.
    pub async fn quarantine(self: &Arc<Self>, partition: TopicPartition) -> Result<PathBuf, DataDirError> {
        let this = Arc::clone(self);
        let done = disk::run_on(&*self.disk, move || {
            this.replace_placeholder(partition)?;
            quarantine_directory(&*this.disk, &this.path, partition, &this.partition_path(partition))
        });
        let done = done.await.and_then(|done| done);
        let target = done.map_err(|source| DataDirError::Io { path: self.partition_path(partition), source })?;
        self.journal.remove_user(partition);
        self.quarantined.lock().insert(target.clone());
        Ok(target)
    }

    /// Deletes the directory at `path`, which [`quarantine`](Self::quarantine) has returned. Only the first call for a
    /// path has an effect. After an error, the next start finds the directory again.
    pub async fn delete_quarantined(&self, path: PathBuf) -> io::Result<()> {
        if !self.quarantined.lock().remove(&path) {
            return Ok(());
        }
        let _turn = self.deletions.acquire().await;
        let disk = self.disk.clone();
        match disk::run_on(&*self.disk, move || disk.remove_dir_all(&path)).await? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Returns the logs that were quarantined, except those to which an operator has given another suffix.
    pub fn quarantined_logs(&self) -> Vec<(TopicPartition, PathBuf)> {
        let parse = |path: &PathBuf| {
            let (name, rest) = path.file_name()?.to_str()?.split_once(QUARANTINE_SUFFIX)?;
            let is_own = rest.is_empty() || rest.strip_prefix('-').is_some_and(|number| number.parse::<u16>().is_ok());
            Some((parse_partition(name).filter(|_| is_own)?, path.clone()))
        };
        self.quarantined.lock().iter().filter_map(parse).collect()
    }

    /// Returns the number of logs that were quarantined. One that is removed by hand counts until the next start.
    pub fn count_quarantined(&self) -> usize {
        self.quarantined.lock().len()
    }

    /// Deletes a partition's directory. It is durably gone when this returns. The partition's log must not be in use.
    pub async fn delete_partition(self: &Arc<Self>, partition: TopicPartition) -> Result<(), DataDirError> {
        let path = self.partition_path(partition);
        let deleted = self.path.join(format!("{partition}{DELETED_SUFFIX}"));
        let _turn = self.deletions.acquire().await;
        let this = Arc::clone(self);
        let disk = self.disk.clone();
        let done = disk::run_on(&*self.disk, move || {
            if disk.exists(&deleted) {
                disk.remove_dir_all(&deleted)?;
            }
            match disk.rename(&path, &deleted) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                renamed => renamed.and_then(|()| disk.sync_dir_blocking(&this.path))?,
            }
            // The placeholder goes last, because a directory that it stands for may be incomplete.
            this.remove_placeholder(partition)?;
            remove_directory(&*disk, &deleted)
        });
        let done = done.await.and_then(|done| done);
        // The log's pin is removed even after an error. Nothing flushes the log now, so the journal would stay full.
        self.journal.remove_user(partition);
        done.map_err(|source| DataDirError::Io { path: self.partition_path(partition), source })
    }
}

/// Renames a directory of a partition, so that it is not found any more, and returns its new path. `dir` is the data
/// directory.
pub(super) fn quarantine_directory(
    disk: &dyn Disk,
    dir: &Path,
    partition: TopicPartition,
    directory: &Path,
) -> io::Result<PathBuf> {
    let first = dir.join(format!("{partition}{QUARANTINE_SUFFIX}"));
    let later = (2..).map(|number| dir.join(format!("{partition}{QUARANTINE_SUFFIX}-{number}")));
    let target = std::iter::once(first).chain(later).find(|target| !disk.exists(target)).unwrap_or_default();
    disk.rename(directory, &target)?;
    disk.sync_dir_blocking(dir)?;
    Ok(target)
}
