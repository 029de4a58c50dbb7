//! Serves one connection of a Kafka client: reads the requests, and writes the responses in the same order.
//!
//! - **Order**: a request starts once the one before it has its response, as clients of the protocol rely on. Produce
//!   requests are the exception. Several of them may wait for their acknowledgements at the same time.
//! - **Reading ahead**: while a request is in progress, the next one is read, but no further one. So this side notices
//!   a client that has disconnected, and does not buffer what a client sends without end.
//! - **Held heartbeats**: a heartbeat that waits for a rebalance gets its response as soon as the next request is read.
//! - **Quotas**: a client that has used up a quota gets its response immediately, with the time to wait. Until then,
//!   this side reads nothing and begins no request, because many clients ignore that time (KIP-219).
//! - **Slow readers**: the next request does not start while a large response waits to be written. So a client that
//!   does not read its responses occupies the memory of one. That counts against `limits.unsent_bytes_max`.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_security::{Principal, ShareOwner};
use highwater_transport::{ConnectionInfo, GuardedIo, RequestShare, TooSlow};
use highwater_types::ErrorCode;
use kafka_protocol::messages::ApiKey;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::time::{Instant, Sleep};

use crate::apis::produce::Pipeline;
use crate::apis::{self, Call, ClientInfo, CloseConnection, Dispatch, KafkaApi, ResponseBytes};
use crate::frame::{BudgetShare, Frame, FrameError, FrameReader, RequestHeader};
use crate::held_heartbeats::{HELD_BYTES_MAX, HeldHeartbeats};
use crate::listener::KafkaListener;
use crate::login::{self, Login};
use crate::metrics::{CloseReason, api_name};
use crate::request_gate::RequestGates;
use crate::response_writer::ResponseWriter;

/// The time that librdkafka may be silent between AddOffsetsToTxn and EndTxn: see [`Connection::is_adding_offsets`].
const ADDING_OFFSETS_IDLE_MAX: Duration = Duration::from_secs(1);
/// The version of AddOffsetsToTxn that librdkafka sends. Other current clients send newer ones.
const LIBRDKAFKA_ADD_OFFSETS_VERSION: i16 = 0;
/// The time that a client has to read why its authentication failed: see [`Connection::wait_until_rejection_is_read`].
const REJECTION_READ_MAX: Duration = Duration::from_secs(1);
/// The time for which requests in progress may go on after their session was revoked. An administrator who changes
/// their own password gets the response in this time.
const REVOKED_DRAIN_MAX: Duration = Duration::from_secs(5);
/// The most requests that a client needs to negotiate versions and to authenticate. Its user and its software are not
/// known before, so these requests do not count in the list of clients.
const HANDSHAKE_REQUESTS_MAX: u64 = 5;

/// Why this side closes a connection.
#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Request(#[from] CloseConnection),
    #[error("writing a response failed: {0}")]
    Write(io::Error),
    #[error("nothing was received or sent for {0:?}")]
    Silent(Duration),
    #[error("the client has not authenticated within limits.handshake_ms")]
    SlowLogin,
    #[error("the password with which the client authenticated was changed or deleted")]
    Revoked,
    #[error("a request arrived too slowly while others waited for the memory that it takes (limits.produce_bytes_max)")]
    SlowRequest,
    #[error("{}", .0.message)]
    UserLimit(highwater_types::RequestError),
}

impl ConnectionError {
    /// Returns the reason to count. Returns `None` if the client has disconnected.
    fn reason(&self) -> Option<CloseReason> {
        Some(match self {
            Self::Frame(FrameError::Io(_)) | Self::Write(_) => return None,
            Self::Frame(FrameError::Length { .. } | FrameError::Truncated) => CloseReason::Malformed,
            Self::Request(
                CloseConnection::Layout { .. } | CloseConnection::Decode { .. } | CloseConnection::Header(_),
            ) => CloseReason::Malformed,
            Self::Request(CloseConnection::UnknownApi { .. } | CloseConnection::UnknownVersion { .. }) => {
                CloseReason::Unknown
            }
            Self::Request(CloseConnection::Rejected(_) | CloseConnection::QuotaExceeded(_)) | Self::UserLimit(_) => {
                CloseReason::Rejected
            }
            Self::Request(
                CloseConnection::NotLoggedIn { .. }
                | CloseConnection::AuthenticationFailed
                | CloseConnection::LoginEnded { .. },
            )
            | Self::SlowLogin
            | Self::Revoked => CloseReason::Login,
            Self::Request(
                CloseConnection::Encode(_) | CloseConnection::NotReady | CloseConnection::NoAccessLease(_),
            ) => CloseReason::NoResponse,
            Self::Silent(_) | Self::SlowRequest => CloseReason::Silent,
        })
    }

