//! A share session across connections, idle times and leader epochs.

use highwater_client::{GroupAlteration, MoveReason, ReplicaMove, TopicId, TopicPartition};

use super::*;

/// Begins a new leader epoch at the same leader.
async fn remove_follower(fixture: &Fixture, member: &Member) {
    let before = fixture.partition(0);
    let leader = before.leader.expect("a leader");
    let follower = before.replicas.iter().find(|id| **id != leader).expect("three replicas");
    let moves = [ReplicaMove {
        topic: TOPIC.to_owned(),
        partition: TopicPartition::new(TopicId::from_u128(member.topic.as_u128()), before.id),
        from: before.replicas.clone(),
        to: vec![leader, *follower],
        reason: MoveReason::Requested,
    }];
    fixture.client.admin().move_replicas(&moves).await.expect("a response").remove(0).expect("a valid move");
    eventually(async || (fixture.partition(0).leader_epoch > before.leader_epoch).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_job_outlasts_the_idle_timeout_and_a_leader_epoch_and_is_acknowledged_on_another_connection() {
    let fixture = Fixture::with(|config| config.setting("kafka.idle_ms", 2000), |topic| topic).await;
    let (leader, mut producer) = Kafka::of_leader(&fixture).await;
    producer.call(9, &produce(-1, batch(0..RECORDS))).await;
    coordinator(&fixture, GROUP).await.call(0, &alter_offsets(GROUP, TOPIC, 0, 0)).await;
    let mut member = Member::connect(&fixture, leader, "busy").await;
    assert_eq!(member.acquire().await, (0, 1));

    // This connection has been silent for a shorter time than that of the member when the broker closes it.
    let mut idle = Kafka::connect(&fixture, leader).await;
    idle.call(0, &ApiVersionsRequest::default()).await;
    remove_follower(&fixture, &member).await;
    assert!(idle.is_closed().await);
    assert_eq!(member.acquire().await, (2, 1), "the member still holds the first records");

    // franz-go acknowledges on a second connection. Its end is not the end of the session.
    let fetching = std::mem::replace(&mut member.kafka, Kafka::connect(&fixture, leader).await);
    assert_eq!(member.acknowledge(&[(0, 1, ACCEPT)]).await, None);
    member.kafka = fetching;
    assert_eq!(member.acquire().await, (4, 1));
    assert_eq!(member.acknowledge(&[(2, 5, ACCEPT)]).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_from_an_earlier_leader_epoch_ends_once_its_member_is_gone() {
    let fixture = Fixture::with(|config| config, |topic| topic).await;
    let (leader, mut producer) = Kafka::of_leader(&fixture).await;
    producer.call(9, &produce(-1, batch(0..2))).await;
    coordinator(&fixture, GROUP).await.call(0, &alter_offsets(GROUP, TOPIC, 0, 0)).await;
    let long_locks = GroupAlteration::new().set("share.record.lock.duration.ms", "3600000");
    fixture.client.admin().alter_group_configs(GROUP, long_locks).await.expect("a valid config");
    let mut gone = Member::connect(&fixture, leader, "gone").await;
    assert_eq!(gone.acquire_for(3_600_000).await, (0, 1));
    remove_follower(&fixture, &gone).await;
    drop(gone);
    assert_eq!(Member::connect(&fixture, leader, "next").await.acquire_for(3_600_000).await, (0, 2));
}
