//! Converts errors of the client library into the errors that gRPC clients are given.

use highwater_client::{
    AcknowledgeError, AdminError, CommitError, ConnectError, ConsumeError, ErrorCode, InvalidSetting, Outcome,
    ProduceError, TransactionError,
};
use highwater_proto::{status_from_error, v1};
use tonic::Status;

pub(crate) fn invalid(message: impl Into<String>) -> v1::Error {
    v1::Error::new(ErrorCode::InvalidRequest, message)
}

pub(crate) fn unexpected_credit() -> v1::Error {
    invalid("this stream has joined without `credit`, so the broker manages the credit")
}

/// The error of a broker that is shutting down, and has done nothing for the request.
pub(crate) fn ending() -> v1::Error {
    v1::Error::new(ErrorCode::BrokerShuttingDown, "this broker is shutting down; connect to another one")
}

pub(crate) fn status(error: impl IntoError) -> Status {
    status_from_error(error.into_error())
}

/// Like `Into`, which can't be implemented here: neither the errors nor the message belong to this crate.
pub(crate) trait IntoError {
    fn into_error(self) -> v1::Error;
}

impl IntoError for v1::Error {
    fn into_error(self) -> v1::Error {
        self
    }
}

impl IntoError for ProduceError {
    fn into_error(self) -> v1::Error {
        // The gateway's producers see all topics, and would suggest one that the client may not see.
        let is_missing = self.code == ErrorCode::UnknownTopic;
        let message = if is_missing { "the topic has been deleted".to_owned() } else { self.to_string() };
        let mut error = v1::Error::new(self.code, message);
        error.retriable = self.is_retriable();
        error.outcome_unknown = self.outcome == Outcome::Unknown;
        error
    }
}

impl IntoError for ConsumeError {
    fn into_error(self) -> v1::Error {
        let mut error = v1::Error::new(self.code(), self.to_string());
        error.retriable = self.is_retriable();
        // Reading changes nothing, so its outcome is never unknown.
        error.outcome_unknown = false;
        match self {
            Self::OffsetOutOfRange { start, end, .. } => error.with_valid_offsets(start.get(), end.get()),
            _ => error,
        }
    }
}

impl IntoError for AdminError {
    fn into_error(self) -> v1::Error {
        let mut error = v1::Error::new(self.code, self.to_string());
        error.outcome_unknown = self.outcome == Outcome::Unknown;
        error
    }
}

impl IntoError for CommitError {
    fn into_error(self) -> v1::Error {
        let mut error = v1::Error::new(self.code, self.to_string());
        error.retriable = self.is_retriable();
        error.outcome_unknown = self.outcome == Outcome::Unknown;
        error
    }
}

/// A delivery is acknowledged once, and the worker has retried already. So the client can't repeat the request.
impl IntoError for AcknowledgeError {
    fn into_error(self) -> v1::Error {
        let outcome_unknown = self.outcome == Outcome::Unknown;
        v1::Error { retriable: false, outcome_unknown, ..v1::Error::new(self.code, self.to_string()) }
    }
}

/// Errors of a publisher's transaction. The publisher may repeat the request with the same sequence number, whatever
/// became of it. So every error that may pass is retriable.
impl IntoError for TransactionError {
    fn into_error(self) -> v1::Error {
        let mut error = v1::Error::new(self.code(), self.to_string());
        error.outcome_unknown = matches!(self, Self::Fenced { .. } | Self::Unavailable { .. });
        error.retriable |= matches!(self, Self::Fenced { .. });
        error
    }
}

impl IntoError for ConnectError {
    fn into_error(self) -> v1::Error {
        let mut error = v1::Error::new(ErrorCode::Unavailable, self.to_string());
        error.outcome_unknown = false;
        error
    }
}

impl IntoError for InvalidSetting {
    fn into_error(self) -> v1::Error {
        v1::Error::new(ErrorCode::Internal, self.to_string())
    }
}
