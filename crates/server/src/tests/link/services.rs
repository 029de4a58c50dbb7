use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use highwater_broker::access::AccessControl;
use highwater_broker::controller_link::LinkConfig;
use highwater_broker::requests::{
    AdminRequests, InsightRequests, LocalPartitions, LogDir, OtherBrokers, PartitionDescription, SelfReport,
};
use highwater_diagnostics::{BrokerReport, CoordinatedGroups, DataDirReport};
use highwater_env::{ListenerRole, Net, TcpNet};
use highwater_grpc::{AdminService, GrpcBrokers, MetadataService};
use highwater_metadata::{DEFAULT_LISTENER, NamedEndpoint, NodeCommand};
use highwater_proto::topic_id_bytes;
use highwater_proto::v1::admin_server::{Admin, AdminServer};
use highwater_proto::v1::metadata_server::Metadata;
use highwater_proto::v1::{
    AddControllerRequest, AlterTopicRequest, BrokerStatus, CheckClusterRequest, CreateTopicRequest,
    DeleteRecordsRequest, DeleteTopicRequest, DescribeClusterRequest, DescribeLogDirsRequest,
    DescribePartitionsRequest, DescribeTopicConfigsRequest, ElectLeadersRequest, ElectionOutcome, GetMetadataRequest,
    ListReassignmentsRequest, MoveLogRequest, PartitionElected, PartitionReassignment, PartitionToElect,
    PlanReassignmentsRequest, ReassignPartitionsRequest, RemoveControllerRequest, ReplicaAssignment,
    UnregisterBrokerRequest, WatchMetadataRequest,
};
use highwater_replica::Clock;
use highwater_transport::ConnectionInfo;
use highwater_types::{BrokerEpoch, BrokerId, ErrorCode, HostPort, LeaderEpoch, Offset, RequestError, TopicPartition};
use tokio_stream::StreamExt as _;
use tonic::Request;

use super::fake::{Fake, code};
use super::*;

/// Responds to requests about local partitions, as if this broker led all of them.
#[derive(Default)]
struct Local {
    deleted: Mutex<Vec<(TopicPartition, Option<Offset>)>>,
    leader: u32,
}

impl LocalPartitions for Local {
    fn has_bucket(&self) -> bool {
        false
    }

    fn describe(&self, tp: TopicPartition) -> Result<PartitionDescription, RequestError> {
        let mut described = PartitionDescription::new(tp.partition, LeaderEpoch::FIRST);
        described.leader = Some(BrokerId::new(self.leader));
        Ok(described)
    }

    fn log_dirs(&self) -> Vec<LogDir> {
        vec![LogDir { path: format!("/data-of-{}", self.leader), total_bytes: 9, usable_bytes: 8, ..LogDir::default() }]
    }

    fn move_log(&self, _: TopicPartition, path: &str) -> Result<(), RequestError> {
        Err(RequestError::invalid(format!("broker {} has no {path}", self.leader)))
    }

    fn high_watermark(&self, _: TopicPartition) -> BoxFuture<'_, Result<Offset, RequestError>> {
        Box::pin(async { Ok(Offset::new(99)) })
    }

    fn delete_records(
        &self,
        tp: TopicPartition,
        before: Option<Offset>,
    ) -> BoxFuture<'_, Result<Offset, RequestError>> {
        self.deleted.lock().push((tp, before));
        Box::pin(async move { Ok(before.unwrap_or(Offset::new(99))) })
    }
}

impl SelfReport for Local {
    fn broker(&self) -> BoxFuture<'_, BrokerReport> {
        let dir = DataDirReport { total_bytes: 9, free_bytes: 8, ..DataDirReport::default() };
        Box::pin(async move { BrokerReport { data_dirs: vec![dir], ..BrokerReport::default() } })
    }

    fn groups(&self) -> BoxFuture<'_, CoordinatedGroups> {
        Box::pin(async { CoordinatedGroups::default() })
    }

    fn inspect(
        &self,
        _: Vec<highwater_diagnostics::Inspection>,
    ) -> BoxFuture<'_, Vec<Option<highwater_diagnostics::Inspected>>> {
        Box::pin(async { Vec::new() })
    }
}