    /// Returns the error that the list of clients and the findings show, if the client has sent something wrong.
    fn client_error(&self) -> Option<ErrorCode> {
        match self.reason()? {
            CloseReason::Unknown => Some(ErrorCode::Unsupported),
            CloseReason::Malformed => self.needs_warning().then_some(ErrorCode::InvalidRequest),
            CloseReason::Rejected | CloseReason::Silent | CloseReason::NoResponse | CloseReason::Login => None,
        }
    }

    /// Returns the step in which the client was too slow, if that is why the connection ends.
    fn too_slow(&self) -> Option<TooSlow> {
        match self {
            Self::SlowLogin => Some(TooSlow::Handshake),
            Self::SlowRequest => Some(TooSlow::Sending),
            Self::Frame(_)
            | Self::Request(_)
            | Self::Write(_)
            | Self::Silent(_)
            | Self::Revoked
            | Self::UserLimit(_) => None,
        }
    }

    /// Returns whether to log a warning. The client only sees that its connection ends, so an operator has to find the
    /// reason here.
    fn needs_warning(&self) -> bool {
        match self {
            Self::Frame(FrameError::Length { .. }) | Self::SlowRequest | Self::Revoked | Self::UserLimit(_) => true,
            // Authentication failures have a line of their own in the log. A client that can't re-authenticate on the
            // same connection opens another one when its token ends.
            Self::Request(
                CloseConnection::NotReady | CloseConnection::AuthenticationFailed | CloseConnection::LoginEnded { .. },
            ) => false,
            Self::Frame(_) | Self::Write(_) | Self::Silent(_) | Self::SlowLogin => false,
            Self::Request(_) => true,
        }
    }
}

struct Connection {
    listener: Arc<KafkaListener>,
    client: Arc<ClientInfo>,
    reader: FrameReader<ReadHalf<GuardedIo>>,
    writer: ResponseWriter<WriteHalf<GuardedIo>>,
    produce_requests: Pipeline,
    gates: RequestGates,
    /// The means to report that the client has authenticated. `None` once that is done.
    unauthenticated: Option<ConnectionInfo>,
    /// The request that was read last, until it starts.
    next_request: Option<Frame>,
    /// The request in progress, unless it is a produce request.
    in_progress: Option<BoxFuture<'static, Result<ResponseBytes, CloseConnection>>>,
    silence_timer: Pin<Box<Sleep>>,
    is_stopping: bool,
    /// The time by which the client has to have authenticated.
    login_deadline: Instant,
    /// Resolves when the session is revoked. It is not polled after that.
    revocation: BoxFuture<'static, ()>,
    /// The time at which the connection is closed because its session is revoked, unless it is idle earlier.
    revoked_deadline: Option<Instant>,
    /// True after an AddOffsetsToTxn request of librdkafka, until its EndTxn.
    ///
    /// In between, librdkafka sends the offsets to the coordinator of the group. If the coordinator
    /// has moved, librdkafka may wait for a broker that it has dropped. It looks again only when one of its connections
    /// opens or closes (its issue 5511). So this side closes the connection if it is silent for
    /// [`ADDING_OFFSETS_IDLE_MAX`]. A client that was merely slow connects again.
    is_adding_offsets: bool,
    /// The number of requests that have started.
    requests: u64,
}

enum ConnectionEvent {
    Written(io::Result<()>),
    Response(Result<ResponseBytes, CloseConnection>),
    /// A produce request may have its response.
    ProduceProgress,
    Stopping,
    Revoked,
    /// The client had used up a quota, and may go on.
    ThrottleOver,
    Read(Result<Option<Frame>, FrameError>),
    SilenceTimer,
}

