//! The errors of this crate, one type for each kind of operation. Each error says whether a retry can help. An error of
//! a write also says whether the write may have taken effect anyway.

use std::sync::Arc;
use std::time::Duration;

use highwater_proto::{error_from_status, v1};
use highwater_record::BatchError;
use highwater_types::{ErrorCode, LeaderEpoch, Offset, Outcome, PartitionId};

/// Why connecting to a cluster failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// A bootstrap address could not be parsed.
    #[error("{address:?} is not the address of a broker; write host:port, as in 127.0.0.1:9092")]
    BadAddress {
        /// The address as it was given.
        address: String,
    },
    /// No bootstrap address was given.
    #[error("no address of a broker was given; write one or more as host:port, separated by commas")]
    NoAddress,
    /// The user of this client has no name, or a name with a colon.
    #[error("a user can't authenticate here as {user:?}: the name must not be empty, and must have no colon")]
    BadUser {
        /// The name as it was given.
        user: String,
    },
    /// A file for TLS can't be read or used.
    #[error("{reason}")]
    TlsFiles {
        /// The file, and what is wrong with it.
        reason: String,
    },
    /// There is no token to authenticate with.
    #[error("can't get the authentication token: {reason}")]
    NoToken {
        /// The error of the function that returns the token.
        reason: String,
    },
    /// A broker rejected the credentials. Trying again does not help.
    #[error("{message}")]
    Rejected {
        /// The broker's message.
        message: String,
    },
    /// The client and the brokers do not accept each other's certificates or TLS versions. Trying again does not help.
    #[error("TLS rejects the connection: {reason}")]
    Tls {
        /// The reason for each broker that was tried.
        reason: String,
    },
    /// No broker responded within the [connect timeout](crate::ClientBuilder::connect_timeout).
    #[error("no broker responded within {waited:?}; tried {tried}. Is the cluster running, and are these its brokers?")]
    Unreachable {
        /// The time for which the client tried.
        waited: Duration,
        /// Each address that was tried, with its last error.
        tried: String,
    },
}

/// A setting has a value that can't be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{setting} can't be {value}: {allowed}")]
#[non_exhaustive]
pub struct InvalidSetting {
    /// The setting's name.
    pub setting: &'static str,
    /// The value that was given.
    pub value: String,
    /// The values that are allowed.
    pub allowed: &'static str,
}

/// Why a record was not acknowledged. Its [`outcome`](Self::outcome) says whether the record may be stored
/// anyway.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {message}{}", partition_name(topic, *partition), outcome_text(*outcome))]
pub struct ProduceError {
    /// The kind of failure, as the broker or the client found it.
    pub code: ErrorCode,
    /// The failure in words, with what to do.
    pub message: Arc<str>,
    /// [`Outcome::NotApplied`]: the record is not in the log and never will be. [`Outcome::Unknown`]: the record may be
    /// in the log, or may still be written. Sending it again may then store it twice.
    pub outcome: Outcome,
    /// The topic that the record was sent to.
    pub topic: Arc<str>,
    /// The record's partition, if one had been chosen.
    pub partition: Option<PartitionId>,
    /// The number of times that the record was sent to a broker. 0: never.
    pub attempts: u32,
}

impl ProduceError {
    /// Returns an error whose outcome is what `code` says by default.
    pub(crate) fn new(topic: &str, code: ErrorCode, message: impl Into<Arc<str>>) -> Self {
        let message = message.into();
        Self { code, message, outcome: code.outcome(), topic: topic.into(), partition: None, attempts: 0 }
    }

    /// Returns the error of a record that was never sent to a broker. Nothing was written, whatever the code says by
    /// default.
    pub(crate) fn unsent(topic: &str, code: ErrorCode, message: impl Into<Arc<str>>) -> Self {
        Self { outcome: Outcome::NotApplied, ..Self::new(topic, code, message) }
    }

    /// Returns whether sending the same record later can succeed without anybody changing anything. If the outcome is
    /// unknown, the record may then be stored twice.
    pub fn is_retriable(&self) -> bool {
        // Brokers call `UnknownPartition` retriable, because their metadata may lag behind. When the producer reports
        // it, it has already retried, or its own metadata has the topic without that partition.
        self.code.is_retriable() && self.code != ErrorCode::UnknownPartition
    }
}

