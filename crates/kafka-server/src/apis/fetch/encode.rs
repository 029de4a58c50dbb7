//! Encodes the responses of Fetch by hand, because the encoder of the `kafka-protocol` crate would copy the records.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use highwater_broker::fetch::Fetched;
use highwater_replica::partition::PartitionError;
use highwater_types::BrokerId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;

use super::listed::{Listed, TopicKey};
use super::{FetchResult, ResponsePartition, TOPIC_IDS_SINCE};
use crate::apis::topics::{self, LeaderHint};
use crate::apis::{Call, CloseConnection, ResponseBytes};
use crate::error;
use crate::known_errors;
use crate::reply::{ReplyHeader, VectoredReply, put_text, put_varint};

/// The first flexible version (KIP-482).
const FLEXIBLE_SINCE: i16 = 12;
/// The first version with a session id, and with an error code for the whole request.
const SESSIONS_SINCE: i16 = 7;
/// The first version that lists the addresses of current leaders (KIP-951).
const LEADER_ENDPOINTS_SINCE: i16 = 16;
/// The largest size of a partition without records, aborted transactions and tagged fields.
const EMPTY_PARTITION_BYTES: usize = 42;

/// Encodes the response to a request that is rejected as a whole.
pub(super) fn error_response(
    call: &Call,
    error: ResponseError,
    listed: &Listed<'_>,
) -> Result<ResponseBytes, CloseConnection> {
    call.listener.metrics.count_error(ApiKey::Fetch, error.code());
    encode_rejection(call.reply_header(), call.version, error, listed)
}

/// Versions without an error code for the whole request have it in each partition, as in Kafka. Without that, the
/// client would take the rejection for a response without new records.
fn encode_rejection(
    header: ReplyHeader,
    version: i16,
    error: ResponseError,
    listed: &Listed<'_>,
) -> Result<ResponseBytes, CloseConnection> {
    let mut writer = FetchResponseWriter::new(header, version, 0, error.code(), 0);
    let topics = if version < SESSIONS_SINCE { &*listed.topics } else { &[] };
    writer.array_length(topics.len());
    for (topic, partitions) in topics {
        writer.topic(topic);
        writer.array_length(partitions.len());
        for partition in *partitions {
            writer.error(partition.partition, known_errors::to_known_error(ApiKey::Fetch, error), None, None, false);
        }
        writer.no_tagged_fields();
    }
    writer.finish(&BTreeMap::new())
}

/// Encodes the response with the results of all partitions.
pub(super) fn response(
    call: &Call,
    session_id: i32,
    is_read_committed: bool,
    mut partitions: Vec<ResponsePartition<'_>>,
    throttle_time_ms: i32,
) -> Result<ResponseBytes, CloseConnection> {
    let image = call.listener.api.image();
    let header = call.reply_header();
    let mut writer = FetchResponseWriter::new(header, call.version, throttle_time_ms, error::NONE, session_id);
    writer.out().reserve(partitions.len() * EMPTY_PARTITION_BYTES);
    let of_one_topic = |one: &ResponsePartition<'_>, next: &ResponsePartition<'_>| {
        std::ptr::eq(one.topic, next.topic) || one.topic == next.topic
    };
    let mut hints = BTreeMap::new();
    writer.array_length(partitions.chunk_by(of_one_topic).count());
    for partitions in partitions.chunk_by_mut(of_one_topic) {
        writer.topic(partitions[0].topic);
        writer.array_length(partitions.len());
        for ResponsePartition { index, result, .. } in partitions {
            let index = *index;
            let known_error = |error: ResponseError| {
                let error = known_errors::to_known_error(ApiKey::Fetch, error);
                call.listener.metrics.count_error(ApiKey::Fetch, error.code());
                error
            };
            match result {
                FetchResult::Fetched(fetched) => writer.records(index, fetched, is_read_committed),
                FetchResult::NotFound(error) => {
                    writer.error(index, known_error(*error), None, None, is_read_committed);
                }
                FetchResult::Failed(error) => {
                    let hint = topics::leader_hint(&call.listener, &image, error);
                    let code = topics::partition_error(&image, error, call.version >= TOPIC_IDS_SINCE);
                    writer.error(index, known_error(code), Some(error), hint.as_ref(), is_read_committed);
                    hints.extend(hint.map(|hint| (hint.leader, hint)));
                }
            }
        }
        writer.no_tagged_fields();
    }
    writer.finish(&hints)
}

