//! Starts and stops a broker.
//!
//! Start:
//! 1. Open the data dirs, and recover the logs.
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
use highwater_env::{Env, Listener, ListenerRole};
use highwater_metadata::{DEFAULT_LISTENER, NODES_LISTENER, NamedEndpoint};
use highwater_protocol::internal::reports_server::ReportsServer;
use highwater_protocol::internal::transaction_markers_server::TransactionMarkersServer;
use highwater_storage::Disk;
use highwater_types::{BrokerEpoch, HostPort};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tower::layer::util::Stack;
use tower::util::MapRequestLayer;

use crate::access::AccessControl;
use crate::api::BrokerApi;
use crate::authentication::Authentication;
use crate::clock::Clock;
use crate::config::{BrokerConfig, advertised};
use crate::connections::note_call_of_node;
use crate::controller_link::{ClusterLink, LinkConfig};
use crate::coordinator::Coordinators;
use crate::core::Core;
use crate::error::{Fatal, StartError};
use crate::extra::{ExtraServices, KafkaConnections, ServiceContext};
use crate::grpc_server::serve;
use crate::insight::OwnReporter;
use crate::listening::ConnectionRouter;
use crate::metrics::BrokerScrape;
use crate::partition::{FollowChange, IsrProposal, PartitionContext, Verifier};
use crate::partitions::{LastRun, Partitions};
use crate::quotas::ServiceQuotas;
use crate::replication::{self, ReplicationService};
use crate::requests::{AdminRequests, CoordinatorRequests, InsightRequests, LocalPartitions, OtherBrokers, SelfReport};
use crate::services::forward::GrpcBrokers;
use crate::services::login::LoginLayer;
use crate::services::reports::ReportsService;
use crate::services::request_memory::charge_request;
use crate::services::request_time::RequestTimeLayer;
use crate::services::routes::{client_services, with_reflection};
use crate::tasks;
use crate::traces::Tracer;
use crate::transaction::complete;
use crate::transaction::driver::ClusterLeaders;
use crate::transaction::markers::MarkersService;
use crate::transaction::verify::ClusterVerifier;

/// Time without an active controller after which a stopping broker no longer tries to move its leadership away. An
/// election takes less time, so all controllers are probably stopping too.
const SHUTDOWN_WITHOUT_CONTROLLER_MAX: Duration = Duration::from_millis(1200);
/// Time for producers to hear if their last records are committed.
const OUTCOMES_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for connections to end after all their requests were answered.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings that have the addresses on which a broker listens.
const LISTEN: &str = "broker.listen";
const INTERNAL_LISTEN: &str = "broker.internal_listen";
const FURTHER_LISTENERS: &str = "kafka.listeners";

/// The names that health checks can ask for. The empty name stands for the whole broker.
const SERVICES: [&str; 6] = [
    "",
    "highwater.v1.Data",
    "highwater.v1.Metadata",
    "highwater.v1.Admin",
    "highwater.v1.Coordinator",
    "highwater.v1.Insight",
];

/// Starts brokers.
///
/// The methods return boxed futures, so that their code is compiled once, in this crate. An `async fn` is compiled
/// again in each crate that awaits it, which would be a whole broker for each program and each test.
pub struct Broker;

/// A running broker.
pub struct BrokerHandle {
    core: Arc<Core>,
    link: ClusterLink,
    port: u16,
    internal_port: u16,
    tasks: TaskTracker,
    /// The gRPC servers for clients and for nodes.
    servers: Vec<JoinHandle<()>>,
    kafka: JoinHandle<()>,
    stop_accepting: CancellationToken,
    ending: CancellationToken,
    health: HealthReporter,
    services: Vec<&'static str>,
    scrape: BrokerScrape,
    api: BrokerApi,
}

