//! Tests of complete brokers, from start to shutdown. The fake controllers follow the rules of the metadata crate.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_broker::{BrokerConfig, Fatal};
use highwater_env::{Env, channel};
use highwater_metadata::NodeCommand;
use highwater_proto::v1::data_client::DataClient;
use highwater_proto::v1::metadata_client::MetadataClient;
use highwater_proto::v1::{self, Acks};
use highwater_settings::BrokerSettings;
use highwater_storage::sim::{Crash, SimDisk};
use highwater_types::{BrokerEpoch, BrokerId, ErrorCode, HostPort, TopicPartition};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus};

use super::harness::{
    batch, config, error_code, eventually, fetch_request, partition_of, produce_request, records, soon,
};
use crate::broker::{Broker, BrokerHandle};
use crate::tests::link::fake::Fake;

/// A running broker, and its disk.
pub(super) struct Node {
    pub handle: BrokerHandle,
    pub disk: SimDisk,
}

pub(super) async fn start(fake: &Fake, id: u32, disk: SimDisk) -> Node {
    start_with(fake, id, disk, |_| {}).await
}

/// Starts the only broker of a cluster. Its internal topics have one replica.
pub(super) async fn start_alone(fake: &Fake, disk: SimDisk) -> Node {
    start_with(fake, 1, disk, |settings| settings.internal_topics_replication_factor = 1).await
}

/// Starts broker `id`, and waits until it is unfenced. `change` can change its settings.
pub(super) async fn start_with(fake: &Fake, id: u32, disk: SimDisk, change: impl FnOnce(&mut BrokerSettings)) -> Node {
    start_with_config(fake, id, disk, |config| change(&mut config.settings)).await
}

/// Does the same as [`start_with`]. `change` can change the whole configuration.
pub(super) async fn start_with_config(
    fake: &Fake,
    id: u32,
    disk: SimDisk,
    change: impl FnOnce(&mut BrokerConfig),
) -> Node {
    let mut config = config(id);
    config.settings.controllers = fake.endpoints.clone();
    change(&mut config);
    let handle = soon(Broker::start(
        config,
        Env::real(),
        disk.mount(),
        None,
        Arc::new(crate::mirror_sources::SourceFiles::default()),
    ))
    .await
    .unwrap();
    assert!(soon(handle.ready()).await);
    let node = Node { handle, disk };
    node.wait_for_lease().await;
    node
}

impl Node {
    /// Waits until the broker serves ordinary users. Both protocols wait for that, but direct calls do not.
    pub(super) async fn wait_for_lease(&self) {
        eventually(|| self.handle.api().access.check_lease(&highwater_security::Principal::anonymous()).is_ok()).await;
    }

    pub(super) fn channel(&self) -> Channel {
        channel(&Env::real().net, "127.0.0.1", self.handle.port())
    }

    /// Returns a channel as another node has it.
    pub(super) fn channel_of_node(&self) -> Channel {
        channel(&Env::real().net, "127.0.0.1", self.handle.internal_port)
    }

    pub(super) async fn produce(&self, tp: TopicPartition, value: &str) -> v1::ProducePartitionResult {
        self.produce_batch(tp, batch(&[value])).await
    }

    pub(super) async fn produce_batch(&self, tp: TopicPartition, batch: Bytes) -> v1::ProducePartitionResult {
        let (requests, outbound) = tokio::sync::mpsc::channel(1);
        requests.send(produce_request(1, Acks::All, &[(tp, batch)])).await.unwrap();
        let mut client = DataClient::new(self.channel());
        let mut responses = soon(client.produce(ReceiverStream::new(outbound))).await.unwrap().into_inner();
        soon(responses.message()).await.unwrap().unwrap().partitions.remove(0)
    }

    pub(super) async fn read(&self, tp: TopicPartition) -> Vec<String> {
        let (requests, outbound) = tokio::sync::mpsc::channel(1);
        requests.send(fetch_request(1, Duration::from_secs(5), &[(tp, 0)])).await.unwrap();
        let mut client = DataClient::new(self.channel());
        let mut responses = soon(client.fetch(ReceiverStream::new(outbound))).await.unwrap().into_inner();
        let response = soon(responses.message()).await.unwrap().unwrap();
        records(&response.partitions[0], 0).into_iter().map(|(_, value)| value).collect()
    }

    pub(super) async fn health(&self) -> ServingStatus {
        let mut health = HealthClient::new(self.channel());
        soon(health.check(HealthCheckRequest::default())).await.unwrap().into_inner().status()
    }

