//! The broker's link to the controllers: registration, heartbeats, metadata, ISR proposals and forwarded commands.
//!
//! Each process has one [`ClusterLink`]. It keeps one stream to the active controller, which carries heartbeats out
//! and metadata in. Everything in the broker that depends on the cluster's state follows the link's metadata image.
//!
//! **Invariants**
//! - The image has only committed metadata, and its version only grows. It is never older than what the controllers
//!   had committed at this process's registration, so a process that starts shows no outdated metadata (T48).
//! - The broker reports a metadata version only after its partitions have applied it ([`ClusterLink::set_applied`]).
//!   So it is unfenced only with its logs open, and after it has reported which partitions it can't serve.
//! - A process has one broker epoch for its whole life. If another process registers with the same broker id, this one
//!   has to end ([`LinkFatal`]).
//! - No heartbeat is sent while a worker thread is blocked, as by a write to a frozen file system (T58). That thread
//!   may hold the lock of a partition, which then neither serves nor can be reported as unusable. So the broker has to
//!   be fenced. It still receives metadata, and can direct clients to the new leaders.
//! - The stream has a connection of its own, and in a real process also a thread. So clients can't delay heartbeats.
//! - Losing the stream does not affect partitions. The broker finds the active controller again, and continues with
//!   the same epoch and metadata version.
//! - If the controllers were restored from an older copy, and lack the broker's metadata version, the broker has to
//!   restart.

mod calls;
mod candidates;
mod controllers;
mod convert;
mod image_watch;
mod isolation;
mod proposals;
mod report;
mod session;
mod slowness;

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use highwater_env::Env;
use highwater_metadata::{
    AlterPartition, AlteredPartition, BrokerDisks, BrokerTraffic, ClusterImage, DataDirPaths, MetadataHistory,
    NamedEndpoint, PartitionLogEnd, ReplicaReport,
};
use highwater_replica::ClusterTime;
use highwater_transport::Peers;
use highwater_types::{
    BrokerEpoch, BrokerId, HostPort, IncarnationId, LeaderEpoch, MetadataVersion, RequestError, TopicPartition,
};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use image_watch::{ImageStep, ImageWatch};
pub use isolation::{ISOLATION_GRACE, Isolation};

pub use controllers::voter;
pub use controllers::{Quorum, QuorumMember};

use report::HeartbeatReport;
pub(crate) use slowness::PeerSpeed;
use slowness::Slowness;

/// The link's description of its broker, most of it for the registration.
#[derive(Debug, Clone)]
pub struct LinkConfig {
    pub broker: BrokerId,
    /// The controllers to try first. More are learned from the metadata.
    pub controllers: Vec<HostPort>,
    pub client_endpoint: HostPort,
    pub internal_endpoint: HostPort,
    /// Addresses of the broker's further listeners, for clients.
    pub listeners: Vec<NamedEndpoint>,
    /// Number of partitions for which this process has file descriptors, if known.
    pub partitions_max: Option<u32>,
    pub rack: Option<String>,
    /// The number of replicas that internal topics should have once there are enough brokers.
    pub internal_replication_factor: u32,
    /// The cluster that the data directories belong to. `None`: the data directories are new.
    pub cluster_id: Option<String>,
    /// The broker epoch in the clean-shutdown marker, if there was one.
    pub clean_shutdown: Option<BrokerEpoch>,
    /// The cluster's time. The response to each heartbeat updates it.
    pub cluster_time: Arc<ClusterTime>,
    /// Identifies the lock on the first data directory. `None` if holding the lock does not prove that the previous
    /// process has ended.
    pub data_dir_lock: Option<String>,
    /// The ids and paths of all data directories.
    pub data_dirs: DataDirPaths,
    /// The metadata that earlier runs have applied, as the data directories remember it.
    pub known_metadata: Vec<MetadataHistory>,
    /// No heartbeats are sent while this is set.
    pub is_worker_blocked: Arc<AtomicBool>,
    /// The runtime of the stream to the active controller. `None`: the one that starts the link.
    pub session_runtime: Option<Handle>,
}

/// The numbers of partitions and replicas of topics that are created without stating them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicDefaults {
    pub partitions: u32,
    pub replication_factor: u32,
}

/// The state of the link.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LinkStatus {
    /// `None` until the first registration. Never changes after it.
    pub broker_epoch: Option<BrokerEpoch>,
    pub cluster_id: Option<String>,
    /// The defaults that are configured at the controllers. `None` until a controller has told them.
    pub topic_defaults: Option<TopicDefaults>,
    /// The active controller, while there is a stream to it.
    pub active: Option<HostPort>,
    /// Start of the time without an active controller. `None` while there is one.
    pub no_controller_since: Option<Instant>,
    /// All leadership that other brokers can take over has moved away from this one.
    pub shutdown_complete: bool,
    pub fatal: Option<LinkFatal>,
}

