//! Conversion of ids and addresses to and from messages.

use bytes::Bytes;
use highwater_types::{HostPort, PartitionId, TopicId, TopicPartition};

use crate::error::ProtocolError;
use crate::{internal, v1};

/// Returns a topic id in the form that messages have.
pub fn topic_id_bytes(topic: TopicId) -> Bytes {
    Bytes::copy_from_slice(topic.as_bytes())
}

/// A message that names a partition by its topic's id.
pub trait PartitionKey {
    fn topic_id_field(&self) -> &Bytes;
    fn partition_field(&self) -> u32;

    /// Returns the partition that the message names. Fails if the topic id is not 16 bytes long.
    fn topic_partition(&self) -> Result<TopicPartition, ProtocolError> {
        let bytes = self.topic_id_field();
        let topic = TopicId::from_slice(bytes).ok_or(ProtocolError::TopicId { length: bytes.len() })?;
        Ok(TopicPartition::new(topic, PartitionId::new(self.partition_field())))
    }
}

macro_rules! partition_key {
    ($($message:ty),* $(,)?) => {$(
        impl PartitionKey for $message {
            fn topic_id_field(&self) -> &Bytes {
                &self.topic_id
            }
            fn partition_field(&self) -> u32 {
                self.partition
            }
        }
    )*};
}

partition_key!(
    v1::ProducePartition,
    v1::ProducePartitionResult,
    v1::FetchPartition,
    v1::FetchPartitionResult,
    v1::ListOffsetsPartition,
    v1::ListOffsetsPartitionResult,
    v1::EpochOfPartition,
    v1::EpochOfPartitionResult,
    v1::DeleteRecordsRequest,
    v1::MoveLogRequest,
    v1::PartitionToElect,
    v1::PartitionReassignment,
    v1::PartitionReassigned,
    v1::Reassignment,
    v1::PlannedReassignment,
    v1::OffsetToCommit,
    v1::CommittedPartition,
    v1::CommittedOffset,
    v1::SharePartitionToFetch,
    v1::PartitionAcknowledgements,
    v1::PartitionOutcome,
    v1::AcquiredPartition,
    v1::QueuePartition,
    v1::QueueOffset,
    v1::RedriveRequest,
    v1::InterveneRequest,
    internal::ReplicaFetchPartition,
    internal::ReplicaFetchPartitionResult,
    internal::ForgottenPartition,
    internal::TopicIdPartition,
);

impl From<TopicPartition> for internal::TopicIdPartition {
    fn from(tp: TopicPartition) -> Self {
        Self { topic_id: topic_id_bytes(tp.topic), partition: tp.partition.get() }
    }
}

impl From<&HostPort> for v1::Endpoint {
    fn from(address: &HostPort) -> Self {
        Self { host: address.host.clone(), port: address.port.into() }
    }
}

impl TryFrom<v1::Endpoint> for HostPort {
    type Error = ProtocolError;
    fn try_from(endpoint: v1::Endpoint) -> Result<Self, ProtocolError> {
        let port = u16::try_from(endpoint.port);
        let port = port.map_err(|_| ProtocolError::Value { field: "endpoint.port", value: endpoint.port.into() })?;
        Ok(Self::new(endpoint.host, port))
    }
}
