//! The gRPC stream of one share session.
//!
//! **Invariants**
//! - Requests are applied in the order of their arrival. A fetch that waits holds up no acknowledgement, and each
//!   response is sent as soon as it is known.
//! - Memory is limited: one fetch is open at a time, and no request is read while `limits.fetch_stream_requests_max`
//!   wait for their confirmation. The task that sends the responses also reads the requests. So nothing more is read
//!   from a client that does not read.
//! - However the session ends, acknowledgements that were applied still get their responses. The response to `close`,
//!   or the error, comes after them.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use futures::{FutureExt, Stream};
use highwater_broker::requests::names;
use highwater_broker::share::{PendingAcknowledgements, ShareFetch, ShareRequests, ShareSession};
use highwater_proto::v1::share_response::Result as ShareResult;
use highwater_proto::vectored::VectoredMessage;
use highwater_proto::{Inbound, status_from_error, v1};
use highwater_replica::partition::PartitionError;
use highwater_types::share::ShareStart;
use highwater_types::{ErrorCode, RequestError};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use crate::data::error::to_wire;
use crate::queues::share_fetch::{ShareClient, fetch_response};
use crate::queues::wire::{NextStep, ShareRequest, partition_outcomes, response_head, share_request};

/// A request whose acknowledgements were applied.
struct AppliedRequest {
    id: u64,
    session: Arc<ShareSession>,
    acknowledged: Result<PendingAcknowledgements, RequestError>,
    next_step: NextStep,
}

type FetchResult = Result<VectoredMessage, RequestError>;

/// A fetch that waits. It has a task of its own, so that it ends and releases its share of the read budget even if the
/// client reads no responses.
struct OpenFetch {
    id: u64,
    task: AbortOnDropHandle<FetchResult>,
}

struct ShareStream {
    shares: Arc<ShareRequests>,
    client: Arc<ShareClient>,
    /// The requests. `None`: the session has ended.
    inbound: Option<Inbound<v1::ShareRequest>>,
    /// `None` before the first request, and after the end.
    session: Option<Arc<ShareSession>>,
    /// Applies the acknowledgements of the newest request, which waits while a partition's state is loaded. No other
    /// request is read meanwhile.
    applying: Option<BoxFuture<'static, AppliedRequest>>,
    fetch: Option<OpenFetch>,
    /// The responses to acknowledgements that are being saved.
    confirmations: FuturesUnordered<BoxFuture<'static, VectoredMessage>>,
    /// The last item of the stream, after all confirmations.
    last: Option<BoxFuture<'static, Result<VectoredMessage, Status>>>,
}

enum Event {
    Confirmed(VectoredMessage),
    Fetched(u64, FetchResult),
    Applied(AppliedRequest),
    /// The client has sent a request, has ended its requests (`None`), or has lost the connection.
    Message(Result<Option<v1::ShareRequest>, Status>),
    Stopping,
}

/// Returns the responses to the requests of `inbound`. Dropping the stream counts as a lost connection.
pub(crate) fn share_session(
    shares: Arc<ShareRequests>,
    client: ShareClient,
    inbound: Inbound<v1::ShareRequest>,
) -> impl Stream<Item = Result<VectoredMessage, Status>> + Send {
    let stream = ShareStream {
        shares,
        client: Arc::new(client),
        inbound: Some(inbound),
        session: None,
        applying: None,
        fetch: None,
        confirmations: FuturesUnordered::new(),
        last: None,
    };
    futures::stream::unfold(stream, |mut stream| async move { stream.next().await.map(|item| (item, stream)) })
}

/// Waits for `future`, or forever if there is none.
async fn or_pending<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

impl ShareStream {
    /// Returns the next response. `None`: the stream has ended.
    async fn next(&mut self) -> Option<Result<VectoredMessage, Status>> {
        while self.inbound.is_some() {
            let response = match self.event().await {
                Event::Confirmed(response) => Some(response),
                Event::Fetched(id, result) => {
                    self.fetch = None;
                    self.on_fetched(id, result)
                }
                Event::Applied(request) => {
                    self.applying = None;
                    self.on_applied(request)
                }
                Event::Message(Ok(Some(request))) => {
                    let id = request.request_id;
                    self.on_request(request).unwrap_or_else(|error| self.reject(id, error))
                }
                Event::Message(Ok(None)) => self.end(),
                Event::Message(Err(status)) => self.fail(status),
                Event::Stopping => {
                    let error = to_wire(&PartitionError::ShuttingDown, &self.client.data.partitions.image());
                    self.fail(status_from_error(error))
                }
            };
            if let Some(response) = response {
                return Some(Ok(response));
            }
        }
        match self.confirmations.next().await {
            Some(response) => Some(Ok(response)),
            None => Some(self.last.take()?.await),
        }
    }

    async fn event(&mut self) -> Event {
        let data = &self.client.data;
        let may_read = self.applying.is_none() && self.confirmations.len() < data.limits.fetch_stream_requests_max;
        let inbound = self.inbound.as_mut().filter(|_| may_read);
        let fetched = self.fetch.as_mut().map(|OpenFetch { id, task }| async move {
            let failed = |error| Err(RequestError::new(ErrorCode::Internal, format!("a fetch has failed: {error}")));
            Event::Fetched(*id, task.await.unwrap_or_else(failed))
        });
        tokio::select! {
            biased;
            request = or_pending(self.applying.as_mut()) => Event::Applied(request),
            Some(response) = self.confirmations.next(), if !self.confirmations.is_empty() => Event::Confirmed(response),
            event = or_pending(fetched) => event,
            () = data.stopping.cancelled() => Event::Stopping,
            message = or_pending(inbound.map(Inbound::message)) => Event::Message(message),
        }
    }

