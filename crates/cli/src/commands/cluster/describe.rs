//! `highwater cluster describe`: shows the state of a cluster.

use std::time::Duration;

use clap::Args;
use highwater_client::{BrokerId, BrokerStatus, Client, ClusterCheck, ControllerId, DataDirCheck};
use serde::Serialize;

use crate::args::ConnectArgs;
use crate::failure::Outcome;
use crate::output::{OutputArgs, format_bytes, format_duration, format_facts, format_table, mark_wrong};

/// Show cluster status, controllers, brokers and disk usage.
///
/// Use `highwater explain` for the causes and remedies of problems.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater cluster describe
  highwater cluster describe --bootstrap 10.0.0.1:9092 --output json")]
pub struct Describe {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// A cluster as it is printed.
#[derive(Debug, Serialize)]
pub struct ClusterOut {
    /// The problems of the cluster, in words. Empty: there are none.
    problems: Vec<String>,
    cluster_id: String,
    metadata_version: u64,
    active_controller: Option<u64>,
    topics: u32,
    partitions: u32,
    under_replicated_partitions: u32,
    offline_partitions: u32,
    controllers: Vec<ControllerOut>,
    brokers: Vec<BrokerOut>,
}

#[derive(Debug, Serialize)]
struct ControllerOut {
    id: u64,
    address: Option<String>,
    role: &'static str,
    state: &'static str,
    /// `None`: not known.
    state_seconds: Option<u64>,
    matched_index: u64,
}

#[derive(Debug, Serialize)]
struct BrokerOut {
    id: u32,
    address: String,
    rack: Option<String>,
    state: &'static str,
    /// Time since the broker is in this state, in seconds. `None`: not known.
    state_seconds: Option<u64>,
    leads: usize,
    replicas: usize,
    data_dirs: Vec<DataDirCheck>,
}

/// Returns the words for the state of a broker.
const fn broker_state(status: BrokerStatus, is_drained: bool) -> &'static str {
    match status {
        BrokerStatus::Online if is_drained => "drained, online",
        status => status.name(),
    }
}

/// Adds the time to a state, as in `unreachable for 16 s` and `stopped cleanly 3 min ago`.
fn with_time(state: &str, seconds: Option<u64>) -> String {
    match seconds.map(|seconds| format_duration(Duration::from_secs(seconds))) {
        None => state.to_owned(),
        Some(time) if state.starts_with("stopped") => format!("{state} {time} ago"),
        Some(time) => format!("{state} for {time}"),
    }
}

impl ClusterOut {
    /// Asks each node of the cluster for its state.
    pub async fn fetch(client: &Client) -> Outcome<Self> {
        let check = client.admin().check_cluster().await?;
        let metadata = client.metadata();
        let partitions = || metadata.topics().flat_map(|topic| &topic.partitions);
        let partition_counts = |id| {
            let leads = partitions().filter(|partition| partition.leader == Some(id)).count();
            (leads, partitions().filter(|partition| partition.replicas.contains(&id)).count())
        };
        Ok(Self::from_check(check, partition_counts))
    }

    /// Builds the output from a check of the cluster. `partition_counts` returns how many partitions a broker leads,
    /// and of how many it has a replica.
    fn from_check(check: ClusterCheck, partition_counts: impl Fn(BrokerId) -> (usize, usize)) -> Self {
        let ClusterCheck { cluster, problems, controllers: controller_checks, brokers: mut broker_checks } = check;
        let active = cluster.active_controller;
        let controllers = cluster.controllers.into_iter().map(|controller| {
            let check =
                controller_checks.iter().find(|check| check.id == controller.id).filter(|check| check.is_unreachable);
            ControllerOut {
                id: controller.id.get(),
                address: controller.address.map(|at| at.to_string()),
                role: match (active == Some(controller.id), controller.voter) {
                    (true, _) => "active",
                    (false, true) => "voter",
                    (false, false) => "learner",
                },
                state: if check.is_some() { "unreachable" } else { "running" },
                state_seconds: check.and_then(|check| check.unreachable_for).map(|time| time.as_secs()),
                matched_index: controller.matched_index,
            }
        });
        let brokers = cluster.brokers.into_iter().map(|broker| {
            let (leads, replicas) = partition_counts(broker.id);
            let check = broker_checks.iter().position(|check| check.id == broker.id);
            let check = check.map(|at| broker_checks.swap_remove(at));
            let state = check.as_ref().map(|check| broker_state(check.status, check.is_drained));
            BrokerOut {
                id: broker.id.get(),
                address: broker.address.to_string(),
                rack: broker.rack,
                state: state.unwrap_or(broker_state(BrokerStatus::Unreachable, false)),
                state_seconds: check.as_ref().and_then(|check| check.status_for).map(|time| time.as_secs()),
                leads,
                replicas,
                data_dirs: check.into_iter().flat_map(|check| check.data_dirs).collect(),
            }
        });
        Self {
            problems,
            cluster_id: cluster.cluster_id,
            metadata_version: cluster.metadata_version.get(),
            active_controller: active.map(ControllerId::get),
            topics: cluster.topics,
            partitions: cluster.partitions,
            under_replicated_partitions: cluster.under_replicated_partitions,
            offline_partitions: cluster.offline_partitions,
            controllers: controllers.collect(),
            brokers: brokers.collect(),
        }
    }

