//! Starts and stops a broker.
//!
//! Start:
//! 1. Open the data directories, and recover the logs.
//! 2. Listen on all ports.
//! 3. Register with the controllers. They unfence the broker once its partitions have applied the metadata.
//!
//! Stop:
//! 1. Move leadership to other brokers.
//! 2. End all streams.
//! 3. Sync and close every log, and write the clean-shutdown marker.
//! 4. Close the link to the controllers.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_broker::authentication::TokenVerifier;
use highwater_broker::controller_link::{ClusterLink, LinkConfig};
use highwater_broker::quotas::ServiceQuotas;
use highwater_broker::{BrokerApi, BrokerConfig, BrokerParts, BrokerScrape, Fatal, FatalSignal, StartError};
use highwater_env::{Env, Listener, ListenerRole};
use highwater_gateway::{Availability, ClientControl, Gateway};
use highwater_grpc::{GrpcBrokers, Health, client_routes, local_calls, node_routes, start_servers};
use highwater_kafka_server::KafkaConnections;
use highwater_metadata::{DEFAULT_LISTENER, NODES_LISTENER, NamedEndpoint};
use highwater_mirror::{MirrorService, SourceDirectory};
use highwater_replica::{LastRun, LogsNotClosed, Tasks};
use highwater_storage::Disk;
use highwater_transport::{ConnectionLimiter, ConnectionRouter, GrpcConnections};
use highwater_types::{BrokerEpoch, HostPort};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Time without an active controller after which a stopping broker no longer tries to move its leadership away. An
/// election takes less time, so all controllers are probably stopping too.
const SHUTDOWN_WITHOUT_CONTROLLER_MAX: Duration = Duration::from_millis(1200);
/// Time for producers to hear if their last records are committed.
const OUTCOMES_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for connections to end after all their requests got a response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings that have the addresses on which a broker listens.
const LISTEN: &str = "broker.listen";
const INTERNAL_LISTEN: &str = "broker.internal_listen";
const FURTHER_LISTENERS: &str = "kafka.listeners";

/// Starts brokers.
///
/// The methods return boxed futures, so that their code is compiled once, in this crate. An `async fn` is compiled
/// again in each crate that awaits it, which would be a whole broker for each program and each test.
pub(crate) struct Broker;

/// A running broker.
pub(crate) struct BrokerHandle {
    api: BrokerApi,
    scrape: BrokerScrape,
    connections: Arc<ConnectionLimiter>,
    port: u16,
    pub internal_port: u16,
    tasks: Tasks,
    fatal: FatalSignal,
    /// The gRPC servers for clients and for nodes, and the server for Kafka's protocol.
    servers: Vec<JoinHandle<()>>,
    stop_accepting: CancellationToken,
    health: Health,
}

impl Broker {
    /// Checks that the broker can listen on its ports. Does not keep them: until the logs are recovered, clients are to
    /// be rejected, and not to wait for a response.
    pub fn check_ports(config: &BrokerConfig, env: &Env) -> BoxFuture<'static, Result<(), StartError>> {
        let further = config.listeners.iter().map(|named| (FURTHER_LISTENERS, named.listen.clone()));
        let own = [(LISTEN, config.settings.listen.clone()), (INTERNAL_LISTEN, config.settings.internal_listen())];
        let addresses: Vec<(&'static str, HostPort)> = own.into_iter().chain(further).collect();
        let env = env.clone();
        Box::pin(async move {
            let mut bound = Vec::with_capacity(addresses.len());
            for (setting, at) in addresses {
                bound.push(bind(&env, ListenerRole::Nodes, setting, &at).await?);
            }
            Ok(())
        })
    }