fn admin(link: &ClusterLink) -> AdminService {
    admin_with(link, Arc::new(Local { leader: link.broker().get(), ..Local::default() }))
}

/// Creates an access control that allows everything.
fn open_access() -> Arc<AccessControl> {
    Arc::new(AccessControl::new(Vec::new(), false))
}

fn admin_with(link: &ClusterLink, local: Arc<Local>) -> AdminService {
    let others: Arc<dyn OtherBrokers> = Arc::new(GrpcBrokers::new(link.peers().clone()));
    let insight = InsightRequests::new(link.clone(), open_access(), local.clone(), Arc::clone(&others));
    let requests = AdminRequests::new(link.clone(), local, others, open_access());
    AdminService::new(Arc::new(requests), Arc::new(insight), Arc::default(), Clock::new(Env::real().clock))
}

fn create(name: &str, replicas: &[&[u32]]) -> Request<CreateTopicRequest> {
    Request::new(CreateTopicRequest {
        name: name.into(),
        assignments: replicas.iter().map(|r| ReplicaAssignment { replicas: r.to_vec() }).collect(),
        ..CreateTopicRequest::default()
    })
}

#[tokio::test]
async fn a_broker_without_an_image_does_not_show_an_empty_cluster() {
    let fake = Fake::start(1).await;
    fake.set_active(None);
    let link = start(config(&fake.endpoints, 1));
    let service = MetadataService::new(link, open_access(), false);
    let asked = service.get_metadata(Request::new(GetMetadataRequest::default()));
    let waited = tokio::time::timeout(Duration::from_millis(300), asked).await;
    assert!(waited.is_err(), "{waited:?}");
    let asked = service.get_metadata(Request::new(GetMetadataRequest::default()));
    fake.add_broker(7);
    fake.create_topic("t", &[7], &[]);
    fake.set_active(Some(0));
    let update = within(asked).await.unwrap().into_inner();
    assert_eq!(update.topics.iter().map(|t| t.name.as_str()).collect::<Vec<_>>(), ["t"]);
    assert!(update.snapshot && update.cluster_id == "c" && update.version > 0);
}

#[tokio::test]
async fn a_broker_without_an_image_does_not_call_topics_unknown() {
    let fake = Fake::start(1).await;
    fake.add_broker(7);
    fake.create_topic("t", &[7], &[("retention.ms", "5")]);
    fake.set_active(None);
    let link = start(config(&fake.endpoints, 1));
    let admin = admin(&link);
    let asked = || admin.describe_topic_configs(Request::new(DescribeTopicConfigsRequest { name: "t".into() }));
    let waited = tokio::time::timeout(Duration::from_millis(300), asked()).await;
    assert!(waited.is_err(), "{waited:?}");
    let asked = asked();
    fake.set_active(Some(0));
    let configs = within(asked).await.unwrap().into_inner().configs;
    assert!(configs.iter().any(|config| (&*config.key, &*config.value) == ("retention.ms", "5")));
}

#[tokio::test]
async fn a_broker_without_an_image_does_not_describe_a_cluster_without_brokers() {
    let fake = Fake::start(1).await;
    fake.add_broker(7);
    fake.set_active(None);
    let link = start(config(&fake.endpoints, 1));
    let admin = admin(&link);
    let ask = async || {
        let (cluster, check, dirs) = tokio::join!(
            admin.describe_cluster(Request::new(DescribeClusterRequest {})),
            admin.check_cluster(Request::new(CheckClusterRequest {})),
            admin.describe_log_dirs(Request::new(DescribeLogDirsRequest::default())),
        );
        let cluster = cluster?.into_inner();
        let check = check?.into_inner();
        let dirs = dirs?.into_inner();
        Ok::<_, tonic::Status>([cluster.brokers.len(), check.brokers.len(), dirs.brokers.len()])
    };
    let mut asked = Box::pin(ask());
    let waited = tokio::time::timeout(Duration::from_millis(300), &mut asked).await;
    assert!(waited.is_err(), "{waited:?}");
    fake.set_active(Some(0));
    assert_eq!(within(asked).await.unwrap(), [2, 2, 2]);
}

