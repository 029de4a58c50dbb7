//! A placeholder is an empty file in a data directory that stands for a new log, until the log's own files are durable.
//!
//! The directory of a log has four files, and takes six fsyncs. A placeholder has all its content in its name, so one
//! fsync of the data directory makes thousands of them durable. The log keeps its first records in memory, and the
//! [journal](crate::Journal) makes them durable. Its files are created later, in the background.
//!
//! **Example.** Broker 1 creates partition P in its run 5, in leader epoch 0, while journal 7 runs.
//! 1. It creates the placeholder `P.new-5_0_7`. P appends offsets 0 to 9 in memory, and to the journal.
//! 2. Ten seconds later it creates the directory `P` with offsets 0 to 9, and fsyncs it.
//! 3. It removes the placeholder, and fsyncs the data directory. From now on P is a log like any other.
//!
//! After a crash before step 3, the next start completes `P` as an empty log that names journal 7. Recovery then puts
//! back offsets 0 to 9. If journal 7 is gone, the log is possibly truncated. If the placeholder is gone, the log is
//! missing. If the disk has no room for the directory, the start reads the offsets into memory instead, and step 2
//! follows later.
//!
//! **Invariants**
//! - While a log has a placeholder, all its durable records are in the journal, and belong to the segment with base
//!   offset 0.
//! - The placeholder is durably gone before anything else counts as durable. So it never stands for a log whose
//!   directory was removed with further records (T52).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, LeaderEpoch, Offset, TopicPartition};

use crate::checkpoint::{self, Checkpoint, CheckpointFile};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::journal::JournalId;
use crate::log::remove_files;
use crate::log_directory::{self, DirectoryOwner, LogOrigin, TOPIC_ID_FILE};
use crate::{epoch_file, index, segment};

const INFIX: &str = ".new-";

/// The content of a placeholder's name; see the [module](self).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Placeholder {
    pub(crate) partition: TopicPartition,
    pub(crate) origin: LogOrigin,
    /// The journal that has the log's records.
    pub(crate) journal: JournalId,
}

impl Placeholder {
    /// Returns `None` unless `name` is exactly that of a placeholder.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (partition, rest) = name.split_once(INFIX)?;
        let [run, leader_epoch, journal] = rest.split('_').collect::<Vec<_>>()[..] else { return None };
        let origin = LogOrigin {
            run: BrokerEpoch::new(run.parse().ok()?),
            leader_epoch: LeaderEpoch::new(leader_epoch.parse().ok()?),
        };
        let partition = log_directory::parse_partition(partition)?;
        let parsed = Self { partition, origin, journal: JournalId(journal.parse().ok()?) };
        (parsed.name() == name).then_some(parsed)
    }

    fn name(&self) -> String {
        let Self { partition, origin, journal } = self;
        format!("{partition}{INFIX}{}_{}_{}", origin.run.get(), origin.leader_epoch.get(), journal.0)
    }

    pub(crate) fn path_in(&self, data_dir: &Path) -> PathBuf {
        data_dir.join(self.name())
    }

    /// Returns the checkpoint of the log as long as it has no files.
    pub(crate) fn checkpoint(&self) -> Checkpoint {
        Checkpoint { journal: Some(self.journal), ..Checkpoint::default() }
    }

    /// Returns whether the log has never had all of its first files, so that the journal has all its records. Blocks.
    pub(crate) fn has_no_files(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
        let dir = data_dir.join(self.partition.to_string());
        if disk.file_id(&dir)?.is_none() {
            return Ok(true);
        }
        let segment = index::path(&dir, Offset::ZERO, segment::EXTENSION);
        let others = [TOPIC_ID_FILE, epoch_file::FILE_NAME, checkpoint::FILE_NAME];
        let is_first_file = |name: &str| others.contains(&name) || dir.join(name) == segment;
        let has_only_first_files = disk.read_dir(&dir)?.iter().all(|entry| is_first_file(&entry.name));
        Ok(has_only_first_files && CheckpointFile::load(disk, &dir)?.is_none())
    }

    /// Durably replaces the placeholder of a log that is not open by a directory from which the log can be recovered.
    /// Keeps what an interrupted attempt has written there. `running` is the journal of this run. Blocks.
    pub(crate) fn replace_by_directory(
        &self,
        disk: &dyn Disk,
        data_dir: &Path,
        running: Option<JournalId>,
    ) -> io::Result<()> {
        let files = self.write_directory(disk, data_dir, running)?;
        files.iter().try_for_each(|file| file.sync_blocking())?;
        disk.sync_dir_blocking(&data_dir.join(self.partition.to_string()))?;
        disk.sync_dir_blocking(data_dir)?;
        remove_durably(disk, &self.path_in(data_dir))
    }

    /// Writes that directory without an fsync. Returns the files that have content. Blocks.
    pub(crate) fn write_directory(
        &self,
        disk: &dyn Disk,
        data_dir: &Path,
        running: Option<JournalId>,
    ) -> io::Result<[Arc<dyn DiskFile>; 2]> {
        reach::mark(Mark::LogRecoveredFromPlaceholder);
        let dir = data_dir.join(self.partition.to_string());
        disk.create_dir_all(&dir)?;
        let owner = DirectoryOwner { partition: self.partition, origin: Some(self.origin) };
        let owner_file = log_directory::write_owner(disk, &dir, owner)?;
        disk.open(&index::path(&dir, Offset::ZERO, segment::EXTENSION), OpenMode::Create)?;
        let (mut file, found) = CheckpointFile::open(disk, &dir)?;
        // A running journal is not read. So the records that the log had in memory in this run are lost.
        let empty = Checkpoint {
            possibly_truncated_at: (running == Some(self.journal)).then_some(Offset::ZERO),
            ..Checkpoint::default()
        };
        let checkpoint = Checkpoint { journal: Some(self.journal), ..found.unwrap_or(empty) };
        if found != Some(checkpoint) {
            file.write(disk, checkpoint)?;
        }
        // Without a free descriptor, the write was put off.
        if !file.write_waiting(disk)? {
            file.write_durably(disk, checkpoint)?;
        }
        Ok([owner_file, disk.open(&dir.join(checkpoint::FILE_NAME), OpenMode::ReadWrite)?])
    }
}

/// Removes the placeholder at `path`, if it exists, and fsyncs its data directory. Blocks.
pub(crate) fn remove_durably(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    remove_files(disk, &[path.to_owned()])?;
    path.parent().map_or(Ok(()), |data_dir| disk.sync_dir_blocking(data_dir))
}

#[cfg(test)]
mod tests {
    use highwater_types::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn only_the_exact_name_is_that_of_a_placeholder() {
        let placeholder = Placeholder {
            partition: TopicPartition::new(TopicId::from_u128(7), PartitionId::new(12)),
            origin: LogOrigin { run: BrokerEpoch::new(5), leader_epoch: LeaderEpoch::NONE },
            journal: JournalId::new(Path::new("/data"), 3),
        };
        let name = placeholder.name();
        assert_eq!(Placeholder::parse(&name), Some(placeholder));
        for other in [format!("{name}.bak"), format!("{name}_1"), name.replace("new-5", "new-05"), "journal".into()] {
            assert_eq!(Placeholder::parse(&other), None, "{other}");
        }
    }
}
