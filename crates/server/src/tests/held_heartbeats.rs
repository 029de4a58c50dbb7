//! Tests of held heartbeats with a complete broker. A hold lasts an hour, so a test ends only if the hold is released.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use highwater_broker::requests::{Caller, CoordinatorRequests};
use highwater_coordination::group::{Heartbeat, HeartbeatReply, Hold, SubscriptionChange};
use highwater_proto::v1::{self, CoordinatorKind};
use highwater_settings::BrokerSettings;
use highwater_storage::sim::SimDisk;
use highwater_types::{GroupId, MemberEpoch, MemberId};
use tokio::time::Instant;

use super::coordinator::{ask_until_ready, coordinator};
use super::harness::{eventually, soon};
use super::whole::{Node, start_with};
use crate::tests::link::fake::Fake;

const HOUR_MS: u64 = 3_600_000;

fn heartbeat(member: &str, epoch: MemberEpoch) -> Heartbeat {
    Heartbeat {
        group: GroupId::new("g").unwrap(),
        member: MemberId::new(member).unwrap(),
        epoch,
        number: 0,
        instance: None,
        rack: None,
        rebalance_timeout: None,
        subscription: SubscriptionChange::default(),
        assignor: None,
        owned: None,
        client_id: String::new(),
        client_host: String::new(),
        viewer: None,
        hold: Hold::Allowed { round_trip: Duration::ZERO },
    }
}

/// Lets a member join by gRPC. Returns its epoch and the number of its partitions.
async fn join(node: &Node, member: &str) -> (MemberEpoch, usize) {
    let request = v1::GroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: member.into(),
        subscription: Some(v1::GroupSubscription { topics: vec!["data".into()], topic_pattern: String::new() }),
        ..Default::default()
    };
    let joined = ask_until_ready(|| async { coordinator(node).group_heartbeat(request.clone()).await }).await.unwrap();
    (MemberEpoch::new(joined.member_epoch), joined.assignment.unwrap().partitions.len())
}

/// Starts a broker with a group in which "owner" has the only partition. Returns a heartbeat of the other member.
async fn start_group(fake: &Fake) -> (Node, Heartbeat) {
    let change = |settings: &mut BrokerSettings| {
        settings.internal_topics_replication_factor = 1;
        settings.group_heartbeat_hold_ms = HOUR_MS;
        settings.group_heartbeat_interval_ms = 2 * HOUR_MS;
        settings.group_session_timeout_ms = 4 * HOUR_MS;
    };
    let node = start_with(fake, 1, SimDisk::new(1), change).await;
    let data = fake.create_topic("data", &[1], &[]);
    eventually(|| node.handle.api().partitions.image().partition(data).is_some()).await;
    let find = || v1::FindCoordinatorRequest { kind: CoordinatorKind::Group.into(), key: "g".into() };
    ask_until_ready(|| async { coordinator(&node).find_coordinator(find()).await }).await.unwrap();
    assert_eq!(join(&node, "owner").await.1, 1);
    let (epoch, partitions) = join(&node, "standby").await;
    assert_eq!(partitions, 0);
    (node, heartbeat("standby", epoch))
}

async fn hold(requests: &CoordinatorRequests, beat: Heartbeat, interrupt: impl Future<Output = ()>) -> HeartbeatReply {
    soon(requests.held_group_heartbeat(&Caller::local(), beat, Instant::now(), interrupt)).await.unwrap()
}

/// Returns once the coordinator has responded to the requests that were sent before.
async fn wait_for_coordinator(node: &Node) {
    coordinator(node).describe_group(v1::DescribeGroupRequest { group_id: "g".into() }).await.unwrap();
}

#[tokio::test]
async fn a_held_heartbeat_returns_with_the_partition_of_a_member_that_leaves() {
    let fake = Fake::start(1).await;
    let (node, beat) = start_group(&fake).await;
    let requests = &node.handle.api().coordinator;
    let interrupted = hold(requests, beat.clone(), ready(())).await;
    assert_eq!((interrupted.hold, interrupted.assignment), (Duration::from_millis(HOUR_MS), None));

    let leave = async {
        wait_for_coordinator(&node).await;
        hold(requests, heartbeat("owner", MemberEpoch::LEAVE), pending()).await
    };
    let (reply, _) = tokio::join!(biased; hold(requests, beat, pending()), leave);
    assert_eq!(reply.assignment.unwrap().len(), 1);
}

#[tokio::test]
async fn a_held_heartbeat_returns_when_its_coordinator_stops() {
    let fake = Fake::start(1).await;
    let (node, beat) = start_group(&fake).await;
    let requests = Arc::clone(&node.handle.api().coordinator);
    let stop = async {
        wait_for_coordinator(&node).await;
        node.handle.shutdown().await.unwrap();
    };
    let (reply, ()) = tokio::join!(biased; hold(&requests, beat.clone(), pending()), stop);
    assert_eq!((reply.epoch, reply.assignment), (beat.epoch, None));
}
