//! The replicas of one broker on a simulated disk, for the tests of this crate and of those above it. There is no
//! network: the test hands out metadata images, and plays the followers.

#![allow(clippy::unwrap_used, reason = "only tests call this module")]

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_env::{Env, SystemClock, WallClock};
use highwater_metadata::{
    BrokerState, ClusterImage, LeaderCopy, MirrorState, PartitionState, Record, TopicMirror, TopicState,
};
use highwater_record::{BatchBuilder, Compression};
use highwater_replication_core::FollowerFetch;
use highwater_settings::BrokerSettings;
use highwater_storage::sim::{Crash, SimDisk};
use highwater_types::*;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::partition::{
    Acks, FollowChange, InTransaction, IsrProposal, Partition, PendingProduce, ProduceResult, ToAppend,
};
use crate::partitions::LastRun;
use crate::replicas::{ReplicaEvents, Replicas};
use crate::throttles::ProducerLoad;

/// The timeout for anything that a test waits for.
const DEADLINE: Duration = Duration::from_secs(20);

/// The id of the broker under test.
pub const ME: u32 = 1;
/// Linux's error number for a process without free file descriptors.
pub const EMFILE: i32 = 24;
/// The leader epoch in which mirrored topics begin.
pub const MIRROR_EPOCH: LeaderEpoch = LeaderEpoch::new(1 << 20);

pub fn broker(id: u32) -> BrokerId {
    BrokerId::new(id)
}

/// Waits for `what`. Fails the test after `DEADLINE`.
pub async fn soon<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, what).await.expect("within the deadline")
}

