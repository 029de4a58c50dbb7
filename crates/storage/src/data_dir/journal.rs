//! The file of a data directory's journal: when it is read, created, emptied and removed.

use std::io;
use std::path::Path;
use std::sync::Arc;

use highwater_types::TopicPartition;

use super::{DataDir, DataDirError};
use crate::disk::{self, Disk, OpenMode};
use crate::journal::{JOURNAL_FILE, Journal, JournalContent, JournalId, PAGE_BYTES, PAGES_MIN, read_journal};
use crate::log::remove_files;

/// A journal takes at most this part of its disk: a twentieth.
const DISK_PARTS: u64 = 20;

/// Reads the journal that the previous run has left in the data directory `dir`, if any.
pub(super) fn read_previous(disk: &dyn Disk, dir: &Path) -> io::Result<JournalContent> {
    match disk.open(&dir.join(JOURNAL_FILE), OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(JournalContent::default()),
        file => read_journal(&*file?),
    }
}

impl DataDir {
    pub fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }

    /// Starts the journal with a size of at most `bytes`, or checks the running one. With less than 64 KiB the data
    /// directory has no journal. Call this once the logs are open, and then about once a second. Blocks.
    ///
    /// The start is put off while a log is not recovered, and while disk space or file descriptors are short. Any other
    /// error takes the data directory offline.
    pub fn maintain_journal(&self, bytes: u64) {
        if self.check_online().is_err() {
            return;
        }
        match self.start_or_check_journal(bytes) {
            Err(DataDirError::Io { source, .. }) if disk::is_shortage(&source) => {}
            Err(error) => self.status.take_offline(&error.to_string()),
            Ok(()) => {}
        }
    }

    /// Returns whether the file of the running journal was removed or replaced. [`DataDir::maintain_journal`] then
    /// takes the data directory offline. Blocks.
    pub fn is_journal_removed(&self) -> io::Result<bool> {
        let Some(file) = self.journal.file() else { return Ok(false) };
        Ok(self.disk.file_id(&self.path.join(JOURNAL_FILE))? != Some(file.file_id()?))
    }

    fn start_or_check_journal(&self, bytes: u64) -> Result<(), DataDirError> {
        let path = self.path.join(JOURNAL_FILE);
        let io = |source| DataDirError::Io { path: path.clone(), source };
        if self.journal.file().is_some() {
            if self.is_journal_removed().map_err(io)? {
                return Err(io(io::Error::other("the journal was removed")));
            }
            return self.journal.check_length().map_err(io);
        }
        if self.user_of_journal().is_some() {
            return Ok(());
        }
        let pages = bytes.min(self.status.total_bytes() / DISK_PARTS) / PAGE_BYTES as u64;
        if pages < PAGES_MIN {
            return self.remove_journal();
        }
        let journals = self.meta.lock().journals.wrapping_add(1);
        let id = JournalId::new(&self.path, journals);
        let file = self.disk.open(&path, OpenMode::Create).map_err(io)?;
        Journal::format(&*file, id).and_then(|()| self.disk.sync_dir_blocking(&self.path)).map_err(io)?;
        self.change_meta(|meta| meta.journals = journals)?;
        self.journal.start(file, id, pages);
        self.journal.check_length().map_err(io)
    }

    /// Removes the journal. Fails if a log still needs it. Call this at shutdown, when the logs are closed. Blocks.
    pub fn remove_journal(&self) -> Result<(), DataDirError> {
        self.check_online()?;
        if let Some(partition) = self.user_of_journal() {
            return Err(DataDirError::JournalInUse { path: self.path.clone(), partition });
        }
        self.journal.stop();
        let path = self.path.join(JOURNAL_FILE);
        remove_files(&*self.disk, std::slice::from_ref(&path)).map_err(|source| DataDirError::Io { path, source })
    }

    fn user_of_journal(&self) -> Option<TopicPartition> {
        // The error that keeps a log from being opened may also hit the lookup of its directory.
        let has_directory = |partition| !matches!(self.disk.file_id(&self.partition_path(partition)), Ok(None));
        self.journal.any_user(|partition| self.placeholder(partition).is_some() || has_directory(partition))
    }
}
