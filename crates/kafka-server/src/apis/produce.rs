//! Produce requests. They are appended in the order in which they arrive, and get their responses in the same order. A
//! request begins while earlier ones still wait for their acknowledgement.
//!
//! The bytes of open requests are limited for each connection, and for the whole broker.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_broker::Api as Measured;
use highwater_broker::produce::{Acks, InTransaction, ProduceRequest as Produce, ProduceResult, ProduceTo};
use highwater_broker::quotas::measure_time;
use highwater_broker::requests::{CompletedProduceRequest, OpenProduceRequest, OpenProduceRequests};
use highwater_metadata::ClusterImage;
use highwater_record::{BatchError, RecordProblem};
use highwater_replica::partition::PartitionError;
use highwater_security::{Operation, QuotaKey};
use highwater_types::{LeaderEpoch, RequestError, TimestampMs, TopicId, TopicPartition, TransactionalId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_request::TopicProduceData;
use kafka_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, TopicProduceResponse,
};
use kafka_protocol::messages::{ApiKey, ProduceRequest, ProduceResponse};
use kafka_protocol::protocol::StrBytes;
use tokio::time::Instant;

use super::metadata::node_id;
use super::{Call, CloseConnection, KnownErrors, ResponseBytes, decode, topics};
use crate::error::{self, Responder};
use crate::known_errors;
use crate::layout::{Layout, array, blob, int16, int32, text, uuid};
use crate::listener::KafkaListener;
use crate::reply;

/// First version in which a partition's first records add it to the transaction (KIP-890). Clients of earlier versions
/// add it before.
const JOINS_TRANSACTIONS: i16 = 12;
/// First version whose clients know the error that only an abort can follow (`TRANSACTION_ABORTABLE`).
const KNOWS_ABORTABLE: i16 = 11;

pub(crate) const LAYOUT: Layout = Layout {
    flexible: 9,
    fields: &[text(), int16(), int32(), array(&[text().until(12), uuid().since(13), array(&[int32(), blob()])])],
};
pub(super) const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
    retry: ResponseError::NotLeaderOrFollower,
    errors: &[
        ResponseError::NotLeaderOrFollower,
        ResponseError::UnknownTopicOrPartition,
        ResponseError::UnknownTopicId,
        ResponseError::RequestTimedOut,
        ResponseError::NotEnoughReplicas,
        ResponseError::NotEnoughReplicasAfterAppend,
        ResponseError::KafkaStorageError,
        ResponseError::CorruptMessage,
        ResponseError::MessageTooLarge,
        ResponseError::RecordListTooLarge,
        ResponseError::InvalidRecord,
        ResponseError::InvalidTimestamp,
        ResponseError::InvalidTopicException,
        ResponseError::InvalidRequiredAcks,
        ResponseError::InvalidRequest,
        ResponseError::UnsupportedForMessageFormat,
        ResponseError::UnsupportedCompressionType,
        ResponseError::OutOfOrderSequenceNumber,
        ResponseError::DuplicateSequenceNumber,
        ResponseError::UnknownProducerId,
        ResponseError::InvalidProducerEpoch,
        ResponseError::InvalidProducerIdMapping,
        ResponseError::InvalidTxnState,
        ResponseError::TransactionAbortable,
    ],
};
/// First version that names topics by id.
const BY_ID: i16 = 13;
/// First version in which an error says who leads the partition.
const LEADER_HINTS: i16 = 10;
/// First version in which an error names the records that are invalid (KIP-467).
const RECORD_ERRORS: i16 = 8;
/// Memory that a request takes in addition to its bytes, as an estimate. It counts against the connection's limit.
const OVERHEAD_BYTES: usize = 512;

/// Where the result of a partition comes from.
enum PartitionOutcome {
    /// From the broker. The number is the partition's index among the results.
    FromBroker(usize),
    /// The partition was rejected before the broker was asked.
    Rejected(Rejection),
}

/// An error, and the message for the client.
type Rejection = (ResponseError, Option<String>);

/// A topic of a request, without its records. The partitions are in the order of the request, by their index.
struct RequestedTopic {
    topic: TopicProduceData,
    partitions: Vec<(i32, PartitionOutcome)>,
}

