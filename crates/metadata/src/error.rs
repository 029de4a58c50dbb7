//! Errors of commands. A command that fails has changed nothing.

use highwater_types::{
    BrokerEpoch, BrokerId, ControllerId, ErrorCode, FeatureLevel, LeaderEpoch, MetadataVersion, PartitionEpoch,
    TopicId, TopicPartition,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(tag = "error", rename_all = "snake_case")]
pub enum CommandError {
    #[error("this cluster is {found} already and can't become {asked}")]
    ClusterExists { asked: String, found: String },
    #[error("the cluster has not been created yet; try again")]
    NoCluster,
    #[error(
        "broker {broker} has data of cluster {found}, and this is cluster {cluster}: it was pointed at the wrong \
         controllers or the wrong data directory, or all controllers have lost their disks (see \
         docs/runbooks/restore-controllers.md)"
    )]
    WrongCluster { broker: BrokerId, found: String, cluster: String },
    #[error(
        "broker {broker} uses version {known} of the metadata, and the controllers have another history since version \
         {restored_at}: their metadata was restored from an older copy, so the broker has to restart"
    )]
    OtherMetadata { broker: BrokerId, known: MetadataVersion, restored_at: MetadataVersion },
    #[error(
        "another process is registered as broker {broker} (broker epoch {broker_epoch}) and may still run; if it is \
         gone, registering succeeds soon, and otherwise each broker needs its own id"
    )]
    DuplicateRegistration { broker: BrokerId, broker_epoch: BrokerEpoch },
    #[error(
        "this process ran at the same time as broker {broker}, with other data directories, so the id stays reserved \
         for that broker; set another broker.id, or to replace the broker, start this process again {wait_s} s after \
         it has stopped"
    )]
    BrokerIdReserved { broker: BrokerId, wait_s: u64 },
    #[error(
        "the cluster has feature level {level}, and the build of broker {broker} supports only level {supported}: \
         start the broker with a newer build"
    )]
    BrokerTooOld { broker: BrokerId, supported: FeatureLevel, level: FeatureLevel },
    #[error(
        "the upgrade can't be finalized until all nodes support feature level {level}; upgrade and start these nodes, \
         and try again: {}",
        nodes.join(", ")
    )]
    UpgradeNeeded { level: FeatureLevel, nodes: Vec<String> },
    #[error(
        "this change needs feature level {needed}, and the cluster has level {level}; once all nodes run the new \
         release, run `highwater cluster finalize-upgrade`"
    )]
    UpgradeNotFinalized { needed: FeatureLevel, level: FeatureLevel },
    #[error("broker {broker} is not registered")]
    UnknownBroker { broker: BrokerId },
    #[error("broker {broker} has broker epoch {current} now, and the request comes from broker epoch {asked}")]
    StaleBrokerEpoch { broker: BrokerId, asked: BrokerEpoch, current: BrokerEpoch },
    #[error(
        "broker {broker} was removed from the cluster while this process ran; if the broker is still needed, restart \
         it and run `highwater cluster undrain {broker}`"
    )]
    BrokerRemoved { broker: BrokerId },
    #[error("the producer ids are exhausted")]
    NoProducerIds,
    #[error("broker {broker} is shutting down")]
    ShuttingDown { broker: BrokerId },

    #[error("unknown topic {name:?}")]
    UnknownTopic { name: String },
    #[error("unknown topic id {topic}; it may have been deleted")]
    UnknownTopicId { topic: TopicId },
    #[error("there is no partition {partition}: the topic has {partitions} partitions, numbered from 0")]
    UnknownPartition { partition: TopicPartition, partitions: usize },

    #[error("broker {broker} does not lead {partition}; {} does", leader_text(*.leader))]
    NotLeader { partition: TopicPartition, broker: BrokerId, leader: Option<BrokerId> },
    #[error("{partition} is in leader epoch {current}, and the request comes from the older epoch {asked}")]
    FencedLeaderEpoch { partition: TopicPartition, asked: LeaderEpoch, current: LeaderEpoch },
    #[error("{partition} is in leader epoch {current}, and the request comes from the newer epoch {asked}; try again")]
    UnknownLeaderEpoch { partition: TopicPartition, asked: LeaderEpoch, current: LeaderEpoch },
    #[error("{partition} is at partition epoch {current}, and the proposal is based on the state at epoch {asked}")]
    StalePartitionEpoch { partition: TopicPartition, asked: PartitionEpoch, current: PartitionEpoch },
    #[error("broker {broker} can't be in the ISR of {partition}: {why}")]
    IneligibleReplica { partition: TopicPartition, broker: BrokerId, why: Ineligible },
    #[error("the proposed ISR of {partition} is invalid: {why}")]
    InvalidIsr { partition: TopicPartition, why: String },

    #[error("{partition} has no move of replicas to cancel")]
    NoReassignment { partition: TopicPartition },
    #[error("the replicas of {partition} can't be changed: {why}")]
    InvalidReplicas { partition: TopicPartition, why: String },
    #[error("the planned move of {partition} is rejected, because {why}; plan it again")]
    OutdatedPlan { partition: TopicPartition, why: String },
    #[error("broker {broker} can't be unregistered: {why}")]
    BrokerInUse { broker: BrokerId, why: String },

    #[error("topic {name:?} already exists")]
    TopicExists { name: String },
    #[error("{message}")]
    InvalidTopicName { message: String },
    #[error(
        "topic {name:?} is internal: clients can read it and set its min.insync.replicas and unclean.leader.election, \
         but can't create, delete or otherwise change it"
    )]
    InternalTopic { name: String },
    #[error("{message}")]
    InvalidConfig { message: String },
    #[error("{message}")]
    InvalidPartitionCount { message: String },
    #[error("{message}")]
    InvalidReplicationFactor { message: String },
    #[error("{message}")]
    InvalidAssignment { message: String },
    #[error("{message}")]
    InvalidRequest { message: String },
    #[error("{message}")]
    MetadataFull { message: String },
    #[error("the command was rejected because of a bug, and has changed nothing: in {partition}, {why}")]
    BrokenInvariant { partition: TopicPartition, why: String },

    #[error("unknown controller {controller}")]
    UnknownController { controller: ControllerId },
    #[error("user {user:?} has no such credential")]
    UnknownUser { user: String },
}

