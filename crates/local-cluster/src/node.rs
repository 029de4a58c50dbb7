//! A node of a local cluster, which runs as a child process.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::str::FromStr;
use std::time::Duration;

use highwater_types::{BrokerId, ControllerId};
use rustix::process::{Pid, Signal};

/// The id of a node of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeId {
    Controller(ControllerId),
    Broker(BrokerId),
}

impl NodeId {
    pub const fn controller(id: u64) -> Self {
        Self::Controller(ControllerId::new(id))
    }
    pub const fn broker(id: u32) -> Self {
        Self::Broker(BrokerId::new(id))
    }
    pub const fn is_broker(self) -> bool {
        matches!(self, Self::Broker(_))
    }
    /// Returns the name of the node's directory, such as `broker-1`.
    pub fn directory_name(self) -> String {
        match self {
            Self::Controller(id) => format!("controller-{id}"),
            Self::Broker(id) => format!("broker-{id}"),
        }
    }
}

/// Parses the name of a node's directory, such as `broker-1`.
impl FromStr for NodeId {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("must be broker-ID or controller-ID, not {text:?}");
        match text.split_once('-') {
            Some(("controller", id)) => id.parse().map(Self::controller).map_err(|_| wrong()),
            Some(("broker", id)) => id.parse().map(Self::broker).map_err(|_| wrong()),
            _ => Err(wrong()),
        }
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Controller(id) => write!(f, "controller {id}"),
            Self::Broker(id) => write!(f, "broker {id}"),
        }
    }
}

/// A port of a node, and the port of the proxy through which others reach it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProxiedPort {
    pub(super) port: u16,
    pub(super) proxy: u16,
}

/// A node with its ports, its directory and, while it runs, its process.
#[derive(Debug)]
pub struct NodeProcess {
    pub(super) id: NodeId,
    /// The port on which the node listens.
    pub(super) port: u16,
    /// The port at which clients and other nodes reach this node: that of its proxy, or `port` if it has none.
    pub(super) advertised: u16,
    /// The port on which a broker listens for other nodes. `None` for controllers, and in clusters without proxies.
    pub(super) internal: Option<ProxiedPort>,
    pub(super) dir: PathBuf,
    /// True if the node's data is on a small file system of its own, which is mounted in the node's directory.
    pub(super) has_small_disk: bool,
    /// The child process, which ends when its standard input closes. This value holds the other end of that pipe. So
    /// the child also ends if this process is killed.
    child: Option<Child>,
    /// The position in the log at which the newest process began to write.
    log_start: usize,
}

impl NodeProcess {
    pub(super) fn new(id: NodeId, port: u16, advertised: u16, cluster_dir: &Path) -> Self {
        let dir = cluster_dir.join(id.directory_name());
        Self { id, port, advertised, internal: None, dir, has_small_disk: false, child: None, log_start: 0 }
    }

    /// Returns the port on which the node listens.
    pub fn port(&self) -> u16 {
        self.port
    }
    /// Returns the port at which clients and other nodes reach this node.
    pub fn advertised_port(&self) -> u16 {
        self.advertised
    }
    pub fn config_path(&self) -> PathBuf {
        self.dir.join("highwater.toml")
    }
    pub fn log_path(&self) -> PathBuf {
        self.dir.join("node.log")
    }
    pub fn data_dir(&self) -> PathBuf {
        if self.has_small_disk { self.small_disk_dir().join("data") } else { self.dir.join("data") }
    }
    /// Returns the directory at which the node's small file system is mounted.
    pub(super) fn small_disk_dir(&self) -> PathBuf {
        self.dir.join("disk")
    }
    /// Returns the process id. `None` if the node was not started, or if it is known to have ended.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }
    pub(super) fn was_started(&self) -> bool {
        self.child.is_some()
    }

    pub(super) fn start(&mut self, binary: &Path) -> io::Result<()> {
        let log: File = OpenOptions::new().create(true).append(true).open(self.log_path())?;
        self.log_start = log.metadata()?.len() as usize;
        let child = Command::new(binary)
            .args(["server", "--end-with-stdin", "--config"])
            .arg(self.config_path())
            .env_remove("RUST_LOG")
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            // The node has a process group of its own, so that a Ctrl-C at the terminal does not reach it. Only this
            // process gets the signal, and shuts its nodes down in order.
            .process_group(0)
            .spawn()?;
        self.child = Some(child);
        Ok(())
    }

    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let Some(pid) = pid else { return Ok(()) };
        Ok(rustix::process::kill_process(pid, signal)?)
    }

    /// Returns the exit status if the process has ended since the last call. The node can then be started again.
    pub(super) fn take_exit_status(&mut self) -> io::Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Kills the process with SIGKILL, and waits until it has ended. Does nothing if the node doesn't run.
    pub(super) fn kill(&mut self) -> io::Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Waits until the process has ended, and returns its exit status. Returns `None` if it still runs after
    /// `deadline`.
    pub(super) async fn wait_for_exit(&mut self, deadline: Duration) -> io::Result<Option<ExitStatus>> {
        let until = tokio::time::Instant::now() + deadline;
        loop {
            if let Some(status) = self.take_exit_status()? {
                return Ok(Some(status));
            }
            if tokio::time::Instant::now() >= until {
                return Ok(None);
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Returns the last `lines` lines that the node's newest process has logged, for messages about a node that failed.
    pub fn log_tail(&self, lines: usize) -> String {
        let text = std::fs::read(self.log_path()).unwrap_or_default();
        let text = String::from_utf8_lossy(text.get(self.log_start..).unwrap_or_default());
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}
