//! Fetch: reads record batches. They are sent exactly as the log stores them, and are not copied. Only
//! batches without records are left out (`empty_batches`).
//!
//! A request that finds too few bytes waits as in the gRPC API: see [`LongPoll`].
//!
//! A client that has used up its quota gets an empty response at once, and keeps its session (KIP-219).

mod empty_batches;
mod encode;
pub(crate) mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_broker::Api as MeasuredApi;
use highwater_broker::fetch::{Attempt, FetchRequest as Fetch, Fetched, LongPoll, Reader};
use highwater_broker::quotas::{MeteredClient, measure_time};
use highwater_metadata::ClusterImage;
use highwater_replica::partition::{FetchFrom, PartitionError};
use highwater_security::{Operation, QuotaKey};
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiKey, FetchRequest};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{Call, CloseConnection, ResponseBytes, decode, topics};
use crate::error::{self, Responder};
use crate::layout::{Layout, array, int8, int32, int32s, int64, structure, text, uuid};
use session::{FetchContext, PartitionToFetch, SentOffsets, TopicKey};

pub(crate) const LAYOUT: Layout = Layout {
    flexible: 12,
    fields: &[
        int32().until(14),
        int32(),
        int32(),
        int32(),
        int8(),
        int32().since(7),
        int32().since(7),
        array(&[
            text().until(12),
            uuid().since(13),
            array(&[
                int32(),
                int32().since(9),
                int64(),
                int32().since(12),
                int64().since(5),
                int32(),
                uuid().since(17).tagged(0),
                int64().since(18).tagged(1),
            ]),
        ]),
        array(&[text().until(12), uuid().since(13), int32s()]).since(7),
        text().since(11),
        text().since(12).tagged(0),
        structure(&[int32(), int64()]).since(15).tagged(1),
    ],
};
/// The first version in which requests identify topics by id.
pub(crate) const TOPIC_IDS_SINCE: i16 = 13;

/// Delays the response to a request of which every partition is rejected. Some clients repeat such a request at once,
/// thousands of times a second.
const ALL_REJECTED_DELAY: Duration = Duration::from_millis(100);

/// The result of a fetch for one partition.
enum FetchResult {
    Fetched(Fetched),
    /// The partition has rejected the request.
    Failed(PartitionError),
    /// The partition does not exist, or the client has named a topic that it may not read.
    NotFound(ResponseError),
}

/// A partition, and what was read from it.
struct FetchedPartition {
    partition: PartitionToFetch,
    result: FetchResult,
}

/// Carries out a Fetch request.
pub(super) fn run(call: Call, body: Bytes) -> BoxFuture<'static, Result<ResponseBytes, CloseConnection>> {
    Box::pin(async move {
        let began = Instant::now();
        let request: FetchRequest = decode(ApiKey::Fetch, &LAYOUT, call.version, body)?;
        call.wait_for_metadata().await?;
        let listener = Arc::clone(&call.listener);
        let api = &listener.api;
        let is_read_committed = request.isolation_level == 1;
        let client = call.metered_client();
        let charge = |bytes| {
            let charge = |client: &MeteredClient<'_>| client.charge(QuotaKey::ConsumerByteRate, bytes, call.now());
            client.as_ref().map_or(Duration::ZERO, charge)
        };
        // Another connection of the client may have used up the quota.
        let wait = charge(0);
        let without_records =
            |session_id| encode::response(&call, session_id, is_read_committed, Vec::new(), call.throttle(wait));
        // The client begins its session with the next request. Until then, none is opened for it.
        if !wait.is_zero() && request.session_epoch <= 0 {
            return without_records(0);
        }
        let response_bytes_max = client.as_ref().map_or(usize::MAX, MeteredClient::fetch_bytes_max);
        let limits = FetchLimits::new(&call, &request, response_bytes_max);
        let partitions_max = api.config.limits.partitions_per_request_max;
        let context = match call.listener.fetch_sessions.open(&call, request, partitions_max) {
            Ok(context) => context,
            Err(rejected) => return encode::error_response(&call, &rejected),
        };
        if !wait.is_zero() {
            return without_records(context.session_id);
        }
        let (fetched, spent) = measure_time(fetch(&call, &context, is_read_committed, limits)).await;
        api.metrics.fetch_took.record(began.elapsed());
        let changed = remove_unchanged(&call, &context, fetched);
        let throttle_time_ms = call.throttle(charge(record_bytes(&changed)).max(call.charge_time(spent)));
        encode::response(&call, context.session_id, is_read_committed, changed, throttle_time_ms)
    })
}

