//! The error codes that processes tell each other. There is one list for gRPC and for Kafka's protocol; each of
//! the two maps it to its own codes in one place.

use serde::{Deserialize, Serialize};

/// Tells whether a request that failed may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The request wrote nothing, and never will.
    NotApplied,
    /// The request may have taken effect, or may still do so. The caller can't tell which.
    Unknown,
}

macro_rules! error_codes {
    ($($(#[doc = $doc:literal])+ $name:ident = $number:literal, $retriable:literal, $outcome:ident;)*) => {
        /// The reason why a request was rejected or failed. The numbers are those of `highwater.v1.ErrorCode` on
        /// the wire and are never reused.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
        #[repr(i32)]
        #[non_exhaustive]
        pub enum ErrorCode { $($(#[doc = $doc])+ $name = $number,)* }

        impl ErrorCode {
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            pub const fn number(self) -> i32 {
                self as i32
            }
            /// Returns `None` for a number that this version of Highwater does not know.
            pub const fn from_number(number: i32) -> Option<Self> {
                match number { $($number => Some(Self::$name),)* _ => None }
            }
            /// Returns whether the same request can succeed later without anybody changing anything, perhaps at
            /// another broker.
            pub const fn is_retriable(self) -> bool {
                match self { $(Self::$name => $retriable,)* }
            }
            /// Returns whether a request that failed with this code may have taken effect.
            pub const fn outcome(self) -> Outcome {
                match self { $(Self::$name => Outcome::$outcome,)* }
            }
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }
            /// Returns the code's doc comment in one line, from which `docs/reference/error-codes.md` is generated.
            pub const fn description(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc),+).trim_ascii_start(),)* }
            }
        }
    };
}

