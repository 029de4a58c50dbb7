//! The behavior of the Rust client against whole brokers. `crates/client/tests/scripted` tests how it handles errors.
// Each test is one large future. That does no harm: it stays on the stack of its thread.
#![allow(clippy::large_futures)]

mod administration;
mod groups;
mod publish_tokens;
mod records;
mod subscriber_transactions;
mod transactions;

use std::ops::Range;
use std::time::Duration;

use highwater_client::{
    BrokerId, Client, Consumer, ConsumerConfig, LeaderEpoch, NewTopic, Offset, OffsetToCommit, PartitionId, Position,
    ProducerConfig, ProducerRecord, StartAt, TimestampMs, TopicId,
};
use highwater_settings::BrokerSettings;
use highwater_storage::sim::SimDisk;

use super::harness::soon;
use super::link::fake::Fake;
use super::whole::{Node, start_with};

/// Two brokers, which lead the partitions of the topic "t" in turn.
struct Cluster {
    client: Client,
    topic_id: TopicId,
    nodes: Vec<Node>,
    _controller: Fake,
}

impl Cluster {
    /// Starts the brokers, and appends the numbers below `records` to each partition.
    async fn start(partitions: u32, records: i64) -> Self {
        let controller = Fake::start(1).await;
        let configure = |settings: &mut BrokerSettings| {
            settings.internal_topics_replication_factor = 2;
            settings.offsets_topic_partitions = 2;
            settings.transaction_topic_partitions = 2;
            settings.group_initial_rebalance_delay_ms = 0;
        };
        let mut nodes = Vec::new();
        for id in 1..=2 {
            nodes.push(start_with(&controller, id, SimDisk::new(id.into()), configure).await);
        }
        let client = connect(&nodes[1]).await;
        let replicas = (0..partitions).map(|partition| vec![BrokerId::new(1 + partition % 2)]).collect();
        let topic = NewTopic::with_assignments("t", replicas).config("retention.ms", "-1");
        let topic_id = soon(client.admin().create_topic(topic)).await.unwrap().id;
        let cluster = Self { client, topic_id, nodes, _controller: controller };
        for partition in 0..partitions {
            cluster.append(partition, 0..records).await;
        }
        cluster
    }

    /// Appends numbers, in batches of up to 10. The timestamp of each record is 1000 plus its number.
    async fn append(&self, partition: u32, numbers: Range<i64>) {
        let producer = self.client.producer(lingering()).unwrap();
        for number in numbers {
            let numbered = record(number.to_string()).partition(partition).timestamp(TimestampMs::new(1000 + number));
            drop(soon(producer.send(numbered)).await.unwrap());
            if number % 10 == 9 {
                soon(producer.flush()).await.unwrap();
            }
        }
        soon(producer.close()).await.unwrap();
    }

    /// Returns a consumer of partition 0.
    async fn consumer(&self, config: ConsumerConfig, at: StartAt) -> Consumer {
        let mut consumer = self.client.consumer(config);
        soon(consumer.assign([("t", 0, at)])).await.unwrap();
        consumer
    }

    /// Returns an offset of partition 0.
    fn offset(&self, at: i64) -> OffsetToCommit {
        OffsetToCommit {
            topic: "t".into(),
            topic_id: self.topic_id,
            partition: PartitionId::new(0),
            position: Position { offset: Offset::new(at), leader_epoch: LeaderEpoch::NONE },
            metadata: String::new(),
        }
    }

    /// Returns the offset that the group "g" has committed in partition 0, once no transaction is about to change it.
    async fn committed(&self) -> Option<i64> {
        let found = soon(self.client.admin().stable_group_offset("g", "t", PartitionId::new(0))).await.unwrap();
        found.map(|committed| committed.position.offset.get())
    }
}

async fn connect(node: &Node) -> Client {
    Client::connect(format!("127.0.0.1:{}", node.handle.port())).await.unwrap()
}

fn record(value: impl Into<String>) -> ProducerRecord {
    ProducerRecord::new("t").value(value.into())
}

fn lingering() -> ProducerConfig {
    ProducerConfig::default().linger(Duration::from_secs(60))
}

fn quick() -> ConsumerConfig {
    ConsumerConfig::default().fetch_wait_max(Duration::from_millis(50))
}
