//! One fetch of a share session: waits for the client's quota, acquires records, and encodes them without a copy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_broker::clients::ClientConnection;
use highwater_broker::requests::Caller;
use highwater_broker::share::{AcquiredRecords, ShareFetch, ShareSession};
use highwater_proto::vectored::VectoredMessage;
use highwater_proto::{topic_id_bytes, v1};
use highwater_security::QuotaKey;
use highwater_transport::ConnectionMemory;
use highwater_types::share::AcquiredRange;
use highwater_types::{LeaderEpoch, RequestError, TopicPartition};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::data::context::DataContext;
use crate::data::quota_pause::QuotaPause;
use crate::queues::wire::response_head;

/// The field number of `ShareResponse.fetched`.
const FETCHED_FIELD: u32 = 4;
/// The field number of `ShareFetched.partitions`.
const PARTITIONS_FIELD: u32 = 1;
/// The field number of `AcquiredPartition.records`.
const RECORDS_FIELD: u32 = 5;
/// A throttled fetch waits for its quota at least this long, so that a client that never waits does not spin.
const THROTTLED_WAIT_MIN: Duration = Duration::from_millis(100);

/// The client at the other end of a ShareFetch stream.
pub(crate) struct ShareClient {
    pub data: Arc<DataContext>,
    pub caller: Caller,
    activity: ClientConnection,
    memory: Arc<ConnectionMemory>,
    /// Delays only fetches. Acknowledgements are read meanwhile, or the locks of a throttled client would expire.
    quota_pause: Mutex<QuotaPause>,
}

impl ShareClient {
    pub(crate) fn new(data: Arc<DataContext>, caller: Caller, software: &str, memory: Arc<ConnectionMemory>) -> Self {
        let quota_pause = Mutex::new(QuotaPause::new(&data, &caller, QuotaKey::ConsumerByteRate));
        Self { activity: data.clients.connect(&caller, software), data, caller, memory, quota_pause }
    }

    /// Returns the response to a fetch, and charges the client for its records. The response keeps its share of the
    /// memory until it is sent.
    pub(crate) async fn fetch(
        self: Arc<Self>,
        session: Arc<ShareSession>,
        request_id: u64,
        mut fetch: ShareFetch,
    ) -> Result<VectoredMessage, RequestError> {
        let Self { data, caller, .. } = &*self;
        let mut pause = self.quota_pause.lock().await;
        if pause.is_on() {
            let began = Instant::now();
            if timeout(fetch.max_wait.max(THROTTLED_WAIT_MIN), pause.wait_until_over(data, caller)).await.is_err() {
                return Ok(fetch_response(&session, request_id, VectoredMessage::new()));
            }
            fetch.max_wait = fetch.max_wait.saturating_sub(began.elapsed());
        }
        if let Some(client) = data.quotas.client(caller, "") {
            fetch.max_bytes = fetch.max_bytes.min(client.fetch_bytes_max());
        }
        let mut reply = session.fetch(caller, fetch, &self.memory).await?;
        let mut partitions = VectoredMessage::new();
        let mut record_bytes = 0;
        for (tp, result) in reply.partitions {
            let (head, batches) = encode_partition(tp, result);
            record_bytes += batches.iter().map(Bytes::len).sum::<usize>();
            partitions.field_with_payload(PARTITIONS_FIELD, &head, RECORDS_FIELD, &batches);
        }
        self.activity.note_acquired(record_bytes);
        pause.charge(data, caller, record_bytes);
        let has_partitions = partitions.encoded_len() > 0;
        partitions.fields(&v1::ShareFetched { partitions: Vec::new(), withheld_bytes: reply.withheld_bytes as u32 });
        let mut message = fetch_response(&session, request_id, partitions);
        if has_partitions {
            reply.share.set_bytes(message.encoded_len());
            message.keep_until_sent(reply.share);
        }
        Ok(message)
    }
}

/// Encodes the response to a fetch. `partitions` is its encoded `ShareFetched`.
pub(crate) fn fetch_response(session: &ShareSession, request_id: u64, partitions: VectoredMessage) -> VectoredMessage {
    let mut message = VectoredMessage::encode(&response_head(request_id, session.lock_duration()));
    message.nested_field(FETCHED_FIELD, partitions);
    message
}

/// Returns the message of a partition without its records, and the records.
fn encode_partition(
    tp: TopicPartition,
    result: Result<AcquiredRecords, RequestError>,
) -> (v1::AcquiredPartition, Vec<Bytes>) {
    let topic_id = topic_id_bytes(tp.topic);
    let partition = tp.partition.get();
    let empty =
        v1::AcquiredPartition { topic_id, partition, leader_epoch: LeaderEpoch::NONE.get(), ..Default::default() };
    match result {
        Ok(AcquiredRecords { leader_epoch, batches, ranges }) => {
            let encode = |AcquiredRange { first, last, delivery_count }| v1::AcquiredRange {
                first_offset: first.get(),
                last_offset: last.get(),
                delivery_count: delivery_count.into(),
            };
            let acquired = ranges.into_iter().map(encode).collect();
            (v1::AcquiredPartition { leader_epoch: leader_epoch.get(), acquired, ..empty }, batches)
        }
        Err(error) => (v1::AcquiredPartition { error: Some(error.into()), ..empty }, Vec::new()),
    }
}
