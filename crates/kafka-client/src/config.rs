//! The settings of connections.

use std::time::Duration;

use kafka_protocol::messages::ApiKey;

use crate::Sasl;

/// The settings of a client's connections.
#[derive(Debug, Clone)]
pub struct Config {
    /// The name in the header of each request. Brokers use it in their logs and for quotas.
    pub client_id: String,
    /// `None`: the client does not authenticate, or only by its certificate.
    pub sasl: Option<Sasl>,
    /// The timeout for opening a connection, including TLS, the negotiation of versions and SASL.
    pub connect_timeout: Duration,
    /// The timeout of a request that is not given one of its own.
    pub request_timeout: Duration,
    /// The highest version to negotiate, for the APIs that are listed.
    pub max_versions: Vec<(ApiKey, i16)>,
    /// A response of more bytes closes the connection.
    pub response_bytes_max: usize,
}

impl Config {
    /// Returns settings without SASL, with the timeouts of Kafka's Java client, and for responses of up to 100 MiB.
    pub fn new(client_id: impl Into<String>) -> Self {
        Self {
            client_id: client_id.into(),
            sasl: None,
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
            max_versions: Vec::new(),
            response_bytes_max: 100 << 20,
        }
    }
}
