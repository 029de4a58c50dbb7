//! A connection to one broker.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use highwater_env::Env;
use highwater_types::HostPort;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse, RequestHeader};
use kafka_protocol::protocol::{Encodable, Request, StrBytes};
use tokio::time::{Instant, timeout};

use crate::pipeline::Pipeline;
use crate::{APIS, Api, Config, Error, ErrorKind, sasl, text};

/// The version of the first request. It is the first one with features, and Kafka has it since 2.4.
const API_VERSIONS_VERSION: i16 = 3;

/// A connection to one broker. Clones share it. It is closed when the last clone and the last [`PendingResponse`] are
/// dropped, and it is never opened again.
///
/// Requests reach the broker in the order of the calls of [`Self::send`], without waiting for earlier responses. The
/// broker responds in the same order, so a request that waits there, such as Fetch or JoinGroup, delays all later ones.
#[derive(Clone)]
pub struct Connection {
    socket: Arc<Socket>,
    negotiated: Arc<Negotiated>,
    /// When the SASL session is about to expire.
    renew_at: Option<Instant>,
}

struct Socket {
    pipeline: Arc<Pipeline>,
    client_id: StrBytes,
    request_timeout: Duration,
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.pipeline.close(&closed_by_client());
    }
}

fn closed_by_client() -> ErrorKind {
    ErrorKind::Closed("the client closed it".to_owned())
}

/// What the broker's response to ApiVersions allows.
#[derive(Default)]
struct Negotiated {
    /// The lowest and the highest version that both sides can use, by API key.
    versions: BTreeMap<i16, (i16, i16)>,
    finalized_features: BTreeMap<String, i16>,
}

impl Negotiated {
    fn new(response: &ApiVersionsResponse, max_versions: &[(ApiKey, i16)]) -> Self {
        let common = APIS.iter().filter_map(|api| {
            let offered = response.api_keys.iter().find(|offered| offered.api_key == api.key as i16)?;
            let caps = max_versions.iter().filter(|(key, _)| *key == api.key).map(|(_, cap)| *cap);
            let last = caps.fold(api.last.min(offered.max_version), i16::min);
            Some((offered.api_key, (api.first.max(offered.min_version), last)))
        });
        let features = response.finalized_features.iter();
        Self {
            versions: common.collect(),
            finalized_features: features.map(|feature| (feature.name.to_string(), feature.max_version_level)).collect(),
        }
    }
}

/// The response to a request that was queued. Dropping it does not take the request back.
#[must_use = "the request is sent anyway, but its timeout works only while this future is polled"]
pub struct PendingResponse<T>(Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>);

impl<T> Future for PendingResponse<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(cx)
    }
}

impl Connection {
    /// Connects, negotiates versions and authenticates, all within [`Config::connect_timeout`].
    ///
    /// An error never has `may_have_been_sent`, because no request of the caller was sent.
    pub async fn open(env: &Env, address: &HostPort, config: &Config) -> Result<Self, Error> {
        let opened = timeout(config.connect_timeout, Self::handshake(env, address, config)).await;
        let timed_out = || Err(ErrorKind::Connect(format!("no response within {:?}", config.connect_timeout)));
        opened.unwrap_or_else(|_| timed_out()).map_err(|kind| Error::unsent(address, kind))
    }

    async fn handshake(env: &Env, address: &HostPort, config: &Config) -> Result<Self, ErrorKind> {
        let io = env.net.connect(&address.host, address.port).await;
        let io = io.map_err(|error| ErrorKind::Connect(error.to_string()))?;
        let socket = Socket {
            pipeline: Pipeline::start(io, address.clone(), config.response_bytes_max),
            client_id: text(&config.client_id),
            request_timeout: config.request_timeout,
        };
        let mut connection = Self { socket: Arc::new(socket), negotiated: Arc::default(), renew_at: None };
        connection.negotiated = Arc::new(Negotiated::new(&connection.api_versions().await?, &config.max_versions));
        if let Some(sasl) = &config.sasl {
            let began = Instant::now();
            let lifetime = sasl::authenticate(&connection, sasl, &*env.entropy).await?;
            connection.renew_at = lifetime.and_then(|lifetime| began.checked_add(lifetime.mul_f64(0.85)));
        }
        Ok(connection)
    }

