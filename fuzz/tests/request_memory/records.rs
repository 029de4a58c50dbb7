//! Reads large batches, most of which have a few hundred bytes until they are decompressed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use highwater_client::{ConsumerConfig, GroupAlteration, NewTopic, Offset, PartitionId, StartAt, TimestampMs};
use highwater_env::Env;
use highwater_proto::v1::records_client::RecordsClient;
use highwater_proto::{topic_id_bytes, v1};
use highwater_record::{BatchBuilder, Compression};
use highwater_record_tools::{OffsetRange, Order, RecordDecoder, RecordFilter, RecordSearch, ScanLimits, scan};
use highwater_schema::{DataFormat, SchemaSources, Schemas};
use prost::Message as _;

use crate::grpc;
use crate::node::{NAME, PARTITIONS, Permissions, TestNode};

/// A third of what the batches of all partitions take.
const MEMORY_MAX: usize = 85 << 20;
const LARGE: &str = "large";

/// Starts a node whose partitions have one batch each, with a large record and a small one.
fn node_with_batches() -> TestNode {
    node_with(Compression::Zstd, &vec![0; 4 << 20], b"small")
}

/// Starts a node whose partitions have one batch each, with two records.
fn node_with(compression: Compression, first: &[u8], second: &[u8]) -> TestNode {
    let node = TestNode::start(Permissions::All);
    produce(&node, PARTITIONS, compression, &[first, second]);
    node
}

/// Writes one batch to each of the first `partitions`.
fn produce(node: &TestNode, partitions: u32, compression: Compression, values: &[&[u8]]) {
    let mut batch = BatchBuilder::new(compression, None);
    for &value in values {
        batch.append(TimestampMs::new(Env::real().clock.now_ms()), None, Some(value), &[]).unwrap();
    }
    let records = batch.build().unwrap();
    let channel = grpc::connect(node);
    for partition in 0..partitions {
        let topic_id = topic_id_bytes(node.topic_id);
        let partitions = vec![v1::ProducePartition { topic_id, partition, leader_epoch: -1, records: records.clone() }];
        let request =
            v1::ProduceRequest { acks: v1::Acks::All.into(), timeout_ms: 60_000, partitions, ..Default::default() };
        let produce = grpc::call(channel.clone(), "/highwater.v1.Data/Produce".to_owned(), request.encode_to_vec());
        node.serve(produce).0.unwrap();
    }
}

#[test]
fn a_poll_decompresses_few_batches() {
    let node = node_with_batches();
    let client = node.connect();
    let ((), peak) = node.run(Box::pin(async {
        let mut consumer = client.consumer(ConsumerConfig::default());
        consumer.assign_topic(NAME, StartAt::Beginning).await.unwrap();
        let mut records = 0;
        while records < 2 * PARTITIONS as usize {
            records += consumer.poll(Duration::from_secs(10)).await.unwrap().len();
        }
    }));
    assert!(peak <= MEMORY_MAX, "{} MiB", peak >> 20);
}

#[test]
fn small_records_of_a_read_keep_few_batches_in_memory() {
    let node = node_with_batches();
    let mut client = RecordsClient::new(grpc::connect(&node));
    let start = Some(v1::ReadStart { at: Some(v1::read_start::At::Offset(1)) });
    let (records, peak) = node.serve(async move {
        let request = v1::ReadRequest { topic: NAME.to_owned(), start, ..Default::default() };
        let mut responses = client.read(request).await.unwrap().into_inner();
        let mut records = 0;
        while let Some(response) = responses.message().await.unwrap() {
            records += response.records.len();
        }
        records
    });
    assert_eq!(records, PARTITIONS as usize);
    assert!(peak <= MEMORY_MAX, "{} MiB", peak >> 20);
}

