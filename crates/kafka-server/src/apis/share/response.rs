//! Encodes the responses of ShareFetch and ShareAcknowledge by hand. The encoder of the `kafka-protocol` crate would
//! copy the records, and lacks version 2.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use highwater_broker::share::AcquiredRecords;
use highwater_types::{BrokerId, LeaderEpoch, RequestError};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;

use super::request::{PartitionKey, RENEWAL_SINCE};
use crate::apis::groups::to_milliseconds;
use crate::apis::topics::{self, LeaderHint};
use crate::apis::{Call, ResponseBytes};
use crate::error::{self, Responder};
use crate::known_errors::to_known_error;
use crate::reply::{EncodeError, ReplyHeader, VectoredReply, put_count, put_text};

/// An error as a response has it.
#[derive(Debug)]
pub(super) struct Failure {
    pub error: ResponseError,
    message: String,
}

impl Failure {
    pub(super) fn new(error: ResponseError, message: impl Into<String>) -> Self {
        Self { error, message: message.into() }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        Self::new(error::from_code(Responder::Leader, error.code), error.message)
    }
}

/// The response to a request of ShareFetch or ShareAcknowledge.
#[derive(Default)]
pub(super) struct ShareResponse {
    /// The error of the whole request.
    pub failure: Option<Failure>,
    pub lock_duration: Duration,
    partitions: BTreeMap<PartitionKey, PartitionResponse>,
    /// The addresses of the leaders that errors name.
    leaders: BTreeMap<BrokerId, LeaderHint>,
}

#[derive(Default)]
struct PartitionResponse {
    records: Option<AcquiredRecords>,
    fetch_failure: Option<Failure>,
    acknowledge_failure: Option<Failure>,
    leader: Option<(BrokerId, LeaderEpoch)>,
}

impl ShareResponse {
    /// Adds the result of a partition's acknowledgements. A success has to be added, too: clients take a partition that
    /// is missing in the response for a failure.
    pub(super) fn add_acknowledged(&mut self, call: &Call, key: PartitionKey, result: Result<(), RequestError>) {
        let failure = result.err().map(|error| self.partition_failure(call, ApiKey::ShareAcknowledge, key, error));
        self.partitions.entry(key).or_default().acknowledge_failure = failure;
    }

    /// Adds what a fetch has found in a partition.
    pub(super) fn add_fetched(
        &mut self,
        call: &Call,
        key: PartitionKey,
        result: Result<AcquiredRecords, RequestError>,
    ) {
        match result {
            Ok(records) => self.partitions.entry(key).or_default().records = Some(records),
            Err(error) => {
                let failure = self.partition_failure(call, ApiKey::ShareFetch, key, error);
                self.partitions.entry(key).or_default().fetch_failure = Some(failure);
            }
        }
    }

    /// Converts an error to one that clients of `api` handle, and notes the leader that it names (KIP-951).
    fn partition_failure(&mut self, call: &Call, api: ApiKey, key: PartitionKey, error: RequestError) -> Failure {
        let hint = error.leader.as_ref().and_then(|leader| {
            let id = BrokerId::new(u32::try_from(leader.node_id).ok()?);
            topics::leader_address(&call.listener, &call.listener.api.image(), id, leader.leader_epoch)
        });
        if let Some(hint) = hint {
            self.partitions.entry(key).or_default().leader = Some((hint.leader, hint.leader_epoch));
            self.leaders.insert(hint.leader, hint);
        }
        let failure = Failure::from(error);
        Failure { error: to_known_error(api, failure.error), ..failure }
    }

    /// Returns the size of all records.
    pub(super) fn record_bytes(&self) -> usize {
        let acquired = self.partitions.values().filter_map(|partition| partition.records.as_ref());
        acquired.flat_map(|records| &records.batches).map(Bytes::len).sum()
    }

    /// Returns all errors of the response.
    pub(super) fn errors(&self) -> impl Iterator<Item = ResponseError> {
        let of_partitions =
            self.partitions.values().flat_map(|partition| [&partition.fetch_failure, &partition.acknowledge_failure]);
        of_partitions.chain([&self.failure]).flatten().map(|failure| failure.error)
    }

    /// Encodes the response of `api`, which is ShareFetch or ShareAcknowledge.
    pub(super) fn encode(
        &self,
        header: ReplyHeader,
        api: ApiKey,
        version: i16,
        throttle_time_ms: i32,
    ) -> Result<ResponseBytes, EncodeError> {
        let is_fetch = api == ApiKey::ShareFetch;
        let mut reply = VectoredReply::new(header);
        let out = reply.fields();
        out.put_i32(throttle_time_ms);
        put_failure(out, self.failure.as_ref());
        if is_fetch || version >= RENEWAL_SINCE {
            out.put_i32(to_milliseconds(self.lock_duration));
        }
        let partitions: Vec<_> = self.partitions.iter().collect();
        let topics: Vec<_> = partitions.chunk_by(|((one, _), _), ((next, _), _)| one == next).collect();
        put_count(out, topics.len());
        for of_topic in topics {
            let ((topic, _), _) = of_topic[0];
            reply.fields().put_slice(topic.as_bytes());
            put_count(reply.fields(), of_topic.len());
            for ((_, index), partition) in of_topic {
                reply.fields().put_i32(*index);
                partition.write_to(&mut reply, is_fetch);
            }
            reply.fields().put_u8(0);
        }
        topics::put_leader_addresses(reply.fields(), &self.leaders);
        reply.fields().put_u8(0);
        reply.finish()
    }
}

impl PartitionResponse {
    /// Writes the fields that follow the partition's index.
    fn write_to(&self, reply: &mut VectoredReply, is_fetch: bool) {
        let out = reply.fields();
        if is_fetch {
            put_failure(out, self.fetch_failure.as_ref());
        }
        put_failure(out, self.acknowledge_failure.as_ref());
        // Only -1 means that no leader is known. At the field's default, Java would look for broker 0.
        out.put_i32(self.leader.and_then(|(leader, _)| i32::try_from(leader.get()).ok()).unwrap_or(-1));
        out.put_i32(self.leader.map_or(-1, |(_, epoch)| epoch.get()));
        out.put_u8(0);
        if is_fetch {
            let (batches, ranges) =
                self.records.as_ref().map(|records| (&records.batches[..], &records.ranges[..])).unwrap_or_default();
            put_count(out, batches.iter().map(Bytes::len).sum());
            for batch in batches {
                reply.push_payload(batch.clone());
            }
            let out = reply.fields();
            put_count(out, ranges.len());
            for range in ranges {
                out.put_i64(range.first.get());
                out.put_i64(range.last.get());
                out.put_i16(i16::try_from(range.delivery_count).unwrap_or(i16::MAX));
                out.put_u8(0);
            }
        }
        reply.fields().put_u8(0);
    }
}

/// Writes an error code and its message.
fn put_failure(out: &mut BytesMut, failure: Option<&Failure>) {
    out.put_i16(failure.map_or(error::NONE, |failure| failure.error.code()));
    put_text(out, failure.map(|failure| failure.message.as_str()));
}