impl Broker {
    /// Checks that the broker can listen on its ports. Does not keep them: until the logs are recovered, clients are to
    /// be refused, and not to wait for an answer.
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
    /// you use it.
    pub fn start(
        config: BrokerConfig,
        env: Env,
        disk: Arc<dyn Disk>,
    ) -> BoxFuture<'static, Result<BrokerHandle, StartError>> {
        Self::start_with(config, env, disk, ExtraServices::default())
    }

    /// Starts a broker with more services on the same ports.
    pub fn start_with(
        config: BrokerConfig,
        env: Env,
        disk: Arc<dyn Disk>,
        extra: ExtraServices,
    ) -> BoxFuture<'static, Result<BrokerHandle, StartError>> {
        Box::pin(Self::serve(config, env, disk, extra))
    }

    async fn serve(
        config: BrokerConfig,
        env: Env,
        disk: Arc<dyn Disk>,
        extra: ExtraServices,
    ) -> Result<BrokerHandle, StartError> {
        config.check()?;
        let (core, last_run, proposals, following) = open(config, &env, &disk).await?;
        let config = &core.config;
        let listener = bind(&env, ListenerRole::Clients(DEFAULT_LISTENER), LISTEN, &config.settings.listen).await?;
        let port = listener.port();
        let for_nodes = bind(&env, ListenerRole::Nodes, INTERNAL_LISTEN, &config.settings.internal_listen()).await?;
        let internal_port = for_nodes.port();
        let internal = config.settings.internal_endpoint(internal_port);
        let endpoint = advertised(&config.settings.listen, config.settings.advertised.as_ref(), port);
        // All ports are bound before any connection is accepted, so that a failed start leaves no task behind.
        let mut further = Vec::with_capacity(config.listeners.len());
        for named in &config.listeners {
            let listener = bind(&env, ListenerRole::Clients(&named.name), FURTHER_LISTENERS, &named.listen).await?;
            further.push((named.endpoint(listener.port()), listener));
        }
        let stop_accepting = CancellationToken::new();
        let (router, connections) = ConnectionRouter::new(Arc::clone(&core), stop_accepting.clone());
        let mut kafka_connections = vec![KafkaConnections {
            name: DEFAULT_LISTENER.to_owned(),
            connections: router.accept(listener, DEFAULT_LISTENER),
            advertised: endpoint.clone(),
        }];
        let mut listeners = Vec::with_capacity(further.len());
        for (told, listener) in further {
            kafka_connections.push(KafkaConnections {
                name: told.name.clone(),
                connections: router.accept(listener, &told.name),
                advertised: told.endpoint.clone(),
            });
            listeners.push(told);
        }
        // The router itself answers Kafka clients that come here by mistake.
        drop(router.accept(for_nodes, NODES_LISTENER));
        let link = ClusterLink::start(link_config(&core, endpoint, internal, listeners, last_run), env.clone());

        core.partitions.access().follow(link.subscribe(), core.partitions.images());

        let tasks = TaskTracker::new();
        tasks::start(&tasks, &core, &link, proposals);
        let verifier = ClusterVerifier::new(
            Arc::clone(&core),
            link.peers().clone(),
            Arc::clone(&env.entropy),
            highwater_types::TRANSACTIONS_TOPIC,
        );
        let verifier: Arc<dyn Verifier> = Arc::new(verifier);
        core.partitions.set_verifier(Arc::clone(&verifier));
        let registered = link.clone();
        let reports = link.clone();
        let context = Arc::new(replication::FollowerContext {
            peers: link.peers().clone(),
            entropy: Arc::clone(&env.entropy),
            broker_epoch: Box::new(move || registered.broker_epoch()),
            set_unreachable: Box::new(move |leader, is_unreachable| reports.set_unreachable(leader, is_unreachable)),
        });
        replication::start(&tasks, &core, context, following);
        let (health, health_service) = tonic_health::server::health_reporter();
        let services: Vec<_> = SERVICES.iter().copied().chain(extra.names.iter().copied()).collect();
        set_health(&health, &services, ServingStatus::NotServing).await;
        let local: Arc<dyn LocalPartitions> = core.clone();
        let others: Arc<dyn OtherBrokers> = Arc::new(GrpcBrokers::new(link.peers().clone()));
        tasks::start_confirming_moves(&tasks, &core, Arc::clone(&others));
        let access = Arc::clone(core.partitions.access());
        let admin = Arc::new(AdminRequests::new(link.clone(), local, Arc::clone(&others), Arc::clone(&access)));
        let coordinators = Coordinators::start(&tasks, &core, &link);
        tasks::start_lag_samples(&tasks, &core, &coordinators);
        let me: Arc<dyn SelfReport> =
            Arc::new(OwnReporter::new(Arc::clone(&core), Arc::clone(&coordinators), Arc::clone(&env.net)));
        let insight = Arc::new(InsightRequests::new(link.clone(), Arc::clone(&access), Arc::clone(&me), others));
        let scrape =
            BrokerScrape::new(Arc::clone(&core), link.clone(), Arc::clone(&coordinators), Arc::clone(&insight));
        if let Some(actions) = coordinators.take_transaction_actions() {
            let leaders = Arc::new(ClusterLeaders::new(Arc::clone(&core), link.peers().clone()));
            let runtime = Arc::clone(&coordinators.transactions);
            let entropy = Arc::clone(&env.entropy);
            let stopping = core.stopping.clone();
            let metrics = Arc::clone(core.partitions.metrics());
            tasks.spawn(complete::run(actions, runtime, leaders, entropy, metrics, tasks.clone(), stopping));
        }
        let markers = MarkersService::new(Arc::clone(&coordinators));
        let coordinator =
            Arc::new(CoordinatorRequests::new(core.clone(), coordinators, verifier, Arc::clone(&env.entropy)));
        let ending = CancellationToken::new();
        let authentication =
            Authentication::new(Arc::clone(&access), core.config.security.clone(), extra.tokens.clone(), &env);
        let authentication = Arc::new(authentication.map_err(StartError::Config)?);
        let api = BrokerApi {
            authentication: Arc::clone(&authentication),
            core: Arc::clone(&core),
            link: link.clone(),
            admin,
            coordinator,
            insight,
            env: env.clone(),
            ending: ending.clone(),
        };
        let shared_services = || client_services(&api).add_service(health_service.clone());
        // No client may call the services that only nodes have.
        let node_routes = shared_services()
            .add_service(ReplicationService::new(core.clone(), tasks.clone()))
            .add_service(TransactionMarkersServer::new(markers))
            .add_service(ReportsServer::new(ReportsService(me)));
        let traces_requests = core.partitions.tracer().is_some();
        let quotas = Arc::new(ServiceQuotas { meter: Arc::clone(&core.quotas), clock: core.clock.clone() });
        let context = ServiceContext { internal_port, access, quotas, ending: ending.clone(), traces_requests };
        let (client_routes, kafka) =
            extra.mount(with_reflection(shared_services()), context, api.clone(), kafka_connections);
        let note_call = MapRequestLayer::new(note_call_of_node);
        let servers = vec![
            serve(
                connections.clients,
                client_routes,
                client_layers(&core, authentication),
                &core,
                stop_accepting.clone(),
            ),
            serve(connections.nodes, node_routes, note_call, &core, stop_accepting.clone()),
        ];
        let kafka = tokio::spawn(kafka);
        tasks.spawn(report_health_once_ready(link.clone(), health.clone(), services.clone(), core.stopping.clone()));
        tracing::info!(broker = %core.config.settings.id, port, "the broker listens for connections");
        Ok(BrokerHandle {
            core,
            link,
            port,
            internal_port,
            tasks,
            servers,
            kafka,
            stop_accepting,
            ending,
            health,
            services,
            scrape,
            api,
        })
    }
}

