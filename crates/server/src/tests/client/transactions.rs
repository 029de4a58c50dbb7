//! The transactional producer, and what consumers and groups see of it.

use highwater_client::{
    BoundedRead, ErrorCode, GroupMetadata, IsolationLevel, Transaction, TransactionError, TransactionalConfig,
    TransactionalProducer,
};
use highwater_types::MemberEpoch;

use super::*;

async fn producer(cluster: &Cluster) -> TransactionalProducer {
    soon(cluster.client.transactional_producer(TransactionalConfig::new("tx"))).await.unwrap()
}

/// Sends a record, and waits until the leader has it.
async fn send(transaction: &Transaction<'_>, value: &str) {
    soon(transaction.send(record(value)).await.unwrap()).await.unwrap();
}

/// Returns a consumer that has read `values` from the beginning.
async fn expect(cluster: &Cluster, isolation: IsolationLevel, values: &[&str]) -> Consumer {
    let mut consumer = cluster.consumer(quick().isolation(isolation), StartAt::Beginning).await;
    let mut found = Vec::new();
    while found.len() < values.len() {
        let records = soon(consumer.poll(Duration::MAX)).await.unwrap();
        found.extend(records.into_iter().map(|record| String::from_utf8(record.value.unwrap().to_vec()).unwrap()));
    }
    assert_eq!(found, values, "{isolation:?}");
    consumer
}

#[tokio::test]
async fn a_producer_is_fenced_for_good_once_another_uses_its_transactional_id() {
    let cluster = Cluster::start(1, 0).await;
    let mut old = producer(&cluster).await;
    let transaction = old.begin().await.unwrap();
    send(&transaction, "old").await;
    let mut new = producer(&cluster).await;
    let fenced = soon(transaction.commit()).await.unwrap_err();
    assert!(matches!(fenced, TransactionError::Fenced { .. }) && fenced.is_fatal(), "{fenced}");
    assert!(soon(old.begin()).await.err().is_some_and(|error| error.is_fatal()));
    let transaction = new.begin().await.unwrap();
    send(&transaction, "new").await;
    soon(transaction.commit()).await.unwrap();
    expect(&cluster, IsolationLevel::ReadCommitted, &["new"]).await;
}

#[tokio::test]
async fn read_committed_consumers_see_only_committed_records_and_others_see_all_records() {
    let cluster = Cluster::start(1, 0).await;
    let mut producer = producer(&cluster).await;
    for (value, commit) in [("a", true), ("b", false), ("c", false), ("d", true)] {
        let transaction = producer.begin().await.unwrap();
        send(&transaction, value).await;
        send(&transaction, value).await;
        if commit { soon(transaction.commit()).await.unwrap() } else { soon(transaction.abort()).await.unwrap() }
    }
    for (isolation, values) in [
        (IsolationLevel::ReadCommitted, vec!["a", "a", "d", "d"]),
        (IsolationLevel::ReadUncommitted, vec!["a", "a", "b", "b", "c", "c", "d", "d"]),
    ] {
        let mut consumer = expect(&cluster, isolation, &values).await;
        // The position moves past the four transaction markers too.
        let polling = async {
            while consumer.position("t", 0).unwrap().offset.get() < 12 {
                assert!(consumer.poll(Duration::from_millis(10)).await.unwrap().is_empty());
            }
        };
        soon(polling).await;
    }
}

#[tokio::test]
async fn a_bounded_read_waits_for_an_open_transaction_and_by_default_leaves_out_aborted_records() {
    let cluster = Cluster::start(1, 0).await;
    let mut producer = producer(&cluster).await;
    let transaction = producer.begin().await.unwrap();
    send(&transaction, "aborted").await;
    cluster.append(0, 7..8).await;
    let mut consumer = cluster.consumer(quick(), StartAt::Beginning).await;
    let mut read = soon(BoundedRead::begin(&consumer)).await.unwrap();
    assert!(!read.is_finished(&consumer).await.unwrap());
    soon(transaction.abort()).await.unwrap();
    let mut values = Vec::new();
    while !read.is_finished(&consumer).await.unwrap() {
        let records = consumer.poll(Duration::from_millis(10)).await.unwrap();
        values.extend(records.into_iter().filter(|record| read.includes(record)).filter_map(|record| record.value));
    }
    assert_eq!(values, ["7"]);
}

#[tokio::test]
async fn offsets_are_committed_with_the_transaction_or_not_at_all() {
    let cluster = Cluster::start(1, 10).await;
    let mut producer = producer(&cluster).await;
    let member_epoch = MemberEpoch::NONE;
    let group = GroupMetadata { group_id: "g".into(), member_id: String::new(), member_epoch, instance_id: None };
    let transaction = producer.begin().await.unwrap();
    soon(transaction.send_offsets(&[cluster.offset(7)], &group)).await.unwrap();
    assert!(soon(cluster.client.admin().group_offsets("g")).await.unwrap().is_empty());
    soon(transaction.commit()).await.unwrap();
    assert_eq!(cluster.committed().await, Some(7));

    let transaction = producer.begin().await.unwrap();
    soon(transaction.send_offsets(&[cluster.offset(8)], &group)).await.unwrap();
    soon(transaction.abort()).await.unwrap();
    let transaction = producer.begin().await.unwrap();
    let gone = GroupMetadata { member_id: "gone".into(), member_epoch: MemberEpoch::new(1), ..group };
    let rejected = soon(transaction.send_offsets(&[cluster.offset(9)], &gone)).await.unwrap_err();
    assert!(matches!(rejected, TransactionError::Offsets { .. }) && !rejected.is_fatal(), "{rejected}");
    assert_eq!(soon(transaction.commit()).await.unwrap_err().code(), ErrorCode::UnknownMemberId);
    assert_eq!(cluster.committed().await, Some(7));
}
