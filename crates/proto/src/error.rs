//! Conversion of errors to and from gRPC statuses.

use highwater_types::{CurrentLeader, ErrorCode, LeaderEpoch, Offset, Outcome, RequestError, innermost_cause};
use prost::Message as _;
use prost_types::Any;
use tonic::{Code, Status};

use crate::v1;

/// The message `google.rpc.Status`, which gRPC libraries expect in the header `grpc-status-details-bin`
/// (<https://github.com/googleapis/googleapis/blob/master/google/rpc/status.proto>).
#[derive(Clone, PartialEq, prost::Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

const ERROR_TYPE: &str = "type.googleapis.com/highwater.v1.Error";
/// The longest error message in bytes; longer ones are truncated. A status is sent in HTTP headers, which contain the
/// message three times, and many clients accept no more than 8 KiB of headers.
const MESSAGE_BYTES_MAX: usize = 1_500;

impl v1::Error {
    /// Creates an error. Its code decides whether it is retriable and whether the outcome is unknown.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code: code.number(),
            message: message.into(),
            leader: None,
            valid_offsets: None,
            retriable: code.is_retriable(),
            outcome_unknown: code.outcome() == Outcome::Unknown,
        }
    }

    /// Returns the code of a received error. A number that only a newer version knows counts as
    /// [`ErrorCode::Internal`].
    pub fn error_code(&self) -> ErrorCode {
        ErrorCode::from_number(self.code).unwrap_or(ErrorCode::Internal)
    }

    #[must_use]
    pub fn with_leader(mut self, leader: v1::LeaderHint) -> Self {
        self.leader = Some(leader);
        self
    }

    #[must_use]
    pub fn with_valid_offsets(mut self, start: i64, end: i64) -> Self {
        self.valid_offsets = Some(v1::OffsetRange { start, end });
        self
    }
}

impl From<RequestError> for v1::Error {
    fn from(error: RequestError) -> Self {
        Self {
            code: error.code.number(),
            message: error.message,
            leader: error.leader.map(|leader| v1::LeaderHint {
                node_id: leader.node_id,
                host: leader.host,
                port: leader.port.into(),
                leader_epoch: leader.leader_epoch.get(),
            }),
            valid_offsets: error
                .valid_offsets
                .map(|(start, end)| v1::OffsetRange { start: start.get(), end: end.get() }),
            retriable: error.code.is_retriable(),
            outcome_unknown: error.outcome == Outcome::Unknown,
        }
    }
}

impl From<v1::Error> for RequestError {
    fn from(error: v1::Error) -> Self {
        Self {
            code: error.error_code(),
            outcome: if error.outcome_unknown { Outcome::Unknown } else { Outcome::NotApplied },
            leader: error.leader.map(|leader| CurrentLeader {
                node_id: leader.node_id,
                host: leader.host,
                port: u16::try_from(leader.port).unwrap_or(0),
                leader_epoch: LeaderEpoch::new(leader.leader_epoch),
            }),
            valid_offsets: error.valid_offsets.map(|range| (Offset::new(range.start), Offset::new(range.end))),
            message: error.message,
        }
    }
}

/// Returns a gRPC status that has `error` in its details.
pub fn status_from_error(error: impl Into<v1::Error>) -> Status {
    let mut error = error.into();
    let code = grpc_code(error.error_code());
    if error.message.len() > MESSAGE_BYTES_MAX {
        let end = error.message.floor_char_boundary(MESSAGE_BYTES_MAX);
        error.message.replace_range(end.., " …");
    }
    let message = error.message.clone();
    let error = Any { type_url: ERROR_TYPE.to_owned(), value: error.encode_to_vec() };
    let details = RpcStatus { code: code.into(), message: message.clone(), details: vec![error] };
    Status::with_details(code, message, details.encode_to_vec().into())
}

