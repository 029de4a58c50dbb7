//! Metadata: lists the brokers and topics. Brokers have the addresses at which clients of this listener reach them.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_broker::requests::{Caller, CreateTopic};
use highwater_metadata::{ClusterImage, PartitionState, TopicState};
use highwater_security::{Operation, ResourceType};
use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, TopicId, TopicName, is_internal_topic};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::StrBytes;

use super::admin_items::distinct;
use super::topics::uuid_of;
use super::{Call, CloseConnection, Handler, KnownErrors, operations};
use crate::error::{self, Responder};
use crate::layout::{Layout, array, int8, text, uuid};
use crate::listener::KafkaListener;

/// The largest number of topics that one request creates.
const CREATED_TOPICS_MAX: usize = 100;
/// A response with so many partitions waits for its turn. It takes about half a millisecond to build.
const LARGE_PARTITIONS_MIN: usize = 1000;
/// While unsent responses exceed their budget, a large response first waits so long for each partition. That is the
/// time in which 70 Mbit/s carry it, so the clients take responses faster than new ones are built.
const PAUSE_FOR_EACH_PARTITION: Duration = Duration::from_micros(5);

pub(super) struct Metadata;

impl Handler for Metadata {
    type Request = MetadataRequest;
    type Response = MetadataResponse;
    const KEY: ApiKey = ApiKey::Metadata;
    const VERSIONS: (i16, i16) = (0, 13);
    const LAYOUT: Layout = Layout {
        flexible: 9,
        fields: &[array(&[uuid().since(10), text()]), int8().since(4), int8().since(8).until(10), int8().since(8)],
    };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Only {
        retry: ResponseError::LeaderNotAvailable,
        errors: &[
            ResponseError::LeaderNotAvailable,
            ResponseError::ListenerNotFound,
            ResponseError::ReplicaNotAvailable,
            ResponseError::UnknownTopicOrPartition,
            ResponseError::UnknownTopicId,
            ResponseError::InvalidTopicException,
            ResponseError::InvalidReplicationFactor,
            ResponseError::InvalidRequest,
        ],
    };
    common_fields!(error_code, topics[error_code, partitions[error_code]]);

    async fn handle(call: &Call, request: MetadataRequest) -> Result<MetadataResponse, CloseConnection> {
        let link = &call.listener.api.link;
        let topics = request.topics.filter(|topics| call.version > 0 || !topics.is_empty());
        // A topic with an id is identified by that alone.
        let identity =
            |topic: &MetadataRequestTopic| (topic.topic_id, topic.name.clone().filter(|_| topic.topic_id.is_nil()));
        let topics = topics.map(|topics| distinct(topics, identity));
        let mut failed = BTreeMap::new();
        if let Some(topics) = &topics
            && request.allow_auto_topic_creation
            && call.listener.api.auto_creates_topics()
        {
            failed = create_missing_topics(&call.listener, &call.caller(), topics).await;
        }
        let mut image = link.image_with_brokers().await.map_err(|_| CloseConnection::NotReady)?;
        let mut _turn = None;
        let partitions = count_partitions(&image, topics.as_deref());
        if partitions >= LARGE_PARTITIONS_MIN {
            // All other tasks run between two such responses, however many clients ask at once after a failover.
            drop(image);
            _turn = call.listener.metadata_turns.acquire().await.ok();
            tokio::task::yield_now().await;
            if call.client.memory.budgets.is_exceeded() {
                tokio::time::sleep(PAUSE_FOR_EACH_PARTITION * partitions as u32).await;
            }
            image = link.image_with_brokers().await.map_err(|_| CloseConnection::NotReady)?;
        }
        let mut found: Vec<_> = match topics {
            None => {
                let visible = image.topics.values().filter(|topic| call.may_describe(topic.name.as_str()));
                visible.map(|topic| describe_topic(&call.listener, &image, topic)).collect()
            }
            Some(topics) => topics.into_iter().map(|topic| find_topic(call, &image, topic, &failed)).collect(),
        };
        for topic in &mut found {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            let is_requested = request.include_topic_authorized_operations;
            topic.topic_authorized_operations = operations::if_requested(is_requested, call, ResourceType::Topic, name);
        }
        let cluster_operations =
            operations::on_cluster_if_requested(request.include_cluster_authorized_operations, call);
        Ok(MetadataResponse::default()
            .with_brokers(brokers(&call.listener, &image))
            .with_cluster_id(Some(StrBytes::from_string(image.cluster_id.clone())))
            .with_controller_id(advertised_controller(&call.listener, &image))
            .with_topics(found)
            .with_cluster_authorized_operations(cluster_operations))
    }
}

