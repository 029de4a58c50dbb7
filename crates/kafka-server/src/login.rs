//! Authentication of a Kafka client by SASL, as a state machine. The first version of SaslHandshake (KIP-43) is
//! followed by bare tokens, and the second one by SaslAuthenticate requests (KIP-152).
//!
//! **Invariants**
//! - A client that has not authenticated can only send ApiVersions, SaslHandshake and SaslAuthenticate.
//! - A client can re-authenticate (KIP-368), and stays the same user.
//! - A session ends with its token, or after `security.max_reauth_ms`. After that, the client can only re-authenticate.
//! - The connection is closed when the password with which it authenticated is changed or deleted.
//! - After an authentication failure, the connection is closed once the client has been told.

use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::Duration;

use highwater_broker::authentication::{Authentication, ScramLogin, Session};
use highwater_env::Peer;
use highwater_security::{Principal, ScramClientFirst, ScramMechanism};
use highwater_types::{ErrorCode, RequestError};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// The largest request of a client that has not authenticated. A request of this size takes no part of the budget for
/// produce requests before all of it has arrived (see `frame.rs`). So unauthenticated clients can't keep that budget
/// from producers. Kafka allows 512 KiB, for Kerberos.
pub(crate) const REQUEST_BYTES_MAX: usize = 30 << 10;
/// The first response to a token that is not valid (RFC 7628, section 3.2.2). The client has to send another message
/// before it gets the error.
const INVALID_TOKEN: &[u8] = br#"{"status":"invalid_token"}"#;

/// A way to authenticate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mechanism {
    /// The client sends its password (RFC 4616).
    Plain,
    /// The client proves that it knows the password, without sending it (RFC 5802).
    Scram(ScramMechanism),
    /// The client sends a token that another server has given to it (RFC 7628, KIP-255).
    OauthBearer,
}

impl Mechanism {
    const ALL: [Self; 4] =
        [Self::Scram(ScramMechanism::Sha512), Self::Scram(ScramMechanism::Sha256), Self::Plain, Self::OauthBearer];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(mechanism) => mechanism.as_str(),
            Self::OauthBearer => "OAUTHBEARER",
        }
    }
}

/// Authentication of one connection.
pub(crate) struct Login {
    /// The user. Empty until the client has authenticated.
    principal: OnceLock<Principal>,
    /// The mechanisms that the client may choose. Empty on a listener without authentication.
    mechanisms: Vec<Mechanism>,
    state: Mutex<State>,
    /// The session of the last successful SASL exchange.
    session: watch::Sender<Option<Session>>,
    /// The address of the client, if it is known.
    address: Option<IpAddr>,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    /// The client has chosen a mechanism. `sends_bare_tokens`: its next messages are not requests.
    Chosen {
        mechanism: Mechanism,
        sends_bare_tokens: bool,
    },
    /// The client has the challenge of a SCRAM authentication.
    Challenged {
        scram: Box<ScramLogin>,
        sends_bare_tokens: bool,
    },
    /// The client's token was rejected. The client has [`INVALID_TOKEN`], and gets the error after its next message.
    TokenRejected {
        error: RequestError,
        sends_bare_tokens: bool,
    },
    Failed,
}

impl Login {
    /// Begins a connection to the listener `name`. Fails if the client has a certificate that belongs to no user.
    pub(crate) fn new(authentication: &Authentication, name: &str, peer: &Peer) -> Result<Self, RequestError> {
        let mut login = Self {
            principal: OnceLock::new(),
            mechanisms: Vec::new(),
            state: Mutex::default(),
            session: watch::Sender::new(None),
            address: peer.address,
        };
        if authentication.protocol(name).needs_login() {
            let may_send_password = authentication.may_send_password(name, peer);
            let allowed = Mechanism::ALL.into_iter().filter(|mechanism| match mechanism {
                Mechanism::Scram(_) => true,
                Mechanism::Plain => may_send_password,
                Mechanism::OauthBearer => may_send_password && authentication.accepts_tokens(),
            });
            login.mechanisms = allowed.collect();
        } else {
            login.principal = authentication.by_certificate(peer)?.principal().clone().into();
        }
        Ok(login)
    }

    /// Returns the user, once the client has authenticated. On a listener without authentication, that is from the
    /// start.
    pub(crate) fn principal(&self) -> Option<&Principal> {
        self.principal.get()
    }

    pub(crate) fn mechanisms(&self) -> &[Mechanism] {
        &self.mechanisms
    }

