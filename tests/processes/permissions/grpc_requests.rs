//! The permissions that gRPC calls need. They are those of the same request in Kafka's protocol.

use std::fmt::Debug;

use futures::{Stream, StreamExt as _, stream};
use highwater_client::Operation::{
    Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, IdempotentWrite, Read, Write,
};
use highwater_client::ResourceType;
use highwater_proto::error_from_status;
use highwater_proto::v1::admin_client::AdminClient;
use highwater_proto::v1::backups_client::BackupsClient;
use highwater_proto::v1::cluster_configs_client::ClusterConfigsClient;
use highwater_proto::v1::coordinator_client::CoordinatorClient;
use highwater_proto::v1::data_client::DataClient;
use highwater_proto::v1::groups_client::GroupsClient;
use highwater_proto::v1::insight_client::InsightClient;
use highwater_proto::v1::metadata_client::MetadataClient;
use highwater_proto::v1::mirrors_client::MirrorsClient;
use highwater_proto::v1::queues_client::QueuesClient;
use highwater_proto::v1::records_client::RecordsClient;
use highwater_proto::v1::*;
use tonic::{Response, Status, Streaming};

use super::table::{Request, Row, call_until_ready};
use super::{GROUP, GROUP_WITH_MEMBERS, RETENTION_MS, Requirement, TRANSACTIONAL_ID, Target};
use crate::common::TOPIC;
use crate::kafka::batch;
use crate::kafka_versions::in_transaction;

/// Creates a message with these fields. The others have their defaults.
macro_rules! message {
    ($type:ident { $($field:ident: $value:expr),* $(,)? }) => {{
        #[allow(clippy::needless_update, reason = "some messages have no other fields")]
        let message = $type { $($field: $value,)* ..Default::default() };
        message
    }};
}

/// Creates a [`Request`] that calls a method. For a stream of responses, `first` returns the first one.
macro_rules! grpc {
    ($client:ident.$method:ident, |$target:ident| $request:expr $(, $first:ident)?) => {
        Request {
            api: stringify!($method).to_owned(),
            send: Box::new(|$target: Target| {
                Box::pin(async move {
                    let request = $request;
                    let response = $client::new($target.channel.clone()).$method(request)
                        .await.map(Response::into_inner);
                    $(let response = $first(response).await;)?
                    describe(response)
                })
            }),
        }
    };
}

async fn first<T>(responses: Result<Streaming<T>, Status>) -> Result<Option<T>, Status> {
    responses?.message().await
}

pub(super) fn describe(response: Result<impl Debug, Status>) -> String {
    format!("{:?}", response.map_err(|status| error_from_status(&status)))
}

/// Returns a stream that has one request and stays open.
fn only<T>(request: T) -> impl Stream<Item = T> {
    stream::iter([request]).chain(stream::pending())
}

fn partitions(target: &Target) -> Vec<TopicPartitions> {
    vec![TopicPartitions { topic_id: target.id(), partitions: vec![0] }]
}

pub(super) fn commit(target: &Target) -> CommitOffsetsRequest {
    let offsets = vec![message!(OffsetToCommit { topic_id: target.id() })];
    message!(CommitOffsetsRequest { group_id: GROUP.into(), offsets: offsets })
}

fn init_producer(id: &str) -> InitProducerIdRequest {
    message!(InitProducerIdRequest { transactional_id: id.into(), transaction_timeout_ms: 60_000, producer_id: -1 })
}

/// Starts a producer with the transactional id, as the super user.
pub(super) async fn new_producer(target: &Target) -> InitProducerIdResponse {
    let client = || CoordinatorClient::new(target.admin_channel.clone());
    call_until_ready(|| async { client().init_producer_id(init_producer(TRANSACTIONAL_ID)).await }).await
}