/// Some of the records accepted since the last flush were not acknowledged. The [`Delivery`](crate::Delivery) of each
/// of these records has its error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{failed} record(s) were not acknowledged; the first: {first}")]
pub struct FlushError {
    /// The number of records that were not acknowledged.
    pub failed: u64,
    /// The error of the first of these records.
    #[source]
    pub first: ProduceError,
}

/// Why reading failed.
///
/// An error of one partition stops the reading of that partition until [`seek`](crate::Consumer::seek) gives it a new
/// position. Other partitions are not affected. After [`ConsumeError::Unavailable`] nothing has stopped: repeat the
/// same call. A partition that the user may no longer see or read is reported once. It keeps its position, and is read
/// again when the permission is back.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumeError {
    /// The topic does not exist, or it was deleted while it was read. Brokers also say so of topics that no ACL lets
    /// the user see.
    #[error("{message}")]
    UnknownTopic {
        /// The topic asked for.
        topic: String,
        /// The error in words, with what to do.
        message: String,
    },
    /// The topic was deleted and created again under the same name. A topic's data is identified by the topic's id, not
    /// by its name (T21): the new topic has other records, so the consumer does not go on in it by itself.
    #[error("topic {topic:?} was deleted and created again; start over to read the new one")]
    TopicRecreated {
        /// The topic that was read.
        topic: String,
    },
    /// The topic has no such partition.
    #[error("topic {topic:?} has {partitions} partitions, numbered from 0; there is no partition {partition}")]
    UnknownPartition {
        /// The topic asked for.
        topic: String,
        /// The partition asked for.
        partition: PartitionId,
        /// The number of partitions that the topic has.
        partitions: u32,
    },
    /// The partition was not assigned to this consumer.
    #[error("{topic}-{partition} is not assigned to this consumer; assign it first")]
    NotAssigned {
        /// The topic asked for.
        topic: String,
        /// The partition asked for.
        partition: PartitionId,
    },
    /// The position is not in the log, and the reset policy does not choose another one (see
    /// [`OffsetReset`](crate::OffsetReset)).
    #[error(
        "{topic}-{partition}: offset {position} is not in the log, which has {start} to {end} (exclusive); continue at \
         one of those, or set a reset policy"
    )]
    OffsetOutOfRange {
        /// The topic that was read.
        topic: String,
        /// The partition that was read.
        partition: PartitionId,
        /// The consumer's position.
        position: Offset,
        /// The first offset that can be read.
        start: Offset,
        /// The end of what can be read, exclusive: the offset after the last readable record.
        end: Offset,
    },
    /// The consumer has read records that are not in the leader's log any more: the log was truncated below the
    /// consumer's position (KIP-320, T41). Records that were acknowledged with `acks=all` are truncated only by an
    /// unclean election or the loss of disks.
    ///
    /// Example: a consumer has read the offsets 0 to 99, all written in leader epoch 5, so its `position` is 100. An
    /// unclean election then makes a replica the leader whose log ends at offset 50. The consumer's next fetch fails
    /// with `diverged_at` 50 and `leader_epoch` 5: the records 50 to 99 that it has seen are gone, and other records
    /// will take their offsets.
    ///
    /// If `leader_epoch` is below that of the last record read, the logs differ from the first record of a later epoch
    /// that the consumer has read. That may be before `diverged_at`.
    #[error(
        "{topic}-{partition}: the log was truncated below the position {position}: it agrees with what was read only \
         up to offset {diverged_at} at most (leader epoch {leader_epoch}); continue there or earlier"
    )]
    LogTruncated {
        /// The topic that was read.
        topic: String,
        /// The partition that was read.
        partition: PartitionId,
        /// The consumer's position.
        position: Offset,
        /// The end of the common part, exclusive. Below this offset the leader's log has the records that the consumer
        /// has read.
        diverged_at: Offset,
        /// The last leader epoch of the common part.
        leader_epoch: LeaderEpoch,
    },
    /// A record batch is corrupt. Corruption that a checksum shows is reported once the broker has sent it several
    /// times in a row, because it may have happened on the way. All records before `position` were returned.
    #[error("{topic}-{partition}: corrupt record batch at or after offset {position}: {source}")]
    CorruptBatch {
        /// The topic that was read.
        topic: String,
        /// The partition that was read.
        partition: PartitionId,
        /// The consumer's position.
        position: Offset,
        /// The fault in the batch.
        source: BatchError,
    },
    /// The broker rejected the partition, and asking again will not help.
    #[error("{topic}-{partition}: {message} ({code})")]
    Rejected {
        /// The topic that was read.
        topic: String,
        /// The partition that was read.
        partition: PartitionId,
        /// The error code of the broker's response.
        code: ErrorCode,
        /// The failure in words, with what to do.
        message: String,
    },
    /// The group has committed no offset for the partition, and the [reset policy](crate::GroupConfig::offset_reset) is
    /// [`Error`](crate::OffsetReset::Error).
    #[error(
        "{topic}-{partition}: group {group:?} has committed no offset, and its reset policy is to fail; commit one, or \
         set a policy"
    )]
    NoOffset {
        /// The group's id.
        group: String,
        /// The topic of the partition.
        topic: String,
        /// The partition, which is assigned to this member.
        partition: PartitionId,
    },
    /// The group's coordinator rejected a request of this member, and asking again will not help. If it rejected the
    /// membership itself, the consumer has lost its partitions, and can join again with
    /// [`subscribe`](crate::GroupConsumer::subscribe). If only a permission is missing, further polls do that too.
    #[error("group {group:?}: {message} ({code})")]
    Group {
        /// The group's id.
        group: String,
        /// The error code of the coordinator's response.
        code: ErrorCode,
        /// The failure in words, with what to do.
        message: String,
    },
    /// The tokio runtime in which the consumer was created has ended, and with it the background tasks that read.
    /// Create a new consumer.
    #[error(
        "the tokio runtime in which this consumer was created has shut down, and its background tasks with it: create \
         a new consumer"
    )]
    RuntimeEnded,
    /// The brokers did not respond in time. Repeating the call may help.
    #[error("could not {what} within {waited:?}: {message} ({code})")]
    Unavailable {
        /// The request that failed.
        what: String,
        /// The time for which the client tried.
        waited: Duration,
        /// The error code of the last failure.
        code: ErrorCode,
        /// The last failure in words.
        message: String,
    },
}