    /// Starts a broker. Returns once its logs are recovered and it listens. Wait for [`BrokerHandle::ready`] before
    /// you use it. Clients can authenticate with the tokens that `tokens` accepts.
    pub fn start(
        config: BrokerConfig,
        env: Env,
        disk: Arc<dyn Disk>,
        tokens: Option<Arc<dyn TokenVerifier>>,
        sources: Arc<dyn SourceDirectory>,
    ) -> BoxFuture<'static, Result<BrokerHandle, StartError>> {
        Box::pin(Self::serve(config, env, disk, tokens, sources))
    }

    async fn serve(
        config: BrokerConfig,
        env: Env,
        disk: Arc<dyn Disk>,
        tokens: Option<Arc<dyn TokenVerifier>>,
        sources: Arc<dyn SourceDirectory>,
    ) -> Result<BrokerHandle, StartError> {
        let (parts, last_run, events) = BrokerParts::open(config, &env, &disk).await?;
        let ports = Ports::bind(&parts.config, &env).await?;
        let port = ports.clients.port();
        let internal_port = ports.nodes.port();
        let link_config = link_config(&parts, &ports, last_run);
        let stop_accepting = CancellationToken::new();
        let (grpc_connections, kafka_connections) = ports.accept(&parts, &stop_accepting);
        let link = ClusterLink::start(link_config, env.clone());
        let others = Arc::new(GrpcBrokers::new(link.peers().clone()));
        let joined = parts.join_cluster(&link, events, others, tokens, &env)?;
        let health = Health::new(&highwater_gateway::SERVICE_NAMES).await;
        let api = joined.api.clone();
        let coordinators = Arc::clone(&joined.coordinators);
        let mirrors = MirrorService::start(api.clone(), coordinators, sources, &parts.replicas.tasks, &parts.mirrors);
        let for_nodes = node_routes(&parts, &joined, &mirrors, &health);
        let own_broker = Arc::new(local_calls(for_nodes.clone(), stop_accepting.clone()));
        let gateway = gateway(&api, internal_port).within_broker(api.config.settings.id, own_broker);
        let _ = api.metrics.gateway_memory.set(Box::new(gateway.memory_use()));
        parts.replicas.tasks.spawn(report_health(api.clone(), health.clone(), gateway.availability()));
        let for_clients = gateway.mount(client_routes(&parts, &api, &mirrors, &health));
        let authentication = Arc::clone(&api.authentication);
        let grpc = start_servers(grpc_connections, for_clients, for_nodes, &parts, authentication, &stop_accepting);
        let kafka = tokio::spawn(highwater_kafka_server::serve(api.clone(), kafka_connections));
        let tasks = parts.replicas.tasks;
        tracing::info!(broker = %api.config.settings.id, port, "the broker listens for connections");
        let scrape = joined.scrape;
        let fatal = parts.fatal;
        let servers = grpc.into_iter().chain([kafka]).collect();
        let connections = parts.connections;
        Ok(BrokerHandle {
            api,
            scrape,
            connections,
            port,
            internal_port,
            tasks,
            fatal,
            servers,
            stop_accepting,
            health,
        })
    }
}

impl BrokerHandle {
    /// Returns the port that the broker listens on.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the address at which this process reaches the broker as another node does.
    pub fn own_address(&self) -> String {
        own_address(&self.api.config, self.internal_port)
    }

    /// Waits until the broker is registered and unfenced. Returns false if it ended before.
    pub async fn ready(&self) -> bool {
        tokio::select! {
            biased;
            _ = self.fatal() => false,
            unfenced = self.api.link.unfenced() => unfenced,
        }
    }

    /// Resolves if the broker can't continue. The process should then call [`BrokerHandle::shutdown`] and end.
    pub async fn fatal(&self) -> Fatal {
        tokio::select! {
            biased;
            fatal = self.api.link.fatal() => Fatal::Cluster(fatal),
            fatal = self.fatal.wait() => fatal,
        }
    }

    /// Returns access to everything that clients can request, without a connection.
    pub fn api(&self) -> &BrokerApi {
        &self.api
    }

    /// Returns access to the broker's metrics. The data directories stay locked while it exists.
    pub fn scrape(&self) -> BrokerScrape {
        self.scrape.clone()
    }

    /// Returns whether clients are connected, and another broker could serve them.
    pub(crate) fn has_clients_that_can_move(&self) -> bool {
        let is_other = |id: &_| *id != self.api.config.settings.id;
        self.connections.count_clients() > 0 && self.api.image().active_brokers().keys().any(is_other)
    }

