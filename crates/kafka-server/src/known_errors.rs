//! Lists the errors that clients handle in the responses of each API, and replaces all others.
//!
//! An error that Kafka never sends for an API can end the client's application (T62). Example: the Java consumer
//! retries at LEADER_NOT_AVAILABLE in a Metadata response, but in a Fetch response the same error makes `poll` throw.
//! So the errors of every response are looked up in this table before it is sent, whichever part of the broker they
//! came from.
//!
//! A row has the errors that the Java client (4.x, and 3.x where it handles fewer) and librdkafka (2.x) react to. It
//! also has the errors that report a mistake of the application, which should see them.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;

use crate::apis::CommonFields;

/// The errors that clients handle in the responses of one API.
struct ApiErrors {
    api: ApiKey,
    known: KnownErrors,
}

enum KnownErrors {
    /// Clients pass any error on to the application. This is so for administrative requests.
    Any,
    Only {
        errors: &'static [ResponseError],
        /// Replaces the other errors at which the client should retry. It is one of `errors`.
        retry: ResponseError,
    },
}

/// Replaces unknown errors at which a retry does not help.
const FALLBACK: ResponseError = ResponseError::UnknownServerError;

const fn any(api: ApiKey) -> ApiErrors {
    ApiErrors { api, known: KnownErrors::Any }
}

const fn only(api: ApiKey, retry: ResponseError, errors: &'static [ResponseError]) -> ApiErrors {
    ApiErrors { api, known: KnownErrors::Only { errors, retry } }
}

