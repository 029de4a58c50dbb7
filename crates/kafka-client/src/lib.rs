//! A small client of Kafka's protocol, for Highwater, Apache Kafka 2.8 or later, and compatible brokers.
//!
//! The client sends the messages of the `kafka-protocol` crate, and leaves their meaning to the caller. It never sends
//! a caller's request twice, and each [`Error`] says whether the broker may have received the request.
//!
//! - A [`Connection`] negotiates versions, authenticates by [`Sasl`], and pipelines requests.
//! - A [`Cluster`] keeps one connection to each broker, and looks up [`Metadata`] and coordinators.
//! - [`layout`] checks the lengths in a message before the message is decoded. [`APIS`] has the layouts of responses.
//!
//! All sockets come from the network of a [`highwater_env::Env`], so the client also runs in a simulation. For TLS,
//! give it an environment whose network is `highwater_tls::TlsNet::client`.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![warn(missing_docs)]

mod apis;
mod cluster;
mod config;
mod connection;
mod error;
pub mod layout;
mod metadata;
mod pipeline;
mod sasl;

pub use apis::{APIS, Api};
pub use cluster::{Cluster, CoordinatorType};
pub use config::Config;
pub use connection::{Connection, PendingResponse};
pub use error::{Error, ErrorKind};
pub use highwater_security::ScramMechanism;
pub use metadata::{Broker, Metadata, PartitionMetadata, TopicMetadata};
pub use sasl::{Sasl, SaslMechanism};

/// Copies a text into the string type of Kafka's messages. `.into()` makes a `TopicName`, `GroupId` or
/// `TransactionalId` of the result.
pub fn text(text: &str) -> kafka_protocol::protocol::StrBytes {
    text.to_owned().into()
}