/// Returns a commit of a producer that exists. The commit of any other one fails before its topics are looked at.
async fn commit_in_transaction(target: &Target) -> CommitOffsetsInTransactionRequest {
    let InitProducerIdResponse { producer_id, producer_epoch } = new_producer(target).await;
    let CommitOffsetsRequest { group_id, offsets, .. } = commit(target);
    let request = message!(CommitOffsetsInTransactionRequest { transactional_id: TRANSACTIONAL_ID.into() });
    CommitOffsetsInTransactionRequest { producer_id, producer_epoch, group_id, offsets, ..request }
}

fn produce(target: &Target, transactional_id: &str) -> ProduceRequest {
    let records = if transactional_id.is_empty() { batch(0..1) } else { in_transaction((4711, 0), 0, 0) };
    let partitions = vec![ProducePartition { topic_id: target.id(), partition: 0, leader_epoch: -1, records }];
    message!(ProduceRequest {
        acks: Acks::All.into(),
        partitions: partitions,
        transactional_id: transactional_id.into()
    })
}

pub(super) fn fetch(target: &Target, offset: i64, wait_ms: u32) -> FetchRequest {
    let from = message!(FetchPartition { topic_id: target.id(), fetch_offset: offset });
    let partitions = vec![FetchPartition { leader_epoch: -1, last_fetched_epoch: -1, ..from }];
    message!(FetchRequest { partitions: partitions, max_wait_ms: wait_ms, min_bytes: 1 })
}

/// Returns a request with one record, whose value has this size.
pub(super) fn publish(target: &Target, bytes: usize) -> PublishRequest {
    let records = vec![message!(PublishRecord { value: Some(vec![b'7'; bytes].into()) })];
    message!(PublishRequest { topic: target.topic.into(), records: records })
}

fn subscribe(target: &Target) -> SubscribeRequest {
    let join = message!(SubscribeJoin {
        group_id: GROUP_WITH_MEMBERS.into(),
        credit: Some(0),
        topics: vec![target.topic.into()]
    });
    SubscribeRequest { request: Some(subscribe_request::Request::Join(join)) }
}

/// A share group that workers really join.
const QUEUE_WITH_WORKERS: &str = "packing";

fn work(target: &Target) -> WorkRequest {
    let join =
        message!(WorkJoin { group_id: QUEUE_WITH_WORKERS.into(), credit: Some(0), topics: vec![target.topic.into()] });
    WorkRequest { request: Some(work_request::Request::Join(join)) }
}

pub(super) fn rows() -> Vec<Row> {
    [records(), topics(), groups(), queues(), groups_at_any_broker(), transactions(), cluster()]
        .into_iter()
        .flatten()
        .collect()
}

#[rustfmt::skip]
fn records() -> Vec<Row> {
    let [write, read, describe_topic] = [Write, Read, Describe].map(Requirement::topic);
    vec![
        grpc!(DataClient.produce, |target| only(produce(&target, "")), first).needs(&[write]),
        grpc!(DataClient.produce, |target| only(produce(&target, TRANSACTIONAL_ID)), first)
            .needs(&[Requirement::transactional_id(Write), write]),
        grpc!(DataClient.fetch, |target| only(fetch(&target, 0, 1)), first).needs(&[read]),
        grpc!(DataClient.list_offsets, |target| {
            let at = Some(list_offsets_partition::At::Latest(true));
            let partition = message!(ListOffsetsPartition { topic_id: target.id(), at: at });
            message!(ListOffsetsRequest { partitions: vec![partition] })
        }).needs(&[describe_topic]),
        grpc!(DataClient.offsets_for_leader_epoch, |target| {
            OffsetsForLeaderEpochRequest { partitions: vec![message!(EpochOfPartition { topic_id: target.id() })] }
        }).needs(&[describe_topic]),
        grpc!(RecordsClient.publish, |target| publish(&target, 1)).needs(&[write]),
        grpc!(RecordsClient.publish_stream, |target| only(publish(&target, 1)), first).needs(&[write]),
        grpc!(RecordsClient.get_publish_token, |target| {
            message!(GetPublishTokenRequest { topic: target.topic.into() })
        }).needs(&[write]),
        grpc!(RecordsClient.get_publisher, |target| {
            GetPublisherRequest { topic: target.topic.into(), publisher_id: "shop".into() }
        }).needs(&[write]),
        grpc!(RecordsClient.read, |target| message!(ReadRequest { topic: target.topic.into() }), first).needs(&[read]),
        grpc!(RecordsClient.subscribe, |target| only(subscribe(&target)), first)
            .needs(&[Requirement(Read, ResourceType::Group, GROUP_WITH_MEMBERS), read]),
        grpc!(RecordsClient.work, |target| stream::iter([work(&target)]), first)
            .needs(&[Requirement(Read, ResourceType::Group, QUEUE_WITH_WORKERS), read]),
    ]
}

