//! Leaders die, and no acknowledged record is lost.

use std::time::{Duration, Instant};

use highwater_testkit::oracle::Expectations;

use crate::common::{Fixture, broker};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_survive_kill_9_of_their_leader() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    let tail = fixture.start_reader();
    fixture.wait_acknowledged(300).await;
    let dead = fixture.leader(0);
    fixture.kill(broker(dead));
    let killed = Instant::now();
    let led = |partition: &highwater_client::PartitionMetadata| partition.leader.is_some_and(|leader| leader != dead);
    fixture.wait_partitions("new leaders", |partitions| partitions.iter().all(led)).await;
    fixture.wait_acknowledged(300).await;
    // This limit only suits a debug build on a busy machine. The quick start and the benchmarks measure the real
    // time.
    assert!(killed.elapsed() < Duration::from_secs(10), "writes went on only after {:?}", killed.elapsed());
    fixture.start(broker(dead));
    fixture.wait_all_in_sync().await;
    fixture.wait_acknowledged(100).await;
    writers.stop().await;
    let tailed = tail.stop().await.expect("a consumer rides out a failover");
    assert!(tailed > 0);
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_every_broker_in_turn_loses_nothing() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    let tail = fixture.start_reader();
    for dead in fixture.cluster.broker_ids() {
        fixture.wait_acknowledged(200).await;
        fixture.kill(broker(dead));
        fixture.wait_acknowledged(200).await;
        fixture.start(broker(dead));
        fixture.wait_all_in_sync().await;
    }
    writers.stop().await;
    tail.stop().await.expect("a consumer rides out failovers");
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_is_replaced_and_follows_once_it_continues() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(300).await;
    let paused = fixture.leader(0);
    fixture.history.fault(format!("pause of broker {paused}"));
    fixture.cluster.pause(broker(paused)).expect("the broker runs");
    let led = |partition: &highwater_client::PartitionMetadata| partition.leader.is_some_and(|leader| leader != paused);
    fixture.wait_partitions("new leaders", |partitions| partitions.iter().all(led)).await;
    fixture.wait_acknowledged(300).await;
    fixture.history.fault(format!("broker {paused} goes on"));
    fixture.cluster.resume(broker(paused)).expect("the broker is paused");
    fixture.wait_all_in_sync().await;
    fixture.wait_acknowledged(100).await;
    writers.stop().await;
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_durability_replicated_a_killed_leader_loses_nothing_either() {
    let mut fixture = Fixture::with(|config| config, |topic| topic.config("durability", "replicated")).await;
    let writers = fixture.start_writers();
    for _ in 0..2 {
        fixture.wait_acknowledged(300).await;
        let dead = fixture.leader(1);
        fixture.kill(broker(dead));
        fixture.wait_acknowledged(300).await;
        fixture.start(broker(dead));
        fixture.wait_all_in_sync().await;
    }
    writers.stop().await;
    fixture.check(&Expectations::default()).await;
}
