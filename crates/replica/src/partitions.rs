//! The partitions of this broker: finds them by topic id, and opens, assigns and deletes them as the metadata says.
//!
//! **Invariants**
//! - The state of each log is one `LocalReplica` (`local_replica.rs`). Requests never take its lock.
//! - A partition is identified by its topic id, never by the topic's name (T21).
//! - Metadata images are applied one after the other. Roles change before new logs are opened, so that a failover does
//!   not wait for a disk. For the same reason, a newer image interrupts the creation of many logs (`assigned.rs`).
//! - A directory is deleted only if the metadata names its topic as deleted, or another broker leads the partition and
//!   has its records (`moved.rs`). All other directories stay (`retired.rs`; T43, T52).
//! - A partition that has failed a safety check stays, with its directory, until the broker restarts.

mod assigned;
mod assignment;
mod closing;
mod confirm;
mod copies;
mod dir_choice;
mod faults;
mod files;
mod known_metadata;
mod last_run;
mod local_replica;
mod log_moves;
mod moved;
mod open;
mod queue_holds;
mod read_backs;
mod recovery_report;
mod reopen;
mod retired;
mod space;

use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, PoisonError};
use std::time::Duration;

use crossbeam_utils::sync::ShardedLock;
use highwater_env::Entropy;
use highwater_metadata::{Changes, ClusterImage, DataDirPaths, PartitionLogEnd};
use highwater_metrics::Histogram;
use highwater_replication_core::AliveBrokers;
use highwater_settings::BrokerSettings;
use highwater_storage::{
    DataDir, DataDirError, Disk, Flusher, LockedDataDir, OpenedDataDir, finish_interrupted_copies, give_clones_new_ids,
    run_on,
};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerId, DataDirId, MetadataVersion, PartitionId, TopicId, TopicPartition};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::partition::{Partition, PartitionContext, PartitionError, Verifier};
use crate::tiering::Tiering;
pub use closing::LogsNotClosed;
pub use confirm::NewestVersion;
pub use faults::ReplicaFaults;
pub use last_run::{DataDirsError, LastRun};
pub use log_moves::LogDirReplica;
#[cfg(test)]
pub(crate) use queue_holds::tests::Coordinators;
pub(crate) use read_backs::ReadBack;

use assignment::assignment;
use known_metadata::MetadataMemory;
use last_run::{open_error, reject_mixed_clusters, reject_unclean_clones};
use local_replica::{LocalReplica, LocalReplicas, Work};
use log_moves::LogMoves;
use moved::Disposal;
use open::LogOpener;
use queue_holds::QueueHolds;
use read_backs::ReadBacks;
use retired::RetiredLogs;

/// Interval at which a stopping broker checks if producers still wait for a response.
const OUTCOMES_PERIOD: Duration = Duration::from_millis(5);

/// Number of partitions that a task works on before it lets other tasks run.
const PARTITIONS_PER_TURN: usize = 32;

/// Number of log ends that are reported at a time. Each becomes a metadata record.
const REPORTED_LOG_ENDS_MAX: usize = 4096;

type PartitionMap = BTreeMap<TopicPartition, Arc<Partition>>;

/// All partitions of this broker. See the module.
pub struct Partitions {
    context: Arc<PartitionContext>,
    dirs: Vec<DirWithFlusher>,
    opener: LogOpener,
    retired: RetiredLogs,
    /// Every produce request reads this. With a sharded lock, the threads that do so write to different cache lines.
    map: ShardedLock<Arc<PartitionMap>>,
    /// The newest metadata image that all open partitions have applied.
    image: watch::Sender<Arc<ClusterImage>>,
    /// The state of each partition's logs. `map` has the partitions that requests may use.
    local: Arc<Mutex<LocalReplicas>>,
    /// Work on the directories of partitions, such as deletions. It ends before the logs are closed.
    directory_work: TaskTracker,
    known_metadata: Arc<MetadataMemory>,
    /// Unset until this broker can reach the controllers.
    newest_version: OnceLock<NewestVersion>,
    queue_holds: QueueHolds,
    log_moves: LogMoves,
    pub(crate) read_backs: ReadBacks,
}