/// Serves a connection until the client or this side ends it, or the broker stops.
pub(crate) async fn serve(io: GuardedIo, listener: Arc<KafkaListener>) {
    let peer = io.peer().address;
    let login = match Login::new(&listener.api.authentication, &listener.name, io.peer()) {
        Ok(login) => login,
        Err(error) => {
            if let Some(held_back) = listener.client_warnings.admit() {
                tracing::warn!(target: "audit", ?peer, held_back, "closed a connection: {}", error.message);
            }
            return;
        }
    };
    let memory = Arc::clone(io.memory());
    let connection_metrics = Arc::clone(io.metrics());
    let info = io.info();
    let (reader, writer) = tokio::io::split(io);
    let writer = ResponseWriter::new(writer, memory.empty_share());
    let metrics = Arc::clone(&listener.api.metrics);
    let budget = listener.api.records.produce_budget.clone();
    let on_wait = Box::new(move || metrics.produce_throttled.inc());
    let request_bytes_max = match login.principal() {
        Some(_) => listener.config.request_bytes_max,
        None => login::REQUEST_BYTES_MAX.min(listener.config.request_bytes_max),
    };
    let mut reader = FrameReader::new(reader, budget, request_bytes_max, on_wait);
    reader.set_user(ShareOwner::new(login.principal().unwrap_or(&Principal::anonymous()), peer));
    let handshake = Duration::from_millis(listener.api.config.limits.handshake_ms);
    let idle = Duration::from_millis(listener.config.idle_ms);
    let number = listener.api.records.next_reader();
    let revocation = Box::pin(login.revoked());
    let mut connection = Connection {
        listener,
        client: Arc::new(ClientInfo {
            login,
            number,
            peer,
            since: info.since,
            memory,
            client_id: OnceLock::new(),
            software: OnceLock::new(),
            activity: OnceLock::new(),
            throttled_until_ms: AtomicU64::new(0),
            share_sessions: apis::share::OpenedSessions::default(),
            heartbeats: HeldHeartbeats::new(Instant::now()),
            fetch_reader: parking_lot::Mutex::default(),
        }),
        reader,
        writer,
        produce_requests: Pipeline::new(),
        gates: RequestGates::default(),
        unauthenticated: Some(info),
        next_request: None,
        in_progress: None,
        silence_timer: Box::pin(tokio::time::sleep(idle)),
        is_stopping: false,
        login_deadline: Instant::now() + handshake,
        revocation,
        revoked_deadline: None,
        is_adding_offsets: false,
        requests: 0,
    };
    if let Err(end) = connection.run().await {
        if let Some(reason) = end.reason() {
            connection.listener.metrics.count_closed(reason);
        }
        if let Some(reason) = end.too_slow() {
            connection_metrics.too_slow(reason).inc();
        }
        if let Some(code) = end.client_error() {
            match connection.client.activity.get() {
                Some(activity) => activity.note_closed(code, &end),
                None => connection.listener.api.clients.note_closed(peer, code, &end),
            }
        }
        let listener = &*connection.listener.name;
        let software = connection.client.software.get().map(|(name, _)| &**name);
        match end.needs_warning().then(|| connection.listener.client_warnings.admit()).flatten() {
            Some(held_back) => {
                tracing::warn!(
                    reason = %end, listener, ?peer, software, held_back,
                    "closed the connection of a Kafka client"
                );
            }
            None => tracing::debug!(reason = %end, listener, ?peer, software, "the connection of a Kafka client ended"),
        }
    }
}

