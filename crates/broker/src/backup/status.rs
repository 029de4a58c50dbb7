//! The failures of this broker's backup tasks, for findings and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_metrics::Counter;
use highwater_types::{LeaderEpoch, TopicPartition};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::snapshots::Newest;

/// Background work for backups and restores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackupTask {
    Catalog,
    /// The upload of a partition's snapshot.
    Snapshot(TopicPartition),
    /// The download of a snapshot into a restored partition, which serves nothing meanwhile.
    Load(TopicPartition),
}

/// A task whose last attempt has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupProblem {
    pub task: BackupTask,
    pub message: String,
    /// The time since the first of the consecutive failures.
    pub lasted: Duration,
}

struct Failures {
    first: Instant,
    last: Instant,
    message: String,
}

/// The state of this broker's backup tasks.
#[derive(Default)]
pub struct BackupStatus {
    /// Counts failed attempts.
    pub failures: Counter,
    failing: Mutex<BTreeMap<BackupTask, Failures>>,
    pub(super) catalog_written_at: Mutex<Option<Instant>>,
    /// The last snapshot that this broker has uploaded in each current leader epoch.
    pub(super) own_snapshots: Mutex<BTreeMap<(TopicPartition, LeaderEpoch), Newest>>,
    /// The partitions for whose next snapshot a flush waits.
    pub(super) wanted_snapshots: Mutex<BTreeSet<TopicPartition>>,
}

impl BackupStatus {
    pub fn problems(&self) -> Vec<BackupProblem> {
        let problem = |(task, failures): (&BackupTask, &Failures)| BackupProblem {
            task: *task,
            message: failures.message.clone(),
            lasted: failures.first.elapsed(),
        };
        self.failing.lock().iter().map(problem).collect()
    }

    /// Returns the age of the last complete catalog. `None` unless this broker writes the catalogs, and has written
    /// one.
    pub fn catalog_age(&self) -> Option<Duration> {
        self.catalog_written_at.lock().map(|at| at.elapsed())
    }

    /// Returns the error of a task's last attempt.
    pub(super) fn failure(&self, task: BackupTask) -> Option<String> {
        self.failing.lock().get(&task).map(|failures| failures.message.clone())
    }

    /// Notes the result of an attempt. Logs the first of consecutive failures.
    pub(super) fn note(&self, task: BackupTask, result: Result<(), String>) {
        let mut failing = self.failing.lock();
        let first = failing.remove(&task).map(|failures| failures.first);
        let Err(message) = result else { return };
        self.failures.inc();
        if first.is_none() {
            tracing::warn!(?task, error = message, "a backup task has failed; retrying");
        }
        let last = Instant::now();
        failing.insert(task, Failures { first: first.unwrap_or(last), last, message });
    }

    /// Returns whether a task may be attempted. The pause after a failure doubles, up to `pause_max`.
    pub(super) fn may_try(&self, task: BackupTask, pause_max: Duration) -> bool {
        let failing = self.failing.lock();
        failing.get(&task).is_none_or(|Failures { first, last, .. }| last.elapsed() >= pause_max.min(*last - *first))
    }

    /// Forgets the failures of tasks that this broker does not have any more.
    pub(super) fn forget(&self, has_ended: impl Fn(BackupTask) -> bool) {
        self.failing.lock().retain(|task, _| !has_ended(*task));
    }
}
