//! DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets: the start offsets of a share group.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use highwater_broker::quotas::measure_time;
use highwater_broker::requests::names;
use highwater_metadata::ClusterImage;
use highwater_security::Operation;
use highwater_types::share::QueueStatus;
use highwater_types::{ErrorCode, Offset, RequestError, TopicId, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

use crate::apis::admin_items::distinct;
use crate::apis::groups::offsets::{partition_error_code, rejected_partitions};
use crate::apis::groups::{indexes_by_topic, str_bytes};
use crate::apis::topics::{self, uuid_of};
use crate::apis::{Call, CloseConnection, Handler, KnownErrors, ResponseBytes, decode};
use crate::error;
use crate::layout::{Layout, array, int32, int32s, int64, text};
use crate::reply::{VectoredReply, put_count, put_text};

pub(crate) const DESCRIBE_LAYOUT: Layout =
    Layout { flexible: 0, fields: &[array(&[text(), array(&[text(), int32s()])])] };
/// The first version of DescribeShareGroupOffsets whose response has the lag (KIP-1226).
const LAG_SINCE: i16 = 1;

/// The partitions of one topic in the response to DescribeShareGroupOffsets.
struct DescribedTopic {
    name: String,
    /// An error applies to each partition.
    id: Result<TopicId, ResponseError>,
    indexes: Vec<i32>,
}

/// The topics that a request asks for, and the status of each partition that has a start offset.
type DescribedOffsets = (Vec<DescribedTopic>, BTreeMap<TopicPartition, QueueStatus>);

/// Decodes a DescribeShareGroupOffsets request, which is the same in all versions.
pub(crate) fn decode_describe(body: Bytes) -> Result<DescribeShareGroupOffsetsRequest, CloseConnection> {
    decode(ApiKey::DescribeShareGroupOffsets, &DESCRIBE_LAYOUT, 0, body)
}

/// Carries out a DescribeShareGroupOffsets request.
pub(crate) fn describe(call: Call, body: Bytes) -> BoxFuture<'static, Result<ResponseBytes, CloseConnection>> {
    Box::pin(async move {
        let request = decode_describe(body)?;
        call.wait_for_metadata().await?;
        let encode_groups = async {
            let requested = distinct(request.groups, |group| group.group_id.clone());
            let mut groups = BytesMut::new();
            put_count(&mut groups, requested.len());
            for group in &requested {
                let found = find_offsets(&call, group).await;
                put_group(&call, &mut groups, &group.group_id, found);
            }
            groups.freeze()
        };
        let (groups, spent) = measure_time(encode_groups).await;
        let mut reply = VectoredReply::new(call.reply_header());
        reply.fields().put_i32(call.throttle(call.charge_time(spent)));
        reply.push_payload(groups);
        reply.fields().put_u8(0);
        Ok(reply.finish()?)
    })
}

async fn find_offsets(
    call: &Call,
    request: &DescribeShareGroupOffsetsRequestGroup,
) -> Result<DescribedOffsets, RequestError> {
    let group = names::any_group_id(&request.group_id)?;
    let statuses = match call.listener.api.coordinator.describe_queue(&call.caller(), &group).await {
        // As in Kafka, a group that does not exist has no offsets. `kafka-share-groups.sh` asks before it creates one.
        Err(error) if error.code == ErrorCode::GroupIdNotFound => BTreeMap::new(),
        described => described?,
    };
    let image = call.listener.api.image();
    let topics = match &request.topics {
        Some(requested) => {
            let topics = requested.iter().map(|topic| DescribedTopic {
                name: topic.topic_name.to_string(),
                id: topics::resolve(call, &image, Operation::Describe, &topic.topic_name),
                indexes: topic.partitions.clone(),
            });
            topics.collect()
        }
        None => {
            let partitions: BTreeSet<TopicPartition> = statuses.keys().copied().collect();
            let topics = indexes_by_topic(&partitions).into_iter().filter_map(|(id, indexes)| {
                Some(DescribedTopic { name: image.topic(id)?.name.to_string(), id: Ok(id), indexes })
            });
            topics.collect()
        }
    };
    Ok((topics, statuses))
}

fn put_group(call: &Call, out: &mut BytesMut, id: &str, found: Result<DescribedOffsets, RequestError>) {
    let put_error = |out: &mut BytesMut, error: Option<ResponseError>, message: Option<&str>| {
        let code = error.map_or(error::NONE, |error| error.code());
        call.listener.metrics.count_error(ApiKey::DescribeShareGroupOffsets, code);
        out.put_i16(code);
        put_text(out, message);
        out.put_u8(0);
    };
    let image = call.listener.api.image();
    let failure = found.as_ref().err().cloned();
    let (topics, statuses) = found.unwrap_or_default();
    put_text(out, Some(id));
    put_count(out, topics.len());
    for topic in topics {
        put_text(out, Some(&topic.name));
        out.put_slice(topic.id.unwrap_or(TopicId::NIL).as_bytes());
        put_count(out, topic.indexes.len());
        for index in topic.indexes {
            let partition = topic.id.and_then(|id| topics::partition(id, index)).ok();
            out.put_i32(index);
            put_position(out, &image, partition.and_then(|tp| statuses.get_key_value(&tp)), call.version);
            // A topic that does not exist has no offsets, and that is not an error.
            put_error(out, topic.id.err().filter(|error| *error != ResponseError::UnknownTopicOrPartition), None);
        }
        out.put_u8(0);
    }
    put_error(out, failure.as_ref().map(error::from_coordinator_error), failure.as_ref().map(|error| &*error.message));
}

