//! Replaces the errors that clients do not handle in the responses of an API.
//!
//! An error that Kafka never sends for an API can end the client's application (T62). Example: the Java consumer
//! retries at LEADER_NOT_AVAILABLE in a Metadata response, but in a Fetch response the same error makes `poll` throw.
//! So each API states its [`KnownErrors`], and the errors of every response are looked up there before it is sent,
//! whichever part of the broker they came from.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;

use crate::apis::APIS;

/// The errors that clients handle in the responses of one API.
#[derive(Clone, Copy)]
pub(crate) enum KnownErrors {
    /// Clients pass any error on to the application. This is so for administrative requests.
    Any,
    Only {
        /// Replaces the other errors at which the client should retry. It is one of `errors`.
        retry: ResponseError,
        /// The errors that the Java client (4.x, and 3.x where it handles fewer) and librdkafka (2.x) react to. The
        /// list also has the errors that report a mistake of the application, which should see them.
        errors: &'static [ResponseError],
    },
}

/// Replaces unknown errors at which a retry does not help.
const FALLBACK: ResponseError = ResponseError::UnknownServerError;

/// Errors for a missing permission. Clients of every API pass them on to the application.
const NOT_AUTHORIZED: [ResponseError; 4] = [
    ResponseError::TopicAuthorizationFailed,
    ResponseError::GroupAuthorizationFailed,
    ResponseError::ClusterAuthorizationFailed,
    ResponseError::TransactionalIdAuthorizationFailed,
];

/// Errors that are ordinary steps in the protocols of groups and transactions. The protocol does not mark them as
/// retriable, but clients go on after them. Example: after MEMBER_ID_REQUIRED, a member joins again with the id that it
/// was given.
pub(crate) const PROTOCOL_STEPS: [ResponseError; 5] = [
    ResponseError::RebalanceInProgress,
    ResponseError::MemberIdRequired,
    ResponseError::ConcurrentTransactions,
    ResponseError::StaleMemberEpoch,
    ResponseError::UnreleasedInstanceId,
];

/// Returns `error` if clients of `api` handle it, and otherwise the error that replaces it.
pub(crate) fn to_known_error(api: ApiKey, error: ResponseError) -> ResponseError {
    let known = APIS.iter().find(|row| row.key == api).map(|row| row.known_errors);
    let Some(KnownErrors::Only { retry, errors }) = known else {
        return error;
    };
    if error == FALLBACK || NOT_AUTHORIZED.contains(&error) || errors.contains(&error) {
        error
    } else if error.is_retriable() || PROTOCOL_STEPS.contains(&error) {
        retry
    } else {
        FALLBACK
    }
}

/// Replaces each of the error codes of a response that clients of `api` do not handle.
pub(crate) fn replace_unknown<'a>(api: ApiKey, codes: impl Iterator<Item = &'a mut i16>) {
    for code in codes {
        if let Some(error) = ResponseError::try_from_code(*code) {
            *code = to_known_error(api, error).code();
        }
    }
}

#[cfg(test)]
mod tests;
