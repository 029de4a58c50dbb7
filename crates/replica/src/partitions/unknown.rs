//! Logs of partitions that the metadata does not assign to this broker, and that may still be needed.
//!
//! Examples:
//! - The controllers were restored from a copy that is older than a topic. Nobody deleted that topic, and a newer copy
//!   of the metadata brings it back. So its records stay on the disk (T43, T52).
//! - A partition was moved away, and the log here may be its last one. The metadata can't prove otherwise, because the
//!   leader that it names may have just died with its disk. So the log is deleted only once the leader has confirmed
//!   that its in-sync replicas have fsynced the same records.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use highwater_metadata::{ClusterImage, LogExtent, PartitionLogEnd, PartitionState};
use highwater_storage::DataDir;
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, TopicPartition};

use super::Partitions;
use super::closing::close_in_order;
use super::moved::Disposal;
use crate::partition::Partition;

/// A log of a partition of which this broker is not a replica.
pub(super) struct KeptLog {
    partition: Arc<Partition>,
    extent: LogExtent,
    /// Everything below this offset is on the disk. [`Offset::MAX`] if the log can't be opened.
    durable: Offset,
    /// `None` if the log can't be opened.
    end: Option<PartitionLogEnd>,
    /// The partition was moved away. False if the metadata may be older than the log instead.
    was_moved: bool,
}

/// A leader's report on the in-sync replicas of its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderConfirmation {
    pub leader_epoch: LeaderEpoch,
    pub high_watermark: Offset,
    /// All in-sync replicas have fsynced the records below this offset.
    pub durable: Offset,
}

impl KeptLog {
    /// Returns the state of the partition, if it certainly was moved away from this log.
    fn state_after_move<'a>(&self, image: &'a ClusterImage) -> Option<&'a PartitionState> {
        // Each replica that leaves begins a new leader epoch. With any other epoch the metadata is older than the log.
        let state = image.partition(self.partition.tp())?;
        (self.was_moved && self.extent.latest_epoch < state.leader_epoch).then_some(state)
    }

    /// Returns whether the partition was moved to other brokers, and the metadata says that these have the records.
    fn is_superseded(&self, image: &ClusterImage) -> bool {
        self.state_after_move(image).is_some_and(|state| state.leader_supersedes(self.extent))
    }

    /// Returns how to remove the log by the metadata alone. `None`: it stays.
    fn disposal(&self, image: &ClusterImage) -> Option<Disposal> {
        let topic = self.partition.tp().topic;
        if image.topic(topic).is_none() && image.was_deleted(topic) {
            return Some(Disposal::Delete);
        }
        if mutation::is_on(Mutation::MovedLogDeletedUnconfirmed) {
            return self.state_after_move(image).map(|_| Disposal::Delete);
        }
        let state = self.state_after_move(image).filter(|state| state.leader.is_some())?;
        if state.may_have_given_up(self.extent) {
            Some(Disposal::SetAside)
        } else {
            (self.extent.end == Some(Offset::ZERO) || mutation::is_on(Mutation::MoveEndsBeforeFsync))
                .then_some(Disposal::Delete)
        }
    }
}

impl Partitions {
    /// Ends partitions of which this broker is not a replica, and keeps their logs for now. `before` is the image that
    /// was applied last.
    ///
    /// At its first image, a broker can't tell when it stopped being a replica. If the metadata was ever restored from
    /// an older copy, the copy may be from before this broker became one. Then the log stays.
    pub(super) fn release_logs(&self, released: Vec<Arc<Partition>>, before: &ClusterImage, image: &ClusterImage) {
        let (mut removed, mut kept) = (Vec::new(), Vec::new());
        for partition in released {
            partition.retire(false);
            // A partition whose earlier log is being deleted has no other.
            if self.is_being_deleted(partition.tp()) {
                continue;
            }
            let was_replica =
                before.partition(partition.tp()).is_some_and(|state| state.replicas.contains(&self.context.me));
            let log = KeptLog {
                extent: partition.extent(),
                durable: partition.positions().map_or(Offset::MAX, |(offsets, _)| offsets.durable),
                end: partition.log_end_to_report(),
                was_moved: was_replica || image.restored_at.is_empty(),
                partition,
            };
            match log.disposal(image) {
                Some(disposal) => removed.push((log.partition, disposal)),
                None => kept.push(log),
            }
        }
        self.remove_logs(removed);
        warn_of_kept_logs(&kept.iter().filter(|log| !log.is_superseded(image)).collect::<Vec<_>>());
        for log in kept {
            let partition = Arc::clone(&log.partition);
            self.kept.lock().insert(partition.tp(), log);
            self.directory_work.spawn(async move { close_kept_log(&partition).await });
        }
    }

