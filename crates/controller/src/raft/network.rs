//! Raft's calls to other controllers: JSON in gRPC messages.
//!
//! A call times out when its connection has been silent for too long. So it can wait for a slow disk or a large entry,
//! as long as the other controller responds to [keep-alives](super::keep_alive).

use highwater_types::{ControllerId, ErrorCode, FeatureLevel, HostPort};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use highwater_env::Net;
use highwater_proto::internal::RaftMessage;
use highwater_proto::internal::raft_client::RaftClient;
use highwater_proto::{error_from_status, v1};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tonic::transport::Channel;

use super::addresses::Addresses;
use super::divergence::AppliedPosition;
use super::keep_alive::{KeepAliveRequest, KeepAliveResponse, time_for};
use super::leadership::{Leadership, LeadershipRequest};
use super::reach::Reachability;
use super::{AppliedState, ControllerNode, RAFT_MESSAGE_BYTES_MAX};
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
    #[serde(default)]
    pub applied: AppliedPosition,
    pub body: T,
}

/// Returns a request or a response from this controller.
pub(super) fn raft_message(payload: Vec<u8>) -> RaftMessage {
    RaftMessage { payload: payload.into(), feature_level: FeatureLevel::SUPPORTED.get() }
}

/// The connections to the other controllers, and what is known of their addresses and feature levels.
pub(crate) struct Peers {
    pub(super) me: u64,
    /// This controller's own address.
    at: ControllerNode,
    net: Arc<dyn Net>,
    applied: AppliedState,
    connections: Mutex<BTreeMap<(String, u16), PeerConnection>>,
    addresses: Mutex<Addresses>,
    reach: Mutex<Reachability>,
    /// The start of each running call of Raft, by the called controller and a number.
    open_calls: Mutex<BTreeMap<(u64, u64), Instant>>,
    /// When each controller has last followed a keep-alive of this one.
    followed_at: Mutex<BTreeMap<u64, Instant>>,
    /// The level in the last request or response of each controller, since this process has started.
    feature_levels: Mutex<BTreeMap<ControllerId, FeatureLevel>>,
    /// The initial voters. They count as the quorum until the metadata lists the controllers.
    configured: BTreeSet<u64>,
    /// Signals that a controller has stated a new address.
    new_address: Notify,
}

#[derive(Clone)]
struct PeerConnection {
    channel: Channel,
    last_response: Arc<Mutex<Instant>>,
}

/// Lists a call of Raft as running, until it is dropped.
pub(super) struct OpenCall<'a> {
    peers: &'a Peers,
    key: (u64, u64),
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        lock(&self.peers.open_calls).remove(&self.key);
    }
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
pub(super) enum Method {
    AppendEntries,
    Vote,
    InstallSnapshot,
    KeepAlive,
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
            open_calls: Mutex::default(),
            followed_at: Mutex::default(),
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

    /// Returns the feature level of each controller that this one has heard from, and its own.
    pub(crate) fn feature_levels(&self) -> BTreeMap<ControllerId, FeatureLevel> {
        let mut levels = lock(&self.feature_levels).clone();
        levels.insert(ControllerId::new(self.me), FeatureLevel::SUPPORTED);
        levels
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
        let payload = self.encode(to, LogSummaryRequest::default())?;
        self.call_at(Method::LogSummary, to, node, payload, deadline).await.map(|_: LogSummary| ())
    }

    /// Returns whether the controller `to` follows the sender. A response does not show that its Raft works.
    pub(super) async fn keep_alive(&self, to: u64, listed: &ControllerNode, body: KeepAliveRequest) -> bool {
        let at = lock(&self.addresses).address_to_try(to, listed);
        let Ok(payload) = self.encode(to, body) else { return false };
        let response = self.call_at(Method::KeepAlive, to, &at, payload, SILENCE_MAX).await;
        let is_followed = matches!(response, Ok(KeepAliveResponse { is_followed: true }));
        if is_followed {
            lock(&self.followed_at).insert(to, Instant::now());
        }
        is_followed
    }

    /// Returns this controller, and those that have followed one of its keep-alives within `time`.
    pub(crate) fn followers_within(&self, time: Duration) -> BTreeSet<u64> {
        let followed_at = lock(&self.followed_at);
        followed_at.iter().filter(|(_, at)| at.elapsed() <= time).map(|(id, _)| *id).chain([self.me]).collect()
    }

    pub(super) fn open_call(&self, to: u64) -> OpenCall<'_> {
        let mut calls = lock(&self.open_calls);
        let last = calls.range((to, 0)..=(to, u64::MAX)).next_back();
        let key = (to, last.map_or(0, |((_, number), _)| number + 1));
        calls.insert(key, Instant::now());
        OpenCall { peers: self, key }
    }

    /// Returns for how long Raft has been waiting for a response of the controller `to`.
    pub(super) fn waiting_for(&self, to: u64) -> Duration {
        let calls = lock(&self.open_calls);
        calls.range((to, 0)..=(to, u64::MAX)).next().map_or(Duration::ZERO, |(_, since)| since.elapsed())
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

    fn connection(&self, node: &ControllerNode) -> PeerConnection {
        let mut connections = lock(&self.connections);
        let connection = connections.entry((node.host.clone(), node.port)).or_insert_with(|| self.connect(node));
        if lock(&connection.last_response).elapsed() > SILENCE_MAX {
            *connection = self.connect(node);
        }
        connection.clone()
    }

    fn connect(&self, node: &ControllerNode) -> PeerConnection {
        let channel = highwater_env::node_channel(&self.net, &node.host, node.port);
        PeerConnection { channel, last_response: Arc::new(Mutex::new(Instant::now())) }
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
    pub(super) async fn call<Q: Serialize, A: DeserializeOwned>(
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
        let image = self.applied.image();
        let (cluster, applied) = (image.cluster_id.clone(), AppliedPosition::of(&image));
        let request = Envelope { from: self.me, to, cluster, at: Some(self.at.clone()), applied, body };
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
        let PeerConnection { channel, last_response } = self.connection(node);
        let sent_by = Instant::now() + time_for(payload.len());
        let silence = async {
            let timeout_at = || sent_by.max(*lock(&last_response)) + deadline;
            while timeout_at() > Instant::now() {
                sleep_until(timeout_at()).await;
            }
        };
        let request = raft_message(payload);
        let mut client = RaftClient::new(channel)
            .max_decoding_message_size(RAFT_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(RAFT_MESSAGE_BYTES_MAX);
        let call = async {
            match method {
                Method::AppendEntries => client.append_entries(request).await,
                Method::Vote => client.vote(request).await,
                Method::InstallSnapshot => client.install_snapshot(request).await,
                Method::KeepAlive => client.keep_alive(request).await,
                Method::PreVote => client.pre_vote(request).await,
                Method::HandOver => client.hand_over(request).await,
                Method::LogSummary => client.log_summary(request).await,
                Method::ConfirmLeadership => client.confirm_leadership(request).await,
            }
        };
        let response = tokio::select! {
            biased;
            response = call => response,
            () = silence => return Err(CallError::Timeout(deadline)),
        };
        let response =
            response.map_err(|status| CallError::Unreachable { to, message: error_from_status(&status).message })?;
        *lock(&last_response) = Instant::now();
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
