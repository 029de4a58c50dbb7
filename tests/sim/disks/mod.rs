//! The ground truth of a run: what is on the brokers' disks, and what faults have done to it.
//!
//! The watch keeps an [`ImpairmentLedger`] for each partition, from which [`fault_model`] tells what is promised.
//! [`checks`] compares the disks with each other, and [`tiers`] with the bucket. [`excuses`] has the losses and the
//! waits for an operator that the faults explain.

mod broker;
mod checks;
mod excuses;
mod fault_model;
mod tiers;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{ClusterImage, PartitionState, TopicState};
use highwater_testkit::oracle::disks::{Harm, Impairment, ImpairmentLedger, LogImage, UnnoticedFaults};
use highwater_tier::SimulatedBucket;
use highwater_types::{BrokerEpoch, BrokerId, Durability, LeaderEpoch, Offset, TopicPartition};

use self::broker::WatchedBroker;
use crate::cluster::{Nodes, broker_of};
use crate::committed::MetadataChange;
use crate::run::Progress;
use crate::world::World;

/// Once the controllers have noticed a restore, they skip more leader epochs than this.
const EPOCHS_SKIPPED_MIN: i32 = 1_000;

pub type SharedDiskWatch = Rc<RefCell<DiskWatch>>;

pub struct DiskWatch {
    brokers: BTreeMap<BrokerId, WatchedBroker>,
    partitions: BTreeMap<TopicPartition, WatchedPartition>,
    image: Arc<ClusterImage>,
    bucket: SimulatedBucket,
    progress: Progress,
    now: Duration,
    has_found_violation: bool,
}

#[derive(Default)]
struct WatchedPartition {
    ledger: ImpairmentLedger,
    unnoticed: UnnoticedFaults,
    tier: tiers::WatchedTier,
    /// The records below this offset were committed when a fault last hit a replica. Every later leader must have them,
    /// unless an election discards them.
    committed: Offset,
    /// Set from a restore of the metadata until the partition has a leader in a later epoch than this one. Meanwhile
    /// the metadata does not tell which replicas have the records.
    restored_after: Option<LeaderEpoch>,
    /// A replica has had a fault that its broker may be unable to see.
    has_had_silent_fault: bool,
    departures: BTreeMap<BrokerId, Departure>,
    /// The batches in whose leader epoch a bit has flipped, each with its wrong epoch.
    flipped_epochs: Vec<(BrokerId, (Offset, LeaderEpoch))>,
}

impl WatchedPartition {
    /// An offset below which the records of `log` are committed, and were not discarded.
    fn committed_end_of(&self, log: &LogImage) -> Offset {
        log.committed_end().min(self.ledger.discarded_from(log.last_epoch()))
    }
}

/// The moment at which a broker ceased to be a replica.
struct Departure {
    /// The broker had fsynced the records below this offset.
    durable: Offset,
    /// The replicas that have been in the ISR ever since.
    successors: Vec<BrokerId>,
}

impl DiskWatch {
    pub fn start(nodes: &Nodes, world: &World, progress: &Progress) -> SharedDiskWatch {
        let brokers = nodes.iter().filter_map(|(host, node)| {
            let disk = node.disk()?.clone();
            disk.watch_discards(checks::may_discard_records);
            Some((broker_of(host)?, WatchedBroker::new(disk, node.switch.clone())))
        });
        Rc::new(RefCell::new(Self {
            brokers: brokers.collect(),
            partitions: BTreeMap::new(),
            image: Arc::default(),
            bucket: world.bucket.clone(),
            progress: progress.clone(),
            now: Duration::ZERO,
            has_found_violation: false,
        }))
    }

    /// Call this after each step of the simulation, before faults are injected. Returns false once a check has failed.
    pub fn advance(&mut self, now: Duration, change: Option<&MetadataChange>) -> bool {
        self.now = now;
        if let Some(change) = change {
            self.note_registrations(&change.after);
            self.image = Arc::clone(&change.after);
            self.partitions.retain(|partition, _| change.after.partition(*partition).is_some());
            self.check_tiers(change);
            change.partitions().for_each(|(partition, before, after)| self.on_decided(partition, before, after));
        }
        self.check_deletions();
        !self.has_found_violation
    }