#[rustfmt::skip]
fn topics() -> Vec<Row> {
    let [describe_topic, see_configs, delete, alter] =
        [Describe, DescribeConfigs, Delete, Alter].map(Requirement::topic);
    let get = || grpc!(MetadataClient.get_metadata, |target| GetMetadataRequest { topics: vec![target.topic.into()] });
    let watch =
        || grpc!(
            MetadataClient.watch_metadata, |target| WatchMetadataRequest { topics: vec![target.topic.into()] }, first
        );
    let add_partitions = || grpc!(AdminClient.alter_topic, |target| {
        message!(AlterTopicRequest { name: target.topic.into(), partitions: 2, validate_only: true })
    });
    vec![
        get().needs(&[describe_topic]),
        get().shows(&[describe_topic], see_configs, RETENTION_MS.1),
        watch().needs(&[describe_topic]),
        watch().shows(&[describe_topic], see_configs, RETENTION_MS.1),
        grpc!(MetadataClient.get_metadata, |target| GetMetadataRequest::default()).shows(&[], describe_topic, TOPIC),
        grpc!(AdminClient.create_topic, |target| message!(CreateTopicRequest { name: target.topic.into() }))
            .needs(&[Requirement::topic(Create)]),
        grpc!(AdminClient.delete_topic, |target| message!(DeleteTopicRequest { name: target.topic.into() }))
            .needs(&[delete]),
        grpc!(AdminClient.delete_topic, |target| message!(DeleteTopicRequest { topic_id: target.id() }))
            .needs(&[delete]),
        grpc!(AdminClient.delete_records, |target| message!(DeleteRecordsRequest { topic_id: target.id() }))
            .needs(&[delete]),
        add_partitions().needs(&[alter]),
        add_partitions().shows(&[alter], see_configs, RETENTION_MS.1),
        grpc!(AdminClient.alter_topic, |target| {
            let unset = vec![RETENTION_MS.0.into()];
            message!(AlterTopicRequest { name: target.topic.into(), unset_configs: unset, validate_only: true })
        }).needs(&[Requirement::topic(AlterConfigs)]),
        grpc!(AdminClient.describe_topic_configs, |target| DescribeTopicConfigsRequest { name: target.topic.into() })
            .needs(&[see_configs]),
        grpc!(AdminClient.describe_partitions, |target| message!(DescribePartitionsRequest { topic_id: target.id() }))
            .needs(&[describe_topic]),
    ]
}

