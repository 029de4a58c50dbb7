//! ShareFetch and ShareAcknowledge: a member acquires records at a partition's leader, and acknowledges them.
//!
//! A request applies its acknowledgements first. A fetch then acquires records while they are being stored, so that a
//! busy worker waits for one save. The response leaves when both are done, as in Kafka.
//!
//! A client that has used up its quota gets no records (KIP-219), but its acknowledgements are applied.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use highwater_broker::quotas::{MeteredClient, measure_time};
use highwater_broker::share::{PartitionAcknowledgements, PendingAcknowledgements, ShareFetch, ShareFetchReply};
use highwater_security::QuotaKey;
use highwater_types::{ErrorCode, RequestError, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;

use super::request::{self, FetchFields, PartitionKey, ShareRequest};
use super::response::{Failure, ShareResponse};
use super::session::{self, CLOSING_EPOCH, KafkaShareSession};
use crate::apis::{Call, CloseConnection, ResponseBytes, topics};

/// The longest wait of a fetch that has acknowledgements, because its response confirms them. It is the default of
/// `fetch.max.wait.ms`.
const WAIT_WITH_ACKNOWLEDGEMENTS_MAX: Duration = Duration::from_millis(500);
/// Delays the response to a fetch that is rejected as a whole. Share consumers send their next fetch without a
/// back-off.
const REJECTION_DELAY: Duration = Duration::from_millis(100);
/// A throttled connection can't acknowledge, so its locks would expire. A client over its byte quota gets several short
/// throttles instead of a long one, and no records meanwhile.
const THROTTLE_MAX: Duration = Duration::from_millis(250);

/// Carries out a ShareFetch request.
pub(crate) fn fetch(call: Call, body: Bytes) -> BoxFuture<'static, Result<ResponseBytes, CloseConnection>> {
    Box::pin(run(ApiKey::ShareFetch, call, body))
}

/// Carries out a ShareAcknowledge request.
pub(crate) fn acknowledge(call: Call, body: Bytes) -> BoxFuture<'static, Result<ResponseBytes, CloseConnection>> {
    Box::pin(run(ApiKey::ShareAcknowledge, call, body))
}

async fn run(api: ApiKey, call: Call, body: Bytes) -> Result<ResponseBytes, CloseConnection> {
    let mut request = request::decode(api, call.version, body)?;
    call.wait_for_metadata().await?;
    let client = call.metered_client().filter(|_| api == ApiKey::ShareFetch);
    let charge = |bytes| {
        let charge = |client: &MeteredClient<'_>| client.charge(QuotaKey::ConsumerByteRate, bytes, call.now());
        client.as_ref().map_or(Duration::ZERO, charge)
    };
    if let (Some(fetch), Some(client)) = (&mut request.fetch, &client) {
        fetch.max_bytes = fetch.max_bytes.min(client.fetch_bytes_max().max(1));
        // The quota can last longer than the throttle, and other connections of the client use it too.
        if !charge(0).is_zero() {
            fetch.max_records = 0;
        }
    }
    let (response, spent) = measure_time(Box::pin(respond(&call, &request))).await;
    response.errors().for_each(|error| call.listener.metrics.count_error(api, error.code()));
    let record_bytes = response.record_bytes();
    call.activity().note_acquired(record_bytes);
    let throttle_time_ms = call.throttle(charge(record_bytes).min(THROTTLE_MAX).max(call.charge_time(spent)));
    Ok(response.encode(call.reply_header(), api, call.version, throttle_time_ms)?)
}

async fn respond(call: &Call, request: &ShareRequest) -> ShareResponse {
    let mut response = ShareResponse::default();
    let failure = match session::begin_request(call, request) {
        Ok(session) => {
            let served = serve(call, &session, request, &mut response).await;
            if request.epoch == CLOSING_EPOCH {
                session.locks.close(None).await;
            }
            served.err().map(Failure::from)
        }
        Err(failure) => Some(failure),
    };
    let Some(failure) = failure else { return response };
    let max_wait = request.fetch.as_ref().map_or(Duration::ZERO, |fetch| fetch.max_wait);
    match failure.error {
        // The client opens a new session, and need not wait for that.
        ResponseError::ShareSessionNotFound | ResponseError::InvalidShareSessionEpoch => {}
        ResponseError::ShareSessionLimitReached => pause(call, max_wait).await,
        _ => pause(call, max_wait.min(REJECTION_DELAY)).await,
    }
    let mut rejection = ShareResponse::default();
    rejection.failure = Some(failure);
    rejection
}