    /// Returns whether this broker leads the partition.
    pub(super) fn leads(&self, tp: TopicPartition) -> bool {
        self.handle.api().partitions.find(tp).is_ok_and(|partition| partition.is_leader())
    }

    /// Shuts the broker down, and returns its disk. The page cache is lost.
    pub(super) async fn stop(self) -> SimDisk {
        soon(self.handle.shutdown()).await.unwrap();
        self.disk.crash(Crash::PowerLosingAll);
        self.disk
    }
}

fn leader(fake: &Fake, tp: TopicPartition) -> Option<u32> {
    fake.image().partition(tp).unwrap().leader().map(BrokerId::get)
}

#[tokio::test]
async fn a_started_broker_registers_serves_clients_and_reports_that_it_is_healthy() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let tp = fake.create_topic("t", &[1], &[]);
    eventually(|| node.leads(tp)).await;
    assert_eq!(node.produce(tp, "a").await.error, None);
    assert_eq!(node.read(tp).await, ["a"]);
    soon(async {
        while node.health().await != ServingStatus::Serving {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    let mut metadata = MetadataClient::new(node.channel());
    let update = soon(metadata.get_metadata(v1::GetMetadataRequest::default())).await.unwrap().into_inner();
    let port = update.brokers[0].endpoint.as_ref().unwrap().port;
    assert_eq!((update.topics.len(), port), (1, u32::from(node.handle.port())));
    let cluster_ids: Vec<_> = node.handle.api().partitions.data_dirs().map(|dir| dir.cluster_id()).collect();
    assert_eq!(cluster_ids, [Some("c".to_owned())]);
    node.stop().await;
}

#[tokio::test]
async fn a_port_that_is_in_use_is_reported_with_the_setting_that_chooses_another() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut config = BrokerConfig::default();
    config.settings.internal_listen = Some(HostPort::new("127.0.0.1", taken.local_addr().unwrap().port()));
    let error = soon(Broker::check_ports(&config, &Env::real())).await.unwrap_err();
    assert!(error.to_string().ends_with("choose another port with broker.internal_listen"), "{error}");
}

#[tokio::test]
async fn reflection_lists_the_services() {
    use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
    use tonic_reflection::pb::v1::{ServerReflectionRequest, ServiceResponse};
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let list = MessageRequest::ListServices(String::new());
    let ask = ServerReflectionRequest { host: String::new(), message_request: Some(list) };
    let mut client = ServerReflectionClient::new(node.channel());
    let responses = soon(client.server_reflection_info(tokio_stream::once(ask))).await.unwrap();
    let response = soon(responses.into_inner().message()).await.unwrap().unwrap();
    let Some(MessageResponse::ListServicesResponse(services)) = response.message_response else {
        panic!("{response:?}")
    };
    let names: Vec<String> = services.service.into_iter().map(|ServiceResponse { name }| name).collect();
    for name in [
        "highwater.v1.Data",
        "highwater.v1.Metadata",
        "highwater.v1.Coordinator",
        "highwater.v1.Groups",
        "grpc.health.v1.Health",
    ] {
        assert!(names.iter().any(|found| found == name), "{name} in {names:?}");
    }
    node.stop().await;
}

#[tokio::test]
async fn no_record_is_lost_when_the_leader_of_three_replicas_shuts_down() {
    let fake = Fake::start(1).await;
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start(&fake, id, SimDisk::new(id.into())).await);
    }
    let tp = fake.create_topic("t", &[1, 2, 3], &[("min.insync.replicas", "2")]);
    eventually(|| nodes[0].leads(tp)).await;
    for value in ["a", "b"] {
        assert_eq!(nodes[0].produce(tp, value).await.error, None);
    }
    let first = nodes.remove(0);
    let epoch = first.handle.api().link.broker_epoch();
    let disk = first.stop().await;
    assert_ne!(leader(&fake, tp), Some(1), "leadership has moved away before the broker has stopped");
    let new = nodes.iter().find(|node| Some(node.handle.api().partitions.me().get()) == leader(&fake, tp)).unwrap();
    eventually(|| new.leads(tp)).await;
    assert_eq!(new.produce(tp, "c").await.error, None);
    assert_eq!(new.read(tp).await, ["a", "b", "c"]);

    // At its next registration, the broker reports the clean shutdown, and the broker epoch in which it was.
    let heard = fake.state.lock().registrations.len();
    fake.run(&NodeCommand::FenceBroker { broker: BrokerId::new(1), broker_epoch: epoch, reason: None }).unwrap();
    let back = start(&fake, 1, disk).await;
    let registration = fake.state.lock().registrations[heard].clone();
    assert!(registration.clean_shutdown);
    assert_eq!((registration.previous_broker_epoch, registration.cluster_id.as_str()), (epoch.get(), "c"));
    eventually(|| fake.image().partition(tp).unwrap().isr.len() == 3).await;
    let back_end = || back.handle.api().partitions.find(tp).unwrap().positions().unwrap().0.end.get();
    eventually(|| back_end() == 3).await;
}

