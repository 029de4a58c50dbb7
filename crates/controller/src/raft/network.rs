//! Raft's calls to other controllers: JSON in gRPC messages, each call with a deadline.

use highwater_types::{ControllerId, ErrorCode, FeatureLevel, HostPort};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use highwater_env::Net;
use highwater_proto::internal::RaftMessage;
use highwater_proto::internal::raft_client::RaftClient;
use highwater_proto::{MESSAGE_SIZE_MAX, error_from_status, v1};
use openraft::error::{InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use super::addresses::Addresses;
use super::large_entries::{self, EntryRange, Transfer};
use super::leadership::{Leadership, LeadershipRequest};
use super::reach::Reachability;
use super::{AppliedState, ControllerNode, TypeConfig, Vote};
use crate::bootstrap::{LogSummary, LogSummaryRequest};
use crate::config::ControllerConfig;

/// A connection without a response for this long is replaced by a new one. After a network failure the old one
/// may never work again.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// The envelope of every message between controllers. A controller rejects a message that is for another
/// controller or of another cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Envelope<T> {
    pub from: u64,
    pub to: u64,
    /// The id of the sender's cluster. Empty: not known yet.
    pub cluster: String,
    /// The address at which the sender can be reached.
    pub at: Option<ControllerNode>,
    pub body: T,
}

/// Returns a request or a response from this controller.
pub(super) fn raft_message(payload: Vec<u8>) -> RaftMessage {
    RaftMessage { payload: payload.into(), feature_level: FeatureLevel::SUPPORTED.get() }
}

/// The connections to the other controllers, and what is known of their addresses and feature levels.
pub(crate) struct Peers {
    me: u64,
    /// This controller's own address.
    at: ControllerNode,
    net: Arc<dyn Net>,
    applied: AppliedState,
    connections: Mutex<BTreeMap<(String, u16), PeerConnection>>,
    addresses: Mutex<Addresses>,
    reach: Mutex<Reachability>,
    /// The level in the last request or response of each controller, since this process has started.
    feature_levels: Mutex<BTreeMap<ControllerId, FeatureLevel>>,
    /// The initial voters. They count as the quorum until the metadata lists the controllers.
    configured: BTreeSet<u64>,
    /// Signals that a controller has stated a new address.
    new_address: Notify,
}

struct PeerConnection {
    channel: Channel,
    last_response: Instant,
}

/// The reason why a call has no response.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum CallError {
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("controller {to} can't be reached: {message}")]
    Unreachable { to: u64, message: String },
    #[error("the message is not valid: {0}")]
    InvalidMessage(String),
}

