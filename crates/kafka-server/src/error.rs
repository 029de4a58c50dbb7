//! Maps the broker's errors to those of the Kafka protocol.
//!
//! The same error of the broker has different names in the protocol, depending on which part of the broker responds:
//! see [`Responder`].

use highwater_record::BatchError;
use highwater_replica::partition::PartitionError;
use highwater_types::{ErrorCode, RequestError};
use kafka_protocol::error::ResponseError;

/// The error code of a success.
pub(crate) const NONE: i16 = 0;

/// The role in which the broker responds to a request. For each role, clients have other errors at which they look for
/// the broker that has the role now, and send the request again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Responder {
    /// The coordinator of a group or a transaction.
    Coordinator,
    /// The leader of a partition.
    Leader,
    /// The controller, to which administrative requests are forwarded.
    Controller,
}

/// Returns the protocol's error for `code`. If a retry may help, clients retry at the returned error, too.
pub(crate) fn from_code(responder: Responder, code: ErrorCode) -> ResponseError {
    use ErrorCode as E;
    use ResponseError as K;
    match (responder, code) {
        // The coordinator can't currently work. At COORDINATOR_NOT_AVAILABLE, clients look the coordinator up and send
        // the request again. At other errors, librdkafka aborts the transaction, or reports a fatal error.
        (
            Responder::Coordinator,
            E::Unavailable
            | E::ControllerNotAvailable
            | E::NotController
            | E::StaleBrokerEpoch
            | E::BrokerShuttingDown
            | E::NotLeader
            | E::LeaderNotAvailable
            | E::FencedLeaderEpoch
            | E::UnknownLeaderEpoch
            | E::NotEnoughReplicas
            | E::NotEnoughReplicasAfterAppend
            | E::SequenceUnconfirmed
            | E::RequestTimedOut
            | E::StorageOffline
            | E::DiskFull
            | E::CorruptData,
        ) => K::CoordinatorNotAvailable,
        // The partition may have another leader by now. At NOT_LEADER_OR_FOLLOWER, librdkafka looks the leader up and
        // sends the batch again with the same sequence number, so the new leader recognises a duplicate. At
        // NETWORK_EXCEPTION it would give the batch up.
        (Responder::Leader, E::Unavailable | E::BrokerShuttingDown | E::LeaderNotAvailable) => K::NotLeaderOrFollower,
        (Responder::Controller, E::BrokerShuttingDown) => K::NotController,
        (_, code) => from_code_of_any_responder(code),
    }
}

