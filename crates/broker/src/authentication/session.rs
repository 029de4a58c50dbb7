//! Sessions: who an authenticated client is, and for how long.
//!
//! **Invariant**: Kafka connections, gRPC calls and the console check their session before they take anything from the
//! client, and they wait for its end while the client is silent.
//!
//! | the client authenticated with | the session expires | the session is revoked |
//! |---|---|---|
//! | a password | after `security.max_reauth_ms` | when the password is changed or deleted |
//! | a token | with the token, or after `security.max_reauth_ms` | never |
//! | a certificate | never | never: the TLS layer closes the connection when the certificate is no longer valid |

use std::future::pending;
use std::sync::Arc;

use highwater_security::{Principal, ScramCredential, ScramMechanism};
use tokio::time::{Instant, sleep_until};

use crate::access::AccessControl;

/// The result of a successful authentication. Clones are cheap.
#[derive(Clone)]
pub struct Session {
    principal: Principal,
    expires_at: Option<Instant>,
    password: Option<Arc<VerifiedPassword>>,
}

/// The stored credential against which a client's password was verified.
pub(super) struct VerifiedPassword {
    pub access: Arc<AccessControl>,
    pub mechanism: ScramMechanism,
    pub credential: ScramCredential,
}

impl Session {
    pub(super) fn new(principal: Principal, expires_at: Option<Instant>, password: Option<VerifiedPassword>) -> Self {
        Self { principal, expires_at, password: password.map(Arc::new) }
    }

    /// Returns a session that lasts as long as its connection.
    pub fn unlimited(principal: Principal) -> Self {
        Self::new(principal, None, None)
    }

    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Returns the time at which the client has to authenticate again. `None`: it never has to.
    pub fn expires_at(&self) -> Option<Instant> {
        self.expires_at
    }

    /// Returns whether the session can expire or be revoked.
    pub fn can_end(&self) -> bool {
        self.expires_at.is_some() || self.password.is_some()
    }

    /// Returns whether the session has expired or is revoked.
    pub fn has_ended(&self) -> bool {
        self.expires_at.is_some_and(|at| at <= Instant::now()) || self.is_revoked()
    }

    /// Returns whether the newest metadata lacks the credential that the client has used.
    pub fn is_revoked(&self) -> bool {
        self.password.as_deref().is_some_and(|VerifiedPassword { access, mechanism, credential }| {
            access.newest().is_none_or(|users| users.credential(self.principal.name(), *mechanism) != Some(credential))
        })
    }

    /// Resolves once the session is revoked.
    pub async fn revoked(&self) {
        let Some(password) = &self.password else { return pending().await };
        let mut changes = password.access.watch_changes();
        while !self.is_revoked() {
            changes.changed().await.expect("the session keeps the sender alive");
        }
    }

    /// Resolves once the session has expired or is revoked.
    pub async fn ended(&self) {
        let Some(expires_at) = self.expires_at else { return self.revoked().await };
        tokio::select! {
            biased;
            () = sleep_until(expires_at) => {}
            () = self.revoked() => {}
        }
    }
}