#[test]
fn reads_of_one_user_share_a_budget() {
    let node = node_with_batches();
    let read = |partition| {
        let mut client = RecordsClient::new(grpc::connect(&node)).max_decoding_message_size(usize::MAX);
        async move {
            let partitions = vec![v1::PartitionStart { partition, ..Default::default() }];
            let request = v1::ReadRequest { topic: NAME.to_owned(), partitions, follow: true, ..Default::default() };
            let mut responses = client.read(request).await.unwrap().into_inner();
            let mut records = 0;
            while records < 2 {
                records += responses.message().await.unwrap().unwrap().records.len();
            }
            // An idle stream must not keep the buffer of its largest response.
            responses
        }
    };
    let (_, peak) = node.serve(join_all((0..PARTITIONS).map(read)));
    assert!(peak <= MEMORY_MAX, "{} MiB", peak >> 20);
}

/// Opens `count` subscribers one after the other. Each takes one record, and gives no further credit.
fn open_idle_subscribers(node: &TestNode, count: usize) -> usize {
    let client = RecordsClient::new(grpc::connect(node)).max_decoding_message_size(usize::MAX);
    let subscribe = move |group: usize| {
        let mut client = client.clone();
        async move {
            let topics = vec![NAME.to_owned()];
            let join = v1::SubscribeJoin { group_id: group.to_string(), topics, credit: Some(1), ..Default::default() };
            let join = v1::SubscribeRequest { request: Some(v1::subscribe_request::Request::Join(join)) };
            let mut responses =
                client.subscribe(stream::iter([join]).chain(stream::pending())).await.unwrap().into_inner();
            loop {
                let response = responses.message().await.unwrap().unwrap().response;
                if matches!(response, Some(v1::subscribe_response::Response::Delivery(_))) {
                    return responses;
                }
            }
        }
    };
    node.serve(stream::iter(0..count).then(subscribe).collect::<Vec<_>>()).1
}

#[test]
fn subscribers_without_credit_leave_their_decompressed_batches_to_others() {
    let node = node_with(Compression::Zstd, b"small", &vec![0; 4 << 20]);
    let peak = open_idle_subscribers(&node, 24);
    assert!(peak <= MEMORY_MAX, "{} MiB", peak >> 20);
}

#[test]
fn fetched_batches_of_one_user_share_a_budget() {
    let node = node_with(Compression::None, b"small", &vec![0; 1_000_000]);
    let peak = open_idle_subscribers(&node, 48);
    assert!(peak <= MEMORY_MAX, "{} MiB", peak >> 20);
}

/// Starts one worker for each of `count` queues on [`LARGE`] at once. Returns the memory until each has a record.
fn take_one_record_from_each_queue(node: &TestNode, count: u32) -> usize {
    let admin = node.connect().admin();
    let work = |queue: u32| {
        let mut client = RecordsClient::new(grpc::connect(node)).max_decoding_message_size(usize::MAX);
        let admin = admin.clone();
        async move {
            let group_id = format!("queue-{queue}");
            let from_start = GroupAlteration::new().set("share.auto.offset.reset", "earliest");
            admin.alter_group_configs(&group_id, from_start).await.unwrap();
            let join = v1::WorkJoin { group_id, topics: vec![LARGE.to_owned()], ..Default::default() };
            let join = v1::WorkRequest { request: Some(v1::work_request::Request::Join(join)) };
            let requests = stream::iter([join]).chain(stream::pending());
            let mut responses = client.work(requests).await.unwrap().into_inner();
            while responses.message().await.unwrap().unwrap().deliveries.is_empty() {}
            // The worker gets another record once its lock expires. Unread, that would keep the others waiting.
            tokio::spawn(async move { while let Ok(Some(_)) = responses.message().await {} });
        }
    };
    node.serve(join_all((0..count).map(work))).1
}

#[test]
fn workers_of_one_user_share_a_budget() {
    /// The leader of the queues has a cache of 128 MiB. Without a budget, the workers would add 384 MiB for their
    /// records and responses.
    const WITH_CACHE_MAX: usize = (128 << 20) + MEMORY_MAX;
    let node = with_large_record(TestNode::start(Permissions::All), Compression::Zstd, 4 << 20);
    let peak = take_one_record_from_each_queue(&node, 48);
    assert!(peak <= WITH_CACHE_MAX, "{} MiB", peak >> 20);
}

