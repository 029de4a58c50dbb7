//! The metrics that nodes export, and that the dashboard and the alerts name only metrics that exist.

use std::collections::BTreeSet;
use std::path::PathBuf;

use highwater_client::PartitionMetadata;
use highwater_metrics::families;
use highwater_testkit::NodeId;
use highwater_testkit::exposition::Exposition;
use highwater_tls::{Authority, CertificateFiles};
use highwater_types::{BrokerId, NodeName};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::common::{Fixture, SOON, broker, wait_until};
use crate::kafka::{Kafka, batch, produce};

/// Sends a request to the node's metrics port. Returns the head and the body of the response.
pub async fn ask(fixture: &Fixture, node: NodeId, what: &str) -> (String, String) {
    let log = fixture.cluster.node(node).expect("the node is there").log_path();
    // The node was given port 0. Its log says which port it uses.
    let port = || {
        let log = std::fs::read_to_string(&log).unwrap_or_default();
        let line = log.lines().rev().find(|line| line.contains(" metrics host="))?;
        line.rsplit_once("port=")?.1.trim().parse::<u16>().ok()
    };
    wait_until("a line about the port of the metrics", || port().is_some()).await;
    let response = async {
        let mut stream = TcpStream::connect(("127.0.0.1", port().expect("the port is known"))).await?;
        stream.write_all(format!("{what} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n").as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        std::io::Result::Ok(text)
    };
    let text = timeout(SOON, response).await.expect("in time").expect("a response");
    let (head, body) = text.split_once("\r\n\r\n").expect("a head");
    (head.to_owned(), body.to_owned())
}

pub async fn scrape(fixture: &Fixture, node: NodeId) -> Exposition {
    let (head, body) = ask(fixture, node, "GET /metrics").await;
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("text/plain; version=0.0.4"), "{head}");
    Exposition::parse(&body).unwrap_or_else(|error| panic!("{node}: {error}"))
}

