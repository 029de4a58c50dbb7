//! Tests of the reports that explain a cluster, with complete brokers.

use std::sync::Arc;
use std::time::Duration;

use highwater_broker::requests::Caller;
use highwater_diagnostics::{ClusterReport, CorruptReplica};
use highwater_metadata::NodeCommand;
use highwater_proto::error_from_status;
use highwater_proto::v1::explain_request::Subject;
use highwater_proto::v1::insight_client::InsightClient;
use highwater_proto::v1::{self, BrokerStatus};
use highwater_storage::CorruptRange;
use highwater_storage::sim::SimDisk;
use highwater_types::{ControllerId, ErrorCode, Offset};
use tonic::transport::Channel;

use super::harness::{broker, eventually, soon};
use super::whole::{Node, start};
use crate::tests::link::fake::Fake;

async fn report(node: &Node) -> Arc<ClusterReport> {
    soon(node.handle.api().insight.report(&Caller::local())).await.unwrap()
}

fn insight(node: &Node) -> InsightClient<Channel> {
    InsightClient::new(node.channel())
}

#[tokio::test]
async fn a_report_has_every_broker_that_responds_and_works_without_a_controller() {
    let fake = Fake::start(1).await;
    let one = start(&fake, 1, SimDisk::new(1)).await;
    let two = start(&fake, 2, SimDisk::new(2)).await;
    let tp = fake.create_topic("orders", &[2, 1], &[]);
    eventually(|| two.leads(tp)).await;
    assert_eq!(two.produce(tp, "a").await.error, None);
    // The metadata lists this broker as unfenced, but no process listens at its address.
    fake.add_broker(3);
    eventually(|| one.handle.api().link.image().broker(broker(3)).is_some()).await;

    let first = report(&one).await;
    assert_eq!(first.active_controller, Some(ControllerId::new(0)));
    assert_eq!(first.brokers.keys().copied().collect::<Vec<_>>(), [broker(1), broker(2)]);
    let leader = &first.brokers[&broker(2)];
    assert!(leader.topics[&tp.topic].led_bytes > 0, "{leader:?}");
    assert_eq!(first.brokers[&broker(1)].topics[&tp.topic].led_bytes, 0);
    let (again, same) = tokio::join!(report(&one), report(&one));
    assert!(Arc::ptr_eq(&again, &same), "callers at the same time share a report");

    let activity = soon(insight(&one).describe_activity(v1::DescribeActivityRequest {})).await.unwrap().into_inner();
    let standings: Vec<_> =
        activity.brokers.iter().map(|broker| (broker.status(), broker.leads, broker.replicas)).collect();
    let running = BrokerStatus::Online;
    assert_eq!(standings, [(running, 0, 1), (running, 1, 1), (BrokerStatus::Unreachable, 0, 0)]);
    assert!(activity.topics.iter().any(|topic| topic.topic == "orders" && topic.size_bytes > 0), "{activity:?}");

    fake.set_active(None);
    soon(async {
        while report(&one).await.active_controller.is_some() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    assert!(report(&one).await.brokers.contains_key(&broker(2)), "the brokers respond all the same");
}

#[tokio::test]
async fn a_report_names_the_corrupt_offsets_of_a_replica() {
    let fake = Fake::start(1).await;
    let one = start(&fake, 1, SimDisk::new(1)).await;
    let partition = fake.create_topic("orders", &[1], &[]);
    eventually(|| one.leads(partition)).await;
    assert_eq!(one.produce(partition, "a").await.error, None);
    let start = Offset::new(0);
    let end = Offset::new(1);
    one.handle.api().partitions.find(partition).unwrap().note_corruption(CorruptRange { start, end });
    assert_eq!(report(&one).await.brokers[&broker(1)].corrupt, [CorruptReplica { partition, start, end }]);
}

#[tokio::test]
async fn a_report_is_rebuilt_once_something_has_happened() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let insight = Arc::clone(&node.handle.api().insight);
    // The cached report never expires here, so only an event can replace it.
    let newest = || async { insight.report_not_older_than(Duration::MAX).await.unwrap() };
    soon(newest()).await;
    let tp = fake.create_topic("orders", &[1], &[]);
    soon(async {
        while newest().await.image.partition(tp).is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    node.stop().await;
}

#[tokio::test]
async fn a_report_of_a_moment_at_which_a_broker_dies_says_that_it_is_fenced() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    // No process listens at the address of broker 3, as if it had just been killed.
    let broker_epoch = fake.add_broker(3);
    eventually(|| node.handle.api().link.image().broker(broker(3)).is_some_and(|broker| !broker.fenced)).await;

    let fence = NodeCommand::FenceBroker { broker: broker(3), broker_epoch, reason: None };
    // The report is begun first, so it begins with metadata that lists the broker as unfenced.
    let (report, _) = tokio::join!(report(&node), async { fake.run(&fence).unwrap() });
    assert!(report.image.brokers[&broker(3)].fenced, "{report:?}");
    node.stop().await;
}

#[tokio::test]
async fn explaining_what_does_not_exist_fails_with_its_name_and_a_similar_one() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let tp = fake.create_topic("orders", &[1], &[]);
    eventually(|| node.leads(tp)).await;
    let explain = async |subject| {
        let explained = soon(insight(&node).explain(v1::ExplainRequest { subject: Some(subject) })).await;
        explained.map(drop).map_err(|status| error_from_status(&status))
    };
    assert_eq!(explain(Subject::Topic("orders".into())).await, Ok(()));
    assert_eq!(explain(Subject::Broker(1)).await, Ok(()));
    for (subject, code, message) in [
        (Subject::Topic("order".into()), ErrorCode::UnknownTopic, "unknown topic \"order\"; did you mean \"orders\"?"),
        (Subject::Topic("x".into()), ErrorCode::UnknownTopic, "unknown topic \"x\""),
        (Subject::Group("billing".into()), ErrorCode::GroupIdNotFound, "unknown group \"billing\""),
        (Subject::Broker(9), ErrorCode::UnknownBroker, "unknown broker 9; the cluster has the brokers 1"),
    ] {
        let error = explain(subject).await.unwrap_err();
        assert_eq!((error.error_code(), &*error.message), (code, message));
    }
    node.stop().await;
}

#[tokio::test]
async fn events_are_listed_from_the_newest_on_and_only_those_of_the_topic() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    for topic in ["orders", "payments"] {
        let tp = fake.create_topic(topic, &[1], &[]);
        eventually(|| node.leads(tp)).await;
    }
    let list = async |topic: &str, events_max| {
        let request = v1::ListEventsRequest { topic: topic.into(), events_max, ..Default::default() };
        soon(insight(&node).list_events(request)).await.unwrap().into_inner().events
    };
    let all = list("", 0).await;
    assert!(all.len() >= 2 && all.is_sorted_by(|newer, older| newer.at_ms >= older.at_ms), "{all:?}");
    assert_eq!(list("", 1).await, all[..1]);
    let of_orders = list("orders", 0).await;
    assert!(!of_orders.is_empty() && of_orders.iter().all(|event| event.text.contains("orders")), "{of_orders:?}");
    assert!(list("missing", 0).await.is_empty());
    node.stop().await;
}
