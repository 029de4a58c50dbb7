//! The first step of opening a data directory, after which the broker can still reject the start.
//!
//! **Invariant**: this step changes nothing that the next start reads. The clean-shutdown marker stays, and a new data
//! directory still counts as new. So an operator who corrects `broker.data_dirs` has lost nothing by the rejected
//! start.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_types::{BrokerEpoch, BrokerId, DataDirId};

use super::meta::DataDirMeta;
use super::service::Runs;
use super::{CLEAN_FILE, CleanShutdown, DataDirError, LOCK_FILE, RUNS_FILE, read_json};
use crate::disk::{Disk, DiskLock};
use crate::slot_file::SlotFile;

/// A data directory that this process has locked. Its logs can be reached only through
/// [`DataDir::open_locked`](super::DataDir::open_locked), which removes the clean-shutdown marker.
pub struct LockedDataDir {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    pub(super) broker: BrokerId,
    pub(super) lock: Box<dyn DiskLock>,
    /// `None` if the data directory is new.
    pub(super) meta: Option<DataDirMeta>,
    pub(super) runs: (SlotFile, Runs),
    pub(super) was_clean: Option<BrokerEpoch>,
}

impl LockedDataDir {
    /// Locks the directory `path`, which is created if it is missing. Fails if `broker` can't use it. Blocks.
    pub fn lock(disk: Arc<dyn Disk>, path: &Path, broker: BrokerId) -> Result<Self, DataDirError> {
        let io = |source| DataDirError::Io { path: path.to_owned(), source };
        disk.create_dir_all(path).map_err(io)?;
        let lock = disk.lock(&path.join(LOCK_FILE)).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => DataDirError::Locked { path: path.to_owned() },
            _ => io(error),
        })?;
        let meta = DataDirMeta::load(&*disk, path, broker)?;
        let (runs_file, runs) = SlotFile::open(&*disk, &path.join(RUNS_FILE)).map_err(io)?;
        // An unreadable file proves nothing, so the data directory counts as one that was never in use.
        let runs: Runs = runs.and_then(|runs| serde_json::from_slice(&runs).ok()).unwrap_or_default();
        // An unreadable marker does not prove a clean shutdown.
        let marker: Option<CleanShutdown> = read_json(&*disk, &path.join(CLEAN_FILE)).ok().flatten();
        let was_clean = marker.map(|marker| marker.broker_epoch);
        Ok(Self { disk, path: path.to_owned(), broker, lock, meta, runs: (runs_file, runs), was_clean })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the id of the data directory. A new one has none yet.
    pub fn id(&self) -> Option<DataDirId> {
        self.meta.as_ref().map(|meta| meta.data_dir_id)
    }

    /// Returns the id of the cluster that the data directory belongs to, if it is known.
    pub fn cluster_id(&self) -> Option<&str> {
        self.meta.as_ref()?.cluster_id.as_deref()
    }

    /// Returns the last run of the broker that was written down in the data directory, or [`BrokerEpoch::NONE`].
    pub fn latest_run(&self) -> BrokerEpoch {
        self.runs.1.latest()
    }

    /// Returns whether the [latest run](Self::latest_run) has closed the data directory cleanly.
    pub fn is_closed_by_latest_run(&self) -> bool {
        self.was_clean == Some(self.latest_run())
    }
}