impl ConsumeError {
    /// Returns the error code of this failure.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownTopic { .. } => ErrorCode::UnknownTopic,
            Self::TopicRecreated { .. } => ErrorCode::UnknownTopicId,
            Self::UnknownPartition { .. } => ErrorCode::UnknownPartition,
            Self::NotAssigned { .. } | Self::RuntimeEnded => ErrorCode::InvalidRequest,
            Self::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            Self::LogTruncated { .. } => ErrorCode::LogTruncated,
            Self::NoOffset { .. } => ErrorCode::OffsetOutOfRange,
            Self::CorruptBatch { .. } => ErrorCode::CorruptBatch,
            Self::Rejected { code, .. } | Self::Group { code, .. } | Self::Unavailable { code, .. } => *code,
        }
    }

    /// Returns whether the same call can succeed later without anybody changing anything.
    pub fn is_retriable(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }
}

/// Why offsets were not committed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("commit offsets of group {group:?}: {message} ({code}){}", outcome_text(*outcome))]
#[non_exhaustive]
pub struct CommitError {
    /// The group's id.
    pub group: String,
    /// The kind of failure. After `UnknownMemberId`, `FencedMemberEpoch` or `IllegalGeneration`, the partitions belong
    /// to another member, or may do so.
    pub code: ErrorCode,
    /// The failure in words, with what to do.
    pub message: String,
    /// [`Outcome::Unknown`]: some of the offsets may be committed all the same.
    pub outcome: Outcome,
}

impl CommitError {
    pub(crate) fn from_admin(group: &str, error: AdminError) -> Self {
        let AdminError { code, message, outcome, .. } = error;
        Self { group: group.to_owned(), code, message, outcome }
    }

