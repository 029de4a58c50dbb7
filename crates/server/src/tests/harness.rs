//! One broker for tests, without controllers. The test hands it metadata images, and plays the followers.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use highwater_broker::authentication::{Authentication, TokenVerifier, VerifiedToken};
use highwater_broker::{BrokerConfig, BrokerParts};
use highwater_env::{Env, channel};
use highwater_grpc::{DataService, start_servers};
use highwater_metadata::{ClusterImage, QuotaChange, Record};
use highwater_proto::v1::data_client::DataClient;
use highwater_proto::{MESSAGE_SIZE_MAX, topic_id_bytes, v1};
pub(crate) use highwater_replica::testing::{
    ME, batch, batch_at, broker, broker_state, eventually, partition_of, producer_batch, soon,
};
use highwater_replica::testing::{TestReplicas, settings, three_brokers};
use highwater_replica::{LastRun, ReplicaEvents};
use highwater_security::{QuotaEntity, QuotaKey, QuotaValue};
use highwater_settings::BrokerSettings;
use highwater_storage::sim::SimDisk;
use highwater_types::*;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use tonic::service::Routes;
use tonic::transport::Channel;

use crate::broker::Ports;

/// Accepts each token as a credential of the user with that name.
struct AnyToken;

impl TokenVerifier for AnyToken {
    fn verify<'a>(&'a self, token: &'a str, _: i64) -> BoxFuture<'a, Result<VerifiedToken, String>> {
        Box::pin(std::future::ready(Ok(VerifiedToken { user: token.to_owned(), expires_ms: i64::MAX })))
    }
}

/// Returns the configuration of broker `id`, which listens on any free port.
pub(crate) fn config(id: u32) -> BrokerConfig {
    let mut config = BrokerConfig::default();
    config.settings = BrokerSettings {
        listen: config.settings.listen,
        internal_topics_replication_factor: config.settings.internal_topics_replication_factor,
        ..settings(id)
    };
    config
}

/// A broker without controllers that serves records and replication by gRPC. Clients can authenticate with any token.
pub(crate) struct DataServer {
    pub parts: BrokerParts,
    pub port: u16,
    /// The port for other nodes.
    pub internal_port: u16,
    pub stop_accepting: CancellationToken,
}

impl DataServer {
    pub async fn start(config: BrokerConfig, disk: &SimDisk) -> (Self, LastRun, ReplicaEvents) {
        let env = Env::real();
        let (parts, last_run, events) = BrokerParts::open(config, &env, &disk.mount()).await.unwrap();
        // Without the cluster's time nothing expires, and no controller states it here.
        let now_ms = env.clock.now_ms();
        let stated = highwater_replica::StatedTime { earliest_ms: now_ms, latest_ms: now_ms, is_confirmed: false };
        parts.replicas.clock.cluster_time().set_from_heartbeat(Some(stated), now_ms);
        let ports = Ports::bind(&parts.config, &env).await.unwrap();
        let port = ports.clients.port();
        let internal_port = ports.nodes.port();
        let stop_accepting = CancellationToken::new();
        let (connections, _kafka) = ports.accept(&parts, &stop_accepting);
        let replication = parts.replicas.replication_service(&parts.config.settings);
        let routes = Routes::new(DataService::new(&parts)).add_service(replication);
        let access = Arc::clone(&parts.access);
        let security = parts.config.security.clone();
        let authentication = Arc::new(Authentication::new(access, security, Some(Arc::new(AnyToken)), &env).unwrap());
        start_servers(connections, routes.clone(), routes, &parts, authentication, &stop_accepting);
        parts.start_local_tasks();
        (Self { parts, port, internal_port, stop_accepting }, last_run, events)
    }
}

/// A running broker with the id [`ME`].
pub(crate) struct TestBroker {
    replicas: TestReplicas,
    pub parts: BrokerParts,
    pub port: u16,
    /// The port for other nodes.
    pub internal_port: u16,
    stop_accepting: CancellationToken,
}

impl Deref for TestBroker {
    type Target = TestReplicas;

    fn deref(&self) -> &TestReplicas {
        &self.replicas
    }
}

impl DerefMut for TestBroker {
    fn deref_mut(&mut self) -> &mut TestReplicas {
        &mut self.replicas
    }
}

impl TestBroker {
    pub async fn start() -> Self {
        Self::start_with(SimDisk::new(7), |_| {}).await
    }

    /// Starts a broker in a cluster of brokers 1 to 3, without topics. `change` changes its configuration.
    pub async fn start_with(disk: SimDisk, change: impl FnOnce(&mut BrokerConfig)) -> Self {
        Self::start_with_image(disk, three_brokers(), change).await
    }

    /// Starts a broker whose first metadata is `image`.
    pub async fn start_with_image(disk: SimDisk, image: ClusterImage, change: impl FnOnce(&mut BrokerConfig)) -> Self {
        let mut config = config(ME);
        change(&mut config);
        let (server, last_run, events) = DataServer::start(config, &disk).await;
        let DataServer { parts, port, internal_port, stop_accepting } = server;
        let replicas = TestReplicas::new(parts.replicas.clone(), last_run, events, disk, image).await;
        Self { replicas, parts, port, internal_port, stop_accepting }
    }

