//! Moves logs between the data directories of this broker. An operator can ask for a move, and a disk that is too full
//! gives logs to one with room.
//!
//! The task `move_logs` copies the logs, one after the other. The storage crate's module `data_dir::copies` describes
//! the steps by which a complete copy replaces the log.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use highwater_storage::{CopyEnd, CopyProgress, DataDir, Log, LogCopy, OpenError, is_shortage, run_on};
use highwater_types::reach::{self, Mark};
use highwater_types::{ErrorCode, MetadataVersion, Offset, RequestError, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::Partitions;
use super::dir_choice::log_to_move;
use crate::partition::{PAUSE_MAX, Partition, ReplicaSize};

/// The reason for which no log of a partition can be opened after a disk has failed in the last step of a move.
pub(super) const UNDECIDED: &str =
    "moving its log to another data directory failed halfway, and the next start of the broker finishes it";

/// The logs that wait to be moved, and the one that is being moved.
#[derive(Default)]
pub(super) struct LogMoves {
    moves: Mutex<BTreeMap<TopicPartition, LogMove>>,
    /// Notified when a log was added.
    added: Notify,
}

#[derive(Clone)]
struct LogMove {
    to: Arc<DataDir>,
    progress: Option<CopyProgress>,
}

/// A log in a data directory of this broker, or a copy that is on its way there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogDirReplica {
    pub partition: TopicPartition,
    pub size_bytes: u64,
    /// Number of committed records that the replica lacks. For a copy, the number of the log's records that it lacks.
    pub offset_lag: u64,
    /// The replica is being copied to this data directory, and is still used in another one of the same broker.
    pub is_future: bool,
}

impl Partitions {
    /// Starts to move a log to the data directory with this path. If the log is there already, it stays, and a move to
    /// another data directory is given up.
    pub fn request_log_move(&self, tp: TopicPartition, path: &str) -> Result<(), RequestError> {
        let Some(partition) = self.all().get(&tp).cloned() else {
            let why = format!("broker {} has no replica of this partition", self.me());
            return Err(RequestError::invalid(why));
        };
        let Some(to) = self.data_dirs().find(|dir| dir.path() == Path::new(path)) else {
            let known: Vec<_> = self.data_dirs().map(|dir| dir.path().display().to_string()).collect();
            let why = format!("broker {} has no data directory {path:?}; it has {}", self.me(), known.join(", "));
            return Err(RequestError::invalid(why));
        };
        if let Some(why) = to.status().offline_reason() {
            return Err(RequestError::new(ErrorCode::StorageOffline, format!("{path} is offline: {why}")));
        }
        if self.is_cordoned(&self.image(), to) && !Arc::ptr_eq(to, &partition.dir()) {
            let why = format!("{path} is cordoned; `highwater cluster uncordon {} {path}` uncordons it", self.me());
            return Err(RequestError::new(ErrorCode::InvalidReplicaAssignment, why));
        }
        // A log that is here may be in the last step of a move to another data directory. Then it has to come back.
        if !Arc::ptr_eq(to, &partition.dir()) || self.log_moves.moves.lock().contains_key(&tp) {
            self.add_log_move(tp, to);
        }
        Ok(())
    }

    /// Starts to move a log from a disk that is too full to one with room, if there are such disks and no log is
    /// moving.
    pub(crate) fn relieve_full_disk(&self) {
        if !self.log_moves.moves.lock().is_empty() || self.dirs.len() < 2 {
            return;
        }
        let logs: Vec<(TopicPartition, usize, u64)> = self
            .all()
            .iter()
            .filter_map(|(tp, partition)| {
                let size = partition.replica_size().ok()?;
                Some((*tp, self.index_of(&partition.dir())?, size.bytes))
            })
            .collect();
        if let Some((tp, index)) = log_to_move(&self.dir_states(&self.image()), &logs) {
            let to = &self.dirs[index].data_dir;
            tracing::info!(
                partition = %tp, to = %to.path().display(),
                "a disk is too full: moving a log to another data directory of this broker"
            );
            self.add_log_move(tp, to);
        }
    }

