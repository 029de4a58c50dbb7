//! Why a request failed, as one type for all parts of a broker.

use crate::{ErrorCode, LeaderEpoch, Offset, Outcome};

/// Longer messages are truncated.
const MESSAGE_BYTES_MAX: usize = 1_500;

/// The error of a request, with everything that its sender can act on. Each protocol encodes it in its own way, in one
/// place.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RequestError {
    pub code: ErrorCode,
    /// A sentence for people: what was asked for, what was found, and what to do next.
    pub message: String,
    /// States whether the request may have taken effect anyway.
    pub outcome: Outcome,
    /// The node that can respond instead, if the one that was asked knows it.
    pub leader: Option<CurrentLeader>,
    /// The offsets that can be read, first and end (exclusive), where the request named another.
    pub valid_offsets: Option<(Offset, Offset)>,
}

/// The node that leads a partition or the controllers' quorum, and its address for clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CurrentLeader {
    /// The id of a broker or of a controller.
    pub node_id: u64,
    /// Empty if the address is not known.
    pub host: String,
    /// 0 if the address is not known.
    pub port: u16,
    pub leader_epoch: LeaderEpoch,
}

impl RequestError {
    /// An error whose outcome is the one that `code` implies. Truncates long messages: they may quote what a client
    /// sent, and both protocols limit the length of texts.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            let end = message.floor_char_boundary(MESSAGE_BYTES_MAX);
            message.replace_range(end.., " …");
            // A response can have an error for each element of a request.
            message.shrink_to_fit();
        }
        Self { code, message, outcome: code.outcome(), leader: None, valid_offsets: None }
    }

    /// A request that can't be carried out as it is stated.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::InvalidRequest, message)
    }

    /// Returns whether the same request can succeed later, perhaps at another broker, without anybody changing
    /// anything.
    pub const fn is_retriable(&self) -> bool {
        self.code.is_retriable()
    }
}

/// Returns the text of the innermost cause of an error: "connection refused" rather than "transport error".
pub fn innermost_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut innermost = error;
    while let Some(cause) = innermost.source() {
        innermost = cause;
    }
    innermost.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_cause_is_that_of_the_error_within_the_errors() {
        let cause = std::io::Error::other("connection refused");
        assert_eq!(innermost_cause(&cause), "connection refused");
        assert_eq!(innermost_cause(&std::io::Error::other(Wrapper(cause))), "connection refused");
    }

    #[derive(Debug, thiserror::Error)]
    #[error("transport error")]
    struct Wrapper(#[source] std::io::Error);

    #[test]
    fn long_messages_are_cut_between_two_letters() {
        let error = RequestError::invalid("ü".repeat(1_000));
        assert_eq!(error.message, format!("{} …", "ü".repeat(750)));
    }
}
