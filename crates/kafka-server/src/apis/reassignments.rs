//! AlterPartitionReassignments and ListPartitionReassignments: move replicas to other brokers, and show which ones are
//! being moved (KIP-455, KIP-860).

use std::collections::{BTreeMap, BTreeSet};

use highwater_broker::requests::{MovingPartition, ReplicaTargets};
use highwater_types::{BrokerId, PartitionId, TopicId, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ApiKey, BrokerId as NodeId,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::admin_items::{Deadline, ItemError, code_and_message};
use super::create_topics::replicas;
use super::metadata::node_id;
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, array, int8, int32, int32s, text};

/// Partitions of a request by number, and whether the request can be sent on for them.
type CheckedPartitions = Vec<(i32, Result<(), ItemError>)>;

pub(super) struct AlterPartitionReassignments;

impl Handler for AlterPartitionReassignments {
    type Request = AlterPartitionReassignmentsRequest;
    type Response = AlterPartitionReassignmentsResponse;
    const KEY: ApiKey = ApiKey::AlterPartitionReassignments;
    const VERSIONS: (i16, i16) = (0, 1);
    const LAYOUT: Layout =
        Layout { flexible: 0, fields: &[int32(), int8().since(1), array(&[text(), array(&[int32(), int32s()])])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code, responses[partitions[error_code]]);

    async fn handle(
        call: &Call,
        request: AlterPartitionReassignmentsRequest,
    ) -> Result<AlterPartitionReassignmentsResponse, CloseConnection> {
        let allows_change = request.allow_replication_factor_change;
        let image = call.listener.api.link.image();
        let mut targets = ReplicaTargets::new();
        let mut topics: Vec<(TopicName, CheckedPartitions)> = Vec::new();
        for topic in request.topics {
            let id = image.topic_by_name(&topic.name).map(|topic| topic.id);
            let partitions = topic.partitions.into_iter().map(|partition| {
                let target = target(&topic.name, id, &partition);
                (partition.partition_index, target.map(|target| targets.push(target)))
            });
            let partitions = partitions.collect();
            topics.push((topic.name, partitions));
        }
        let admin = &call.listener.api.admin;
        let caller = call.caller();
        // Kafka knows no drained brokers, so its clients can choose every broker.
        let moved = admin.reassign_partitions(&caller, targets, Vec::new(), allows_change);
        let moved = Deadline::after_ms(request.timeout_ms).wait_for(moved).await;
        let (code, message) = code_and_message(&moved);
        let mut response = AlterPartitionReassignmentsResponse::default()
            .with_allow_replication_factor_change(allows_change)
            .with_error_code(code)
            .with_error_message(message);
        let mut results = moved.map(|results| results.into_iter().map(|(_, result)| result.map_err(ItemError::from)));
        let mut result_of = |checked: Result<(), ItemError>| match &mut results {
            // The request as a whole has failed, for example because the client may not alter the cluster.
            Err(error) => Err(error.clone()),
            Ok(results) => checked.and_then(|()| results.next().unwrap_or_else(|| Err(no_result()))),
        };
        for (name, partitions) in topics {
            let partitions = partitions.into_iter().map(|(index, checked)| {
                let (code, message) = code_and_message(&result_of(checked));
                let result = ReassignablePartitionResponse::default().with_partition_index(index);
                result.with_error_code(code).with_error_message(message)
            });
            let partitions = partitions.collect();
            response.responses.push(ReassignableTopicResponse::default().with_name(name).with_partitions(partitions));
        }
        Ok(response)
    }
}

/// Converts a partition of the request to the types of the broker. `topic` is `None` if there is no such topic.
fn target(
    name: &str,
    topic: Option<TopicId>,
    partition: &ReassignablePartition,
) -> Result<(TopicPartition, Option<Vec<BrokerId>>), ItemError> {
    let topic = topic.ok_or_else(|| ItemError::unknown_topic(name))?;
    let index = u32::try_from(partition.partition_index).map_err(|_| {
        let message = format!("{} is not a partition of topic {name:?}", partition.partition_index);
        ItemError::new(ResponseError::UnknownTopicOrPartition, message)
    })?;
    let replicas = partition.replicas.as_deref().map(replicas).transpose()?;
    Ok((TopicPartition::new(topic, PartitionId::new(index)), replicas))
}

fn no_result() -> ItemError {
    ItemError::new(ResponseError::UnknownServerError, "the controller has not said whether the replicas will be moved")
}

pub(super) struct ListPartitionReassignments;

impl Handler for ListPartitionReassignments {
    type Request = ListPartitionReassignmentsRequest;
    type Response = ListPartitionReassignmentsResponse;
    const KEY: ApiKey = ApiKey::ListPartitionReassignments;
    const VERSIONS: (i16, i16) = (0, 0);
    const LAYOUT: Layout = Layout { flexible: 0, fields: &[int32(), array(&[text(), int32s()])] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code);