#[tokio::test]
async fn a_watcher_gets_a_snapshot_and_then_only_changes_of_its_topics() {
    let (fake, link) = unfenced(1).await;
    fake.create_topic("a", &[1], &[]);
    fake.create_topic("b", &[1], &[]);
    caught_up(&fake, &link).await;
    let service = MetadataService::new(link.clone(), open_access(), false);
    let request = WatchMetadataRequest { topics: vec!["a".into()] };
    let mut updates = service.watch_metadata(Request::new(request)).await.unwrap().into_inner();
    let first = within(updates.next()).await.unwrap().unwrap();
    assert!(first.snapshot && first.topics.len() == 1 && first.brokers.len() == 1);
    let admin = admin(&link);
    admin
        .delete_topic(Request::new(DeleteTopicRequest { name: "b".into(), ..DeleteTopicRequest::default() }))
        .await
        .unwrap();
    admin
        .delete_topic(Request::new(DeleteTopicRequest { name: "a".into(), ..DeleteTopicRequest::default() }))
        .await
        .unwrap();
    let second = within(updates.next()).await.unwrap().unwrap();
    assert!(
        !second.snapshot && second.topics.is_empty() && second.brokers.is_empty() && second.version > first.version
    );
    assert_eq!(second.removed_topics.iter().map(|t| t.name.as_str()).collect::<Vec<_>>(), ["a"]);
    assert_eq!(second.removed_topics[0].topic_id, first.topics[0].topic_id);
    link.close().await;
    assert!(within(updates.next()).await.is_none(), "ends with the broker");
}

#[tokio::test]
async fn large_metadata_comes_in_pieces_and_a_change_lists_only_its_partitions() {
    let (fake, link) = unfenced(1).await;
    let (service, admin) = (MetadataService::new(link.clone(), open_access(), false), admin(&link));
    for (name, partitions) in [("a", 700), ("b", 2_300), ("c", 1)] {
        let request = CreateTopicRequest { name: name.into(), partitions, replication_factor: 1, ..Default::default() };
        within(admin.create_topic(Request::new(request))).await.unwrap();
    }
    caught_up(&fake, &link).await;
    let mut updates = service.watch_metadata(Request::new(WatchMetadataRequest::default())).await.unwrap().into_inner();
    let mut whole = within(updates.next()).await.unwrap().unwrap();
    let mut sizes = vec![whole.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>()];
    while whole.has_more {
        let piece = within(updates.next()).await.unwrap().unwrap();
        sizes.push(piece.topics.iter().map(|topic| topic.partitions.len()).sum());
        whole.append(piece);
    }
    assert_eq!(sizes, [1000, 1000, 1000, 1]);
    let unary = within(service.get_metadata(Request::new(GetMetadataRequest::default()))).await.unwrap().into_inner();
    assert_eq!(whole, unary);
    assert_eq!(whole.topics.len(), 3);
    assert!(whole.topics.iter().all(|topic| (0..).zip(&topic.partitions).all(|(index, it)| it.partition == index)));

    let request = AlterTopicRequest { name: "b".into(), partitions: 2_301, ..Default::default() };
    within(admin.alter_topic(Request::new(request))).await.unwrap();
    let change = within(updates.next()).await.unwrap().unwrap();
    let listed: Vec<_> = change.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.partition).collect();
    assert_eq!((listed, change.has_more), (vec![2_300], false));
}