impl LinkStatus {
    fn lose_controller(&mut self) {
        self.no_controller_since.get_or_insert_with(Instant::now);
        self.active = None;
    }
}

/// Why the process can't continue as this broker. It has to stop, and must not write a clean-shutdown marker.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkFatal {
    #[error("this process is not the registered broker any more: {0}")]
    Superseded(String),
    #[error("the cluster rejects this broker: {0}")]
    Rejected(String),
    /// The controllers' metadata is older than the broker's. The broker can go on if it is restarted, in the same
    /// process or in another.
    #[error("{0}")]
    OtherMetadata(String),
}

/// Counters since the start of the process.
#[derive(Debug, Default)]
pub struct LinkMetrics {
    pub sessions: AtomicU64,
    pub deltas: AtomicU64,
    pub snapshots: AtomicU64,
    /// ISR proposals, and the calls that carried them.
    pub proposals: AtomicU64,
    pub proposal_calls: AtomicU64,
    pub commands: AtomicU64,
}

impl LinkMetrics {
    fn add(counter: &AtomicU64, n: usize) {
        counter.fetch_add(n as u64, Ordering::Relaxed);
    }
}

/// State that the link's tasks and handles share.
struct LinkContext {
    config: LinkConfig,
    incarnation: IncarnationId,
    env: Env,
    peers: Peers,
    /// Only for the stream to the active controller. A connection belongs to the runtime that has used it first.
    session_peers: Peers,
    image: watch::Sender<Arc<ClusterImage>>,
    status: watch::Sender<LinkStatus>,
    report: Mutex<HeartbeatReport>,
    /// Notified when a heartbeat should be sent immediately.
    wake: Notify,
    /// True once the controllers have unfenced this process for the first time.
    has_served: AtomicBool,
    isolation: watch::Sender<Option<Isolation>>,
    /// The newest metadata version in which another broker has seen this one fenced.
    fenced_in_version: AtomicU64,
    /// The last heartbeat response has blamed this broker for a broken link to another one.
    is_blamed: AtomicBool,
    slowness: Mutex<Slowness>,
    metrics: LinkMetrics,
    cancel: CancellationToken,
}

impl LinkContext {
    fn image(&self) -> Arc<ClusterImage> {
        self.image.borrow().clone()
    }

    fn is_worker_blocked(&self) -> bool {
        self.config.is_worker_blocked.load(Ordering::Relaxed)
    }

    fn report<T>(&self, change: impl FnOnce(&mut HeartbeatReport) -> T) -> T {
        change(&mut self.report.lock())
    }

    /// Returns whether the newest metadata has this process fenced. A process that has to end counts as fenced.
    fn is_fenced(&self) -> bool {
        let (epoch, is_over) = {
            let status = self.status.borrow();
            (status.broker_epoch, status.fatal.is_some())
        };
        let image = self.image.borrow();
        is_over
            || image.broker(self.config.broker).is_none_or(|state| state.fenced || Some(state.broker_epoch) != epoch)
    }
}

/// A handle to the broker's link to the controllers. Clones share one link.
#[derive(Clone)]
pub struct ClusterLink {
    shared: Arc<LinkContext>,
    proposals: mpsc::UnboundedSender<QueuedProposal>,
    tasks: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

/// An ISR proposal that waits to be sent or for its response.
struct QueuedProposal {
    proposal: AlterPartition,
    /// An earlier call with this proposal got no response, so the controller may still carry it out, whatever a later
    /// call returns.
    may_be_in_flight: bool,
    reply: oneshot::Sender<Result<AlteredPartition, RequestError>>,
}

impl ClusterLink {
    /// Starts to look for the active controller, and keeps a stream to it until [`Self::close`]. Returns immediately.
    pub fn start(config: LinkConfig, env: Env) -> Self {
        let incarnation = IncarnationId::from_u128(env.entropy.next_u128().max(1));
        let shared = Arc::new(LinkContext {
            peers: Peers::new(Arc::clone(&env.net)),
            session_peers: Peers::new(Arc::clone(&env.net)),
            incarnation,
            image: watch::Sender::new(Arc::default()),
            status: watch::Sender::new(LinkStatus {
                cluster_id: config.cluster_id.clone(),
                no_controller_since: Some(Instant::now()),
                ..LinkStatus::default()
            }),
            report: Mutex::default(),
            wake: Notify::new(),
            has_served: AtomicBool::new(false),
            isolation: watch::Sender::new(None),
            fenced_in_version: AtomicU64::new(0),
            is_blamed: AtomicBool::new(false),
            slowness: Mutex::default(),
            metrics: LinkMetrics::default(),
            cancel: CancellationToken::new(),
            config,
            env,
        });
        let (proposals, queue) = mpsc::unbounded_channel();
        let session_runtime = shared.config.session_runtime.clone().unwrap_or_else(Handle::current);
        let tasks = vec![
            session_runtime.spawn(session::run(Arc::clone(&shared))),
            tokio::spawn(proposals::run(Arc::clone(&shared), queue)),
            tokio::spawn(isolation::run(Arc::clone(&shared))),
        ];
        Self { shared, proposals, tasks: Arc::new(Mutex::new(tasks)) }
    }

