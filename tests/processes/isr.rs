//! Followers fall behind, leave the ISR, catch up and join it again.

use highwater_client::PartitionMetadata;
use highwater_testkit::oracle::Expectations;

use crate::common::{Fixture, broker};

/// T22: a follower leaves the ISR because of the time that it is behind, although its session with the controllers is
/// alive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_follower_leaves_the_isr_and_joins_it_again_once_it_has_caught_up() {
    let slow = |config: highwater_testkit::LocalClusterConfig| {
        // The leader must notice the slow follower before the controllers do.
        config.setting("broker.replica_lag_time_max_ms", 1000).setting("controller.session_timeout_ms", 60_000)
    };
    let mut fixture = Fixture::with(slow, |topic| topic).await;
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(200).await;
    // A broker that leads no partition would be best. If this one leads some, they are stalled while it is paused.
    let paused = fixture.partition(0).replicas.into_iter().find(|id| *id != fixture.leader(0)).expect("three replicas");
    fixture.history.fault(format!("pause of broker {paused}"));
    fixture.cluster.pause(broker(paused)).expect("the broker runs");
    let gone = |partition: &PartitionMetadata| partition.leader == Some(paused) || !partition.isr.contains(&paused);
    fixture.wait_partitions("a smaller ISR", |partitions| partitions.iter().all(gone)).await;
    // Two of three replicas are enough for `min.insync.replicas`.
    fixture.wait_acknowledged(200).await;
    fixture.history.fault(format!("broker {paused} goes on"));
    fixture.cluster.resume(broker(paused)).expect("the broker is paused");
    fixture.wait_all_in_sync().await;
    fixture.wait_acknowledged(200).await;
    writers.stop().await;
    fixture.check(&Expectations::default()).await;
}
