//! Tests of access control, with complete brokers.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_broker::requests::{Caller, InitTransactionalProducer};
use highwater_diagnostics::ClientErrorKind;
use highwater_metadata::{AdminCommand, CredentialChange};
use highwater_proto::relay;
use highwater_proto::v1::coordinator_client::CoordinatorClient;
use highwater_proto::v1::insight_client::InsightClient;
use highwater_proto::v1::records_client::RecordsClient;
use highwater_proto::v1::{self, CoordinatorKind};
use highwater_security::{
    Acl, ClientIdentity, Operation, PatternType, Permission, Principal, Relay, ResourceType, ScramCredential,
    ScramMechanism,
};
use highwater_storage::sim::SimDisk;
use highwater_types::{ErrorCode, TopicPartition};
use tonic::transport::Channel;

use super::coordinator::{ask_until_ready, coordinator};
use super::harness::{eventually, soon};
use super::whole::{Node, start_with_config};
use crate::tests::link::fake::Fake;

/// Starts the only broker of a cluster with access control.
pub(super) async fn start_secured(fake: &Fake) -> Node {
    let secure = |config: &mut highwater_broker::BrokerConfig| {
        config.settings.internal_topics_replication_factor = 1;
        config.security.super_users = vec![Principal::user("admin")];
    };
    start_with_config(fake, 1, SimDisk::new(1), secure).await
}

/// Allows clients that have not authenticated to do something. Returns once the broker knows that.
pub(super) async fn allow(fake: &Fake, node: &Node, operation: Operation, resource_type: ResourceType, name: &str) {
    allow_user(fake, node, Principal::anonymous(), (operation, resource_type, name)).await;
}

/// Allows a user to do something. Returns once the broker knows that.
pub(super) async fn allow_user(
    fake: &Fake,
    node: &Node,
    principal: Principal,
    (operation, resource_type, name): (Operation, ResourceType, &str),
) {
    let acl = Acl {
        resource_type,
        name: name.to_owned(),
        pattern_type: PatternType::Literal,
        principal,
        host: "*".to_owned(),
        operation,
        permission: Permission::Allow,
    };
    fake.run(&AdminCommand::CreateAcls { acls: vec![acl.clone()] }).unwrap();
    eventually(|| node.handle.api().partitions.image().access.acls.contains(&acl)).await;
}

pub(super) fn identity(user: &str) -> ClientIdentity {
    ClientIdentity { principal: Principal::user(user), address: None }
}

/// Returns a request that the gateway sends for `user`.
pub(super) fn on_behalf_of<T>(user: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().as_mut().insert(relay::HEADER, relay::encode(Relay::Gateway, &identity(user)));
    request
}

/// Joins group "g" with a subscription.
fn joining(topics: &[&str], topic_pattern: &str) -> v1::GroupHeartbeatRequest {
    let topics = topics.iter().map(|&topic| topic.to_owned()).collect();
    v1::GroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 60_000,
        subscription: Some(v1::GroupSubscription { topics, topic_pattern: topic_pattern.to_owned() }),
        owned: Some(v1::GroupAssignment::default()),
        ..Default::default()
    }
}

async fn beat(node: &Node, request: &v1::GroupHeartbeatRequest) -> Result<v1::GroupHeartbeatResponse, v1::Error> {
    ask_until_ready(|| async { coordinator(node).group_heartbeat(request.clone()).await }).await
}

