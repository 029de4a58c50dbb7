//! gRPC's standard health service.

use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

/// The names that health checks can ask for. The empty name stands for the whole broker.
const SERVICES: [&str; 10] = [
    "",
    "highwater.v1.Data",
    "highwater.v1.Metadata",
    "highwater.v1.Admin",
    "highwater.v1.Coordinator",
    "highwater.v1.Queues",
    "highwater.v1.Insight",
    "highwater.v1.Backups",
    "highwater.v1.ClusterConfigs",
    "highwater.v1.Mirrors",
];

/// Tells health checks whether the broker serves. Clones share the state.
#[derive(Clone)]
pub struct Health {
    reporter: HealthReporter,
    services: Vec<&'static str>,
}

impl Health {
    /// Reports the services of this crate, and those with the names in `more`, as not serving.
    pub async fn new(more: &[&'static str]) -> Self {
        let this = Self { reporter: HealthReporter::new(), services: [&SERVICES, more].concat() };
        this.set_serving(false).await;
        this
    }

    pub async fn set_serving(&self, is_serving: bool) {
        let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        for service in &self.services {
            self.reporter.set_service_status(*service, status).await;
        }
    }

    pub(crate) fn service(&self) -> HealthServer<HealthService> {
        HealthServer::new(HealthService::from_health_reporter(self.reporter.clone()))
    }
}
