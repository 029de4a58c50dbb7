//! Consumers skip no record and keep going, whatever administrators do and whichever futures are dropped.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt as _;
use highwater_client::{
    Consumer, ConsumerConfig, ErrorCode, GroupConsumer, LeaderEpoch, OffsetAt, OffsetReset, OffsetToCommit, Position,
    StartAt, TimestampMs, TransactionalConfig,
};

use crate::fake::{Fake, OnCall, OnFetch, error, soon, until};
use crate::group::{append, cluster, committed, config, member, members, poll};

/// Returns a consumer of all partitions, whose polls return one batch each.
async fn consumer(fake: &Fake, config: ConsumerConfig, at: StartAt) -> Consumer {
    let mut consumer = fake.client().await.consumer(config.poll_records_max(10));
    soon(consumer.assign_topic("t", at)).await.unwrap();
    consumer
}

/// Polls, and returns the partition and the offset of the first record.
async fn first(consumer: &mut Consumer) -> Result<(u32, i64), ErrorCode> {
    let records = soon(consumer.poll(Duration::MAX)).await.map_err(|error| error.code())?;
    Ok((records[0].partition.get(), records[0].offset.get()))
}

async fn poll_until(member: &mut GroupConsumer, holds: impl Fn(&GroupConsumer) -> bool) {
    soon(async {
        while !holds(member) {
            member.poll(Duration::from_millis(10)).await.unwrap();
        }
    })
    .await;
}

fn committed_position(fake: &Fake) -> (i64, i32) {
    let stored = fake.lock().coordination.groups["g"].committed.values().next().cloned().unwrap();
    (stored.offset, stored.leader_epoch)
}

async fn member_from_latest(fake: &Fake) -> GroupConsumer {
    let mut member = member(fake, config().auto_commit(false).offset_reset(OffsetReset::Latest)).await;
    member.subscribe("t");
    member
}

/// Returns a consumer that has paused partition 0 with 100 fetched records. Partition 1 has none.
async fn with_paused_backlog(config: ConsumerConfig) -> (std::sync::Arc<Fake>, Consumer) {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1, 1]);
    append(&fake, 0, 0..100);
    fake.with_log("t", 1, |log| log.start = 5);
    let mut consumer = consumer(&fake, config, highwater_client::Offset::ZERO.into()).await;
    // The error of partition 1 comes in the same response as the records.
    assert_eq!(first(&mut consumer).await, Err(ErrorCode::OffsetOutOfRange));
    consumer.pause("t", 0).unwrap();
    soon(consumer.seek("t", 1, StartAt::Beginning)).await.unwrap();
    (fake, consumer)
}

#[tokio::test]
async fn poll_returns_while_an_error_waits_behind_paused_records() {
    let (fake, mut consumer) = with_paused_backlog(ConsumerConfig::default()).await;
    fake.delete_topic("t");
    assert_eq!(first(&mut consumer).await, Err(ErrorCode::UnknownTopic));
    assert_eq!(consumer.poll(Duration::ZERO).await.unwrap(), []);
    consumer.resume("t", 0).unwrap();
    for offset in (0..100).step_by(10) {
        assert_eq!(first(&mut consumer).await, Ok((0, offset)));
    }
    assert_eq!(first(&mut consumer).await, Err(ErrorCode::UnknownTopic));
}

#[tokio::test]
async fn paused_partitions_do_not_use_up_the_prefetch_limit() {
    let (fake, mut consumer) = with_paused_backlog(ConsumerConfig::default().prefetch_bytes(100)).await;
    append(&fake, 1, 0..10);
    assert_eq!(first(&mut consumer).await, Ok((1, 5)));
    consumer.resume("t", 0).unwrap();
    assert_eq!(first(&mut consumer).await, Ok((0, 0)));
}

#[tokio::test]
async fn polls_of_a_rejected_member_let_other_tasks_run() {
    let fake = cluster(1, 1).await;
    fake.lock().coordination.on("group_heartbeat", [OnCall::Reject(error(ErrorCode::FencedInstanceId))]);
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    soon(one.next()).await.unwrap_err();
    let other = tokio::spawn(async {});
    for _ in 0..1000 {
        one.next().await.unwrap_err();
    }
    assert!(other.is_finished());
}

