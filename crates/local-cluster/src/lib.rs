//! Runs a cluster of real processes on the loopback interface. Each controller and each broker is the `highwater`
//! binary with its own directory, configuration file and log.
//!
//! Nodes can be killed, stopped, paused and started again. All nodes end when the process that started them ends, even
//! if that process is killed.

mod control;
mod files;
mod node;
mod platform;
mod ports;
pub mod proxy;
mod ready;
mod small_disk;
mod supervisor;
pub mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use highwater_types::BrokerId;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::proxy::{Network, Processes};
pub use control::{Action, ControlSocket, RemoteCluster};
use files::ClusterLayout;
use node::ProxiedPort;
pub use node::{NodeId, NodeProcess};
pub use ports::free_port;
pub use small_disk::SmallDisk;
pub use supervisor::{NodeEvent, RESTART_PAUSE, Supervisor};

/// Says that the calling test, or a part of it, is skipped. Unlike `eprintln!`, this is shown although the test passes.
pub fn report_skip(reason: &str) {
    // `.ci/steps.sh` looks for this word at the start of a line, and the test harness may be in the middle of one.
    let line = format!("\nSKIPPED in {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    // A closed stderr is no reason to fail the test.
    let _ = io::Write::write_all(&mut io::stderr(), line.as_bytes());
}

/// The directory for the nodes' files.
#[derive(Debug, Clone, Default)]
pub enum Directory {
    /// A temporary directory, which is removed when the cluster is dropped.
    #[default]
    Temporary,
    /// A directory that stays when the cluster ends. If it holds an earlier cluster, that cluster starts again with its
    /// data and at its old ports.
    At(PathBuf),
}

/// The size and the properties of a cluster.
#[derive(Debug, Clone)]
pub struct LocalClusterConfig {
    /// Path of the `highwater` binary.
    pub binary: PathBuf,
    pub controllers: u32,
    pub brokers: u32,
    pub directory: Directory,
    /// The port that broker 1 prefers. Broker N prefers `first_port + N - 1`, and controller N `first_port + N + 99`. A
    /// port that is in use is replaced by any free one. `None`: any free ports.
    pub first_port: Option<u16>,
    /// The port that the console of broker 1 prefers. The other brokers prefer the next ones. A port that is in use is
    /// replaced by any free one. `None`: the brokers have no consoles.
    pub console_port: Option<u16>,
    /// Settings of every node, as name and TOML value: `("broker.replica_lag_time_max_ms", "1000")`. They override the
    /// settings that this crate writes.
    pub settings: Vec<(String, String)>,
    /// Racks, which are assigned to the brokers in turn. Empty: the brokers have no rack.
    pub racks: Vec<String>,
    /// True if clients and other nodes reach each node through a proxy, so that the network between them can be
    /// impaired: see [`LocalCluster::network`].
    pub proxied: bool,
    /// True if the brokers get a bucket in the cluster's directory, with short intervals. A cluster keeps its bucket.
    pub tiered: bool,
    /// Brokers that keep their data on a small in-memory file system, with its size in bytes. Such a file system can be
    /// filled up: see [`LocalCluster::disk`]. Only for processes that may mount file systems.
    pub small_disks: BTreeMap<NodeId, u64>,
}

impl LocalClusterConfig {
    /// Configures three controllers and three brokers in a temporary directory.
    pub fn new(binary: impl Into<PathBuf>) -> Self {
        Self {
            binary: binary.into(),
            controllers: 3,
            brokers: 3,
            directory: Directory::Temporary,
            first_port: None,
            console_port: None,
            settings: Vec::new(),
            racks: Vec::new(),
            proxied: false,
            tiered: false,
            small_disks: BTreeMap::new(),
        }
    }

    /// Adds a setting of every node: see [`LocalClusterConfig::settings`].
    #[must_use]
    pub fn setting(mut self, name: &str, toml: impl ToString) -> Self {
        self.settings.push((name.to_owned(), toml.to_string()));
        self
    }
}

/// An error while a local cluster is started or controlled.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("can't {what} {path}: {source}", path = path.display())]
    File { what: &'static str, path: PathBuf, source: io::Error },
    #[error("can't find free ports: {0}")]
    Ports(io::Error),
    #[error("can't {what} {node}: {source}")]
    Process { node: NodeId, what: &'static str, source: io::Error },
    #[error(
        "{directory} holds a cluster of {controllers} controllers and {brokers} brokers: {asked}",
        directory = directory.display()
    )]
    OtherCluster { directory: PathBuf, controllers: usize, brokers: usize, asked: String },
    #[error("{node} exited unexpectedly ({status}); its log says:\n{log}")]
    Ended { node: NodeId, status: ExitStatus, log: String },
    #[error("{what} did not happen within {deadline:?}{detail}")]
    TimedOut { what: String, deadline: Duration, detail: String },
    #[error("this cluster has no {0}")]
    NoSuchNode(NodeId),
    #[error(
        "no cluster runs in {directory} ({source}); `highwater cluster up --data-dir {directory}` starts it",
        directory = directory.display()
    )]
    NotRunning { directory: PathBuf, source: io::Error },
    #[error("the cluster in {directory} rejects: {message}", directory = directory.display())]
    Rejected { directory: PathBuf, message: String },
}

