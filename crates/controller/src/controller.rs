//! Starts and stops a controller.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_env::{Env, Listener, ListenerRole};
use highwater_metadata::ClusterImage;
use highwater_proto::MESSAGE_SIZE_MAX;
use highwater_proto::internal::controller_server::ControllerServer;
use highwater_proto::internal::raft_server::RaftServer;
use highwater_proto::v1::metadata_server::MetadataServer;
use highwater_types::{ControllerId, HostPort};
use openraft::ServerState;
use openraft::rt::WatchReceiver;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::service::InterceptorLayer;
use tonic::transport::Server;
use tower::util::MapRequestLayer;

use crate::active::{ActiveLoop, Proposals, Role, SelfCheck};
use crate::config::ControllerConfig;
use crate::connections::note_caller;
use crate::eligibility::VoterEligibility;
use crate::error::StartError;
use crate::listening::grpc_connections;
use crate::membership::{Membership, keep_addresses};
use crate::progress::ControllerProgress;
use crate::raft::divergence::Divergence;
use crate::raft::election::hand_over;
use crate::raft::network::Peers;
use crate::raft::node::RaftNode;
use crate::raft::service::RaftCalls;
use crate::raft::{AppliedState, RAFT_MESSAGE_BYTES_MAX, Raft};
use crate::scrape::ControllerScrape;
use crate::services::{AppliedVersions, Clocks, ControllerCalls, MetadataRedirect, RequestMemory};
use crate::store::{MetaStore, SledStore};

/// The most calls that the callers have cancelled and this process has not seen yet. See where it is used.
const RESET_STREAMS_MAX: usize = 4096;
/// The timeout of each step of an orderly stop. The whole stop takes about three times as long at most.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A controller: a member of the quorum that stores the cluster's metadata.
///
/// The functions return boxed futures to save compile time. The machine code of an `async fn` is generated in
/// every crate that awaits it. Here that would be all of a controller with Raft, again for each program and
/// each test.
pub struct Controller;

impl Controller {
    /// Opens the store in the configured data directory. Blocks, and is meant for the start of a process.
    pub fn open_store(config: &ControllerConfig) -> Result<Arc<dyn MetaStore>, StartError> {
        SledStore::explain_panics();
        let directory = config.settings.data_dir.join("metadata");
        crate::conversion::add_guard(config, &directory)?;
        Ok(Arc::new(SledStore::open_with(&directory, config.settings.rebuild_from_survivors)?))
    }

    /// Binds the controller's port, for [`Controller::start_on`].
    pub fn bind(config: &ControllerConfig, env: &Env) -> BoxFuture<'static, Result<Box<dyn Listener>, StartError>> {
        let HostPort { host, port } = config.settings.listen.clone();
        let net = Arc::clone(&env.net);
        Box::pin(async move {
            net.bind(ListenerRole::Nodes, &host, port).await.map_err(|error| match error.kind() {
                std::io::ErrorKind::AddrInUse => StartError::PortInUse { host, port },
                _ => StartError::Listen { host, port, reason: error.to_string() },
            })
        })
    }

    /// Starts a controller and binds its port. The controller serves requests once this returns. The quorum
    /// decides whether it becomes the active one.
    pub fn start(
        config: ControllerConfig,
        env: Env,
        store: Arc<dyn MetaStore>,
    ) -> BoxFuture<'static, Result<ControllerHandle, StartError>> {
        Box::pin(async move {
            config.check()?;
            let listener = Self::bind(&config, &env).await?;
            Self::start_on(listener, config, env, store).await
        })
    }

    /// Like [`Controller::start`], on a port that is bound already.
    pub fn start_on(
        listener: Box<dyn Listener>,
        config: ControllerConfig,
        env: Env,
        store: Arc<dyn MetaStore>,
    ) -> BoxFuture<'static, Result<ControllerHandle, StartError>> {
        Box::pin(Self::serve_on(listener, config, env, store))
    }

    async fn serve_on(
        listener: Box<dyn Listener>,
        config: ControllerConfig,
        env: Env,
        store: Arc<dyn MetaStore>,
    ) -> Result<ControllerHandle, StartError> {
        config.check()?;
        let mut config = config;
        let mut advertised = config.settings.endpoint().clone();
        if advertised.port == 0 {
            advertised.port = listener.port();
        }
        config.settings.advertised = Some(advertised);
        let node = RaftNode::start(Arc::new(config), env, store).await?;
        let me = node.config.settings.id;
        let port = listener.port();
        let (stop, stopping) = watch::channel(false);
        let (role, role_seen) = watch::channel(Role::Standby);
        let balancer_pause = watch::Sender::new(None);
        let (proposals, commands, events) = Proposals::new();
        let membership = Membership::new(me, node.raft.clone(), Arc::clone(&node.peers), proposals.clone());
        let clocks = Clocks::new(Arc::clone(&node.env.clock));
        let isolated_broker = watch::Sender::new(None);
        let calls = ControllerCalls {
            me,
            net: Arc::clone(&node.env.net),
            config: Arc::clone(&node.config),
            raft: node.raft.clone(),
            applied: node.applied.clone(),
            proposals,
            role: role_seen.clone(),
            balancer_pause: balancer_pause.subscribe(),
            isolated_broker: isolated_broker.subscribe(),
            membership: membership.clone(),
            witnesses: node.witnesses.clone(),
            connections: AtomicU64::new(0),
            applied_versions: AppliedVersions::default(),
            clocks: clocks.clone(),
            peers: Arc::clone(&node.peers),
        };
        let command_bytes = Arc::default();
        let server =
            tokio::spawn(serve(listener, node.calls().await, calls, Arc::clone(&command_bytes), stopping.clone()));
        let active = ActiveLoop {
            me,
            config: Arc::clone(&node.config),
            raft: node.raft.clone(),
            applied: node.applied.clone(),
            peers: Arc::clone(&node.peers),
            log: node.log.clone(),
            entropy: Arc::clone(&node.env.entropy),
            net: Arc::clone(&node.env.net),
            clocks,
            commands,
            events,
            role,
            balancer_pause,
            isolated_broker,
            self_check: SelfCheck::default(),
            stopping,
        };
        let tasks = vec![
            tokio::spawn(node.elections().run()),
            tokio::spawn(node.log_compactor()),
            tokio::spawn(node.bootstrapper().found_cluster()),
            tokio::spawn(remember_cluster(node.eligibility.clone(), node.applied.clone())),
            tokio::spawn(node.eligibility.clone().wait_until_complete(node.raft.clone())),
            tokio::spawn(keep_addresses(membership, Arc::clone(&node.peers))),
        ];
        let RaftNode { raft, peers, applied, eligibility, divergence, .. } = node;
        Ok(ControllerHandle {
            id: me,
            port,
            raft,
            peers,
            applied,
            eligibility,
            divergence,
            command_bytes,
            role: role_seen,
            stop,
            active: Some(tokio::spawn(active.run())),
            server: Some(server),
            tasks,
        })
    }
}

