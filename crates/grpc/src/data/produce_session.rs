//! Serves one Produce stream of the gRPC API. Requests are appended in the order in which they arrive, and get their
//! responses as soon as they are acknowledged, in any order.
//!
//! The task that sends the responses also reads the requests. So nothing more is read from a client that does not read
//! its responses. The bytes of open requests are limited for each stream, and for the whole broker.

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::future::BoxFuture;
use highwater_broker::Api;
use highwater_broker::access::Caller;
use highwater_broker::clients::ClientConnection;
use highwater_broker::produce::{Acks, InTransaction, ProduceRequest, ProduceResult, ProduceTo, Produced};
use highwater_broker::requests::{CompletedProduceRequest, OpenProduceRequest, OpenProduceRequests};
use highwater_proto::vectored::VectoredMessage;
use highwater_proto::{Inbound, PartitionKey, topic_id_bytes, v1};
use highwater_security::QuotaKey;
use highwater_types::{LeaderEpoch, Offset, TimestampMs, TopicPartition, TransactionalId};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tonic::Status;

use crate::data::context::DataContext;
use crate::data::error::{batch_fault, invalid, to_wire};
use crate::data::quota_pause::QuotaPause;
use crate::layers::budget_wait::wait_in_task;

/// The timeout of a request that states none.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Memory that a request takes in addition to its records, as an estimate. It counts against the same limits.
const OVERHEAD_BYTES: usize = 512;

/// The parts of a request on which its response depends.
struct ResponseContext {
    request_id: u64,
    /// False with `acks=none`.
    wants_response: bool,
}

/// A request that was read.
struct ReceivedRequest {
    request: v1::ProduceRequest,
    arrived: Instant,
    bytes: usize,
}

/// A request that waits for its share of the broker's produce budget. Nothing more is read from the stream meanwhile.
struct ThrottledRequest {
    received: ReceivedRequest,
    permit: BoxFuture<'static, Option<OwnedSemaphorePermit>>,
}

struct ProduceSession {
    data: Arc<DataContext>,
    caller: Caller,
    activity: ClientConnection,
    /// `None`: the client sends nothing more, or the broker stops.
    inbound: Option<Inbound<v1::ProduceRequest>>,
    throttled: Option<ThrottledRequest>,
    /// Nothing is read while the client has used up its quota.
    quota_pause: QuotaPause,
    open: OpenProduceRequests<ResponseContext>,
    /// The error that broke the stream. The stream ends with it once all open requests have their responses.
    broken: Option<Status>,
}

enum Event {
    /// The request with this token gets a response.
    Completed(u64),
    /// The throttled request has its share of the budget.
    Permit(Option<OwnedSemaphorePermit>),
    Message(Result<Option<v1::ProduceRequest>, Status>),
    /// The client may send again, after it had used up its quota.
    QuotaPauseOver,
    Stopping,
}

/// Returns the responses to the requests of `inbound`.
pub(crate) fn produce(
    data: Arc<DataContext>,
    caller: Caller,
    activity: ClientConnection,
    inbound: Inbound<v1::ProduceRequest>,
) -> impl Stream<Item = Result<VectoredMessage, Status>> + Send {
    let open = OpenProduceRequests::default();
    let quota_pause = QuotaPause::new(&data, &caller, QuotaKey::ProducerByteRate);
    let session = ProduceSession {
        data,
        caller,
        activity,
        inbound: Some(inbound),
        throttled: None,
        quota_pause,
        open,
        broken: None,
    };
    futures::stream::unfold(session, |mut session| async move {
        let reply = session.next_response().await?;
        Some((reply.map(|response| VectoredMessage::encode(&response)), session))
    })
}

