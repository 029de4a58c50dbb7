//! The ground truth of a run: what is on the brokers' disks, and what faults have done to it.
//!
//! The watch keeps an [`ImpairmentLedger`] for each partition. That tells the injector whether a fault would destroy a last
//! copy, the operator whether a partition may need an unclean election, and the oracle which loss is excusable.
//! [`checks`] compares the disks with each other, and [`tiers`] with the bucket.

mod checks;
mod tiers;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{ClusterImage, PartitionState, TopicState};
use highwater_storage::JOURNAL_FILE;
use highwater_storage::sim::{SimDisk, View};
use highwater_testkit::History;
use highwater_testkit::history::{Event, PartitionName};
use highwater_testkit::oracle::disks::{Harm, Impairment, ImpairmentLedger, LogImage};
use highwater_tier::SimulatedBucket;
use highwater_types::{BrokerEpoch, BrokerId, Durability, LeaderEpoch, Offset, TopicPartition, UncleanElection};

use crate::cluster::{DATA_DIRS, Nodes, broker_of};
use crate::committed::MetadataChange;
use crate::node::Switch;
use crate::world::World;

/// Once the controllers have noticed a restore, they skip more leader epochs than this.
const EPOCHS_SKIPPED_MIN: i32 = 1_000;

/// The suffix of the file that stands for a log without durable files.
const PLACEHOLDER: &str = "new";

pub type SharedDiskWatch = Rc<RefCell<DiskWatch>>;

pub struct DiskWatch {
    brokers: BTreeMap<BrokerId, WatchedBroker>,
    partitions: BTreeMap<TopicPartition, WatchedPartition>,
    image: Arc<ClusterImage>,
    bucket: SimulatedBucket,
    history: History,
    now: Duration,
    has_found_violation: bool,
    /// The run has faults after which a broker can't count on its page cache.
    may_lose_page_cache: bool,
}

struct WatchedBroker {
    disk: SimDisk,
    switch: Switch,
    /// When its latest process started, and when that ended.
    started_at: Duration,
    ended_at: Option<Duration>,
    /// The metadata's registration of the broker is that of its latest process.
    is_registered: bool,
    /// When a fault last took records from its disk.
    harmed_at: Option<Duration>,
    /// Files were removed under the broker's latest process.
    has_lost_files: bool,
    /// The broker runs on empty mount points. Records that it fetches there are lost when its disk is mounted again.
    is_unmounted: bool,
}

#[derive(Default)]
struct WatchedPartition {
    ledger: ImpairmentLedger,
    tier: tiers::WatchedTier,
    /// The records below this offset were committed when a fault last hit a replica. Every later leader must have them.
    committed: Offset,
    /// The lowest offset from which an election has given up records that faults had destroyed.
    given_up: Option<Offset>,
    /// Set from a restore of the metadata until the partition has a leader in a later epoch than this one. Meanwhile the
    /// metadata does not tell which replicas have the records.
    restored_after: Option<LeaderEpoch>,
    departures: BTreeMap<BrokerId, Departure>,
    /// The brokers that have got a withheld log back, each with its broker epoch at that time.
    remounted: BTreeMap<BrokerId, BrokerEpoch>,
    /// The holders that have restarted before they could create their log, until they join the ISR again.
    uncreated: BTreeSet<BrokerId>,
    /// The batches in whose leader epoch a bit has flipped, each with its wrong epoch.
    flipped_epochs: Vec<(BrokerId, (Offset, LeaderEpoch))>,
}

/// The moment at which a broker ceased to be a replica.
struct Departure {
    /// The broker had fsynced the records below this offset.
    durable: Offset,
    /// The replicas that have been in the ISR ever since.
    successors: Vec<BrokerId>,
}

