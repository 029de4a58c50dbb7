//! Restores files that were removed while the process was running, by a cleaner of old files or a wrong `rm`.
//!
//! An open file keeps its content after its name is gone, and appends to it succeed. They would be acknowledged, and
//! lost with the process. So the owner of a log regularly checks that its files are in place ([`Log::files`]), and
//! otherwise has the log restore them ([`Log::restore_files`]).
//!
//! Example: a log has segments with the base offsets 0, 100 and 200. The last one is the active one. Somebody removes
//! all three files. The file of the active segment is still open, so it is copied, with everything that was appended
//! since. The other two are lost. Offsets 0 to 199 count as corrupt, and are repaired from a peer. The log's end offset
//! stays the same.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_types::reach::{self, Mark};

use super::repair::copy_range;
use super::{Log, LogState};
use crate::checkpoint::{self, Checkpoint, CheckpointFile};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::epoch_file::{self, EpochFile};
use crate::error::{CorruptRange, LogError};
use crate::log::remove_files;
use crate::log_directory::{self, DirectoryOwner, TOPIC_ID_FILE};
use crate::segment::Segment;
use crate::status::DirStatus;

/// The files that a log had at some moment.
pub struct LogFiles {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    /// The active segment with its open file, or the placeholder of a log that has no files yet.
    main: (PathBuf, Option<Arc<dyn DiskFile>>),
    /// The other files. Empty if only the active segment is to be checked.
    others: BTreeSet<PathBuf>,
}

impl LogFiles {
    /// Returns whether all files are in place. This may wait for the disk, so call it in [`Disk::execute`].
    pub fn are_in_place(&self) -> io::Result<bool> {
        let (path, open) = &self.main;
        let Some(found) = self.disk.file_id(path)? else { return Ok(false) };
        if open.as_ref().map(|file| file.file_id()).transpose()?.is_some_and(|open| open != found) {
            return Ok(false);
        }
        if self.others.is_empty() {
            return Ok(true);
        }
        let found: BTreeSet<PathBuf> = match self.disk.read_dir(&self.dir) {
            Ok(entries) => entries.into_iter().map(|entry| self.dir.join(entry.name)).collect(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(error),
        };
        Ok(self.others.is_subset(&found))
    }
}

/// The result of [`Log::restore_files`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RestoredFiles {
    /// The number of segments that were copied from open files. Nothing of them is lost.
    pub copied: usize,
    /// Offsets whose records are lost on this replica, to be repaired from a peer.
    pub lost: Vec<CorruptRange>,
}

impl Log {
    /// Returns the files that should exist now: all of them, or the active segment only. Retention and compaction may
    /// remove files during the check. So if one is missing, confirm that with [`Log::has_lost_files`].
    pub fn files(&self, all: bool) -> LogFiles {
        let (main, others) = match self.directory.placeholder().filter(|_| self.is_in_memory()) {
            Some(placeholder) => ((placeholder.clone(), None), BTreeSet::new()),
            None => (
                (self.segments.active().segment.log_path(), Some(self.segments.active().file.clone())),
                if all { self.files_besides_active() } else { BTreeSet::new() },
            ),
        };
        LogFiles { disk: self.disk.clone(), dir: self.dir.clone(), main, others }
    }

    /// Returns the files that must exist besides the active segment. Indexes are not among them, because they can be
    /// rebuilt.
    fn files_besides_active(&self) -> BTreeSet<PathBuf> {
        let sealed = self.segments.sealed().iter().map(|sealed| sealed.segment.log_path());
        sealed
            .chain([checkpoint::FILE_NAME, epoch_file::FILE_NAME, TOPIC_ID_FILE].map(|name| self.dir.join(name)))
            .collect()
    }

    /// Checks all files under the log's lock. If some are missing, the log accepts no more writes, and nothing more
    /// becomes durable, before [`Log::restore_files`] has succeeded.
    pub fn has_lost_files(&mut self) -> bool {
        self.checked(|log| {
            if log.state == LogState::Open && log.files(true).are_in_place().is_ok_and(|are_in_place| !are_in_place) {
                log.note_lost_files("its files were removed from the disk");
            }
            matches!(log.state, LogState::FilesLost(_))
        })
    }

    /// Returns why the log takes no writes before [`Log::restore_files`], if files are missing.
    pub fn lost_files(&self) -> Option<&Arc<str>> {
        match &self.state {
            LogState::FilesLost(why) => Some(why),
            _ => None,
        }
    }

    pub(super) fn note_lost_files(&mut self, why: &str) {
        if !self.is_failed() {
            tracing::error!(
                partition = %self.partition,
                dir = %self.dir.display(),
                why,
                "files of a log were removed; it accepts no writes until they are restored"
            );
            self.state = LogState::FilesLost(why.into());
        }
    }

    /// Creates the missing files again, durably, from open files and from memory. Blocks while it copies a segment or
    /// more. Fails while a sync is running. After an error it can be called again.
    pub fn restore_files(&mut self) -> Result<RestoredFiles, LogError> {
        self.checked(|log| {
            if log.is_syncing() {
                return Err(LogError::Io(io::Error::other("a sync is still running")));
            }
            log.abandon_repair();
            let restored = log.make_missing_files().map_err(LogError::Io)?;
            if log.producers.is_outdated {
                log.rebuild_producers().map_err(LogError::Io)?;
            }
            if matches!(log.state, LogState::FilesLost(_)) {
                log.state = LogState::Open;
            }
            // A sync may have failed after it had cleared these flags. So everything counts as unsynced.
            log.sync.add_directory();
            log.sync.add_file_names();
            Ok(restored)
        })
    }

