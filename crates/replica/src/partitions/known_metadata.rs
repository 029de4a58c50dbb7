//! Remembers in the data directories which metadata this broker has applied.
//!
//! The next process registers with it. If the controllers do not have that history, their metadata was restored from
//! an older copy, and does not know which replicas have the committed records (T53). Controllers that have restarted
//! also elect no leader that lacks it.

use parking_lot::Mutex;
use std::sync::Arc;

use highwater_metadata::MetadataHistory;
use highwater_storage::{DataDir, SlotFile, run_on};
use highwater_types::MetadataVersion;
use tokio::sync::watch;

use super::Partitions;

const FILE_NAME: &str = "known-metadata";

/// The files that remember the metadata, one in each data directory.
pub(super) struct MetadataMemory {
    files: Mutex<Vec<(Arc<DataDir>, SlotFile)>>,
    /// The version of the last write that has ended.
    written: watch::Sender<MetadataVersion>,
}

impl MetadataMemory {
    /// Opens the files. Returns the metadata that earlier runs have applied, without duplicates.
    pub(super) async fn open(data_dirs: Vec<Arc<DataDir>>) -> (Arc<Self>, Vec<MetadataHistory>) {
        let mut files = Vec::new();
        let mut known = Vec::new();
        for data_dir in data_dirs {
            let opener = Arc::clone(&data_dir);
            let path = data_dir.path().join(FILE_NAME);
            let opened = run_on(&**data_dir.disk(), move || SlotFile::open(&**opener.disk(), &path)).await;
            match opened.and_then(|opened| opened) {
                Ok((file, found)) => {
                    let found = found.and_then(|bytes| MetadataHistory::from_json(&bytes).ok());
                    known.extend(found.filter(|found| !known.contains(found)));
                    files.push((data_dir, file));
                }
                // The broker can run without this file: it is needed only after a restore of the controllers'
                // metadata.
                Err(error) => {
                    tracing::warn!(
                        path = %data_dir.path().display(), %error,
                        "can't open the file that remembers which metadata this broker has applied"
                    );
                }
            }
        }
        (Arc::new(Self { files: Mutex::new(files), written: watch::Sender::default() }), known)
    }

    /// Writes `history` durably to all files. Blocks.
    fn write(&self, history: &MetadataHistory) {
        let bytes = history.to_json();
        self.files.lock().retain_mut(|(data_dir, file)| {
            let written = file.replace(&bytes);
            if let Err(error) = &written {
                // T44: after a failed write, the file is not used any more.
                tracing::warn!(
                    path = %data_dir.path().display(), %error,
                    "can't write the file that remembers which metadata this broker has applied; it is not used any \
                     more"
                );
            }
            written.is_ok()
        });
    }
}

impl Partitions {
    /// Writes down durably which metadata the partitions have applied.
    pub(crate) async fn remember_metadata(&self) {
        let image = self.image();
        let Some(dir) = self.dirs.first().filter(|_| image.version > MetadataVersion::ZERO) else { return };
        let memory = Arc::clone(&self.known_metadata);
        let history = image.history();
        // An error here means that the disk is gone. The file on it can't be written then.
        let _ = run_on(&**dir.data_dir.disk(), move || memory.write(&history)).await;
        self.known_metadata.written.send_replace(image.version);
    }

    /// Waits until every data directory that can be written remembers `version`, or a later one.
    pub async fn wait_until_metadata_is_remembered(&self, version: MetadataVersion) {
        // The sender lives as long as `self`.
        let _ = self.known_metadata.written.subscribe().wait_for(|written| *written >= version).await;
    }
}
