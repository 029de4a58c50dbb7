//! The position of a `Read` in all its partitions, and its encoding as a resume token.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use highwater_client::{LeaderEpoch, Offset, PartitionId, Position, TopicId};
use highwater_proto::{topic_id_bytes, v1};
use prost::Message;

use crate::error::invalid;
use crate::token_checksum;

/// Where a read continues.
#[derive(Debug, PartialEq)]
pub(super) struct ReadPosition {
    pub topic_id: TopicId,
    /// The partitions whose start is known. Those that are added to the topic are in neither field until they are read.
    pub positions: BTreeMap<PartitionId, Position>,
    /// The partitions whose start could not be looked up yet. They begin where the request says.
    pub unresolved: BTreeSet<PartitionId>,
}

/// The content of a token. Clients store tokens, so the field numbers must stay.
#[derive(Message)]
struct Token {
    #[prost(bytes = "bytes", tag = "1")]
    topic_id: Bytes,
    /// This field and the next two have an entry for each position.
    #[prost(uint32, repeated, tag = "2")]
    partitions: Vec<u32>,
    #[prost(int64, repeated, tag = "3")]
    offsets: Vec<i64>,
    #[prost(sint32, repeated, tag = "4")]
    leader_epochs: Vec<i32>,
    #[prost(uint32, repeated, tag = "5")]
    unresolved: Vec<u32>,
}

impl ReadPosition {
    pub fn set(&mut self, partition: PartitionId, position: Position) {
        self.unresolved.remove(&partition);
        self.positions.insert(partition, position);
    }

    pub fn to_token(&self) -> Bytes {
        let token = Token {
            topic_id: topic_id_bytes(self.topic_id),
            partitions: self.positions.keys().map(|partition| partition.get()).collect(),
            offsets: self.positions.values().map(|position| position.offset.get()).collect(),
            leader_epochs: self.positions.values().map(|position| position.leader_epoch.get()).collect(),
            unresolved: self.unresolved.iter().map(|partition| partition.get()).collect(),
        };
        token_checksum::encode(&token)
    }

    /// Returns `None` for an empty token.
    pub fn from_token(token: &[u8]) -> Result<Option<Self>, v1::Error> {
        let unknown = || invalid("resume_token is not one that Read has returned");
        if token.is_empty() { Ok(None) } else { Self::decode(token).map(Some).ok_or_else(unknown) }
    }

    fn decode(token: &[u8]) -> Option<Self> {
        let token =
            token_checksum::decode::<Token>(token).filter(|token| token.offsets.iter().all(|offset| *offset >= 0))?;
        let position =
            |(offset, epoch)| Position { offset: Offset::new(offset), leader_epoch: LeaderEpoch::new(epoch) };
        let positions = token.offsets.into_iter().zip(token.leader_epochs).map(position);
        Some(Self {
            topic_id: TopicId::from_slice(&token.topic_id)?,
            positions: token.partitions.into_iter().map(PartitionId::new).zip(positions).collect(),
            unresolved: token.unresolved.into_iter().map(PartitionId::new).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_token_has_its_position_and_a_part_of_it_is_rejected() {
        let at = Position { offset: Offset::new(7), leader_epoch: LeaderEpoch::NONE };
        let position = ReadPosition {
            topic_id: TopicId::from_u128(1),
            positions: [(PartitionId::new(3), at)].into(),
            unresolved: [PartitionId::new(0)].into(),
        };
        let token = position.to_token();
        assert_eq!(ReadPosition::from_token(&token), Ok(Some(position)));
        assert!((1..token.len()).all(|length| ReadPosition::from_token(&token[..length]).is_err()));
    }
}
