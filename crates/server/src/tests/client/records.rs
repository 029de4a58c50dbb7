//! Producers, and consumers without a group.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use highwater_client::{ConsumeError, ErrorCode, Outcome, Partitioning, TopicAlteration};

use super::*;

/// Reads `count` records. Their values and offsets must be the numbers from `first` on.
async fn expect(consumer: &mut Consumer, first: usize, count: usize) {
    let mut next = first;
    while next < first + count {
        let records = soon(consumer.poll(Duration::from_secs(10))).await.unwrap();
        assert!(!records.is_empty(), "no record {next} within 10 s");
        for record in records {
            assert_eq!(record.offset.get(), next as i64);
            assert_eq!(record.value.unwrap(), next.to_string());
            next += 1;
        }
    }
    assert_eq!(next, first + count);
}

fn at(consumer: &Consumer) -> i64 {
    consumer.position("t", 0).unwrap().offset.get()
}

#[tokio::test]
async fn everything_is_read_in_order_and_the_position_follows() {
    let cluster = Cluster::start(1, 1000).await;
    let mut consumer = cluster.consumer(quick().poll_records_max(7), StartAt::Beginning).await;
    assert_eq!(at(&consumer), 0);
    let first = soon(consumer.poll(Duration::from_secs(10))).await.unwrap();
    assert_eq!(first.len(), 7);
    assert_eq!((at(&consumer), first[6].leader_epoch), (7, LeaderEpoch::new(1)));
    expect(&mut consumer, 7, 993).await;
    assert_eq!(at(&consumer), 1000);
    assert!(consumer.poll(Duration::from_millis(20)).await.unwrap().is_empty());
    cluster.append(0, 1000..1010).await;
    expect(&mut consumer, 1000, 10).await;
}

#[tokio::test]
async fn reading_begins_at_the_given_offset_or_timestamp() {
    let cluster = Cluster::start(1, 100).await;
    soon(cluster.client.admin().delete_records("t", PartitionId::new(0), Some(Offset::new(10)))).await.unwrap();
    let mut consumer = cluster.consumer(quick(), StartAt::Beginning).await;
    assert_eq!(at(&consumer), 10);
    // The offset lies in the middle of a batch.
    soon(consumer.seek("t", 0, Offset::new(25))).await.unwrap();
    expect(&mut consumer, 25, 75).await;
    // The timestamp of each record is 1000 plus its offset.
    soon(consumer.seek("t", 0, StartAt::Timestamp(TimestampMs::new(1042)))).await.unwrap();
    assert_eq!(at(&consumer), 42);
    expect(&mut consumer, 42, 58).await;
    soon(consumer.seek("t", 0, StartAt::Timestamp(TimestampMs::new(9999)))).await.unwrap();
    assert_eq!(at(&consumer), 100);
    soon(consumer.seek("t", 0, StartAt::End)).await.unwrap();
    cluster.append(0, 100..105).await;
    expect(&mut consumer, 100, 5).await;
}

#[tokio::test]
async fn records_written_after_assign_at_the_end_are_read() {
    let cluster = Cluster::start(1, 50).await;
    let mut consumer = cluster.consumer(quick(), StartAt::End).await;
    cluster.append(0, 50..60).await;
    expect(&mut consumer, 50, 10).await;
}

#[tokio::test]
async fn partitions_of_a_topic_take_turns() {
    let cluster = Cluster::start(3, 100).await;
    let mut consumer = cluster.client.consumer(quick().poll_records_max(30));
    soon(consumer.assign_topic("t", StartAt::Beginning)).await.unwrap();
    assert_eq!(consumer.assignment().len(), 3);
    let mut next = [0i64; 3];
    while next.iter().sum::<i64>() < 300 {
        for record in soon(consumer.poll(Duration::from_secs(10))).await.unwrap() {
            let next = &mut next[record.partition.get() as usize];
            assert_eq!(record.offset.get(), *next);
            *next += 1;
        }
    }
}

#[tokio::test]
async fn partitions_that_a_topic_gets_later_are_read_from_their_beginning() {
    let cluster = Cluster::start(1, 10).await;
    let mut consumer = cluster.client.consumer(quick());
    soon(consumer.assign_topic("t", StartAt::End)).await.unwrap();
    soon(cluster.client.admin().alter_topic("t", TopicAlteration::new().partitions(2))).await.unwrap();
    cluster.append(1, 0..1).await;
    let records = soon(consumer.poll(Duration::from_secs(10))).await.unwrap();
    assert_eq!((records[0].partition, records[0].offset), (PartitionId::new(1), Offset::ZERO));
    assert_eq!(consumer.assignment().len(), 2);
}

