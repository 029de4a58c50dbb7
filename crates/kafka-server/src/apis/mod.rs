//! The APIs of the Kafka protocol, and the table of those that are served.
//!
//! To add an API, write a type that implements [`Handler`], in a file of its own, and add a row to [`APIS`]. The
//! response to ApiVersions comes from this table, so it lists exactly the APIs and versions that work.

// The macros must be declared before the modules that use them.
#[macro_use]
mod common_fields;

mod acls;
mod admin_items;
mod alter_replica_log_dirs;
mod api_versions;
pub(crate) mod configs;
mod create_partitions;
mod create_topics;
mod delete_records;
mod delete_topics;
mod describe_cluster;
mod describe_log_dirs;
mod describe_quorum;
mod describe_topic_partitions;
mod elect_leaders;
pub(crate) mod fetch;
mod find_coordinator;
mod groups;
mod init_producer_id;
mod list_offsets;
mod metadata;
pub(crate) mod mutations;
mod offset_for_leader_epoch;
mod operations;
pub(crate) mod produce;
mod quotas;
mod reassignments;
pub(crate) mod sasl;
pub(crate) mod share;
mod topics;
mod transactions;
mod unregister_broker;
mod users;

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_broker::access::AccessControl;
use highwater_broker::clients::ClientConnection;
use highwater_broker::quotas::{MeteredClient, measure_time};
use highwater_broker::requests::Caller;
use highwater_security::{Operation, Principal, ResourceType};
use highwater_transport::ConnectionMemory;
use highwater_types::{MetadataVersion, RequestError};
use kafka_protocol::messages::{ApiKey, FetchRequest, ProduceRequest};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};

#[cfg(test)]
mod tests;

pub(crate) use api_versions::unsupported_api_versions;
use groups::{classic, consumer, describe, offsets};
use transactions::{end, join, markers};

use crate::descriptions::FEW_ITEMS_MAX;
use crate::frame::{BudgetShare, Frame, RequestHeader};
use crate::held_heartbeats::HeldHeartbeats;
use crate::known_errors::{self, KnownErrors};
use crate::layout::{Layout, LayoutError};
use crate::listener::KafkaListener;
use crate::login::Login;
use crate::reply::{self, EncodeError, ReplyHeader};

