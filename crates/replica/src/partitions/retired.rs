//! Keeps retired logs while they may still be needed, and then removes their directories. They are outdated logs
//! (`moved.rs`), and those of partitions that the metadata does not assign to this broker.
//!
//! Examples of logs that are kept:
//! - The controllers were restored from a copy that is older than a topic. Nobody deleted that topic, and a newer copy
//!   of the metadata brings it back. So its records stay on the disk (T43, T52).
//! - A partition was moved away, and the log here may be its last one. The metadata can't prove otherwise, because the
//!   leader that it names may have just died with its disk. So the log is deleted only once the leader has confirmed
//!   that its in-sync replicas have fsynced the same records. If it is the only one, its copy is also read back
//!   (`read_backs.rs`).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{
    ClusterImage, Fate, LeaderConfirmation, PartitionLogEnd, PartitionState, RetiredLog, Retirement,
};
use highwater_storage::{DataDir, DataDirError};
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, TopicPartition};
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

use super::Partitions;
use super::closing::close_in_order;
use super::local_replica::{LocalReplicas, Work};
use super::moved::{Disposal, ReplacedLog, retired_log};
use crate::partition::{Partition, PartitionContext};

/// A directory that can't be deleted is tried again, because the process may only lack file descriptors. The broker's
/// end waits for the last attempt.
const DELETIONS_MAX: usize = 10;
const DELETION_PAUSE: Duration = Duration::from_secs(1);

/// A log of a partition of which this broker is not a replica.
pub(super) struct KeptLog {
    pub(super) partition: Arc<Partition>,
    pub(super) log: RetiredLog,
    /// `None` if the log can't be opened.
    end: Option<PartitionLogEnd>,
}

impl Partitions {
    /// Ends partitions of which this broker is not a replica, and keeps their logs for now. `before` is the image that
    /// was applied last.
    ///
    /// At its first image, a broker can't tell when it stopped being a replica. If the metadata was ever restored from
    /// an older copy, the copy may be from before this broker became one. Then the log stays.
    pub(super) fn release_logs(&self, released: Vec<Arc<Partition>>, before: &ClusterImage, image: &ClusterImage) {
        let mut removed = Vec::new();
        let mut kept = Vec::new();
        for partition in released {
            partition.retire(false);
            let was_replica =
                before.partition(partition.tp()).is_some_and(|state| state.replicas.contains(&self.context.me));
            let cause = if was_replica || image.restored_at.is_empty() {
                Retirement::MovedAway
            } else {
                Retirement::Unassigned
            };
            let mut log = retired_log(&partition, cause);
            log.observe_leader(image);
            match Disposal::of(log.fate(image, None)) {
                Some(disposal) => removed.push((partition, disposal)),
                None => kept.push(KeptLog { end: partition.log_end_to_report(), partition, log }),
            }
        }
        self.remove_logs(removed);
        self.retired.keep(kept, image);
    }

    /// Returns the partitions whose retired logs wait for [`confirm_copies`](Self::confirm_copies).
    pub fn awaited_confirmations(&self, image: &ClusterImage) -> BTreeSet<TopicPartition> {
        self.retired.awaited_confirmations(image)
    }

    /// Deletes the retired logs of a partition, if the leader's response proves that other replicas have their records.
    /// Begins a read-back if one is needed. The logs are then deleted by a call after its end.
    pub fn confirm_copies(&self, tp: TopicPartition, leader: LeaderConfirmation) {
        let image = self.image();
        self.retired.delete_confirmed(tp, &image, leader);
        self.begin_read_back(tp, &image, leader);
    }

    /// Returns the partitions whose last copy may be a retired log of this broker: a kept log if the partition has no
    /// leader, and a kept or replaced one if its leader is unusable.
    pub fn possible_last_copies(&self) -> Vec<TopicPartition> {
        self.retired.possible_last_copies(&self.image())
    }
}

/// The logs that serve no replica any more, until their directories are gone. A partition's own directory is removed
/// only under the lock of its files.
pub(super) struct RetiredLogs {
    context: Arc<PartitionContext>,
    local: Arc<Mutex<LocalReplicas>>,
    /// The tracker that [`Partitions::close`] waits for.
    directory_work: TaskTracker,
}

impl RetiredLogs {
    pub(super) fn new(
        context: Arc<PartitionContext>,
        local: Arc<Mutex<LocalReplicas>>,
        directory_work: TaskTracker,
    ) -> Self {
        Self { context, local, directory_work }
    }

    /// Keeps these logs, and closes them in the background.
    fn keep(&self, kept: Vec<KeptLog>, image: &ClusterImage) {
        warn_of_kept_logs(&kept.iter().filter(|kept| kept.log.fate(image, None) == Fate::Keep).collect::<Vec<_>>());
        for log in kept {
            let partition = Arc::clone(&log.partition);
            self.local.lock().update(partition.tp(), |replica| replica.keep(log));
            self.directory_work.spawn(async move { close_kept_log(&partition).await });
        }
    }