/// Returns the size of all records.
fn record_bytes(partitions: &[FetchedPartition]) -> usize {
    let fetched = partitions.iter().filter_map(|partition| match &partition.result {
        FetchResult::Fetched(fetched) => Some(fetched),
        FetchResult::Failed(_) | FetchResult::NotFound(_) => None,
    });
    fetched.flat_map(|fetched| &fetched.records).map(Bytes::len).sum()
}

/// Limits on the waiting time and the size of a request.
#[derive(Clone, Copy)]
struct FetchLimits {
    /// The longest time to wait for `min_bytes`.
    max_wait: Duration,
    min_bytes: usize,
    max_bytes: usize,
}

impl FetchLimits {
    /// The client's quota allows a response of `response_bytes_max`.
    fn new(call: &Call, request: &FetchRequest, response_bytes_max: usize) -> Self {
        let limits = &call.listener.api.config.limits;
        let bytes = |requested: i32| usize::try_from(requested).unwrap_or(0);
        let max_bytes = bytes(request.max_bytes).min(limits.fetch_bytes_max).min(response_bytes_max);
        let wait_ms = u32::try_from(request.max_wait_ms).unwrap_or(0).min(limits.wait_ms_max);
        // A request that asks for no minimum number of bytes does not wait.
        let max_wait = if request.min_bytes <= 0 { 0 } else { wait_ms };
        let max_wait = Duration::from_millis(max_wait.into());
        Self { max_wait, min_bytes: bytes(request.min_bytes).min(max_bytes), max_bytes }
    }
}

/// Looks up the partitions of `context`. For a topic name that the client may not read, the error is the same whether
/// the topic exists or not. Consecutive partitions of the same topic cost one look-up.
fn find_partitions(
    call: &Call,
    image: &ClusterImage,
    context: &FetchContext,
) -> Vec<Result<TopicPartition, ResponseError>> {
    let find_topic = |topic: &TopicKey| {
        if let TopicKey::Name(name) = topic
            && let Err(error) = call.check_topic(Operation::Read, name)
        {
            call.listener.api.metrics.rejected(MeasuredApi::Fetch, error.code);
            return Err(error::from_code(Responder::Leader, error.code));
        }
        topic.resolve(image)
    };
    let mut found = Vec::with_capacity(context.partitions.len());
    for of_topic in context.partitions.chunk_by(|one, next| one.key.topic == next.key.topic) {
        let topic = find_topic(&of_topic[0].key.topic);
        found.extend(of_topic.iter().map(|to_fetch| topics::partition(topic?, to_fetch.key.index)));
    }
    found
}

