//! A cluster of brokers for tests. A small controller accepts every ISR proposal and distributes the metadata.

use highwater_broker::access::Caller;
use highwater_broker::produce::{Acks, ProduceReply, ProduceRequest, ProduceTo};
use highwater_broker::{BrokerConfig, RecordRequests};
use highwater_replica::partition::{FetchFrom, IsrProposal, Partition, ReadBounds};
use highwater_replica::testing::read_whole_log;
use highwater_replica::{FollowerContext, Partitions, ReplicaEvents, Replicas, start_following};
use highwater_storage::ReadPlan;
use highwater_transport::Peers;
use highwater_types::HostPort;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use highwater_env::{Entropy, Env};
use highwater_metadata::{Availability, BrokerState, ClusterImage, NodeCommand, PartitionState, Record, TopicState};
use highwater_record::{BatchBuilder, Compression};
use highwater_replication_core::ProposalOutcome;
use highwater_storage::sim::SimDisk;
use highwater_types::*;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::tests::harness::{DataServer, broker_state, config};
pub(super) use crate::tests::harness::{batch, eventually, soon};

/// Held while a broker applies an image or opens logs again.
static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// One broker of the cluster.
pub(super) struct Node {
    pub replicas: Replicas,
    records: Arc<RecordRequests>,
    pub disk: SimDisk,
    pub port: u16,
    /// Counts the pauses of the broker's fetchers: one for each rejected fetch, and one for each lost stream.
    pub pauses: Arc<Pauses>,
    /// The leaders that the broker reports as unreachable.
    pub unreachable: Arc<Mutex<BTreeSet<BrokerId>>>,
    stop: CancellationToken,
}

#[derive(Default)]
pub(super) struct Pauses(AtomicU64);

