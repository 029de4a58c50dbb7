//! Closes logs: that of a retired partition, and all of them when the broker stops.

use std::sync::Arc;

use futures::stream::{self, StreamExt};
use highwater_storage::run_on;
use highwater_types::BrokerEpoch;

use super::{DirWithFlusher, PartitionMap, Partitions};
use crate::partition::Partition;

impl Partitions {
    /// Ends all roles, then syncs and closes every log. Writes the clean-shutdown marker into each data dir whose logs
    /// were all closed in order, if `broker_epoch` is known.
    pub async fn close(&self, broker_epoch: BrokerEpoch) {
        self.remember_metadata().await;
        let map = self.all();
        map.values().for_each(|partition| partition.retire(false));
        self.directory_work.close();
        self.directory_work.wait().await;
        for dir in &self.dirs {
            let flusher = dir.flusher.lock().take();
            if let Some(flusher) = flusher {
                flusher.shutdown().await;
            }
        }
        for dir in &self.dirs {
            self.close_dir(dir, &map, broker_epoch).await;
            dir.data_dir.release();
        }
    }

    async fn close_dir(&self, dir: &DirWithFlusher, map: &PartitionMap, broker_epoch: BrokerEpoch) {
        let data_dir = &dir.data_dir;
        let is_in = |partition: &&Arc<Partition>| Arc::ptr_eq(&partition.dir(), data_dir);
        // A partition that waits for the deletion of an earlier copy has no log yet. There is nothing to close.
        let has_log = |partition: &&Arc<Partition>| !partition.is_unopened() || data_dir.has_partition(partition.tp());
        let partitions: Vec<_> = map.values().filter(is_in).filter(has_log).cloned().collect();
        let closes = partitions.into_iter().map(|partition| async move {
            let tp = partition.tp();
            let closed = run_on(&**data_dir.disk(), move || partition.close()).await;
            match closed {
                Ok(Ok(())) => true,
                Ok(Err(error)) => {
                    tracing::error!(
                        partition = %tp, %error,
                        "the log was not closed in order: the next start has to recover it"
                    );
                    false
                }
                Err(error) => {
                    tracing::error!(
                        partition = %tp, %error,
                        "the log was not closed in order: the next start has to recover it"
                    );
                    false
                }
            }
        });
        let closed: Vec<bool> = stream::iter(closes).buffer_unordered(self.open_parallel_max).collect().await;
        if closed.contains(&false) || broker_epoch == BrokerEpoch::NONE {
            return;
        }
        let writer = Arc::clone(data_dir);
        let dir_path = data_dir.path().to_owned();
        let written = run_on(&**data_dir.disk(), move || writer.write_clean_marker(broker_epoch)).await;
        match written {
            Ok(Ok(())) => {
                tracing::info!(
                    path = %dir_path.display(), epoch = %broker_epoch,
                    "all logs of this data dir were synced and closed"
                )
            }
            Ok(Err(error)) => {
                tracing::error!(
                    %error,
                    "the clean-shutdown marker could not be written: the next start counts as one after a crash"
                )
            }
            Err(error) => {
                tracing::error!(
                    %error,
                    "the clean-shutdown marker could not be written: the next start counts as one after a crash"
                )
            }
        }
    }
}

/// Closes the log of a retired partition. Waits for a running sync first: after an unclean stop the first one may take
/// long.
pub(super) async fn close_in_order(partition: &Arc<Partition>) {
    let disk = Arc::clone(partition.dir().disk());
    loop {
        let closing = Arc::clone(partition);
        match run_on(&*disk, move || closing.close_unless_syncing()).await {
            Ok(Err(sync_ended)) => _ = sync_ended.await,
            Ok(Ok(())) | Err(_) => break,
        }
    }
}