impl ProduceSession {
    /// Serves the stream until there is a response to send. Returns `None` at the end of the stream.
    async fn next_response(&mut self) -> Option<Result<v1::ProduceResponse, Status>> {
        loop {
            if self.inbound.is_none() && self.throttled.is_none() && self.open.is_empty() {
                return self.broken.take().map(Err);
            }
            let response = match self.next_event().await {
                Event::Completed(token) => self.on_response(token),
                Event::Permit(permit) => match self.throttled.take() {
                    Some(throttled) => self.append(throttled.received, permit).await,
                    None => None,
                },
                Event::Message(Ok(Some(request))) => self.on_request(request).await,
                Event::Message(Ok(None)) => {
                    self.inbound = None;
                    None
                }
                Event::Message(Err(status)) => {
                    self.inbound = None;
                    self.broken = Some(status);
                    None
                }
                Event::QuotaPauseOver => None,
                Event::Stopping => {
                    self.inbound = None;
                    self.throttled = None;
                    None
                }
            };
            if let Some(response) = response {
                return Some(Ok(response));
            }
        }
    }

    async fn next_event(&mut self) -> Event {
        let may_read = self.throttled.is_none()
            && !self.quota_pause.is_on()
            && self.open.bytes() < self.data.limits.produce_stream_bytes_max;
        let takes_requests = self.inbound.is_some() || self.throttled.is_some();
        let throttled = self.throttled.as_mut().map(|throttled| &mut throttled.permit);
        let inbound = self.inbound.as_mut().filter(|_| may_read);
        tokio::select! {
            biased;
            token = self.open.wait_for_response() => Event::Completed(token),
            () = self.data.stopping.cancelled(), if takes_requests => Event::Stopping,
            permit = async { match throttled {
                Some(permit) => permit.await,
                None => std::future::pending().await,
            } } => Event::Permit(permit),
            () = self.quota_pause.wait_until_over(&self.data, &self.caller),
                if self.quota_pause.is_on() => Event::QuotaPauseOver,
            message = async { match inbound {
                Some(inbound) => inbound.message().await,
                None => std::future::pending().await,
            } } => Event::Message(message),
        }
    }

    /// Appends the records of a request, if the broker's produce budget has room. Otherwise throttles the stream.
    async fn on_request(&mut self, request: v1::ProduceRequest) -> Option<v1::ProduceResponse> {
        let record_bytes: usize = request.partitions.iter().map(|to| to.records.len()).sum();
        request.partitions.iter().for_each(|to| self.activity.note_produced(&to.records));
        self.quota_pause.charge(&self.data, &self.caller, record_bytes);
        let bytes = record_bytes + OVERHEAD_BYTES;
        let received = ReceivedRequest { request, arrived: Instant::now(), bytes };
        if let Some(permit) = self.data.records.produce_budget.try_acquire(bytes) {
            return self.append(received, Some(permit)).await;
        }
        self.data.metrics.produce_throttled.inc();
        let budget = self.data.records.produce_budget.clone();
        let permit = Box::pin(async move {
            loop {
                let budget = budget.clone();
                if let Some(permit) = wait_in_task(async move { budget.acquire(bytes).await }).await {
                    return permit;
                }
            }
        });
        self.throttled = Some(ThrottledRequest { received, permit });
        None
    }