/// Sends heartbeats until the member is assigned exactly these topics. Returns the next heartbeat.
async fn beat_until_assigned(
    node: &Node,
    mut request: v1::GroupHeartbeatRequest,
    topics: &[TopicPartition],
) -> v1::GroupHeartbeatRequest {
    let wanted: BTreeSet<Vec<u8>> = topics.iter().map(|tp| tp.topic.as_bytes().to_vec()).collect();
    soon(async {
        loop {
            let response = beat(node, &request).await.unwrap();
            let assignment = response.assignment.unwrap_or_default();
            let found: BTreeSet<Vec<u8>> = assignment.partitions.iter().map(|of| of.topic_id.to_vec()).collect();
            request.member_epoch = response.member_epoch;
            request.owned = Some(assignment);
            if found == wanted {
                return request;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
}

#[tokio::test]
async fn a_member_subscribes_only_to_topics_that_it_may_see() {
    let fake = Fake::start(1).await;
    let node = start_secured(&fake).await;
    let hidden = fake.create_topic("hidden", &[1], &[]);
    let seen = fake.create_topic("seen", &[1], &[]);
    let find = || v1::FindCoordinatorRequest { kind: CoordinatorKind::Group.into(), key: "g".into() };
    let rejected = soon(coordinator(&node).find_coordinator(find())).await.unwrap_err();
    assert_eq!(rejected.code(), tonic::Code::PermissionDenied);
    allow(&fake, &node, Operation::Read, ResourceType::Group, "g").await;
    allow(&fake, &node, Operation::Describe, ResourceType::Topic, "seen").await;
    ask_until_ready(|| async { coordinator(&node).find_coordinator(find()).await }).await.unwrap();

    let rejected = beat(&node, &joining(&["seen", "hidden"], "")).await.unwrap_err();
    assert_eq!(rejected.error_code(), ErrorCode::TopicNotAuthorized);
    let rejected = beat(&node, &joining(&["missing"], "")).await.unwrap_err();
    assert_eq!(rejected.error_code(), ErrorCode::TopicNotAuthorized, "the response does not tell which topics exist");
    let next = beat_until_assigned(&node, joining(&[], ".*"), &[seen]).await;
    allow(&fake, &node, Operation::Describe, ResourceType::Topic, "hidden").await;
    beat_until_assigned(&node, next, &[seen, hidden]).await;
    node.stop().await;
}

#[tokio::test]
async fn a_node_that_is_a_member_for_a_client_has_the_permissions_of_that_client() {
    let fake = Fake::start(1).await;
    let node = start_secured(&fake).await;
    fake.create_topic("t", &[1], &[]);
    let as_node = || CoordinatorClient::new(node.channel_of_node());
    let find = || v1::FindCoordinatorRequest { kind: CoordinatorKind::Group.into(), key: "g".into() };
    ask_until_ready(|| async { as_node().find_coordinator(find()).await }).await.unwrap();
    let join = async |channel: Channel, user| {
        let call = || async {
            CoordinatorClient::new(channel.clone()).group_heartbeat(on_behalf_of(user, joining(&["t"], ""))).await
        };
        ask_until_ready(call).await.map(drop).map_err(|error| error.error_code())
    };
    assert_eq!(join(node.channel_of_node(), "alice").await, Err(ErrorCode::GroupNotAuthorized));
    assert_eq!(join(node.channel_of_node(), "admin").await, Ok(()));
    assert_eq!(join(node.channel(), "admin").await, Err(ErrorCode::GroupNotAuthorized), "a client can't claim a user");
    node.stop().await;
}

#[tokio::test]
async fn a_publisher_needs_only_write_and_leaves_ids_for_other_users() {
    let fake = Fake::start(1).await;
    let configure = |config: &mut highwater_broker::BrokerConfig| {
        config.settings.internal_topics_replication_factor = 1;
        config.settings.transaction_topic_partitions = 1;
        config.limits.transactional_ids_per_coordinator_max = 4;
        config.security.super_users = vec![Principal::user("admin")];
    };
    let node = start_with_config(&fake, 1, SimDisk::new(1), configure).await;
    fake.create_topic("t", &[1], &[]);
    allow(&fake, &node, Operation::Write, ResourceType::Topic, "t").await;
    let publish = async |publisher_id: &str| {
        let (publisher_id, records) = (publisher_id.to_owned(), vec![v1::PublishRecord::default()]);
        let request =
            v1::PublishRequest { topic: "t".into(), publisher_id, sequence: 1, records, ..Default::default() };
        soon(RecordsClient::new(node.channel()).publish(request)).await
    };
    for id in ["a", "b", "c"] {
        publish(id).await.unwrap();
    }
    let rejected = publish("d").await.unwrap_err();
    assert!(rejected.message().contains("share of limits.transactional_ids_per_coordinator_max"), "{rejected}");

    let admin = Caller::local().acting_for(identity("admin"));
    let transactional_id = highwater_types::TransactionalId::new("other").unwrap();
    let init = InitTransactionalProducer { transactional_id, timeout_ms: 1000, current: None };
    soon(node.handle.api().coordinator.init_transactional_producer(&admin, init)).await.unwrap();
    node.stop().await;
}

#[tokio::test]
async fn a_grpc_client_is_not_told_the_name_of_a_similar_topic_that_it_may_not_see() {
    let fake = Fake::start(1).await;
    let node = start_secured(&fake).await;
    fake.create_topic("salaries", &[1], &[]);
    allow(&fake, &node, Operation::Read, ResourceType::Topic, "salarys").await;
    let read = async || {
        let request = v1::ReadRequest { topic: "salarys".into(), ..Default::default() };
        soon(RecordsClient::new(node.channel()).read(request)).await.unwrap_err().message().to_owned()
    };
    let message = read().await;
    assert!(message.contains("unknown topic") && !message.contains("salaries"), "{message}");
    allow(&fake, &node, Operation::Describe, ResourceType::Topic, "salaries").await;
    assert!(read().await.contains("did you mean \"salaries\""));
    node.stop().await;
}

#[tokio::test]
async fn a_client_that_may_not_describe_the_cluster_is_rejected_and_the_report_says_so() {
    let fake = Fake::start(1).await;
    let node = start_secured(&fake).await;
    let mut rejected = Vec::new();
    for _ in 0..2 {
        let explained = soon(InsightClient::new(node.channel()).explain(v1::ExplainRequest::default())).await;
        rejected.push(explained.unwrap_err());
    }
    assert_eq!(rejected[0].code(), tonic::Code::PermissionDenied);
    let report = soon(node.handle.api().insight.report(&Caller::local())).await.unwrap();
    let clients = &report.brokers[&node.handle.api().partitions.me()].client_errors;
    let found: Vec<_> =
        clients.iter().map(|client| (client.kind, &*client.address, client.requests, &*client.reason)).collect();
    assert_eq!(found, [(ClientErrorKind::Denied, "127.0.0.1", 2, rejected[0].message())]);
    node.stop().await;
}

#[tokio::test]
async fn a_broker_that_shuts_down_reports_the_audit_lines_that_it_has_suppressed() {
    let fake = Fake::start(1).await;
    let node = start_secured(&fake).await;
    let access = std::sync::Arc::clone(&node.handle.api().access);
    // The interval for these lines is 10 minutes, so only the shutdown can report them.
    let admitted = [(); 3].map(|()| access.audit().admit_outside_commit(&Caller::local(), "g"));
    assert_eq!((admitted, access.audit().unreported()), ([Some(0), None, None], 2));
    node.handle.shutdown().await.unwrap();
    assert_eq!(access.audit().unreported(), 0);
}

#[tokio::test]
async fn only_a_node_can_delete_the_last_acl_through_a_broker_without_super_users() {
    let fake = Fake::start(1).await;
    let node = super::whole::start_alone(&fake, SimDisk::new(1)).await;
    allow(&fake, &node, Operation::Alter, ResourceType::Cluster, highwater_security::CLUSTER_NAME).await;
    node.wait_for_lease().await;
    let delete_all = async |is_node| {
        let caller = Caller { is_node, ..Caller::local() };
        let filters = vec![highwater_security::AclFilter::ALL];
        soon(node.handle.api().admin.delete_acls(&caller, filters)).await
    };
    let error = delete_all(false).await.unwrap_err();
    assert!(error.message.contains("no ACL would be left"), "{error}");
    assert_eq!(delete_all(true).await.unwrap().concat().len(), 1);
}

#[tokio::test]
async fn a_password_that_is_set_again_keeps_its_credential_and_its_sessions() {
    let fake = Fake::start(1).await;
    let node = start_secured(&fake).await;
    let api = node.handle.api();
    let caller = Caller::local();
    let mechanism = ScramMechanism::Sha512;
    let set_password = async |password, salt: &[u8]| {
        let users = soon(api.admin.describe_users(&caller)).await.unwrap();
        let current_salt = users.first().map(|user| user.credentials[0].salt.clone()).unwrap_or_default();
        let with_salt = |salt| ScramCredential::from_password(mechanism, password, salt, 1);
        let change = CredentialChange { user: "ops".to_owned(), mechanism, credential: Some(with_salt(salt)) };
        let changes = vec![(change, with_salt(&current_salt).stored_key)];
        soon(api.admin.alter_credentials_unless_unchanged(&caller, changes)).await.unwrap();
    };
    set_password("old", b"1").await;
    let session = api.authentication.by_password("ops", "old", None).await.unwrap();
    set_password("old", b"2").await;
    assert!(!session.has_ended());
    set_password("new", b"3").await;
    assert!(session.has_ended());
    let users = soon(api.admin.describe_users(&caller)).await.unwrap();
    assert_eq!(users[0].credentials[0].salt, b"3", "a new password gets a new salt");
}