    pub(crate) fn not_a_member(group: &str) -> Self {
        let message = "this consumer is not a member of the group now, so others may have its partitions: poll again, \
                       and commit the offsets of the records that are returned then";
        Self {
            group: group.to_owned(),
            code: ErrorCode::UnknownMemberId,
            message: message.to_owned(),
            outcome: Outcome::NotApplied,
        }
    }

    pub(crate) fn partitions_lost(group: &str, outcome: Outcome) -> Self {
        let message = "this consumer has lost its partitions, and others may have them: poll again, and commit the \
                       offsets of the records that are returned then";
        let group = group.to_owned();
        let code = ErrorCode::UnknownMemberId;
        Self { group, code, message: message.to_owned(), outcome }
    }

    pub(crate) fn timed_out_in_queue(group: &str) -> Self {
        let message = "the earlier commits of this member did not end in time".to_owned();
        Self { group: group.to_owned(), code: ErrorCode::RequestTimedOut, message, outcome: Outcome::NotApplied }
    }

    /// The task that commits was ended from outside, with its tokio runtime.
    pub(crate) fn ended_early(group: &str) -> Self {
        let message = "the task that commits has ended before the coordinator responded".to_owned();
        Self { group: group.to_owned(), code: ErrorCode::Internal, message, outcome: Outcome::Unknown }
    }

    /// Returns whether the same commit can succeed later without anybody changing anything.
    pub fn is_retriable(&self) -> bool {
        self.code.is_retriable()
    }
}

/// Why the acknowledgement of a queue's record was not confirmed. Unless it has taken effect, the record is delivered
/// again or has used up its deliveries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the acknowledgement is not confirmed: {message} ({code}){}", outcome_text(*outcome))]
#[non_exhaustive]
pub struct AcknowledgeError {
    /// The kind of failure. [`ErrorCode::InvalidRecordState`]: the worker has no lock on the record any more.
    pub code: ErrorCode,
    /// The failure in words, with what to do.
    pub message: Arc<str>,
    /// [`Outcome::NotApplied`]: the acknowledgement has no effect, and never will. [`Outcome::Unknown`]: it may have
    /// taken effect, or may still do so.
    pub outcome: Outcome,
}

impl AcknowledgeError {
    /// Returns an error whose outcome is [`Outcome::NotApplied`].
    pub(crate) fn new(code: ErrorCode, message: impl Into<Arc<str>>) -> Self {
        Self { code, message: message.into(), outcome: Outcome::NotApplied }
    }
}

/// Why a transaction, or its producer, failed. After a [fatal](Self::is_fatal) error, create a new producer.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// A setting has a value that can't be used.
    #[error(transparent)]
    Setting(InvalidSetting),
    /// Another producer with the same transactional id has taken over, or the coordinator has aborted this producer's
    /// transaction because it was open for too long. This call committed nothing of the transaction. Fatal.
    #[error("the producer of transactional id {transactional_id:?} is fenced: {message} ({code})")]
    Fenced {
        /// The producer's transactional id.
        transactional_id: String,
        /// The error code of the coordinator's response.
        code: ErrorCode,
        /// The failure in words, with what to do.
        message: String,
    },
    /// A record or an offset of the transaction failed, so the whole transaction was aborted. The producer can begin
    /// another one.
    #[error("the transaction of {transactional_id:?} was aborted: {cause}")]
    Aborted {
        /// The producer's transactional id.
        transactional_id: String,
        /// The first failure.
        #[source]
        cause: ProduceError,
    },
    /// The group's coordinator did not add the offsets to the transaction. The transaction can only be aborted.
    #[error("the transaction of {transactional_id:?} can only be aborted: {source}")]
    Offsets {
        /// The producer's transactional id.
        transactional_id: String,
        /// Why the offsets were not added.
        source: CommitError,
    },
    /// The coordinator rejected a request, and asking again will not help. Fatal.
    #[error("transactional id {transactional_id:?}: {message} ({code})")]
    Rejected {
        /// The producer's transactional id.
        transactional_id: String,
        /// The error code of the coordinator's response.
        code: ErrorCode,
        /// The failure in words, with what to do.
        message: String,
    },
    /// The coordinator did not respond in time, or it rejected a retry after an attempt whose response was lost.
    ///
    /// If the request was a commit or an abort, its outcome is unknown. The next
    /// [`begin`](crate::TransactionalProducer::begin) then repeats the request first: it takes effect once, however
    /// often it is sent. `begin` fails if this producer can't be used any more.
    #[error(
        "transactional id {transactional_id:?}: {message} ({code}); if this was a commit or an abort, the next \
         transaction repeats it first"
    )]
    Unavailable {
        /// The producer's transactional id.
        transactional_id: String,
        /// The error code of the last failure.
        code: ErrorCode,
        /// The last failure in words.
        message: String,
    },
}

