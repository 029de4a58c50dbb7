//! Failed attempts to send batches, and the errors that follow from them.

use std::sync::Arc;

use highwater_types::{ErrorCode, Outcome};

use crate::ProduceError;
use crate::producer::batch::Batch;

/// Why an attempt to send some batches failed.
#[derive(Debug, Clone)]
pub(crate) struct AttemptFailure {
    pub code: ErrorCode,
    pub message: Arc<str>,
    pub outcome: Outcome,
    /// True if the batches may be sent again.
    pub retriable: bool,
    /// True if a broker responded with this failure. False if the client concluded it, for example from a broken
    /// connection.
    pub from_broker: bool,
}

impl AttemptFailure {
    /// Returns what is kept of this failure, for the error of batches that expire later.
    pub fn to_last_failure(&self) -> LastFailure {
        let rejected = self.from_broker && self.outcome == Outcome::NotApplied;
        LastFailure { message: Arc::clone(&self.message), rejection: rejected.then_some(self.code) }
    }
}

/// Why the last attempt to send batches of a partition failed.
#[derive(Debug, Clone)]
pub(crate) struct LastFailure {
    pub message: Arc<str>,
    /// The error code, if a broker responded that nothing was written.
    pub rejection: Option<ErrorCode>,
}

/// Returns the error of a batch whose delivery timeout has passed. It has the code of the last rejection, if the batch
/// is certainly not in the log. Otherwise the code is `RequestTimedOut`.
pub(crate) fn expired_error(batch: &Batch, last: Option<&LastFailure>) -> ProduceError {
    let timeout = batch.deadline - batch.created;
    let message = match last {
        Some(last) => format!("not acknowledged within the delivery timeout of {timeout:?}; last: {}", last.message),
        None if batch.attempts > 0 => format!("not acknowledged within the delivery timeout of {timeout:?}"),
        None => format!(
            "not sent within the delivery timeout of {timeout:?}: the partition had no leader, or too much to send"
        ),
    };
    let rejection = last.and_then(|last| last.rejection).filter(|_| batch.attempts > 0 && !batch.maybe_applied);
    batch.to_error(rejection.unwrap_or(ErrorCode::RequestTimedOut), message, Outcome::NotApplied)
}
