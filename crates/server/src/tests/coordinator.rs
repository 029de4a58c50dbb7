//! Tests of the Coordinator service, with complete brokers.

use std::time::Duration;

use highwater_metadata::NodeCommand;
use highwater_proto::v1::admin_client::AdminClient;
use highwater_proto::v1::coordinator_client::CoordinatorClient;
use highwater_proto::v1::{self, CoordinatorKind};
use highwater_proto::{error_from_status, topic_id_bytes};
use highwater_storage::sim::SimDisk;
use highwater_types::{ErrorCode, GROUPS_TOPIC, PartitionId, TRANSACTIONS_TOPIC, TopicPartition};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::harness::{error_code, eventually, soon};
use super::whole::{Node, start, start_alone};
use crate::tests::link::fake::Fake;

pub(super) fn coordinator(node: &Node) -> CoordinatorClient<Channel> {
    CoordinatorClient::new(node.channel())
}

/// Shuts the broker down, and starts it again on the same disk.
pub(super) async fn restart(fake: &Fake, node: Node) -> Node {
    let broker = node.handle.api().partitions.me();
    let broker_epoch = node.handle.api().link.broker_epoch();
    let disk = node.stop().await;
    fake.run(&NodeCommand::FenceBroker { broker, broker_epoch, reason: None }).unwrap();
    start(fake, broker.get(), disk).await
}

