//! The end of a tiered run: a new cluster is restored from the bucket alone.
//!
//! Most seeds restore a copy of the bucket from a moment during the faults, as if the whole cluster was lost then.

mod undelete;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use highwater_broker::BrokerConfig;
use highwater_client::{AdminError, BackedUpRecords, Client, ProducerConfig, ProducerRecord, RestoreOptions};
use highwater_controller::{ControllerConfig, MemStore};
use highwater_server::{BrokerSetup, ControllerSetup, Node, NodeFailure, NodeSetup};
use highwater_settings::Voters;
use highwater_storage::sim::SimDisk;
use highwater_testkit::History;
use highwater_testkit::history::{Event, PartitionName, RestoredPartition};
use highwater_testkit::workloads::readers::{Reader, read_whole_as};
use highwater_testkit::workloads::{PAUSE, retry};
use highwater_tier::{Directory, SimulatedBucket};
use highwater_types::{BrokerId, ControllerId, HostPort, Offset, TopicId, is_internal_topic};
use tokio::task::JoinSet;

use crate::cluster::{DATA_DIRS, Nodes, PORT, broker_host, controller_host};
use crate::disks::SharedDiskWatch;
use crate::event_log::EventLog;
use crate::rng::Rng;
use crate::workloads::{self, Fallible, PATIENCE, boxed};
use crate::world::World;

const HOST: &str = "restorer";
const CATALOGS: &str = "catalogs.v1";
const CONTROLLER: u64 = 11;
const BROKERS: [u32; 3] = [11, 12, 13];
/// The chance that the bucket is copied during the load, and not after the recovery.
const DURING_LOAD_PERCENT: u64 = 75;
/// The time between two looks for new catalogs.
const CATALOG_WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Copies the bucket during a run, and restores it afterwards.
pub struct Restore {
    world: World,
    old_nodes: Vec<String>,
    watch: SharedDiskWatch,
    event_log: EventLog,
    /// The earliest time of the copy.
    copy_at: Duration,
    /// The keys of the catalogs that may be older than the topics.
    early_catalogs: BTreeSet<String>,
    copy: Option<BucketCopy>,
}

/// The bucket at one moment, and what a restore of it must bring back.
struct BucketCopy {
    bucket: SimulatedBucket,
    topics: BTreeSet<String>,
    uploaded: BTreeMap<PartitionName, Range<Offset>>,
    /// The topics that were deleted before the copy.
    deleted: Vec<TopicId>,
}

impl BucketCopy {
    /// Returns whether a restore has failed for an object of a deleted topic. The simulation purges these after 3 s, so
    /// the newest catalog can still have the topic.
    fn is_about_deleted_topic(&self, failure: &AdminError) -> bool {
        self.deleted.iter().any(|topic| failure.to_string().contains(&format!("/{topic}/")))
    }
}

impl Restore {
    /// Call this when the load begins.
    pub fn draw(
        world: &World,
        nodes: &Nodes,
        watch: &SharedDiskWatch,
        event_log: &EventLog,
        load: Range<Duration>,
    ) -> Self {
        let rng = Rng::new(world.seed(), "restore");
        let during_load = rng.millis(((load.start + load.end) / 2).as_millis() as u64..load.end.as_millis() as u64);
        Self {
            world: world.clone(),
            old_nodes: nodes.keys().cloned().collect(),
            watch: watch.clone(),
            event_log: event_log.clone(),
            copy_at: if rng.chance(DURING_LOAD_PERCENT) { during_load } else { Duration::MAX },
            early_catalogs: keys_in(&world.bucket, CATALOGS),
            copy: None,
        }
    }

    /// Copies the bucket once that is due, and it has a backup.
    pub fn advance(&mut self, now: Duration) {
        if self.copy.is_none() && now >= self.copy_at {
            self.copy_at += CATALOG_WATCH_INTERVAL;
            self.copy = self.has_backup().then(|| self.copy_bucket(now));
        }
    }

    /// Returns whether a catalog has all topics, and each partition with `backup.enable` has a snapshot.
    pub fn has_backup(&self) -> bool {
        let image = self.world.metadata.newest();
        let has_snapshot = |(partition, _)| {
            !keys_in(&self.world.bucket, Directory::of_snapshots(&image.cluster_id, partition).as_str()).is_empty()
        };
        let mut backed_up = image.topics.values().filter(|topic| topic.config().tier.is_backed_up);
        // The first new catalog may have been under way when the last topic was created.
        keys_in(&self.world.bucket, CATALOGS).difference(&self.early_catalogs).count() > 1
            && backed_up.all(|topic| topic.iter().all(has_snapshot))
    }

