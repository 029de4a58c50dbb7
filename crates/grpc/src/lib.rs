//! The gRPC services of a broker. A handler decodes the request, calls the broker once, and encodes the result. The
//! rules are in `highwater-broker`, and hold for every protocol.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod access_wire;
mod admin;
mod admin_check;
mod admin_wire;
mod backups;
mod budget_wait;
mod by_encoding;
mod caller;
mod cluster_configs;
mod coordinator;
mod coordinator_wire;
mod data;
mod data_context;
mod error;
mod fetch_session;
mod forward;
mod health;
mod insight;
mod login;
mod markers;
mod metadata;
mod mirror_nodes;
mod mirrors;
mod produce_session;
mod queue_wire;
mod queues;
mod quota_pause;
mod read_ahead;
mod reassignment_wire;
mod reports;
mod request_count;
mod request_memory;
mod request_time;
mod routes;
mod server;
mod share_fetch;
mod share_partitions;
mod share_session;

pub use admin::AdminService;
pub use data::DataService;
pub use forward::GrpcBrokers;
pub use health::Health;
pub use metadata::MetadataService;
pub use routes::{client_routes, node_routes};
pub use server::start_servers;
