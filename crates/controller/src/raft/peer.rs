//! openraft's interface to the network: one [`Peer`] for each controller that it calls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::ballot::Ballot;
use super::network::{CallError, Method, Peers};
use super::snapshot_transfer::{ChunkError, ChunkResponse, OutgoingSnapshot, SnapshotHeader};
use super::{ControllerNode, Snapshot, TypeConfig, Vote};
use crate::config::ControllerConfig;

/// The response to AppendEntries. Its JSON is part of the protocol between controllers.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AppendResponse {
    /// The follower has stored all entries.
    Success,
    /// The follower lacks the entry before the first one.
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// Creates a [`Peer`] for each controller that openraft wants to call.
#[derive(Clone)]
pub(crate) struct Network {
    peers: Arc<Peers>,
    ballot: Arc<Ballot>,
    heartbeat: Duration,
    /// The silence after which a call times out.
    call_timeout: Duration,
}

impl Network {
    pub(crate) fn new(peers: Arc<Peers>, ballot: Arc<Ballot>, config: &ControllerConfig) -> Self {
        Self {
            peers,
            ballot,
            heartbeat: Duration::from_millis(config.settings.heartbeat_ms),
            call_timeout: config.call_timeout(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &ControllerNode) -> Peer {
        Peer { network: self.clone(), target, node: node.clone(), has_failed: false, snapshot: None }
    }
}

/// Sends openraft's messages to one controller.
pub(crate) struct Peer {
    network: Network,
    target: u64,
    node: ControllerNode,
    /// The last call with entries or a snapshot got no response.
    has_failed: bool,
    /// The snapshot whose transfer was interrupted.
    snapshot: Option<OutgoingSnapshot>,
}

type RpcError = RPCError<TypeConfig>;

impl Peer {
    async fn send<Q: Serialize, A: DeserializeOwned>(
        &self,
        method: Method,
        action: RPCTypes,
        body: Q,
    ) -> Result<A, RpcError> {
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

    /// Sends an empty call if the last one has failed. Otherwise megabytes would be encoded with each heartbeat, for as
    /// long as the controller is down.
    async fn check_after_failure(&mut self, vote: Vote) -> Result<(), RpcError> {
        if self.has_failed {
            let empty = AppendEntriesRequest::<TypeConfig> {
                vote,
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            };
            let _: AppendResponse = self.send(Method::AppendEntries, RPCTypes::AppendEntries, empty).await?;
            self.has_failed = false;
        }
        Ok(())
    }

    async fn send_snapshot(&mut self, vote: Vote, snapshot: &Snapshot) -> Result<Vote, RpcError> {
        self.check_after_failure(vote).await?;
        let header = SnapshotHeader::of(snapshot);
        let interrupted = self.snapshot.take().filter(|outgoing| outgoing.header == header);
        let mut outgoing = interrupted.unwrap_or_else(|| OutgoingSnapshot::new(header));
        loop {
            let chunk = outgoing.next_chunk(vote, &snapshot.snapshot);
            let is_last = chunk.done;
            match self.send(Method::InstallSnapshot, RPCTypes::InstallSnapshot, chunk).await {
                Ok(Ok(ChunkResponse { vote: theirs })) if is_last || theirs > vote => return Ok(theirs),
                Ok(Ok(_)) => outgoing.advance(),
                Ok(Err(ChunkError::SnapshotMismatch { .. })) => outgoing.rewind(),
                Err(error) => {
                    (self.snapshot, self.has_failed) = (Some(outgoing), true);
                    return Err(error);
                }
            }
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        if !request.entries.is_empty() {
            self.check_after_failure(request.vote).await?;
        }
        let (previous, last) = (request.prev_log_id, request.last_log_id());
        let response = self.send(Method::AppendEntries, RPCTypes::AppendEntries, request).await;
        self.has_failed = response.is_err();
        match (response?, previous) {
            (AppendResponse::Success, _) => Ok(Ok(last)),
            (AppendResponse::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
            (AppendResponse::Conflict, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (AppendResponse::Conflict, None) => Err(NetworkError::from_string("a conflict before the log").into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, &snapshot) => Ok(SnapshotResponse::new(sent?)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let response: VoteResponse<TypeConfig> = self.send(Method::Vote, RPCTypes::Vote, &request).await?;
        if response.vote_granted && self.network.ballot.needs_repetition(request.vote, self.target).await {
            return self.send(Method::Vote, RPCTypes::Vote, request).await;
        }
        Ok(response)
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(self.network.heartbeat)))
    }
}
