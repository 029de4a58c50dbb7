//! Finds the logs in a data directory when it is opened, and removes what a crash has left beside them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use highwater_types::TopicPartition;

use super::copies::{COPIED_SUFFIX, COPYING_SUFFIX};
use super::{DELETED_SUFFIX, QUARANTINE_SUFFIX, quarantine_directory};
use crate::disk::{self, Disk};
use crate::log_directory::{self, DirectoryContent, LogOrigin, parse_partition};
use crate::placeholder::Placeholder;

/// The directories in a data directory.
#[derive(Default)]
pub(super) struct Directories {
    pub(super) partitions: Vec<TopicPartition>,
    /// See [`OpenedDataDir::copied`](super::OpenedDataDir::copied).
    pub(super) copied: Vec<TopicPartition>,
    pub(super) quarantined: BTreeSet<PathBuf>,
    /// When the logs were created, as far as their directories say it.
    pub(super) origins: BTreeMap<TopicPartition, LogOrigin>,
    pub(super) placeholders: BTreeMap<TopicPartition, Placeholder>,
}

impl Directories {
    /// Lists the directories in the data directory `path`, and removes those of interrupted deletions and copies, and
    /// those without a log.
    pub(super) fn sort_out(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let mut found = Self::default();
        let mut unneeded = Vec::new();
        let (directories, files): (Vec<_>, Vec<_>) = disk.read_dir(path)?.into_iter().partition(|entry| entry.is_dir);
        for placeholder in files.iter().filter_map(|file| Placeholder::parse(&file.name)) {
            found.placeholders.insert(placeholder.partition, placeholder);
            found.origins.insert(placeholder.partition, placeholder.origin);
        }
        found.partitions.extend(found.placeholders.keys());
        for entry in directories {
            let marked = [DELETED_SUFFIX, COPYING_SUFFIX].iter().find_map(|suffix| entry.name.strip_suffix(*suffix));
            if let Some(name) = marked {
                unneeded.extend(parse_partition(name).map(|_| path.join(&entry.name)));
            } else if let Some(partition) = entry.name.strip_suffix(COPIED_SUFFIX).and_then(parse_partition) {
                found.read_origin(disk, &path.join(&entry.name), partition)?;
                found.copied.push(partition);
            } else if let Some(partition) = parse_partition(&entry.name) {
                if found.placeholders.contains_key(&partition) {
                    // The directory may be incomplete. Opening the log completes it.
                    continue;
                }
                let directory = path.join(&entry.name);
                match log_directory::content(disk, &directory) {
                    Ok(DirectoryContent::NoRecords) => unneeded.push(directory),
                    Ok(DirectoryContent::MaybeRecords) => {
                        let target = quarantine_directory(disk, path, partition, &directory)?;
                        tracing::warn!(
                            path = %target.display(), "a partition's directory without a log was quarantined"
                        );
                        found.quarantined.insert(target);
                    }
                    Err(error) if disk::is_shortage(&error) => return Err(error),
                    // Opening the log reports why its directory can't be read.
                    Ok(DirectoryContent::Log) | Err(_) => {
                        found.read_origin(disk, &directory, partition)?;
                        found.partitions.push(partition);
                    }
                }
            } else if entry.name.split_once(QUARANTINE_SUFFIX).is_some_and(|(name, _)| parse_partition(name).is_some())
            {
                let target = path.join(&entry.name);
                tracing::warn!(
                    path = %target.display(), "a log was quarantined; remove it if nobody needs its records"
                );
                found.quarantined.insert(target);
            } else {
                tracing::warn!(
                    path = %path.display(), directory = entry.name,
                    "not a partition's directory; left alone"
                );
            }
        }
        // The previous run may have died between the removal of a placeholder and the fsync after it.
        disk.sync_dir_blocking(path)?;
        remove_unneeded(disk, path, &unneeded)?;
        found.partitions.sort_unstable();
        Ok(found)
    }

    /// A copy from another data directory comes after the log of the same partition, which counts if there is one.
    fn read_origin(&mut self, disk: &dyn Disk, directory: &Path, partition: TopicPartition) -> io::Result<()> {
        match log_directory::origin(disk, directory, partition) {
            Err(error) if disk::is_shortage(&error) => return Err(error),
            Ok(Some(origin)) => _ = self.origins.entry(partition).or_insert(origin),
            Ok(None) | Err(_) => {}
        }
        Ok(())
    }
}

/// Removes directories that an earlier run has left in the data directory `path`. Their names must be durable.
///
/// Example: a process renames `P` to `P.deleted`, and dies before it has synced the data directory. The next one finds
/// `P.deleted`, and removes it. Without a sync in between, a power loss after that could bring `P` back, with any part
/// of its files.
fn remove_unneeded(disk: &dyn Disk, path: &Path, directories: &[PathBuf]) -> io::Result<()> {
    if directories.is_empty() {
        return Ok(());
    }
    directories.iter().try_for_each(|directory| disk.remove_dir_all(directory))?;
    // A new directory may get one of these names, and a power loss must not bring the old one back in its place.
    disk.sync_dir_blocking(path)
}
