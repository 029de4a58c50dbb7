//! One broker for tests, without controllers. The test hands it metadata images, and plays the followers.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_env::{Env, ListenerRole, channel};
use highwater_metadata::{
    BrokerState, ClusterImage, DEFAULT_LISTENER, PartitionState, QuotaChange, Record, TopicState,
};
use highwater_protocol::v1::data_client::DataClient;
use highwater_protocol::{MESSAGE_SIZE_MAX, topic_id_bytes, v1};
use highwater_record::{BatchBuilder, Compression};
use highwater_replication::FollowerFetch;
use highwater_security::{QuotaEntity, QuotaKey, QuotaValue};
use highwater_storage::sim::SimDisk;
use highwater_types::HostPort;
use highwater_types::*;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::authentication::{TokenVerifier, VerifiedToken};
use crate::config::BrokerConfig;
use crate::core::Core;
use crate::partition::{FollowChange, IsrProposal, Partition};
use crate::partitions::LastRun;
use crate::server;
use crate::services::data::DataService;
use crate::tasks;

/// The time limit for anything that a test waits for.
const DEADLINE: Duration = Duration::from_secs(20);
/// The id of the broker under test.
pub(crate) const ME: u32 = 1;

pub(crate) fn broker(id: u32) -> BrokerId {
    BrokerId::new(id)
}

/// Waits for `what`. Fails the test after [`DEADLINE`].
pub(crate) async fn soon<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, what).await.expect("within the deadline")
}

