//! Notes under which faults brokers restart, and derives from that why a partition may wait for an operator.

use highwater_testkit::oracle::Excuse;
use highwater_testkit::oracle::disks::{RecentDiskFaults, Restart};
use highwater_types::{BrokerId, TopicPartition};

use super::DiskWatch;
use crate::cluster::broker_of;
use crate::faults::Fault;

impl DiskWatch {
    /// Notes the beginning or the end of a fault that lets calls to a broker's disk fail. Ignores other faults.
    pub fn on_fault(&mut self, fault: &Fault) {
        let (host, note): (_, fn(&mut RecentDiskFaults)) = match fault {
            Fault::FullDisk { host }
            | Fault::FailSyncs { host }
            | Fault::FailWrites { host }
            | Fault::FailReads { host }
            | Fault::FewFiles { host } => (host, RecentDiskFaults::on_begin),
            Fault::Space { host } | Fault::DiskWorks { host } | Fault::ManyFiles { host } => {
                (host, RecentDiskFaults::on_end)
            }
            _ => return,
        };
        if let Some(broker) = broker_of(host).and_then(|id| self.brokers.get_mut(&id)) {
            note(&mut broker.disk_faults);
        }
    }

    /// Returns why the partition may stay without a leader until an operator asks for an unclean election, although
    /// all brokers that are in use run.
    pub fn excuse_to_wait_for_operator(&self, partition: TopicPartition) -> Option<Excuse> {
        let watched = self.partitions.get(&partition)?;
        let config = self.topic(partition).config();
        let is_gone = |id: BrokerId| self.brokers[&id].was_registered && !self.brokers[&id].switch.is_used();
        // After a restore, the controllers ask each broker for its logs that the cluster has had.
        let asks_gone_broker = watched.restored_after.is_some() && self.brokers.keys().copied().any(is_gone);
        let excuses = [
            (Excuse::NoCopyLeft, watched.ledger.is_without_copy()),
            (Excuse::BrokerGone, asks_gone_broker),
            (Excuse::DoubtfulCopies, watched.ledger.has_only_doubtful_copies(|id| self.epoch_of(id))),
        ];
        let excuse = excuses.into_iter().find_map(|(excuse, holds)| holds.then_some(excuse));
        excuse.or_else(|| watched.restarts.excuse(&watched.ledger, config.durability, config.unclean_election, is_gone))
    }

    /// Notes the brokers that have `registered` in the newest image, and those that it shows as unfenced.
    pub(super) fn note_starts(&mut self, registered: &[BrokerId]) {
        for &id in registered {
            self.note_uncreated_logs(id);
            // Any start can be the one that finds corruption, and it then distrusts the page cache of all logs.
            let is_corrupt = self.partitions.values().any(|watched| watched.ledger.is_corrupt(id));
            if is_corrupt || self.brokers[&id].disk_faults.may_have_taken_proofs() {
                self.partitions.values_mut().for_each(|watched| watched.restarts.note(id, Restart::AfterDiskFault));
            }
        }
        for (id, broker) in &mut self.brokers {
            if broker.is_registered && self.image.is_active(*id) {
                broker.disk_faults.on_unfenced();
            }
        }
    }

    /// Notes the partitions of which a starting broker is a holder without a log, although no fault has taken that.
    pub(super) fn note_uncreated_logs(&mut self, id: BrokerId) {
        for (partition, watched) in &mut self.partitions {
            let ledger = &watched.ledger;
            if ledger.holders().contains(&id) && !ledger.is_impaired(id) && !self.brokers[&id].has_log(*partition) {
                watched.restarts.note(id, Restart::WithoutLog);
            }
        }
    }

    /// Call this when the latest process of the broker has ended.
    pub(super) fn note_interrupted_start(&mut self, id: BrokerId) {
        let is_starting = self.image.broker(id).is_some_and(|known| known.served_epoch != known.broker_epoch);
        if self.brokers[&id].is_registered && is_starting {
            self.partitions.values_mut().for_each(|watched| watched.restarts.note(id, Restart::Interrupted));
        }
    }
}
