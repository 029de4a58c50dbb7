//! Tests of consumers' fetch requests: which records are visible, and when long polls end.

use std::time::{Duration, Instant};

use highwater_proto::v1::Acks;
use highwater_types::{ErrorCode, LeaderEpoch, TimestampMs};

use super::harness::*;

/// Longer than any test: a request with this timeout must get a response for another reason.
const LONG: Duration = Duration::from_secs(60);

#[tokio::test]
async fn consumers_never_see_uncommitted_records() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    for value in ["a", "b", "c"] {
        test.produce_to(tp, Acks::Leader, batch(&[value])).await;
    }
    assert!(test.fetch(tp, 0).await.partitions.is_empty());
    test.acknowledge(tp, 2, 2);
    assert_eq!(test.read(tp, 0).await, [(0, "a".to_owned()), (1, "b".to_owned())]);
    let response = test.fetch(tp, 0).await;
    assert_eq!((response.partitions[0].high_watermark, response.partitions[0].last_stable_offset), (2, 2));
    // Offset 3 is the end of the log. It is not committed yet, so the consumer waits, and gets no error.
    assert!(test.fetch(tp, 3).await.partitions.is_empty());
}

#[tokio::test]
async fn an_offset_out_of_range_is_rejected_with_the_valid_range() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.produce_to(tp, Acks::All, batch(&["a", "b", "c"])).await;
    test.partition(tp).delete_records(Some(highwater_types::Offset::new(1))).await.unwrap();
    for offset in [0, 4, 1_000_000, -1, i64::MIN] {
        let response = test.fetch(tp, offset).await;
        assert_eq!(error_code(&response.partitions[0].error), ErrorCode::OffsetOutOfRange, "{offset}");
        let range = response.partitions[0].error.clone().unwrap().valid_offsets.unwrap();
        assert_eq!((range.start, range.end), (1, 3));
    }
    assert_eq!(test.read(tp, 1).await.len(), 2);
}

#[tokio::test]
async fn a_long_poll_ends_when_records_are_committed() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut consumer = test.consumer().await;
    consumer.send(fetch_request(9, LONG, &[(tp, 0)])).await;
    test.produce_to(tp, Acks::Leader, batch(&["a"])).await;
    consumer.expect_no_response().await;
    test.acknowledge(tp, 2, 1);
    let response = consumer.next_response().await;
    assert_eq!(response.request_id, 9);
    assert_eq!(records(&response.partitions[0], 0), [(0, "a".to_owned())]);
}

#[tokio::test]
async fn a_long_poll_ends_empty_after_its_time() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let mut consumer = test.consumer().await;
    let start = Instant::now();
    consumer.send(fetch_request(1, Duration::from_millis(80), &[(tp, 0)])).await;
    let response = consumer.next_response().await;
    assert!(response.partitions.is_empty() && response.error.is_none());
    assert!(start.elapsed() >= Duration::from_millis(80));
}

/// After `max_wait_ms`, a long poll gets the records that there are, even if they are fewer than
/// `min_bytes`.
#[tokio::test]
async fn a_long_poll_waits_for_min_bytes_but_not_forever() {
    let mut test = TestBroker::start().await;
    let topic = test.create_topic(2, &[ME], &[]).await;
    let a = partition_of(topic, 0);
    let b = partition_of(topic, 1);
    let size = batch(&["a"]).len() as u32;
    let mut consumer = test.consumer().await;
    let mut asked = fetch_request(1, LONG, &[(a, 0), (b, 0)]);
    asked.min_bytes = 2 * size;
    consumer.send(asked.clone()).await;
    test.produce_to(a, Acks::All, batch(&["a"])).await;
    consumer.expect_no_response().await;
    test.produce_to(b, Acks::All, batch(&["b"])).await;
    assert_eq!(consumer.next_response().await.partitions.len(), 2);
    asked.min_bytes = 100 * size;
    asked.max_wait_ms = 50;
    consumer.send(asked).await;
    assert_eq!(consumer.next_response().await.partitions.len(), 2);
}

#[tokio::test]
async fn a_long_poll_ends_once_one_partition_has_grown_to_min_bytes() {
    let mut test = TestBroker::start().await;
    let topic = test.create_topic(2, &[ME], &[]).await;
    let [busy, idle] = [0, 1].map(|index| partition_of(topic, index));
    let size = batch(&["a"]).len();
    let mut consumer = test.consumer().await;
    let mut asked = fetch_request(1, LONG, &[(busy, 0), (idle, 0)]);
    asked.min_bytes = 3 * size as u32;
    consumer.send(asked).await;
    for _ in 0..3 {
        consumer.expect_no_response().await;
        test.produce_to(busy, Acks::All, batch(&["a"])).await;
    }
    assert_eq!(consumer.next_response().await.partitions[0].records.len(), 3 * size);
}