/// The APIs that are served, in the order of their keys.
pub(crate) const APIS: &[KafkaApi] = &[
    KafkaApi::new::<ProduceRequest>(
        ApiKey::Produce,
        (3, 13),
        produce::LAYOUT,
        produce::KNOWN_ERRORS,
        Dispatch::Produce,
    ),
    KafkaApi::new::<FetchRequest>(
        ApiKey::Fetch,
        (4, 18),
        fetch::LAYOUT,
        fetch::KNOWN_ERRORS,
        Dispatch::Handler(fetch::run),
    ),
    KafkaApi::of_handler::<list_offsets::ListOffsets>(),
    KafkaApi::of_handler::<metadata::Metadata>(),
    KafkaApi::of_handler::<offsets::OffsetCommit>(),
    KafkaApi::of_handler::<offsets::OffsetFetch>(),
    KafkaApi::of_handler::<find_coordinator::FindCoordinator>(),
    KafkaApi::of_handler::<classic::JoinGroup>(),
    KafkaApi::of_handler::<classic::Heartbeat>(),
    KafkaApi::of_handler::<classic::LeaveGroup>(),
    KafkaApi::of_handler::<classic::SyncGroup>(),
    KafkaApi::of_handler::<describe::DescribeGroups>(),
    KafkaApi::of_handler::<describe::ListGroups>(),
    KafkaApi::of_handler::<sasl::SaslHandshake>(),
    KafkaApi::of_handler::<api_versions::ApiVersions>(),
    KafkaApi::of_handler::<create_topics::CreateTopics>(),
    KafkaApi::of_handler::<delete_topics::DeleteTopics>(),
    KafkaApi::of_handler::<delete_records::DeleteRecords>(),
    KafkaApi::of_handler::<init_producer_id::InitProducerId>(),
    KafkaApi::of_handler::<offset_for_leader_epoch::OffsetForLeaderEpoch>(),
    KafkaApi::of_handler::<join::AddPartitionsToTxn>(),
    KafkaApi::of_handler::<join::AddOffsetsToTxn>(),
    KafkaApi::of_handler::<end::EndTxn>(),
    KafkaApi::of_handler::<markers::WriteTxnMarkers>(),
    KafkaApi::of_handler::<join::TxnOffsetCommit>(),
    KafkaApi::of_handler::<acls::DescribeAcls>(),
    KafkaApi::of_handler::<acls::CreateAcls>(),
    KafkaApi::of_handler::<acls::DeleteAcls>(),
    KafkaApi::of_handler::<configs::DescribeConfigs>(),
    KafkaApi::of_handler::<configs::AlterConfigs>(),
    KafkaApi::of_handler::<alter_replica_log_dirs::AlterReplicaLogDirs>(),
    KafkaApi::of_handler::<describe_log_dirs::DescribeLogDirs>(),
    KafkaApi::of_handler::<sasl::SaslAuthenticate>(),
    KafkaApi::of_handler::<create_partitions::CreatePartitions>(),
    KafkaApi::of_handler::<describe::DeleteGroups>(),
    KafkaApi::of_handler::<elect_leaders::ElectLeaders>(),
    KafkaApi::of_handler::<configs::IncrementalAlterConfigs>(),
    KafkaApi::of_handler::<reassignments::AlterPartitionReassignments>(),
    KafkaApi::of_handler::<reassignments::ListPartitionReassignments>(),
    KafkaApi::of_handler::<offsets::OffsetDelete>(),
    KafkaApi::of_handler::<quotas::DescribeClientQuotas>(),
    KafkaApi::of_handler::<quotas::AlterClientQuotas>(),
    KafkaApi::of_handler::<users::DescribeUserScramCredentials>(),
    KafkaApi::of_handler::<users::AlterUserScramCredentials>(),
    KafkaApi::of_handler::<describe_quorum::DescribeQuorum>(),
    KafkaApi::of_handler::<describe_cluster::DescribeCluster>(),
    KafkaApi::of_handler::<transactions::describe::DescribeProducers>(),
    KafkaApi::of_handler::<unregister_broker::UnregisterBroker>(),
    KafkaApi::of_handler::<transactions::describe::DescribeTransactions>(),
    KafkaApi::of_handler::<transactions::describe::ListTransactions>(),
    KafkaApi::of_handler::<consumer::ConsumerGroupHeartbeat>(),
    KafkaApi::of_handler::<describe::ConsumerGroupDescribe>(),
    KafkaApi::of_handler::<configs::ListConfigResources>(),
    KafkaApi::of_handler::<describe_topic_partitions::DescribeTopicPartitions>(),
    KafkaApi::of_handler::<share::members::ShareGroupHeartbeat>(),
    KafkaApi::of_handler::<share::members::ShareGroupDescribe>(),
    share::FETCH,
    share::ACKNOWLEDGE,
    share::DESCRIBE_OFFSETS,
    KafkaApi::of_handler::<share::offsets::AlterShareGroupOffsets>(),
    KafkaApi::of_handler::<share::offsets::DeleteShareGroupOffsets>(),
];

/// An API that is served, and its versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Supported {
    /// The number of the API in the protocol.
    pub key: i16,
    /// The oldest version that is served.
    pub first: i16,
    /// The newest version that is served.
    pub last: i16,
}

/// All APIs that are served.
pub const SUPPORTED: &[Supported] = &{
    let mut all = [Supported { key: 0, first: 0, last: 0 }; APIS.len()];
    let mut n = 0;
    while n < APIS.len() {
        all[n] = Supported { key: APIS[n].key as i16, first: APIS[n].first, last: APIS[n].last };
        n += 1;
    }
    all
};

/// The client at the other end of a connection.
pub(crate) struct ClientInfo {
    pub login: Login,
    /// A number for this connection that is unique in this process.
    pub number: u64,
    pub peer: Option<IpAddr>,
    /// See [`Caller::since`].
    pub since: Option<MetadataVersion>,
    pub memory: Arc<ConnectionMemory>,
    /// The client id in the client's first request that has one. Clients do not change it.
    pub client_id: OnceLock<Arc<str>>,
    /// Name and version of the client library. Set by the first ApiVersions request, from version 3 on.
    pub software: OnceLock<(StrBytes, StrBytes)>,
    /// Notes the client's traffic and errors. Set by the first request after authentication.
    pub activity: OnceLock<ClientConnection>,
    /// The connection begins no request before this time, in milliseconds since the broker's start, because the client
    /// has used up a quota (KIP-219). 0: the client was never throttled.
    pub throttled_until_ms: AtomicU64,
    /// The share sessions that end with this connection.
    pub share_sessions: share::OpenedSessions,
    pub heartbeats: HeldHeartbeats,
    /// The partitions of the last fetch, if it had no session.
    pub fetch_reader: parking_lot::Mutex<Option<fetch::SetReader>>,
}