/// The table has one row for each API, in the order of their keys.
const API_ERRORS: &[ApiErrors] = {
    use ApiKey as A;
    use ResponseError::*;
    &[
        only(
            A::Produce,
            NotLeaderOrFollower,
            &[
                NotLeaderOrFollower,
                UnknownTopicOrPartition,
                UnknownTopicId,
                RequestTimedOut,
                NotEnoughReplicas,
                NotEnoughReplicasAfterAppend,
                KafkaStorageError,
                CorruptMessage,
                MessageTooLarge,
                RecordListTooLarge,
                InvalidRecord,
                InvalidTimestamp,
                InvalidTopicException,
                InvalidRequiredAcks,
                InvalidRequest,
                UnsupportedForMessageFormat,
                UnsupportedCompressionType,
                OutOfOrderSequenceNumber,
                DuplicateSequenceNumber,
                UnknownProducerId,
                InvalidProducerEpoch,
                InvalidProducerIdMapping,
                InvalidTxnState,
                TransactionAbortable,
            ],
        ),
        only(
            A::Fetch,
            NotLeaderOrFollower,
            &[
                NotLeaderOrFollower,
                ReplicaNotAvailable,
                KafkaStorageError,
                FencedLeaderEpoch,
                UnknownLeaderEpoch,
                OffsetNotAvailable,
                OffsetOutOfRange,
                UnknownTopicOrPartition,
                UnknownTopicId,
                InconsistentTopicId,
            ],
        ),
        only(
            A::ListOffsets,
            NotLeaderOrFollower,
            &[
                NotLeaderOrFollower,
                LeaderNotAvailable,
                ReplicaNotAvailable,
                KafkaStorageError,
                FencedLeaderEpoch,
                UnknownLeaderEpoch,
                OffsetNotAvailable,
                UnknownTopicOrPartition,
                UnsupportedForMessageFormat,
                UnsupportedVersion,
                InvalidRequest,
            ],
        ),
        only(
            A::Metadata,
            LeaderNotAvailable,
            &[
                LeaderNotAvailable,
                ListenerNotFound,
                ReplicaNotAvailable,
                UnknownTopicOrPartition,
                UnknownTopicId,
                InvalidTopicException,
                InvalidReplicationFactor,
                InvalidRequest,
            ],
        ),
        only(
            A::OffsetCommit,
            CoordinatorNotAvailable,
            &[
                CoordinatorNotAvailable,
                NotCoordinator,
                CoordinatorLoadInProgress,
                RequestTimedOut,
                UnknownTopicOrPartition,
                UnknownTopicId,
                RebalanceInProgress,
                IllegalGeneration,
                UnknownMemberId,
                FencedInstanceId,
                StaleMemberEpoch,
                GroupIdNotFound,
                InvalidGroupId,
                OffsetMetadataTooLarge,
                InvalidCommitOffsetSize,
                PolicyViolation,
            ],
        ),
        // Java consumers before 3.9 throw at COORDINATOR_NOT_AVAILABLE here. After NOT_COORDINATOR, librdkafka (2.16)
        // never sends the request again if the coordinator is still the same broker.
        only(
            A::OffsetFetch,
            CoordinatorLoadInProgress,
            &[
                NotCoordinator,
                CoordinatorLoadInProgress,
                UnstableOffsetCommit,
                UnknownTopicOrPartition,
                UnknownTopicId,
                UnknownMemberId,
                StaleMemberEpoch,
                GroupIdNotFound,
                InvalidGroupId,
            ],
        ),
        only(
            A::FindCoordinator,
            CoordinatorNotAvailable,
            &[CoordinatorNotAvailable, InvalidGroupId, InvalidRequest, TransactionAbortable],
        ),
        only(
            A::JoinGroup,
            CoordinatorNotAvailable,
            &[
                CoordinatorNotAvailable,
                NotCoordinator,
                CoordinatorLoadInProgress,
                RebalanceInProgress,
                MemberIdRequired,
                UnknownMemberId,
                FencedInstanceId,
                InconsistentGroupProtocol,
                InvalidSessionTimeout,
                InvalidGroupId,
                GroupMaxSizeReached,
                PolicyViolation,
                UnsupportedVersion,
            ],
        ),
        only(
            A::Heartbeat,
            CoordinatorNotAvailable,
            &[
                CoordinatorNotAvailable,
                NotCoordinator,
                RebalanceInProgress,
                IllegalGeneration,
                UnknownMemberId,
                InvalidGroupId,
                FencedInstanceId,
            ],
        ),
        any(A::LeaveGroup),
        // A coordinator that is still loading the group does not know which members wait for an assignment. They have
        // to join again.
        only(
            A::SyncGroup,
            RebalanceInProgress,
            &[
                RebalanceInProgress,
                CoordinatorNotAvailable,
                NotCoordinator,
                IllegalGeneration,
                UnknownMemberId,
                InvalidGroupId,
                FencedInstanceId,
                InconsistentGroupProtocol,
            ],
        ),
        any(A::DescribeGroups),
        any(A::ListGroups),
        any(A::SaslHandshake),
        any(A::ApiVersions),
        any(A::CreateTopics),
        any(A::DeleteTopics),
        any(A::DeleteRecords),
        only(
            A::InitProducerId,
            CoordinatorNotAvailable,
            &[
                CoordinatorNotAvailable,
                NotCoordinator,
                CoordinatorLoadInProgress,
                ConcurrentTransactions,
                InvalidProducerEpoch,
                ProducerFenced,
                InvalidProducerIdMapping,
                InvalidTransactionTimeout,
                PolicyViolation,
                InvalidRequest,
                TransactionAbortable,
            ],
        ),
        only(
            A::OffsetForLeaderEpoch,
            NotLeaderOrFollower,
            &[
                NotLeaderOrFollower,
                ReplicaNotAvailable,
                KafkaStorageError,
                FencedLeaderEpoch,
                UnknownLeaderEpoch,
                OffsetNotAvailable,
                UnknownTopicOrPartition,
            ],
        ),
        only(
            A::AddPartitionsToTxn,
            CoordinatorNotAvailable,
            &[
                CoordinatorNotAvailable,
                NotCoordinator,
                CoordinatorLoadInProgress,
                ConcurrentTransactions,
                UnknownTopicOrPartition,
                OperationNotAttempted,
                InvalidProducerEpoch,
                ProducerFenced,
                InvalidProducerIdMapping,
                InvalidTxnState,
                TransactionAbortable,
            ],
        ),
        only(
            A::AddOffsetsToTxn,
            CoordinatorNotAvailable,
            &[
                CoordinatorNotAvailable,
                NotCoordinator,
                CoordinatorLoadInProgress,
                ConcurrentTransactions,
                InvalidProducerEpoch,
                ProducerFenced,
                InvalidProducerIdMapping,
                InvalidTxnState,
                InvalidGroupId,
                TransactionAbortable,
            ],
        ),
        only(
            A::EndTxn,
            CoordinatorNotAvailable,
            &[
                CoordinatorNotAvailable,
                NotCoordinator,
                CoordinatorLoadInProgress,
                ConcurrentTransactions,
                InvalidProducerEpoch,
                ProducerFenced,
                InvalidProducerIdMapping,
                InvalidTxnState,
                TransactionAbortable,
            ],
        ),
        any(A::WriteTxnMarkers),
        only(
            A::TxnOffsetCommit,
            CoordinatorNotAvailable,
            &[
                CoordinatorNotAvailable,
                NotCoordinator,
                CoordinatorLoadInProgress,
                RequestTimedOut,
                UnknownTopicOrPartition,
                IllegalGeneration,
                UnknownMemberId,
                FencedInstanceId,
                InvalidProducerEpoch,
                InvalidProducerIdMapping,
                InvalidTxnState,
                InvalidGroupId,
                OffsetMetadataTooLarge,
                InvalidCommitOffsetSize,
                PolicyViolation,
                TransactionAbortable,
            ],
        ),
        any(A::DescribeAcls),
        any(A::CreateAcls),
        any(A::DeleteAcls),
        any(A::DescribeConfigs),
        any(A::AlterConfigs),
        any(A::AlterReplicaLogDirs),
        any(A::DescribeLogDirs),
        any(A::SaslAuthenticate),
        any(A::CreatePartitions),
        any(A::DeleteGroups),
        any(A::ElectLeaders),
        any(A::IncrementalAlterConfigs),
        any(A::AlterPartitionReassignments),
        any(A::ListPartitionReassignments),
        any(A::OffsetDelete),
        any(A::DescribeClientQuotas),
        any(A::AlterClientQuotas),
        any(A::DescribeUserScramCredentials),
        any(A::AlterUserScramCredentials),
        any(A::DescribeQuorum),
        any(A::DescribeCluster),
        any(A::DescribeProducers),
        any(A::UnregisterBroker),
        any(A::DescribeTransactions),
        any(A::ListTransactions),
        only(
            A::ConsumerGroupHeartbeat,
            CoordinatorNotAvailable,
            &[
                CoordinatorNotAvailable,
                NotCoordinator,
                CoordinatorLoadInProgress,
                FencedMemberEpoch,
                UnknownMemberId,
                UnreleasedInstanceId,
                FencedInstanceId,
                GroupIdNotFound,
                GroupMaxSizeReached,
                PolicyViolation,
                UnsupportedAssignor,
                InvalidRegularExpression,
                InvalidRequest,
                UnsupportedVersion,
            ],
        ),
        any(A::ConsumerGroupDescribe),
        any(A::ListConfigResources),
        any(A::DescribeTopicPartitions),
        only(
            A::ShareGroupHeartbeat,
            CoordinatorNotAvailable,
            &[
                CoordinatorNotAvailable,
                NotCoordinator,
                CoordinatorLoadInProgress,
                FencedMemberEpoch,
                UnknownMemberId,
                GroupIdNotFound,
                GroupMaxSizeReached,
                PolicyViolation,
                InvalidRequest,
                UnsupportedVersion,
            ],
        ),
        any(A::ShareGroupDescribe),
        // The errors of a fetched partition. Java tolerates a few more, such as KAFKA_STORAGE_ERROR, but then keeps
        // asking the same broker.
        only(A::ShareFetch, NotLeaderOrFollower, &[NotLeaderOrFollower, UnknownTopicOrPartition, UnknownTopicId]),
        // The errors of a partition's acknowledgements, also of those in a ShareFetch request.
        only(
            A::ShareAcknowledge,
            NotLeaderOrFollower,
            &[
                NotLeaderOrFollower,
                UnknownTopicOrPartition,
                UnknownTopicId,
                RequestTimedOut,
                InvalidRecordState,
                InvalidRequest,
            ],
        ),
        any(A::DescribeShareGroupOffsets),
        any(A::AlterShareGroupOffsets),
        any(A::DeleteShareGroupOffsets),
    ]
};