    fn copy_bucket(&self, now: Duration) -> BucketCopy {
        let objects = self.world.bucket.with_objects(|objects| objects.clone());
        self.event_log.add_at(now, format!("the bucket is copied for the restore, with {} objects", objects.len()));
        let bucket = SimulatedBucket::new(self.world.seed());
        bucket.with_objects(|copied| *copied = objects);
        let image = self.world.metadata.newest();
        let mut tiers = self.watch.borrow().tiers();
        let deleted = image.deleted_topics.values().copied().collect();
        let mut copy = BucketCopy { bucket, topics: BTreeSet::new(), uploaded: BTreeMap::new(), deleted };
        for topic in image.topics.values() {
            let name = topic.name.as_str();
            if !is_internal_topic(name) {
                copy.topics.insert(name.to_owned());
                let tier = |(tp, _)| tiers.remove(&tp).map(|tier| (PartitionName::new(name, tp.partition.get()), tier));
                copy.uploaded.extend(topic.iter().filter_map(tier));
            }
        }
        copy
    }

    /// Kills the old cluster, and starts the new one. The simulation ends once the history has the restored partitions.
    pub fn start(mut self, sim: &mut turmoil::Sim<'_>, history: &History) {
        let mut copy = self.copy.take().unwrap_or_else(|| self.copy_bucket(sim.elapsed()));
        // The newest catalog may be from a time at which such a topic was deleted.
        copy.topics.retain(|topic| !history.was_deleted(topic));
        let others = [self.world.swarm.killable_clients(), vec![crate::operator::HOST.to_owned()]].concat();
        self.old_nodes.iter().chain(&others).for_each(|host| sim.crash(host.as_str()));
        add_node(sim, &self.world, controller_host(CONTROLLER), || (Some(controller()), None));
        for id in BROKERS {
            let bucket = copy.bucket.clone();
            add_node(sim, &self.world, broker_host(id), move || (None, Some(broker(id, &bucket))));
        }
        let history = history.clone();
        sim.client(HOST, async move {
            let restored = tokio::time::timeout(2 * PATIENCE, self.restore(&copy, &history)).await;
            restored.map_err(|_| "the restored cluster does not work in time")?.map_err(boxed)
        });
    }

    async fn restore(&self, copy: &BucketCopy, history: &History) -> Fallible<()> {
        let client = self.connect().await;
        let admin = client.admin();
        // Retention is off, so that the restored partitions keep their starts while they are read.
        let configs = ["retention.ms", "retention.bytes"].map(|key| (key.to_owned(), "-1".to_owned())).into();
        // The bucket has two backups if the metadata was restored from a time before the first catalog.
        let newest = admin
            .list_backups("", None)
            .await?
            .into_iter()
            .filter(|backup| !backup.is_own)
            .max_by_key(|backup| backup.written_at);
        let from = newest.ok_or("the bucket has no backup")?.name;
        let restored = admin.restore_cluster(&RestoreOptions { from, configs, ..RestoreOptions::default() }).await?;
        let first_with = |records| {
            restored
                .topics
                .iter()
                .find(|topic| topic.records == records && takes_records(&topic.name))
                .map(|topic| topic.name.clone())
        };
        let to_undelete = [BackedUpRecords::Tiered, BackedUpRecords::Snapshots].map(first_with);
        let topics: BTreeSet<String> = restored.topics.into_iter().map(|topic| topic.name).collect();
        if !restored.failures.iter().all(|failure| copy.is_about_deleted_topic(failure))
            || !topics.is_superset(&copy.topics)
        {
            return Err(format!("the restore has only {topics:?} of {:?}: {:?}", copy.topics, restored.failures).into());
        }
        self.event_log.add(format!(
            "a new cluster has restored {} topics and {} groups",
            topics.len(),
            restored.groups
        ));
        let mut groups: BTreeMap<PartitionName, Vec<(Arc<str>, Offset)>> = BTreeMap::new();
        for group in retry(PATIENCE, || admin.list_groups()).await? {
            for committed in retry(PATIENCE, || admin.group_offsets(&group.group_id)).await? {
                let partition = PartitionName::new(committed.topic.as_str(), committed.partition.get());
                groups.entry(partition).or_default().push((group.group_id.as_str().into(), committed.position.offset));
            }
        }
        let mut reads = JoinSet::new();
        for topic in topics {
            reads.spawn_local(read_and_continue(client.clone(), topic));
        }
        for partitions in reads.join_all().await {
            for mut restored in partitions? {
                restored.uploaded = copy.uploaded.get(&restored.partition).cloned();
                restored.groups = groups.remove(&restored.partition).unwrap_or_default();
                let PartitionName { topic, partition } = &restored.partition;
                if partition.get() == 0 && to_undelete.contains(&Some(topic.to_string())) {
                    restored.undeleted = Some(undelete::under_load(&client, topic, self.world.seed()).await?);
                }
                history.record(Event::Restored(Box::new(restored)));
            }
        }
        Ok(())
    }

