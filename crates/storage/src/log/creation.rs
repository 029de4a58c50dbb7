//! A new log that begins in memory, behind a [placeholder](crate::placeholder), and the creation of its files.
//!
//! Such a log can append, read and use the journal. Every other change first calls [`Log::create_files`].

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_record::EpochHistory;
use highwater_types::Offset;
use highwater_types::reach::{self, Mark};

use super::{Log, RecoveredLog};
use crate::checkpoint::CheckpointFile;
use crate::config::LogConfig;
use crate::disk::{self, Disk, MemoryFile};
use crate::epoch_file::EpochFile;
use crate::error::{AppendError, LogError};
use crate::indexer::Indexer;
use crate::log_directory::{self, DirectoryOwner, TOPIC_ID_FILE};
use crate::placeholder::{self, Placeholder};
use crate::segment::{ActiveSegment, Segment};

/// The most bytes of batches that a log without files holds. 10,000 such logs take at most 160 MiB.
const IN_MEMORY_BYTES_MAX: u64 = 16 << 10;

/// The durability of the log's directory.
pub(super) enum DirectoryState {
    /// The log has no directory yet.
    Absent {
        placeholder: PathBuf,
        /// See [`Log::lacks_for_files`].
        lacks: Option<&'static str>,
    },
    /// The directory or its files may be lost in a power loss. The next sync makes them durable, and then removes the
    /// placeholder, if the log has one.
    Unsynced { placeholder: Option<PathBuf> },
    /// The name of the directory is durable, and so are the names of the files that every log has.
    Durable,
}

impl DirectoryState {
    pub(super) fn placeholder(&self) -> Option<&PathBuf> {
        match self {
            Self::Absent { placeholder, .. } => Some(placeholder),
            Self::Unsynced { placeholder } => placeholder.as_ref(),
            Self::Durable => None,
        }
    }
}

impl Log {
    /// Returns an empty log without files. Its placeholder must be durable in `data_dir`.
    pub(crate) fn in_memory(disk: Arc<dyn Disk>, data_dir: &Path, placeholder: Placeholder, config: LogConfig) -> Self {
        let dir: Arc<Path> = data_dir.join(placeholder.partition.to_string()).into();
        let segment = Segment::new(dir.clone(), Offset::ZERO);
        let file = Arc::new(MemoryFile::default());
        let empty = RecoveredLog {
            sealed: Default::default(),
            active: ActiveSegment::resume(segment, file, Offset::ZERO, 0, Indexer::default()),
            start: Offset::ZERO,
            durable: Offset::ZERO,
            high_watermark: Offset::ZERO,
            epochs: EpochHistory::new(),
            has_unsynced_epochs: false,
            epoch_file: EpochFile::empty(&dir),
            checkpoint: CheckpointFile::synced(&dir, placeholder.checkpoint()),
            corruption: Vec::new(),
            possibly_truncated_at: None,
        };
        config.journal.add_user(placeholder.partition);
        let owner = DirectoryOwner { partition: placeholder.partition, origin: Some(placeholder.origin) };
        let directory = DirectoryState::Absent { placeholder: placeholder.path_in(data_dir), lacks: None };
        Self::assemble(disk, dir, owner, config, empty, directory)
    }

    /// Returns a log without files that has the records of `placeholder` in the journal of the previous run. `None` if
    /// that journal may lack some of them. The journal stays until the log is flushed.
    pub(crate) fn in_memory_again(
        disk: Arc<dyn Disk>,
        data_dir: &Path,
        placeholder: Placeholder,
        config: LogConfig,
    ) -> Option<Self> {
        let leftover = config.journal.leftover(placeholder.partition, Some(placeholder.journal));
        if leftover.may_be_incomplete {
            return None;
        }
        let mut log = Self::in_memory(disk, data_dir, placeholder, config);
        for run in leftover.runs.iter().filter(|run| run.header.origin == placeholder.origin) {
            let bytes: u64 = run.batches.iter().map(|batch| batch.bytes().len() as u64).sum();
            if run.start() != log.end_offset() || !log.may_keep_in_memory(bytes) {
                return None;
            }
            log.write_copied(&run.batches, false).ok()?;
        }
        reach::mark(Mark::RecoveryOnFullDisk);
        log.sync.on_replayed(log.end_offset());
        // No journal runs before the placeholder is gone.
        log.sync.leave_journal();
        log.check_invariants();
        Some(log)
    }

