//! Tests of the classic group protocol, with complete brokers and a coordinator that moves.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use highwater_broker::requests::{Caller, CommitOffsets, CoordinatorRequests, JoinResult, names};
use highwater_coordination::group::{
    JoinReply, JoinRequest, JoinedMember, LeavingMember, OffsetCommit, Protocol, SyncRequest,
};
use highwater_proto::status_from_error;
use highwater_proto::v1::{self, CoordinatorKind};
use highwater_settings::BrokerSettings;
use highwater_storage::sim::SimDisk;
use highwater_types::{
    ErrorCode, Generation, GroupId, LeaderEpoch, MemberEpoch, MemberId, Offset, RequestError, TopicPartition,
};
use tonic::Response;

use super::coordinator::{ask_until_ready, coordinator};
use super::harness::{eventually, soon};
use super::whole::{Node, start_with};
use crate::tests::link::fake::Fake;

/// Starts one broker of a cluster with `brokers` brokers.
async fn start(fake: &Fake, id: u32, brokers: u32) -> Node {
    let change = |settings: &mut BrokerSettings| {
        settings.group_initial_rebalance_delay_ms = 50;
        settings.internal_topics_replication_factor = brokers.min(3);
    };
    start_with(fake, id, SimDisk::new(id.into()), change).await
}

/// Finds the coordinator of group "g".
pub(super) async fn find_coordinator(node: &Node) -> u32 {
    let request = || v1::FindCoordinatorRequest { kind: CoordinatorKind::Group.into(), key: "g".into() };
    ask_until_ready(|| async { coordinator(node).find_coordinator(request()).await }).await.unwrap().broker_id
}

static CALLER: LazyLock<Caller> = LazyLock::new(Caller::local);

/// Sends a request until the coordinator has loaded, as a client does.
pub(super) async fn send_until_ready<T, F>(mut send: impl FnMut() -> F) -> Result<T, RequestError>
where
    F: Future<Output = Result<T, RequestError>>,
{
    let send = || {
        let result = send();
        async move { result.await.map(Response::new).map_err(status_from_error) }
    };
    ask_until_ready(send).await.map_err(RequestError::from)
}

pub(super) fn requests(node: &Node) -> &CoordinatorRequests {
    &node.handle.api().coordinator
}

pub(super) fn group() -> GroupId {
    GroupId::new("g").unwrap()
}

fn member(id: &str) -> MemberId {
    MemberId::new(id).unwrap()
}

pub(super) fn joining(id: &str) -> JoinRequest {
    JoinRequest {
        group: group(),
        member: names::optional_member_id(id).unwrap(),
        fresh: member("not used"),
        instance: None,
        session_timeout: Duration::from_secs(10),
        rebalance_timeout: Duration::from_secs(20),
        protocol_type: "t".into(),
        protocols: vec![Protocol { name: "p".into(), metadata: "m".into() }],
        require_known_member: false,
        client_id: "c".into(),
        client_host: String::new(),
    }
}

async fn try_join(node: &Node, request: JoinRequest) -> Result<JoinResult, RequestError> {
    let fresh = requests(node).new_member_id("c", None).unwrap();
    let request = JoinRequest { fresh, ..request };
    send_until_ready(|| requests(node).join_group(&CALLER, request.clone())).await
}

pub(super) async fn join(node: &Node, request: JoinRequest) -> JoinReply {
    match try_join(node, request).await.unwrap() {
        JoinResult::Joined(response) => response,
        other => panic!("{other:?}"),
    }
}

/// Fetches the member's assignment. `assignments`: those that the leader has made.
async fn sync_with(node: &Node, of: &JoinReply, assignments: BTreeMap<MemberId, Bytes>) -> Result<Bytes, RequestError> {
    let request = SyncRequest {
        group: group(),
        member: of.member.clone(),
        generation: of.generation,
        instance: None,
        protocol_type: None,
        protocol: None,
        assignments,
    };
    let synced = send_until_ready(|| requests(node).sync_group(&CALLER, request.clone())).await?;
    Ok(synced.assignment)
}

/// Every member is assigned its own id.
async fn sync(node: &Node, of: &JoinReply) -> Result<Bytes, RequestError> {
    let own =
        |member: &JoinedMember| (member.member.clone(), Bytes::copy_from_slice(member.member.as_str().as_bytes()));
    sync_with(node, of, of.members.iter().map(own).collect()).await
}

