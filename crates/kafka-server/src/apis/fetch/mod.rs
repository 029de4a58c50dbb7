//! Fetch: reads record batches. They are sent exactly as the log stores them, and are not copied. Only
//! batches without records are left out (`empty_batches`).
//!
//! As in the gRPC API, a request reads only the partitions that have changed, and waits if it finds too few bytes
//! (`reader`). A response without a session still has every partition of its request.
//!
//! A client that has used up its quota gets an empty response immediately, and keeps its session (KIP-219).

mod empty_batches;
mod encode;
mod listed;
mod reader;
pub(crate) mod session;
mod session_partitions;

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_broker::Api as MeasuredApi;
use highwater_broker::fetch::{FetchRequest as Fetch, Fetched, FetchedPartition, Reader, UNWATCHED_WAIT_MAX};
use highwater_broker::quotas::{MeteredClient, measure_time};
use highwater_replica::partition::PartitionError;
use highwater_security::QuotaKey;
use highwater_types::IsolationLevel;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiKey, FetchRequest};
use tokio::time::Instant;

use super::{Call, CloseConnection, KnownErrors, ResponseBytes, decode};
use crate::layout::{Layout, array, int8, int32, int32s, int64, structure, text, uuid};
use listed::{Listed, TopicKey};
pub(crate) use reader::SetReader;
use session::{ContinuedSession, FetchContext};
use session_partitions::SessionPartitions;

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
pub(super) const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
    retry: ResponseError::NotLeaderOrFollower,
    errors: &[
        ResponseError::NotLeaderOrFollower,
        ResponseError::ReplicaNotAvailable,
        ResponseError::KafkaStorageError,
        ResponseError::FencedLeaderEpoch,
        ResponseError::UnknownLeaderEpoch,
        ResponseError::OffsetNotAvailable,
        ResponseError::OffsetOutOfRange,
        ResponseError::UnknownTopicOrPartition,
        ResponseError::UnknownTopicId,
        ResponseError::InconsistentTopicId,
    ],
};
/// The first version in which requests identify topics by id.
pub(crate) const TOPIC_IDS_SINCE: i16 = 13;

/// Delays the response to a request of which every partition is rejected. Some clients repeat such a request
/// immediately, thousands of times a second.
const ALL_REJECTED_DELAY: Duration = Duration::from_millis(100);

/// The result of a fetch for one partition.
enum FetchResult {
    Fetched(Fetched),
    /// The partition has rejected the request.
    Failed(PartitionError),
    /// The partition does not exist, or the client has named a topic that it may not read.
    NotFound(ResponseError),
}

impl From<FetchedPartition> for FetchResult {
    fn from(found: FetchedPartition) -> Self {
        found.result.map_or_else(Self::Failed, Self::Fetched)
    }
}

/// A partition of a response.
struct ResponsePartition<'a> {
    topic: &'a TopicKey,
    index: i32,
    result: FetchResult,
}

/// Carries out a Fetch request.
pub(super) fn run(call: Call, body: Bytes) -> BoxFuture<'static, Result<ResponseBytes, CloseConnection>> {
    Box::pin(async move {
        let began = Instant::now();
        let request: FetchRequest = decode(ApiKey::Fetch, &LAYOUT, call.version, body)?;
        call.wait_for_metadata().await?;
        let isolation = match request.isolation_level {
            1 => IsolationLevel::ReadCommitted,
            _ => IsolationLevel::ReadUncommitted,
        };
        let fetch = FetchCall { call: &call, request: &request, client: call.metered_client(), isolation, began };
        // Another connection of the client may have used up the quota.
        let wait = fetch.charge(0);
        // The client begins its session with the next request. Until then, none is opened for it.
        if !wait.is_zero() && request.session_epoch <= 0 {
            return fetch.encode(0, Vec::new(), wait);
        }
        let listed = Listed::new(&request, call.version >= TOPIC_IDS_SINCE);
        let sessions = &call.listener.fetch_sessions;
        match sessions.open(&call, &request, &listed) {
            Err(error) => encode::error_response(&call, error, &listed),
            Ok(FetchContext::Full { session_id }) => {
                let (response, delay) = fetch.respond_in_full(session_id, &listed).await;
                drop(listed);
                drop(request);
                if !delay.is_zero() {
                    call.listener.api.stopping.run_until_cancelled(tokio::time::sleep(delay)).await;
                }
                response
            }
            Ok(FetchContext::Incremental(mut session)) => {
                let response = if wait.is_zero() {
                    fetch.respond_incrementally(&mut session).await
                } else {
                    fetch.encode(session.id, Vec::new(), wait)
                };
                sessions.put_back(session.id, session.partitions);
                response
            }
        }
    })
}

