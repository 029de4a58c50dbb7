//! The read-backs that retired logs wait for. A *read-back* fetches the leader's copy of a retired log's records, only
//! to verify it. [`RetiredLog::needs_read_back`] says when, and `replication/read_back.rs` does the reading.
//!
//! **Example**: the only replica of a partition moves from broker 1 to broker 2, and a bit flips on broker 2 meanwhile.
//! 1. Broker 2 leads, and confirms that it has fsynced the records. Nobody has read them from its disk.
//! 2. Broker 1 reads them back. Broker 2 finds the corruption in that read, and reports its replica as unusable.
//! 3. If broker 2 restarts and forgets the corruption, it leads in a new epoch, and the read-back begins again.
//! 4. If broker 2 discards the corrupt records, the next read-back finds empty batches where broker 1 has records.
//!    Broker 1 quarantines its log.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use highwater_metadata::{ClusterImage, Fate, LeaderConfirmation, LeaderCopy, RetiredLog};
use highwater_storage::DataDir;
use highwater_types::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Partitions;
use super::moved::Disposal;

/// The progress of one read-back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadBack {
    /// The log as it was when the read-back began. The result counts for no other.
    pub(crate) log: RetiredLog,
    pub(crate) leader: BrokerId,
    pub(crate) leader_epoch: LeaderEpoch,
    /// The offsets from `next` to `end` are left to read.
    pub(crate) next: Offset,
    pub(crate) end: Offset,
}

/// The running read-backs of a broker: at most one for each partition.
pub(crate) struct ReadBacks {
    pub(crate) running: Mutex<BTreeMap<TopicPartition, ReadBack>>,
    /// Notified each time that a leader's confirmation does not suffice without a read-back.
    pub(crate) awaited: Notify,
    /// The limit for all read-backs together.
    pub(crate) bytes_per_second_max: u64,
}

impl ReadBacks {
    pub(super) fn new(bytes_per_second_max: u64) -> Self {
        Self { running: Mutex::default(), awaited: Notify::new(), bytes_per_second_max }
    }
}

/// Returns the leader from which `log` is to be read back now, if it leads in `epoch`.
fn leader_to_read(log: &RetiredLog, image: &ClusterImage, epoch: LeaderEpoch) -> Option<BrokerId> {
    let state = image.partition(log.partition).filter(|state| state.leader_epoch == epoch)?;
    let is_due = log.fate(image, None) == Fate::AskLeader && log.needs_read_back(state) && !state.has_unusable_leader();
    state.leader().filter(|_| is_due)
}

impl Partitions {
    /// Begins a read-back if a retired log of the partition needs one. A running one keeps its progress.
    pub(super) fn begin_read_back(&self, tp: TopicPartition, image: &ClusterImage, confirmation: LeaderConfirmation) {
        let LeaderConfirmation { leader_epoch, high_watermark, durable } = confirmation;
        let plan = |log: RetiredLog| {
            let leader = leader_to_read(&log, image, leader_epoch)?;
            let end = log.extent.end.unwrap_or(Offset::MAX).min(high_watermark.max(durable));
            Some(ReadBack { log, leader, leader_epoch, next: log.start, end })
        };
        if let Some(read_back) = self.update_local(tp, |replica| replica.retired_logs().find_map(|log| plan(*log))) {
            self.read_backs.running.lock().entry(tp).or_insert(read_back);
            self.read_backs.awaited.notify_one();
        }
    }

    /// Returns whether the log of a read-back still waits for it, under the same leader.
    pub(crate) fn awaits_read_back(&self, read_back: &ReadBack, image: &ClusterImage) -> bool {
        let ReadBack { log, leader_epoch, .. } = *read_back;
        leader_to_read(&log, image, leader_epoch).is_some()
            && self.update_local(log.partition, |replica| replica.retired_logs().any(|retired| *retired == log))
    }

    /// Returns the number of offsets that the running read-backs of the logs in `dir` have left to read.
    pub fn offsets_to_read_back(&self, dir: &Arc<DataDir>) -> u64 {
        let running: Vec<ReadBack> = self.read_backs.running.lock().values().copied().collect();
        let is_in_dir = |log: &RetiredLog| self.locate_retired(log).is_some_and(|(at, _)| Arc::ptr_eq(&at, dir));
        let left = running.iter().filter(|read_back| is_in_dir(&read_back.log));
        left.map(|read_back| read_back.end.distance_from(read_back.next)).sum()
    }

    /// Returns whether the files of a retired log may have records at any of these ascending offsets.
    pub(crate) async fn may_have_records(&self, log: &RetiredLog, ranges: Vec<Range<Offset>>) -> Result<bool, String> {
        let (dir, path) = self.locate_retired(log).ok_or("the state of this broker's log has changed")?;
        dir.may_have_records(path, ranges).await.map_err(|error| format!("can't read this broker's log: {error}"))
    }

    /// Returns the data directory and the directory of a retired log, unless its state has changed.
    fn locate_retired(&self, log: &RetiredLog) -> Option<(Arc<DataDir>, PathBuf)> {
        let tp = log.partition;
        let (kept, replaced) = self.read_local(tp, |replica| {
            let kept = replica.kept().filter(|kept| kept.log == *log).map(|kept| Arc::clone(&kept.partition));
            let replaced = replica.replaced.iter().find(|replaced| replaced.log == *log);
            (kept, replaced.map(|replaced| (Arc::clone(&replaced.dir), replaced.path.clone())))
        });
        kept.map(|partition| (partition.dir(), partition.dir().partition_path(tp))).or(replaced)
    }

    /// Ends a read-back with its result. A log whose records the leader has discarded is quarantined permanently.
    pub(crate) fn end_read_back(&self, read_back: &ReadBack, found: LeaderCopy) {
        let tp = read_back.log.partition;
        let image = self.image();
        self.read_backs.running.lock().remove(&tp);
        let kept = self.update_local(tp, |replica| {
            let is_incomplete = found == LeaderCopy::Incomplete;
            for replaced in replica.replaced.iter().filter(|replaced| is_incomplete && replaced.log == read_back.log) {
                tracing::warn!(
                    partition = %tp, path = %replaced.path.display(),
                    "an outdated log stays, because it may have records that the leader has discarded; remove it if \
                     nobody needs them"
                );
            }
            replica.retired_logs().filter(|log| **log == read_back.log).for_each(|log| log.leader_copy = found);
            let kept = replica.kept().filter(|kept| kept.log.fate(&image, None) == Fate::Quarantine)?;
            let partition = Arc::clone(&kept.partition);
            replica.begin_removal();
            Some(partition)
        });
        if let Some(partition) = kept {
            self.retired.spawn_removal(partition, Disposal::Quarantine);
        }
    }
}