/// Reads all partitions of `context`. The result leaves out those for which the response had no space.
async fn fetch(
    call: &Call,
    context: &FetchContext,
    is_read_committed: bool,
    limits: FetchLimits,
) -> Vec<FetchedPartition> {
    let api = &call.listener.api;
    let image = call.listener.api.image();
    let isolation = if is_read_committed { IsolationLevel::ReadCommitted } else { IsolationLevel::ReadUncommitted };
    let mut partitions = Vec::with_capacity(context.partitions.len());
    let found = find_partitions(call, &image, context);
    for (to_fetch, tp) in context.partitions.iter().zip(&found) {
        let position = &to_fetch.position;
        if let Ok(partition) = *tp {
            partitions.push(FetchFrom {
                partition,
                offset: Offset::new(position.offset),
                leader_epoch: LeaderEpoch::new(position.leader_epoch),
                last_fetched_epoch: LeaderEpoch::new(position.last_fetched_epoch),
                isolation,
                max_bytes: usize::try_from(position.max_bytes).unwrap_or(0),
                no_redirect: false,
            });
        }
    }
    let has_errors = found.iter().any(Result::is_err);
    if has_errors && partitions.is_empty() {
        tokio::select! {
            biased;
            () = api.stopping.cancelled() => {}
            () = tokio::time::sleep(limits.max_wait.min(ALL_REJECTED_DELAY)) => {}
        }
    }
    let request = Fetch {
        token: context.rotation,
        caller: call.caller(),
        max_wait: if has_errors { Duration::ZERO } else { limits.max_wait },
        min_bytes: limits.min_bytes,
        max_bytes: limits.max_bytes,
        partitions,
        reader: context.rack.clone().map(|rack| Reader { rack, spread: call.client.number }),
        with_empty: true,
        to_log_end: false,
    };
    let fetched = empty_batches::fetch_records(call, request).await;
    for found in &fetched {
        match &found.result {
            Ok(read) => call.activity().note_fetched(found.partition, found.offset, &read.records),
            Err(error) => call.activity().note_partition_error(&image, found.partition, error),
        }
    }
    let mut results: BTreeMap<TopicPartition, _> =
        fetched.into_iter().map(|fetched| (fetched.partition, fetched.result)).collect();
    let in_order = context.partitions.iter().zip(found).filter_map(|(partition, tp)| {
        let result = match tp {
            Err(error) => FetchResult::NotFound(error),
            Ok(tp) => match results.remove(&tp)? {
                Ok(fetched) => FetchResult::Fetched(fetched),
                Err(error) => FetchResult::Failed(error),
            },
        };
        Some(FetchedPartition { partition: partition.clone(), result })
    });
    in_order.collect()
}

/// Looks for records until there are enough, the time is up, or the broker stops.
async fn long_poll(call: &Call, request: &Fetch) -> Attempt {
    let api = &call.listener.api;
    if request.max_wait.is_zero() {
        return api.records.fetch(request);
    }
    let (wake, mut woken) = mpsc::unbounded_channel();
    let mut poll = LongPoll::new(request, wake);
    let mut time_is_up = std::pin::pin!(tokio::time::sleep(request.max_wait));
    loop {
        if let Some(attempt) = api.records.poll(request, &mut poll) {
            return attempt;
        }
        tokio::select! {
            biased;
            () = api.stopping.cancelled() => return api.records.fetch(request),
            () = &mut time_is_up => return api.records.fetch(request),
            _ = woken.recv() => {}
        }
    }
}

/// Removes the partitions about which the client of a session knows everything already. Also counts what is sent, and
/// remembers it in the session.
fn remove_unchanged(call: &Call, context: &FetchContext, fetched: Vec<FetchedPartition>) -> Vec<FetchedPartition> {
    let partitions = &call.listener.api.partitions;
    let image = call.listener.api.image();
    let mut sent = Vec::new();
    let mut changed = Vec::with_capacity(fetched.len());
    for FetchedPartition { partition, result } in fetched {
        let offsets = match &result {
            FetchResult::Fetched(fetched) => {
                if !fetched.records.is_empty()
                    && let Ok(topic) = partition.key.topic.resolve(&image)
                    && let Ok(tp) = topics::partition(topic, partition.key.index)
                {
                    partitions.count_sent(tp, &fetched.records);
                }
                Some(SentOffsets { high_watermark: fetched.high_watermark, log_start: fetched.log_start })
            }
            FetchResult::Failed(error) => {
                call.listener.api.metrics.rejected(MeasuredApi::Fetch, error.code());
                None
            }
            FetchResult::NotFound(_) => None,
        };
        let has_records_or_redirect =
            matches!(&result, FetchResult::Fetched(it) if !it.records.is_empty() || it.preferred.is_some());
        let is_error = offsets.is_none();
        if !context.is_incremental || has_records_or_redirect || is_error || offsets != partition.sent {
            sent.push((partition.key.clone(), offsets));
            changed.push(FetchedPartition { partition, result });
        }
    }
    call.listener.fetch_sessions.record_sent(context, sent);
    changed
}
