//! OffsetForLeaderEpoch: returns the end offset of a leader epoch in the leader's log. Clients use it to notice that
//! records which they have read were truncated (KIP-320). Example:
//!
//! 1. A consumer has read the records up to offset 19 in epoch 3, and would continue at offset 20.
//! 2. An unclean election makes a replica the leader that has only the records up to offset 16. Its epoch is 4.
//! 3. The consumer asks for the end of epoch 3. The new leader responds with 17.
//! 4. So the records 17 to 19 that the consumer has read do not exist any more. It continues at offset 17, or reports
//!    the truncation to its application.

use highwater_metadata::ClusterImage;
use highwater_security::Operation;
use highwater_types::{LeaderEpoch, TopicId};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use kafka_protocol::messages::offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult};
use kafka_protocol::messages::{ApiKey, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};

use super::{Call, CloseConnection, Handler, KnownErrors, topics};
use crate::layout::{Layout, array, int32, text};

pub(super) struct OffsetForLeaderEpoch;

impl Handler for OffsetForLeaderEpoch {
    type Request = OffsetForLeaderEpochRequest;
    type Response = OffsetForLeaderEpochResponse;
    const KEY: ApiKey = ApiKey::OffsetForLeaderEpoch;
    const VERSIONS: (i16, i16) = (2, 4);
    const LAYOUT: Layout =
        Layout { flexible: 4, fields: &[int32().since(3), array(&[text(), array(&[int32(), int32(), int32()])])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::NotLeaderOrFollower,
        errors: &[
            ResponseError::NotLeaderOrFollower,
            ResponseError::ReplicaNotAvailable,
            ResponseError::KafkaStorageError,
            ResponseError::FencedLeaderEpoch,
            ResponseError::UnknownLeaderEpoch,
            ResponseError::OffsetNotAvailable,
            ResponseError::UnknownTopicOrPartition,
        ],
    };
    common_fields!(topics[partitions[error_code]]);

    async fn handle(call: &Call, request: OffsetForLeaderEpochRequest) -> Result<Self::Response, CloseConnection> {
        let image: &ClusterImage = &call.listener.api.image();
        let topics = request.topics.into_iter().map(|topic| {
            let id = topics::resolve(call, image, Operation::Describe, &topic.topic);
            let partitions = topic.partitions.iter().map(|request| epoch_end(call, image, id, request));
            OffsetForLeaderTopicResult::default().with_partitions(partitions.collect()).with_topic(topic.topic)
        });
        Ok(OffsetForLeaderEpochResponse::default().with_topics(topics.collect()))
    }
}

fn epoch_end(
    call: &Call,
    image: &ClusterImage,
    topic: Result<TopicId, ResponseError>,
    request: &OffsetForLeaderPartition,
) -> EpochEndOffset {
    let response =
        EpochEndOffset::default().with_partition(request.partition).with_leader_epoch(-1).with_end_offset(-1);
    let found = topic.and_then(|topic| {
        let tp = topics::partition(topic, request.partition)?;
        let current_epoch = LeaderEpoch::new(request.current_leader_epoch);
        let epoch = LeaderEpoch::new(request.leader_epoch);
        let partition = call.listener.api.records.find_described(&call.caller(), tp);
        let found = partition.and_then(|partition| partition.epoch_end(current_epoch, epoch));
        found.map_err(|error| topics::partition_error(image, &error, false))
    });
    match found {
        Ok(None) => response,
        Ok(Some(end)) => response.with_leader_epoch(end.epoch.get()).with_end_offset(end.end.get()),
        Err(error) => response.with_error_code(error.code()),
    }
}
