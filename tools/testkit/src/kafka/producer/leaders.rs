//! The leaders of partitions, as far as a producer believes to know them.

use std::collections::BTreeMap;

use highwater_kafka_client::Metadata;
use uuid::Uuid;

use crate::history::PartitionName;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Leadership {
    leader: Option<i32>,
    epoch: i32,
}

#[derive(Debug, Default)]
struct Topic {
    id: Uuid,
    partitions: BTreeMap<i32, Leadership>,
}

/// A producer's cache of metadata. Both clients ignore a leader of an older epoch than they have seen (KIP-320).
#[derive(Debug, Default)]
pub struct Leaders(BTreeMap<String, Topic>);

/// The index of a partition in Kafka's protocol.
pub fn index_of(name: &PartitionName) -> i32 {
    name.partition.get() as i32
}

impl Leaders {
    pub fn leader(&self, name: &PartitionName) -> Option<i32> {
        self.0.get(&*name.topic)?.partitions.get(&index_of(name))?.leader
    }

    /// Nil if the topic or its id is not known.
    pub fn topic_id(&self, topic: &str) -> Uuid {
        self.0.get(topic).map_or(Uuid::nil(), |topic| topic.id)
    }

    pub fn update(&mut self, metadata: &Metadata) {
        for (name, found) in &metadata.topics {
            let known = self.0.entry(name.clone()).or_default();
            let Ok(found) = found else {
                *known = Topic::default();
                continue;
            };
            // A topic that was created again begins with new epochs.
            if known.id != found.id {
                *known = Topic { id: found.id, partitions: BTreeMap::new() };
            }
            for (index, partition) in &found.partitions {
                let new = Leadership { leader: partition.leader, epoch: partition.leader_epoch };
                let old = known.partitions.entry(*index).or_insert(new);
                if new.epoch == -1 || new.epoch >= old.epoch {
                    *old = new;
                }
            }
        }
    }

    /// Applies the leader that a response to Produce names (KIP-951), if its epoch is a newer one.
    pub fn apply_hint(&mut self, name: &PartitionName, leader: i32, epoch: i32) {
        let known = self.0.get_mut(&*name.topic).and_then(|topic| topic.partitions.get_mut(&index_of(name)));
        if let Some(known) = known.filter(|known| leader >= 0 && epoch > known.epoch) {
            *known = Leadership { leader: Some(leader), epoch };
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_kafka_client::{PartitionMetadata, TopicMetadata};

    use super::*;

    fn metadata(topic_id: u128, leader: i32, leader_epoch: i32) -> Metadata {
        let partition =
            PartitionMetadata { error: None, leader: Some(leader), leader_epoch, replicas: vec![], isr: vec![] };
        let topic = TopicMetadata { id: Uuid::from_u128(topic_id), partitions: [(0, partition)].into() };
        Metadata { cluster_id: None, controller: None, brokers: vec![], topics: [("t".to_owned(), Ok(topic))].into() }
    }

    #[test]
    fn an_older_epoch_is_ignored_unless_the_topic_is_a_new_one() {
        let mut leaders = Leaders::default();
        let name = PartitionName::new("t", 0);
        leaders.update(&metadata(1, 1, 5));
        leaders.apply_hint(&name, 2, 5);
        assert_eq!(leaders.leader(&name), Some(1));
        leaders.apply_hint(&name, 2, 6);
        leaders.update(&metadata(1, 1, 5));
        assert_eq!(leaders.leader(&name), Some(2));
        leaders.update(&metadata(2, 3, 0));
        assert_eq!(leaders.leader(&name), Some(3));
    }
}
