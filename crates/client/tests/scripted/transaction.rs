//! The transactional producer, against a fake coordinator.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use highwater_client::{
    Acks, Client, ErrorCode, GroupMetadata, LeaderEpoch, Offset, OffsetToCommit, Outcome, PartitionId, Position,
    Transaction, TransactionError, TransactionalConfig, TransactionalProducer,
};
use highwater_proto::v1;
use highwater_record::split;
use highwater_types::MemberEpoch;

use crate::fake::{Fake, OnCall, OnProduce, error, soon, until};
use crate::producer::{quick, record};

async fn cluster() -> (Arc<Fake>, Client) {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1, 1]);
    let client = fake.builder().request_timeout(Duration::from_millis(500)).build().await.unwrap();
    (fake, client)
}

fn config() -> TransactionalConfig {
    TransactionalConfig::new("tx").producer(quick())
}

async fn producer(client: &Client) -> TransactionalProducer {
    soon(client.transactional_producer(config())).await.unwrap()
}

/// Sends a record. Its delivery is not needed, because the transaction's end reports a failure.
async fn send(transaction: &Transaction<'_>, value: &str, partition: u32) {
    drop(soon(transaction.send(record(value).partition(partition))).await.unwrap());
}

/// Returns the epoch of each ended transaction, and whether it was committed.
fn ended(fake: &Fake) -> Vec<(i32, bool)> {
    fake.lock().coordination.transactions["tx"].ended.clone()
}

/// Returns producer epoch and first sequence number of each batch that was sent.
fn sent(fake: &Fake) -> Vec<(i16, i32)> {
    let state = fake.lock();
    assert!(state.produced.iter().all(|(_, request)| request.transactional_id == "tx"));
    let partitions = state.produced.iter().flat_map(|(_, request)| &request.partitions);
    let batches: Vec<_> = partitions.flat_map(|partition| split(partition.records.clone()).unwrap()).collect();
    assert!(batches.iter().all(|batch| batch.header().attributes.is_transactional()));
    batches.iter().map(|batch| (batch.header().producer_epoch.get(), batch.header().base_sequence.get())).collect()
}

pub fn offset(fake: &Fake, at: i64) -> OffsetToCommit {
    let position = Position { offset: Offset::new(at), leader_epoch: LeaderEpoch::new(5) };
    OffsetToCommit {
        topic: "t".into(),
        topic_id: fake.topic_id("t"),
        partition: PartitionId::new(0),
        position,
        metadata: String::new(),
    }
}

fn group() -> GroupMetadata {
    let member_epoch = MemberEpoch::NONE;
    GroupMetadata { group_id: "g".into(), member_id: String::new(), member_epoch, instance_id: None }
}

#[tokio::test]
async fn each_transaction_has_its_own_epoch_and_sequence_numbers_from_0() {
    let (fake, client) = cluster().await;
    let mut producer = producer(&client).await;
    for value in ["a", "b"] {
        let transaction = producer.begin().await.unwrap();
        let delivery = soon(transaction.send(record(value).partition(0))).await.unwrap();
        send(&transaction, value, 1).await;
        soon(transaction.commit()).await.unwrap();
        // `commit` has waited for every record.
        assert!(soon(delivery).await.is_ok());
    }
    assert_eq!((ended(&fake), fake.values("t", 0)), (vec![(0, true), (1, true)], vec!["a".into(), "b".into()]));
    assert_eq!(sent(&fake), [(0, 0), (0, 0), (1, 0), (1, 0)]);
}

#[tokio::test]
async fn an_empty_transaction_does_not_contact_the_coordinator() {
    let (fake, client) = cluster().await;
    let mut producer = producer(&client).await;
    soon(producer.begin().await.unwrap().commit()).await.unwrap();
    soon(producer.begin().await.unwrap().abort()).await.unwrap();
    drop(producer.begin().await.unwrap());
    let transaction = producer.begin().await.unwrap();
    send(&transaction, "a", 0).await;
    soon(transaction.commit()).await.unwrap();
    assert_eq!(ended(&fake), [(0, true)]);
}

#[tokio::test]
async fn a_failed_record_aborts_the_whole_transaction_and_the_next_one_goes_on() {
    let (fake, client) = cluster().await;
    let mut producer = producer(&client).await;
    fake.on_produce([OnProduce::Reject(error(ErrorCode::OutOfOrderSequence))]);
    let transaction = producer.begin().await.unwrap();
    let failed = soon(transaction.send(record("a").partition(0))).await.unwrap();
    assert_eq!(soon(failed).await.unwrap_err().code, ErrorCode::OutOfOrderSequence);
    let rejected = soon(transaction.send(record("b").partition(1))).await.unwrap_err();
    assert_eq!((rejected.code, rejected.outcome), (ErrorCode::TransactionAbortable, Outcome::NotApplied));
    let aborted = soon(transaction.commit()).await.unwrap_err();
    assert!(matches!(&aborted, TransactionError::Aborted { .. }) && !aborted.is_fatal(), "{aborted}");
    assert_eq!((aborted.code(), ended(&fake)), (ErrorCode::OutOfOrderSequence, vec![(0, false)]));
    let transaction = producer.begin().await.unwrap();
    send(&transaction, "c", 0).await;
    soon(transaction.commit()).await.unwrap();
    assert_eq!((ended(&fake)[1], sent(&fake)), ((1, true), vec![(0, 0), (1, 0)]));
}

