//! Reads from the data directories how the previous run of this broker ended.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use highwater_metadata::MetadataHistory;
use highwater_storage::{DataDir, DataDirError, Disk, LockedDataDir, OpenedDataDir};
use highwater_types::BrokerEpoch;

/// Why the data directories of a broker can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum DataDirsError {
    #[error("a broker starts only if it can use each directory in broker.data_dirs: {0}")]
    Unusable(#[from] DataDirError),
    #[error(
        "the data directories {first} and {second} are the same directory; remove one of them from broker.data_dirs",
        first = first.display(), second = second.display()
    )]
    ListedTwice { first: PathBuf, second: PathBuf },
    #[error("the data directories belong to different clusters: {0}")]
    MixedClusters(String),
    #[error(
        "the data directory {copy} is a copy of {original}, and only {original} was shut down cleanly. So the copy may \
         be missing acknowledged records: remove {copy} from broker.data_dirs",
        copy = copy.display(), original = original.display()
    )]
    UncleanClone { copy: PathBuf, original: PathBuf },
    #[error(
        "one of the data directories {first} and {second} is a copy of the other, and neither was shut down cleanly. \
         The copy may be missing acknowledged records: keep the one that the broker last ran with, and remove the \
         other from broker.data_dirs",
        first = first.display(), second = second.display()
    )]
    UncleanClones { first: PathBuf, second: PathBuf },
}

/// Explains why one of the data directories `paths` can't be opened. This process may hold its lock under another path.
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

/// Fails if the data directories belong to more than one cluster.
pub(super) fn reject_mixed_clusters(dirs: &[LockedDataDir]) -> Result<(), DataDirsError> {
    let ids: BTreeSet<&str> = dirs.iter().filter_map(LockedDataDir::cluster_id).collect();
    if ids.len() > 1 {
        return Err(DataDirsError::MixedClusters(ids.into_iter().collect::<Vec<_>>().join(", ")));
    }
    Ok(())
}

/// Fails if two data directories have the same id and the same last run, unless that run has closed both. Nothing else
/// would tell a copy that was made while the broker ran from its original, which has more records.
pub(super) fn reject_unclean_clones(dirs: &[LockedDataDir]) -> Result<(), DataDirsError> {
    let identity = |dir: &LockedDataDir| dir.id().zip(Some(dir.latest_run()).filter(|run| *run != BrokerEpoch::NONE));
    for (index, second) in dirs.iter().enumerate().filter(|(_, dir)| identity(dir).is_some()) {
        for first in dirs[..index].iter().filter(|first| identity(first) == identity(second)) {
            let are_clean = (first.is_closed_by_latest_run(), second.is_closed_by_latest_run());
            let (first, second) = (first.path().to_owned(), second.path().to_owned());
            match are_clean {
                (true, true) => {}
                (true, false) => return Err(DataDirsError::UncleanClone { copy: second, original: first }),
                (false, true) => return Err(DataDirsError::UncleanClone { copy: first, original: second }),
                (false, false) => return Err(DataDirsError::UncleanClones { first, second }),
            }
        }
    }
    Ok(())
}

/// The previous run of this broker, as its data directories show it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastRun {
    /// The cluster that the data directories belong to. `None` if they are new.
    pub cluster_id: Option<String>,
    /// The broker epoch of the previous run, if it has closed all data directories in order.
    pub clean_shutdown: Option<BrokerEpoch>,
    /// Identifies the lock on the first data directory. `None` if holding the lock does not prove that the previous
    /// process has ended.
    pub data_dir_lock: Option<String>,
    /// The metadata that earlier runs have applied.
    pub known_metadata: Vec<MetadataHistory>,
}

