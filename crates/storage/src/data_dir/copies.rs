//! Replaces the log of a partition by its copy in another data directory of the same broker.
//!
//! Partition P moves from data directory A to data directory B. The name of a directory shows whether its files count:
//!
//! 1. P's log is copied to `B/P.copying`, while clients use the log in `A/P`.
//! 2. The log in `A/P` is closed in order. The rest is copied, and everything in `B/P.copying` is synced.
//! 3. `B/P.copying` is renamed to `B/P.copied`, durably. Both directories have the same records now.
//! 4. `A/P` is renamed to `A/P.deleted`, durably.
//! 5. `B/P.copied` is renamed to `B/P`, and clients use the log there.
//! 6. The files in `A/P.deleted` are removed.
//!
//! After a crash, the next start of the broker finds one of these states, and keeps one copy:
//!
//! | crash | found directories | result |
//! |---|---|---|
//! | before step 3 | `A/P`, perhaps `B/P.copying` | `A/P` counts, and the incomplete copy is removed |
//! | before step 4 | `A/P`, `B/P.copied` | they are the same: `A/P` is removed, and `B/P.copied` becomes `B/P` |
//! | before step 5, or soon after it | `B/P.copied`, perhaps `A/P.deleted` | `B/P.copied` becomes `B/P` |
//! | later | `B/P`, perhaps `A/P.deleted` | `B/P` counts |
//!
//! The name of step 5 need not be durable before clients use the log, because the directory counts under both names.
//!
//! **If a data directory is missing after the crash**, the broker continues with the copy in the other one. When the
//! data directory is back, the two copies may differ. The broker notices this because the two data directories were not
//! in use in the same last run. It then only renames `B/P.copied` to `B/P`, and chooses between the two copies as it
//! does whenever a missing data directory is back.
//!
//! **Invariant**: from step 3 on, the log in `A/P` is not written to. If a step after that fails, neither copy is used
//! before the next start of the broker.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_types::TopicPartition;

use super::{DELETED_SUFFIX, DataDir, DataDirError, OpenedDataDir, quarantine_directory};
use crate::disk::{self, Disk};

/// An incomplete copy of a partition from another data directory.
pub(super) const COPYING_SUFFIX: &str = ".copying";
/// A complete copy of a partition from another data directory, which may still have the original.
pub(super) const COPIED_SUFFIX: &str = ".copied";

/// The reason for which a copy has not replaced the original.
#[derive(Debug)]
pub(crate) enum AdoptError {
    /// Nothing has changed. The original counts.
    NotBegun(io::Error),
    /// The next start of the broker decides which copy counts. Until then neither may be used.
    Undecided(DataDirError),
}

impl DataDir {
    fn marked_path(&self, partition: TopicPartition, suffix: &str) -> PathBuf {
        self.path.join(format!("{partition}{suffix}"))
    }

    /// Returns the directory for an incomplete copy.
    pub(crate) fn copying_path(&self, partition: TopicPartition) -> PathBuf {
        self.marked_path(partition, COPYING_SUFFIX)
    }

    /// Replaces the original in `from` by the copy in this data directory: steps 3 to 5 of the [module](self). The log
    /// of the original must be closed, and everything in the copy must be synced. Blocks.
    pub(crate) fn adopt_copy(&self, partition: TopicPartition, from: &DataDir) -> Result<(), AdoptError> {
        let copied = self.marked_path(partition, COPIED_SUFFIX);
        let deleted = from.marked_path(partition, DELETED_SUFFIX);
        if from.disk.exists(&deleted) {
            from.disk.remove_dir_all(&deleted).map_err(AdoptError::NotBegun)?;
        }
        self.disk.rename(&self.copying_path(partition), &copied).map_err(AdoptError::NotBegun)?;
        let undecided = |dir: &DataDir, source: io::Error| {
            dir.status.take_offline(&format!("renaming a directory in {} failed: {source}", dir.path.display()));
            AdoptError::Undecided(DataDirError::Io { path: dir.path.clone(), source })
        };
        self.disk.sync_dir_blocking(&self.path).map_err(|error| undecided(self, error))?;
        let renamed = from.disk.rename(&from.partition_path(partition), &deleted);
        let renamed = renamed.and_then(|()| from.disk.sync_dir_blocking(&from.path));
        renamed.map_err(|error| undecided(from, error))?;
        self.disk.rename(&copied, &self.partition_path(partition)).map_err(|error| undecided(self, error))
    }

    /// Removes the files of a partition whose directory was renamed for that (step 6 of the module).
    pub async fn remove_deleted(&self, partition: TopicPartition) -> Result<(), DataDirError> {
        let deleted = self.marked_path(partition, DELETED_SUFFIX);
        let disk = Arc::clone(&self.disk);
        let path = deleted.clone();
        let removed = disk::run_on(&*self.disk, move || remove_directory(&*disk, &path)).await;
        removed.and_then(|removed| removed).map_err(|source| DataDirError::Io { path: deleted, source })
    }
}

/// Removes a directory, if there is one.
pub(crate) fn remove_directory(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Finishes the moves of partitions between the data directories of a broker that a crash has interrupted. The module
/// has the rules. Call it with all data directories at the start of the broker, before a log is opened. Blocks.
pub fn finish_interrupted_copies(dirs: &mut [(Arc<DataDir>, OpenedDataDir)]) -> Result<(), DataDirError> {
    for index in 0..dirs.len() {
        let here = Arc::clone(&dirs[index].0);
        let copied = std::mem::take(&mut dirs[index].1.copied);
        let io = |source| DataDirError::Io { path: here.path.clone(), source };
        if !copied.is_empty() {
            // If the process died in step 3, the name of the copy may exist in the page cache only. With the original
            // removed, a power loss would leave no copy that counts.
            here.disk.sync_dir_blocking(&here.path).map_err(io)?;
        }
        for partition in copied {
            let copy = here.marked_path(partition, COPIED_SUFFIX);
            if here.has_partition(partition) {
                // A copy is only begun where the partition has no directory. So that directory is newer.
                let target = quarantine_directory(&*here.disk, &here.path, partition, &copy).map_err(io)?;
                tracing::warn!(%partition, path = %target.display(), "quarantined an older copy of a partition");
                continue;
            }
            let last_run = here.latest_run();
            let others = dirs.iter_mut().enumerate().filter(|(other, (dir, found))| {
                *other != index && dir.latest_run() == last_run && found.partitions.contains(&partition)
            });
            for (_, (dir, found)) in others {
                let deleted = dir.marked_path(partition, DELETED_SUFFIX);
                let renamed = dir.disk.rename(&dir.partition_path(partition), &deleted);
                renamed
                    .and_then(|()| dir.disk.sync_dir_blocking(&dir.path))
                    .and_then(|()| remove_directory(&*dir.disk, &deleted))
                    .map_err(|source| DataDirError::Io { path: dir.path.clone(), source })?;
                found.partitions.retain(|other| *other != partition);
            }
            here.disk
                .rename(&copy, &here.partition_path(partition))
                .and_then(|()| here.disk.sync_dir_blocking(&here.path))
                .map_err(io)?;
            tracing::info!(
                %partition, path = %here.path.display(), "finished the move of a log to this data directory"
            );
            dirs[index].1.partitions.push(partition);
        }
        dirs[index].1.partitions.sort_unstable();
    }
    Ok(())
}
