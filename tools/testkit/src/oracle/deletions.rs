//! Tells from when on no broker may serve the records that a delete-records request has removed.
//!
//! Delete-records completes once every in-sync replica has deleted the records. A former leader outside the ISR takes
//! no part in that. If it is cut off from the controllers, it does not know that it was replaced, and still responds to
//! clients with old metadata. So a deletion binds all brokers only once such former leaders are back in the ISR.
//!
//! A leader that is replaced *after* a deletion excuses nothing: it had deleted the records. An unclean election
//! excuses all earlier deletions, because its winner may have missed them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_types::{BrokerId, LeaderEpoch, Offset};

use crate::history::{Event, PartitionName, ReplicaRoles, Timed};

/// A log start offset that no broker may go below, and since when.
#[derive(Debug, Clone, Copy)]
pub struct BindingStart {
    pub start: Offset,
    pub since: Duration,
}

/// Follows the deletions and the leaders of all partitions along a history.
#[derive(Default)]
pub struct Deletions(BTreeMap<PartitionName, PartitionDeletions>);

#[derive(Default)]
struct PartitionDeletions {
    leader: Option<BrokerId>,
    isr: Vec<BrokerId>,
    /// Former leaders that have not joined the ISR since they were replaced.
    deposed: BTreeSet<BrokerId>,
    unclean_epoch: Option<LeaderEpoch>,
    /// The newest deletion that is not binding yet, with the former leaders that took no part in it.
    pending: Option<(Offset, BTreeSet<BrokerId>)>,
    binding: Option<BindingStart>,
}

impl Deletions {
    pub fn on_event(&mut self, timed: &Timed) {
        let partition = match &timed.event {
            Event::Decided { partition, roles } => {
                // The metadata's events name a topic as `name (id)`.
                let topic = partition.topic.split(' ').next().unwrap_or_default();
                let known = self.0.entry(PartitionName::new(topic, partition.partition.get())).or_default();
                known.on_roles(roles);
                known
            }
            Event::Deleted { partition, start } => {
                let known = self.0.entry(partition.clone()).or_default();
                let absent = known.deposed.iter().copied().filter(|broker| !known.isr.contains(broker));
                known.pending = Some((*start, absent.collect()));
                known
            }
            // The log start offset may be destroyed with the records.
            Event::Destroyed { partition, .. } => {
                let known = self.0.entry(partition.clone()).or_default();
                (known.pending, known.binding) = (None, None);
                known
            }
            _ => return,
        };
        if let Some((start, _)) = partition.pending.take_if(|(_, absent)| absent.is_empty())
            && partition.binding.is_none_or(|binding| binding.start < start)
        {
            partition.binding = Some(BindingStart { start, since: timed.at });
        }
    }

    /// Returns `None` if no deletion binds all brokers yet.
    pub fn binding(&self, partition: &PartitionName) -> Option<BindingStart> {
        self.0.get(partition)?.binding
    }
}

impl PartitionDeletions {
    fn on_roles(&mut self, roles: &ReplicaRoles) {
        if roles.unclean_epoch > self.unclean_epoch {
            (self.unclean_epoch, self.pending, self.binding) = (roles.unclean_epoch, None, None);
        }
        self.deposed.extend(self.leader.filter(|leader| Some(*leader) != roles.leader));
        for joined in roles.isr.iter().filter(|broker| !self.isr.contains(broker)) {
            self.deposed.remove(joined);
            if let Some((_, absent)) = &mut self.pending {
                absent.remove(joined);
            }
        }
        self.leader = roles.leader;
        self.isr.clone_from(&roles.isr);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Anomaly;
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;

    /// The first member of `isr` leads.
    fn in_sync(isr: &[u32]) -> Event {
        let isr: Vec<BrokerId> = isr.iter().copied().map(BrokerId::new).collect();
        let roles = ReplicaRoles {
            replicas: [1, 2, 3].map(BrokerId::new).into(),
            leader: isr.first().copied(),
            leader_epoch: LeaderEpoch::FIRST,
            unclean_epoch: None,
            isr,
            eligible: Vec::new(),
            min_insync: 2,
            willing: Vec::new(),
            drained: Vec::new(),
            unregistered: Vec::new(),
        };
        Event::Decided { partition: PartitionName::new("t (id)", 0), roles: Box::new(roles) }
    }

    fn deleted() -> Event {
        Event::Deleted { partition: partition(), start: Offset::new(1) }
    }

    /// Broker 1 leads. After `events`, a reader is given the deleted record, and a lookup finds the old start.
    fn served_after<const N: usize>(events: [Event; N]) -> Vec<Anomaly> {
        let written = HistoryBuilder::default().event(in_sync(&[1, 2, 3])).stored(id(1, 1), 0).stored(id(1, 2), 1);
        let sought = Event::Sought { reader: 3, partition: partition(), to: None };
        let starts = Event::Starts { partition: partition(), offset: Offset::ZERO, asked: Duration::from_secs(100) };
        let history = events.into_iter().fold(written, HistoryBuilder::event);
        let mut anomalies = history.event(sought).read_by(3, id(1, 1), 0).event(starts).anomalies();
        anomalies.sort();
        anomalies
    }

    #[test]
    fn only_a_former_leader_that_missed_the_deletion_excuses_serving_deleted_records() {
        assert_eq!(served_after([in_sync(&[2, 3]), deleted()]), []);

        let mut both = [Anomaly::DeletedButServed, Anomaly::StartWentBack];
        both.sort();
        assert_eq!(served_after([deleted(), in_sync(&[2, 3])]), both, "replaced after the deletion");
        assert_eq!(served_after([in_sync(&[2, 3, 1]), deleted()]), both, "still in sync");
        assert_eq!(served_after([in_sync(&[1, 2]), deleted()]), both, "the absent replica never led");
        assert_eq!(served_after([in_sync(&[2, 3]), deleted(), in_sync(&[2, 3, 1])]), both, "back in sync");
    }

    #[test]
    fn only_an_unclean_election_after_the_deletion_excuses_serving_deleted_records() {
        let mut unclean = in_sync(&[1, 2, 3]);
        if let Event::Decided { roles, .. } = &mut unclean {
            roles.unclean_epoch = Some(LeaderEpoch::FIRST);
        }
        assert_eq!(served_after([deleted(), unclean.clone()]), []);
        assert_eq!(served_after([unclean.clone(), deleted(), unclean]).len(), 2);
    }
}
