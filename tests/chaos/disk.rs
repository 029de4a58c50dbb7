//! One broker's disk is full (T46: reads and deletes go on, and writes resume once there is space).

use highwater_client::{Client, NewTopic, ProducerConfig, ProducerRecord};
use highwater_testkit::NodeId;
use highwater_testkit::local_cluster::{SmallDisk, report_skip};
use highwater_testkit::oracle::Expectations;
use highwater_testkit::workloads::readers::read_whole;

use crate::common::{Fixture, SOON, TOPIC, wait_until};

const SMALL: NodeId = NodeId::broker(3);
const RESERVE: u64 = 4 << 20;

async fn fixture() -> Option<Fixture> {
    if !SmallDisk::is_possible() {
        report_skip("this process may not mount a file system");
        return None;
    }
    let config = |config: highwater_testkit::LocalClusterConfig| {
        let mut config = config.setting("broker.disk_reserve_bytes", RESERVE);
        config.small_disks.insert(SMALL, 64 << 20);
        config
    };
    Some(Fixture::with(config, |topic| topic.config("segment.bytes", "1048576")).await)
}

fn disk(fixture: &Fixture) -> &SmallDisk {
    fixture.cluster.disk(SMALL).expect("the node has a small disk")
}

/// The other brokers take over, and the broker recovers by itself. It notices the full disk by the free space that is
/// left, or by a write that fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_go_on_while_the_disk_of_one_broker_is_full_and_it_recovers_by_itself() {
    let Some(mut fixture) = fixture().await else { return };
    let writers = fixture.start_writers();
    let tail = fixture.start_reader();
    for left in [RESERVE / 2, 0] {
        fixture.wait_acknowledged(300).await;
        fixture.wait_all_in_sync().await;
        fixture.history.fault(format!("the disk of {SMALL} is full: {left} bytes left"));
        disk(&fixture).fill(left).expect("root may");
        // Records go to all partitions, so those that this broker led are among them.
        for _ in 0..3 {
            fixture.wait_acknowledged(300).await;
        }
        // Reads succeed, also from the partitions that this broker leads.
        fixture.readers += 1;
        let read = read_whole(&fixture.client, &fixture.history, fixture.readers, TOPIC, SOON).await;
        assert!(read.unwrap_or_else(|error| panic!("{error}")) > 0);
        fixture.history.fault("space is back");
        disk(&fixture).free().expect("root may");
        fixture.wait_all_in_sync().await;
        fixture.cluster.check_alive().unwrap_or_else(|error| panic!("{error}"));
    }
    writers.stop().await;
    tail.stop().await.expect("a consumer is not affected");
    fixture.check(&Expectations::default()).await;
}

/// If no other replica can take over, the writer is told why its record is rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_without_space_is_rejected_with_a_clear_error_and_succeeds_once_there_is_space() {
    let Some(fixture) = fixture().await else { return };
    let alone = "alone";
    // A topic with one replica for each partition, on any broker. With three partitions, one of them is on the small
    // disk.
    fixture.client.admin().create_topic(NewTopic::new(alone, 3, 1)).await.expect("a new topic");
    let metadata = fixture.client.metadata_when(|all| all.topic(alone).is_some()).await;
    let partitions = &metadata.topic(alone).expect("the topic exists").partitions;
    let own = partitions
        .iter()
        .find(|partition| partition.leader.map(NodeId::Broker) == Some(SMALL))
        .expect("each broker leads a partition")
        .id;
    let write = async |patience| {
        let client: &Client = &fixture.client;
        let config = ProducerConfig::default().delivery_timeout(patience);
        let producer = client.producer(config).expect("the config is valid");
        let record = ProducerRecord::new(alone).partition(own.get()).value("v");
        producer.send(record).await.expect("room in the buffer").await
    };
    write(SOON).await.expect("the disk has space");
    disk(&fixture).fill(RESERVE / 2).expect("root may");
    let full = async || write(std::time::Duration::from_secs(1)).await.err().map(|error| error.to_string());
    let deadline = tokio::time::Instant::now() + SOON;
    let text = loop {
        // The broker checks its free space only now and then.
        if let Some(text) = full().await {
            break text;
        }
        assert!(tokio::time::Instant::now() < deadline, "it takes writes on a full disk");
    };
    assert!(text.contains("space") || text.contains("full"), "{text:?} does not say why");
    disk(&fixture).free().expect("root may");
    write(SOON).await.expect("space again");
    wait_until("the topic is whole", || fixture.client.metadata().topic(alone).is_some()).await;
}