/// Stores the cluster's id as soon as it is known.
async fn remember_cluster(eligibility: VoterEligibility, applied: AppliedState) {
    let mut images = applied.watch();
    let Ok(image) = images.wait_for(|image| !image.cluster_id.is_empty()).await.map(|image| image.clone()) else {
        return;
    };
    eligibility.note_cluster(&image.cluster_id).await;
}

async fn serve(
    listener: Box<dyn Listener>,
    raft: RaftCalls,
    controller: ControllerCalls,
    used: Arc<AtomicUsize>,
    mut stopping: watch::Receiver<bool>,
) {
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<ControllerServer<ControllerCalls>>().await;
    let raft = RaftServer::new(raft).max_decoding_message_size(RAFT_MESSAGE_BYTES_MAX);
    let memory = RequestMemory { config: Arc::clone(&controller.config), applied: controller.applied.clone(), used };
    let redirect = MetadataRedirect { me: controller.me, applied: controller.applied.clone() };
    let connections = grpc_connections(listener, {
        let redirect = redirect.clone();
        move || redirect.message()
    });
    let controller = ControllerServer::new(controller)
        .max_decoding_message_size(MESSAGE_SIZE_MAX)
        .max_encoding_message_size(MESSAGE_SIZE_MAX);
    let served = Server::builder()
        .layer(MapRequestLayer::new(move |request| memory.limit(request)))
        .layer(InterceptorLayer::new(note_caller))
        .http2_keepalive_interval(Some(Duration::from_secs(3)))
        .http2_keepalive_timeout(Some(Duration::from_secs(3)))
        .http2_max_header_list_size(16 << 10)
        .max_concurrent_streams(1024)
        // A process that was paused finds a burst of calls that were cancelled meanwhile. By default HTTP/2
        // takes more than 20 of them for an attack and closes the connection, again and again.
        .http2_max_pending_accept_reset_streams(Some(RESET_STREAMS_MAX))
        .add_service(health_service)
        .add_service(raft)
        .add_service(controller)
        .add_service(MetadataServer::new(redirect))
        .serve_with_incoming_shutdown(connections, async move {
            // If the sender is dropped, the controller has stopped too.
            let _ = stopping.wait_for(|stop| *stop).await;
        });
    if let Err(error) = served.await {
        tracing::error!(%error, "the controller's gRPC server has failed");
    }
}

/// A running controller. Dropping it stops the controller immediately, as a kill of the process would.
/// [`ControllerHandle::shutdown`] stops it in an orderly way.
pub struct ControllerHandle {
    id: ControllerId,
    port: u16,
    raft: Raft,
    peers: Arc<Peers>,
    applied: AppliedState,
    eligibility: VoterEligibility,
    divergence: Arc<Divergence>,
    /// The use of the budget for commands.
    command_bytes: Arc<AtomicUsize>,
    role: watch::Receiver<Role>,
    stop: watch::Sender<bool>,
    active: Option<JoinHandle<()>>,
    server: Option<JoinHandle<()>>,
    tasks: Vec<JoinHandle<()>>,
}