#[tokio::test]
async fn reading_goes_on_at_the_position_when_a_permission_is_back() {
    let fake = cluster(1, 1).await;
    fake.on_fetch(vec![OnFetch::Reject(error(ErrorCode::TopicNotAuthorized)); 3]);
    let mut consumer = consumer(&fake, ConsumerConfig::default(), highwater_client::Offset::new(90).into()).await;
    assert_eq!(first(&mut consumer).await, Err(ErrorCode::TopicNotAuthorized));
    assert_eq!(first(&mut consumer).await, Ok((0, 90)));
    let visible = fake.lock().topics.clone();
    fake.delete_topic("t");
    assert_eq!(first(&mut consumer).await, Err(ErrorCode::UnknownTopic));
    fake.lock().topics = visible;
    fake.publish();
    append(&fake, 0, 100..110);
    assert_eq!(first(&mut consumer).await, Ok((0, 100)));
}

#[tokio::test]
async fn no_commit_moves_an_offset_of_a_deleted_topic_to_its_successor() {
    let fake = cluster(1, 1).await;
    let client = fake.client().await;
    let mut one = client.group_consumer(config()).unwrap();
    one.subscribe("t");
    let old = [OffsetToCommit::after(&poll(&mut one).await[99])];
    fake.recreate_topic("t");
    append(&fake, 0, 0..200);
    soon(client.metadata_when(|image| image.topic("t").is_some_and(|topic| topic.id == fake.topic_id("t")))).await;

    let mut producer = soon(client.transactional_producer(TransactionalConfig::new("tx"))).await.unwrap();
    let transaction = soon(producer.begin()).await.unwrap();
    let codes = [
        soon(one.commit()).await.unwrap_err().code,
        soon(one.commit_sync(&old)).await.unwrap_err().code,
        soon(one.commit_async(old.to_vec())).await.unwrap().unwrap_err().code,
        soon(transaction.send_offsets(&old, &one.group_metadata())).await.unwrap_err().code(),
        soon(client.admin().alter_group_offsets("other", &old)).await.unwrap_err().code,
    ];
    assert_eq!(codes, [ErrorCode::UnknownTopic; 5]);
    // The revocation makes an auto commit. A poll before it reports the new topic.
    let record = match soon(one.next()).await {
        Ok(record) => record,
        Err(_) => soon(one.next()).await.unwrap(),
    };
    assert_eq!((record.offset.get(), committed(&fake)), (0, BTreeMap::new()));
}

#[tokio::test]
async fn a_start_that_depends_on_the_time_is_committed_before_the_partition_is_read() {
    for reset in [OffsetReset::Latest, OffsetReset::ByDuration(Duration::ZERO)] {
        let fake = cluster(1, 1).await;
        fake.lock().coordination.on("commit_offsets", [OnCall::Reject(error(ErrorCode::StaleMemberEpoch))]);
        for start in [100, 200] {
            let mut one = member(&fake, config().auto_commit(false).offset_reset(reset)).await;
            one.subscribe("t");
            poll_until(&mut one, |one| one.position("t", 0).is_some_and(|at| at.offset.get() == start)).await;
            assert_eq!(committed(&fake), BTreeMap::from([(0, start)]));
            soon(one.close()).await.unwrap();
            // The next member finds a committed offset that is not in the log.
            append(&fake, 0, 0..100);
            fake.with_log("t", 0, |log| log.start = 150);
        }
    }
}

#[tokio::test]
async fn a_record_that_arrives_during_a_search_by_timestamp_is_not_skipped() {
    let fake = cluster(1, 1).await;
    fake.lock().append_after_search = Some("late");
    let consumer = consumer(&fake, ConsumerConfig::default(), StartAt::Timestamp(TimestampMs::new(1100))).await;
    assert_eq!(consumer.position("t", 0).unwrap().offset.get(), 100);
    fake.lock().append_after_search = Some("late");
    let admin = fake.client().await.admin();
    soon(admin.reset_group_offsets("g", "t", &[], OffsetAt::Timestamp(TimestampMs::new(1101)))).await.unwrap();
    assert_eq!(committed(&fake), BTreeMap::from([(0, 101)]));
}

