//! The file of a data dir's journal: when it is read, created, emptied and removed.
//!
//! **Invariant**: while a log may need the journal, the file exists and the data dir has [`FormatVersion::JOURNAL`]. So a
//! missing file is noticed, and version 0.1.0, which would ignore the journal, rejects the data dir. After a clean
//! shutdown the file is gone, and that version can open the data dir again.

use std::io;
use std::path::Path;
use std::sync::Arc;

use highwater_types::FormatVersion;

use super::{DataDir, DataDirError, DataDirMeta, META_FILE, write_json};
use crate::disk::{self, Disk, OpenMode};
use crate::journal::{JOURNAL_FILE, Journal, JournalContent, PAGE_BYTES, PAGES_MIN, read_journal};
use crate::log::remove_files;

/// A journal takes at most this part of its disk: a twentieth.
const DISK_PARTS: u64 = 20;

/// Reads the journal that the previous run has left in the data dir `dir`, which has the format `version`.
pub(super) fn read_previous(disk: &dyn Disk, dir: &Path, version: FormatVersion) -> io::Result<JournalContent> {
    if version < FormatVersion::JOURNAL {
        return Ok(JournalContent::default());
    }
    let path = dir.join(JOURNAL_FILE);
    let content = match disk.open(&path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            JournalContent { is_corrupt: true, ..Default::default() }
        }
        file => read_journal(&*file?)?,
    };
    if content.is_corrupt {
        tracing::error!(
            path = %path.display(),
            "the journal is corrupt or missing, so the logs of this data dir may lack their newest records. They do not \
             lead while a complete replica may return, and fetch what they lack"
        );
    }
    Ok(content)
}

impl DataDir {
    pub fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }

    /// Starts the journal with a size of at most `bytes`, or checks the running one. With less than 64 KiB the data dir
    /// has no journal. Call this once the logs are open, and then about once a second. Blocks.
    ///
    /// The start is put off while a log is not recovered, and while disk space or file descriptors are short. Any other
    /// error takes the data dir offline.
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

    fn start_or_check_journal(&self, bytes: u64) -> Result<(), DataDirError> {
        let path = self.path.join(JOURNAL_FILE);
        let io = |source| DataDirError::Io { path: path.clone(), source };
        if let Some(file) = self.journal.file() {
            if self.disk.file_id(&path).map_err(io)? != Some(file.file_id().map_err(io)?) {
                return Err(io(io::Error::other("the journal was removed")));
            }
            return self.journal.extend_if_idle().map_err(io);
        }
        let pages = bytes.min(self.status.total_bytes() / DISK_PARTS) / PAGE_BYTES as u64;
        if pages < PAGES_MIN {
            return self.remove_journal();
        }
        if self.is_journal_needed() {
            return Ok(());
        }
        let file = self.disk.open(&path, OpenMode::Create).map_err(io)?;
        file.truncate(0).and_then(|()| file.sync_blocking()).map_err(io)?;
        self.disk.sync_dir_blocking(&self.path).map_err(io)?;
        self.set_format_version(FormatVersion::JOURNAL)?;
        self.journal.start(file, pages);
        self.journal.extend_if_idle().map_err(io)
    }

    /// Removes the journal, unless a log needs it. Call this at shutdown, when the logs are closed. Blocks.
    pub fn remove_journal(&self) -> Result<(), DataDirError> {
        self.check_online()?;
        if self.is_journal_needed() {
            return Ok(());
        }
        self.journal.stop();
        self.set_format_version(FormatVersion::FIRST)?;
        let path = self.path.join(JOURNAL_FILE);
        remove_files(&*self.disk, std::slice::from_ref(&path)).map_err(|source| DataDirError::Io { path, source })
    }

    fn is_journal_needed(&self) -> bool {
        // The error that keeps a log from being opened may also hit the lookup of its directory.
        self.journal.is_needed(|partition| !matches!(self.disk.file_id(&self.partition_path(partition)), Ok(None)))
    }

    fn set_format_version(&self, format_version: FormatVersion) -> Result<(), DataDirError> {
        let mut meta = self.meta.lock();
        // After a crash or an error, the file may be another one in the page cache than on the disk.
        if meta.format_version != format_version || format_version == FormatVersion::JOURNAL {
            let changed = DataDirMeta { format_version, ..meta.clone() };
            write_json(&*self.disk, &self.path.join(META_FILE), &changed)?;
            *meta = changed;
        }
        Ok(())
    }
}
