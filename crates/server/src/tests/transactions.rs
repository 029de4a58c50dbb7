//! Transactions of complete brokers, from the first record to the marker.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_broker::requests::{Caller, EndTransaction, names};
use highwater_proto::internal::transaction_markers_client::TransactionMarkersClient;
use highwater_proto::internal::{MarkerPartition, TransactionMarker, WriteMarkersRequest};
use highwater_proto::v1::data_client::DataClient;
use highwater_proto::v1::{self, Acks};
use highwater_proto::{error_from_status, topic_id_bytes};
use highwater_record::TransactionResult;
use highwater_storage::sim::SimDisk;
use highwater_types::{ErrorCode, TopicPartition};
use tokio_stream::wrappers::ReceiverStream;

use super::coordinator::{ask_until_ready, coordinator, find_coordinator, init_producer, restart};
use super::harness::{error_code, eventually, fetch_request, produce_request, producer_batch, soon};
use super::whole::{Node, start, start_alone};
use crate::tests::link::fake::Fake;

pub(super) type Producer = v1::InitProducerIdResponse;

/// Starts a broker, and creates a topic. Also creates a producer for each transactional id in `ids`.
pub(super) async fn start_with_producers<const N: usize>(
    ids: [&str; N],
) -> (Fake, Node, TopicPartition, [Producer; N]) {
    let fake = Fake::start(1).await;
    let node = start_alone(&fake, SimDisk::new(1)).await;
    let tp = fake.create_topic("data", &[1], &[]);
    eventually(|| node.leads(tp)).await;
    let mut producers = [Producer::default(); N];
    for (id, producer) in ids.iter().zip(&mut producers) {
        find_coordinator(&node, id).await;
        *producer = init_producer(&node, id).await.unwrap();
    }
    (fake, node, tp, producers)
}

/// Produces one record in a transaction, with `acks=all`.
pub(super) async fn produce_in_transaction(
    node: &Node,
    tp: TopicPartition,
    id: &str,
    of: Producer,
    sequence: i32,
    value: &str,
) -> v1::ProducePartitionResult {
    produce_with_acks(Acks::All, node, tp, id, of, (sequence, value)).await
}

async fn produce_with_acks(
    acks: Acks,
    node: &Node,
    tp: TopicPartition,
    id: &str,
    of: Producer,
    (sequence, value): (i32, &str),
) -> v1::ProducePartitionResult {
    let (requests, outbound) = tokio::sync::mpsc::channel(1);
    let batch = producer_batch((of.producer_id, of.producer_epoch as i16), sequence, &[value], true);
    let request = v1::ProduceRequest { transactional_id: id.into(), ..produce_request(1, acks, &[(tp, batch)]) };
    requests.send(request).await.unwrap();
    let mut client = DataClient::new(node.channel());
    let mut responses = soon(client.produce(ReceiverStream::new(outbound))).await.unwrap().into_inner();
    soon(responses.message()).await.unwrap().unwrap().partitions.remove(0)
}

/// Commits or aborts a transaction. Returns the producer's identity for the next one.
pub(super) async fn end_transaction(node: &Node, id: &str, of: Producer, commit: bool) -> Result<Producer, v1::Error> {
    let request = v1::EndTransactionRequest {
        transactional_id: id.into(),
        producer_id: of.producer_id,
        producer_epoch: of.producer_epoch,
        commit,
    };
    let next = ask_until_ready(|| async { coordinator(node).end_transaction(request.clone()).await }).await?;
    Ok(Producer { producer_id: next.producer_id, producer_epoch: next.producer_epoch })
}

/// Fetches with `read_committed`. `None`: there is nothing to read.
async fn fetch_committed(node: &Node, tp: TopicPartition, from: i64) -> Option<v1::FetchPartitionResult> {
    fetch_committed_within(node, tp, from, 0).await
}

async fn fetch_committed_within(
    node: &Node,
    tp: TopicPartition,
    from: i64,
    max_bytes: u32,
) -> Option<v1::FetchPartitionResult> {
    let (requests, outbound) = tokio::sync::mpsc::channel(1);
    let mut request = v1::FetchRequest { max_bytes, ..fetch_request(1, Duration::ZERO, &[(tp, from)]) };
    request.isolation_level = v1::IsolationLevel::ReadCommitted.into();
    requests.send(request).await.unwrap();
    let mut client = DataClient::new(node.channel());
    let mut responses = soon(client.fetch(ReceiverStream::new(outbound))).await.unwrap().into_inner();
    let result = soon(responses.message()).await.unwrap().unwrap().partitions.pop()?;
    assert_eq!(result.error, None);
    Some(result)
}

