//! The service for gRPC clients, `highwater.v1.Records`. It takes and returns plain records through any broker. A
//! client in any language needs only the .proto files. `highwater.v1.Groups` administers groups and queues for such
//! clients.
//!
//! The gateway is a client of the cluster that happens to run inside a broker. It finds leaders by metadata like any
//! other client, and has no log and no decisions of its own. Everything in it is bounded: open calls and streams,
//! records that wait in producers, and records that were read ahead for a slow reader.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![warn(missing_docs)]

mod availability;
mod caller;
mod delivery_ids;
mod error;
mod groups;
mod idempotent;
mod publish;
mod publisher;
mod read;
mod request_budget;
mod responses;
mod server;
mod service;
mod session_memory;
mod stalls;
mod state;
mod subscribe;
mod token_checksum;
mod trace_context;
mod transaction;
mod wire;
mod work;

use std::sync::Arc;

use highwater_client::{BrokerId, LocalCalls};
use highwater_env::Env;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

pub use availability::Availability;
pub use caller::{AutoCreate, ClientControl};
pub use highwater_settings::GatewayLimits;
use server::RecordsService;
use service::Service;
use state::GatewayState;

/// The full names of the services, as health checks and reflection use them.
pub const SERVICE_NAMES: [&str; 2] = ["highwater.v1.Records", "highwater.v1.Groups"];

/// The service, to be mounted into a broker's server.
pub struct Gateway {
    state: Arc<GatewayState>,
    joins_traces: bool,
}

impl Gateway {
    /// Creates the service. `bootstrap` is the address of a broker, preferably of the one that this runs in. The
    /// gateway connects to it with the first call, as a node that acts for its clients. Once `ending` is cancelled,
    /// calls are rejected and streams end with UNAVAILABLE, so that clients go to another broker.
    pub fn new(
        bootstrap: String,
        control: ClientControl,
        limits: GatewayLimits,
        env: Env,
        ending: CancellationToken,
    ) -> Self {
        Self { state: Arc::new(GatewayState::new(bootstrap, control, limits, env, ending)), joins_traces: false }
    }

    /// With `true`, published records get a header with the context of the client's trace, so that brokers and
    /// consumers can join the trace. The default is `false`.
    #[must_use]
    pub fn join_traces(self, joins_traces: bool) -> Self {
        Self { joins_traces, ..self }
    }

    /// Lets the gateway reach the broker that it runs in by function calls, instead of a connection.
    #[must_use]
    pub fn within_broker(self, broker: BrokerId, calls: LocalCalls) -> Self {
        self.state.set_local_broker(broker, calls);
        self
    }

    /// Returns the switch by which the broker sends gRPC clients away.
    pub fn availability(&self) -> Availability {
        self.state.availability.clone()
    }

    /// Returns a function that names the service's budgets, each with its used bytes. It does not keep the service.
    pub fn memory_use(&self) -> impl Fn() -> Vec<(&'static str, usize)> + use<> {
        let state = Arc::downgrade(&self.state);
        move || state.upgrade().map(|state| state.memory_use()).unwrap_or_default()
    }

    /// Adds the services to `routes`.
    pub fn mount(self, routes: Routes) -> Routes {
        let bytes_max = self.state.limits.message_bytes_max;
        let records_max = self.state.limits.records_max;
        let routes = groups::mount(Arc::clone(&self.state), routes);
        routes.add_service(RecordsService::new(Service::new(self.state, self.joins_traces), bytes_max, records_max))
    }
}
