//! The users that may authenticate, and the ACLs that say what they may do.

use std::collections::{BTreeMap, BTreeSet};

use highwater_security::{
    Acl, Permission, Principal, SCRAM_ITERATIONS_DEFAULT, SCRAM_SALT_BYTES, ScramCredential, ScramMechanism,
};
use highwater_types::{PersistentMap, PersistentSet};
use serde::{Deserialize, Serialize};

use crate::command::CredentialChange;

/// The most ACLs of a cluster. Each broker has all of them in memory, and each change is sent to all brokers.
pub const ACLS_MAX: usize = 100_000;
/// The most users with passwords, for the same reasons.
pub(crate) const USERS_MAX: usize = 100_000;

/// The users and ACLs of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Access {
    #[serde(default, skip_serializing_if = "PersistentSet::is_empty")]
    pub acls: PersistentSet<Acl>,
    /// The credentials of each user, by user name. No user is without a credential.
    #[serde(default, skip_serializing_if = "PersistentMap::is_empty")]
    pub credentials: PersistentMap<String, BTreeMap<ScramMechanism, ScramCredential>>,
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

    /// Returns whether the credentials of `user` stand for one password, as those from Highwater's own tools do.
    ///
    /// Such credentials are recognized by their salts and iterations. Kafka's Java client and librdkafka make salts of
    /// other lengths, so their users can have a password for each mechanism.
    pub(crate) fn has_one_password(&self, user: &str) -> bool {
        ScramMechanism::VALUES.iter().all(|mechanism| {
            self.credential(user, *mechanism).is_some_and(|credential| {
                credential.salt.len() == SCRAM_SALT_BYTES && credential.iterations == SCRAM_ITERATIONS_DEFAULT
            })
        })
    }

    /// Returns the Allow ACLs of the users that `changes` delete, which would otherwise pass to the next user of that
    /// name.
    ///
    /// Leaves out ACLs without which everybody would get access: the last ones of a resource if
    /// `allows_everyone_if_no_acl`, and the last ones of the cluster unless `has_super_users`.
    pub fn acls_of_deleted_users(
        &self,
        changes: &[CredentialChange],
        has_super_users: bool,
        allows_everyone_if_no_acl: bool,
    ) -> Vec<&Acl> {
        let removals = changes.iter().filter(|change| change.credential.is_none());
        let removals: BTreeSet<_> = removals.map(|change| (&change.user, change.mechanism)).collect();
        let is_deleted = |user: &&String| {
            let stored = self.credentials.get(*user);
            stored.is_some_and(|stored| stored.keys().all(|mechanism| removals.contains(&(*user, *mechanism))))
        };
        let mut deleted: BTreeSet<&String> = removals.iter().map(|(user, _)| *user).filter(is_deleted).collect();
        for change in changes.iter().filter(|change| change.credential.is_some()) {
            deleted.remove(&change.user);
        }
        if deleted.is_empty() {
            return Vec::new();
        }
        let principals: BTreeSet<Principal> = deleted.into_iter().map(|user| Principal::user(user)).collect();
        let (mut gone, kept): (Vec<&Acl>, Vec<&Acl>) = self
            .acls
            .iter()
            .partition(|acl| acl.permission == Permission::Allow && principals.contains(&acl.principal));
        if kept.is_empty() && !has_super_users {
            gone.clear();
        }
        if allows_everyone_if_no_acl {
            let guarded: BTreeSet<_> =
                kept.iter().map(|acl| (acl.resource_type, acl.pattern_type, &acl.name)).collect();
            gone.retain(|acl| guarded.contains(&(acl.resource_type, acl.pattern_type, &acl.name)));
        }
        gone
    }

    /// Returns the secret from which the responses to unknown users follow.
    pub fn login_secret(&self) -> [u8; 8] {
        self.login_secret.unwrap_or_default().to_be_bytes()
    }

    pub(crate) fn set_credential(&mut self, user: &str, mechanism: ScramMechanism, credential: ScramCredential) {
        self.credentials.get_or_insert_default(user.to_owned()).insert(mechanism, credential);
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