    /// Kills the broker's process. The page cache survives.
    pub async fn kill(self) -> SimDisk {
        self.stop_accepting.cancel();
        self.replicas.kill().await
    }

    /// Shuts the broker down. The clean-shutdown marker gets `broker_epoch`.
    pub async fn shut_down(self, broker_epoch: i64) -> SimDisk {
        self.stop_accepting.cancel();
        self.replicas.shut_down(broker_epoch).await
    }

    /// Waits until the leader proposes the last epoch of its inherited log, and accepts that as the controller does.
    pub async fn accept_inherited_epoch(&mut self) {
        let proposed = soon(self.proposals.recv()).await.unwrap();
        let abandoned = proposed.proposal.inherited_epoch.unwrap().next()..proposed.proposal.leader_epoch;
        self.change(proposed.partition, |state| state.abandoned_epochs = Some(abandoned)).await;
    }

    /// Sets or removes a quota, and has the broker apply it.
    pub async fn set_quota(&mut self, entity: QuotaEntity, key: QuotaKey, value: Option<f64>) {
        let value = value.map(|value| QuotaValue::new(value).unwrap());
        self.replay(Record::QuotaChanged(QuotaChange { entity, key, value }));
        self.parts.quotas.apply(&self.image.quotas);
        self.apply().await;
    }

    pub fn client(&self) -> DataClient<Channel> {
        let net = Env::real().net;
        DataClient::new(channel(&net, "127.0.0.1", self.port)).max_decoding_message_size(MESSAGE_SIZE_MAX)
    }

    pub async fn producer(&self) -> Producer {
        let (requests, outbound) = mpsc::channel(64);
        let responses = soon(self.client().produce(ReceiverStream::new(outbound))).await.unwrap().into_inner();
        Producer { requests: Some(requests), responses }
    }

    /// Sends one request on a stream of its own, and returns the response.
    pub async fn produce(&self, request: v1::ProduceRequest) -> v1::ProduceResponse {
        let mut producer = self.producer().await;
        producer.send(request).await;
        producer.next_response().await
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
        let responses = soon(self.client().fetch(ReceiverStream::new(outbound))).await.unwrap().into_inner();
        Consumer { requests: Some(requests), responses }
    }

    /// Fetches from one partition, without waiting for records.
    pub async fn fetch(&self, tp: TopicPartition, offset: i64) -> v1::FetchResponse {
        let mut consumer = self.consumer().await;
        consumer.send(fetch_request(1, Duration::ZERO, &[(tp, offset)])).await;
        consumer.next_response().await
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

/// A stream of produce requests.
pub(crate) struct Producer {
    requests: Option<mpsc::Sender<v1::ProduceRequest>>,
    responses: Streaming<v1::ProduceResponse>,
}

impl Producer {
    pub async fn send(&self, request: v1::ProduceRequest) {
        soon(self.requests.as_ref().unwrap().send(request)).await.unwrap();
    }
    pub async fn next_response(&mut self) -> v1::ProduceResponse {
        soon(self.responses.message()).await.unwrap().expect("a response")
    }
    /// Checks that no response arrives for a while.
    pub async fn expect_no_response(&mut self) {
        let response = tokio::time::timeout(Duration::from_millis(100), self.responses.message()).await;
        assert!(response.is_err(), "{response:?}");
    }
    /// Returns the error of the stream. `None`: the next message is a response, or the stream has ended without an
    /// error.
    pub async fn next_status(&mut self) -> Option<tonic::Status> {
        soon(self.responses.message()).await.err()
    }
    pub fn end_requests(&mut self) {
        self.requests = None;
    }
    /// Returns whether the stream ends now, without an error.
    pub async fn ended(&mut self) -> bool {
        soon(self.responses.message()).await.unwrap().is_none()
    }
}

/// A stream of fetch requests.
pub(crate) struct Consumer {
    requests: Option<mpsc::Sender<v1::FetchRequest>>,
    pub responses: Streaming<v1::FetchResponse>,
}

impl Consumer {
    pub async fn send(&self, request: v1::FetchRequest) {
        soon(self.requests.as_ref().unwrap().send(request)).await.unwrap();
    }
    pub async fn next_response(&mut self) -> v1::FetchResponse {
        soon(self.responses.message()).await.unwrap().expect("a response")
    }
    /// Checks that no response arrives for a while.
    pub async fn expect_no_response(&mut self) {
        let response = tokio::time::timeout(Duration::from_millis(100), self.responses.message()).await;
        assert!(response.is_err(), "{response:?}");
    }
}

/// Creates a produce request.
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
        no_redirect: false,
    };
    v1::FetchRequest {
        to_log_end: false,
        first_batch_bytes_max: 0,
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