#[derive(Clone, Copy)]
enum Method {
    AppendEntries,
    Vote,
    InstallSnapshot,
    PreVote,
    HandOver,
    LogSummary,
    ConfirmLeadership,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl Peers {
    pub(crate) fn new(config: &ControllerConfig, net: Arc<dyn Net>, applied: AppliedState) -> Self {
        let node = |at: &HostPort| ControllerNode { host: at.host.clone(), port: at.port };
        let voters = config.settings.voters.0.iter();
        let configured = voters.map(|(id, at)| (id.get(), node(at))).collect::<BTreeMap<_, _>>();
        Self {
            me: config.settings.id.get(),
            at: own_address(config),
            net,
            applied,
            connections: Mutex::default(),
            configured: configured.keys().copied().collect(),
            addresses: Mutex::new(Addresses::new(configured)),
            reach: Mutex::default(),
            feature_levels: Mutex::default(),
            new_address: Notify::new(),
        }
    }

    /// Notes that `controller` has sent a message, in which it states the address `at`.
    pub(crate) fn heard_from(&self, controller: u64, at: Option<ControllerNode>) {
        if let Some(at) = at
            && lock(&self.addresses).set_stated(controller, at)
        {
            self.new_address.notify_one();
        }
        self.log_end_of_silence(controller);
    }

    /// Notes the feature level that `controller` states in a request or a response.
    pub(super) fn note_feature_level(&self, controller: u64, message: &RaftMessage) {
        lock(&self.feature_levels).insert(ControllerId::new(controller), FeatureLevel::new(message.feature_level));
    }

    /// Returns the feature level of each controller that this one has heard from.
    pub(crate) fn feature_levels(&self) -> BTreeMap<ControllerId, FeatureLevel> {
        lock(&self.feature_levels).clone()
    }

    /// Fails if `controller` has stated a lower feature level than the cluster has. Such a controller would
    /// misunderstand the metadata, so it must neither join the quorum nor lead it.
    pub(crate) fn check_feature_level(&self, controller: u64) -> Result<(), v1::Error> {
        let level = self.applied.image().feature_level;
        let stated = lock(&self.feature_levels).get(&ControllerId::new(controller)).copied();
        let Some(supported) = stated.filter(|stated| *stated < level) else { return Ok(()) };
        let message = format!(
            "the cluster has feature level {level}, and the build of controller {controller} supports only level \
             {supported}: start the controller with a newer build"
        );
        Err(v1::Error::new(ErrorCode::InvalidRequest, message))
    }

    /// Waits until a controller states a new address. Only one caller at a time may wait.
    pub(crate) async fn wait_for_new_address(&self) {
        self.new_address.notified().await;
    }

    /// Returns the address that `controller` states for itself, if it has stated one.
    pub(crate) fn stated_address(&self, controller: u64) -> Option<ControllerNode> {
        if controller == self.me {
            Some(self.at.clone())
        } else {
            lock(&self.addresses).stated_address(controller).cloned()
        }
    }

    pub(crate) async fn log_summary(
        &self,
        to: u64,
        node: &ControllerNode,
        body: LogSummaryRequest,
        deadline: Duration,
    ) -> Result<LogSummary, CallError> {
        self.call(Method::LogSummary, to, node, body, deadline).await
    }

    /// Returns an error unless the controller `to` responds at `node`, and belongs to this cluster or to none yet. Does
    /// not count as a call to a member of the quorum, because `to` may never become one.
    pub(crate) async fn probe(&self, to: u64, node: &ControllerNode, deadline: Duration) -> Result<(), CallError> {
        let payload = self.encode(to, LogSummaryRequest {})?;
        self.call_at(Method::LogSummary, to, node, payload, deadline).await.map(|_: LogSummary| ())
    }

    /// Tells a follower that the leader with `vote` is alive, by a request that changes nothing in its log.
    pub(super) async fn keep_alive(
        &self,
        to: u64,
        node: &ControllerNode,
        vote: Vote,
        deadline: Duration,
    ) -> Result<(), CallError> {
        let request =
            AppendEntriesRequest::<TypeConfig> { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        // The content of the response does not matter: openraft's next call learns the same.
        self.call(Method::AppendEntries, to, node, request, deadline).await.map(|_: AppendEntriesResponse<u64>| ())
    }

    pub(crate) async fn confirm_leadership(
        &self,
        to: u64,
        node: &ControllerNode,
        body: LeadershipRequest,
        deadline: Duration,
    ) -> Result<Leadership, CallError> {
        self.call(Method::ConfirmLeadership, to, node, body, deadline).await
    }

    pub(crate) async fn pre_vote<Q: Serialize, A: DeserializeOwned>(
        &self,
        to: u64,
        node: &ControllerNode,
        body: Q,
        deadline: Duration,
    ) -> Result<A, CallError> {
        self.call(Method::PreVote, to, node, body, deadline).await
    }

    pub(crate) async fn hand_over<Q: Serialize, A: DeserializeOwned>(
        &self,
        to: u64,
        node: &ControllerNode,
        body: Q,
        deadline: Duration,
    ) -> Result<A, CallError> {
        self.call(Method::HandOver, to, node, body, deadline).await
    }

    fn channel(&self, node: &ControllerNode) -> Channel {
        let mut connections = lock(&self.connections);
        let connection = connections.entry((node.host.clone(), node.port)).or_insert_with(|| self.connect(node));
        if connection.last_response.elapsed() > SILENCE_MAX {
            *connection = self.connect(node);
        }
        connection.channel.clone()
    }

    fn connect(&self, node: &ControllerNode) -> PeerConnection {
        let channel = highwater_env::node_channel(&self.net, &node.host, node.port);
        PeerConnection { channel, last_response: Instant::now() }
    }

    fn note_response(&self, node: &ControllerNode) {
        let mut connections = lock(&self.connections);
        if let Some(connection) = connections.get_mut(&(node.host.clone(), node.port)) {
            connection.last_response = Instant::now();
        }
    }

    /// Returns the controllers that do not respond to this one at the moment, each with the time since its last
    /// response.
    pub(crate) fn silent_controllers(&self) -> Vec<(u64, Duration)> {
        lock(&self.reach).silent(Instant::now())
    }

    fn log_end_of_silence(&self, controller: u64) {
        if let Some(silence) = lock(&self.reach).on_response(controller, Instant::now()) {
            tracing::info!(controller, after = ?silence, "the controller responds again");
        }
    }

    fn log_silence(&self, to: u64, at: &ControllerNode, error: &CallError) {
        let now = Instant::now();
        let mut reach = lock(&self.reach);
        let Some(silence) = reach.on_failure(to, now) else { return };
        let image = self.applied.image();
        let voters = if image.controllers.is_empty() {
            self.configured.clone()
        } else {
            image.controllers.keys().map(|id| id.get()).collect()
        };
        let consequence = reach.describe_consequence(&voters, now);
        tracing::warn!(
            controller = to,
            address = %at,
            since = ?silence,
            %error,
            "a controller does not respond: {consequence}"
        );
    }

    /// Calls the controller `to`, whose address in the quorum's list is `listed`.
    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        method: Method,
        to: u64,
        listed: &ControllerNode,
        body: Q,
        deadline: Duration,
    ) -> Result<A, CallError> {
        self.call_encoded(method, to, listed, self.encode(to, body)?, deadline).await
    }

    fn encode(&self, to: u64, body: impl Serialize) -> Result<Vec<u8>, CallError> {
        let cluster = self.applied.image().cluster_id.clone();
        let request = Envelope { from: self.me, to, cluster, at: Some(self.at.clone()), body };
        serde_json::to_vec(&request).map_err(|error| CallError::InvalidMessage(error.to_string()))
    }

    async fn call_encoded<A: DeserializeOwned>(
        &self,
        method: Method,
        to: u64,
        listed: &ControllerNode,
        payload: Vec<u8>,
        deadline: Duration,
    ) -> Result<A, CallError> {
        let at = lock(&self.addresses).address_to_try(to, listed);
        let called = self.call_at(method, to, &at, payload, deadline).await;
        match &called {
            Ok(_) => {
                if at != *listed {
                    self.heard_from(to, Some(at));
                }
                self.log_end_of_silence(to);
            }
            Err(error) => {
                lock(&self.addresses).on_no_response(to, listed, &at);
                self.log_silence(to, &at, error);
            }
        }
        called
    }

    async fn call_at<A: DeserializeOwned>(
        &self,
        method: Method,
        to: u64,
        node: &ControllerNode,
        payload: Vec<u8>,
        deadline: Duration,
    ) -> Result<A, CallError> {
        let request = raft_message(payload);
        let mut client = RaftClient::new(self.channel(node))
            .max_decoding_message_size(MESSAGE_SIZE_MAX)
            .max_encoding_message_size(MESSAGE_SIZE_MAX);
        let call = async {
            match method {
                Method::AppendEntries => client.append_entries(request).await,
                Method::Vote => client.vote(request).await,
                Method::InstallSnapshot => client.install_snapshot(request).await,
                Method::PreVote => client.pre_vote(request).await,
                Method::HandOver => client.hand_over(request).await,
                Method::LogSummary => client.log_summary(request).await,
                Method::ConfirmLeadership => client.confirm_leadership(request).await,
            }
        };
        let response = tokio::time::timeout(deadline, call).await.map_err(|_| CallError::Timeout(deadline))?;
        let response =
            response.map_err(|status| CallError::Unreachable { to, message: error_from_status(&status).message })?;
        self.note_response(node);
        self.note_feature_level(to, response.get_ref());
        serde_json::from_slice(&response.into_inner().payload)
            .map_err(|error| CallError::InvalidMessage(error.to_string()))
    }
}

/// Returns the address that this controller states for itself. That is the host name from its configuration, if
/// there is one, because a name stays valid when the IP address changes.
fn own_address(config: &ControllerConfig) -> ControllerNode {
    let endpoint = config.settings.endpoint();
    let listed = config.settings.voters.0.get(&config.settings.id);
    let named = listed.filter(|listed| listed.port == endpoint.port && listed.host.parse::<IpAddr>().is_err());
    ControllerNode { host: named.unwrap_or(endpoint).host.clone(), port: endpoint.port }
}

/// Creates a [`Peer`] for each controller that openraft wants to call.
#[derive(Clone)]
pub(crate) struct Network {
    peers: Arc<Peers>,
    heartbeat: Duration,
}

impl Network {
    pub(crate) fn new(peers: Arc<Peers>, heartbeat: Duration) -> Self {
        Self { peers, heartbeat }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &ControllerNode) -> Peer {
        Peer {
            peers: Arc::clone(&self.peers),
            target,
            node: node.clone(),
            heartbeat: self.heartbeat,
            transfer: None,
            has_transfer_failed: false,
        }
    }
}

/// Sends openraft's messages to one controller.
pub(crate) struct Peer {
    peers: Arc<Peers>,
    target: u64,
    node: ControllerNode,
    heartbeat: Duration,
    transfer: Option<Transfer>,
    has_transfer_failed: bool,
}

type RpcError<E> = RPCError<u64, ControllerNode, E>;

impl Peer {
    async fn send<Q: Serialize, A: DeserializeOwned, E: std::error::Error>(
        &self,
        method: Method,
        action: RPCTypes,
        body: Q,
        option: &RPCOption,
    ) -> Result<A, RpcError<E>> {
        let response = self.peers.call(method, self.target, &self.node, body, deadline_of(option)).await;
        response.map_err(|error| self.rpc_error(action, &error))
    }

