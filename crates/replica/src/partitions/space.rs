//! Describes the data directories of this broker: their space, and when they were verified.

use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{BrokerDisks, ClusterImage, DataDirSpace};
use highwater_storage::DataDir;

use super::Partitions;
use super::dir_choice::DirState;

impl Partitions {
    /// Returns how full the disks are, and how much each replica takes. Data directories that are offline are left out.
    /// So are cordoned ones, because new replicas can't use their space, unless they are full and reject writes.
    pub fn disks(&self) -> BrokerDisks {
        let online = self.data_dirs().filter(|dir| dir.status().offline_reason().is_none());
        let image = self.image();
        let counted = online.filter(|dir| !self.is_cordoned(&image, dir) || dir.status().is_full());
        let space = counted.map(space_of).collect();
        let map = self.all();
        let sizes = map.iter().filter_map(|(tp, partition)| Some((*tp, partition.replica_size().ok()?.bytes)));
        BrokerDisks::new(space, sizes)
    }

    /// Returns whether `image` has the data directory as cordoned, so that it gets no new logs.
    pub fn is_cordoned(&self, image: &ClusterImage, dir: &DataDir) -> bool {
        image.is_cordoned(self.me(), &dir.path().to_string_lossy())
    }

    /// Returns the time since the scrubber has verified all logs in the data directory: see [`DataDir::scrub_age`].
    pub fn scrub_age(&self, dir: &DataDir) -> Duration {
        dir.scrub_age(self.context.clock.cluster_timestamp())
    }

    pub(super) fn dir_states(&self, image: &ClusterImage) -> Vec<DirState> {
        let of_logs: Vec<Arc<DataDir>> = self.all().values().map(|partition| partition.dir()).collect();
        let describe = |dir: &Arc<DataDir>| DirState {
            space: space_of(dir),
            logs: of_logs.iter().filter(|log_dir| Arc::ptr_eq(log_dir, dir)).count(),
            is_offline: dir.status().offline_reason().is_some(),
            is_stalled: dir.status().is_stalled(),
            is_cordoned: self.is_cordoned(image, dir),
        };
        self.data_dirs().map(describe).collect()
    }
}

fn space_of(dir: &Arc<DataDir>) -> DataDirSpace {
    let status = dir.status();
    DataDirSpace { total_bytes: status.total_bytes(), free_bytes: status.free_bytes(), is_full: status.is_full() }
}
