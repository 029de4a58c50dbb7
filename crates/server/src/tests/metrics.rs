//! Tests of the metrics of complete brokers.

use highwater_metrics::{Page, families};
use highwater_proto::v1;
use highwater_storage::sim::SimDisk;
use highwater_testkit::exposition::Exposition;
use highwater_types::ErrorCode;

use super::harness::{batch, error_code, eventually, fetch_request, partition_of, soon};
use super::whole::{Node, start};
use crate::tests::link::fake::Fake;

async fn scrape(node: &Node) -> Exposition {
    let mut page = Page::default();
    soon(node.handle.scrape().write(&mut page)).await;
    Exposition::parse(&page.to_string()).unwrap()
}

/// Scrapes the broker until the metric `name`, which has no labels, is `value`.
async fn scrape_until(node: &Node, name: &str, value: f64) -> Exposition {
    soon(async {
        loop {
            let scraped = scrape(node).await;
            if scraped.value(name, &[]) == Some(value) {
                return scraped;
            }
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
    })
    .await
}

#[tokio::test]
async fn a_fetch_for_a_repair_does_not_count_as_a_consumer() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let tp = fake.create_topic("t", &[1], &[]);
    eventually(|| node.leads(tp)).await;
    assert_eq!(node.produce(tp, "a").await.error, None);
    let request = v1::FetchRequest { to_log_end: true, ..fetch_request(1, std::time::Duration::ZERO, &[(tp, 0)]) };
    let mut client = v1::data_client::DataClient::new(node.channel_of_node());
    let mut responses = soon(client.fetch(tokio_stream::once(request))).await.unwrap().into_inner();
    assert!(!soon(responses.message()).await.unwrap().unwrap().partitions[0].records.is_empty());
    let scraped = scrape(&node).await;
    assert_eq!(scraped.value("highwater_topic_bytes_out_total", &[("topic", "t")]), Some(0.0));
}

#[tokio::test]
async fn a_scrape_counts_produced_consumed_and_rejected_records_and_lost_replicas() {
    let fake = Fake::start(1).await;
    let one = start(&fake, 1, SimDisk::new(1)).await;
    let two = start(&fake, 2, SimDisk::new(2)).await;
    let tp = fake.create_topic("t", &[1, 2], &[("min.insync.replicas", "1")]);
    eventually(|| one.leads(tp)).await;
    assert_eq!(one.produce(tp, "a").await.error, None);
    assert_eq!(one.read(tp).await, ["a"]);
    let bytes = batch(&["a"]).len() as f64;

    let led = scrape(&one).await;
    let of_topic = |name: &str| led.value(&format!("highwater_topic_{name}"), &[("topic", "t")]);
    assert_eq!((of_topic("bytes_in_total"), of_topic("records_in_total")), (Some(bytes), Some(1.0)));
    assert_eq!((of_topic("bytes_out_total"), of_topic("records_out_total")), (Some(bytes), Some(1.0)));
    assert_eq!((of_topic("committed_offsets_total"), of_topic("log_bytes")), (Some(1.0), Some(bytes)));
    for (name, value) in [
        ("produce_request_seconds_count", 1.0),
        ("fetch_request_seconds_count", 1.0),
        ("partitions", 1.0),
        ("partitions_led", 1.0),
        ("partitions_under_replicated", 0.0),
        ("isr_shrinks_total", 0.0),
        ("leaderships_acquired_total", 1.0),
        ("replica_bytes_out_total", bytes),
        ("broker_registered", 1.0),
        ("broker_fenced", 0.0),
    ] {
        assert_eq!(led.value(&format!("highwater_{name}"), &[]), Some(value), "{name}");
    }
    assert!(led.value("highwater_fsync_seconds_count", &[("dir", "/data")]).unwrap() >= 1.0);
    assert!(led.value("highwater_disk_free_bytes", &[("dir", "/data")]).unwrap() > 0.0);
    assert!(led.value("highwater_connections", &[]).unwrap() >= 1.0);
    assert!(led.value("highwater_replication_throttle_bytes_per_second", &[]).unwrap() >= f64::from(1 << 20));
    let followed = scrape_until(&two, "highwater_replica_bytes_in_total", bytes).await;
    assert_eq!(followed.value("highwater_partitions_led", &[]), Some(0.0));
    assert_eq!(followed.value("highwater_topic_log_bytes", &[("topic", "t")]), Some(bytes));

    assert_eq!(error_code(&one.produce(partition_of(tp.topic, 9), "a").await.error), ErrorCode::UnknownPartition);
    two.disk.fail_syncs(Some("/data"));
    assert_eq!(one.produce(tp, "b").await.error, None);
    let alone = scrape_until(&one, "highwater_partitions_under_replicated", 1.0).await;
    let unknown = [("api", "produce"), ("reason", "UnknownPartition")];
    assert_eq!(alone.value("highwater_requests_rejected_total", &unknown), Some(1.0));
    assert_eq!(alone.value("highwater_isr_shrinks_total", &[]), Some(1.0));
    assert_eq!(alone.value("highwater_isr_expansions_total", &[]), Some(0.0));
    assert_eq!(alone.value("highwater_partitions_under_min_isr", &[]), Some(0.0));
    // The next record is on the leader only.
    assert_eq!(one.produce(tp, "c").await.error, None);
    scrape_until(&one, "highwater_follower_lag_records_max", 1.0).await;
    assert_eq!(scrape(&two).await.value("highwater_disk_offline", &[("dir", "/data")]), Some(1.0));
}

