//! Serves the Kafka wire protocol. The broker hands over the connections on which a client speaks it.
//!
//! This crate decodes requests, calls the same methods of the broker as the gRPC services do, and encodes the
//! responses. It decides nothing about partitions, groups or transactions.
//!
//! - `apis` has one file for each API or group of APIs, and one table of the versions that are served.
//! - `layout`, of the crate `kafka-client`, checks the lengths in a request before the request is decoded.
//! - `connection` keeps the requests and responses of one connection in order.
//! - `error` maps the broker's error codes to those of the protocol. `known_errors` then replaces the errors that the
//!   clients of an API can't handle.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![warn(missing_docs)]

mod apis;
mod connection;
mod descriptions;
mod error;
mod frame;
mod held_heartbeats;
mod known_errors;
mod listener;
mod login;
mod metrics;
mod reply;
mod request_gate;
mod response_writer;

use highwater_kafka_client::layout;

pub use apis::configs::setting_of_broker_config;
pub use apis::{SUPPORTED, Supported, can_be_read, request_layout};
pub use frame::read_frames;
pub use listener::{KafkaConnections, serve};
pub use login::{decode_oauth_bearer, decode_plain};
