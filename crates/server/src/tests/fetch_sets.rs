//! Fetches read only the partitions that have changed, and respond as if they had read all.

use std::time::Duration;

use highwater_broker::fetch::{Attempt, FetchRequest, FetchSet, FetchedPartition, Reader};
use highwater_broker::requests::Caller;
use highwater_env::{Entropy, SeededEntropy};
use highwater_metadata::{BrokerState, Record};
use highwater_proto::v1::Acks;
use highwater_record::{BatchBuilder, BatchHeader, Compression};
use highwater_replica::partition::{FetchFrom, PartitionError};
use highwater_storage::sim::SimDisk;
use highwater_transport::ConnectionMemory;
use highwater_types::{IsolationLevel, LeaderEpoch, Offset, TimestampMs, TopicPartition};
use tokio::sync::mpsc;

use super::access::start_secured;
use super::harness::*;
use super::roles::leader_response;
use crate::tests::link::fake::Fake;

const PARTITIONS: u32 = 6;

#[tokio::test]
async fn a_stream_reads_only_the_partitions_that_have_changed() {
    let mut test = TestBroker::start().await;
    let topic = test.create_topic(20, &[ME], &[]).await;
    let mut positions: Vec<_> = (0..20).map(|index| (partition_of(topic, index), 0)).collect();
    let mut consumer = test.consumer().await;
    let mut fetch = async |positions: &[(TopicPartition, i64)], wait_ms| {
        let before = test.metrics.fetch_partition_reads.get();
        consumer.send(fetch_request(1, Duration::from_millis(wait_ms), positions)).await;
        let found = consumer.next_response().await.partitions.len();
        (found, test.metrics.fetch_partition_reads.get() - before)
    };
    assert_eq!(fetch(&positions, 5).await, (0, 20));
    positions.rotate_left(3);
    assert_eq!(fetch(&positions, 5).await, (0, 0), "a timeout reads nothing");
    test.produce_to(positions[7].0, Acks::All, batch(&["a"])).await;
    assert_eq!(fetch(&positions, 60_000).await, (1, 1));
    assert_eq!(fetch(&positions, 0).await, (1, 1), "the records are sent again");
    positions[7].1 = 1;
    assert_eq!(fetch(&positions, 0).await, (0, 1));
    positions.reverse();
    assert_eq!(fetch(&positions, 0).await, (0, 0));
}

/// Returns a random element.
fn pick<T: Copy>(random: &dyn Entropy, all: &[T]) -> T {
    all[random.below(all.len() as u64) as usize]
}

/// Changes a partition as producers, followers, leaders, administrators and controllers do.
async fn change_partition(test: &mut TestBroker, random: &dyn Entropy, tp: TopicPartition) {
    let partition = test.partition(tp);
    let state = test.image.partition(tp).unwrap().clone();
    let leads = partition.is_leader();
    let end = test.log_end(tp);
    match random.below(12) {
        0..=2 if leads => drop(test.produce_to(tp, Acks::Leader, batch(&["a"])).await),
        3..=5 if leads => {
            let epoch_start = partition.epochs_as_leader(state.leader_epoch).unwrap().entries().last().unwrap().1;
            if end > epoch_start.get().max(partition.positions().unwrap().0.start.get()) {
                test.acknowledge(tp, 2, end);
            }
        }
        // The log start moves immediately. Only the response waits for the followers.
        6 if leads => drop(futures::FutureExt::now_or_never(partition.delete_records(None))),
        0..=6 if state.leader() == Some(broker(2)) => {
            let response = leader_response(test, tp, |response| response.high_watermark = Offset::new(end));
            partition.on_leader_response(&response, &[], &[]).unwrap();
        }
        7 | 8 if state.isr.len() == 2 => {
            let leader = pick(random, &[Some(broker(ME)), Some(broker(ME)), Some(broker(2)), None]);
            test.change(tp, |state| state.leadership = leader.into()).await;
        }
        7..=10 => {
            let alone = state.leader().filter(|_| state.isr.len() == 2).map(|leader| vec![leader]);
            test.change(tp, |state| state.isr = alone.unwrap_or_else(|| vec![broker(ME), broker(2)])).await;
        }
        _ => {}
    }
}

/// Returns a position that is mostly at the high watermark.
fn position(test: &TestBroker, random: &dyn Entropy, tp: TopicPartition) -> FetchFrom {
    let high_watermark = test.high_watermark(tp);
    let epoch = test.image.partition(tp).unwrap().leader_epoch;
    FetchFrom {
        offset: Offset::new(high_watermark + pick(random, &[0, 0, 0, 0, 0, -1, 1])),
        leader_epoch: pick(random, &[LeaderEpoch::NONE, LeaderEpoch::NONE, epoch]),
        last_fetched_epoch: pick(random, &[LeaderEpoch::NONE, LeaderEpoch::NONE, LeaderEpoch::new(0), epoch]),
        isolation: pick(random, &[IsolationLevel::ReadUncommitted, IsolationLevel::ReadCommitted]),
        ..from_start(tp)
    }
}

fn from_start(partition: TopicPartition) -> FetchFrom {
    FetchFrom {
        partition,
        offset: Offset::ZERO,
        leader_epoch: LeaderEpoch::NONE,
        last_fetched_epoch: LeaderEpoch::NONE,
        isolation: IsolationLevel::ReadUncommitted,
        max_bytes: 1 << 20,
        no_redirect: false,
    }
}