/// Returns the error in a status' details. For a status that the gRPC library made itself, returns an error
/// with the nearest code and the status' message.
pub fn error_from_status(status: &Status) -> v1::Error {
    let details = RpcStatus::decode(status.details()).map(|status| status.details).unwrap_or_default();
    let carried = details.iter().find(|any| any.type_url == ERROR_TYPE);
    if let Some(Ok(error)) = carried.map(|any| v1::Error::decode(&*any.value)) {
        return error;
    }
    let code = match status.code() {
        Code::Unavailable | Code::Cancelled | Code::Unknown | Code::Aborted => ErrorCode::Unavailable,
        Code::DeadlineExceeded => ErrorCode::RequestTimedOut,
        Code::InvalidArgument | Code::OutOfRange => ErrorCode::InvalidRequest,
        Code::ResourceExhausted => ErrorCode::Throttled,
        Code::Unimplemented => ErrorCode::Unsupported,
        Code::Unauthenticated => ErrorCode::AuthenticationFailed,
        Code::PermissionDenied => ErrorCode::ClusterNotAuthorized,
        // A status with a source was made on this side of the connection. The gRPC library reports a connection
        // that breaks in the middle of a message as an internal error.
        Code::Internal if std::error::Error::source(status).is_some() => ErrorCode::Unavailable,
        _ => ErrorCode::Internal,
    };
    // The message of a status that was made on this side is only "transport error". Its source says what has happened.
    let mut message = std::error::Error::source(status).map_or_else(|| status.message().to_owned(), innermost_cause);
    if status.code() == Code::Unimplemented && message.is_empty() {
        // The gRPC library responds in this way for services and methods that a node does not have.
        "the node that was asked does not know this request; it may run an earlier version".clone_into(&mut message);
    }
    v1::Error::new(code, message)
}

/// [`error_from_status`], in the broker's own type.
pub fn request_error(status: &Status) -> RequestError {
    error_from_status(status).into()
}

fn grpc_code(code: ErrorCode) -> Code {
    use ErrorCode as E;
    match code {
        E::UnknownTopic
        | E::UnknownPartition
        | E::UnknownTopicId
        | E::UnknownBroker
        | E::UnknownController
        | E::TransactionalIdNotFound
        | E::GroupIdNotFound
        | E::UnknownUser => Code::NotFound,
        E::TopicNotAuthorized | E::GroupNotAuthorized | E::ClusterNotAuthorized | E::TransactionalIdNotAuthorized => {
            Code::PermissionDenied
        }
        E::AuthenticationFailed => Code::Unauthenticated,
        E::TopicAlreadyExists => Code::AlreadyExists,
        E::OffsetOutOfRange | E::LogTruncated => Code::OutOfRange,
        E::RecordTooLarge
        | E::BatchTooLarge
        | E::CorruptBatch
        | E::InvalidRecord
        | E::InvalidTopicName
        | E::InvalidConfig
        | E::InvalidPartitionCount
        | E::InvalidReplicationFactor
        | E::InvalidReplicaAssignment
        | E::InvalidTransactionTimeout
        | E::InvalidGroupId
        | E::InconsistentGroupProtocol
        | E::InvalidSessionTimeout
        | E::UnsupportedAssignor
        | E::OffsetMetadataTooLarge
        | E::InvalidRegularExpression
        | E::InvalidRequest => Code::InvalidArgument,
        E::NotLeader
        | E::FencedLeaderEpoch
        | E::UnknownLeaderEpoch
        | E::NotController
        | E::StaleBrokerEpoch
        | E::DuplicateBrokerRegistration
        | E::InvalidUpdateVersion
        | E::IneligibleReplica
        | E::OutOfOrderSequence
        | E::UnknownProducerId
        | E::InvalidProducerEpoch
        | E::ProducerFenced
        | E::InvalidProducerIdMapping
        | E::InvalidTransactionState
        | E::TransactionAbortable
        | E::TransactionCoordinatorFenced
        | E::NotCoordinator
        | E::UnknownMemberId
        | E::FencedMemberEpoch
        | E::StaleMemberEpoch
        | E::IllegalGeneration
        | E::RebalanceInProgress
        | E::FencedInstanceId
        | E::UnreleasedInstanceId
        | E::NonEmptyGroup
        | E::GroupSubscribedToTopic
        | E::MemberIdRequired
        | E::FetchSessionStale
        | E::SecurityDisabled
        | E::PolicyViolation
        | E::InvalidRecordState
        | E::ShareSessionNotFound
        | E::NoReassignmentInProgress => Code::FailedPrecondition,
        E::LeaderNotAvailable
        | E::OffsetNotAvailable
        | E::NotEnoughReplicas
        | E::NotEnoughReplicasAfterAppend
        | E::ControllerNotAvailable
        | E::StorageOffline
        | E::CorruptData
        | E::BrokerShuttingDown
        | E::CoordinatorNotAvailable
        | E::CoordinatorLoadInProgress
        | E::Unavailable => Code::Unavailable,
        E::RequestTimedOut => Code::DeadlineExceeded,
        E::DiskFull | E::Throttled | E::GroupMaxSizeReached | E::CoordinatorFull | E::ShareSessionLimitReached => {
            Code::ResourceExhausted
        }
        E::Conflict | E::ConcurrentTransactions | E::UnstableOffsetCommit | E::SequenceUnconfirmed => Code::Aborted,
        E::UnsupportedCompression | E::Unsupported => Code::Unimplemented,
        E::Internal => Code::Internal,
        // `ErrorCode` is non-exhaustive. A test fails if one of its codes gets here.
        _ => Code::Unknown,
    }
}