impl TransactionError {
    pub(crate) fn from_admin(transactional_id: &str, error: AdminError) -> Self {
        let transactional_id = transactional_id.to_owned();
        let message = error.to_string();
        let code = error.code;
        if crate::producer::is_fencing(code) {
            Self::Fenced { transactional_id, code, message }
        } else if code.is_retriable() {
            Self::Unavailable { transactional_id, code, message }
        } else {
            Self::Rejected { transactional_id, code, message }
        }
    }

    /// Returns the error code of this failure.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Setting(_) => ErrorCode::InvalidRequest,
            Self::Aborted { cause, .. } => cause.code,
            Self::Offsets { source, .. } => source.code,
            Self::Fenced { code, .. } | Self::Rejected { code, .. } | Self::Unavailable { code, .. } => *code,
        }
    }

    /// Returns whether this producer can't be used any more. A new producer with the same transactional id can go on.
    pub fn is_fatal(&self) -> bool {
        matches!(self, Self::Fenced { .. } | Self::Rejected { .. } | Self::Setting(_))
    }
}

/// Why an administrative request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}: {message}{}", outcome_text(*outcome))]
#[non_exhaustive]
pub struct AdminError {
    /// The request that failed, such as `create topic "orders"`.
    pub what: String,
    /// The kind of failure.
    pub code: ErrorCode,
    /// The failure in words, with what to do.
    pub message: String,
    /// [`Outcome::Unknown`]: the change may have been made, or may yet be made, although the request failed.
    pub outcome: Outcome,
}

impl AdminError {
    pub(crate) fn new(what: impl Into<String>, code: ErrorCode, message: impl Into<String>) -> Self {
        Self { what: what.into(), code, message: message.into(), outcome: code.outcome() }
    }

    /// Marks this as the error of a request that changes nothing. The outcome of such a request is never unknown.
    pub(crate) fn without_effect(self) -> Self {
        Self { outcome: Outcome::NotApplied, ..self }
    }

    pub(crate) fn from_wire(what: impl Into<String>, error: &v1::Error) -> Self {
        let outcome = if error.outcome_unknown { Outcome::Unknown } else { Outcome::NotApplied };
        Self { what: what.into(), code: error.error_code(), message: error.message.clone(), outcome }
    }

    pub(crate) fn from_status(what: impl Into<String>, status: &tonic::Status) -> Self {
        Self::from_wire(what, &error_from_status(status))
    }

    /// Returns whether the same request can succeed later without anybody changing anything.
    pub fn is_retriable(&self) -> bool {
        self.code.is_retriable()
    }
}

/// Returns whether a broker has rejected the user: authentication has failed, or a permission is missing. Trying again
/// does not help.
pub(crate) fn is_access_denial(code: ErrorCode) -> bool {
    use ErrorCode as E;
    matches!(
        code,
        E::AuthenticationFailed
            | E::TopicNotAuthorized
            | E::GroupNotAuthorized
            | E::ClusterNotAuthorized
            | E::TransactionalIdNotAuthorized
    )
}

/// Returns `orders-3` for a partition, or `topic "orders"` if none was chosen.
fn partition_name(topic: &str, partition: Option<PartitionId>) -> String {
    match partition {
        Some(partition) => format!("{topic}-{partition}"),
        None if topic.is_empty() => "the producer".to_owned(),
        None => format!("topic {topic:?}"),
    }
}

fn outcome_text(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::NotApplied => "",
        Outcome::Unknown => " (the outcome is unknown: the request may have taken effect)",
    }
}