    /// Returns the newest metadata image. Before the first one, returns an empty image with version 0.
    pub fn image(&self) -> Arc<ClusterImage> {
        self.shared.image()
    }

    /// Returns the current image and all later ones, each with its changes. Changes that arrive faster than they are
    /// taken are merged.
    pub fn watch(&self) -> ImageWatch {
        ImageWatch::new(self.shared.image.subscribe(), self.shared.cancel.clone())
    }

    /// Returns a receiver of the images, without their changes.
    pub fn subscribe(&self) -> watch::Receiver<Arc<ClusterImage>> {
        self.shared.image.subscribe()
    }

    /// Waits until there has been no active controller for the time `patience`.
    pub async fn wait_until_controller_lost(&self, patience: Duration) {
        let mut status = self.status();
        loop {
            if status.wait_for(|status| status.active.is_none()).await.is_err() {
                return;
            }
            if tokio::time::timeout(patience, status.wait_for(|status| status.active.is_some())).await.is_err() {
                return;
            }
        }
    }

    /// Changes which controller the link's state names as active, for tests of those who watch that state.
    #[doc(hidden)]
    pub fn pretend_active(&self, active: Option<HostPort>) {
        self.shared.status.send_modify(|status| status.active = active);
    }

    /// Returns a receiver of the link's state.
    pub fn status(&self) -> watch::Receiver<LinkStatus> {
        self.shared.status.subscribe()
    }

    /// Returns this process's broker epoch, or [`BrokerEpoch::NONE`] before the first registration.
    pub fn broker_epoch(&self) -> BrokerEpoch {
        self.shared.status.borrow().broker_epoch.unwrap_or(BrokerEpoch::NONE)
    }

    /// Returns whether the newest metadata has this process fenced, or does not have it.
    pub fn is_fenced(&self) -> bool {
        self.shared.is_fenced()
    }

    /// Waits for the registration. Returns the broker epoch and the cluster id. `None`: the link ended before, by
    /// [`Self::close`] or because of an error that can't be repaired ([`Self::fatal`]).
    pub async fn registered(&self) -> Option<(BrokerEpoch, String)> {
        let mut status = self.status();
        loop {
            {
                let status = status.borrow_and_update();
                if let (Some(epoch), Some(cluster_id)) = (status.broker_epoch, status.cluster_id.clone()) {
                    return Some((epoch, cluster_id));
                }
                if status.fatal.is_some() {
                    return None;
                }
            }
            tokio::select! {
                biased;
                () = self.shared.cancel.cancelled() => return None,
                changed = status.changed() => changed.ok()?,
            }
        }
    }

    /// Waits until the newest metadata has this process unfenced. Returns false if the link ended before.
    pub async fn unfenced(&self) -> bool {
        let mut images = self.subscribe();
        let mut status = self.status();
        while self.is_fenced() {
            if status.borrow_and_update().fatal.is_some() {
                return false;
            }
            let changed = tokio::select! {
                biased;
                () = self.shared.cancel.cancelled() => return false,
                changed = images.changed() => changed.is_ok(),
                changed = status.changed() => changed.is_ok(),
            };
            if !changed {
                return false;
            }
        }
        true
    }

