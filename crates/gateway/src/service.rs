//! The gRPC calls: admits them, and runs the tasks of streams.
//!
//! **Invariant**: a call takes one of the slots that all clients share only after its client was authorized.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use highwater_limits::ByteShare;
use highwater_proto::v1;
use highwater_proto::v1::records_server::Records;
use highwater_security::{Operation, QuotaKey, ShareOwner};
use highwater_types::ErrorCode;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Request, Response, Status, Streaming};

use crate::availability::ResponseStream;
use crate::caller::Caller;
use crate::error::{ending, invalid, status};
use crate::publish::{self, Accepted, Publishing};
use crate::publisher::{self, FailedRequests};
use crate::read::Reading;
use crate::request_budget::RequestShare;
use crate::responses::{Responses, responses};
use crate::state::GatewayState;
use crate::subscribe;
use crate::{idempotent, trace_context, work};

/// The request that joins a group may take this long to arrive.
const JOIN_WAIT: Duration = Duration::from_secs(10);

pub(crate) struct Service {
    state: Arc<GatewayState>,
    joins_traces: bool,
}

impl Service {
    pub fn new(state: Arc<GatewayState>, joins_traces: bool) -> Self {
        Self { state, joins_traces }
    }

    /// Returns the share of the memory for readers that the sender of `call` has.
    pub fn read_memory<T>(&self, call: &Request<T>) -> ByteShare<ShareOwner> {
        self.state.read_memory.share(self.state.caller(call).share_owner())
    }

    /// Admits and runs a call that prepares for publishing to a topic.
    async fn call_as_writer<T>(
        &self,
        caller: &Caller,
        topic: &str,
        call: impl Future<Output = Result<T, v1::Error>> + Unpin,
    ) -> Result<T, Status> {
        caller.check_topic(Operation::Write, topic).map_err(status)?;
        let _slot = self.state.admit_call(caller).map_err(status)?;
        caller.auto_create_topic(topic).await;
        let result = self.state.availability.guard(call).await?;
        result.inspect_err(|error| caller.note_error(topic, error)).map_err(status)
    }
}

#[tonic::async_trait]
impl Records for Service {
    async fn publish(&self, request: Request<v1::PublishRequest>) -> Result<Response<v1::PublishResponse>, Status> {
        let caller = self.state.caller(&request);
        let (metadata, extensions, mut request) = request.into_parts();
        publish::check(&caller, &request).map_err(status)?;
        let _slot = self.state.admit_call(&caller).map_err(status)?;
        let mut share = RequestShare::new(&extensions, &caller);
        self.state.requests.cover(&mut share, &request).map_err(status)?;
        caller.charge_call(QuotaKey::ProducerByteRate, &request).await.map_err(status)?;
        if self.joins_traces {
            trace_context::pass_on(&metadata, &mut request);
        }
        let publish = pin!(async {
            let accept = |request| publish::accept(&self.state, &caller, request, None);
            Publishing::begin(request, accept).await.respond(&caller).await
        });
        let response = self.state.availability.guard(publish).await?;
        match response.error {
            Some(error) => Err(status(error)),
            None => Ok(Response::new(response)),
        }
    }

    type PublishStreamStream = ResponseStream<v1::PublishResponse>;

    async fn publish_stream(
        &self,
        request: Request<Streaming<v1::PublishRequest>>,
    ) -> Result<Response<Self::PublishStreamStream>, Status> {
        self.state.check_serving().map_err(status)?;
        let (responses, out) = responses();
        let caller = self.state.caller(&request);
        if caller.may_write_any_topic() {
            responses.hold(self.state.admit_stream(&caller).map_err(status)?);
        }
        let (accepted, to_settle) = mpsc::channel(self.state.limits.stream_requests_max);
        let state = Arc::clone(&self.state);
        tokio::spawn(accept_requests(state, caller.clone(), request, accepted, responses.clone()));
        tokio::spawn(serve_requests(caller, to_settle, responses));
        Ok(Response::new(self.state.availability.guard_stream(out)))
    }

