//! The calls `Publish` and `PublishStream`: hand records to producers, and report what became of each.

use std::collections::VecDeque;

use bytes::Bytes;
use highwater_client::{Acks, Delivery, ErrorCode, Operation, PartitionId, ProduceError, RecordMetadata, TopicRef};
use highwater_limits::Charge;
use highwater_proto::v1;
use highwater_security::ShareOwner;
use prost::Message as _;
use tokio::runtime::Handle;

use crate::caller::Caller;
use crate::error::{IntoError as _, invalid};
use crate::state::GatewayState;
use crate::{idempotent, publisher, wire};

/// The records of a request that producers have accepted, in the request's order. The outcome of each may still be
/// unknown.
pub(crate) enum Accepted {
    Sent(SentRecords),
    /// The request has a publish token or a publisher id, and the outcome of each record is known.
    Stored(StoredRequest),
}

/// A request whose writes have ended.
#[derive(Default)]
pub(crate) struct StoredRequest {
    /// The outcome of each record, in the request's order.
    pub results: Vec<v1::PublishResult>,
    /// True if it was stored before this call.
    pub before: bool,
    /// The publish token for the next request. Empty if there is none.
    pub next_token: Bytes,
}

/// The records of one request in a shared producer. They count against their user's share of its buffer until all
/// outcomes are known, also if the call is cancelled.
pub(crate) struct SentRecords {
    deliveries: Vec<Result<Delivery, v1::Error>>,
    charge: Option<Charge<ShareOwner>>,
}

impl SentRecords {
    /// Waits until the outcome of every record is known.
    async fn settle(mut self) -> Vec<v1::PublishResult> {
        let mut results = Vec::with_capacity(self.deliveries.len());
        for accepted in &mut self.deliveries {
            results.push(match accepted {
                Ok(delivery) => delivery.await.map_or_else(undelivered, |metadata| stored_at(&metadata)),
                Err(error) => failed(error.clone()),
            });
        }
        self.charge = None;
        results
    }
}

impl Drop for SentRecords {
    fn drop(&mut self) {
        let (Some(charge), Ok(runtime)) = (self.charge.take(), Handle::try_current()) else { return };
        let deliveries = std::mem::take(&mut self.deliveries);
        runtime.spawn(async move {
            for delivery in deliveries.into_iter().flatten() {
                // The call was cancelled, so the outcome is not reported.
                let _ = delivery.await;
            }
            drop(charge);
        });
    }
}

/// Limits the error messages of one response, all together. Most gRPC clients accept responses of up to 4 MiB. The
/// response must arrive, because it says which records are stored.
const MESSAGES_BYTES_MAX: usize = 1 << 20;

/// The most that a producer's buffer counts for a record, beyond its key, value and headers.
const RECORD_OVERHEAD_BYTES: usize = 36;
/// The memory for the outcome of one record: while it is awaited, and in the response.
pub(crate) const RESULT_BYTES: usize = size_of::<Result<Delivery, v1::Error>>() + size_of::<v1::PublishResult>();

/// Fails if the request has no records, or if the client may not write to its topic.
pub(crate) fn check(caller: &Caller, request: &v1::PublishRequest) -> Result<(), v1::Error> {
    if request.records.is_empty() {
        return Err(invalid("a publish request needs at least one record"));
    }
    caller.check_topic(Operation::Write, &request.topic)
}

