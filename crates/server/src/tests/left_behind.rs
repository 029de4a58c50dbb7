//! A broker that was left behind carries out no late request, and does not decide by outdated ACLs.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use highwater_broker::BrokerConfig;
use highwater_broker::requests::{Caller, CreateTopic, TopicToDelete};
use highwater_controller::{Controller, ControllerConfig, ControllerHandle, MemStore};
use highwater_env::{Env, ListenerRole, Net as _, TcpNet};
use highwater_metadata::{ACCESS_LEASE, NodeCommand};
use highwater_proto::v1::data_client::DataClient;
use highwater_proto::v1::metadata_client::MetadataClient;
use highwater_proto::{request_error, v1};
use highwater_security::{Operation, Principal, ResourceType};
use highwater_storage::sim::SimDisk;
use highwater_types::{BrokerId, ErrorCode, HostPort, Offset, PartitionId, TopicPartition};
use tokio::io::AsyncReadExt as _;
use tokio_stream::wrappers::ReceiverStream;

use super::access::{allow, identity};
use super::harness::{config, error_code, eventually, fetch_request, soon};
use super::isolation::connect_kafka;
use super::whole::{Node, start, start_with_config};
use crate::broker::Broker;
use crate::mirror_sources::SourceFiles;
use crate::tests::link::fake::Fake;

/// Starts a real controller, because the fake ones do not check the origin of a command.
async fn start_controller() -> (ControllerHandle, HostPort) {
    let listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
    let endpoint = HostPort::new("127.0.0.1", listener.port());
    let mut config = ControllerConfig::default();
    config.settings.listen = endpoint.clone();
    config.settings.voters.0 = [(config.settings.id, endpoint.clone())].into();
    let started = Controller::start_on(listener, config, Env::real(), Arc::new(MemStore::default()));
    (soon(started).await.unwrap(), endpoint)
}

async fn start_at(controller: &HostPort, id: u32) -> Node {
    let (mut config, disk) = (config(id), SimDisk::new(id.into()));
    config.settings.controllers = vec![controller.clone()];
    let started = Broker::start(config, Env::real(), disk.mount(), None, Arc::new(SourceFiles::default()));
    let handle = soon(started).await.unwrap();
    assert!(soon(handle.ready()).await);
    Node { handle, disk }
}

async fn start_secured(fake: &Fake, id: u32) -> Node {
    let secure = |config: &mut BrokerConfig| config.security.super_users = vec![Principal::user("admin")];
    start_with_config(fake, id, SimDisk::new(id.into()), secure).await
}

#[tokio::test]
async fn a_broker_that_returns_closes_the_connections_that_clients_had_before() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let mut kafka = connect_kafka(&node).await.unwrap();
    let mut grpc = MetadataClient::new(node.channel());
    let mut updates = soon(grpc.watch_metadata(v1::WatchMetadataRequest::default())).await.unwrap().into_inner();
    let link = &node.handle.api().link;
    // The next heartbeat brings the broker back.
    fake.run(&NodeCommand::FenceBroker { broker: link.broker(), broker_epoch: link.broker_epoch(), reason: None })
        .unwrap();
    let _ = soon(kafka.read_to_end(&mut Vec::new())).await;
    soon(async { while let Ok(Some(_)) = updates.message().await {} }).await;
    assert!(connect_kafka(&node).await.is_some());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletions_that_a_broker_has_held_while_it_was_fenced_spare_the_new_records() {
    let (_controller, endpoint) = start_controller().await;
    let nodes = [start_at(&endpoint, 1).await, start_at(&endpoint, 2).await];
    let leader = &nodes[0];
    for (node, name) in nodes.iter().zip(["local", "forwarded"]) {
        let api = node.handle.api();
        let held = Caller { since: Some(api.image().version), ..Caller::local() };
        // Without heartbeats, the broker looks paused to the controller.
        api.config.is_worker_blocked.store(true, Ordering::Relaxed);
        eventually(|| api.link.is_fenced()).await;
        api.config.is_worker_blocked.store(false, Ordering::Relaxed);
        eventually(|| !api.link.is_fenced()).await;

        let assignments = vec![vec![BrokerId::new(1)]];
        let topic = CreateTopic { name: name.to_owned(), assignments, ..CreateTopic::default() };
        let topic = soon(api.admin.create_topic(&Caller::local(), topic)).await.unwrap();
        let tp = TopicPartition::new(topic.id, PartitionId::new(0));
        eventually(|| leader.leads(tp)).await;
        assert_eq!(leader.produce(tp, "new").await.error, None);
        let records = soon(api.admin.delete_records(&held, tp, None)).await.map(drop);
        let topic = soon(api.admin.delete_topic(&held, TopicToDelete::Name(name.to_owned()))).await.map(drop);
        let outcomes = [records, topic].map(|outcome| outcome.map_err(|error| error.code));
        assert_eq!(outcomes, [Err(ErrorCode::ControllerNotAvailable); 2], "{name}");
        assert_eq!(leader.read(tp).await, ["new"]);
        assert_eq!(soon(api.admin.delete_records(&Caller::local(), tp, None)).await, Ok(Offset::new(1)));
    }
}

#[tokio::test]
async fn users_are_served_only_while_the_controllers_or_most_brokers_vouch_for_their_broker() {
    let fake = Fake::start(1).await;
    fake.add_broker(3);
    let node = start_secured(&fake, 1).await;
    let tp = fake.create_topic("t", &[1], &[]);
    allow(&fake, &node, Operation::All, ResourceType::Topic, "t").await;
    eventually(|| node.leads(tp)).await;
    assert_eq!(node.produce(tp, "a").await.error, None, "the controller vouches");

    let peer = start_secured(&fake, 2).await;
    let api = node.handle.api();
    eventually(|| api.image().version == fake.image().version).await;
    fake.set_active(None);
    soon(api.link.wait_until_controller_lost(ACCESS_LEASE)).await;
    assert_eq!(node.read(tp).await, ["a"], "broker 2 vouches");

    let (requests, outbound) = tokio::sync::mpsc::channel(1);
    let mut stream = soon(DataClient::new(node.channel()).fetch(ReceiverStream::new(outbound))).await.unwrap();
    peer.stop().await;
    eventually(|| api.access.check_lease(&Principal::anonymous()).is_err()).await;
    requests.send(fetch_request(1, ACCESS_LEASE, &[(tp, 0)])).await.unwrap();
    let response = soon(stream.get_mut().message()).await.unwrap().unwrap();
    assert_eq!(error_code(&response.partitions[0].error), ErrorCode::LeaderNotAvailable);
    let listed = soon(MetadataClient::new(node.channel()).get_metadata(v1::GetMetadataRequest::default())).await;
    assert_eq!(request_error(&listed.unwrap_err()).code, ErrorCode::LeaderNotAvailable);
    let super_user = Caller::local().acting_for(identity("admin"));
    assert_eq!(api.access.check_topic(&super_user, Operation::Read, "t"), Ok(()));

    fake.set_active(Some(0));
    eventually(|| api.access.check_lease(&Principal::anonymous()).is_ok()).await;
    assert_eq!(node.read(tp).await, ["a"]);
}

#[tokio::test]
async fn the_only_broker_of_a_cluster_needs_the_controllers_for_its_lease() {
    let fake = Fake::start(1).await;
    let node = start_secured(&fake, 1).await;
    let has_lease = || node.handle.api().access.check_lease(&Principal::anonymous()).is_ok();
    eventually(has_lease).await;
    fake.set_active(None);
    eventually(|| !has_lease()).await;
}