#[tokio::test]
async fn an_abort_does_not_wait_for_records_that_were_not_sent() {
    let (fake, client) = cluster().await;
    let mut producer = producer(&client).await;
    let transaction = producer.begin().await.unwrap();
    soon(soon(transaction.send(record("a").partition(0))).await.unwrap()).await.unwrap();
    fake.change_leader("t", 1, None);
    let stuck = soon(transaction.send(record("b").partition(1))).await.unwrap();
    soon(transaction.abort()).await.unwrap();
    assert_eq!(soon(stuck).await.unwrap_err().code, ErrorCode::TransactionAbortable);
    assert_eq!(ended(&fake), [(0, false)]);
}

#[tokio::test]
async fn lost_responses_and_a_transaction_that_still_completes_are_hidden_from_the_application() {
    let (fake, client) = cluster().await;
    let completing = || OnCall::Reject(error(ErrorCode::ConcurrentTransactions));
    let lost = || OnCall::ServeThenFail(error(ErrorCode::Unavailable));
    fake.lock().coordination.on("init_producer_id", [completing(), completing()]);
    let mut producer = producer(&client).await;
    fake.lock().coordination.on("end_transaction", [completing(), lost(), lost()]);
    fake.on_produce([OnProduce::Reject(error(ErrorCode::ConcurrentTransactions)), OnProduce::AppendThenDrop]);
    for value in ["a", "b"] {
        let transaction = producer.begin().await.unwrap();
        send(&transaction, value, 0).await;
        soon(transaction.commit()).await.unwrap();
    }
    assert_eq!((ended(&fake), fake.values("t", 0)), (vec![(0, true), (1, true)], vec!["a".into(), "b".into()]));
}

#[tokio::test]
async fn an_unconfirmed_commit_is_repeated_before_the_next_transaction() {
    let (fake, client) = cluster().await;
    let mut producer = producer(&client).await;
    let lost = OnCall::ServeThenFail(error(ErrorCode::Unavailable));
    fake.lock().coordination.on("end_transaction", vec![lost; 1000]);
    let transaction = producer.begin().await.unwrap();
    send(&transaction, "a", 0).await;
    let unknown = soon(transaction.commit()).await.unwrap_err();
    assert!(matches!(unknown, TransactionError::Unavailable { .. }), "{unknown}");
    assert!(matches!(soon(producer.begin()).await.err(), Some(TransactionError::Unavailable { .. })));
    fake.lock().coordination.script.clear();
    let transaction = soon(producer.begin()).await.unwrap();
    send(&transaction, "b", 0).await;
    soon(transaction.commit()).await.unwrap();
    assert_eq!(ended(&fake), [(0, true), (1, true)]);
}

#[tokio::test]
async fn p4_p6_a_commit_that_may_have_been_carried_out_is_unknown_whatever_a_later_attempt_is_told() {
    for rejection in [ErrorCode::ProducerFenced, ErrorCode::StaleBrokerEpoch] {
        let (fake, client) = cluster().await;
        let mut producer = producer(&client).await;
        let lost = OnCall::ServeThenFail(error(ErrorCode::Unavailable));
        fake.lock().coordination.on("end_transaction", [lost, OnCall::Reject(error(rejection))]);
        let transaction = producer.begin().await.unwrap();
        send(&transaction, "a", 0).await;
        let unknown = soon(transaction.commit()).await.unwrap_err();
        assert!(matches!(unknown, TransactionError::Unavailable { .. }), "{unknown}");
        assert_eq!((unknown.code(), ended(&fake)), (rejection, vec![(0, true)]));
        assert!(soon(producer.begin()).await.err().is_some_and(|error| error.is_fatal()), "it is of no use any more");
    }
}

#[tokio::test]
async fn a_dropped_transaction_is_aborted() {
    let (fake, client) = cluster().await;
    let mut producer = producer(&client).await;
    let transaction = producer.begin().await.unwrap();
    send(&transaction, "a", 0).await;
    drop(transaction);
    until("it is aborted in the background", || ended(&fake) == [(0, false)]).await;
    let transaction = producer.begin().await.unwrap();
    send(&transaction, "b", 0).await;
    soon(transaction.commit()).await.unwrap();
    soon(producer.close()).await.unwrap();
    assert_eq!(ended(&fake), [(0, false), (1, true)]);
}