    /// Returns the partitions whose kept logs wait only for [`confirm_move`](Self::confirm_move).
    pub fn unconfirmed_moves(&self, image: &ClusterImage) -> Vec<TopicPartition> {
        self.kept.lock().iter().filter(|(_, log)| log.is_superseded(image)).map(|(tp, _)| *tp).collect()
    }

    /// Deletes the kept log of a partition if all in-sync replicas have fsynced the committed records that it has on
    /// its disk.
    pub fn confirm_move(&self, tp: TopicPartition, leader: LeaderConfirmation) {
        let image = self.image();
        // The lock is held until the deletion is noted, so that the partition can't return in between and open the log.
        let mut kept = self.kept.lock();
        let is_confirmed = kept.get(&tp).is_some_and(|log| {
            log.is_superseded(&image)
                && image.partition(tp).is_some_and(|state| state.leader_epoch == leader.leader_epoch)
                && leader.durable >= log.durable.min(leader.high_watermark)
        });
        reach::mark_if(!is_confirmed, Mark::MoveNotConfirmed);
        if is_confirmed && let Some(log) = kept.remove(&tp) {
            self.remove_logs(vec![(log.partition, Disposal::Delete)]);
        }
    }

    /// Returns the partitions that have no leader, and of which this broker has kept records.
    pub fn kept_logs_without_leader(&self) -> Vec<TopicPartition> {
        let image = self.image();
        let is_wanted = |tp: TopicPartition, log: &KeptLog| {
            log.extent.last_record_epoch != LeaderEpoch::NONE
                && image.partition(tp).is_some_and(PartitionState::is_offline)
        };
        self.kept.lock().iter().filter(|(tp, log)| is_wanted(**tp, log)).map(|(tp, _)| *tp).collect()
    }

    pub(super) fn count_kept_logs(&self, dir: &Arc<DataDir>) -> usize {
        self.kept.lock().values().filter(|log| Arc::ptr_eq(&log.partition.dir(), dir)).count()
    }

    /// Compares the kept logs with a newer image. Removes those that are not needed any more. If this broker is a
    /// replica again, the log is closed when this returns, so that the replica can open it.
    pub(super) async fn review_kept_logs(&self, image: &ClusterImage) {
        let me = self.context.me;
        let (mut unneeded, mut assigned) = (Vec::new(), Vec::new());
        self.kept.lock().retain(|tp, log| {
            let partition = Arc::clone(&log.partition);
            match image.partition(*tp).filter(|state| state.replicas.contains(&me)) {
                Some(state) if state.condition(me).new_since.is_some() && log.is_superseded(image) => {
                    reach::mark(Mark::MovedBackBeforeDeletion);
                    unneeded.push((partition, Disposal::Replace(log.extent)));
                }
                Some(_) => {
                    reach::mark(Mark::KeptLogUsedAgain);
                    assigned.push(partition);
                }
                None => match log.disposal(image) {
                    Some(disposal) => unneeded.push((partition, disposal)),
                    None => return true,
                },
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

/// Logs one warning for all of these logs, with the space that they take.
fn warn_of_kept_logs(logs: &[&KeptLog]) {
    let Some(first) = logs.first() else { return };
    let sizes = logs.iter().filter_map(|log| log.partition.replica_size().ok());
    let bytes: u64 = sizes.map(|size| size.bytes).sum();
    let data_dirs: BTreeSet<PathBuf> = logs.iter().map(|log| log.partition.dir().path().to_owned()).collect();
    tracing::warn!(
        directories = logs.len(), bytes, ?data_dirs, first = %first.partition.tp(),
        "the metadata does not know these partitions or does not name this broker as their replica, and no leader is \
         known to have their records: their directories stay. If the metadata was restored from an older copy, a newer \
         copy brings them back at the next start of the broker. If nobody needs their records, stop the broker and \
         remove the directories"
    );
}

async fn close_kept_log(partition: &Arc<Partition>) {
    // While the log moves to another data dir, there is nothing to close.
    let _files = partition.lock_files().await;
    close_in_order(partition).await;
}