    /// Resolves if the process can't continue as this broker. Waits forever otherwise.
    pub async fn fatal(&self) -> LinkFatal {
        let mut status = self.status();
        loop {
            if let Some(fatal) = status.borrow_and_update().fatal.clone() {
                return fatal;
            }
            if status.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Reports that the broker's partitions have applied this metadata version. The next heartbeat is sent immediately,
    /// because an administrator's command waits until all brokers have applied it.
    pub fn set_applied(&self, version: MetadataVersion) {
        if self.shared.report(|report| std::mem::replace(&mut report.applied, version) != version) {
            self.shared.wake.notify_one();
        }
    }

    /// Reports all replicas that this broker can't serve, or whose logs are not what the controllers expect. Call this
    /// before [`Self::set_applied`], so that the controllers know of a lost log before they unfence the broker.
    pub fn set_replicas(&self, replicas: BTreeMap<TopicPartition, ReplicaReport>) {
        if self.shared.report(|report| std::mem::replace(&mut report.replicas, replicas) != report.replicas) {
            self.shared.wake.notify_one();
        }
    }

    /// Reports the latest leader epochs of logs that this broker should lead in an earlier one, and so can't lead.
    pub fn set_later_epochs(&self, epochs: BTreeMap<TopicPartition, LeaderEpoch>) {
        if self.shared.report(|report| std::mem::replace(&mut report.later_epochs, epochs) != report.later_epochs) {
            self.shared.wake.notify_one();
        }
    }

    /// States how full the disks are. The controller is told with the next heartbeat, if they have changed much.
    pub fn set_disks(&self, disks: BrokerDisks) {
        self.shared.report(|report| report.disks = Some(Arc::new(disks)));
    }

    /// States how busy the partitions are that this broker leads. The controller is told with the next heartbeat, if
    /// that has changed much.
    pub fn set_traffic(&self, traffic: BrokerTraffic) {
        self.shared.report(|report| report.traffic = Some(Arc::new(traffic)));
    }

    /// Reports whether this broker can fetch from a leader that it follows. A leader counts as unreachable only after
    /// some seconds without a stream.
    pub fn set_unreachable(&self, leader: BrokerId, is_unreachable: bool) {
        let changed = self.shared.report(|report| {
            if is_unreachable { report.unreachable.insert(leader) } else { report.unreachable.remove(&leader) }
        });
        if changed {
            self.shared.wake.notify_one();
        }
    }

    /// Reports whether another broker has left this broker's last ping without a response.
    pub(crate) fn set_ping_unanswered(&self, broker: BrokerId, is_unanswered: bool) {
        let changed = self.shared.report(|report| {
            if is_unanswered { report.unanswered_pings.insert(broker) } else { report.unanswered_pings.remove(&broker) }
        });
        if changed {
            self.shared.wake.notify_one();
        }
    }

    /// Reports at once the log ends that elections wait for ([`ClusterImage::awaits_log_end`]). Call it when
    /// nothing is appended to these logs any more. The report is repeated until the metadata shows it.
    pub fn report_log_ends(&self, ends: impl IntoIterator<Item = PartitionLogEnd>) {
        let mut any = false;
        self.shared.report(|report| {
            for end in ends {
                report.log_ends.insert(end.partition, end);
                any = true;
            }
        });
        if any {
            self.shared.wake.notify_one();
        }
    }

    /// Proposes a change of an ISR. Simultaneous proposals share a call. If the controller is lost, the proposal is
    /// repeated for as long as the newest metadata still has the partition epoch that it was made on. After that it
    /// fails with `InvalidUpdateVersion`. After any error, only the metadata shows the ISR.
    pub async fn alter_partition(&self, proposal: AlterPartition) -> Result<AlteredPartition, RequestError> {
        let (reply, response) = oneshot::channel();
        let gone = || {
            let message = "this broker is shutting down";
            RequestError::new(highwater_types::ErrorCode::BrokerShuttingDown, message)
        };
        self.proposals.send(QueuedProposal { proposal, may_be_in_flight: false, reply }).map_err(|_| gone())?;
        response.await.map_err(|_| gone())?
    }

    /// Makes several proposals. Returns their results in the same order.
    pub async fn alter_partitions(
        &self,
        proposals: Vec<AlterPartition>,
    ) -> Vec<Result<AlteredPartition, RequestError>> {
        futures::future::join_all(proposals.into_iter().map(|proposal| self.alter_partition(proposal))).await
    }

    /// Asks the controllers to move leadership to other brokers. Resolves once all leadership has moved that can. The
    /// caller sets a timeout: without a controller, this waits for one.
    pub async fn request_shutdown(&self) {
        self.shared.report(|report| report.wants_shutdown = true);
        self.shared.wake.notify_one();
        let mut status = self.status();
        while !status.borrow_and_update().shutdown_complete {
            tokio::select! {
                biased;
                () = self.shared.cancel.cancelled() => return,
                changed = status.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Returns the cluster's time, in milliseconds since 1970. Before the controllers have told it, returns this
    /// broker's own time.
    pub fn now_ms(&self) -> i64 {
        self.shared.config.cluster_time.now_ms().unwrap_or_else(|| self.shared.env.clock.now_ms())
    }

    /// Returns the gRPC channels to other nodes, which all parts of the broker share.
    pub fn peers(&self) -> &Peers {
        &self.shared.peers
    }

    pub fn broker(&self) -> BrokerId {
        self.shared.config.broker
    }

    pub fn metrics(&self) -> &LinkMetrics {
        &self.shared.metrics
    }

    /// Closes the stream and ends every [`ImageWatch`]. The controller then fences this broker, so call it last.
    pub async fn close(&self) {
        self.shared.cancel.cancel();
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            // An error means that the task panicked. It has ended as well.
            let _ = task.await;
        }
    }
}