/// Waits until `condition` holds. Fails the test after [`DEADLINE`].
pub(crate) async fn eventually(mut condition: impl FnMut() -> bool) {
    soon(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

/// Accepts each token as a login of the user with that name.
pub(crate) struct AnyToken;

impl TokenVerifier for AnyToken {
    fn verify<'a>(&'a self, token: &'a str, _: i64) -> BoxFuture<'a, Result<VerifiedToken, String>> {
        Box::pin(std::future::ready(Ok(VerifiedToken { user: token.to_owned(), expires_ms: i64::MAX })))
    }
}

/// A running broker with the id [`ME`].
pub(crate) struct TestBroker {
    pub core: Arc<Core>,
    pub disk: SimDisk,
    /// The metadata. The broker has it after [`TestBroker::apply`].
    pub image: ClusterImage,
    /// What the data dirs say about the previous run.
    pub last_run: LastRun,
    /// The ISR proposals of the partitions that the broker leads.
    pub proposals: mpsc::UnboundedReceiver<IsrProposal>,
    /// Tells which partitions the broker follows, and their leaders.
    pub following: mpsc::UnboundedReceiver<FollowChange>,
    pub port: u16,
    /// The port for other nodes.
    pub internal_port: u16,
    tasks: TaskTracker,
    stop: CancellationToken,
    next_topic: u128,
}

impl TestBroker {
    pub async fn start() -> Self {
        Self::start_with(SimDisk::new(7), |_| {}).await
    }

    /// Starts a broker in a cluster of brokers 1 to 3, without topics. `change` changes its configuration.
    pub async fn start_with(disk: SimDisk, change: impl FnOnce(&mut BrokerConfig)) -> Self {
        let mut image = ClusterImage::default();
        image.replay(&Record::ClusterCreated { cluster_id: "test".to_owned() }).unwrap();
        for id in 1..=3 {
            image.replay(&Record::BrokerRegistered { broker: broker_state(id, 10 + i64::from(id)) }).unwrap();
        }
        Self::start_with_image(disk, image, change).await
    }

    /// Starts a broker whose first metadata is `image`.
    pub async fn start_with_image(disk: SimDisk, image: ClusterImage, change: impl FnOnce(&mut BrokerConfig)) -> Self {
        let mut config = BrokerConfig::default();
        config.settings.id = broker(ME);
        config.settings.data_dirs = vec![PathBuf::from("/data")];
        config.settings.disk_reserve_bytes = 1 << 20;
        change(&mut config);
        let env = Env::real();
        let (core, last_run, proposals, following) = server::open(config, &env, &disk.mount()).await.unwrap();
        let listener = env.net.bind(ListenerRole::Clients(DEFAULT_LISTENER), "127.0.0.1", 0).await.unwrap();
        let for_nodes = env.net.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
        let port = listener.port();
        let internal_port = for_nodes.port();
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        let routes = tonic::service::Routes::new(DataService::new(core.clone()));
        server::serve_on(listener, for_nodes, routes, &core, stop.clone());
        tasks::start_without_cluster(&tasks, &core);
        let next_topic = 0x100;
        let this =
            Self { core, disk, image, last_run, proposals, following, port, internal_port, tasks, stop, next_topic };
        this.apply().await;
        this
    }

    /// Kills the broker's process. The page cache survives.
    pub async fn kill(self) -> SimDisk {
        self.core.stopping.cancel();
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.disk.crash(highwater_storage::sim::Crash::Process);
        self.disk
    }

    /// Shuts the broker down. The clean-shutdown marker gets `broker_epoch`.
    pub async fn shut_down(self, broker_epoch: i64) -> SimDisk {
        self.core.stopping.cancel();
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.core.partitions.close(BrokerEpoch::new(broker_epoch)).await;
        self.disk.crash(highwater_storage::sim::Crash::Process);
        self.disk
    }

    /// Adds a record to the metadata. The broker learns of it with the next [`apply`](Self::apply).
    pub fn replay(&mut self, record: Record) {
        self.image.replay(&record).unwrap();
    }

    /// Sets or removes a quota, and has the broker apply it.
    pub async fn set_quota(&mut self, entity: QuotaEntity, key: QuotaKey, value: Option<f64>) {
        let value = value.map(|value| QuotaValue::new(value).unwrap());
        self.replay(Record::QuotaChanged(QuotaChange { entity, key, value }));
        self.apply().await;
    }

    /// Has the broker apply the metadata.
    pub async fn apply(&self) {
        self.core.quotas.apply(&self.image.quotas);
        self.core.apply_throttles(&self.image.throttles);
        self.core.partitions.apply(&Arc::new(self.image.clone())).await;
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
        self.replay(Record::TopicCreated { topic: TopicState { id, name, partitions, configs } });
        self.apply().await;
        id
    }

    /// Changes the state of a partition, as the controller does.
    pub async fn change(&mut self, tp: TopicPartition, change: impl FnOnce(&mut PartitionState)) {
        let mut state = self.image.partition(tp).unwrap().clone();
        let leader = state.leader;
        change(&mut state);
        state.partition_epoch = state.partition_epoch.next();
        if state.leader != leader {
            state.leader_epoch = state.leader_epoch.next();
        }
        self.replay(Record::PartitionChanged { partition: tp, state });
        self.apply().await;
    }

    pub fn partition(&self, tp: TopicPartition) -> Arc<Partition> {
        self.core.partitions.find(tp).unwrap()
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

    pub fn client(&self) -> DataClient<Channel> {
        let net = Env::real().net;
        DataClient::new(channel(&net, "127.0.0.1", self.port)).max_decoding_message_size(MESSAGE_SIZE_MAX)
    }

    pub async fn producer(&self) -> Producer {
        let (requests, outbound) = mpsc::channel(64);
        let answers = soon(self.client().produce(ReceiverStream::new(outbound))).await.unwrap().into_inner();
        Producer { requests: Some(requests), answers }
    }

    /// Sends one request on a stream of its own, and returns the answer.
    pub async fn produce(&self, request: v1::ProduceRequest) -> v1::ProduceResponse {
        let mut producer = self.producer().await;
        producer.send(request).await;
        producer.answer().await
    }

    /// Appends `batch` to one partition, and returns the result.
    pub async fn produce_to(&self, tp: TopicPartition, acks: v1::Acks, batch: Bytes) -> v1::ProducePartitionResult {
        let response = self.produce(produce_request(1, acks, &[(tp, batch)])).await;
        assert_eq!(response.error, None);
        let [result] = <[_; 1]>::try_from(response.partitions).unwrap();
        result
    }

    pub async fn consumer(&self) -> Consumer {
        let (requests, outbound) = mpsc::channel(64);
        let answers = soon(self.client().fetch(ReceiverStream::new(outbound))).await.unwrap().into_inner();
        Consumer { requests: Some(requests), answers }
    }

    /// Fetches from one partition, without waiting for records.
    pub async fn fetch(&self, tp: TopicPartition, offset: i64) -> v1::FetchResponse {
        let mut consumer = self.consumer().await;
        consumer.send(fetch_request(1, Duration::ZERO, &[(tp, offset)])).await;
        consumer.answer().await
    }

    /// Returns the offsets and values of a partition's records, from `offset` on.
    pub async fn read(&self, tp: TopicPartition, offset: i64) -> Vec<(i64, String)> {
        let response = self.fetch(tp, offset).await;
        response.partitions.iter().flat_map(|result| records(result, offset)).collect()
    }
}

/// Returns the offsets and values of the records in a fetch result, from `offset` on.
pub(super) fn records(result: &v1::FetchPartitionResult, offset: i64) -> Vec<(i64, String)> {
    assert_eq!(result.error, None);
    let batches = highwater_record::split(result.records.clone()).unwrap();
    let records = batches.iter().flat_map(|batch| batch.records(1 << 20).unwrap());
    let records = records.map(Result::unwrap).filter(|record| record.offset.get() >= offset);
    let text = |value: Option<Bytes>| String::from_utf8(value.unwrap().to_vec()).unwrap();
    records.map(|record| (record.offset.get(), text(record.value))).collect()
}

/// Describes a registered, unfenced broker.
pub(crate) fn broker_state(id: u32, epoch: i64) -> BrokerState {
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
        data_dir_lock: None,
        changed_at: None,
    }
}

/// A stream of produce requests.
pub(crate) struct Producer {
    requests: Option<mpsc::Sender<v1::ProduceRequest>>,
    answers: Streaming<v1::ProduceResponse>,
}

impl Producer {
    pub async fn send(&self, request: v1::ProduceRequest) {
        soon(self.requests.as_ref().unwrap().send(request)).await.unwrap();
    }
    pub async fn answer(&mut self) -> v1::ProduceResponse {
        soon(self.answers.message()).await.unwrap().expect("an answer")
    }
    /// Checks that no answer arrives for a while.
    pub async fn expect_no_answer(&mut self) {
        let answer = tokio::time::timeout(Duration::from_millis(100), self.answers.message()).await;
        assert!(answer.is_err(), "{answer:?}");
    }
    /// Returns the error of the stream. `None`: the next message is an answer, or the stream has ended without an
    /// error.
    pub async fn next_status(&mut self) -> Option<tonic::Status> {
        soon(self.answers.message()).await.err()
    }
    pub fn end_requests(&mut self) {
        self.requests = None;
    }
    /// Returns whether the stream ends now, without an error.
    pub async fn ended(&mut self) -> bool {
        soon(self.answers.message()).await.unwrap().is_none()
    }
}

/// A stream of fetch requests.
pub(crate) struct Consumer {
    requests: Option<mpsc::Sender<v1::FetchRequest>>,
    pub answers: Streaming<v1::FetchResponse>,
}

impl Consumer {
    pub async fn send(&self, request: v1::FetchRequest) {
        soon(self.requests.as_ref().unwrap().send(request)).await.unwrap();
    }
    pub async fn answer(&mut self) -> v1::FetchResponse {
        soon(self.answers.message()).await.unwrap().expect("an answer")
    }
    /// Checks that no answer arrives for a while.
    pub async fn expect_no_answer(&mut self) {
        let answer = tokio::time::timeout(Duration::from_millis(100), self.answers.message()).await;
        assert!(answer.is_err(), "{answer:?}");
    }
}

pub(crate) fn partition_of(topic: TopicId, partition: u32) -> TopicPartition {
    TopicPartition::new(topic, PartitionId::new(partition))
}

/// Makes a batch with these values.
pub(crate) fn batch(values: &[&str]) -> Bytes {
    batch_at(values, 1_000)
}

pub(super) fn batch_at(values: &[&str], timestamp: i64) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None, None);
    for value in values {
        builder.append(TimestampMs::new(timestamp), None, Some(value.as_bytes()), &[]).unwrap();
    }
    builder.build().unwrap()
}