#[tokio::test]
async fn metadata_is_filtered_by_topic_name_and_an_invalid_name_is_rejected() {
    let (fake, link) = unfenced(1).await;
    fake.create_topic("a", &[1], &[]);
    caught_up(&fake, &link).await;
    let service = MetadataService::new(link, open_access(), false);
    let ask = |names: &[&str]| {
        let topics = names.iter().map(|n| (*n).to_owned()).collect();
        service.get_metadata(Request::new(GetMetadataRequest { topics }))
    };
    assert_eq!(ask(&["a", "none"]).await.unwrap().into_inner().topics.len(), 1);
    assert_eq!(code(&ask(&["a b"]).await.unwrap_err()), ErrorCode::InvalidTopicName);
}

#[tokio::test]
async fn clients_get_the_addresses_of_the_listener_that_they_connected_to() {
    let fake = Fake::start(1).await;
    let outside = NamedEndpoint { name: "OUTSIDE".to_owned(), endpoint: HostPort::new("outside", 7) };
    let link = start(LinkConfig { listeners: vec![outside], ..config(&fake.endpoints, 1) });
    caught_up(&fake, &link).await;
    let service = MetadataService::new(link.clone(), open_access(), false);
    let hosts = async |listener| {
        let mut request = Request::new(GetMetadataRequest::default());
        request.extensions_mut().insert(ConnectionInfo::by(listener));
        let found = service.get_metadata(request).await.unwrap().into_inner().brokers;
        found.into_iter().map(|broker| broker.endpoint.unwrap().host).collect::<Vec<_>>()
    };
    assert_eq!(hosts("OUTSIDE").await, ["outside"]);
    assert_ne!(hosts(DEFAULT_LISTENER).await, ["outside"]);
}

#[tokio::test]
async fn the_broker_that_forwarded_a_command_shows_its_effect_at_once() {
    let (_fake, link) = unfenced(1).await;
    let admin = admin(&link);
    for i in 0..20 {
        let name = format!("t{i}");
        let topic = admin.create_topic(create(&name, &[&[1]])).await.unwrap().into_inner().topic.unwrap();
        assert_eq!(topic.name, name);
        assert!(link.image().topic_by_name(&name).is_some());
        let alter = AlterTopicRequest {
            name: name.clone(),
            set_configs: HashMap::from([("retention.ms".to_owned(), "7".to_owned())]),
            partitions: 3,
            ..AlterTopicRequest::default()
        };
        let altered = admin.alter_topic(Request::new(alter)).await.unwrap().into_inner().topic.unwrap();
        assert_eq!((altered.partitions.len(), altered.topic_id), (3, topic.topic_id));
        let describe = DescribeTopicConfigsRequest { name };
        let configs = admin.describe_topic_configs(Request::new(describe)).await.unwrap().into_inner().configs;
        let set: Vec<_> = configs.iter().filter(|c| c.overridden).map(|c| (c.key.as_str(), c.value.as_str())).collect();
        assert_eq!(set, [("retention.ms", "7")]);
    }
}

#[tokio::test]
async fn rejections_keep_their_codes() {
    let (_fake, link) = unfenced(1).await;
    let admin = admin(&link);
    admin.create_topic(create("t", &[&[1]])).await.unwrap();
    assert_eq!(code(&admin.create_topic(create("t", &[&[1]])).await.unwrap_err()), ErrorCode::TopicAlreadyExists);
    assert_eq!(code(&admin.create_topic(create("a b", &[&[1]])).await.unwrap_err()), ErrorCode::InvalidTopicName);
    assert_eq!(code(&admin.create_topic(create("u", &[&[9]])).await.unwrap_err()), ErrorCode::InvalidReplicaAssignment);
    let delete = Request::new(DeleteTopicRequest { name: "none".into(), ..DeleteTopicRequest::default() });
    assert_eq!(code(&admin.delete_topic(delete).await.unwrap_err()), ErrorCode::UnknownTopic);
    let configs = Request::new(DescribeTopicConfigsRequest { name: "none".into() });
    assert_eq!(code(&admin.describe_topic_configs(configs).await.unwrap_err()), ErrorCode::UnknownTopic);
    let remove = Request::new(RemoveControllerRequest { controller_id: 77 });
    assert_eq!(code(&admin.remove_controller(remove).await.unwrap_err()), ErrorCode::UnknownController);
    let bad_id = DescribePartitionsRequest { topic_id: vec![1, 2].into(), partitions: vec![] };
    assert_eq!(code(&admin.describe_partitions(Request::new(bad_id)).await.unwrap_err()), ErrorCode::InvalidRequest);
    let unknown = DescribePartitionsRequest { topic_id: vec![1; 16].into(), partitions: vec![] };
    assert_eq!(code(&admin.describe_partitions(Request::new(unknown)).await.unwrap_err()), ErrorCode::UnknownTopicId);
    let offset = DeleteRecordsRequest { topic_id: vec![1; 16].into(), partition: 0, before_offset: -2 };
    assert_eq!(code(&admin.delete_records(Request::new(offset)).await.unwrap_err()), ErrorCode::InvalidRequest);
}