impl Connection {
    async fn run(&mut self) -> Result<(), ConnectionError> {
        loop {
            while let Some(response) = self.produce_requests.next_response()? {
                self.writer.push(response.unwrap_or_default());
            }
            let throttled_until = self.throttled_until().filter(|until| *until > Instant::now());
            if throttled_until.is_none()
                && self.can_start_next()
                && let Some(frame) = self.next_request.take()
            {
                self.start_request(frame).await?;
                self.note_authentication()?;
                continue;
            }
            let is_idle = self.is_idle();
            if is_idle && self.revoked_deadline.is_some() {
                return Err(ConnectionError::Revoked);
            }
            if self.is_stopping && is_idle {
                return Ok(());
            }
            if is_idle && self.client.login.has_failed() {
                self.wait_until_rejection_is_read().await;
                return Err(CloseConnection::AuthenticationFailed.into());
            }
            self.update_silence_timer();
            match self.next_event(throttled_until).await {
                ConnectionEvent::Written(written) => written.map_err(ConnectionError::Write)?,
                ConnectionEvent::Response(response) => {
                    self.in_progress = None;
                    self.note_authentication()?;
                    self.writer.push(response?);
                }
                ConnectionEvent::ProduceProgress | ConnectionEvent::ThrottleOver => {}
                ConnectionEvent::Read(read) => match read? {
                    Some(frame) => {
                        self.next_request = Some(frame);
                        self.client.heartbeats.next_request.notify_waiters();
                    }
                    None => return Ok(()),
                },
                ConnectionEvent::Stopping => {
                    self.is_stopping = true;
                    self.next_request = None;
                }
                ConnectionEvent::Revoked => self.revoked_deadline = Some(Instant::now() + REVOKED_DRAIN_MAX),
                ConnectionEvent::SilenceTimer => self.check_silence()?,
            }
        }
    }

    /// Returns whether every request that has started has had its response.
    fn is_idle(&self) -> bool {
        self.in_progress.is_none() && self.produce_requests.is_empty() && self.writer.is_empty()
    }

    /// Returns the time by which the client has to authenticate: for the first time, or again after its session has
    /// expired. Clients authenticate again only between requests, so those in progress are waited for.
    fn login_deadline(&self) -> Option<Instant> {
        if self.client.login.principal().is_none() {
            return Some(self.login_deadline);
        }
        let handshake = Duration::from_millis(self.listener.api.config.limits.handshake_ms);
        self.client
            .login
            .expires_at()
            .filter(|_| self.is_idle())
            .map(|expires_at| self.after_locks(expires_at) + handshake)
    }

    /// Returns `time`, or the end of the client's record locks if that is later. Closing the connection would end them.
    fn after_locks(&self, time: Instant) -> Instant {
        self.client.share_sessions.locked_until().map_or(time, |until| time.max(until))
    }

    /// Waits until a client whose authentication has failed disconnects or sends a request, for at most
    /// [`REJECTION_READ_MAX`].
    ///
    /// kafka-python drops a response that it reads together with the end of the connection. It would then report
    /// "socket disconnected" for a wrong password.
    async fn wait_until_rejection_is_read(&mut self) {
        if self.next_request.is_some() {
            return;
        }
        tokio::select! {
            biased;
            _ = self.reader.next() => {}
            () = self.listener.api.stopping.cancelled() => {}
            () = tokio::time::sleep(REJECTION_READ_MAX) => {}
        }
    }

    /// Waits for the next event. The client is throttled until the given time.
    async fn next_event(&mut self, throttled_until: Option<Instant>) -> ConnectionEvent {
        // The first request after authentication may be large already: librdkafka sends records immediately.
        if self.client.login.principal().is_some() {
            self.reader.set_frame_bytes_max(self.listener.config.request_bytes_max);
        }
        // A request that waits for memory is read on. Otherwise it would hold up those that wait behind it.
        let reads = throttled_until.is_none() || self.reader.waits_for_memory();
        let may_read = self.next_request.is_none() && !self.is_stopping && reads;
        let has_responses = !self.writer.is_empty();
        let in_progress = self.in_progress.as_mut();
        let stopping = &self.listener.api.stopping;
        tokio::select! {
            biased;
            written = self.writer.write(), if has_responses => ConnectionEvent::Written(written),
            response = async { match in_progress {
                Some(in_progress) => in_progress.await,
                None => std::future::pending().await,
            } } => ConnectionEvent::Response(response),
            () = self.produce_requests.wait(), if !self.produce_requests.is_empty() => ConnectionEvent::ProduceProgress,
            () = stopping.cancelled(), if !self.is_stopping => ConnectionEvent::Stopping,
            () = async { match throttled_until {
                Some(until) => tokio::time::sleep_until(until).await,
                None => std::future::pending().await,
            } } => ConnectionEvent::ThrottleOver,
            read = self.reader.next(), if may_read => ConnectionEvent::Read(read),
            () = &mut self.revocation, if self.revoked_deadline.is_none() => ConnectionEvent::Revoked,
            () = &mut self.silence_timer => ConnectionEvent::SilenceTimer,
        }
    }

