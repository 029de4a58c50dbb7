//! Connections to brokers that authenticate: each call carries the user and the password of the client, or its token.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use highwater_env::{Env, LastArrival, watched_channel};
use highwater_proto::{CLIENT_ID_HEADER, relay};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Request, Response, header};
use tonic::transport::Channel;

use highwater_types::{BrokerId, HostPort};

use crate::ConnectError;

/// The gRPC library adds its own name and version.
const USER_AGENT: &str = concat!("highwater-rust/", env!("CARGO_PKG_VERSION"));

/// A function that returns the token with which a client authenticates.
pub(crate) type TokenSource = Arc<dyn Fn() -> io::Result<String> + Send + Sync>;

/// A function that calls the services of a broker in this process.
pub type LocalCalls = Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// The credentials with which a client authenticates.
#[derive(Clone)]
pub(crate) enum Login {
    /// A user and a password, as the value of the header `authorization` (RFC 7617).
    Password(HeaderValue),
    /// A source of tokens, and the header with the last one that it has returned (RFC 6750).
    Token { source: TokenSource, last: Arc<Mutex<HeaderValue>> },
}

impl Login {
    /// Fails if the user has no name, or if the name has a colon: the header could not tell it from the password.
    pub fn with_password(user: &str, password: &str) -> Result<Self, ConnectError> {
        let bad_user = || ConnectError::BadUser { user: user.to_owned() };
        if user.is_empty() || user.contains(':') {
            return Err(bad_user());
        }
        let encoded = STANDARD.encode(format!("{user}:{password}"));
        secret_header(format!("Basic {encoded}")).ok_or_else(bad_user).map(Self::Password)
    }

    /// Fails if the source has no token now.
    pub fn with_token(source: TokenSource) -> Result<Self, ConnectError> {
        let last = token_header(&source).map_err(|error| ConnectError::NoToken { reason: error.to_string() })?;
        Ok(Self::Token { source, last: Arc::new(Mutex::new(last)) })
    }

    /// Returns the value of the header `authorization`. Its debug text shows neither a password nor a token.
    fn header(&self) -> HeaderValue {
        match self {
            Self::Password(header) => header.clone(),
            Self::Token { source, last } => match token_header(source) {
                Ok(header) => {
                    *last.lock() = header.clone();
                    header
                }
                Err(error) => {
                    tracing::warn!(%error, "there is no new token; the last one is used again");
                    last.lock().clone()
                }
            },
        }
    }
}

fn token_header(source: &TokenSource) -> io::Result<HeaderValue> {
    let token = source()?;
    let token = token.trim();
    let header = secret_header(format!("Bearer {token}")).filter(|_| !token.is_empty());
    header.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it is empty, or has more than one line"))
}

fn secret_header(value: String) -> Option<HeaderValue> {
    let mut header = HeaderValue::try_from(value).ok()?;
    header.set_sensitive(true);
    Some(header)
}

/// Opens connections, which authenticate if the client has a user or a token.
#[derive(Clone)]
pub(crate) struct Connector {
    pub env: Env,
    pub login: Option<Login>,
    pub client_id: Option<HeaderValue>,
    /// The broker in whose process the client runs.
    pub local: Option<(BrokerId, LocalCalls)>,
}

impl Connector {
    /// Returns a connection to the broker at `address`, which needs no network if it runs in this process.
    pub fn broker_channel(&self, broker: BrokerId, address: &HostPort) -> BrokerChannel {
        match &self.local {
            Some((local, calls)) if *local == broker => {
                self.over(Transport::Local(Arc::clone(calls)), LastArrival::now())
            }
            _ => self.channel(address),
        }
    }

    /// Returns a connection to one broker. It connects when it is first used.
    pub fn channel(&self, address: &HostPort) -> BrokerChannel {
        let slow_arrival = LastArrival::now();
        let channel = watched_channel(&self.env.net, &address.host, address.port, Some(slow_arrival.clone()));
        self.over(Transport::Network(channel), slow_arrival)
    }

