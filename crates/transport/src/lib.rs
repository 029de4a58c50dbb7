//! The connections of a node, below all protocols.
//!
//! - `listening`: accepts connections, and tells gRPC from Kafka's protocol by their first bytes.
//! - `connections`: limits the number of connections and their memory, and closes those that are too slow.
//! - `slots`: evicts connections that have not authenticated, at brokers and controllers.
//! - `budget`: limits the memory of requests.
//! - `http`: the client for HTTP/1.1.
//! - `peers`: gRPC channels to other nodes.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod budget;
mod connections;
mod http;
mod listening;
mod metrics;
mod peers;
mod slots;

pub use budget::{Budget, RequestShare};
pub use connections::{
    ClientBudgets, ConnectionInfo, ConnectionLimiter, ConnectionMemory, GuardedIo, LARGE_ALLOWANCE_BYTES, RateCheck,
    ResponseShare, SMALL_ALLOWANCE_BYTES, StreamReader, UnreadData,
};
pub use http::{HttpError, http_get, http_request};
pub use listening::{ConnectionRouter, GrpcConnections};
pub use metrics::{ConnectionMetrics, TooSlow};
pub use peers::Peers;
pub use slots::{ConnectionSlot, Eviction, SlotPool};
