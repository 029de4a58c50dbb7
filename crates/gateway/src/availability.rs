//! Sends gRPC clients away while the broker can't reach the rest of its cluster.
//!
//! The gateway's own client retries for as long as the fault lasts. A gRPC client would see a silent stream, and could
//! not tell it from an idle topic.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use futures::{FutureExt as _, Stream, StreamExt as _};
use highwater_proto::v1;
use highwater_types::ErrorCode;
use tokio::sync::watch;
use tonic::Status;

use crate::error::status;

pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Tells a gateway whether its broker can serve gRPC clients. Clones share the state.
#[derive(Clone, Default)]
pub struct Availability(watch::Sender<Option<Arc<str>>>);

impl Availability {
    /// With a reason, open calls and streams end with UNAVAILABLE, and new ones are rejected. `None` ends that.
    pub fn set_unavailable(&self, reason: Option<String>) {
        self.0.send_replace(reason.map(Arc::from));
    }

    /// Fails while the gateway is unavailable. Nothing was done for the call.
    pub(crate) fn check(&self) -> Result<(), v1::Error> {
        self.0.borrow().as_deref().map_or(Ok(()), |reason| Err(v1::Error { outcome_unknown: false, ..error(reason) }))
    }

    /// Runs a call until the gateway is unavailable. Its outcome is unknown then.
    pub(crate) async fn guard<T>(&self, call: impl Future<Output = T>) -> Result<T, Status> {
        tokio::select! {
            biased;
            result = call => Ok(result),
            status = self.clone().lost() => Err(status),
        }
    }

    /// Ends a stream once the gateway is unavailable. Its tasks then see a client that is gone.
    pub(crate) fn guard_stream<T: 'static>(
        &self,
        responses: impl Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
    ) -> ResponseStream<T> {
        let mut open = Some((responses, self.clone().lost().boxed()));
        Box::pin(futures::stream::poll_fn(move |cx| {
            let Some((responses, lost)) = &mut open else { return Poll::Ready(None) };
            let Poll::Ready(status) = lost.poll_unpin(cx) else { return responses.poll_next_unpin(cx) };
            open = None;
            Poll::Ready(Some(Err(status)))
        }))
    }

    async fn lost(self) -> Status {
        let mut reasons = self.0.subscribe();
        let reason = reasons.wait_for(Option::is_some).await.expect("`self` is a sender");
        status(error(reason.as_deref().expect("the wait has ended at a reason")))
    }
}

fn error(reason: &str) -> v1::Error {
    v1::Error::new(ErrorCode::Unavailable, format!("{reason}; connect to another broker"))
}
