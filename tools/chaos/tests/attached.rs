//! Tests `highwater-chaos` on a cluster that `highwater cluster up` runs, and its messages.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use highwater_testkit::chaos::ClusterUnderTest;
use tokio::time::{Instant, sleep};

const BINARY: &str = env!("CARGO_BIN_EXE_highwater-chaos");
/// Timeout for the start of a cluster, on a slow machine in a debug build.
const SOON: Duration = Duration::from_secs(30);

/// The process that runs the cluster. It is killed at the end of the test.
struct Runner(Child);

impl Drop for Runner {
    fn drop(&mut self) {
        // The nodes end too, because their standard input closes.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// `cargo test --workspace` has built this program.
fn highwater() -> PathBuf {
    Path::new(BINARY).with_file_name("highwater")
}

/// Starts a controller and two brokers in the directory `data`.
async fn start_cluster(data: &Path, port: &str) -> Runner {
    let up = ["cluster", "up", "--controllers", "1", "--brokers", "2", "--port", port, "--data-dir"];
    let runner = Runner(
        Command::new(highwater())
            .args(up)
            .arg(data)
            .args(["--set", "broker.internal_topics_replication_factor=2"])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary starts"),
    );
    let deadline = Instant::now() + SOON;
    while ClusterUnderTest::in_directory(data).await.is_err() {
        assert!(Instant::now() < deadline, "no cluster came up in {}", data.display());
        sleep(Duration::from_millis(50)).await;
    }
    runner
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_checks_a_cluster_under_the_given_faults_and_leaves_nothing_behind() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let _runner = start_cluster(&data, "23492").await;
    let bootstrap = ClusterUnderTest::in_directory(&data).await.expect("the cluster is up").bootstrap();
    let [kill, start] = ["kill", "start"].map(|verb| format!("{:?} cluster {verb} {{node}} -d {data:?}", highwater()));
    let chaos = Command::new(BINARY)
        .args(["--bootstrap", &bootstrap, "--minutes", "0.15", "--seed", "3", "--partitions", "2", "--output", "json"])
        .args(["--workloads", "kafka-appends,kafka-transactions"])
        .args(["--nodes", "broker-2", "--kill", &kill, "--start", &start])
        .output()
        .expect("the binary starts");
    let said = String::from_utf8_lossy(&chaos.stderr);
    assert!(chaos.status.success(), "{}\n{said}", String::from_utf8_lossy(&chaos.stdout));
    let report: serde_json::Value = serde_json::from_slice(&chaos.stdout).expect("JSON");
    let round = &report["rounds"][0];
    assert_eq!(round["faults"][0][1], "kill broker-2", "{report:#}");
    assert!(round["acknowledged"].as_u64() > Some(0) && round["read"].as_u64() > Some(0), "{report:#}");
    let list =
        Command::new(highwater()).args(["topic", "list", "--bootstrap", &bootstrap]).output().expect("the CLI starts");
    assert!(list.status.success() && !String::from_utf8_lossy(&list.stdout).contains("highwater-chaos-"), "{list:?}");
}

#[test]
fn bootstrap_says_what_is_wrong_with_its_arguments_or_the_connection() {
    for (args, code, text) in [
        ("--bootstrap 127.0.0.1:1", 3, "127.0.0.1:1: can't connect"),
        ("--bootstrap 127.0.0.1:1 --nodes a --kill {node}", 2, "--start"),
        ("--bootstrap 127.0.0.1:1 --nodes a --kill true --start true", 2, "must have {node}"),
        ("--bootstrap 127.0.0.1:1 --nodes a", 2, "--nodes needs --kill"),
        ("--bootstrap 127.0.0.1:1 --faults kill", 2, "cannot be used with"),
        ("--bootstrap 127.0.0.1:1 --topic-config retention.ms=1", 2, "the workloads choose retention.ms"),
        ("--tls", 2, "--bootstrap"),
    ] {
        let chaos = Command::new(BINARY).args(args.split(' ')).output().expect("the binary starts");
        let said = String::from_utf8_lossy(&chaos.stderr);
        assert!(chaos.status.code() == Some(code) && said.contains(text), "{args}: {}: {said}", chaos.status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_does_not_take_the_faults_of_chaos_for_failures() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let mut runner = start_cluster(&data, "23092").await;
    let run = ["--minutes", "0.15", "--seed", "3", "--faults=all", "--partitions", "2", "--output", "json"];
    let chaos = Command::new(BINARY).args(run).arg("--running").arg(&data).output().expect("the binary starts");
    let said = String::from_utf8_lossy(&chaos.stderr);
    let report: serde_json::Value =
        serde_json::from_slice(&chaos.stdout).unwrap_or_else(|error| panic!("{error}: {said}"));
    assert!(chaos.status.success(), "{report:#}\n{said}");
    assert!(said.contains("left out"), "{said}");
    let faults: u64 =
        report["kinds"].as_array().expect("kinds").iter().filter_map(|report| report["faults"].as_u64()).sum();
    assert!(faults > 0 && report["counts"]["acknowledged"].as_u64() > Some(100), "{report:#}");
    // The process that runs the cluster has not ended: it knows that the nodes were killed on purpose.
    let ended = runner.0.try_wait().expect("the runner is our child");
    if ended.is_some() {
        let mut said = String::new();
        runner.0.stderr.take().expect("the output is piped").read_to_string(&mut said).expect("text");
        panic!("the cluster ended: {said}");
    }
}

#[test]
fn the_exit_code_is_3_without_a_cluster_and_2_for_an_unknown_kind_of_fault() {
    let dir = tempfile::tempdir().expect("a directory");
    let chaos = |args: &[&str]| Command::new(BINARY).args(args).output().expect("the binary starts");
    let none = chaos(&["--running", dir.path().to_str().expect("text")]);
    let said = String::from_utf8_lossy(&none.stderr);
    assert_eq!(none.status.code(), Some(3), "{said}");
    assert!(said.contains("no cluster runs in") && said.contains("cluster up --data-dir"), "{said}");
    let wrong = chaos(&["--faults", "meteor"]);
    assert_eq!(wrong.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("kill-controllers"));
}
