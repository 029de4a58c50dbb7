//! The connections of a node, below all protocols.
//!
//! - `listening`: accepts connections, and tells gRPC from Kafka's protocol by their first bytes.
//! - `connections`: limits the number of connections and their memory, and closes those that are too slow.
//! - `slots`: evicts connections that have not authenticated, at brokers and controllers.
//! - `budget`: limits the memory of requests.
//! - `address_turns`: shares expensive work fairly between the addresses of clients.
//! - `http`: the client for HTTP/1.1.
//! - `peers`: gRPC channels to other nodes.

mod address_turns;
mod budget;
mod connections;
mod http;
mod listening;
mod metrics;
mod peers;
mod slots;

pub use address_turns::{AddressTurn, AddressTurns};
pub use budget::{Budget, RequestShare};
pub use connections::{
    AnswerShare, ClientBudgets, ConnectionInfo, ConnectionMemory, GuardedIo, RateCheck, Room, SMALL_ANSWER_BYTES,
};
pub use http::{HttpError, http_get};
pub use listening::{ConnectionRouter, GrpcConnections};
pub use metrics::{ConnectionMetrics, TooSlow};
pub use peers::Peers;
pub use slots::{ConnectionSlot, Eviction, SlotPool};