    /// Records that are acknowledged without an fsync must be in the page cache, so that they outlive the process.
    fn may_keep_in_memory(&self, more_bytes: u64) -> bool {
        self.config.fsyncs_appends && self.segments.active().len + more_bytes <= IN_MEMORY_BYTES_MAX
    }

    pub(super) fn is_in_memory(&self) -> bool {
        matches!(self.directory, DirectoryState::Absent { .. })
    }

    /// Returns whether the log is so new that its own files are not durable yet, and a placeholder stands for them. A
    /// flush ([`Log::request_flush`]) ends that.
    pub fn has_placeholder(&self) -> bool {
        self.directory.placeholder().is_some()
    }

    /// Returns what the last attempt to create the log's files has run out of, so that the log takes hardly any more
    /// records. A full disk does not count, because the whole data directory rejects appends then, and still serves
    /// reads.
    pub fn lacks_for_files(&self) -> Option<&'static str> {
        if let DirectoryState::Absent { lacks, .. } = self.directory { lacks } else { None }
    }

    /// Creates the files of a log that has none yet, without an fsync. If disk space or file descriptors run out, this
    /// fails, and the log continues in memory.
    pub fn create_files(&mut self) -> Result<(), LogError> {
        self.checked(|log| {
            let created = log.write_first_files();
            log.check_retriable_io(created)
        })
    }

    /// Creates the files, unless the log may keep `bytes` more in memory.
    pub(super) fn create_files_for_append(&mut self, bytes: u64) -> Result<(), AppendError> {
        if self.may_keep_in_memory(bytes) {
            return Ok(());
        }
        self.write_first_files().map_err(|error| self.reject_append(error))
    }

    /// Does the work of [`Log::create_files`]. After an error the log is as it was.
    pub(super) fn write_first_files(&mut self) -> io::Result<()> {
        let DirectoryState::Absent { placeholder, .. } = &self.directory else { return Ok(()) };
        let placeholder = placeholder.clone();
        if let Err(error) = self.copy_memory_to_files() {
            reach::mark(Mark::NewLogStaysInMemory);
            let lacks = if disk::is_out_of_descriptors(&error) {
                Some("file descriptors")
            } else {
                let has_no_inodes = disk::is_disk_full(&error) && self.lacks_inodes();
                has_no_inodes.then_some("inodes")
            };
            self.directory = DirectoryState::Absent { placeholder, lacks };
            return Err(error);
        }
        self.directory = DirectoryState::Unsynced { placeholder: Some(placeholder) };
        self.sync.add_directory();
        self.sync.add_file_names();
        self.sync.add_closed_files([self.dir.join(TOPIC_ID_FILE)]);
        Ok(())
    }

    fn lacks_inodes(&self) -> bool {
        let data_dir = self.dir.parent().unwrap_or(&self.dir);
        self.disk.space(data_dir).is_ok_and(|space| space.free_inodes == 0)
    }

    /// The checkpoint comes last, so a directory that has one in the page cache has all records there.
    fn copy_memory_to_files(&mut self) -> io::Result<()> {
        let disk = &*self.disk;
        let dir = &*self.dir;
        disk.create_dir_all(dir)?;
        log_directory::write_owner(disk, dir, DirectoryOwner { partition: self.partition, origin: self.origin })?;
        let epoch_file = EpochFile::create(disk, dir, &self.epochs)?;
        let batches = self.segments.active().file.read_at(0, self.segments.active().len as usize)?;
        let segment = disk::write_file(disk, &self.segments.active().segment.log_path(), &batches)?;
        self.checkpoint = CheckpointFile::create(disk, dir, self.state_to_checkpoint())?;
        self.epoch_file = epoch_file;
        self.segments.active_mut().switch_file(segment);
        self.producers.on_directory_created();
        Ok(())
    }

    /// Makes the names of the log's files durable, unless they are, and removes the placeholder. For a log whose synced
    /// checkpoint says that no record is left: without its name, that checkpoint would be lost in a power loss.
    pub(super) fn sync_names_if_needed(&self) -> io::Result<()> {
        if matches!(self.directory, DirectoryState::Durable) {
            return Ok(());
        }
        self.disk.sync_dir_blocking(&self.dir)?;
        self.dir.parent().map_or(Ok(()), |parent| self.disk.sync_dir_blocking(parent))?;
        let Some(placeholder) = self.directory.placeholder() else { return Ok(()) };
        self.disk.open(&self.dir.join(TOPIC_ID_FILE), disk::OpenMode::ReadWrite)?.sync_blocking()?;
        placeholder::remove_durably(&*self.disk, placeholder)
    }
}
