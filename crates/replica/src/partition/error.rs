//! The errors of operations on a partition.

use std::path::PathBuf;
use std::sync::Arc;

use highwater_coordination::ProducerIdentity;
use highwater_metadata::ClusterImage;
use highwater_record::BatchError;
use highwater_replication_core::{AckOutcome, EpochEnd, FetchError};
use highwater_storage::{AppendError, CorruptRange, LogError, ProducerStateError, ReadError};
use highwater_tier::TierError;
use highwater_types::{
    BrokerId, CurrentLeader, ErrorCode, LeaderEpoch, Offset, Outcome, ProducerEpoch, RequestError, Sequence,
    TopicPartition,
};

/// Why an operation on a partition failed. All operations share one enum, because a request for many partitions can get
/// any mix of errors.
#[derive(Debug, thiserror::Error)]
pub enum PartitionError {
    #[error("unknown topic id {0}; it may have been deleted, so refresh the metadata")]
    UnknownTopicId(highwater_types::TopicId),
    #[error("the topic has {partitions} partitions, numbered from 0; there is no partition {}", .asked.partition)]
    UnknownPartition { asked: TopicPartition, partitions: usize },
    #[error("this broker does not lead the partition; {}", leader_text(*.leader))]
    NotLeader { leader: Option<BrokerId>, leader_epoch: LeaderEpoch },
    #[error("the partition has no leader now: none of its in-sync replicas is up; try again")]
    NoLeader { leader_epoch: LeaderEpoch },
    #[error("leader epoch {asked} has ended: the partition is in leader epoch {current} now; look up its leader")]
    FencedLeaderEpoch { asked: LeaderEpoch, current: LeaderEpoch, leader: Option<BrokerId> },
    #[error("the request is for leader epoch {asked}, and this broker knows only epoch {current} so far; try again")]
    UnknownLeaderEpoch { asked: LeaderEpoch, current: LeaderEpoch },
    #[error("in-sync replicas: {in_sync}, and min.insync.replicas asks for {needed}; nothing was written")]
    NotEnoughReplicas { in_sync: usize, needed: usize },
    #[error("{}", ack_text(*.0))]
    NotAcknowledged(AckOutcome),
    #[error(
        "deleted below offset {start} at the leader, and not yet at all in-sync replicas: if the leader changes \
         now, some records may reappear; try again"
    )]
    NotDeletedEverywhere { start: Offset },
    /// The caller may not do this with the topic.
    #[error("{}", .0.message)]
    NotAuthorized(RequestError),
    #[error("this is an internal topic of the cluster: clients can read it, and only coordinators write to it")]
    Internal,
    #[error(
        "this is a dead-letter topic (errors.deadletterqueue.group.enable): clients can read it, and only queues write \
         to it"
    )]
    DeadLettersOnly,
    #[error(
        "the topic is a read-only copy that mirror {0} keeps; write to the source, or promote the topic with \
         `highwater mirror cut-over {0}`"
    )]
    Mirrored(Arc<str>),
    #[error("the topic is mirrored, and accepts writes once its cut-over is complete; nothing was written: try again")]
    BeingPromoted,
    #[error("the partition takes no records from a mirror now")]
    NotMirrored,
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The producer's id, epoch or sequence number was rejected. Nothing was written.
    #[error(transparent)]
    Producer(#[from] ProducerStateError),
    #[error(
        "a batch of this producer before sequence number {found} was rejected, or may be missing; nothing was written: \
         retry from the oldest batch that is not acknowledged"
    )]
    SequenceUnconfirmed { found: Sequence },
    #[error(
        "broker {0} can't remember another producer of this partition, because too many have written in the last \
         minutes; nothing was written: try again, and reuse producers instead of creating one for each request"
    )]
    TooManyProducers(BrokerId),
    #[error(
        "the topic has cleanup.policy=compact, which keeps the newest record of each key; nothing was deleted: to \
         delete records by offset, set cleanup.policy=compact,delete"
    )]
    OnlyCompacted,
    #[error("{0}")]
    Numbering(&'static str),
    #[error(
        "no transaction of producer {} in epoch {} is open in this partition{}",
        .producer.id, .producer.epoch, open_text(*.open)
    )]
    NoSuchTransaction { producer: ProducerIdentity, open: Option<ProducerEpoch> },
    /// The transaction's coordinator rejected the records. Nothing was written.
    #[error("{}", .0.message)]
    Coordinator(RequestError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(
        "broker {broker} has no space left in {dir} and rejects writes, reads continue: free some space there, or \
         shorten the retention of topics", dir = .dir.display()
    )]
    DiskFull { broker: BrokerId, dir: PathBuf },
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("offset {asked} is not in the log, which has {start} to {end} (exclusive)")]
    OffsetOutOfRange { asked: Offset, start: Offset, end: Offset },
    #[error("the end of the committed records is not known yet, as the leader is new; try again")]
    OffsetNotAvailable,
    #[error(
        "the records read up to offset {asked} (leader epoch {asked_epoch}) are not those of this log: \
         the two agree up to leader epoch {}, offset {}", .diverging.epoch, .diverging.end
    )]
    LogTruncated { asked: Offset, asked_epoch: LeaderEpoch, diverging: EpochEnd, start: Offset, end: Offset },
    /// A follower's fetch was rejected.
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("this replica's storage can't be used: {0}")]
    Unusable(Arc<str>),
    #[error("{0} are corrupt on this replica, and are fetched again from its peers")]
    Corrupt(CorruptRange),
    /// A replica that repairs its own log has asked for corrupt records. It can go on behind them.
    #[error("{range} are corrupt on this replica too")]
    CorruptForRepair { range: CorruptRange, log_end: Offset },
    #[error("these records are only in the bucket, and can't be read: {0}")]
    Tier(Box<TierError>),
    #[error("these records are only in the bucket, which has not responded yet; try again")]
    TierTimeout,
    #[error("these records are only in the bucket, and broker {0} has no tier.bucket setting")]
    NoBucket(BrokerId),
    #[error("the partition's new leader has to read from the bucket first; try again, or run `highwater explain`")]
    LeaderAwaitsBucket,
    #[error("the metadata was restored, and the bucket may have older records; try again, or run `highwater explain`")]
    StartUnverified,
    #[error(
        "the controllers have not confirmed the partition's new start; the records may be deleted or not: try again"
    )]
    StartNotCommitted,
    #[error("this broker is shutting down; try another one")]
    ShuttingDown,
}

