//! CreateTopics: creates topics, or only checks whether they could be created. A request has either the numbers of
//! partitions and replicas, or the replicas of each partition.

use std::collections::BTreeMap;

use highwater_broker::requests::{CreateTopic, PartitionQuota};
use highwater_metadata::TopicState;
use highwater_security::{Operation, ResourceType};
use highwater_types::{BrokerId, describe_topic_configs, topic_configs_from_kafka};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::{ApiKey, BrokerId as NodeId, CreateTopicsRequest, CreateTopicsResponse};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::admin_items::{Deadline, ItemError, code_and_message, deduplicate, run_concurrently};
use super::configs::config_source;
use super::mutations::{partition_quota, throttle_time_ms};
use super::topics::uuid_of;
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, array, int8, int16, int32, int32s, text};

/// In place of a number: the cluster's default (KIP-464). Also stated if the request has the replicas of each
/// partition.
const DEFAULT_SIZE: i32 = -1;

pub(super) struct CreateTopics;

impl Handler for CreateTopics {
    type Request = CreateTopicsRequest;
    type Response = CreateTopicsResponse;
    const KEY: ApiKey = ApiKey::CreateTopics;
    const VERSIONS: (i16, i16) = (2, 7);
    const LAYOUT: Layout = Layout {
        flexible: 5,
        fields: &[
            array(&[text(), int32(), int16(), array(&[int32(), int32s()]), array(&[text(), text()])]),
            int32(),
            int8(),
        ],
    };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(topics[error_code]);

    async fn handle(call: &Call, request: CreateTopicsRequest) -> Result<CreateTopicsResponse, CloseConnection> {
        let deadline = Deadline::after_ms(request.timeout_ms);
        let topics = deduplicate(request.topics, |topic| topic.name.clone());
        let quota = &partition_quota(call, Self::KEY);
        let create = |(topic, is_duplicate): (CreatableTopic, bool)| async move {
            let name = topic.name.clone();
            let created = if is_duplicate {
                Err(ItemError::duplicate_topic(&name))
            } else {
                create(call, quota, deadline, &topic, request.validate_only).await
            };
            let may_see_configs = created.is_err()
                || call.access().allows(&call.caller(), Operation::DescribeConfigs, ResourceType::Topic, &name);
            let result = topic_result(created, request.validate_only).with_name(name);
            if may_see_configs { result } else { without_configs(result) }
        };
        let topics = run_concurrently(topics, create).await;
        Ok(CreateTopicsResponse::default().with_topics(topics).with_throttle_time_ms(throttle_time_ms(call, quota)))
    }
}

async fn create(
    call: &Call,
    quota: &PartitionQuota<'_>,
    deadline: Deadline,
    topic: &CreatableTopic,
    validate_only: bool,
) -> Result<TopicState, ItemError> {
    call.access().check_cluster_or_topic(&call.caller(), Operation::Create, &topic.name)?;
    let request = to_broker_request(topic, validate_only)?;
    let created = deadline.wait_for(quota.create_topic(&call.caller(), request)).await?;
    Ok(created)
}

/// Converts a topic of the request to the type of the broker.
fn to_broker_request(topic: &CreatableTopic, validate_only: bool) -> Result<CreateTopic, ItemError> {
    let mut request = CreateTopic { name: topic.name.to_string(), validate_only, ..CreateTopic::default() };
    let partitions = topic.num_partitions;
    let replication_factor = i32::from(topic.replication_factor);
    if topic.assignments.is_empty() {
        let number = |number: i32, error, what| match number {
            DEFAULT_SIZE => Ok(0),
            1.. => Ok(number.unsigned_abs()),
            _ => Err(ItemError::new(
                error,
                format!("{what} must be at least 1, or -1 for the cluster's default; it is {number}"),
            )),
        };
        request.partitions = number(partitions, ResponseError::InvalidPartitions, "the number of partitions")?;
        request.replication_factor =
            number(replication_factor, ResponseError::InvalidReplicationFactor, "the replication factor")?;
    } else {
        if partitions != DEFAULT_SIZE || replication_factor != DEFAULT_SIZE {
            let message = "the request lists the replicas of each partition, so the number of partitions and the \
                           replication factor must be -1";
            return Err(ItemError::invalid(message));
        }
        request.assignments = assignments(&topic.assignments)?;
    }
    let set = topic.configs.iter().map(|config| match &config.value {
        Some(value) => Ok((&*config.name, &**value)),
        None => {
            let message =
                format!("topic config {} has no value; leave the config out to use its default", &*config.name);
            Err(ItemError::new(ResponseError::InvalidConfig, message))
        }
    });
    request.configs = topic_configs_from_kafka(set.collect::<Result<Vec<_>, _>>()?)?.into_iter().collect();
    Ok(request)
}

/// Returns the replicas of each partition, in the order of the partitions. The request has to list all partitions from
/// 0 on, in any order.
fn assignments(assignments: &[CreatableReplicaAssignment]) -> Result<Vec<Vec<BrokerId>>, ItemError> {
    let by_partition: BTreeMap<i32, _> = assignments.iter().map(|one| (one.partition_index, &one.broker_ids)).collect();
    if by_partition.len() != assignments.len() || !by_partition.keys().copied().eq((0..).take(assignments.len())) {
        let message = "the replicas must be listed once for each partition, beginning with partition 0";
        return Err(ItemError::new(ResponseError::InvalidReplicaAssignment, message));
    }
    by_partition.into_values().map(|brokers| replicas(brokers)).collect()
}

