//! Tests of quotas on the streams of gRPC clients.

use std::time::Duration;

use highwater_broker::quotas::QuotaMeter;
use highwater_broker::requests::{Caller, CreateTopic, PartitionQuota};
use highwater_metadata::{ClusterImage, QuotaChange, Record};
use highwater_proto::v1::Acks;
use highwater_security::{QuotaEntity, QuotaKey, QuotaValue};
use highwater_storage::sim::SimDisk;
use highwater_types::ErrorCode;

use super::harness::*;
use super::whole::start_alone;
use crate::tests::link::fake::Fake;

#[tokio::test]
async fn a_producer_that_has_used_up_its_quota_gets_its_response_and_is_not_read_any_more() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.set_quota(QuotaEntity::User(None), QuotaKey::ProducerByteRate, Some(1.0)).await;
    let mut producer = test.producer().await;
    for id in [1, 2] {
        producer.send(produce_request(id, Acks::All, &[(tp, batch(&["a"]))])).await;
    }
    assert_eq!(producer.next_response().await.request_id, 1);
    producer.expect_no_response().await;
    let mut second_stream = test.producer().await;
    second_stream.send(produce_request(3, Acks::All, &[(tp, batch(&["a"]))])).await;
    second_stream.expect_no_response().await;
    assert_eq!(test.log_end(tp), 1);
}

#[tokio::test]
async fn a_consumer_that_has_used_up_its_quota_gets_its_records_and_is_not_read_any_more() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    for value in ["a", "b"] {
        assert_eq!(test.produce_to(tp, Acks::All, batch(&[value])).await.error, None);
    }
    test.set_quota(QuotaEntity::User(None), QuotaKey::ConsumerByteRate, Some(1.0)).await;
    let mut consumer = test.consumer().await;
    for (id, offset) in [(1, 0), (2, 1)] {
        consumer.send(fetch_request(id, Duration::ZERO, &[(tp, offset)])).await;
    }
    let response = consumer.next_response().await;
    // One batch is always sent, however small the quota is.
    assert_eq!(records(&response.partitions[0], 0), [(0, "a".to_owned())]);
    consumer.expect_no_response().await;
    let mut second_stream = test.consumer().await;
    second_stream.send(fetch_request(3, Duration::ZERO, &[(tp, 1)])).await;
    second_stream.expect_no_response().await;
}

#[tokio::test]
async fn parallel_creations_of_topics_share_the_quota_and_failed_ones_are_refunded() {
    let fake = Fake::start(1).await;
    let node = start_alone(&fake, SimDisk::new(1)).await;
    let mut image = ClusterImage::default();
    let value = Some(QuotaValue::new(0.01).unwrap());
    let change = QuotaChange { entity: QuotaEntity::User(None), key: QuotaKey::ControllerMutationRate, value };
    image.replay(&Record::QuotaChanged(change)).unwrap();
    let meter = QuotaMeter::default();
    meter.apply(&image.quotas);
    let api = node.handle.api();
    let caller = Caller { is_node: false, ..Caller::local() };
    let quota = PartitionQuota::new(&api.admin, &api.clock, meter.client(&caller, ""), true);
    let create = async |name: &str| {
        let topic = CreateTopic { name: name.to_owned(), partitions: 2, replication_factor: 1, ..Default::default() };
        quota.create_topic(&caller, topic).await.err().map(|error| error.code)
    };
    assert_eq!(create("not valid").await, Some(ErrorCode::InvalidTopicName));
    let errors = futures::future::join_all(["a", "b", "c"].map(create)).await;
    assert_eq!(errors, [None, Some(ErrorCode::Throttled), Some(ErrorCode::Throttled)]);
    node.stop().await;
}

#[tokio::test]
async fn one_request_can_ask_for_200_000_new_partitions() {
    let fake = Fake::start(1).await;
    let node = start_alone(&fake, SimDisk::new(1)).await;
    let api = node.handle.api();
    let quota = PartitionQuota::new(&api.admin, &api.clock, None, true);
    let mut errors = Vec::new();
    for _ in 0..21 {
        // An invalid name spares the controller the placement.
        let topic = CreateTopic { name: "?".to_owned(), partitions: 10_000, validate_only: true, ..Default::default() };
        errors.push(quota.create_topic(&Caller::local(), topic).await.unwrap_err().code);
    }
    assert_eq!(errors[19..], [ErrorCode::InvalidTopicName, ErrorCode::PolicyViolation]);
    node.stop().await;
}