impl BrokerHandle {
    /// Returns the port that the broker listens on.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the port on which the broker listens for other nodes.
    pub fn internal_port(&self) -> u16 {
        self.internal_port
    }

    /// Waits until the broker is registered and unfenced. Returns false if it ended before.
    pub async fn ready(&self) -> bool {
        tokio::select! {
            biased;
            _ = self.fatal() => false,
            unfenced = self.link.unfenced() => unfenced,
        }
    }

    /// Resolves if the broker can't continue. The process should then call [`BrokerHandle::shutdown`] and end.
    pub async fn fatal(&self) -> Fatal {
        tokio::select! {
            biased;
            fatal = self.link.fatal() => Fatal::Cluster(fatal),
            fatal = self.core.fatal() => fatal,
        }
    }

    /// Returns the partitions of this broker.
    pub fn partitions(&self) -> &Arc<Partitions> {
        &self.core.partitions
    }

    /// Returns access to everything that clients can request, without a connection.
    pub fn api(&self) -> &BrokerApi {
        &self.api
    }

    /// Returns the link to the controllers.
    pub fn link(&self) -> &ClusterLink {
        &self.link
    }

    /// Returns access to the broker's metrics. The data dirs stay locked while it exists.
    pub fn scrape(&self) -> BrokerScrape {
        self.scrape.clone()
    }

