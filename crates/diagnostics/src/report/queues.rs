//! Queues, as their coordinators see them.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_types::share::{QueueCounters, QueueStatus};
use highwater_types::{BrokerId, GroupId, Offset, TimestampMs, TopicId, TopicPartition};
use serde::{Deserialize, Serialize};

/// A share group. It has no [`GroupReport`](super::GroupReport).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct QueueReport {
    pub group: GroupId,
    /// The coordinator of the group.
    pub coordinator: BrokerId,
    pub workers: u32,
    pub partitions: Vec<QueuePartition>,
    /// The events of the last minutes, in all partitions.
    pub recent: QueueCounters,
    /// The time that `recent` covers.
    pub recent_time: Duration,
    /// `None`: the workers keep up, or the backlog has not lasted for `broker.progress_time_max_ms` yet.
    pub behind: Option<QueueBehind>,
}

/// A backlog that is larger than what the workers finish in `broker.progress_time_max_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct QueueBehind {
    /// The time for which the backlog has been that large. It starts again when the first worker joins, and when the
    /// last one leaves.
    pub time: Duration,
    /// The number of records by which the backlog shrinks in a second. Negative: it grows.
    pub catch_up_rate: f64,
}

/// The state of a queue in one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuePartition {
    pub partition: TopicPartition,
    /// Has the oldest records only if `full_for` is set.
    pub status: QueueStatus,
    /// The time for which the window has been full while records wait behind it. `None`: it is not, or only briefly.
    pub full_for: Option<Duration>,
    /// The time for which dead letters could not be written. `None`: they can, or have failed only briefly.
    pub dead_letters_fail_for: Option<Duration>,
    pub deleted: Option<DeletedRecords>,
    /// `None`: no record is locked, or only briefly.
    pub long_lock: Option<LongLock>,
    pub longest_delay: Option<LongestDelay>,
}

/// The oldest locked record of a partition, whose delivery has lasted for long or has outlived its worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LongLock {
    pub offset: Offset,
    pub member: String,
    /// The member is not in the group any more.
    pub is_orphaned: bool,
    /// The time since the coordinator has noticed the delivery.
    pub time: Duration,
}

/// The delayed record of a partition that is due last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LongestDelay {
    pub offset: Offset,
    pub due: TimestampMs,
    /// The time at which the coordinator has noticed the record. It was written before.
    pub noticed_at: TimestampMs,
}

/// Records that left the log before the queue had finished them. A coordinator reports them for a day.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedRecords {
    pub records: u64,
    /// The time at which the coordinator last noticed a loss.
    pub noticed_at: TimestampMs,
}

/// Returns the number of records that wait for a worker. `None`: the partition's leader did not respond.
///
/// Delayed records are no backlog. Blocked records count only if no record is delayed, because they may wait for that
/// one.
pub fn queue_backlog(status: &QueueStatus) -> Option<u64> {
    let blocked = if status.delayed == 0 { status.blocked } else { 0 };
    Some(status.ready + blocked + status.unread()?)
}

impl QueueReport {
    /// Returns the number of unfinished records. `None`: that of a partition is not known.
    pub fn lag(&self) -> Option<u64> {
        self.partitions.iter().map(|partition| partition.status.lag()).sum()
    }

    /// Adds up a number over all partitions.
    pub fn sum(&self, number: impl Fn(&QueueStatus) -> u64) -> u64 {
        self.partitions.iter().map(|partition| number(&partition.status)).sum()
    }

    /// Returns the sum of [`queue_backlog`], without the partitions in which it is not known.
    pub fn backlog(&self) -> u64 {
        self.sum(|status| queue_backlog(status).unwrap_or(0))
    }

    /// Returns the number of records that the workers have finished in a second, in the last minutes.
    pub fn finished_per_second(&self) -> f64 {
        self.recent.finished() as f64 / self.recent_time.as_secs_f64().max(1.0)
    }

    pub fn topics(&self) -> BTreeSet<TopicId> {
        self.partitions.iter().map(|partition| partition.partition.topic).collect()
    }
}