impl DiskWatch {
    pub fn start(nodes: &Nodes, world: &World, history: &History) -> SharedDiskWatch {
        let brokers = nodes.iter().filter_map(|(host, node)| {
            let disk = node.disk()?.clone();
            let switch = node.switch.clone();
            disk.watch_discards(checks::may_discard_records);
            let broker = WatchedBroker {
                disk,
                switch,
                started_at: Duration::ZERO,
                ended_at: None,
                is_registered: false,
                harmed_at: None,
                has_lost_files: false,
                is_unmounted: false,
            };
            Some((broker_of(host)?, broker))
        });
        Rc::new(RefCell::new(Self {
            brokers: brokers.collect(),
            partitions: BTreeMap::new(),
            image: Arc::default(),
            bucket: world.bucket.clone(),
            history: history.clone(),
            now: Duration::ZERO,
            has_found_violation: false,
            may_lose_page_cache: world.swarm.kinds.iter().any(|kind| kind.may_take_page_cache()),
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
        if let Some(broker) = broker_of(host).and_then(|id| self.brokers.get_mut(&id)) {
            (broker.started_at, broker.ended_at) = (self.now, None);
            (broker.is_registered, broker.has_lost_files) = (false, false);
        }
        if let Some(id) = broker_of(host).filter(|id| self.brokers.contains_key(id)) {
            self.note_uncreated_logs(id);
        }
    }

    pub fn on_process_end(&mut self, host: &str) {
        if let Some(broker) = broker_of(host).and_then(|id| self.brokers.get_mut(&id)) {
            broker.ended_at.get_or_insert(self.now);
        }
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

    /// Returns whether the partitions that `is_hit` selects survive the loss of their logs on `broker`. With
    /// `may_be_fenced`, also if the ISR shrinks to `min.insync.replicas` before the controllers know of that loss.
    /// A broker whose disk is not mounted is no substitute, even if it is in sync again.
    pub fn can_spare(
        &mut self,
        broker: BrokerId,
        may_be_fenced: bool,
        is_hit: impl Fn(TopicPartition) -> bool,
    ) -> bool {
        let hit: Vec<TopicPartition> = self.partitions.keys().copied().filter(|partition| is_hit(*partition)).collect();
        hit.into_iter().all(|partition| {
            self.note_repairs(partition);
            let min_insync = self.topic(partition).config().min_insync_replicas as usize;
            let mut ledger = self.partitions[&partition].ledger.clone();
            for (id, _) in self.brokers.iter().filter(|(_, other)| other.is_unmounted) {
                let had = Offset::ZERO;
                let kept = Offset::ZERO;
                let broker_epoch = self.epoch_of(*id);
                ledger.on_impairment(Impairment { broker: *id, harm: Harm::Withheld, had, kept, broker_epoch });
            }
            ledger.can_spare(broker, if may_be_fenced { min_insync } else { usize::MAX })
        })
    }

    /// Lets `fault` change the disk of `broker`, and notes the impairment to the partitions that `is_hit` selects.
    pub fn harm(
        &mut self,
        broker: BrokerId,
        harm: Harm,
        is_hit: impl Fn(TopicPartition) -> bool,
        fault: impl FnOnce(),
    ) {
        let has_replica = |partition: &TopicPartition| {
            self.partitions[partition].ledger.holders().contains(&broker)
                || self.image.partition(*partition).is_some_and(|state| state.replicas.contains(&broker))
        };
        let is_at_risk = |partition: &TopicPartition| {
            harm != Harm::PowerLoss || self.topic(*partition).config().durability == Durability::Replicated
        };
        let hit = self.partitions.keys().copied().filter(|partition| is_hit(*partition));
        let logs: Vec<_> = hit.filter(has_replica).filter(is_at_risk).map(|tp| (tp, self.log(broker, tp))).collect();
        fault();
        let broker_epoch = self.epoch_of(broker);
        let mut is_harmed = harm != Harm::PowerLoss;
        for (partition, before) in logs {
            let after =
                if harm == Harm::Corrupt { self.segments(broker, partition) } else { self.log(broker, partition) };
            let had = before.last_end();
            let kept = after.common_end(&before);
            if harm != Harm::PowerLoss || kept < had {
                is_harmed = true;
                let watched = self.partitions.entry(partition).or_default();
                watched.committed = watched.committed.max(before.committed_end());
                watched.ledger.on_impairment(Impairment { broker, harm, had, kept, broker_epoch });
                if harm == Harm::Corrupt {
                    watched.flipped_epochs.extend(after.first_other_epoch(&before).map(|batch| (broker, batch)));
                }
            }
        }
        if let Some(watched) = self.brokers.get_mut(&broker).filter(|_| is_harmed) {
            watched.harmed_at = Some(self.now);
            watched.has_lost_files |= harm == Harm::FilesRemoved;
        }
    }

    /// Lets `unmount` hide data dirs of `broker`, which have the partitions that `is_hit` selects.
    pub fn unmount(&mut self, broker: BrokerId, is_hit: impl Fn(TopicPartition) -> bool, unmount: impl FnOnce()) {
        self.harm(broker, Harm::Withheld, is_hit, unmount);
        self.brokers.entry(broker).and_modify(|watched| watched.is_unmounted = true);
    }

    /// Lets `remount` give `broker` its disk back. Logs that were withheld count again. Those that `is_replaced` selects
    /// and that have joined the ISR in the meantime are replaced by older ones.
    pub fn remount(&mut self, broker: BrokerId, is_replaced: impl Fn(TopicPartition) -> bool, remount: impl FnOnce()) {
        self.brokers.entry(broker).and_modify(|watched| watched.is_unmounted = false);
        let is_withheld = |impairment: &Impairment| impairment.broker == broker && impairment.harm == Harm::Withheld;
        let returned: Vec<TopicPartition> = self
            .partitions
            .iter_mut()
            .filter_map(|(tp, watched)| watched.ledger.repair(is_withheld).then_some(*tp))
            .collect();
        let broker_epoch = self.epoch_of(broker);
        for partition in &returned {
            self.partitions.entry(*partition).or_default().remounted.insert(broker, broker_epoch);
        }
        self.harm(
            broker,
            Harm::Destroyed,
            |partition| !returned.contains(&partition) && is_replaced(partition),
            remount,
        );
    }

    /// Exchanges the contents of two brokers' disks. The watch follows the contents, so that it does not take the logs
    /// of one broker for those of the other.
    pub fn swap_disks(&mut self, one: BrokerId, other: BrokerId) {
        let one_disk = self.brokers[&one].disk.clone();
        let other_disk = self.brokers[&other].disk.clone();
        one_disk.swap_with(&other_disk);
        self.brokers.entry(one).and_modify(|watched| watched.disk = other_disk);
        self.brokers.entry(other).and_modify(|watched| watched.disk = one_disk);
    }

    /// Notes that the controllers go on with older metadata.
    pub fn on_restore(&mut self) {
        for (partition, state) in Arc::clone(&self.image).partitions() {
            let committed = state.replicas.iter().map(|id| self.log(*id, partition).committed_end()).max();
            let watched = self.partitions.entry(partition).or_default();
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

    /// Returns whether an election has given up records of this partition.
    pub fn has_given_up(&self, partition: TopicPartition) -> bool {
        self.partitions.get(&partition).is_some_and(|watched| watched.given_up.is_some())
    }

    /// Returns whether an election has given up records.
    pub fn has_given_up_records(&self) -> bool {
        self.partitions.values().any(|watched| watched.given_up.is_some())
    }

    /// Returns whether the partition may stay without a leader until an operator asks for an unclean election, although
    /// all brokers that are in use run.
    pub fn may_wait_for_operator(&self, partition: TopicPartition) -> bool {
        let Some(watched) = self.partitions.get(&partition) else { return false };
        let is_gone = |id: &BrokerId| !self.brokers[id].switch.is_used();
        let config = self.topic(partition).config();
        let is_in_doubt = self.may_lose_page_cache
            && config.durability == Durability::Replicated
            && config.unclean_election == UncleanElection::None;
        // Nobody can tell a log that was never created from one that was removed with its records.
        let mut ledger = watched.ledger.clone();
        for id in &watched.uncreated {
            let had = Offset::ZERO;
            let kept = Offset::ZERO;
            let broker_epoch = self.epoch_of(*id);
            ledger.on_impairment(Impairment { broker: *id, harm: Harm::Destroyed, had, kept, broker_epoch });
        }
        // Nor can anybody tell whether a log that recovery has truncated is complete.
        let is_doubtful =
            |id: &BrokerId| self.image.partition(partition).is_some_and(|state| state.condition(*id).doubtful);
        let holders = ledger.holders();
        let has_only_doubtful_copies = holders.iter().any(|id| ledger.is_impaired(*id) && !is_doubtful(id))
            && holders.iter().all(|id| ledger.is_impaired(*id) || is_doubtful(id));
        is_in_doubt
            || (has_only_doubtful_copies && holders.iter().any(is_doubtful))
            || ledger.is_without_copy()
            || watched.ledger.holders().iter().any(is_gone)
            || (watched.restored_after.is_some() && self.brokers.keys().any(is_gone))
    }

    /// Notes the partitions of which a starting broker is a holder without a segment or a placeholder, although no fault has taken one.
    /// That excuses no loss.
    fn note_uncreated_logs(&mut self, broker: BrokerId) {
        // Only faults of disks, descriptors or the metadata take a broker's proof that it has never created a log.
        if !self.may_lose_page_cache {
            return;
        }
        let disk = &self.brokers[&broker].disk;
        let has_segment =
            |directory: &PathBuf| disk.names_in(directory, View::Cached).iter().any(|name| name.ends_with(".log"));
        let is_uncreated = |partition: &TopicPartition| {
            let ledger = &self.partitions[partition].ledger;
            ledger.holders().contains(&broker)
                && !ledger.is_impaired(broker)
                && !self.directories(broker, *partition, View::Cached, &["", "copied"]).iter().any(has_segment)
                && self.directories(broker, *partition, View::Cached, &[PLACEHOLDER]).is_empty()
        };
        let uncreated: Vec<TopicPartition> = self.partitions.keys().copied().filter(is_uncreated).collect();
        for partition in uncreated {
            self.partitions.entry(partition).or_default().uncreated.insert(broker);
        }
    }

    /// Looks at the brokers whose registration `next` shows. They compare their disks with the metadata from then.
    fn note_registrations(&mut self, next: &ClusterImage) {
        for (&id, registered) in &next.brokers {
            let epoch = registered.broker_epoch;
            if epoch == self.epoch_of(id) {
                continue;
            }
            // An epoch goes back only with a restore of the metadata.
            let is_new = epoch > self.epoch_of(id);
            self.brokers.entry(id).and_modify(|broker| broker.is_registered = is_new);
            self.note_uncreated_logs(id);
            if self.brokers[&id].has_lost_files {
                self.partitions.values_mut().for_each(|watched| watched.ledger.on_registered_without_files(id, epoch));
            }
        }
    }

    fn on_decided(&mut self, partition: TopicPartition, before: Option<&PartitionState>, after: &PartitionState) {
        self.note_repairs(partition);
        let mut watched = self.partitions.remove(&partition).unwrap_or_default();
        let restored = watched.restored_after.take_if(|epoch| after.leader.is_some() && after.leader_epoch > *epoch);
        let elected = after.leader.filter(|id| restored.is_some() || !watched.ledger.isr().contains(id));
        if watched.restored_after.is_none() {
            if elected.is_some() {
                self.excuse_loss(partition, after, &mut watched);
            }
            if let Some(before) = before.filter(|_| restored.is_none()) {
                self.note_moves(partition, &mut watched, before, after);
            }
            watched.uncreated.retain(|id| !after.isr.contains(id) || watched.ledger.isr().contains(id));
            let eligible = [&after.elr[..], &after.last_known_elr[..]].concat();
            watched.ledger.on_decided(&after.isr, &eligible, |id| self.epoch_of(id));
        }
        self.partitions.insert(partition, watched);
        if let Some(leader) = elected.filter(|_| self.partitions[&partition].restored_after.is_none()) {
            self.check_leader(partition, leader);
        }
    }

    /// Tells the oracle which records an election may give up, if any.
    fn excuse_loss(&self, partition: TopicPartition, state: &PartitionState, watched: &mut WatchedPartition) {
        let topic = self.topic(partition);
        let mut ledger = watched.ledger.clone();
        self.unreachable_logs(partition, state, watched).into_iter().for_each(|log| ledger.on_impairment(log));
        let Some(loss) = ledger.excused_loss(topic.config().unclean_election == UncleanElection::None) else {
            return;
        };
        watched.given_up = Some(watched.given_up.map_or(loss.from, |from| from.min(loss.from)));
        watched.ledger.on_given_up(loss.from);
        let partition = PartitionName::new(topic.name.as_str(), partition.partition.get());
        // No fault excuses the loss of a record that was uploaded.
        let from = loss.from.max(watched.tier.offsets.end);
        self.history.record_at(self.now, Event::Destroyed { partition, from, by_power_loss: loss.by_power_loss });
    }

    /// Returns the logs that an unclean election does not wait for, as withheld ones: their brokers are fenced, and the
    /// controllers count their storage as lost because of a fault. Such a log is a backup, or is on a disk that is
    /// mounted again without the knowledge of the controllers.
    fn unreachable_logs(
        &self,
        partition: TopicPartition,
        state: &PartitionState,
        watched: &WatchedPartition,
    ) -> Vec<Impairment> {
        let unreachable = |id: &BrokerId| {
            let known = self.image.broker(*id).filter(|known| known.fenced && state.lost_storage(*id).is_some())?;
            let is_destroyed = |one: &Impairment| one.broker == *id && one.harm == Harm::Destroyed;
            let is_explained = watched.ledger.impairments().iter().any(is_destroyed)
                || watched.remounted.get(id).is_some_and(|epoch| known.served_epoch <= *epoch);
            is_explained.then(|| Impairment {
                broker: *id,
                harm: Harm::Withheld,
                had: self.log(*id, partition).last_end(),
                kept: Offset::ZERO,
                broker_epoch: known.broker_epoch,
            })
        };
        watched.ledger.holders().iter().filter_map(unreachable).collect()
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
            let fsynced = before.isr.iter().map(|id| self.durable_log(*id, tp).committed_end()).min();
            watched.ledger.on_fsynced(fsynced.unwrap_or_default());
        }
        watched.departures.retain(|id, departure| {
            departure.successors.retain(|successor| after.isr.contains(successor));
            !after.replicas.contains(id)
        });
        for id in before.replicas.iter().filter(|id| !after.replicas.contains(id)) {
            let departure = Departure { durable: self.durable_log(*id, tp).end(), successors: after.isr.clone() };
            watched.departures.insert(*id, departure);
        }
    }

    /// Forgets the impairment that running brokers have repaired.
    fn note_repairs(&mut self, partition: TopicPartition) {
        let Some(mut watched) = self.partitions.remove(&partition) else { return };
        watched.flipped_epochs.retain(|(id, (offset, epoch))| {
            self.brokers[id].is_unmounted || self.segments(*id, partition).epoch_at(*offset) == Some(*epoch)
        });
        let has_flipped_epoch = |broker: BrokerId| watched.flipped_epochs.iter().any(|(id, _)| *id == broker);
        watched.ledger.repair(|impairment| {
            matches!(impairment.harm, Harm::FilesRemoved | Harm::Corrupt)
                && !has_flipped_epoch(impairment.broker)
                && self.segments(impairment.broker, partition).end() >= impairment.had
        });
        self.partitions.insert(partition, watched);
    }

    fn topic(&self, partition: TopicPartition) -> &TopicState {
        self.image.topic(partition.topic).expect("only partitions of the image are watched")
    }

    fn epoch_of(&self, broker: BrokerId) -> BrokerEpoch {
        self.image.broker(broker).map_or(BrokerEpoch::NONE, |broker| broker.broker_epoch)
    }

    /// The log of the partition that the broker would use. It is empty if there is none.
    fn log(&self, broker: BrokerId, partition: TopicPartition) -> LogImage {
        longest(self.logs(broker, partition, View::Cached, &["", "copied"]))
    }

    /// The part of that log which survives a power loss.
    fn durable_log(&self, broker: BrokerId, partition: TopicPartition) -> LogImage {
        longest(self.logs(broker, partition, View::Durable, &["", "copied"]))
            .with_positions_of(&self.log(broker, partition))
    }

    /// Returns the broker's log without the batches that only the journal has. A running broker reads nothing else.
    fn segments(&self, broker: BrokerId, partition: TopicPartition) -> LogImage {
        let directories = self.directories(broker, partition, View::Cached, &["", "copied"]);
        let disk = &self.brokers[&broker].disk;
        longest(directories.iter().map(|directory| LogImage::parse(disk.files_in(directory, View::Cached))).collect())
    }

    /// The logs of the partition in the directories with one of these suffixes.
    fn logs(&self, broker: BrokerId, partition: TopicPartition, view: View, suffixes: &[&str]) -> Vec<LogImage> {
        let disk = &self.brokers[&broker].disk;
        let parse = |directory: &Path, owner: Option<String>| {
            let data_dir = directory.parent().expect("a partition's directory is in a data dir");
            let journal = disk.files_in(data_dir, view).remove(JOURNAL_FILE).unwrap_or_default();
            let mut files = disk.files_in(directory, view);
            files.extend(owner.map(|owner| ("topic-id".to_owned(), owner.into_bytes())));
            LogImage::parse_with_journal(files, partition, &journal)
        };
        // The name of a placeholder has the origin of its log, whose directory may be missing or incomplete.
        let parse_new = |placeholder: &PathBuf| {
            let fields = placeholder.extension()?.to_str()?.strip_prefix(PLACEHOLDER)?.strip_prefix('-')?;
            let [run, leader_epoch, _] = fields.split('_').collect::<Vec<_>>()[..] else { return None };
            Some(parse(&placeholder.with_extension(""), Some(format!("{partition}\n{run}\n{leader_epoch}\n"))))
        };
        let placeholders = self.directories(broker, partition, view, &[PLACEHOLDER]);
        let directories = self.directories(broker, partition, view, suffixes);
        let new_logs = placeholders.iter().filter(|_| suffixes.contains(&"")).filter_map(parse_new);
        directories.iter().map(|directory| parse(directory, None)).chain(new_logs).collect()
    }

    fn directories(&self, broker: BrokerId, partition: TopicPartition, view: View, suffixes: &[&str]) -> Vec<PathBuf> {
        let disk = &self.brokers[&broker].disk;
        let wanted = partition.to_string();
        let is_wanted = |name: &String| {
            let (stem, suffix) = name.split_once('.').unwrap_or((name, ""));
            stem == wanted && suffixes.contains(&suffix.split('-').next().unwrap_or_default())
        };
        let directories = DATA_DIRS.iter().map(Path::new).flat_map(|data_dir| {
            disk.names_in(data_dir, view).into_iter().filter(is_wanted).map(|name| data_dir.join(name))
        });
        directories.collect()
    }
}

fn longest(logs: Vec<LogImage>) -> LogImage {
    logs.into_iter().max_by_key(LogImage::last_end).unwrap_or_default()
}

/// Returns the partition that a directory belongs to, whatever its suffix.
pub fn partition_of(directory: &Path) -> Option<TopicPartition> {
    let (topic, partition) = directory.file_stem()?.to_str()?.split_once('-')?;
    Some(TopicPartition::new(topic.parse().ok()?, partition.parse().ok()?))
}