#[tokio::test]
async fn dropping_a_transaction_does_not_abort_the_next_one() {
    let (fake, client) = cluster().await;
    let mut producer = producer(&client).await;
    let dropped = producer.begin().await.unwrap();
    send(&dropped, "dropped", 1).await;
    drop(dropped);
    let transaction = soon(producer.begin()).await.unwrap();
    for value in ["debit", "credit"] {
        soon(transaction.send(record(value).partition(0)).await.unwrap()).await.unwrap();
    }
    soon(transaction.commit()).await.unwrap();
    assert_eq!(ended(&fake), [(0, false), (1, true)]);
}

#[tokio::test]
async fn a_transaction_ends_although_its_commit_or_abort_is_cancelled_and_its_producer_dropped() {
    for (commit, is_acknowledged) in [(true, true), (true, false), (false, true), (false, false)] {
        let (fake, client) = cluster().await;
        let mut producer = producer(&client).await;
        fake.lock().coordination.on("end_transaction", [OnCall::Reject(error(ErrorCode::NotCoordinator))]);
        let transaction = producer.begin().await.unwrap();
        let delivery = soon(transaction.send(record("a"))).await.unwrap();
        if is_acknowledged {
            soon(delivery).await.unwrap();
        }
        let result = if commit { transaction.commit().now_or_never() } else { transaction.abort().now_or_never() };
        assert!(result.is_none());
        drop(producer);
        until("the transaction ends", || ended(&fake) == [(0, commit && is_acknowledged)]).await;
    }
}

#[tokio::test]
async fn records_are_not_committed_without_the_offsets_of_a_cancelled_call() {
    let (fake, client) = cluster().await;
    let mut producer = producer(&client).await;
    let transaction = producer.begin().await.unwrap();
    send(&transaction, "a", 0).await;
    assert!(transaction.send_offsets(&[offset(&fake, 7)], &group()).now_or_never().is_none());
    assert!(matches!(soon(transaction.commit()).await, Err(TransactionError::Aborted { .. })));
    assert_eq!(ended(&fake), [(0, false)]);
}

#[tokio::test]
async fn a_cancelled_close_leaves_its_failures_to_the_next_call() {
    let (fake, client) = cluster().await;
    fake.on_produce([OnProduce::Reject(error(ErrorCode::BatchTooLarge))]);
    let producer = client.producer(quick()).unwrap();
    soon(producer.send(record("a")).await.unwrap()).await.unwrap_err();
    assert!(producer.close().now_or_never().is_none());
    assert_eq!(soon(producer.close()).await.unwrap_err().failed, 1);
}

#[tokio::test]
async fn invalid_settings_are_rejected() {
    let (fake, client) = cluster().await;
    let weak = config().producer(quick().acks(Acks::Leader));
    for bad in [weak, TransactionalConfig::new(""), config().timeout(Duration::ZERO)] {
        let rejected = client.transactional_producer(bad).await.err().unwrap();
        assert!(matches!(rejected, TransactionError::Setting(_)), "{rejected}");
    }
    let timeout = v1::Error::new(ErrorCode::InvalidTransactionTimeout, "too long");
    fake.lock().coordination.on("init_producer_id", [OnCall::Reject(timeout)]);
    let rejected = client.transactional_producer(config()).await.err().unwrap();
    assert!(matches!(rejected, TransactionError::Rejected { .. }) && rejected.is_fatal());
}

#[tokio::test]
async fn a_transaction_is_aborted_if_its_records_are_deleted_with_their_topic() {
    let (fake, client) = cluster().await;
    let mut producer = producer(&client).await;
    let transaction = producer.begin().await.unwrap();
    soon(transaction.send(record("debit")).await.unwrap()).await.unwrap();
    fake.recreate_topic("t");
    soon(client.metadata_when(|image| image.topic("t").is_some_and(|topic| topic.id == fake.topic_id("t")))).await;
    tokio::task::yield_now().await;
    let _credit = transaction.send(record("credit")).await;
    assert!(matches!(soon(transaction.commit()).await, Err(TransactionError::Aborted { .. })));
}

#[tokio::test]
async fn offsets_follow_the_coordinator_and_their_rejection_aborts_the_transaction() {
    let (fake, client) = cluster().await;
    let mut producer = producer(&client).await;
    for (code, commits) in [(ErrorCode::NotCoordinator, true), (ErrorCode::UnknownMemberId, false)] {
        fake.lock().coordination.on("commit_offsets_in_transaction", [OnCall::Reject(error(code))]);
        let transaction = producer.begin().await.unwrap();
        assert_eq!(soon(transaction.send_offsets(&[offset(&fake, 7)], &group())).await.is_ok(), commits);
        assert_eq!(soon(transaction.commit()).await.is_ok(), commits);
    }
    assert_eq!(ended(&fake), [(0, true), (1, false)]);
}
