//! Decides what callers may do, by the ACLs in the metadata (KIP-11).
//!
//! **Invariants**
//! - Both protocols ask here, with the same questions, so they give the same results.
//! - There is access control if this broker has super users (`security.super_users`), or if the cluster has ACLs. So no
//!   setting of one broker turns the ACLs off. Without either, everybody may do everything. Clients can't cause
//!   that: a broker without super users does not let them delete the last ACL.
//! - Each decision uses the newest metadata that this broker has. A command that changes users or ACLs succeeds once
//!   each broker has that metadata, or has lost its [`lease`]. Without a lease, every check of an ordinary user fails.
//! - Before a broker has metadata, it rejects with an error after which clients try again. "Not authorized" would end
//!   them.

mod lease;
mod suggestion;
#[cfg(test)]
mod tests;
mod topic_permissions;

use std::sync::{Arc, OnceLock};

use highwater_diagnostics::ClientErrorKind;
use highwater_metadata::{Access, ClusterImage, TopicState};
use highwater_security::{
    Acl, AclIndex, Authorizer, CLUSTER_NAME, ClientIdentity, Operation, Principal, Relay, ResourceType,
};
use highwater_types::mutation::{self, Mutation};
use highwater_types::{ErrorCode, MetadataVersion, PUBLISHER_PREFIX, PersistentSet, RequestError, TEXT_ID_BYTES_MAX};
use parking_lot::RwLock;
use tokio::sync::watch;

use self::lease::AccessLease;
use self::suggestion::flag_of;
use crate::audit::AuditLimiter;
use crate::client_errors::RecentClientErrors;

pub use self::suggestion::allowing_command;
pub use self::topic_permissions::TopicPermissions;
pub use crate::caller::Caller;

/// The most ACLs that are added to an index before it is built again as a whole.
const ADDED_ACLS_MAX: usize = 512;

/// The reason for which a caller is denied.
struct Rejection {
    reason: String,
    /// A command that helps, after what it does. `None`: there is none.
    remedy: Option<(&'static str, String)>,
}

/// The access control of one broker.
pub struct AccessControl {
    /// The users that may do everything.
    super_users: Vec<Principal>,
    allow_everyone_if_no_acl: bool,
    /// The metadata. Empty until the broker has a link to the controllers.
    images: OnceLock<watch::Receiver<Arc<ClusterImage>>>,
    /// The metadata that the partitions have applied, which is a little older.
    applied: OnceLock<watch::Receiver<Arc<ClusterImage>>>,
    /// The rules of the metadata that was used last.
    rules: RwLock<Option<Rules>>,
    /// Marked as changed whenever users or ACLs have changed. Sessions wait for this, and not for all metadata.
    changes: watch::Sender<()>,
    lease: AccessLease,
    audit: AuditLimiter,
    client_errors: RecentClientErrors,
}

/// ACLs, prepared for quick decisions.
#[derive(Clone)]
struct Rules {
    access: Arc<Access>,
    index: Arc<AclIndex>,
    /// The ACLs with which the index was last built as a whole.
    base: PersistentSet<Acl>,
}

impl Rules {
    /// Returns whether these are the rules of `access`, and not of older or newer metadata.
    fn are_of(&self, access: &Arc<Access>) -> bool {
        Arc::ptr_eq(&self.access, access) || mutation::is_on(Mutation::StaleDecisions)
    }

    /// Returns the rules of `access`, if it has the ACLs of these rules' base and at most a few more.
    fn extended_to(self, access: &Arc<Access>) -> Option<Self> {
        if self.access.acls == access.acls {
            return Some(Self { access: Arc::clone(access), ..self });
        }
        let changes = access.acls.changes_since(&self.base).take(ADDED_ACLS_MAX + 1);
        let added: Option<Vec<&Acl>> = changes.map(|(acl, is_added)| is_added.then_some(acl)).collect();
        let index = Arc::new(self.index.with_added(added.filter(|added| added.len() <= ADDED_ACLS_MAX)?));
        Some(Self { access: Arc::clone(access), index, ..self })
    }
}

impl AccessControl {
    pub fn new(super_users: Vec<Principal>, allow_everyone_if_no_acl: bool) -> Self {
        Self {
            super_users,
            allow_everyone_if_no_acl,
            images: OnceLock::new(),
            applied: OnceLock::new(),
            rules: RwLock::default(),
            changes: watch::Sender::new(()),
            lease: AccessLease::new(),
            audit: AuditLimiter::default(),
            client_errors: RecentClientErrors::default(),
        }
    }

    /// Returns the clients that failed to authenticate, or that lacked a permission.
    pub(crate) fn client_errors(&self) -> &RecentClientErrors {
        &self.client_errors
    }