#[rustfmt::skip]
fn groups() -> Vec<Row> {
    let [read, describe_group, delete] = [Read, Describe, Delete].map(Requirement::group);
    let lag = || grpc!(
        CoordinatorClient.describe_group_lag, |target| DescribeGroupLagRequest { group_id: GROUP.into() }
    );
    vec![
        grpc!(CoordinatorClient.find_coordinator, |target| {
            FindCoordinatorRequest { kind: CoordinatorKind::Group.into(), key: GROUP.into() }
        }).needs(&[describe_group]),
        grpc!(CoordinatorClient.group_heartbeat, |target| {
            let subscription = Some(message!(GroupSubscription { topics: vec![target.topic.into()] }));
            let request = message!(GroupHeartbeatRequest { group_id: GROUP.into(), member_id: "m".into() });
            GroupHeartbeatRequest { member_epoch: 5, subscription, ..request }
        }).needs(&[read, Requirement::topic(Describe)]),
        grpc!(CoordinatorClient.commit_offsets, |target| commit(&target)).needs(&[read, Requirement::topic(Read)]),
        grpc!(CoordinatorClient.fetch_offsets, |target| {
            message!(FetchOffsetsRequest { group_id: GROUP.into(), partitions: partitions(&target) })
        }).needs(&[describe_group, Requirement::topic(Describe)]),
        grpc!(CoordinatorClient.delete_offsets, |target| {
            DeleteOffsetsRequest { group_id: GROUP.into(), partitions: partitions(&target) }
        }).needs(&[delete, Requirement::topic(Read)]),
        grpc!(CoordinatorClient.list_groups, |target| ListGroupsRequest {}).shows(&[], describe_group, GROUP),
        grpc!(CoordinatorClient.describe_group, |target| DescribeGroupRequest { group_id: GROUP.into() })
            .needs(&[describe_group]),
        lag().needs(&[describe_group]),
        lag().shows(&[describe_group], Requirement::topic(Describe), "PartitionLag"),
        grpc!(CoordinatorClient.remove_group_member, |target| {
            message!(RemoveGroupMemberRequest { group_id: GROUP.into(), instance_id: "i".into() })
        }).needs(&[read]),
        grpc!(CoordinatorClient.delete_group, |target| DeleteGroupRequest { group_id: GROUP.into() }).needs(&[delete]),
    ]
}