    /// Stops the broker in the order that the [module](self) describes. Waits for leadership to move away, but no
    /// longer than the configuration says.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.end_in_order())
    }

    async fn end_in_order(self) {
        set_health(&self.health, &self.services, ServingStatus::NotServing).await;
        self.ending.cancel();
        let was_registered = self.link.status().borrow().broker_epoch.is_some();
        let mut is_fatal = false;
        if was_registered {
            let moved = async {
                tokio::select! {
                    biased;
                    _ = self.fatal() => true,
                    () = self.link.request_shutdown() => false,
                    () = self.link.wait_until_controller_lost(SHUTDOWN_WITHOUT_CONTROLLER_MAX) => {
                        tracing::warn!(
                            "no controller is active, so leadership can't move away from this broker; stopping all \
                             the same"
                        );
                        false
                    }
                }
            };
            match tokio::time::timeout(self.core.config.shutdown_timeout(), moved).await {
                Ok(fatal) => is_fatal = fatal,
                Err(_) => tracing::warn!("leadership has not moved away in time; stopping all the same"),
            }
        }
        if was_registered && !is_fatal {
            // The new leaders may soon commit the last records of this broker's producers.
            let _ = tokio::time::timeout(OUTCOMES_TIMEOUT, self.core.partitions.wait_for_outcomes()).await;
        }
        self.stop_accepting.cancel();
        self.core.stopping.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        // If another process has taken this broker's place, no clean-shutdown marker may be written.
        let epoch = if is_fatal { BrokerEpoch::NONE } else { self.link.broker_epoch() };
        self.core.partitions.close(epoch).await;
        self.link.close().await;
        let mut servers = self.servers;
        servers.push(self.kafka);
        let drained = futures::future::join_all(&mut servers);
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            servers.iter().for_each(JoinHandle::abort);
        }
        self.core.partitions.access().audit().flush_all();
        tracing::info!(broker = %self.core.config.settings.id, "the broker has stopped");
    }
}

type Opened = (Arc<Core>, LastRun, mpsc::UnboundedReceiver<IsrProposal>, mpsc::UnboundedReceiver<FollowChange>);

