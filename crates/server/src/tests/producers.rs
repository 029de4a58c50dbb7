//! Tests of idempotent producers. The leader stores each of their batches once and in order, or rejects it without
//! writing.

use std::time::Duration;

use bytes::Bytes;
use highwater_proto::v1::{self, Acks};
use highwater_types::{BrokerId, ErrorCode, TimestampMs, TopicPartition};

use super::harness::*;

/// Creates a batch of producer 7.
fn idempotent(epoch: i16, sequence: i32, values: &[&str]) -> Bytes {
    producer_batch((7, epoch), sequence, values, false)
}

/// Produces a batch, and returns its base offset.
async fn produce(test: &TestBroker, tp: TopicPartition, batch: Bytes) -> i64 {
    let result = test.produce_to(tp, Acks::All, batch).await;
    assert_eq!(result.error, None);
    result.base_offset
}

/// Produces a batch, and checks that it is rejected and not written.
async fn rejected(test: &TestBroker, tp: TopicPartition, batch: Bytes) -> v1::Error {
    let end = test.log_end(tp);
    let error = test.produce_to(tp, Acks::All, batch).await.error.expect("a rejection");
    assert_eq!(test.log_end(tp), end, "nothing is written");
    assert!(!error.outcome_unknown);
    error
}

async fn rejection(test: &TestBroker, tp: TopicPartition, batch: Bytes) -> ErrorCode {
    error_code(&Some(rejected(test, tp, batch).await))
}

#[tokio::test]
async fn a_repeated_batch_is_stored_once_and_gets_its_original_offset() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.produce_to(tp, Acks::All, batch(&["plain"])).await;
    for (sequence, values) in [(0, ["a", "b"]), (2, ["c", "d"]), (4, ["e", "f"])] {
        assert_eq!(produce(&test, tp, idempotent(0, sequence, &values)).await, 1 + i64::from(sequence));
    }
    assert_eq!(produce(&test, tp, idempotent(0, 2, &["c", "d"])).await, 3);
    assert_eq!(produce(&test, tp, idempotent(0, 0, &["a", "b"])).await, 1);
    // One request with a stored batch and a new one.
    let both = [idempotent(0, 4, &["e", "f"]), idempotent(0, 6, &["g"])].concat();
    assert_eq!(produce(&test, tp, both.into()).await, 5);
    let read = test.read(tp, 0).await;
    let values: Vec<&str> = read.iter().map(|(_, value)| value.as_str()).collect();
    assert_eq!(values, ["plain", "a", "b", "c", "d", "e", "f", "g"]);
}

#[tokio::test]
async fn a_follower_describes_the_producers_in_its_own_log_only_if_any_replica_may_respond() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.produce_to(tp, Acks::Leader, idempotent(0, 0, &["a"])).await;
    test.change(tp, |state| state.leadership = Some(BrokerId::new(2)).into()).await;
    assert_eq!(test.partition(tp).producers().unwrap_err().code(), ErrorCode::NotLeader);
    let known = test.partition(tp).producers_of_replica().unwrap();
    assert_eq!(known.iter().map(|producer| producer.producer_id.get()).collect::<Vec<_>>(), [7]);
}

#[tokio::test]
async fn a_duplicate_of_an_uncommitted_batch_gets_a_response_once_the_batch_is_committed() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut first = test.producer().await;
    let mut again = test.producer().await;
    let batch = || produce_request(1, Acks::All, &[(tp, idempotent(0, 0, &["a"]))]);
    first.send(batch()).await;
    eventually(|| test.log_end(tp) == 1).await;
    again.send(batch()).await;
    again.expect_no_response().await;
    test.acknowledge(tp, 2, 1);
    for producer in [&mut first, &mut again] {
        let result = producer.next_response().await.partitions.remove(0);
        assert_eq!((result.error, result.base_offset), (None, 0));
    }
    assert_eq!(test.log_end(tp), 1);
}

#[tokio::test]
async fn a_sequence_gap_and_an_old_producer_epoch_are_rejected_and_nothing_is_written() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    produce(&test, tp, idempotent(0, 0, &["a"])).await;
    let gap = rejected(&test, tp, idempotent(0, 2, &["c"])).await;
    assert_eq!(error_code(&Some(gap)), ErrorCode::OutOfOrderSequence);
    let gap = [idempotent(0, 1, &["b"]), idempotent(0, 3, &["d"])].concat();
    assert_eq!(error_code(&Some(rejected(&test, tp, gap.into()).await)), ErrorCode::OutOfOrderSequence);
    assert_eq!(produce(&test, tp, idempotent(0, 1, &["b"])).await, 1);

    assert_eq!(produce(&test, tp, idempotent(1, 0, &["next"])).await, 2);
    let fenced = rejected(&test, tp, idempotent(0, 2, &["late"])).await;
    assert_eq!(error_code(&Some(fenced)), ErrorCode::InvalidProducerEpoch);
}