error_codes! {
    /// An unexpected failure in the server, such as a bug. The server's log says more.
    Internal = 1, false, Unknown;
    /// No topic has this name.
    UnknownTopic = 2, false, NotApplied;
    /// The topic has no such partition, as far as the responding broker knows. Its metadata may be behind; a
    /// partition that exists never goes away while its topic exists.
    UnknownPartition = 3, true, NotApplied;
    /// No topic has this id, or none has it any more. A newer topic may have the same name.
    UnknownTopicId = 4, true, NotApplied;
    /// This broker does not lead the partition. The error's details name the leader, if it is known.
    NotLeader = 5, true, NotApplied;
    /// The partition has no leader at the moment.
    LeaderNotAvailable = 6, true, NotApplied;
    /// The request states a leader epoch that is older than the broker's.
    FencedLeaderEpoch = 7, true, NotApplied;
    /// The request states a leader epoch that is newer than the broker's, because the broker's metadata is
    /// behind.
    UnknownLeaderEpoch = 8, true, NotApplied;
    /// The offset lies outside the range that can be read: from the log start offset to the high watermark, or
    /// to the log end offset for a replica. The details state the range.
    OffsetOutOfRange = 9, false, NotApplied;
    /// A new leader does not know the high watermark yet, and must not respond with a lower one than was shown
    /// before (KIP-207).
    OffsetNotAvailable = 10, true, NotApplied;
    /// The partition has fewer in-sync replicas than `min.insync.replicas`. Nothing was written.
    NotEnoughReplicas = 11, true, NotApplied;
    /// The leader appended the records, and then the ISR fell below `min.insync.replicas`. The records may
    /// still be committed.
    NotEnoughReplicasAfterAppend = 12, true, Unknown;
    /// A single record exceeds the size limit that the message names.
    RecordTooLarge = 13, false, NotApplied;
    /// A record batch exceeds the topic's `max.message.bytes`, or is too large after decompression.
    BatchTooLarge = 14, false, NotApplied;
    /// A record batch is corrupt: its CRC, length, record count, magic number or structure is wrong.
    CorruptBatch = 15, false, NotApplied;
    /// A record batch is well formed and breaks a rule of the topic or the broker: about timestamps, control
    /// batches, compression or missing keys.
    InvalidRecord = 16, false, NotApplied;
    /// The request was not completed within its timeout. It may still take effect.
    RequestTimedOut = 17, true, Unknown;
    /// The name is not allowed for a topic. A name consists of a-z, A-Z, 0-9, '.', '_' and '-'.
    InvalidTopicName = 18, false, NotApplied;
    /// A config is unknown, or its value is not allowed.
    InvalidConfig = 19, false, NotApplied;
    /// The partition count is not allowed. That of an existing topic can only grow.
    InvalidPartitionCount = 20, false, NotApplied;
    /// The replication factor is not allowed, for example because the cluster has too few brokers.
    InvalidReplicationFactor = 21, false, NotApplied;
    /// The brokers that the request names can't be the replicas of a partition.
    InvalidReplicaAssignment = 22, false, NotApplied;
    /// A topic with this name exists already.
    TopicAlreadyExists = 23, false, NotApplied;
    /// The request is malformed, or a field has a value that is not allowed. The message says which.
    InvalidRequest = 24, false, NotApplied;
    /// No active controller is known, or the broker can't reach it.
    ControllerNotAvailable = 25, true, NotApplied;
    /// This controller is not the active one. The details name the active one, if it is known.
    NotController = 26, true, NotApplied;
    /// The request states a broker epoch that is not the current one. A newer process of the same broker has
    /// registered, or the controller has fenced this one.
    StaleBrokerEpoch = 27, false, NotApplied;
    /// Another process is registered under the same broker id.
    DuplicateBrokerRegistration = 28, true, NotApplied;
    /// An ISR proposal was made on an older state of the partition: its partition epoch is not the current one
    /// (KIP-497).
    InvalidUpdateVersion = 29, false, NotApplied;
    /// An ISR proposal names a replica that is fenced, is shutting down, or has restarted since, which its
    /// broker epoch shows (KIP-841, KIP-903).
    IneligibleReplica = 30, false, NotApplied;
    /// The fetch session is unknown, or the request states the wrong epoch of it (KIP-227).
    FetchSessionStale = 31, true, NotApplied;
    /// The partition's data directory is offline after an I/O error.
    StorageOffline = 32, true, Unknown;
    /// The disk of the partition's data directory is full. The broker rejects writes and goes on to serve reads.
    DiskFull = 33, true, NotApplied;
    /// The requested records are corrupt on this replica. It fetches them again from another replica.
    CorruptData = 34, true, NotApplied;
    /// The broker is shutting down. The client should use another one.
    BrokerShuttingDown = 35, true, NotApplied;
    /// No broker with this id is registered.
    UnknownBroker = 36, false, NotApplied;
    /// The quorum has no controller with this id.
    UnknownController = 37, false, NotApplied;
    /// The change conflicts with another one that is in progress.
    Conflict = 38, true, NotApplied;
    /// The server rejects the request because it has reached one of its limits, such as memory or the number of
    /// requests in flight.
    Throttled = 39, true, NotApplied;
    /// The node could not be reached, or the connection broke before it responded.
    Unavailable = 40, true, Unknown;
    /// The log of the follower or consumer has records that the leader's log does not have. The details state
    /// where the two part.
    LogTruncated = 41, false, NotApplied;
    /// The batch is compressed with a codec that is not supported.
    UnsupportedCompression = 42, false, NotApplied;
    /// The operation is not supported by this server, or not with the cluster's current metadata.
    Unsupported = 43, false, NotApplied;
    /// The batch's sequence number does not follow the producer's last one in this partition. A batch between
    /// them is missing, or the batch is older than those that the partition remembers.
    OutOfOrderSequence = 44, false, NotApplied;
    /// The partition has forgotten this producer, and the batch does not start at sequence number 0.
    UnknownProducerId = 46, false, NotApplied;
    /// A newer epoch of the same producer has already written to this partition.
    InvalidProducerEpoch = 47, false, NotApplied;
    /// Another producer has taken over the transactional id.
    ProducerFenced = 48, false, NotApplied;
    /// The transactional id belongs to another producer id.
    InvalidProducerIdMapping = 49, false, NotApplied;
    /// The transaction is not in a state that allows this.
    InvalidTransactionState = 50, false, NotApplied;
    /// The producer's previous transaction is still being completed. A retry soon after can succeed.
    ConcurrentTransactions = 51, true, NotApplied;
    /// This transaction can only be aborted. The producer can then begin the next one.
    TransactionAbortable = 52, false, NotApplied;
    /// A transaction marker was sent by a coordinator that another one has replaced.
    TransactionCoordinatorFenced = 53, false, NotApplied;
    /// The coordinator does not know this transactional id.
    TransactionalIdNotFound = 54, false, NotApplied;
    /// The transaction timeout is 0 or above `transaction.max.timeout.ms`.
    InvalidTransactionTimeout = 55, false, NotApplied;
    /// The coordinator is not available: its partition of the internal topic has no leader, or that topic is
    /// just being created.
    CoordinatorNotAvailable = 56, true, NotApplied;
    /// This broker does not coordinate the group or transactional id. `FindCoordinator` names the broker that
    /// does.
    NotCoordinator = 57, true, NotApplied;
    /// The coordinator has just moved to this broker and is still reading its state from the log.
    CoordinatorLoadInProgress = 58, true, NotApplied;
    /// The group id is not allowed, for example because it is empty.
    InvalidGroupId = 59, false, NotApplied;
    /// No group has this id, or it is a queue where a consumer group is needed, or the other way round.
    GroupIdNotFound = 60, false, NotApplied;
    /// The group has no member of this id, or none any more. The client has to join again.
    UnknownMemberId = 61, false, NotApplied;
    /// The member epoch is not the one that the coordinator has. The member has to release all partitions
    /// and rejoin.
    FencedMemberEpoch = 62, false, NotApplied;
    /// The member epoch is older than the coordinator's. The member learns the current one from its next
    /// heartbeat and can then try again.
    StaleMemberEpoch = 63, true, NotApplied;
    /// The request states a generation that is not the group's current one (classic protocol).
    IllegalGeneration = 64, false, NotApplied;
    /// The group is rebalancing, and the member has to join again (classic protocol).
    RebalanceInProgress = 65, true, NotApplied;
    /// The member supports no assignment protocol that all other members support. Or the group uses the other
    /// group protocol and can't be converted.
    InconsistentGroupProtocol = 66, false, NotApplied;
    /// The session timeout lies outside the range from `group.min.session.timeout.ms` to
    /// `group.max.session.timeout.ms`.
    InvalidSessionTimeout = 67, false, NotApplied;
    /// Another member has taken over this `group.instance.id`.
    FencedInstanceId = 68, false, NotApplied;
    /// The `group.instance.id` still belongs to another live member.
    UnreleasedInstanceId = 69, true, NotApplied;
    /// The coordinator has no assignor of this name.
    UnsupportedAssignor = 70, false, NotApplied;
    /// The group has its maximum number of members.
    GroupMaxSizeReached = 71, false, NotApplied;
    /// The group still has members.
    NonEmptyGroup = 72, false, NotApplied;
    /// The offsets can't be deleted, because the group is subscribed to the topic.
    GroupSubscribedToTopic = 73, false, NotApplied;
    /// The metadata of a committed offset exceeds `broker.offset_metadata_bytes_max`.
    OffsetMetadataTooLarge = 74, false, NotApplied;
    /// The client has to join again and state the member id from this response (classic protocol, KIP-394).
    MemberIdRequired = 75, true, NotApplied;
    /// The topic pattern of a subscription is not a valid regular expression.
    InvalidRegularExpression = 76, false, NotApplied;
    /// An open transaction is about to change the offset, and the request asked for stable offsets only
    /// (`require_stable`, KIP-447).
    UnstableOffsetCommit = 77, true, NotApplied;
    /// No ACL allows the caller to do this with the topic. The response is the same whether the topic exists or not.
    TopicNotAuthorized = 78, false, NotApplied;
    /// No ACL allows the caller to do this with the group.
    GroupNotAuthorized = 79, false, NotApplied;
    /// No ACL allows the caller to do this with the cluster.
    ClusterNotAuthorized = 80, false, NotApplied;
    /// No ACL allows the caller to do this with the transactional id.
    TransactionalIdNotAuthorized = 81, false, NotApplied;
    /// The caller's password, token or certificate was not accepted. The response does not tell which part was wrong.
    AuthenticationFailed = 82, false, NotApplied;
    /// The request needs access control, which is off on this broker.
    SecurityDisabled = 83, false, NotApplied;
    /// There is no such user, or the user has no credential of the stated kind.
    UnknownUser = 84, false, NotApplied;
    /// The request cancels a move of replicas, and the partition has none.
    NoReassignmentInProgress = 85, false, NotApplied;
    /// The request would create a group or a transactional id, and its coordinator has as many as `[limits]` allows.
    CoordinatorFull = 86, false, NotApplied;
    /// An earlier batch of the producer was rejected, or the partition can't tell whether one is missing.
    /// The producer retries from its oldest batch that is not acknowledged, with the same sequence numbers.
    SequenceUnconfirmed = 87, true, NotApplied;
    /// The topic's configs forbid the request, such as the deletion of records from a topic that is only compacted.
    PolicyViolation = 88, false, NotApplied;
    /// The member has no lock on a record that it acknowledges: the lock has expired, or was never acquired.
    InvalidRecordState = 89, false, NotApplied;
    /// The share session has ended, or a newer session of the member has replaced it. The client opens a new one.
    ShareSessionNotFound = 90, true, NotApplied;
    /// The broker has as many share sessions as `limits.share_sessions_max` allows.
    ShareSessionLimitReached = 91, true, NotApplied;
}

impl std::fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_round_trip_and_are_unique() {
        let mut numbers = std::collections::BTreeSet::new();
        for &code in ErrorCode::ALL {
            assert_eq!(ErrorCode::from_number(code.number()), Some(code));
            assert!(numbers.insert(code.number()), "{code} shares its number");
        }
        assert_eq!(ErrorCode::from_number(0), None);
    }
}