    pub fn on_process_start(&mut self, host: &str) {
        let Some(id) = broker_of(host).filter(|id| self.brokers.contains_key(id)) else { return };
        for (partition, _) in Arc::clone(&self.image).partitions() {
            self.note_restored_files(id, partition);
        }
        self.brokers.entry(id).and_modify(|broker| broker.on_process_start(self.now));
    }

    pub fn on_process_end(&mut self, host: &str) {
        let Some(id) = broker_of(host).filter(|id| self.brokers.contains_key(id)) else { return };
        self.brokers.entry(id).and_modify(|broker| _ = broker.ended_at.get_or_insert(self.now));
    }

    /// The brokers that belong to the cluster: they were added, and were neither stopped for their removal nor lost.
    pub fn brokers_in_use(&self) -> Vec<BrokerId> {
        self.brokers.iter().filter(|(_, broker)| broker.switch.is_used()).map(|(id, _)| *id).collect()
    }

    /// Returns whether the latest processes of all brokers in use are unfenced. The metadata alone does not tell that,
    /// because it shows a dead process as unfenced until its session times out.
    pub fn are_all_brokers_back(&self) -> bool {
        self.brokers_in_use().into_iter().all(|id| self.brokers[&id].is_registered && self.image.is_active(id))
    }

    /// Lets `fault` change the disk of `broker`, and notes the impairment to the partitions that `is_hit` selects.
    pub fn harm(
        &mut self,
        broker: BrokerId,
        harm: Harm,
        is_hit: impl Fn(TopicPartition) -> bool,
        fault: impl FnOnce(),
    ) {
        if harm != Harm::PowerLoss && !self.is_beyond_model() && !self.can_spare(broker, &is_hit) {
            self.leave_model(&format!("a fault hits broker {broker}, whose replicas can't be spared"));
        }
        let has_replica = |partition: &TopicPartition| {
            self.partitions[partition].ledger.holders().contains(&broker)
                || self.image.partition(*partition).is_some_and(|state| state.replicas.contains(&broker))
        };
        let is_at_risk = |partition: &TopicPartition| {
            harm != Harm::PowerLoss || self.topic(*partition).config().durability == Durability::Replicated
        };
        let hit = self.partitions.keys().copied().filter(|partition| is_hit(*partition));
        let logs: Vec<_> =
            hit.filter(has_replica).filter(is_at_risk).map(|tp| (tp, self.brokers[&broker].log(tp))).collect();
        fault();
        let broker_epoch = self.epoch_of(broker);
        for (partition, before) in logs {
            let after = if harm == Harm::Corrupt {
                self.brokers[&broker].segments(partition)
            } else {
                self.brokers[&broker].log(partition)
            };
            let had = before.last_end();
            let kept = after.common_end(&before);
            if harm != Harm::PowerLoss || kept < had {
                let watched = self.partitions.entry(partition).or_default();
                watched.committed = watched.committed.max(watched.committed_end_of(&before));
                let impairment = Impairment { broker, harm, had, kept, broker_epoch };
                watched.ledger.on_impairment(impairment);
                watched.unnoticed.on_impairment(impairment, self.now);
                watched.has_had_silent_fault |= harm.is_latent() || harm == Harm::RolledBack;
                if harm == Harm::Corrupt {
                    watched.flipped_epochs.extend(after.first_other_epoch(&before).map(|batch| (broker, batch)));
                }
                self.note_power_losses(partition);
            }
        }
        self.brokers.entry(broker).and_modify(|watched| watched.has_lost_files |= harm == Harm::FilesRemoved);
    }

    /// Lets `unmount` hide data directories of `broker`, which have the partitions that `is_hit` selects.
    pub fn unmount(&mut self, broker: BrokerId, is_hit: impl Fn(TopicPartition) -> bool, unmount: impl FnOnce()) {
        self.harm(broker, Harm::Withheld, is_hit, unmount);
        self.brokers.entry(broker).and_modify(|watched| watched.is_unmounted = true);
    }