    /// Stops the broker in the order that the [module](self) describes. Waits for leadership to move away, but no
    /// longer than the configuration says.
    pub fn shutdown(self) -> BoxFuture<'static, Result<(), LogsNotClosed>> {
        Box::pin(self.end_in_order())
    }

    async fn end_in_order(self) -> Result<(), LogsNotClosed> {
        self.api.ending.cancel();
        self.health.set_serving(false).await;
        let was_registered = self.api.link.status().borrow().broker_epoch.is_some();
        let mut is_fatal = false;
        if was_registered {
            let moved = async {
                tokio::select! {
                    biased;
                    _ = self.fatal() => true,
                    () = self.api.link.request_shutdown() => false,
                    () = self.api.link.wait_until_controller_lost(SHUTDOWN_WITHOUT_CONTROLLER_MAX) => {
                        tracing::warn!(
                            "no controller is active, so leadership can't move away from this broker; stopping \
                             anyway"
                        );
                        false
                    }
                }
            };
            match tokio::time::timeout(Duration::from_millis(self.api.config.settings.shutdown_timeout_ms), moved).await
            {
                Ok(fatal) => is_fatal = fatal,
                Err(_) => tracing::warn!("leadership has not moved away in time; stopping anyway"),
            }
        }
        if was_registered && !is_fatal {
            // The new leaders may soon commit the last records of this broker's producers.
            let _ = tokio::time::timeout(OUTCOMES_TIMEOUT, self.api.partitions.wait_for_outcomes()).await;
        }
        self.stop_accepting.cancel();
        self.tasks.stop().await;
        // If another process has taken this broker's place, no clean-shutdown marker may be written.
        let epoch = if is_fatal { BrokerEpoch::NONE } else { self.api.link.broker_epoch() };
        let closed = self.api.partitions.close(epoch).await;
        self.api.link.close().await;
        let mut servers = self.servers;
        let drained = futures::future::join_all(&mut servers);
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            servers.iter().for_each(JoinHandle::abort);
        }
        self.api.access.audit().flush_all();
        tracing::info!(broker = %self.api.config.settings.id, "the broker has stopped");
        closed
    }
}

/// Tells health checks and the gateway whether the broker serves, until its shutdown begins.
async fn report_health(api: BrokerApi, health: Health, gateway: Availability) {
    let mut isolation = api.link.isolation();
    let mut has_started = false;
    loop {
        tokio::select! {
            biased;
            () = api.ending.cancelled() => return health.set_serving(false).await,
            true = api.link.unfenced(), if !has_started => has_started = true,
            Ok(()) = isolation.changed() => {}
        }
        let reason = *isolation.borrow_and_update();
        gateway.set_unavailable(reason.map(|reason| reason.to_string()));
        health.set_serving(has_started && reason.is_none()).await;
    }
}

/// The listeners of a broker. All are bound before any connection is accepted, so that a failed start leaves no task
/// behind.
pub(crate) struct Ports {
    pub clients: Box<dyn Listener>,
    pub nodes: Box<dyn Listener>,
    further: Vec<(NamedEndpoint, Box<dyn Listener>)>,
}

impl Ports {
    pub async fn bind(config: &BrokerConfig, env: &Env) -> Result<Self, StartError> {
        let clients = bind(env, ListenerRole::Clients(DEFAULT_LISTENER), LISTEN, &config.settings.listen).await?;
        let nodes = bind(env, ListenerRole::Nodes, INTERNAL_LISTEN, &config.settings.internal_listen()).await?;
        let mut further = Vec::with_capacity(config.listeners.len());
        for named in &config.listeners {
            let listener = bind(env, ListenerRole::Clients(&named.name), FURTHER_LISTENERS, &named.listen).await?;
            further.push((named.endpoint(listener.port()), listener));
        }
        Ok(Self { clients, nodes, further })
    }

    /// Accepts connections until `stop` is cancelled, and returns them by their protocol.
    pub fn accept(self, parts: &BrokerParts, stop: &CancellationToken) -> (GrpcConnections, Vec<KafkaConnections>) {
        let config = &parts.config;
        let quotas = Arc::clone(&parts.quotas);
        let clock = parts.replicas.clock.clone();
        let is_in_rate = Arc::new(move |address| quotas.admits_connection(address, clock.now()));
        let (router, grpc) =
            ConnectionRouter::new(Arc::clone(&parts.connections), is_in_rate, describe_port(config), stop.clone());
        let default =
            NamedEndpoint { name: DEFAULT_LISTENER.to_owned(), endpoint: config.endpoint(self.clients.port()) };
        let accept = |(NamedEndpoint { name, endpoint }, listener)| {
            let connections = router.accept(listener, &name, config.security.protocols.get(&name).needs_login());
            KafkaConnections { name, connections, advertised: endpoint }
        };
        let kafka = [(default, self.clients)].into_iter().chain(self.further).map(accept).collect();
        // The router itself responds to Kafka clients that come here by mistake.
        drop(router.accept(self.nodes, NODES_LISTENER, false));
        (grpc, kafka)
    }
}

