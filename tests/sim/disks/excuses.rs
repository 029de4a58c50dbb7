//! Derives excuses from the injected faults, and counts those that suppress a check of the disks.

use highwater_metadata::{PartitionState, ReplicaCondition};
use highwater_testkit::history::{Event, PartitionName};
use highwater_testkit::oracle::Excuse;
use highwater_testkit::oracle::disks::Harm;
use highwater_types::{BrokerId, LeaderEpoch, TopicPartition, UncleanElection};

use super::{DiskWatch, WatchedPartition};

impl DiskWatch {
    /// Counts one check that `excuse` has suppressed.
    pub fn count(&self, excuse: Excuse) {
        self.progress.suppressed.lock().count(excuse, 1);
    }

    /// Tells the oracle which records the holders may have lost before `leader_epoch`, if any. Inside the fault model,
    /// those are only records that their topic does not fsync.
    pub(super) fn excuse_loss(
        &self,
        partition: TopicPartition,
        watched: &mut WatchedPartition,
        leader_epoch: LeaderEpoch,
    ) {
        let topic = self.topic(partition);
        let waits_for_disks = topic.config().unclean_election == UncleanElection::None;
        let loss = watched.ledger.excused_loss(waits_for_disks);
        let Some(loss) = loss.filter(|loss| loss.by_power_loss || self.is_beyond_model()) else { return };
        watched.committed = watched.committed.min(loss.from);
        watched.ledger.on_discarded(loss.from, leader_epoch);
        let partition = PartitionName::new(topic.name.as_str(), partition.partition.get());
        // No fault excuses the loss of a record that was uploaded.
        let from = loss.from.max(watched.tier.offsets.end);
        self.progress
            .history
            .record_at(self.now, Event::Destroyed { partition, from, by_power_loss: loss.by_power_loss });
    }

    /// Returns whether the election of the partition needs a broker that never returns. It does not if the policy
    /// allows a timeout and nothing is known against another candidate, because that one is elected then.
    pub fn waits_for_gone_broker(&self, partition: TopicPartition) -> bool {
        let Some(state) = self.image.partition(partition) else { return false };
        let is_gone = |id: BrokerId| self.brokers[&id].was_registered && !self.brokers[&id].switch.is_used();
        // After a restore, the controllers ask each broker for its logs that the cluster has had.
        if self.partitions.get(&partition).is_some_and(|watched| watched.restored_after.is_some()) {
            return self.brokers.keys().copied().any(is_gone);
        }
        let has_timeout = self.topic(partition).config().unclean_election != UncleanElection::None;
        let can_win = |id| has_timeout && !is_gone(id) && state.condition(id) == ReplicaCondition::default();
        // Brokers that crash while a topic is created have no log of it. Only a disk that is gone may then have one.
        let has_no_log = state.candidates().all(|id| state.lost_storage(id).is_some());
        let waits_for_disk = has_no_log && !has_timeout && !state.missing_replicas().is_empty();
        waits_for_disk || (state.candidates().any(is_gone) && !state.candidates().any(can_win))
    }

    /// Notes that the partition has had `state` up to now. The replica's availability can only end an excuse, so a
    /// broker that reports corruption gains nothing by it.
    pub(super) fn prolong_unnoticed(&mut self, partition: TopicPartition, state: &PartitionState) {
        let Some(WatchedPartition { ledger, unnoticed, .. }) = self.partitions.get_mut(&partition) else { return };
        unnoticed
            .prolong(self.now, |id| state.isr.contains(&id) && !state.is_unusable(id) && ledger.may_lack_records(id));
    }

    /// Notes the logs whose removed files the latest process of `broker` has created again.
    pub(super) fn note_restored_files(&mut self, broker: BrokerId, partition: TopicPartition) {
        if self.brokers[&broker].has_lost_files
            && self.partitions.get(&partition).is_some_and(|watched| watched.ledger.has(broker, Harm::Unlinked))
            && self.brokers[&broker].segments(partition).has_all_files()
        {
            self.partitions.entry(partition).or_default().ledger.on_files_restored(broker);
        }
    }
}
