//! Decides whether a run is inside the fault model of `docs/concepts/guarantees.md`: a partition has at most one bad
//! replica at a time, beside an intact one.
//!
//! Inside the model, no fault of a disk excuses a loss. A run that has left it is checked only for panics and for two
//! rules: the last copy of a record is not deleted, and a loss that a node can see is reported.

use highwater_metadata::PartitionState;
use highwater_testkit::oracle::Excuse;
use highwater_types::{BrokerId, TopicPartition, UncleanElection};

use super::DiskWatch;

impl DiskWatch {
    pub fn is_beyond_model(&self) -> bool {
        self.progress.is_beyond_model()
    }

    /// Returns whether the run stays inside the model if the replicas on `broker` go bad that `is_hit` selects.
    pub fn can_spare(&mut self, broker: BrokerId, is_hit: impl Fn(TopicPartition) -> bool) -> bool {
        let hit: Vec<TopicPartition> = self.partitions.keys().copied().filter(|partition| is_hit(*partition)).collect();
        hit.into_iter().all(|partition| {
            self.note_repairs(partition);
            self.can_spare_replica(broker, partition)
        })
    }

    fn can_spare_replica(&self, broker: BrokerId, partition: TopicPartition) -> bool {
        let Some(state) = self.image.partition(partition).filter(|state| state.replicas.contains(&broker)) else {
            return true;
        };
        let ledger = &self.partitions[&partition].ledger;
        let others = || state.replicas.iter().copied().filter(|id| *id != broker);
        // A broker that runs on an empty mount point loses that log later, even if it is in sync now.
        let has_bad_replica = others().any(|id| ledger.is_bad(id) || self.brokers[&id].is_unmounted);
        // The winner of an unclean election is the only copy until another replica has caught up.
        let has_other_copy = others().any(|id| {
            ledger.holders().contains(&id) && !ledger.may_lack_records(id) && !state.condition(id).may_diverge
        });
        let promised_copies = self.topic(partition).config().min_insync_effective(state.replication_factor());
        promised_copies >= 2 && has_other_copy && !has_bad_replica
    }

    /// Leaves the model if the election that has led to `state` has stopped waiting for a replica, as the topic's
    /// policy allows, and its winner may lack records. Call this before the ledger learns of the election.
    pub(super) fn note_timeout(&self, partition: TopicPartition, state: &PartitionState) {
        let Some((report, watched)) = state.unclean.as_ref().zip(self.partitions.get(&partition)) else { return };
        let winner = report.chosen.broker;
        let is_new = report.leader_epoch == state.leader_epoch && !watched.ledger.isr().contains(&winner);
        let is_allowed = self.topic(partition).config().unclean_election != UncleanElection::None;
        if is_new
            && is_allowed
            && report.timed_out
            && !report.not_heard.is_empty()
            && watched.ledger.may_lack_records(winner)
        {
            self.leave_model(&format!("a timeout has elected broker {winner}, whose log may lack records"));
        }
    }

    /// Leaves the model if a topic without fsync has lost its intact copies beside a bad one.
    pub(super) fn note_power_losses(&self, partition: TopicPartition) {
        if self.partitions[&partition].ledger.depends_on_bad_replica() {
            let name = &self.topic(partition).name;
            self.leave_model(&format!("{name} has a bad replica, and the others have lost unsynced records"));
        }
    }

    pub(super) fn leave_model(&self, why: &str) {
        if !self.is_beyond_model() {
            self.count(Excuse::BeyondFaultModel);
            self.progress.leave_model(self.now, why);
        }
    }
}
