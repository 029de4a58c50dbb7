//! ListOffsets: finds the first offset, the last offset, or the offset of a timestamp.

use futures::{StreamExt, stream};
use highwater_metadata::ClusterImage;
use highwater_replica::partition::{OFFSET_SEARCHES_PARALLEL_MAX, SearchDeadline};
use highwater_security::Operation;
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, OffsetAt, TimestampMs};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use kafka_protocol::messages::{ApiKey, ListOffsetsRequest, ListOffsetsResponse, TopicName};

use super::{Call, CloseConnection, Handler, KnownErrors, topics};
use crate::error;
use crate::layout::{Layout, array, int8, int32, int64, text};

/// Values of the timestamp field with a special meaning. This one stands for the high watermark, or for the last stable
/// offset with `read_committed`.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
/// The first offset on the broker's own disks (KIP-405).
const EARLIEST_LOCAL: i64 = -4;
/// The last offset in tiered storage (KIP-1005). A partition without records in the bucket has none.
const LATEST_TIERED: i64 = -5;
/// The first version whose response has the leader epoch of the offset.
const LEADER_EPOCH_SINCE: i16 = 4;

pub(super) struct ListOffsets;

impl Handler for ListOffsets {
    type Request = ListOffsetsRequest;
    type Response = ListOffsetsResponse;
    const KEY: ApiKey = ApiKey::ListOffsets;
    const VERSIONS: (i16, i16) = (1, 10);
    const LAYOUT: Layout = Layout {
        flexible: 6,
        fields: &[
            int32(),
            int8().since(2),
            array(&[text(), array(&[int32(), int32().since(4), int64()])]),
            int32().since(10),
        ],
    };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::NotLeaderOrFollower,
        errors: &[
            ResponseError::NotLeaderOrFollower,
            ResponseError::LeaderNotAvailable,
            ResponseError::ReplicaNotAvailable,
            ResponseError::KafkaStorageError,
            ResponseError::FencedLeaderEpoch,
            ResponseError::UnknownLeaderEpoch,
            ResponseError::OffsetNotAvailable,
            ResponseError::UnknownTopicOrPartition,
            ResponseError::UnsupportedForMessageFormat,
            ResponseError::UnsupportedVersion,
            ResponseError::InvalidRequest,
        ],
    };
    common_fields!(topics[partitions[error_code]]);

    async fn handle(call: &Call, request: ListOffsetsRequest) -> Result<ListOffsetsResponse, CloseConnection> {
        let image = call.listener.api.image();
        let isolation = match request.isolation_level {
            1 => IsolationLevel::ReadCommitted,
            _ => IsolationLevel::ReadUncommitted,
        };
        let mut response = ListOffsetsResponse::default();
        let deadline = SearchDeadline::from_now();
        for topic in request.topics {
            let find =
                |index: usize| find_offset(call, &image, &topic.name, &topic.partitions[index], isolation, deadline);
            let partitions = stream::iter(0..topic.partitions.len())
                .map(find)
                .buffered(OFFSET_SEARCHES_PARALLEL_MAX)
                .collect()
                .await;
            response.topics.push(ListOffsetsTopicResponse::default().with_name(topic.name).with_partitions(partitions));
        }
        Ok(response)
    }
}

async fn find_offset(
    call: &Call,
    image: &ClusterImage,
    name: &TopicName,
    request: &ListOffsetsPartition,
    isolation: IsolationLevel,
    deadline: SearchDeadline,
) -> ListOffsetsPartitionResponse {
    // Each special value is valid from the version that has introduced it.
    let at = match (request.timestamp, call.version) {
        (LATEST, _) => Ok(OffsetAt::Latest),
        // For the offsets of a tier, the look-up checks that this broker leads, in the epoch that the client knows.
        (EARLIEST, _) | (EARLIEST_LOCAL, 8..) | (LATEST_TIERED, 9..) => Ok(OffsetAt::Earliest),
        (MAX_TIMESTAMP, 7..) => Ok(OffsetAt::MaxTimestamp),
        (time @ 0.., _) => Ok(OffsetAt::Timestamp(TimestampMs::new(time))),
        _ => Err(ResponseError::UnsupportedVersion),
    };
    let response = ListOffsetsPartitionResponse::default().with_partition_index(request.partition_index);
    let found = async {
        let tp = topics::partition(topics::resolve(call, image, Operation::Describe, name)?, request.partition_index)?;
        let at = at?;
        let epoch = LeaderEpoch::new(request.current_leader_epoch);
        let partition = call.listener.api.records.find_described(&call.caller(), tp);
        let partition = partition.map_err(|error| topics::partition_error(image, &error, false))?;
        let found = partition.find_offset_until(epoch, at, isolation, deadline).await;
        let mut found = found.map_err(|error| topics::partition_error(image, &error, false))?;
        found.offset = match request.timestamp {
            EARLIEST_LOCAL => found.offset.max(partition.tier_status().map(|tier| tier.local_start)),
            LATEST_TIERED => partition.tier_status().filter(|tier| tier.start < tier.end).map(|tier| tier.end.plus(-1)),
            _ => found.offset,
        };
        // Tools commit this epoch with the offset. librdkafka and franz-go then commit no position in an earlier epoch.
        if at != OffsetAt::Latest {
            found.leader_epoch = partition.record_leader_epoch(&found).unwrap_or(LeaderEpoch::NONE);
        }
        Ok(found)
    };
    match found.await {
        Ok(found) => {
            response
                .with_error_code(error::NONE)
                .with_offset(found.offset.map_or(-1, Offset::get))
                .with_timestamp(found.timestamp.get())
                .with_leader_epoch(match found.offset {
                    Some(_) if call.version >= LEADER_EPOCH_SINCE => found.leader_epoch.get(),
                    // Older versions have no field for the epoch. If no record matches, there is no epoch.
                    _ => LeaderEpoch::NONE.get(),
                })
        }
        Err(error) => response
            .with_error_code(replace_offset_not_available(error, call.version).code())
            .with_offset(-1)
            .with_timestamp(-1),
    }
}

/// Replaces OFFSET_NOT_AVAILABLE (KIP-207) for clients that do not know it. They retry at LEADER_NOT_AVAILABLE.
fn replace_offset_not_available(error: ResponseError, version: i16) -> ResponseError {
    match error {
        ResponseError::OffsetNotAvailable if version < 5 => ResponseError::LeaderNotAvailable,
        error => error,
    }
}