#[tokio::test]
async fn a_cancelled_poll_loses_nothing() {
    let cluster = Cluster::start(1, 0).await;
    let mut consumer = cluster.consumer(quick(), StartAt::Offset(Offset::ZERO)).await;
    for start in (0..200).step_by(10) {
        let _ = tokio::time::timeout(Duration::from_millis(1), consumer.poll(Duration::from_secs(1))).await;
        cluster.append(0, start as i64..start as i64 + 10).await;
        expect(&mut consumer, start, 10).await;
    }
}

#[tokio::test]
async fn invalid_assignments_are_rejected_and_change_nothing() {
    let cluster = Cluster::start(1, 10).await;
    let mut consumer = cluster.consumer(quick(), StartAt::Offset(Offset::ZERO)).await;
    let error = consumer.assign([("nope", 0, StartAt::Beginning)]).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::UnknownTopic);
    let error = consumer.assign([("t", 7, StartAt::Beginning)]).await.unwrap_err();
    assert!(matches!(error, ConsumeError::UnknownPartition { partitions: 1, .. }));
    let error = consumer.seek("t", 1, StartAt::End).await.unwrap_err();
    assert!(matches!(error, ConsumeError::NotAssigned { .. }));
    assert_eq!(consumer.position("t", PartitionId::new(1)), None);
    // The previous assignment is still read.
    expect(&mut consumer, 0, 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delivery_has_the_offset_of_its_record() {
    let cluster = Cluster::start(3, 0).await;
    let producer = cluster.client.producer(ProducerConfig::default()).unwrap();
    let mut deliveries = Vec::new();
    for number in 0..3000i64 {
        let record = record(number.to_string()).key(format!("k{}", number % 50)).timestamp(TimestampMs::new(number));
        deliveries.push((number, producer.send(record).await.unwrap()));
    }
    let mut ends = [0; 3];
    let mut unread = BTreeMap::new();
    for (number, delivery) in deliveries {
        let at = soon(delivery).await.unwrap();
        assert_eq!((at.topic.as_str(), at.timestamp), ("t", TimestampMs::new(number)));
        let end = &mut ends[at.partition.get() as usize];
        assert_eq!(at.offset, Some(Offset::new(*end)));
        unread.insert((at.partition, *end), number.to_string());
        *end += 1;
    }
    let mut consumer = cluster.client.consumer(quick());
    soon(consumer.assign_topic("t", StartAt::Beginning)).await.unwrap();
    while !unread.is_empty() {
        for record in soon(consumer.poll(Duration::MAX)).await.unwrap() {
            let sent = unread.remove(&(record.partition, record.offset.get())).unwrap();
            assert_eq!(record.value.unwrap(), sent);
        }
    }
}

#[tokio::test]
async fn a_closed_producer_rejects_and_a_dropped_one_still_delivers() {
    let cluster = Cluster::start(1, 0).await;
    let client = connect(&cluster.nodes[1]).await;
    let producer = client.producer(lingering()).unwrap();
    let deliveries = [producer.send(record("a")).await.unwrap(), producer.send(record("b")).await.unwrap()];
    soon(producer.close()).await.unwrap();
    assert!(deliveries.into_iter().all(|delivery| delivery.now_or_never().is_some_and(|result| result.is_ok())));
    let rejected = producer.send(record("late")).await.unwrap_err();
    assert_eq!((rejected.code, rejected.outcome), (ErrorCode::InvalidRequest, Outcome::NotApplied));
    soon(producer.close()).await.unwrap();

    let dropped = client.producer(lingering()).unwrap();
    let delivery = dropped.send(record("kept")).await.unwrap();
    drop((dropped, client));
    soon(delivery).await.unwrap();
}

#[tokio::test]
async fn round_robin_uses_all_partitions_and_invalid_settings_are_rejected() {
    let cluster = Cluster::start(3, 0).await;
    let producer = cluster.client.producer(ProducerConfig::default().partitioning(Partitioning::RoundRobin)).unwrap();
    let mut counts = [0; 3];
    for _ in 0..9 {
        let at = soon(producer.send(record("v")).await.unwrap()).await.unwrap();
        counts[at.partition.get() as usize] += 1;
    }
    assert_eq!(counts, [3; 3]);
    let error = cluster.client.producer(ProducerConfig::default().batch_bytes(0)).err().unwrap();
    assert_eq!(error.setting, "batch_bytes");
}
