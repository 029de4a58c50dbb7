//! Replicates entries that take longer than a heartbeat, such as the one that fences the leader of thousands of partitions.
//!
//! openraft 0.9 gives each AppendEntries call the same short timeout, and then sends the entries again. An
//! entry that needs more time would never arrive, and nothing after it would be committed. So a large call runs in a task
//! of its own, and openraft's further attempts wait for that task.
//!
//! openraft sends no heartbeat while it waits for such a call, or for the leader's own disk. In that time
//! [`Peers::keep_alive`](super::network::Peers::keep_alive) keeps the followers from holding an election.

use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::task::JoinHandle;

use super::network::CallError;
use super::{LogId, TypeConfig, Vote};

/// Entries up to this size are sent and written within a heartbeat interval.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// The lowest rate at which larger entries are sent, parsed and written.
const BYTES_PER_SECOND_MIN: f64 = (512 << 10) as f64;

/// Returns the timeout for sending or writing entries of this size. `None` if they are small.
pub(super) fn time_for(bytes: usize) -> Option<Duration> {
    (bytes > SMALL_BYTES_MAX).then(|| Duration::from_secs_f64(1.0 + bytes as f64 / BYTES_PER_SECOND_MIN))
}

type Response = Result<AppendEntriesResponse<u64>, CallError>;

/// The entries of an AppendEntries request, and the leader that sends them.
#[derive(Clone, Copy)]
pub(super) struct EntryRange {
    vote: Vote,
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl EntryRange {
    pub(super) fn of(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        let last = request.entries.last().map(|entry| entry.log_id);
        Self { vote: request.vote, previous: request.prev_log_id, last }
    }
}

/// A large AppendEntries call that is running. Dropping it ends the call.
pub(super) struct Transfer {
    range: EntryRange,
    call: JoinHandle<Response>,
}

impl Transfer {
    pub(super) fn start(range: EntryRange, call: impl Future<Output = Response> + Send + 'static) -> Self {
        Self { range, call: tokio::spawn(call) }
    }

    /// Returns whether the response to this call is also one to a request for `range`, which may have further entries.
    pub(super) fn begins(&self, range: EntryRange) -> bool {
        (self.range.vote, self.range.previous) == (range.vote, range.previous) && self.range.last <= range.last
    }

    /// Waits for the response. Cancel safe. Must not be called again once it has returned.
    pub(super) async fn response(&mut self) -> Response {
        match (&mut self.call).await.map_err(|error| CallError::InvalidMessage(error.to_string()))?? {
            AppendEntriesResponse::Success => Ok(AppendEntriesResponse::PartialSuccess(self.range.last)),
            other => Ok(other),
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.call.abort();
    }
}