async fn heartbeat(node: &Node, of: &JoinReply) -> Result<(), RequestError> {
    let member = &of.member;
    let generation = of.generation;
    send_until_ready(|| requests(node).classic_heartbeat(&CALLER, group(), member.clone(), generation, None)).await
}

async fn commit(
    node: &Node,
    of: &JoinReply,
    offsets: &[(TopicPartition, &str)],
) -> Result<Vec<Option<ErrorCode>>, RequestError> {
    let offset = |(tp, metadata): &(TopicPartition, &str)| OffsetCommit {
        partition: *tp,
        offset: Offset::new(7),
        leader_epoch: LeaderEpoch::NONE,
        metadata: (*metadata).to_owned(),
    };
    let commit = CommitOffsets {
        group: group(),
        member: Some((of.member.clone(), MemberEpoch::new(of.generation.get()))),
        instance: None,
        offsets: offsets.iter().map(offset).collect(),
    };
    let results = send_until_ready(|| requests(node).commit_offsets(&CALLER, commit.clone())).await?;
    Ok(results.into_iter().map(|(_, result)| result.err().map(|error| error.code)).collect())
}

async fn describe(node: &Node) -> v1::DescribeGroupResponse {
    let request = || v1::DescribeGroupRequest { group_id: "g".into() };
    ask_until_ready(|| async { coordinator(node).describe_group(request()).await }).await.unwrap()
}

/// Checks that both members get their assignments.
async fn check_assignments(node: &Node, one: &JoinReply, two: &JoinReply) {
    let (first, second) = tokio::join!(sync(node, one), sync(node, two));
    assert_eq!(first.unwrap(), one.member.as_str());
    assert_eq!(second.unwrap(), two.member.as_str());
}