struct FetchResponseWriter {
    reply: VectoredReply,
    version: i16,
}

impl FetchResponseWriter {
    fn new(header: ReplyHeader, version: i16, throttle_time_ms: i32, error: i16, session_id: i32) -> Self {
        let mut reply = VectoredReply::new(header);
        let out = reply.fields();
        out.put_i32(throttle_time_ms);
        if version >= SESSIONS_SINCE {
            out.put_i16(error);
            out.put_i32(session_id);
        }
        Self { reply, version }
    }

    fn out(&mut self) -> &mut BytesMut {
        self.reply.fields()
    }

    fn is_flexible(&self) -> bool {
        self.version >= FLEXIBLE_SINCE
    }

    fn array_length(&mut self, length: usize) {
        self.nullable_length(Some(length));
    }

    /// Writes the length of an array or of bytes. `None` stands for null. Every length fits, as responses are bounded.
    fn nullable_length(&mut self, length: Option<usize>) {
        let is_flexible = self.is_flexible();
        let out = self.reply.fields();
        if is_flexible {
            put_varint(out, length.map_or(0, |length| length as u32 + 1));
        } else {
            out.put_i32(length.map_or(-1, |length| length as i32));
        }
    }

    fn no_tagged_fields(&mut self) {
        if self.is_flexible() {
            self.out().put_u8(0);
        }
    }

    fn topic(&mut self, topic: &TopicKey) {
        let is_flexible = self.is_flexible();
        let out = self.reply.fields();
        match topic {
            TopicKey::Id(id) => out.put_slice(id.as_bytes()),
            TopicKey::Name(name) if is_flexible => put_text(out, Some(name)),
            TopicKey::Name(name) => {
                // The name was received with a 16-bit length, so its length fits.
                out.put_i16(name.len() as i16);
                out.put_slice(name.as_bytes());
            }
        }
    }

    /// Writes the fields of a partition up to the aborted transactions.
    fn partition_head(&mut self, index: i32, error: i16, high_watermark: i64, last_stable: i64, log_start: i64) {
        let version = self.version;
        let out = self.out();
        out.put_i32(index);
        out.put_i16(error);
        out.put_i64(high_watermark);
        out.put_i64(last_stable);
        if version >= 5 {
            out.put_i64(log_start);
        }
    }

    /// Writes the replica from which the client should read instead (KIP-392).
    fn preferred_replica(&mut self, preferred: Option<BrokerId>) {
        if self.version >= 11 {
            let id = preferred.and_then(|broker| i32::try_from(broker.get()).ok());
            self.out().put_i32(id.unwrap_or(-1));
        }
    }

    /// Writes a partition that was read.
    fn records(&mut self, index: i32, fetched: &mut Fetched, is_read_committed: bool) {
        let Fetched { high_watermark, last_stable, aborted, log_start, records, preferred, .. } = fetched;
        // In any other order, KafkaJS returns records of a transaction that encloses another one.
        aborted.sort_unstable_by_key(|transaction| transaction.first_offset);
        self.partition_head(index, error::NONE, high_watermark.get(), last_stable.get(), log_start.get());
        self.nullable_length(is_read_committed.then_some(aborted.len()));
        if is_read_committed {
            for transaction in aborted {
                self.out().put_i64(transaction.producer_id.get());
                self.out().put_i64(transaction.first_offset.get());
                self.no_tagged_fields();
            }
        }
        self.preferred_replica(*preferred);
        self.nullable_length(Some(records.iter().map(Bytes::len).sum()));
        for chunk in records.drain(..) {
            self.reply.push_payload(chunk);
        }
        self.no_tagged_fields();
    }

