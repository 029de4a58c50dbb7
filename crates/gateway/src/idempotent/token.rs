//! The publish token: all that a broker needs to turn a request into the same batches as any other broker.

use bytes::Bytes;
use highwater_client::{PartitionId, TopicId, TopicMetadata};
use highwater_proto::{topic_id_bytes, v1};
use highwater_types::ProducerId;
use prost::Message;

use crate::error::invalid;
use crate::state::GatewayState;
use crate::token_checksum;

/// The most batches that one request has in one partition. A token begins below this epoch, so its last batch has an
/// epoch that fits into 15 bits.
pub(super) const EPOCHS_MAX: u32 = 1 << 14;
/// A follower fetches so much of a partition at a time, so larger batches gain nothing.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Records without a key stay with a partition for so many bytes, as with Kafka's default `batch.size`.
const STICKY_BYTES: u64 = 16 << 10;

/// A client may send a token to a broker of another release, so the field numbers must stay.
#[derive(Clone, Message)]
pub(super) struct PublishToken {
    #[prost(bytes = "bytes", tag = "1")]
    topic_id: Bytes,
    #[prost(int64, tag = "2")]
    pub producer_id: i64,
    /// The producer epoch of the request's first batch in each partition.
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
    /// The number of partitions over which keys are hashed.
    #[prost(uint32, tag = "4")]
    pub partitions: u32,
    /// The size at which a batch is closed.
    #[prost(uint32, tag = "5")]
    pub batch_bytes: u32,
    /// The partition of records without a key.
    #[prost(uint32, tag = "6")]
    pub sticky_partition: u32,
    /// The bytes that earlier requests have sent to that partition since it was chosen.
    #[prost(uint64, tag = "7")]
    pub sticky_bytes: u64,
    /// A version of the metadata that has the topic with these partitions.
    #[prost(uint64, tag = "8")]
    pub metadata_version: u64,
}

impl PublishToken {
    /// Returns the first token of a producer id.
    pub fn first(producer: ProducerId, topic: &TopicMetadata, state: &GatewayState) -> Self {
        Self { producer_id: producer.get(), sticky_bytes: STICKY_BYTES, ..Self::default() }.updated(topic, state)
    }

    /// Returns this token with the topic's current partitions and limits.
    pub fn updated(mut self, topic: &TopicMetadata, state: &GatewayState) -> Self {
        self.metadata_version = state.metadata_version();
        self.topic_id = topic_id_bytes(topic.id);
        self.partitions = topic.partitions.len() as u32;
        self.batch_bytes = topic.batch_bytes_max().min(BATCH_BYTES_MAX) as u32;
        let sticky = topic.partition(PartitionId::new(self.sticky_partition));
        if self.sticky_bytes >= STICKY_BYTES || sticky.is_none_or(|partition| partition.leader.is_none()) {
            let start = state.entropy().below(self.partitions.into()) as usize;
            let mut from_start = topic.partitions[start..].iter().chain(&topic.partitions[..start]);
            let led = from_start.find(|partition| partition.leader.is_some());
            (self.sticky_partition, self.sticky_bytes) = (led.map_or(0, |partition| partition.id.get()), 0);
        }
        self
    }

    pub fn is_for(&self, topic: TopicId) -> bool {
        TopicId::from_slice(&self.topic_id) == Some(topic)
    }

    pub fn to_bytes(&self) -> Bytes {
        token_checksum::encode(self)
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, v1::Error> {
        let is_valid = |token: &Self| {
            token.producer_id >= 0 && token.epoch < EPOCHS_MAX && token.sticky_partition < token.partitions
        };
        let unknown = || invalid("the publish token is not one that GetPublishToken or Publish has returned");
        token_checksum::decode(bytes).filter(is_valid).ok_or_else(unknown)
    }
}