#[rustfmt::skip]
fn queues() -> Vec<Row> {
    const QUEUE: &str = "invoices";
    let on_queue = |operation| Requirement(operation, ResourceType::Group, QUEUE);
    let reading = [on_queue(Read), Requirement::topic(Read)];
    fn open() -> ShareRequest {
        message!(ShareRequest {
            open: Some(message!(OpenShareSession { group_id: QUEUE.into(), member_id: "m".into() }))
        })
    }
    vec![
        grpc!(QueuesClient.share_heartbeat, |target| {
            let subscription = Some(message!(GroupSubscription { topics: vec![target.topic.into()] }));
            let request = message!(GroupHeartbeatRequest { group_id: QUEUE.into(), member_id: "m".into() });
            GroupHeartbeatRequest { member_epoch: 5, subscription, ..request }
        }).needs(&[on_queue(Read), Requirement::topic(Describe)]),
        grpc!(QueuesClient.share_fetch, |target| {
            let partitions = vec![message!(SharePartitionToFetch { topic_id: target.id() })];
            only(ShareRequest {
                fetch: Some(message!(AcquireRecords { partitions: partitions, max_records: 1 })), ..open()
            })
        }, first).needs(&reading),
        grpc!(QueuesClient.share_fetch, |target| {
            let ranges = vec![message!(AcknowledgedRange { r#type: AcknowledgeType::Accept.into() })];
            let acknowledgements = vec![message!(PartitionAcknowledgements { topic_id: target.id(), ranges: ranges })];
            only(ShareRequest { acknowledgements, ..open() })
        }, first).needs(&reading),
        grpc!(QueuesClient.reset_queue_offsets, |target| {
            ResetQueueOffsetsRequest {
                group_id: QUEUE.into(), offsets: vec![message!(QueueOffset { topic_id: target.id() })]
            }
        }).needs(&reading),
        grpc!(QueuesClient.redrive, |target| message!(RedriveRequest { group_id: QUEUE.into(), topic_id: target.id() }))
            .needs(&reading),
        grpc!(QueuesClient.intervene, |target| {
            message!(InterveneRequest {
                group_id: QUEUE.into(), topic_id: target.id(), r#type: AcknowledgeType::Reject.into()
            })
        }).needs(&reading),
        grpc!(QueuesClient.describe_queue, |target| DescribeQueueRequest { group_id: GROUP.into() })
            .needs(&[Requirement::group(Describe)]),
        grpc!(QueuesClient.delete_queue_offsets, |target| {
            DeleteQueueOffsetsRequest { group_id: GROUP.into(), topic_ids: vec![target.id()] }
        }).needs(&[Requirement::group(Delete), Requirement::topic(Read)]),
        grpc!(QueuesClient.describe_group_configs, |target| DescribeGroupConfigsRequest { group_id: GROUP.into() })
            .needs(&[Requirement::group(DescribeConfigs)]),
        grpc!(QueuesClient.alter_group_configs, |target| message!(AlterGroupConfigsRequest { group_id: GROUP.into() }))
            .needs(&[Requirement::group(AlterConfigs)]),
        grpc!(QueuesClient.alter_group_configs, |target| {
            let set = [("errors.deadletterqueue.topic.name".to_owned(), "dlq.billing".to_owned())].into();
            message!(AlterGroupConfigsRequest { group_id: GROUP.into(), set: set })
        }).needs(&[Requirement::group(AlterConfigs), Requirement(Write, ResourceType::Topic, "dlq.billing")]),
    ]
}

#[rustfmt::skip]
fn groups_at_any_broker() -> Vec<Row> {
    let [describe_group, read, delete] = [Describe, Read, Delete].map(Requirement::group);
    let describe_configs = Requirement::group(DescribeConfigs);
    let list = || grpc!(GroupsClient.list_groups, |target| ListGroupsRequest {});
    let get_group = || grpc!(GroupsClient.get_group, |target| GetGroupRequest { group_id: GROUP.into() });
    vec![
        list().shows(&[], describe_group, GROUP),
        list().shows(&[], read, GROUP),
        get_group().needs(&[describe_group]),
        get_group().shows(&[describe_group], Requirement::topic(Describe), "GroupProgress"),
        grpc!(GroupsClient.reset_offsets, |target| {
            let to = Some(ReadStart { at: Some(read_start::At::Earliest(true)) });
            message!(ResetOffsetsRequest { group_id: GROUP.into(), topic: target.topic.into(), to: to, dry_run: true })
        }).needs(&[read, Requirement::topic(Read)]),
        grpc!(GroupsClient.delete_group, |target| DeleteGroupRequest { group_id: GROUP.into() }).needs(&[delete]),
        // This request is invalid. The tests of `crates/server` check the further permissions that a new queue needs.
        grpc!(GroupsClient.create_queue, |target| {
            let configs = [("share.auto.offset.reset".to_owned(), "latest".to_owned())].into();
            message!(CreateQueueRequest { group_id: GROUP.into(), topics: vec![target.topic.into()], configs: configs })
        }).needs(&[read, describe_configs, Requirement::topic(Read)]),
        grpc!(GroupsClient.get_queue, |target| GetQueueRequest { group_id: GROUP.into() }).needs(&[describe_group]),
        grpc!(GroupsClient.redrive_queue, |target| message!(RedriveQueueRequest { group_id: GROUP.into() }))
            .needs(&[read, describe_configs]),
        grpc!(GroupsClient.delete_queue, |target| DeleteQueueRequest { group_id: GROUP.into() })
            .needs(&[delete, Requirement::group(AlterConfigs)]),
    ]
}

#[rustfmt::skip]
fn transactions() -> Vec<Row> {
    let [write, describe_id] = [Write, Describe].map(Requirement::transactional_id);
    let init_idempotent = || grpc!(CoordinatorClient.init_producer_id, |target| init_producer(""));
    vec![
        grpc!(CoordinatorClient.find_coordinator, |target| {
            FindCoordinatorRequest { kind: CoordinatorKind::Transaction.into(), key: TRANSACTIONAL_ID.into() }
        }).needs(&[describe_id]),
        init_idempotent().needs(&[Requirement::cluster(IdempotentWrite)]),
        init_idempotent().allowed_by(Requirement::topic(Write)),
        grpc!(CoordinatorClient.init_producer_id, |target| init_producer(TRANSACTIONAL_ID)).needs(&[write]),
        grpc!(CoordinatorClient.add_partitions_to_transaction, |target| {
            let id = TRANSACTIONAL_ID.into();
            message!(AddPartitionsToTransactionRequest { transactional_id: id, partitions: partitions(&target) })
        }).needs(&[write, Requirement::topic(Write)]),
        grpc!(CoordinatorClient.add_partitions_to_transaction, |target| {
            let id = TRANSACTIONAL_ID.into();
            message!(AddPartitionsToTransactionRequest { transactional_id: id, group_id: GROUP.into() })
        }).needs(&[write, Requirement::group(Read)]),
        grpc!(CoordinatorClient.commit_offsets_in_transaction, |target| commit_in_transaction(&target).await)
            .needs(&[write, Requirement::group(Read), Requirement::topic(Read)]),
        grpc!(CoordinatorClient.end_transaction, |target| {
            message!(EndTransactionRequest { transactional_id: TRANSACTIONAL_ID.into() })
        }).needs(&[write]),
        grpc!(CoordinatorClient.list_transactions, |target| ListTransactionsRequest {})
            .shows(&[], describe_id, TRANSACTIONAL_ID),
        grpc!(CoordinatorClient.describe_transaction, |target| {
            DescribeTransactionRequest { transactional_id: TRANSACTIONAL_ID.into() }
        }).needs(&[describe_id]),
        grpc!(
            CoordinatorClient.describe_producers, |target| message!(DescribeProducersRequest { topic_id: target.id() })
        )
            .needs(&[Requirement::topic(Read)]),
        grpc!(CoordinatorClient.abort_hanging_transaction, |target| {
            message!(AbortHangingTransactionRequest { topic_id: target.id() })
        }).needs(&[Requirement::cluster(Alter)]),
    ]
}

#[rustfmt::skip]
fn cluster() -> Vec<Row> {
    let describing = [
        grpc!(AdminClient.check_cluster, |target| CheckClusterRequest {}),
        grpc!(AdminClient.list_reassignments, |target| ListReassignmentsRequest {}),
        grpc!(AdminClient.plan_reassignments, |target| PlanReassignmentsRequest::default()),
        grpc!(AdminClient.describe_log_dirs, |target| DescribeLogDirsRequest::default()),
        grpc!(AdminClient.describe_acls, |target| DescribeAclsRequest { filter: Some(AclFilter::default()) }),
        grpc!(AdminClient.describe_users, |target| DescribeUsersRequest {}),
        grpc!(InsightClient.explain, |target| {
            ExplainRequest { subject: Some(explain_request::Subject::Broker(99)) }
        }),
        grpc!(InsightClient.list_events, |target| ListEventsRequest::default()),
        grpc!(InsightClient.describe_activity, |target| DescribeActivityRequest {}),
        grpc!(InsightClient.check_stop, |target| CheckStopRequest { broker_id: 99 }),
        grpc!(MirrorsClient.describe_mirrors, |target| DescribeMirrorsRequest::default()),
    ];
    let altering = [
        grpc!(AdminClient.elect_leaders, |target| ElectLeadersRequest::default()),
        grpc!(AdminClient.reassign_partitions, |target| ReassignPartitionsRequest::default()),
        grpc!(AdminClient.set_broker_drained, |target| SetBrokerDrainedRequest { broker_id: 1, drained: false }),
        grpc!(AdminClient.set_data_dir_cordoned, |target| message!(SetDataDirCordonedRequest { broker_id: 99 })),
        grpc!(AdminClient.finalize_upgrade, |target| FinalizeUpgradeRequest::default()),
        grpc!(AdminClient.unregister_broker, |target| UnregisterBrokerRequest { broker_id: 99 }),
        grpc!(AdminClient.move_log, |target| message!(MoveLogRequest { broker_id: 99, topic_id: target.id() })),
        grpc!(AdminClient.add_controller, |target| {
            // The controller 1 exists at another address, so nothing changes.
            AddControllerRequest { controller_id: 1, endpoint: Some(Endpoint { host: "127.0.0.1".into(), port: 1 }) }
        }),
        grpc!(AdminClient.remove_controller, |target| RemoveControllerRequest { controller_id: 99 }),
        grpc!(AdminClient.create_acls, |target| CreateAclsRequest::default()),
        grpc!(AdminClient.delete_acls, |target| DeleteAclsRequest::default()),
        grpc!(AdminClient.alter_users, |target| AlterUsersRequest::default()),
        grpc!(BackupsClient.list_backups, |target| ListBackupsRequest::default()),
        grpc!(BackupsClient.restore_topic, |target| RestoreTopicRequest::default()),
        grpc!(BackupsClient.restore_groups, |target| RestoreGroupsRequest::default()),
        grpc!(BackupsClient.restore_access, |target| RestoreAccessRequest::default()),
        grpc!(BackupsClient.take_over, |target| TakeOverRequest::default()),
        grpc!(BackupsClient.flush_uploads, |target| FlushUploadsRequest::default()),
        grpc!(BackupsClient.resume_deletion, |target| ResumeDeletionRequest {}),
        grpc!(MirrorsClient.create_mirror, |target| CreateMirrorRequest::default()),
        grpc!(MirrorsClient.alter_mirror, |target| AlterMirrorRequest::default()),
        grpc!(MirrorsClient.set_mirror_rate, |target| SetMirrorRateRequest::default()),
        grpc!(MirrorsClient.cut_over_mirror, |target| CutOverMirrorRequest::default()),
        grpc!(MirrorsClient.fail_over_mirror, |target| FailOverMirrorRequest::default()),
        grpc!(MirrorsClient.restart_mirror, |target| RestartMirrorRequest::default()),
        grpc!(MirrorsClient.delete_mirror, |target| DeleteMirrorRequest::default()),
        grpc!(MirrorsClient.describe_source_acls, |target| DescribeSourceAclsRequest::default()),
        grpc!(MirrorsClient.verify_mirror_partition, |target| VerifyMirrorPartitionRequest::default()),
        grpc!(MirrorsClient.verify_mirror_groups, |target| VerifyMirrorGroupsRequest::default()),
    ];
    let mut rows = vec![
        grpc!(AdminClient.describe_cluster, |target| DescribeClusterRequest {})
            .shows(&[], Requirement::cluster(Describe), "ControllerInfo"),
        grpc!(ClusterConfigsClient.describe_cluster_configs, |target| DescribeClusterConfigsRequest {})
            .needs(&[Requirement::cluster(DescribeConfigs)]),
        grpc!(ClusterConfigsClient.alter_cluster_configs, |target| AlterClusterConfigsRequest::default())
            .needs(&[Requirement::cluster(AlterConfigs)]),
        grpc!(AdminClient.describe_quotas, |target| DescribeQuotasRequest {})
            .needs(&[Requirement::cluster(DescribeConfigs)]),
        grpc!(AdminClient.alter_quotas, |target| AlterQuotasRequest::default())
            .needs(&[Requirement::cluster(AlterConfigs)]),
    ];
    rows.extend(describing.map(|request| request.needs(&[Requirement::cluster(Describe)])));
    rows.extend(altering.map(|request| request.needs(&[Requirement::cluster(Alter)])));
    rows
}