    /// Protects the connection from eviction, if its client has authenticated or need not. Call it only after a
    /// request. Fails if the user has its share of all connections.
    fn note_authentication(&mut self) -> Result<(), ConnectionError> {
        if self.unauthenticated.is_some()
            && let Some(user) = self.client.login.principal()
            && let Some(connection) = self.unauthenticated.take()
        {
            connection.note_user(user).map_err(ConnectionError::UserLimit)?;
            self.reader.set_user(ShareOwner::new(user, self.client.peer));
        }
        Ok(())
    }

    /// Returns the end of the last time for which the client was throttled. It may be in the past.
    fn throttled_until(&self) -> Option<Instant> {
        match self.client.throttled_until_ms.load(Ordering::Relaxed) {
            0 => None,
            ms => Some(self.listener.api.clock.instant(Duration::from_millis(ms))),
        }
    }

    /// Returns whether the next request may start now. See the module about the order of requests.
    fn can_start_next(&self) -> bool {
        if self.in_progress.is_some() || self.writer.is_full() || self.revoked_deadline.is_some() {
            return false;
        }
        // The connection is about to be closed. A client can't have sent another guess of the password ahead.
        if self.next_request.is_some() && self.client.login.has_failed() {
            return false;
        }
        // Once the client's session has ended, the next request may close the connection. Earlier requests get their
        // responses first.
        let owes_responses = !self.produce_requests.is_empty() || !self.writer.is_empty();
        if owes_responses && self.client.login.has_ended() {
            return false;
        }
        let is_produce = self.next_request.as_ref().is_some_and(|frame| frame.api_key == ApiKey::Produce as i16);
        let bytes_max = self.listener.api.config.limits.produce_stream_bytes_max;
        self.produce_requests.is_empty() || (is_produce && self.produce_requests.bytes() < bytes_max)
    }

