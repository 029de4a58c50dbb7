//! A consumer's view of the leaders of its topic, which ignores metadata with older leader epochs (KIP-320).

use std::collections::BTreeMap;

use highwater_types::TopicId;

use crate::kafka::Flavor;

/// The leader of a partition. `broker` is `None` while the partition has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    pub broker: Option<i32>,
    pub epoch: i32,
}

#[derive(Debug)]
pub struct Leaders {
    flavor: Flavor,
    topic_id: Option<TopicId>,
    partitions: BTreeMap<i32, Leader>,
}

impl Leaders {
    pub fn new(flavor: Flavor) -> Self {
        Self { flavor, topic_id: None, partitions: BTreeMap::new() }
    }

    pub fn topic_id(&self) -> Option<TopicId> {
        self.topic_id
    }

    pub fn of(&self, partition: i32) -> Option<Leader> {
        self.partitions.get(&partition).copied()
    }

    /// Applies a Metadata response that has the topic. Returns whether the client has accepted all its leaders.
    /// librdkafka also ignores those of a topic that was created again, until their epochs reach those of the deleted
    /// one.
    pub fn on_metadata(&mut self, topic_id: TopicId, leaders: impl IntoIterator<Item = (i32, Leader)>) -> bool {
        let is_other_topic = self.topic_id.replace(topic_id) != Some(topic_id);
        let mut is_accepted = true;
        for (partition, leader) in leaders {
            let is_older = self.of(partition).is_some_and(|known| leader.epoch != -1 && leader.epoch < known.epoch);
            if !is_older || (is_other_topic && self.flavor == Flavor::Java) {
                self.partitions.insert(partition, leader);
            } else {
                is_accepted = false;
            }
        }
        is_accepted
    }

    /// Applies a Metadata response that does not know the topic. librdkafka takes it for slow propagation.
    pub fn on_unknown_topic(&mut self) {
        if self.flavor == Flavor::Java {
            self.topic_id = None;
            self.partitions.values_mut().for_each(|leader| leader.broker = None);
        }
    }

    /// Applies the leader that a Fetch response names (KIP-951).
    pub fn on_hint(&mut self, partition: i32, hint: Leader) {
        let Some(known) = self.partitions.get_mut(&partition) else { return };
        if hint.epoch > known.epoch || (hint.epoch == known.epoch && self.flavor == Flavor::Librdkafka) {
            *known = hint;
        }
    }

    /// Notes the leader epoch of a committed offset. The Java client then waits for metadata that is at least as new.
    pub fn on_committed_epoch(&mut self, partition: i32, epoch: i32) {
        if self.flavor == Flavor::Java && self.of(partition).is_some_and(|known| known.epoch < epoch) {
            self.partitions.insert(partition, Leader { broker: None, epoch });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn leader(broker: i32, epoch: i32) -> Leader {
        Leader { broker: Some(broker), epoch }
    }

    fn after(flavor: Flavor, responses: &[(u128, Leader)]) -> Leaders {
        let mut leaders = Leaders::new(flavor);
        for (topic, leader) in responses {
            leaders.on_metadata(TopicId::from_u128(*topic), [(0, *leader)]);
        }
        leaders
    }

    #[test]
    fn metadata_and_hints_with_an_older_epoch_are_ignored() {
        for flavor in [Flavor::Librdkafka, Flavor::Java] {
            let mut leaders = after(flavor, &[(1, leader(1, 5)), (1, leader(2, 4))]);
            leaders.on_hint(0, leader(3, 4));
            assert_eq!(leaders.of(0), Some(leader(1, 5)));
            leaders.on_hint(0, leader(3, 6));
            assert_eq!(leaders.of(0), Some(leader(3, 6)));
        }
    }

    #[test]
    fn only_java_accepts_the_lower_epoch_of_a_new_topic() {
        let responses = [(1, leader(1, 5)), (2, leader(2, 0))];
        assert_eq!(after(Flavor::Java, &responses).of(0), Some(leader(2, 0)));
        let mut librdkafka = after(Flavor::Librdkafka, &responses);
        assert_eq!(librdkafka.of(0), Some(leader(1, 5)));
        assert!(!librdkafka.on_metadata(TopicId::from_u128(2), [(0, leader(2, 4))]));
        assert!(librdkafka.on_metadata(TopicId::from_u128(2), [(0, leader(2, 5))]));
    }
}
