//! Consumers that read from followers (KIP-392).

use std::time::{Duration, Instant};

use highwater_proto::v1;
use highwater_proto::v1::data_client::DataClient;
use highwater_storage::sim::SimDisk;
use highwater_types::{ErrorCode, Offset, TopicPartition};
use tokio_stream::wrappers::ReceiverStream;

use super::coordinator::{find_coordinator, init_producer};
use super::harness::*;
use super::roles::{leader_response, replicated};
use super::transactions::{committed_values, end_transaction, produce_in_transaction};
use super::whole::{Node, start_with};
use crate::tests::link::fake::Fake;

/// Longer than any test: a request with this timeout must get a response for another reason.
const LONG: Duration = Duration::from_secs(60);

/// Creates a fetch request of a consumer in rack "b".
fn fetch_from_rack_b(max_wait: Duration, tp: TopicPartition, offset: i64) -> v1::FetchRequest {
    v1::FetchRequest { rack: "b".into(), ..fetch_request(1, max_wait, &[(tp, offset)]) }
}

/// Starts a broker that follows broker 2, and has copied `values`. It knows that the first `committed` of them are
/// committed.
async fn start_follower(values: &[&str], committed: i64) -> (TestBroker, TopicPartition) {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[2, ME, 3], &[]).await, 0);
    replicate(&test, tp, 0, values, committed);
    (test, tp)
}

/// Plays the leader, which sends `values` from offset `base` on, and its high watermark `committed`.
fn replicate(test: &TestBroker, tp: TopicPartition, base: i64, values: &[&str], committed: i64) {
    let batches = if values.is_empty() { Vec::new() } else { replicated(values, base, 0) };
    let response = leader_response(test, tp, |response| {
        let next = Offset::new(base + values.len() as i64);
        response.records = (!values.is_empty()).then_some((Offset::new(base), next));
        response.high_watermark = Offset::new(committed);
    });
    test.partition(tp).on_leader_response(&response, &batches, &[]).unwrap();
}

/// Sends a request, and returns the result for its partition. `None`: there are no records.
async fn fetch_one(test: &TestBroker, request: v1::FetchRequest) -> Option<v1::FetchPartitionResult> {
    let mut consumer = test.consumer().await;
    consumer.send(request).await;
    consumer.next_response().await.partitions.pop()
}

#[tokio::test]
async fn an_in_sync_follower_serves_committed_records_to_consumers_that_state_their_rack() {
    let (test, tp) = start_follower(&["a", "b"], 0).await;
    assert_eq!(
        fetch_one(&test, fetch_from_rack_b(Duration::ZERO, tp, 0)).await,
        None,
        "the follower does not know yet that the records are committed"
    );
    replicate(&test, tp, 2, &["c"], 2);
    let found = fetch_one(&test, fetch_from_rack_b(Duration::ZERO, tp, 0)).await.unwrap();
    let values = records(&found, 0);
    assert_eq!(values, [(0, "a".to_owned()), (1, "b".to_owned())]);
    assert_eq!((found.high_watermark, found.last_stable_offset, found.leader_epoch), (2, 2, 0));
    // A consumer that does not state its rack reads from leaders only.
    assert_eq!(error_code(&test.fetch(tp, 0).await.partitions[0].error), ErrorCode::NotLeader);
}

#[tokio::test]
async fn a_follower_outside_the_isr_serves_nothing() {
    let (mut test, tp) = start_follower(&["a"], 1).await;
    let mut consumer = test.consumer().await;
    consumer.send(fetch_from_rack_b(LONG, tp, 1)).await;
    consumer.expect_no_response().await;
    test.change(tp, |state| state.isr = vec![broker(2), broker(3)]).await;
    let waited = consumer.next_response().await.partitions.remove(0);
    let error = waited.error.clone().unwrap();
    assert_eq!((error_code(&waited.error), error.leader.map(|hint| hint.node_id)), (ErrorCode::NotLeader, Some(2)));
    let now = fetch_one(&test, fetch_from_rack_b(Duration::ZERO, tp, 0)).await.unwrap();
    assert_eq!(error_code(&now.error), ErrorCode::NotLeader);
}

