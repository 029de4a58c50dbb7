//! `GET /readyz`: a node is ready once it has caught up since its start.

use highwater_client::PartitionMetadata;
use highwater_testkit::{LocalClusterConfig, NodeId};
use tokio::time::{Duration, Instant, sleep};

use crate::common::{Fixture, SOON, broker, wait_until};
use crate::metrics::ask;

async fn start_fixture() -> Fixture {
    let config = |config: LocalClusterConfig| {
        // A paused leader stays the leader.
        config.setting("node.metrics_listen", "\"127.0.0.1:0\"").setting("controller.session_timeout_ms", 120_000)
    };
    let fixture = Fixture::with(config, |topic| topic).await;
    fixture.wait_all_in_sync().await;
    fixture
}

/// Starts a node that was killed, and waits until its log has the new port for metrics.
async fn restart(fixture: &mut Fixture, node: NodeId) {
    let log = fixture.cluster.node(node).expect("the node is there").log_path();
    let ports = || std::fs::read_to_string(&log).unwrap_or_default().matches(" metrics host=").count();
    let before = ports();
    fixture.start(node);
    wait_until("a new port for metrics", || ports() > before).await;
}

/// Returns "ok", or the reason why the node is not ready.
async fn readiness(fixture: &Fixture, node: NodeId) -> String {
    let (head, body) = ask(fixture, node, "GET /readyz").await;
    assert!(head.starts_with(if body == "ok\n" { "HTTP/1.1 200" } else { "HTTP/1.1 503" }), "{head}\n{body}");
    body.trim().to_owned()
}

async fn wait_for_readiness(fixture: &Fixture, node: NodeId, ending: &str) {
    let deadline = Instant::now() + SOON;
    loop {
        let now = readiness(fixture, node).await;
        if now.ends_with(ending) {
            return;
        }
        assert!(Instant::now() < deadline, "{node} says {now:?}, and not {ending:?}");
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_is_ready_once_its_replicas_are_in_sync() {
    let mut fixture = start_fixture().await;
    let leader = fixture.leader(0);
    let follower = fixture.partition(0).replicas.into_iter().find(|id| *id != leader).expect("three replicas");
    fixture.kill(broker(follower));
    let is_gone = |partitions: &[PartitionMetadata]| partitions.iter().all(|state| !state.isr.contains(&follower));
    fixture.wait_partitions("a smaller ISR", is_gone).await;
    fixture.cluster.pause(broker(leader)).expect("the broker runs");
    restart(&mut fixture, broker(follower)).await;
    wait_for_readiness(&fixture, broker(follower), "not in sync yet").await;
    fixture.cluster.resume(broker(leader)).expect("the broker is paused");
    wait_for_readiness(&fixture, broker(follower), "ok").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_is_ready_once_it_has_a_quorum_and_stays_ready_without_one() {
    let mut fixture = start_fixture().await;
    let [one, two, three] = [1, 2, 3].map(NodeId::controller);
    for controller in [one, two, three] {
        wait_for_readiness(&fixture, controller, "ok").await;
    }
    fixture.kill(two);
    fixture.kill(three);
    assert_eq!(readiness(&fixture, one).await, "ok");
    fixture.kill(one);
    restart(&mut fixture, one).await;
    assert!(readiness(&fixture, one).await.starts_with("the controller waits"));
    restart(&mut fixture, two).await;
    for controller in [one, two] {
        wait_for_readiness(&fixture, controller, "ok").await;
    }
}