/// Returns the number of partitions of the requested topics. `None` stands for all.
fn count_partitions(image: &ClusterImage, topics: Option<&[MetadataRequestTopic]>) -> usize {
    let Some(topics) = topics else { return image.topics.values().map(|topic| topic.partitions.len()).sum() };
    let find = |topic: &MetadataRequestTopic| {
        let by_id = TopicId::from_slice(topic.topic_id.as_bytes()).and_then(|id| image.topic(id));
        by_id.or_else(|| image.topic_by_name(topic.name.as_ref()?))
    };
    topics.iter().filter_map(find).map(|topic| topic.partitions.len()).sum()
}

/// Converts a broker id to the type of the protocol.
pub(super) fn node_id(broker: BrokerId) -> kafka_protocol::messages::BrokerId {
    i32::try_from(broker.get()).unwrap_or(i32::MAX).into()
}

/// Returns the broker that is shown to clients as the controller. Clients send administrative requests to it. Every
/// broker serves these, so this is the current broker if clients can reach it, and otherwise another one.
pub(super) fn advertised_controller(
    listener: &KafkaListener,
    image: &ClusterImage,
) -> kafka_protocol::messages::BrokerId {
    let me = listener.api.config.settings.id;
    let is_reachable = |broker: &BrokerId| listener.online_endpoint(image, *broker).is_some();
    let other = || image.brokers.keys().copied().find(is_reachable);
    Some(me).filter(is_reachable).or_else(other).map_or((-1).into(), node_id)
}

fn brokers(listener: &KafkaListener, image: &ClusterImage) -> Vec<MetadataResponseBroker> {
    let reachable =
        image.brokers.values().filter_map(|broker| Some((broker, listener.online_endpoint(image, broker.id)?)));
    let broker = |(broker, endpoint): (&highwater_metadata::BrokerState, &highwater_types::HostPort)| {
        MetadataResponseBroker::default()
            .with_node_id(node_id(broker.id))
            .with_host(StrBytes::from_string(endpoint.host.clone()))
            .with_port(endpoint.port.into())
            .with_rack(broker.rack.clone().map(StrBytes::from_string))
    };
    reachable.map(broker).collect()
}

/// Creates the topics of a request that do not exist. Returns the names of those that could not be created, and the
/// errors.
async fn create_missing_topics(
    listener: &KafkaListener,
    caller: &Caller,
    topics: &[MetadataRequestTopic],
) -> BTreeMap<String, ResponseError> {
    let image = listener.api.link.image();
    let is_missing =
        |name: &&str| image.topic_by_name(name).is_none() && TopicName::new(name).is_ok() && !is_internal_topic(name);
    let names = topics.iter().filter_map(|topic| topic.name.as_ref()).map(|name| name.as_str());
    let mut failed = BTreeMap::new();
    for name in names.filter(is_missing).take(CREATED_TOPICS_MAX) {
        let create = CreateTopic { name: name.to_owned(), ..CreateTopic::default() };
        if let Err(error) = listener.api.admin.create_topic(caller, create).await {
            let code = error.code;
            // Another client has created the topic in the meantime.
            if code != ErrorCode::TopicAlreadyExists {
                tracing::info!(topic = name, error = error.message, "automatic creation of a topic failed");
                // At LEADER_NOT_AVAILABLE, clients repeat the request, as they do for a topic that was just created.
                failed.insert(
                    name.to_owned(),
                    if code.is_retriable() {
                        ResponseError::LeaderNotAvailable
                    } else {
                        error::from_code(Responder::Controller, code)
                    },
                );
            }
        }
    }
    failed
}