#[tokio::test]
async fn a_long_poll_at_a_follower_ends_when_the_high_watermark_or_the_leader_epoch_changes() {
    let (mut test, tp) = start_follower(&["a"], 0).await;
    let mut consumer = test.consumer().await;
    consumer.send(fetch_from_rack_b(LONG, tp, 0)).await;
    consumer.expect_no_response().await;
    replicate(&test, tp, 1, &[], 1);
    assert_eq!(records(&consumer.next_response().await.partitions[0], 0), [(0, "a".to_owned())]);
    let mut asked = fetch_from_rack_b(LONG, tp, 1);
    asked.partitions[0].leader_epoch = 0;
    consumer.send(asked).await;
    consumer.expect_no_response().await;
    test.change(tp, |state| state.leadership = Some(broker(3)).into()).await;
    let response = consumer.next_response().await;
    assert_eq!(error_code(&response.partitions[0].error), ErrorCode::FencedLeaderEpoch);
}

#[tokio::test]
async fn a_follower_distinguishes_offsets_that_it_may_still_get_from_offsets_out_of_range() {
    let (test, tp) = start_follower(&["a", "b"], 1).await;
    // The follower's log ends at offset 2, and its high watermark is 1. So a consumer at offset 2 waits. That holds
    // even if the consumer's last epoch is unknown here, because epochs above the high watermark are not compared.
    let mut asked = fetch_from_rack_b(Duration::ZERO, tp, 2);
    asked.partitions[0].last_fetched_epoch = 7;
    assert_eq!(fetch_one(&test, asked).await, None);
    let beyond = fetch_one(&test, fetch_from_rack_b(Duration::ZERO, tp, 5)).await.unwrap();
    assert_eq!(error_code(&beyond.error), ErrorCode::OffsetOutOfRange);
    replicate(&test, tp, 2, &[], 6);
    let beyond = fetch_one(&test, fetch_from_rack_b(Duration::ZERO, tp, 5)).await.unwrap();
    assert_eq!(error_code(&beyond.error), ErrorCode::OffsetNotAvailable);
    assert!(beyond.error.unwrap().retriable);
    let mut newer = fetch_from_rack_b(Duration::ZERO, tp, 0);
    newer.partitions[0].leader_epoch = 3;
    assert_eq!(error_code(&fetch_one(&test, newer).await.unwrap().error), ErrorCode::UnknownLeaderEpoch);
}

#[tokio::test]
async fn a_follower_tells_a_consumer_that_its_records_were_truncated() {
    let (mut test, tp) = start_follower(&["a", "b"], 2).await;
    let mut asked = fetch_from_rack_b(Duration::ZERO, tp, 2);
    asked.partitions[0].last_fetched_epoch = 0;
    assert_eq!(fetch_one(&test, asked.clone()).await, None);
    asked.partitions[0].last_fetched_epoch = 1;
    let result = fetch_one(&test, asked.clone()).await.unwrap();
    assert_eq!(error_code(&result.error), ErrorCode::UnknownLeaderEpoch, "the follower does not know epoch 1 yet");
    test.change(tp, |state| state.leadership = Some(broker(3)).into()).await;
    replicate(&test, tp, 2, &["c"], 3);
    let result = fetch_one(&test, asked).await.unwrap();
    assert_eq!(error_code(&result.error), ErrorCode::LogTruncated);
}

/// Starts brokers 1, 2 and 3 in the racks a, b and c, and creates a topic that broker 1 leads.
async fn start_in_racks(fake: &Fake) -> (Vec<Node>, TopicPartition) {
    let mut nodes = Vec::new();
    for (id, rack) in [(1, "a"), (2, "b"), (3, "c")] {
        let rack = Some(rack.to_owned());
        nodes.push(start_with(fake, id, SimDisk::new(id.into()), |settings| settings.rack = rack).await);
    }
    let tp = fake.create_topic("t", &[1, 2, 3], &[("min.insync.replicas", "2")]);
    eventually(|| nodes[0].leads(tp)).await;
    (nodes, tp)
}

/// Sends a request to a broker, and returns the result for its partition. `None`: there are no records.
async fn fetch_at(node: &Node, request: v1::FetchRequest) -> Option<v1::FetchPartitionResult> {
    let (requests, outbound) = tokio::sync::mpsc::channel(1);
    requests.send(request).await.unwrap();
    let mut responses = soon(DataClient::new(node.channel()).fetch(ReceiverStream::new(outbound))).await.unwrap();
    soon(responses.get_mut().message()).await.unwrap().unwrap().partitions.pop()
}