#[tokio::test]
async fn a_partition_without_a_leader_stalls_alone() {
    let fake = cluster(1, 2).await;
    fake.change_leader("t", 0, None);
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    assert_eq!(poll(&mut one).await[0].partition.get(), 1);
    let mut alone = consumer(&fake, ConsumerConfig::default(), StartAt::Timestamp(TimestampMs::new(1090))).await;
    assert_eq!((first(&mut alone).await, alone.position("t", 0)), (Ok((1, 90)), None));
    for stalls in [one.stalled(), alone.stalled()] {
        assert_eq!((stalls.len(), stalls[0].partition.get(), stalls[0].code), (1, 0, ErrorCode::LeaderNotAvailable));
    }
    fake.change_leader("t", 0, Some(1));
    assert_eq!(first(&mut alone).await, Ok((0, 90)));
    assert_eq!((poll(&mut one).await[0].partition.get(), one.stalled()), (0, vec![]));
}

#[tokio::test]
async fn a_position_between_polled_records_is_committed_with_its_leader_epoch() {
    let fake = cluster(1, 1).await;
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    for _ in 0..3 {
        soon(one.next()).await.unwrap();
    }
    soon(one.close()).await.unwrap();
    assert_eq!(committed_position(&fake), (2, 5));
}

#[tokio::test]
async fn commits_keep_their_order_when_they_are_retried_or_cancelled() {
    let fake = cluster(1, 1).await;
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    let records = poll(&mut one).await;
    soon(one.commit()).await.unwrap();
    fake.lock().coordination.on("commit_offsets", [OnCall::Reject(error(ErrorCode::CoordinatorLoadInProgress))]);
    let retried = one.commit_async(vec![OffsetToCommit::after(&records[9])]);
    assert_eq!(one.commit_sync(&[OffsetToCommit::after(&records[19])]).now_or_never(), None);
    soon(one.commit()).await.unwrap();
    soon(retried).await.unwrap().unwrap();
    assert_eq!(committed(&fake), BTreeMap::from([(0, 100)]));
}

#[tokio::test]
async fn a_member_whose_close_is_cancelled_leaves_the_group() {
    let fake = cluster(1, 1).await;
    let mut one = member(&fake, config().auto_commit(false)).await;
    one.subscribe("t");
    poll(&mut one).await;
    assert_eq!(one.close().now_or_never(), None);
    until("it has left", || members(&fake) == 0).await;
}

#[tokio::test]
async fn a_start_at_the_end_skips_nothing_that_is_written_when_the_leader_returns() {
    let fake = cluster(1, 1).await;
    fake.change_leader("t", 0, None);
    let mut one = member_from_latest(&fake).await;
    poll_until(&mut one, |one| !one.stalled().is_empty()).await;
    fake.with_log("t", 0, |log| {
        log.epoch = 7;
        log.append_values(&["waiting"]);
    });
    fake.change_leader("t", 0, Some(1));
    assert_eq!(poll(&mut one).await[0].offset.get(), 100);
}

#[tokio::test]
async fn a_committed_start_keeps_its_leader_epoch_and_a_late_commit_does_not_undo_a_reset() {
    let fake = cluster(1, 1).await;
    let mut one = member_from_latest(&fake).await;
    poll_until(&mut one, |one| one.position("t", 0).is_some()).await;
    assert_eq!(committed_position(&fake), (100, 5));
    let position = Position { leader_epoch: LeaderEpoch::NONE, ..one.position("t", 0).unwrap() };
    append(&fake, 0, 0..10);
    let late = OffsetToCommit::after(&poll(&mut one).await[0]);
    soon(one.commit_sync(&[OffsetToCommit { position, ..late.clone() }])).await.unwrap();
    assert_eq!(committed_position(&fake), (100, 5));

    fake.with_log("t", 0, |log| {
        log.append_values(&["unread"; 20]);
        log.start = 120;
    });
    poll_until(&mut one, |one| one.position("t", 0).is_some_and(|at| at.offset.get() == 130)).await;
    for (asked, stored) in [(110, 130), (125, 125)] {
        let position = Position { offset: highwater_client::Offset::new(asked), ..late.position };
        soon(one.commit_sync(&[OffsetToCommit { position, ..late.clone() }])).await.unwrap();
        assert_eq!(committed_position(&fake), (stored, 5));
    }
}

