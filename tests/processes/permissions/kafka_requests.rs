//! The permissions that the requests of Kafka's protocol need. They are those that Kafka's own broker asks for.

use highwater_client::Operation::{
    self, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, IdempotentWrite, Read, Write,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request as KafkaRequest;

use super::table::{Request, Row};
use super::{GROUP, RETENTION_MS, Requirement, TRANSACTIONAL_ID, Target};
use crate::common::TOPIC;
use crate::kafka::{batch, fetch, name, produce_to};
use crate::kafka_share;
use crate::kafka_versions::{in_transaction, text};

/// The types of resources that have configs.
const TOPIC_CONFIGS: i8 = 2;
const BROKER_CONFIGS: i8 = 4;
const GROUP_CONFIGS: i8 = 32;

/// Creates a message with these fields. The others have their defaults.
macro_rules! message {
    ($type:ty { $($field:ident: $value:expr),* $(,)? }) => {{
        let mut message = <$type>::default();
        $(message.$field = $value;)*
        message
    }};
}

/// Returns a request that is sent on a connection of its own.
fn kafka<R>(version: i16, make: impl Fn(&Target) -> R + 'static) -> Request
where
    R: KafkaRequest + Send + Sync + 'static,
    R::Response: std::fmt::Debug,
{
    let api = format!("{:?}", ApiKey::try_from(R::KEY).expect("a known API"));
    let send = move |target: Target| -> futures::future::BoxFuture<'static, String> {
        let request = make(&target);
        Box::pin(async move { format!("{:?}", target.kafka().await.call(version, &request).await) })
    };
    Request { api, send: Box::new(send) }
}

fn group() -> GroupId {
    text(GROUP).into()
}

fn transactional_id() -> TransactionalId {
    text(TRANSACTIONAL_ID).into()
}

pub(super) fn rows() -> Vec<Row> {
    let parts = [records(), metadata(), topics(), configs(), offsets(), groups(), transactions(), cluster(), access()];
    parts.into_iter().flatten().chain(share_groups()).collect()
}

fn records() -> Vec<Row> {
    let produce = |target: &Target| produce_to(target.topic, target.index, -1, batch(0..1));
    let produce_by_id = move |target: &Target| {
        let mut request = produce(target);
        (request.topic_data[0].name, request.topic_data[0].topic_id) = (name(""), target.uuid());
        request.topic_data[0].partition_data[0].index = 0;
        request
    };
    let produce_in_transaction = |target: &Target| {
        let request = produce_to(target.topic, target.index, -1, in_transaction((4711, 0), 0, 0));
        request.with_transactional_id(Some(transactional_id()))
    };
    let fetch_by_name = |target: &Target| {
        let mut request = fetch(12, target.uuid(), 0, 0).with_session_epoch(-1);
        (request.topics[0].topic, request.topics[0].partitions[0].partition) = (name(target.topic), target.index);
        request
    };
    let list_offsets = |target: &Target| {
        use list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
        let partitions = vec![message!(ListOffsetsPartition { partition_index: target.index, timestamp: -1 })];
        let topic = message!(ListOffsetsTopic { name: name(target.topic), partitions: partitions });
        message!(ListOffsetsRequest { topics: vec![topic] })
    };
    let epoch_end = |target: &Target| {
        use offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
        let partitions = vec![message!(OffsetForLeaderPartition { partition: target.index })];
        let topic = message!(OffsetForLeaderTopic { topic: name(target.topic), partitions: partitions });
        message!(OffsetForLeaderEpochRequest { topics: vec![topic] })
    };
    let delete_records = |target: &Target| {
        use delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
        let partitions = vec![message!(DeleteRecordsPartition { partition_index: target.index })];
        let topic = message!(DeleteRecordsTopic { name: name(target.topic), partitions: partitions });
        message!(DeleteRecordsRequest { topics: vec![topic] })
    };
    vec![
        kafka(9, produce).needs(&[Requirement::topic(Write)]),
        kafka(13, produce_by_id).needs(&[Requirement::topic(Write)]),
        kafka(9, produce_in_transaction).needs(&[Requirement::transactional_id(Write), Requirement::topic(Write)]),
        kafka(12, fetch_by_name).needs(&[Requirement::topic(Read)]),
        kafka(13, |target| fetch(13, target.uuid(), 0, 0).with_session_epoch(-1)).needs(&[Requirement::topic(Read)]),
        kafka(7, list_offsets).needs(&[Requirement::topic(Describe)]),
        kafka(4, epoch_end).needs(&[Requirement::topic(Describe)]),
        kafka(2, delete_records).needs(&[Requirement::topic(Delete)]),
    ]
}

fn metadata() -> Vec<Row> {
    use metadata_request::MetadataRequestTopic;
    let describe = Requirement::topic(Describe);
    let of_topic = |topic| message!(MetadataRequest { topics: Some(vec![topic]) });
    let by_name = move |target: &Target| of_topic(message!(MetadataRequestTopic { name: Some(name(target.topic)) }));
    let by_id = move |target: &Target| of_topic(message!(MetadataRequestTopic { name: None, topic_id: target.uuid() }));
    let partitions = |target: &Target| {
        let topic = message!(describe_topic_partitions_request::TopicRequest { name: name(target.topic) });
        message!(DescribeTopicPartitionsRequest { topics: vec![topic] })
    };
    vec![
        kafka(12, by_name).needs(&[describe]),
        kafka(12, by_id).needs(&[describe]),
        kafka(12, |_| message!(MetadataRequest { topics: None })).shows(&[], describe, TOPIC),
        kafka(0, partitions).needs(&[describe]),
        kafka(0, |_| DescribeTopicPartitionsRequest::default()).shows(&[], describe, TOPIC),
        kafka(1, |_| DescribeClusterRequest::default()).needs(&[]),
        kafka(0, |_| ApiVersionsRequest::default()).needs(&[]),
        kafka(1, |_| SaslHandshakeRequest::default()).needs(&[]),
        kafka(1, |_| SaslAuthenticateRequest::default()).needs(&[]),
    ]
}

fn topics() -> Vec<Row> {
    use create_topics_request::{CreatableTopic, CreatableTopicConfig};
    let create = |topic: &str, partitions| {
        let config = message!(CreatableTopicConfig { name: text(RETENTION_MS.0), value: Some(text(RETENTION_MS.1)) });
        let topic = CreatableTopic::default().with_name(name(topic)).with_configs(vec![config]);
        let topics = vec![topic.with_num_partitions(partitions).with_replication_factor(1)];
        message!(CreateTopicsRequest { topics: topics, validate_only: true, timeout_ms: 30_000 })
    };
    let on_new_topic = |operation: Operation| Requirement(operation, highwater_client::ResourceType::Topic, "new");
    let delete =
        |target: &Target| message!(DeleteTopicsRequest { topic_names: vec![name(target.topic)], timeout_ms: 30_000 });
    let delete_by_id = |target: &Target| {
        let topic = message!(delete_topics_request::DeleteTopicState { name: None, topic_id: target.uuid() });
        message!(DeleteTopicsRequest { topics: vec![topic], timeout_ms: 30_000 })
    };
    let add_partitions = |target: &Target| {
        let topic = message!(create_partitions_request::CreatePartitionsTopic { name: name(target.topic), count: 0 });
        message!(CreatePartitionsRequest { topics: vec![topic], validate_only: true })
    };
    let create_new = move |_: &Target| create("new", 1);
    vec![
        // A request without partitions is invalid. The permission is checked before that.
        kafka(7, move |target| create(target.topic, 0)).needs(&[Requirement::topic(Create)]),
        kafka(3, add_partitions).needs(&[Requirement::topic(Alter)]),
        kafka(7, create_new).shows(&[on_new_topic(Create)], on_new_topic(DescribeConfigs), RETENTION_MS.1),
        kafka(7, create_new).shows(
            &[Requirement::cluster(Create)],
            on_new_topic(DescribeConfigs),
            "config_error_code: 0",
        ),
        kafka(5, delete).needs(&[Requirement::topic(Delete)]),
        kafka(6, delete_by_id).needs(&[Requirement::topic(Delete)]),
        kafka(5, delete).allowed_by(Requirement::cluster(Operation::All)),
    ]
}

fn configs() -> Vec<Row> {
    let list = || kafka(1, |_| ListConfigResourcesRequest::default());
    let on_cluster = [Requirement::cluster(DescribeConfigs)];
    let mut rows = vec![list().needs(&on_cluster), list().shows(&on_cluster, Requirement::topic(Describe), TOPIC)];
    let on_topic: fn(Operation) -> Requirement = Requirement::topic;
    let kinds =
        [(TOPIC_CONFIGS, on_topic), (BROKER_CONFIGS, Requirement::cluster), (GROUP_CONFIGS, Requirement::group)];
    for (kind, permission) in kinds {
        let resource = move |target: &Target| match kind {
            TOPIC_CONFIGS => text(target.topic),
            GROUP_CONFIGS => text(GROUP),
            _ => text("1"),
        };
        let describe = move |target: &Target| {
            use describe_configs_request::DescribeConfigsResource;
            let one = message!(DescribeConfigsResource { resource_type: kind, resource_name: resource(target) });
            message!(DescribeConfigsRequest { resources: vec![one] })
        };
        rows.push(kafka(4, describe).needs(&[permission(DescribeConfigs)]));
        // The requests have a valid config, an unknown one, and none.
        for keys in [&[RETENTION_MS.0][..], &["no.such.config"], &[]] {
            let replace = move |target: &Target| {
                use alter_configs_request::{AlterConfigsResource, AlterableConfig};
                let config = |key: &&str| message!(AlterableConfig { name: text(key), value: Some(text("1000")) });
                let one = message!(AlterConfigsResource { resource_type: kind, resource_name: resource(target) });
                let resources = vec![one.with_configs(keys.iter().map(config).collect())];
                message!(AlterConfigsRequest { resources: resources, validate_only: true })
            };
            let change = move |target: &Target| {
                use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
                let config = |key: &&str| message!(AlterableConfig { name: text(key), value: Some(text("1000")) });
                let one = message!(AlterConfigsResource { resource_type: kind, resource_name: resource(target) });
                let resources = vec![one.with_configs(keys.iter().map(config).collect())];
                message!(IncrementalAlterConfigsRequest { resources: resources, validate_only: true })
            };
            rows.extend([kafka(2, replace), kafka(1, change)].map(|target| target.needs(&[permission(AlterConfigs)])));
        }
    }
    rows
}

fn offsets() -> Vec<Row> {
    use offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics};
    let commit = |target: &Target| {
        use offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
        let partitions = vec![message!(OffsetCommitRequestPartition { partition_index: target.index })];
        let topic = message!(OffsetCommitRequestTopic { name: name(target.topic), partitions: partitions });
        message!(OffsetCommitRequest { group_id: group(), topics: vec![topic] })
    };
    let fetch = |target: &Target| {
        let topic =
            message!(OffsetFetchRequestTopic { name: name(target.topic), partition_indexes: vec![target.index] });
        message!(OffsetFetchRequest { group_id: group(), topics: Some(vec![topic]) })
    };
    let fetch_of_groups = |target: &Target| {
        let topic =
            message!(OffsetFetchRequestTopics { name: name(target.topic), partition_indexes: vec![target.index] });
        let of_group = message!(OffsetFetchRequestGroup { group_id: group(), topics: Some(vec![topic]) });
        message!(OffsetFetchRequest { groups: vec![of_group] })
    };
    let fetch_all = |_: &Target| message!(OffsetFetchRequest { group_id: group(), topics: None });
    let delete = |target: &Target| {
        use offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
        let partitions = vec![message!(OffsetDeleteRequestPartition { partition_index: target.index })];
        let topic = message!(OffsetDeleteRequestTopic { name: name(target.topic), partitions: partitions });
        message!(OffsetDeleteRequest { group_id: group(), topics: vec![topic] })
    };
    vec![
        kafka(8, commit).needs(&[Requirement::group(Read), Requirement::topic(Read)]),
        kafka(7, fetch).needs(&[Requirement::group(Describe), Requirement::topic(Describe)]),
        kafka(8, fetch_of_groups).needs(&[Requirement::group(Describe), Requirement::topic(Describe)]),
        kafka(7, fetch_all).shows(&[Requirement::group(Describe)], Requirement::topic(Describe), TOPIC),
        kafka(0, delete).needs(&[Requirement::group(Delete), Requirement::topic(Read)]),
    ]
}