fn request(rack: Option<&str>) -> FetchRequest {
    FetchRequest {
        token: 0,
        caller: Caller::local(),
        max_wait: Duration::ZERO,
        min_bytes: 1,
        max_bytes: 16 << 20,
        first_batch_bytes_max: usize::MAX,
        reader: rack.map(|rack| Reader { rack: rack.to_owned(), spread: 0 }),
        with_empty: true,
        to_log_end: false,
    }
}

async fn respond(test: &TestBroker, request: &FetchRequest, attempt: Attempt) -> Vec<FetchedPartition> {
    test.parts.records.respond(request, attempt, &ConnectionMemory::unlimited()).await.partitions
}

#[tokio::test]
async fn a_kept_set_responds_as_a_fresh_fetch_does_whatever_changes() {
    for seed in 0..8 {
        let random = &SeededEntropy::new(seed);
        let mut image = highwater_replica::testing::three_brokers();
        let in_rack_b = BrokerState { rack: Some("b".to_owned()), ..broker_state(2, 12) };
        image.replay(&Record::BrokerRegistered { broker: in_rack_b }).unwrap();
        let mut test = TestBroker::start_with_image(SimDisk::new(seed), image, |_| {}).await;
        let mut topic = test.create_topic(PARTITIONS, &[ME, 2], &[("min.insync.replicas", "1")]).await;
        let mut set = FetchSet::new(mpsc::unbounded_channel().0);
        let mut listed = Vec::new();
        let mut rack = None;
        let mut idle = 0;
        for step in 0..500 {
            let tp = partition_of(topic, random.below(PARTITIONS.into()) as u32);
            match random.below(200) {
                0 => {
                    test.replay(Record::TopicDeleted { topic, at: TimestampMs::new(0) });
                    topic = test.create_topic(PARTITIONS, &[ME, 2], &[("min.insync.replicas", "1")]).await;
                }
                1..6 => rack = pick(random, &[None, Some("b"), Some("c")]),
                6..100 => change_partition(&mut test, random, tp).await,
                100..110 if !listed.is_empty() => _ = listed.remove(0),
                _ => {
                    listed.retain(|from: &FetchFrom| from.partition != tp);
                    listed.insert(random.below(listed.len() as u64 + 1) as usize, position(&test, random, tp));
                }
            }
            let records = &test.parts.records;
            let request = request(rack);
            set.replace(listed.iter().copied());
            set.begin_request(0);
            let active = respond(&test, &request, records.fetch_active(&request, &mut set)).await;
            idle += listed.len() - active.len();
            let kept: Vec<_> = set.with_idle(active).collect();
            let fresh = respond(&test, &request, records.fetch(&request, &listed)).await;
            assert_eq!(format!("{kept:?}"), format!("{fresh:?}"), "seed {seed}, step {step}");
        }
        assert!(idle > 250, "seed {seed} has skipped only {idle} reads");
    }
}

#[tokio::test]
async fn a_fetch_whose_file_compaction_has_replaced_gets_the_records_of_the_new_file() {
    let mut test = TestBroker::start_with(SimDisk::new(1), |config| {
        config.settings.cache_bytes = 0;
        config.settings.compaction_interval_ms = 10;
    })
    .await;
    let configs = [("cleanup.policy", "compact"), ("segment.bytes", "1024"), ("min.cleanable.dirty.ratio", "0")];
    let tp = partition_of(test.create_topic(1, &[ME], &configs).await, 0);
    // Each record fills a segment.
    let write = async |key: &str| {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.append(TimestampMs::new(1_000), Some(key.as_bytes()), Some(&[b'v'; 900]), &[]).unwrap();
        assert_eq!(test.produce_to(tp, Acks::All, builder.build().unwrap()).await.error, None);
    };
    write("a").await;
    write("b").await;
    let request = request(None);
    let attempt = test.parts.records.fetch(&request, &[from_start(tp)]);
    write("a").await;
    write("c").await;
    soon(async { while test.read(tp, 0).await.first().is_some_and(|(offset, _)| *offset == 0) {} }).await;

    let fetched = respond(&test, &request, attempt).await.remove(0).result.unwrap();
    let first = fetched.records.first().and_then(|piece| BatchHeader::parse_all(piece).next());
    assert_eq!(first.map(|header| (header.base_offset, header.record_count)), Some((Offset::ZERO, 0)), "a filler");
}

#[tokio::test]
async fn each_request_needs_the_permission_for_its_idle_partitions() {
    let fake = Fake::start(1).await;
    let node = start_secured(&fake).await;
    let partitions = ["a", "b"].map(|name| fake.create_topic(name, &[1], &[]));
    eventually(|| partitions.iter().all(|tp| node.leads(*tp))).await;
    let records = &node.handle.api().records;
    let mut set = FetchSet::new(mpsc::unbounded_channel().0);
    set.replace(partitions.map(from_start));
    assert!(records.poll(&request(None), &mut set).is_none());
    set.begin_request(0);
    let anonymous = FetchRequest { caller: Caller { is_node: false, ..Caller::local() }, ..request(None) };
    let found = records.poll(&anonymous, &mut set).expect("an error ends the wait").found;
    assert!(matches!(
        found[..],
        [(_, Err(PartitionError::NotAuthorized(_))), (_, Err(PartitionError::NotAuthorized(_)))]
    ));
}
