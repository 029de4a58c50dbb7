//! Replicas move to other brokers while records are written, by the command line.

use std::process::{Child, Command};
use std::sync::Mutex;

use highwater_client::{BrokerId, PartitionMetadata};
use highwater_testkit::local_cluster::SmallDisk;
use highwater_testkit::oracle::Expectations;
use highwater_testkit::{LocalCluster, LocalClusterConfig, NodeId};
use tempfile::NamedTempFile;

use crate::cli::{fails, json, succeeds};
use crate::common::{BINARY, Fixture, SOON, TOPIC, broker, cluster_permit, wait_until};

/// Formats broker ids as arguments, as in `4,1,2`.
fn list(brokers: &[BrokerId]) -> String {
    brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Waits until every unfenced broker has the newest metadata. The command changes nothing, and gets its response only
/// then.
fn wait_until_all_brokers_know(bootstrap: &str) {
    succeeds(bootstrap, "cluster undrain 4", "");
}

/// A command that runs beside the test.
struct RunningCommand {
    process: Mutex<Child>,
    /// Standard output and standard error.
    output: NamedTempFile,
}

impl RunningCommand {
    fn start(bootstrap: &str, args: &str) -> Self {
        let output = NamedTempFile::new().expect("a temporary file");
        let file = || output.as_file().try_clone().expect("a file descriptor");
        let mut command = Command::new(BINARY);
        command.args(args.split_whitespace()).env("HIGHWATER_BOOTSTRAP", bootstrap);
        command.stdin(std::process::Stdio::null()).stdout(file()).stderr(file());
        Self { process: Mutex::new(command.spawn().expect("the binary runs")), output }
    }

    fn printed(&self) -> String {
        std::fs::read_to_string(self.output.path()).expect("text")
    }

    /// Waits until the command has ended with `code`, and returns what it has printed.
    async fn ends_with(self, code: i32) -> String {
        let status = || self.process.lock().expect("no panic").try_wait().expect("a child of this process");
        wait_until("the end of the command", || status().is_some()).await;
        assert_eq!(status().and_then(|status| status.code()), Some(code), "{}", self.printed());
        self.printed()
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        if let Ok(process) = self.process.get_mut() {
            let _ = process.kill().and_then(|()| process.wait());
        }
    }
}

/// Configures four brokers. No replica moves to a disk that is nearly full. So each broker gets an empty file system of
/// its own, if this process may mount one.
fn four_brokers(mut config: LocalClusterConfig, auto_balance: bool) -> LocalClusterConfig {
    if SmallDisk::is_possible() {
        config.small_disks.extend((1..=4).map(|id| (NodeId::broker(id), 4 << 30)));
    }
    LocalClusterConfig { brokers: 4, ..config }.setting("controller.auto_balance", auto_balance)
}

/// Starts a cluster whose topic is on the brokers 1, 2 and 3. Broker 4 is configured, and has never run.
async fn before_broker_4_joins(auto_balance: bool) -> Fixture {
    let permit = cluster_permit().await;
    let config = four_brokers(LocalClusterConfig { controllers: 1, ..LocalClusterConfig::new(BINARY) }, auto_balance);
    let mut cluster = LocalCluster::prepare(config).unwrap_or_else(|error| panic!("{error}"));
    for node in [NodeId::controller(1), NodeId::broker(1), NodeId::broker(2), NodeId::broker(3)] {
        cluster.start_node(node).expect("the binary starts");
    }
    cluster.wait_ready(SOON).await.unwrap_or_else(|error| panic!("{error}"));
    Fixture::of(cluster, permit, |topic| topic).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_moves_and_a_broker_is_removed_while_records_are_written() {
    // No replica may move unless this test moves it.
    let mut fixture = Fixture::with(|config| four_brokers(config, false), |topic| topic).await;
    let at = fixture.cluster.bootstrap();
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(100).await;

    // Partition 0 has to move to the broker that has no replica of it. That one is down, so the move waits.
    let before = fixture.partition(0).replicas;
    let new = fixture.cluster.broker_ids().into_iter().find(|id| !before.contains(id)).expect("four brokers");
    let target = vec![new, before[0], before[1]];
    fixture.kill(broker(new));
    succeeds(&at, &format!("topic move {TOPIC} --partition 0 --to {}", list(&target)), "");
    let moves = json(&succeeds(&at, "cluster moves -o json", ""));
    assert_eq!(moves[0]["catching_up"], serde_json::json!([new.get()]), "{moves}");
    assert_eq!(moves[0]["removing"], serde_json::json!([before[2].get()]), "{moves}");
    assert_eq!(moves[0]["reason"], "requested", "{moves}");
    let described = json(&succeeds(&at, &format!("topic describe {TOPIC} -o json"), ""));
    let first = &described["partitions"][0];
    assert!(described["replication_factor"] == 3 && first["move"]["reason"] == "requested", "{described}");
    assert!(succeeds(&at, &format!("cluster moves --cancel {TOPIC}"), "").contains("1 reassignment(s) cancelled"));
    assert!(succeeds(&at, "cluster moves", "").contains("no reassignments in progress"));
    fixture.wait_partitions("the replicas of before", |all| all[0].replicas == before).await;

    fixture.start(broker(new));
    succeeds(&at, &format!("topic move {TOPIC} --partition 0 --to {}", list(&target)), "");
    let is_moved = |partition: &PartitionMetadata| partition.replicas == target && partition.isr.len() == 3;
    fixture.wait_partitions("partition 0 on its new replicas", |all| is_moved(&all[0])).await;
    assert!(fails(&at, &format!("topic move {TOPIC} --to 1,1,2"), "", 1).contains(&format!("{TOPIC}-0")));

    // Other brokers lead while a broker is drained, and it keeps its replicas.
    let drained = fixture.leader(0);
    succeeds(&at, &format!("cluster drain {drained}"), "");
    fixture
        .wait_partitions("other leaders", |all| {
            all.iter().all(|partition| partition.leader.is_some_and(|id| id != drained))
        })
        .await;
    assert!(fixture.partition(0).replicas == target, "{:?}", fixture.partition(0));
    succeeds(&at, &format!("cluster undrain {drained}"), "");

    // All replicas leave a broker, which then stops and is forgotten.
    let leaving = before[0];
    let plan = succeeds(&at, &format!("cluster remove-broker {leaving} --dry-run"), "");
    assert!(plan.contains("would be moved") && fixture.partition(0).replicas == target, "{plan}");
    assert!(plan.contains("a broker is being removed"), "{plan}");
    let removal = RunningCommand::start(&at, &format!("cluster remove-broker {leaving}"));
    wait_until("the end of the moves", || removal.printed().contains("can be stopped now")).await;
    let without =
        |partition: &PartitionMetadata| !partition.replicas.contains(&leaving) && partition.replicas.len() == 3;
    fixture.wait_partitions("no replica on the broker", |all| all.iter().all(without)).await;
    assert!(
        succeeds(&at, &format!("cluster remove-broker {leaving} --no-wait"), "").contains("run this command again")
    );
    fixture.wait_acknowledged(100).await;
    fixture.cluster.stop(broker(leaving), SOON).await.unwrap_or_else(|error| panic!("{error}"));
    assert!(removal.ends_with(0).await.contains("removed from the cluster"));
    let cluster = json(&succeeds(&at, "cluster describe -o json", ""));
    assert_eq!(cluster["brokers"].as_array().map(Vec::len), Some(3), "{cluster}");
    assert!(succeeds(&at, "cluster balance --now", "").contains("are balanced"));
    fails(&at, "cluster balance --now --dry-run", "", 2);

    // Each partition needs three brokers now.
    let needed = fixture.leader(0);
    assert!(fails(&at, &format!("cluster remove-broker {needed}"), "", 1).contains("start another broker"));
    let check = fixture.client.admin().check_cluster().await.unwrap_or_else(|error| panic!("{error}"));
    assert!(check.brokers.iter().all(|broker| !broker.is_drained), "the broker goes on as before: {check:?}");
    fixture.wait_acknowledged(100).await;
    writers.stop().await;
    fixture.check(&Expectations::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_stop_if_their_moves_are_cancelled_or_their_broker_is_undrained() {
    let mut fixture = before_broker_4_joins(false).await;
    let at = fixture.cluster.bootstrap();
    fixture.start(NodeId::broker(4));
    fixture.cluster.wait_ready(SOON).await.unwrap_or_else(|error| panic!("{error}"));

    let removal = RunningCommand::start(&at, "cluster remove-broker 4");
    wait_until("the wait for the broker", || removal.printed().contains("can be stopped now")).await;
    succeeds(&at, "cluster undrain 4", "");
    assert!(removal.ends_with(1).await.contains("it was undrained"));

    // No move can end without a leader. Broker 1 is unfenced, and can't lead because it has left the ISR first.
    fixture.kill(NodeId::broker(1));
    fixture.wait_partitions("broker 1 out of sync", |all| all.iter().all(|partition| partition.isr.len() == 2)).await;
    fixture.kill(NodeId::broker(2));
    fixture.kill(NodeId::broker(3));
    fixture.wait_partitions("no leaders", |all| all.iter().all(|partition| partition.leader.is_none())).await;
    fixture.start(NodeId::broker(1));
    let is_back = || fixture.client.metadata().broker(BrokerId::new(1)).is_some_and(|broker| !broker.fenced);
    wait_until("broker 1 online", is_back).await;
    wait_until_all_brokers_know(&at);
    for (command, reason) in [("balance", "uneven numbers of replicas"), ("remove-broker 1", "is being removed")] {
        let running = RunningCommand::start(&at, &format!("cluster {command} --max-concurrent 1"));
        fixture.wait_partitions("a move", |all| all.iter().any(PartitionMetadata::is_moving)).await;
        wait_until_all_brokers_know(&at);
        assert!(succeeds(&at, "cluster moves", "").contains(reason));
        assert!(succeeds(&at, "cluster moves --cancel", "").contains("1 reassignment(s) cancelled"));
        assert!(running.ends_with(1).await.contains("were cancelled"));
        assert!(succeeds(&at, "cluster moves", "").contains("no reassignments in progress"));
        fixture.wait_partitions("no move", |all| !all.iter().any(PartitionMetadata::is_moving)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_broker_gets_its_share_without_a_command_and_replaces_one_that_dies_for_good() {
    let mut fixture = before_broker_4_joins(true).await;
    let at = fixture.cluster.bootstrap();
    let writers = fixture.start_writers();
    let reader = fixture.start_reader();
    fixture.wait_acknowledged(100).await;

    // Nine replicas on four brokers are at least two for each.
    fixture.start(NodeId::broker(4));
    let is_even = |all: &[PartitionMetadata]| {
        let replicas_of = |id| all.iter().filter(|partition| partition.isr.contains(&BrokerId::new(id))).count();
        (1..=4).all(|id| replicas_of(id) >= 2) && !all.iter().any(PartitionMetadata::is_moving)
    };
    fixture.wait_partitions("an even spread of the replicas", is_even).await;
    let events = succeeds(&at, "events", "");
    assert!(events.contains("to broker 4 started, because brokers had uneven numbers of replicas"), "{events}");
    fixture.wait_acknowledged(100).await;

    let dead = fixture.partition(0).replicas.into_iter().find(|id| id.get() != 4).expect("three replicas");
    fixture.kill(broker(dead));
    let removal = RunningCommand::start(&at, &format!("cluster remove-broker {dead}"));
    assert!(removal.ends_with(0).await.contains("removed from the cluster"));
    let is_whole = |partition: &PartitionMetadata| {
        partition.replicas.len() == 3 && partition.isr.len() == 3 && !partition.isr.contains(&dead)
    };
    fixture.wait_partitions("three replicas in sync on the other brokers", |all| all.iter().all(is_whole)).await;
    let events = succeeds(&at, "events", "");
    assert!(events.contains("because a broker is being removed"), "{events}");
    assert!(events.contains(&format!("broker {dead} was removed from the cluster")), "{events}");
    fixture.wait_acknowledged(100).await;
    writers.stop().await;
    reader.stop().await.expect("the reader has seen no error");
    fixture.check(&Expectations::default()).await;
}
