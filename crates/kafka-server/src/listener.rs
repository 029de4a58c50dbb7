//! The listeners, and the state that the connections of a listener share.

use std::sync::Arc;

use futures::future::BoxFuture;
use highwater_broker::BrokerApi;
use highwater_broker::controller_link::Isolation;
use highwater_limits::LogLimiter;
use highwater_metadata::{BrokerState, ClusterImage};
use highwater_settings::KafkaSettings;
use highwater_transport::GuardedIo;
use highwater_types::{BrokerId, HostPort};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use crate::apis::fetch::session::FetchSessions;
use crate::apis::share::ShareSessions;
use crate::connection;
use crate::descriptions::Descriptions;
use crate::metrics::KafkaMetrics;

/// The connections of one listener that speak Kafka's protocol.
pub struct KafkaConnections {
    /// The name of the listener.
    pub name: String,
    /// New connections. The channel ends when the broker stops.
    pub connections: mpsc::Receiver<GuardedIo>,
    /// The address at which clients reach the listener.
    pub advertised: HostPort,
}

/// The state that all connections of one listener share.
pub(crate) struct KafkaListener {
    pub api: BrokerApi,
    pub config: KafkaSettings,
    /// The fetch sessions of this broker. All listeners share them.
    pub fetch_sessions: Arc<FetchSessions>,
    /// The share sessions of this broker. All listeners share them.
    pub share_sessions: Arc<ShareSessions>,
    /// The turns in which large Metadata responses are built. All listeners share them.
    pub metadata_turns: Arc<Semaphore>,
    pub descriptions: Arc<Descriptions>,
    /// The metrics of this broker. All listeners share them.
    pub metrics: Arc<KafkaMetrics>,
    /// Limits the log lines about clients of this listener.
    pub client_warnings: LogLimiter,
    /// Clients are told the addresses that brokers advertise under this name.
    pub name: Arc<str>,
}

impl KafkaListener {
    /// Returns the address at which clients of this listener reach `broker`.
    pub(crate) fn endpoint_of<'a>(&self, broker: &'a BrokerState) -> Option<&'a HostPort> {
        broker.listener(&self.name)
    }

    /// Returns the address at which clients of this listener reach `broker`. Returns `None` if the broker is fenced.
    pub(crate) fn online_endpoint<'a>(&self, image: &'a ClusterImage, broker: BrokerId) -> Option<&'a HostPort> {
        image.broker(broker).filter(|broker| !broker.fenced).and_then(|broker| self.endpoint_of(broker))
    }
}

/// Serves Kafka clients on all listeners. Returns once the broker stops and each request that was begun has its
/// response. If the future is dropped, all connections end immediately.
pub fn serve(api: BrokerApi, listeners: Vec<KafkaConnections>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let reported_count = Arc::clone(&api.records.session_partitions);
        let fetch_sessions = Arc::new(FetchSessions::new(api.config.limits.fetch_partitions_max, reported_count));
        let share_sessions = Arc::default();
        let workers = tokio::runtime::Handle::current().metrics().num_workers();
        let descriptions = Arc::new(Descriptions::new(api.config.limits.unsent_bytes_max / 2));
        let metadata_turns = Arc::new(Semaphore::new(workers.div_ceil(2)));
        let metrics = Arc::new(KafkaMetrics::new(listeners.iter().map(|listener| listener.name.as_str())));
        let scraped = Arc::clone(&metrics);
        // A broker calls `serve` once, so nothing is set yet.
        let _ = api.metrics.kafka.set(Box::new(move |page| scraped.write_to(page)));
        let mut accepting = JoinSet::new();
        for KafkaConnections { name, connections, advertised } in listeners {
            // `bootstrap.servers` is the setting of Kafka clients that needs this address.
            tracing::info!(listener = name, bootstrap.servers = %advertised, "serving Kafka clients and gRPC clients");
            let listener = Arc::new(KafkaListener {
                api: api.clone(),
                config: api.config.kafka.clone(),
                fetch_sessions: Arc::clone(&fetch_sessions),
                share_sessions: Arc::clone(&share_sessions),
                descriptions: Arc::clone(&descriptions),
                metadata_turns: Arc::clone(&metadata_turns),
                metrics: Arc::clone(&metrics),
                client_warnings: LogLimiter::default(),
                name: name.into(),
            });
            accepting.spawn(accept_connections(listener, connections));
        }
        while accepting.join_next().await.is_some() {}
    })
}

/// Serves each new connection in a task of its own. Returns once the broker stops and all connections have ended.
///
/// A broker whose metadata is stale closes all connections, also new ones. No error code sends a client away: it would
/// ask this broker for metadata again, because clients prefer a connection that they have.
async fn accept_connections(listener: Arc<KafkaListener>, mut connections: mpsc::Receiver<GuardedIo>) {
    let mut open = JoinSet::new();
    let mut isolation = listener.api.link.isolation();
    isolation.mark_changed();
    let mut is_stale = false;
    loop {
        listener.metrics.set_open_connections(&listener.name, open.len());
        tokio::select! {
            biased;
            () = listener.api.stopping.cancelled() => break,
            Ok(()) = isolation.changed() => {
                is_stale = isolation.borrow_and_update().is_some_and(Isolation::has_stale_metadata);
                if is_stale {
                    open.abort_all();
                }
            }
            // Removes a connection that has ended from the set.
            Some(_) = open.join_next(), if !open.is_empty() => {}
            accepted = connections.recv() => match accepted {
                Some(io) if is_stale => drop(io),
                Some(io) => _ = open.spawn(connection::serve(io, Arc::clone(&listener))),
                None => break,
            },
        }
    }
    while open.join_next().await.is_some() {
        listener.metrics.set_open_connections(&listener.name, open.len());
    }
}