impl From<TierError> for PartitionError {
    fn from(error: TierError) -> Self {
        Self::Tier(Box::new(error))
    }
}

fn leader_text(leader: Option<BrokerId>) -> String {
    match leader {
        Some(leader) => format!("broker {leader} does"),
        None => "refresh the metadata".to_owned(),
    }
}

fn open_text(open: Option<ProducerEpoch>) -> String {
    open.map(|epoch| format!("; one in epoch {epoch} is")).unwrap_or_default()
}

const fn ack_text(outcome: AckOutcome) -> &'static str {
    match outcome {
        AckOutcome::Committed => "committed",
        AckOutcome::NotEnoughReplicas => {
            "written to the leader, then the in-sync replicas fell below min.insync.replicas: it may still commit"
        }
        AckOutcome::TimedOut => "written to the leader, and not to all in-sync replicas in time: it may still commit",
        AckOutcome::LeadershipLost => {
            "written to a leader that has been replaced before it was committed: it may or may not be in the log"
        }
    }
}

impl PartitionError {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownTopicId(_) => ErrorCode::UnknownTopicId,
            Self::UnknownPartition { .. } => ErrorCode::UnknownPartition,
            Self::NotLeader { .. } => ErrorCode::NotLeader,
            Self::NoLeader { .. } | Self::LeaderAwaitsBucket | Self::BeingPromoted => ErrorCode::LeaderNotAvailable,
            Self::FencedLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
            Self::UnknownLeaderEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
            Self::NotEnoughReplicas { .. } => ErrorCode::NotEnoughReplicas,
            Self::NotAcknowledged(outcome) => outcome.error().unwrap_or(ErrorCode::Internal),
            Self::NotDeletedEverywhere { .. } | Self::StartNotCommitted => ErrorCode::RequestTimedOut,
            Self::NotAuthorized(error) => error.code,
            Self::Internal | Self::DeadLettersOnly | Self::Mirrored(_) | Self::NotMirrored => ErrorCode::InvalidRequest,
            Self::Batch(error) => error.code(),
            Self::Producer(error) => error.code(),
            Self::SequenceUnconfirmed { .. } => ErrorCode::SequenceUnconfirmed,
            Self::TooManyProducers(_) => ErrorCode::Throttled,
            Self::OnlyCompacted => ErrorCode::PolicyViolation,
            Self::Numbering(_) => ErrorCode::InvalidRecord,
            Self::NoSuchTransaction { .. } => ErrorCode::InvalidTransactionState,
            Self::Coordinator(error) => error.code,
            Self::Append(error) => error.code(),
            Self::DiskFull { .. } => ErrorCode::DiskFull,
            Self::Read(error) => error.code(),
            Self::Log(error) => error.code(),
            Self::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            Self::OffsetNotAvailable | Self::StartUnverified => ErrorCode::OffsetNotAvailable,
            Self::LogTruncated { .. } => ErrorCode::LogTruncated,
            Self::Fetch(error) => error.code(),
            Self::Tier(error) if !matches!(**error, TierError::Bucket(_)) => ErrorCode::CorruptData,
            Self::Tier(_) | Self::TierTimeout | Self::NoBucket(_) | Self::Unusable(_) => ErrorCode::StorageOffline,
            Self::Corrupt(_) | Self::CorruptForRepair { .. } => ErrorCode::CorruptData,
            Self::ShuttingDown => ErrorCode::BrokerShuttingDown,
        }
    }

    /// Returns whether the operation had an effect. A rejection before the append had none for certain, even where the
    /// error code alone leaves it open.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::NotAcknowledged(_) | Self::NotDeletedEverywhere { .. } => Outcome::Unknown,
            // The write failed halfway, so some of the records may be on the disk.
            Self::Append(AppendError::Io(_)) => Outcome::Unknown,
            Self::Coordinator(_) | Self::Append(_) | Self::Unusable(_) | Self::Read(_) => Outcome::NotApplied,
            Self::Tier(_) | Self::TierTimeout | Self::NoBucket(_) => Outcome::NotApplied,
            _ => self.code().outcome(),
        }
    }

    /// Returns the partition's leader and leader epoch, if the error names them.
    pub fn leader(&self) -> Option<(BrokerId, LeaderEpoch)> {
        match *self {
            Self::NotLeader { leader, leader_epoch } => leader.map(|leader| (leader, leader_epoch)),
            Self::FencedLeaderEpoch { leader, current, .. } => leader.map(|leader| (leader, current)),
            _ => None,
        }
    }

    /// Returns the first and the last offset that can be asked for, if the error names them.
    pub fn valid_offsets(&self) -> Option<(Offset, Offset)> {
        match *self {
            Self::OffsetOutOfRange { start, end, .. } | Self::LogTruncated { start, end, .. } => Some((start, end)),
            Self::Log(LogError::OffsetOutOfRange { start, end, .. })
            | Self::Fetch(FetchError::OffsetOutOfRange { start, end, .. })
            | Self::Read(ReadError::OffsetOutOfRange { start, end, .. }) => Some((start, end)),
            Self::CorruptForRepair { range, log_end } => Some((range.end, log_end)),
            _ => None,
        }
    }
}

/// Describes the failure of a request to one partition.
pub fn partition_error(error: &PartitionError, image: &ClusterImage) -> RequestError {
    RequestError {
        code: error.code(),
        message: error.to_string(),
        outcome: error.outcome(),
        leader: error.leader().map(|leader| current_leader(image, leader)),
        valid_offsets: error.valid_offsets(),
    }
}

/// Names the leader of a partition, with the address at which clients reach it.
pub fn current_leader(image: &ClusterImage, (leader, leader_epoch): (BrokerId, LeaderEpoch)) -> CurrentLeader {
    let endpoint = image.broker(leader).map(|broker| &broker.client_endpoint);
    CurrentLeader {
        node_id: leader.get().into(),
        host: endpoint.map(|endpoint| endpoint.host.clone()).unwrap_or_default(),
        port: endpoint.map_or(0, |endpoint| endpoint.port),
        leader_epoch,
    }
}
