//! The cluster's metadata, as one broker has reported it.

use std::collections::BTreeMap;

use highwater_types::HostPort;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use kafka_protocol::messages::{BrokerId, MetadataResponse};
use uuid::Uuid;

/// A broker, and the address that it advertises.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broker {
    /// The broker's node id.
    pub id: i32,
    /// The address for the listener on which it was asked for.
    pub address: HostPort,
}

impl Broker {
    /// Converts the fields of a response. `None` if they name no broker.
    pub fn new(id: BrokerId, host: &str, port: i32) -> Option<Self> {
        let port = u16::try_from(port).ok()?;
        (id.0 >= 0).then(|| Self { id: id.0, address: HostPort::new(host, port) })
    }
}

/// One response to Metadata. It can be older than an earlier one from another broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metadata {
    /// `None`: the broker does not tell.
    pub cluster_id: Option<String>,
    /// The broker to which requests for the controller are sent.
    pub controller: Option<i32>,
    /// The brokers that are not fenced.
    pub brokers: Vec<Broker>,
    /// The topics by name, each with its partitions or with the reason why it has none.
    pub topics: BTreeMap<String, Result<TopicMetadata, ResponseError>>,
}

/// A topic that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicMetadata {
    /// Nil if the broker has no topic ids (KIP-516).
    pub id: Uuid,
    /// The partitions by index.
    pub partitions: BTreeMap<i32, PartitionMetadata>,
}

/// The replicas of a partition, by the ids of their brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionMetadata {
    /// For example LEADER_NOT_AVAILABLE. The other fields are valid all the same.
    pub error: Option<ResponseError>,
    /// `None`: the partition has no leader.
    pub leader: Option<i32>,
    /// -1 if the broker does not tell (KIP-320).
    pub leader_epoch: i32,
    /// All replicas.
    pub replicas: Vec<i32>,
    /// The replicas that are in sync.
    pub isr: Vec<i32>,
}

impl From<MetadataResponse> for Metadata {
    fn from(response: MetadataResponse) -> Self {
        let brokers = response.brokers.iter();
        let topics = response.topics.iter();
        Self {
            cluster_id: response.cluster_id.map(|id| id.to_string()),
            controller: known(response.controller_id),
            brokers: brokers.filter_map(|broker| Broker::new(broker.node_id, &broker.host, broker.port)).collect(),
            topics: topics.filter_map(|topic| Some((topic.name.as_ref()?.to_string(), topic_of(topic)))).collect(),
        }
    }
}

fn known(broker: BrokerId) -> Option<i32> {
    (broker.0 >= 0).then_some(broker.0)
}

fn topic_of(topic: &MetadataResponseTopic) -> Result<TopicMetadata, ResponseError> {
    if let Some(error) = ResponseError::try_from_code(topic.error_code) {
        return Err(error);
    }
    let partitions = topic.partitions.iter().map(|partition| (partition.partition_index, partition_of(partition)));
    Ok(TopicMetadata { id: topic.topic_id, partitions: partitions.collect() })
}

fn partition_of(partition: &MetadataResponsePartition) -> PartitionMetadata {
    let ids = |brokers: &[BrokerId]| brokers.iter().map(|broker| broker.0).collect();
    PartitionMetadata {
        error: ResponseError::try_from_code(partition.error_code),
        leader: known(partition.leader_id),
        leader_epoch: partition.leader_epoch,
        replicas: ids(&partition.replica_nodes),
        isr: ids(&partition.isr_nodes),
    }
}
