//! The responses of one stream, on their way from the tasks that make them to the client.
//!
//! **Invariant**: a client sees a clean end (status OK) only if a task has reported one. How the stream ended is kept
//! beside the queue of responses. So it arrives after them, even if the client takes them late. If all tasks go away
//! without a report, the stream ends with an error.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use highwater_client::ErrorCode;
use highwater_proto::v1;
use tokio::sync::mpsc;
use tonic::Status;

use crate::error::status;
use crate::state::StreamSlot;

/// Responses that may wait for the client, besides those that HTTP/2 buffers.
const RESPONSES_AHEAD: usize = 1;

/// A stream that reads sends a response this often. Clients and proxies can then tell an idle topic from a frozen
/// broker.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The state that both sides of a stream share.
#[derive(Default)]
struct Shared {
    end: OnceLock<Result<(), Status>>,
    /// The stream's slot in the gateway. It is free once the tasks have ended and the client has taken the end.
    slot: OnceLock<StreamSlot>,
}

/// The side of the tasks. The stream ends when the last clone is dropped.
pub(crate) struct Responses<T> {
    queue: mpsc::Sender<T>,
    shared: Arc<Shared>,
}

/// The side of the client.
pub(crate) struct ResponseStream<T> {
    queue: mpsc::Receiver<T>,
    shared: Arc<Shared>,
    is_over: bool,
}

/// The client has closed the stream, so nobody reads further responses.
pub(crate) struct ClientGone;

/// Creates both sides of a stream. It has no slot yet: see [`Responses::hold`].
pub(crate) fn responses<T>() -> (Responses<T>, ResponseStream<T>) {
    let (sender, queue) = mpsc::channel(RESPONSES_AHEAD);
    let shared = Arc::<Shared>::default();
    (Responses { queue: sender, shared: Arc::clone(&shared) }, ResponseStream { queue, shared, is_over: false })
}

impl<T> Clone for Responses<T> {
    fn clone(&self) -> Self {
        Self { queue: self.queue.clone(), shared: Arc::clone(&self.shared) }
    }
}

impl<T> Responses<T> {
    /// Keeps `slot` for as long as the stream exists. Only the first call has an effect.
    pub fn hold(&self, slot: StreamSlot) {
        let _ = self.shared.slot.set(slot);
    }

    pub fn has_slot(&self) -> bool {
        self.shared.slot.get().is_some()
    }

    /// Sends a response. Waits while the queue is full.
    pub async fn send(&self, response: T) -> Result<(), ClientGone> {
        self.queue.send(response).await.map_err(|_| ClientGone)
    }

    /// Returns room for a response, unless another one is still waiting for the client.
    pub fn try_reserve(&self) -> Option<mpsc::Permit<'_, T>> {
        self.queue.try_reserve().ok()
    }

    /// Waits until a response can be sent immediately.
    pub async fn reserve(&self) -> Result<mpsc::Permit<'_, T>, ClientGone> {
        self.queue.reserve().await.map_err(|_| ClientGone)
    }

    /// Waits until the client is gone.
    pub async fn client_gone(&self) {
        self.queue.closed().await;
    }

    /// Ends the stream after the responses that were sent before. Only the first call has an effect.
    pub fn end(&self, ended: Result<(), v1::Error>) {
        self.end_with(ended.map_err(status));
    }

    pub fn end_with(&self, ended: Result<(), Status>) {
        // Later calls report what followed from the first failure, so they are ignored.
        let _ = self.shared.end.set(ended);
    }
}

impl<T> Stream for ResponseStream<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let Poll::Ready(response) = self.queue.poll_recv(cx) else { return Poll::Pending };
        if let Some(response) = response {
            return Poll::Ready(Some(Ok(response)));
        }
        self.is_over = true;
        let ended_without_report = || {
            let message = "the broker stopped serving this stream, and does not know why: open another one";
            Err(status(v1::Error::new(ErrorCode::Unavailable, message)))
        };
        let ended = self.shared.end.get().cloned().unwrap_or_else(ended_without_report);
        Poll::Ready(ended.err().map(Err))
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use highwater_proto::error_from_status;

    use super::*;

    fn open() -> (Responses<u32>, ResponseStream<u32>) {
        responses()
    }

    async fn taken(stream: ResponseStream<u32>) -> Vec<Result<u32, ErrorCode>> {
        stream.map(|response| response.map_err(|status| error_from_status(&status).error_code())).collect().await
    }

    #[tokio::test]
    async fn the_error_that_ended_a_stream_arrives_after_its_responses_however_late_they_are_taken() {
        let (responses, stream) = open();
        assert!(responses.send(1).await.is_ok());
        // The queue is full, and the task does not wait for the client.
        responses.end(Err(v1::Error::new(ErrorCode::FencedInstanceId, "another one has the name")));
        responses.end(Ok(()));
        drop(responses);
        assert_eq!(taken(stream).await, [Ok(1), Err(ErrorCode::FencedInstanceId)]);
    }

    #[tokio::test]
    async fn a_stream_ends_cleanly_only_if_its_task_reports_that() {
        let (responses, stream) = open();
        responses.end(Ok(()));
        drop(responses);
        assert_eq!(taken(stream).await, []);
        let (responses, stream) = open();
        drop(responses);
        assert_eq!(taken(stream).await, [Err(ErrorCode::Unavailable)]);
    }
}
