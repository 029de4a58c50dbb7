//! Converts start points, such as "the end" or a timestamp, to positions.

use std::sync::Arc;
use std::time::Duration;

use highwater_types::{IsolationLevel, LeaderEpoch, Offset, PartitionId, TimestampMs, TopicName, TopicPartition};

use crate::client::ClientInner;
use crate::consumer::{Position, StartAt};
use crate::metadata::{ClusterMetadata, TopicMetadata};
use crate::offsets::{self, OffsetLookup, Retries};
use crate::{AdminError, ConsumeError, ErrorCode, OffsetAt};

/// A partition, and where to begin reading it.
pub(crate) struct StartPoint {
    pub topic: Arc<TopicMetadata>,
    pub partition: PartitionId,
    pub at: StartAt,
}

impl StartPoint {
    /// Returns `None` unless the metadata has the topic with this id.
    pub fn find(image: &ClusterMetadata, id: TopicPartition, name: &TopicName, at: StartAt) -> Option<Self> {
        let topic = image.topic(name.as_str()).filter(|topic| topic.id == id.topic)?;
        Some(Self { topic: Arc::clone(topic), partition: id.partition, at })
    }

    pub fn id(&self) -> TopicPartition {
        TopicPartition::new(self.topic.id, self.partition)
    }

    fn lookup(&self, at: OffsetAt) -> OffsetLookup {
        OffsetLookup { topic: Arc::clone(&self.topic), partition: self.partition, at }
    }
}

/// Returns the topic. Fails if it does not appear within the time that the client waits for unknown topics.
pub(crate) async fn find_topic(client: &Arc<ClientInner>, name: &str) -> Result<Arc<TopicMetadata>, ConsumeError> {
    client.topic(name).await.ok_or_else(|| unknown_topic(client, name))
}

/// Returns the topic like [`find_topic`]. Also fails if `partition` does not appear in time.
pub(crate) async fn find_topic_with(
    client: &Arc<ClientInner>,
    name: &str,
    partition: PartitionId,
) -> Result<Arc<TopicMetadata>, ConsumeError> {
    let topic = client.topic_with(name, partition).await.ok_or_else(|| unknown_topic(client, name))?;
    if topic.partition(partition).is_none() {
        let partitions = topic.partitions.len() as u32;
        return Err(ConsumeError::UnknownPartition { topic: name.to_owned(), partition, partitions });
    }
    Ok(topic)
}

pub(crate) fn unknown_topic(client: &Arc<ClientInner>, name: &str) -> ConsumeError {
    ConsumeError::UnknownTopic { topic: name.to_owned(), message: client.unknown_topic_message(name) }
}

/// Returns the time `age` ago, by this machine's clock.
pub(crate) fn time_before_now(client: &ClientInner, age: Duration) -> TimestampMs {
    let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
    TimestampMs::new(client.env.clock.now_ms().saturating_sub(age).max(0))
}

/// Determines the position of one start point.
pub(crate) async fn find_position(
    client: &Arc<ClientInner>,
    isolation: IsolationLevel,
    start: StartPoint,
) -> Result<Position, ConsumeError> {
    find_each_position(client, isolation, &[start], Retries::UntilTimeout).await.swap_remove(0)
}

/// Returns the position or the error of each start point, in the same order.
///
/// A start at a timestamp is the end of the log if no record is that new. The end is looked up first. In the other
/// order, a record that is written between the two look-ups would be skipped.
pub(crate) async fn find_each_position(
    client: &Arc<ClientInner>,
    isolation: IsolationLevel,
    starts: &[StartPoint],
    retries: Retries,
) -> Vec<Result<Position, ConsumeError>> {
    let at = |offset| Position { offset, leader_epoch: LeaderEpoch::NONE };
    let mut positions = vec![Ok(at(Offset::ZERO)); starts.len()];
    let mut bounds = Vec::new();
    let mut times = Vec::new();
    for (index, start) in starts.iter().enumerate() {
        match start.at {
            StartAt::Offset(offset) => positions[index] = Ok(at(offset)),
            StartAt::Position(position) => positions[index] = Ok(position),
            StartAt::Beginning => bounds.push((index, OffsetAt::Earliest)),
            StartAt::End => bounds.push((index, OffsetAt::Latest)),
            StartAt::Timestamp(time) => {
                bounds.push((index, OffsetAt::Latest));
                times.push((index, OffsetAt::Timestamp(time)));
            }
        }
    }
    for mut asked in [bounds, times] {
        asked.retain(|(index, _)| positions[*index].is_ok());
        let lookups = asked.iter().map(|(index, at)| starts[*index].lookup(*at)).collect();
        let responses = offsets::look_up_with(client, lookups, isolation, retries).await;
        for ((index, _), (_, response)) in asked.into_iter().zip(responses) {
            match response.map(|found| found.position()) {
                Ok(Some(position)) => positions[index] = Ok(position),
                Ok(None) => {}
                Err(error) => positions[index] = Err(to_consume_error(client, &starts[index], error)),
            }
        }
    }
    positions
}

fn to_consume_error(client: &Arc<ClientInner>, start: &StartPoint, error: AdminError) -> ConsumeError {
    let topic = start.topic.name.to_string();
    if error.is_retriable() {
        let AdminError { what, code, message, .. } = error;
        return ConsumeError::Unavailable { what, waited: client.request_timeout, code, message };
    }
    match error.code {
        ErrorCode::UnknownTopic => ConsumeError::UnknownTopic { message: client.unknown_topic_message(&topic), topic },
        code => ConsumeError::Rejected { topic, partition: start.partition, code, message: error.message },
    }
}