/// A received message that is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    #[error("a topic id is 16 bytes long, this one {length}")]
    TopicId { length: usize },
    #[error("the field {0} is missing")]
    Missing(&'static str),
    #[error("the field {field} can't be {value}")]
    Value { field: &'static str, value: i64 },
}

impl From<ProtocolError> for RequestError {
    fn from(error: ProtocolError) -> Self {
        Self::invalid(error.to_string())
    }
}

impl From<ProtocolError> for v1::Error {
    fn from(error: ProtocolError) -> Self {
        RequestError::from(error).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_code_round_trips_through_a_status() {
        for &code in ErrorCode::ALL {
            let error = v1::Error::new(code, "why").with_valid_offsets(3, 9);
            assert_ne!(status_from_error(error.clone()).code(), Code::Unknown, "{code} has no gRPC status code");
            let back = error_from_status(&status_from_error(error.clone()));
            assert_eq!(back, error);
            assert_eq!(v1::Error::from(RequestError::from(error.clone())), error);
        }
    }

    #[test]
    fn long_messages_are_cut_between_two_letters() {
        let status = status_from_error(v1::Error::new(ErrorCode::Internal, "ü".repeat(1_000)));
        assert_eq!(status.message(), format!("{} …", "ü".repeat(750)));
        assert_eq!(error_from_status(&status).message, status.message());
    }

    #[test]
    fn proto_enum_and_type_agree_on_names_and_numbers() {
        for &code in ErrorCode::ALL {
            let wire = v1::ErrorCode::try_from(code.number()).expect("in the proto file");
            let name: String = wire.as_str_name().trim_start_matches("ERROR_CODE_").replace('_', "").to_lowercase();
            assert_eq!(name, code.name().to_lowercase());
        }
    }

    #[test]
    fn a_status_of_grpc_itself_becomes_the_nearest_code() {
        let error = error_from_status(&Status::unavailable("connection refused"));
        assert_eq!(error.error_code(), ErrorCode::Unavailable);
        assert!(error.retriable && error.outcome_unknown);
    }

    #[test]
    fn a_request_that_an_older_node_does_not_know_has_an_error_that_says_so() {
        let error = error_from_status(&Status::unimplemented(""));
        assert_eq!(error.error_code(), ErrorCode::Unsupported);
        assert!(error.message.contains("earlier version"), "{}", error.message);
    }

    #[test]
    fn p6_a_broken_connection_is_not_reported_as_an_internal_error() {
        let mut status = Status::internal("h2 protocol error: http2 error");
        status.set_source(std::sync::Arc::new(std::io::Error::from(std::io::ErrorKind::ConnectionReset)));
        let error = error_from_status(&status);
        assert_eq!(error.error_code(), ErrorCode::Unavailable);
        assert!(error.retriable && error.outcome_unknown);
        assert_eq!(error_from_status(&Status::internal("a bug")).error_code(), ErrorCode::Internal);
    }
}