/// A Fetch request that is being carried out.
struct FetchCall<'a> {
    call: &'a Call,
    request: &'a FetchRequest,
    /// `None`: no quota limits the client.
    client: Option<MeteredClient<'a>>,
    isolation: IsolationLevel,
    began: Instant,
}

impl FetchCall<'_> {
    /// Responds with all listed partitions. They begin the session with this id, unless it is 0. Also
    /// returns the time for which the response is to be delayed.
    async fn respond_in_full(
        &self,
        session_id: i32,
        listed: &Listed<'_>,
    ) -> (Result<ResponseBytes, CloseConnection>, Duration) {
        let Call { listener, client, .. } = self.call;
        let mut reader = client.fetch_reader.lock().take().unwrap_or_default();
        let mut request = self.to_broker_request(0);
        let (mut delay, mut _turn) = (Duration::ZERO, None);
        if session_id == 0 && !listener.api.records.may_wait(&mut reader.set, listed.count) {
            delay = std::mem::take(&mut request.max_wait).min(UNWATCHED_WAIT_MAX);
            _turn = Some(listener.fetch_sessions.unwatched_turns.acquire().await);
        }
        let mut found = Vec::new();
        let (partitions, spent) = measure_time(async {
            let image = listener.api.image();
            found.extend(listed.topics.iter().map(|(topic, _)| topic.find(self.call, &image)));
            drop(image);
            let has_errors = listed.fill(&mut reader.set, &found, self.isolation);
            // The client rotates the partitions itself (KIP-74).
            let fetched = self.read(&mut reader, request, has_errors).await;
            if fetched.iter().any(|partition| partition.result.as_ref().is_ok_and(|read| !read.records.is_empty())) {
                delay = Duration::ZERO;
            }
            listed.respond(&found, reader.set.with_idle(fetched))
        })
        .await;
        if session_id != 0 {
            let session = SessionPartitions::new(listed, &found, &partitions, reader);
            listener.fetch_sessions.put_back(session_id, Box::new(session));
        } else if listener.api.records.may_keep(&mut reader.set) {
            *client.fetch_reader.lock() = Some(reader);
        }
        (self.finish(session_id, partitions, spent), delay)
    }

    /// Responds with the partitions of a session that have something new.
    async fn respond_incrementally(&self, session: &mut ContinuedSession) -> Result<ResponseBytes, CloseConnection> {
        let ContinuedSession { id, rotation, partitions } = session;
        let (fetched, spent) = measure_time(async {
            let image = self.call.listener.api.image();
            let has_errors = partitions.find_topics(self.isolation, move |topic| topic.find(self.call, &image));
            self.read(&mut partitions.reader, self.to_broker_request(*rotation), has_errors).await
        })
        .await;
        self.finish(*id, partitions.respond(fetched), spent)
    }

    /// Reads the partitions that are not idle, and counts what is sent. With `has_errors`, further partitions of the
    /// request were not found, so it does not wait for records.
    async fn read(&self, reader: &mut SetReader, mut request: Fetch, has_errors: bool) -> Vec<FetchedPartition> {
        let call = self.call;
        let api = &self.call.listener.api;
        if has_errors {
            let delay = std::mem::take(&mut request.max_wait).min(ALL_REJECTED_DELAY);
            if reader.set.is_empty() {
                tokio::select! {
                    biased;
                    () = api.stopping.cancelled() => {}
                    () = tokio::time::sleep(delay) => {}
                }
            }
        }
        let fetched = empty_batches::fetch_records(call, reader, request, self.isolation).await;
        let image = api.image();
        for FetchedPartition { partition, offset, result } in &fetched {
            match result {
                Ok(read) if read.records.is_empty() => {}
                Ok(read) => {
                    call.activity().note_fetched(*partition, *offset, &read.records);
                    if let Some(replica) = reader.set.replica(*partition) {
                        replica.count_sent(&read.records);
                    }
                }
                Err(error) => {
                    call.activity().note_partition_error(&image, *partition, error);
                    api.metrics.rejected(MeasuredApi::Fetch, error.code());
                }
            }
        }
        fetched
    }

    /// Applies the limits of the broker and of the client's quota to the request.
    fn to_broker_request(&self, token: u64) -> Fetch {
        let Self { call, request, .. } = *self;
        let limits = &call.listener.api.config.limits;
        let bytes = |requested: i32| usize::try_from(requested).unwrap_or(0);
        let quota = self.client.as_ref().map_or(usize::MAX, MeteredClient::fetch_bytes_max);
        let max_bytes = bytes(request.max_bytes).min(limits.fetch_bytes_max).min(quota);
        let wait_ms = u32::try_from(request.max_wait_ms).unwrap_or(0).min(limits.wait_ms_max);
        // A request that asks for no minimum number of bytes does not wait.
        let wait_ms = if request.min_bytes <= 0 { 0 } else { wait_ms };
        // In-sync followers in the client's rack serve it, too (KIP-392).
        let rack = Some(request.rack_id.to_string()).filter(|rack| !rack.is_empty());
        Fetch {
            token,
            caller: call.caller(),
            max_wait: Duration::from_millis(wait_ms.into()),
            min_bytes: bytes(request.min_bytes).min(max_bytes),
            max_bytes,
            first_batch_bytes_max: usize::MAX,
            reader: rack.map(|rack| Reader { rack, spread: call.client.number }),
            with_empty: true,
            to_log_end: false,
        }
    }

    /// Charges the client for bytes of records. Returns how long it has to wait.
    fn charge(&self, bytes: usize) -> Duration {
        let charge = |client: &MeteredClient<'_>| client.charge(QuotaKey::ConsumerByteRate, bytes, self.call.now());
        self.client.as_ref().map_or(Duration::ZERO, charge)
    }

    /// Charges the client for a response on which this broker has worked for `spent`, and encodes it.
    fn finish(
        &self,
        session_id: i32,
        partitions: Vec<ResponsePartition<'_>>,
        spent: Duration,
    ) -> Result<ResponseBytes, CloseConnection> {
        self.call.listener.api.metrics.fetch_took.record(self.began.elapsed());
        let record_bytes = partitions.iter().map(|partition| match &partition.result {
            FetchResult::Fetched(fetched) => fetched.records.iter().map(Bytes::len).sum::<usize>(),
            FetchResult::Failed(_) | FetchResult::NotFound(_) => 0,
        });
        let wait = self.charge(record_bytes.sum()).max(self.call.charge_time(spent));
        self.encode(session_id, partitions, wait)
    }

    /// Encodes the response, and throttles the client for `wait`.
    fn encode(
        &self,
        session_id: i32,
        partitions: Vec<ResponsePartition<'_>>,
        wait: Duration,
    ) -> Result<ResponseBytes, CloseConnection> {
        let is_read_committed = self.isolation == IsolationLevel::ReadCommitted;
        encode::response(self.call, session_id, is_read_committed, partitions, self.call.throttle(wait))
    }
}
