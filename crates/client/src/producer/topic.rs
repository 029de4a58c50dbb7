//! The queues of one topic's partitions, and the choice of a partition for each record.

use std::sync::Arc;

use highwater_env::Entropy;
use highwater_limits::Backoff;
use highwater_record::{HEADER_LEN, partition_for_key};
use highwater_types::PartitionId;

use crate::metadata::TopicMetadata;
use crate::producer::queue::PartitionQueue;
use crate::producer::{Partitioning, Placement, ProducerConfig, ProducerRecord};

pub(crate) struct TopicQueues {
    pub topic: Arc<TopicMetadata>,
    pub queues: Vec<PartitionQueue>,
    /// True while the topic is deleted or hidden from this user: it accepts and sends nothing. The entry stays for a
    /// while, because requests in flight refer to it by index, and because it has the sequence numbers.
    pub removed: bool,
    /// The size at which a batch is closed, in bytes.
    pub batch_bytes: usize,
    /// The size of the largest batch that the topic accepts, in bytes.
    pub batch_bytes_max: usize,
    /// True if the topic is compacted, and so rejects records without a key.
    pub keys_required: bool,
    /// The partition that records without a key go to at the moment.
    sticky_partition: Option<PartitionId>,
    /// Bytes of the records that went to the sticky partition since it was chosen.
    sticky_bytes: usize,
    /// The next partition with [`Partitioning::RoundRobin`].
    next_round_robin: u32,
}

impl TopicQueues {
    pub fn new(topic: Arc<TopicMetadata>) -> Self {
        let queues = Vec::new();
        Self {
            topic,
            queues,
            removed: false,
            batch_bytes: 0,
            batch_bytes_max: 0,
            keys_required: false,
            sticky_partition: None,
            sticky_bytes: 0,
            next_round_robin: 0,
        }
    }

    /// Applies the topic's configs and number of partitions. The caller applies the leaders.
    pub fn apply_metadata(&mut self, topic: &Arc<TopicMetadata>, config: &ProducerConfig) {
        self.topic = Arc::clone(topic);
        self.batch_bytes_max = topic.batch_bytes_max();
        self.keys_required = topic.is_compacted();
        self.batch_bytes = config.batch_bytes.min(self.batch_bytes_max);
        for index in self.queues.len()..topic.partitions.len() {
            let backoff = Backoff::new(config.retry_backoff, config.retry_backoff_max);
            self.queues.push(PartitionQueue::new(PartitionId::new(index as u32), backoff));
        }
    }

    /// Chooses the partition for `record`. The partition may not exist: the record or a custom partitioner can name any
    /// number.
    pub fn choose_partition(
        &mut self,
        record: &ProducerRecord,
        partitioning: &Partitioning,
        entropy: &dyn Entropy,
    ) -> PartitionId {
        if let Some(partition) = record.partition {
            return partition;
        }
        let count = self.queues.len() as u32;
        match (partitioning, &record.key) {
            (Partitioning::Custom(custom), _) => custom.partition(&Placement {
                topic: &self.topic.name,
                partitions: count,
                key: record.key.as_deref(),
                value: record.value.as_deref(),
            }),
            (Partitioning::RoundRobin, _) => {
                let next = self.next_round_robin % count.max(1);
                self.next_round_robin = next + 1;
                PartitionId::new(next)
            }
            (Partitioning::KeyOrSticky, Some(key)) => partition_for_key(key, count),
            (Partitioning::KeyOrSticky, None) => self.choose_sticky_partition(entropy),
        }
    }

    /// Returns the current sticky partition. If there is none, or it has no leader, chooses another: of two random
    /// partitions, the one with fewer bytes queued (KIP-480, KIP-794).
    fn choose_sticky_partition(&mut self, entropy: &dyn Entropy) -> PartitionId {
        if let Some(partition) = self.sticky_partition
            && self.queues.get(partition.get() as usize).is_some_and(|queue| queue.leader.is_some())
        {
            return partition;
        }
        let led: Vec<_> = self.queues.iter().filter(|queue| queue.leader.is_some()).collect();
        let among: Vec<_> = if led.is_empty() { self.queues.iter().collect() } else { led };
        let pick = || among[entropy.below(among.len() as u64) as usize];
        let one = pick();
        let other = pick();
        let chosen = if one.queued_bytes() <= other.queued_bytes() { one.id } else { other.id };
        self.sticky_partition = Some(chosen);
        self.sticky_bytes = 0;
        chosen
    }