/// Applies the acknowledgements of a request, fetches, and adds the results to `response`.
async fn serve(
    call: &Call,
    session: &KafkaShareSession,
    request: &ShareRequest,
    response: &mut ShareResponse,
) -> Result<(), RequestError> {
    response.lock_duration = session.locks.lock_duration();
    let pending = apply_acknowledgements(call, session, request, response).await?;
    let wait_max = if pending.is_some() { WAIT_WITH_ACKNOWLEDGEMENTS_MAX } else { Duration::MAX };
    let confirmed = OptionFuture::from(pending.map(PendingAcknowledgements::confirmed));
    // A request for no records is not passed on. Its member may still work on records, and the first fetch of a
    // session would end their locks.
    let fields = request
        .fetch
        .as_ref()
        .filter(|fetch| fetch.max_records > 0 && fetch.max_bytes > 0 && request.epoch != CLOSING_EPOCH);
    let fetched = OptionFuture::from(fields.map(|fields| acquire(call, session, fields, wait_max)));
    let (fetched, confirmed) = tokio::join!(fetched, confirmed);
    for (partition, result) in confirmed.unwrap_or_default() {
        response.add_acknowledged(call, key_of(partition), result);
    }
    // The memory share of the records ends here. The connection takes its own for the encoded response.
    for (partition, result) in fetched.transpose()?.into_iter().flat_map(|reply| reply.partitions) {
        response.add_fetched(call, key_of(partition), result);
    }
    Ok(())
}

/// Passes the well-formed acknowledgements to the broker, and adds the results of all others to `response`. Returns
/// `None` if there is nothing to confirm.
async fn apply_acknowledgements(
    call: &Call,
    session: &KafkaShareSession,
    request: &ShareRequest,
    response: &mut ShareResponse,
) -> Result<Option<PendingAcknowledgements>, RequestError> {
    let mut valid = Vec::new();
    for (&key, batches) in &request.partitions {
        let (topic, index) = key;
        let partition = topics::partition(topic, index)
            .map_err(|_| RequestError::new(ErrorCode::UnknownPartition, format!("{index} is not a partition")));
        match (partition, batches.is_empty(), request.fetch.is_some()) {
            (Ok(_), true, true) => {}
            (Err(error), true, true) => response.add_fetched(call, key, Err(error)),
            (Ok(_), true, false) => response.add_acknowledged(call, key, Ok(())),
            (Err(error), ..) => response.add_acknowledged(call, key, Err(error)),
            (Ok(partition), false, _) => match request::acknowledgements(batches, request.is_renewal) {
                Ok(ranges) => valid.push(PartitionAcknowledgements { partition, ranges }),
                Err(error) => response.add_acknowledged(call, key, Err(error)),
            },
        }
    }
    valid.iter().for_each(|of| session.note_acknowledged(of));
    if valid.is_empty() { Ok(None) } else { session.locks.acknowledge(&call.caller(), valid).await.map(Some) }
}

/// Acquires records in the partitions of the session.
async fn acquire(
    call: &Call,
    session: &KafkaShareSession,
    fields: &FetchFields,
    wait_max: Duration,
) -> Result<ShareFetchReply, RequestError> {
    let fetch = ShareFetch {
        id: 0,
        partitions: session.partitions(),
        max_records: fields.max_records,
        max_bytes: fields.max_bytes,
        first_record_bytes_max: usize::MAX,
        max_wait: fields.max_wait.min(wait_max),
        blocks_other_brokers: fields.blocks_other_brokers,
        prefetches: !fields.blocks_other_brokers,
    };
    let lock_duration = session.locks.lock_duration_of(&fetch);
    let reply = session.locks.fetch(&call.caller(), fetch, &call.client.memory).await?;
    for (partition, result) in &reply.partitions {
        if let Ok(records) = result {
            session.note_delivered(*partition, &records.ranges, lock_duration);
        }
    }
    Ok(reply)
}

/// Waits for `time`, but no longer than `limits.wait_ms_max`, and only until the broker stops.
async fn pause(call: &Call, time: Duration) {
    let api = &call.listener.api;
    let time = time.min(Duration::from_millis(api.config.limits.wait_ms_max.into()));
    if !time.is_zero() {
        api.stopping.run_until_cancelled(tokio::time::sleep(time)).await;
    }
}

fn key_of(partition: TopicPartition) -> PartitionKey {
    // The index came from a request, so it fits.
    (partition.topic, partition.partition.get() as i32)
}
