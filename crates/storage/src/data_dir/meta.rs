//! The file `meta.json` of a data dir: its format version, its id (KIP-858), and the broker and cluster that own it.
//!
//! **Invariant**: no two data dirs of a running broker have the same id ([`give_clones_new_ids`]).
//!
//! An id can change: version 0.4.0 drops it when it writes the file, and a full disk can't store a new one. The data dir
//! then counts as missing for one start, which costs no record, because an id never decides whether a log counts.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use highwater_types::{BrokerId, DataDirId, FormatHeader, FormatVersion};
use serde::{Deserialize, Serialize};

use super::{DataDir, DataDirError, META_FILE, OpenedDataDir, read_json, write_json};
use crate::disk::{self, Disk};
use crate::journal::JOURNAL_FILE;

/// The content of `meta.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DataDirMeta {
    pub(super) format_version: FormatVersion,
    broker_id: BrokerId,
    /// The id of the cluster. It is known once the broker has registered for the first time.
    pub(super) cluster_id: Option<String>,
    /// A file of version 0.4.0 or older has none. [`DataDir::open`] adds it.
    #[serde(default)]
    pub(super) data_dir_id: DataDirId,
    /// The number of journals that were started in the data dir.
    #[serde(default)]
    pub(super) journals: u32,
}

impl DataDirMeta {
    /// Returns `None` if the data dir `dir` has no such file. Fails if it has an unknown format, or is another broker's.
    pub(super) fn load(disk: &dyn Disk, dir: &Path, broker: BrokerId) -> Result<Option<Self>, DataDirError> {
        if let Some(header) = read_json::<FormatHeader>(disk, &dir.join(META_FILE))? {
            header
                .check(FormatVersion::PLACEHOLDERS)
                .map_err(|format| DataDirError::Format { path: dir.to_owned(), format })?;
        }
        match read_json::<Self>(disk, &dir.join(META_FILE))? {
            Some(meta) if meta.broker_id != broker => Err(DataDirError::Foreign {
                path: dir.to_owned(),
                expected: format!("broker {broker}"),
                found: format!("broker {}", meta.broker_id),
            }),
            found => Ok(found),
        }
    }

    /// Durably writes the file of a new data dir, after the path to that directory is durable. Blocks.
    pub(super) fn create(disk: &dyn Disk, dir: &Path, broker: BrokerId, id: DataDirId) -> Result<Self, DataDirError> {
        disk::sync_ancestors(disk, dir).map_err(|source| DataDirError::Io { path: dir.to_owned(), source })?;
        // The logs need their journal also if somebody has removed `meta.json`.
        let format_version =
            if disk.exists(&dir.join(JOURNAL_FILE)) { FormatVersion::JOURNAL } else { FormatVersion::FIRST };
        let meta = Self { format_version, broker_id: broker, cluster_id: None, data_dir_id: id, journals: 0 };
        write_json(disk, &dir.join(META_FILE), &meta)?;
        Ok(meta)
    }
}

impl DataDir {
    /// The id of the data dir (KIP-858). It stays the same under another path, and in a backup.
    pub fn id(&self) -> DataDirId {
        *self.id.lock()
    }

    /// Gives the data dir another id. A broker has to start on a full disk too, so there the id is only stored with the
    /// next change of the file. Blocks.
    pub(super) fn set_id(&self, id: DataDirId) -> Result<(), DataDirError> {
        let mut meta = self.meta.lock();
        meta.data_dir_id = id;
        *self.id.lock() = id;
        match write_json(&*self.disk, &self.path.join(META_FILE), &*meta) {
            Err(DataDirError::Io { source, .. }) if disk::is_shortage(&source) => Ok(()),
            written => written,
        }
    }

    /// The id of the cluster that the data dir belongs to, once it is known.
    pub fn cluster_id(&self) -> Option<String> {
        self.meta.lock().cluster_id.clone()
    }

    /// Notes the cluster that the data dir belongs to. Fails if it belongs to another one. Blocks when it is called for
    /// the first time.
    pub fn bind_cluster(&self, cluster_id: &str) -> Result<(), DataDirError> {
        let mut meta = self.meta.lock();
        match &meta.cluster_id {
            Some(known) if known == cluster_id => Ok(()),
            Some(known) => Err(DataDirError::Foreign {
                path: self.path.clone(),
                expected: format!("cluster {cluster_id}"),
                found: format!("cluster {known}"),
            }),
            None => {
                let bound = DataDirMeta { cluster_id: Some(cluster_id.to_owned()), ..meta.clone() };
                write_json(&*self.disk, &self.path.join(META_FILE), &bound)?;
                *meta = bound;
                Ok(())
            }
        }
    }

    pub(super) fn change_meta(&self, change: impl FnOnce(&mut DataDirMeta)) -> Result<(), DataDirError> {
        let mut meta = self.meta.lock();
        let mut changed = meta.clone();
        change(&mut changed);
        if changed != *meta {
            write_json(&*self.disk, &self.path.join(META_FILE), &changed)?;
            *meta = changed;
        }
        Ok(())
    }
}

/// Gives an id from `new_id` to each data dir that is a clone of another one in `dirs`. The one that was in use last keeps
/// its id. Call this with all data dirs at the start of the broker, before it registers. Blocks.
///
/// **Example**: an operator copies data dir A to a new disk, and starts the broker with both. From now on they get
/// different logs. If both kept the id A, either of them could be missing unnoticed.
pub fn give_clones_new_ids(
    dirs: &[(Arc<DataDir>, OpenedDataDir)],
    mut new_id: impl FnMut() -> DataDirId,
) -> Result<(), DataDirError> {
    let mut newest_first: Vec<&DataDir> = dirs.iter().map(|(dir, _)| &**dir).collect();
    newest_first.sort_by_key(|dir| Reverse(dir.latest_run()));
    let mut taken = BTreeSet::new();
    for dir in newest_first {
        let original = dir.id();
        if !taken.insert(original) {
            dir.set_id(new_id())?;
            tracing::warn!(
                path = %dir.path.display(), id = %dir.id(), %original,
                "this data dir is a clone of another one of this broker, and has got a new id"
            );
        }
    }
    Ok(())
}