/// The reason why a replica can't join or stay in an ISR.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ineligible {
    #[error("it is fenced")]
    Fenced,
    #[error("it is shutting down")]
    ShuttingDown,
    #[error("it has restarted since it was seen to be in sync")]
    Restarted,
    #[error("the proposal does not state its broker epoch")]
    NoBrokerEpoch,
    #[error("its data there is corrupt or offline")]
    Unusable,
}

fn leader_text(leader: Option<BrokerId>) -> String {
    leader.map_or_else(|| "nobody".to_owned(), |leader| format!("broker {leader}"))
}

impl CommandError {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::ClusterExists { .. } | Self::OutdatedPlan { .. } => ErrorCode::Conflict,
            Self::NoCluster => ErrorCode::ControllerNotAvailable,
            // A broker of any build ends if its registration is rejected with this code.
            Self::WrongCluster { .. }
            | Self::BrokerTooOld { .. }
            | Self::UpgradeNeeded { .. }
            | Self::UpgradeNotFinalized { .. }
            | Self::InvalidIsr { .. }
            | Self::InvalidRequest { .. }
            | Self::BrokerInUse { .. } => ErrorCode::InvalidRequest,
            Self::OtherMetadata { .. } => ErrorCode::LogTruncated,
            Self::DuplicateRegistration { .. } | Self::BrokerIdReserved { .. } => {
                ErrorCode::DuplicateBrokerRegistration
            }
            Self::UnknownBroker { .. } => ErrorCode::UnknownBroker,
            Self::StaleBrokerEpoch { .. } | Self::BrokerRemoved { .. } => ErrorCode::StaleBrokerEpoch,
            Self::BrokenInvariant { .. } => ErrorCode::Internal,
            Self::MetadataFull { .. } => ErrorCode::PolicyViolation,
            Self::NoProducerIds => ErrorCode::Unsupported,
            Self::ShuttingDown { .. } => ErrorCode::BrokerShuttingDown,
            Self::UnknownTopic { .. } => ErrorCode::UnknownTopic,
            Self::UnknownUser { .. } => ErrorCode::UnknownUser,
            Self::UnknownTopicId { .. } => ErrorCode::UnknownTopicId,
            Self::UnknownPartition { .. } => ErrorCode::UnknownPartition,
            Self::NotLeader { .. } => ErrorCode::NotLeader,
            Self::FencedLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
            Self::UnknownLeaderEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
            Self::StalePartitionEpoch { .. } => ErrorCode::InvalidUpdateVersion,
            Self::IneligibleReplica { .. } => ErrorCode::IneligibleReplica,
            Self::TopicExists { .. } => ErrorCode::TopicAlreadyExists,
            Self::InvalidTopicName { .. } | Self::InternalTopic { .. } => ErrorCode::InvalidTopicName,
            Self::InvalidConfig { .. } => ErrorCode::InvalidConfig,
            Self::InvalidPartitionCount { .. } => ErrorCode::InvalidPartitionCount,
            Self::InvalidReplicationFactor { .. } => ErrorCode::InvalidReplicationFactor,
            Self::InvalidAssignment { .. } | Self::InvalidReplicas { .. } => ErrorCode::InvalidReplicaAssignment,
            Self::NoReassignment { .. } => ErrorCode::NoReassignmentInProgress,
            Self::UnknownController { .. } => ErrorCode::UnknownController,
        }
    }
}
