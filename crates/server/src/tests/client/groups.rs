//! Members of groups, and the administration of groups.

use std::collections::BTreeMap;

use futures::StreamExt as _;
use highwater_client::{
    ConsumeError, ConsumerRecord, ErrorCode, GroupConfig, GroupConsumer, GroupProtocol, OffsetAt, OffsetReset,
    PartitionLag, Subscription, TopicAlteration, TopicName,
};

use super::*;

fn config() -> GroupConfig {
    GroupConfig::new("g").consumer(quick()).auto_commit_interval(Duration::from_secs(3600))
}

fn place(partition: u32) -> (TopicName, PartitionId) {
    (TopicName::new("t").unwrap(), PartitionId::new(partition))
}

async fn poll(member: &mut GroupConsumer) -> Vec<ConsumerRecord> {
    soon(member.poll(Duration::from_secs(60))).await.unwrap()
}

async fn poll_until(member: &mut GroupConsumer, holds: impl Fn(&GroupConsumer) -> bool) {
    let polling = async {
        while !holds(member) {
            member.poll(Duration::from_millis(20)).await.unwrap();
        }
    };
    soon(polling).await;
}

/// Returns the lag of the group "g" once `holds` accepts it.
async fn lag_when(cluster: &Cluster, holds: impl Fn(&[PartitionLag]) -> bool) -> Vec<PartitionLag> {
    let asking = async {
        loop {
            let found = cluster.client.admin().group_lag("g").await.unwrap();
            if holds(&found) {
                return found;
            }
        }
    };
    soon(asking).await
}

#[tokio::test]
async fn a_member_reads_everything_and_close_commits_only_the_processed_records() {
    let cluster = Cluster::start(1, 100).await;
    let mut fetching = config();
    fetching.consumer.poll_records_max = 10;
    let mut one = cluster.client.group_consumer(fetching.clone()).unwrap();
    one.subscribe("t");
    for expected in [0, 10, 20] {
        assert_eq!(poll(&mut one).await[0].offset.get(), expected);
    }
    soon(one.close()).await.unwrap();
    assert_eq!(cluster.committed().await, Some(20));
    assert!(soon(cluster.client.admin().describe_group("g")).await.unwrap().members.is_empty());
    let mut two = cluster.client.group_consumer(fetching).unwrap();
    two.subscribe(["t"]);
    let mut next = 20;
    while next < 100 {
        let record = soon(two.next()).await.unwrap();
        assert_eq!(record.value.unwrap(), next.to_string());
        next += 1;
    }
    soon(two.close()).await.unwrap();
    assert_eq!(cluster.committed().await, Some(99));
}

#[tokio::test]
async fn close_does_not_undo_a_commit_of_the_application() {
    let cluster = Cluster::start(1, 100).await;
    let mut fetching = config();
    fetching.consumer.poll_records_max = 10;
    for (commits_itself, end) in [(false, 10), (true, 30)] {
        let mut one = cluster.client.group_consumer(fetching.clone()).unwrap();
        one.subscribe("t");
        let last = poll(&mut one).await.pop().unwrap();
        if commits_itself {
            one.commit_sync(&[OffsetToCommit::after(&last)]).await.unwrap();
            poll(&mut one).await;
        }
        soon(one.commit()).await.unwrap();
        soon(one.close()).await.unwrap();
        assert_eq!(cluster.committed().await, Some(end));
    }
}

#[tokio::test]
async fn without_a_committed_offset_the_reset_policy_decides_where_to_begin() {
    for (reset, first) in
        [(OffsetReset::Earliest, Some(0)), (OffsetReset::Latest, Some(100)), (OffsetReset::Error, None)]
    {
        let cluster = Cluster::start(1, 100).await;
        let config = config().offset_reset(reset).auto_commit(false);
        let mut one = cluster.client.group_consumer(config).unwrap();
        one.subscribe("t");
        let found = loop {
            match soon(one.poll(Duration::from_millis(20))).await {
                Ok(records) if !records.is_empty() => break Some(records[0].offset.get()),
                Ok(_) if one.position("t", 0).is_some_and(|at| at.offset.get() == 100) => break Some(100),
                Ok(_) => {}
                Err(error) => {
                    assert!(matches!(error, ConsumeError::NoOffset { .. }), "{error}");
                    break None;
                }
            }
        };
        assert_eq!(found, first, "{reset:?}");
        soon(one.close()).await.unwrap();
    }
}

/// KIP-1327: records that were written to a new partition before the member knew it are not skipped.
#[tokio::test]
async fn a_partition_that_was_added_later_is_read_from_its_beginning_by_a_group_that_began_at_the_end() {
    let cluster = Cluster::start(1, 100).await;
    let mut one = cluster.client.group_consumer(config().offset_reset(OffsetReset::Latest)).unwrap();
    one.subscribe("t");
    poll_until(&mut one, |one| one.position("t", 0).is_some()).await;
    soon(cluster.client.admin().alter_topic("t", TopicAlteration::new().partitions(2))).await.unwrap();
    cluster.append(1, 0..10).await;
    let records = poll(&mut one).await;
    assert_eq!((records[0].partition.get(), records[0].offset.get()), (1, 0));
    assert_eq!(one.position("t", 0).unwrap().offset.get(), 100);
}