#[tokio::test]
async fn without_a_controller_a_command_waits_for_one() {
    let (fake, link) = unfenced(2).await;
    fake.set_active(None);
    within(link.status().wait_for(|status| status.active.is_none())).await.unwrap();
    let admin = admin(&link);
    let asked = tokio::spawn(async move { admin.create_topic(create("t", &[&[1]])).await });
    fake.set_active(Some(1));
    within(asked).await.unwrap().unwrap();
    assert!(link.image().topic_by_name("t").is_some());
}

#[tokio::test]
async fn requests_about_a_partition_are_forwarded_to_its_leader() {
    let fake = Fake::start(1).await;
    // Broker 2 serves `Admin` on its own port.
    let listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
    let mut second = config(&fake.endpoints, 2);
    second.internal_endpoint = highwater_types::HostPort::new("127.0.0.1", listener.port());
    let one = start(config(&fake.endpoints, 1));
    let two = start(second);
    assert!(within(one.unfenced()).await && within(two.unfenced()).await);
    let local = Arc::new(Local { leader: 2, ..Local::default() });
    let served = admin_with(&two, Arc::clone(&local));
    let router = tonic::transport::Server::builder().add_service(AdminServer::new(served));
    tokio::spawn(router.serve_with_incoming(highwater_env::incoming(listener)));
    caught_up(&fake, &one).await;

    let asked = admin(&one);
    let topic =
        asked.create_topic(create("t", &[&[1, 2], &[2, 1], &[2, 1]])).await.unwrap().into_inner().topic.unwrap();
    caught_up(&fake, &two).await;
    let request = DescribePartitionsRequest { topic_id: topic.topic_id.clone(), partitions: vec![2, 0, 9, 1] };
    let described = within(asked.describe_partitions(Request::new(request))).await.unwrap().into_inner().partitions;
    let leaders: Vec<_> = described.iter().map(|d| (d.partition, d.leader)).collect();
    assert_eq!(leaders, [(0, 1), (1, 2), (2, 2), (9, 0)]);
    assert_eq!(described[3].error.as_ref().unwrap().error_code(), ErrorCode::UnknownPartition);

    let topic_id = topic_id_bytes(one.image().topic_by_name("t").unwrap().id);
    let request = DeleteRecordsRequest { topic_id, partition: 1, before_offset: 5 };
    let start = within(asked.delete_records(Request::new(request))).await.unwrap().into_inner().log_start_offset;
    assert_eq!(start, 5);
    assert_eq!(local.deleted.lock().len(), 1, "done where the leader is");
}

#[tokio::test]
async fn a_leader_that_cant_be_reached_is_an_error_of_its_partitions_only() {
    let (fake, link) = unfenced(1).await;
    fake.add_broker(2);
    caught_up(&fake, &link).await;
    let admin = admin(&link);
    let topic = admin.create_topic(create("t", &[&[1, 2], &[2, 1]])).await.unwrap().into_inner().topic.unwrap();
    let request = DescribePartitionsRequest { topic_id: topic.topic_id, partitions: vec![] };
    let described = within(admin.describe_partitions(Request::new(request))).await.unwrap().into_inner().partitions;
    assert!(described[0].error.is_none());
    assert!(described[1].error.as_ref().unwrap().retriable);
}