impl ClientInfo {
    /// Returns the client's address in the format that Kafka's tools show for members of groups.
    pub(crate) fn host(&self) -> String {
        self.peer.map(|peer| format!("/{peer}")).unwrap_or_default()
    }
}

/// A request that is being carried out: everything but its body.
pub(crate) struct Call {
    /// The listener by which the client has connected.
    pub listener: Arc<KafkaListener>,
    pub client: Arc<ClientInfo>,
    pub client_id: Option<StrBytes>,
    pub version: i16,
    pub correlation_id: i32,
    pub is_flexible: bool,
    /// The request's part of the broker's budget. It is given back when the request has its response.
    pub share: BudgetShare,
}

impl Call {
    /// Waits until this broker has metadata. Without metadata it would call every topic unknown (T48). Some clients
    /// then forget the topic, and others repeat the request immediately and without end.
    pub(crate) async fn wait_for_metadata(&self) -> Result<(), CloseConnection> {
        let link = &self.listener.api.link;
        if link.image().version == MetadataVersion::ZERO {
            link.known_image().await.map_err(|_| CloseConnection::NotReady)?;
        }
        Ok(())
    }

    /// Returns the sender of this request, for the methods of the broker.
    pub(crate) fn caller(&self) -> Caller {
        Caller {
            principal: self.client.login.principal().cloned().unwrap_or_else(Principal::anonymous),
            listener: Arc::clone(&self.listener.name),
            address: self.client.peer,
            client_id: self.client.client_id.get().cloned().unwrap_or_default(),
            is_node: false,
            is_forwarding_broker: false,
            relay: None,
            since: self.client.since,
        }
    }

    /// Returns the connection's entry in the list of clients. Call it only once the client has authenticated.
    pub(crate) fn activity(&self) -> &ClientConnection {
        self.client.activity.get_or_init(|| {
            let software = self.client.software.get().map(|(name, version)| format!("{} {}", &**name, &**version));
            self.listener.api.clients.connect(&self.caller(), &software.unwrap_or_default())
        })
    }

    pub(crate) fn access(&self) -> &AccessControl {
        &self.listener.api.access
    }

    /// Returns the meter of the client's quotas. Returns `None` if nothing limits the client.
    pub(crate) fn metered_client(&self) -> Option<MeteredClient<'_>> {
        let quotas = &self.listener.api.quotas;
        if !quotas.has_quotas() {
            return None;
        }
        quotas.client(&self.caller(), self.client_id.as_deref().unwrap_or_default())
    }

    /// Returns the time since the broker's start, by which quotas are measured.
    pub(crate) fn now(&self) -> Duration {
        self.listener.api.clock.now()
    }

    /// Charges the client for the time for which this broker has worked on the request. Returns how long it has to
    /// wait.
    pub(crate) fn charge_time(&self, spent: Duration) -> Duration {
        // A client that has not authenticated yet is not a user, and has no quota.
        let client = self.client.login.principal().and_then(|_| self.metered_client());
        client.map_or(Duration::ZERO, |client| client.charge_time(spent, self.now()))
    }

    /// Has the connection begin no further request for `time`, because many clients ignore the `throttle_time_ms` of
    /// responses (KIP-219). Returns the value of that field.
    pub(crate) fn throttle(&self, time: Duration) -> i32 {
        if time.is_zero() {
            return 0;
        }
        // A pause would not fit into the short interval of held heartbeats.
        self.client.heartbeats.disable();
        let until_ms = u64::try_from((self.now() + time).as_millis()).unwrap_or(u64::MAX);
        self.client.throttled_until_ms.fetch_max(until_ms.saturating_add(1), Ordering::Relaxed);
        i32::try_from(time.as_millis()).unwrap_or(i32::MAX).max(1)
    }

    /// Returns whether the client may know that a topic exists.
    pub(crate) fn may_describe(&self, topic: &str) -> bool {
        self.access().allows(&self.caller(), Operation::Describe, ResourceType::Topic, topic)
    }

    /// Fails if the client may not carry out `operation` on a topic of this name.
    ///
    /// The broker checks the same, but only for topics that exist. So requests that name topics ask here before they
    /// look at anything else. Otherwise their errors would show which topics exist.
    pub(crate) fn check_topic(&self, operation: Operation, topic: &str) -> Result<(), RequestError> {
        if self.access().is_enabled() { self.access().check_topic(&self.caller(), operation, topic) } else { Ok(()) }
    }

    /// Fails if the client may not use this transactional id. As in Kafka, this error takes precedence over errors of
    /// topics.
    pub(crate) fn check_transactional_id(&self, id: &str) -> Result<(), RequestError> {
        self.access().check(&self.caller(), Operation::Write, ResourceType::TransactionalId, id)
    }

    pub(crate) fn reply_header(&self) -> ReplyHeader {
        ReplyHeader { correlation_id: self.correlation_id, is_flexible: self.is_flexible }
    }
}