/// Opens the data dirs and the logs. Needs no network.
pub(crate) async fn open(config: BrokerConfig, env: &Env, disk: &Arc<dyn Disk>) -> Result<Opened, StartError> {
    let clock = Clock::new(Arc::clone(&env.clock));
    let (proposals, proposals_to_carry) = mpsc::unbounded_channel();
    let (following, to_follow) = mpsc::unbounded_channel();
    let security = &config.security;
    let metrics = Arc::default();
    let context = PartitionContext {
        me: config.settings.id,
        clock: clock.clone(),
        replica_lag_time_max: config.replica_lag_time_max(),
        cache_bytes: config.settings.cache_bytes,
        proposals,
        following,
        unusable: Notify::new(),
        verifier: std::sync::OnceLock::new(),
        access: Arc::new(AccessControl::new(security.super_users.clone(), security.allow_everyone_if_no_acl)),
        tracer: Tracer::new(&config.tracing, env, &metrics),
        metrics,
    };
    let (partitions, last_run) = Partitions::open(&config.settings, disk, Arc::new(context)).await?;
    Ok((Core::new(config, clock, Arc::new(partitions)), last_run, proposals_to_carry, to_follow))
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

fn link_config(
    core: &Core,
    client_endpoint: HostPort,
    internal_endpoint: HostPort,
    listeners: Vec<NamedEndpoint>,
    last_run: LastRun,
) -> LinkConfig {
    let config = &core.config;
    LinkConfig {
        broker: config.settings.id,
        controllers: config.settings.controllers.clone(),
        client_endpoint,
        internal_endpoint,
        listeners,
        partitions_max: config.partitions_max,
        rack: config.settings.rack.clone(),
        cluster_id: last_run.cluster_id,
        clean_shutdown: last_run.clean_shutdown,
        cluster_time: Arc::clone(core.clock.cluster_time()),
        data_dir_lock: last_run.data_dir_lock,
        known_metadata: last_run.known_metadata,
    }
}

type ChargeLayer = MapRequestLayer<fn(http::Request<Body>) -> http::Request<Body>>;

/// Returns the layers that each gRPC call of a client passes before its service.
fn client_layers(
    core: &Core,
    authentication: Arc<Authentication>,
) -> Stack<ChargeLayer, Stack<RequestTimeLayer, LoginLayer>> {
    let request_time = RequestTimeLayer { quotas: Arc::clone(&core.quotas), clock: core.clock.clone() };
    // The login comes first, because the client's user has the quota.
    Stack::new(ChargeLayer::new(charge_request), Stack::new(request_time, LoginLayer(authentication)))
}

/// Serves `routes` on a listener for clients and on one for nodes, without a server for the Kafka protocol. Clients can
/// log in with any token.
#[cfg(test)]
pub(crate) fn serve_on(
    for_clients: Box<dyn Listener>,
    for_nodes: Box<dyn Listener>,
    routes: tonic::service::Routes,
    core: &Arc<Core>,
    stop: CancellationToken,
) {
    let (router, connections) = ConnectionRouter::new(Arc::clone(core), stop.clone());
    drop(router.accept(for_clients, DEFAULT_LISTENER));
    drop(router.accept(for_nodes, NODES_LISTENER));
    let (access, security) = (Arc::clone(core.partitions.access()), core.config.security.clone());
    let authentication =
        Authentication::new(access, security, Some(Arc::new(crate::tests::harness::AnyToken)), &Env::real());
    let layers = client_layers(core, Arc::new(authentication.unwrap()));
    drop(serve(connections.clients, routes.clone(), layers, core, stop.clone()));
    drop(serve(connections.nodes, routes, MapRequestLayer::new(note_call_of_node), core, stop));
}

/// Reports the broker as healthy once the controllers have unfenced it.
async fn report_health_once_ready(
    link: ClusterLink,
    health: HealthReporter,
    services: Vec<&'static str>,
    stopping: CancellationToken,
) {
    tokio::select! {
        biased;
        () = stopping.cancelled() => {}
        unfenced = link.unfenced() => {
            if unfenced {
                set_health(&health, &services, ServingStatus::Serving).await;
            }
        }
    }
}

async fn set_health(health: &HealthReporter, services: &[&'static str], status: ServingStatus) {
    for service in services {
        health.set_service_status(*service, status).await;
    }
}
