//! Estimates how full the disks of the brokers get by the moves of a plan.

use std::collections::BTreeMap;

use highwater_types::{BrokerId, TopicPartition};

use crate::disks::{BrokerDisks, ClusterDisks, DISK_USE_MAX, DataDirSpace, part_of, percent_of, relief_goal};
use crate::image::ClusterImage;
use crate::partition_state::PartitionState;

/// The use of the disks of all brokers that have reported them. Other brokers count as having room.
pub(super) struct DiskUse {
    brokers: BTreeMap<BrokerId, BrokerUse>,
    large_replicas: BTreeMap<TopicPartition, u64>,
}

/// The use of the disks of one broker, all of them together, in bytes.
struct BrokerUse {
    total: u64,
    /// The bytes in use once the moves of the plan have ended.
    after: u64,
    /// The most bytes that may be in use before that, because new replicas can arrive before old ones are deleted.
    peak: u64,
    /// Replicas have to leave the broker until no more than this is in use. `u64::MAX`: none has to leave.
    goal: u64,
    /// The average size of the replicas that the broker has not listed.
    small_replica: u64,
    is_too_full: bool,
    rejects_writes: bool,
}

impl BrokerUse {
    fn new(disks: &BrokerDisks, small_replicas: u64) -> Self {
        let total = disks.total_bytes();
        let used = disks.used_bytes();
        // If only some of its disks are too full, the broker moves replicas between its disks.
        let must_give = used > part_of(total, DISK_USE_MAX) || disks.data_dirs.iter().all(DataDirSpace::is_too_full);
        Self {
            total,
            after: used,
            peak: used,
            goal: if must_give { relief_goal(total, used) } else { u64::MAX },
            small_replica: disks.small_replicas_bytes / small_replicas.max(1),
            is_too_full: disks.is_too_full(),
            rejects_writes: disks.reject_writes(),
        }
    }
}

impl DiskUse {
    pub(super) fn new(image: &ClusterImage, disks: &ClusterDisks) -> Self {
        let mut small_replicas: BTreeMap<BrokerId, u64> = BTreeMap::new();
        for (partition, state) in image.partitions() {
            let is_large =
                |broker: BrokerId| disks.get(broker).is_some_and(|disk| disk.large_replicas.contains_key(&partition));
            for broker in state.replicas.iter().filter(|broker| !is_large(**broker)) {
                *small_replicas.entry(*broker).or_default() += 1;
            }
        }
        let mut large_replicas: BTreeMap<TopicPartition, u64> = BTreeMap::new();
        for (partition, bytes) in disks.iter().flat_map(|(_, disks)| &disks.large_replicas) {
            let largest = large_replicas.entry(*partition).or_default();
            *largest = (*largest).max(*bytes);
        }
        let broker_use = |(broker, disks): (BrokerId, &BrokerDisks)| {
            (broker, BrokerUse::new(disks, small_replicas.get(&broker).copied().unwrap_or(0)))
        };
        Self { brokers: disks.iter().map(broker_use).collect(), large_replicas }
    }

    /// Estimates the size of each replica of a partition.
    pub(super) fn replica_size(&self, partition: TopicPartition, state: &PartitionState) -> u64 {
        let small = |broker: &BrokerId| self.brokers.get(broker).map(|broker| broker.small_replica);
        let large = self.large_replicas.get(&partition).copied();
        large.or_else(|| state.replicas.iter().filter_map(small).max()).unwrap_or(0)
    }

    /// Returns the size of a partition that a broker has listed as large. Returns 0 for all others, because nothing is
    /// known that tells their sizes apart.
    pub(super) fn listed_size(&self, partition: TopicPartition) -> u64 {
        self.large_replicas.get(&partition).copied().unwrap_or(0)
    }

    /// Notes that a replica of `bytes` goes to the broker.
    pub(super) fn add(&mut self, broker: BrokerId, bytes: u64) {
        if let Some(it) = self.brokers.get_mut(&broker) {
            it.after = it.after.saturating_add(bytes);
            it.peak = it.peak.saturating_add(bytes);
        }
    }

    /// Notes that a replica of `bytes` leaves the broker.
    pub(super) fn remove(&mut self, broker: BrokerId, bytes: u64) {
        if let Some(it) = self.brokers.get_mut(&broker) {
            it.after = it.after.saturating_sub(bytes);
        }
    }

    /// Returns whether a replica of `bytes` can go to the broker, so that `percent` of its disks are in use at most.
    pub(super) fn has_room(&self, broker: BrokerId, bytes: u64, percent: u64) -> bool {
        // Empty replicas need no room.
        let fits =
            |broker: &BrokerUse| bytes == 0 || broker.peak.saturating_add(bytes) <= part_of(broker.total, percent);
        self.brokers.get(&broker).is_none_or(|broker| !broker.is_too_full && (broker.total == 0 || fits(broker)))
    }

    /// Returns whether the broker rejects writes, because a disk is full.
    pub(super) fn rejects_writes(&self, broker: BrokerId) -> bool {
        self.brokers.get(&broker).is_some_and(|broker| broker.rejects_writes)
    }

    /// Returns how many bytes have to leave the broker, because its disks are too full.
    pub(super) fn excess(&self, broker: BrokerId) -> u64 {
        self.brokers.get(&broker).map_or(0, |broker| broker.after.saturating_sub(broker.goal))
    }

    /// Returns which part of the broker's disks is in use after the plan, in percent.
    pub(super) fn percent(&self, broker: BrokerId) -> u64 {
        self.brokers.get(&broker).map_or(0, |broker| percent_of(broker.after, broker.total))
    }
}