/// The requests of members name one that is not in the group. So they change nothing if they are allowed.
fn groups() -> Vec<Row> {
    let read = Requirement::group(Read);
    let describe = Requirement::group(Describe);
    let join = |_: &Target| {
        let protocol = message!(join_group_request::JoinGroupRequestProtocol { name: text("range") });
        let request = message!(JoinGroupRequest { group_id: group(), member_id: text("m"), protocols: vec![protocol] });
        request.with_protocol_type(text("consumer")).with_session_timeout_ms(30_000).with_rebalance_timeout_ms(30_000)
    };
    let heartbeat = |target: &Target| {
        let request = message!(ConsumerGroupHeartbeatRequest { group_id: group(), member_id: text("m") });
        request.with_member_epoch(5).with_subscribed_topic_names(Some(vec![name(target.topic)]))
    };
    vec![
        kafka(3, |_| message!(FindCoordinatorRequest { key: text(GROUP) })).needs(&[describe]),
        kafka(5, join).needs(&[read]),
        kafka(3, |_| message!(SyncGroupRequest { group_id: group(), member_id: text("m") })).needs(&[read]),
        kafka(3, |_| message!(HeartbeatRequest { group_id: group(), member_id: text("m") })).needs(&[read]),
        // The missing permission takes precedence over the missing member id.
        kafka(3, |_| message!(SyncGroupRequest { group_id: group() })).needs(&[read]),
        kafka(3, |_| message!(HeartbeatRequest { group_id: group() })).needs(&[read]),
        kafka(1, |_| message!(ConsumerGroupHeartbeatRequest { group_id: group() })).needs(&[read]),
        kafka(2, |_| message!(LeaveGroupRequest { group_id: group(), member_id: text("m") })).needs(&[read]),
        kafka(1, heartbeat).needs(&[read, Requirement::topic(Describe)]),
        kafka(5, |_| message!(DescribeGroupsRequest { groups: vec![group()] })).needs(&[describe]),
        kafka(1, |_| message!(ConsumerGroupDescribeRequest { group_ids: vec![group()] })).needs(&[describe]),
        kafka(4, |_| ListGroupsRequest::default()).shows(&[], describe, GROUP),
        kafka(4, |_| ListGroupsRequest::default()).shows(&[], Requirement::cluster(Describe), GROUP),
        kafka(2, |_| message!(DeleteGroupsRequest { groups_names: vec![group()] }))
            .needs(&[Requirement::group(Delete)]),
    ]
}