/// Makes a produce request.
pub(crate) fn produce_request(
    request_id: u64,
    acks: v1::Acks,
    partitions: &[(TopicPartition, Bytes)],
) -> v1::ProduceRequest {
    let partition = |(tp, records): &(TopicPartition, Bytes)| v1::ProducePartition {
        topic_id: topic_id_bytes(tp.topic),
        partition: tp.partition.get(),
        leader_epoch: -1,
        records: records.clone(),
    };
    let partitions = partitions.iter().map(partition).collect();
    v1::ProduceRequest { request_id, acks: acks.into(), timeout_ms: 5_000, partitions, transactional_id: String::new() }
}

pub(super) fn fetch_request(
    request_id: u64,
    max_wait: Duration,
    partitions: &[(TopicPartition, i64)],
) -> v1::FetchRequest {
    let partition = |(tp, offset): &(TopicPartition, i64)| v1::FetchPartition {
        topic_id: topic_id_bytes(tp.topic),
        partition: tp.partition.get(),
        fetch_offset: *offset,
        leader_epoch: -1,
        last_fetched_epoch: -1,
        max_bytes: 0,
        not_elsewhere: false,
    };
    v1::FetchRequest {
        request_id,
        max_wait_ms: max_wait.as_millis() as u32,
        min_bytes: 1,
        max_bytes: 0,
        partitions: partitions.iter().map(partition).collect(),
        rack: String::new(),
        isolation_level: 0,
    }
}

/// Returns the code of the error. Fails the test if there is none.
#[track_caller]
pub(super) fn error_code(error: &Option<v1::Error>) -> ErrorCode {
    error.as_ref().expect("an error").error_code()
}