#[tokio::test]
async fn a_follower_with_a_failed_disk_leaves_the_isr_and_writes_continue() {
    let fake = Fake::start(1).await;
    let one = start(&fake, 1, SimDisk::new(1)).await;
    let two = start(&fake, 2, SimDisk::new(2)).await;
    let tp = fake.create_topic("t", &[1, 2], &[("min.insync.replicas", "1")]);
    eventually(|| one.leads(tp)).await;
    assert_eq!(one.produce(tp, "a").await.error, None);
    // The follower's disk fails. The follower reports its replica as unusable, and the controller removes it from the
    // ISR.
    two.disk.fail_syncs(Some("/data"));
    let result = one.produce(tp, "b").await;
    assert_eq!(result.error, None, "{result:?}");
    assert_eq!(fake.image().partition(tp).unwrap().isr, [BrokerId::new(1)]);
    assert_eq!(fake.image().partition(tp).unwrap().unusable_replicas(), [BrokerId::new(2)]);
    assert!(matches!(soon(two.handle.fatal()).await, Fatal::Storage(_)));
}

#[tokio::test]
async fn a_leader_with_an_unreadable_block_is_replaced_and_repaired() {
    let fake = Fake::start(1).await;
    let scrubs = |settings: &mut BrokerSettings| settings.scrub_interval_ms = 400;
    let sick = start_with(&fake, 1, SimDisk::new(1), scrubs).await;
    let intact = start(&fake, 2, SimDisk::new(2)).await;
    let tp = fake.create_topic("t", &[1, 2], &[("retention.ms", "-1")]);
    eventually(|| sick.leads(tp)).await;
    assert_eq!(sick.produce(tp, "a").await.error, None);
    let segment = sick.disk.files().into_iter().find(|path| path.extension().is_some_and(|e| e == "log")).unwrap();
    let read = || highwater_storage::read_small_file(&*sick.disk.mount(), &segment, 1 << 20).ok();
    let written = read();
    sick.disk.make_unreadable(&segment, 10).unwrap();
    eventually(|| intact.leads(tp)).await;
    eventually(|| fake.image().partition(tp).unwrap().isr.len() == 2).await;
    assert_eq!(read(), written);
    assert_eq!(intact.read(tp).await, ["a"]);
}

#[tokio::test]
async fn a_broker_is_not_unfenced_with_a_data_dir_that_cannot_note_the_run() {
    let fake = Fake::start(1).await;
    let mut config = config(1);
    config.settings.controllers = fake.endpoints.clone();
    config.settings.data_dirs = vec!["/one".into(), "/two".into()];
    let disk = SimDisk::new(1);
    let node = start_with_config(&fake, 1, disk.clone(), |first| *first = config.clone()).await;
    let broker = BrokerId::new(1);
    let broker_epoch = node.handle.api().link.broker_epoch();
    node.stop().await;
    fake.run(&NodeCommand::FenceBroker { broker, broker_epoch, reason: None }).unwrap();

    disk.fail_syncs(Some("/two/runs"));
    let handle = soon(Broker::start(
        config,
        Env::real(),
        disk.mount(),
        None,
        Arc::new(crate::mirror_sources::SourceFiles::default()),
    ))
    .await
    .unwrap();
    let fatal = soon(handle.fatal()).await;
    assert!(matches!(&fatal, Fatal::DataDirAtStart { path, .. } if path.ends_with("two")), "{fatal}");
    assert_eq!(fake.image().broker(broker).unwrap().served_epoch, broker_epoch);
}

