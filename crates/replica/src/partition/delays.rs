//! Finds what delays a partition: followers that lag, and transactions that stay open.

use std::time::Duration;

use highwater_replication_core::Leader;
use highwater_storage::{CorruptRange, Log};
use highwater_types::{BrokerId, Offset};

use super::Partition;

/// The time without all records after which a follower counts as lagging. While producers write, every follower lacks
/// the newest ones.
const LAGS_AFTER: Duration = Duration::from_secs(2);

/// The size of a replica, and the delays of its partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaDelays {
    pub size_bytes: u64,
    /// The first corrupt range of the replica's log.
    pub corruption: Option<CorruptRange>,
    /// `None`: this broker does not lead the partition.
    pub led: Option<PartitionDelays>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionDelays {
    /// The number of offsets from the log start to the high watermark.
    pub records: u64,
    pub lagging: Vec<LaggingFollower>,
    pub oldest_transaction: Option<OldestTransaction>,
}

/// A follower that lacks records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaggingFollower {
    pub broker: BrokerId,
    pub missing_records: u64,
    /// The time since the follower last had all records. `None`: not known.
    pub behind_for: Option<Duration>,
}

/// The oldest open transaction. `read_committed` consumers stop at its first record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OldestTransaction {
    pub first_offset: Offset,
    /// The number of committed records from `first_offset` on.
    pub held_records: u64,
}

impl Partition {
    /// Returns the size of this replica and, if it leads, the delays of the partition. Internal topics have no
    /// consumers that wait for transactions, so their transactions are left out.
    pub fn delays(&self) -> ReplicaDelays {
        let state = self.lock();
        let Some(log) = state.log.open() else { return ReplicaDelays::default() };
        let led = state.role.leader().map(|leader| PartitionDelays {
            records: leader.high_watermark().distance_from(state.log_start()),
            lagging: self.lagging_followers(leader, log),
            oldest_transaction: log.oldest_open_transaction().filter(|_| !self.is_internal()).map(|first| {
                OldestTransaction {
                    first_offset: first,
                    held_records: leader.high_watermark().distance_from(first.max(log.start_offset())),
                }
            }),
        });
        ReplicaDelays { size_bytes: log.size_bytes(), corruption: log.corruption(), led }
    }

    fn lagging_followers(&self, leader: &Leader, log: &Log) -> Vec<LaggingFollower> {
        let followers = leader.progress().into_iter().filter(|one| one.broker != self.context.me);
        let lagging = followers.map(|one| LaggingFollower {
            broker: one.broker,
            missing_records: log.end_offset().distance_from(one.log_end.unwrap_or(log.start_offset())),
            behind_for: one.behind_for,
        });
        lagging.filter(|one| one.missing_records > 0 && one.behind_for.is_none_or(|time| time >= LAGS_AFTER)).collect()
    }
}
