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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, eventually, partition_of, settings};

    #[tokio::test]
    async fn a_corrupt_end_of_a_log_contradicts_a_kept_page_cache() {
        for (is_corrupt, expected) in [(false, Some(BrokerEpoch::new(11))), (true, None)] {
            let mut test = TestReplicas::start().await;
            let tp = partition_of(test.create_topic(1, &[ME], &[("durability", "replicated")]).await, 0);
            // The first record is synced with the new log. The second is only in the page cache.
            for value in ["a", "b"] {
                test.append(tp, Acks::All, None, batch(&[value])).await.unwrap();
                eventually(|| test.partition(tp).positions().unwrap().0.durable.get() == 1).await;
            }
            let segment = test.partition(tp).dir().partition_path(tp).join("00000000000000000000.log");
            let image = test.image.clone();
            let disk = test.kill().await;
            if is_corrupt {
                disk.flip_bit(&segment, 2 * batch(&["a"]).len() as u64 - 2, 0).unwrap();
            }
            assert_eq!(TestReplicas::start_with(disk, image, &settings(ME)).await.last_run.kept_page_cache, expected);
        }
    }
}