/// Why a request gets no response. The connection is closed instead.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseConnection {
    #[error("the client sent a request of the unknown API {key}")]
    UnknownApi { key: i16 },
    #[error("the client sent version {version} of {api:?}; versions {first} to {last} are supported")]
    UnknownVersion { api: ApiKey, version: i16, first: i16, last: i16 },
    #[error("a request of {api:?} version {version} is malformed: {source}")]
    Layout { api: ApiKey, version: i16, source: LayoutError },
    #[error("a request of {api:?} version {version} is malformed: {message}")]
    Decode { api: ApiKey, version: i16, message: String },
    #[error("the header of a request is malformed: {0}")]
    Header(LayoutError),
    #[error("{0}")]
    Encode(#[from] EncodeError),
    /// This broker has no metadata yet, so any response might be wrong. The client connects to another broker, or
    /// again.
    #[error("this broker has not heard from a controller yet")]
    NotReady,
    /// This broker may have missed a revocation. No error code would send the client to another broker.
    #[error("{}", .0.message)]
    NoAccessLease(RequestError),
    #[error("the client sent a request of {api:?} before it had authenticated")]
    NotLoggedIn { api: ApiKey },
    #[error("the client has failed to authenticate")]
    AuthenticationFailed,
    #[error("the client's session has expired, and it sent a request of {api:?} before it had authenticated again")]
    LoginEnded { api: ApiKey },
    #[error("a request waited for the quota {0} for too long, or while others waited for its memory")]
    QuotaExceeded(highwater_security::QuotaKey),
    /// Records of a producer with `acks=0` were rejected. It reads no response, so closing the connection is the only
    /// signal.
    #[error("records that were sent with acks=0 were rejected: {0}")]
    Rejected(String),
}

/// An API whose response is a message of the `kafka-protocol` crate. The others have code of their own instead.
pub(crate) trait Handler {
    type Request: Decodable + Send;
    type Response: Encodable + Send;
    const KEY: ApiKey;
    /// The oldest and the newest version that is served.
    const VERSIONS: (i16, i16);
    const LAYOUT: Layout;
    const KNOWN_ERRORS: KnownErrors;
    /// True if the header of the response has tagged fields in flexible versions.
    const FLEXIBLE_REPLY_HEADER: bool = true;

    /// Returns all error codes of the response, including those of successes. `common_fields!` implements this function
    /// and the next.
    fn error_codes(response: &mut Self::Response) -> impl Iterator<Item = &mut i16>;

    /// Returns the time for which the client has to wait. Returns `None` for responses that have no such field.
    fn throttle_time_ms(_: &mut Self::Response) -> Option<&mut i32> {
        None
    }

    /// Returns the number of groups, topics and the like whose state the response has; `usize::MAX` for all of a kind.
    /// Many of them wait for [their turn](crate::descriptions).
    fn described_items(_: &Self::Request) -> usize {
        0
    }

    fn handle(
        call: &Call,
        request: Self::Request,
    ) -> impl Future<Output = Result<Self::Response, CloseConnection>> + Send;
}

/// An encoded response. Its chunks are written one after the other.
pub(crate) type ResponseBytes = Vec<Bytes>;

/// The code that carries out the requests of an API.
#[derive(Clone, Copy)]
pub(crate) enum Dispatch {
    /// A function that returns the response.
    Handler(fn(Call, Bytes) -> BoxFuture<'static, Result<ResponseBytes, CloseConnection>>),
    /// The [`produce::Pipeline`] of the connection.
    Produce,
}

/// An API that is served.
pub(crate) struct KafkaApi {
    pub key: ApiKey,
    pub first: i16,
    pub last: i16,
    pub layout: Layout,
    pub known_errors: KnownErrors,
    pub dispatch: Dispatch,
    /// Decodes a request body and drops the result, for tests.
    try_decode: fn(&KafkaApi, i16, Bytes) -> Result<(), CloseConnection>,
}

impl KafkaApi {
    const fn of_handler<H: Handler>() -> Self {
        let (first, last) = H::VERSIONS;
        Self::new::<H::Request>(H::KEY, (first, last), H::LAYOUT, H::KNOWN_ERRORS, Dispatch::Handler(handle::<H>))
    }