/// Returns the values that a `read_committed` consumer keeps. It drops the records of the aborted transactions that
/// the result lists.
pub(super) fn committed_values(result: &v1::FetchPartitionResult) -> Vec<String> {
    let mut dropping = BTreeSet::new();
    let mut kept = Vec::new();
    for batch in highwater_record::split(result.records.clone()).unwrap() {
        let header = *batch.header();
        let id = batch.header().producer_id.get();
        if header.attributes.is_control() {
            dropping.remove(&id);
            continue;
        }
        let begins =
            |one: &v1::AbortedTransaction| one.producer_id == id && one.first_offset == header.base_offset.get();
        if result.aborted.iter().any(begins) {
            dropping.insert(id);
        }
        if !dropping.contains(&id) {
            let records = batch.records(1 << 20).unwrap().map(Result::unwrap);
            kept.extend(records.map(|record| String::from_utf8(record.value.unwrap().to_vec()).unwrap()));
        }
    }
    kept
}

/// Reads from the start until the last stable offset is `stable`.
async fn read_until(node: &Node, tp: TopicPartition, stable: i64) -> v1::FetchPartitionResult {
    soon(async {
        loop {
            if let Some(result) = fetch_committed(node, tp, 0).await
                && result.last_stable_offset >= stable
            {
                return result;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await
}

fn log_end(node: &Node, tp: TopicPartition) -> i64 {
    node.handle.api().partitions.find(tp).unwrap().positions().unwrap().0.end.get()
}

async fn latest_stable(node: &Node, tp: TopicPartition) -> i64 {
    let partition = v1::ListOffsetsPartition {
        topic_id: topic_id_bytes(tp.topic),
        partition: tp.partition.get(),
        leader_epoch: -1,
        at: Some(v1::list_offsets_partition::At::Latest(true)),
    };
    let isolation_level = v1::IsolationLevel::ReadCommitted.into();
    let request = v1::ListOffsetsRequest { partitions: vec![partition], isolation_level };
    let found = soon(DataClient::new(node.channel()).list_offsets(request)).await.unwrap().into_inner();
    found.partitions[0].offset
}

async fn producers(node: &Node, tp: TopicPartition) -> Vec<v1::ProducerInfo> {
    let request = v1::DescribeProducersRequest { topic_id: topic_id_bytes(tp.topic), partition: tp.partition.get() };
    soon(coordinator(node).describe_producers(request)).await.unwrap().into_inner().producers
}

/// Sends a commit marker, as a transaction coordinator in `coordinator_epoch` does.
async fn send_marker(node: &Node, tp: TopicPartition, of: Producer, coordinator_epoch: i32) -> Option<v1::Error> {
    let to = MarkerPartition { topic_id: topic_id_bytes(tp.topic), partition: tp.partition.get(), leader_epoch: 1 };
    let marker = TransactionMarker {
        producer_id: of.producer_id,
        producer_epoch: of.producer_epoch,
        commit: true,
        coordinator_epoch,
        sequence: 1,
        partitions: vec![to],
        keeps_epoch: false,
    };
    let request = WriteMarkersRequest { markers: vec![marker] };
    let written = soon(TransactionMarkersClient::new(node.channel_of_node()).write_markers(request)).await.unwrap();
    written.into_inner().markers.remove(0).error
}

#[tokio::test]
async fn transactional_records_and_all_records_behind_them_are_visible_only_after_the_commit() {
    let (_fake, node, tp, [open, other]) = start_with_producers(["open", "other"]).await;
    assert_eq!(produce_in_transaction(&node, tp, "open", open, 0, "a").await.error, None);
    assert_eq!(node.produce(tp, "plain").await.error, None);
    assert_eq!(produce_in_transaction(&node, tp, "other", other, 0, "b").await.error, None);
    end_transaction(&node, "other", other, true).await.unwrap();
    eventually(|| log_end(&node, tp) == 4).await;

    assert_eq!(fetch_committed(&node, tp, 0).await, None);
    assert_eq!(latest_stable(&node, tp).await, 0);

    let next = end_transaction(&node, "open", open, true).await.unwrap();
    assert_eq!((next.producer_id, next.producer_epoch), (open.producer_id, open.producer_epoch + 1));
    let after = read_until(&node, tp, 5).await;
    assert_eq!(committed_values(&after), ["a", "plain", "b"]);
    assert_eq!((after.high_watermark, after.aborted.len()), (5, 0));
    assert_eq!(latest_stable(&node, tp).await, 5);
    node.stop().await;
}

#[tokio::test]
async fn a_fetch_from_a_file_lists_only_the_aborted_transactions_among_its_records() {
    let (fake, node, tp, [mut producer]) = start_with_producers(["t"]).await;
    for _ in 0..20 {
        assert_eq!(produce_in_transaction(&node, tp, "t", producer, 0, &"x".repeat(1000)).await.error, None);
        producer = end_transaction(&node, "t", producer, false).await.unwrap();
    }
    eventually(|| log_end(&node, tp) == 40).await;
    let node = restart(&fake, node).await;
    eventually(|| node.leads(tp)).await;
    read_until(&node, tp, 40).await;
    let read = fetch_committed_within(&node, tp, 0, 2500).await.unwrap();
    assert_eq!(Vec::from_iter(read.aborted.iter().map(|aborted| aborted.first_offset)), [0, 2]);
    node.stop().await;
}

#[tokio::test]
async fn aborted_transactions_are_listed_to_consumers_also_after_a_restart() {
    let (fake, node, tp, [first]) = start_with_producers(["t"]).await;
    assert_eq!(produce_in_transaction(&node, tp, "t", first, 0, "wrong").await.error, None);
    assert_eq!(produce_in_transaction(&node, tp, "t", first, 1, "wrong too").await.error, None);
    assert_eq!(node.produce(tp, "plain").await.error, None);
    let second = end_transaction(&node, "t", first, false).await.unwrap();
    // The markers of the previous transaction may still be on their way. The broker then lets this record wait.
    assert_eq!(produce_in_transaction(&node, tp, "t", second, 0, "right").await.error, None);
    let third = end_transaction(&node, "t", second, true).await.unwrap();
    let read = read_until(&node, tp, 6).await;
    assert_eq!(committed_values(&read), ["plain", "right"]);
    let aborted = v1::AbortedTransaction { producer_id: first.producer_id, first_offset: 0 };
    assert_eq!(read.aborted, [aborted]);
    assert_eq!(
        fetch_committed(&node, tp, 5).await.unwrap().aborted,
        [],
        "the aborted transaction ended before this offset"
    );

    let node = restart(&fake, node).await;
    eventually(|| node.leads(tp)).await;
    assert_eq!(committed_values(&read_until(&node, tp, 6).await), ["plain", "right"]);
    assert_eq!(produce_in_transaction(&node, tp, "t", third, 0, "more").await.error, None);
    end_transaction(&node, "t", third, true).await.unwrap();
    assert_eq!(committed_values(&read_until(&node, tp, 8).await), ["plain", "right"]);
    // The records are dated 1970, so the restart has ended their segment.
    assert_eq!(committed_values(&fetch_committed(&node, tp, 6).await.unwrap()), ["more"]);
    node.stop().await;
}

#[tokio::test]
async fn a_producer_can_t_write_after_its_transaction_has_ended_or_after_it_was_replaced() {
    let (_fake, node, tp, [old]) = start_with_producers(["t"]).await;
    assert_eq!(produce_in_transaction(&node, tp, "t", old, 0, "a").await.error, None);
    let next = end_transaction(&node, "t", old, true).await.unwrap();
    read_until(&node, tp, 2).await;
    assert_eq!(
        error_code(&produce_in_transaction(&node, tp, "t", old, 1, "late").await.error),
        ErrorCode::InvalidProducerEpoch
    );
    assert_eq!(produce_in_transaction(&node, tp, "t", next, 0, "left open").await.error, None);

    // Another producer takes over the transactional id, which aborts the open transaction.
    let new = init_producer(&node, "t").await.unwrap();
    assert!(new.producer_epoch > next.producer_epoch);
    let read = read_until(&node, tp, 4).await;
    assert_eq!(committed_values(&read), ["a"]);
    for sequence in [0, 1] {
        let result = produce_in_transaction(&node, tp, "t", next, sequence, "zombie").await;
        assert_eq!(error_code(&result.error), ErrorCode::InvalidProducerEpoch, "{sequence}");
    }
    assert_eq!(log_end(&node, tp), 4);
    assert_eq!(produce_in_transaction(&node, tp, "t", new, 0, "b").await.error, None);
    end_transaction(&node, "t", new, true).await.unwrap();
    assert_eq!(committed_values(&read_until(&node, tp, 6).await), ["a", "b"]);
    node.stop().await;
}

#[tokio::test]
async fn a_repeated_marker_does_not_end_the_next_transaction_and_an_old_coordinator_is_rejected() {
    let (_fake, node, tp, [first]) = start_with_producers(["t"]).await;
    assert_eq!(produce_in_transaction(&node, tp, "t", first, 0, "a").await.error, None);
    let second = end_transaction(&node, "t", first, true).await.unwrap();
    read_until(&node, tp, 2).await;
    assert_eq!(send_marker(&node, tp, second, 100).await, None, "the log has this marker already");
    assert_eq!(log_end(&node, tp), 2);
    assert_eq!(produce_in_transaction(&node, tp, "t", second, 0, "b").await.error, None);
    for again in [first, second] {
        assert_eq!(send_marker(&node, tp, again, 100).await, None);
    }
    assert_eq!(log_end(&node, tp), 3);
    assert_eq!(fetch_committed(&node, tp, 0).await.unwrap().last_stable_offset, 2, "the transaction is still open");
    let third = Producer { producer_epoch: second.producer_epoch + 1, ..second };
    assert_eq!(error_code(&send_marker(&node, tp, third, -1).await), ErrorCode::TransactionCoordinatorFenced);
    assert_eq!(log_end(&node, tp), 3);
    end_transaction(&node, "t", second, true).await.unwrap();
    assert_eq!(committed_values(&read_until(&node, tp, 4).await), ["a", "b"]);
    node.stop().await;
}

#[tokio::test]
async fn a_hanging_transaction_is_found_and_ended_without_its_coordinator() {
    let (_fake, node, tp, [of]) = start_with_producers(["t"]).await;
    assert_eq!(produce_in_transaction(&node, tp, "t", of, 0, "a").await.error, None);
    let [found] = <[_; 1]>::try_from(producers(&node, tp).await).unwrap();
    assert_eq!((found.producer_id, found.producer_epoch), (of.producer_id, of.producer_epoch));
    assert_eq!((found.last_sequence, found.transaction_start_offset, found.coordinator_epoch), (0, 0, -1));
    let abort = |producer_epoch| v1::AbortHangingTransactionRequest {
        topic_id: topic_id_bytes(tp.topic),
        partition: tp.partition.get(),
        producer_id: of.producer_id,
        producer_epoch,
        coordinator_epoch: i32::MAX,
    };
    let rejected = soon(coordinator(&node).abort_hanging_transaction(abort(of.producer_epoch + 1))).await.unwrap_err();
    assert_eq!(error_from_status(&rejected).error_code(), ErrorCode::InvalidTransactionState);
    soon(coordinator(&node).abort_hanging_transaction(abort(of.producer_epoch))).await.unwrap();
    let read = read_until(&node, tp, 2).await;
    assert!(committed_values(&read).is_empty());
    assert_eq!(producers(&node, tp).await[0].transaction_start_offset, -1);
    let rejected = soon(coordinator(&node).abort_hanging_transaction(abort(of.producer_epoch))).await.unwrap_err();
    assert_eq!(error_from_status(&rejected).error_code(), ErrorCode::InvalidTransactionState);

    // The coordinator can still end the transaction, too.
    let next = end_transaction(&node, "t", of, false).await.unwrap();
    assert_eq!(produce_in_transaction(&node, tp, "t", next, 0, "b").await.error, None);
    end_transaction(&node, "t", next, true).await.unwrap();
    assert_eq!(committed_values(&read_until(&node, tp, 5).await), ["b"]);
    node.stop().await;
}

#[tokio::test]
async fn a_transaction_on_several_brokers_ends_on_all_of_them_although_its_coordinator_stops() {
    let fake = Fake::start(1).await;
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start(&fake, id, SimDisk::new(id.into())).await);
    }
    let index = find_coordinator(&nodes[0], "t").await.broker_id as usize - 1;
    let producer = init_producer(&nodes[index], "t").await.unwrap();
    let coordinating = nodes.remove(index);
    let tps: Vec<_> = nodes
        .iter()
        .map(|node| {
            let id = node.handle.api().partitions.me().get();
            (id, fake.create_topic(&format!("data-{id}"), &[id], &[]))
        })
        .collect();
    for (node, (_, tp)) in nodes.iter().zip(&tps) {
        eventually(|| node.leads(*tp)).await;
        assert_eq!(produce_in_transaction(node, *tp, "t", producer, 0, "a").await.error, None);
    }
    end_transaction(&coordinating, "t", producer, true).await.unwrap();
    // The next coordinator writes the markers that are still missing.
    coordinating.stop().await;
    for (node, (_, tp)) in nodes.iter().zip(&tps) {
        assert_eq!(committed_values(&read_until(node, *tp, 2).await), ["a"]);
        assert_eq!(log_end(node, *tp), 2);
    }
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_commit_uses_no_producer_id_so_that_it_needs_no_controller() {
    let (_fake, node, _, [producer]) = start_with_producers(["t"]).await;
    let next_id = async || node.handle.api().coordinator.init_idempotent_producer(&Caller::local()).await.unwrap().id;
    let before = next_id().await;
    end_transaction(&node, "t", producer, true).await.unwrap();
    assert_eq!(next_id().await.get(), before.get() + 1);
}

#[tokio::test]
async fn p4_transactional_records_need_acks_all() {
    let (_fake, node, tp, [producer]) = start_with_producers(["a"]).await;
    let rejected = produce_with_acks(Acks::Leader, &node, tp, "a", producer, (0, "x")).await;
    assert_eq!(error_code(&rejected.error), ErrorCode::InvalidRecord);
    assert_eq!(produce_in_transaction(&node, tp, "a", producer, 0, "x").await.base_offset, 0, "nothing was written");
}

#[tokio::test]
async fn a_producer_that_keeps_its_epoch_can_commit_and_abort_several_transactions() {
    let (_fake, node, tp, [producer]) = start_with_producers(["old"]).await;
    let end = async |commit| {
        let identity = names::producer(producer.producer_id, producer.producer_epoch).unwrap();
        let end = EndTransaction {
            transactional_id: names::transactional_id("old").unwrap(),
            producer: identity,
            result: if commit { TransactionResult::Commit } else { TransactionResult::Abort },
            keeps_epoch: true,
            connection: None,
        };
        let next = soon(node.handle.api().coordinator.end_transaction(&Caller::local(), end)).await.unwrap();
        assert_eq!(next, identity);
    };
    for (sequence, value, commit) in [(0, "one", true), (1, "two", false), (2, "three", true)] {
        let produced = produce_in_transaction(&node, tp, "old", producer, sequence, value).await;
        // Before this record, the log has a record and a marker of each previous transaction.
        assert_eq!((produced.error, produced.base_offset), (None, i64::from(2 * sequence)));
        end(commit).await;
        read_until(&node, tp, i64::from(2 * sequence) + 2).await;
    }
    let result = read_until(&node, tp, 6).await;
    assert_eq!(committed_values(&result), ["one", "three"]);
}

#[tokio::test]
async fn a_writer_can_t_join_the_open_transaction_of_another_transactional_id() {
    let (_fake, node, tp, [victim, _]) = start_with_producers(["victim", "other"]).await;
    assert_eq!(produce_in_transaction(&node, tp, "victim", victim, 0, "a").await.error, None);
    let forged = produce_in_transaction(&node, tp, "other", victim, 1, "forged").await;
    assert_eq!(error_code(&forged.error), ErrorCode::InvalidProducerIdMapping);
    assert_eq!(produce_in_transaction(&node, tp, "victim", victim, 1, "b").await.base_offset, 1);
    node.stop().await;
}
