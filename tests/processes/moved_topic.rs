//! Replicas move to other brokers while clients go on.

use highwater_client::{BrokerId, MoveReason, NewTopic, ReplicaMove};
use highwater_testkit::LocalClusterConfig;
use highwater_testkit::oracle::Expectations;
use highwater_types::TopicPartition;

use crate::common::{Fixture, PARTITIONS, TOPIC, broker, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_replicas_move_while_records_are_written_and_the_old_directories_vanish() {
    let topic = |_| NewTopic::new(TOPIC, PARTITIONS, 2).config("min.insync.replicas", "2");
    // The cluster would move the replicas back.
    let config = |config| LocalClusterConfig { brokers: 4, ..config }.setting("controller.auto_balance", false);
    let mut fixture = Fixture::with(config, topic).await;
    let writers = fixture.start_writers();
    let tail = fixture.start_reader();
    let [first, second] = [[1, 2], [3, 4]].map(|ids| ids.map(BrokerId::new));
    for (to, left) in [(first, second), (second, first), (first, second)] {
        fixture.wait_acknowledged(300).await;
        move_to(&fixture, to).await;
        for id in left {
            wait_until(&format!("the removal of the directories of broker {id}"), || directories(&fixture, id) == 0)
                .await;
        }
        assert!(to.iter().all(|id| directories(&fixture, *id) == PARTITIONS as usize));
    }
    // A broker that was killed has its replicas again afterwards.
    fixture.kill(broker(first[0]));
    fixture.start(broker(first[0]));
    fixture.wait_all_in_sync().await;
    fixture.wait_acknowledged(100).await;
    writers.stop().await;
    assert!(tail.stop().await.expect("a consumer follows its partitions to other brokers") > 0);
    fixture.check(&Expectations::default()).await;
}

/// Moves all partitions to two brokers, and waits until no other broker is a replica.
async fn move_to(fixture: &Fixture, to: [BrokerId; 2]) {
    fixture.history.fault(format!("all replicas move to brokers {} and {}", to[0], to[1]));
    let metadata = fixture.client.metadata();
    let topic = metadata.topic(TOPIC).expect("the topic is there");
    let moves: Vec<ReplicaMove> = topic
        .partitions
        .iter()
        .map(|entry| ReplicaMove {
            topic: TOPIC.to_owned(),
            partition: TopicPartition::new(topic.id, entry.id),
            from: entry.replicas.clone(),
            to: to.to_vec(),
            reason: MoveReason::Requested,
        })
        .collect();
    let accepted = fixture.client.admin().move_replicas(&moves).await.expect("the cluster takes moves");
    accepted.into_iter().for_each(|accepted| accepted.expect("the brokers are registered"));
    let has_moved =
        |partition: &highwater_client::PartitionMetadata| partition.replicas == to && partition.isr.len() == to.len();
    fixture.wait_partitions("the end of all moves", |partitions| partitions.iter().all(has_moved)).await;
}

/// Returns the number of partitions of the topic that have a directory at a broker.
fn directories(fixture: &Fixture, id: BrokerId) -> usize {
    let dir = fixture.cluster.node(broker(id)).expect("the broker is there").data_dir();
    let topic = fixture.client.metadata().topic(TOPIC).expect("the topic is there").id;
    let directory = |index| dir.join(TopicPartition::new(topic, highwater_client::PartitionId::new(index)).to_string());
    (0..PARTITIONS).filter(|index| directory(*index).exists()).count()
}