fn share_groups() -> Vec<Row> {
    const QUEUE: &str = "deliveries";
    let on_queue = |operation| Requirement(operation, highwater_client::ResourceType::Group, QUEUE);
    let read = on_queue(Read);
    let describe = on_queue(Describe);
    let read_topic = Requirement::topic(Read);
    let describe_topic = Requirement::topic(Describe);
    let acknowledge = |target: Target| -> futures::future::BoxFuture<'static, String> {
        Box::pin(async move {
            let mut kafka = target.kafka().await;
            kafka.call(1, &kafka_share::fetch(QUEUE, "m", 0, target.uuid()).with_max_records(0)).await;
            let request = kafka_share::acknowledge(QUEUE, "m", 1, target.uuid(), &[(0, 0, &[1])]);
            format!("{:?}", kafka.call(1, &request).await)
        })
    };
    let offsets = |target: &Target| kafka_share::describe_offsets(QUEUE, target.topic, target.index);
    let alter = |target: &Target| kafka_share::alter_offsets(QUEUE, target.topic, target.index, 0);
    let delete = |target: &Target| kafka_share::delete_offsets(QUEUE, target.topic);
    vec![
        // This creates the group. The rows behind it need that.
        kafka(0, alter).needs(&[read, read_topic]),
        kafka(1, |target| kafka_share::fetch(QUEUE, "m", 0, target.uuid())).needs(&[read, read_topic]),
        Request { api: "ShareAcknowledge".to_owned(), send: Box::new(acknowledge) }.needs(&[read, read_topic]),
        kafka(1, |target| kafka_share::heartbeat(QUEUE, "m", 5, &[target.topic])).needs(&[read, describe_topic]),
        kafka(1, |_| message!(ShareGroupDescribeRequest { group_ids: vec![text(QUEUE).into()] })).needs(&[describe]),
        kafka(0, offsets).needs(&[describe, describe_topic]),
        kafka(0, delete).needs(&[on_queue(Delete), read_topic]),
    ]
}