fn topic_error(error: ResponseError) -> MetadataResponseTopic {
    MetadataResponseTopic::default().with_error_code(error.code())
}

/// Returns the metadata of a topic that the request names. `failed` has the topics that could not be created.
fn find_topic(
    call: &Call,
    image: &ClusterImage,
    topic: MetadataRequestTopic,
    failed: &BTreeMap<String, ResponseError>,
) -> MetadataResponseTopic {
    // A request that states an id identifies the topic by that. The name is then null, or, with the Java client, empty.
    if let Some(id) = TopicId::from_slice(topic.topic_id.as_bytes()).filter(|id| !id.is_nil()) {
        return match image.topic(id) {
            Some(topic) if call.may_describe(topic.name.as_str()) => describe_topic(&call.listener, image, topic),
            Some(_) => topic_error(ResponseError::TopicAuthorizationFailed).with_topic_id(topic.topic_id),
            // The response has an empty name, because a null name crashes librdkafka 2.16 (T48).
            None => topic_error(ResponseError::UnknownTopicId).with_topic_id(topic.topic_id),
        };
    }
    let Some(name) = topic.name else { return topic_error(ResponseError::InvalidRequest) };
    let error = match image.topic_by_name(&name) {
        _ if !call.may_describe(&name) => {
            // A producer that is denied here never sends a record, so this is all that operators can see of it.
            if TopicName::new(name.as_str()).is_ok() {
                let _ = call.check_topic(Operation::Describe, &name);
            }
            ResponseError::TopicAuthorizationFailed
        }
        Some(topic) => return describe_topic(&call.listener, image, topic),
        None if TopicName::new(name.as_str()).is_err() => ResponseError::InvalidTopicException,
        None => failed.get(name.as_str()).copied().unwrap_or(ResponseError::UnknownTopicOrPartition),
    };
    let is_internal = is_internal_topic(&name);
    if matches!(error, ResponseError::UnknownTopicOrPartition | ResponseError::InvalidTopicException) && !is_internal {
        call.activity().note_unknown_topic(&name);
    }
    topic_error(error).with_name(Some(name)).with_is_internal(is_internal)
}

fn describe_topic(listener: &KafkaListener, image: &ClusterImage, topic: &TopicState) -> MetadataResponseTopic {
    let partitions =
        (0..).zip(&topic.partitions).map(|(index, state)| describe_partition(listener, image, index, state));
    MetadataResponseTopic::default()
        .with_name(Some(StrBytes::from_string(topic.name.as_str().to_owned()).into()))
        .with_topic_id(uuid_of(topic.id))
        .with_is_internal(is_internal_topic(topic.name.as_str()))
        .with_partitions(partitions.collect())
}

pub(super) fn describe_partition(
    listener: &KafkaListener,
    image: &ClusterImage,
    index: i32,
    state: &PartitionState,
) -> MetadataResponsePartition {
    let nodes = |brokers: &[BrokerId]| brokers.iter().map(|broker| node_id(*broker)).collect();
    let is_offline = |broker: &BrokerId| !image.is_unfenced(*broker) || state.is_unusable(*broker);
    let offline: Vec<_> = state.replicas.iter().copied().filter(is_offline).collect();
    let leader = state.leader().filter(|leader| listener.online_endpoint(image, *leader).is_some());
    let error = match (state.leader(), leader) {
        (_, Some(_)) => error::NONE,
        (Some(leader), None) if image.is_unfenced(leader) => ResponseError::ListenerNotFound.code(),
        _ => ResponseError::LeaderNotAvailable.code(),
    };
    MetadataResponsePartition::default()
        .with_error_code(error)
        .with_partition_index(index)
        .with_leader_id(leader.map_or((-1).into(), node_id))
        .with_leader_epoch(leader.map_or(LeaderEpoch::NONE, |_| state.leader_epoch).get())
        .with_replica_nodes(nodes(&state.replicas))
        .with_isr_nodes(nodes(&state.isr))
        .with_offline_replicas(nodes(&offline))
}