#[tokio::test]
async fn duplicates_are_recognized_after_a_change_of_leaders_and_after_a_restart() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut producer = test.producer().await;
    for sequence in 0..2 {
        producer.send(produce_request(1, Acks::All, &[(tp, idempotent(0, sequence, &["x"]))])).await;
        eventually(|| test.log_end(tp) == i64::from(sequence) + 1).await;
    }
    test.acknowledge(tp, 2, 2);
    for offset in 0..2 {
        assert_eq!(producer.next_response().await.partitions[0].base_offset, offset);
    }
    for leader in [2, ME] {
        test.change(tp, |state| state.leadership = Some(BrokerId::new(leader)).into()).await;
    }
    // The restart may lose the high watermark, so that the records of epoch 0 have to be committed again.
    test.change(tp, |state| state.abandoned_epochs = Some(state.first_epoch.next()..state.leader_epoch)).await;
    for restarted in [false, true] {
        if restarted {
            let image = test.image.clone();
            test = TestBroker::start_with_image(test.kill().await, image, |_| {}).await;
        }
        let mut producer = test.producer().await;
        producer.send(produce_request(1, Acks::All, &[(tp, idempotent(0, 0, &["x"]))])).await;
        test.acknowledge(tp, 2, 2);
        let result = producer.next_response().await.partitions.remove(0);
        assert_eq!((result.error, result.base_offset), (None, 0), "restarted: {restarted}");
        assert_eq!(test.log_end(tp), 2);
        let gap = if restarted { ErrorCode::OutOfOrderSequence } else { ErrorCode::SequenceUnconfirmed };
        assert_eq!(rejection(&test, tp, idempotent(0, 3, &["x"])).await, gap);
    }
}

#[tokio::test]
async fn a_producer_expires_once_its_records_are_old_and_it_has_long_been_silent() {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let wall = |days: u32| TimestampMs::new((DAY * days).as_millis() as i64);
    // The producer's records have old timestamps. But it counts as silent only from now on, so it is kept.
    produce(&test, tp, idempotent(0, 0, &["a"])).await;
    test.partition(tp).expire_producers(DAY, wall(100));
    assert_eq!(produce(&test, tp, idempotent(0, 0, &["a"])).await, 0);
    // The producer writes again, so its silence is counted from zero again.
    produce(&test, tp, idempotent(0, 1, &["b"])).await;
    test.partition(tp).expire_producers(DAY * 2, wall(101));
    assert_eq!(produce(&test, tp, idempotent(0, 1, &["b"])).await, 1);
    // The producer has been silent for a week. By this wall clock its records are young, so it is kept.
    test.partition(tp).expire_producers(DAY * 9, wall(1));
    assert_eq!(produce(&test, tp, idempotent(0, 1, &["b"])).await, 1);
    // The records are old again. The producer expires one day later.
    for (elapsed, is_known) in [(10, true), (11, false)] {
        test.partition(tp).expire_producers(DAY * elapsed, wall(102));
        assert_eq!(test.partition(tp).producers().unwrap().len(), usize::from(is_known));
    }
    assert_eq!(rejection(&test, tp, idempotent(0, 7, &["c"])).await, ErrorCode::SequenceUnconfirmed);
    assert_eq!(produce(&test, tp, idempotent(0, 7, &["c"])).await, 2, "the producer continues with its retry");
}

#[tokio::test]
async fn a_new_producer_s_later_batches_are_rejected_until_its_first_one_comes_again() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.produce_to(tp, Acks::All, batch(&["plain"])).await;
    for (producer, first) in [(7, 0), (8, 14)] {
        let numbered = |n: i32| producer_batch((producer, 0), first + n, &["x"], false);
        // In the second round, the later batches come for the second time.
        for _ in 0..2 {
            test.change(tp, |state| state.leadership = None.into()).await;
            assert_eq!(rejection(&test, tp, numbered(0)).await, ErrorCode::LeaderNotAvailable);
            test.change(tp, |state| state.leadership = Some(BrokerId::new(ME)).into()).await;
            for n in 1..3 {
                assert_eq!(rejection(&test, tp, numbered(n)).await, ErrorCode::SequenceUnconfirmed);
            }
        }
        let end = test.log_end(tp);
        for n in 0..3 {
            assert_eq!(produce(&test, tp, numbered(n)).await, end + i64::from(n));
        }
    }
}

