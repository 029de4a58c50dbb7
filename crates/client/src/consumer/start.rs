//! Converts start points, such as "the end" or a timestamp, to positions.

use std::sync::Arc;
use std::time::Duration;

use highwater_types::{IsolationLevel, LeaderEpoch, Offset, PartitionId, TimestampMs, TopicPartition};

use crate::client::ClientInner;
use crate::consumer::{Position, StartAt};
use crate::metadata::TopicMetadata;
use crate::offsets::{self, OffsetLookup};
use crate::{AdminError, ConsumeError, ErrorCode, OffsetAt};

/// A partition, and where to begin reading it.
pub(crate) struct StartPoint {
    pub topic: Arc<TopicMetadata>,
    pub partition: PartitionId,
    pub at: StartAt,
}

impl StartPoint {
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

fn unknown_topic(client: &Arc<ClientInner>, name: &str) -> ConsumeError {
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
    let found = find_positions(client, isolation, &[start]).await?;
    Ok(found[0])
}

/// Determines the position of each start point, in the same order.
pub(crate) async fn find_positions(
    client: &Arc<ClientInner>,
    isolation: IsolationLevel,
    starts: &[StartPoint],
) -> Result<Vec<Position>, ConsumeError> {
    let at = |offset, leader_epoch| Position { offset, leader_epoch };
    let mut positions = vec![at(Offset::ZERO, LeaderEpoch::NONE); starts.len()];
    let mut asked = Vec::new();
    let mut indexes = Vec::new();
    for (index, start) in starts.iter().enumerate() {
        let look_up = match start.at {
            StartAt::Offset(offset) => {
                positions[index] = at(offset, LeaderEpoch::NONE);
                continue;
            }
            StartAt::Position(position) => {
                positions[index] = position;
                continue;
            }
            StartAt::Beginning => OffsetAt::Earliest,
            StartAt::End => OffsetAt::Latest,
            StartAt::Timestamp(time) => OffsetAt::Timestamp(time),
        };
        asked.push(start.lookup(look_up));
        indexes.push(index);
    }
    let mut without_record = Vec::new();
    for (index, (_, response)) in indexes.into_iter().zip(offsets::look_up_offsets(client, asked, isolation).await) {
        match response.map_err(|error| to_consume_error(client, &starts[index], error))?.offset {
            Some(offset) => positions[index].offset = offset,
            // No record has this timestamp or a later one: start at the end.
            None => without_record.push(index),
        }
    }
    let asked = without_record.iter().map(|index| starts[*index].lookup(OffsetAt::Latest)).collect();
    for (index, (_, response)) in
        without_record.into_iter().zip(offsets::look_up_offsets(client, asked, isolation).await)
    {
        let found = response.map_err(|error| to_consume_error(client, &starts[index], error))?;
        positions[index].offset = found.offset.unwrap_or(Offset::ZERO);
    }
    Ok(positions)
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
