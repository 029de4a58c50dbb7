//! Transactions and groups that are used through gRPC and through Kafka's protocol at the same time.

use std::collections::BTreeSet;

use highwater_client::{BrokerId, ProducerRecord, TransactionalConfig};
use highwater_proto::v1;
use highwater_proto::v1::coordinator_client::CoordinatorClient;
use highwater_record::split;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use tonic::transport::Channel;

use crate::common::{Fixture, SOON, TOPIC, broker};
use crate::kafka::{Kafka, fetch, name, values_of};

/// Reads a partition as a Kafka client with isolation level `read_committed` does. Returns the values up to the last
/// stable offset, and whether that is the end of the log.
pub(crate) async fn read_committed(kafka: &mut Kafka) -> (Vec<u32>, bool) {
    let mut values = Vec::new();
    let mut next = 0;
    loop {
        let response = kafka.call(12, &fetch(12, uuid::Uuid::nil(), next, 0).with_isolation_level(1)).await;
        let partition = &response.responses[0].partitions[0];
        assert_eq!(partition.error_code, 0);
        // The offsets at which aborted transactions begin, for each producer. A marker ends a transaction.
        let mut begins: Vec<_> = partition.aborted_transactions.iter().flatten().collect();
        begins.sort_by_key(|begin| begin.first_offset);
        let mut aborted = BTreeSet::new();
        for batch in split(partition.records.clone().unwrap_or_default()).expect("whole batches") {
            let header = batch.header();
            let of = header.producer_id.get();
            begins.retain(|begin| {
                let has_begun = begin.first_offset <= header.last_offset().get();
                if has_begun {
                    aborted.insert(begin.producer_id.0);
                }
                !has_begun
            });
            if header.attributes.is_control() {
                aborted.remove(&of);
            } else if !aborted.contains(&of) {
                values.extend(values_of(batch.bytes()))
            }
            next = header.next_offset().get();
        }
        if next >= partition.last_stable_offset {
            return (values, next == partition.high_watermark);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_clients_read_transactions_written_through_grpc_once_they_are_committed() {
    let fixture = Fixture::new().await;
    fixture.wait_all_in_sync().await;
    let mut producer = fixture.client.transactional_producer(TransactionalConfig::new("native")).await.expect("a name");
    for (values, commits) in [(0..5, false), (5..10, true), (10..12, false), (12..15, true)] {
        let transaction = producer.begin().await.expect("the one before is ended");
        for value in values {
            let record = ProducerRecord::new(TOPIC).partition(0).value(value.to_string());
            transaction.send(record).await.expect("the record fits").await.expect("the write is stored");
        }
        let ended = if commits { transaction.commit().await } else { transaction.abort().await };
        ended.expect("an end");
    }
    let open = producer.begin().await.expect("the one before is ended");
    open.send(ProducerRecord::new(TOPIC).partition(0).value("15"))
        .await
        .expect("the record fits")
        .await
        .expect("the write is stored");
    let mut kafka = Kafka::connect(&fixture, fixture.leader(0)).await;
    let committed: Vec<u32> = (5..10).chain(12..15).collect();
    assert_eq!(read_committed(&mut kafka).await, (committed.clone(), false), "the open one holds readers up");
    open.commit().await.expect("a commit");
    let all = [committed, vec![15]].concat();
    // The marker is written a moment after the response.
    let deadline = tokio::time::Instant::now() + SOON;
    loop {
        let (values, is_end) = read_committed(&mut kafka).await;
        if is_end {
            assert_eq!(values, all);
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "the transaction has no end");
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

const GROUP: &str = "of-both-protocols";

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// The broker that coordinates the group, through both protocols.
async fn coordinator(fixture: &Fixture) -> (CoordinatorClient<Channel>, Kafka) {
    let client = |id: BrokerId| {
        let port = fixture.cluster.node(broker(id)).expect("the node exists").port();
        CoordinatorClient::connect(format!("http://127.0.0.1:{port}"))
    };
    let kind = v1::CoordinatorKind::Group.into();
    let asked = v1::FindCoordinatorRequest { kind, key: GROUP.to_owned() };
    let deadline = tokio::time::Instant::now() + SOON;
    let found = loop {
        let mut any = client(fixture.leader(0)).await.expect("the broker listens");
        match any.find_coordinator(asked.clone()).await {
            Ok(found) => break BrokerId::new(found.into_inner().broker_id),
            Err(status) => assert!(tokio::time::Instant::now() < deadline, "{status}"),
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    };
    (client(found).await.expect("the broker listens"), Kafka::connect(fixture, found).await)
}

/// KafkaJS resets a group by committing -1 or -2, which are Kafka's names for the end and the beginning of a log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_negative_committed_offset_is_returned_as_it_is_and_ignored_by_members() {
    let fixture = Fixture::new().await;
    fixture.wait_all_in_sync().await;
    let (mut native, mut kafka) = coordinator(&fixture).await;
    let stated = [(0, -2), (1, -1), (2, 7)];
    let partition = |(index, offset)| {
        let partition = OffsetCommitRequestPartition::default().with_partition_index(index);
        partition.with_committed_offset(offset).with_committed_metadata(None)
    };
    let topic = OffsetCommitRequestTopic::default().with_name(name(TOPIC));
    let commit = OffsetCommitRequest::default()
        .with_group_id(text(GROUP).into())
        .with_topics(vec![topic.with_partitions(stated.map(partition).into())]);
    let deadline = tokio::time::Instant::now() + SOON;
    loop {
        let response = kafka.call(5, &commit).await;
        let codes: Vec<_> = response.topics[0].partitions.iter().map(|partition| partition.error_code).collect();
        if codes == [0; 3] {
            break;
        }
        let loading = ResponseError::CoordinatorLoadInProgress.code();
        assert!(codes.iter().all(|code| *code == loading) && tokio::time::Instant::now() < deadline, "{codes:?}");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    let asked = OffsetFetchRequest::default().with_group_id(text(GROUP).into()).with_topics(None);
    let response = kafka.call(5, &asked).await;
    let found: Vec<_> = response.topics[0]
        .partitions
        .iter()
        .map(|partition| (partition.partition_index, partition.committed_offset))
        .collect();
    assert_eq!(found, stated);
    let asked = v1::FetchOffsetsRequest { group_id: GROUP.to_owned(), ..Default::default() };
    let found = native.fetch_offsets(asked).await.expect("a response").into_inner().offsets;
    assert_eq!(found.iter().map(|it| it.offset).collect::<Vec<_>>(), [-2, -1, 7]);
    // For members and for the computation of the lag, only the real offset counts.
    let offsets = fixture.client.admin().group_offsets(GROUP).await.expect("a response");
    assert_eq!(offsets.iter().map(|offset| offset.position.offset.get()).collect::<Vec<_>>(), [7]);
}
