//! The clients of a broker, and the errors that they get.

use std::collections::BTreeMap;
use std::fmt;

use highwater_types::{ErrorCode, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::report_json::{known_entries, rate};

/// Connections with the same name count as one client.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientName {
    /// The client id that the client states. Empty: none.
    pub client_id: String,
    /// The user, as in `User:alice`. Empty: the client has not authenticated.
    pub principal: String,
    /// The client's address, without the port.
    pub address: String,
}

/// Writes the beginning of a sentence, as in ``User:alice (client id `billing`) at 10.0.0.7``.
impl fmt::Display for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.principal.is_empty() { "A client" } else { &self.principal })?;
        if !self.client_id.is_empty() {
            write!(f, " (client id `{}`)", self.client_id)?;
        }
        write!(f, " at {}", self.address)
    }
}

/// A client of one broker.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientReport {
    pub name: ClientName,
    /// The name and the version of the client library (KIP-511). Empty: not stated.
    pub software: String,
    /// The open connections of a Kafka client, or the produce and fetch streams of a gRPC client.
    pub connections: u32,
    pub rates: ClientRates,
    /// The requests in a second by API, over the last 30 seconds. `None`: the broker's version does not count them.
    pub requests: Option<BTreeMap<String, f64>>,
    /// The number of [`connections`](Self::connections) that the client has opened in the last 30 seconds.
    pub new_connections: u64,
    /// The number of idempotent producers that the client has created in the last 30 seconds.
    pub new_producers: u64,
    #[serde(deserialize_with = "known_entries")]
    pub rejections: Vec<Rejection>,
}

impl ClientReport {
    /// Returns the measure by which clients are sorted: bytes in a second, with each request counting as 1 KiB.
    pub fn load(&self) -> f64 {
        let requests: f64 = self.requests.iter().flat_map(BTreeMap::values).sum();
        self.rates.bytes_in + self.rates.bytes_out + 1024.0 * requests
    }
}

/// The traffic of a client in a second, over the last 30 seconds. Rejected records count too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientRates {
    #[serde(deserialize_with = "rate")]
    pub bytes_in: f64,
    #[serde(deserialize_with = "rate")]
    pub records_in: f64,
    #[serde(deserialize_with = "rate")]
    pub batches_in: f64,
    #[serde(deserialize_with = "rate")]
    pub bytes_out: f64,
}

/// A series of errors with the same code about the same resource. Errors for missing permissions are in a
/// [`ClientErrorReport`] instead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    pub code: ErrorCode,
    pub kind: ResourceKind,
    /// The name of the resource. Empty for a connection.
    pub resource: String,
    /// A recent error message.
    pub reason: String,
    pub times: u64,
    pub first_at: TimestampMs,
    pub last_at: TimestampMs,
}

/// The kinds of resources that a [`Rejection`] can be about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResourceKind {
    Topic,
    Group,
    TransactionalId,
    /// The broker has closed the connection.
    Connection,
}

/// A client whose requests a broker has rejected or delayed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientErrorReport {
    pub kind: ClientErrorKind,
    /// The user, as in `User:alice`. Empty: the client has not authenticated.
    pub principal: String,
    /// The client's address, without the port.
    pub address: String,
    /// The client id that the client states. Empty: none.
    pub client_id: String,
    /// The newest error message that the client got, without the command in it.
    pub reason: String,
    /// The command that the client was told to run, such as one that creates the missing ACL. Empty: none. Names in it
    /// are quoted for a shell, because clients choose some of them freely.
    pub command: String,
    pub requests: u64,
    pub last_at: TimestampMs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientErrorKind {
    /// Authentication failed.
    AuthenticationFailed,
    /// An ACL is missing, or denies the request.
    Denied,
    /// The client is over a quota, and has to wait.
    Throttled,
}
