//! Tests of the Rust client's queue workers and admin calls against whole brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_client::{
    BrokerId, Client, ErrorCode, GroupAlteration, GroupProtocol, Offset, PartitionId, ProducerConfig, ProducerRecord,
    QueueConfig, QueueDelivery, QueueWorker, TimestampMs,
};
use highwater_env::Env;
use highwater_metadata::NodeCommand;
use highwater_storage::sim::SimDisk;

use super::harness::{eventually, soon};
use super::whole::{Node, start, start_alone};
use crate::tests::link::fake::Fake;

/// Connects, and creates the ordered queue `g`, which begins at the start of the topic `t`.
async fn connect(node: &Node) -> Client {
    let client = Client::connect(format!("127.0.0.1:{}", node.handle.port())).await.unwrap();
    let configs = GroupAlteration::new().set("share.ordering", "key").set("share.redelivery.backoff.ms", "0");
    client.admin().alter_group_configs("g", configs).await.unwrap();
    client
}

async fn produce(client: &Client, records: impl IntoIterator<Item = ProducerRecord>) {
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for record in records {
        drop(producer.send(record).await.unwrap());
    }
    soon(producer.flush()).await.unwrap();
}

fn keyed(key: &'static str) -> ProducerRecord {
    ProducerRecord::new("t").key(key)
}

fn worker(client: &Client) -> QueueWorker {
    client.queue_worker(QueueConfig::new("g", ["t"]).prefetch(8)).unwrap()
}

/// Receives a record, which must have this offset and delivery count.
async fn expect(worker: &QueueWorker, offset: i64, count: u16) -> QueueDelivery {
    let delivery = soon(worker.recv()).await.unwrap();
    assert_eq!((delivery.record().offset.get(), delivery.delivery_count()), (offset, count));
    delivery
}

#[tokio::test]
async fn a_queue_is_worked_on_described_redriven_and_reset() {
    let fake = Fake::start(1).await;
    let node = start_alone(&fake, SimDisk::new(1)).await;
    let tp = fake.create_topic("t", &[1], &[]);
    eventually(|| node.leads(tp)).await;
    let client = connect(&node).await;
    let admin = client.admin();
    let partition = PartitionId::new(0);
    let configs = admin.describe_group_configs("g").await.unwrap();
    assert!(configs.iter().any(|config| config.key == "share.ordering" && config.value == "key" && config.overridden));
    let in_an_hour = TimestampMs::new(Env::real().clock.now_ms() + 3_600_000);
    produce(&client, [keyed("a"), keyed("a"), keyed("b").deliver_at(in_an_hour)]).await;

    let first = worker(&client);
    expect(&first, 0, 1).await.release_after(Duration::from_millis(1));
    let delivery = expect(&first, 0, 2).await;
    soon(delivery.renew()).await.unwrap();
    soon(delivery.reject()).await.unwrap();
    let _unfinished = expect(&first, 1, 1).await;
    let status = admin.describe_queue("g").await.unwrap().remove(0).status;
    assert_eq!((status.start_offset.get(), status.dead, status.locked, status.delayed), (0, 1, 1, 1));
    assert_eq!(admin.describe_group("g").await.unwrap().group.protocol, GroupProtocol::Share);
    assert_eq!(admin.delete_queue_offsets("g", &["t"]).await.unwrap_err().code, ErrorCode::NonEmptyGroup);
    soon(first.close()).await;

    // Closing has released the record, so the next worker does not wait for its lock.
    let second = worker(&client);
    soon(expect(&second, 1, 2).await.accept()).await.unwrap();
    let topic_id = admin.describe_topic("t").await.unwrap().id;
    assert_eq!(
        admin.redrive("g", "t", topic_id, partition, &[0, 9, 1].map(Offset::new), true).await.unwrap(),
        [Offset::new(9)]
    );
    assert_eq!(admin.describe_queue("g").await.unwrap()[0].status.lag(), Some(2), "offset 1 is behind a missing one");
    soon(expect(&second, 0, 1).await.accept()).await.unwrap();
    soon(second.close()).await;

    admin.reset_queue_offsets("g", &[(topic_id, partition, Offset::new(1))]).await.unwrap();
    let third = worker(&client);
    expect(&third, 1, 1).await.accept();
    soon(third.close()).await;
    admin.delete_queue_offsets("g", &["t"]).await.unwrap();
    assert_eq!(admin.describe_queue("g").await.unwrap(), []);
    node.stop().await;
}

#[tokio::test]
async fn a_worker_keeps_its_locks_and_the_order_of_keys_when_the_leader_shuts_down() {
    let fake = Fake::start(1).await;
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start(&fake, id, SimDisk::new(id.into())).await);
    }
    let tp = fake.create_topic("t", &[1, 2, 3], &[]);
    eventually(|| nodes[0].leads(tp)).await;
    let client = connect(&nodes[2]).await;
    produce(&client, ["a", "b", "c"].into_iter().cycle().take(30).map(keyed)).await;
    let worker = worker(&client);
    let held = [expect(&worker, 0, 1).await, expect(&worker, 1, 1).await, expect(&worker, 2, 1).await];
    nodes.remove(0).stop().await;
    for accepted in held.map(QueueDelivery::accept) {
        soon(accepted).await.unwrap();
    }
    let mut last = BTreeMap::from([(0, 0), (1, 1), (2, 2)]);
    for _ in 3..30 {
        let delivery = soon(worker.recv()).await.unwrap();
        let offset = delivery.record().offset.get();
        assert_eq!(last.insert(offset % 3, offset), Some(offset - 3));
        delivery.accept();
    }
    soon(worker.close()).await;
    assert_eq!(client.admin().describe_queue("g").await.unwrap()[0].status.lag(), Some(0));
}

/// Starts one broker with three records, and a queue without order.
async fn start_unordered(fake: &Fake) -> (Node, Client) {
    let node = start_alone(fake, SimDisk::new(1)).await;
    let tp = fake.create_topic("t", &[1], &[]);
    eventually(|| node.leads(tp)).await;
    let client = connect(&node).await;
    client.admin().alter_group_configs("g", GroupAlteration::new().unset("share.ordering")).await.unwrap();
    produce(&client, ["a", "b", "c"].map(keyed)).await;
    (node, client)
}

#[tokio::test]
async fn short_lived_workers_use_up_no_deliveries_of_their_prefetched_records() {
    let fake = Fake::start(1).await;
    let (_node, client) = start_unordered(&fake).await;
    for offset in 0..3 {
        let worker = worker(&client);
        expect(&worker, offset, 1).await.accept();
        soon(worker.close()).await;
    }
}

#[tokio::test]
async fn a_worker_without_order_keeps_its_lock_through_a_restart_of_the_only_broker() {
    let fake = Fake::start(1).await;
    let (node, client) = start_unordered(&fake).await;
    let worker = worker(&client);
    let _running = expect(&worker, 0, 1).await;
    let broker_epoch = node.handle.api().link.broker_epoch();
    let disk = node.stop().await;
    fake.run(&NodeCommand::FenceBroker { broker: BrokerId::new(1), broker_epoch, reason: None }).unwrap();
    let node = start_alone(&fake, disk).await;
    let client = Client::connect(format!("127.0.0.1:{}", node.handle.port())).await.unwrap();
    assert_eq!(client.admin().describe_queue("g").await.unwrap()[0].status.locked, 3);
}