#[tokio::test]
async fn auto_commit_follows_the_polls_and_the_stream_gives_every_record() {
    let cluster = Cluster::start(1, 100).await;
    let mut one = cluster.client.group_consumer(config().auto_commit_interval(Duration::from_millis(20))).unwrap();
    one.subscribe(Subscription::pattern("t.*"));
    let values: Vec<_> = soon(one.stream().take(100).map(|record| record.unwrap().offset.get()).collect()).await;
    assert_eq!(values, (0..100).collect::<Vec<_>>());
    assert!(cluster.committed().await.is_none_or(|at| at <= 99), "the last one was not passed");
    let polling = async {
        while cluster.committed().await != Some(100) {
            assert!(one.poll(Duration::from_millis(10)).await.unwrap().is_empty());
        }
    };
    soon(polling).await;
}

#[tokio::test]
async fn lag_is_as_the_coordinator_counts_it_with_and_without_a_commit() {
    let cluster = Cluster::start(2, 100).await;
    let admin = cluster.client.admin();
    soon(admin.alter_group_offsets("g", &[cluster.offset(40)])).await.unwrap();
    let found = lag_when(&cluster, |found| found.first().is_some_and(|first| first.lag == Some(60))).await;
    assert_eq!((found[0].end, found[0].member.as_deref()), (Some(Offset::new(100)), None));
    assert!(found[0].committed.as_ref().is_some_and(|committed| committed.committed_at.get() > 0));
    assert_eq!(soon(admin.group_lags()).await.unwrap()["g"][0].committed, found[0].committed);

    let mut member = cluster.client.group_consumer(config().auto_commit(false)).unwrap();
    member.subscribe("t");
    poll_until(&mut member, |member| member.assignment().len() == 2).await;
    let found = lag_when(&cluster, |found| found.iter().map(|one| one.lag).eq([Some(60), Some(100)])).await;
    assert!(found.iter().all(|lag| lag.member.is_some() && !lag.is_stalled));
    assert_eq!(found[1].committed, None);
    let rejected = soon(admin.alter_group_offsets("g", &[cluster.offset(1)])).await.unwrap_err();
    assert_eq!(rejected.code, ErrorCode::NonEmptyGroup);
    assert_eq!(soon(admin.delete_group("g")).await.unwrap_err().code, ErrorCode::NonEmptyGroup);
    let described = soon(admin.describe_group("g")).await.unwrap();
    assert_eq!(described.coordinator, soon(admin.group_coordinator("g")).await.unwrap().get());
    assert_eq!(described.members[0].assignment, [place(0), place(1)]);
    assert_eq!((described.group.protocol, described.group.state.as_str()), (GroupProtocol::Consumer, "Stable"));
}

#[tokio::test]
async fn groups_are_listed_reset_and_deleted() {
    let cluster = Cluster::start(2, 100).await;
    let admin = cluster.client.admin();
    let times = |at| OffsetAt::Timestamp(TimestampMs::new(at));
    // The timestamp of each record is 1000 plus its offset.
    for (at, expected) in [(OffsetAt::Earliest, 0), (times(1070), 70), (times(9999), 100), (OffsetAt::Latest, 100)] {
        let new = soon(admin.reset_group_offsets("g", "t", &[], at)).await.unwrap();
        assert_eq!(new.iter().map(|(_, offset)| offset.get()).collect::<Vec<_>>(), [expected; 2], "{at:?}");
    }
    let one = [PartitionId::new(1)];
    soon(admin.reset_group_offsets("g", "t", &one, OffsetAt::Earliest)).await.unwrap();
    let found = soon(admin.group_offsets("g")).await.unwrap();
    let found: BTreeMap<_, _> = found.iter().map(|o| (o.partition.get(), o.position.offset.get())).collect();
    assert_eq!(found, BTreeMap::from([(0, 100), (1, 0)]));
    let rejected = soon(admin.reset_group_offsets("g", "t", &[PartitionId::new(7)], OffsetAt::Earliest)).await;
    assert_eq!(rejected.unwrap_err().code, ErrorCode::UnknownPartition);
    soon(admin.delete_group_offsets("g", &[place(0)])).await.unwrap();
    assert_eq!(soon(admin.group_offsets("g")).await.unwrap().len(), 1);
    assert_eq!(soon(admin.list_groups()).await.unwrap()[0].group_id, "g");
    soon(admin.delete_group("g")).await.unwrap();
    assert!(soon(admin.list_groups()).await.unwrap().is_empty());
    assert_eq!(soon(admin.describe_group("g")).await.unwrap_err().code, ErrorCode::GroupIdNotFound);
}

#[tokio::test]
async fn a_member_is_told_which_offsets_were_deleted_before_it_read_them() {
    for reset in [OffsetReset::Earliest, OffsetReset::ByDuration(Duration::MAX)] {
        let cluster = Cluster::start(1, 100).await;
        let mut member = cluster.client.group_consumer(config().offset_reset(reset)).unwrap();
        member.subscribe("t");
        soon(member.next()).await.unwrap();
        assert_eq!(member.take_deleted_offsets(), []);
        soon(member.commit()).await.unwrap();
        soon(member.close()).await.unwrap();
        soon(cluster.client.admin().delete_records("t", PartitionId::new(0), Some(Offset::new(60)))).await.unwrap();
        let mut member = cluster.client.group_consumer(config().offset_reset(reset)).unwrap();
        member.subscribe("t");
        assert_eq!(poll(&mut member).await[0].offset.get(), 60);
        let deleted: Vec<_> =
            member.take_deleted_offsets().iter().map(|gap| (gap.start.get(), gap.end.get())).collect();
        assert_eq!(deleted, [(1, 60)], "{reset:?}");
        assert_eq!(member.take_deleted_offsets(), []);
    }
}