    fn add_log_move(&self, tp: TopicPartition, to: &Arc<DataDir>) {
        let mut moves = self.log_moves.moves.lock();
        if moves.get(&tp).is_none_or(|known| !Arc::ptr_eq(&known.to, to)) {
            moves.insert(tp, LogMove { to: Arc::clone(to), progress: None });
        }
        self.log_moves.added.notify_one();
    }

    /// Resolves when a log was added to those that have to move.
    pub(crate) async fn log_move_added(&self) {
        self.log_moves.added.notified().await;
    }

    /// Returns the next log to move, and its new data directory.
    pub(crate) fn next_log_move(&self) -> Option<(Arc<Partition>, Arc<DataDir>)> {
        let image = self.image();
        if image.version == MetadataVersion::ZERO {
            // The data directories are not in use yet, and there may be two copies of a partition to choose from.
            return None;
        }
        let all = self.all();
        let mut moves = self.log_moves.moves.lock();
        // A partition may have been moved to other brokers meanwhile, or deleted.
        moves.retain(|tp, to| all.get(tp).is_some_and(|partition| !Arc::ptr_eq(&partition.dir(), &to.to)));
        moves.retain(|_, log_move| !self.is_cordoned(&image, &log_move.to));
        let (tp, first) = moves.first_key_value()?;
        Some((Arc::clone(all.get(tp)?), Arc::clone(&first.to)))
    }

    /// Notes how far the copy of a log is. Returns false if the log is not to move to `to` any more.
    pub(crate) fn note_log_progress(&self, tp: TopicPartition, to: &Arc<DataDir>, progress: CopyProgress) -> bool {
        if self.is_cordoned(&self.image(), to) {
            return false;
        }
        let mut moves = self.log_moves.moves.lock();
        let Some(it) = moves.get_mut(&tp).filter(|log_move| Arc::ptr_eq(&log_move.to, to)) else { return false };
        it.progress = Some(progress);
        true
    }

    /// Forgets the move of a log to `to`, whether the log is there now or not.
    pub(crate) fn forget_log_move(&self, tp: TopicPartition, to: &Arc<DataDir>) {
        let mut moves = self.log_moves.moves.lock();
        if moves.get(&tp).is_some_and(|log_move| Arc::ptr_eq(&log_move.to, to)) {
            moves.remove(&tp);
        }
    }

    /// Returns the open logs and the copies of moving logs, each with its data directory.
    ///
    /// A log is listed in at most one data directory. Until it is listed in the one to which it moves, its copy is
    /// listed there. So a log that is listed in its old data directory and has no copy will not move.
    pub fn replica_locations(&self) -> Vec<(Arc<DataDir>, LogDirReplica)> {
        // The moves are read first, because a move is forgotten only after its log has arrived.
        let moves = self.log_moves.moves.lock().clone();
        let mut locations = Vec::new();
        for (&tp, partition) in self.all().iter() {
            let dir = partition.dir();
            if let Some(LogMove { to, progress }) = moves.get(&tp).filter(|it| !Arc::ptr_eq(&it.to, &dir)) {
                // In the last step of its move, the log is not open, and its copy is all but complete.
                let offset_lag = partition
                    .positions()
                    .map_or(0, |(log, _)| log.end.distance_from(progress.map_or(log.start, |copy| copy.end)));
                let size_bytes = progress.map_or(0, |copy| copy.bytes);
                let copy = LogDirReplica { partition: tp, size_bytes, offset_lag, is_future: true };
                locations.push((Arc::clone(to), copy));
            }
            if let Ok(ReplicaSize { bytes, lacks }) = partition.replica_size() {
                let log = LogDirReplica { partition: tp, size_bytes: bytes, offset_lag: lacks, is_future: false };
                locations.push((dir, log));
            }
        }
        locations
    }