#[tokio::test]
async fn the_cluster_is_described_with_and_without_an_active_controller() {
    let (fake, link) = unfenced(1).await;
    fake.create_topic("t", &[1], &[]);
    caught_up(&fake, &link).await;
    let admin = admin(&link);
    let endpoint = Some(highwater_proto::v1::Endpoint { host: "h".into(), port: 5 });
    let add = AddControllerRequest { controller_id: 4, endpoint };
    admin.add_controller(Request::new(add)).await.unwrap();
    let described = admin.describe_cluster(Request::new(DescribeClusterRequest {})).await.unwrap().into_inner();
    assert_eq!((described.active_controller, described.topics, described.partitions), (Some(0), 1, 1));
    caught_up(&fake, &link).await;
    fake.set_active(None);
    let described = within(admin.describe_cluster(Request::new(DescribeClusterRequest {}))).await.unwrap().into_inner();
    assert_eq!((described.active_controller, described.controllers.len(), described.offline_partitions), (None, 1, 0));
}

/// T20: a client whose command can't be carried out is told soon that there is no quorum.
#[tokio::test]
async fn without_a_quorum_a_command_is_rejected_soon_and_check_cluster_reports_it() {
    let (fake, link) = unfenced(1).await;
    let admin = admin(&link);
    let check = || admin.check_cluster(Request::new(CheckClusterRequest {}));
    let checked = within(check()).await.unwrap().into_inner();
    assert!(checked.problems.is_empty() && checked.brokers.len() == 1, "{checked:?}");
    let broker = &checked.brokers[0];
    assert_eq!((broker.status(), broker.dirs[0].total_bytes), (BrokerStatus::Online, 9));
    fake.set_active(None);
    let began = tokio::time::Instant::now();
    let rejected = within(admin.create_topic(create("t", &[&[1]]))).await.unwrap_err();
    assert!(began.elapsed() < Duration::from_secs(8), "it does not wait for what does not come");
    assert_eq!(code(&rejected), ErrorCode::ControllerNotAvailable);
    assert!(rejected.message().contains("no quorum of controllers"), "{}", rejected.message());
    let checked = within(check()).await.unwrap().into_inner();
    assert!(!checked.problems.is_empty());
}

#[tokio::test]
async fn elect_leaders_responds_for_each_partition_and_waits_for_an_unclean_election() {
    let (fake, link) = unfenced(1).await;
    fake.add_broker(2);
    caught_up(&fake, &link).await;
    let admin = admin(&link);
    let tp = fake.create_topic("t", &[2, 1], &[("min.insync.replicas", "1")]);
    caught_up(&fake, &link).await;
    let elect = |unclean, partition, timeout_ms| {
        let partitions = vec![PartitionToElect { topic_id: topic_id_bytes(tp.topic), partition }];
        admin.elect_leaders(Request::new(ElectLeadersRequest { unclean, partitions, timeout_ms }))
    };
    for (unclean, partition, expected) in [
        (false, 0, ElectionOutcome::NotNeeded),
        (true, 0, ElectionOutcome::NotNeeded),
        (false, 5, ElectionOutcome::UnknownPartition),
    ] {
        let told = within(elect(unclean, partition, 0)).await.unwrap().into_inner().partitions;
        assert_eq!(told.iter().map(PartitionElected::outcome).collect::<Vec<_>>(), [expected]);
    }
    // Only broker 2 is in sync, and it is fenced. Broker 1 is asked where its log ends.
    let broker = BrokerId::new(2);
    let me = link.broker();
    let broker_epoch = fake.image().broker(broker).unwrap().broker_epoch;
    let state = fake.image().partition(tp).unwrap().clone();
    assert_eq!(state.leader(), Some(broker));
    let proposal = highwater_metadata::AlterPartition {
        partition: tp,
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        new_isr: vec![highwater_metadata::IsrMember { broker, broker_epoch: BrokerEpoch::NONE }],
        recovered: false,
        inherited_epoch: None,
    };
    fake.run(&NodeCommand::AlterPartitions { broker, broker_epoch, partitions: vec![proposal] }).unwrap();
    fake.run(&NodeCommand::FenceBroker { broker, broker_epoch, reason: None }).unwrap();
    assert_eq!(fake.image().partition(tp).unwrap().leader(), None);
    caught_up(&fake, &link).await;
    let report = async {
        let image = image_where(&link, |image| image.partition(tp).is_some_and(|state| state.unclean_asked())).await;
        let last_epoch = highwater_types::LeaderEpoch::FIRST;
        let end = highwater_metadata::PartitionLogEnd::new(tp, last_epoch, Offset::ZERO..Offset::new(3), Offset::ZERO);
        link.report_log_ends([end.read_in(image.partition(tp).unwrap().leader_epoch)]);
    };
    let (elected, ()) = tokio::join!(within(elect(true, 0, 30_000)), report);
    assert_eq!(elected.unwrap().into_inner().partitions[0].outcome(), ElectionOutcome::Elected);
    assert_eq!(link.image().partition(tp).unwrap().leader(), Some(me));
}