    async fn start_request(&mut self, frame: Frame) -> Result<(), CloseConnection> {
        if self.client.login.expects_bare_token() {
            return self.continue_login(frame).await;
        }
        let api = match KafkaApi::find(frame.api_key, frame.version) {
            Ok(api) => api,
            Err(CloseConnection::UnknownVersion { api: ApiKey::ApiVersions, .. }) => {
                self.writer.push(vec![apis::unsupported_api_versions(frame.correlation_id)?]);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let belongs_to_login =
            matches!(api.key, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate);
        if self.client.login.has_ended() && !belongs_to_login {
            return Err(CloseConnection::LoginEnded { api: api.key });
        }
        if !belongs_to_login {
            let user = self.client.login.principal().ok_or(CloseConnection::NotLoggedIn { api: api.key })?;
            self.listener.api.access.wait_for_lease(user).await.map_err(CloseConnection::NoAccessLease)?;
        }
        if api.key != ApiKey::ApiVersions {
            self.client.heartbeats.on_request(Instant::now);
        }
        match api.key {
            ApiKey::AddOffsetsToTxn => self.is_adding_offsets = frame.version == LIBRDKAFKA_ADD_OFFSETS_VERSION,
            ApiKey::EndTxn => self.is_adding_offsets = false,
            // franz-go commits a transaction only after the response to a heartbeat, which it sends on this connection.
            ApiKey::TxnOffsetCommit => self.client.heartbeats.disable(),
            _ => {}
        }
        let Frame { version, correlation_id, .. } = frame;
        let is_flexible = api.layout.is_flexible(version);
        let RequestHeader { client_id, body } =
            RequestHeader::parse(frame.rest.clone(), is_flexible).map_err(CloseConnection::Header)?;
        if let Some(client_id) = &client_id {
            self.client.client_id.get_or_init(|| Arc::from(&**client_id));
        }
        let mut call = Call {
            listener: Arc::clone(&self.listener),
            client: Arc::clone(&self.client),
            client_id,
            version,
            correlation_id,
            is_flexible,
            share: BudgetShare::default(),
        };
        if !belongs_to_login {
            call.activity();
        }
        if !self.gates.admit(api.key, &call)? {
            self.next_request = Some(frame);
            return Ok(());
        }
        call.share = frame.share;
        if api.key == ApiKey::ConsumerGroupHeartbeat && body.len() <= HELD_BYTES_MAX {
            call.share.held = RequestShare::default();
        }
        self.listener.metrics.count_request(api.key);
        self.requests += 1;
        if !belongs_to_login || (self.requests > HANDSHAKE_REQUESTS_MAX && self.client.login.principal().is_some()) {
            call.activity().note_request(api_name(api.key));
        }
        match api.dispatch {
            Dispatch::Handler(run) => self.in_progress = Some(run(call, body)),
            Dispatch::Produce => self.produce_requests.begin_request(call, body).await?,
        }
        Ok(())
    }

    /// Continues an authentication exchange whose messages are not requests. The response is a frame without a header.
    /// If authentication fails, the connection is closed, because there is no place for an error.
    async fn continue_login(&mut self, frame: Frame) -> Result<(), CloseConnection> {
        let authentication = &self.listener.api.authentication;
        let response = self.client.login.advance(authentication, &frame.to_bytes()).await;
        let response = response.map_err(|_| CloseConnection::AuthenticationFailed)?;
        let length = i32::try_from(response.len()).unwrap_or(i32::MAX);
        self.writer.push(vec![Bytes::copy_from_slice(&length.to_be_bytes()), response.into()]);
        Ok(())
    }

    /// Returns when the client will have been silent for too long, and how long it may be silent.
    ///
    /// - Between requests, it may be silent for `kafka.idle_ms` after the end of its record locks.
    /// - In the middle of a request that it sends, or of a response that it reads, bytes have to move within
    ///   `limits.keepalive_ms`.
    /// - While this broker works on a request and the client has nothing to send or to read, time does not count.
    fn silence_deadline(&self) -> (Instant, Duration) {
        let idle = Duration::from_millis(self.listener.config.idle_ms);
        let idle_max = if self.is_adding_offsets { idle.min(ADDING_OFFSETS_IDLE_MAX) } else { idle };
        let stall_max = Duration::from_millis(self.listener.api.config.limits.keepalive_ms);
        let (last_read, is_partly_received) = self.reader.silent_since();
        // Nothing is read from a throttled client, so its silence begins afterwards.
        let last_read = self.throttled_until().map_or(last_read, |until| last_read.max(until));
        let after = |since: Instant, max: Duration| (since + max, max);
        let mut deadline = after(self.after_locks(last_read.max(self.writer.last_progress)), idle_max);
        if !self.writer.is_empty() {
            deadline = deadline.min(after(self.writer.last_progress, stall_max));
        }
        // While a complete request waits to start, nothing is read, so the rest of a later one is not late.
        if is_partly_received && self.next_request.is_none() {
            deadline = deadline.min(after(last_read, stall_max));
        }
        let is_working = self.in_progress.is_some() || !self.produce_requests.is_empty();
        if is_working && self.writer.is_empty() && !is_partly_received {
            deadline = after(Instant::now(), idle_max);
        }
        for at in [self.login_deadline(), self.revoked_deadline].into_iter().flatten() {
            deadline = deadline.min((at, idle_max));
        }
        deadline
    }

    /// Resets the timer if the deadline is earlier than its current one. A later deadline is set once the timer fires,
    /// so that not every request has to reset it.
    fn update_silence_timer(&mut self) {
        let (deadline, _) = self.silence_deadline();
        if deadline < self.silence_timer.deadline() {
            self.silence_timer.as_mut().reset(deadline);
        }
    }

    /// Fails if the client has been silent for too long, or sends a request so slowly that others wait for it.
    fn check_silence(&mut self) -> Result<(), ConnectionError> {
        let (deadline, max) = self.silence_deadline();
        if deadline <= Instant::now() {
            if self.revoked_deadline.is_some() {
                return Err(ConnectionError::Revoked);
            }
            let is_login = self.client.login.principal().is_none();
            return Err(if is_login { ConnectionError::SlowLogin } else { ConnectionError::Silent(max) });
        }
        if self.next_request.is_none() && self.reader.blocks_others() {
            return Err(ConnectionError::SlowRequest);
        }
        self.silence_timer.as_mut().reset(deadline);
        Ok(())
    }
}
