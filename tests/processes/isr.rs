//! Followers fall behind, leave the ISR, catch up and join it again.

use highwater_client::PartitionMetadata;
use highwater_testkit::oracle::Expectations;

use crate::common::{Scene, broker};

/// T22: a follower leaves the ISR because of the time that it is behind, although its session with the controllers is
/// alive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_follower_leaves_the_isr_and_joins_it_again_once_it_has_caught_up() {
    let slow = |config: highwater_testkit::LocalClusterConfig| {
        // The leader must notice the slow follower before the controllers do.
        config.setting("broker.replica_lag_time_max_ms", 1000).setting("controller.session_timeout_ms", 60_000)
    };
    let mut scene = Scene::with(slow, |topic| topic).await;
    let writers = scene.start_writers();
    scene.wait_acknowledged(200).await;
    // A broker that leads no partition would be best. If this one leads some, they are stalled while it is paused.
    let paused = scene.partition(0).replicas.into_iter().find(|id| *id != scene.leader(0)).expect("three replicas");
    scene.history.fault(format!("pause of broker {paused}"));
    scene.cluster.pause(broker(paused)).expect("it runs");
    let gone = |partition: &PartitionMetadata| partition.leader == Some(paused) || !partition.isr.contains(&paused);
    scene.wait_partitions("a smaller ISR", |partitions| partitions.iter().all(gone)).await;
    // Two of three replicas are enough for `min.insync.replicas`.
    scene.wait_acknowledged(200).await;
    scene.history.fault(format!("broker {paused} goes on"));
    scene.cluster.resume(broker(paused)).expect("it is there");
    scene.wait_all_in_sync().await;
    scene.wait_acknowledged(200).await;
    writers.stop().await;
    scene.check(&Expectations::default()).await;
}
