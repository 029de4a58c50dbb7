//! Tests of look-ups of offsets, and of deleting records.

use highwater_proto::topic_id_bytes;
use highwater_proto::v1::list_offsets_partition::At;
use highwater_proto::v1::{self, Acks};
use highwater_types::{ErrorCode, Offset, TopicPartition};

use super::harness::*;

async fn list_offset(test: &TestBroker, tp: TopicPartition, at: At) -> v1::ListOffsetsPartitionResult {
    let asked = v1::ListOffsetsPartition {
        topic_id: topic_id_bytes(tp.topic),
        partition: tp.partition.get(),
        leader_epoch: -1,
        at: Some(at),
    };
    let request = v1::ListOffsetsRequest { isolation_level: 0, partitions: vec![asked] };
    soon(test.client().list_offsets(request)).await.unwrap().into_inner().partitions.remove(0)
}

#[tokio::test]
async fn offsets_are_found_by_position_and_by_time() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    for timestamp in [1_000, 2_000, 3_000] {
        test.produce_to(tp, Acks::All, batch_at(&["a", "b"], timestamp)).await;
    }
    assert_eq!(list_offset(&test, tp, At::Earliest(true)).await.offset, 0);
    assert_eq!(list_offset(&test, tp, At::Latest(true)).await.offset, 6);
    let found = list_offset(&test, tp, At::TimestampMs(1_500)).await;
    assert_eq!((found.offset, found.timestamp_ms, found.leader_epoch), (2, 2_000, 0));
    assert_eq!(list_offset(&test, tp, At::TimestampMs(0)).await.offset, 0);
    let newest = list_offset(&test, tp, At::MaxTimestamp(true)).await;
    assert_eq!((newest.offset, newest.timestamp_ms, newest.leader_epoch), (4, 3_000, 0));
    let none = list_offset(&test, tp, At::TimestampMs(9_000)).await;
    assert_eq!((none.error, none.offset), (None, -1));

    test.change(tp, |state| state.leadership = None.into()).await;
    test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
    let end = list_offset(&test, tp, At::Latest(true)).await;
    assert_eq!((end.leader_epoch > 0, end.preceding_leader_epoch), (true, Some(0)));
    assert_eq!(list_offset(&test, tp, At::Earliest(true)).await.preceding_leader_epoch, None);
}

#[tokio::test]
async fn a_new_leader_never_reports_a_smaller_end_than_clients_may_have_seen() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.produce_to(tp, Acks::Leader, batch(&["a", "b"])).await;
    // Broker 2 leads, and may have committed both records. This broker leads again, and still has high watermark 0.
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
    assert_eq!(error_code(&list_offset(&test, tp, At::Latest(true)).await.error), ErrorCode::OffsetNotAvailable);
    assert_eq!(error_code(&list_offset(&test, tp, At::TimestampMs(500)).await.error), ErrorCode::OffsetNotAvailable);
    assert_eq!(error_code(&list_offset(&test, tp, At::MaxTimestamp(true)).await.error), ErrorCode::OffsetNotAvailable);
    assert_eq!(list_offset(&test, tp, At::Earliest(true)).await.offset, 0);
    // A consumer that has read both records must not be told that its offset is out of range.
    assert!(test.fetch(tp, 2).await.partitions.is_empty());
    assert_eq!(error_code(&test.fetch(tp, 3).await.partitions[0].error), ErrorCode::OffsetNotAvailable);
    test.acknowledge(tp, 2, 2);
    test.accept_inherited_epoch().await;
    assert_eq!(list_offset(&test, tp, At::Latest(true)).await.offset, 2);
    assert_eq!(error_code(&test.fetch(tp, 3).await.partitions[0].error), ErrorCode::OffsetOutOfRange);
}