/// Returns the text for HTTP/1.1 clients: what this port is, and where the console and the metrics are.
fn describe_port(config: &BrokerConfig) -> String {
    let metrics = match config.metrics_port {
        Some(port) => format!("Metrics for Prometheus are at port {port}, path /metrics."),
        None => "Metrics for Prometheus are off; the setting node.metrics_listen turns them on.".to_owned(),
    };
    let console = config.console_port.map(|port| format!("The web console is at port {port}. "));
    let id = config.settings.id;
    let console = console.unwrap_or_default();
    format!("This is Highwater, broker {id}. It speaks gRPC and Kafka's protocol here. {console}{metrics}")
}

/// Listens at the address `at`, which comes from `setting`.
async fn bind(
    env: &Env,
    role: ListenerRole<'_>,
    setting: &'static str,
    at: &HostPort,
) -> Result<Box<dyn Listener>, StartError> {
    let HostPort { host, port } = at.clone();
    env.net.bind(role, &at.host, at.port).await.map_err(|source| match source.kind() {
        std::io::ErrorKind::AddrInUse => StartError::PortInUse { host, port, setting },
        _ => StartError::Listen { host, port, source },
    })
}

fn link_config(parts: &BrokerParts, ports: &Ports, last_run: LastRun) -> LinkConfig {
    let config = &parts.config;
    LinkConfig {
        broker: config.settings.id,
        controllers: config.settings.controllers.clone(),
        client_endpoint: config.endpoint(ports.clients.port()),
        internal_endpoint: config.settings.internal_endpoint(ports.nodes.port()),
        listeners: ports.further.iter().map(|(advertised, _)| advertised.clone()).collect(),
        partitions_max: config.partitions_max,
        rack: config.settings.rack.clone(),
        internal_replication_factor: match config.settings.internal_topics_replication_factor {
            0 => highwater_types::DEFAULT_REPLICATION_FACTOR,
            stated => stated,
        },
        cluster_id: last_run.cluster_id,
        clean_shutdown: last_run.clean_shutdown,
        cluster_time: Arc::clone(parts.replicas.clock.cluster_time()),
        data_dir_lock: last_run.data_dir_lock,
        data_dirs: parts.replicas.partitions.data_dir_paths(),
        known_metadata: last_run.known_metadata,
        is_worker_blocked: Arc::clone(&config.is_worker_blocked),
        session_runtime: config.session_runtime.clone(),
    }
}

/// Returns the gRPC service for gRPC clients. The service is a client of the broker in whose server it is. It connects
/// to the port for nodes, where it can call on behalf of its own clients.
fn gateway(api: &BrokerApi, internal_port: u16) -> Gateway {
    let quotas = Arc::new(ServiceQuotas { meter: Arc::clone(&api.quotas), clock: api.clock.clone() });
    let bootstrap = own_address(&api.config, internal_port);
    let broker = api.clone();
    let control = ClientControl {
        access: api.access.clone(),
        quotas,
        auto_create: Arc::new(move |client, topic| broker.auto_create_topic(client, topic)),
    };
    let env = Env { clock: Arc::new(api.clock.clone()), ..api.env.clone() };
    Gateway::new(bootstrap, control, api.config.gateway.clone(), env, api.ending.clone())
        .join_traces(api.records.is_traced())
}

/// Returns the address at which this process reaches its own listener for nodes.
fn own_address(config: &BrokerConfig, internal_port: u16) -> String {
    match config.settings.internal_listen().host.as_str() {
        "0.0.0.0" => format!("127.0.0.1:{internal_port}"),
        "::" | "[::]" => format!("[::1]:{internal_port}"),
        host => format!("{host}:{internal_port}"),
    }
}