/// A running cluster. Dropping it kills every node immediately and, in a temporary directory, removes their files.
pub struct LocalCluster {
    config: LocalClusterConfig,
    nodes: BTreeMap<NodeId, NodeProcess>,
    dir: PathBuf,
    processes: Processes,
    network: Option<Network>,
    proxies: Vec<JoinHandle<()>>,
    console_port: Option<u16>,
    /// The small file systems of brokers. They are unmounted on drop, after the nodes were killed.
    disks: BTreeMap<NodeId, SmallDisk>,
    /// The temporary directory, if the cluster has one. Fields are dropped in the order of their declaration, so the
    /// directory is removed after the file systems in it were unmounted.
    temporary: Option<TempDir>,
}

impl LocalCluster {
    /// Starts all nodes, and waits until every broker serves requests and sees every other broker as unfenced. Fails if
    /// that takes longer than 30 s.
    pub async fn start(config: LocalClusterConfig) -> Result<Self, ClusterError> {
        let mut cluster = Self::prepare(config)?;
        cluster.serve_proxies().await?;
        cluster.start_all()?;
        cluster.wait_ready(Duration::from_secs(30)).await?;
        Ok(cluster)
    }

    /// Returns the numbers of controllers and brokers of the cluster that `dir` holds. `None`: it holds no cluster.
    pub fn stored_size(dir: &Path) -> Result<Option<(u32, u32)>, ClusterError> {
        Ok(ClusterLayout::read(dir)?.map(|layout| layout.size()))
    }

