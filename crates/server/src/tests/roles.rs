//! Tests of a partition's roles: how it leads, follows, and changes from one to the other with the metadata.

use std::sync::Arc;

use highwater_metadata::Record;
use highwater_proto::v1::Acks;
use highwater_record::split;
use highwater_replica::partition::{ChangedPartitions, PartitionChange};
use highwater_replication_core::{EpochEnd, FetchPosition, LeaderResponse};
use highwater_types::{BrokerEpoch, ErrorCode, LeaderEpoch, Offset, TimestampMs, TopicPartition};

use super::harness::*;

#[tokio::test]
async fn after_losing_leadership_new_writes_are_rejected_and_waiting_ones_have_an_unknown_outcome() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut producer = test.producer().await;
    producer.send(produce_request(1, Acks::All, &[(tp, batch(&["a"]))])).await;
    eventually(|| test.log_end(tp) == 1).await;
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    producer.send(produce_request(2, Acks::All, &[(tp, batch(&["b"]))])).await;
    let response = producer.next_response().await;
    assert_eq!((response.request_id, error_code(&response.partitions[0].error)), (2, ErrorCode::NotLeader));
    let response = producer.next_response().await;
    let error = response.partitions[0].error.clone().unwrap();
    assert!(response.request_id == 1 && error.outcome_unknown && error.retriable, "{error:?}");
}

/// Producers need not repeat their last writes when leadership moves.
#[tokio::test]
async fn records_that_the_next_leader_commits_are_acknowledged_by_the_previous_one() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut producer = test.producer().await;
    producer.send(produce_request(1, Acks::All, &[(tp, batch(&["a"]))])).await;
    producer.send(produce_request(2, Acks::All, &[(tp, batch(&["b"]))])).await;
    eventually(|| test.log_end(tp) == 2).await;
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    let response = leader_response(&test, tp, |response| response.high_watermark = Offset::new(1));
    test.partition(tp).on_leader_response(&response, &[], &[]).unwrap();
    let acknowledged = producer.next_response().await;
    assert_eq!((acknowledged.request_id, acknowledged.partitions[0].error.clone()), (1, None));
    // When this broker leads again, it can commit the second record itself.
    test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
    test.acknowledge(tp, 2, 2);
    assert_eq!(test.high_watermark(tp), 1, "a log that ends in epoch 1 could still win an election");
    test.accept_inherited_epoch().await;
    let acknowledged = producer.next_response().await;
    assert_eq!((acknowledged.request_id, acknowledged.partitions[0].error.clone()), (2, None));
}

#[tokio::test]
async fn truncated_records_are_never_acknowledged() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut producer = test.producer().await;
    producer.send(produce_request(1, Acks::All, &[(tp, batch(&["a"]))])).await;
    eventually(|| test.log_end(tp) == 1).await;
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    let response = leader_response(&test, tp, |response| {
        response.diverging = Some(EpochEnd { epoch: LeaderEpoch::new(0), end: Offset::ZERO });
    });
    assert!(test.partition(tp).on_leader_response(&response, &[], &[]).unwrap().truncated);
    assert!(producer.next_response().await.partitions[0].error.clone().unwrap().outcome_unknown);
    // The new leader has another record at that offset, and commits it.
    let response = leader_response(&test, tp, |response| {
        response.records = Some((Offset::ZERO, Offset::new(1)));
        response.high_watermark = Offset::new(1);
    });
    test.partition(tp).on_leader_response(&response, &replicated(&["x"], 0, 1), &[]).unwrap();
    producer.expect_no_response().await;
}

#[tokio::test]
async fn writes_to_a_partition_without_a_leader_are_rejected_and_can_be_retried() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.change(tp, |state| state.leadership = None.into()).await;
    let result = test.produce_to(tp, Acks::All, batch(&["a"])).await;
    assert_eq!(error_code(&result.error), ErrorCode::LeaderNotAvailable);
    assert!(result.error.unwrap().retriable);
}