impl ControllerHandle {
    pub fn id(&self) -> ControllerId {
        self.id
    }

    /// Returns the port that the controller listens on.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns whether this is the active controller.
    pub fn is_active(&self) -> bool {
        matches!(*self.role.borrow(), Role::Active { .. })
    }

    /// Waits until [`ControllerHandle::is_active`] returns `active`. Returns false if the controller stopped
    /// meanwhile.
    pub async fn wait_active(&self, active: bool) -> bool {
        let mut role = self.role.clone();
        role.wait_for(|role| matches!(role, Role::Active { .. }) == active).await.is_ok()
    }

    /// Returns whether this controller may lack committed metadata, and so does not vote.
    pub fn is_incomplete(&self) -> bool {
        self.eligibility.is_incomplete()
    }

    /// Returns the active controller, as far as this one knows.
    pub fn active_controller(&self) -> Option<ControllerId> {
        self.raft.metrics().borrow_watched().current_leader.map(ControllerId::new)
    }

    /// Returns the cluster image with all records that this controller has applied.
    pub fn image(&self) -> Arc<ClusterImage> {
        self.applied.image()
    }

    /// Returns a channel that has the newest [`ControllerHandle::image`].
    pub fn watch_image(&self) -> watch::Receiver<Arc<ClusterImage>> {
        self.applied.watch()
    }

    /// Resolves when this controller has failed and its process must end. Returns the reason.
    pub async fn failed(&self) -> String {
        let mut metrics = self.raft.metrics();
        let stopped = "the controller has stopped".to_owned();
        let reason = match metrics.wait_until(|metrics| metrics.running_state.is_err()).await {
            Ok(metrics) => metrics.running_state.as_ref().err().map_or(stopped, ToString::to_string),
            Err(_) => stopped,
        };
        // openraft keeps the store's error only as text, after the operation and the name of a Rust type.
        let of_store = reason.find("the metadata store ").unwrap_or_default();
        self.divergence.stop_reason().unwrap_or_else(|| reason[of_store..].to_owned())
    }

    /// Returns where this controller's Raft log stands, for tests and diagnosis.
    pub fn raft_position(&self) -> RaftPosition {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        RaftPosition {
            term: metrics.current_term,
            last_index: metrics.last_log_index.unwrap_or(0),
            snapshot_index: metrics.snapshot.map(|id| id.index),
            purged_index: metrics.purged.map(|id| id.index),
        }
    }

    /// Returns access to the controller's metrics.
    pub fn scrape(&self) -> ControllerScrape {
        ControllerScrape {
            raft: self.raft.metrics(),
            role: self.role.clone(),
            applied: self.applied.clone(),
            command_bytes: Arc::clone(&self.command_bytes),
        }
    }

    /// Returns access to the controller's progress in catching up.
    pub fn progress(&self) -> ControllerProgress {
        ControllerProgress { raft: self.raft.metrics(), role: self.role.clone(), eligibility: self.eligibility.clone() }
    }

    /// Stops in an orderly way: finishes the commands that were accepted, and hands the active role over.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_in_order())
    }

    async fn stop_in_order(mut self) {
        self.stop.send_replace(true);
        if let Some(mut active) = self.active.take()
            && tokio::time::timeout(STOP_TIMEOUT, &mut active).await.is_err()
        {
            active.abort();
        }
        if self.raft.metrics().borrow_watched().state == ServerState::Leader {
            // If the hand-over fails, the tasks hold an election after their timeout.
            let _ =
                tokio::time::timeout(STOP_TIMEOUT, hand_over(self.id.get(), &self.raft, &self.peers, STOP_TIMEOUT / 4))
                    .await;
        }
        self.tasks.iter().for_each(JoinHandle::abort);
        let _ = self.raft.shutdown().await;
        if let Some(mut server) = self.server.take()
            && tokio::time::timeout(STOP_TIMEOUT, &mut server).await.is_err()
        {
            server.abort();
        }
    }

    /// Stops immediately, as a kill of the process would.
    pub fn abort(self) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_at_once())
    }

    async fn stop_at_once(mut self) {
        let server = self.server.take();
        self.abort_tasks();
        let _ = self.raft.shutdown().await;
        // Each connection is served by its own task, which this signal ends.
        self.stop.send_replace(true);
        if let Some(mut server) = server
            && tokio::time::timeout(STOP_TIMEOUT / 10, &mut server).await.is_err()
        {
            server.abort();
        }
    }

    fn abort_tasks(&mut self) {
        let tasks = self.active.take().into_iter().chain(self.server.take()).chain(self.tasks.drain(..));
        tasks.for_each(|task| task.abort());
    }
}

impl Drop for ControllerHandle {
    fn drop(&mut self) {
        self.abort_tasks();
        self.stop.send_replace(true);
    }
}

/// The state of a controller's Raft log. `purged_index` is the last entry that was removed from the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftPosition {
    pub term: u64,
    pub last_index: u64,
    pub snapshot_index: Option<u64>,
    pub purged_index: Option<u64>,
}
