//! The cluster that faults are injected into. Either this process has started it, or another process runs it and
//! takes commands.

use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use crate::local_cluster::{Action, ClusterError, LocalCluster, NodeId, RemoteCluster, SmallDisk};
use crate::proxy::Network;

pub enum ClusterUnderTest {
    Own(Box<LocalCluster>),
    Remote(RemoteCluster),
}

impl ClusterUnderTest {
    /// Connects to the cluster that `highwater cluster up` runs in the directory `dir`.
    pub async fn in_directory(dir: &Path) -> Result<Self, ClusterError> {
        Ok(Self::Remote(RemoteCluster::connect(dir).await?))
    }

    pub fn bootstrap(&self) -> String {
        match self {
            Self::Own(cluster) => cluster.bootstrap(),
            Self::Remote(cluster) => cluster.bootstrap().to_owned(),
        }
    }

    pub fn nodes(&self) -> Vec<NodeId> {
        match self {
            Self::Own(cluster) => cluster.nodes().map(|(id, _)| id).collect(),
            Self::Remote(cluster) => cluster.nodes().to_vec(),
        }
    }

    /// The proxies between the nodes; `None` if nodes are connected directly.
    pub fn network(&self) -> Option<&Network> {
        match self {
            Self::Own(cluster) => cluster.network(),
            Self::Remote(_) => None,
        }
    }

    pub fn disk(&self, broker: NodeId) -> Option<&SmallDisk> {
        match self {
            Self::Own(cluster) => cluster.disk(broker),
            Self::Remote(_) => None,
        }
    }

    pub async fn act(&mut self, node: NodeId, action: Action) -> Result<(), ClusterError> {
        match self {
            Self::Own(cluster) => cluster.act(node, action),
            Self::Remote(cluster) => cluster.act(node, action).await,
        }
    }

    /// The nodes that have ended since the last call, and how. Nodes that this process killed are not among them.
    pub async fn ended(&mut self) -> Result<Vec<(NodeId, String)>, ClusterError> {
        match self {
            Self::Own(cluster) => {
                let said = |(node, status): (NodeId, ExitStatus)| (node, status.to_string());
                Ok(cluster.take_ended()?.into_iter().map(said).collect())
            }
            Self::Remote(cluster) => cluster.ended().await,
        }
    }

    /// The last lines of the node's log.
    pub fn log_tail(&self, node: NodeId) -> String {
        match self {
            Self::Own(cluster) => cluster.node(node).map(|node| node.log_tail(20)).unwrap_or_default(),
            Self::Remote(cluster) => format!("(see {})", cluster.dir().display()),
        }
    }

    pub async fn end(self) -> Result<(), ClusterError> {
        match self {
            Self::Own(cluster) => cluster.shutdown(Duration::from_secs(20)).await,
            Self::Remote(_) => Ok(()),
        }
    }
}
