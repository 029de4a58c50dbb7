//! The users that may authenticate, and the ACLs that say what they may do.

use std::collections::{BTreeMap, BTreeSet};

use highwater_security::{Acl, ScramCredential, ScramMechanism};
use serde::{Deserialize, Serialize};

/// The most ACLs of a cluster. Each broker has all of them in memory, and each change is sent to all brokers.
pub const ACLS_MAX: usize = 100_000;

/// The users and ACLs of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Access {
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub acls: BTreeSet<Acl>,
    /// The credentials of each user, by user name. No user is without a credential.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub credentials: BTreeMap<String, BTreeMap<ScramMechanism, ScramCredential>>,
    /// A random number that only the nodes of the cluster know. The responses to unknown users follow from it, so
    /// that all brokers give the same ones. `None` until there is a user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) login_secret: Option<u64>,
}

impl Access {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn credential(&self, user: &str, mechanism: ScramMechanism) -> Option<&ScramCredential> {
        self.credentials.get(user)?.get(&mechanism)
    }

    /// Returns the secret from which the responses to unknown users follow.
    pub fn login_secret(&self) -> [u8; 8] {
        self.login_secret.unwrap_or_default().to_be_bytes()
    }

    pub(crate) fn set_credential(&mut self, user: &str, mechanism: ScramMechanism, credential: ScramCredential) {
        self.credentials.entry(user.to_owned()).or_default().insert(mechanism, credential);
    }

    pub(crate) fn remove_credential(&mut self, user: &str, mechanism: ScramMechanism) {
        if let Some(of_user) = self.credentials.get_mut(user) {
            of_user.remove(&mechanism);
            if of_user.is_empty() {
                self.credentials.remove(user);
            }
        }
    }
}
