//! The request layer of a broker: what clients can ask, whichever protocol they speak, and who may ask it.
//!
//! The logs and their replication are below, in `highwater-replica`. The protocols are above, in `highwater-grpc` and
//! `highwater-kafka-server`, and reach this crate through a [`BrokerApi`]. The rules of groups and transactions are in
//! the pure crate `highwater-coordination`.
//! - [`produce`] and [`fetch`]: requests for records.
//! - [`share`]: delivers records to the workers of queues.
//! - [`requests`]: all other requests of clients.
//! - [`authentication`], [`access`], `audit` and [`quotas`]: who a client is, what it may do, and how much.
//! - [`coordinator`] and `transaction`: the coordinators of groups and transactions, and their work at other brokers.
//! - [`backup`]: catalogs and snapshots in the bucket, and restores.
//! - [`controller_link`]: registration, heartbeats and metadata.
//! - [`clients`]: the traffic and the errors of each client.
//! - `insight` and `scrape`: reports that explain the state of the cluster, and metrics.
//! - `parts`: creates and connects all of this.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod access;
mod api;
mod audit;
pub mod authentication;
pub mod backup;
mod caller;
mod client_errors;
pub mod clients;
mod config;
pub mod controller_link;
pub mod coordinator;
mod error;
pub mod fetch;
mod insight;
mod metrics;
mod mirrors;
mod parts;
pub mod produce;
pub mod quotas;
mod records;
pub mod requests;
mod scrape;
pub mod share;
mod share_rpc;
mod tasks;
mod transaction;
mod window;

pub use api::BrokerApi;
pub use audit::{AUDIT_BACKLOG, AdminChange, AuditBacklog};
pub use config::{BrokerConfig, ListenerConfig};
pub use error::{Fatal, FatalSignal, StartError};
pub use highwater_coordination::NamePattern;
pub use highwater_metadata::{DEFAULT_LISTENER, NODES_LISTENER};
pub use metrics::{Api, BrokerMetrics, KafkaScrape};
pub use mirrors::{Mirrors, MirrorsLink};
pub use parts::{BrokerParts, JoinedBroker};
pub use records::RecordRequests;
pub use scrape::BrokerScrape;
