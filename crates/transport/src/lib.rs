//! The connections of a node, below all protocols.
//!
//! - `listening`: accepts connections, and tells gRPC from Kafka's protocol by their first bytes.
//! - `connections`: limits the number of connections and their memory, and closes those that are too slow.
//! - `budget`: limits the memory of requests.
//! - `address_turns`: shares expensive work fairly between the addresses of clients.
//! - `peers`: gRPC channels to other nodes.

mod address_turns;
mod budget;
mod connections;
mod listening;
mod metrics;
mod peers;

pub use address_turns::{AddressTurn, AddressTurns};
pub use budget::{Budget, BudgetGrant, Growth};
pub use connections::{
    AnswerShare, ClientBudgets, ConnectionInfo, ConnectionMemory, GuardedIo, RateCheck, Room, SMALL_ANSWER_BYTES,
};
pub use listening::{ConnectionRouter, GrpcConnections};
pub use metrics::{ConnectionMetrics, TooSlow};
pub use peers::Peers;
