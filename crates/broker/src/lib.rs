//! The broker stores partitions, replicates them, and serves clients.
//!
//! The rules are in pure crates: those of replication in `highwater-replication`, and those of groups and
//! transactions in `highwater-coordination`. The controllers decide about the cluster, and send their decisions as
//! metadata. This crate has the I/O that carries them out:
//! - [`partition`]: one replica, with its log, its role, and the requests that wait for it.
//! - [`produce`] and [`fetch`]: requests of clients for several partitions.
//! - `replication`: followers fetch from leaders.
//! - [`coordinator`] and [`transaction`]: the coordinators of groups and transactions, and their work at other
//!   brokers.
//! - [`controller_link`]: registration, heartbeats and metadata.
//! - `insight`: measures what explains the state of the cluster.
//! - [`requests`]: all other requests of clients, for every protocol. `services` is the gRPC side of them.
//! - `traces`: show where the time of slow requests went.
//! - `server`: starts and stops all of this.

pub mod access;
mod address_turns;
mod api;
mod audit;
pub mod authentication;
mod clock;
mod config;
mod connections;
pub mod controller_link;
pub mod coordinator;
mod core;
mod error;
mod extra;
pub mod fetch;
mod grpc_server;
mod insight;
mod listening;
mod log_move_throttle;
mod metrics;
pub mod partition;
mod partitions;
pub mod produce;
pub mod quotas;
mod replication;
pub mod requests;
mod server;
mod services;
mod tasks;
#[cfg(test)]
mod tests;
mod traces;
pub mod transaction;
mod troubled_clients;

pub use api::BrokerApi;
pub use audit::AdminChange;
pub use clock::Clock;
pub use config::{BrokerConfig, ListenerConfig};
pub use connections::{AnswerShare, ConnectionInfo, ConnectionMemory, GuardedIo};
pub use core::{Budget, BudgetGrant, Core, Growth};
pub use error::{Fatal, StartError};
pub use extra::{ExtraServices, KafkaConnections, ServiceContext};
pub use highwater_coordination::NamePattern;
pub use highwater_metadata::{DEFAULT_LISTENER, NODES_LISTENER};
pub use metrics::{Api, BrokerMetrics, BrokerScrape, KafkaScrape, TooSlow};
pub use partitions::{LastRun, Partitions};
pub use server::{Broker, BrokerHandle};