#[tokio::test]
async fn close_commits_the_position_after_a_seek_back() {
    let fake = cluster(1, 1).await;
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    poll(&mut one).await;
    soon(one.commit()).await.unwrap();
    soon(one.seek("t", 0, StartAt::Beginning)).await.unwrap();
    for _ in 0..3 {
        soon(one.next()).await.unwrap();
    }
    soon(one.close()).await.unwrap();
    assert_eq!(committed_position(&fake), (2, 5));
}

#[tokio::test]
async fn partitions_keep_their_turns_when_they_are_paused_and_resumed() {
    let fake = cluster(1, 3).await;
    let mut consumer = consumer(&fake, ConsumerConfig::default(), StartAt::Beginning).await;
    for expected in [(0, 0), (1, 0), (2, 0), (0, 10)] {
        assert_eq!(first(&mut consumer).await, Ok(expected));
        (0..3).for_each(|partition| consumer.pause("t", partition).unwrap());
        (0..3).for_each(|partition| consumer.resume("t", partition).unwrap());
    }
}

#[tokio::test]
async fn a_dead_leader_that_the_metadata_still_names_does_not_hold_up_other_partitions() {
    let fake = cluster(2, 2).await;
    fake.change_leader("t", 0, Some(2));
    fake.kill_broker(2);
    let mut consumer = consumer(&fake, ConsumerConfig::default(), StartAt::Beginning).await;
    let mut read = soon(highwater_client::BoundedRead::begin(&consumer)).await.unwrap();
    assert_eq!(first(&mut consumer).await, Ok((1, 0)));
    assert!(!soon(read.is_finished(&consumer)).await.unwrap());
    let admin = fake.client().await.admin();
    let healthy = [highwater_client::PartitionId::new(1)];
    assert_eq!(
        soon(admin.list_offsets_as("t", &healthy, OffsetAt::Latest, Default::default())).await.unwrap().len(),
        1
    );
}

#[tokio::test]
async fn a_member_joins_again_when_its_permission_is_back() {
    let fake = cluster(1, 1).await;
    fake.lock().coordination.on("group_heartbeat", [OnCall::Reject(error(ErrorCode::TopicNotAuthorized))]);
    let mut one = member(&fake, config()).await;
    one.subscribe("t");
    assert_eq!(soon(one.next()).await.unwrap_err().code(), ErrorCode::TopicNotAuthorized);
    assert_eq!(soon(one.next()).await.unwrap().offset.get(), 0);
}

#[tokio::test]
async fn the_leader_epoch_before_any_offset_is_found() {
    let fake = cluster(1, 1).await;
    fake.change_leader("t", 0, Some(1));
    fake.with_log("t", 0, |log| {
        log.epoch = 6;
        log.append_values(&["new"]);
    });
    let mut offsets = [0, 1, 100, 101, 102].map(|offset| crate::transaction::offset(&fake, offset));
    soon(fake.client().await.admin().find_leader_epochs(&mut offsets)).await.unwrap();
    assert_eq!(offsets.map(|offset| offset.position.leader_epoch.get()), [-1, 5, 5, 6, -1]);
}

#[tokio::test]
async fn a_truncation_never_moves_a_reader_forward() {
    let fake = cluster(1, 1).await;
    fake.on_fetch([OnFetch::Diverge { leader_epoch: 3, end_offset: 30 }]);
    let mut consumer = consumer(&fake, ConsumerConfig::default(), highwater_client::Offset::new(15).into()).await;
    let error = soon(consumer.poll(Duration::MAX)).await.unwrap_err();
    assert!(
        matches!(error, highwater_client::ConsumeError::LogTruncated { diverged_at, .. } if diverged_at.get() == 15),
        "{error}"
    );
}