    /// Writes the checkpoint first, marked as possibly truncated until all files are back. If the process crashes in
    /// between, the missing records show as corruption or by that mark, and not as a log that ends earlier than it did.
    fn make_missing_files(&mut self) -> io::Result<RestoredFiles> {
        self.write_first_files()?;
        let disk = self.disk.clone();
        let dir = self.dir.clone();
        disk.create_dir_all(&dir)?;
        // Segments below the start are not restored, so the checkpoint must not count on them.
        self.start.state_current();
        let state = self.state_to_checkpoint();
        let marked =
            Checkpoint { possibly_truncated_at: state.possibly_truncated_at.or(Some(state.recovery_point)), ..state };
        if disk.file_id(self.checkpoint.path())?.is_none() {
            CheckpointFile::create_durably(&*disk, &dir, marked)?;
        }
        self.checkpoint = CheckpointFile::open(&*disk, &dir)?.0;
        self.checkpoint.write_durably(&*disk, marked)?;
        restore_owner(&*disk, &dir, DirectoryOwner { partition: self.partition, origin: self.origin })?;
        self.epoch_file = EpochFile::open(&*disk, &dir)?.0.rewrite(&*disk, &self.epochs)?;
        sync_directory_and_parent(&*disk, &dir)?;
        let mut restored = RestoredFiles::default();
        for index in 0..self.segments.sealed().len() {
            self.restore_sealed(index, &mut restored)?;
        }
        let active = self.segments.active();
        if disk.file_id(&active.segment.log_path())? != Some(active.file.file_id()?) {
            let file = copy_to_segment_file(&*disk, &self.config.status, &active.segment, &*active.file, active.len)?;
            reach::mark(Mark::ActiveSegmentRestored);
            self.segments.active_mut().switch_file(file);
            restored.copied += 1;
        }
        sync_directory_and_parent(&*disk, &dir)?;
        self.checkpoint.write_durably(&*disk, state)?;
        Ok(restored)
    }

    fn restore_sealed(&mut self, index: usize, restored: &mut RestoredFiles) -> io::Result<()> {
        let disk = self.disk.clone();
        let Some(sealed) = self.segments.sealed().get(index).cloned() else { return Ok(()) };
        if disk.exists(&sealed.segment.log_path()) {
            // A sync may have failed because other files were missing. Then this segment is perhaps not synced.
            return if sealed.end > self.sync.flushed() {
                sync_file(&*disk, &sealed.segment.log_path())
            } else {
                Ok(())
            };
        }
        if let Some(open) = sealed.segment.open_file() {
            reach::mark(Mark::SealedSegmentRestored);
            copy_to_segment_file(&*disk, &self.config.status, &sealed.segment, &*open, sealed.len)?;
            restored.copied += 1;
            return Ok(());
        }
        reach::mark(Mark::SealedSegmentLost);
        // An empty segment takes the place of the lost one, as after recovery.
        remove_files(&*disk, &sealed.segment.paths())?;
        let segment = Segment::new(self.dir.clone(), sealed.base());
        disk.open(&segment.log_path(), OpenMode::Create)?.sync_blocking()?;
        let lost = CorruptRange { start: sealed.base().max(self.start.offset()), end: sealed.end };
        if let Some(sealed) = self.segments.sealed_mut(sealed.base()) {
            sealed.segment = segment;
            sealed.len = 0;
        }
        self.note_corruption(lost);
        restored.lost.push(lost);
        Ok(())
    }
}

fn restore_owner(disk: &dyn Disk, dir: &Path, owner: DirectoryOwner) -> io::Result<()> {
    log_directory::claim_directory(disk, dir, owner).map_err(io::Error::other)?;
    sync_file(disk, &dir.join(TOPIC_ID_FILE))
}

fn sync_file(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    disk.open(path, OpenMode::ReadWrite)?.sync_blocking()
}

/// Makes the names in a log's directory durable, and the name of the directory itself.
fn sync_directory_and_parent(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.sync_dir_blocking(dir)?;
    dir.parent().map_or(Ok(()), |parent| disk.sync_dir_blocking(parent))
}

/// Copies the first `len` bytes of `from`, an open file that has lost its name, to where the segment's file belongs.
fn copy_to_segment_file(
    disk: &dyn Disk,
    status: &DirStatus,
    segment: &Segment,
    from: &dyn DiskFile,
    len: u64,
) -> io::Result<Arc<dyn DiskFile>> {
    // The copy must fit. If it filled the disk, all other partitions there would reject writes.
    if !status.has_room(len) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let path = segment.log_path();
    let temporary = path.with_extension("tmp");
    let file = disk.open(&temporary, OpenMode::Create)?;
    let copied =
        file.truncate(0).and_then(|()| copy_range(from, 0, len, &*file, 0)).and_then(|()| file.sync_blocking());
    if let Err(error) = copied {
        remove_files(disk, &[temporary])?;
        return Err(error);
    }
    status.spend(len);
    disk.rename(&temporary, &path)?;
    Ok(file)
}