#[tokio::test]
async fn moves_of_replicas_are_planned_begun_listed_and_cancelled() {
    let (fake, link) = unfenced(1).await;
    fake.create_topic("t", &[1], &[]);
    fake.create_topic("u", &[1], &[]);
    fake.add_broker(2);
    caught_up(&fake, &link).await;
    let admin = admin(&link);
    let plan = within(admin.plan_reassignments(Request::new(PlanReassignmentsRequest::default()))).await;
    let moves = plan.unwrap().into_inner().moves;
    assert_eq!((moves.len(), &moves[0].replicas, &moves[0].target), (1, &vec![1], &vec![2]));

    let change = |target: Option<Vec<u32>>| {
        let target = target.map(|replicas| ReplicaAssignment { replicas });
        let partition = PartitionReassignment {
            topic_id: moves[0].topic_id.clone(),
            partition: 0,
            target,
            reason: moves[0].reason,
            planned_from: moves[0].replicas.clone(),
        };
        let request = ReassignPartitionsRequest { partitions: vec![partition], ..Default::default() };
        admin.reassign_partitions(Request::new(request))
    };
    let begun = within(change(Some(vec![2]))).await.unwrap().into_inner();
    assert_eq!(begun.partitions[0].error, None);
    caught_up(&fake, &link).await;
    let listed = within(admin.list_reassignments(Request::new(ListReassignmentsRequest {}))).await;
    let listed = listed.unwrap().into_inner().partitions;
    assert_eq!((listed.len(), &listed[0].topic), (1, &moves[0].topic));
    assert_eq!([&listed[0].replicas, &listed[0].adding, &listed[0].removing], [&vec![2, 1], &vec![2], &vec![1]]);
    assert_eq!(listed[0].reason(), highwater_proto::v1::MoveReason::Load, "the move has the reason of its plan");
    let outdated = within(change(Some(vec![1, 2]))).await.unwrap().into_inner().partitions[0].error.clone();
    assert_eq!(outdated.unwrap().error_code(), ErrorCode::Conflict, "the plan began with other replicas");

    let cancelled = within(change(None)).await.unwrap().into_inner();
    assert_eq!(cancelled.partitions[0].error, None);
    let name = format!("{}-0", moves[0].topic);
    for (target, expected) in
        [(None, ErrorCode::NoReassignmentInProgress), (Some(vec![1, 2]), ErrorCode::InvalidReplicationFactor)]
    {
        let rejected = within(change(target)).await.unwrap().into_inner().partitions[0].error.clone().unwrap();
        assert!(rejected.error_code() == expected && rejected.message.contains(&name), "{rejected:?}");
    }
    for (broker_id, expected) in [(2, ErrorCode::InvalidRequest), (9, ErrorCode::UnknownBroker)] {
        let rejected = within(admin.unregister_broker(Request::new(UnregisterBrokerRequest { broker_id }))).await;
        assert_eq!(code(&rejected.unwrap_err()), expected);
    }
}

