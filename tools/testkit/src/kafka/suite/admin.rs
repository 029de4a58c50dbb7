//! The administrative requests of the suite.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::time::Duration;

use highwater_kafka_client::{Connection, CoordinatorType, ErrorKind, TopicMetadata, text};
use highwater_types::TopicId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{CreateTopicsRequest, DeleteGroupsRequest, DeleteRecordsRequest, DeleteTopicsRequest};
use tokio::time::{Instant, sleep};

use crate::kafka::StockCluster;
use crate::kafka::consumer::{OffsetReset, Requests, Target};
use crate::workloads::{Fallible, PAUSE};

/// The `timeout.ms` in administrative requests.
const TIMEOUT_MS: i32 = 4_000;

/// An admin client. Its methods retry until `patience` is over, unless they say otherwise.
#[derive(Clone)]
pub struct Admin {
    pub cluster: StockCluster,
    /// The number of partitions that the workloads use. Others may have added more.
    pub partitions: u32,
    pub patience: Duration,
    /// True if an error for which [`permanent_code`] has a code is not retried.
    pub fails_fast: bool,
}

/// A broker's error code, with the whole message for the user.
#[derive(Debug)]
struct Rejection(ResponseError, String);

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.1)
    }
}

impl Error for Rejection {}

/// Returns the broker's error code if only other settings or permissions can help.
pub fn permanent_code(error: &(dyn Error + Send + Sync + 'static)) -> Option<ResponseError> {
    const PERMANENT: [ResponseError; 8] = [
        ResponseError::TopicAuthorizationFailed,
        ResponseError::GroupAuthorizationFailed,
        ResponseError::ClusterAuthorizationFailed,
        ResponseError::InvalidConfig,
        ResponseError::InvalidPartitions,
        ResponseError::InvalidTopicException,
        ResponseError::PolicyViolation,
        ResponseError::TopicDeletionDisabled,
    ];
    let code = if let Some(Rejection(code, _)) = error.downcast_ref::<Rejection>() {
        code
    } else if let Some(highwater_kafka_client::Error { kind: ErrorKind::Rejected(_, code), .. }) =
        error.downcast_ref::<highwater_kafka_client::Error>()
    {
        code
    } else {
        error.downcast_ref::<ResponseError>()?
    };
    PERMANENT.contains(code).then_some(*code)
}

/// The offsets of all partitions of a topic, by partition.
#[derive(Debug, Clone)]
pub struct Listed {
    pub topic_id: TopicId,
    pub offsets: Vec<i64>,
}

impl Admin {
    /// Calls `attempt` until it succeeds. The error says `what` has failed.
    pub async fn retry<T, F>(&self, what: &str, mut attempt: impl FnMut() -> F) -> Fallible<T>
    where
        F: Future<Output = Fallible<T>>,
    {
        let deadline = Instant::now() + self.patience;
        loop {
            match attempt().await {
                Ok(result) => return Ok(result),
                Err(error) => {
                    if let Some(code) = permanent_code(&*error).filter(|_| self.fails_fast) {
                        return Err(Rejection(code, format!("could not {what}: {error}")).into());
                    }
                    if Instant::now() >= deadline {
                        return Err(format!("could not {what} within {:?}: {error}", self.patience).into());
                    }
                    sleep(PAUSE).await;
                }
            }
        }
    }

    /// Asks once for the metadata of a topic.
    pub async fn describe(&self, topic: &str) -> Fallible<Result<TopicMetadata, ResponseError>> {
        Ok(self.cluster.metadata(&[topic]).await?.topics.remove(topic).ok_or("the metadata lacks the topic")?)
    }

    async fn controller(&self) -> Fallible<Connection> {
        let metadata = self.cluster.metadata(&[""; 0]).await?;
        let controller = metadata.controller.ok_or("no broker is the controller")?;
        if metadata.brokers.iter().all(|broker| broker.id != controller) {
            return Err(format!("the cluster names {controller} as its controller, and lists no such broker").into());
        }
        Ok(self.cluster.broker(controller).await?)
    }

    /// Creates a topic. A topic that exists counts as created, because an earlier attempt may have succeeded.
    pub async fn create_topic(&self, topic: CreatableTopic, configs: &BTreeMap<&str, &str>) -> Fallible<()> {
        let configs = configs
            .iter()
            .map(|(key, value)| CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value))));
        let what = format!("create topic {}", topic.name.as_str());
        let topic = topic.with_configs(configs.collect());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS);
        let attempt = || async {
            let response = self.controller().await?.call(|_| request.clone()).await?;
            let result = response.topics.first().ok_or("the response lacks the topic")?;
            let why = result.error_message.as_deref().unwrap_or_default();
            let created: Fallible<()> = match ResponseError::try_from_code(result.error_code) {
                None | Some(ResponseError::TopicAlreadyExists) => Ok(()),
                Some(code) => Err(Rejection(code, format!("{code}: {why}")).into()),
            };
            created
        };
        self.retry(&what, attempt).await
    }

    /// Deletes a topic if it exists. It names the topic by its id where the broker can, so that an attempt that
    /// arrives late does not delete the next topic of that name.
    pub async fn delete_topic(&self, topic: &str) -> Fallible<()> {
        let attempt = || async {
            let id = match self.describe(topic).await? {
                Err(ResponseError::UnknownTopicOrPartition) => return Ok(()),
                found => found?.id,
            };
            let request = DeleteTopicsRequest::default().with_timeout_ms(TIMEOUT_MS);
            let request = |version| match version {
                ..6 => request.with_topic_names(vec![text(topic).into()]),
                _ => request.with_topics(vec![DeleteTopicState::default().with_name(None).with_topic_id(id)]),
            };
            let response = self.controller().await?.call(request).await?;
            let result = response.responses.first().ok_or("the response lacks the topic")?;
            accept(result.error_code, &[ResponseError::UnknownTopicOrPartition, ResponseError::UnknownTopicId])
        };
        self.retry(&format!("delete topic {topic}"), attempt).await
    }

    /// Deletes a group if it exists. That succeeds once the sessions of its dead members are over.
    pub async fn delete_group(&self, group: &str) -> Fallible<()> {
        let attempt = || async {
            let coordinator = self.cluster.coordinator(CoordinatorType::Group, group).await?;
            let request = DeleteGroupsRequest::default().with_groups_names(vec![text(group).into()]);
            let response = self.cluster.broker(coordinator.id).await?.call(|_| request).await?;
            let result = response.results.first().ok_or("the response lacks the group")?;
            accept(result.error_code, &[ResponseError::GroupIdNotFound])
        };
        self.retry(&format!("delete group {group}"), attempt).await
    }

    /// Asks once to delete the records before `before`. Returns the new log start offset.
    pub async fn delete_records(&self, topic: &str, partition: i32, before: i64) -> Fallible<i64> {
        let leader = target(&self.describe(topic).await??, partition)?.broker;
        let partitions = vec![DeleteRecordsPartition::default().with_partition_index(partition).with_offset(before)];
        let topic = DeleteRecordsTopic::default().with_name(text(topic).into()).with_partitions(partitions);
        let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS);
        let response = self.cluster.broker(leader).await?.call(|_| request).await?;
        let result = response.topics.first().and_then(|topic| topic.partitions.first());
        let result = result.ok_or("the response lacks the partition")?;
        accept(result.error_code, &[]).map(|()| result.low_watermark)
    }

    /// Returns the log start offsets or the high watermarks of a topic.
    pub async fn list_offsets(&self, topic: &str, which: OffsetReset) -> Fallible<Listed> {
        let requests = Requests {
            cluster: self.cluster.clone(),
            topic: topic.to_owned(),
            read_committed: false,
            partition_bytes_max: 0,
        };
        let attempt = || async {
            let found = self.describe(topic).await??;
            let mut offsets = Vec::new();
            for partition in found.partitions.keys().take(self.partitions as usize) {
                offsets.push(requests.list(target(&found, *partition)?, which).await??.offset);
            }
            Ok(Listed { topic_id: TopicId::from_u128(found.id.as_u128()), offsets })
        };
        self.retry(&format!("list the offsets of {topic}"), attempt).await
    }
}

fn target(topic: &TopicMetadata, partition: i32) -> Fallible<Target> {
    let found = topic.partitions.get(&partition).ok_or_else(|| format!("there is no partition {partition}"))?;
    let broker = found.leader.ok_or_else(|| format!("partition {partition} has no leader"))?;
    Ok(Target { partition, broker, leader_epoch: found.leader_epoch })
}

/// Converts an error code. The errors in `harmless` count as success.
fn accept(error_code: i16, harmless: &[ResponseError]) -> Fallible<()> {
    match ResponseError::try_from_code(error_code).filter(|error| !harmless.contains(error)) {
        Some(error) => Err(error.into()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_config_is_permanent_and_a_lack_of_brokers_is_not() {
        let invalid = ResponseError::InvalidConfig;
        assert_eq!(permanent_code(&invalid), Some(invalid));
        assert_eq!(permanent_code(&Rejection(invalid, String::new())), Some(invalid));
        assert_eq!(permanent_code(&ResponseError::InvalidReplicationFactor), None);
    }
}