    /// Lets `remount` give `broker` its disk back. Logs that were withheld count again. Those that `is_replaced`
    /// selects and that have joined the ISR in the meantime are replaced by older ones.
    pub fn remount(&mut self, broker: BrokerId, is_replaced: impl Fn(TopicPartition) -> bool, remount: impl FnOnce()) {
        let returned: Vec<TopicPartition> = self
            .partitions
            .iter_mut()
            .filter_map(|(tp, watched)| watched.ledger.on_remount(broker).then_some(*tp))
            .collect();
        self.harm(
            broker,
            Harm::Destroyed,
            |partition| !returned.contains(&partition) && is_replaced(partition),
            remount,
        );
        self.brokers.entry(broker).and_modify(|watched| watched.is_unmounted = false);
    }

    /// Exchanges the contents of two brokers' disks. The watch follows the contents, so that it does not take the logs
    /// of one broker for those of the other.
    pub fn swap_disks(&mut self, one: BrokerId, other: BrokerId) {
        let one_disk = self.brokers[&one].disk.clone();
        let other_disk = self.brokers[&other].disk.clone();
        one_disk.swap_with(&other_disk);
        for (id, disk) in [(one, other_disk), (other, one_disk)] {
            self.brokers.entry(id).and_modify(|watched| watched.disk = disk);
        }
    }

    /// Notes that the controllers go on with older metadata.
    pub fn on_restore(&mut self) {
        for (partition, state) in Arc::clone(&self.image).partitions() {
            let watched = self.partitions.entry(partition).or_default();
            let committed =
                state.replicas.iter().map(|id| watched.committed_end_of(&self.brokers[id].log(partition))).max();
            watched.committed = watched.committed.max(committed.unwrap_or_default());
            watched.restored_after = Some(LeaderEpoch::new(state.leader_epoch.get() + EPOCHS_SKIPPED_MIN));
            watched.departures.clear();
        }
    }

    /// Returns whether a partition has had no leader since the metadata was restored.
    pub fn is_restoring(&self) -> bool {
        self.partitions.values().any(|watched| watched.restored_after.is_some())
    }

    /// Returns whether a replica that the controllers count on may lack records.
    pub fn has_impairment(&self) -> bool {
        let ledgers = || self.partitions.values().map(|watched| &watched.ledger);
        ledgers().any(|ledger| ledger.holders().iter().any(|holder| ledger.is_impaired(*holder)))
    }

    /// Returns whether an election has discarded records of this partition.
    pub fn has_discarded(&self, partition: TopicPartition) -> bool {
        self.partitions.get(&partition).is_some_and(|watched| watched.ledger.has_discarded())
    }

    /// Returns whether an election has discarded records.
    pub fn has_discarded_records(&self) -> bool {
        self.partitions.values().any(|watched| watched.ledger.has_discarded())
    }

    /// Notes the brokers whose registration `next` shows. They compare their disks with the metadata from then.
    fn note_registrations(&mut self, next: &ClusterImage) {
        for (&id, registered) in &next.brokers {
            let epoch = registered.broker_epoch;
            if epoch == self.epoch_of(id) {
                continue;
            }
            // An epoch goes back only with a restore of the metadata.
            let is_new = epoch > self.epoch_of(id);
            self.brokers.entry(id).and_modify(|broker| {
                broker.is_registered = is_new;
                broker.was_registered = true;
            });
            if self.brokers[&id].has_lost_files {
                self.partitions.values_mut().for_each(|watched| watched.ledger.on_registered_without_files(id, epoch));
            }
        }
    }

