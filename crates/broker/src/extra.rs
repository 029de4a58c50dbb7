//! The interfaces for what other crates add to a broker: more gRPC services, the server for Kafka's protocol, and the
//! check of tokens.

use std::sync::Arc;

use futures::future::BoxFuture;
use highwater_security::{Authorizer, UsageMeter};
use highwater_types::HostPort;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::api::BrokerApi;
use crate::authentication::TokenVerifier;
use crate::connections::GuardedIo;

/// The facts about the broker that additional gRPC services need.
#[derive(Clone)]
pub struct ServiceContext {
    /// The port on which the broker listens for other nodes. A service in this process is a client of the broker there,
    /// and may do everything.
    pub internal_port: u16,
    /// Says what the clients of the services may do. The extensions of each request have the client's
    /// [`ClientIdentity`](highwater_security::ClientIdentity).
    pub access: Arc<dyn Authorizer>,
    /// Charges the clients of the services for the bytes that they send and receive.
    pub quotas: Arc<dyn UsageMeter>,
    /// Cancelled as the first step of a shutdown, while the broker still leads and serves. Streams should end then,
    /// so that their clients go to other brokers.
    pub ending: CancellationToken,
    /// The broker traces requests.
    pub traces_requests: bool,
}

/// The connections of one listener that speak Kafka's protocol.
pub struct KafkaConnections {
    pub name: String,
    /// New connections. The channel ends when the broker stops.
    pub connections: mpsc::Receiver<GuardedIo>,
    /// The address at which clients reach the listener.
    pub advertised: HostPort,
}

type Mount = Box<dyn FnOnce(Routes, ServiceContext) -> Routes + Send>;
type Serve = Box<dyn FnOnce(BrokerApi, Vec<KafkaConnections>) -> BoxFuture<'static, ()> + Send>;

/// More services for [`Broker::start_with`](crate::Broker::start_with). The default is none.
#[derive(Default)]
pub struct ExtraServices {
    pub(crate) names: Vec<&'static str>,
    mount: Option<Mount>,
    kafka: Option<Serve>,
    pub(crate) tokens: Option<Arc<dyn TokenVerifier>>,
}

impl ExtraServices {
    /// `mount` adds gRPC services. `names` are the names of those services, for health checks.
    pub fn new(names: &[&'static str], mount: impl FnOnce(Routes, ServiceContext) -> Routes + Send + 'static) -> Self {
        Self { names: names.to_vec(), mount: Some(Box::new(mount)), kafka: None, tokens: None }
    }

    /// Adds the server for Kafka's protocol, which gets such connections of all listeners. The future that `serve`
    /// returns runs with the broker. It must end by itself once `core.stopping` is cancelled and all clients have their
    /// answers. If it is dropped, all that it serves must end at once.
    #[must_use]
    pub fn with_kafka(
        self,
        serve: impl FnOnce(BrokerApi, Vec<KafkaConnections>) -> BoxFuture<'static, ()> + Send + 'static,
    ) -> Self {
        Self { kafka: Some(Box::new(serve)), ..self }
    }

    /// Lets clients log in with the tokens that `tokens` accepts. `None`: with no tokens.
    #[must_use]
    pub fn with_tokens(self, tokens: Option<Arc<dyn TokenVerifier>>) -> Self {
        Self { tokens, ..self }
    }

    /// Adds the gRPC services to `routes`. Also returns the future of the server for Kafka's protocol.
    pub(crate) fn mount(
        self,
        routes: Routes,
        context: ServiceContext,
        api: BrokerApi,
        listeners: Vec<KafkaConnections>,
    ) -> (Routes, BoxFuture<'static, ()>) {
        let routes = match self.mount {
            Some(mount) => mount(routes, context),
            None => routes,
        };
        let kafka: BoxFuture<'static, ()> = match self.kafka {
            Some(serve) => serve(api, listeners),
            None => Box::pin(std::future::ready(())),
        };
        (routes, kafka)
    }
}