#[tokio::test]
async fn the_end_offset_of_a_leader_epoch_can_be_looked_up() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.produce_to(tp, Acks::Leader, batch(&["a", "b"])).await;
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
    test.produce_to(tp, Acks::Leader, batch(&["c"])).await;
    let asked = |leader_epoch| v1::EpochOfPartition {
        topic_id: topic_id_bytes(tp.topic),
        partition: 0,
        current_leader_epoch: 2,
        leader_epoch,
    };
    let request = v1::OffsetsForLeaderEpochRequest { partitions: vec![asked(0), asked(1), asked(2)] };
    let response = soon(test.client().offsets_for_leader_epoch(request)).await.unwrap().into_inner();
    let ends: Vec<_> = response.partitions.iter().map(|p| p.end.unwrap()).collect();
    assert_eq!(ends.iter().map(|end| (end.leader_epoch, end.end_offset)).collect::<Vec<_>>(), [(0, 2), (0, 2), (2, 3)]);
}

#[tokio::test]
async fn a_consumer_keeps_its_position_after_a_deleted_epoch_and_resets_after_a_future_one() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    test.produce_to(tp, Acks::All, batch(&["a", "b"])).await;
    test.change(tp, |state| state.leadership = None.into()).await;
    test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
    test.produce_to(tp, Acks::All, batch(&["c"])).await;
    let partition = test.partition(tp);
    partition.delete_records(Some(Offset::new(2))).await.unwrap();
    let end_of = |epoch| {
        let end = partition.epoch_end(highwater_types::LeaderEpoch::NONE, highwater_types::LeaderEpoch::new(epoch));
        end.unwrap().map(|end| (end.epoch.get(), end.end.get()))
    };
    assert_eq!([-1, 0, 2, 3].map(end_of), [None, Some((0, 2)), Some((2, 3)), None]);
}

#[tokio::test]
async fn records_of_a_topic_that_is_only_compacted_can_t_be_deleted() {
    let mut test = TestBroker::start().await;
    for (policy, error) in [("compact", Some(ErrorCode::PolicyViolation)), ("compact,delete", None)] {
        let tp = partition_of(test.create_topic(1, &[ME], &[("cleanup.policy", policy)]).await, 0);
        assert_eq!(test.partition(tp).delete_records(None).await.err().map(|error| error.code()), error);
    }
}

#[tokio::test]
async fn deleted_records_are_unreadable_at_once_and_the_request_returns_when_no_replica_has_them() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.produce_to(tp, Acks::Leader, batch(&["a"])).await;
    test.produce_to(tp, Acks::Leader, batch(&["b"])).await;
    test.acknowledge(tp, 2, 1);
    let partition = test.partition(tp);
    let error = partition.delete_records(Some(Offset::new(2))).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::OffsetOutOfRange);
    assert_eq!(error.valid_offsets(), Some((Offset::ZERO, Offset::new(1))));

    let deleted = tokio::spawn(async move { partition.delete_records(None).await.unwrap() });
    eventually(|| test.partition(tp).describe().unwrap().log_start_offset == Offset::new(1)).await;
    assert_eq!(list_offset(&test, tp, At::Earliest(true)).await.offset, 1);
    assert_eq!(error_code(&test.fetch(tp, 0).await.partitions[0].error), ErrorCode::OffsetOutOfRange);
    assert!(!deleted.is_finished(), "the follower still has the deleted record");
    test.acknowledge(tp, 2, 2);
    assert_eq!(soon(deleted).await.unwrap(), Offset::new(1));
    let again = test.partition(tp).delete_records(Some(Offset::ZERO)).await;
    assert_eq!(again.unwrap(), Offset::new(1), "the log start never moves back");
}

#[tokio::test]
async fn a_look_up_without_a_position_is_malformed() {
    let mut test = TestBroker::start().await;
    let topic = test.create_topic(1, &[ME], &[]).await;
    let asked = v1::ListOffsetsPartition { topic_id: topic_id_bytes(topic), ..Default::default() };
    let request = v1::ListOffsetsRequest { isolation_level: 0, partitions: vec![asked] };
    let status = soon(test.client().list_offsets(request)).await.unwrap_err();
    let error = highwater_proto::error_from_status(&status);
    assert_eq!(error.error_code(), ErrorCode::InvalidRequest);
}
