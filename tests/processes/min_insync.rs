//! With too few in-sync replicas, writes are rejected and reads go on. A rejected record is never stored.

use std::time::Duration;

use highwater_client::{ErrorCode, Outcome, ProducerConfig, ProducerRecord};
use highwater_testkit::oracle::Expectations;

use crate::common::{Fixture, SOON, TOPIC, broker};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_too_few_in_sync_replicas_writes_are_rejected_and_reads_go_on() {
    let mut fixture = Fixture::new().await;
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(300).await;
    writers.stop().await;
    let survivor = fixture.leader(0);
    let dead: Vec<_> = fixture.cluster.broker_ids().into_iter().filter(|id| *id != survivor).collect();
    for id in &dead {
        fixture.kill(broker(*id));
    }
    fixture.wait_partitions("an ISR of one", |partitions| partitions[0].isr == [survivor]).await;
    // Clients can get metadata before the leader has applied it. A write in between is appended, and waits for the ISR.
    fixture.wait_isr_at_leader(0, &[survivor]).await;

    // The outcome of a retry that is in flight at the delivery timeout is unknown. So no retry begins before then.
    let delivery_timeout = Duration::from_secs(4);
    let retry_backoff = Duration::from_secs(60);
    let config = ProducerConfig::default()
        .delivery_timeout(delivery_timeout)
        .retry_backoff(retry_backoff)
        .retry_backoff_max(retry_backoff);
    let producer = fixture.client.producer(config).expect("the settings are allowed");
    let rejected =
        producer.send(ProducerRecord::new(TOPIC).partition(0).value("rejected")).await.expect("the record is queued");
    let error = tokio::time::timeout(SOON, rejected).await.expect("a response").expect_err("too few are in sync");
    // At its delivery timeout, the producer reports the error that it was given.
    assert_eq!((error.code, error.outcome), (ErrorCode::NotEnoughReplicas, Outcome::NotApplied), "{error}");
    assert!(error.message.contains("min.insync.replicas"), "{error}");

    let mut consumer = fixture.client.consumer(highwater_client::ConsumerConfig::default());
    let partition = fixture.partition(0).id;
    consumer.assign([(TOPIC, partition, highwater_client::StartAt::Beginning)]).await.expect("the leader is there");
    let read = consumer.poll(SOON).await.expect("reads continue");
    assert!(!read.is_empty(), "what was committed can be read");

    for id in dead {
        fixture.start(broker(id));
    }
    fixture.wait_all_in_sync().await;
    let writers = fixture.start_writers_from(11);
    fixture.wait_acknowledged(200).await;
    writers.stop().await;
    // The rejected record has no id. If it were stored, the oracle would report a record that nobody sent.
    fixture.check(&Expectations::default()).await;
}
