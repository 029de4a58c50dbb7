//! openraft's interface to the network: one [`Peer`] for each controller that it calls.

use std::sync::Arc;
use std::time::Duration;

use openraft::error::{InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::network::{CallError, Method, Peers};
use super::{ControllerNode, TypeConfig};
use crate::config::ControllerConfig;

/// Creates a [`Peer`] for each controller that openraft wants to call.
#[derive(Clone)]
pub(crate) struct Network {
    peers: Arc<Peers>,
    heartbeat: Duration,
    /// The silence after which a call times out.
    call_timeout: Duration,
}

impl Network {
    pub(crate) fn new(peers: Arc<Peers>, config: &ControllerConfig) -> Self {
        Self {
            peers,
            heartbeat: Duration::from_millis(config.settings.heartbeat_ms),
            call_timeout: config.call_timeout(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &ControllerNode) -> Peer {
        Peer { network: self.clone(), target, node: node.clone(), has_failed: false }
    }
}

/// Sends openraft's messages to one controller.
pub(crate) struct Peer {
    network: Network,
    target: u64,
    node: ControllerNode,
    /// The last AppendEntries call got no response.
    has_failed: bool,
}

type RpcError<E> = RPCError<u64, ControllerNode, E>;

impl Peer {
    async fn send<Q: Serialize, A: DeserializeOwned, E: std::error::Error>(
        &self,
        method: Method,
        action: RPCTypes,
        body: Q,
    ) -> Result<A, RpcError<E>> {
        let Network { peers, call_timeout, .. } = &self.network;
        let _open = peers.open_call(self.target);
        peers.call(method, self.target, &self.node, body, *call_timeout).await.map_err(|error| match error {
            CallError::Timeout(timeout) => {
                RPCError::Timeout(Timeout { action, id: peers.me, target: self.target, timeout })
            }
            CallError::Unreachable { .. } => RPCError::Unreachable(Unreachable::new(&error)),
            CallError::InvalidMessage(_) => RPCError::Network(NetworkError::new(&error)),
        })
    }
}

impl RaftNetwork<TypeConfig> for Peer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError<RaftError<u64>>> {
        // Otherwise megabytes would be encoded with each heartbeat, for as long as the controller is down.
        if self.has_failed && !request.entries.is_empty() {
            let vote = request.vote;
            let empty = AppendEntriesRequest::<TypeConfig> {
                vote,
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            };
            let _: AppendEntriesResponse<u64> =
                self.send(Method::AppendEntries, RPCTypes::AppendEntries, empty).await?;
        }
        let response = self.send(Method::AppendEntries, RPCTypes::AppendEntries, request).await;
        self.has_failed = response.is_err();
        response
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcError<RaftError<u64, InstallSnapshotError>>> {
        let response: Result<_, InstallSnapshotError> =
            self.send(Method::InstallSnapshot, RPCTypes::InstallSnapshot, request).await?;
        // The receiver wants the snapshot again from its beginning.
        response.map_err(|error| RPCError::RemoteError(RemoteError::new(self.target, RaftError::APIError(error))))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError<RaftError<u64>>> {
        self.send(Method::Vote, RPCTypes::Vote, request).await
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.network.heartbeat))
    }
}
