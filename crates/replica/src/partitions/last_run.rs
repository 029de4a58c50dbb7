//! Reads from the data dirs how the previous run of this broker ended.

use std::collections::BTreeSet;
use std::sync::Arc;

use highwater_metadata::MetadataHistory;
use highwater_storage::{DataDir, DataDirError, OpenedDataDir};
use highwater_types::BrokerEpoch;

/// Why the data dirs of a broker can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum DataDirsError {
    #[error("no data dir can be used: {0}")]
    Unusable(#[from] DataDirError),
    #[error("the data dirs belong to different clusters: {0}")]
    MixedClusters(String),
}

/// The previous run of this broker, as its data dirs show it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastRun {
    /// The cluster that the data dirs belong to. `None` if they are new.
    pub cluster_id: Option<String>,
    /// The broker epoch of the previous run, if it has closed all data dirs in order.
    pub clean_shutdown: Option<BrokerEpoch>,
    /// The broker epoch of the previous run, if all data dirs still have everything that it wrote, even without an fsync.
    pub kept_page_cache: Option<BrokerEpoch>,
    /// Identifies the lock on the first data dir. `None` if holding the lock does not prove that the previous process
    /// has ended.
    pub data_dir_lock: Option<String>,
    /// The metadata that earlier runs have applied.
    pub known_metadata: Vec<MetadataHistory>,
}

impl LastRun {
    /// Compares what the data dirs say of the previous run.
    pub(super) fn read(opened: &[(Arc<DataDir>, OpenedDataDir)]) -> Result<Self, DataDirsError> {
        let ids: BTreeSet<String> = opened.iter().filter_map(|(dir, _)| dir.cluster_id()).collect();
        if ids.len() > 1 {
            return Err(DataDirsError::MixedClusters(ids.into_iter().collect::<Vec<_>>().join(", ")));
        }
        // The run counts as clean only if all data dirs were closed in order, in the same run. New data dirs are left
        // out: if records are missing there, they are reported as lost.
        let of_all = |run: fn(&OpenedDataDir) -> Option<BrokerEpoch>| {
            let mut runs = opened.iter().filter(|(_, found)| !found.created).map(|(_, found)| run(found));
            runs.next()?.filter(|first| runs.all(|other| other == Some(*first)))
        };
        Ok(Self {
            cluster_id: ids.into_iter().next(),
            clean_shutdown: of_all(|found| found.was_clean),
            kept_page_cache: of_all(|found| found.kept_page_cache),
            data_dir_lock: opened.first().and_then(|(dir, _)| dir.lock_identity()),
            known_metadata: Vec::new(),
        })
    }
}