    /// Sends the entries. If they are [large](large_entries), this attempt ends after one heartbeat. The call goes on,
    /// and the next attempt waits for it.
    async fn send_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        deadline: Duration,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        let to = self.target;
        let vote = request.vote;
        let range = EntryRange::of(&request);
        if request.entries.is_empty() {
            return self.peers.call(Method::AppendEntries, to, &self.node, request, deadline).await;
        }
        let transfer = match self.transfer.take().filter(|running| running.begins(range)) {
            Some(running) => running,
            None => {
                // Otherwise megabytes would be encoded with each heartbeat, for as long as the controller is down.
                if self.has_transfer_failed {
                    self.peers.keep_alive(to, &self.node, vote, deadline).await?;
                    self.has_transfer_failed = false;
                }
                let payload = self.peers.encode(to, request)?;
                let Some(timeout) = large_entries::time_for(payload.len()) else {
                    return self.peers.call_encoded(Method::AppendEntries, to, &self.node, payload, deadline).await;
                };
                let peers = Arc::clone(&self.peers);
                let node = self.node.clone();
                let call = async move { peers.call_encoded(Method::AppendEntries, to, &node, payload, timeout).await };
                Transfer::start(range, call)
            }
        };
        let transfer = self.transfer.insert(transfer);
        let keep_alive =
            async { tokio::join!(self.peers.keep_alive(to, &self.node, vote, self.heartbeat), sleep(self.heartbeat)) };
        let response = tokio::select! {
            biased;
            response = transfer.response() => response,
            _ = keep_alive => return Err(CallError::Timeout(self.heartbeat)),
        };
        (self.transfer, self.has_transfer_failed) = (None, response.is_err());
        response
    }