/// Waits until `condition` holds. Fails the test after `DEADLINE`.
pub async fn eventually(mut condition: impl FnMut() -> bool) {
    soon(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

/// A wall clock that follows tokio's clock, so that records age while a test has paused that.
struct TokioWallClock(i64, tokio::time::Instant);

impl WallClock for TokioWallClock {
    fn now_ms(&self) -> i64 {
        self.0 + self.1.elapsed().as_millis() as i64
    }
}

/// Returns the real environment, with a wall clock that follows tokio's clock.
pub fn env() -> Env {
    Env { clock: Arc::new(TokioWallClock(SystemClock.now_ms(), tokio::time::Instant::now())), ..Env::real() }
}

/// Returns the settings of broker `id`, with one data directory on a small disk.
pub fn settings(id: u32) -> BrokerSettings {
    BrokerSettings {
        id: broker(id),
        data_dirs: vec!["/data".into()],
        disk_reserve_bytes: 1 << 20,
        ..BrokerSettings::default()
    }
}

/// Returns the metadata of a cluster of brokers 1 to 3, without topics.
pub fn three_brokers() -> ClusterImage {
    let mut image = ClusterImage::default();
    image.replay(&Record::ClusterCreated { cluster_id: "test".to_owned() }).unwrap();
    for id in 1..=3 {
        image.replay(&Record::BrokerRegistered { broker: broker_state(id, 10 + i64::from(id)) }).unwrap();
    }
    image
}

/// The running replicas of the broker [`ME`].
pub struct TestReplicas {
    replicas: Replicas,
    pub disk: SimDisk,
    /// The metadata. The broker has it after [`TestReplicas::apply`].
    pub image: ClusterImage,
    /// The previous run, as the data directories have recorded it.
    pub last_run: LastRun,
    pub proposals: mpsc::UnboundedReceiver<IsrProposal>,
    pub following: mpsc::UnboundedReceiver<FollowChange>,
    /// The metadata version that the controllers confirm. `None`: the broker can't reach them.
    pub confirmed_version: Arc<Mutex<Option<MetadataVersion>>>,
    next_topic: u128,
}

impl Deref for TestReplicas {
    type Target = Replicas;

    fn deref(&self) -> &Replicas {
        &self.replicas
    }
}

impl TestReplicas {
    pub async fn start() -> Self {
        Self::start_with(SimDisk::new(7), three_brokers(), &settings(ME)).await
    }

    /// Opens the replicas on `disk`, and starts their tasks. Their first metadata is `image`.
    pub async fn start_with(disk: SimDisk, image: ClusterImage, settings: &BrokerSettings) -> Self {
        let (replicas, last_run, events) =
            Replicas::open(settings, &Default::default(), None, &env(), &disk.mount()).await.unwrap();
        replicas.start_tasks(settings, ProducerLoad::default, drop);
        Self::new(replicas, last_run, events, disk, image).await
    }

    /// Takes over replicas that were opened on `disk`. Their first metadata is `image`.
    pub async fn new(
        replicas: Replicas,
        last_run: LastRun,
        events: ReplicaEvents,
        disk: SimDisk,
        image: ClusterImage,
    ) -> Self {
        let ReplicaEvents { proposals, following, .. } = events;
        let confirmed_version = Arc::new(Mutex::new(Some(MetadataVersion::ZERO)));
        let version = Arc::clone(&confirmed_version);
        replicas.partitions.confirm_metadata_with(Box::new(move || Box::pin(std::future::ready(*version.lock()))));
        let this = Self { replicas, disk, image, last_run, proposals, following, confirmed_version, next_topic: 0x100 };
        this.set_cluster_time(this.clock.own_time().get());
        this.apply().await;
        this
    }

    /// Sets the cluster's time, as a heartbeat does. It then follows tokio's clock.
    pub fn set_cluster_time(&self, ms: i64) {
        let stated = crate::StatedTime { earliest_ms: ms, latest_ms: ms, is_confirmed: false };
        self.clock.cluster_time().set_from_heartbeat(Some(stated), ms);
    }

    /// Kills the broker's process. The page cache survives.
    pub async fn kill(self) -> SimDisk {
        self.tasks.stop().await;
        self.disk.crash(Crash::Process);
        self.disk
    }

    /// Shuts the broker down. The clean-shutdown marker gets `broker_epoch`.
    pub async fn shut_down(self, broker_epoch: i64) -> SimDisk {
        self.tasks.stop().await;
        // Some tests shut down with a broken disk.
        let _ = self.partitions.close(BrokerEpoch::new(broker_epoch)).await;
        self.kill().await
    }

    /// Has the broker apply the metadata.
    pub async fn apply(&self) {
        self.throttles.apply(&self.image.throttles);
        self.partitions.apply(&Arc::new(self.image.clone()), || false).await;
    }

    /// Adds a record to the metadata. The broker learns of it with the next [`apply`](Self::apply).
    pub fn replay(&mut self, record: Record) {
        self.image.replay(&record).unwrap();
    }

    /// Creates a topic. All partitions have the same replicas, all in sync, and the first one leads.
    pub async fn create_topic(&mut self, partitions: u32, replicas: &[u32], configs: &[(&str, &str)]) -> TopicId {
        self.next_topic += 1;
        let id = TopicId::from_u128(self.next_topic);
        let replicas: Vec<BrokerId> = replicas.iter().map(|id| broker(*id)).collect();
        let state = PartitionState::new(replicas.clone(), replicas);
        let configs: BTreeMap<String, String> =
            configs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let name = format!("topic-{}", self.next_topic).parse().unwrap();
        let partitions = vec![state; partitions as usize];
        self.replay(Record::TopicCreated { topic: TopicState::new(id, name, partitions, configs) });
        self.apply().await;
        id
    }

    /// Creates a topic with one partition that follows the source of the mirror `old`.
    pub async fn create_mirrored_topic(&mut self, replicas: &[u32], configs: &[(&str, &str)]) -> TopicPartition {
        let tp = partition_of(self.create_topic(1, replicas, configs).await, 0);
        let mirror = TopicMirror {
            mirror: Some("old".to_owned()),
            source_id: TopicId::NIL,
            first_epoch: MIRROR_EPOCH,
            is_adopted: false,
            state: MirrorState::Following,
            has_fence: false,
            cut_over_failure: None,
            has_caught_up: true,
            caught_up_at: Some(TimestampMs::new(0)),
            missed: None,
            cut_offsets: Vec::new(),
        };
        self.replay(Record::TopicMirrorChanged { topic: tp.topic, mirror });
        self.change(tp, |state| state.leader_epoch = MIRROR_EPOCH).await;
        tp
    }

    /// Changes the state of a partition, as the controller does.
    pub async fn change(&mut self, tp: TopicPartition, change: impl FnOnce(&mut PartitionState)) {
        let mut state = self.image.partition(tp).unwrap().clone();
        let leader = state.leader();
        change(&mut state);
        state.partition_epoch = state.partition_epoch.next();
        if state.leader() != leader {
            state.leader_epoch = state.leader_epoch.next();
        }
        self.replay(Record::PartitionChanged { partition: tp, state });
        self.apply().await;
    }

    pub fn partition(&self, tp: TopicPartition) -> Arc<Partition> {
        self.partitions.find(tp).unwrap()
    }

    pub fn high_watermark(&self, tp: TopicPartition) -> i64 {
        self.partition(tp).positions().unwrap().1.get()
    }

    pub fn log_end(&self, tp: TopicPartition) -> i64 {
        self.partition(tp).positions().unwrap().0.end.get()
    }

    /// Fetches as `follower` in the current leader epoch, which acknowledges all records below `offset`.
    pub fn acknowledge(&self, tp: TopicPartition, follower: u32, offset: i64) {
        let state = self.image.partition(tp).unwrap();
        let (ends, _) = self.partition(tp).positions().unwrap();
        let last = if offset > ends.start.get() { state.leader_epoch } else { LeaderEpoch::NONE };
        let fetch = FollowerFetch {
            disk_full: false,
            follower: broker(follower),
            broker_epoch: BrokerEpoch::new(10 + i64::from(follower)),
            leader_epoch: state.leader_epoch,
            fetch_offset: Offset::new(offset),
            durable_offset: Offset::new(offset),
            last_fetched_epoch: last,
            log_start_offset: ends.start,
        };
        let acknowledged = self.partition(tp).on_replica_fetch(&fetch).unwrap();
        assert_eq!(acknowledged.diverging, None);
    }

    /// Plays a leader whose log is intact: ends the partition's read-back, if one is running.
    pub fn pass_read_back(&self, tp: TopicPartition) {
        let running = self.partitions.read_backs.running.lock().get(&tp).copied();
        if let Some(read_back) = running {
            self.partitions.end_read_back(&read_back, LeaderCopy::Intact(read_back.leader_epoch));
        }
    }

    /// Appends `batch` as a producer does, without validating it. The future resolves when the producer gets its
    /// response.
    pub fn append(
        &self,
        tp: TopicPartition,
        acks: Acks,
        transaction: Option<InTransaction>,
        batch: Bytes,
    ) -> impl Future<Output = ProduceResult> + use<> {
        let (responses, mut responded) = mpsc::unbounded_channel();
        let request = PendingProduce::new(0, [tp].into_iter(), None, responses, None);
        let batches = highwater_record::split(batch).unwrap();
        let leader_epoch = LeaderEpoch::NONE;
        self.partition(tp).append(ToAppend {
            batches,
            may_keep: false,
            acks,
            leader_epoch,
            transaction,
            request,
            slot: 0,
        });
        async move { soon(responded.recv()).await.unwrap().results.remove(0).1 }
    }
}

/// Returns all bytes of a log, as a follower would read them.
pub async fn read_whole_log(partition: &Partition) -> Vec<u8> {
    let mut all = Vec::new();
    loop {
        let (ends, _) = partition.positions().unwrap();
        let batches = highwater_record::split(Bytes::from(all.clone())).unwrap();
        let from = batches.last().map_or(ends.start, |batch| batch.header().next_offset());
        let pieces = partition.read_log(from, 1 << 20).unwrap().read().await.unwrap();
        if pieces.is_empty() {
            return all;
        }
        all.extend(pieces.concat());
    }
}

/// Describes a registered, unfenced broker.
pub fn broker_state(id: u32, epoch: i64) -> BrokerState {
    let endpoint = HostPort::new(format!("host-{id}"), 9000 + id as u16);
    BrokerState {
        id: broker(id),
        incarnation: IncarnationId::from_u128(id.into()),
        broker_epoch: BrokerEpoch::new(epoch),
        client_endpoint: endpoint.clone(),
        internal_endpoint: endpoint,
        listeners: Vec::new(),
        partitions_max: None,
        feature_level: highwater_types::FeatureLevel::SUPPORTED,
        rack: None,
        fenced: false,
        shutting_down: false,
        drained: false,
        served_epoch: BrokerEpoch::NONE,
        data_dirs: Default::default(),
        served_data_dirs: Default::default(),
        data_dir_lock: None,
        changed_at: None,
    }
}

pub fn partition_of(topic: TopicId, partition: u32) -> TopicPartition {
    TopicPartition::new(topic, PartitionId::new(partition))
}

/// Creates a batch with these values.
pub fn batch(values: &[&str]) -> Bytes {
    batch_at(values, 1_000)
}

pub fn batch_at(values: &[&str], timestamp: i64) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None, None);
    for value in values {
        builder.append(TimestampMs::new(timestamp), None, Some(value.as_bytes()), &[]).unwrap();
    }
    builder.build().unwrap()
}

/// Creates a batch of the producer with this id and epoch.
pub fn producer_batch(producer: (i64, i16), sequence: i32, values: &[&str], in_transaction: bool) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.set_producer(ProducerId::new(producer.0), ProducerEpoch::new(producer.1), Sequence::new(sequence));
    builder.set_transactional(in_transaction);
    for value in values {
        builder.append(TimestampMs::new(1_000), None, Some(value.as_bytes()), &[]).unwrap();
    }
    builder.build().unwrap()
}