/// Errors for a missing permission. Clients of every API pass them on to the application.
const NOT_AUTHORIZED: [ResponseError; 4] = [
    ResponseError::TopicAuthorizationFailed,
    ResponseError::GroupAuthorizationFailed,
    ResponseError::ClusterAuthorizationFailed,
    ResponseError::TransactionalIdAuthorizationFailed,
];

/// Errors that are ordinary steps in the protocols of groups and transactions. The protocol does not mark them as
/// retriable, but clients go on after them. Example: after MEMBER_ID_REQUIRED, a member joins again with the id that it
/// was given.
pub(crate) const PROTOCOL_STEPS: [ResponseError; 5] = [
    ResponseError::RebalanceInProgress,
    ResponseError::MemberIdRequired,
    ResponseError::ConcurrentTransactions,
    ResponseError::StaleMemberEpoch,
    ResponseError::UnreleasedInstanceId,
];

/// Returns `error` if clients of `api` handle it, and otherwise the error that replaces it.
pub(crate) fn to_known_error(api: ApiKey, error: ResponseError) -> ResponseError {
    let row = API_ERRORS.iter().find(|row| row.api == api);
    let Some(ApiErrors { known: KnownErrors::Only { errors, retry }, .. }) = row else {
        return error;
    };
    if error == FALLBACK || NOT_AUTHORIZED.contains(&error) || errors.contains(&error) {
        error
    } else if error.is_retriable() || PROTOCOL_STEPS.contains(&error) {
        *retry
    } else {
        FALLBACK
    }
}

/// Replaces each error in `response` that clients of `api` do not handle.
pub(crate) fn replace_unknown(api: ApiKey, response: &mut impl CommonFields) {
    for code in response.error_codes() {
        if let Some(error) = ResponseError::try_from_code(*code) {
            *code = to_known_error(api, error).code();
        }
    }
}

#[cfg(test)]
mod tests;