    async fn get_publish_token(
        &self,
        request: Request<v1::GetPublishTokenRequest>,
    ) -> Result<Response<v1::GetPublishTokenResponse>, Status> {
        let caller = self.state.caller(&request);
        let v1::GetPublishTokenRequest { topic, unused_token } = request.get_ref();
        let token = Box::pin(idempotent::new_token(&self.state, topic, unused_token));
        Ok(Response::new(v1::GetPublishTokenResponse {
            publish_token: self.call_as_writer(&caller, topic, token).await?,
        }))
    }

    async fn get_publisher(
        &self,
        request: Request<v1::GetPublisherRequest>,
    ) -> Result<Response<v1::GetPublisherResponse>, Status> {
        let caller = self.state.caller(&request);
        let v1::GetPublisherRequest { topic, publisher_id } = request.get_ref();
        let found = Box::pin(publisher::last_sequence(&self.state, &caller, publisher_id, topic));
        let last_sequence = self.call_as_writer(&caller, topic, found).await?;
        Ok(Response::new(v1::GetPublisherResponse { last_sequence }))
    }

    type ReadStream = ResponseStream<v1::ReadResponse>;

    async fn read(&self, request: Request<v1::ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let caller = self.state.caller(&request);
        caller.check_topic(Operation::Read, &request.get_ref().topic).map_err(status)?;
        let (responses, out) = responses();
        let (slot, client) = self.state.admit_reader(&caller).await.map_err(status)?;
        let memory = Arc::clone(&slot.memory);
        responses.hold(slot);
        let topic = request.get_ref().topic.clone();
        caller.auto_create_topic(&topic).await;
        let reading = pin!(Reading::open(&client, caller.clone(), memory, request.into_inner(), &self.state.limits));
        let reading = self.state.availability.guard(reading).await?;
        let reading = reading.inspect_err(|error| caller.note_error(&topic, error)).map_err(status)?;
        let state = Arc::clone(&self.state);
        tokio::spawn(async move {
            let ended = tokio::select! {
                biased;
                () = state.ending.cancelled() => Err(ending()),
                () = responses.client_gone() => return,
                ended = send_records(reading, &responses) => ended,
            };
            responses.end(ended);
        });
        Ok(Response::new(self.state.availability.guard_stream(out)))
    }

    type SubscribeStream = ResponseStream<v1::SubscribeResponse>;

    async fn subscribe(
        &self,
        request: Request<Streaming<v1::SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        self.state.check_serving().map_err(status)?;
        let (responses, out) = responses();
        let state = Arc::clone(&self.state);
        let caller = state.caller(&request);
        tokio::spawn(Box::pin(subscribe::subscribe(state, caller, request, responses)));
        Ok(Response::new(self.state.availability.guard_stream(out)))
    }

    type WorkStream = ResponseStream<v1::WorkResponse>;

    async fn work(&self, request: Request<Streaming<v1::WorkRequest>>) -> Result<Response<Self::WorkStream>, Status> {
        self.state.check_serving().map_err(status)?;
        let (responses, out) = responses();
        let caller = self.state.caller(&request);
        tokio::spawn(Box::pin(work::work(Arc::clone(&self.state), caller, request.into_inner(), responses)));
        Ok(Response::new(self.state.availability.guard_stream(out)))
    }
}

/// Returns the first request of a stream that joins a group. Fails if it does not arrive in time.
pub(crate) async fn first_request<T>(requests: &mut Streaming<T>) -> Result<Option<T>, Status> {
    let late = |_| status(invalid(format!("no request arrived within {JOIN_WAIT:?}; the first one joins")));
    timeout(JOIN_WAIT, requests.message()).await.map_err(late)?
}

/// A message that the task that reads requests passes to the task that responds to them. The last step is the end of
/// the stream.
enum PublishStep {
    Taken(Publishing),
    End(Result<(), Status>),
}