/// Repeats a request as a client does, until the coordinator has loaded and no earlier transaction is being
/// completed.
pub(super) async fn ask_until_ready<T, F>(mut ask: impl FnMut() -> F) -> Result<T, v1::Error>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    soon(async {
        loop {
            let error = match ask().await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => error_from_status(&status),
            };
            let not_ready = [
                ErrorCode::CoordinatorLoadInProgress,
                ErrorCode::CoordinatorNotAvailable,
                ErrorCode::NotCoordinator,
                ErrorCode::ConcurrentTransactions,
            ];
            if !not_ready.contains(&error.error_code()) {
                return Err(error);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
}

/// Finds the coordinator of a transactional id.
pub(super) async fn find_coordinator(node: &Node, key: &str) -> v1::FindCoordinatorResponse {
    let kind = CoordinatorKind::Transaction.into();
    ask_until_ready(|| async {
        coordinator(node).find_coordinator(v1::FindCoordinatorRequest { kind, key: key.into() }).await
    })
    .await
    .unwrap()
}

/// Creates a producer. It is an idempotent one if `id` is empty.
pub(super) async fn init_producer(node: &Node, id: &str) -> Result<v1::InitProducerIdResponse, v1::Error> {
    let request = v1::InitProducerIdRequest {
        transactional_id: id.into(),
        transaction_timeout_ms: 60_000,
        producer_id: -1,
        producer_epoch: -1,
    };
    ask_until_ready(|| async { coordinator(node).init_producer_id(request.clone()).await }).await
}

/// Adds a partition to the transaction of the id "t".
async fn add_partition(node: &Node, of: v1::InitProducerIdResponse, tp: TopicPartition) -> Result<(), v1::Error> {
    let request = v1::AddPartitionsToTransactionRequest {
        transactional_id: "t".into(),
        producer_id: of.producer_id,
        producer_epoch: of.producer_epoch,
        partitions: vec![v1::TopicPartitions {
            topic_id: topic_id_bytes(tp.topic),
            partitions: vec![tp.partition.get()],
        }],
        verify_only: false,
        ..Default::default()
    };
    ask_until_ready(|| async { coordinator(node).add_partitions_to_transaction(request.clone()).await })
        .await
        .map(|_| ())
}

async fn describe(node: &Node, id: &str) -> v1::TransactionInfo {
    let request = v1::DescribeTransactionRequest { transactional_id: id.into() };
    let found = ask_until_ready(|| async { coordinator(node).describe_transaction(request.clone()).await }).await;
    found.unwrap().transaction.unwrap()
}

#[tokio::test]
async fn an_open_transaction_survives_a_restart_of_its_coordinator() {
    let fake = Fake::start(1).await;
    let node = start_alone(&fake, SimDisk::new(1)).await;
    let tp = fake.create_topic("data", &[1], &[]);
    assert_eq!(find_coordinator(&node, "t").await.broker_id, 1);
    let made = fake.image().topic_by_name(TRANSACTIONS_TOPIC).cloned().unwrap();
    assert_eq!((made.partitions.len(), made.replication_factor()), (16, 1));
    find_coordinator(&node, "other").await;
    assert_eq!(fake.image().topic_by_name(TRANSACTIONS_TOPIC), Some(&made), "the topic is created only once");

    let producer = init_producer(&node, "t").await.unwrap();
    eventually(|| node.handle.api().partitions.image().partition(tp).is_some()).await;
    add_partition(&node, producer, tp).await.unwrap();
    let unknown = TopicPartition::new(tp.topic, PartitionId::new(7));
    assert_eq!(add_partition(&node, producer, unknown).await.unwrap_err().error_code(), ErrorCode::UnknownTopicId);
    let before = describe(&node, "t").await;
    assert_eq!((before.state.as_str(), before.producer_id), ("Ongoing", producer.producer_id));
    let listed = soon(coordinator(&node).list_transactions(v1::ListTransactionsRequest {})).await.unwrap();
    assert_eq!(listed.into_inner().transactions, std::slice::from_ref(&before));
    let stale = v1::InitProducerIdResponse { producer_id: producer.producer_id + 1, producer_epoch: 0 };
    assert_eq!(add_partition(&node, stale, tp).await.unwrap_err().error_code(), ErrorCode::InvalidProducerIdMapping);

    let node = restart(&fake, node).await;
    let after = describe(&node, "t").await;
    assert_eq!(after, before);
    node.stop().await;
}

#[tokio::test]
async fn any_broker_gives_out_producer_ids_and_none_is_given_out_twice() {
    let fake = Fake::start(1).await;
    let one = start(&fake, 1, SimDisk::new(1)).await;
    let two = start(&fake, 2, SimDisk::new(2)).await;
    let mut given = Vec::new();
    for node in [&one, &two, &one, &two] {
        let producer = init_producer(node, "").await.unwrap();
        assert_eq!(producer.producer_epoch, 0);
        given.push(producer.producer_id);
    }
    let one = restart(&fake, one).await;
    given.push(init_producer(&one, "").await.unwrap().producer_id);
    let count = given.len();
    given.sort_unstable();
    given.dedup();
    assert_eq!(given.len(), count);
    one.stop().await;
    two.stop().await;
}

#[tokio::test]
async fn a_broker_serves_its_first_producer_without_a_controller() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    eventually(|| node.handle.api().link.image().next_producer_id.0.get() % (1 << 40) > 0).await;
    fake.set_active(None);
    init_producer(&node, "").await.unwrap();
    node.stop().await;
}

/// If they were created with the first broker, they would have one replica forever.
#[tokio::test]
async fn p1_internal_topics_are_created_only_once_there_are_enough_brokers_for_their_replicas() {
    let fake = Fake::start(1).await;
    let mut nodes = vec![start(&fake, 1, SimDisk::new(1)).await];
    let request = v1::FindCoordinatorRequest { kind: CoordinatorKind::Group.into(), key: "g".into() };
    let status = soon(coordinator(&nodes[0]).find_coordinator(request)).await.unwrap_err();
    let rejected = error_from_status(&status);
    assert_eq!(rejected.error_code(), ErrorCode::CoordinatorNotAvailable);
    for part in ["__consumer_offsets", "needs as many brokers", "internal_topics_replication_factor"] {
        assert!(rejected.message.contains(part), "{part} in {}", rejected.message);
    }
    for id in 2..=3 {
        nodes.push(start(&fake, id, SimDisk::new(id.into())).await);
    }
    find_coordinator(&nodes[0], "t").await;
    let image = nodes[0].handle.api().partitions.image();
    let topic = image.topic_by_name("__transaction_state").unwrap();
    assert!(topic.partitions.iter().all(|partition| partition.replicas.len() == 3));
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_broker_names_the_coordinator_and_a_new_leader_continues_with_its_state() {
    let fake = Fake::start(1).await;
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start(&fake, id, SimDisk::new(id.into())).await);
    }
    let found = find_coordinator(&nodes[0], "t").await;
    let coordinating = nodes.remove(found.broker_id as usize - 1);
    let producer = init_producer(&coordinating, "t").await.unwrap();
    // The other broker may not know the internal topic yet, and then responds with another error.
    let request = v1::DescribeTransactionRequest { transactional_id: "t".into() };
    let rejected = soon(async {
        loop {
            let status = coordinator(&nodes[0]).describe_transaction(request.clone()).await.unwrap_err();
            let error = error_from_status(&status);
            if error.error_code() == ErrorCode::NotCoordinator {
                return error;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    let leader = rejected.leader.unwrap();
    assert_eq!((leader.node_id, leader.port), (found.broker_id.into(), u32::from(coordinating.handle.port())));
    assert!(!rejected.outcome_unknown);

    coordinating.stop().await;
    let next = find_coordinator(&nodes[0], "t").await.broker_id;
    assert_ne!(next, found.broker_id);
    let next = nodes.iter().find(|node| node.handle.api().partitions.me().get() == next).unwrap();
    assert_eq!(describe(next, "t").await.producer_id, producer.producer_id);
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn clients_can_t_change_internal_topics() {
    let fake = Fake::start(1).await;
    let node = start_alone(&fake, SimDisk::new(1)).await;
    find_coordinator(&node, "t").await;
    let mut admin = AdminClient::new(node.channel());
    let create = v1::CreateTopicRequest { name: GROUPS_TOPIC.into(), partitions: 1, ..Default::default() };
    let delete = v1::DeleteTopicRequest { name: TRANSACTIONS_TOPIC.into(), ..v1::DeleteTopicRequest::default() };
    let alter = v1::AlterTopicRequest { name: TRANSACTIONS_TOPIC.into(), partitions: 32, ..Default::default() };
    let rejected = [
        soon(admin.create_topic(create)).await.unwrap_err(),
        soon(admin.delete_topic(delete)).await.unwrap_err(),
        soon(admin.alter_topic(alter)).await.unwrap_err(),
    ];
    for status in rejected {
        assert_eq!(error_from_status(&status).error_code(), ErrorCode::InvalidTopicName);
    }
    let topic = fake.image().topic_by_name(TRANSACTIONS_TOPIC).unwrap().id;
    let result = node.produce(TopicPartition::new(topic, PartitionId::new(0)), "a").await;
    assert_eq!(error_code(&result.error), ErrorCode::InvalidRequest);
    node.stop().await;
}
