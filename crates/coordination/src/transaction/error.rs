//! The reasons for which the transaction coordinator rejects requests.

use highwater_types::{ErrorCode, PartitionId, ProducerEpoch, ProducerId, TopicId, TransactionalId};

/// The reason why a request is rejected. A rejected request changes nothing, with one exception: `InitProducerId` gets
/// `StillCompleting` also when it has just caused the open transaction to be aborted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(
        "the transaction timeout of {timeout_ms} ms is not allowed: it must be between 1 ms and \
         broker.transaction_timeout_max_ms, which is {max_ms}"
    )]
    InvalidTimeout { timeout_ms: u32, max_ms: u32 },
    #[error("the transactional id {id:?} is unknown: it was never used, or it has expired")]
    UnknownId { id: TransactionalId },
    #[error(
        "the transactional id {id:?} can't be created: its coordinator has {found} ids, and \
         limits.transactional_ids_per_coordinator_max allows {max}; reuse existing ids, raise that setting, or \
         lower broker.transactional_id_expiration_ms"
    )]
    TooManyIds { id: TransactionalId, found: usize, max: usize },
    #[error(
        "producer id {found} does not belong to the transactional id {id:?}, which has producer id {current}: \
         get a new producer id with InitProducerId"
    )]
    NotCurrentProducer { id: TransactionalId, found: ProducerId, current: ProducerId },
    #[error(
        "the transactional id {id:?} has expired, and producer id {found} with it: get a new one with InitProducerId"
    )]
    Expired { id: TransactionalId, found: ProducerId },
    #[error(
        "producer {producer} of the transactional id {id:?} is fenced: it has epoch {found}, \
         and a newer producer has taken over with epoch {current}"
    )]
    Fenced { id: TransactionalId, producer: ProducerId, found: ProducerEpoch, current: ProducerEpoch },
    #[error(
        "the transaction of {id:?} in epoch {found} of producer {producer} has ended: the current epoch is {current}"
    )]
    EpochOver { id: TransactionalId, producer: ProducerId, found: ProducerEpoch, current: ProducerEpoch },
    #[error(
        "the transaction of {id:?} in epoch {found} exceeded its timeout of {timeout_ms} ms and was aborted: \
         call InitProducerId to continue"
    )]
    TimedOut { id: TransactionalId, found: ProducerEpoch, timeout_ms: u32 },
    #[error("the previous transaction of {id:?} is still being completed: try again soon")]
    StillCompleting { id: TransactionalId },
    #[error("the request may be a late one for an earlier transaction of {id:?}: send it again to end the open one")]
    PossiblyLate { id: TransactionalId },
    #[error("the transaction of {id:?} can't be {requested}: it was already {ended}")]
    AlreadyEnded { id: TransactionalId, requested: &'static str, ended: &'static str },
    #[error("partition {partition} of topic {topic} is not part of the open transaction of {id:?}")]
    NotInTransaction { id: TransactionalId, topic: TopicId, partition: PartitionId },
}

impl Error {
    /// Returns the error code that clients get.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::InvalidTimeout { .. } => ErrorCode::InvalidTransactionTimeout,
            Self::UnknownId { .. } => ErrorCode::TransactionalIdNotFound,
            Self::TooManyIds { .. } => ErrorCode::CoordinatorFull,
            Self::NotCurrentProducer { .. } | Self::Expired { .. } => ErrorCode::InvalidProducerIdMapping,
            Self::Fenced { .. } => ErrorCode::ProducerFenced,
            Self::EpochOver { .. } | Self::TimedOut { .. } => ErrorCode::InvalidProducerEpoch,
            Self::StillCompleting { .. } | Self::PossiblyLate { .. } => ErrorCode::ConcurrentTransactions,
            Self::AlreadyEnded { .. } => ErrorCode::InvalidTransactionState,
            Self::NotInTransaction { .. } => ErrorCode::TransactionAbortable,
        }
    }
}