#[tokio::test]
async fn any_broker_describes_the_data_dirs_of_all() {
    let (fake, one) = unfenced(1).await;
    fake.add_broker(7);
    caught_up(&fake, &one).await;
    let described = within(admin(&one).describe_log_dirs(Request::new(DescribeLogDirsRequest::default()))).await;
    let brokers = described.unwrap().into_inner().brokers;
    assert_eq!(brokers.iter().map(|broker| broker.broker_id).collect::<Vec<_>>(), [1, 7]);
    assert_eq!((brokers[0].dirs[0].path.as_str(), &brokers[0].error), ("/data-of-1", &None));
    assert!(brokers[1].error.as_ref().unwrap().retriable, "nobody listens there: {:?}", brokers[1].error);
    let unknown = DescribeLogDirsRequest { brokers: vec![99], ..Default::default() };
    let unknown = within(admin(&one).describe_log_dirs(Request::new(unknown))).await.unwrap().into_inner();
    assert_eq!(unknown.brokers[0].error.as_ref().unwrap().error_code(), ErrorCode::InvalidRequest);
}

#[tokio::test]
async fn a_request_to_move_a_log_goes_to_the_broker_that_has_it() {
    let (fake, one) = unfenced(1).await;
    fake.add_broker(7);
    caught_up(&fake, &one).await;
    let data_dir = "/data-of-1".to_owned();
    let request = MoveLogRequest { broker_id: 1, topic_id: vec![7; 16].into(), partition: 0, data_dir };
    let rejected = async |broker_id| {
        let request = MoveLogRequest { broker_id, ..request.clone() };
        within(admin(&one).move_log(Request::new(request))).await.unwrap_err()
    };
    assert!(rejected(1).await.message().contains("broker 1 has no /data-of-1"), "this broker itself responds");
    assert_eq!(code(&rejected(99).await), ErrorCode::UnknownBroker);
    assert!(code(&rejected(7).await).is_retriable(), "nobody listens there");
}

/// A client that stays with a broker without metadata would go on asking leaders that were replaced long ago.
#[tokio::test]
async fn watchers_are_sent_to_other_brokers_once_there_has_been_no_controller_for_longer_than_an_election() {
    let (fake, link) = unfenced(1).await;
    let service = MetadataService::new(link.clone(), open_access(), false);
    let mut updates = service.watch_metadata(Request::new(WatchMetadataRequest::default())).await.unwrap().into_inner();
    assert!(within(updates.next()).await.unwrap().is_ok());
    link.pretend_active(None);
    assert!(tokio::time::timeout(Duration::from_millis(500), updates.next()).await.is_err(), "an election takes time");
    link.pretend_active(Some(fake.endpoints[0].clone()));
    assert!(tokio::time::timeout(Duration::from_millis(2500), updates.next()).await.is_err(), "there is one again");
    // A session that reconnects would undo `pretend_active`.
    fake.set_active(None);
    let ended = within(updates.next()).await.unwrap().unwrap_err();
    assert_eq!(code(&ended), ErrorCode::ControllerNotAvailable);
    assert!(within(updates.next()).await.is_none(), "it is over");
}

#[tokio::test]
async fn a_command_to_a_paused_controller_ends_soon_after_another_one_is_active() {
    let (fake, link) = unfenced(2).await;
    fake.mute.send_replace(Some(0));
    let command = NodeCommand::ConfirmMetadata { broker: link.broker(), broker_epoch: link.broker_epoch() };
    let mut sent = Box::pin(link.execute(command.clone()));
    assert!(futures::poll!(&mut sent).is_pending());
    fake.set_active(Some(1));
    let error = sent.await.unwrap_err();
    assert!(error.code == ErrorCode::RequestTimedOut && error.message.contains("another one is active"), "{error}");
    within(link.execute(command)).await.unwrap();
}
