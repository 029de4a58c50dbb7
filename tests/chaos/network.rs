//! Connections between processes are cut.

use std::time::Duration;

use highwater_client::{BrokerId, PartitionMetadata};
use highwater_testkit::NodeId;
use highwater_testkit::local_cluster::report_skip;
use highwater_testkit::oracle::Expectations;
use highwater_testkit::proxy::{Aftermath, Effect, Impairment, ImpairmentId, Network, Side};

use crate::common::{Fixture, broker};

async fn fixture() -> Option<Fixture> {
    if !Network::knows_origins() {
        report_skip("there is no /proc/net/tcp to tell who connects");
        return None;
    }
    Some(
        Fixture::with(
            |mut config| {
                config.proxied = true;
                config
            },
            |topic| topic,
        )
        .await,
    )
}

fn cut(fixture: &Fixture, from: Side, to: Side) -> ImpairmentId {
    fixture.history.fault(format!("no bytes from {from} to {to}"));
    let network = fixture.cluster.network().expect("the cluster is proxied");
    network.impair(Impairment { from, to, effect: Effect::Cut })
}

fn heal(fixture: &Fixture, cuts: impl IntoIterator<Item = ImpairmentId>, aftermath: Aftermath) {
    fixture.history.fault("the cut ends");
    let network = fixture.cluster.network().expect("the cluster is proxied");
    cuts.into_iter().for_each(|id| network.lift(id, aftermath));
}

fn controllers(fixture: &Fixture) -> Vec<Side> {
    fixture.cluster.nodes().filter(|(id, _)| !id.is_broker()).map(|(id, _)| Side::Node(id)).collect()
}

fn led_by_another(than: BrokerId) -> impl Fn(&PartitionMetadata) -> bool {
    move |partition| partition.leader.is_some_and(|leader| leader != than)
}

/// The messages between a leader and the controllers are lost in one direction, while clients and followers still
/// reach the leader. It must be replaced, and its acknowledged records must stay. If it does not hear the
/// controllers, it must not go on leading by itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p1_a_leader_cut_off_from_the_controllers_in_one_direction_is_replaced_and_loses_nothing() {
    let Some(mut fixture) = fixture().await else { return };
    let writers = fixture.start_writers();
    let tail = fixture.start_reader();
    fixture.wait_acknowledged(300).await;
    for (to_controllers, aftermath) in [(true, Aftermath::Deliver), (false, Aftermath::Reset)] {
        fixture.wait_all_in_sync().await;
        let leader = fixture.leader(0);
        let own = Side::Node(broker(leader));
        let one_way = |it| if to_controllers { (own, it) } else { (it, own) };
        let cuts: Vec<_> =
            controllers(&fixture).into_iter().map(one_way).map(|(from, to)| cut(&fixture, from, to)).collect();
        fixture.wait_partitions("new leaders", |all| all.iter().all(led_by_another(leader))).await;
        fixture.wait_acknowledged(300).await;
        heal(&fixture, cuts, aftermath);
        fixture.wait_all_in_sync().await;
        fixture.wait_acknowledged(100).await;
    }
    writers.stop().await;
    tail.stop().await.expect("a consumer rides out a change of leaders");
    fixture.check(&Expectations::default()).await;
}

/// A leader is cut off from all other nodes, but clients still reach it. With `min.insync.replicas=2` it must not
/// acknowledge a record alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p1_a_leader_cut_off_from_everybody_acknowledges_nothing_that_is_lost() {
    let Some(mut fixture) = fixture().await else { return };
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(300).await;
    fixture.wait_all_in_sync().await;
    let leader = fixture.leader(0);
    let own = Side::Node(broker(leader));
    // Clients can still send to the old leader.
    let cuts = [cut(&fixture, own, Side::Nodes), cut(&fixture, Side::Nodes, own)];
    fixture.wait_partitions("new leaders", |all| all.iter().all(led_by_another(leader))).await;
    fixture.wait_acknowledged(300).await;
    heal(&fixture, cuts, Aftermath::Deliver);
    fixture.wait_all_in_sync().await;
    writers.stop().await;
    fixture.check(&Expectations::default()).await;
}

/// The active controller is cut off from the other controllers. It must stop deciding (T20: a controller without a
/// quorum stops acting as leader), and another one takes over. Once connected again, it follows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_active_controller_cut_off_from_the_quorum_is_replaced_and_decides_nothing() {
    let Some(mut fixture) = fixture().await else { return };
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(300).await;
    let active =
        fixture.cluster.active_controller(None, crate::common::SOON).await.unwrap_or_else(|error| panic!("{error}"));
    let others: Vec<NodeId> =
        fixture.cluster.nodes().map(|(id, _)| id).filter(|id| !id.is_broker() && *id != active).collect();
    let cuts: Vec<_> = others
        .iter()
        .flat_map(|other| {
            let a = Side::Node(active);
            let b = Side::Node(*other);
            [cut(&fixture, a, b), cut(&fixture, b, a)]
        })
        .collect();
    // Brokers reach both sides. They must follow the controller that has the quorum.
    let next = fixture.cluster.active_controller(Some(active), crate::common::SOON).await;
    let next = next.unwrap_or_else(|error| panic!("{error}"));
    assert_ne!(next, active);
    let dead = fixture.leader(0);
    fixture.kill(broker(dead));
    fixture.wait_partitions("new leaders", |all| all.iter().all(led_by_another(dead))).await;
    fixture.wait_acknowledged(300).await;
    fixture.start(broker(dead));
    heal(&fixture, cuts, Aftermath::Deliver);
    fixture.wait_all_in_sync().await;
    writers.stop().await;
    fixture.check(&Expectations::default()).await;
}

/// The cut lasts longer than a session, and nothing that was sent is dropped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_arrive_after_the_end_of_a_session_do_no_harm() {
    let Some(mut fixture) = fixture().await else { return };
    let writers = fixture.start_writers();
    for _ in 0..2 {
        fixture.wait_acknowledged(200).await;
        fixture.wait_all_in_sync().await;
        let leader = fixture.leader(0);
        let own = Side::Node(broker(leader));
        let cuts = [cut(&fixture, own, Side::All), cut(&fixture, Side::All, own)];
        fixture.wait_partitions("new leaders", |all| all.iter().all(led_by_another(leader))).await;
        fixture.wait_acknowledged(200).await;
        // Produce requests, fetches, ISR proposals and heartbeats of the old leadership arrive now.
        heal(&fixture, cuts, Aftermath::Deliver);
    }
    fixture.wait_all_in_sync().await;
    tokio::time::timeout(Duration::from_secs(60), writers.stop()).await.expect("every record is settled");
    fixture.check(&Expectations::default()).await;
}
