//! Logs of partitions that the metadata does not assign to this broker, and that may still be needed.
//!
//! Examples:
//! - The controllers were restored from a copy that is older than a topic. Nobody deleted that topic, and a newer copy
//!   of the metadata brings it back. So its records stay on the disk (T43, T52).
//! - A partition was moved away while this broker was down, and has no leader now. The log here may be its last one. It
//!   is deleted once a leader has its records.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use highwater_metadata::{ClusterImage, LogExtent, PartitionLogEnd};
use highwater_types::TopicPartition;

use super::Partitions;
use super::closing::close_in_order;
use super::moved::{Disposal, extent_of};
use crate::partition::Partition;

/// A log of a partition of which this broker is not a replica.
pub(super) struct KeptLog {
    partition: Arc<Partition>,
    extent: LogExtent,
    /// `None` if the log can't be opened.
    end: Option<PartitionLogEnd>,
    /// The partition was moved away. False if the metadata may be older than the log instead.
    was_moved: bool,
}

impl KeptLog {
    /// Returns whether the partition was moved to other brokers, and these have the records.
    fn is_superseded(&self, image: &ClusterImage) -> bool {
        // Each replica that leaves begins a new leader epoch. With any other epoch the metadata is older than the log.
        let state = image.partition(self.partition.tp()).filter(|state| self.extent.latest_epoch < state.leader_epoch);
        self.was_moved && state.is_some_and(|state| state.leader_supersedes(self.extent))
    }
}

impl Partitions {
    /// Ends partitions of which this broker is not a replica. Deletes the logs that other brokers have superseded, and
    /// keeps the rest. `before` is the image that was applied last.
    ///
    /// At its first image, a broker can't tell when it stopped being a replica. If the metadata was ever restored from
    /// an older copy, the copy may be from before this broker became one. Then the log stays.
    pub(super) fn release_logs(&self, released: Vec<Arc<Partition>>, before: &ClusterImage, image: &ClusterImage) {
        let describe = |partition: Arc<Partition>| {
            partition.retire(false);
            let was_replica =
                before.partition(partition.tp()).is_some_and(|state| state.replicas.contains(&self.context.me));
            let was_moved = was_replica || image.restored_at.is_empty();
            KeptLog { extent: extent_of(&partition), end: partition.log_end_to_report(), was_moved, partition }
        };
        // A partition whose earlier log is being deleted has no other.
        let logs = released.into_iter().map(describe).filter(|log| !self.is_being_deleted(log.partition.tp()));
        let (superseded, kept): (Vec<_>, Vec<_>) = logs.partition(|log| log.is_superseded(image));
        self.remove_logs(superseded.into_iter().map(|log| (log.partition, Disposal::Delete)).collect());
        self.keep_logs(kept);
    }

    /// Closes the logs and keeps their folders. Logs one warning for all of them, with the space that they take.
    fn keep_logs(&self, logs: Vec<KeptLog>) {
        let Some(first) = logs.first() else { return };
        let sizes = logs.iter().filter_map(|log| log.partition.replica_size().ok());
        let bytes: u64 = sizes.map(|size| size.bytes).sum();
        let data_dirs: BTreeSet<PathBuf> = logs.iter().map(|log| log.partition.dir().path().to_owned()).collect();
        tracing::warn!(
            folders = logs.len(), bytes, ?data_dirs, first = %first.partition.tp(),
            "the metadata does not know these partitions or does not name this broker as their replica, and no leader \
             is known to have their records: their folders stay. If the metadata was restored from an older copy, a \
             newer copy brings them back at the next start of the broker. If nobody needs their records, stop the \
             broker and remove the folders"
        );
        for log in logs {
            let partition = Arc::clone(&log.partition);
            self.kept.lock().insert(partition.tp(), log);
            self.folder_work.spawn(async move { close_kept_log(&partition).await });
        }
    }

    /// Compares the kept logs with a newer image. Deletes those that are not needed any more. If this broker is a
    /// replica again, the log is closed when this returns, so that the replica can open it.
    pub(super) async fn review_kept_logs(&self, image: &ClusterImage) {
        let (mut unneeded, mut assigned) = (Vec::new(), Vec::new());
        self.kept.lock().retain(|tp, log| {
            let partition = Arc::clone(&log.partition);
            if image.partition(*tp).is_some_and(|state| state.replicas.contains(&self.context.me)) {
                assigned.push(partition);
            } else if log.is_superseded(image) || (image.topic(tp.topic).is_none() && image.was_deleted(tp.topic)) {
                unneeded.push((partition, Disposal::Delete));
            } else {
                return true;
            }
            false
        });
        self.remove_logs(unneeded);
        for partition in assigned {
            close_kept_log(&partition).await;
        }
    }

    /// Returns what to report of a partition of which this broker is not a replica. `None` if it has a log that can't
    /// be opened: the election has to wait for that log, like for a broker that is down.
    pub(super) fn kept_log_end(&self, tp: TopicPartition) -> Option<PartitionLogEnd> {
        self.kept.lock().get(&tp).map_or(Some(PartitionLogEnd::without_log(tp)), |log| log.end)
    }
}

async fn close_kept_log(partition: &Arc<Partition>) {
    // While the log moves to another data dir, there is nothing to close.
    let _files = partition.lock_files().await;
    close_in_order(partition).await;
}