#[tokio::test]
async fn only_the_first_online_broker_writes_what_is_wrong_with_the_cluster() {
    let fake = Fake::start(1).await;
    let one = start(&fake, 1, SimDisk::new(1)).await;
    let two = start(&fake, 2, SimDisk::new(2)).await;
    assert!(scrape(&one).await.sum("highwater_findings").is_some());
    eventually(|| two.handle.api().link.image().is_active(one.handle.api().partitions.me())).await;
    assert_eq!(scrape(&two).await.sum("highwater_findings"), None);
}

#[tokio::test]
async fn the_budgets_of_the_ledger_have_gauges_and_a_commit_counts_for_the_groups() {
    let fake = Fake::start(1).await;
    let node = crate::tests::whole::start_alone(&fake, SimDisk::new(1)).await;
    let used = async |budget: &str| scrape(&node).await.value("highwater_memory_used_bytes", &[("budget", budget)]);
    for budget in highwater_settings::LEDGER {
        assert_eq!(used(budget.name).await, Some(0.0), "{}", budget.name);
    }
    let tp = fake.create_topic("t", &[1], &[]);
    eventually(|| node.leads(tp)).await;
    let client = highwater_client::Client::connect(format!("127.0.0.1:{}", node.handle.port())).await.unwrap();
    let position = highwater_client::Position {
        offset: highwater_types::Offset::ZERO,
        leader_epoch: highwater_types::LeaderEpoch::NONE,
    };
    let (topic, metadata) = ("t".into(), "m".repeat(4000));
    let offset =
        highwater_client::OffsetToCommit { topic, topic_id: tp.topic, partition: tp.partition, position, metadata };
    client.admin().alter_group_offsets("g", &[offset]).await.unwrap();
    assert!((4000.0..6000.0).contains(&used("groups").await.unwrap()));
}

#[tokio::test]
async fn every_metric_family_of_a_broker_exists_from_the_start() {
    let fake = Fake::start(1).await;
    let node = start(&fake, 1, SimDisk::new(1)).await;
    let found = scrape(&node).await;
    // Other parts of the process have these metrics, such as the server for Kafka's protocol.
    let prefixes_of_others = [
        "highwater_controller_",
        "highwater_raft_",
        "highwater_cluster_",
        "highwater_build_",
        "highwater_certificate_",
        "highwater_tls_",
        "highwater_kafka_",
        "highwater_memory_budget_",
        "process_",
    ];
    for family in
        families::ALL.iter().filter(|family| !prefixes_of_others.iter().any(|other| family.name.starts_with(other)))
    {
        let is_there = found.families().any(|(name, kind)| (name, kind) == (family.name, family.kind.name()));
        // The lag by partition is off by default, and this cluster has no mirror.
        let is_optional = ["partition", "mirror"].iter().any(|label| family.labels.contains(label));
        assert_eq!(is_there, !is_optional, "{}", family.name);
    }
}