#[tokio::test]
async fn a_new_topic_shares_nothing_with_a_deleted_one() {
    let mut test = TestBroker::start().await;
    let old = test.create_topic(1, &[ME], &[]).await;
    test.produce_to(partition_of(old, 0), Acks::All, batch(&["old"])).await;
    test.replay(Record::TopicDeleted { topic: old, at: TimestampMs::NONE });
    let new = test.create_topic(1, &[ME], &[]).await;
    assert_ne!(old, new);
    let result = test.produce_to(partition_of(old, 0), Acks::All, batch(&["late"])).await;
    assert_eq!(error_code(&result.error), ErrorCode::UnknownTopicId);
    assert_eq!(test.produce_to(partition_of(new, 0), Acks::All, batch(&["new"])).await.base_offset, 0);
    assert_eq!(test.read(partition_of(new, 0), 0).await, [(0, "new".to_owned())]);
    let directory = format!("/data/{}", partition_of(old, 0));
    eventually(|| !test.disk.files().iter().any(|path| path.starts_with(&directory))).await;
}

#[tokio::test]
async fn isr_proposals_state_the_broker_epoch_in_which_the_follower_fetched() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2, 3], &[]).await, 0);
    test.change(tp, |state| state.isr = vec![broker(ME), broker(2)]).await;
    test.acknowledge(tp, 3, 0);
    let proposal = soon(test.proposals.recv()).await.unwrap();
    assert_eq!(proposal.partition, tp);
    let member = proposal.proposal.new_isr.iter().find(|member| member.broker == broker(3)).unwrap();
    assert_eq!(member.broker_epoch, BrokerEpoch::new(13));
    assert_eq!(proposal.proposal.partition_epoch, test.image.partition(tp).unwrap().partition_epoch);
}

/// The leader checks its followers several times within `replica_lag_time_max_ms`.
#[tokio::test]
async fn the_leader_proposes_to_remove_a_silent_follower_from_the_isr() {
    let disk = highwater_storage::sim::SimDisk::new(1);
    let mut test = TestBroker::start_with(disk, |config| config.settings.replica_lag_time_max_ms = 200).await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.produce_to(tp, Acks::Leader, batch(&["a"])).await;
    let proposal = soon(test.proposals.recv()).await.unwrap();
    let members: Vec<_> = proposal.proposal.new_isr.iter().map(|member| member.broker).collect();
    assert_eq!(members, [broker(ME)]);
}

#[tokio::test]
async fn a_partition_announces_which_leader_it_follows() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[2, ME], &[]).await, 0);
    let change = soon(test.following.recv()).await.unwrap();
    assert_eq!((change.partition.tp(), change.leader), (tp, Some(broker(2))));
    test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
    assert_eq!(soon(test.following.recv()).await.unwrap().leader, None);
    assert!(test.partition(tp).is_leader());
}

/// Builds a response from the partition's leader to this follower's current fetch. `change` fills it.
pub(super) fn leader_response(
    test: &TestBroker,
    tp: TopicPartition,
    change: impl FnOnce(&mut LeaderResponse),
) -> LeaderResponse {
    let (_, fetch) = test.partition(tp).follower_fetch(BrokerEpoch::new(11)).unwrap();
    let mut response = LeaderResponse {
        position: FetchPosition::from(&fetch),
        high_watermark: Offset::ZERO,
        log_start_offset: Offset::ZERO,
        diverging: None,
        records: None,
    };
    change(&mut response);
    response
}

/// Creates the batch of `values` that a leader in leader epoch `epoch` has at the offset `base`.
pub(super) fn replicated(values: &[&str], base: i64, epoch: i32) -> Vec<highwater_record::Batch> {
    let mut bytes = batch(values).to_vec();
    highwater_record::stamp(&mut bytes, Offset::new(base), LeaderEpoch::new(epoch));
    split(bytes.into()).unwrap()
}