fn transactions() -> Vec<Row> {
    let write = Requirement::transactional_id(Write);
    let describe = Requirement::transactional_id(Describe);
    let init = |id| message!(InitProducerIdRequest { transactional_id: id, transaction_timeout_ms: 60_000 });
    let add_partitions = |target: &Target| {
        use add_partitions_to_txn_request::AddPartitionsToTxnTopic;
        let topic = message!(AddPartitionsToTxnTopic { name: name(target.topic), partitions: vec![target.index] });
        let request = message!(AddPartitionsToTxnRequest { v3_and_below_transactional_id: transactional_id() });
        request.with_v3_and_below_topics(vec![topic])
    };
    let add_offsets =
        |_: &Target| message!(AddOffsetsToTxnRequest { transactional_id: transactional_id(), group_id: group() });
    let commit = |target: &Target| {
        use txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic};
        let partitions = vec![message!(TxnOffsetCommitRequestPartition { partition_index: target.index })];
        let topics = vec![message!(TxnOffsetCommitRequestTopic { name: name(target.topic), partitions: partitions })];
        message!(TxnOffsetCommitRequest { transactional_id: transactional_id(), group_id: group(), topics: topics })
    };
    let producers = |target: &Target| {
        use describe_producers_request::TopicRequest;
        let topic = message!(TopicRequest { name: name(target.topic), partition_indexes: vec![target.index] });
        message!(DescribeProducersRequest { topics: vec![topic] })
    };
    let abort = |target: &Target| {
        use write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
        let topic =
            message!(WritableTxnMarkerTopic { name: name(target.topic), partition_indexes: vec![target.index] });
        message!(WriteTxnMarkersRequest { markers: vec![message!(WritableTxnMarker { topics: vec![topic] })] })
    };
    let describe_one =
        |_: &Target| message!(DescribeTransactionsRequest { transactional_ids: vec![transactional_id()] });
    vec![
        kafka(3, |_| message!(FindCoordinatorRequest { key: text(TRANSACTIONAL_ID), key_type: 1 })).needs(&[describe]),
        kafka(4, move |_| init(None)).needs(&[Requirement::cluster(IdempotentWrite)]),
        // The permission to write to any topic is enough, too (KIP-679).
        kafka(4, move |_| init(None)).allowed_by(Requirement::topic(Write)),
        kafka(4, move |_| init(Some(transactional_id()))).needs(&[write]),
        kafka(3, add_partitions).needs(&[write, Requirement::topic(Write)]),
        kafka(3, add_offsets).needs(&[write, Requirement::group(Read)]),
        kafka(3, commit).needs(&[write, Requirement::group(Read), Requirement::topic(Read)]),
        kafka(3, |_| message!(EndTxnRequest { transactional_id: transactional_id() })).needs(&[write]),
        kafka(0, producers).needs(&[Requirement::topic(Read)]),
        kafka(0, describe_one).needs(&[describe]),
        kafka(0, |_| ListTransactionsRequest::default()).shows(&[], describe, TRANSACTIONAL_ID),
        kafka(1, abort).needs(&[Requirement::cluster(Alter)]),
    ]
}

