//! Finds out which user a client is: by a password, by a token, by the certificate of its TLS connection, or none.
//!
//! A user is the same principal in both protocols, so the same ACLs apply. Kafka clients authenticate by SASL, which
//! `highwater-kafka-server` speaks. gRPC clients send the header `authorization` with each call (`LoginLayer`).
//!
//! **Invariants**
//! - The response to a failed authentication does not show whether the user exists, and comes after a pause.
//! - A password or a token is read only from an encrypted connection, or from a client on the same machine.
//! - Authentication can't take all CPUs: few passwords are checked at a time.
//! - Whoever guesses passwords from one address does not keep clients at other addresses from authenticating.

mod http_header;
mod session;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_diagnostics::ClientErrorKind;
use highwater_env::{Entropy, Env, Peer, WallClock};
use highwater_limits::FairLimiter;
use highwater_metadata::Access;
use highwater_security::{Principal, PrincipalRules, ScramClientFirst, ScramCredential, ScramMechanism, ScramServer};
use highwater_settings::{SecurityProtocol, SecuritySettings};
use highwater_types::{ErrorCode, RequestError};
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::session::Session;
use self::session::VerifiedPassword;
use crate::access::{AccessControl, no_metadata};

/// The number of passwords that are checked at the same time. Each check takes some milliseconds of a CPU.
const CHECKS_MAX: usize = 2;
/// The time for which a password that was right is remembered.
const REMEMBERED: Duration = Duration::from_secs(60);
/// The number of passwords to remember.
const REMEMBERED_MAX: usize = 4_096;
/// The pause before the response to a failed authentication, so that guessing takes longer.
const FAILED_PAUSE: Duration = Duration::from_millis(100);
/// The longest authentication message with a token. It is so long that it limits only tokens without a sensible end.
const TOKEN_LOGIN_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Checks the tokens with which clients authenticate (JWT, RFC 7519). The program that starts the broker has the keys
/// for it.
pub trait TokenVerifier: Send + Sync + 'static {
    /// Returns what `token` says, if it is valid at the time `now_ms` (Unix time in milliseconds). Otherwise returns
    /// the reason, as in "it has expired". The client is told the reason, too. May wait for new keys.
    fn verify<'a>(&'a self, token: &'a str, now_ms: i64) -> BoxFuture<'a, Result<VerifiedToken, String>>;
}

/// The user and the expiry that a valid token states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedToken {
    /// The name of the user, which is not empty.
    pub user: String,
    /// The time at which the token ends: Unix time in milliseconds.
    pub expires_ms: i64,
}

/// A SCRAM exchange in which the client has the challenge.
pub struct ScramLogin {
    user: String,
    server: ScramServer,
    /// The credential with which the exchange began. `None`: the user has none for this mechanism.
    password: Option<VerifiedPassword>,
}

/// Finds out who the clients of one broker are.
pub struct Authentication {
    access: Arc<AccessControl>,
    settings: SecuritySettings,
    rules: PrincipalRules,
    /// `None`: clients can't authenticate with tokens.
    tokens: Option<Arc<dyn TokenVerifier>>,
    clock: Arc<dyn WallClock>,
    entropy: Arc<dyn Entropy>,
    /// Limits the checks of passwords.
    checks: FairLimiter<Option<IpAddr>>,
    /// Random, so that the remembered hashes are of no use to anybody who reads this process's memory.
    salt: [u8; 16],
    remembered: Mutex<RememberedPasswords>,
}

/// Hashes of passwords that were right for the users in `access`, and the times until which they are remembered.
#[derive(Default)]
struct RememberedPasswords {
    access: Arc<Access>,
    until: BTreeMap<Vec<u8>, Instant>,
}

impl Authentication {
    /// Fails if `security.principal_rules` is not valid.
    pub fn new(
        access: Arc<AccessControl>,
        settings: SecuritySettings,
        tokens: Option<Arc<dyn TokenVerifier>>,
        env: &Env,
    ) -> Result<Self, String> {
        let rules = PrincipalRules::parse(&settings.principal_rules);
        Ok(Self {
            access,
            rules: rules.map_err(|error| format!("security.principal_rules: {error}"))?,
            settings,
            tokens,
            clock: Arc::clone(&env.clock),
            salt: env.entropy.next_u128().to_be_bytes(),
            entropy: Arc::clone(&env.entropy),
            checks: FairLimiter::new(CHECKS_MAX, 1),
            remembered: Mutex::default(),
        })
    }

