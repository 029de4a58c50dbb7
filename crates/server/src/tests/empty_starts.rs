//! A group notes where it begins in empty partitions, also while the leaders of other partitions are silent.

use highwater_broker::requests::{Caller, FetchOffsets};
use highwater_metadata::{CommandResponse, NodeCommand, Registration};
use highwater_proto::v1::{self, CoordinatorKind};
use highwater_storage::sim::SimDisk;
use highwater_types::{BrokerId, GroupId, HostPort, IncarnationId};

use super::coordinator::{ask_until_ready, coordinator};
use super::harness::{eventually, soon};
use super::whole::start_alone;
use crate::tests::link::fake::Fake;

#[tokio::test]
async fn a_silent_leader_costs_only_the_starts_of_its_own_partitions() {
    let fake = Fake::start(1).await;
    let node = start_alone(&fake, SimDisk::new(1)).await;
    let find = || v1::FindCoordinatorRequest { kind: CoordinatorKind::Group.into(), key: "g".into() };
    ask_until_ready(|| async { coordinator(&node).find_coordinator(find()).await }).await.unwrap();

    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (broker, endpoint) = (BrokerId::new(2), HostPort::new("127.0.0.1", silent.local_addr().unwrap().port()));
    let registration = Registration::new(broker, IncarnationId::from_u128(2), endpoint);
    let registered = fake.run(&NodeCommand::RegisterBroker(registration));
    let Ok(CommandResponse::Registered { broker_epoch, .. }) = registered else { panic!("{registered:?}") };
    fake.run(&NodeCommand::UnfenceBroker { broker, broker_epoch }).unwrap();
    let [remote, local] = [fake.create_topic("remote", &[2], &[]), fake.create_topic("local", &[1], &[])];
    eventually(|| node.leads(local)).await;

    let subscription = v1::GroupSubscription { topics: vec!["local".into(), "remote".into()], ..Default::default() };
    let beat = v1::GroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 60_000,
        subscription: Some(subscription),
        owned: Some(v1::GroupAssignment::default()),
        ..Default::default()
    };
    ask_until_ready(|| async { coordinator(&node).group_heartbeat(beat.clone()).await }).await.unwrap();
    let (requests, group) = (&node.handle.api().coordinator, GroupId::new("g").unwrap());
    let without_start = async || {
        let partitions = Some(vec![local, remote]);
        let fetch = FetchOffsets { group: group.clone(), partitions, require_stable: false, member: None };
        soon(requests.fetch_offsets(&Caller::local(), fetch)).await.unwrap().without_start
    };
    soon(async { while without_start().await.len() < 2 {} }).await;
    requests.note_empty_starts(&group, [local, remote].into()).await;
    assert_eq!(without_start().await, [remote].into());
}
