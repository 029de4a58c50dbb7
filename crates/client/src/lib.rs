//! The client library for Highwater clusters.
//!
//! - [`Client`] connects to a cluster through any of its brokers, and follows the cluster's metadata.
//! - [`Producer`] sends records, in batches, to the leaders of their partitions. Each record has a [`Delivery`], which
//!   resolves to the record's offset or to an error. The error says whether the outcome is known.
//! - [`TransactionalProducer`] sends records in transactions. All records of a transaction, and the consumed offsets
//!   that belong to it, take effect together or not at all.
//! - [`Consumer`] reads the partitions that the application assigns to it. It fetches ahead, and reports a truncated
//!   log.
//! - [`GroupConsumer`] is a member of a consumer group, whose coordinator divides the partitions among the members.
//! - [`QueueWorker`] is a member of a queue, which Kafka calls a share group. It locks single records, and accepts,
//!   releases or rejects each [`QueueDelivery`].
//! - [`Admin`] manages topics, groups, transactions, users, their permissions ([`Acl`]) and the cluster. It also
//!   explains what is wrong ([`Admin::explain`]).
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use highwater_client::{Client, ProducerConfig, ProducerRecord};
//!
//! let client = Client::connect("127.0.0.1:9092").await?;
//! let producer = client.producer(ProducerConfig::default())?;
//! let delivery = producer.send(ProducerRecord::new("orders").key("k").value("v")).await?;
//! println!("at {:?}", delivery.await?.offset);
//! # Ok(()) }
//! ```
//!
//! Configurations begin with their defaults, and have a setter for each field, as in
//! `ProducerConfig::default().acks(Acks::Leader)`. Configurations and errors are `#[non_exhaustive]`, so that later
//! versions can add settings and variants.
//!
//! Network, clock and randomness come from `highwater_env`, so that clients also run in a simulation.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![warn(missing_docs)]

mod admin;
mod bootstrap;
mod call;
mod channels;
mod client;
mod connector;
mod consumer;
mod coordinator;
mod deadline;
mod epochs;
mod error;
mod metadata;
mod missing_topics;
mod offsets;
mod producer;
mod queue;
mod read_memory;
mod rejection_log;
mod relayed;
mod setters;

pub use admin::{
    Admin, AffectedTopic, BrokerCheck, ClusterAlteration, ClusterCheck, ClusterConfigEntry, ClusterDescription,
    ControllerCheck, ControllerDescription, CutOverOptions, DataDirContents, EventFilter, FinalizedUpgrade,
    GroupAlteration, GroupConfigEntry, GroupDescription, GroupListing, GroupProtocol, HangingTransaction,
    MemberDescription, MirrorAlteration, MovePlan, NewMirror, NewTopic, PartitionLag, ProducerDescription,
    QueuePartition, QuotaDescription, ReplicaLocation, ReplicaMove, RestoredCluster, Subject, TopicAlteration,
    TopicConfigEntry, TransactionDescription, UserDescription,
};
pub use bootstrap::parse_address;
pub use client::{Client, ClientBuilder};
pub use consumer::{
    Assignor, BoundedRead, CommittedOffset, Consumer, ConsumerConfig, ConsumerRecord, DeletedOffsets, GroupCommitter,
    GroupConfig, GroupConsumer, GroupMetadata, NoListener, OffsetReset, OffsetToCommit, PartitionProgress, PollLimit,
    Position, RebalanceListener, StallTimeout, StalledPartition, StartAt, Subscription,
};
pub use error::{
    AcknowledgeError, AdminError, CommitError, ConnectError, ConsumeError, FlushError, InvalidSetting, ProduceError,
    TransactionError,
};
pub use highwater_record::{Compression, Header};
pub use highwater_security::{
    Acl, AclError, AclFilter, AclValueError, CLUSTER_NAME, Operation, PatternFilter, PatternType, Permission,
    Principal, PrincipalError, QuotaEntity, QuotaError, QuotaKey, ResourceType, ScramMechanism,
};
#[cfg(feature = "tls")]
pub use highwater_tls::{CertificateFiles, ClientTls};
pub use highwater_types::backup::{
    BackedUpRecords, BackedUpTopic, Backup, FlushProgress, PendingUpload, RestoreOptions, RestoredPartition,
    RestoredTopic, TakeOverOptions,
};
pub use highwater_types::share::{Intervention, QueueCounters, QueueStatus, RecordState, UnfinishedRecord};
pub use highwater_types::{
    BrokerId, ControllerId, DataDirId, ErrorCode, HostPort, IsolationLevel, LeaderEpoch, MoveReason, Offset, OffsetAt,
    Outcome, PartitionId, TierProblem, TierProblemKind, TierStatus, TimestampMs, TopicId, TopicName, TopicPartition,
};
pub use highwater_views::{
    Activity, BrokerActivity, BrokerStatus, ClientActivity, ClusterEvent, ConfigEntry, DataDirCheck, Explanation,
    Finding, GroupActivity, LagCheck, MirrorGroupState, MirrorGroupStatus, MirrorLoss, MirrorLossKind,
    MirrorPartitionStatus, MirrorPlan, MirrorStatus, MirrorStep, MirrorTopicState, MirrorTopicStatus,
    MirrorVerification, MovingPartition, PartitionDescription, PlannedMirrorTopic, ReplicaProgress, Severity,
    StopBlocker, TopicActivity,
};
pub use metadata::{BrokerMetadata, ClusterMetadata, PartitionMetadata, TopicMetadata};
pub use offsets::TimestampedOffset;
pub use producer::{
    Acks, Delivery, PartitionNumber, Partitioner, Partitioning, Placement, Producer, ProducerConfig, ProducerRecord,
    RecordMetadata, TopicRef, Transaction, TransactionalConfig, TransactionalProducer,
};
pub use queue::{Confirmation, QueueConfig, QueueDelivery, QueueWorker};
pub use tonic::async_trait;
#[doc(hidden)]
pub use {
    connector::LocalCalls,
    producer::{BatchWriter, WrittenBatch},
};