fn cluster() -> Vec<Row> {
    let alter = Requirement::cluster(Alter);
    let describe = Requirement::cluster(Describe);
    let elect = |target: &Target| {
        use elect_leaders_request::TopicPartitions;
        let topic = message!(TopicPartitions { topic: name(target.topic), partitions: vec![target.index] });
        message!(ElectLeadersRequest { topic_partitions: Some(vec![topic]) })
    };
    let reassign = |target: &Target| {
        use alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
        let partitions = vec![message!(ReassignablePartition { partition_index: target.index, replicas: None })];
        let topic = message!(ReassignableTopic { name: name(target.topic), partitions: partitions });
        message!(AlterPartitionReassignmentsRequest { topics: vec![topic] })
    };
    let move_log = |target: &Target| {
        use alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
        let topic = message!(AlterReplicaLogDirTopic { name: name(target.topic), partitions: vec![target.index] });
        let dir = message!(AlterReplicaLogDir { path: text("/nowhere"), topics: vec![topic] });
        message!(AlterReplicaLogDirsRequest { dirs: vec![dir] })
    };
    vec![
        kafka(0, elect).needs(&[alter]),
        kafka(2, elect).needs(&[alter]),
        kafka(0, reassign).needs(&[alter]),
        kafka(0, |_| ListPartitionReassignmentsRequest::default()).needs(&[describe]),
        kafka(2, move_log).needs(&[alter]),
        kafka(4, |_| DescribeLogDirsRequest::default()).needs(&[describe]),
        kafka(1, |_| DescribeQuorumRequest::default()).needs(&[describe]),
        kafka(0, |_| message!(UnregisterBrokerRequest { broker_id: 99.into() })).needs(&[alter]),
    ]
}

