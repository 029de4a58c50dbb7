//! Errors with which a leader rejects a follower's fetch.

use highwater_types::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset};

/// An error for one partition of a follower's fetch. A rejected fetch acknowledges nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    #[error(
        "broker {follower} fetched in leader epoch {asked}, and the partition is in epoch {current}: the follower has \
         yet to receive newer metadata"
    )]
    FencedLeaderEpoch { follower: BrokerId, asked: LeaderEpoch, current: LeaderEpoch },
    #[error(
        "broker {follower} fetched in leader epoch {asked}, and this broker knows only epoch {current}: it has yet to \
         receive newer metadata, so fetch again"
    )]
    UnknownLeaderEpoch { follower: BrokerId, asked: LeaderEpoch, current: LeaderEpoch },
    #[error("broker {follower} fetched a partition of which it is not a replica, according to the leader's metadata")]
    NotReplica { follower: BrokerId },
    #[error("broker {follower} fetched in broker epoch {asked}, and has restarted since: its epoch is {current} now")]
    StaleBrokerEpoch { follower: BrokerId, asked: BrokerEpoch, current: BrokerEpoch },
    #[error(
        "broker {follower} fetched in broker epoch {asked}, and the leader's metadata does not show that run as \
         active, so fetch again"
    )]
    UnknownBrokerEpoch { follower: BrokerId, asked: BrokerEpoch },
    /// The follower's log has nothing in common with what the leader still has. The follower has to begin a new log at
    /// `start`.
    #[error(
        "broker {follower} fetched from offset {asked}, and can't continue its log from there: the leader's log has \
         offsets {start} to {end}"
    )]
    OffsetOutOfRange { follower: BrokerId, asked: Offset, start: Offset, end: Offset },
}

impl FetchError {
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::FencedLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
            Self::UnknownLeaderEpoch { .. } | Self::UnknownBrokerEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
            // The follower reacts to both in the same way: it waits for newer metadata.
            Self::NotReplica { .. } => ErrorCode::NotLeader,
            Self::StaleBrokerEpoch { .. } => ErrorCode::StaleBrokerEpoch,
            Self::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        }
    }
}