    /// Returns how clients of the listener `name` connect.
    pub fn protocol(&self, name: &str) -> SecurityProtocol {
        self.settings.protocols.get(name)
    }

    /// Returns the time at which a session that begins now expires. `token_ends_at` is `None` for a password.
    fn expiry(&self, token_ends_at: Option<Instant>) -> Option<Instant> {
        let max_ms = Some(self.settings.max_reauth_ms).filter(|ms| *ms > 0);
        let latest = max_ms.map(|ms| Instant::now() + Duration::from_millis(ms.into()));
        token_ends_at.into_iter().chain(latest).min()
    }

    /// Returns whether clients can authenticate with tokens.
    pub fn accepts_tokens(&self) -> bool {
        self.tokens.is_some()
    }

    /// Returns whether a client may send a password or a token as it is.
    pub fn may_send_password(&self, listener: &str, peer: &Peer) -> bool {
        let is_local = peer.address.is_some_and(|address| address.is_loopback());
        self.protocol(listener).is_encrypted() || is_local
    }

    /// Returns the session of a connection on which nobody has authenticated. Its user is the one in the client's
    /// certificate, or [`Principal::anonymous`]. Fails if no rule makes a user of the certificate.
    pub fn by_certificate(&self, peer: &Peer) -> Result<Session, RequestError> {
        let Some(certificate) = peer.certificate() else { return Ok(Session::unlimited(Principal::anonymous())) };
        let subject = &certificate.subject;
        self.rules.apply(subject, certificate.common_name.as_deref()).map(Session::unlimited).ok_or_else(|| {
            let message = format!("no rule in security.principal_rules maps the certificate of {subject:?} to a user");
            self.failed_login("", peer.address, message)
        })
    }

    /// Checks the password of a user who connects from `address`. Fails with [`ErrorCode::AuthenticationFailed`] if it
    /// is wrong.
    pub async fn by_password(
        &self,
        user: &str,
        password: &str,
        address: Option<IpAddr>,
    ) -> Result<Session, RequestError> {
        loop {
            let session = self.password_session(user, self.verify_password(user, password, address).await?);
            // A credential that was replaced during the check may be one of the same password, with another salt.
            if !session.is_revoked() {
                return Ok(session);
            }
        }
    }

    /// Verifies a password against the user's current credential, and returns that credential.
    async fn verify_password(
        &self,
        user: &str,
        password: &str,
        address: Option<IpAddr>,
    ) -> Result<VerifiedPassword, RequestError> {
        let access = self.access.newest().ok_or_else(no_metadata)?;
        let hash = self.hash(user, password);
        // The last mechanism is the strongest that the user has.
        let stored = access.credentials.get(user).and_then(|credentials| credentials.last_key_value());
        let (mechanism, credential) = match stored {
            Some((mechanism, credential)) => (*mechanism, credential.clone()),
            None => {
                let mechanism = ScramMechanism::Sha512;
                (mechanism, ScramCredential::of_unknown_user(mechanism, &access.login_secret(), user))
            }
        };
        let verified = VerifiedPassword { access: Arc::clone(&self.access), mechanism, credential: credential.clone() };
        if self.remembers(&access, &hash) {
            return Ok(verified);
        }
        let password = password.to_owned();
        let turn = self.checks.acquire(address).await;
        // Another call of the same client may have had its password checked meanwhile.
        if self.remembers(&access, &hash) {
            return Ok(verified);
        }
        let checked = tokio::task::spawn_blocking(move || {
            // The check goes on if the client disconnects, so its turn goes on, too. Otherwise, clients that disconnect
            // immediately could start any number of checks. The turn ends before the pause after an authentication
            // failure.
            let _turn = turn;
            credential.verify_password(mechanism, &password)
        });
        if !checked.await.unwrap_or(false) {
            return Err(self.reject(user, address, "the user does not exist, or the password is wrong").await);
        }
        self.remember(access, hash);
        Ok(verified)
    }