/// Writes the start offset, the leader epoch and the lag of a partition. Each is -1 if it is not known.
fn put_position(
    out: &mut BytesMut,
    image: &ClusterImage,
    found: Option<(&TopicPartition, &QueueStatus)>,
    version: i16,
) {
    out.put_i64(found.map_or(-1, |(_, status)| status.start_offset.get()));
    out.put_i32(found.and_then(|(tp, _)| image.partition(*tp)).map_or(-1, |partition| partition.leader_epoch.get()));
    if version >= LAG_SINCE {
        out.put_i64(found.and_then(|(_, status)| i64::try_from(status.lag()?).ok()).unwrap_or(-1));
    }
}

/// Returns the error code and the message for a whole request.
fn error_fields<T>(result: &Result<T, RequestError>) -> (i16, Option<StrBytes>) {
    match result {
        Ok(_) => (error::NONE, None),
        Err(error) => (error::from_coordinator_error(error).code(), Some(str_bytes(error.message.clone()))),
    }
}

pub(crate) struct AlterShareGroupOffsets;

impl Handler for AlterShareGroupOffsets {
    type Request = AlterShareGroupOffsetsRequest;
    type Response = AlterShareGroupOffsetsResponse;
    const KEY: ApiKey = ApiKey::AlterShareGroupOffsets;
    const VERSIONS: (i16, i16) = (0, 0);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[text(), array(&[text(), array(&[int32(), int64()])])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code, responses[partitions[error_code]]);

    async fn handle(call: &Call, request: Self::Request) -> Result<Self::Response, CloseConnection> {
        let image = call.listener.api.image();
        let resolve = |name| topics::resolve(call, &image, Operation::Read, name);
        let ids: Vec<_> = request.topics.iter().map(|topic| resolve(&topic.topic_name)).collect();
        let find = |id: Result<TopicId, ResponseError>, index| topics::partition(id?, index);
        let mut offsets = Vec::new();
        for (topic, id) in request.topics.iter().zip(&ids) {
            offsets.extend(topic.partitions.iter().filter_map(|partition| {
                Some((find(*id, partition.partition_index).ok()?, Offset::new(partition.start_offset)))
            }));
        }
        let reset = async {
            let group = names::group_id(&request.group_id)?;
            call.listener.api.coordinator.reset_queue_offsets(&call.caller(), group, offsets).await
        };
        let results = reset.await;
        let (code, message) = error_fields(&results);
        let rejected = results.as_ref().map(rejected_partitions).map_err(error::from_coordinator_error);
        let topics = request.topics.iter().zip(ids).map(|(topic, id)| {
            let partitions = topic.partitions.iter().map(|partition| {
                AlterShareGroupOffsetsResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(partition_error_code(find(id, partition.partition_index), &rejected))
            });
            AlterShareGroupOffsetsResponseTopic::default()
                .with_topic_name(topic.topic_name.clone())
                .with_topic_id(id.map(uuid_of).unwrap_or_default())
                .with_partitions(partitions.collect())
        });
        let response = AlterShareGroupOffsetsResponse::default().with_responses(topics.collect());
        Ok(response.with_error_code(code).with_error_message(message))
    }
}

pub(crate) struct DeleteShareGroupOffsets;

impl Handler for DeleteShareGroupOffsets {
    type Request = DeleteShareGroupOffsetsRequest;
    type Response = DeleteShareGroupOffsetsResponse;
    const KEY: ApiKey = ApiKey::DeleteShareGroupOffsets;
    const VERSIONS: (i16, i16) = (0, 0);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[text(), array(&[text()])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code, responses[error_code]);

    async fn handle(call: &Call, request: Self::Request) -> Result<Self::Response, CloseConnection> {
        let image = call.listener.api.image();
        let resolve = |name| topics::resolve(call, &image, Operation::Read, name);
        let ids: Vec<_> = request.topics.iter().map(|topic| resolve(&topic.topic_name)).collect();
        let existing = ids.iter().flatten().copied().collect();
        let deleted = async {
            let group = names::group_id(&request.group_id)?;
            call.listener.api.coordinator.delete_queue_offsets(&call.caller(), group, existing).await
        };
        let (code, message) = error_fields(&deleted.await);
        let response = DeleteShareGroupOffsetsResponse::default().with_error_code(code).with_error_message(message);
        if code != error::NONE {
            return Ok(response);
        }
        let topics = request.topics.iter().zip(ids).map(|(topic, id)| {
            DeleteShareGroupOffsetsResponseTopic::default()
                .with_topic_name(topic.topic_name.clone())
                .with_topic_id(id.map(uuid_of).unwrap_or_default())
                .with_error_code(id.err().map_or(error::NONE, |error| error.code()))
        });
        Ok(response.with_responses(topics.collect()))
    }
}
