//! Short runs with many kinds of faults at the same time.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_testkit::chaos::{self, ClusterUnderTest, FaultKind, Report, RoundConfig};
use highwater_testkit::local_cluster::{SmallDisk, report_skip};
use highwater_testkit::{LocalCluster, LocalClusterConfig, NodeId};
use tokio::sync::watch;

use crate::common::{BINARY, cluster_permit};

fn from_env(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_run_with_all_short_faults_breaks_no_guarantee_and_everything_recovers() {
    // A removal needs a fourth broker, which the next test has.
    let kinds = FaultKind::ALL.iter().copied().filter(|kind| !kind.is_long() && *kind != FaultKind::Remove).collect();
    let report = run(LocalClusterConfig::new(BINARY), kinds, 25).await;
    let injected = report.kinds.iter().map(|kind| kind.faults).sum::<usize>();
    assert!(injected >= 5 && report.counts.acknowledged > 1_000, "nothing was proved: {report}");
    assert!(report.counts.transactions[0] > 10, "nothing was proved of transactions: {report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_leaves_and_joins_while_nodes_are_killed_and_no_guarantee_breaks() {
    let mut config = LocalClusterConfig { brokers: 4, ..LocalClusterConfig::new(BINARY) };
    // No replica moves to a disk that is too full, which this machine's may be.
    if SmallDisk::is_possible() {
        config.small_disks.extend((1..=4).map(|id| (NodeId::broker(id), 2 << 30)));
    }
    let report = run(config, [FaultKind::Kill, FaultKind::Remove].into(), 15).await;
    let injected = report.kinds.iter().filter(|kind| kind.faults > 0).count();
    assert!(injected == 2 && report.counts.acknowledged > 100, "nothing was proved: {report}");
}

/// Runs one round of `seconds` on a new cluster. Fails if the round finds an anomaly.
async fn run(config: LocalClusterConfig, mut kinds: BTreeSet<FaultKind>, seconds: u64) -> Report {
    let _permit = cluster_permit().await;
    let (config, left_out) = chaos::cluster_config(config, &mut kinds, 256 << 20);
    left_out.iter().for_each(|text| report_skip(text));
    let cluster = LocalCluster::start(config).await.unwrap_or_else(|error| panic!("{error}"));
    let mut subject = ClusterUnderTest::Own(Box::new(cluster));
    let seed = from_env("HIGHWATER_CHAOS_SEED", 20);
    let config = RoundConfig {
        seed,
        length: Duration::from_secs(from_env("HIGHWATER_CHAOS_SECONDS", seconds)),
        kinds,
        partitions: 6,
        heals_within: Duration::from_secs(60),
        has_kafka_producer: false,
    };
    let (_stop, mut stopping) = watch::channel(false);
    let round = chaos::round(&mut subject, &config, &mut stopping, &mut |text| println!("{text}")).await;
    let round = round.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let report = Report::new(seed, left_out, vec![round]);
    println!("{report}");
    if report.anomalies > 0
        && let ClusterUnderTest::Own(cluster) = &mut subject
    {
        cluster.keep_files();
        println!("the nodes' logs are in {}", cluster.dir().display());
    }
    assert_eq!(report.anomalies, 0, "seed {seed}: see above");
    subject.end().await.unwrap_or_else(|error| panic!("{error}"));
    report
}
