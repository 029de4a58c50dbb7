//! Checks the invariants of the committed metadata. Clients may notice a violation only after a further fault.
//!
//! **Example**: a partition moves from brokers 1 and 2 to 3 and 4, and its ISR is 1 and 3. If the move is cancelled
//! now, broker 1 is alone with the last committed records. Nothing is lost unless its disk fails before broker 2 has
//! caught up. This checker reports the cancel itself.
//!
//! Several changes may appear as one in a history. So each rule about a change also holds for a sequence of changes.

use std::collections::BTreeMap;

use highwater_types::BrokerId;

use super::facts::Facts;
use super::{Anomaly, Violation};
use crate::history::{Event, ReplicaRoles};

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    let mut newest = BTreeMap::new();
    for timed in facts.events {
        if timed.event == Event::MetadataRestored {
            newest.clear();
        }
        let Event::Decided { partition, roles } = &timed.event else { continue };
        for anomaly in check_state(roles) {
            violations.push(Violation::new(anomaly, timed.at, format!("{partition} has {roles}")));
        }
        let Some(before) = newest.insert(partition, roles) else { continue };
        for anomaly in check_change(before, roles) {
            violations.push(Violation::new(anomaly, timed.at, format!("{partition} had {before}; now it has {roles}")));
        }
    }
}

/// The replicas that have committed records, or may have them.
fn copies(roles: &ReplicaRoles) -> impl Iterator<Item = &BrokerId> {
    roles.isr.iter().chain(&roles.eligible)
}

fn check_state(roles: &ReplicaRoles) -> impl Iterator<Item = Anomaly> {
    let is_leader_drained = roles.leader.is_some_and(|leader| roles.drained.contains(&leader));
    broken([
        (Anomaly::InSyncWithoutReplica, copies(roles).any(|broker| !roles.replicas.contains(broker))),
        (Anomaly::LeaderOutsideIsr, roles.leader.is_some_and(|leader| !roles.isr.contains(&leader))),
        (Anomaly::DrainedLeader, is_leader_drained && roles.isr.iter().any(|broker| roles.willing.contains(broker))),
        (Anomaly::ReplicaWithoutBroker, !roles.unregistered.is_empty()),
    ])
}

fn check_change(before: &ReplicaRoles, after: &ReplicaRoles) -> impl Iterator<Item = Anomaly> {
    let has_left = |broker: &BrokerId| !after.replicas.contains(broker);
    // An unclean election in between decides again which replicas have copies.
    let has_lost_copy = copies(before).any(has_left) && before.unclean_epoch >= after.unclean_epoch;
    broken([
        (Anomaly::TooFewCopiesLeft, has_lost_copy && copies(after).count() < after.min_insync),
        (Anomaly::LeftInSameEpoch, before.replicas.iter().any(has_left) && after.leader_epoch <= before.leader_epoch),
    ])
}

fn broken<const N: usize>(rules: [(Anomaly, bool); N]) -> impl Iterator<Item = Anomaly> {
    rules.into_iter().filter_map(|(anomaly, is_broken)| is_broken.then_some(anomaly))
}

#[cfg(test)]
mod tests {
    use highwater_types::LeaderEpoch;

    use super::super::history_builder::{HistoryBuilder, partition};
    use super::*;

    fn ids(ids: &[u32]) -> Vec<BrokerId> {
        ids.iter().copied().map(BrokerId::new).collect()
    }

    /// A partition that broker 1 leads, with `min.insync.replicas` 2.
    fn roles(replicas: &[u32], isr: &[u32]) -> ReplicaRoles {
        ReplicaRoles {
            replicas: ids(replicas),
            leader: Some(BrokerId::new(1)),
            leader_epoch: LeaderEpoch::FIRST,
            unclean_epoch: None,
            isr: ids(isr),
            eligible: Vec::new(),
            min_insync: 2,
            willing: ids(replicas),
            drained: Vec::new(),
            unregistered: Vec::new(),
        }
    }

    fn in_next_epoch(roles: ReplicaRoles) -> ReplicaRoles {
        ReplicaRoles { leader_epoch: roles.leader_epoch.next(), ..roles }
    }

    fn anomalies<const N: usize>(states: [ReplicaRoles; N]) -> Vec<Anomaly> {
        let events = states.map(|roles| Event::Decided { partition: partition(), roles: Box::new(roles) });
        events.into_iter().fold(HistoryBuilder::default(), HistoryBuilder::event).anomalies()
    }

    #[test]
    fn a_broker_in_a_role_that_it_must_not_have_is_found() {
        let sound = || roles(&[1, 2], &[1, 2]);
        assert_eq!(anomalies([sound()]), []);
        assert_eq!(anomalies([roles(&[1, 2], &[1, 2, 3])]), [Anomaly::InSyncWithoutReplica]);
        assert_eq!(anomalies([ReplicaRoles { eligible: ids(&[3]), ..sound() }]), [Anomaly::InSyncWithoutReplica]);
        assert_eq!(anomalies([roles(&[2, 3], &[2, 3])]), [Anomaly::LeaderOutsideIsr]);
        assert_eq!(anomalies([ReplicaRoles { unregistered: ids(&[2]), ..sound() }]), [Anomaly::ReplicaWithoutBroker]);
    }

    #[test]
    fn a_drained_broker_may_lead_only_if_no_other_in_sync_replica_can() {
        let drained = |isr, willing| ReplicaRoles { drained: ids(&[1]), willing: ids(willing), ..roles(&[1, 2], isr) };
        assert_eq!(anomalies([drained(&[1, 2], &[2])]), [Anomaly::DrainedLeader]);
        assert_eq!(anomalies([drained(&[1], &[2])]), []);
        assert_eq!(anomalies([drained(&[1, 2], &[])]), []);
    }

    #[test]
    fn a_replica_must_leave_in_a_new_leader_epoch_and_leave_enough_copies_behind() {
        let moving = |isr| roles(&[3, 4, 1, 2], isr);
        let cancelled = |isr| in_next_epoch(roles(&[1, 2], isr));
        assert_eq!(anomalies([moving(&[3, 1, 2]), cancelled(&[1, 2])]), []);
        assert_eq!(anomalies([moving(&[3, 1, 2]), roles(&[1, 2], &[1, 2])]), [Anomaly::LeftInSameEpoch]);
        assert_eq!(anomalies([moving(&[3, 1]), cancelled(&[1])]), [Anomaly::TooFewCopiesLeft]);
        // The new replicas had nothing yet.
        assert_eq!(anomalies([moving(&[1]), cancelled(&[1])]), []);
        // Broker 2 died just after the cancel.
        assert_eq!(anomalies([moving(&[3, 1, 2]), ReplicaRoles { eligible: ids(&[2]), ..cancelled(&[1]) }]), []);
    }

    /// The election has made broker 1 the only copy, and then a move has taken broker 3 away. Both appear as one
    /// change.
    #[test]
    fn only_a_new_unclean_election_explains_that_too_few_copies_are_left() {
        let before = || roles(&[3, 1, 2], &[3, 1]);
        let after = || in_next_epoch(roles(&[1, 2], &[1]));
        let elected = |roles: ReplicaRoles| ReplicaRoles { unclean_epoch: Some(roles.leader_epoch), ..roles };
        assert_eq!(anomalies([before(), elected(after())]), []);
        let before = elected(before());
        let after = ReplicaRoles { unclean_epoch: before.unclean_epoch, ..after() };
        assert_eq!(anomalies([before, after]), [Anomaly::TooFewCopiesLeft]);
    }
}
