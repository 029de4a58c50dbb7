//! Access control: who may do what, as pure decisions.
//!
//! This crate is pure: it has no clock, no randomness and no I/O. The time, salts and nonces are arguments.
//!
//! # How ACLs work
//!
//! A client that has authenticated itself is a [`Principal`], such as `User:alice`. Each request is an [`Operation`] on
//! a resource, such as `Read` on the topic `orders`. An [`Acl`] allows or denies one operation on the resources that a
//! name or prefix stands for. [`AclIndex`] holds all ACLs and makes the decisions.
//!
//! - Nothing is allowed unless an ACL allows it.
//! - An ACL that denies always wins, also over one that is more specific.
//! - The permission to read or write includes the permission to see that the topic exists (`Describe`).
//!
//! ```
//! use highwater_security::{Acl, AclIndex, Operation, PatternType, Permission, Principal, ResourceType};
//!
//! // All users may read all topics that start with "orders". Bob may read none at all.
//! let read_orders = Acl {
//!     resource_type: ResourceType::Topic,
//!     name: "orders".to_owned(),
//!     pattern_type: PatternType::Prefixed,
//!     principal: Principal::everybody(),
//!     host: "*".to_owned(),
//!     operation: Operation::Read,
//!     permission: Permission::Allow,
//! };
//! let not_bob = Acl {
//!     name: "*".to_owned(),
//!     pattern_type: PatternType::Literal,
//!     principal: Principal::user("bob"),
//!     permission: Permission::Deny,
//!     ..read_orders.clone()
//! };
//! let super_users = [Principal::user("admin")];
//! let index = AclIndex::new([&read_orders, &not_bob], super_users, false);
//!
//! let may = |name, operation, topic| {
//!     index.allows(&Principal::user(name), None, operation, ResourceType::Topic, topic)
//! };
//! assert!(may("alice", Operation::Read, "orders-eu"));
//! assert!(may("alice", Operation::Describe, "orders-eu"));
//! assert!(!may("alice", Operation::Write, "orders-eu"));
//! assert!(!may("alice", Operation::Read, "payments"));
//! assert!(!may("bob", Operation::Read, "orders-eu"));
//! assert!(may("admin", Operation::Write, "payments"));
//! ```
//!
//! # What else is here
//!
//! - [`PrincipalRules`] name a client by the certificate that it shows.
//! - An [`Authorizer`], a [`UsageMeter`] and an [`ActivityLog`] serve the services that act for clients.
//! - [`ScramClientFirst`] begins the server's side of an authentication exchange with a password, and [`ScramClient`]
//!   the client's.
//! - [`Quotas`] say how much a client may use, and a [`TokenBucket`] how long it has to wait once it has used more.

mod acl;
mod client;
mod index;
mod principal;
mod principal_rules;
mod quota;
mod scram;
mod token_bucket;

pub use acl::{
    Acl, AclError, AclFilter, AclValueError, CLUSTER_NAME, Operation, PatternFilter, PatternType, Permission,
    ResourceType,
};
pub use client::{ActivityLog, Authorizer, ClientIdentity, Relay, ShareOwner, UsageMeter, fits_share};
pub use index::AclIndex;
pub use principal::{Principal, PrincipalError, UnmatchablePrincipal};
pub use principal_rules::{PrincipalRules, PrincipalRulesError};
pub use quota::{Quota, QuotaEntity, QuotaError, QuotaKey, QuotaScope, QuotaValue, Quotas};
pub use scram::{
    SCRAM_ITERATIONS_DEFAULT, SCRAM_ITERATIONS_MAX, SCRAM_ITERATIONS_MIN, SCRAM_SALT_BYTES, ScramClient,
    ScramClientError, ScramClientFinal, ScramClientFirst, ScramCredential, ScramError, ScramMechanism,
    ScramMechanismError, ScramServer,
};
pub use token_bucket::{THROTTLE_MAX, TokenBucket};