/// Hands the records of a request to the producer, in order. Waits while the user has its share of the buffer.
/// `failed_before` is the lowest sequence number of the request's publisher that has failed on the same stream.
pub(crate) async fn accept(
    state: &GatewayState,
    caller: &Caller,
    request: v1::PublishRequest,
    failed_before: Option<u64>,
) -> Result<Accepted, v1::Error> {
    check(caller, &request)?;
    caller.auto_create_topic(&request.topic).await;
    if !request.publish_token.is_empty() {
        return Box::pin(idempotent::publish(state, caller, &request)).await.map(Accepted::Stored);
    }
    if !request.publisher_id.is_empty() {
        return Box::pin(publisher::publish(state, caller, &request, failed_before)).await.map(Accepted::Stored);
    }
    if request.sequence != 0 {
        return Err(invalid("a sequence needs a publisher_id; without one, a repeated request is stored again"));
    }
    let acks = wire::parse_acks(request.acks)?;
    let producer = &state.producer(acks).await?.producer;
    state.find_topic(&request.topic).await?;
    let client = state.node_client().await?;
    let charge = Some(charge_buffer(state, caller, acks, &request).await?);
    let mut sent = SentRecords { deliveries: Vec::with_capacity(request.records.len()), charge };
    let topic = TopicRef::from(request.topic);
    let partitions: Vec<_> = request.records.iter().map(|record| record.partition.unwrap_or(0)).collect();
    let mut waiting: VecDeque<_> =
        request.records.into_iter().map(|record| wire::to_producer_record(&topic, record)).collect();
    // The producer waits a moment for a missing topic or partition. The other records do not wait again.
    let mut missing: Option<v1::Error> = None;
    loop {
        if missing.is_none() {
            let accepted = producer.send_without_waiting(&mut waiting);
            sent.deliveries.extend(accepted.into_iter().map(|accepted| accepted.map_err(|error| error.into_error())));
        }
        let Some(record) = waiting.pop_front() else { return Ok(Accepted::Sent(sent)) };
        let is_known = || {
            let partition = PartitionId::new(partitions[sent.deliveries.len()]);
            client.metadata().topic(topic.as_str()).is_some_and(|topic| topic.partition(partition).is_some())
        };
        let accepted = match missing.as_ref().filter(|_| !is_known()) {
            Some(error) => Err(error.clone()),
            None => producer.send(record).await.map_err(|error| error.into_error()),
        };
        if let Err(error) = &accepted
            && matches!(error.error_code(), ErrorCode::UnknownTopic | ErrorCode::UnknownPartition)
        {
            missing = Some(error.clone());
        }
        sent.deliveries.push(accepted);
    }
}

/// Charges the caller for the batches and the results of a request. Waits while it has its share of the buffer.
pub(crate) async fn charge_buffer(
    state: &GatewayState,
    caller: &Caller,
    acks: Acks,
    request: &v1::PublishRequest,
) -> Result<Charge<ShareOwner>, v1::Error> {
    let share = state.producer(acks).await?.buffer.share(caller.share_owner());
    let bytes = request.encoded_len() + request.records.len() * (RECORD_OVERHEAD_BYTES + RESULT_BYTES);
    share.wait_for_room(bytes).await;
    Ok(share.charge(bytes))
}

/// A request whose response is still to come.
pub(crate) struct Publishing {
    correlation_id: u64,
    topic: String,
    accepted: Result<Accepted, v1::Error>,
}

impl Publishing {
    /// Waits until `accept` has taken the records of the request, or has rejected it.
    pub async fn begin<F>(request: v1::PublishRequest, accept: impl FnOnce(v1::PublishRequest) -> F) -> Self
    where
        F: Future<Output = Result<Accepted, v1::Error>>,
    {
        Self { correlation_id: request.correlation_id, topic: request.topic.clone(), accepted: accept(request).await }
    }

    /// Waits until the outcome of every record is known, and notes a failure for the client.
    pub async fn respond(self, caller: &Caller) -> v1::PublishResponse {
        let Self { correlation_id, topic, accepted } = self;
        let response = match accepted {
            Ok(accepted) => accepted.respond(correlation_id).await,
            Err(error) => v1::PublishResponse { correlation_id, error: Some(error), ..Default::default() },
        };
        if let Some(error) = &response.error {
            caller.note_error(&topic, error);
        }
        response
    }
}

impl Accepted {
    /// Waits until the outcome of every record is known. Returns one result for each.
    async fn respond(self, correlation_id: u64) -> v1::PublishResponse {
        let StoredRequest { mut results, before, next_token } = match self {
            Self::Sent(sent) => StoredRequest { results: sent.settle().await, ..StoredRequest::default() },
            Self::Stored(stored) => stored,
        };
        let error = failure(&results);
        bound_messages(&mut results, MESSAGES_BYTES_MAX);
        v1::PublishResponse { correlation_id, results, error, is_duplicate: before, publish_token: next_token }
    }
}

