//! Access to the broker for the protocols, which are in other crates: `highwater-grpc`, `highwater-kafka-server` and
//! `highwater-console`.

mod cluster_configs;

use std::sync::Arc;

use highwater_env::Env;
use highwater_metadata::ClusterImage;
use highwater_replica::{Clock, Partitions};
use tokio_util::sync::CancellationToken;

use crate::access::AccessControl;
use crate::authentication::Authentication;
use crate::backup::BackupRequests;
use crate::clients::Clients;
use crate::config::BrokerConfig;
use crate::controller_link::ClusterLink;
use crate::metrics::BrokerMetrics;
use crate::quotas::QuotaMeter;
use crate::records::RecordRequests;
use crate::requests::{AdminRequests, CoordinatorRequests, InsightRequests};
use crate::share::ShareRequests;

/// Everything that a protocol in another crate needs to serve its clients. Cheap to clone.
#[derive(Clone)]
pub struct BrokerApi {
    pub config: Arc<BrokerConfig>,
    pub clock: Clock,
    /// The replicas on this broker. Requests of clients go through `records`, which checks their permissions.
    pub partitions: Arc<Partitions>,
    /// Requests that write and read records.
    pub records: Arc<RecordRequests>,
    /// The sessions of the workers of queues.
    pub shares: Arc<ShareRequests>,
    /// The link to the controllers: registration and metadata.
    pub link: ClusterLink,
    /// Requests about topics, brokers and controllers.
    pub admin: Arc<AdminRequests>,
    /// Restores from the bucket.
    pub backups: Arc<BackupRequests>,
    /// Requests about groups and transactions that this broker coordinates.
    pub coordinator: Arc<CoordinatorRequests>,
    /// Reports that explain the whole cluster.
    pub insight: Arc<InsightRequests>,
    /// Finds out which user a client is.
    pub authentication: Arc<Authentication>,
    /// Says what a user may do.
    pub access: Arc<AccessControl>,
    /// Measures how much clients use.
    pub quotas: Arc<QuotaMeter>,
    /// Notes the traffic and the errors of each client.
    pub clients: Arc<Clients>,
    pub metrics: Arc<BrokerMetrics>,
    pub env: Env,
    /// Cancelled as the first step of a shutdown, while the broker still leads and serves.
    pub ending: CancellationToken,
    /// Cancelled when the broker stops. Streams then accept no more requests, and end soon.
    pub stopping: CancellationToken,
}

impl BrokerApi {
    /// Returns the newest metadata that this broker knows, for the responses to clients. The broker's partitions may
    /// apply it a little later.
    pub fn image(&self) -> Arc<ClusterImage> {
        self.link.image()
    }
}