    fn awaited_confirmations(&self, image: &ClusterImage) -> BTreeSet<TopicPartition> {
        let local = self.local.lock();
        let kept = local.needing(Work::ReviewKept).filter_map(|(_, replica)| replica.kept());
        let replaced = local.needing(Work::ReviewReplaced).flat_map(|(_, replica)| &replica.replaced);
        let logs = kept.map(|kept| kept.log).chain(replaced.map(|replaced| replaced.log));
        logs.filter(|log| log.fate(image, None) == Fate::AskLeader).map(|log| log.partition).collect()
    }

    /// Deletes the logs of a partition whose records `leader` has confirmed.
    fn delete_confirmed(&self, tp: TopicPartition, image: &ClusterImage, leader: LeaderConfirmation) {
        let is_confirmed = |log: &RetiredLog| {
            let is_confirmed = log.fate(image, Some(leader)) == Fate::Delete;
            reach::mark_if(!is_confirmed, Mark::MoveNotConfirmed);
            is_confirmed
        };
        let mut replaced = Vec::new();
        // The removal begins under the same lock, so that the partition can't return in between and open the log.
        let kept = self.local.lock().update(tp, |replica| {
            replaced.extend(replica.replaced.extract_if(.., |old| is_confirmed(&old.log)));
            let partition = Arc::clone(&replica.kept().filter(|kept| is_confirmed(&kept.log))?.partition);
            replica.begin_removal();
            Some(partition)
        });
        self.delete_renamed_directories(replaced);
        if let Some(partition) = kept {
            self.spawn_removal(partition, Disposal::Delete);
        }
    }

    fn possible_last_copies(&self, image: &ClusterImage) -> Vec<TopicPartition> {
        let is_wanted = |log: &RetiredLog, is_kept: bool| {
            let lacks_copy = |state: &PartitionState| state.has_unusable_leader() || (is_kept && state.is_offline());
            log.extent.last_record_epoch != LeaderEpoch::NONE && image.partition(log.partition).is_some_and(lacks_copy)
        };
        let local = self.local.lock();
        let kept = local.needing(Work::ReviewKept).filter_map(|(_, replica)| replica.kept());
        let replaced = local.needing(Work::ReviewReplaced).flat_map(|(_, replica)| &replica.replaced);
        let logs = kept.map(|kept| (kept.log, true)).chain(replaced.map(|replaced| (replaced.log, false)));
        logs.filter(|(log, is_kept)| is_wanted(log, *is_kept)).map(|(log, _)| log.partition).collect()
    }

    pub(super) fn count_kept_logs(&self, dir: &Arc<DataDir>) -> usize {
        let local = self.local.lock();
        let kept = local.needing(Work::ReviewKept).filter_map(|(_, replica)| replica.kept());
        kept.filter(|log| Arc::ptr_eq(&log.partition.dir(), dir)).count()
    }

    /// Compares the kept logs with a newer image. Removes those that are not needed any more. If this broker is a
    /// replica again, the log is closed when this returns, so that the replica can open it.
    pub(super) async fn review_kept_logs(&self, image: &ClusterImage) {
        let me = self.context.me;
        for work in [Work::ReviewKept, Work::ReviewReplaced] {
            self.local
                .lock()
                .update_needing(work, |_, replica| replica.retired_logs().for_each(|log| log.observe_leader(image)));
        }
        let mut unneeded = Vec::new();
        let mut assigned = Vec::new();
        self.local.lock().update_needing(Work::ReviewKept, |tp, replica| {
            let Some(KeptLog { partition, log, .. }) = replica.kept() else { return };
            let partition = Arc::clone(partition);
            let fate = log.fate(image, None);
            let disposal = match image.partition(tp).filter(|state| state.replicas.contains(&me)) {
                Some(state)
                    if state.condition(me).new_since.is_some() && matches!(fate, Fate::AskLeader | Fate::Delete) =>
                {
                    reach::mark(Mark::MovedBackBeforeDeletion);
                    Some(Disposal::Replace(RetiredLog { cause: Retirement::Outdated, ..*log }))
                }
                Some(_) => {
                    reach::mark(Mark::KeptLogUsedAgain);
                    replica.end_keeping();
                    return assigned.push(partition);
                }
                None => Disposal::of(fate),
            };
            if let Some(disposal) = disposal {
                replica.begin_removal();
                unneeded.push((partition, disposal));
            }
        });
        unneeded.into_iter().for_each(|(partition, disposal)| self.spawn_removal(partition, disposal));
        for partition in assigned {
            close_kept_log(&partition).await;
        }
    }