    fn to_text(&self) -> String {
        let state = match self.problems.as_slice() {
            [] => "healthy".to_owned(),
            problems => mark_wrong(&format!("PROBLEMS: {}", problems.join(" "))),
        };
        let head = format_facts(&[
            ("state", state),
            ("cluster", self.cluster_id.clone()),
            ("metadata version", self.metadata_version.to_string()),
            ("topics", format!("{} (including internal)", self.topics)),
            ("partitions", self.partitions.to_string()),
            ("under-replicated", self.under_replicated_partitions.to_string()),
            ("offline", self.offline_partitions.to_string()),
        ]);
        let controllers = self.controllers.iter().map(|controller| {
            let address = controller.address.clone().unwrap_or_else(|| "-".to_owned());
            let state = with_time(controller.state, controller.state_seconds);
            vec![
                controller.id.to_string(),
                address,
                controller.role.to_owned(),
                state,
                controller.matched_index.to_string(),
            ]
        });
        let brokers = self.brokers.iter().map(|broker| {
            vec![
                broker.id.to_string(),
                broker.address.clone(),
                broker.rack.clone().unwrap_or_else(|| "-".to_owned()),
                with_time(broker.state, broker.state_seconds),
                broker.leads.to_string(),
                broker.replicas.to_string(),
                disks_text(&broker.data_dirs),
            ]
        });
        format!(
            "{head}\n\n{}\n\n{}",
            format_table(&["#controller", "address", "role", "state", "#log index"], controllers),
            format_table(&["#broker", "address", "rack", "state", "#leaders", "#replicas", "free disk"], brokers)
        )
    }
}

/// Formats the free space of each data directory, as in `3.1 GiB of 50.0 GiB`.
fn disks_text(dirs: &[DataDirCheck]) -> String {
    let one = |dir: &DataDirCheck| {
        let space = format!("{} of {}", format_bytes(dir.free_bytes), format_bytes(dir.total_bytes));
        match (&dir.error, dir.is_full) {
            (Some(_), _) => format!("{} is offline", dir.path),
            (None, true) => format!("{space} (full)"),
            (None, false) if dir.is_cordoned => format!("{space} ({} is cordoned)", dir.path),
            (None, false) => space,
        }
    };
    let text = dirs.iter().map(one).collect::<Vec<_>>().join(", ");
    if text.is_empty() { "-".to_owned() } else { text }
}

impl Describe {
    pub async fn run(self) -> Outcome {
        let client = self.connect.connect().await?;
        self.output.print(&ClusterOut::fetch(&client).await?, ClusterOut::to_text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broker(id: u32, state: &'static str, state_seconds: Option<u64>, data_dirs: Vec<DataDirCheck>) -> BrokerOut {
        let address = format!("h:{id}");
        BrokerOut { id, address, rack: None, state, state_seconds, leads: 0, replicas: 2, data_dirs }
    }

    #[test]
    fn the_first_line_names_the_problems_and_each_node_shows_its_state_and_since_when() {
        console::set_colors_enabled(false);
        let dir = |is_full| DataDirCheck {
            path: "/d".to_owned(),
            free_bytes: 1 << 30,
            total_bytes: 50 << 30,
            is_full,
            is_cordoned: false,
            error: None,
            id: None,
        };
        let mut cluster = ClusterOut {
            problems: vec!["Broker 2 is down.".to_owned(), "`orders` can't be written.".to_owned()],
            cluster_id: "c".to_owned(),
            metadata_version: 1,
            active_controller: Some(1),
            topics: 1,
            partitions: 2,
            under_replicated_partitions: 2,
            offline_partitions: 0,
            controllers: Vec::new(),
            brokers: vec![
                broker(1, broker_state(BrokerStatus::Online, false), Some(7200), vec![dir(false), dir(true)]),
                broker(2, broker_state(BrokerStatus::Unreachable, false), Some(16), vec![]),
                broker(3, broker_state(BrokerStatus::Stopped, false), Some(180), vec![]),
                broker(4, broker_state(BrokerStatus::Unreachable, false), None, vec![]),
            ],
        };
        let text = cluster.to_text();
        let first = text.lines().next().unwrap();
        assert!(first.ends_with("PROBLEMS: Broker 2 is down. `orders` can't be written."), "{first}");
        for expected in [
            "online for 2 h",
            "1.0 GiB of 50.0 GiB, 1.0 GiB of 50.0 GiB (full)",
            "unreachable for 16 s",
            "stopped cleanly 3 min ago",
        ] {
            assert!(text.contains(expected), "{expected} in {text}");
        }
        cluster.problems.clear();
        assert!(cluster.to_text().lines().next().unwrap().ends_with("healthy"));
    }
}