    /// Counts bytes that went to `partition`. After a batch's worth, the next record without a key goes to another
    /// partition.
    pub fn count_bytes(&mut self, partition: PartitionId, bytes: usize) {
        if self.sticky_partition == Some(partition) {
            self.sticky_bytes += bytes;
            if self.sticky_bytes + HEADER_LEN >= self.batch_bytes {
                self.sticky_partition = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use highwater_env::SeededEntropy;
    use highwater_types::{BrokerId, LeaderEpoch, MoveReason, TopicId, TopicName};

    use super::*;
    use crate::metadata::PartitionMetadata;

    fn queues(partitions: u32) -> TopicQueues {
        let partition = |id| PartitionMetadata {
            id: PartitionId::new(id),
            leader: Some(BrokerId::new(1)),
            leader_epoch: LeaderEpoch::FIRST,
            replicas: vec![],
            isr: vec![],
            elr: vec![],
            adding: vec![],
            removing: vec![],
            move_reason: MoveReason::Unknown,
        };
        let topic = Arc::new(TopicMetadata {
            id: TopicId::from_u128(1),
            name: TopicName::new("t").unwrap(),
            partitions: (0..partitions).map(partition).collect(),
            configs: BTreeMap::new(),
            defaulted_configs: Vec::new(),
        });
        let mut queues = TopicQueues::new(Arc::clone(&topic));
        queues.apply_metadata(&topic, &ProducerConfig { batch_bytes: 1000, ..Default::default() });
        queues.queues.iter_mut().for_each(|queue| queue.leader = Some(BrokerId::new(1)));
        queues
    }

    fn choose_partitions(
        queues: &mut TopicQueues,
        partitioning: &Partitioning,
        record: &ProducerRecord,
        times: usize,
    ) -> Vec<u32> {
        let entropy = SeededEntropy::new(7);
        let mut one = || {
            let partition = queues.choose_partition(record, partitioning, &entropy);
            queues.count_bytes(partition, 100);
            partition.get()
        };
        (0..times).map(|_| one()).collect()
    }

    #[test]
    fn keys_go_where_kafkas_default_puts_them_and_an_explicit_partition_wins() {
        let partitioning = Partitioning::KeyOrSticky;
        let keyed = ProducerRecord::new("t").key("foobar");
        let expected = partition_for_key(b"foobar", 6).get();
        assert_eq!(choose_partitions(&mut queues(6), &partitioning, &keyed, 2), [expected, expected]);
        assert_eq!(choose_partitions(&mut queues(6), &partitioning, &keyed.partition(4), 1), [4]);
    }

    #[test]
    fn keyless_records_stay_with_a_partition_for_a_batch_then_move_on() {
        let found = choose_partitions(&mut queues(50), &Partitioning::KeyOrSticky, &ProducerRecord::new("t"), 30);
        for run in found.chunks(10) {
            assert!(run.iter().all(|partition| *partition == run[0]), "{found:?}");
        }
        assert!(found[0] != found[10] || found[10] != found[20]);
    }

    #[test]
    fn keyless_records_avoid_partitions_without_a_leader() {
        let mut queues = queues(2);
        queues.queues[0].leader = None;
        let found = choose_partitions(&mut queues, &Partitioning::KeyOrSticky, &ProducerRecord::new("t"), 50);
        assert!(found.iter().all(|partition| *partition == 1));
    }

    #[test]
    fn round_robin_uses_all_partitions_in_turn_and_a_custom_partitioner_decides_alone() {
        let record = ProducerRecord::new("t").key("k");
        assert_eq!(choose_partitions(&mut queues(3), &Partitioning::RoundRobin, &record, 5), [0, 1, 2, 0, 1]);
        let last = |placement: &Placement<'_>| PartitionId::new(placement.partitions - 1);
        assert_eq!(choose_partitions(&mut queues(3), &Partitioning::Custom(Arc::new(last)), &record, 2), [2, 2]);
    }
}