    const fn new<M: Decodable>(
        key: ApiKey,
        (first, last): (i16, i16),
        layout: Layout,
        known_errors: KnownErrors,
        dispatch: Dispatch,
    ) -> Self {
        let try_decode: fn(&Self, i16, Bytes) -> Result<(), CloseConnection> =
            |api, version, body| decode::<M>(api.key, &api.layout, version, body).map(|_| ());
        Self { key, first, last, layout, known_errors, dispatch, try_decode }
    }

    /// Returns the API with this key. Fails if it is not served in this version.
    pub(crate) fn find(key: i16, version: i16) -> Result<&'static Self, CloseConnection> {
        let api = APIS.iter().find(|api| api.key as i16 == key).ok_or(CloseConnection::UnknownApi { key })?;
        if version < api.first || version > api.last {
            let Self { key: api, first, last, .. } = *api;
            return Err(CloseConnection::UnknownVersion { api, version, first, last });
        }
        Ok(api)
    }
}

/// Checks the layout of a request body, and decodes it.
pub(crate) fn decode<M: Decodable>(
    api: ApiKey,
    layout: &Layout,
    version: i16,
    mut body: Bytes,
) -> Result<M, CloseConnection> {
    layout.check(version, &body).map_err(|source| CloseConnection::Layout { api, version, source })?;
    M::decode(&mut body, version).map_err(|error| CloseConnection::Decode { api, version, message: error.to_string() })
}

/// Returns the layout of the requests of an API that is served, for tests.
pub fn request_layout(key: i16) -> Option<Layout> {
    APIS.iter().find(|api| api.key as i16 == key).map(|api| api.layout)
}

/// Returns whether a request can be decoded, for tests. `frame` is the request without its length.
pub fn can_be_read(frame: Bytes) -> bool {
    let Some(frame) = Frame::parse(frame, BudgetShare::default()) else { return false };
    let decode = || {
        let api = KafkaApi::find(frame.api_key, frame.version)?;
        let header = RequestHeader::parse(frame.rest, api.layout.is_flexible(frame.version));
        let header = header.map_err(CloseConnection::Header)?;
        (api.try_decode)(api, frame.version, header.body)
    };
    decode().is_ok()
}

/// Returns the longest pause for the quota of time after a request of `api`.
///
/// librdkafka gives up a heartbeat of KIP-848 after one heartbeat interval, and then looks for its coordinator through
/// connections that a byte quota may pause for 30 s. So the requests that share a connection with heartbeats pause it
/// for a quarter of the interval at most.
fn time_throttle_max(call: &Call, api: ApiKey) -> Duration {
    use ApiKey::{ApiVersions, ConsumerGroupHeartbeat, FindCoordinator, Metadata, OffsetCommit, OffsetFetch};
    let is_heartbeat = matches!(api, ConsumerGroupHeartbeat | ApiKey::ShareGroupHeartbeat);
    if is_heartbeat || matches!(api, ApiVersions | FindCoordinator | Metadata | OffsetCommit | OffsetFetch) {
        Duration::from_millis(call.listener.api.config.settings.group_heartbeat_interval_ms) / 4
    } else {
        Duration::MAX
    }
}

/// Carries out a request of an API that has a [`Handler`].
fn handle<H: Handler>(call: Call, body: Bytes) -> BoxFuture<'static, Result<ResponseBytes, CloseConnection>> {
    Box::pin(async move {
        let request = decode::<H::Request>(H::KEY, &H::LAYOUT, call.version, body)?;
        if H::KEY != ApiKey::ApiVersions {
            call.wait_for_metadata().await?;
        }
        let descriptions = &call.listener.descriptions;
        let describes_many = H::described_items(&request) > FEW_ITEMS_MAX;
        let _turn = if describes_many { Some(descriptions.turn(&call.client.memory).await) } else { None };
        let (response, spent) = measure_time(H::handle(&call, request)).await;
        let mut response = response?;
        if let Some(told_ms) = H::throttle_time_ms(&mut response) {
            *told_ms = call.throttle(call.charge_time(spent).min(time_throttle_max(&call, H::KEY))).max(*told_ms);
        }
        known_errors::replace_unknown(H::KEY, H::error_codes(&mut response));
        call.listener.metrics.count_errors(H::KEY, H::error_codes(&mut response));
        let header = call.reply_header();
        let header = ReplyHeader { is_flexible: header.is_flexible && H::FLEXIBLE_REPLY_HEADER, ..header };
        let frame = reply::encode_frame(header, &response, call.version)?;
        Ok(vec![if describes_many { descriptions.count(frame) } else { frame }])
    })
}