    /// Appends the records of a request. Returns the response only if the request is rejected as a whole.
    async fn append(
        &mut self,
        received: ReceivedRequest,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Option<v1::ProduceResponse> {
        let ReceivedRequest { request, arrived, bytes } = received;
        let request_id = request.request_id;
        let timeout_ms = request.timeout_ms;
        let limits = &self.data.limits;
        let token = self.open.next_token();
        let request = match decode(token, &self.caller, arrived, request, limits.partitions_per_request_max) {
            Ok(request) => request,
            Err(error) => {
                self.data.metrics.rejected(Api::Produce, error.error_code());
                return Some(v1::ProduceResponse { request_id, partitions: Vec::new(), error: Some(error) });
            }
        };
        let timeout = match timeout_ms {
            0 => TIMEOUT_DEFAULT,
            ms => Duration::from_millis(ms.min(limits.wait_ms_max).into()),
        };
        let context = ResponseContext { request_id, wants_response: request.acks != Acks::None };
        let pending = self.data.records.produce(request, permit, self.open.responses()).await;
        // The timeout limits the wait for the in-sync replicas. So it begins after the append.
        let deadline = Instant::now() + timeout;
        self.open.add(OpenProduceRequest { pending, bytes, arrived, deadline, context });
        None
    }

    /// Returns the response to a completed request, if the client wants one.
    fn on_response(&mut self, token: u64) -> Option<v1::ProduceResponse> {
        let CompletedProduceRequest { context, took, results } = self.open.remove_completed(token)?;
        self.data.metrics.produce_took.record(took);
        for (tp, error) in results.iter().filter_map(|(tp, result)| Some((*tp, result.as_ref().err()?))) {
            self.activity.note_partition_error(&self.data.partitions.image(), tp, error);
        }
        context.wants_response.then(|| {
            let partitions = results.into_iter().map(|(tp, result)| self.encode_result(tp, result)).collect();
            v1::ProduceResponse { request_id: context.request_id, partitions, error: None }
        })
    }

    fn encode_result(&self, tp: TopicPartition, result: ProduceResult) -> v1::ProducePartitionResult {
        let without_result = v1::ProducePartitionResult {
            topic_id: topic_id_bytes(tp.topic),
            partition: tp.partition.get(),
            base_offset: -1,
            log_append_time_ms: TimestampMs::NONE.get(),
            log_start_offset: -1,
            leader_epoch: LeaderEpoch::NONE.get(),
            error: None,
            fault: None,
            is_duplicate: false,
        };
        match result {
            Ok(Produced { base_offset, append_time, log_start, leader_epoch, is_duplicate }) => {
                v1::ProducePartitionResult {
                    is_duplicate,
                    base_offset: Offset::get(base_offset),
                    log_append_time_ms: append_time.unwrap_or(TimestampMs::NONE).get(),
                    log_start_offset: log_start.get(),
                    leader_epoch: leader_epoch.get(),
                    ..without_result
                }
            }
            Err(error) => {
                self.data.metrics.rejected(Api::Produce, error.code());
                let fault = batch_fault(&error);
                let error = to_wire(&error, &self.data.partitions.image());
                v1::ProducePartitionResult { error: Some(error), fault, ..without_result }
            }
        }
    }
}

fn decode(
    token: u64,
    caller: &Caller,
    arrived: Instant,
    request: v1::ProduceRequest,
    partitions_max: usize,
) -> Result<ProduceRequest, v1::Error> {
    let acks = match v1::Acks::try_from(request.acks) {
        Ok(v1::Acks::None) => Acks::None,
        Ok(v1::Acks::Leader) => Acks::Leader,
        Ok(v1::Acks::All | v1::Acks::Unspecified) => Acks::All,
        Err(_) => return Err(invalid(format!("acks can't be {}", request.acks))),
    };
    if request.partitions.len() > partitions_max {
        let asked = request.partitions.len();
        return Err(invalid(format!("{asked} partitions in one request; at most {partitions_max} are allowed")));
    }
    let mut partitions = Vec::with_capacity(request.partitions.len());
    for to in request.partitions {
        let partition = to.topic_partition()?;
        partitions.push(ProduceTo {
            partition,
            leader_epoch: LeaderEpoch::new(to.leader_epoch),
            records: to.records,
            // The records may be a small part of a larger network buffer, which the log would keep as a whole.
            may_keep: false,
        });
    }
    let transaction = match request.transactional_id {
        text if text.is_empty() => None,
        text => {
            let id = TransactionalId::new(text).map_err(|error| invalid(error.to_string()))?;
            Some(InTransaction { id, joins: true })
        }
    };
    Ok(ProduceRequest { token, caller: caller.clone(), arrived, acks, transaction, partitions })
}
