//! Decides when a replica replaces its log by a new copy of the leader's: a compacted log that is corrupt or outdated,
//! or any log that has lost state beside its records, or can't be opened because of read errors.
//!
//! The broker can't decide that alone. Its metadata may be old, and the leader remembers what the old log has
//! acknowledged, so an empty log could be in the ISR. The controllers therefore make it a
//! [new replica](crate::ReplicaCondition::new_since), in a leader epoch in which the old log never fetches.
//!
//! **Example** with replicas 1 and 2 and `min.insync.replicas` 2. Broker 1 leads in epoch 4, and finds a corrupt batch.
//! 1. Broker 1 reports its replica as unusable. Broker 2 leads in epoch 5, and the ELR is 1.
//! 2. Broker 2 has compacted that batch away, so broker 1 reports [`Availability::Unrepairable`].
//! 3. Broker 1 leaves the ELR, and is new since epoch 6, in which broker 2 still leads.
//! 4. Broker 1 retires its log, also if it has restarted meanwhile, and copies that of broker 2.
//!    [`RetiredLog::fate`](crate::RetiredLog::fate) decides when the old one is deleted.

use highwater_types::reach::{self, Mark};

use crate::partition_state::PartitionState;
use crate::replica_condition::Availability;

/// Makes new replicas of the unrepairable ones, once leader, ISR and ELR of `next` are decided. They keep their logs
/// and stay eligible while no usable replica leads, because they may have the last intact copy of other records.
pub(crate) fn refetch_unrepairable_logs(old: &PartitionState, next: &mut PartitionState) {
    if next.is_offline() || next.has_unusable_leader() {
        return;
    }
    for broker in next.unusable_replicas() {
        // The next decision must not replace the log again.
        let granted = match next.condition(broker).availability {
            _ if next.isr.contains(&broker) => continue,
            Availability::Unrepairable => Availability::Unusable,
            Availability::Unreadable => Availability::Unopened,
            Availability::Online | Availability::Unusable | Availability::Unopened => continue,
        };
        reach::mark(Mark::CorruptLogRefetched);
        let leader_epoch = next.leader_epoch.max(old.leader_epoch.next());
        next.leader_epoch = leader_epoch;
        next.elr.retain(|eligible| *eligible != broker);
        next.last_known_elr.retain(|eligible| *eligible != broker);
        next.update_condition(broker, |condition| {
            condition.new_since = Some(leader_epoch);
            condition.availability = granted;
        });
    }
}
