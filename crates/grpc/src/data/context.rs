//! The parts of a broker that the Data service and its streams use.

use std::sync::Arc;

use highwater_broker::clients::Clients;
use highwater_broker::quotas::QuotaMeter;
use highwater_broker::{BrokerMetrics, BrokerParts, RecordRequests};
use highwater_replica::{Clock, Partitions};
use highwater_settings::Limits;
use tokio_util::sync::CancellationToken;

/// See the [module](self).
pub(crate) struct DataContext {
    pub records: Arc<RecordRequests>,
    /// For the metadata by which errors name leaders.
    pub partitions: Arc<Partitions>,
    pub limits: Limits,
    pub quotas: Arc<QuotaMeter>,
    pub clients: Arc<Clients>,
    pub clock: Clock,
    pub metrics: Arc<BrokerMetrics>,
    pub stopping: CancellationToken,
}

impl DataContext {
    pub(crate) fn of(parts: &BrokerParts) -> Self {
        Self {
            records: Arc::clone(&parts.records),
            partitions: Arc::clone(&parts.replicas.partitions),
            limits: parts.config.limits.clone(),
            quotas: Arc::clone(&parts.quotas),
            clients: Arc::clone(&parts.clients),
            clock: parts.replicas.clock.clone(),
            metrics: Arc::clone(&parts.metrics),
            stopping: parts.replicas.tasks.stopping.clone(),
        }
    }
}
