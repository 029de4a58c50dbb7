//! The gRPC services of a broker. A handler decodes the request, calls the broker once, and encodes the result. The
//! rules are in `highwater-broker`, and hold for every protocol.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod admin;
mod caller;
mod coordinator;
mod data;
mod health;
mod layers;
mod local;
mod metadata;
mod nodes;
mod queues;
mod routes;
mod server;

pub use admin::forward::GrpcBrokers;
pub use admin::service::AdminService;
pub use data::service::DataService;
pub use health::Health;
pub use local::local_calls;
pub use metadata::MetadataService;
pub use routes::{client_routes, node_routes};
pub use server::start_servers;
