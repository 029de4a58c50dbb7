//! The reaction of each client to a batch that Produce has not acknowledged.

use std::fmt;

use kafka_protocol::ResponseError as E;

use super::partition::{Batch, Partition};
use crate::kafka::Flavor;

/// Why an attempt to send a batch has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The response has an error for the partition. `log_start` is -1 if the broker does not tell it.
    Response { error: E, log_start: i64 },
    /// The connection broke, or the response did not arrive in time.
    Transport { may_have_been_sent: bool, why: String },
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Response { error, .. } => error.fmt(f),
            Self::Transport { why, .. } => f.write_str(why),
        }
    }
}

impl Failure {
    /// Returns whether the attempt may have stored the batch.
    ///
    /// librdkafka reports "not persisted" after NOT_LEADER_OR_FOLLOWER, KAFKA_STORAGE_ERROR and errors that it does not
    /// know. Kafka also responds with these after an append, so the model does not hold a broker to that claim.
    pub fn may_have_stored(&self) -> bool {
        match self {
            Self::Transport { may_have_been_sent, .. } => *may_have_been_sent,
            Self::Response { error, .. } => !matches!(
                error,
                E::NotEnoughReplicas
                    | E::CorruptMessage
                    | E::MessageTooLarge
                    | E::RecordListTooLarge
                    | E::InvalidRecord
                    | E::InvalidTimestamp
                    | E::TopicAuthorizationFailed
                    | E::TransactionalIdAuthorizationFailed
                    | E::OutOfOrderSequenceNumber
                    | E::UnknownProducerId
                    | E::InvalidProducerEpoch
                    | E::InvalidTxnState
            ),
        }
    }

    /// Returns whether the client asks for new metadata.
    pub fn refreshes_metadata(&self, flavor: Flavor) -> bool {
        let Self::Response { error, .. } = self else { return true };
        match error {
            E::NotLeaderOrFollower
            | E::LeaderNotAvailable
            | E::ReplicaNotAvailable
            | E::UnknownTopicOrPartition
            | E::KafkaStorageError => true,
            E::BrokerNotAvailable | E::CoordinatorNotAvailable | E::NotCoordinator => flavor == Flavor::Librdkafka,
            E::FencedLeaderEpoch | E::UnknownTopicId | E::InconsistentTopicId | E::NetworkException => {
                flavor == Flavor::Java
            }
            _ => false,
        }
    }
}

/// What a client does with a batch after a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reaction {
    /// It reports the batch as delivered, without offsets.
    Delivered,
    /// It sends the batch again as it is. `is_counted`: the attempt counts as a retry.
    Retry { is_counted: bool },
    /// It bumps its epoch by itself, and sends the batches again from sequence number 0.
    RetryInNewEpoch,
    /// The client sends the batches again from sequence number 0, in the same epoch.
    RetryFromZero,
    /// It gives the batch up, and with it the transaction. `bumps_epoch`: later batches get a new epoch.
    Fail { bumps_epoch: bool },
    /// The producer ends as fenced.
    Fenced,
    /// The producer ends.
    Fatal,
}

/// A failed attempt, and what the client knew before it.
pub struct Attempt<'a> {
    pub failure: &'a Failure,
    pub batch: &'a Batch,
    pub partition: &'a Partition,
    pub is_transactional: bool,
}

impl Attempt<'_> {
    pub fn reaction(&self, flavor: Flavor) -> Reaction {
        let sequence = self.batch.sequence.expect("a batch that was sent has a sequence number");
        match (self.failure, flavor) {
            (Failure::Transport { may_have_been_sent, .. }, _) => Reaction::Retry { is_counted: *may_have_been_sent },
            (Failure::Response { error: E::DuplicateSequenceNumber, .. }, _) => Reaction::Delivered,
            (Failure::Response { error, .. }, Flavor::Librdkafka) => self.of_librdkafka(*error, sequence),
            (Failure::Response { error, log_start }, Flavor::Java) => self.of_java(*error, sequence, *log_start),
        }
    }

    /// See `rd_kafka_handle_Produce_error` and `rd_kafka_handle_idempotent_Produce_error`.
    fn of_librdkafka(&self, error: E, sequence: i32) -> Reaction {
        match error {
            // Every batch before this one was acknowledged, so the broker has lost one of them.
            E::OutOfOrderSequenceNumber if sequence <= self.partition.next_ack => Reaction::Fatal,
            E::OutOfOrderSequenceNumber | E::UnknownProducerId if self.is_transactional => {
                Reaction::Fail { bumps_epoch: true }
            }
            E::OutOfOrderSequenceNumber => Reaction::RetryInNewEpoch,
            E::UnknownProducerId if self.batch.retries == 0 && sequence == self.partition.next_error => {
                Reaction::RetryInNewEpoch
            }
            E::UnknownProducerId => Reaction::Fatal,
            E::InvalidProducerEpoch if self.is_transactional => Reaction::Fenced,
            E::KafkaStorageError
            | E::RequestTimedOut
            | E::NotEnoughReplicas
            | E::NotEnoughReplicasAfterAppend
            | E::CorruptMessage
            | E::CoordinatorLoadInProgress => Reaction::Retry { is_counted: true },
            _ if self.failure.refreshes_metadata(Flavor::Librdkafka) => Reaction::Retry { is_counted: false },
            // A transactional producer leaves the gap, and bumps its epoch when the next batch is out of order.
            _ => Reaction::Fail { bumps_epoch: !self.is_transactional },
        }
    }

    /// See `TransactionManager.canRetry` and `TransactionManager.handleFailedBatch`.
    fn of_java(&self, error: E, sequence: i32, log_start: i64) -> Reaction {
        let retry = Reaction::Retry { is_counted: true };
        let Partition { unresolved, next_ack, last_acked_offset, .. } = *self.partition;
        match error {
            E::UnknownProducerId if log_start == -1 || self.batch.has_new_sequence => retry,
            E::UnknownProducerId if !self.is_transactional => Reaction::RetryInNewEpoch,
            // Retention has deleted the producer's last batch.
            E::UnknownProducerId if last_acked_offset.unwrap_or(-1) < log_start => Reaction::RetryFromZero,
            E::OutOfOrderSequenceNumber
                if unresolved.is_none() && (self.batch.has_new_sequence || sequence != next_ack) =>
            {
                retry
            }
            E::OutOfOrderSequenceNumber if !self.is_transactional => {
                if unresolved.is_none_or(|next| next == sequence) {
                    Reaction::RetryInNewEpoch
                } else {
                    retry
                }
            }
            E::ProducerFenced => Reaction::Fenced,
            E::ClusterAuthorizationFailed
            | E::TransactionalIdAuthorizationFailed
            | E::UnsupportedVersion
            | E::InvalidProducerIdMapping => Reaction::Fatal,
            _ if is_retriable_in_java(error) => retry,
            _ => Reaction::Fail { bumps_epoch: true },
        }
    }
}

/// Returns whether Java's exception for the error is a `RetriableException`.
pub fn is_retriable_in_java(error: E) -> bool {
    error.is_retriable() || error == E::ConcurrentTransactions
}
