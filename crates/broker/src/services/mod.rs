//! The gRPC services for clients. A handler decodes the request, calls the broker once, and encodes the result. The
//! rules are elsewhere, most of them in [`requests`](crate::requests), and hold for every protocol.

mod access_wire;
pub mod admin;
mod admin_check;
mod admin_wire;
mod budget_wait;
mod caller;
pub(crate) mod coordinator;
mod coordinator_wire;
pub(crate) mod data;
pub(crate) mod error;
pub(crate) mod fetch_session;
pub(crate) mod forward;
mod insight;
pub(crate) mod login;
pub mod metadata;
pub(crate) mod produce_session;
mod quota_pause;
mod reassignment_wire;
pub(crate) mod reports;
pub(crate) mod request_memory;
pub(crate) mod request_time;
pub(crate) mod routes;
pub(crate) mod vectored_encode;