/// The state that is kept for a request until it gets a response.
struct PendingRequest {
    call: Call,
    acks: Acks,
    /// In the order of the request.
    topics: Vec<RequestedTopic>,
    /// The client has to wait until then. In the past, unless the client has used up a quota.
    throttled_until: Instant,
}

/// The open produce requests of one connection.
pub(crate) struct Pipeline {
    open: OpenProduceRequests<PendingRequest>,
}

impl Pipeline {
    pub(crate) fn new() -> Self {
        Self { open: OpenProduceRequests::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns the bytes of the requests that had no response yet.
    pub(crate) fn bytes(&self) -> usize {
        self.open.bytes()
    }

    /// Begins a request: appends its records to the log. When this returns, they were appended or rejected.
    pub(crate) async fn begin_request(&mut self, mut call: Call, body: Bytes) -> Result<(), CloseConnection> {
        let body_bytes = body.len();
        let bytes = body_bytes + OVERHEAD_BYTES;
        let request: ProduceRequest = decode(ApiKey::Produce, &LAYOUT, call.version, body)?;
        call.wait_for_metadata().await?;
        let listener = Arc::clone(&call.listener);
        let api = &listener.api;
        let limits = &api.config.limits;
        let arrived = Instant::now();
        let bytes_wait = charge_bytes(&call, body_bytes);
        let acks = match request.acks {
            0 => Ok(Acks::None),
            1 => Ok(Acks::AllIfSync),
            -1 => Ok(Acks::All),
            _ => Err(ResponseError::InvalidRequiredAcks),
        };
        let transactional_id = match request.transactional_id {
            None => Ok(None),
            Some(text) => TransactionalId::new(text.as_str()).map(Some).map_err(|_| ResponseError::InvalidRequest),
        };
        let reject_all = acks.as_ref().err().or(transactional_id.as_ref().err()).map(|error| (*error, None));
        let reject_all = reject_all.or_else(|| {
            let id = transactional_id.as_ref().ok()?.as_ref()?;
            call.check_transactional_id(id.as_str()).err().map(|error| not_authorized(&call, error))
        });
        let acks = acks.unwrap_or(Acks::Leader);
        let (topics, partitions) = separate_records(&call, request.topic_data, reject_all, bytes);
        let wait_ms = u32::try_from(request.timeout_ms.max(0)).unwrap_or(0).min(limits.wait_ms_max);
        let deadline = arrived + Duration::from_millis(wait_ms.into());
        let joins = call.version >= JOINS_TRANSACTIONS;
        let transaction = transactional_id.unwrap_or_default().map(|id| InTransaction { id, joins });
        let produce = Produce {
            token: self.open.next_token(),
            caller: call.caller(),
            arrived: call.share.queued_since.unwrap_or(arrived),
            acks,
            transaction,
            partitions,
        };
        let permit = call.share.held.take_permit();
        let append = api.records.produce(produce, permit, self.open.responses());
        let (pending, spent) = measure_time(append).await;
        let wait = bytes_wait.max(call.charge_time(spent));
        call.throttle(wait);
        let context = PendingRequest { call, acks, topics, throttled_until: Instant::now() + wait };
        self.open.add(OpenProduceRequest { pending, bytes, arrived, deadline, context });
        Ok(())
    }

    /// Waits until [`next_response`](Self::next_response) may return a further one. The future can be dropped at
    /// any time.
    pub(crate) async fn wait(&mut self) {
        self.open.wait_for_response().await;
    }

    /// Returns the response to the oldest request, once it gets a response. Returns `Some(None)` if the client wants no
    /// response.
    pub(crate) fn next_response(&mut self) -> Result<Option<Option<ResponseBytes>>, CloseConnection> {
        let Some(responded) = self.open.remove_first_if_completed() else { return Ok(None) };
        let CompletedProduceRequest { context, took, results } = responded;
        context.call.listener.api.metrics.produce_took.record(took);
        context.encode_response(results).map(Some)
    }
}

/// Charges the client for the bytes of a request. Returns how long it has to wait.
fn charge_bytes(call: &Call, bytes: usize) -> Duration {
    let client = call.metered_client();
    client.map_or(Duration::ZERO, |client| client.charge(QuotaKey::ProducerByteRate, bytes, call.now()))
}

/// Counts a denial for a missing permission, and converts it.
fn not_authorized(call: &Call, error: RequestError) -> Rejection {
    call.listener.api.metrics.rejected(Measured::Produce, error.code);
    (error::from_code(Responder::Leader, error.code), Some(error.message))
}

/// Finds a topic of a request. For a name that the client may not write to, the error is the same whether the topic
/// exists or not.
fn find_topic(call: &Call, image: &ClusterImage, topic: &TopicProduceData) -> Result<TopicId, Rejection> {
    let by_id = call.version >= BY_ID;
    let found = if by_id {
        image.topic(topics::topic_id(topic.topic_id))
    } else {
        call.check_topic(Operation::Write, &topic.name).map_err(|error| not_authorized(call, error))?;
        let found = image.topic_by_name(&topic.name);
        if found.is_none() {
            call.activity().note_unknown_topic(&topic.name);
        }
        found
    };
    found.map(|topic| topic.id).ok_or((topics::unknown_topic(by_id), None))
}

/// Separates the records, which go to the broker, from what is kept until the response. With `reject_all`, no records
/// go to the broker.
fn separate_records(
    call: &Call,
    topic_data: Vec<TopicProduceData>,
    reject_all: Option<Rejection>,
    request_bytes: usize,
) -> (Vec<RequestedTopic>, Vec<ProduceTo>) {
    let image = call.listener.api.image();
    let partitions_max = call.listener.api.config.limits.partitions_per_request_max;
    let mut for_broker = Vec::new();
    let mut requested = Vec::with_capacity(topic_data.len());
    for mut topic in topic_data {
        // Copies the name. Otherwise it would keep the memory of the whole request, with all records, until the
        // response.
        topic.name = StrBytes::from_string(topic.name.to_string()).into();
        let id = reject_all.clone().map_or_else(|| find_topic(call, &image, &topic), Err);
        let mut partitions = Vec::with_capacity(topic.partition_data.len());
        for data in std::mem::take(&mut topic.partition_data) {
            let found = id.clone().and_then(|id| topics::partition(id, data.index).map_err(|error| (error, None)));
            let outcome = match found {
                Err(rejection) => PartitionOutcome::Rejected(rejection),
                Ok(_) if for_broker.len() >= partitions_max => {
                    let why = format!("at most {partitions_max} partitions are allowed in one request");
                    PartitionOutcome::Rejected((ResponseError::InvalidRequest, Some(why)))
                }
                Ok(partition) => {
                    let records = data.records.unwrap_or_default();
                    call.activity().note_produced(&records);
                    // The records are a part of the request's memory. A log that keeps them keeps all of it, so they
                    // must be nearly the whole request.
                    let may_keep = records.len() >= request_bytes - request_bytes / 8;
                    for_broker.push(ProduceTo { partition, leader_epoch: LeaderEpoch::NONE, records, may_keep });
                    PartitionOutcome::FromBroker(for_broker.len() - 1)
                }
            };
            partitions.push((data.index, outcome));
        }
        requested.push(RequestedTopic { topic, partitions });
    }
    (requested, for_broker)
}

impl PendingRequest {
    /// Returns the response, or `None` if the client wants none. Fails if records that were sent with `acks=0` were
    /// rejected: only the end of the connection can tell the client.
    fn encode_response(
        self,
        results: Vec<(TopicPartition, ProduceResult)>,
    ) -> Result<Option<ResponseBytes>, CloseConnection> {
        let Self { call, acks, topics, throttled_until } = self;
        let image = call.listener.api.image();
        for (tp, error) in results.iter().filter_map(|(tp, result)| Some((*tp, result.as_ref().err()?))) {
            call.activity().note_partition_error(&image, tp, error);
        }
        let mut results: Vec<Option<ProduceResult>> = results.into_iter().map(|(_, result)| Some(result)).collect();
        let throttle_time = throttled_until.saturating_duration_since(Instant::now());
        let throttle_time_ms = i32::try_from(throttle_time.as_millis()).unwrap_or(i32::MAX);
        let mut response = ProduceResponse::default().with_throttle_time_ms(throttle_time_ms);
        for RequestedTopic { topic, partitions } in topics {
            let mut responded = TopicProduceResponse::default().with_name(topic.name).with_topic_id(topic.topic_id);
            for (index, outcome) in partitions {
                let partition = match outcome {
                    PartitionOutcome::Rejected((error, message)) => rejected(error, message),
                    PartitionOutcome::FromBroker(n) => match results.get_mut(n).and_then(Option::take) {
                        Some(result) => encode(&call, &image, result, &mut response.node_endpoints),
                        // Can't happen: the broker returns a result for each partition.
                        None => rejected(ResponseError::UnknownServerError, None),
                    },
                };
                if acks == Acks::None && partition.error_code != error::NONE {
                    return Err(CloseConnection::Rejected(partition.error_message.unwrap_or_default().to_string()));
                }
                responded.partition_responses.push(partition.with_index(index));
            }
            response.responses.push(responded);
        }
        if acks == Acks::None {
            return Ok(None);
        }
        known_errors::replace_unknown(ApiKey::Produce, error_codes(&mut response));
        call.listener.metrics.count_errors(ApiKey::Produce, error_codes(&mut response));
        Ok(Some(vec![reply::encode_frame(call.reply_header(), &response, call.version)?]))
    }
}

fn error_codes(response: &mut ProduceResponse) -> impl Iterator<Item = &mut i16> {
    codes_of!(response: responses[partition_responses[error_code]])
}

fn rejected(error: ResponseError, message: Option<String>) -> PartitionProduceResponse {
    PartitionProduceResponse::default()
        .with_error_code(error.code())
        .with_error_message(message.map(StrBytes::from_string))
        .with_base_offset(-1)
        .with_log_append_time_ms(TimestampMs::NONE.get())
        .with_log_start_offset(-1)
}

fn encode(
    call: &Call,
    image: &ClusterImage,
    result: ProduceResult,
    endpoints: &mut Vec<NodeEndpoint>,
) -> PartitionProduceResponse {
    match result {
        Ok(produced) => PartitionProduceResponse::default()
            .with_base_offset(produced.base_offset.get())
            .with_log_append_time_ms(produced.append_time.unwrap_or(TimestampMs::NONE).get())
            .with_log_start_offset(produced.log_start.get()),
        Err(error) => {
            call.listener.api.metrics.rejected(Measured::Produce, error.code());
            let code = match topics::partition_error(image, &error, call.version >= BY_ID) {
                // A fenced producer gets PRODUCER_FENCED from coordinators, and INVALID_PRODUCER_EPOCH from leaders.
                ResponseError::ProducerFenced => ResponseError::InvalidProducerEpoch,
                ResponseError::TransactionAbortable if call.version < KNOWS_ABORTABLE => ResponseError::InvalidTxnState,
                error => error,
            };
            let mut response = rejected(code, Some(error.to_string()));
            if call.version >= RECORD_ERRORS {
                response.record_errors = record_errors(&error);
            }
            if call.version >= LEADER_HINTS {
                add_leader_hint(&call.listener, image, &error, &mut response, endpoints);
            }
            response
        }
    }
}

/// Returns the invalid records of a rejected batch (KIP-467). The client then reports these records, and does not send
/// the batch again. Clients send one batch for each partition, so only the first batch matters.
fn record_errors(error: &PartitionError) -> Vec<BatchIndexAndErrorMessage> {
    let PartitionError::Batch(BatchError::Rejected { at: 0, records }) = error else { return Vec::new() };
    let encode = |(index, problem): &(u32, RecordProblem)| {
        BatchIndexAndErrorMessage::default()
            .with_batch_index(i32::try_from(*index).unwrap_or(i32::MAX))
            .with_batch_index_error_message(Some(StrBytes::from_string(problem.to_string())))
    };
    records.named.iter().map(encode).collect()
}

/// Adds to `response` who leads the partition, if `error` says so, and that broker's address to `endpoints`.
fn add_leader_hint(
    listener: &KafkaListener,
    image: &ClusterImage,
    error: &PartitionError,
    response: &mut PartitionProduceResponse,
    endpoints: &mut Vec<NodeEndpoint>,
) {
    let Some(hint) = topics::leader_hint(listener, image, error) else { return };
    let id = node_id(hint.leader);
    response.current_leader = LeaderIdAndEpoch::default().with_leader_id(id).with_leader_epoch(hint.leader_epoch.get());
    if !endpoints.iter().any(|endpoint| endpoint.node_id == id) {
        endpoints.push(
            NodeEndpoint::default()
                .with_node_id(id)
                .with_host(StrBytes::from_string(hint.host))
                .with_port(hint.port.into())
                .with_rack(hint.rack.map(StrBytes::from_string)),
        );
    }
}