    pub(crate) fn has_failed(&self) -> bool {
        matches!(*self.state.lock(), State::Failed)
    }

    /// Returns whether the client has to re-authenticate before it can send other requests.
    pub(crate) fn has_ended(&self) -> bool {
        self.session.borrow().as_ref().is_some_and(Session::has_ended)
    }

    /// Returns the time at which the session expires. `None`: it does not, or there is none yet.
    pub(crate) fn expires_at(&self) -> Option<Instant> {
        self.session.borrow().as_ref()?.expires_at()
    }

    /// Returns a future that resolves once the connection's session is revoked, whichever authentication has begun that
    /// session.
    pub(crate) fn revoked(&self) -> impl Future<Output = ()> + use<> {
        let mut sessions = self.session.subscribe();
        async move {
            loop {
                let session = sessions.borrow_and_update().clone();
                let revoked = async {
                    match &session {
                        Some(session) => session.revoked().await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    Ok(()) = sessions.changed() => {}
                    () = revoked => return,
                }
            }
        }
    }

    /// Returns the time until the client has to re-authenticate. Returns `None` if it never has to, or if
    /// authentication is in progress.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        let is_complete = matches!(*self.state.lock(), State::Idle);
        self.expires_at().filter(|_| is_complete).map(|at| at.saturating_duration_since(Instant::now()))
    }

    /// Returns whether the next message of the client is a bare token, and no request.
    pub(crate) fn expects_bare_token(&self) -> bool {
        use State::{Challenged, Chosen, TokenRejected};
        matches!(
            *self.state.lock(),
            Chosen { sends_bare_tokens: true, .. }
                | Challenged { sends_bare_tokens: true, .. }
                | TokenRejected { sends_bare_tokens: true, .. }
        )
    }

    /// Chooses the mechanism with this name. Returns false if the client may not use it.
    pub(crate) fn choose(&self, name: &str, sends_bare_tokens: bool) -> bool {
        let mut state = self.state.lock();
        // A client whose token was rejected has had its attempt.
        let has_failed = matches!(*state, State::TokenRejected { .. });
        let mechanism = self.mechanisms.iter().find(|mechanism| mechanism.name() == name && !has_failed);
        let chosen = mechanism.map(|mechanism| State::Chosen { mechanism: *mechanism, sends_bare_tokens });
        let is_allowed = chosen.is_some();
        *state = chosen.unwrap_or(State::Failed);
        is_allowed
    }

    /// Continues the authentication with a message of the client, and returns the server's. The client has
    /// authenticated once [`Self::principal`] has a value.
    pub(crate) async fn advance(
        &self,
        authentication: &Authentication,
        message: &[u8],
    ) -> Result<Vec<u8>, RequestError> {
        // If authentication fails, or the client disconnects meanwhile, the state stays `Failed`.
        let state = std::mem::replace(&mut *self.state.lock(), State::Failed);
        match state {
            State::Chosen { mechanism: Mechanism::Plain, .. } => {
                let Some((user, password)) = decode_plain(message) else {
                    let why = "the client's PLAIN message is malformed";
                    return Err(authentication.reject("", self.address, why).await);
                };
                let session = authentication.by_password(user, password, self.address).await?;
                self.succeed(authentication, session).await?;
                Ok(Vec::new())
            }
            State::Chosen { mechanism: Mechanism::OauthBearer, sends_bare_tokens } => {
                let Some((act_as, token)) = decode_oauth_bearer(message) else {
                    let why = "the client's OAUTHBEARER message is malformed";
                    return Err(authentication.reject("", self.address, why).await);
                };
                let checked = match authentication.by_token(token, &act_as, self.address).await {
                    Ok(session) => self.succeed(authentication, session).await,
                    Err(error) => Err(error),
                };
                let Err(error) = checked else { return Ok(Vec::new()) };
                *self.state.lock() = State::TokenRejected { error, sends_bare_tokens };
                Ok(INVALID_TOKEN.to_vec())
            }
            State::TokenRejected { error, .. } => Err(error),
            State::Chosen { mechanism: Mechanism::Scram(mechanism), sends_bare_tokens } => {
                let first = match ScramClientFirst::parse(message) {
                    Ok(first) => first,
                    Err(error) => return Err(authentication.reject("", self.address, &error.to_string()).await),
                };
                let (challenge, scram) = authentication.begin_scram(mechanism, first)?;
                *self.state.lock() = State::Challenged { scram: Box::new(scram), sends_bare_tokens };
                Ok(challenge.into_bytes())
            }
            State::Challenged { scram, .. } => {
                let (response, session) = authentication.finish_scram(*scram, message, self.address).await?;
                self.succeed(authentication, session).await?;
                Ok(response.into_bytes())
            }
            State::Idle | State::Failed => {
                let message = "SaslHandshake must come first, and requires a listener that uses SASL";
                Err(RequestError::new(ErrorCode::InvalidRequest, message))
            }
        }
    }