    /// Returns the number of logs that are in `dir` or on their way to it, whether they are open or not. Logs that
    /// were kept or quarantined count too, because they may be the last ones of their partitions.
    pub fn count_logs(&self, dir: &Arc<DataDir>) -> usize {
        // The moves are read first. A log that arrives meanwhile is then in at least one of the two sets.
        let moves = self.log_moves.moves.lock().clone();
        let arriving = moves.iter().filter(|(_, log_move)| Arc::ptr_eq(&log_move.to, dir)).map(|(tp, _)| tp);
        let all = self.all();
        let current = all.iter().filter(|(_, partition)| Arc::ptr_eq(&partition.dir(), dir)).map(|(tp, _)| tp);
        arriving.chain(current).collect::<BTreeSet<_>>().len()
            + self.retired.count_kept_logs(dir)
            + dir.count_quarantined()
    }

    /// Runs work that must end before the logs are closed.
    pub(crate) fn spawn_directory_work<W>(&self, work: W) -> JoinHandle<()>
    where
        W: Future<Output = ()> + Send + 'static,
    {
        self.directory_work.spawn(work)
    }

    /// Completes a copy that is nearly complete, and replaces the log by it. The log was taken from the partition by
    /// [`Partition::take_log_to_move`], and the caller still holds [`Partition::lock_files`].
    pub(crate) async fn finish_log_move(
        &self,
        partition: &Arc<Partition>,
        to: &Arc<DataDir>,
        copy: LogCopy,
        log: Box<Log>,
        high_watermark: Offset,
    ) {
        let tp = partition.tp();
        let from = partition.dir();
        let now = self.context.clock.timestamp();
        let old_dir = Arc::clone(&from);
        let finishing = run_on(&**to.disk(), move || copy.finish(&old_dir, log, high_watermark, now));
        tokio::pin!(finishing);
        let ended = tokio::select! {
            biased;
            ended = &mut finishing => ended,
            () = tokio::time::sleep(PAUSE_MAX) => {
                // The replica counts as unusable from now on.
                self.unusable_changed().notify_one();
                finishing.await
            }
        };
        let path = to.path().display();
        let (log, has_moved) = match ended {
            Ok(CopyEnd::Moved(log)) => (log, true),
            Ok(CopyEnd::Stayed(log, error)) => {
                reach::mark(Mark::LogMoveFailed);
                tracing::error!(partition = %tp, to = %path, %error, "a log could not be moved, and stays where it is");
                (Ok(log), false)
            }
            Ok(CopyEnd::Undecided(error)) => return self.leave_undecided(partition, &error),
            Err(error) => return self.leave_undecided(partition, &error),
        };
        if let Some(dir) = self.dirs.iter().find(|dir| has_moved && Arc::ptr_eq(&dir.data_dir, to)) {
            partition.change_dir(Arc::clone(to), dir.flusher.lock().as_ref());
        }
        self.put_log_back(partition, log);
        if has_moved {
            tracing::info!(
                partition = %tp, from = %from.path().display(), to = %path, "moved a log to another data directory"
            );
            if let Err(error) = from.remove_deleted(tp).await {
                tracing::warn!(partition = %tp, %error, "the next start of the broker removes the old files of a log");
            }
        }
    }

    fn leave_undecided(&self, partition: &Partition, error: &dyn std::fmt::Display) {
        reach::mark(Mark::LogMoveUndecided);
        self.update_local(partition.tp(), |replica| {
            replica.is_undecided = true;
            replica.on_failed(false);
        });
        let why = format!("{UNDECIDED}: {error}");
        tracing::error!(partition = %partition.tp(), why, "this replica is offline");
        partition.fail_move(&why);
    }

    fn put_log_back(&self, partition: &Partition, log: Result<Box<Log>, OpenError>) {
        match log {
            Ok(log) => {
                partition.end_move(log);
                self.update_local(partition.tp(), |replica| replica.set_needs_role(true));
                self.unusable_changed().notify_one();
            }
            Err(error) => {
                tracing::error!(
                    partition = %partition.tp(), %error,
                    "a log can't be opened after its move, so this replica is offline"
                );
                partition.fail_move(&error.to_string());
                let will_retry = matches!(&error, OpenError::Io { source, .. } if is_shortage(source));
                self.update_local(partition.tp(), |replica| replica.on_failed(will_retry));
            }
        }
    }
}