/// Returns the protocol's error for a code that means the same from each [`Responder`].
fn from_code_of_any_responder(code: ErrorCode) -> ResponseError {
    use ErrorCode as E;
    use ResponseError as K;
    match code {
        E::Internal => K::UnknownServerError,
        E::UnknownTopic | E::UnknownPartition => K::UnknownTopicOrPartition,
        E::UnknownTopicId => K::UnknownTopicId,
        E::NotLeader => K::NotLeaderOrFollower,
        E::LeaderNotAvailable | E::BrokerShuttingDown => K::LeaderNotAvailable,
        E::FencedLeaderEpoch => K::FencedLeaderEpoch,
        E::UnknownLeaderEpoch => K::UnknownLeaderEpoch,
        E::OffsetOutOfRange | E::LogTruncated => K::OffsetOutOfRange,
        E::OffsetNotAvailable => K::OffsetNotAvailable,
        E::NotEnoughReplicas => K::NotEnoughReplicas,
        E::NotEnoughReplicasAfterAppend => K::NotEnoughReplicasAfterAppend,
        E::RecordTooLarge | E::BatchTooLarge => K::MessageTooLarge,
        E::CorruptBatch => K::CorruptMessage,
        E::InvalidRecord => K::InvalidRecord,
        E::RequestTimedOut => K::RequestTimedOut,
        E::InvalidTopicName => K::InvalidTopicException,
        E::InvalidConfig => K::InvalidConfig,
        E::InvalidPartitionCount => K::InvalidPartitions,
        E::InvalidReplicationFactor => K::InvalidReplicationFactor,
        E::InvalidReplicaAssignment => K::InvalidReplicaAssignment,
        E::TopicAlreadyExists => K::TopicAlreadyExists,
        E::InvalidRequest => K::InvalidRequest,
        E::ControllerNotAvailable | E::NotController => K::NotController,
        E::StaleBrokerEpoch => K::StaleBrokerEpoch,
        E::DuplicateBrokerRegistration => K::DuplicateBrokerRegistration,
        E::InvalidUpdateVersion => K::InvalidUpdateVersion,
        E::IneligibleReplica => K::IneligibleReplica,
        E::FetchSessionStale => K::FetchSessionIdNotFound,
        E::StorageOffline | E::DiskFull | E::CorruptData => K::KafkaStorageError,
        E::UnknownBroker => K::BrokerIdNotRegistered,
        E::UnknownController => K::UnknownControllerId,
        E::Conflict => K::ReassignmentInProgress,
        E::Throttled => K::ThrottlingQuotaExceeded,
        // The outcome is unknown: the request may have been carried out, or may still be.
        E::Unavailable => K::RequestTimedOut,
        E::UnsupportedCompression => K::UnsupportedCompressionType,
        E::Unsupported => K::UnsupportedVersion,
        E::OutOfOrderSequence => K::OutOfOrderSequenceNumber,
        E::UnknownProducerId => K::UnknownProducerId,
        E::InvalidProducerEpoch => K::InvalidProducerEpoch,
        E::ProducerFenced => K::ProducerFenced,
        E::InvalidProducerIdMapping => K::InvalidProducerIdMapping,
        E::InvalidTransactionState => K::InvalidTxnState,
        E::ConcurrentTransactions => K::ConcurrentTransactions,
        E::TransactionAbortable => K::TransactionAbortable,
        E::TransactionCoordinatorFenced => K::TransactionCoordinatorFenced,
        E::TransactionalIdNotFound => K::TransactionalIdNotFound,
        E::InvalidTransactionTimeout => K::InvalidTransactionTimeout,
        E::CoordinatorNotAvailable => K::CoordinatorNotAvailable,
        E::NotCoordinator => K::NotCoordinator,
        E::CoordinatorLoadInProgress => K::CoordinatorLoadInProgress,
        E::InvalidGroupId => K::InvalidGroupId,
        E::GroupIdNotFound => K::GroupIdNotFound,
        E::UnknownMemberId => K::UnknownMemberId,
        E::FencedMemberEpoch => K::FencedMemberEpoch,
        E::StaleMemberEpoch => K::StaleMemberEpoch,
        E::IllegalGeneration => K::IllegalGeneration,
        E::RebalanceInProgress => K::RebalanceInProgress,
        E::InconsistentGroupProtocol => K::InconsistentGroupProtocol,
        E::InvalidSessionTimeout => K::InvalidSessionTimeout,
        E::FencedInstanceId => K::FencedInstanceId,
        E::UnreleasedInstanceId => K::UnreleasedInstanceId,
        E::UnsupportedAssignor => K::UnsupportedAssignor,
        E::GroupMaxSizeReached => K::GroupMaxSizeReached,
        E::NonEmptyGroup => K::NonEmptyGroup,
        E::GroupSubscribedToTopic => K::GroupSubscribedToTopic,
        E::OffsetMetadataTooLarge => K::OffsetMetadataTooLarge,
        E::MemberIdRequired => K::MemberIdRequired,
        E::InvalidRegularExpression => K::InvalidRegularExpression,
        E::UnstableOffsetCommit => K::UnstableOffsetCommit,
        E::TopicNotAuthorized => K::TopicAuthorizationFailed,
        E::GroupNotAuthorized => K::GroupAuthorizationFailed,
        E::ClusterNotAuthorized => K::ClusterAuthorizationFailed,
        E::TransactionalIdNotAuthorized => K::TransactionalIdAuthorizationFailed,
        E::AuthenticationFailed => K::SaslAuthenticationFailed,
        E::SecurityDisabled => K::SecurityDisabled,
        E::UnknownUser => K::ResourceNotFound,
        E::NoReassignmentInProgress => K::NoReassignmentInProgress,
        // Kafka has no limit on groups or transactional ids, and so no error of its own for them.
        E::CoordinatorFull => K::PolicyViolation,
        E::PolicyViolation => K::PolicyViolation,
        // Kafka has no such error. At this one, all producers send the same batches again, in order.
        E::SequenceUnconfirmed => K::NotEnoughReplicas,
        E::InvalidRecordState => K::InvalidRecordState,
        E::ShareSessionNotFound => K::ShareSessionNotFound,
        E::ShareSessionLimitReached => K::ShareSessionLimitReached,
        // `ErrorCode` is non-exhaustive. A test fails if one of its codes gets here.
        _ => K::UnknownServerError,
    }
}

