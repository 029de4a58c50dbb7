//! Reads from the data dirs how the previous run of this broker ended.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use highwater_metadata::MetadataHistory;
use highwater_storage::{DataDir, DataDirError, Disk, OpenedDataDir};
use highwater_types::BrokerEpoch;

/// Why the data dirs of a broker can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum DataDirsError {
    #[error("a broker starts only if it can use each directory in broker.data_dirs: {0}")]
    Unusable(#[from] DataDirError),
    #[error(
        "the data dirs {first} and {second} are the same directory; remove one of them from broker.data_dirs",
        first = first.display(), second = second.display()
    )]
    ListedTwice { first: PathBuf, second: PathBuf },
    #[error("the data dirs belong to different clusters: {0}")]
    MixedClusters(String),
    #[error(
        "one of the data dirs {first} and {second} is a copy of the other, and they were not both shut down cleanly. \
         So the copy may lack acknowledged records: remove it from broker.data_dirs",
        first = first.display(), second = second.display()
    )]
    UncleanClone { first: PathBuf, second: PathBuf },
}

/// Explains why one of the data dirs `paths` can't be opened. This process may hold its lock under another path.
pub(super) fn open_error(disk: &dyn Disk, paths: &[PathBuf], error: DataDirError) -> DataDirsError {
    let DataDirError::Locked { path } = &error else { return error.into() };
    let id_of = |path: &PathBuf| disk.file_id(path).ok().flatten();
    let id = id_of(path);
    let same: Vec<&PathBuf> = paths.iter().filter(|other| id.is_some() && id_of(other) == id).collect();
    match same[..] {
        [first, second, ..] => DataDirsError::ListedTwice { first: first.clone(), second: second.clone() },
        _ => error.into(),
    }
}

/// Fails if two data dirs have the same id and the same last run, unless that run has closed both. Nothing else would
/// tell a copy that was made while the broker ran from its original, which has more records.
pub(super) fn reject_unclean_clones(opened: &[(Arc<DataDir>, OpenedDataDir)]) -> Result<(), DataDirsError> {
    let last_run = |dir: &DataDir| dir.last_in_use(BrokerEpoch::new(i64::MAX)).broker_epoch;
    for (index, (second, second_found)) in opened.iter().enumerate() {
        for (first, first_found) in &opened[..index] {
            let run = last_run(first);
            let is_clone = first.id() == second.id() && run == last_run(second) && run != BrokerEpoch::NONE;
            if is_clone && [first_found, second_found].iter().any(|found| found.was_clean != Some(run)) {
                let (first, second) = (first.path().to_owned(), second.path().to_owned());
                return Err(DataDirsError::UncleanClone { first, second });
            }
        }
    }
    Ok(())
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
    use highwater_env::Env;
    use highwater_settings::BrokerSettings;
    use highwater_storage::ServiceRun;
    use highwater_storage::sim::{Crash, SimDisk};
    use highwater_types::DataDirId;

    use super::*;
    use crate::Replicas;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, broker, eventually, partition_of, settings};

    /// Returns why a broker does not start with these data dirs.
    async fn start_error(disk: &SimDisk, paths: [&str; 2]) -> Option<DataDirsError> {
        let settings = BrokerSettings { data_dirs: paths.map(PathBuf::from).to_vec(), ..settings(ME) };
        Replicas::open(&settings, &Default::default(), None, &Env::real(), &disk.mount()).await.err()
    }

    #[tokio::test]
    async fn a_broker_does_not_start_with_a_data_dir_and_a_copy_that_was_made_during_its_last_run() {
        for (copied_in, is_copy_clean, is_rejected) in [(5, false, true), (5, true, false), (4, false, false)] {
            let disk = SimDisk::new(1);
            let mount = disk.mount();
            for (path, run, is_clean) in [("/copy", copied_in, is_copy_clean), ("/data", 5, true)] {
                let id = DataDirId::from_u128(7);
                let (dir, _) = DataDir::open(Arc::clone(&mount), path.as_ref(), broker(ME), id, 0).unwrap();
                let broker_epoch = BrokerEpoch::new(run);
                dir.begin_run(ServiceRun { broker_epoch, data_dirs: 1 }, BrokerEpoch::NONE).unwrap();
                if is_clean {
                    dir.write_clean_marker(broker_epoch).unwrap();
                }
            }
            disk.crash(Crash::Process);
            match start_error(&disk, ["/copy", "/data"]).await {
                Some(error) => assert!(is_rejected && matches!(error, DataDirsError::UncleanClone { .. }), "{error}"),
                None => assert!(!is_rejected),
            }
        }
    }

    #[tokio::test]
    async fn a_data_dir_that_is_listed_twice_is_not_blamed_on_another_process() {
        let error = start_error(&SimDisk::new(1), ["/data", "/data"]).await.unwrap();
        assert!(matches!(error, DataDirsError::ListedTwice { .. }), "{error}");
    }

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