    /// Writes a partition that has no records because of an error.
    fn error(
        &mut self,
        index: i32,
        code: ResponseError,
        error: Option<&PartitionError>,
        hint: Option<&LeaderHint>,
        is_read_committed: bool,
    ) {
        let (start, end) = error.and_then(PartitionError::valid_offsets).map_or((-1, -1), |(a, b)| (a.get(), b.get()));
        let diverging = match error {
            Some(PartitionError::LogTruncated { diverging, .. }) if self.is_flexible() => Some(*diverging),
            _ => None,
        };
        // The client has read records that were truncated since. If it stated the epoch of its last record, it expects
        // a success that names the point where the logs diverge (KIP-595). Example: it has read the records up to
        // offset 19 in epoch 3, but epoch 3 ends at offset 17 in the leader's log. The response has epoch 3 and end
        // offset 17.
        let code = if diverging.is_some() { error::NONE } else { code.code() };
        self.partition_head(index, code, end, -1, start);
        self.nullable_length(is_read_committed.then_some(0));
        self.preferred_replica(None);
        self.nullable_length(Some(0));
        if !self.is_flexible() {
            return;
        }
        let out = self.reply.fields();
        let tagged_fields = diverging.is_some() as u8 + hint.is_some() as u8;
        out.put_u8(tagged_fields);
        if let Some(diverging) = diverging {
            // Tag 0, `diverging_epoch`, of 13 bytes.
            out.put_slice(&[0, 13]);
            out.put_i32(diverging.epoch.get());
            out.put_i64(diverging.end.get());
            out.put_u8(0);
        }
        if let Some(hint) = hint {
            // Tag 1, `current_leader`, of 9 bytes.
            out.put_slice(&[1, 9]);
            out.put_u32(hint.leader.get());
            out.put_i32(hint.leader_epoch.get());
            out.put_u8(0);
        }
    }

    /// Writes the addresses of the leaders that errors named, and returns the response.
    fn finish(mut self, hints: &BTreeMap<BrokerId, LeaderHint>) -> Result<ResponseBytes, CloseConnection> {
        if self.version >= LEADER_ENDPOINTS_SINCE && !hints.is_empty() {
            let mut nodes = BytesMut::new();
            topics::put_leader_addresses(&mut nodes, hints);
            let out = self.out();
            // There is one tagged field: tag 0, `node_endpoints`.
            out.put_slice(&[1, 0]);
            put_varint(out, nodes.len() as u32);
            out.put_slice(&nodes);
        } else {
            self.no_tagged_fields();
        }
        Ok(self.reply.finish()?)
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::FetchResponse;
    use kafka_protocol::messages::fetch_request::FetchPartition;
    use kafka_protocol::protocol::Decodable;

    use super::*;

    #[test]
    fn clients_of_every_version_see_the_error_of_a_rejected_request() {
        let partitions = [0, 3].map(|index| FetchPartition::default().with_partition(index));
        let name = |name: &str| TopicKey::Name(name.to_owned());
        let listed = Listed { topics: vec![(name("a"), &partitions[..]), (name("b"), &partitions[..1])], count: 3 };
        for version in 4..=18 {
            let header = ReplyHeader { correlation_id: 7, is_flexible: false };
            let response = encode_rejection(header, version, ResponseError::InvalidRequest, &listed).unwrap().concat();
            // The length and the header take four bytes each.
            let response = FetchResponse::decode(&mut Bytes::from(response).slice(8..), version).unwrap();
            let of_partitions: Vec<_> = response
                .responses
                .iter()
                .flat_map(|topic| {
                    topic
                        .partitions
                        .iter()
                        .map(|partition| (&**topic.topic, partition.partition_index, partition.error_code))
                })
                .collect();
            match version {
                ..7 => {
                    let error = ResponseError::UnknownServerError.code();
                    assert_eq!(of_partitions, [("a", 0, error), ("a", 3, error), ("b", 0, error)], "version {version}");
                }
                _ => {
                    assert_eq!(response.error_code, ResponseError::InvalidRequest.code(), "version {version}");
                    assert!(of_partitions.is_empty());
                }
            }
        }
    }
}
