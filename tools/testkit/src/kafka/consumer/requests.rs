//! The requests that a consumer sends to the leader of a partition.

use std::time::Duration;

use highwater_kafka_client::{Error, text};
use highwater_types::TopicId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::{
    BrokerId, FetchRequest, FetchResponse, ListOffsetsRequest, OffsetForLeaderEpochRequest,
};
use uuid::Uuid;

use super::cursor::{OffsetReset, Position};
use super::session::FetchPlan;
use crate::kafka::StockCluster;

/// `fetch.max.wait.ms` of both clients.
const FETCH_WAIT: Duration = Duration::from_millis(500);
/// The first version of Fetch that names topics by id.
const FETCH_BY_ID: i16 = 13;

/// The response for one partition: an offset with its leader epoch, or an error code.
pub type Found = Result<Position, ResponseError>;

/// The connections and settings for requests about one topic.
#[derive(Clone)]
pub struct Requests {
    pub cluster: StockCluster,
    pub topic: String,
    pub read_committed: bool,
    pub partition_bytes_max: i32,
}

/// A partition, the broker that is believed to lead it, and its leader epoch.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    pub partition: i32,
    pub broker: i32,
    pub leader_epoch: i32,
}

impl Requests {
    /// Sends Fetch. In the response, topics have an id in all versions: `topic_id` where the broker names them.
    pub async fn fetch(&self, broker: i32, topic_id: TopicId, plan: FetchPlan) -> Result<FetchResponse, Error> {
        let connection = self.cluster.broker(broker).await?;
        let version = connection.version::<FetchRequest>()?;
        let uuid = |id: TopicId| Uuid::from_bytes(*id.as_bytes());
        let name = || text(&self.topic).into();
        let partitions = plan.send.iter().map(|(partition, wanted)| {
            FetchPartition::default()
                .with_partition(*partition)
                .with_current_leader_epoch(wanted.leader_epoch)
                .with_fetch_offset(wanted.offset)
                .with_partition_max_bytes(self.partition_bytes_max)
        });
        let topic = FetchTopic::default().with_partitions(partitions.collect());
        let topic = if version >= FETCH_BY_ID { topic.with_topic_id(uuid(topic_id)) } else { topic.with_topic(name()) };
        let forgotten = plan.forget.iter().map(|(id, partition)| {
            let topic = ForgottenTopic::default().with_partitions(vec![*partition]);
            if version >= FETCH_BY_ID { topic.with_topic_id(uuid(*id)) } else { topic.with_topic(name()) }
        });
        let request = FetchRequest::default()
            .with_max_wait_ms(FETCH_WAIT.as_millis() as i32)
            .with_min_bytes(1)
            .with_max_bytes(50 << 20)
            .with_isolation_level(self.read_committed.into())
            .with_session_id(plan.session_id)
            .with_session_epoch(plan.session_epoch)
            .with_topics(if plan.send.is_empty() { Vec::new() } else { vec![topic] })
            .with_forgotten_topics_data(forgotten.collect());
        let mut response = connection.send(&request, version).await?;
        if version < FETCH_BY_ID {
            response.responses.iter_mut().for_each(|topic| topic.topic_id = uuid(topic_id));
        }
        Ok(response)
    }

    /// Sends ListOffsets.
    pub async fn list(&self, target: Target, which: OffsetReset) -> Result<Found, Error> {
        let partition = ListOffsetsPartition::default()
            .with_partition_index(target.partition)
            .with_current_leader_epoch(target.leader_epoch)
            .with_timestamp(if which == OffsetReset::Earliest { -2 } else { -1 });
        let topic = ListOffsetsTopic::default().with_name(text(&self.topic).into()).with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_isolation_level(self.read_committed.into())
            .with_topics(vec![topic]);
        let response = self.cluster.broker(target.broker).await?.call(|_| request).await?;
        let partition = response.topics.first().and_then(|topic| topic.partitions.first());
        Ok(found(partition.map(|found| (found.error_code, found.offset, found.leader_epoch))))
    }

    /// Sends OffsetForLeaderEpoch, which asks where `epoch` ends.
    pub async fn epoch_end(&self, target: Target, epoch: i32) -> Result<Found, Error> {
        let partition = OffsetForLeaderPartition::default()
            .with_partition(target.partition)
            .with_current_leader_epoch(target.leader_epoch)
            .with_leader_epoch(epoch);
        let topic = OffsetForLeaderTopic::default().with_topic(text(&self.topic).into());
        let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic.with_partitions(vec![partition])]);
        let as_consumer = |version| if version >= 3 { request.with_replica_id(BrokerId(-1)) } else { request };
        let response = self.cluster.broker(target.broker).await?.call(as_consumer).await?;
        let partition = response.topics.first().and_then(|topic| topic.partitions.first());
        Ok(found(partition.map(|found| (found.error_code, found.end_offset, found.leader_epoch))))
    }
}

/// Converts the error code, offset and leader epoch of a response. A response without the partition is an error.
fn found(partition: Option<(i16, i64, i32)>) -> Found {
    let (error_code, offset, epoch) = partition.ok_or(ResponseError::UnknownServerError)?;
    ResponseError::try_from_code(error_code).map_or(Ok(Position { offset, epoch }), Err)
}