#[tokio::test]
async fn a_long_poll_does_not_wait_for_bytes_that_would_not_fit() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let size = batch(&["a"]).len();
    let mut consumer = test.consumer().await;
    let mut asked = fetch_request(1, LONG, &[(tp, 0)]);
    (asked.min_bytes, asked.partitions[0].max_bytes) = (size as u32 + 1, size as u32 + 1);
    consumer.send(asked.clone()).await;
    for _ in 0..2 {
        consumer.expect_no_response().await;
        test.produce_to(tp, Acks::All, batch(&["a"])).await;
    }
    assert_eq!(consumer.next_response().await.partitions[0].records.len(), size);
    consumer.send(asked).await;
    assert_eq!(consumer.next_response().await.partitions[0].records.len(), size, "the records were there before");
}

#[tokio::test]
async fn a_long_poll_with_too_few_records_ends_when_leadership_moves() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.produce_to(tp, Acks::Leader, batch(&["a"])).await;
    test.acknowledge(tp, 2, 1);
    let mut consumer = test.consumer().await;
    let mut asked = fetch_request(1, LONG, &[(tp, 0)]);
    asked.min_bytes = 10_000;
    consumer.send(asked).await;
    consumer.expect_no_response().await;
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    assert_eq!(error_code(&consumer.next_response().await.partitions[0].error), ErrorCode::NotLeader);
}

#[tokio::test]
async fn a_long_poll_ends_when_leadership_moves_and_names_the_new_leader() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut consumer = test.consumer().await;
    consumer.send(fetch_request(1, LONG, &[(tp, 0)])).await;
    consumer.expect_no_response().await;
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    let response = consumer.next_response().await;
    assert_eq!(error_code(&response.partitions[0].error), ErrorCode::NotLeader);
    assert_eq!(response.partitions[0].error.clone().unwrap().leader.unwrap().node_id, 2);
}

#[tokio::test]
async fn a_long_poll_in_an_old_leader_epoch_is_fenced_when_the_epoch_changes() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut consumer = test.consumer().await;
    let mut asked = fetch_request(1, LONG, &[(tp, 0)]);
    asked.partitions[0].leader_epoch = 0;
    consumer.send(asked).await;
    consumer.expect_no_response().await;
    let mut state = test.image.partition(tp).unwrap().clone();
    state.leader_epoch = LeaderEpoch::new(2);
    state.partition_epoch = state.partition_epoch.next();
    test.replay(highwater_metadata::Record::PartitionChanged { partition: tp, state });
    test.apply().await;
    assert_eq!(error_code(&consumer.next_response().await.partitions[0].error), ErrorCode::FencedLeaderEpoch);
}

#[tokio::test]
async fn a_long_poll_ends_when_its_topic_is_deleted() {
    let mut test = TestBroker::start().await;
    let topic = test.create_topic(1, &[ME], &[]).await;
    let mut consumer = test.consumer().await;
    consumer.send(fetch_request(1, LONG, &[(partition_of(topic, 0), 0)])).await;
    consumer.expect_no_response().await;
    test.replay(highwater_metadata::Record::TopicDeleted { topic, at: TimestampMs::NONE });
    test.apply().await;
    assert_eq!(error_code(&consumer.next_response().await.partitions[0].error), ErrorCode::UnknownTopicId);
}

#[tokio::test]
async fn several_requests_of_one_stream_can_be_open_at_the_same_time() {
    let mut test = TestBroker::start().await;
    let topic = test.create_topic(2, &[ME], &[]).await;
    let a = partition_of(topic, 0);
    let b = partition_of(topic, 1);
    let mut consumer = test.consumer().await;
    consumer.send(fetch_request(1, LONG, &[(a, 0)])).await;
    consumer.send(fetch_request(2, LONG, &[(b, 0)])).await;
    consumer.expect_no_response().await;
    test.produce_to(b, Acks::All, batch(&["b"])).await;
    assert_eq!(consumer.next_response().await.request_id, 2);
    test.produce_to(a, Acks::All, batch(&["a"])).await;
    assert_eq!(consumer.next_response().await.request_id, 1);
}

#[tokio::test]
async fn responses_respect_max_bytes_except_for_the_first_batch() {
    let mut test = TestBroker::start().await;
    let topic = test.create_topic(3, &[ME], &[]).await;
    let value = "x".repeat(1_000);
    let size = batch(&[&value]).len();
    for partition in 0..3 {
        for _ in 0..4 {
            test.produce_to(partition_of(topic, partition), Acks::All, batch(&[&value])).await;
        }
    }
    let mut consumer = test.consumer().await;
    let all: Vec<_> = (0..3).map(|partition| (partition_of(topic, partition), 0)).collect();
    for (max_bytes, batches) in [(1, 1), (size, 1), (2 * size, 2), (6 * size + 5, 6), (100 * size, 12)] {
        let mut asked = fetch_request(1, LONG, &all);
        asked.max_bytes = max_bytes as u32;
        consumer.send(asked).await;
        let response = consumer.next_response().await;
        let bytes: usize = response.partitions.iter().map(|result| result.records.len()).sum();
        assert_eq!(bytes, batches * size, "max_bytes {max_bytes}");
    }
    // With room for one batch only, all partitions still get their turns.
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..3 {
        let mut asked = fetch_request(1, LONG, &all);
        asked.max_bytes = 1;
        consumer.send(asked).await;
        seen.insert(consumer.next_response().await.partitions[0].partition);
    }
    assert_eq!(seen.len(), 3);
}