    fn over(&self, transport: Transport, slow_arrival: LastArrival) -> BrokerChannel {
        let (login, client_id) = (self.login.clone(), self.client_id.clone());
        BrokerChannel { transport, login, client_id, on_behalf_of: None, slow_arrival, last_arrival: None }
    }
}

#[derive(Clone)]
enum Transport {
    Network(Channel),
    Local(LocalCalls),
}

/// A connection to one broker. Clones share it.
#[derive(Clone)]
pub(crate) struct BrokerChannel {
    transport: Transport,
    login: Option<Login>,
    client_id: Option<HeaderValue>,
    /// The value of [`relay::HEADER`] in the calls of this handle.
    pub on_behalf_of: Option<HeaderValue>,
    /// The progress of a slow frame on the connection, which all calls wait behind.
    slow_arrival: LastArrival,
    /// The last frame for the calls of this handle, if it tracks them.
    last_arrival: Option<LastArrival>,
}

impl BrokerChannel {
    /// Returns a handle of the same connection that tracks the responses to its calls.
    pub fn tracking(&self) -> Self {
        Self { last_arrival: Some(LastArrival::now()), ..self.clone() }
    }

    /// Returns when a response has last made progress. On a slow link, a large response takes longer than any fixed
    /// timeout, so timeouts count from here.
    pub fn last_arrival(&self) -> Instant {
        self.last_arrival.iter().map(LastArrival::get).fold(self.slow_arrival.get(), Instant::max)
    }
}

fn track_arrivals(body: Body, last_arrival: LastArrival) -> Body {
    Body::new(body.map_frame(move |frame| {
        last_arrival.update();
        frame
    }))
}

impl Service<Request<Body>> for BrokerChannel {
    type Response = Response<Body>;
    type Error = <Channel as Service<Request<Body>>>::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        match &mut self.transport {
            Transport::Network(channel) => Service::<Request<Body>>::poll_ready(channel, cx),
            Transport::Local(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(login) = &self.login {
            request.headers_mut().insert(header::AUTHORIZATION, login.header());
        }
        if let Some(client_id) = &self.client_id {
            request.headers_mut().insert(CLIENT_ID_HEADER, client_id.clone());
        }
        if let Some(user) = &self.on_behalf_of {
            request.headers_mut().insert(relay::HEADER, user.clone());
        }
        request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
        let last_arrival = self.last_arrival.clone();
        let response = match &mut self.transport {
            Transport::Network(channel) => channel.call(request).left_future(),
            Transport::Local(calls) => calls(request).map(Ok).right_future(),
        };
        Box::pin(response.map_ok(|response| match last_arrival {
            Some(last_arrival) => response.map(|body| track_arrivals(body, last_arrival)),
            None => response,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_a_header_whose_debug_text_has_no_password() {
        let header = Login::with_password("alice", "a:b").unwrap().header();
        assert_eq!(header, "Basic YWxpY2U6YTpi");
        assert_eq!(format!("{header:?}"), "Sensitive");
        for user in ["", "a:b"] {
            assert!(matches!(Login::with_password(user, "secret"), Err(ConnectError::BadUser { .. })), "{user}");
        }
    }

    #[test]
    fn each_call_has_the_newest_token() {
        let token = Arc::new(Mutex::new("a.b.c\n"));
        let source = Arc::clone(&token);
        let login = Login::with_token(Arc::new(move || Ok((*source.lock()).to_owned()))).unwrap();
        assert_eq!(login.header(), "Bearer a.b.c");
        *token.lock() = "d.e.f";
        assert_eq!(login.header(), "Bearer d.e.f");
        // The file of a token is empty for a moment while a program writes it.
        *token.lock() = "";
        assert_eq!(login.header(), "Bearer d.e.f");
        assert!(matches!(Login::with_token(Arc::new(|| Ok(String::new()))), Err(ConnectError::NoToken { .. })));
    }
}
