//! Tests of the records with which a queue begins, and of those that retention keeps for it.

use highwater_client::{Client, QueueConfig};

use super::*;
use crate::tests::whole::start_with;

#[tokio::test]
async fn a_worker_that_creates_its_queue_gets_the_records_that_have_waited_for_it() {
    let fixture = Fixture::start().await;
    fixture.produce(&["a"]).await;
    let client = Client::connect(format!("127.0.0.1:{}", fixture.node.handle.port())).await.unwrap();
    let worker = client.queue_worker(QueueConfig::new("new", ["t"])).unwrap();
    assert_eq!(soon(worker.recv()).await.unwrap().record().offset, Offset::ZERO);
}

#[tokio::test]
async fn retention_keeps_unread_and_dead_records_until_the_queue_has_finished_them() {
    let fake = Fake::start(1).await;
    let node = start_with(&fake, 1, SimDisk::new(1), |settings| {
        (settings.internal_topics_replication_factor, settings.retention_interval_ms) = (1, 5);
    })
    .await;
    let fixture = Fixture::create_queue(fake, node).await;
    let client = Client::connect(format!("127.0.0.1:{}", fixture.node.handle.port())).await.unwrap();
    let admin = client.admin();
    admin.alter_topic("t", highwater_client::TopicAlteration::new().set("retention.ms", "0")).await.unwrap();
    let partition = fixture.node.handle.api().partitions.find(fixture.tp).unwrap();
    let log_start = || partition.leader_positions().unwrap().log_start.get();
    let wait_until_held = async |records| {
        while fixture.describe().await[0].held_past_retention != records {
            assert_eq!(log_start(), 0);
        }
    };
    fixture.produce(&["a"]).await;
    soon(wait_until_held(1)).await;

    let worker = client.queue_worker(QueueConfig::new(GROUP, ["t"])).unwrap();
    soon(soon(worker.recv()).await.unwrap().reject()).await.unwrap();
    fixture.produce(&["b"]).await;
    soon(soon(worker.recv()).await.unwrap().accept()).await.unwrap();
    soon(wait_until_held(2)).await;

    let redriven = admin.redrive_dead_records(GROUP, "t", fixture.tp.partition, Offset::ZERO, 10).await.unwrap();
    assert_eq!(redriven, [(Offset::ZERO, true)]);
    soon(soon(worker.recv()).await.unwrap().accept()).await.unwrap();
    eventually(|| log_start() == 2).await;
}

#[tokio::test]
async fn coordinators_on_a_full_disk_tell_retention_which_records_it_may_delete() {
    let fixture = Fixture::start().await;
    let partitions = &fixture.node.handle.api().partitions;
    let groups = partitions.image().topic_by_name(highwater_types::GROUPS_TOPIC).unwrap().partitions.len();
    let request = highwater_proto::internal::FindQueueStartsRequest {
        coordinator_partitions: (0..groups as u32).collect(),
        topic_ids: vec![topic_id_bytes(fixture.tp.topic)],
    };
    let find = || async {
        SharePartitionsClient::new(fixture.node.channel_of_node()).find_queue_starts(request.clone()).await
    };
    ask_until_ready(find).await.unwrap();
    fixture.node.disk.set_capacity(fixture.node.disk.used_bytes());
    partitions.data_dirs().for_each(|dir| dir.refresh_space().unwrap());
    assert!(partitions.data_dirs().all(|dir| dir.status().is_full()));
    let starts = soon(find()).await.unwrap().into_inner().starts;
    assert_eq!(starts.iter().map(|start| (start.partition, start.offset)).collect::<Vec<_>>(), [(0, 0)]);
}