impl LastRun {
    /// Compares what the data directories say of the previous run.
    pub(super) fn read(opened: &[(Arc<DataDir>, OpenedDataDir)]) -> Self {
        // The run counts as clean only if all data directories were closed in order, in the same run. New data
        // directories are left out: if records are missing there, they are reported as lost.
        let mut runs = opened.iter().filter(|(_, found)| !found.created).map(|(_, found)| found.was_clean);
        let clean_shutdown = runs.next().flatten().filter(|first| runs.all(|other| other == Some(*first)));
        Self {
            cluster_id: opened.iter().find_map(|(dir, _)| dir.cluster_id()),
            clean_shutdown,
            data_dir_lock: opened.first().and_then(|(dir, _)| dir.lock_identity()),
            known_metadata: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_env::Env;
    use highwater_settings::BrokerSettings;
    use highwater_storage::sim::{Crash, SimDisk};
    use highwater_types::DataDirId;

    use super::*;
    use crate::Replicas;
    use crate::testing::{ME, broker, settings};

    const RUN: BrokerEpoch = BrokerEpoch::new(5);

    /// Starts a broker with these data directories, and kills it.
    async fn start(disk: &SimDisk, paths: &[&str]) -> Result<LastRun, DataDirsError> {
        let settings = BrokerSettings { data_dirs: paths.iter().map(PathBuf::from).collect(), ..settings(ME) };
        let opened = Replicas::open(&settings, &Default::default(), None, &Env::real(), &disk.mount()).await;
        disk.crash(Crash::PowerLosingAll);
        opened.map(|(_, last_run, _)| last_run)
    }

    /// Leaves a data directory of `cluster` as the run `broker_epoch` does. All such data directories have the same id.
    fn leave_data_dir(disk: &SimDisk, path: &str, cluster: &str, broker_epoch: BrokerEpoch, is_clean: bool) {
        let (dir, _) = DataDir::open(disk.mount(), path.as_ref(), broker(ME), DataDirId::from_u128(7), 0).unwrap();
        dir.bind_cluster(cluster).unwrap();
        dir.begin_run(broker_epoch, BrokerEpoch::NONE).unwrap();
        if is_clean {
            dir.write_clean_marker(broker_epoch).unwrap();
        }
        disk.crash(Crash::Process);
    }

    #[tokio::test]
    async fn a_broker_does_not_start_with_a_data_dir_and_a_copy_that_was_made_during_its_last_run() {
        let cases = [
            (RUN, false, true, Some("remove /copy from")),
            (RUN, false, false, Some("neither was shut down cleanly")),
            (RUN, true, true, None),
            (BrokerEpoch::new(4), false, true, None),
        ];
        for (copied_in, is_copy_clean, is_original_clean, advice) in cases {
            for paths in [["/copy", "/data"], ["/data", "/copy"]] {
                let disk = SimDisk::new(1);
                leave_data_dir(&disk, "/copy", "c", copied_in, is_copy_clean);
                leave_data_dir(&disk, "/data", "c", RUN, is_original_clean);
                match start(&disk, &paths).await {
                    Err(error) => assert!(advice.is_some_and(|advice| error.to_string().contains(advice)), "{error}"),
                    Ok(_) => assert_eq!(advice, None),
                }
            }
        }
    }

    #[tokio::test]
    async fn only_a_start_that_is_not_rejected_uses_up_a_clean_shutdown() {
        for mistake in ["/copy", "/foreign", "/data"] {
            let disk = SimDisk::new(1);
            leave_data_dir(&disk, "/data", "c", RUN, true);
            leave_data_dir(&disk, "/copy", "c", RUN, false);
            leave_data_dir(&disk, "/foreign", "other", BrokerEpoch::new(4), true);
            start(&disk, &["/data", "/new", mistake]).await.unwrap_err();
            assert_eq!(start(&disk, &["/data", "/new"]).await.unwrap().clean_shutdown, Some(RUN), "{mistake}");
            assert_eq!(start(&disk, &["/data"]).await.unwrap().clean_shutdown, None);
        }
    }

    #[tokio::test]
    async fn a_data_dir_that_is_listed_twice_is_not_blamed_on_another_process() {
        let error = start(&SimDisk::new(1), &["/data", "/data"]).await.unwrap_err();
        assert!(matches!(error, DataDirsError::ListedTwice { .. }), "{error}");
    }
}
