//! A follower's fetch of one partition, and the check whether its log is a prefix of the leader's.

use highwater_record::EpochHistory;
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};

use crate::error::FetchError;
use crate::leader::Effects;
use crate::view::LogOffsets;

/// A follower's fetch of one partition. It is the only way in which a follower acknowledges records (T7).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowerFetch {
    pub follower: BrokerId,
    /// The broker epoch of the follower's current run. It tells the leader whether the follower has restarted (T8,
    /// KIP-903).
    pub broker_epoch: BrokerEpoch,
    pub leader_epoch: LeaderEpoch,
    /// The end of the follower's log. With `durability=replicated` this acknowledges everything before.
    pub fetch_offset: Offset,
    /// Everything below this offset is on the follower's disk. With `durability=sync` only this is acknowledged.
    pub durable_offset: Offset,
    /// The leader epoch of the follower's last record; [`LeaderEpoch::NONE`] for an empty log.
    pub last_fetched_epoch: LeaderEpoch,
    pub log_start_offset: Offset,
    /// The follower had no space for the records of the last response (T46).
    pub disk_full: bool,
}

/// A leader epoch and the offset at which it ends in the leader's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEnd {
    pub epoch: LeaderEpoch,
    pub end: Offset,
}

/// The leader's response to a fetch, without the records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchOutcome {
    /// Set if the follower's log diverges from the leader's. Then the fetch has acknowledged nothing, and the follower
    /// gets this instead of records.
    pub diverging: Option<EpochEnd>,
    pub effects: Effects,
}

/// Returns the leader epoch of the last record; [`LeaderEpoch::NONE`] for an empty log.
///
/// This may be older than the latest epoch of the history: a leader that has not written anything yet has no record of
/// its epoch.
pub fn last_epoch(epochs: &EpochHistory, log: LogOffsets) -> LeaderEpoch {
    if log.is_empty() {
        return LeaderEpoch::NONE;
    }
    epochs.epoch_at(Offset::new(log.end.get() - 1)).unwrap_or(LeaderEpoch::NONE)
}

/// Returns whether the follower's log is empty, and starts after records that only the leader's log has. `tier_end` is
/// the end of the records in the bucket, if there are any.
///
/// An empty log has no leader epoch that shows which records it has deleted. After an unclean election they may be
/// other ones than the leader has at these offsets, so the follower begins again at the leader's start. Only a replica
/// that may have to lead, and lacks nothing that is committed, keeps its end.
///
/// **Example**: delete-records empties the log of broker 2 at offset 100. Broker 1, whose log ends at 60, wins an
/// unclean election, and appends up to 120. If broker 2 continued at 100 and led later, the new records 60 to 99 would
/// be deleted.
pub(crate) fn skips_records(fetch: &FollowerFetch, log: LogOffsets, tier_end: Option<Offset>) -> bool {
    let start_max = tier_end.map_or(log.start, |end| end.max(log.start));
    fetch.last_fetched_epoch == LeaderEpoch::NONE && fetch.fetch_offset > start_max
}

/// Compares the follower's log with the leader's by leader epoch (KIP-595). Returns `None` if the follower's log is a
/// prefix of the leader's. Otherwise returns the leader's largest epoch that is not after the follower's last one, and
/// where it ends (T2).
///
/// Two logs with a record of the same epoch at the same offset are equal up to there, because each epoch has one
/// leader. So the last epoch and the end of the follower's log are enough.
///
/// **Example**: the leader's log has epoch 1 from offset 0, epoch 3 from 60 and epoch 5 from 100, and ends at 120.
///
/// | the follower's log ends at | in epoch | result |
/// |---|---|---|
/// | 90 | 3 | It is a prefix: epoch 3 reaches to 100 in the leader's log. |
/// | 110 | 3 | Epoch 3 ends at 100. The follower has 10 records of it that the leader lacks. |
/// | 90 | 4 | Epoch 3 ends at 100. The leader has no epoch 4 at all. |
///
/// `Follower::choose_truncation` has the follower's part.
pub(crate) fn find_divergence(
    fetch: &FollowerFetch,
    epochs: &EpochHistory,
    log: LogOffsets,
) -> Result<Option<EpochEnd>, FetchError> {
    let out_of_range = || {
        let FollowerFetch { follower, fetch_offset: asked, .. } = *fetch;
        Err(FetchError::OffsetOutOfRange { follower, asked, start: log.start, end: log.end })
    };
    if fetch.fetch_offset < log.start {
        return out_of_range();
    }
    if fetch.last_fetched_epoch == LeaderEpoch::NONE {
        return if fetch.fetch_offset > log.end { out_of_range() } else { Ok(None) };
    }
    if mutation::is_on(Mutation::TruncateByHighWatermark) && fetch.fetch_offset <= log.end {
        return Ok(None);
    }
    match epochs.end_of(fetch.last_fetched_epoch, log.end) {
        Some((epoch, end)) if epoch < fetch.last_fetched_epoch || end < fetch.fetch_offset => {
            reach::mark_if(epoch < fetch.last_fetched_epoch, Mark::FollowerHasUnknownEpoch);
            Ok(Some(EpochEnd { epoch, end }))
        }
        Some(_) => Ok(None),
        // All records that the leader still has are of later epochs than the follower's last record.
        None => {
            reach::mark(Mark::FollowerEpochDeleted);
            out_of_range()
        }
    }
}