#[tokio::test]
async fn the_leader_refers_a_consumer_to_the_replica_in_its_rack_which_gets_new_records_soon() {
    let fake = Fake::start(1).await;
    let (nodes, tp) = start_in_racks(&fake).await;
    assert_eq!(nodes[0].produce(tp, "first").await.error, None);
    let told = fetch_at(&nodes[0], fetch_from_rack_b(LONG, tp, 0)).await.unwrap();
    assert_eq!((told.preferred_replica, told.error, told.records.len()), (Some(2), None, 0));
    // The leader serves the consumer itself if the consumer asks for that, is in the leader's rack, is in a rack
    // without a replica, or states no rack.
    let mut stays = fetch_from_rack_b(LONG, tp, 0);
    stays.partitions[0].no_redirect = true;
    for request in [
        stays,
        v1::FetchRequest { rack: "a".into(), ..fetch_from_rack_b(LONG, tp, 0) },
        v1::FetchRequest { rack: "nowhere".into(), ..fetch_from_rack_b(LONG, tp, 0) },
        v1::FetchRequest { rack: String::new(), ..fetch_from_rack_b(LONG, tp, 0) },
    ] {
        let found = fetch_at(&nodes[0], request).await.unwrap();
        assert_eq!((found.preferred_replica, records(&found, 0).len()), (None, 1));
    }
    assert_eq!(
        records(&fetch_at(&nodes[1], fetch_from_rack_b(LONG, tp, 0)).await.unwrap(), 0),
        [(0, "first".to_owned())]
    );
    // T27: the follower learns of the new high watermark although no further record is written.
    let waiting = fetch_at(&nodes[1], fetch_from_rack_b(LONG, tp, 1));
    let begun = Instant::now();
    let (found, produced) = tokio::join!(waiting, nodes[0].produce(tp, "second"));
    assert_eq!(produced.error, None);
    assert_eq!(records(&found.unwrap(), 1), [(1, "second".to_owned())]);
    assert!(begun.elapsed() < LONG / 4, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn read_committed_at_a_follower_ends_before_the_first_open_transaction() {
    let fake = Fake::start(1).await;
    let (nodes, tp) = start_in_racks(&fake).await;
    find_coordinator(&nodes[0], "x").await;
    let coordinator = &nodes[coordinator_index(&nodes, "x").await];
    let producer = init_producer(coordinator, "x").await.unwrap();
    assert_eq!(produce_in_transaction(&nodes[0], tp, "x", producer, 0, "aborted").await.error, None);
    assert_eq!(nodes[0].produce(tp, "plain").await.error, None);
    let committed = |offset, wait| {
        let isolation_level = v1::IsolationLevel::ReadCommitted.into();
        v1::FetchRequest { isolation_level, ..fetch_from_rack_b(wait, tp, offset) }
    };
    // The high watermark is 2, and the transaction at offset 0 is open. So the consumer gets nothing, not even the
    // plain record behind it.
    let known = || nodes[1].handle.api().partitions.find(tp).unwrap().positions().unwrap().1;
    eventually(|| known() == Offset::new(2)).await;
    assert_eq!(fetch_at(&nodes[1], committed(0, Duration::ZERO)).await, None);
    end_transaction(coordinator, "x", producer, false).await.unwrap();
    let found = fetch_at(&nodes[1], committed(0, LONG)).await.unwrap();
    assert_eq!(committed_values(&found), ["plain"]);
    assert_eq!((found.last_stable_offset, found.high_watermark), (3, 3));
}

/// Returns the index of the broker that coordinates the transactional id `id`.
async fn coordinator_index(nodes: &[Node], id: &str) -> usize {
    let found = find_coordinator(&nodes[0], id).await;
    nodes.iter().position(|node| node.handle.api().partitions.me().get() == found.broker_id).unwrap()
}

#[tokio::test]
async fn a_followers_records_leave_the_page_cache_unless_consumers_read_them_there() {
    let (mut test, tp) = start_follower(&["a"], 1).await;
    let durable = |test: &TestBroker, end| {
        let ends = test.partition(tp).positions().unwrap().0;
        ends.durable == Offset::new(end)
    };
    eventually(|| durable(&test, 1)).await;
    let evictions = test.disk.eviction_count();
    assert!(evictions > 0);
    fetch_one(&test, fetch_from_rack_b(Duration::ZERO, tp, 0)).await.unwrap();
    replicate(&test, tp, 1, &["b"], 2);
    eventually(|| durable(&test, 2)).await;
    assert_eq!(test.disk.eviction_count(), evictions, "a consumer reads from this replica, so its records stay cached");
    test.change(tp, |state| state.leadership = Some(broker(3)).into()).await;
    test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
    let producer = test.producer().await;
    producer.send(produce_request(1, v1::Acks::Leader, &[(tp, batch(&["c"]))])).await;
    eventually(|| durable(&test, 3)).await;
    assert_eq!(test.disk.eviction_count(), evictions, "consumers read from the leader, so its records stay cached");
}