/// A data directory, and the flusher that syncs its logs.
struct DirWithFlusher {
    data_dir: Arc<DataDir>,
    /// `None` once it was shut down.
    flusher: Mutex<Option<Flusher>>,
}

impl Partitions {
    /// Opens the data directories and recovers every log in them. Fails if a data directory can't be used or may be a
    /// stale copy of another one, or if they belong to different clusters. Such a start leaves the clean-shutdown
    /// markers.
    pub(crate) async fn open(
        settings: &BrokerSettings,
        disk: &Arc<dyn Disk>,
        entropy: Arc<dyn Entropy>,
        context: Arc<PartitionContext>,
    ) -> Result<(Self, LastRun), DataDirsError> {
        let disk = Arc::clone(disk);
        let id = settings.id;
        let reserve = settings.disk_reserve_bytes;
        let paths: Vec<PathBuf> = settings.data_dirs.clone();
        let opener = Arc::clone(&disk);
        let open_all = move || -> Result<Vec<(Arc<DataDir>, OpenedDataDir)>, DataDirsError> {
            let new_id = || DataDirId::from_u128(entropy.next_u128());
            let lock = |path: &PathBuf| LockedDataDir::lock(Arc::clone(&opener).with_own_threads(), path, id);
            let locked = paths.iter().map(lock).collect::<Result<Vec<_>, _>>();
            let locked = locked.map_err(|error| open_error(&*opener, &paths, error))?;
            reject_mixed_clusters(&locked)?;
            reject_unclean_clones(&locked)?;
            let open = |dir| DataDir::open_locked(dir, new_id(), reserve);
            let mut opened = locked.into_iter().map(open).collect::<Result<Vec<_>, _>>()?;
            give_clones_new_ids(&opened, new_id)?;
            finish_interrupted_copies(&mut opened)?;
            Ok(opened)
        };
        let opened = run_on(&*disk, open_all).await;
        let first = || settings.data_dirs.first().cloned().unwrap_or_default();
        let opened = opened.map_err(|source| DataDirError::Io { path: first(), source })??;
        let mut last_run = LastRun::read(&opened);
        let data_dirs = opened.iter().map(|(data_dir, _)| Arc::clone(data_dir)).collect();
        let (known_metadata, known) = MetadataMemory::open(data_dirs).await;
        last_run.known_metadata = known;

        let mut found: BTreeMap<TopicPartition, usize> = BTreeMap::new();
        let mut second_directories = Vec::new();
        let mut dirs: Vec<DirWithFlusher> = Vec::new();
        for (index, (data_dir, contents)) in opened.into_iter().enumerate() {
            for tp in contents.partitions {
                match found.entry(tp) {
                    Entry::Vacant(entry) => _ = entry.insert(index),
                    Entry::Occupied(_) => second_directories.push((tp, index)),
                }
            }
            dirs.push(DirWithFlusher {
                data_dir,
                flusher: Mutex::new(Some(Flusher::spawn(settings.sync_parallel_max))),
            });
        }
        let local: Arc<Mutex<LocalReplicas>> = Arc::default();
        let directory_work = TaskTracker::new();
        let this = Self {
            opener: LogOpener::new(settings, Arc::clone(&context), Arc::clone(&local)),
            retired: RetiredLogs::new(Arc::clone(&context), Arc::clone(&local), directory_work.clone()),
            context,
            dirs,
            map: ShardedLock::default(),
            image: watch::Sender::default(),
            local,
            directory_work,
            known_metadata,
            newest_version: OnceLock::new(),
            queue_holds: QueueHolds::default(),
            log_moves: LogMoves::default(),
            read_backs: ReadBacks::new(settings.scrub_bytes_per_second_max),
        };
        let found = this.open_found(found, second_directories).await;
        this.local.lock().found_at_start = Some(found);
        for dir in this.data_dirs() {
            let target = Arc::clone(dir);
            let bytes = settings.journal_bytes;
            let started = run_on(&**dir.disk(), move || target.maintain_journal(bytes)).await;
            started.map_err(|source| DataDirError::Io { path: dir.path().to_owned(), source })?;
        }
        Ok((this, last_run))
    }