#[tokio::test]
async fn a_classic_group_keeps_its_generation_when_its_coordinator_moves() {
    let fake = Fake::start(1).await;
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start(&fake, id, 3).await);
    }
    let data = fake.create_topic("data", &[1], &[]);
    let id = find_coordinator(&nodes[0]).await;
    let coordinating = nodes.remove(id as usize - 1);
    eventually(|| coordinating.handle.api().partitions.image().partition(data).is_some()).await;

    let required = try_join(&coordinating, JoinRequest { require_known_member: true, ..joining("") }).await.unwrap();
    let JoinResult::MemberIdRequired(given) = required else { panic!("{required:?}") };
    let (one, two) = tokio::join!(join(&coordinating, joining(given.as_str())), join(&coordinating, joining("")));
    assert_eq!((&one.leader, one.generation, &one.protocol), (&two.leader, two.generation, &two.protocol));
    assert_eq!(one.members.len() + two.members.len(), 2, "only the group's leader gets the list of members");
    Box::pin(check_assignments(&coordinating, &one, &two)).await;
    heartbeat(&coordinating, &one).await.unwrap();
    let unknown = TopicPartition::new(data.topic, highwater_types::PartitionId::new(9));
    let long = "x".repeat(5000);
    let results = commit(&coordinating, &one, &[(data, "why"), (unknown, ""), (data, &long)]).await.unwrap();
    assert_eq!(results, [None, Some(ErrorCode::UnknownPartition), Some(ErrorCode::OffsetMetadataTooLarge)]);
    // A member disconnects while it waits in a join. It stays a member, and can join again.
    let hung_up =
        tokio::time::timeout(Duration::from_millis(100), join(&coordinating, joining(one.leader.as_str()))).await;
    assert!(hung_up.is_err(), "the join waits for the other member");
    assert_eq!(heartbeat(&coordinating, &two).await.unwrap_err().code, ErrorCode::RebalanceInProgress);
    let (one, two) = tokio::join!(
        join(&coordinating, joining(one.member.as_str())),
        join(&coordinating, joining(two.member.as_str()))
    );
    assert_eq!((one.generation.get(), two.generation.get()), (2, 2));
    let described = describe(&coordinating).await;
    let listed = described.group.unwrap();
    assert_eq!((listed.kind(), listed.state.as_str()), (v1::GroupKind::Classic, "CompletingRebalance"));
    assert!(described.members.iter().all(|member| member.is_classic && member.protocol_metadata == "m"));

    // The coordinator moves during a rebalance, after the joins and before the members have synced.
    coordinating.stop().await;
    let id = find_coordinator(&nodes[0]).await;
    let next = nodes.iter().find(|node| node.handle.api().partitions.me().get() == id).unwrap();
    Box::pin(check_assignments(next, &one, &two)).await;
    heartbeat(next, &one).await.unwrap();
    assert_eq!(commit(next, &two, &[(data, "")]).await.unwrap(), [None]);
    let old = JoinReply { generation: Generation::new(1), ..two.clone() };
    assert_eq!(commit(next, &old, &[(data, "")]).await.unwrap_err().code, ErrorCode::IllegalGeneration);

    let leaving = |member: &MemberId| LeavingMember { member: Some(member.clone()), instance: None };
    let members = [&one.member, &member("stranger"), &two.member].map(leaving).into();
    let left = soon(requests(next).leave_group(&CALLER, group(), members)).await.unwrap();
    let codes: Vec<_> = left.iter().map(|it| it.result.as_ref().err().map(|error| error.code())).collect();
    assert_eq!(codes, [None, Some(ErrorCode::UnknownMemberId), None]);
    assert_eq!(describe(next).await.group.unwrap().state, "Empty");
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_classic_consumer_continues_while_its_group_changes_to_kip_848_and_back() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, 1).await;
    let data = fake.create_topic("data", &[1], &[]);
    find_coordinator(&node).await;
    eventually(|| node.handle.api().partitions.image().partition(data).is_some()).await;

    // A subscription to topic "data" and an assignment of its partition 0, in version 0 of the format of Kafka's
    // consumers.
    let metadata = b"\0\0\0\0\0\x01\0\x04data\xff\xff\xff\xff";
    let assigned = b"\0\0\0\0\0\x01\0\x04data\0\0\0\x01\0\0\0\0\xff\xff\xff\xff";
    let protocols = vec![Protocol { name: "range".into(), metadata: Bytes::from_static(metadata) }];
    let consumer = |member: &str| JoinRequest {
        protocol_type: "consumer".into(),
        protocols: protocols.clone(),
        ..joining(member)
    };
    let sync_consumer = |of: &JoinReply, leads: bool| {
        let assignment = leads.then(|| (of.member.clone(), Bytes::from_static(assigned)));
        let node = &node;
        let of = of.clone();
        async move { sync_with(node, &of, assignment.into_iter().collect()).await.unwrap() }
    };
    let one = join(&node, consumer("")).await;
    assert_eq!(sync_consumer(&one, true).await, assigned.as_slice());

    let consumer_heartbeat = |epoch: i32| {
        let subscription = v1::GroupSubscription { topics: vec!["data".into()], topic_pattern: String::new() };
        let request = v1::GroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: "new".into(),
            member_epoch: epoch,
            subscription: (epoch == 0).then_some(subscription),
            ..Default::default()
        };
        let node = &node;
        async move { ask_until_ready(|| async { coordinator(node).group_heartbeat(request.clone()).await }).await }
    };
    let joined = consumer_heartbeat(0).await.unwrap();
    assert_eq!(
        (joined.member_epoch, joined.assignment.unwrap().partitions.len()),
        (2, 0),
        "the classic member still owns the partition"
    );
    let described = describe(&node).await;
    assert_eq!(described.group.unwrap().kind(), v1::GroupKind::Consumer);
    assert_eq!(described.members.iter().filter(|member| member.is_classic).count(), 1);
    assert_eq!(heartbeat(&node, &one).await.unwrap_err().code, ErrorCode::RebalanceInProgress);
    let one = join(&node, consumer(one.member.as_str())).await;
    assert_eq!((one.generation.get(), one.leader.as_str()), (2, "new"));
    assert_eq!(sync_consumer(&one, false).await, assigned.as_slice());
    heartbeat(&node, &one).await.unwrap();
    assert_eq!(commit(&node, &one, &[(data, "")]).await.unwrap(), [None]);

    consumer_heartbeat(-1).await.unwrap();
    let described = describe(&node).await.group.unwrap();
    assert_eq!((described.kind(), described.state.as_str()), (v1::GroupKind::Classic, "PreparingRebalance"));
    assert_eq!(heartbeat(&node, &one).await.unwrap_err().code, ErrorCode::RebalanceInProgress);
    let one = join(&node, consumer(one.member.as_str())).await;
    assert_eq!((one.generation.get(), &one.leader), (3, &one.member));
    assert_eq!(sync_consumer(&one, true).await, assigned.as_slice());
    node.stop().await;
}
