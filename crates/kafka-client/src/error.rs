//! Why a request has no response.

use std::fmt;
use std::time::Duration;

use highwater_types::HostPort;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey;

/// Why a request has no usable response. The error codes within the response to a caller's request are not errors of
/// this type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// What went wrong.
    pub kind: ErrorKind,
    /// The broker's address, if one was chosen.
    pub address: Option<HostPort>,
    /// Whether the broker may have received the request. It may then also carry it out after this error.
    pub may_have_been_sent: bool,
}

/// The cause of an [`Error`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ErrorKind {
    /// No connection could be opened.
    #[error("can't connect: {0}")]
    Connect(String),
    /// The broker rejected the SASL mechanism or the credentials, or could not prove that it knows them.
    #[error("authentication failed: {0}")]
    Authentication(String),
    /// The broker and the client have no version of the API in common.
    #[error("the broker supports no version of {0:?} that this client can use")]
    Unsupported(ApiKey),
    /// The request can't be encoded, for example because it has a field that its version lacks.
    #[error("the request can't be encoded: {0}")]
    InvalidRequest(String),
    /// The response did not arrive within this time. The connection is closed.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The connection was closed before the response arrived.
    #[error("the connection is closed: {0}")]
    Closed(String),
    /// The response does not follow Kafka's protocol. The connection is closed.
    #[error("the response is malformed: {0}")]
    Malformed(String),
    /// The broker rejected a look-up of the client, such as that of a coordinator.
    #[error("{0:?} was rejected with {1}")]
    Rejected(ApiKey, ResponseError),
    /// No metadata has named the broker with this id.
    #[error("the address of broker {0} is not known; refresh the metadata")]
    UnknownBroker(i32),
}

impl Error {
    pub(crate) fn unsent(address: &HostPort, kind: ErrorKind) -> Self {
        Self { kind, address: Some(address.clone()), may_have_been_sent: false }
    }

    pub(crate) fn sent(address: &HostPort, kind: ErrorKind) -> Self {
        Self { kind, address: Some(address.clone()), may_have_been_sent: true }
    }

    /// Returns whether the same request can succeed later, without a change of settings.
    pub fn is_retriable(&self) -> bool {
        match &self.kind {
            ErrorKind::Connect(_) | ErrorKind::Timeout(_) | ErrorKind::Closed(_) | ErrorKind::UnknownBroker(_) => true,
            ErrorKind::Rejected(_, error) => error.is_retriable(),
            ErrorKind::Authentication(_)
            | ErrorKind::Unsupported(_)
            | ErrorKind::InvalidRequest(_)
            | ErrorKind::Malformed(_) => false,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.address {
            Some(address) => write!(f, "{address}: {}", self.kind),
            None => self.kind.fmt(f),
        }
    }
}

impl std::error::Error for Error {}