/// Reads requests in order, and hands their records to producers. Waits while too many requests are pending, and
/// while the client has used up its quota. A stream without a slot gets one with its first authorized request, and ends
/// if that does not arrive in time.
async fn accept_requests(
    state: Arc<GatewayState>,
    caller: Caller,
    call: Request<Streaming<v1::PublishRequest>>,
    taken: mpsc::Sender<PublishStep>,
    responses: Responses<v1::PublishResponse>,
) {
    let timeout = Duration::from_millis(state.limits.unauthorized_stream_timeout_ms);
    let deadline = Instant::now() + timeout;
    let mut failed = FailedRequests::default();
    let mut share = RequestShare::new(call.extensions(), &caller);
    let mut requests = call.into_inner();
    loop {
        let request = tokio::select! {
            biased;
            () = state.ending.cancelled() => {
                // The requests that were accepted before still get their responses first.
                let _ = taken.send(PublishStep::End(Err(status(ending())))).await;
                return;
            }
            () = taken.closed() => return,
            () = async { sleep_until(deadline).await }, if !responses.has_slot() => {
                let principal = &caller.identity().principal;
                let message = format!(
                    "{principal} may write to no topic, and sent no authorized request within {timeout:?}"
                );
                state.log_rejection(&caller, &message);
                Err(status(v1::Error::new(ErrorCode::TopicNotAuthorized, message)))
            }
            request = next_request(&state, &caller, &mut share, &mut requests) => request,
        };
        let step = match request {
            Ok(Some(request)) => {
                let accept =
                    |request, failed_before| accept_with_slot(&state, &caller, &responses, request, failed_before);
                tokio::select! {
                    biased;
                    publishing = Publishing::begin(request, |request| failed.track(request, accept)) => {
                        PublishStep::Taken(publishing)
                    }
                    // This aborts the request's transaction, which would stall readers of committed records.
                    () = responses.client_gone() => return,
                }
            }
            Ok(None) => PublishStep::End(Ok(())),
            Err(status) => PublishStep::End(Err(status)),
        };
        let is_last = matches!(step, PublishStep::End(_));
        if taken.send(step).await.is_err() || is_last {
            return;
        }
    }
}

/// Accepts a request of a stream. First takes a slot for the stream, if it has none and the request is authorized.
async fn accept_with_slot(
    state: &GatewayState,
    caller: &Caller,
    responses: &Responses<v1::PublishResponse>,
    request: v1::PublishRequest,
    failed_before: Option<u64>,
) -> Result<Accepted, v1::Error> {
    if !responses.has_slot() {
        publish::check(caller, &request)?;
        responses.hold(state.admit_stream(caller)?);
    }
    publish::accept(state, caller, request, failed_before).await
}

/// Returns the next request, once the client's quota allows it. Until then, HTTP/2's flow control stops the client.
async fn next_request(
    state: &GatewayState,
    caller: &Caller,
    share: &mut RequestShare,
    requests: &mut Streaming<v1::PublishRequest>,
) -> Result<Option<v1::PublishRequest>, Status> {
    state.requests.release_request(share);
    let request = requests.message().await?;
    if let Some(request) = &request {
        state.requests.cover(share, request).map_err(status)?;
        caller.wait_and_charge(QuotaKey::ProducerByteRate, request).await;
    }
    Ok(request)
}

/// Responds to requests in their order.
async fn serve_requests(
    caller: Caller,
    mut taken: mpsc::Receiver<PublishStep>,
    responses: Responses<v1::PublishResponse>,
) {
    while let Some(step) = taken.recv().await {
        let response = match step {
            PublishStep::Taken(publishing) => publishing.respond(&caller).await,
            PublishStep::End(ended) => return responses.end_with(ended),
        };
        if responses.send(response).await.is_err() {
            return;
        }
    }
}

async fn send_records(mut reading: Reading, responses: &Responses<v1::ReadResponse>) -> Result<(), v1::Error> {
    let mut heartbeat = v1::ReadResponse { resume_token: reading.resume_token(), ..Default::default() };
    while let Some(response) = reading.next().await? {
        while !reading.wait_and_charge(&response).await? {
            if let Some(room) = responses.try_reserve() {
                room.send(heartbeat.clone());
            }
        }
        heartbeat.resume_token = response.resume_token.clone();
        if responses.send(response).await.is_err() {
            break;
        }
    }
    Ok(())
}
