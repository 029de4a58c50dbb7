//! Finds the replicas that can't be served or can't lead, which the controllers must know of.

use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::Availability;
use highwater_types::{LeaderEpoch, TopicId, TopicPartition};

use super::{Partitions, partitions_of_topic};
use crate::partition::Partition;

/// The faults of this broker's replicas. After a change of the metadata, only its topics have to be looked at again.
#[derive(Default)]
pub struct ReplicaFaults {
    pub(super) unavailable: BTreeMap<TopicPartition, Availability>,
    later_epochs: BTreeMap<TopicPartition, LeaderEpoch>,
}

impl ReplicaFaults {
    pub fn is_empty(&self) -> bool {
        self.unavailable.is_empty() && self.later_epochs.is_empty()
    }

    /// Returns the latest leader epoch of each log that this broker should lead in an earlier one, and so can't lead.
    pub fn later_epochs(&self) -> &BTreeMap<TopicPartition, LeaderEpoch> {
        &self.later_epochs
    }

    fn add(&mut self, partition: &Partition) {
        if partition.unusable_because().is_some() {
            let availability = match (partition.is_unopened(), partition.is_unrepairable()) {
                (true, true) => Availability::Unreadable,
                (true, false) => Availability::Unopened,
                (false, true) => Availability::Unrepairable,
                (false, false) => Availability::Unusable,
            };
            self.unavailable.insert(partition.tp(), availability);
        }
        self.later_epochs.extend(partition.later_epoch().map(|epoch| (partition.tp(), epoch)));
    }
}

impl Partitions {
    /// Looks at every replica. Call it when [`unusable_changed`](Self::unusable_changed) is notified.
    pub fn faults(&self) -> ReplicaFaults {
        let mut faults = ReplicaFaults::default();
        self.all().values().for_each(|partition| faults.add(partition));
        faults
    }

    /// Looks at the replicas of `topics` again. Call it with the result of [`apply`](Self::apply).
    pub fn update_faults(&self, faults: &mut ReplicaFaults, topics: &BTreeSet<TopicId>) {
        faults.unavailable.retain(|tp, _| !topics.contains(&tp.topic));
        faults.later_epochs.retain(|tp, _| !topics.contains(&tp.topic));
        let map = self.all();
        let changed = topics.iter().flat_map(|topic| map.range(partitions_of_topic(*topic)));
        changed.for_each(|(_, partition)| faults.add(partition));
    }

    /// Returns the partitions that can't be served here now.
    pub fn unusable(&self) -> BTreeSet<TopicPartition> {
        let map = self.all();
        let is_healthy = self.data_dirs().all(|dir| dir.status().is_healthy())
            && !highwater_storage::has_unreadable_segments()
            && !self.is_slow();
        let suspects = map.iter().filter(|(_, partition)| !is_healthy || !partition.is_idle());
        suspects.filter(|(_, partition)| partition.unusable_because().is_some()).map(|(tp, _)| *tp).collect()
    }

    /// Returns the partitions whose logs can't be opened here.
    pub fn unopened(&self) -> BTreeSet<TopicPartition> {
        self.all().iter().filter(|(_, partition)| partition.is_unopened()).map(|(tp, _)| *tp).collect()
    }
}