#[tokio::test]
async fn a_follower_acknowledges_records_on_its_disk_and_has_them_when_it_leads() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[2, ME], &[("min.insync.replicas", "1")]).await, 0);
    let partition = test.partition(tp);
    let changed = ChangedPartitions::new();
    partition.subscribe(changed.subscription(tp, &[PartitionChange::DURABLE, PartitionChange::LOG_END]));
    let batches = replicated(&["a", "b"], 0, 0);
    let response = leader_response(&test, tp, |response| {
        response.records = Some((Offset::ZERO, Offset::new(2)));
        response.high_watermark = Offset::new(1);
    });
    let followed = partition.on_leader_response(&response, &batches, &[]).unwrap();
    assert!(followed.appended && !followed.truncated);
    assert_eq!(test.high_watermark(tp), 1);
    soon(async {
        loop {
            changed.changed().await;
            if changed.take_changes().iter().any(|(_, change)| change.has(PartitionChange::DURABLE)) {
                break;
            }
        }
    })
    .await;
    let (leader, fetch) = partition.follower_fetch(BrokerEpoch::new(11)).unwrap();
    assert_eq!((leader, fetch.fetch_offset, fetch.durable_offset), (broker(2), Offset::new(2), Offset::new(2)));
    test.change(tp, |state| (state.leadership, state.isr) = (Some(broker(ME)).into(), vec![broker(ME)])).await;
    eventually(|| test.high_watermark(tp) == 2).await;
    assert_eq!(test.read(tp, 0).await.len(), 2);
}

#[tokio::test]
async fn a_follower_truncates_where_the_logs_diverge_before_it_adopts_the_high_watermark() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[("min.insync.replicas", "1")]).await, 0);
    test.produce_to(tp, Acks::Leader, batch(&["a"])).await;
    test.produce_to(tp, Acks::Leader, batch(&["only here"])).await;
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    let partition = test.partition(tp);
    let response = leader_response(&test, tp, |response| {
        response.diverging = Some(EpochEnd { epoch: LeaderEpoch::new(0), end: Offset::new(1) });
        response.high_watermark = Offset::new(2);
    });
    let followed = partition.on_leader_response(&response, &[], &[]).unwrap();
    assert!(followed.truncated);
    assert_eq!(
        (test.log_end(tp), test.high_watermark(tp)),
        (1, 0),
        "a response with a divergence does not move the high watermark"
    );
}

#[tokio::test]
async fn fetches_of_followers_advance_the_high_watermark_and_subscribers_are_notified() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let session = ChangedPartitions::new();
    let subscription =
        session.subscription(tp, &[PartitionChange::LOG_END, PartitionChange::POSITIONS, PartitionChange::ROLE]);
    let partition = test.partition(tp);
    partition.subscribe(Arc::clone(&subscription));
    test.produce_to(tp, Acks::Leader, batch(&["a"])).await;
    assert_eq!(session.take_changes(), [(tp, PartitionChange::LOG_END)]);
    test.acknowledge(tp, 2, 1);
    assert_eq!(session.take_changes(), [(tp, PartitionChange::POSITIONS)]);
    assert_eq!(partition.replica_positions(LeaderEpoch::FIRST), Some((Offset::new(1), Offset::ZERO)));
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    assert!(session.take_changes().iter().any(|(_, change)| change.has(PartitionChange::ROLE)));
    partition.unsubscribe(&subscription);
    test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
    assert!(session.take_changes().is_empty());
}

#[tokio::test]
async fn a_changed_topic_config_applies_to_the_next_append() {
    let mut test = TestBroker::start().await;
    let topic = test.create_topic(1, &[ME], &[]).await;
    let tp = partition_of(topic, 0);
    let large = "x".repeat(5_000);
    assert_eq!(test.produce_to(tp, Acks::All, batch(&[&large])).await.error, None);
    let configs = [("max.message.bytes".to_owned(), "2000".to_owned())].into();
    test.replay(Record::TopicConfigured { topic, configs, defaulted: [].into() });
    test.apply().await;
    assert_eq!(error_code(&test.produce_to(tp, Acks::All, batch(&[&large])).await.error), ErrorCode::BatchTooLarge);
}
