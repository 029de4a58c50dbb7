//! Tests of a broker's report about itself.

use std::sync::Arc;

use futures::future::BoxFuture;
use highwater_env::Env;
use highwater_metadata::{BrokerState, Record};
use highwater_replica::partition::{Acks, InTransaction, Verification, Verifier};
use highwater_replica::testing::{
    ME, TestReplicas, batch, broker, broker_state, partition_of, producer_batch, settings, three_brokers,
};
use highwater_storage::sim::SimDisk;
use highwater_types::{GROUPS_TOPIC, RequestError, TopicName, TransactionalId};
use tokio::time::Instant;

use super::*;
use crate::coordinator::FailedCreation;
use crate::parts::BrokerParts;

/// Confirms every transaction.
struct Confirming;

impl Verifier for Confirming {
    fn verify(&self, _: Verification) -> BoxFuture<'static, Result<(), RequestError>> {
        Box::pin(async { Ok(()) })
    }
}

/// Opens a broker without a network.
async fn start() -> (TestReplicas, Arc<Observer>) {
    let settings = highwater_settings::BrokerSettings { internal_topics_replication_factor: 1, ..settings(ME) };
    let config = BrokerConfig { settings, ..BrokerConfig::default() };
    let disk = SimDisk::new(7);
    let (parts, last_run, events) = BrokerParts::open(config, &Env::real(), &disk.mount()).await.unwrap();
    parts.start_local_tasks();
    (TestReplicas::new(parts.replicas, last_run, events, disk, three_brokers()).await, parts.observer)
}

#[tokio::test]
async fn a_broker_reports_its_traffic_and_what_holds_its_partitions_up() {
    let (mut test, observer) = start().await;
    test.partitions.set_verifier(Arc::new(Confirming));
    let followed = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    // The records have old timestamps, and the test takes longer than retention waits.
    let alone = partition_of(test.create_topic(1, &[ME], &[("retention.ms", "-1")]).await, 0);
    test.acknowledge(followed, 2, 0);
    test.append(followed, Acks::Leader, None, batch(&["a", "b", "c"])).await.unwrap();
    let in_transaction = producer_batch((7, 0), 0, &["a"], true);
    let transaction = InTransaction { id: TransactionalId::new("t").unwrap(), joins: true };
    test.append(alone, Acks::All, Some(transaction), in_transaction).await.unwrap();
    observer.metrics.produce_took.record(Duration::from_millis(1));
    test.append(alone, Acks::All, None, batch(&["b"])).await.unwrap();

    // From here on, nothing needs the network, and the time passes only as the test says.
    tokio::time::pause();
    let pass = async || {
        tokio::time::advance(SAMPLE_PERIOD).await;
        test.partition(followed).tick();
    };
    pass().await;
    sample(&observer).await;
    test.acknowledge(followed, 2, 1);
    pass().await;
    let report = own_report::report(&observer).await;

    let follower = &report.lagging[0];
    assert_eq!((follower.partition, follower.broker, follower.missing_records), (followed, broker(2), 2));
    assert!(follower.catch_up_rate.is_some_and(|rate| rate > 0.0), "{follower:?}");
    assert!(follower.behind_for.is_some_and(|time| time >= 2 * SAMPLE_PERIOD), "{follower:?}");
    let topic = report.topics[&followed.topic];
    assert!(topic.led_bytes > 0 && topic.led_bytes == topic.replica_bytes, "{topic:?}");
    assert!((0.2..=0.3).contains(&topic.records_in_per_second), "3 records in 10 seconds: {topic:?}");
    assert!(report.produce_p99.is_some() && report.data_dirs[0].fsync_p99.is_some(), "{report:?}");

    assert!(report.open_transactions.is_empty(), "transactions take a while: {report:?}");
    tokio::time::advance(Duration::from_secs(60)).await;
    let open = own_report::report(&observer).await.open_transactions.remove(0);
    assert_eq!((open.partition, open.producer_id, open.held_records), (alone, 7, 2));
    assert!(!open.is_abandoned, "its coordinator may still end it");
    tokio::time::advance(Duration::from_secs(16 * 60)).await;
    let report = own_report::report(&observer).await;
    assert!(report.open_transactions.iter().any(|open| open.is_abandoned), "{report:?}");
}

#[tokio::test]
async fn the_time_that_a_follower_was_down_does_not_count_for_its_rate() {
    let (mut test, observer) = start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let registered = |fenced| Record::BrokerRegistered { broker: BrokerState { fenced, ..broker_state(2, 12) } };
    test.acknowledge(tp, 2, 0);
    // The follower lacks 1 record while it is down, 4 when it comes back, and then 2.
    for (records, is_back) in [(&["a"][..], false), (&["b", "c", "d"], true)] {
        test.append(tp, Acks::Leader, None, batch(records)).await.unwrap();
        test.replay(registered(!is_back));
        test.apply().await;
        tokio::time::pause();
        tokio::time::advance(SAMPLE_PERIOD).await;
        sample(&observer).await;
        tokio::time::resume();
    }
    tokio::time::pause();
    test.acknowledge(tp, 2, 2);
    tokio::time::advance(SAMPLE_PERIOD).await;
    let follower = own_report::report(&observer).await.lagging.remove(0);
    assert!(follower.catch_up_rate.is_some_and(|rate| rate > 0.0), "{follower:?}");
}

#[tokio::test]
async fn the_traffic_has_a_sample_for_each_fifteen_seconds() {
    let (_test, observer) = start().await;
    tokio::time::pause();
    for _ in 0..2 * SAMPLES_PER_INTERVAL {
        sample(&observer).await;
    }
    assert_eq!(own_report::report(&observer).await.traffic.len(), 2);
}

#[tokio::test]
async fn an_internal_topic_is_missing_only_while_clients_ask_for_it() {
    let (_test, observer) = start().await;
    tokio::time::pause();
    let topic = TopicName::new(GROUPS_TOPIC).unwrap();
    let failed = FailedCreation { at: Instant::now(), why: "too few brokers".to_owned() };
    observer.uncreated_topics.lock().insert(topic.clone(), failed);
    let reported = own_report::report(&observer).await.uncreated_topics;
    assert_eq!(reported, [(topic, "too few brokers".to_owned())]);
    tokio::time::advance(Duration::from_secs(60)).await;
    assert!(own_report::report(&observer).await.uncreated_topics.is_empty());
}
