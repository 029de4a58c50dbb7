//! The state that one consumer's requests share. Its fetch session keeps it, or its connection if it has no session.
//!
//! A request takes the state out, and puts it back with its response. So a cancelled request leaves nothing half done.

use highwater_broker::fetch::{Attempt, FetchRequest, FetchSet, FetchedPartition};
use tokio::sync::mpsc;

use crate::apis::Call;

/// See the [module](self).
pub(crate) struct SetReader {
    pub(super) set: FetchSet,
    /// Receives a token when a partition of the set has changed.
    woken: mpsc::UnboundedReceiver<u64>,
}

impl Default for SetReader {
    fn default() -> Self {
        let (wake, woken) = mpsc::unbounded_channel();
        Self { set: FetchSet::new(wake), woken }
    }
}

impl SetReader {
    /// Returns the results of the partitions that are not idle.
    pub(super) async fn read(&mut self, call: &Call, request: &FetchRequest) -> Vec<FetchedPartition> {
        let attempt = self.long_poll(call, request).await;
        respond(call, request, attempt).await
    }

    /// Looks for records until there are enough, the time is up, or the broker stops.
    async fn long_poll(&mut self, call: &Call, request: &FetchRequest) -> Attempt {
        let api = &call.listener.api;
        // The first attempt sees the changes for which these tokens were sent.
        while self.woken.try_recv().is_ok() {}
        if !request.max_wait.is_zero() {
            let mut time_is_up = std::pin::pin!(tokio::time::sleep(request.max_wait));
            loop {
                if let Some(attempt) = api.records.poll(request, &mut self.set) {
                    return attempt;
                }
                tokio::select! {
                    biased;
                    () = api.stopping.cancelled() => break,
                    () = &mut time_is_up => break,
                    _ = self.woken.recv() => {}
                }
            }
        }
        api.records.fetch_active(request, &mut self.set)
    }
}

/// Returns the results of an attempt, with the records that are in files.
pub(super) async fn respond(call: &Call, request: &FetchRequest, attempt: Attempt) -> Vec<FetchedPartition> {
    // The response's share of the memory ends here. The connection takes its own for the encoded response.
    call.listener.api.records.respond(request, attempt, &call.client.memory).await.partitions
}