fn repository(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// Every word of `text` that looks like a metric of Highwater.
fn metrics_in(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let ours = words.filter(|word| word.starts_with("highwater_") || word.starts_with("process_"));
    ours.map(str::to_owned).collect()
}

/// Collects the queries of a dashboard from all levels of its JSON.
fn queries(value: &serde_json::Value, found: &mut Vec<String>) {
    match value {
        serde_json::Value::Object(fields) => {
            for (name, value) in fields {
                match (name.as_str(), value) {
                    ("expr" | "query" | "definition", serde_json::Value::String(text)) => found.push(text.clone()),
                    _ => queries(value, found),
                }
            }
        }
        serde_json::Value::Array(items) => items.iter().for_each(|item| queries(item, found)),
        _ => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_export_all_metrics_that_the_dashboard_and_the_alerts_use() {
    let directory = tempfile::tempdir().expect("a directory");
    let own =
        CertificateFiles { certificate: directory.path().join("node.pem"), key: directory.path().join("node.key") };
    let (authority, _) = Authority::create("Test", 1).expect("an authority");
    let names = [NodeName::Broker(BrokerId::new(1))];
    authority.node_certificate(&names, &["localhost"], 1).expect("a certificate").write(&own).expect("new files");
    // Only a listener with TLS has a metric of its certificate.
    let with_metrics = |config: highwater_testkit::LocalClusterConfig| {
        config
            .setting("node.metrics_listen", "\"127.0.0.1:0\"")
            .setting("kafka.listeners", "[\"TLS://127.0.0.1:0\"]")
            .setting("security.protocols", "[\"TLS:SSL\"]")
            .setting("broker.partition_lag_metrics", true)
            .setting("security.certificate", format!("{:?}", own.certificate))
            .setting("security.certificate_key", format!("{:?}", own.key))
    };
    let mut fixture = Fixture::with(with_metrics, |topic| topic).await;
    fixture.wait_all_in_sync().await;
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(200).await;
    // A counter of errors appears with the first error, so this causes one: it writes to a partition that does not
    // exist.
    let mut kafka = Kafka::connect(&fixture, fixture.leader(0)).await;
    let mut beyond = produce(-1, batch(0..1));
    beyond.topic_data[0].partition_data[0].index = 99;
    assert_ne!(kafka.call(9, &beyond).await.responses[0].partition_responses[0].error_code, 0);
    let mut nodes: Vec<NodeId> = fixture.cluster.nodes().map(|(id, _)| id).collect();
    let mut active = 0.0;
    let mut produced = 0.0;
    let mut led = 0.0;
    let mut names = BTreeSet::new();
    for node in &nodes {
        let found = scrape(&fixture, *node).await;
        active += found.sum("highwater_controller_active").unwrap_or(0.0);
        produced += found.value("highwater_topic_records_in_total", &[("topic", "events")]).unwrap_or(0.0);
        led += found.sum("highwater_partitions_led").unwrap_or(0.0);
        if cfg!(target_os = "linux") {
            assert!(found.value("process_resident_memory_bytes", &[]).is_some_and(|bytes| bytes > 1e6), "{node}");
        } else {
            // Only Linux has the process metrics, so the checks below must not miss them.
            names.extend(
                families::ALL.iter().map(|family| family.name.to_owned()).filter(|name| name.starts_with("process_")),
            );
        }
        names.extend(found.names().map(str::to_owned));
    }
    assert!(active == 1.0 && led >= 3.0 && produced >= 200.0, "{active} {led} {produced}");
    // Only a cluster with a mirror has the metrics of mirrors, so the checks below must not miss them.
    let is_of_mirror = |name: &String| name.starts_with("highwater_mirror_");
    assert!(!names.iter().any(is_of_mirror), "{names:?}");
    names.extend(families::ALL.iter().map(|family| family.name.to_owned()).filter(is_of_mirror));
    for family in families::ALL {
        assert!(names.iter().any(|name| name.starts_with(family.name)), "{} is nowhere", family.name);
    }

    let dashboard = std::fs::read(repository("deploy/grafana/dashboards/highwater.json")).expect("a dashboard");
    let dashboard: serde_json::Value = serde_json::from_slice(&dashboard).expect("JSON");
    let mut asked = Vec::new();
    queries(&dashboard, &mut asked);
    let alerts = std::fs::read_to_string(repository("deploy/prometheus/alerts.yml")).expect("alerts");
    let alerts = alerts.lines().filter_map(|line| line.trim().strip_prefix("expr: ")).map(str::to_owned);
    let asked: BTreeSet<String> = asked.into_iter().chain(alerts).flat_map(|text| metrics_in(&text)).collect();
    assert!(asked.len() > 30, "{asked:?}");
    let missing: Vec<_> = asked.difference(&names).collect();
    assert!(missing.is_empty(), "asked for, and in no scrape: {missing:?}");

    let dead = fixture.partition(0).replicas.into_iter().find(|id| *id != fixture.leader(0)).expect("three replicas");
    fixture.kill(broker(dead));
    let gone = |partition: &PartitionMetadata| !partition.isr.contains(&dead);
    fixture.wait_partitions("a smaller ISR", |partitions| partitions.iter().all(gone)).await;
    fixture.wait_acknowledged(100).await;
    writers.stop().await;
    nodes.retain(|node| *node != broker(dead));
    let deadline = tokio::time::Instant::now() + SOON;
    loop {
        // The client knows the new state already, and the nodes may learn it a moment later.
        let mut under_replicated = 0.0;
        let mut shrinks = 0.0;
        let mut fenced = 0.0_f64;
        for node in &nodes {
            let found = scrape(&fixture, *node).await;
            under_replicated += found.sum("highwater_partitions_under_replicated").unwrap_or(0.0);
            shrinks += found.sum("highwater_isr_shrinks_total").unwrap_or(0.0);
            let here = found.value("highwater_cluster_brokers", &[("state", "fenced")]).unwrap_or(0.0);
            fenced = fenced.max(here);
        }
        if under_replicated == 3.0 && shrinks >= 1.0 && fenced == 1.0 {
            break;
        }
        let is_late = tokio::time::Instant::now() >= deadline;
        assert!(!is_late, "{under_replicated} under-replicated, {shrinks} shrinks, {fenced} fenced");
    }

    for (what, status) in [("GET /healthz", "200"), ("GET /", "404"), ("POST /metrics", "405")] {
        let (head, _) = ask(&fixture, nodes[0], what).await;
        assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{what}: {head}");
    }
}
