//! Changes the protocol of a group while it has members, in both directions (KIP-848). No member has to stop.
//!
//! When a KIP-848 member joins a classic group of consumers, the group becomes a KIP-848 group, and its classic members
//! stay in it. The coordinator assigns partitions to them too, and translates between the protocols:
//! - With a join, a classic member states the partitions that it owns.
//! - The response to its sync has the partitions that it should own.
//! - The response to its heartbeat tells it to join again if its target has changed.
//!
//! When only classic members are left, the group becomes a classic one again.
//!
//! Example: classic member A is alone in generation 5 and owns partitions 0 to 3.
//! 1. KIP-848 member B joins. The group enters epoch 6, with the target A: 0, 1 and B: 2, 3. A stays in generation 5.
//! 2. A sends a heartbeat, and is told to join again. It joins, and states that it owns 0 to 3. It stays in generation
//!    5, and the sync tells it to keep 0 and 1.
//! 3. A joins again without 2 and 3. Its generation is 6, and B can have 2 and 3.
//! 4. B leaves. The group is a classic one in generation 6, and A is told to join again. It does, and assigns all
//!    partitions to itself in generation 7.
//!
//! **Invariants**
//! - A partition has one owner among the members of both protocols. A classic member owns what it was assigned or said
//!   to own, until it joins without that partition or is removed (P5).
//! - The generation of a classic member is its member epoch. It can commit offsets only in that generation (T40).
//! - No request waits: each gets its response immediately from the state in the log.

mod downgrade;
mod translation;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use highwater_types::{PartitionId, TopicPartition};

use super::Protocol;
use super::classic::consumer_protocol::{self, CONSUMER, ConsumerSubscription, NamedPartitions};
use super::state::{Group, Member};
use crate::Topics;

/// Returns the subscription of a consumer, combined from all the protocols that it supports. Returns `None` if one of
/// them can't be decoded, or if there are none.
fn parse_protocols(protocols: &[Protocol]) -> Option<ConsumerSubscription> {
    let each = protocols
        .iter()
        .map(|protocol| consumer_protocol::parse_subscription(&protocol.metadata))
        .collect::<Option<Vec<_>>>()?;
    each.into_iter().reduce(|mut all, one| {
        all.topics.extend(one.topics);
        for (topic, partitions) in one.owned {
            all.owned.entry(topic).or_default().extend(partitions);
        }
        all.rack = all.rack.or(one.rack);
        all
    })
}

/// Returns the partitions of those topics that exist.
fn existing_partitions(named: &NamedPartitions, topics: &Topics) -> BTreeSet<TopicPartition> {
    let of = named.iter().filter_map(|(name, partitions)| Some((topics.id_of(name)?, partitions)));
    of.flat_map(|(id, them)| them.iter().map(move |it| TopicPartition::new(id, PartitionId::new(*it)))).collect()
}

impl Member {
    /// Returns the member's partitions in the format of Kafka's consumers.
    pub(super) fn encoded_assignment(&self, topics: &Topics) -> Bytes {
        let mut named: NamedPartitions = BTreeMap::new();
        for tp in self.assigned.keys() {
            if let Some(topic) = topics.get(tp.topic) {
                named.entry(topic.name.to_string()).or_default().insert(tp.partition.get());
            }
        }
        consumer_protocol::encode_assignment(&named)
    }
}

impl Group {
    /// Returns whether the group has members, and all of them use the classic protocol.
    fn is_all_classic(&self) -> bool {
        !self.members.is_empty() && self.members.values().all(|member| member.classic.is_some())
    }
}