    fn on_decided(&mut self, partition: TopicPartition, before: Option<&PartitionState>, after: &PartitionState) {
        before.into_iter().for_each(|before| self.prolong_unnoticed(partition, before));
        self.note_repairs(partition);
        self.note_timeout(partition, after);
        let mut watched = self.partitions.remove(&partition).unwrap_or_default();
        let committed = watched.committed;
        let restored = watched.restored_after.take_if(|epoch| after.leader().is_some() && after.leader_epoch > *epoch);
        let elected = after.leader().filter(|id| restored.is_some() || !watched.ledger.isr().contains(id));
        if watched.restored_after.is_none() {
            if elected.is_some() {
                self.excuse_loss(partition, &mut watched, after.leader_epoch);
            }
            if let Some(before) = before.filter(|_| restored.is_none()) {
                self.note_moves(partition, &mut watched, before, after);
            }
            let eligible = [&after.elr[..], &after.last_known_elr[..]].concat();
            watched.ledger.on_decided(&after.isr, &eligible, |id| self.epoch_of(id));
            // A move can end before the new replica notices that its files were removed. No election follows that loss.
            let has_moved = before.is_some_and(|before| before.replicas.iter().any(|id| !after.replicas.contains(id)));
            if has_moved && after.isr.iter().any(|id| watched.ledger.has(*id, Harm::Unlinked)) {
                self.excuse_loss(partition, &mut watched, after.leader_epoch);
            }
        }
        self.partitions.insert(partition, watched);
        self.note_power_losses(partition);
        if let Some(leader) = elected.filter(|_| self.partitions[&partition].restored_after.is_none()) {
            self.check_leader(partition, leader, committed);
        }
    }

    /// Notes what was on the disks when replicas were added or left.
    fn note_moves(
        &self,
        tp: TopicPartition,
        watched: &mut WatchedPartition,
        before: &PartitionState,
        after: &PartitionState,
    ) {
        if after.replicas.iter().any(|id| !before.replicas.contains(id)) {
            let fsynced = before.isr.iter().map(|id| self.brokers[id].durable_log(tp).committed_end()).min();
            watched.ledger.on_fsynced(fsynced.unwrap_or_default());
        }
        watched.departures.retain(|id, departure| {
            departure.successors.retain(|successor| after.isr.contains(successor));
            !after.replicas.contains(id)
        });
        for id in before.replicas.iter().filter(|id| !after.replicas.contains(id)) {
            let departure =
                Departure { durable: self.brokers[id].durable_log(tp).end(), successors: after.isr.clone() };
            watched.departures.insert(*id, departure);
        }
    }

    /// Forgets the impairment that running brokers have repaired.
    fn note_repairs(&mut self, partition: TopicPartition) {
        for id in self.brokers.keys().copied().collect::<Vec<_>>() {
            self.note_restored_files(id, partition);
        }
        let Some(mut watched) = self.partitions.remove(&partition) else { return };
        watched.flipped_epochs.retain(|(id, (offset, epoch))| {
            self.brokers[id].is_unmounted || self.brokers[id].segments(partition).epoch_at(*offset) == Some(*epoch)
        });
        let has_flipped_epoch = |broker: BrokerId| watched.flipped_epochs.iter().any(|(id, _)| *id == broker);
        watched.ledger.repair(|impairment| {
            // A corrupt batch returns with its disk, whatever the broker has fetched without that disk.
            let is_away = impairment.harm == Harm::Corrupt && self.brokers[&impairment.broker].is_unmounted;
            matches!(impairment.harm, Harm::FilesRemoved | Harm::Corrupt)
                && !is_away
                && !has_flipped_epoch(impairment.broker)
                && self.brokers[&impairment.broker].segments(partition).end() >= impairment.had
        });
        self.partitions.insert(partition, watched);
    }

    fn topic(&self, partition: TopicPartition) -> &TopicState {
        self.image.topic(partition.topic).expect("only partitions of the image are watched")
    }

    fn may_be_compacted(&self, partition: TopicPartition) -> bool {
        let config = self.topic(partition).config();
        config.cleanup_policy.compacts() || config.was_compacted
    }

    fn epoch_of(&self, broker: BrokerId) -> BrokerEpoch {
        self.image.broker(broker).map_or(BrokerEpoch::NONE, |broker| broker.broker_epoch)
    }
}

/// Returns the partition that a directory belongs to, whatever its suffix.
pub fn partition_of(directory: &Path) -> Option<TopicPartition> {
    let (topic, partition) = directory.file_stem()?.to_str()?.split_once('-')?;
    Some(TopicPartition::new(topic.parse().ok()?, partition.parse().ok()?))
}