#[tokio::test]
async fn after_an_unclean_restart_the_broker_reports_it_and_has_all_acknowledged_records() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let tp = fake.create_topic("t", &[1], &[]);
    eventually(|| node.leads(tp)).await;
    assert_eq!(node.produce(tp, "a").await.error, None);
    let broker = BrokerId::new(1);
    let broker_epoch = node.handle.api().link.broker_epoch();
    node.disk.crash(Crash::PowerLosingAll);
    node.handle.api().link.close().await;
    let disk = node.disk.clone();
    drop(node);
    fake.run(&NodeCommand::FenceBroker { broker, broker_epoch, reason: None }).unwrap();
    let node = start(&fake, 1, disk).await;
    let registration = fake.state.lock().registrations.last().cloned().unwrap();
    assert!(!registration.clean_shutdown);
    eventually(|| node.leads(tp)).await;
    assert_eq!(node.read(tp).await, ["a"]);
}

#[tokio::test]
async fn a_broker_that_was_replaced_stops_without_a_clean_shutdown_marker() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let broker = BrokerId::new(1);
    let broker_epoch = node.handle.api().link.broker_epoch();
    fake.run(&NodeCommand::FenceBroker { broker, broker_epoch, reason: None }).unwrap();
    fake.add_broker(1);
    assert!(matches!(soon(node.handle.fatal()).await, Fatal::Cluster(_)));
    let disk = node.stop().await;
    assert!(disk.files().iter().all(|path| !path.to_string_lossy().contains("clean")), "{:?}", disk.files());
}

#[tokio::test]
async fn log_ends_are_reported_for_an_unclean_election_and_the_chosen_replica_leads() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let epoch = fake.add_broker(2);
    let configs = [("min.insync.replicas", "1"), ("unclean.leader.election", "proactive")];
    let tp = fake.create_topic("t", &[2, 1], &configs);
    // Broker 2 is the only one in sync, and fails.
    let mut isr = fake.image().partition(tp).unwrap().clone();
    isr.isr = vec![BrokerId::new(2)];
    let proposal = highwater_metadata::AlterPartition {
        partition: tp,
        leader_epoch: isr.leader_epoch,
        partition_epoch: isr.partition_epoch,
        new_isr: vec![highwater_metadata::IsrMember { broker: BrokerId::new(2), broker_epoch: BrokerEpoch::NONE }],
        recovered: false,
        inherited_epoch: None,
    };
    let broker = BrokerId::new(2);
    let broker_epoch = epoch;
    fake.run(&NodeCommand::AlterPartitions { broker, broker_epoch, partitions: vec![proposal] }).unwrap();
    fake.run(&NodeCommand::FenceBroker { broker, broker_epoch, reason: None }).unwrap();
    eventually(|| leader(&fake, tp) == Some(1)).await;
    assert!(fake.image().partition(tp).unwrap().unclean.is_some());
    eventually(|| node.leads(tp)).await;
    // The new leader reports when the partition has recovered, so that others can join the ISR.
    eventually(|| !fake.image().partition(tp).unwrap().recovering).await;
}

#[tokio::test]
async fn a_broker_without_a_replica_rejects_writes_as_not_the_leader() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    fake.add_broker(2);
    let tp = fake.create_topic("t", &[2], &[]);
    eventually(|| node.handle.api().partitions.image().partition(tp).is_some()).await;
    assert_eq!(error_code(&node.produce(tp, "a").await.error), ErrorCode::NotLeader);
    let missing = partition_of(tp.topic, 9);
    assert_eq!(error_code(&node.produce(missing, "a").await.error), ErrorCode::UnknownPartition);
}

#[tokio::test]
async fn a_stopping_broker_does_not_wait_for_missing_controllers() {
    let fake = Fake::start(1).await;
    let node = start_with(&fake, 1, SimDisk::new(1), |settings| settings.shutdown_timeout_ms = 3_600_000).await;
    fake.set_active(None);
    let disk = node.stop().await;
    assert!(
        disk.files().iter().any(|path| path.ends_with("clean-shutdown.json")),
        "the shutdown is clean all the same"
    );
}

#[tokio::test]
async fn a_shutdown_whose_last_sync_fails_is_a_failure() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let tp = fake.create_topic("t", &[1], &[("durability", "replicated")]);
    eventually(|| node.leads(tp)).await;
    assert_eq!(node.produce(tp, "unsynced").await.error, None);
    node.disk.fail_syncs(Some(".log"));
    let error = soon(node.handle.shutdown()).await.unwrap_err().to_string();
    assert!(error.starts_with(&format!("1 log(s) could not be synced and closed, such as {tp}")), "{error}");
}
