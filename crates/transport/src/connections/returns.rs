//! Closes the connections of clients when their broker returns after it was fenced.
//!
//! Requests may have waited in these connections for any time, so the controllers reject their commands. A client that
//! still waits connects again, and repeats its request.

use std::pin::Pin;
use std::task::Context;

use highwater_types::MetadataVersion;
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// The metadata version of the broker's last return, and the token that the next return cancels.
#[derive(Default)]
pub(super) struct Returns(Mutex<(MetadataVersion, CancellationToken)>);

impl Returns {
    /// Notes that the broker has returned in `version`. Has no effect if that is known.
    pub(super) fn note(&self, version: MetadataVersion) {
        let mut last = self.0.lock();
        if last.0 < version {
            std::mem::replace(&mut *last, (version, CancellationToken::new())).1.cancel();
        }
    }

    /// Returns the state of a connection that is accepted now.
    pub(super) fn watch(&self) -> ReturnWatch {
        let last = self.0.lock();
        // With a token of its own, a connection shares no lock with the others when it reads.
        ReturnWatch { since: last.0, next: Box::pin(last.1.child_token().cancelled_owned()) }
    }
}

/// Tells one connection of the broker's next return.
pub(super) struct ReturnWatch {
    /// The version of the last return before the connection was accepted.
    pub since: MetadataVersion,
    next: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl ReturnWatch {
    /// Returns whether the broker has returned again. Otherwise arranges for the task to be woken when it does.
    pub(super) fn has_returned(&mut self, cx: &mut Context<'_>) -> bool {
        self.next.as_mut().poll(cx).is_ready()
    }
}