    /// Chooses ports, and writes directories and configuration files, but starts no node.
    pub fn prepare(config: LocalClusterConfig) -> Result<Self, ClusterError> {
        let file = |what, path: &Path| {
            let path = path.to_owned();
            move |source| ClusterError::File { what, path, source }
        };
        let (dir, temporary) = match &config.directory {
            Directory::At(dir) => (dir.clone(), None),
            Directory::Temporary => {
                let temporary = tempfile::Builder::new().prefix("highwater-").tempdir();
                let temporary = temporary.map_err(file("create a directory in", &std::env::temp_dir()))?;
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        std::fs::create_dir_all(&dir).map_err(file("create", &dir))?;
        // The configuration files hold absolute paths, so that a user can start a node by hand from any directory.
        let dir = dir.canonicalize().map_err(file("find", &dir))?;
        let layout = ClusterLayout::load_or_create(&dir, &config)?;
        layout.write(&dir, &config)?;
        let node = |(id, port)| (id, layout.node(id, port, &dir, &config));
        let nodes: BTreeMap<NodeId, NodeProcess> = layout.nodes().map(node).collect();
        let mut disks = BTreeMap::new();
        for (id, bytes) in &config.small_disks {
            let node = nodes.get(id).ok_or(ClusterError::NoSuchNode(*id))?;
            let disk = node.small_disk_dir();
            disks.insert(*id, SmallDisk::mount(&disk, *bytes).map_err(file("mount a small file system at", &disk))?);
        }
        let processes = Processes::default();
        let network = layout.is_proxied().then(|| Network::new(processes.clone()));
        let console_port = layout.console_port();
        Ok(Self { config, nodes, dir, processes, network, proxies: Vec::new(), console_port, disks, temporary })
    }

    async fn serve_proxies(&mut self) -> Result<(), ClusterError> {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids {
            self.serve_proxy(id).await?;
        }
        Ok(())
    }

    async fn serve_proxy(&mut self, id: NodeId) -> Result<(), ClusterError> {
        let (Some(network), Some(node)) = (&self.network, self.nodes.get(&id)) else { return Ok(()) };
        let client_port = ProxiedPort { port: node.port, proxy: node.advertised };
        for proxied in std::iter::once(client_port).chain(node.internal) {
            let listener = crate::proxy::listen(proxied.proxy).await.map_err(ClusterError::Ports)?;
            self.proxies.push(network.serve(id, listener, proxied.port));
        }
        Ok(())
    }

    /// Returns the network between the nodes, which can be impaired. `None` if the cluster has no proxies.
    pub fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// Returns the small file system of a broker, if [`LocalClusterConfig::small_disks`] gave it one.
    pub fn disk(&self, id: NodeId) -> Option<&SmallDisk> {
        self.disks.get(&id)
    }

    /// Returns the port of the first broker's console. `None`: the brokers have no consoles.
    pub fn console_port(&self) -> Option<u16> {
        self.console_port
    }

    /// Returns the directory that contains the nodes' directories.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Keeps the files of a cluster in a temporary directory when the cluster ends.
    pub fn keep_files(&mut self) {
        if let Some(temporary) = self.temporary.take() {
            // The returned path is the one in `self.dir`.
            let _ = temporary.keep();
        }
    }

    pub fn node(&self, id: NodeId) -> Result<&NodeProcess, ClusterError> {
        self.nodes.get(&id).ok_or(ClusterError::NoSuchNode(id))
    }

    fn node_mut(&mut self, id: NodeId) -> Result<&mut NodeProcess, ClusterError> {
        self.nodes.get_mut(&id).ok_or(ClusterError::NoSuchNode(id))
    }

    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeProcess)> {
        self.nodes.iter().map(|(id, node)| (*id, node))
    }

    pub fn broker_ids(&self) -> Vec<BrokerId> {
        let broker = |id: &NodeId| match id {
            NodeId::Broker(id) => Some(*id),
            NodeId::Controller(_) => None,
        };
        self.nodes.keys().filter_map(broker).collect()
    }

    /// Returns the addresses of all brokers, separated by commas. This is the value of `bootstrap.servers` for Kafka
    /// clients, and of `--bootstrap` for `highwater`.
    pub fn bootstrap(&self) -> String {
        let brokers = self.nodes.iter().filter(|(id, _)| id.is_broker());
        brokers.map(|(_, node)| format!("127.0.0.1:{}", node.advertised)).collect::<Vec<_>>().join(",")
    }

    /// Starts every node that doesn't run. Controllers start first, so that the brokers find them at their first
    /// attempt.
    pub fn start_all(&mut self) -> Result<(), ClusterError> {
        for (id, node) in self.nodes.iter_mut().filter(|(_, node)| !node.was_started()) {
            let process = |source| ClusterError::Process { node: *id, what: "start", source };
            node.start(&self.config.binary).map_err(process)?;
            node.pid().into_iter().for_each(|pid| self.processes.insert(pid, *id));
        }
        Ok(())
    }

    /// Starts a killed or stopped node again, with its old files. Returns before the node serves requests. Does nothing
    /// if the node runs.
    pub fn start_node(&mut self, id: NodeId) -> Result<(), ClusterError> {
        let binary = self.config.binary.clone();
        let node = self.node_mut(id)?;
        if node.was_started() {
            return Ok(());
        }
        node.start(&binary).map_err(|source| ClusterError::Process { node: id, what: "start", source })?;
        let pid = node.pid();
        pid.into_iter().for_each(|pid| self.processes.insert(pid, id));
        Ok(())
    }

    /// Kills a node with SIGKILL, and waits until its process has ended.
    pub fn kill(&mut self, id: NodeId) -> Result<(), ClusterError> {
        let process = |source| ClusterError::Process { node: id, what: "kill", source };
        self.node_mut(id)?.kill().map_err(process)
    }

    /// Sends SIGTERM to a node, and returns immediately. [`LocalCluster::take_ended`] reports when its process has
    /// ended.
    pub fn ask_to_stop(&self, id: NodeId) -> Result<(), ClusterError> {
        let process = |source| ClusterError::Process { node: id, what: "stop", source };
        self.node(id)?.signal(Signal::TERM).map_err(process)
    }

    /// Applies an action to a node. A node that is told to start or to stop does so after this returns.
    pub fn act(&mut self, id: NodeId, action: Action) -> Result<(), ClusterError> {
        match action {
            Action::Kill => self.kill(id),
            Action::Start => self.start_node(id),
            Action::Stop => self.ask_to_stop(id),
            Action::Pause => self.pause(id),
            Action::Resume => self.resume(id),
        }
    }

    /// Returns the nodes that have ended since the last call, by themselves or after [`LocalCluster::ask_to_stop`].
    /// Nodes that were ended by [`LocalCluster::kill`] or [`LocalCluster::stop`] are not among them.
    pub fn take_ended(&mut self) -> Result<Vec<(NodeId, ExitStatus)>, ClusterError> {
        let mut ended = Vec::new();
        for (id, node) in &mut self.nodes {
            let process = |source| ClusterError::Process { node: *id, what: "watch", source };
            ended.extend(node.take_exit_status().map_err(process)?.map(|status| (*id, status)));
        }
        Ok(ended)
    }

    /// Sends SIGTERM to a node, and waits until it has shut down. Fails with [`ClusterError::TimedOut`] if it still
    /// runs after `deadline`.
    pub async fn stop(&mut self, id: NodeId, deadline: Duration) -> Result<ExitStatus, ClusterError> {
        let process = |source| ClusterError::Process { node: id, what: "stop", source };
        let node = self.node_mut(id)?;
        node.signal(Signal::TERM).map_err(process)?;
        let status = node.wait_for_exit(deadline).await.map_err(process)?;
        status.ok_or_else(|| ClusterError::TimedOut {
            what: format!("the shutdown of {id}"),
            deadline,
            detail: format!("; its log says:\n{}", node.log_tail(20)),
        })
    }

    /// Pauses a node with SIGSTOP. Its connections stay open.
    pub fn pause(&self, id: NodeId) -> Result<(), ClusterError> {
        let process = |source| ClusterError::Process { node: id, what: "pause", source };
        self.node(id)?.signal(Signal::STOP).map_err(process)
    }

    /// Lets a paused node continue, with SIGCONT.
    pub fn resume(&self, id: NodeId) -> Result<(), ClusterError> {
        let process = |source| ClusterError::Process { node: id, what: "resume", source };
        self.node(id)?.signal(Signal::CONT).map_err(process)
    }

    /// Starts a new controller, and returns its id. The controller waits until an admin command adds it to the quorum.
    pub async fn start_new_controller(&mut self) -> Result<NodeId, ClusterError> {
        let mut layout = ClusterLayout::read(&self.dir)?.unwrap_or_default();
        let id = layout.add_controller(&self.config)?;
        layout.write(&self.dir, &self.config)?;
        let port = layout.nodes().find(|(node, _)| *node == id).map(|(_, port)| port).unwrap_or_default();
        self.nodes.insert(id, layout.node(id, port, &self.dir, &self.config));
        self.serve_proxy(id).await?;
        self.start_node(id)?;
        Ok(id)
    }

    /// Fails with [`ClusterError::Ended`] if a node has ended that this process did not kill.
    pub fn check_alive(&mut self) -> Result<(), ClusterError> {
        match self.take_ended()?.first() {
            Some((node, status)) => {
                Err(ClusterError::Ended { node: *node, status: *status, log: self.node(*node)?.log_tail(20) })
            }
            None => Ok(()),
        }
    }

    /// Returns the nodes that run.
    pub fn running(&self) -> BTreeSet<NodeId> {
        self.nodes.iter().filter(|(_, node)| node.was_started()).map(|(id, _)| *id).collect()
    }

    /// Shuts all nodes down with SIGTERM: the brokers first, because they need controllers to move their leadership
    /// away. Brokers and controllers have `deadline` each. Nodes that still run then are killed.
    pub async fn shutdown(mut self, deadline: Duration) -> Result<(), ClusterError> {
        for brokers in [true, false] {
            let of_kind = || self.nodes.iter().filter(move |(id, _)| id.is_broker() == brokers);
            for (id, node) in of_kind() {
                let process = |source| ClusterError::Process { node: *id, what: "stop", source };
                node.signal(Signal::TERM).map_err(process)?;
            }
            let until = tokio::time::Instant::now() + deadline;
            for (id, node) in self.nodes.iter_mut().filter(|(id, _)| id.is_broker() == brokers) {
                let process = |source| ClusterError::Process { node: *id, what: "stop", source };
                let left = until.saturating_duration_since(tokio::time::Instant::now());
                if node.was_started() && node.wait_for_exit(left).await.map_err(process)?.is_none() {
                    node.kill().map_err(process)?;
                }
            }
        }
        Ok(())
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for node in self.nodes.values_mut() {
            // A drop can't report an error. A node that could not be killed ends when its standard input closes.
            let _ = node.kill();
        }
        self.proxies.iter().for_each(JoinHandle::abort);
    }
}