fn access() -> Vec<Row> {
    // These are the numbers of ANY, TOPIC, LITERAL, READ and ALLOW.
    let any = 1;
    let topic = 2;
    let literal = 3;
    let read = 3;
    let allow = 3;
    let alter = Requirement::cluster(Alter);
    let describe = Requirement::cluster(Describe);
    let describe_acls = move |_: &Target| {
        let request = message!(DescribeAclsRequest { resource_type_filter: any, pattern_type_filter: any });
        request.with_principal_filter(None).with_operation(any).with_permission_type(any)
    };
    let create_acl = move |_: &Target| {
        let acl = message!(create_acls_request::AclCreation { resource_type: topic, resource_name: text("other") });
        let acl = acl.with_resource_pattern_type(literal).with_principal(text("User:bob")).with_host(text("*"));
        message!(CreateAclsRequest { creations: vec![acl.with_operation(read).with_permission_type(allow)] })
    };
    let delete_acls = move |_: &Target| {
        use delete_acls_request::DeleteAclsFilter;
        let filter = message!(DeleteAclsFilter { resource_type_filter: any, pattern_type_filter: any });
        let filter = filter.with_principal_filter(Some(text("User:bob"))).with_operation(any);
        message!(DeleteAclsRequest { filters: vec![filter.with_permission_type(any)] })
    };
    let delete_user = |_: &Target| {
        use alter_user_scram_credentials_request::ScramCredentialDeletion;
        let deletion = message!(ScramCredentialDeletion { name: text("bob"), mechanism: 1 });
        message!(AlterUserScramCredentialsRequest { deletions: vec![deletion] })
    };
    let alter_quotas = |_: &Target| {
        use alter_client_quotas_request::{EntityData, EntryData};
        let user = message!(EntityData { entity_type: text("user"), entity_name: Some(text("bob")) });
        message!(AlterClientQuotasRequest { entries: vec![message!(EntryData { entity: vec![user] })] })
    };
    vec![
        kafka(3, describe_acls).needs(&[describe]),
        kafka(3, create_acl).needs(&[alter]),
        kafka(3, delete_acls).needs(&[alter]),
        kafka(0, |_| DescribeUserScramCredentialsRequest::default()).needs(&[describe]),
        kafka(0, delete_user).needs(&[alter]),
        kafka(1, |_| DescribeClientQuotasRequest::default()).needs(&[Requirement::cluster(DescribeConfigs)]),
        kafka(1, alter_quotas).needs(&[Requirement::cluster(AlterConfigs)]),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn items_without_an_error_have_a_null_message() {
    let guarded = super::GuardedCluster::start("protocols = \"DEFAULT:SSL\"").await;
    guarded.add_acl(super::Permission::Allow, Requirement::cluster(super::Operation::Alter)).await;
    let mut kafka = guarded.target.kafka().await;
    let quorum = kafka.call(2, &DescribeQuorumRequest::default()).await;
    assert_eq!(quorum.topics[0].partitions[0].error_message, None);
    let any = delete_acls_request::DeleteAclsFilter::default().with_resource_type_filter(1).with_pattern_type_filter(1);
    let any = any.with_resource_name_filter(None).with_principal_filter(None).with_host_filter(None);
    let request = DeleteAclsRequest::default().with_filters(vec![any.with_operation(1).with_permission_type(1)]);
    assert_eq!(kafka.call(3, &request).await.filter_results[0].matching_acls[0].error_message, None);
}
