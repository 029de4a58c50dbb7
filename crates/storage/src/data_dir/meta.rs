//! The file `meta.json` of a data directory: its format version, its id (KIP-858), and the broker and cluster that own
//! it.
//!
//! The file has its content twice, each copy on a line of its own with a CRC, so it survives a flipped bit. Each new
//! journal rewrites it. As a whole it is JSON with a `format_version`, by which other releases reject it.
//!
//! **Invariant**: no two data directories of a running broker have the same id ([`give_clones_new_ids`]).
//!
//! A full disk can't store the new id of a clone. That data directory then counts as missing for one start, which costs
//! no record, because an id never decides whether a log counts.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use highwater_types::{BrokerId, DataDirId, FormatVersion};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{DataDir, DataDirError, META_FILE, OpenedDataDir, SMALL_FILE_BYTES_MAX, check_format};
use crate::disk::{self, Disk};

/// The content of `meta.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DataDirMeta {
    pub(super) format_version: FormatVersion,
    broker_id: BrokerId,
    /// The id of the cluster. It is known once the broker has registered for the first time.
    pub(super) cluster_id: Option<String>,
    pub(super) data_dir_id: DataDirId,
    /// The number of journals that were started in the data directory.
    pub(super) journals: u32,
}

impl DataDirMeta {
    /// Returns `None` if the data directory `dir` has no such file. Fails if it has an unknown format, or is another
    /// broker's.
    pub(super) fn load(disk: &dyn Disk, dir: &Path, broker: BrokerId) -> Result<Option<Self>, DataDirError> {
        check_format(disk, dir)?;
        match read_meta::<Self>(disk, dir)? {
            Some(meta) if meta.broker_id != broker => Err(DataDirError::Foreign {
                path: dir.to_owned(),
                expected: format!("broker {broker}"),
                found: format!("broker {}", meta.broker_id),
            }),
            found => Ok(found),
        }
    }

    /// Durably writes the file of a new data directory, after the path to that directory is durable. Blocks.
    pub(super) fn create(disk: &dyn Disk, dir: &Path, broker: BrokerId, id: DataDirId) -> Result<Self, DataDirError> {
        disk::sync_ancestors(disk, dir).map_err(|source| DataDirError::Io { path: dir.to_owned(), source })?;
        let format_version = FormatVersion::CURRENT;
        let meta = Self { format_version, broker_id: broker, cluster_id: None, data_dir_id: id, journals: 0 };
        write_meta(disk, dir, &meta)?;
        Ok(meta)
    }
}

/// Durably replaces the file of the data directory `dir`. Blocks.
pub(super) fn write_meta(disk: &dyn Disk, dir: &Path, meta: &impl Serialize) -> Result<(), DataDirError> {
    let content = serde_json::to_value(meta).expect("the content of meta.json serializes");
    let copy = encode_copy(&content.to_string());
    // The comma has a line of its own, so that one corrupt line break can't join the copies.
    let text = format!("{}\n{copy}\n,\n{copy}\n]}}\n", first_line(&content["format_version"]));
    let path = dir.join(META_FILE);
    disk::replace_file(disk, &path, text.as_bytes()).map_err(|source| DataDirError::Io { path, source })
}

/// Parses the first intact copy. A file without one is parsed as a whole, because it may have another format. Returns
/// `None` if the data directory `dir` has no such file, if its block is unreadable, or if both copies are corrupt.
pub(super) fn read_meta<T: DeserializeOwned>(disk: &dyn Disk, dir: &Path) -> Result<Option<T>, DataDirError> {
    let path = dir.join(META_FILE);
    let bytes = match disk::read_small_file(disk, &path, SMALL_FILE_BYTES_MAX) {
        Ok(Some(bytes)) => bytes,
        Ok(None) => return Ok(None),
        Err(error) if disk::is_failed_read(&error) => {
            tracing::warn!(path = %path.display(), %error, "this file can't be read, and is treated as missing");
            return Ok(None);
        }
        Err(source) => return Err(DataDirError::Io { path, source }),
    };
    let text = String::from_utf8_lossy(&bytes);
    let content = match text.lines().find_map(decode_copy) {
        Some(copy) => copy.as_bytes(),
        None if text.starts_with(&first_line(FormatVersion::CURRENT)) => {
            tracing::warn!(path = %path.display(), "this file is corrupt, and is treated as missing");
            return Ok(None);
        }
        None => bytes.as_slice(),
    };
    serde_json::from_slice(content).map(Some).map_err(|error| DataDirError::Corrupt {
        path,
        what: format!("it has no intact copy of its content ({error})"),
    })
}

fn first_line(version: impl Display) -> String {
    format!(r#"{{"format_version":{version},"copies":["#)
}

fn encode_copy(content: &str) -> String {
    format!(r#"{{"crc":"{:08x}","content":{content}}}"#, crc32c::crc32c(content.as_bytes()))
}

fn decode_copy(line: &str) -> Option<&str> {
    let content = line.split_once(r#""content":"#)?.1.strip_suffix('}')?;
    (encode_copy(content) == line).then_some(content)
}

impl DataDir {
    /// The id of the data directory (KIP-858). It stays the same under another path, and in a backup.
    pub fn id(&self) -> DataDirId {
        *self.id.lock()
    }

    /// Gives the data directory another id. A broker has to start on a full disk too, so there the id is only stored
    /// with the next change of the file. Blocks.
    fn set_id(&self, id: DataDirId) -> Result<(), DataDirError> {
        let mut meta = self.meta.lock();
        meta.data_dir_id = id;
        *self.id.lock() = id;
        match write_meta(&*self.disk, &self.path, &*meta) {
            Err(DataDirError::Io { source, .. }) if disk::is_shortage(&source) => Ok(()),
            written => written,
        }
    }

    /// The id of the cluster that the data directory belongs to, once it is known.
    pub fn cluster_id(&self) -> Option<String> {
        self.meta.lock().cluster_id.clone()
    }

    /// Notes the cluster that the data directory belongs to. Fails if it belongs to another one. Blocks when it is
    /// called for the first time.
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
                write_meta(&*self.disk, &self.path, &bound)?;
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
            write_meta(&*self.disk, &self.path, &changed)?;
            *meta = changed;
        }
        Ok(())
    }
}

/// Gives an id from `new_id` to each data directory that is a clone of another one in `dirs`. The one that was in use
/// last keeps its id. Call this with all data directories at the start of the broker, before it registers. Blocks.
///
/// **Example**: an operator copies data directory A to a new disk, and starts the broker with both. From now on they
/// get different logs. If both kept the id A, either of them could be missing unnoticed.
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
                "this data directory is a clone of another one of this broker, and was given a new id"
            );
        }
    }
    Ok(())
}
