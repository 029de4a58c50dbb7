//! Warnings about calls that are rejected again and again, limited in number.

use parking_lot::Mutex;
use std::time::Duration;

use highwater_types::ErrorCode;
use tokio::time::Instant;

use crate::AdminError;

/// A call that has been rejected for less than this is not logged: leaders and coordinators may be moving.
const NORMAL_REJECTION_TIME: Duration = Duration::from_secs(2);
/// A warning with the same error code is logged again only after this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The error codes that were logged, and when. All calls of a client share them.
#[derive(Debug, Default)]
pub(crate) struct RejectionLog(Mutex<Vec<(ErrorCode, Instant)>>);

impl RejectionLog {
    /// Logs a warning with `error` if the call that began at `began` has been rejected for longer than is normal.
    pub fn record(&self, began: Instant, error: &AdminError) {
        if began.elapsed() >= NORMAL_REJECTION_TIME {
            self.warn(error);
        }
    }

    /// Logs a warning with `error`, unless one with its code was logged recently.
    pub fn warn(&self, error: &AdminError) {
        let mut logged = self.0.lock();
        logged.retain(|(_, at)| at.elapsed() < REPEAT_INTERVAL);
        if logged.iter().any(|(code, _)| *code == error.code) {
            return;
        }
        logged.push((error.code, Instant::now()));
        tracing::warn!("still failing, and repeated: {}: {}", error.what, error.message);
    }
}