/// Clears the messages of later errors if all messages together are longer than `bytes_max`. The error codes stay.
fn bound_messages(results: &mut [v1::PublishResult], mut bytes_max: usize) {
    for error in results.iter_mut().filter_map(|result| result.error.as_mut()) {
        match bytes_max.checked_sub(error.message.len()) {
            Some(left) => bytes_max = left,
            None => error.message.clear(),
        }
    }
}

pub(crate) fn stored_at(at: &RecordMetadata) -> v1::PublishResult {
    v1::PublishResult {
        error: None,
        partition_unknown: false,
        partition: at.partition.get(),
        offset: at.offset.map(|offset| offset.get()),
        timestamp_ms: at.timestamp.get(),
    }
}

fn undelivered(error: ProduceError) -> v1::PublishResult {
    let partition = error.partition.map_or(0, |partition| partition.get());
    v1::PublishResult { partition, partition_unknown: error.partition.is_none(), ..failed(error.into_error()) }
}

fn failed(error: v1::Error) -> v1::PublishResult {
    v1::PublishResult { error: Some(error), partition_unknown: true, partition: 0, offset: None, timestamp_ms: -1 }
}

/// The error of a request as a whole, or `None` if all of its records are stored. It is the first record's error. If
/// other records are or may be stored, the outcome is unknown: sending the whole request again may duplicate them.
pub(crate) fn failure(results: &[v1::PublishResult]) -> Option<v1::Error> {
    let mut failures = results.iter().filter_map(|result| result.error.as_ref());
    let mut error = failures.next()?.clone();
    let failed = 1 + failures.clone().count();
    if results.len() > 1 {
        error.message = format!("{failed} of {} records failed; the first: {}", results.len(), error.message);
    }
    error.outcome_unknown |= failed < results.len() || failures.any(|failure| failure.outcome_unknown);
    Some(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ok() -> v1::PublishResult {
        v1::PublishResult { error: None, partition_unknown: false, partition: 1, offset: Some(4), timestamp_ms: 0 }
    }

    fn bad(code: ErrorCode) -> v1::PublishResult {
        failed(v1::Error::new(code, "why"))
    }

    #[test]
    fn a_response_about_many_failures_stays_small_and_complete() {
        let mut results = vec![bad(ErrorCode::InvalidRecord); 5];
        bound_messages(&mut results, 7);
        let told =
            |result: &v1::PublishResult| result.error.as_ref().map(|error| (error.error_code(), error.message.len()));
        let lengths: Vec<_> = results.iter().filter_map(told).collect();
        let of = |length| (ErrorCode::InvalidRecord, length);
        assert_eq!(lengths, [of(3), of(3), of(0), of(0), of(0)]);
    }

    #[test]
    fn a_request_fails_if_any_of_its_records_does() {
        assert_eq!(failure(&[ok(), ok()]), None);
        let error = failure(&[ok(), bad(ErrorCode::RecordTooLarge), bad(ErrorCode::NotEnoughReplicas)]).unwrap();
        assert_eq!(error.error_code(), ErrorCode::RecordTooLarge);
        assert!(error.message.contains("2 of 3"), "{}", error.message);
    }

    #[test]
    fn the_outcome_is_known_only_if_no_record_is_or_may_be_stored() {
        let known = failure(&[bad(ErrorCode::RecordTooLarge), bad(ErrorCode::NotEnoughReplicas)]).unwrap();
        assert!(!known.outcome_unknown);
        assert!(failure(&[bad(ErrorCode::RecordTooLarge), ok()]).unwrap().outcome_unknown);
        let late = failure(&[bad(ErrorCode::RecordTooLarge), bad(ErrorCode::RequestTimedOut)]).unwrap();
        assert!(late.outcome_unknown);
    }
}