impl Pauses {
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Entropy for Pauses {
    fn next_u64(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// `image` is the controller's metadata. Each test decides which brokers receive it.
pub(super) struct Cluster {
    pub nodes: BTreeMap<u32, Node>,
    pub image: Arc<Mutex<ClusterImage>>,
    /// The brokers that receive each change immediately.
    receiving_metadata: Arc<Mutex<BTreeMap<u32, Arc<Partitions>>>>,
    next_topic: u128,
}

pub(super) fn epoch_of(id: u32) -> BrokerEpoch {
    BrokerEpoch::new(10 + i64::from(id))
}

impl Cluster {
    pub async fn start(brokers: u32) -> Self {
        let mut image = ClusterImage::default();
        image.replay(&Record::ClusterCreated { cluster_id: "test".to_owned() }).unwrap();
        let mut this = Self {
            nodes: BTreeMap::new(),
            image: Arc::new(Mutex::new(image)),
            receiving_metadata: Arc::default(),
            next_topic: 0,
        };
        for id in 1..=brokers {
            this.start_node(id, SimDisk::new(u64::from(id)), |_| {}).await;
        }
        this
    }

    pub async fn start_node(&mut self, id: u32, disk: SimDisk, change: impl FnOnce(&mut BrokerConfig)) {
        let mut config = config(id);
        change(&mut config);
        let streams = config.settings.replica_fetchers;
        let (server, _, ReplicaEvents { proposals, following, .. }) = DataServer::start(config, &disk).await;
        let DataServer { parts, port, internal_port, stop_accepting: stop } = server;
        let replicas = parts.replicas;
        replicas.partitions.confirm_metadata_with(Box::new(|| Box::pin(async { Some(Default::default()) })));
        let records = parts.records;
        let pauses = Arc::new(Pauses::default());
        let unreachable: Arc<Mutex<BTreeSet<BrokerId>>> = Arc::default();
        let told = Arc::clone(&unreachable);
        let context = FollowerContext {
            peers: Peers::new(Env::real().net),
            partitions: Arc::clone(&replicas.partitions),
            entropy: pauses.clone(),
            broker_epoch: Box::new(move || epoch_of(id)),
            streams,
            set_unreachable: Box::new(move |leader, is_unreachable| {
                let mut told = told.lock();
                let changed = if is_unreachable { told.insert(leader) } else { told.remove(&leader) };
                assert!(changed, "each change is told once");
            }),
        };
        start_following(&replicas.tasks, context, following);
        let image = Arc::clone(&self.image);
        let receiving_metadata = Arc::clone(&self.receiving_metadata);
        replicas.tasks.spawn(run_controller(image, receiving_metadata, Arc::clone(&replicas.partitions), proposals));
        self.receiving_metadata.lock().insert(id, Arc::clone(&replicas.partitions));
        self.nodes.insert(id, Node { replicas, records, disk, port, pauses, unreachable, stop });
        self.register(id, port, internal_port).await;
    }

    /// Adds a broker to the metadata.
    pub async fn register(&mut self, id: u32, port: u16, internal_port: u16) {
        let broker = BrokerState {
            client_endpoint: HostPort::new("127.0.0.1", port),
            internal_endpoint: HostPort::new("127.0.0.1", internal_port),
            ..broker_state(id, epoch_of(id).get())
        };
        self.decide(Record::BrokerRegistered { broker }).await;
    }

    /// Kills the broker's process. The page cache survives.
    pub async fn kill(&mut self, id: u32) -> SimDisk {
        let node = self.nodes.remove(&id).unwrap();
        self.receiving_metadata.lock().remove(&id);
        node.stop.cancel();
        soon(node.replicas.tasks.stop()).await;
        node.disk.crash(highwater_storage::sim::Crash::Process);
        node.disk
    }

    /// Stops sending metadata to the broker.
    pub fn withhold_metadata(&self, id: u32) {
        self.receiving_metadata.lock().remove(&id);
    }

    /// Sends the current metadata to the broker, and all later changes.
    pub async fn deliver_metadata(&self, id: u32) {
        let partitions = Arc::clone(&self.nodes[&id].replicas.partitions);
        self.receiving_metadata.lock().insert(id, Arc::clone(&partitions));
        let image = Arc::new(self.image.lock().clone());
        partitions.apply(&image, || false).await;
    }

    /// Changes the metadata, and sends it to the brokers that receive it.
    pub async fn decide(&self, record: Record) {
        self.image.lock().replay(&record).unwrap();
        publish(&self.image, &self.receiving_metadata).await;
    }

    /// Lets the broker open the logs that wait for it, and report its replicas. The controllers' real rules decide.
    pub async fn report_replicas(&self, id: u32) {
        let partitions = &self.nodes[&id].replicas.partitions;
        {
            let _turn = ONE_AT_A_TIME.lock().await;
            partitions.reopen().await;
            let replicas = partitions.replica_reports(&partitions.faults()).into_iter().collect();
            let report =
                NodeCommand::ReportReplicas { broker: BrokerId::new(id), broker_epoch: epoch_of(id), replicas };
            let mut image = self.image.lock();
            let decision = highwater_metadata::decide(&image, &report, 0).unwrap();
            image.replay_all(&decision.records).unwrap();
        }
        publish(&self.image, &self.receiving_metadata).await;
    }

    pub async fn create_topic(&mut self, partitions: u32, replicas: &[u32], configs: &[(&str, &str)]) -> TopicId {
        self.create_topic_with_isr(partitions, replicas, replicas, configs).await
    }

    pub async fn create_topic_with_isr(
        &mut self,
        partitions: u32,
        replicas: &[u32],
        isr: &[u32],
        configs: &[(&str, &str)],
    ) -> TopicId {
        self.next_topic += 1;
        let id = TopicId::from_u128(self.next_topic);
        let ids = |list: &[u32]| list.iter().map(|id| BrokerId::new(*id)).collect::<Vec<_>>();
        let state = PartitionState::new(ids(replicas), ids(isr));
        let configs = configs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let name = format!("topic-{}", self.next_topic).parse().unwrap();
        let topic = TopicState::new(id, name, vec![state; partitions as usize], configs);
        self.decide(Record::TopicCreated { topic }).await;
        id
    }

    /// Changes the state of a partition, as the controller does.
    pub async fn change(&self, tp: TopicPartition, change: impl FnOnce(&mut PartitionState)) {
        let state = {
            let image = self.image.lock();
            let mut state = image.partition(tp).unwrap().clone();
            let leader = state.leader();
            change(&mut state);
            state.partition_epoch = state.partition_epoch.next();
            if state.leader() != leader {
                state.leader_epoch = state.leader_epoch.next();
            }
            state
        };
        self.decide(Record::PartitionChanged { partition: tp, state }).await;
    }

    /// Waits until the replica on broker `id` is unusable or usable, and publishes that, as its report would.
    pub async fn report_availability(&self, id: u32, tp: TopicPartition, availability: Availability) {
        let is_usable = availability == Availability::Online;
        eventually(|| self.partition(id, tp).unusable_because().is_none() == is_usable).await;
        let broker = BrokerId::new(id);
        self.change(tp, |state| state.update_condition(broker, |condition| condition.availability = availability))
            .await;
    }

    pub fn isr(&self, tp: TopicPartition) -> Vec<u32> {
        self.image.lock().partition(tp).unwrap().isr.iter().map(|b| b.get()).collect()
    }

    pub fn partition(&self, id: u32, tp: TopicPartition) -> Arc<Partition> {
        self.nodes[&id].replicas.partitions.find(tp).unwrap()
    }
    pub fn high_watermark(&self, id: u32, tp: TopicPartition) -> i64 {
        self.partition(id, tp).positions().unwrap().1.get()
    }
    pub fn log_end(&self, id: u32, tp: TopicPartition) -> i64 {
        self.partition(id, tp).positions().unwrap().0.end.get()
    }
    pub fn log_start(&self, id: u32, tp: TopicPartition) -> i64 {
        self.partition(id, tp).positions().unwrap().0.start.get()
    }
    pub fn durable(&self, id: u32, tp: TopicPartition) -> i64 {
        self.partition(id, tp).positions().unwrap().0.durable.get()
    }

    /// Appends one batch at broker `id`, which need not be the leader.
    pub fn append(
        &self,
        id: u32,
        tp: TopicPartition,
        acks: Acks,
        batch: Bytes,
    ) -> mpsc::UnboundedReceiver<ProduceReply> {
        let (responses, taken) = mpsc::unbounded_channel();
        let to = ProduceTo { partition: tp, leader_epoch: LeaderEpoch::NONE, records: batch, may_keep: true };
        let caller = Caller::local();
        let arrived = Instant::now();
        let request = ProduceRequest { token: 0, caller, arrived, acks, transaction: None, partitions: vec![to] };
        let produced = self.nodes[&id].records.produce(request, None, &responses);
        produced.now_or_never().expect("what is small is taken immediately");
        taken
    }

    /// Appends one batch with `acks=all`, and waits until it is committed.
    pub async fn commit(&self, id: u32, tp: TopicPartition, batch: Bytes) -> i64 {
        let response = soon(self.append(id, tp, Acks::All, batch).recv()).await.unwrap();
        response.results.into_iter().next().unwrap().1.unwrap().base_offset.get()
    }

    /// Returns all bytes of a log, as a follower would read them.
    pub async fn bytes(&self, id: u32, tp: TopicPartition) -> Vec<u8> {
        let partition = self.partition(id, tp);
        read_whole_log(&partition).await
    }

    /// Returns whether a consumer can read records at `offset` from broker `id`.
    pub fn consumer_can_read(&self, id: u32, tp: TopicPartition, offset: i64) -> bool {
        let from = FetchFrom {
            partition: tp,
            offset: Offset::new(offset),
            leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            isolation: highwater_types::IsolationLevel::ReadUncommitted,
            max_bytes: 1 << 20,
            no_redirect: false,
        };
        let bounds = ReadBounds { max_bytes: 1 << 20, at_least_one: true, nearby: None, to_log_end: false };
        let read = self.partition(id, tp).fetch(&from, bounds, None);
        read.is_ok_and(|read| !matches!(read.records, ReadPlan::Empty))
    }

    /// Waits until all replicas have the same log, and all of it is committed.
    pub async fn converged(&self, tp: TopicPartition) {
        let ids: Vec<u32> = self.image.lock().partition(tp).unwrap().replicas.iter().map(|b| b.get()).collect();
        let ends = |id: &u32| (self.log_end(*id, tp), self.high_watermark(*id, tp));
        eventually(|| ids.iter().all(|id| ends(id) == ends(&ids[0]) && ends(id).0 == ends(id).1)).await;
        let first = self.bytes(ids[0], tp).await;
        for id in &ids[1..] {
            assert!(self.bytes(*id, tp).await == first, "broker {id} has another log");
        }
    }
}

/// Accepts every ISR proposal that was made on the current partition epoch.
async fn run_controller(
    image: Arc<Mutex<ClusterImage>>,
    receiving_metadata: Arc<Mutex<BTreeMap<u32, Arc<Partitions>>>>,
    partitions: Arc<Partitions>,
    mut proposals: mpsc::UnboundedReceiver<IsrProposal>,
) {
    while let Some(IsrProposal { partition: tp, proposal }) = proposals.recv().await {
        let outcome = {
            let mut image = image.lock();
            let mut state = image.partition(tp).unwrap().clone();
            if state.partition_epoch == proposal.partition_epoch && state.leader_epoch == proposal.leader_epoch {
                state.isr = proposal.new_isr.iter().map(|member| member.broker).collect();
                if let Some(inherited) = proposal.inherited_epoch {
                    state.abandoned_epochs = Some(inherited.next()..state.leader_epoch);
                }
                state.partition_epoch = state.partition_epoch.next();
                let partition_epoch = state.partition_epoch;
                image.replay(&Record::PartitionChanged { partition: tp, state }).unwrap();
                ProposalOutcome::Accepted { partition_epoch }
            } else {
                ProposalOutcome::Stale
            }
        };
        publish(&image, &receiving_metadata).await;
        if let Ok(partition) = partitions.find(tp) {
            partition.on_proposal_result(&proposal, outcome);
        }
    }
}

/// Sends the metadata to the brokers that receive it. Images arrive in order.
async fn publish(image: &Mutex<ClusterImage>, receiving_metadata: &Mutex<BTreeMap<u32, Arc<Partitions>>>) {
    let _turn = ONE_AT_A_TIME.lock().await;
    let receivers: Vec<_> = receiving_metadata.lock().values().cloned().collect();
    let image = Arc::new(image.lock().clone());
    for partitions in receivers {
        partitions.apply(&image, || false).await;
    }
}

pub(super) fn tp(topic: TopicId, partition: u32) -> TopicPartition {
    TopicPartition::new(topic, PartitionId::new(partition))
}

/// Returns a batch with one record of `bytes` random bytes.
pub(super) fn large(seed: u64, bytes: usize) -> Bytes {
    let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        random as u8
    };
    let value: Vec<u8> = (0..bytes).map(|_| next()).collect();
    let mut builder = BatchBuilder::new(Compression::None, None);
    builder.append(TimestampMs::new(1_000), None, Some(&value), &[]).unwrap();
    builder.build().unwrap()
}