    async fn api_versions(&self) -> Result<ApiVersionsResponse, ErrorKind> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(text(env!("CARGO_PKG_NAME")))
            .with_client_software_version(text(env!("CARGO_PKG_VERSION")));
        let mut response = self.send(&request, API_VERSIONS_VERSION).await.map_err(|error| error.kind)?;
        if response.error_code == ResponseError::UnsupportedVersion.code() {
            response = self.send(&ApiVersionsRequest::default(), 0).await.map_err(|error| error.kind)?;
        }
        match ResponseError::try_from_code(response.error_code) {
            Some(error) => Err(ErrorKind::Rejected(ApiKey::ApiVersions, error)),
            None => Ok(response),
        }
    }

    /// Returns the broker's address.
    pub fn address(&self) -> &HostPort {
        &self.socket.pipeline.address
    }

    /// Returns the highest version of a request that the broker, the client and [`Config::max_versions`] allow.
    pub fn version<R: Request>(&self) -> Result<i16, Error> {
        self.version_up_to::<R>(i16::MAX)
    }

    /// Like [`Self::version`], but at most `cap`.
    pub fn version_up_to<R: Request>(&self, cap: i16) -> Result<i16, Error> {
        match self.negotiated.versions.get(&R::KEY) {
            Some(&(first, last)) if first <= last.min(cap) => Ok(last.min(cap)),
            _ => Err(self.unsupported::<R>()),
        }
    }

    fn unsupported<R: Request>(&self) -> Error {
        let key = ApiKey::try_from(R::KEY).expect("each request type has a key");
        Error::unsent(self.address(), ErrorKind::Unsupported(key))
    }

    /// Returns the level of a feature that the cluster had finalized when the connection was opened (KIP-584), such as
    /// `transaction.version`.
    pub fn finalized_feature(&self, name: &str) -> Option<i16> {
        self.negotiated.finalized_features.get(name).copied()
    }

    /// Sends the request that `build` returns for the negotiated version, and waits for the response.
    pub async fn call<R>(&self, build: impl FnOnce(i16) -> R) -> Result<R::Response, Error>
    where
        R: Request + 'static,
    {
        let version = self.version::<R>()?;
        let response = self.send(&build(version), version);
        response.await
    }

    /// Queues a request immediately, with the timeout [`Config::request_timeout`]. The request must be one that gets a
    /// response, so Produce can't have `acks=0`.
    pub fn send<R: Request + 'static>(&self, request: &R, version: i16) -> PendingResponse<R::Response> {
        self.send_with_timeout(request, version, self.socket.request_timeout)
    }

    /// Like [`Self::send`], with another timeout, which begins now. A timeout closes the connection, because no later
    /// response could arrive before the missing one.
    pub fn send_with_timeout<R>(&self, request: &R, version: i16, limit: Duration) -> PendingResponse<R::Response>
    where
        R: Request + 'static,
    {
        let queued = self.encode(request, version).map(|(api, frame)| (api, self.socket.pipeline.push(frame)));
        let socket = Arc::clone(&self.socket);
        let elapsed = tokio::time::sleep(limit);
        PendingResponse(Box::pin(async move {
            let (api, mut response) = queued?;
            let pipeline = &socket.pipeline;
            let received = tokio::select! {
                biased;
                received = &mut response => received,
                () = elapsed => {
                    pipeline.close(&ErrorKind::Timeout(limit));
                    response.await
                }
            };
            let bytes = received.unwrap_or_else(|_| Err(Error::sent(&pipeline.address, closed_by_client())))?;
            api.decode::<R>(version, bytes).map_err(|kind| {
                pipeline.close(&kind);
                Error::sent(&pipeline.address, kind)
            })
        }))
    }

    /// Returns the API of a request, and its frame without a correlation id.
    fn encode<R: Request>(&self, request: &R, version: i16) -> Result<(&'static Api, BytesMut), Error> {
        let api = Api::find(R::KEY).filter(|api| (api.first..=api.last).contains(&version));
        let api = api.ok_or_else(|| self.unsupported::<R>())?;
        let invalid = |why: &dyn std::fmt::Display| {
            Error::unsent(self.address(), ErrorKind::InvalidRequest(format!("{:?} v{version}: {why}", api.key)))
        };
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_client_id(Some(self.socket.client_id.clone()));
        let mut frame = BytesMut::with_capacity(256);
        frame.put_i32(0);
        header.encode(&mut frame, R::header_version(version)).map_err(|error| invalid(&error))?;
        request.encode(&mut frame, version).map_err(|error| invalid(&error))?;
        let length = i32::try_from(frame.len() - 4).map_err(|_| invalid(&"it has more than 2 GiB"))?;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        Ok((api, frame))
    }

    /// Returns the number of requests whose responses have not arrived.
    pub fn in_flight(&self) -> usize {
        self.socket.pipeline.in_flight()
    }

    /// Returns whether the connection is closed, so that all further requests fail.
    pub fn is_closed(&self) -> bool {
        self.socket.pipeline.is_closed()
    }

    /// Returns whether the connection is fit for further requests. The client does not authenticate again (KIP-368). So
    /// an idle connection is unfit once its SASL session is about to expire.
    pub fn is_usable(&self) -> bool {
        let is_expiring = self.renew_at.is_some_and(|at| Instant::now() >= at);
        !(self.is_closed() || is_expiring && self.in_flight() == 0)
    }

    /// Closes the connection for all its clones. The requests in flight fail.
    pub fn close(&self) {
        self.socket.pipeline.close(&closed_by_client());
    }
}
