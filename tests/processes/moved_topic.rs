//! Replicas move to other brokers while clients go on.

use highwater_client::{BrokerId, MoveReason, NewTopic, ReplicaMove};
use highwater_testkit::LocalClusterConfig;
use highwater_testkit::oracle::Expectations;
use highwater_types::TopicPartition;

use crate::common::{PARTITIONS, Scene, TOPIC, broker, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_replicas_move_while_records_are_written_and_the_old_directories_vanish() {
    let topic = |_| NewTopic::new(TOPIC, PARTITIONS, 2).config("min.insync.replicas", "2");
    // The cluster would move the replicas back.
    let config = |config| LocalClusterConfig { brokers: 4, ..config }.setting("controller.auto_balance", false);
    let mut scene = Scene::with(config, topic).await;
    let writers = scene.start_writers();
    let tail = scene.start_reader();
    let [first, second] = [[1, 2], [3, 4]].map(|ids| ids.map(BrokerId::new));
    for (to, left) in [(first, second), (second, first), (first, second)] {
        scene.wait_acknowledged(300).await;
        move_to(&scene, to).await;
        for id in left {
            wait_until(&format!("the removal of the directories of broker {id}"), || directories(&scene, id) == 0)
                .await;
        }
        assert!(to.iter().all(|id| directories(&scene, *id) == PARTITIONS as usize));
    }
    // A broker that was killed has its replicas again afterwards.
    scene.kill(broker(first[0]));
    scene.start(broker(first[0]));
    scene.wait_all_in_sync().await;
    scene.wait_acknowledged(100).await;
    writers.stop().await;
    assert!(tail.stop().await.expect("a consumer follows its partitions to other brokers") > 0);
    scene.check(&Expectations::default()).await;
}

/// Moves all partitions to two brokers, and waits until no other broker is a replica.
async fn move_to(scene: &Scene, to: [BrokerId; 2]) {
    scene.history.fault(format!("all replicas move to brokers {} and {}", to[0], to[1]));
    let metadata = scene.client.metadata();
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
    let accepted = scene.client.admin().move_replicas(&moves).await.expect("the cluster takes moves");
    accepted.into_iter().for_each(|accepted| accepted.expect("the brokers are registered"));
    let has_moved =
        |partition: &highwater_client::PartitionMetadata| partition.replicas == to && partition.isr.len() == to.len();
    scene.wait_partitions("the end of all moves", |partitions| partitions.iter().all(has_moved)).await;
}

/// Returns the number of partitions of the topic that have a directory at a broker.
fn directories(scene: &Scene, id: BrokerId) -> usize {
    let dir = scene.cluster.node(broker(id)).expect("the broker is there").data_dir();
    let topic = scene.client.metadata().topic(TOPIC).expect("the topic is there").id;
    let directory = |index| dir.join(TopicPartition::new(topic, highwater_client::PartitionId::new(index)).to_string());
    (0..PARTITIONS).filter(|index| directory(*index).exists()).count()
}