    fn rpc_error<E: std::error::Error>(&self, action: RPCTypes, error: &CallError) -> RpcError<E> {
        match error {
            CallError::Timeout(timeout) => {
                RPCError::Timeout(Timeout { action, id: self.peers.me, target: self.target, timeout: *timeout })
            }
            CallError::Unreachable { .. } => RPCError::Unreachable(Unreachable::new(error)),
            CallError::InvalidMessage(_) => RPCError::Network(NetworkError::new(error)),
        }
    }
}

/// Returns a deadline that is a little shorter than openraft's own, so that this module still sees that a call timed out.
fn deadline_of(option: &RPCOption) -> Duration {
    option.hard_ttl().mul_f32(0.95)
}

impl RaftNetwork<TypeConfig> for Peer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError<RaftError<u64>>> {
        let response = self.send_entries(request, deadline_of(&option)).await;
        response.map_err(|error| self.rpc_error(RPCTypes::AppendEntries, &error))
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcError<RaftError<u64, InstallSnapshotError>>> {
        let sent = self.send(Method::InstallSnapshot, RPCTypes::InstallSnapshot, request, &option).await;
        let response: Result<_, InstallSnapshotError> = sent?;
        // The receiver wants the snapshot again from its beginning.
        response.map_err(|error| RPCError::RemoteError(RemoteError::new(self.target, RaftError::APIError(error))))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError<RaftError<u64>>> {
        self.send(Method::Vote, RPCTypes::Vote, request, &option).await
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.heartbeat))
    }
}