/// Converts the replicas of a partition to the type of the broker.
pub(super) fn replicas(brokers: &[NodeId]) -> Result<Vec<BrokerId>, ItemError> {
    let id = |broker: &NodeId| {
        let unknown =
            |_| ItemError::new(ResponseError::InvalidReplicaAssignment, format!("{} is not a broker id", broker.0));
        u32::try_from(broker.0).map(BrokerId::new).map_err(unknown)
    };
    brokers.iter().map(id).collect()
}

/// Returns the response for a topic.
fn topic_result(created: Result<TopicState, ItemError>, validate_only: bool) -> CreatableTopicResult {
    let (error_code, message) = code_and_message(&created);
    let result = CreatableTopicResult::default().with_error_code(error_code).with_error_message(message);
    let Ok(topic) = created else { return result.with_num_partitions(-1).with_replication_factor(-1) };
    let config = |config: highwater_types::DescribedConfig| {
        CreatableTopicConfigs::default()
            .with_name(StrBytes::from_static_str(config.key))
            .with_config_source(config_source(&topic, &config))
            .with_value(Some(StrBytes::from_string(config.value)))
    };
    let replication_factor = topic.partitions.first().map_or(0, |partition| partition.replicas.len());
    result
        // A topic that was only checked has no id.
        .with_topic_id(if validate_only { Uuid::nil() } else { uuid_of(topic.id) })
        .with_num_partitions(i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX))
        .with_replication_factor(i16::try_from(replication_factor).unwrap_or(i16::MAX))
        .with_configs(Some(describe_topic_configs(&topic.configs).into_iter().map(config).collect()))
}

/// Removes what only clients with the permission DESCRIBE_CONFIGS are told about a new topic (KIP-525).
fn without_configs(result: CreatableTopicResult) -> CreatableTopicResult {
    result
        .with_topic_config_error_code(ResponseError::TopicAuthorizationFailed.code())
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_configs(Some(Vec::new()))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::create_topics_request::CreatableTopicConfig;

    use super::*;

    fn topic(partitions: i32, replicas: i16) -> CreatableTopic {
        let name = StrBytes::from_static_str("t").into();
        CreatableTopic::default().with_name(name).with_num_partitions(partitions).with_replication_factor(replicas)
    }

    fn with_replicas(partitions: &[(i32, &[i32])]) -> CreatableTopic {
        let one = |(index, brokers): &(i32, &[i32])| {
            CreatableReplicaAssignment::default()
                .with_partition_index(*index)
                .with_broker_ids(brokers.iter().map(|broker| NodeId(*broker)).collect())
        };
        topic(-1, -1).with_assignments(partitions.iter().map(one).collect())
    }

    fn rejected(topic: &CreatableTopic) -> ResponseError {
        to_broker_request(topic, false).unwrap_err().error
    }

    #[test]
    fn the_size_of_a_topic_is_stated_or_left_to_the_cluster() {
        let numbers = |topic| {
            to_broker_request(&topic, true).map(|request| (request.partitions, request.replication_factor)).unwrap()
        };
        assert_eq!(numbers(topic(3, 2)), (3, 2));
        assert_eq!(numbers(topic(-1, -1)), (0, 0));
        assert_eq!(rejected(&topic(0, 1)), ResponseError::InvalidPartitions);
        assert_eq!(rejected(&topic(-2, 1)), ResponseError::InvalidPartitions);
        assert_eq!(rejected(&topic(1, 0)), ResponseError::InvalidReplicationFactor);
    }

    #[test]
    fn replicas_are_listed_once_for_each_partition_in_any_order() {
        let assignments = to_broker_request(&with_replicas(&[(1, &[2, 3]), (0, &[1, 2])]), false).unwrap().assignments;
        assert_eq!(assignments, [[1, 2], [2, 3]].map(|one| one.map(BrokerId::new).to_vec()));
        for wrong in [with_replicas(&[(0, &[1]), (0, &[1])]), with_replicas(&[(1, &[1])]), with_replicas(&[(0, &[-1])])]
        {
            assert_eq!(rejected(&wrong), ResponseError::InvalidReplicaAssignment);
        }
        assert_eq!(rejected(&with_replicas(&[(0, &[1])]).with_num_partitions(1)), ResponseError::InvalidRequest);
    }

    #[test]
    fn a_config_takes_effect_or_is_rejected() {
        let with = |name, value: Option<&'static str>| {
            let config = CreatableTopicConfig::default()
                .with_name(StrBytes::from_static_str(name))
                .with_value(value.map(StrBytes::from_static_str));
            topic(1, 1).with_configs(vec![config])
        };
        let set = to_broker_request(&with("unclean.leader.election.enable", Some("true")), false).unwrap().configs;
        assert_eq!(set.into_iter().collect::<Vec<_>>(), [("unclean.leader.election".into(), "proactive".into())]);
        assert_eq!(to_broker_request(&with("compression.type", Some("lz4")), false).unwrap().configs.len(), 1);
        for wrong in [with("compression.type", Some("rar")), with("retention.ms", None), with("no.such", Some("1"))] {
            assert_eq!(rejected(&wrong), ResponseError::InvalidConfig);
        }
    }
}