/// At OUT_OF_ORDER_SEQUENCE_NUMBER a client numbers its batches again, also those that are stored already.
#[tokio::test]
async fn batches_behind_a_rejected_one_are_retriable_and_not_out_of_order() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    produce(&test, tp, idempotent(0, 0, &["a"])).await;
    for (epoch, first) in [(0, 1), (1, 0)] {
        let numbered = |n: i32| idempotent(epoch, first + n, &["x"]);
        test.change(tp, |state| state.leadership = None.into()).await;
        assert_eq!(rejection(&test, tp, numbered(0)).await, ErrorCode::LeaderNotAvailable);
        test.change(tp, |state| state.leadership = Some(BrokerId::new(ME)).into()).await;
        for n in 1..3 {
            assert_eq!(rejection(&test, tp, numbered(n)).await, ErrorCode::SequenceUnconfirmed);
        }
        let end = test.log_end(tp);
        for n in 0..3 {
            assert_eq!(produce(&test, tp, numbered(n)).await, end + i64::from(n));
        }
        assert_eq!(rejection(&test, tp, numbered(9)).await, ErrorCode::OutOfOrderSequence);
    }
}

/// Broker 2 has rejected the batches 1 and 3, and the producer's later batches overtake their retries.
#[tokio::test]
async fn batches_behind_one_that_the_former_leader_has_rejected_are_retriable() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[("min.insync.replicas", "1")]).await, 0);
    test.change(tp, |state| state.isr = vec![BrokerId::new(ME)]).await;
    let numbered = |sequence| idempotent(0, sequence, &["x"]);
    produce(&test, tp, numbered(0)).await;
    for leader in [2, ME] {
        test.change(tp, |state| {
            (state.leadership, state.isr) = (Some(BrokerId::new(leader)).into(), vec![BrokerId::new(leader)])
        })
        .await;
    }
    for missing in [1, 3] {
        assert_eq!(rejection(&test, tp, numbered(missing + 1)).await, ErrorCode::SequenceUnconfirmed);
        for sequence in missing - 1..=missing + 1 {
            assert_eq!(produce(&test, tp, numbered(sequence)).await, i64::from(sequence));
        }
    }
}

/// The log lacks the batches 1 to 4, as after an unclean election.
#[tokio::test]
async fn no_batch_waits_for_a_rejected_one_that_has_turned_out_to_be_out_of_order() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let numbered = |sequence| idempotent(0, sequence, &["x"]);
    produce(&test, tp, numbered(0)).await;
    test.change(tp, |state| state.leadership = None.into()).await;
    assert_eq!(rejection(&test, tp, numbered(5)).await, ErrorCode::LeaderNotAvailable);
    test.change(tp, |state| state.leadership = Some(BrokerId::new(ME)).into()).await;
    assert_eq!(rejection(&test, tp, numbered(6)).await, ErrorCode::SequenceUnconfirmed);
    for sequence in [5, 6] {
        assert_eq!(rejection(&test, tp, numbered(sequence)).await, ErrorCode::OutOfOrderSequence);
    }
}

#[tokio::test]
async fn a_duplicate_gets_the_log_append_time_of_its_original() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[("message.timestamp.type", "LogAppendTime")]).await, 0);
    let original = test.produce_to(tp, Acks::All, idempotent(0, 0, &["a"])).await;
    assert!(!original.is_duplicate);
    let duplicate = test.produce_to(tp, Acks::All, idempotent(0, 0, &["a"])).await;
    assert_eq!(duplicate, highwater_proto::v1::ProducePartitionResult { is_duplicate: true, ..original });
}

#[tokio::test]
async fn a_running_producer_continues_in_a_topic_that_was_created_again() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    for sequence in [14, 15] {
        assert!(rejection(&test, tp, idempotent(0, sequence, &["x"])).await.is_retriable());
    }
    for (offset, sequence) in [(0, 14), (1, 15)] {
        assert_eq!(produce(&test, tp, idempotent(0, sequence, &["x"])).await, offset);
    }
}
