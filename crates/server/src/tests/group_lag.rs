//! Tests of the lag of groups that read partitions of several leaders.

use std::collections::BTreeMap;

use highwater_broker::requests::Caller;
use highwater_diagnostics::GroupState;
use highwater_metrics::Page;
use highwater_proto::v1::{self, CoordinatorKind};
use highwater_proto::{error_from_status, topic_id_bytes};
use highwater_storage::sim::SimDisk;
use highwater_testkit::exposition::Exposition;
use highwater_types::{ErrorCode, Offset, TopicPartition};

use super::coordinator::{ask_until_ready, coordinator};
use super::harness::{eventually, soon};
use super::whole::{Node, start_with};
use crate::tests::link::fake::Fake;

/// The committed offset and the lag of each partition.
type Lags = Vec<(i64, Option<u64>)>;

/// Waits until the lag of group "g" is as expected.
async fn wait_for_lag(node: &Node, partitions: [TopicPartition; 2], expected: Lags) {
    let mut found = Lags::new();
    let is_as_expected = async {
        while found != expected {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            let request = v1::DescribeGroupLagRequest { group_id: "g".into() };
            let group = coordinator(node).describe_group_lag(request).await.unwrap().into_inner().groups.remove(0);
            let lag_of = |tp: &TopicPartition| {
                let is_it = |lag: &&v1::PartitionLag| {
                    lag.committed.as_ref().is_some_and(|committed| committed.topic_id == topic_id_bytes(tp.topic))
                };
                group
                    .partitions
                    .iter()
                    .find(is_it)
                    .map(|partition| (partition.committed.as_ref().unwrap().offset, partition.lag))
            };
            found = partitions.iter().filter_map(lag_of).collect();
        }
    };
    let is_in_time = tokio::time::timeout(std::time::Duration::from_secs(20), is_as_expected).await.is_ok();
    assert!(is_in_time, "the lag is {found:?}, not {expected:?}");
}

#[tokio::test]
async fn lag_counts_from_the_first_record_until_the_group_commits_whichever_brokers_lead() {
    let fake = Fake::start(1).await;
    let mut nodes = Vec::new();
    for id in 1..=2 {
        let disk = SimDisk::new(id.into());
        nodes.push(start_with(&fake, id, disk, |settings| settings.internal_topics_replication_factor = 2).await);
    }
    let topics = [fake.create_topic("one", &[1], &[]), fake.create_topic("two", &[2], &[])];
    eventually(|| nodes[0].leads(topics[0]) && nodes[1].leads(topics[1])).await;
    for value in ["a", "b", "c"] {
        assert_eq!(nodes[0].produce(topics[0], value).await.error, None);
        assert_eq!(nodes[1].produce(topics[1], value).await.error, None);
    }
    let find = || v1::FindCoordinatorRequest { kind: CoordinatorKind::Group.into(), key: "g".into() };
    let found = ask_until_ready(|| async { coordinator(&nodes[0]).find_coordinator(find()).await }).await.unwrap();
    let node = &nodes[found.broker_id as usize - 1];

    let unknown = v1::DescribeGroupLagRequest { group_id: "g".into() };
    let rejected = ask_until_ready(|| async { coordinator(node).describe_group_lag(unknown.clone()).await }).await;
    assert_eq!(rejected.unwrap_err().error_code(), ErrorCode::GroupIdNotFound);
    let subscription = v1::GroupSubscription { topics: vec!["one".into(), "two".into()], ..Default::default() };
    let mut beat = v1::GroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 60_000,
        subscription: Some(subscription),
        owned: Some(v1::GroupAssignment::default()),
        ..Default::default()
    };
    ask_until_ready(|| async { coordinator(node).group_heartbeat(beat.clone()).await }).await.unwrap();
    wait_for_lag(node, topics, vec![(-1, Some(3)), (-1, Some(3))]).await;

    beat.member_epoch = -1;
    ask_until_ready(|| async { coordinator(node).group_heartbeat(beat.clone()).await }).await.unwrap();
    let offset = v1::OffsetToCommit {
        topic_id: topic_id_bytes(topics[0].topic),
        offset: 2,
        leader_epoch: -1,
        ..Default::default()
    };
    let commit = v1::CommitOffsetsRequest {
        group_id: "g".into(),
        member_epoch: -1,
        offsets: vec![offset],
        ..Default::default()
    };
    let committed = soon(coordinator(node).commit_offsets(commit)).await.map_err(|status| error_from_status(&status));
    assert_eq!(committed.unwrap().into_inner().partitions[0].error, None);
    wait_for_lag(node, topics, vec![(2, Some(1)), (-1, Some(3))]).await;

    let report = soon(nodes[0].handle.api().insight.report(&Caller::local())).await.unwrap();
    let group = report.groups.iter().find(|group| group.group.as_str() == "g").unwrap();
    assert_eq!((group.coordinator, group.state), (node.handle.api().partitions.me(), GroupState::Empty));
    let ends: BTreeMap<_, _> =
        group.partitions.iter().map(|partition| (partition.partition, (partition.next, partition.end))).collect();
    let [two, three] = [2, 3].map(|offset| Some(Offset::new(offset)));
    assert_eq!(ends, BTreeMap::from([(topics[0], (two, three)), (topics[1], (Some(Offset::ZERO), three))]));

    let mut page = Page::default();
    soon(node.handle.scrape().write(&mut page)).await;
    let page = Exposition::parse(&page.to_string()).unwrap();
    let value = |name, topic| page.value(name, &[("group", "g"), ("topic", topic)]);
    assert_eq!((value("highwater_group_lag", "one"), value("highwater_group_lag", "two")), (Some(1.0), Some(3.0)));
    assert_eq!(value("highwater_group_committed_offsets", "one"), Some(2.0));
    assert!(value("highwater_group_lag_seconds", "one").is_some_and(|seconds| seconds > 0.0));
    for node in nodes {
        node.stop().await;
    }
}
