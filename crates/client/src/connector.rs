//! Connections to brokers that authenticate: each call carries the user and the password of the client, or its token.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use highwater_env::{Env, channel};
use highwater_proto::CLIENT_ID_HEADER;
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Request, Response, header};
use tonic::transport::Channel;

use highwater_types::HostPort;

use crate::ConnectError;

/// The gRPC library adds its own name and version.
const USER_AGENT: &str = concat!("highwater-rust/", env!("CARGO_PKG_VERSION"));

/// A function that returns the token with which a client authenticates.
pub(crate) type TokenSource = Arc<dyn Fn() -> io::Result<String> + Send + Sync>;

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
}

impl Connector {
    /// Returns a connection to one broker. It connects when it is first used.
    pub fn channel(&self, address: &HostPort) -> BrokerChannel {
        let channel = channel(&self.env.net, &address.host, address.port);
        BrokerChannel { channel, login: self.login.clone(), client_id: self.client_id.clone() }
    }
}

/// A connection to one broker. Clones share it.
#[derive(Clone)]
pub(crate) struct BrokerChannel {
    channel: Channel,
    login: Option<Login>,
    client_id: Option<HeaderValue>,
}

impl Service<Request<Body>> for BrokerChannel {
    type Response = Response<Body>;
    type Error = <Channel as Service<Request<Body>>>::Error;
    type Future = <Channel as Service<Request<Body>>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::<Request<Body>>::poll_ready(&mut self.channel, cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(login) = &self.login {
            request.headers_mut().insert(header::AUTHORIZATION, login.header());
        }
        if let Some(client_id) = &self.client_id {
            request.headers_mut().insert(CLIENT_ID_HEADER, client_id.clone());
        }
        request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
        self.channel.call(request)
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