/// Creates the topic [`LARGE`] with one record. It has one partition, because each queue checks each of its partitions
/// at the coordinator every few seconds, and thousands of these calls would saturate a debug build.
fn with_large_record(mut node: TestNode, compression: Compression, bytes: usize) -> TestNode {
    let admin = node.connect().admin();
    let topic = NewTopic::new(LARGE, 1, 1).config("max.message.bytes", "8000000");
    node.topic_id = node.serve(async move { admin.create_topic(topic).await }).0.unwrap().id;
    produce(&node, 1, compression, &[&vec![0; bytes]]);
    node
}

/// Starts a node whose topic [`LARGE`] has one record, which is larger than the gateway's budget.
fn node_with_large_record() -> TestNode {
    let node = TestNode::start_with(Permissions::All, |broker| {
        broker.gateway.read_bytes_max = 4 << 20;
        broker.limits.share_batch_bytes_max = 4 << 20;
        broker.limits.large_batch_bytes_max = 4 << 20;
    });
    with_large_record(node, Compression::None, 6 << 20)
}

#[test]
fn readers_that_begin_together_at_a_large_record_get_it_in_turns() {
    let node = node_with_large_record();
    let read = |_| {
        let mut client = RecordsClient::new(grpc::connect(&node)).max_decoding_message_size(usize::MAX);
        async move {
            let partitions = vec![v1::PartitionStart::default()];
            let request = v1::ReadRequest { topic: LARGE.to_owned(), partitions, follow: true, ..Default::default() };
            let mut responses = client.read(request).await.unwrap().into_inner();
            while responses.message().await.unwrap().unwrap().records.is_empty() {}
        }
    };
    let (_, peak) = node.serve(join_all((0..40).map(read)));
    assert!(peak <= MEMORY_MAX, "{} MiB", peak >> 20);
}

#[test]
fn workers_that_begin_together_at_a_large_record_get_it_in_turns() {
    let peak = take_one_record_from_each_queue(&node_with_large_record(), 30);
    assert!(peak <= MEMORY_MAX, "{} MiB", peak >> 20);
}

#[test]
fn a_scan_keeps_few_batches_in_memory() {
    let node = node_with_batches();
    let client = node.connect();
    let limits = ScanLimits { records_max: 1000, bytes_max: 10 << 20, time_max: None };
    for (order, start) in [(Order::NewestFirst, 0), (Order::OldestFirst, 0), (Order::NewestFirst, 1)] {
        let range = OffsetRange { start: Offset::new(start), end: Offset::new(2) };
        let ranges: BTreeMap<_, _> =
            (0..PARTITIONS).map(|id| ((NAME.to_owned(), PartitionId::new(id)), range)).collect();
        let (result, peak) = node.run(Box::pin(async {
            let schemas = Schemas::load(SchemaSources::default(), Env::real().net, 1 << 20).unwrap();
            let decoder = RecordDecoder::new(schemas.into(), DataFormat::Auto, DataFormat::Auto).unwrap();
            let mut search = RecordSearch::new(decoder, RecordFilter::default());
            scan(&mut client.consumer(ConsumerConfig::default()), ranges, order, limits, &mut search).await.unwrap()
        }));
        assert!(peak <= MEMORY_MAX, "{order:?} from {start}: {} MiB", peak >> 20);
        assert!(!result.records.is_empty(), "{order:?} from {start}");
        // Each record is either returned or left for the next scan.
        let mut seen: BTreeSet<_> =
            result.records.iter().map(|record| (record.partition, record.offset.get())).collect();
        for ((_, partition), rest) in result.rest {
            assert!((rest.start.get()..rest.end.get()).all(|offset| seen.insert((partition, offset))));
        }
        assert_eq!(seen.len() as i64, (2 - start) * i64::from(PARTITIONS), "{order:?} from {start}");
    }
}