    /// Returns a client once all brokers of the new cluster are unfenced.
    async fn connect(&self) -> Client {
        loop {
            let bootstrap = BROKERS.map(|id| format!("{}:{PORT}", broker_host(id)));
            if let Ok(client) = Client::builder().bootstrap(bootstrap).env(self.world.env(HOST)).build().await
                && let Ok(cluster) = client.admin().describe_cluster().await
                && cluster.brokers.iter().filter(|broker| !broker.fenced).count() == BROKERS.len()
            {
                return client;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Reads a restored topic with both isolation levels. Fails unless each partition then takes a record at its end.
async fn read_and_continue(client: Client, topic: String) -> Fallible<Vec<RestoredPartition>> {
    let reads = History::new();
    let of_all = Reader::of_all(0);
    let of_committed = Reader::of_committed(1);
    for reader in [of_all, of_committed] {
        read_whole_as(&client, &reads, reader, &topic, PATIENCE).await?;
    }
    let mut partitions: BTreeMap<PartitionName, RestoredPartition> = BTreeMap::new();
    let events = reads.events();
    for timed in &events {
        if let Event::ReadWhole { partition, from, to, .. } = &timed.event {
            partitions.insert(partition.clone(), RestoredPartition::new(partition.clone(), *from..*to));
        }
    }
    for timed in events {
        let Event::Read { reader, partition, offset, id, checksum, .. } = timed.event else { continue };
        let restored = partitions.get_mut(&partition).expect("each partition was read whole");
        if reader == of_all.number {
            restored.records.push((offset, id, checksum));
        } else {
            restored.committed.insert(offset);
        }
    }
    let producer = client.producer(ProducerConfig::default())?;
    for (name, restored) in partitions.iter().filter(|_| takes_records(&topic)) {
        let record = ProducerRecord::new(topic.as_str()).partition(name.partition).key("restored").value("yes");
        let offset = producer.send(record).await?.await?.offset;
        let end = restored.offsets.end;
        if offset != Some(end) {
            return Err(format!("{name} is restored up to {end}, and its next record has got {offset:?}").into());
        }
    }
    Ok(partitions.into_values().collect())
}

/// Returns false for a dead-letter topic, to which only queues write.
fn takes_records(topic: &str) -> bool {
    !topic.starts_with(highwater_types::share::dead_letter::TOPIC_PREFIX)
}

fn keys_in(bucket: &SimulatedBucket, directory: &str) -> BTreeSet<String> {
    let prefix = format!("{directory}/");
    bucket.with_objects(|objects| objects.keys().filter(|key| key.starts_with(&prefix)).cloned().collect())
}

/// Registers a node that no fault hits. The run fails if the node does.
fn add_node(
    sim: &mut turmoil::Sim<'_>,
    world: &World,
    host: String,
    roles: impl Fn() -> (Option<ControllerSetup>, Option<BrokerSetup>) + 'static,
) {
    let world = world.clone();
    sim.host(host.clone(), move || {
        let ((controller, broker), world, host) = (roles(), world.clone(), host.clone());
        async move {
            let node = Node::start(NodeSetup { env: world.env(&host), controller, broker }).await?;
            let (NodeFailure::EndProcess(why) | NodeFailure::RestartBroker(why)) = node.wait_for_failure().await;
            Err(format!("{host} has failed: {why}").into())
        }
    });
}

fn controller_address() -> HostPort {
    HostPort::new(controller_host(CONTROLLER), PORT)
}

fn controller() -> ControllerSetup {
    let mut config = ControllerConfig::default();
    config.settings.id = ControllerId::new(CONTROLLER);
    config.settings.listen = controller_address();
    config.settings.voters = Voters([(config.settings.id, controller_address())].into());
    ControllerSetup { config, store: Some(Arc::new(MemStore::new(Duration::from_micros(500)))), runtime: None }
}

fn broker(id: u32, bucket: &SimulatedBucket) -> BrokerSetup {
    let mut config = BrokerConfig { bucket: Some(Arc::new(bucket.clone())), ..BrokerConfig::default() };
    config.security = workloads::permissions::security();
    config.settings.id = BrokerId::new(id);
    config.settings.listen = HostPort::new(broker_host(id), PORT);
    config.settings.controllers = vec![controller_address()];
    config.settings.data_dirs = vec![DATA_DIRS[0].into()];
    config.settings.journal_bytes = 0;
    config.settings.offsets_topic_partitions = 2;
    BrokerSetup { config, disk: Some(SimDisk::new(id.into()).mount()), tokens: None, sources: None }
}