    async fn handle(
        call: &Call,
        request: ListPartitionReassignmentsRequest,
    ) -> Result<ListPartitionReassignmentsResponse, CloseConnection> {
        let moving = call.listener.api.admin.reassignments(&call.caller()).await.map_err(ItemError::from);
        let (code, message) = code_and_message(&moving);
        let topics = describe(moving.unwrap_or_default(), &request);
        let response = ListPartitionReassignmentsResponse::default().with_topics(topics);
        Ok(response.with_error_code(code).with_error_message(message))
    }
}

/// Returns those of the moving partitions that the request asks for, by topic.
fn describe(
    moving: Vec<MovingPartition>,
    request: &ListPartitionReassignmentsRequest,
) -> Vec<OngoingTopicReassignment> {
    let mut asked: BTreeSet<(&str, i32)> = BTreeSet::new();
    for topic in request.topics.iter().flatten() {
        let name: &str = &topic.name;
        asked.extend(topic.partition_indexes.iter().map(|index| (name, *index)));
    }
    let mut by_topic: BTreeMap<String, Vec<OngoingPartitionReassignment>> = BTreeMap::new();
    for it in moving {
        let index = i32::try_from(it.partition.partition.get()).unwrap_or(i32::MAX);
        if request.topics.is_some() && !asked.contains(&(it.topic.as_str(), index)) {
            continue;
        }
        let reassignment = OngoingPartitionReassignment::default()
            .with_partition_index(index)
            .with_replicas(node_ids(&it.replicas))
            .with_adding_replicas(node_ids(&it.adding))
            .with_removing_replicas(node_ids(&it.removing));
        by_topic.entry(it.topic).or_default().push(reassignment);
    }
    let topic = |(name, partitions)| {
        let name = StrBytes::from_string(name).into();
        OngoingTopicReassignment::default().with_name(name).with_partitions(partitions)
    };
    by_topic.into_iter().map(topic).collect()
}

fn node_ids(brokers: &[BrokerId]) -> Vec<NodeId> {
    brokers.iter().map(|broker| node_id(*broker)).collect()
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsTopics;

    use super::*;

    fn moving(topic: &str, partition: u32) -> MovingPartition {
        let ids = |ids: &[u32]| ids.iter().copied().map(BrokerId::new).collect::<Vec<_>>();
        MovingPartition {
            partition: TopicPartition::new(TopicId::from_u128(1), PartitionId::new(partition)),
            topic: topic.to_owned(),
            replicas: ids(&[3, 2, 1]),
            adding: ids(&[3]),
            removing: ids(&[1]),
            isr: ids(&[2, 1]),
            blocked_by: Vec::new(),
            is_leader_unusable: false,
            reason: highwater_types::MoveReason::Requested,
        }
    }

    #[test]
    fn a_list_has_the_partitions_that_were_asked_for_or_all() {
        let found = |topics: Option<Vec<(&str, Vec<i32>)>>| {
            let topic = |(name, partitions): (&str, Vec<i32>)| {
                let name = StrBytes::from_string(name.to_owned()).into();
                ListPartitionReassignmentsTopics::default().with_name(name).with_partition_indexes(partitions)
            };
            let topics = topics.map(|topics| topics.into_iter().map(topic).collect());
            let request = ListPartitionReassignmentsRequest::default().with_topics(topics);
            let listed = describe(vec![moving("a", 0), moving("b", 1), moving("a", 2)], &request);
            let indexes = |topic: &OngoingTopicReassignment| {
                topic.partitions.iter().map(|partition| partition.partition_index).collect()
            };
            listed.iter().map(|it| (it.name.to_string(), indexes(it))).collect::<Vec<(String, Vec<i32>)>>()
        };
        assert_eq!(found(None), [("a".to_owned(), vec![0, 2]), ("b".to_owned(), vec![1])]);
        assert_eq!(found(Some(vec![("a", vec![2, 5]), ("c", vec![0])])), [("a".to_owned(), vec![2])]);
        assert!(found(Some(Vec::new())).is_empty());
    }

    #[test]
    fn a_partition_without_replicas_in_the_request_cancels_its_move() {
        let partition = ReassignablePartition::default().with_partition_index(1);
        let topic = Some(TopicId::from_u128(1));
        assert_eq!(target("t", topic, &partition).unwrap().1, None);
        let moved = partition.clone().with_replicas(Some(vec![NodeId(2), NodeId(3)]));
        assert_eq!(target("t", topic, &moved).unwrap().1, Some(vec![BrokerId::new(2), BrokerId::new(3)]));
        let error = |topic, partition| target("t", topic, &partition).unwrap_err().error;
        assert_eq!(error(None, moved.clone()), ResponseError::UnknownTopicOrPartition);
        assert_eq!(error(topic, moved.with_partition_index(-1)), ResponseError::UnknownTopicOrPartition);
        let wrong = partition.with_replicas(Some(vec![NodeId(-1)]));
        assert_eq!(error(topic, wrong), ResponseError::InvalidReplicaAssignment);
    }
}
