//! Administration of groups and transactions.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{ErrorCode, PartitionId, TopicName};
use highwater_proto::v1;

use crate::fake::{Fake, error, soon};

/// Starts two brokers with a topic "t" of two partitions. Each broker leads one partition.
/// Broker 2 is the coordinator.
async fn cluster() -> Arc<Fake> {
    let fake = Fake::start(2).await;
    fake.create_topic("t", &[1, 2]);
    fake.lock().coordination.coordinator = 2;
    fake
}

fn place(partition: u32) -> (TopicName, PartitionId) {
    (TopicName::new("t").unwrap(), PartitionId::new(partition))
}

#[tokio::test]
async fn a_transaction_that_no_coordinator_knows_of_is_found_and_ended() {
    let fake = cluster().await;
    let topic_id = fake.lock().topics["t"].topic_id.clone();
    {
        let mut state = fake.lock();
        let open = |producer_id, last_timestamp_ms| v1::ProducerInfo {
            producer_id,
            producer_epoch: 3,
            last_timestamp_ms,
            coordinator_epoch: 5,
            transaction_start_offset: 10,
            ..Default::default()
        };
        let ended = v1::ProducerInfo { producer_id: 4, transaction_start_offset: -1, ..Default::default() };
        // Producer 1 has a coordinated transaction, producer 2 a hanging one, and that of producer 3 is too young to
        // tell. That of producer 5 hangs too, and has its timestamps in microseconds.
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        state.coordination.producers.insert(1, vec![open(1, 0), open(2, 0), open(3, now), ended, open(5, now * 1000)]);
        let partitions = |partitions| vec![v1::TopicPartitions { topic_id: topic_id.clone(), partitions }];
        let info = |id: &str, producer_id, partition, state: &str| v1::TransactionInfo {
            transactional_id: id.into(),
            producer_id,
            state: state.into(),
            started_at_ms: -1,
            partitions: partitions(vec![partition]),
            ..Default::default()
        };
        state.coordination.listed =
            vec![info("one", 1, 1, "Ongoing"), info("two", 2, 1, "CompleteAbort"), info("three", 2, 0, "Ongoing")];
    }
    let admin = fake.client().await.admin();
    let listed = soon(admin.list_transactions()).await.unwrap();
    assert_eq!(listed.iter().map(|t| t.transactional_id.as_str()).collect::<Vec<_>>(), ["one", "three", "two"]);
    let one = soon(admin.describe_transaction("one")).await.unwrap();
    assert_eq!((one.coordinator, one.partitions, one.started_at), (2, vec![place(1)], None));
    assert_eq!(soon(admin.describe_transaction("none")).await.unwrap_err().code, ErrorCode::TransactionalIdNotFound);

    fake.lock().coordination.leaderless_partitions = 1;
    let undecided = soon(admin.find_hanging_transactions(Some("t"), Duration::from_secs(60))).await;
    assert_eq!(undecided.unwrap_err().code, ErrorCode::CoordinatorNotAvailable);
    fake.lock().coordination.leaderless_partitions = 0;
    let hanging = soon(admin.find_hanging_transactions(Some("t"), Duration::from_secs(60))).await.unwrap();
    assert_eq!(hanging.iter().map(|found| found.producer.producer_id.get()).collect::<Vec<_>>(), [2, 5]);
    soon(admin.abort_hanging_transaction(&hanging[0])).await.unwrap();
    let state = fake.lock();
    let repaired = &state.coordination.repaired[0];
    assert_eq!(
        (repaired.partition, repaired.producer_id, repaired.producer_epoch, repaired.coordinator_epoch),
        (1, 2, 3, 5)
    );
    assert_eq!(state.coordination.calls.last(), Some(&("abort_hanging_transaction", 2)));
}

#[tokio::test]
async fn groups_and_transactions_are_not_listed_while_a_coordinator_has_no_leader() {
    let fake = cluster().await;
    for topic in [highwater_types::GROUPS_TOPIC, highwater_types::TRANSACTIONS_TOPIC] {
        fake.create_topic(topic, &[1, 2]);
        fake.change_leader(topic, 1, None);
    }
    let admin = fake.builder().request_timeout(Duration::from_secs(1)).build().await.unwrap().admin();
    let (groups, transactions) = soon(async { tokio::join!(admin.list_groups(), admin.list_transactions()) }).await;
    assert_eq!([groups.unwrap_err().code, transactions.unwrap_err().code], [ErrorCode::CoordinatorNotAvailable; 2]);
}

#[tokio::test]
async fn deletions_name_an_exact_offset_and_the_topic_id() {
    let fake = cluster().await;
    fake.with_log("t", 0, |log| {
        log.append_values(&["a", "b"]);
    });
    let client = fake.client().await;
    let admin = client.admin();
    soon(admin.delete_records("t", PartitionId::new(0), None)).await.unwrap();
    soon(admin.delete_topic("t")).await.unwrap();
    let state = fake.lock();
    assert_eq!(state.record_deletions[0].before_offset, 2);
    assert_eq!(state.topic_deletions[0].topic_id, state.topics["t"].topic_id);
}

/// An earlier deletion may have timed out before all brokers had it.
#[tokio::test]
async fn the_deletion_of_an_unknown_user_waits_for_the_revocation() {
    let fake = cluster().await;
    fake.lock().on_alter_users = Some(error(ErrorCode::RequestTimedOut));
    let client = fake.client().await;
    let admin = client.admin();
    assert_eq!(soon(admin.delete_user("gone")).await.unwrap_err().code, ErrorCode::RequestTimedOut);
    assert_eq!(soon(admin.delete_user("gone")).await.unwrap_err().code, ErrorCode::UnknownUser);
}
