//! Looks up the topics and partitions of requests. Requests identify a topic by its name, or in newer versions by its
//! id.

use std::collections::BTreeMap;

use bytes::{BufMut, BytesMut};
use highwater_metadata::ClusterImage;
use highwater_replica::partition::PartitionError;
use highwater_security::Operation;
use highwater_types::{BrokerId, LeaderEpoch, PartitionId, TopicId, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;
use uuid::Uuid;

use super::Call;
use crate::error::{self, Responder};
use crate::listener::KafkaListener;
use crate::reply::{put_count, put_text};

/// Converts a topic id to the type of the protocol.
pub(crate) fn uuid_of(topic: TopicId) -> Uuid {
    Uuid::from_bytes(*topic.as_bytes())
}

/// Converts a topic id from the type of the protocol.
pub(crate) fn topic_id(id: Uuid) -> TopicId {
    // `from_slice` only fails if there are not 16 bytes, and a UUID always has 16.
    TopicId::from_slice(id.as_bytes()).unwrap_or(TopicId::NIL)
}

/// Finds a topic by its name. If the client may not carry out `operation` on it, the error is the same whether the
/// topic exists or not.
pub(crate) fn resolve(
    call: &Call,
    image: &ClusterImage,
    operation: Operation,
    name: &TopicName,
) -> Result<TopicId, ResponseError> {
    call.check_topic(operation, name).map_err(|error| error::from_code(Responder::Leader, error.code))?;
    image.topic_by_name(name).map(|topic| topic.id).ok_or(unknown_topic(false))
}

/// Returns the error for a topic that does not exist.
pub(crate) fn unknown_topic(by_id: bool) -> ResponseError {
    if by_id { ResponseError::UnknownTopicId } else { ResponseError::UnknownTopicOrPartition }
}

/// Returns the partition with this index. Fails only if the index is negative; the partition may not exist.
pub(crate) fn partition(topic: TopicId, index: i32) -> Result<TopicPartition, ResponseError> {
    let index = u32::try_from(index).map_err(|_| ResponseError::UnknownTopicOrPartition)?;
    Ok(TopicPartition::new(topic, PartitionId::new(index)))
}

/// Returns the protocol's error for a request that a partition has rejected.
///
/// The topics of a request are looked up in `newest`, the newest metadata. The broker's partitions apply that metadata
/// a little later. So a partition that is new in `newest` may still be unknown here. The client then gets
/// NOT_LEADER_OR_FOLLOWER, at which it retries, and not an error that says that the topic does not exist.
pub(crate) fn partition_error(newest: &ClusterImage, error: &PartitionError, by_id: bool) -> ResponseError {
    match error {
        PartitionError::UnknownTopicId(topic) if newest.topic(*topic).is_some() => ResponseError::NotLeaderOrFollower,
        PartitionError::UnknownPartition { asked, .. } if newest.partition(*asked).is_some() => {
            ResponseError::NotLeaderOrFollower
        }
        PartitionError::UnknownTopicId(_) => unknown_topic(by_id),
        error => error::from_partition_error(error),
    }
}

/// The current leader of a partition and its address, for a client that asked another broker (KIP-951).
pub(crate) struct LeaderHint {
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
}

/// Returns the leader that `error` names. Returns `None` if the error names no leader, or if clients of this listener
/// can't reach it.
pub(crate) fn leader_hint(
    listener: &KafkaListener,
    image: &ClusterImage,
    error: &PartitionError,
) -> Option<LeaderHint> {
    let (leader, leader_epoch) = error.leader()?;
    leader_address(listener, image, leader, leader_epoch)
}

/// Adds the address to a leader. Returns `None` if clients of this listener can't reach it.
pub(crate) fn leader_address(
    listener: &KafkaListener,
    image: &ClusterImage,
    leader: BrokerId,
    leader_epoch: LeaderEpoch,
) -> Option<LeaderHint> {
    let endpoint = listener.online_endpoint(image, leader)?;
    let rack = image.broker(leader).and_then(|broker| broker.rack.clone());
    Some(LeaderHint { leader, leader_epoch, host: endpoint.host.clone(), port: endpoint.port, rack })
}

/// Writes the field `NodeEndpoints` of a response that is encoded by hand.
pub(crate) fn put_leader_addresses(out: &mut BytesMut, hints: &BTreeMap<BrokerId, LeaderHint>) {
    put_count(out, hints.len());
    for hint in hints.values() {
        out.put_u32(hint.leader.get());
        put_text(out, Some(&hint.host));
        out.put_i32(hint.port.into());
        put_text(out, hint.rack.as_deref());
        out.put_u8(0);
    }
}