    /// Returns what to report of a partition of which this broker is not a replica. `None` if it has a log that can't
    /// be opened: the election has to wait for that log, like for a broker that is down.
    pub(super) fn kept_log_end(&self, tp: TopicPartition) -> Option<PartitionLogEnd> {
        self.local
            .lock()
            .read(tp, |replica| replica.kept().map_or(Some(PartitionLogEnd::without_log(tp)), |log| log.end))
    }

    /// Deletes the replaced logs that `image` alone proves to be unneeded.
    pub(super) fn delete_unneeded_replaced(&self, image: &ClusterImage) {
        let mut unneeded = Vec::new();
        self.local.lock().update_needing(Work::ReviewReplaced, |_, replica| {
            unneeded.extend(replica.replaced.extract_if(.., |old| old.log.fate(image, None) == Fate::Delete));
        });
        self.delete_renamed_directories(unneeded);
    }

    fn delete_renamed_directories(&self, logs: Vec<ReplacedLog>) {
        for ReplacedLog { log, dir, path } in logs {
            self.delete_renamed_directory(log.partition, dir, path);
        }
    }

    pub(super) fn delete_renamed_directory(&self, partition: TopicPartition, dir: Arc<DataDir>, path: PathBuf) {
        self.directory_work.spawn(async move {
            if let Err(error) = dir.delete_quarantined(path.clone()).await {
                let path = path.display();
                tracing::warn!(%partition, %path, %error, "can't delete an outdated log; remove it manually");
            }
        });
    }

    /// Removes the directory of a retired partition in the background, after `LocalReplica::begin_removal`.
    pub(super) fn spawn_removal(&self, partition: Arc<Partition>, disposal: Disposal) {
        let tp = partition.tp();
        let local = Arc::clone(&self.local);
        let context = Arc::clone(&self.context);
        self.directory_work.spawn(async move {
            // Work that still writes to the old directory must not go on in a new one of the same name.
            let _files = partition.lock_files().await;
            if !partition.is_unopened() {
                close_in_order(&partition).await;
            }
            let Some(renamed) = remove_directory(&partition, disposal).await else { return };
            local.lock().update(tp, |replica| {
                replica.replaced.extend(renamed);
                replica.end_removal();
            });
            // If this broker is a replica, its new log can be opened now.
            context.unusable.notify_one();
        });
    }

    pub(super) fn delete_logs_of_deleted_topics(&self, deleted: Vec<Arc<Partition>>) {
        for partition in deleted {
            let tp = partition.tp();
            partition.retire(true);
            self.directory_work.spawn(async move {
                // The log may be moving to another data directory, and then its directory is there.
                let _files = partition.lock_files().await;
                match partition.dir().delete_partition(tp).await {
                    Ok(()) => tracing::info!(
                        partition = %tp,
                        "deleted the directory of a partition whose topic was deleted"
                    ),
                    Err(error) => tracing::error!(
                        partition = %tp, %error,
                        "the directory of a partition whose topic was deleted could not be removed"
                    ),
                }
            });
        }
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
    // While the log moves to another data directory, there is nothing to close.
    let _files = partition.lock_files().await;
    close_in_order(partition).await;
}

/// Removes the directory of a partition whose log is closed. Returns `None` if it is still there, and otherwise what is
/// left to delete later.
async fn remove_directory(partition: &Partition, disposal: Disposal) -> Option<Option<ReplacedLog>> {
    for attempt in 1..=DELETIONS_MAX {
        match try_remove_directory(partition, disposal).await {
            Ok(renamed) => return Some(renamed),
            Err(error) if attempt == DELETIONS_MAX => tracing::error!(
                partition = %partition.tp(), %error,
                "the directory of a log that is outdated or was moved to other brokers could not be removed; the next \
                 start of the broker tries again"
            ),
            Err(_) => tokio::time::sleep(DELETION_PAUSE).await,
        }
    }
    None
}

async fn try_remove_directory(partition: &Partition, disposal: Disposal) -> Result<Option<ReplacedLog>, DataDirError> {
    let tp = partition.tp();
    let dir = partition.dir();
    if let Disposal::Replace(log) = disposal
        && dir.has_partition(tp)
    {
        let path = dir.quarantine(tp).await?;
        tracing::info!(
            partition = %tp, path = %path.display(),
            "an outdated log was quarantined until the leader responds; this replica begins with an empty log"
        );
        reach::mark(Mark::OutdatedLogReplaced);
        return Ok(Some(ReplacedLog { log, dir, path }));
    }
    if disposal == Disposal::Quarantine && dir.has_partition(tp) {
        reach::mark(Mark::LogQuarantined);
        let path = dir.quarantine(tp).await?;
        tracing::warn!(
            partition = %tp, path = %path.display(),
            "a log was quarantined, because it may have records that the leader does not have; remove it if nobody \
             needs them"
        );
    } else {
        dir.delete_partition(tp).await?;
        tracing::info!(
            partition = %tp,
            "deleted this broker's replica of a partition that was moved to other brokers, or whose log was outdated"
        );
    }
    Ok(None)
}
