//! Goes through all partitions once, and collects those with a problem and those that are being moved.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use highwater_metadata::{PartitionState, TopicState};
use highwater_types::{BrokerId, PartitionId, TopicPartition};

use crate::absence::Absence;
use crate::report::{ClusterReport, CorruptReplica, LaggingReplica};

/// A partition, with its topic.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PartitionOfTopic<'a> {
    pub topic: &'a TopicState,
    pub id: PartitionId,
    pub state: &'a PartitionState,
}

impl<'a> PartitionOfTopic<'a> {
    pub fn id_with_topic(&self) -> TopicPartition {
        TopicPartition::new(self.topic.id, self.id)
    }

    /// Returns the replicas that are not in sync. Replicas that a move has brought do not count.
    pub fn missing_replicas(&self) -> impl Iterator<Item = BrokerId> + use<'a> {
        let state = self.state;
        state
            .replicas
            .iter()
            .copied()
            .filter(move |broker| !state.isr.contains(broker) && !state.adding.contains(broker))
    }
}

/// The partitions that findings are about. Each list is in the order of topics. A partition is in at most one of the
/// first three.
#[derive(Debug)]
pub(crate) struct Scan<'a> {
    pub report: &'a ClusterReport,
    /// Partitions that clients can neither write nor read.
    pub unavailable: Vec<PartitionOfTopic<'a>>,
    /// Partitions that reject writes with `acks=all`.
    pub rejecting: Vec<PartitionOfTopic<'a>>,
    /// Partitions that lack an in-sync replica, without an effect on clients.
    pub under_replicated: Vec<PartitionOfTopic<'a>>,
    pub moving: Vec<PartitionOfTopic<'a>>,
    /// Partitions whose leader has corrupt records. It still takes writes, and serves the other records.
    pub corrupt: Vec<PartitionOfTopic<'a>>,
    /// The leaders' reports about replicas that are not in sync.
    pub lagging: BTreeMap<(TopicPartition, BrokerId), &'a LaggingReplica>,
}

impl<'a> Scan<'a> {
    pub fn new(report: &'a ClusterReport) -> Self {
        let mut scan = Self {
            report,
            unavailable: Vec::new(),
            rejecting: Vec::new(),
            under_replicated: Vec::new(),
            moving: Vec::new(),
            corrupt: Vec::new(),
            lagging: BTreeMap::new(),
        };
        for topic in report.image.topics.values() {
            // Parsing the configs takes longer than everything else here, and few topics need it.
            let config = LazyCell::new(|| topic.config());
            for (id, state) in (0..).zip(&topic.partitions) {
                let min_insync = || config.min_insync_effective(state.replication_factor());
                scan.add(PartitionOfTopic { topic, id: PartitionId::new(id), state }, min_insync);
            }
        }
        let is_healthy = scan.unavailable.is_empty()
            && scan.rejecting.is_empty()
            && scan.under_replicated.is_empty()
            && scan.moving.is_empty();
        if !is_healthy {
            scan.lagging = lagging_out_of_sync(report);
        }
        scan
    }

    /// Returns the corruption that `broker` reports for its replica of the partition.
    pub fn corruption(&self, partition: &PartitionOfTopic<'_>, broker: BrokerId) -> Option<CorruptReplica> {
        let reported = &self.report.brokers.get(&broker)?.corrupt;
        reported.iter().find(|replica| replica.partition == partition.id_with_topic()).copied()
    }

    fn add(&mut self, partition: PartitionOfTopic<'a>, min_insync: impl Fn() -> usize) {
        let state = partition.state;
        if state.is_moving() {
            self.moving.push(partition);
        }
        let unusable_leader = state.leader().filter(|leader| state.is_unusable(*leader));
        if unusable_leader.is_some_and(|leader| self.corruption(&partition, leader).is_some()) {
            self.corrupt.push(partition);
        }
        let cannot_write = unusable_leader.is_some_and(|leader| self.absence(&partition, leader) != Absence::Corrupt);
        let is_under_replicated = state.is_under_replicated();
        match state.leader() {
            None => self.unavailable.push(partition),
            Some(leader) if state.is_unopened(leader) => self.unavailable.push(partition),
            // A broker that can't write leads only if no other replica can.
            Some(_) if cannot_write => self.rejecting.push(partition),
            Some(_) if is_under_replicated && state.isr.len() < min_insync() => self.rejecting.push(partition),
            Some(_) if is_under_replicated => self.under_replicated.push(partition),
            Some(_) => {}
        }
    }
}

/// Returns the leaders' reports about replicas that are not in sync. In-sync replicas also lack the newest records for
/// a moment, and do not count.
fn lagging_out_of_sync(report: &ClusterReport) -> BTreeMap<(TopicPartition, BrokerId), &LaggingReplica> {
    let is_out_of_sync = |replica: &&LaggingReplica| {
        report.image.partition(replica.partition).is_some_and(|state| !state.isr.contains(&replica.broker))
    };
    let lagging = report.brokers.values().flat_map(|broker| &broker.lagging).filter(is_out_of_sync);
    lagging.map(|replica| ((replica.partition, replica.broker), replica)).collect()
}