    /// Begins to apply a request. Returns its response if it need not wait. Changes nothing if it fails.
    fn on_request(&mut self, request: v1::ShareRequest) -> Result<Option<VectoredMessage>, RequestError> {
        let ShareRequest { id, open, acknowledgements, next_step } = share_request(request, &self.client.data.limits)?;
        if self.fetch.is_some() && matches!(next_step, NextStep::Fetch(_)) {
            return Err(RequestError::invalid("a session has one fetch at a time: wait for the previous response"));
        }
        let session = self.find_session(open)?;
        match next_step {
            NextStep::Fetch(fetch) if acknowledgements.is_empty() => Ok(self.start_fetch(session, id, fetch)),
            next_step => {
                let client = Arc::clone(&self.client);
                self.applying = Some(Box::pin(async move {
                    let acknowledged = session.acknowledge(&client.caller, acknowledgements).await;
                    AppliedRequest { id, session, acknowledged, next_step }
                }));
                Ok(None)
            }
        }
    }

    /// Returns the stream's session. The first request opens it.
    fn find_session(&mut self, open: Option<v1::OpenShareSession>) -> Result<Arc<ShareSession>, RequestError> {
        match (&self.session, open) {
            (Some(session), None) => Ok(Arc::clone(session)),
            (None, Some(open)) => {
                let group = names::group_id(&open.group_id)?;
                let member = names::member_id(&open.member_id)?;
                let session =
                    self.shares.open_session(&self.client.caller, group, member, open.number, ShareStart::Earliest)?;
                Ok(Arc::clone(self.session.insert(Arc::new(session))))
            }
            (None, None) | (Some(_), Some(_)) => {
                Err(RequestError::invalid("the first request of a stream must have `open`, and no other one may"))
            }
        }
    }

    fn on_applied(&mut self, request: AppliedRequest) -> Option<VectoredMessage> {
        let AppliedRequest { id, session, acknowledged, next_step } = request;
        let pending = match acknowledged {
            Ok(pending) => pending,
            Err(error) => return self.reject(id, error),
        };
        let head = response_head(id, session.lock_duration());
        let confirmation = async move {
            let acknowledged = v1::Acknowledged { partitions: partition_outcomes(pending.confirmed().await) };
            VectoredMessage::encode(&v1::ShareResponse {
                result: Some(ShareResult::Acknowledged(acknowledged)),
                ..head
            })
        };
        match next_step {
            NextStep::Nothing => {
                self.confirmations.push(Box::pin(confirmation));
                None
            }
            NextStep::Fetch(fetch) => {
                self.confirmations.push(Box::pin(confirmation));
                self.start_fetch(session, id, fetch)
            }
            NextStep::Close { discarded_fetch } => {
                let cancelled_fetch = self.end();
                // The task releases the records also if the client does not wait for the response.
                let closed = tokio::spawn(async move { session.close(discarded_fetch).await });
                self.last = Some(Box::pin(async move { Ok(tokio::join!(confirmation, closed).0) }));
                cancelled_fetch
            }
        }
    }

    /// Starts a fetch. Returns its response if it need not wait.
    fn start_fetch(&mut self, session: Arc<ShareSession>, id: u64, fetch: ShareFetch) -> Option<VectoredMessage> {
        let mut response = Box::pin(Arc::clone(&self.client).fetch(session, id, fetch));
        // The fetch begins in this task, so that one save has both its locks and the request's acknowledgements.
        if let Some(result) = response.as_mut().now_or_never() {
            return self.on_fetched(id, result);
        }
        self.fetch = Some(OpenFetch { id, task: AbortOnDropHandle::new(tokio::spawn(response)) });
        None
    }

    fn on_fetched(&mut self, id: u64, result: FetchResult) -> Option<VectoredMessage> {
        result.map_or_else(|error| self.reject(id, error), Some)
    }

    /// Ends the session. Returns the response to the fetch that was waiting, which has no records: the client could not
    /// acknowledge them.
    fn end(&mut self) -> Option<VectoredMessage> {
        self.inbound = None;
        self.applying = None;
        let session = self.session.take()?;
        let fetch = self.fetch.take()?;
        Some(fetch_response(&session, fetch.id, VectoredMessage::new()))
    }

    /// Does the same as [`Self::end`], with the rejection of a request as the last response.
    fn reject(&mut self, id: u64, error: RequestError) -> Option<VectoredMessage> {
        let head = response_head(id, self.session.as_ref().map_or(Duration::ZERO, |session| session.lock_duration()));
        let response = v1::ShareResponse { result: Some(ShareResult::Error(error.into())), ..head };
        self.last = Some(Box::pin(std::future::ready(Ok(VectoredMessage::encode(&response)))));
        self.end()
    }

    /// Does the same as [`Self::end`], and then fails the stream.
    fn fail(&mut self, status: Status) -> Option<VectoredMessage> {
        self.last = Some(Box::pin(std::future::ready(Err(status))));
        self.end()
    }
}