    fn password_session(&self, user: &str, password: VerifiedPassword) -> Session {
        Session::new(Principal::user(user), self.expiry(None), Some(password))
    }

    /// Checks the token of a client that connects from `address`. `act_as` is the user that the client wants to be;
    /// empty text stands for the token's user. Fails with [`ErrorCode::AuthenticationFailed`] if the token is not
    /// valid, or is another user's.
    pub async fn by_token(&self, token: &str, act_as: &str, address: Option<IpAddr>) -> Result<Session, RequestError> {
        let now_ms = self.clock.now_ms();
        let verified = match &self.tokens {
            Some(tokens) => tokens.verify(token, now_ms).await,
            None => Err("this broker accepts no tokens (security.oauth_jwks)".to_owned()),
        };
        let why = match verified {
            Ok(VerifiedToken { user, expires_ms }) if act_as.is_empty() || act_as == user => {
                let left_ms = u64::try_from(expires_ms.saturating_sub(now_ms)).unwrap_or(0);
                let left = Duration::from_millis(left_ms).min(TOKEN_LOGIN_MAX);
                return Ok(Session::new(Principal::user(&user), self.expiry(Some(Instant::now() + left)), None));
            }
            Ok(VerifiedToken { user, .. }) => format!("it is a token of {user:?}, and not of {act_as:?}"),
            Err(why) => why,
        };
        // The client may know the reason, because that does not help to guess a token.
        let message = format!("the token is not valid: {why}");
        Err(self.fail("", address, &message, message.clone()).await)
    }

    /// Begins a SCRAM authentication. Returns the challenge for the client, and the state that waits for its response.
    pub fn begin_scram(
        &self,
        mechanism: ScramMechanism,
        first: ScramClientFirst,
    ) -> Result<(String, ScramLogin), RequestError> {
        let access = self.access.newest().ok_or_else(no_metadata)?;
        let nonce = format!("{:032x}", self.entropy.next_u128());
        let credential = access.credential(first.user(), mechanism).cloned();
        let user = first.user().to_owned();
        let (challenge, server) = first.challenge(mechanism, credential.as_ref(), &access.login_secret(), &nonce);
        let password =
            credential.map(|credential| VerifiedPassword { access: Arc::clone(&self.access), mechanism, credential });
        Ok((challenge, ScramLogin { user, server, password }))
    }

    /// Verifies the last message of a SCRAM client at `address`. Returns the server's last message and the session.
    /// Fails with [`ErrorCode::AuthenticationFailed`] if the proof is wrong.
    ///
    /// If the credential was replaced during the exchange, the session is revoked from the start. The connection is
    /// then closed before any request, and the client reconnects. The exchange does not fail, because the new
    /// credential may be of the same password, and Java clients do not retry after a failed authentication.
    pub async fn finish_scram(
        &self,
        login: ScramLogin,
        message: &[u8],
        address: Option<IpAddr>,
    ) -> Result<(String, Session), RequestError> {
        let ScramLogin { user, server, password } = login;
        match (server.verify(message), password) {
            (Ok(response), Some(password)) => Ok((response, self.password_session(&user, password))),
            (Ok(_), None) => Err(self.reject(&user, address, "the user does not exist").await),
            (Err(error), _) => Err(self.reject(&user, address, &error.to_string()).await),
        }
    }

    /// Logs why authentication from `address` failed. Returns the error for the client after a pause. The error is the
    /// same for all reasons.
    pub async fn reject(&self, user: &str, address: Option<IpAddr>, why: &str) -> RequestError {
        self.fail(user, address, why, "the user or the password is wrong".to_owned()).await
    }

    /// Logs that a client at `address` has asked for a SASL mechanism that it can't use. Returns after the same pause
    /// as for a wrong password, because librdkafka tries again immediately.
    pub async fn reject_mechanism(&self, mechanism: &str, address: Option<IpAddr>) {
        // Names of mechanisms have at most 20 characters (RFC 4422), but a hostile client can send longer ones.
        let mechanism: String = mechanism.chars().take(20).collect();
        let why = format!("the client can't use the SASL mechanism {mechanism:?} on this connection");
        self.fail("", address, &why, why.clone()).await;
    }