    /// Copies the map only if somebody holds the result of [`all`](Self::all).
    fn change_map(&self, change: impl FnOnce(&mut PartitionMap)) {
        change(Arc::make_mut(&mut self.map.write().unwrap_or_else(PoisonError::into_inner)));
    }

    fn read_local<T>(&self, tp: TopicPartition, read: impl FnOnce(&LocalReplica) -> T) -> T {
        self.local.lock().read(tp, read)
    }

    fn update_local<T>(&self, tp: TopicPartition, change: impl FnOnce(&mut LocalReplica) -> T) -> T {
        self.local.lock().update(tp, change)
    }

    /// Returns all partitions, as they are now.
    pub fn all(&self) -> Arc<PartitionMap> {
        Arc::clone(&*self.map.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Calls `work` for each partition, and lets other tasks run in between.
    pub async fn for_each(&self, work: impl FnMut(&Partition)) {
        visit(self.all().values(), work).await;
    }

    /// Does the same as [`for_each`](Self::for_each), but skips the partitions that are [idle](Partition::is_idle).
    pub(crate) async fn for_each_active(&self, work: impl FnMut(&Partition)) {
        let active: Vec<_> = self.all().values().filter(|partition| !partition.is_idle()).cloned().collect();
        visit(active.iter(), work).await;
    }

    pub(crate) fn context(&self) -> &PartitionContext {
        &self.context
    }

    /// Lets partitions ask transaction coordinators. Only the first call has an effect.
    pub fn set_verifier(&self, verifier: Arc<dyn Verifier>) {
        let _ = self.context.verifier.set(verifier);
    }

    /// Returns the newest metadata image that all partitions have applied.
    pub fn image(&self) -> Arc<ClusterImage> {
        Arc::clone(&self.image.borrow())
    }

    /// Returns a receiver of every metadata image, once all partitions have applied it.
    pub fn images(&self) -> watch::Receiver<Arc<ClusterImage>> {
        self.image.subscribe()
    }

    /// Returns the durations of syncs for each data directory that was not shut down.
    pub fn sync_took(&self) -> Vec<(Arc<DataDir>, Arc<Histogram>)> {
        let by_dir = |dir: &DirWithFlusher| {
            let flusher = dir.flusher.lock();
            flusher.as_ref().map(|flusher| (Arc::clone(&dir.data_dir), Arc::clone(flusher.sync_took())))
        };
        self.dirs.iter().filter_map(by_dir).collect()
    }

    /// Returns when the oldest running sync began, for each data directory that was not shut down.
    pub(crate) fn oldest_syncs(&self) -> Vec<(Arc<DataDir>, Option<Instant>)> {
        let by_dir = |dir: &DirWithFlusher| {
            let flusher = dir.flusher.lock();
            flusher.as_ref().map(|flusher| (Arc::clone(&dir.data_dir), flusher.oldest_sync()))
        };
        self.dirs.iter().filter_map(by_dir).collect()
    }

    /// Returns when the oldest running sync began. Skips stalled disks, whose replicas have given up their roles.
    pub fn oldest_sync(&self) -> Option<Instant> {
        self.oldest_syncs().into_iter().filter(|(dir, _)| !dir.status().is_stalled()).filter_map(|(_, at)| at).min()
    }

    /// Notes whether this broker is much slower than the others. All its replicas then act as on a stalled disk.
    /// Returns whether that has changed.
    pub fn set_slow(&self, is_slow: bool) -> bool {
        let has_changed = self.context.is_slow.swap(is_slow, Ordering::Relaxed) != is_slow;
        if has_changed {
            self.unusable_changed().notify_one();
        }
        has_changed
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.context.is_slow.load(Ordering::Relaxed)
    }

    /// Returns the broker's bucket, if it has one.
    pub fn tiering(&self) -> Option<&Arc<Tiering>> {
        self.context.tiering.as_ref()
    }

    /// Returns the memory that counts against `broker.cache_bytes`.
    pub fn cached_bytes(&self) -> usize {
        self.opener.cached_bytes()
    }

    pub fn me(&self) -> BrokerId {
        self.context.me
    }

    /// Counts records of a partition that were sent to a consumer.
    pub fn count_sent(&self, tp: TopicPartition, records: &[bytes::Bytes]) {
        if let Ok(partition) = self.find(tp) {
            partition.count_sent(records);
        }
    }

    /// Returns this broker's replica of the partition. If there is none, the error says which broker leads.
    pub fn find(&self, tp: TopicPartition) -> Result<Arc<Partition>, PartitionError> {
        if let Some(partition) = self.map.read().unwrap_or_else(PoisonError::into_inner).get(&tp) {
            return Ok(Arc::clone(partition));
        }
        let image = self.image();
        let Some(topic) = image.topic(tp.topic) else { return Err(PartitionError::UnknownTopicId(tp.topic)) };
        match topic.partition(tp.partition) {
            None => Err(PartitionError::UnknownPartition { asked: tp, partitions: topic.partitions.len() }),
            // If the leader is this broker, it has yet to create the log.
            Some(state) if state.leader().is_none_or(|leader| leader == self.context.me) => {
                Err(PartitionError::NoLeader { leader_epoch: state.leader_epoch })
            }
            Some(state) => Err(PartitionError::NotLeader { leader: state.leader(), leader_epoch: state.leader_epoch }),
        }
    }

    /// Applies a metadata image: assigns, opens and removes partitions as it differs from the previous image.
    /// Returns the topics whose replicas may have changed.
    ///
    /// Once `has_newer` returns true, new logs may be left to the next call, which must then follow. They count as
    /// [being created](Self::logs_being_created) until then.
    pub async fn apply(&self, image: &Arc<ClusterImage>, has_newer: impl Fn() -> bool + Sync) -> BTreeSet<TopicId> {
        let before = self.image();
        let changes = Changes::between(&before, image);
        let is_first = before.version == MetadataVersion::ZERO;
        if is_first {
            self.begin_run(image).await;
        }
        let alive: AliveBrokers = Arc::new(image.active_brokers());
        let map = self.all();
        let brokers_changed = !changes.brokers.is_empty();
        let mut topics = changes.topics;
        topics.extend(image.tiers.changed_since(&before.tiers).chain(image.backups.changed_since(&before.backups)));
        topics.extend(self.local.lock().needing(Work::Create).map(|(tp, _)| tp.topic));
        if image.may_have_lost_tiers() != before.may_have_lost_tiers() {
            topics.extend(map.keys().map(|tp| tp.topic));
        }
        if is_first || brokers_changed {
            // The set of brokers that may join an ISR has changed, which concerns every partition.
            topics.extend(map.keys().map(|tp| tp.topic));
        }
        let mut to_open = Vec::new();
        let mut to_drop = Vec::new();
        let mut outdated = Vec::new();
        // A new role writes to a file. Thousands of them in one turn would hold up the broker's heartbeats.
        let mut turn = Turn::default();
        for &id in &topics {
            let topic = image.topic(id);
            if let Some(topic) = topic {
                let config = Arc::new(topic.config());
                let mine = topic.iter().filter(|(_, state)| state.replicas.contains(&self.context.me));
                for (tp, state) in mine {
                    turn.count_partition().await;
                    let assignment = assignment(image, topic, (tp, state), Arc::clone(&config), Arc::clone(&alive));
                    match map.get(&tp) {
                        Some(partition) if self.must_begin_empty(partition, image) => {
                            outdated.push((Arc::clone(partition), Disposal::of_outdated(partition, image)));
                            to_open.push((tp, assignment));
                        }
                        Some(partition) => partition.assign(&assignment),
                        None => to_open.push((tp, assignment)),
                    }
                }
            }
            let gone = |tp: &TopicPartition| {
                let state = topic.and_then(|topic| topic.partition(tp.partition));
                !state.is_some_and(|state| state.replicas.contains(&self.context.me))
            };
            for (tp, partition) in map.range(partitions_of_topic(id)).filter(|(tp, _)| gone(tp)) {
                if partition.violation().is_some() {
                    partition.retire(false);
                } else {
                    to_drop.push(*tp);
                }
            }
        }
        drop(map);
        self.remove_logs(outdated);
        self.retired.review_kept_logs(image).await;
        self.open_assigned(image, to_open, || !is_first && has_newer()).await;
        self.drop_partitions(&to_drop, &before, image);
        self.image.send_replace(Arc::clone(image));
        self.drop_reported_copies(image);
        topics
    }

    /// Ends the partitions in `gone`. Deletes the directories of deleted topics and of partitions that were moved away,
    /// and keeps all others.
    fn drop_partitions(&self, gone: &[TopicPartition], before: &ClusterImage, image: &ClusterImage) {
        if gone.is_empty() {
            return;
        }
        let mut removed = Vec::new();
        self.change_map(|map| removed.extend(gone.iter().filter_map(|tp| map.remove(tp))));
        removed.retain(|partition| {
            let has_log = self.update_local(partition.tp(), LocalReplica::release);
            if !has_log {
                // The partition came back and is gone again, before the directory of its earlier log was removed.
                reach::mark(Mark::MovedAwayTwice);
                partition.retire(true);
            }
            has_log
        });
        let topics: BTreeSet<TopicId> = gone.iter().map(|tp| tp.topic).collect();
        let deleted: BTreeSet<TopicId> = topics.into_iter().filter(|topic| image.was_deleted(*topic)).collect();
        let (deleted, others): (Vec<_>, Vec<_>) =
            removed.into_iter().partition(|partition| deleted.contains(&partition.tp().topic));
        self.release_logs(others, before, image);
        self.retired.delete_logs_of_deleted_topics(deleted);
    }

    /// Returns the first log ends that elections wait for, as far as they can't move any more. Call it again with the
    /// image that shows them.
    pub fn awaited_log_ends(&self) -> Vec<PartitionLogEnd> {
        let image = self.image();
        let map = self.all();
        let offline = image.partitions().filter(|(_, state)| state.is_offline());
        let awaited = offline.filter(|(tp, _)| image.awaits_log_end(*tp, self.context.me));
        let end_of =
            |tp| map.get(&tp).map_or_else(|| self.retired.kept_log_end(tp), |partition| partition.log_end_to_report());
        let ends = awaited.filter_map(|(tp, state)| Some(end_of(tp)?.read_in(state.leader_epoch)));
        ends.take(REPORTED_LOG_ENDS_MAX).collect()
    }

    /// Resolves when no producer waits any more to hear if its records are committed.
    pub async fn wait_for_outcomes(&self) {
        while self.all().values().any(|partition| partition.has_unknown_outcomes()) {
            tokio::time::sleep(OUTCOMES_PERIOD).await;
        }
    }

    /// Writes down which cluster the data directories belong to. Fails if they belong to another one.
    pub fn bind_cluster(&self, cluster_id: &str) -> Result<(), DataDirError> {
        self.dirs.iter().try_for_each(|dir| dir.data_dir.bind_cluster(cluster_id))
    }

    pub fn data_dirs(&self) -> impl Iterator<Item = &Arc<DataDir>> {
        self.dirs.iter().map(|dir| &dir.data_dir)
    }

    /// Returns the ids and paths of all data directories, for the broker's registration.
    pub fn data_dir_paths(&self) -> DataDirPaths {
        self.data_dirs().map(|dir| (dir.id(), dir.path().display().to_string())).collect()
    }

    /// Notified when a partition may have become unusable, or usable again.
    pub fn unusable_changed(&self) -> &tokio::sync::Notify {
        &self.context.unusable
    }
}

/// Lets other tasks run after every [`PARTITIONS_PER_TURN`] partitions.
#[derive(Default)]
pub(crate) struct Turn {
    partitions: usize,
}

impl Turn {
    pub(crate) async fn count_partition(&mut self) {
        self.partitions += 1;
        if self.partitions.is_multiple_of(PARTITIONS_PER_TURN) {
            tokio::task::yield_now().await;
        }
    }
}

async fn visit<'a>(partitions: impl Iterator<Item = &'a Arc<Partition>>, mut work: impl FnMut(&Partition)) {
    let mut turn = Turn::default();
    for partition in partitions {
        turn.count_partition().await;
        work(partition);
    }
}

fn partitions_of_topic(topic: TopicId) -> RangeInclusive<TopicPartition> {
    TopicPartition::new(topic, PartitionId::new(0))..=TopicPartition::new(topic, PartitionId::new(u32::MAX))
}
