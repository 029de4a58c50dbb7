//! Leaders die, and no acknowledged record is lost.

use std::time::{Duration, Instant};

use highwater_testkit::oracle::Expectations;

use crate::common::{Scene, broker};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_survive_kill_9_of_their_leader() {
    let mut scene = Scene::new().await;
    let writers = scene.start_writers();
    let tail = scene.start_reader();
    scene.wait_acknowledged(300).await;
    let dead = scene.leader(0);
    scene.kill(broker(dead));
    let killed = Instant::now();
    let led = |partition: &highwater_client::PartitionMetadata| partition.leader.is_some_and(|leader| leader != dead);
    scene.wait_partitions("new leaders", |partitions| partitions.iter().all(led)).await;
    scene.wait_acknowledged(300).await;
    // This limit only suits a debug build on a busy machine. The quick start and the benchmarks measure the real
    // time.
    assert!(killed.elapsed() < Duration::from_secs(10), "writes went on only after {:?}", killed.elapsed());
    scene.start(broker(dead));
    scene.wait_all_in_sync().await;
    scene.wait_acknowledged(100).await;
    writers.stop().await;
    let tailed = tail.stop().await.expect("a consumer rides out a failover");
    assert!(tailed > 0);
    scene.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_every_broker_in_turn_loses_nothing() {
    let mut scene = Scene::new().await;
    let writers = scene.start_writers();
    let tail = scene.start_reader();
    for dead in scene.cluster.broker_ids() {
        scene.wait_acknowledged(200).await;
        scene.kill(broker(dead));
        scene.wait_acknowledged(200).await;
        scene.start(broker(dead));
        scene.wait_all_in_sync().await;
    }
    writers.stop().await;
    tail.stop().await.expect("a consumer rides out failovers");
    scene.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_is_replaced_and_follows_once_it_continues() {
    let mut scene = Scene::new().await;
    let writers = scene.start_writers();
    scene.wait_acknowledged(300).await;
    let paused = scene.leader(0);
    scene.history.fault(format!("pause of broker {paused}"));
    scene.cluster.pause(broker(paused)).expect("it runs");
    let led = |partition: &highwater_client::PartitionMetadata| partition.leader.is_some_and(|leader| leader != paused);
    scene.wait_partitions("new leaders", |partitions| partitions.iter().all(led)).await;
    scene.wait_acknowledged(300).await;
    scene.history.fault(format!("broker {paused} goes on"));
    scene.cluster.resume(broker(paused)).expect("it is there");
    scene.wait_all_in_sync().await;
    scene.wait_acknowledged(100).await;
    writers.stop().await;
    scene.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_durability_replicated_a_killed_leader_loses_nothing_either() {
    let mut scene = Scene::with(|config| config, |topic| topic.config("durability", "replicated")).await;
    let writers = scene.start_writers();
    for _ in 0..2 {
        scene.wait_acknowledged(300).await;
        let dead = scene.leader(1);
        scene.kill(broker(dead));
        scene.wait_acknowledged(300).await;
        scene.start(broker(dead));
        scene.wait_all_in_sync().await;
    }
    writers.stop().await;
    scene.check(&Expectations::default()).await;
}
