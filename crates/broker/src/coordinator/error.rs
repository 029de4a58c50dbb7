//! The errors of calls to a coordinator.

use highwater_metadata::ClusterImage;
use highwater_replica::partition::current_leader;
use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, Outcome, PartitionId, RequestError};

/// Why a call to a coordinator failed. After `Lost`, the call may still take effect. After `Shard`, that depends on
/// the shard's error. After any other error, the call has no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError<E> {
    #[error(
        "this broker does not coordinate the groups or transactional ids of partition {partition}{}",
        leader_text(*.leader)
    )]
    NotCoordinator { partition: PartitionId, leader: Option<(BrokerId, LeaderEpoch)> },
    /// The shard was discarded while the call waited. The records that the call wrote may still be committed.
    #[error(
        "this broker stopped coordinating partition {partition} before the request was committed, so it may or may not \
         take effect{}", leader_text(*.leader)
    )]
    Lost { partition: PartitionId, leader: Option<(BrokerId, LeaderEpoch)> },
    #[error("the coordinator of partition {partition} is still reading its state from the log; try again")]
    Loading { partition: PartitionId },
    #[error("the coordinator can't serve now: topic {topic} does not exist yet; FindCoordinator creates it")]
    NoTopic { topic: &'static str },
    #[error(transparent)]
    Limit(highwater_coordination::LimitReached),
    /// The coordinator can't append to its partition now, or could not load its state from there.
    #[error("the coordinator can't serve now: {why}")]
    Unavailable { why: String },
    /// A transaction of the producer may have ended after the call's
    /// [`TransactionGuard`](highwater_replica::partition::TransactionGuard) was taken. The caller has to verify the
    /// transaction again.
    #[error("a transaction of this producer has ended since the request was verified")]
    Outdated,
    /// The partition rejected a transaction marker. Nothing was written.
    #[error(transparent)]
    Marker(#[from] MarkerRejected),
    /// The shard rejected the request.
    #[error("{0}")]
    Shard(E),
}

/// A transaction marker was rejected, because its transaction is not open or its coordinator was replaced.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct MarkerRejected {
    pub code: ErrorCode,
    pub why: String,
}

fn leader_text(leader: Option<(BrokerId, LeaderEpoch)>) -> String {
    leader.map(|(leader, _)| format!("; broker {leader} coordinates it now")).unwrap_or_default()
}

impl<E> CallError<E> {
    /// Returns the error code. `Err`: the shard's own error, which has a code of its own.
    pub fn code(&self) -> Result<ErrorCode, &E> {
        match self {
            Self::NotCoordinator { .. } | Self::Lost { .. } => Ok(ErrorCode::NotCoordinator),
            Self::Loading { .. } => Ok(ErrorCode::CoordinatorLoadInProgress),
            Self::NoTopic { .. } | Self::Unavailable { .. } => Ok(ErrorCode::CoordinatorNotAvailable),
            Self::Limit(_) => Ok(ErrorCode::CoordinatorFull),
            Self::Outdated => Ok(ErrorCode::ConcurrentTransactions),
            Self::Marker(rejected) => Ok(rejected.code),
            Self::Shard(error) => Err(error),
        }
    }

    /// Returns whether the call may still take effect.
    pub fn outcome_is_unknown(&self) -> bool {
        matches!(self, Self::Lost { .. })
    }

    /// Returns the broker that coordinates the partition instead, and its leader epoch, if this broker knows them.
    pub fn leader(&self) -> Option<(BrokerId, LeaderEpoch)> {
        match self {
            Self::NotCoordinator { leader, .. } | Self::Lost { leader, .. } => *leader,
            _ => None,
        }
    }

    /// Converts the shard's own error.
    pub fn map_shard<F>(self, map: impl FnOnce(E) -> F) -> CallError<F> {
        match self {
            Self::NotCoordinator { partition, leader } => CallError::NotCoordinator { partition, leader },
            Self::Lost { partition, leader } => CallError::Lost { partition, leader },
            Self::Loading { partition } => CallError::Loading { partition },
            Self::Limit(limit) => CallError::Limit(limit),
            Self::NoTopic { topic } => CallError::NoTopic { topic },
            Self::Unavailable { why } => CallError::Unavailable { why },
            Self::Outdated => CallError::Outdated,
            Self::Marker(rejected) => CallError::Marker(rejected),
            Self::Shard(error) => CallError::Shard(map(error)),
        }
    }
}

/// Describes the failure of a call to a coordinator. `code_of` gives the codes of the coordinator's own rejections.
pub(crate) fn call_error<E: std::fmt::Display>(
    error: CallError<E>,
    image: &ClusterImage,
    code_of: impl FnOnce(&E) -> ErrorCode,
) -> RequestError {
    let code = error.code().unwrap_or_else(code_of);
    RequestError {
        code,
        message: error.to_string(),
        outcome: if error.outcome_is_unknown() { Outcome::Unknown } else { code.outcome() },
        leader: error.leader().map(|leader| current_leader(image, leader)),
        valid_offsets: None,
    }
}