    /// Makes `session` that of the connection. Fails if the client was another user before.
    async fn succeed(&self, authentication: &Authentication, session: Session) -> Result<(), RequestError> {
        let principal = session.principal();
        if self.principal.get_or_init(|| principal.clone()) != principal {
            let why = "the connection belongs to another user; a client can't change its user";
            return Err(authentication.reject(principal.name(), self.address, why).await);
        }
        self.session.send_replace(Some(session));
        *self.state.lock() = State::Idle;
        Ok(())
    }
}

/// Returns the user and the password in a message of the mechanism PLAIN: `[user to act as] NUL user NUL password`.
/// `None`: the message is malformed, or the client asks to act as somebody else.
pub fn decode_plain(message: &[u8]) -> Option<(&str, &str)> {
    let mut parts = std::str::from_utf8(message).ok()?.split('\0');
    let act_as = parts.next()?;
    let user = parts.next()?;
    let password = parts.next()?;
    let is_valid = parts.next().is_none() && !user.is_empty() && (act_as.is_empty() || act_as == user);
    is_valid.then_some((user, password))
}

/// Returns the user to act as, which may be empty, and the token in a message of the mechanism OAUTHBEARER (RFC 7628,
/// section 3.1): `n,[a=user],` SOH `auth=Bearer token` SOH SOH. There may be more pairs like `auth=...`.
pub fn decode_oauth_bearer(message: &[u8]) -> Option<(String, &str)> {
    const SEPARATOR: char = '\x01';
    let (header, pairs) = std::str::from_utf8(message).ok()?.split_once(SEPARATOR)?;
    let act_as = match header.strip_prefix("n,").or(header.strip_prefix("y,"))?.strip_suffix(',')? {
        "" => String::new(),
        // RFC 5801 writes these two characters in another way, because the comma ends the name.
        name => name.strip_prefix("a=")?.replace("=2C", ",").replace("=3D", "="),
    };
    let mut values = pairs.split(SEPARATOR).filter_map(|pair| pair.strip_prefix("auth="));
    let (scheme, token) = values.next()?.split_once(' ')?;
    let is_valid = scheme.eq_ignore_ascii_case("bearer") && values.next().is_none();
    is_valid.then_some((act_as, token.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_from_the_message_of_each_client() {
        let decode = |message: &'static str| decode_oauth_bearer(message.as_bytes());
        let is = |act_as: &str, token: &'static str| Some((act_as.to_owned(), token));
        assert_eq!(decode("n,,\x01auth=Bearer a.b.c\x01\x01"), is("", "a.b.c"));
        assert_eq!(decode("n,a=alice,\x01host=h\x01auth=bearer a.b.c\x01port=1\x01\x01"), is("alice", "a.b.c"));
        assert_eq!(decode("n,a=a=2Cb=3Dc,\x01auth=Bearer a.b.c\x01\x01"), is("a,b=c", "a.b.c"));
        let wrong = [
            "",
            "n,,",
            "n,,\x01\x01",
            "n,,\x01auth=a.b.c\x01\x01",
            "n,,\x01auth=Basic a.b.c\x01\x01",
            "n,,\x01auth=Bearer a\x01auth=Bearer b\x01\x01",
            "n,alice,\x01auth=Bearer a.b.c\x01\x01",
            "p=tls-unique,,\x01auth=Bearer a.b.c\x01\x01",
        ];
        for message in wrong {
            assert_eq!(decode(message), None, "{message:?}");
        }
    }

    #[test]
    fn a_client_logs_in_only_as_itself() {
        assert_eq!(decode_plain(b"\0alice\0secret"), Some(("alice", "secret")));
        assert_eq!(decode_plain(b"alice\0alice\0"), Some(("alice", "")));
        for wrong in [&b"bob\0alice\0secret"[..], b"\0\0secret", b"alice\0secret", b"\0alice\0a\0b", b"\0\xff\0a", b""]
        {
            assert_eq!(decode_plain(wrong), None, "{wrong:?}");
        }
    }
}