    /// Logs `why` an authentication attempt failed. Returns the error with `message` after a pause.
    async fn fail(&self, user: &str, address: Option<IpAddr>, why: &str, message: String) -> RequestError {
        let exists = self.access.newest().is_some_and(|access| access.credentials.contains_key(user));
        self.access.audit().log_failed_login(user, exists, address, why);
        let error = self.failed_login(user, address, message);
        tokio::time::sleep(FAILED_PAUSE).await;
        error
    }

    /// Remembers an authentication failure for reports. Returns the error for the client. `user` is empty if it is not
    /// known.
    fn failed_login(&self, user: &str, address: Option<IpAddr>, message: String) -> RequestError {
        let principal = if user.is_empty() { Principal::anonymous() } else { Principal::user(user) };
        self.access.client_errors().note(ClientErrorKind::AuthenticationFailed, &principal, address, "", &message, "");
        RequestError::new(ErrorCode::AuthenticationFailed, message)
    }

    fn hash(&self, user: &str, password: &str) -> Vec<u8> {
        // The length shows where the name ends, so that no other pair of name and password has the same hash.
        let text = format!("{}:{user}{password}", user.len());
        ScramCredential::from_password(ScramMechanism::Sha256, &text, &self.salt, 1).stored_key
    }

    fn remembers(&self, access: &Arc<Access>, hash: &[u8]) -> bool {
        let remembered = self.remembered.lock();
        let is_current = Arc::ptr_eq(&remembered.access, access);
        is_current && remembered.until.get(hash).is_some_and(|until| *until > Instant::now())
    }