#[tokio::test]
async fn records_that_are_not_cached_are_read_from_files() {
    let disk = highwater_storage::sim::SimDisk::new(1);
    let mut test = TestBroker::start_with(disk, |config| config.settings.cache_bytes = 0).await;
    let tp = partition_of(test.create_topic(1, &[ME], &[("segment.bytes", "4096")]).await, 0);
    let value = "x".repeat(300);
    for _ in 0..100 {
        assert_eq!(test.produce_to(tp, Acks::All, batch(&[&value])).await.error, None);
    }
    let mut next = 0;
    let mut responses = 0;
    while next < 100 {
        let read = test.read(tp, next).await;
        assert_eq!(read[0].0, next);
        next = read.last().unwrap().0 + 1;
        responses += 1;
    }
    assert!(responses > 1, "one response has records of one segment only");
}

#[tokio::test]
async fn only_old_records_take_a_share_of_the_read_budget() {
    let mut test = TestBroker::start().await;
    let topic = test.create_topic(3, &[ME], &[]).await;
    let [old, recent, new] = [0, 1, 2].map(|index| partition_of(topic, index));
    // An idle log loses its cache with the second checkpoint, and its records are old after the sixth.
    for (partition, checkpoints) in [(old, 6), (recent, 2), (new, 0)] {
        test.produce_to(partition, Acks::All, batch(&["a"])).await;
        (0..checkpoints).for_each(|_| test.partition(partition).checkpoint());
    }
    let budget = &test.read_budget;
    let _others = budget.acquire((128 << 20) - (64 << 10)).await;
    assert!(budget.try_acquire(1 << 20).is_none());
    let mut consumer = test.consumer().await;
    let mut asked = fetch_request(1, LONG, &[(old, 0), (recent, 0), (new, 0)]);
    asked.max_bytes = 4 << 20;
    asked.partitions.iter_mut().for_each(|partition| partition.max_bytes = 1 << 20);
    asked.partitions[0].max_bytes = 1 << 10;
    asked.min_bytes = 1 << 10;
    consumer.send(asked).await;
    assert_eq!(consumer.next_response().await.partitions.len(), 3);
}

#[tokio::test]
async fn a_consumer_of_truncated_records_is_told_where_the_logs_diverge() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.produce_to(tp, Acks::Leader, batch(&["a", "b"])).await;
    // Leader epoch 1 was broker 2's, and this log has no records of it. Epoch 2 begins at offset 2.
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
    test.produce_to(tp, Acks::Leader, batch(&["c"])).await;
    test.acknowledge(tp, 2, 3);
    let mut consumer = test.consumer().await;
    let mut asked = fetch_request(1, LONG, &[(tp, 3)]);
    asked.partitions[0].last_fetched_epoch = 1;
    consumer.send(asked.clone()).await;
    let result = consumer.next_response().await.partitions.remove(0);
    assert_eq!(error_code(&result.error), ErrorCode::LogTruncated);
    let diverging = result.diverging.unwrap();
    assert_eq!((diverging.leader_epoch, diverging.end_offset), (0, 2));
    asked.partitions[0].last_fetched_epoch = 0;
    asked.partitions[0].fetch_offset = 2;
    consumer.send(asked).await;
    assert_eq!(consumer.next_response().await.partitions[0].error, None);
}

#[tokio::test]
async fn a_leader_that_was_replaced_without_knowing_it_reports_no_truncation() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.produce_to(tp, Acks::Leader, batch(&["a", "b"])).await;
    let mut consumer = test.consumer().await;
    // The consumer's group has committed offset 9 at the leader of epoch 1.
    let mut asked = fetch_request(1, LONG, &[(tp, 9)]);
    asked.partitions[0].last_fetched_epoch = 1;
    consumer.send(asked).await;
    let result = consumer.next_response().await.partitions.remove(0);
    assert_eq!(error_code(&result.error), ErrorCode::UnknownLeaderEpoch);
}

#[tokio::test]
async fn malformed_requests_are_rejected_and_the_stream_continues() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let mut consumer = test.consumer().await;
    let mut asked = fetch_request(4, LONG, &[(tp, 0)]);
    asked.partitions[0].topic_id = bytes::Bytes::from_static(b"?");
    consumer.send(asked).await;
    let response = consumer.next_response().await;
    assert_eq!((response.request_id, error_code(&response.error)), (4, ErrorCode::InvalidRequest));
    consumer.send(fetch_request(5, LONG, &[])).await;
    assert_eq!(consumer.next_response().await.request_id, 5);
}

#[tokio::test]
async fn a_stopping_broker_ends_the_stream_with_the_reason() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let mut consumer = test.consumer().await;
    consumer.send(fetch_request(1, LONG, &[(tp, 0)])).await;
    consumer.expect_no_response().await;
    test.tasks.stopping.cancel();
    let status = soon(consumer.responses.message()).await.unwrap_err();
    let error = highwater_proto::error_from_status(&status);
    assert_eq!(error.error_code(), ErrorCode::BrokerShuttingDown);
}