    /// Uses the ACLs of `images` from now on. `applied` is the metadata that the partitions have applied. Only the
    /// first call has an effect.
    pub(crate) fn follow(
        &self,
        images: watch::Receiver<Arc<ClusterImage>>,
        applied: watch::Receiver<Arc<ClusterImage>>,
    ) {
        let _ = self.images.set(images);
        let _ = self.applied.set(applied);
    }

    /// Returns the rate limits of the audit log.
    pub fn audit(&self) -> &AuditLimiter {
        &self.audit
    }

    /// Wakes the sessions whenever users or ACLs change, and warns if this broker lacks super users although the
    /// cluster has users or ACLs. Runs until the metadata ends.
    pub(crate) async fn announce_changes(&self) {
        let Some(mut images) = self.images.get().cloned() else { return };
        let mut known = Arc::<Access>::default();
        loop {
            let newest = Arc::clone(&images.borrow_and_update().access);
            if !Arc::ptr_eq(&known, &newest) {
                if let Some(warning) = self.warning_after_change(&known, &newest) {
                    tracing::warn!("{warning}");
                }
                known = newest;
                self.changes.send_replace(());
            }
            if images.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the warning that a change of users or ACLs calls for. Each state is reported once, when it begins.
    fn warning_after_change(&self, before: &Access, after: &Access) -> Option<&'static str> {
        let has_users_only = |access: &Access| access.acls.is_empty() && !access.credentials.is_empty();
        if self.has_super_users() {
            return None;
        }
        match (before.acls.is_empty(), after.acls.is_empty()) {
            (true, false) => Some(
                "the cluster has ACLs, and security.super_users is empty on this broker; the ACLs apply, also to the \
                 super users of other brokers; set it as on those",
            ),
            (false, true) => Some(
                "access control is off: the last ACL was deleted, and security.super_users is empty on this broker; \
                 every client that can connect has full access",
            ),
            (true, true) if has_users_only(after) && !has_users_only(before) => Some(
                "access control is off: the cluster has users but no ACL, and security.super_users is empty on this \
                 broker; every client that can connect has full access, and can change other users' passwords",
            ),
            (true, true) | (false, false) => None,
        }
    }

    pub(crate) fn has_super_users(&self) -> bool {
        !self.super_users.is_empty()
    }

    /// Returns a receiver that is notified after each change of users or ACLs.
    pub(crate) fn watch_changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns whether there is access control. That is assumed until the broker has its first metadata.
    pub fn is_enabled(&self) -> bool {
        self.has_super_users() || self.images.get().is_some_and(|images| may_have_acls(&images.borrow()))
    }

    /// Returns whether `caller` needs ACLs for what it does.
    pub(crate) fn applies_to(&self, caller: &Caller) -> bool {
        !caller.is_node && self.is_enabled()
    }

    /// Returns the user for whom the partitions and group configs count that `caller` creates. Returns `None` for nodes
    /// and super users, and without access control.
    pub(crate) fn creator(&self, caller: &Caller) -> Option<Principal> {
        (self.applies_to(caller) && !self.super_users.contains(&caller.principal)).then(|| caller.principal.clone())
    }

    /// Returns the newest users and ACLs. Returns `None` if the broker has no metadata yet.
    pub(crate) fn newest(&self) -> Option<Arc<Access>> {
        let image = self.images.get()?.borrow();
        (image.version != MetadataVersion::ZERO).then(|| Arc::clone(&image.access))
    }

    /// Calls `decide` with the newest ACLs. Returns `None` if the broker has no metadata yet.
    fn with_newest<T>(&self, decide: impl FnOnce(&AclIndex) -> T) -> Option<T> {
        let access = {
            let image = self.images.get()?.borrow();
            if image.version == MetadataVersion::ZERO {
                return None;
            }
            if let Some(rules) = &*self.rules.read()
                && rules.are_of(&image.access)
            {
                return Some(decide(&rules.index));
            }
            Arc::clone(&image.access)
        };
        Some(decide(&self.prepare(access)))
    }

    /// Prepares the ACLs of `access`, and keeps them for the next decisions.
    fn prepare(&self, access: Arc<Access>) -> Arc<AclIndex> {
        let last = self.rules.read().clone();
        let rules = last.and_then(|last| last.extended_to(&access)).unwrap_or_else(|| {
            let super_users = self.super_users.iter().cloned();
            let index = Arc::new(AclIndex::new(access.acls.iter(), super_users, self.allow_everyone_if_no_acl));
            Rules { index, base: access.acls.clone(), access }
        });
        let index = Arc::clone(&rules.index);
        *self.rules.write() = Some(rules);
        index
    }

    /// Returns the prepared ACLs of `image`. Returns `None` if there is no access control.
    pub(crate) fn acls_of(&self, image: &ClusterImage) -> Option<Arc<AclIndex>> {
        if !self.has_super_users() && !may_have_acls(image) {
            return None;
        }
        let rules = self.rules.read().clone();
        match rules.filter(|rules| rules.are_of(&image.access)) {
            Some(rules) => Some(rules.index),
            None => Some(self.prepare(Arc::clone(&image.access))),
        }
    }

    /// Returns whether `caller` could alter the cluster if these were all its ACLs.
    pub(crate) fn would_allow_altering<'a>(&self, caller: &Caller, acls: impl Iterator<Item = &'a Acl>) -> bool {
        let index = AclIndex::new(acls, self.super_users.iter().cloned(), self.allow_everyone_if_no_acl);
        caller.is_node
            || index.allows(&caller.principal, caller.address, Operation::Alter, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Returns who `caller` is, if ACLs decide which topics it may see.
    pub fn viewer(&self, caller: &Caller) -> Option<ClientIdentity> {
        self.applies_to(caller).then(|| caller.identity())
    }

    /// Returns whether `caller` may carry out `operation` on a resource. Returns false if the broker has no metadata
    /// yet.
    pub fn allows(&self, caller: &Caller, operation: Operation, resource: ResourceType, name: &str) -> bool {
        let decide = |index: &AclIndex| index.allows(&caller.principal, caller.address, operation, resource, name);
        !self.applies_to(caller) || self.with_newest(decide).unwrap_or(false)
    }

    /// Fails if `caller` may not carry out `operation` on a resource. The error says which ACL is missing, or that one
    /// denies the operation.
    pub fn check(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Result<(), RequestError> {
        if caller.relay == Some(Relay::Publisher) && is_of_publisher(resource, name) {
            return Ok(());
        }
        if !caller.is_node && is_for_nodes_only(operation, resource, name) {
            let message = format!(
                "only brokers use a {resource} whose name begins with {PUBLISHER_PREFIX:?}, for publishers of the \
                 service Records; choose another name than {name:?}"
            );
            let rejection = Rejection { reason: message, remedy: None };
            return Err(self.note_rejection(caller, operation, resource, name, &rejection));
        }
        if !self.applies_to(caller) {
            return Ok(());
        }
        self.check_lease(&caller.principal)?;
        match self.with_newest(|index| index.allows(&caller.principal, caller.address, operation, resource, name)) {
            Some(true) => Ok(()),
            Some(false) => Err(self.reject(caller, operation, resource, name)),
            None => Err(no_metadata()),
        }
    }

    pub fn check_topic(&self, caller: &Caller, operation: Operation, topic: &str) -> Result<(), RequestError> {
        self.check(caller, operation, ResourceType::Topic, topic)
    }

    pub fn check_group(&self, caller: &Caller, operation: Operation, group: &str) -> Result<(), RequestError> {
        self.check(caller, operation, ResourceType::Group, group)
    }

    pub fn check_cluster(&self, caller: &Caller, operation: Operation) -> Result<(), RequestError> {
        self.check(caller, operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Fails if `caller` has the permission to `operation` neither on the whole cluster nor on this topic.
    pub fn check_cluster_or_topic(
        &self,
        caller: &Caller,
        operation: Operation,
        topic: &str,
    ) -> Result<(), RequestError> {
        if self.allows(caller, operation, ResourceType::Cluster, CLUSTER_NAME) {
            self.check_cluster(caller, operation)
        } else {
            self.check_topic(caller, operation, topic)
        }
    }

    /// Returns whether `caller` may carry out `operation` on at least one resource of the type.
    pub fn allows_any(&self, caller: &Caller, operation: Operation, resource: ResourceType) -> bool {
        let decide = |index: &AclIndex| index.allows_any(&caller.principal, caller.address, operation, resource);
        !self.applies_to(caller) || self.with_newest(decide).unwrap_or(false)
    }

    /// Takes the topic's name out of a denial, unless the caller may know it. Requests that state only the topic's id
    /// need this.
    pub(crate) fn hide_name(
        &self,
        caller: &Caller,
        topic: &TopicState,
        checked: Result<(), RequestError>,
    ) -> Result<(), RequestError> {
        let may_know = || self.allows(caller, Operation::Describe, ResourceType::Topic, topic.name.as_str());
        match checked {
            Err(error) if error.code == ErrorCode::TopicNotAuthorized && !may_know() => {
                let message = format!("{} may not use the topic with id {}", caller.principal, topic.id);
                Err(RequestError::new(error.code, message))
            }
            other => other,
        }
    }

    /// Returns the error for a caller that lacks a permission, with the reason.
    fn reject(&self, caller: &Caller, operation: Operation, resource: ResourceType, name: &str) -> RequestError {
        let principal = &caller.principal;
        let denies = |index: &AclIndex| index.denies(principal, caller.address, operation, resource, name);
        let is_denied_by_acl = self.with_newest(denies);
        // No valid name is longer, and a request can be denied once for each of its partitions.
        let name = &name[..name.floor_char_boundary(TEXT_ID_BYTES_MAX)];
        let rejected = format!("{principal} may not {operation} {resource} {name:?}");
        let rejection = match is_denied_by_acl {
            Some(true) => Rejection {
                reason: format!("{rejected}; an ACL denies it"),
                remedy: Some(("this lists it", format!("highwater acl list {}", flag_of(resource, name)))),
            },
            // An ACL for this principal would open the resource to everybody.
            _ if *principal == Principal::anonymous() => {
                let why = "the client has not authenticated, by a certificate, a password or a token";
                Rejection { reason: format!("{rejected}; {why}"), remedy: None }
            }
            // A certificate or a token can have this name. The suggested ACL would be for all users.
            _ if *principal == Principal::everybody() => {
                Rejection { reason: format!("{rejected}; no ACL can name only this user"), remedy: None }
            }
            _ => Rejection {
                reason: rejected,
                remedy: Some(("an administrator can grant it", allowing_command(principal, operation, resource, name))),
            },
        };
        self.note_rejection(caller, operation, resource, name, &rejection)
    }

    /// Logs a denial, and remembers it for reports. Returns the error for the caller.
    fn note_rejection(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: ResourceType,
        name: &str,
        rejection: &Rejection,
    ) -> RequestError {
        let has_topic = |images: &watch::Receiver<Arc<ClusterImage>>| images.borrow().topic_by_name(name).is_some();
        let exists = resource == ResourceType::Topic && self.images.get().is_some_and(has_topic);
        self.audit.log_rejection(caller, &format!("{operation} {resource}"), name, exists);
        let Caller { principal, address, client_id, .. } = caller;
        let Rejection { reason, remedy } = rejection;
        let command = remedy.as_ref().map_or("", |(_, command)| command.as_str());
        self.client_errors.note(ClientErrorKind::Denied, principal, *address, client_id, reason, command);
        let message = match remedy {
            Some((effect, command)) => format!("{reason}; {effect}: {command}"),
            None => reason.clone(),
        };
        RequestError::new(not_authorized(resource), message)
    }
}

/// Serves callers in this process that act for clients of their own.
impl Authorizer for AccessControl {
    fn authorize(
        &self,
        client: &ClientIdentity,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Result<(), RequestError> {
        let caller = Caller { relay: Some(Relay::Gateway), ..Caller::local().acting_for(client.clone()) };
        self.check(&caller, operation, resource, name)
    }

    fn sees_topic(&self, client: &ClientIdentity, topic: &str) -> bool {
        self.allows(&Caller::local().acting_for(client.clone()), Operation::Describe, ResourceType::Topic, topic)
    }

    fn authorizes_any(&self, client: &ClientIdentity, operation: Operation, resource: ResourceType) -> bool {
        self.allows_any(&Caller::local().acting_for(client.clone()), operation, resource)
    }
}

/// Returns whether the cluster has ACLs, or whether that is unknown because `image` is not from a controller yet.
fn may_have_acls(image: &ClusterImage) -> bool {
    image.version == MetadataVersion::ZERO || !image.access.acls.is_empty()
}

/// Returns whether the operation would change what brokers have stored about a publisher of the service `Records`. A
/// client that changes it could make the publisher's next requests count as repeated, so that they are dropped. If ACLs
/// allow it, clients can still describe and delete such groups.
fn is_for_nodes_only(operation: Operation, resource: ResourceType, name: &str) -> bool {
    is_of_publisher(resource, name) && matches!(operation, Operation::Read | Operation::Write)
}

fn is_of_publisher(resource: ResourceType, name: &str) -> bool {
    matches!(resource, ResourceType::Group | ResourceType::TransactionalId) && name.starts_with(PUBLISHER_PREFIX)
}

/// The error while the broker has no metadata, and so knows neither users nor ACLs.
pub(crate) fn no_metadata() -> RequestError {
    let message = "this broker has not heard from a controller yet, and knows no users; try again";
    RequestError::new(ErrorCode::LeaderNotAvailable, message)
}

/// Returns the error code for a missing permission on a resource of this type.
fn not_authorized(resource: ResourceType) -> ErrorCode {
    match resource {
        ResourceType::Topic => ErrorCode::TopicNotAuthorized,
        ResourceType::Group => ErrorCode::GroupNotAuthorized,
        ResourceType::TransactionalId => ErrorCode::TransactionalIdNotAuthorized,
        ResourceType::Cluster | ResourceType::DelegationToken | ResourceType::User => ErrorCode::ClusterNotAuthorized,
    }
}
