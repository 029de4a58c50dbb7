//! The requests that clients can send to a broker, in the broker's own types.
//!
//! A protocol decodes a request, calls one function here, and encodes the result. The crates `highwater-grpc` and
//! `highwater-kafka-server` do so. This module knows neither of them.
//!
//! Every function takes the [`Caller`]: access control is decided here, once for all protocols.

mod access;
mod admin;
mod cluster;
mod cordon;
mod deadlines;
mod group_configs;
mod groups;
mod insight;
mod local;
pub mod names;
mod open_produce;
mod partition_quota;
mod queues;
mod reassignment;
mod transactions;
mod users;

use std::sync::Arc;

pub use highwater_coordination::transaction::ConnectionNumber;
use highwater_coordination::{group, transaction};
use highwater_diagnostics::ResourceKind;
use highwater_env::Entropy;
use highwater_limits::LogLimiter;
use highwater_replica::Partitions;
use highwater_replica::partition::Verifier;
pub use highwater_storage::ProducerDescription;
use highwater_types::{BrokerId, ErrorCode, RequestError};
pub use highwater_views::{MovingPartition, PartitionDescription};

pub use self::access::{DescribedCredential, DescribedUser};
pub use self::admin::{
    AdminRequests, AlterTopic, CreateTopic, LocalPartitions, OtherBrokers, PartitionResults, TopicToDelete,
    topic_config_entries,
};
pub use self::cluster::{BrokerLogDirs, LogDir};
pub use self::deadlines::Deadlines;
pub use self::group_configs::AlterGroupConfigs;
pub use self::groups::coordinator_of;
pub use self::groups::{CommitOffsets, CommitResults, FetchOffsets, FetchedOffsets, FoundCoordinator, JoinResult};
pub use self::insight::{InsightRequests, SelfReport};
pub use self::open_produce::{CompletedProduceRequest, OpenProduceRequest, OpenProduceRequests};
pub use self::partition_quota::PartitionQuota;
pub use self::reassignment::{ReassignmentResults, ReplicaTargets};
pub use self::transactions::{AddPartitions, EndTransaction, InitTransactionalProducer, ListedTransactions};
use crate::access::AccessControl;
pub use crate::access::Caller;
use crate::clients::Clients;
pub use crate::controller_link::{Quorum, QuorumMember};
use crate::coordinator::{CallError, Coordinators, call_error};
use crate::error::unexpected_response;
use crate::mirrors::MirrorsLink;

/// Requests about groups and transactions that this broker coordinates.
pub struct CoordinatorRequests {
    partitions: Arc<Partitions>,
    access: Arc<AccessControl>,
    clients: Arc<Clients>,
    partitions_per_request_max: usize,
    coordinators: Arc<Coordinators>,
    /// Asks the coordinators of transactions.
    verifier: Arc<dyn Verifier>,
    /// Creates member ids.
    entropy: Arc<dyn Entropy>,
    /// Decides when members may join a group that comes from another cluster.
    mirrors: MirrorsLink,
    /// Limits the warnings about new groups and transactional ids that are rejected.
    full_warnings: LogLimiter,
}

impl CoordinatorRequests {
    pub(crate) fn new(
        partitions: Arc<Partitions>,
        access: Arc<AccessControl>,
        clients: Arc<Clients>,
        partitions_per_request_max: usize,
        coordinators: Arc<Coordinators>,
        verifier: Arc<dyn Verifier>,
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        Self {
            partitions,
            access,
            clients,
            partitions_per_request_max,
            mirrors: MirrorsLink::default(),
            coordinators,
            verifier,
            entropy,
            full_warnings: LogLimiter::default(),
        }
    }

    pub(crate) fn with_mirrors(self, mirrors: MirrorsLink) -> Self {
        Self { mirrors, ..self }
    }

    /// Returns the id of this broker.
    pub fn broker(&self) -> BrokerId {
        self.partitions.me()
    }

    /// Rejects a request for more partitions than the limit allows.
    fn check_partition_count(&self, count: usize) -> Result<(), RequestError> {
        let max = self.partitions_per_request_max;
        if count > max {
            return Err(RequestError::invalid(format!("{count} partitions in one request; at most {max} are allowed")));
        }
        Ok(())
    }

    fn access(&self) -> &AccessControl {
        &self.access
    }

    fn group_error(&self, error: CallError<group::Error>) -> RequestError {
        self.warn_if_full(call_error(error, &self.partitions.image(), group::Error::code))
    }

    fn transaction_error(&self, error: CallError<transaction::Error>) -> RequestError {
        self.warn_if_full(call_error(error, &self.partitions.image(), transaction::Error::code))
    }

    /// Remembers the error of a member or a producer, so that operators can see it.
    fn note_error(&self, caller: &Caller, kind: ResourceKind, resource: &str, error: &RequestError) {
        self.clients.note_error(caller, error.code, kind, resource, &error.message);
    }

    /// Logs that a coordinator is full, because most responses of Kafka's protocol have no field for the message.
    fn warn_if_full(&self, error: RequestError) -> RequestError {
        if error.code == ErrorCode::CoordinatorFull
            && let Some(held_back) = self.full_warnings.admit()
        {
            tracing::warn!(held_back, "{}", error.message);
        }
        error
    }
}
