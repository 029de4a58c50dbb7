//! Kafka's fetches read only the partitions that have changed, with a session and without one.

use highwater_client::NewTopic;
use highwater_testkit::LocalClusterConfig;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, ForgottenTopic};
use tokio::time::timeout;

use crate::common::{Fixture, SOON, TOPIC, broker};
use crate::kafka::{Kafka, batch, fetch, name, produce_to, values_of};
use crate::metrics::scrape;

const PARTITIONS: i32 = 20;

/// A consumer's connection to the only broker.
struct Consumer {
    fixture: Fixture,
    kafka: Kafka,
}

/// The index, the high watermark and the values of a partition in a response.
type Found = (i32, i64, Vec<u32>);

impl Consumer {
    async fn start() -> Self {
        let config = |config: LocalClusterConfig| {
            LocalClusterConfig { controllers: 1, brokers: 1, ..config }
                .setting("node.metrics_listen", "\"127.0.0.1:0\"")
        };
        let fixture = Fixture::with(config, |_| NewTopic::new(TOPIC, PARTITIONS as u32, 1)).await;
        let mut writer = Kafka::connect(&fixture, fixture.cluster.broker_ids()[0]).await;
        let all = request((0..PARTITIONS).map(|index| (index, 0)), 5);
        let is_served = async {
            while writer.call(12, &all).await.responses[0].partitions.iter().any(|found| found.error_code != 0) {}
        };
        timeout(SOON, is_served).await.expect("the broker leads all partitions");
        Self { kafka: Kafka::connect(&fixture, fixture.cluster.broker_ids()[0]).await, fixture }
    }

    async fn reads(&self) -> f64 {
        let scraped = scrape(&self.fixture, broker(self.fixture.cluster.broker_ids()[0])).await;
        scraped.value("highwater_fetch_partition_reads_total", &[]).expect("the counter")
    }

    /// Returns the session id and the partitions of the response, and the number of reads.
    async fn fetch(&mut self, request: FetchRequest) -> (i32, Vec<Found>, f64) {
        let before = self.reads().await;
        let response = self.kafka.call(12, &request).await;
        assert_eq!(response.error_code, 0);
        let found = response.responses.iter().flat_map(|topic| &topic.partitions).map(|found| {
            assert_eq!(found.error_code, 0);
            let values = found.records.iter().filter(|records| !records.is_empty()).flat_map(values_of);
            (found.partition_index, found.high_watermark, values.collect())
        });
        (response.session_id, found.collect(), self.reads().await - before)
    }

    async fn produce(&mut self, partition: i32) {
        let stored = self.kafka.call(9, &produce_to(TOPIC, partition, -1, batch(5..6))).await;
        assert_eq!(stored.responses[0].partition_responses[0].error_code, 0);
    }
}

/// Returns a request without a session, for these partitions and offsets.
fn request(positions: impl IntoIterator<Item = (i32, i64)>, wait_ms: i32) -> FetchRequest {
    let mut request = fetch(12, uuid::Uuid::nil(), 0, wait_ms).with_session_epoch(-1);
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let at = |(index, offset)| partition.clone().with_partition(index).with_fetch_offset(offset);
    request.topics[0].partitions = positions.into_iter().map(at).collect();
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_without_a_session_reads_only_changed_partitions_and_returns_all() {
    let mut consumer = Consumer::start().await;
    let mut positions: Vec<(i32, i64)> = (0..PARTITIONS).map(|index| (index, 0)).collect();
    let empty = |positions: &[(i32, i64)]| -> Vec<Found> {
        positions.iter().map(|(index, offset)| (*index, *offset, Vec::new())).collect()
    };
    assert_eq!(consumer.fetch(request(positions.clone(), 5)).await, (0, empty(&positions), 20.0));
    positions.rotate_left(1);
    assert_eq!(consumer.fetch(request(positions.clone(), 5)).await, (0, empty(&positions), 0.0));
    consumer.produce(8).await;
    let mut expected = empty(&positions);
    expected[7] = (8, 1, vec![5]);
    assert_eq!(consumer.fetch(request(positions.clone(), 60_000)).await, (0, expected, 1.0));
    positions[7].1 = 1;
    positions.rotate_left(1);
    assert_eq!(consumer.fetch(request(positions.clone(), 0)).await, (0, empty(&positions), 1.0));
    let twice = positions.iter().chain(&positions[..2]).copied();
    assert_eq!(consumer.fetch(request(twice, 0)).await, (0, empty(&positions), 0.0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fetch_session_reads_only_changed_partitions() {
    let mut consumer = Consumer::start().await;
    let first = request((0..PARTITIONS).map(|index| (index, 0)), 0).with_session_epoch(0);
    let (id, found, reads) = consumer.fetch(first).await;
    assert_eq!((found.len(), reads), (20, 20.0));
    let next = |epoch, changed: &[(i32, i64)], wait_ms| {
        request(changed.iter().copied(), wait_ms).with_session_id(id).with_session_epoch(epoch)
    };
    assert_eq!(consumer.fetch(next(1, &[], 5)).await, (id, vec![], 0.0));
    consumer.produce(8).await;
    assert_eq!(consumer.fetch(next(2, &[], 60_000)).await, (id, vec![(8, 1, vec![5])], 1.0));
    assert_eq!(consumer.fetch(next(3, &[(8, 1)], 5)).await, (id, vec![], 1.0));
    consumer.produce(9).await;
    let forgotten = ForgottenTopic::default().with_topic(name(TOPIC)).with_partitions(vec![9]);
    assert_eq!(consumer.fetch(next(4, &[], 0).with_forgotten_topics_data(vec![forgotten])).await, (id, vec![], 0.0));
    assert_eq!(consumer.fetch(next(5, &[(9, 1)], 0)).await, (id, vec![(9, 1, vec![])], 1.0));
}
