//! Restarts of brokers and of whole clusters.

use std::time::Duration;

use highwater_client::NewTopic;
use highwater_testkit::oracle::Expectations;

use crate::common::{Fixture, broker, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarting_every_broker_in_turn_loses_nothing_and_each_exits_with_0() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    let tail = fixture.start_reader();
    for stopped in fixture.cluster.broker_ids() {
        fixture.wait_acknowledged(200).await;
        fixture.history.fault(format!("SIGTERM to broker {stopped}"));
        let status =
            fixture.cluster.stop(broker(stopped), Duration::from_secs(20)).await.expect("the node stops cleanly");
        assert_eq!(
            status.code(),
            Some(0),
            "broker {stopped}: {}",
            fixture.cluster.node(broker(stopped)).unwrap().log_tail(20)
        );
        fixture.wait_acknowledged(200).await;
        fixture.start(broker(stopped));
        fixture.wait_all_in_sync().await;
    }
    writers.stop().await;
    tail.stop().await.expect("a consumer rides out restarts");
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_was_shut_down_whole_comes_back_with_everything() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(500).await;
    writers.stop().await;
    let nodes: Vec<_> = fixture.cluster.running().into_iter().rev().collect();
    // The order of nodes has brokers last. It is reversed here, so that brokers stop first.
    for node in &nodes {
        fixture.history.fault(format!("SIGTERM to {node}"));
        let status = fixture.cluster.stop(*node, Duration::from_secs(30)).await.expect("the node stops cleanly");
        assert_eq!(status.code(), Some(0), "{node}: {}", fixture.cluster.node(*node).unwrap().log_tail(20));
    }
    fixture.cluster.start_all().expect("the binary starts");
    fixture.cluster.wait_ready(Duration::from_secs(30)).await.unwrap_or_else(|error| panic!("{error}"));
    fixture.wait_all_in_sync().await;
    let writers = fixture.start_writers_from(11);
    fixture.wait_acknowledged(200).await;
    writers.stop().await;
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_durability_replicated_partitions_come_back_by_themselves_after_all_brokers_were_killed() {
    let mut fixture = Fixture::with(|config| config, |topic| topic.config("durability", "replicated")).await;
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(200).await;
    let brokers: Vec<_> = fixture.cluster.broker_ids().into_iter().map(broker).collect();
    brokers.iter().for_each(|node| fixture.kill(*node));
    brokers.iter().for_each(|node| fixture.start(*node));
    fixture.wait_acknowledged(200).await;
    fixture.wait_all_in_sync().await;
    writers.stop().await;
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_is_stopped_while_it_creates_many_logs_completes_and_closes_them() {
    const LOGS: usize = 400;
    let mut fixture = Fixture::new().await;
    let stopped = broker(fixture.cluster.broker_ids()[0]);
    let data_dir = fixture.cluster.node(stopped).unwrap().data_dir();
    let names = || -> Vec<String> {
        let entries = std::fs::read_dir(&data_dir).unwrap();
        entries.map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned()).collect()
    };
    let is_placeholder = |name: &String| name.contains(".new-");
    let admin = fixture.client.admin();
    let creation = tokio::spawn(async move { admin.create_topic(NewTopic::new("large", LOGS as u32, 3)).await });
    wait_until("the first placeholder", || names().iter().any(is_placeholder)).await;
    let status = fixture.cluster.stop(stopped, Duration::from_secs(120)).await.expect("the node stops cleanly");
    creation.abort();
    assert_eq!(status.code(), Some(0));
    let names = names();
    assert_eq!(names.iter().find(|name| is_placeholder(name) || *name == "journal"), None);
    assert!(names.len() > LOGS, "{} files", names.len());
}
