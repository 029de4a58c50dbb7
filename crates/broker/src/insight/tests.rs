//! Tests of a broker's report about itself.

use std::sync::Arc;

use futures::future::BoxFuture;
use highwater_metadata::{BrokerState, Record};
use highwater_protocol::v1::{self, Acks};
use highwater_types::{GROUPS_TOPIC, RequestError, TopicName};
use tokio::time::Instant;

use super::*;
use crate::core::FailedCreation;
use crate::partition::{Verification, Verifier};
use crate::tests::harness::{ME, TestBroker, batch, broker, broker_state, partition_of, produce_request};
use crate::tests::producers::producer_batch;

/// Confirms every transaction.
struct Confirming;

impl Verifier for Confirming {
    fn verify(&self, _: Verification) -> BoxFuture<'static, Result<(), RequestError>> {
        Box::pin(async { Ok(()) })
    }
}

#[tokio::test]
async fn a_broker_reports_its_traffic_and_what_holds_its_partitions_up() {
    let mut test = TestBroker::start().await;
    test.core.partitions.set_verifier(Arc::new(Confirming));
    let followed = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    // The records have old timestamps, and the test takes longer than retention waits.
    let alone = partition_of(test.create_topic(1, &[ME], &[("retention.ms", "-1")]).await, 0);
    test.acknowledge(followed, 2, 0);
    assert_eq!(test.produce_to(followed, Acks::Leader, batch(&["a", "b", "c"])).await.error, None);
    let in_transaction = producer_batch((7, 0), 0, &["a"], true);
    let request = produce_request(1, Acks::All, &[(alone, in_transaction)]);
    let answer = test.produce(v1::ProduceRequest { transactional_id: "t".into(), ..request }).await;
    assert_eq!(answer.partitions[0].error, None);
    assert_eq!(test.produce_to(alone, Acks::All, batch(&["b"])).await.error, None);

    // From here on, nothing needs the network, and the time passes only as the test says.
    tokio::time::pause();
    let pass = async || {
        tokio::time::advance(SAMPLE_PERIOD).await;
        test.partition(followed).tick();
    };
    pass().await;
    sample(&test.core).await;
    test.acknowledge(followed, 2, 1);
    pass().await;
    let report = own_report::report(&test.core).await;

    let follower = &report.lagging[0];
    assert_eq!((follower.partition, follower.broker, follower.missing_records), (followed, broker(2), 2));
    assert!(follower.closing_per_second.is_some_and(|rate| rate > 0.0), "{follower:?}");
    assert!(follower.behind_for.is_some_and(|time| time >= 2 * SAMPLE_PERIOD), "{follower:?}");
    let topic = report.topics[&followed.topic];
    assert!(topic.led_bytes > 0 && topic.led_bytes == topic.replica_bytes, "{topic:?}");
    assert!((0.2..=0.3).contains(&topic.records_in_per_second), "3 records in 10 seconds: {topic:?}");
    assert!(report.produce_p99.is_some() && report.data_dirs[0].fsync_p99.is_some(), "{report:?}");

    assert!(report.open_transactions.is_empty(), "transactions take a while: {report:?}");
    tokio::time::advance(Duration::from_secs(60)).await;
    let open = own_report::report(&test.core).await.open_transactions.remove(0);
    assert_eq!((open.partition, open.producer_id, open.held_records), (alone, 7, 2));
    assert!(!open.is_abandoned, "its coordinator may still end it");
    tokio::time::advance(Duration::from_secs(16 * 60)).await;
    let report = own_report::report(&test.core).await;
    assert!(report.open_transactions.iter().any(|open| open.is_abandoned), "{report:?}");
}

#[tokio::test]
async fn the_time_that_a_follower_was_down_does_not_count_for_its_rate() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let registered = |fenced| Record::BrokerRegistered { broker: BrokerState { fenced, ..broker_state(2, 12) } };
    test.acknowledge(tp, 2, 0);
    // The follower lacks 1 record while it is down, 4 when it comes back, and then 2.
    for (records, is_back) in [(&["a"][..], false), (&["b", "c", "d"], true)] {
        assert_eq!(test.produce_to(tp, Acks::Leader, batch(records)).await.error, None);
        test.replay(registered(!is_back));
        test.apply().await;
        tokio::time::pause();
        tokio::time::advance(SAMPLE_PERIOD).await;
        sample(&test.core).await;
        tokio::time::resume();
    }
    tokio::time::pause();
    test.acknowledge(tp, 2, 2);
    tokio::time::advance(SAMPLE_PERIOD).await;
    let follower = own_report::report(&test.core).await.lagging.remove(0);
    assert!(follower.closing_per_second.is_some_and(|rate| rate > 0.0), "{follower:?}");
}

#[tokio::test]
async fn the_traffic_has_a_sample_for_each_fifteen_seconds() {
    let test = TestBroker::start().await;
    tokio::time::pause();
    for _ in 0..2 * SAMPLES_PER_INTERVAL {
        sample(&test.core).await;
    }
    assert_eq!(own_report::report(&test.core).await.traffic.len(), 2);
}

#[tokio::test]
async fn an_internal_topic_is_missing_only_while_clients_ask_for_it() {
    let test = TestBroker::start().await;
    tokio::time::pause();
    let topic = TopicName::new(GROUPS_TOPIC).unwrap();
    let failed = FailedCreation { at: Instant::now(), why: "too few brokers".to_owned() };
    test.core.uncreated_topics.lock().insert(topic.clone(), failed);
    let reported = own_report::report(&test.core).await.uncreated_topics;
    assert_eq!(reported, [(topic, "too few brokers".to_owned())]);
    tokio::time::advance(Duration::from_secs(60)).await;
    assert!(own_report::report(&test.core).await.uncreated_topics.is_empty());
}