    fn remember(&self, access: Arc<Access>, hash: Vec<u8>) {
        let mut remembered = self.remembered.lock();
        if !Arc::ptr_eq(&remembered.access, &access) || remembered.until.len() >= REMEMBERED_MAX {
            *remembered = RememberedPasswords { access, until: BTreeMap::new() };
        }
        remembered.until.insert(hash, Instant::now() + REMEMBERED);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use highwater_metadata::ClusterImage;
    use highwater_security::{SCRAM_ITERATIONS_MIN, ScramClient};
    use highwater_types::MetadataVersion;
    use tokio::sync::watch;

    use super::*;

    #[test]
    fn a_check_keeps_its_turn_if_its_client_disconnects_and_each_address_has_one_turn() {
        // There is one thread for checks, and it is busy at first.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().max_blocking_threads(1).build();
        runtime.unwrap().block_on(async {
            let (free_thread, wait) = std::sync::mpsc::channel::<()>();
            let busy = tokio::task::spawn_blocking(move || wait.recv());

            let mut image = ClusterImage::default();
            image.version = MetadataVersion::new(1);
            let images = watch::Sender::new(Arc::new(image));
            let access = Arc::new(AccessControl::new(Vec::new(), false));
            access.follow(images.subscribe(), images.subscribe());
            let authentication = Authentication::new(access, SecuritySettings::default(), None, &Env::real()).unwrap();
            // This drops the authentication attempt after its check was queued.
            let log_in = |host: u8| {
                let address = Some(IpAddr::from([10, 0, 0, host]));
                assert!(authentication.by_password("alice", "secret", address).now_or_never().is_none());
                authentication.checks.all().available_permits()
            };
            assert_eq!([1, 1, 1].map(log_in), [CHECKS_MAX - 1; 3]);
            assert_eq!(log_in(2), CHECKS_MAX - 2);

            free_thread.send(()).unwrap();
            busy.await.unwrap().unwrap();
            let all = u32::try_from(CHECKS_MAX).unwrap();
            assert!(authentication.checks.all().acquire_many(all).await.is_ok(), "the checks end");
        });
    }

    /// Returns metadata in which each of these users has the given password.
    fn image_with(passwords: &[(&str, &str)]) -> Arc<ClusterImage> {
        image_with_salt(passwords, b"salt")
    }

    fn image_with_salt(passwords: &[(&str, &str)], salt: &[u8]) -> Arc<ClusterImage> {
        let mut image = ClusterImage::default();
        image.version = MetadataVersion::new(1);
        for (user, password) in passwords {
            let credential =
                ScramCredential::from_password(ScramMechanism::Sha256, password, salt, SCRAM_ITERATIONS_MIN);
            let credentials = BTreeMap::from([(ScramMechanism::Sha256, credential)]);
            Arc::make_mut(&mut image.access).credentials.insert((*user).to_owned(), credentials);
        }
        Arc::new(image)
    }

    fn start(images: &watch::Sender<Arc<ClusterImage>>) -> Authentication {
        let access = Arc::new(AccessControl::new(Vec::new(), false));
        access.follow(images.subscribe(), images.subscribe());
        let announcing = Arc::clone(&access);
        tokio::spawn(async move { announcing.announce_changes().await });
        Authentication::new(access, SecuritySettings::default(), None, &Env::real()).unwrap()
    }

    #[tokio::test]
    async fn a_session_ends_when_its_password_is_changed_or_deleted() {
        for afterwards in [&[("ops", "new")][..], &[]] {
            let images = watch::Sender::new(image_with(&[("ops", "old")]));
            let authentication = start(&images);
            let session = authentication.by_password("ops", "old", None).await.unwrap();
            images.send_replace(image_with(&[("ops", "old"), ("other", "any")]));
            let mut ended = std::pin::pin!(session.ended());
            assert!(!session.has_ended() && ended.as_mut().now_or_never().is_none(), "only another user has changed");
            images.send_replace(image_with(afterwards));
            assert!(session.has_ended());
            highwater_replica::testing::soon(ended).await;
        }
    }

    #[tokio::test]
    async fn a_credential_that_is_stored_during_a_scram_exchange_does_not_fail_it() {
        let cases = [("old", b"salt", false), ("old", b"more", true), ("new", b"salt", true)];
        for (stored, salt, is_revoked) in cases {
            let images = watch::Sender::new(image_with(&[("ops", "old")]));
            let authentication = start(&images);
            let (first, client) = ScramClient::start(ScramMechanism::Sha256, "ops", "old", "nonce");
            let first = ScramClientFirst::parse(first.as_bytes()).unwrap();
            let (challenge, login) = authentication.begin_scram(ScramMechanism::Sha256, first).unwrap();
            images.send_replace(image_with_salt(&[("ops", stored)], salt));
            let (proof, _) = client.respond(challenge.as_bytes()).unwrap();
            let (_, session) = authentication.finish_scram(login, proof.as_bytes(), None).await.unwrap();
            assert_eq!(session.has_ended(), is_revoked, "{stored} {salt:?}");
        }
    }

    #[tokio::test]
    async fn a_password_is_verified_again_if_its_credential_is_replaced_during_the_check() {
        for (stored, expected) in [("old", Ok(false)), ("new", Err(ErrorCode::AuthenticationFailed))] {
            let images = watch::Sender::new(image_with(&[("ops", "old")]));
            let authentication = start(&images);
            let all = u32::try_from(CHECKS_MAX).unwrap();
            let other_checks = authentication.checks.all().acquire_many(all).await.unwrap();
            let mut login = std::pin::pin!(authentication.by_password("ops", "old", None));
            assert!(login.as_mut().now_or_never().is_none());
            images.send_replace(image_with_salt(&[("ops", stored)], b"more"));
            drop(other_checks);
            assert_eq!(login.await.map(|session| session.has_ended()).map_err(|error| error.code), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_login_hides_none_of_another_user_or_address() {
        let images = watch::Sender::new(image_with(&[("admin", "secret")]));
        let authentication = start(&images);
        let [proxy, other] = [1, 2].map(|host| Some(IpAddr::from([10, 0, 0, host])));
        let is_logged =
            |user, exists, address| authentication.access.audit().log_failed_login(user, exists, address, "");
        authentication.reject("nobody", proxy, "the user does not exist").await;
        assert!(!is_logged("made-up", false, proxy));
        assert!(is_logged("made-up", false, other));
        assert!(is_logged("admin", true, proxy));
        authentication.reject("admin", other, "the password is wrong").await;
        assert!(!is_logged("admin", true, other), "the failure before has counted for this user");
    }
}