/// Returns the protocol's error for a request that a coordinator has rejected.
pub(crate) fn from_coordinator_error(error: &RequestError) -> ResponseError {
    from_code(Responder::Coordinator, error.code)
}

/// Returns the protocol's error for a request that a partition has rejected.
pub(crate) fn from_partition_error(error: &PartitionError) -> ResponseError {
    match error {
        PartitionError::Internal | PartitionError::DeadLettersOnly => ResponseError::InvalidTopicException,
        // The records have message format v0 or v1, which is older than record batches.
        PartitionError::Batch(BatchError::Magic { .. }) => ResponseError::InvalidRecord,
        PartitionError::Batch(BatchError::Rejected { records, .. }) if records.are_of_time() => {
            ResponseError::InvalidTimestamp
        }
        // The leader could not verify the transaction with its coordinator, so it has written nothing. Producers do not
        // handle errors of coordinators in a Produce response. At NOT_ENOUGH_REPLICAS, all of them send the batch
        // again.
        PartitionError::Coordinator(error) if error.is_retriable() => ResponseError::NotEnoughReplicas,
        error => from_code(Responder::Leader, error.code()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::known_errors::PROTOCOL_STEPS;

    /// Errors that only other brokers receive.
    const INTERNAL: [ResponseError; 3] = [
        ResponseError::ReassignmentInProgress,
        ResponseError::IneligibleReplica,
        ResponseError::DuplicateBrokerRegistration,
    ];

    fn retriable() -> impl Iterator<Item = ErrorCode> {
        ErrorCode::ALL.iter().copied().filter(|code| code.is_retriable())
    }

    #[test]
    fn every_error_code_is_mapped() {
        let is_unknown = |code: &ErrorCode| from_code_of_any_responder(*code) == ResponseError::UnknownServerError;
        let unknown: Vec<_> = ErrorCode::ALL.iter().copied().filter(is_unknown).collect();
        assert_eq!(unknown, [ErrorCode::Internal]);
    }

    #[test]
    fn clients_retry_at_the_error_for_each_retriable_code() {
        for responder in [Responder::Coordinator, Responder::Leader, Responder::Controller] {
            for code in retriable() {
                let error = from_code(responder, code);
                let is_a_step = PROTOCOL_STEPS.contains(&error) || INTERNAL.contains(&error);
                assert!(error.is_retriable() || is_a_step, "{code} of the {responder:?} becomes {error:?}");
                assert_ne!(error, ResponseError::NetworkException, "librdkafka gives a batch up at it");
            }
        }
    }

    #[test]
    fn a_coordinator_that_can_not_work_returns_errors_of_coordinators() {
        use ResponseError as K;
        let of_coordinators = [
            K::CoordinatorNotAvailable,
            K::NotCoordinator,
            K::CoordinatorLoadInProgress,
            K::UnstableOffsetCommit,
            // These two concern a single partition of the request.
            K::UnknownTopicOrPartition,
            K::UnknownTopicId,
        ];
        // No request to a coordinator fails with these.
        let of_other_requests = [
            K::OffsetNotAvailable,
            K::FetchSessionIdNotFound,
            K::ThrottlingQuotaExceeded,
            K::ShareSessionNotFound,
            K::ShareSessionLimitReached,
        ];
        for code in retriable() {
            let error = from_code(Responder::Coordinator, code);
            let known = [&of_coordinators[..], &PROTOCOL_STEPS, &INTERNAL, &of_other_requests].concat();
            assert!(known.contains(&error), "{code} becomes {error:?}");
        }
    }

    #[test]
    fn producers_retry_if_their_transaction_could_not_be_verified() {
        for code in retriable() {
            let error = PartitionError::Coordinator(RequestError::new(code, "scripted"));
            assert_eq!(from_partition_error(&error), ResponseError::NotEnoughReplicas, "{code}");
        }
        let ended = PartitionError::Coordinator(RequestError::new(ErrorCode::InvalidTransactionState, "scripted"));
        assert_eq!(from_partition_error(&ended), ResponseError::InvalidTxnState);
    }
}
