//! Transactions on real brokers.

use highwater_client::NewTopic;
use highwater_testkit::Event;
use highwater_testkit::history::{Removal, Timed};
use highwater_testkit::oracle::Expectations;
use highwater_testkit::workloads::pipeline::{self, Pipeline};
use highwater_testkit::workloads::readers::{Reader, Tail, read_whole_as};
use highwater_testkit::workloads::transactors::{TransactionLoad, Transactor};

use crate::common::{Fixture, PARTITIONS, SOON, TOPIC, broker, wait_until, wait_until_drained};

const OUT: &str = "totals";
const GROUP: &str = "totals";
/// Numbers of the readers of committed records. [`Fixture`] numbers the others.
const COMMITTED: [u32; 2] = [101, 102];

/// Transaction markers use offsets of this topic, so not every offset has a record.
fn transactional(topic: &str) -> Event {
    Event::Topic { topic: topic.into(), synced: true, removal: Removal::OnRequest, dense: false }
}

async fn read_all_committed(fixture: &Fixture, topic: &str) {
    let reader = Reader::of_committed(COMMITTED[1]);
    let read = read_whole_as(&fixture.client, &fixture.history, reader, topic, SOON).await;
    read.unwrap_or_else(|error| panic!("reading all that is committed: {error}"));
}

/// P4: pipelines copy records in transactions, while pipelines and brokers are killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p4_pipelines_copy_each_record_exactly_once_whatever_is_killed() {
    let mut fixture = Fixture::new().await;
    let out = NewTopic::new(OUT, PARTITIONS, 3).config("min.insync.replicas", "2");
    fixture.client.admin().create_topic(out).await.expect("a new topic");
    let bootstrap = fixture.cluster.bootstrap();
    let history = fixture.history.clone();
    history.record(transactional(OUT));
    history.record(pipeline::copies_event(GROUP, TOPIC, OUT));
    let tail = Tail::start_as(&fixture.client, &history, Reader::of_committed(COMMITTED[0]), OUT);
    let pipeline = |number| Pipeline::start(&bootstrap, &history, number, GROUP, TOPIC, OUT);
    let writers = fixture.start_writers();
    let mut pipelines = [Some(pipeline(1)), Some(pipeline(2))];
    for dead in fixture.cluster.broker_ids() {
        fixture.wait_acknowledged(200).await;
        // The pipeline may be in the middle of a transaction. Its successor fences it.
        let (slot, number) = if dead.get() % 2 == 0 { (0, 1) } else { (1, 2) };
        if let Some(pipeline) = pipelines[slot].take() {
            pipeline.kill();
        }
        pipelines[slot] = Some(pipeline(number));
        fixture.wait_acknowledged(200).await;
        fixture.kill(broker(dead));
        fixture.wait_acknowledged(200).await;
        fixture.start(broker(dead));
        fixture.wait_all_in_sync().await;
    }
    writers.stop().await;
    wait_until_drained("inputs without a copy", || pipeline::not_copied(&history.events(), TOPIC, OUT).len()).await;
    for pipeline in pipelines.into_iter().flatten() {
        pipeline.close().await;
    }
    let offsets = pipeline::record_offsets(&fixture.client, &history, GROUP, TOPIC, SOON).await;
    offsets.expect("the group's offsets can be read");
    read_all_committed(&fixture, OUT).await;
    tail.stop().await.expect("the output can be followed");
    let report = fixture.check(&Expectations::default()).await;
    assert!(report.acknowledged > 1000, "only {} records went in", report.acknowledged);
}

/// P4: transactions over all partitions, while brokers are killed that coordinate them or lead these partitions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p4_a_transaction_is_visible_wholly_or_not_at_all_whatever_is_killed() {
    let mut fixture = Fixture::new().await;
    fixture.history.record(transactional(TOPIC));
    let transactors: Vec<_> = (1..=3)
        .map(|number| {
            Transactor::start(&fixture.client, TransactionLoad::new(&fixture.history, number, TOPIC, PARTITIONS))
        })
        .collect();
    let tail = Tail::start_as(&fixture.client, &fixture.history, Reader::of_committed(COMMITTED[0]), TOPIC);
    let is_end = |timed: &&Timed| matches!(timed.event, Event::Ended { .. });
    let history = fixture.history.clone();
    let ended = || history.events().iter().filter(is_end).count();
    for dead in fixture.cluster.broker_ids() {
        for kill in [true, false] {
            let wanted = ended() + 20;
            wait_until("20 more transactions", || ended() >= wanted).await;
            if kill {
                fixture.kill(broker(dead));
            } else {
                fixture.start(broker(dead));
                fixture.wait_all_in_sync().await;
            }
        }
    }
    for transactor in transactors {
        transactor.stop().await;
    }
    read_all_committed(&fixture, TOPIC).await;
    tail.stop().await.expect("the topic can be followed");
    let report = fixture.history.assert_keeps(&Expectations::default());
    println!("{report}");
    let [committed, aborted, _] = report.transactions;
    assert!(committed > 20 && aborted > 10, "nothing was proved: {report}");
}
