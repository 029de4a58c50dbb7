//! Chaos tests: a cluster of real processes under load, into which faults are injected. The oracle then checks what
//! clients did and saw, and the report says how long they had to wait.
//!
//! A run consists of rounds, each with its own seed, topics and history. So a long run needs no more memory than a
//! short one, and a round that fails can be repeated alone. The seed decides which faults come, and when. It does not
//! decide what they meet, because the kernel schedules the processes.

mod availability;
mod cluster_change;
mod cluster_under_test;
mod driver;
mod fault;
mod kafka_clients;
mod load;
mod removal;
mod report;
mod schedule;
mod verdict;
mod watcher;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use highwater_client::{AdminError, Client, ConnectError};
use highwater_env::{Entropy as _, OsEntropy};
use tokio::sync::watch;

pub use availability::{ClientKind, Impact, KindSummary, Stalls};
pub use cluster_under_test::ClusterUnderTest;
pub use driver::InjectedFault;
pub use fault::{Fault, FaultKind, Target, parse_kinds};
pub use report::{Counts, Report, Round};
pub use schedule::{ClusterShape, Episode, Schedule};
pub use verdict::ChaosFinding;

use crate::history::{Event, History};
use crate::local_cluster::{ClusterError, LocalClusterConfig, NodeId, SmallDisk};
use driver::Driver;
use load::{Load, REPLICAS_MAX, Topics, until};
use watcher::Watcher;

/// The free space that brokers keep on their disks, in a cluster with the settings of [`cluster_config`].
pub const DISK_RESERVE_BYTES: u64 = 4 << 20;
/// The load runs for this long before the first fault.
const RUN_IN: Duration = Duration::from_secs(1);
/// A new load may take this long until every partition has acknowledged a record.
const START_MAX: Duration = Duration::from_secs(60);
/// Reading everything back may take this long.
const READ_MAX: Duration = Duration::from_secs(120);

/// The settings of one round.
#[derive(Debug, Clone)]
pub struct RoundConfig {
    pub seed: u64,
    /// Faults are injected for this long.
    pub length: Duration,
    pub kinds: BTreeSet<FaultKind>,
    /// The number of partitions of each topic.
    pub partitions: u32,
    /// Everything must work again within this time after the last fault.
    pub heals_within: Duration,
    /// True if a model of librdkafka writes beside the Rust clients.
    pub has_kafka_producer: bool,
}

/// Why a run can't go on. A fault of the cluster itself is not an error but a [`ChaosFinding`].
#[derive(Debug, thiserror::Error)]
pub enum ChaosError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("the cluster can't be reached: {0}")]
    Connect(#[from] ConnectError),
    #[error("the topics of a round can't be made: {0}")]
    Topic(AdminError),
    #[error("the disk of {broker} can't be filled or freed: {source}")]
    Disk { broker: NodeId, source: io::Error },
}

/// Adds to `config` what faults of these kinds need. For faults of the network, nodes are reached through proxies.
/// For full disks, the last broker gets a small disk of `disk_bytes`, which must be enough for the run.
///
/// Some machines can't provide this: a process may lack permission to mount a disk, or there is no way to tell who
/// opened a connection. Then the kinds are removed from `kinds`, and the second value says so. The same holds for
/// removals in a cluster with too few brokers.
pub fn cluster_config(
    config: LocalClusterConfig,
    kinds: &mut BTreeSet<FaultKind>,
    disk_bytes: u64,
) -> (LocalClusterConfig, Vec<String>) {
    let mut config = config.setting("broker.disk_reserve_bytes", DISK_RESERVE_BYTES);
    let mut without = Vec::new();
    if config.brokers <= REPLICAS_MAX && kinds.remove(&FaultKind::Remove) {
        without.push(format!("remove is left out: it needs more than {REPLICAS_MAX} brokers"));
    }
    if kinds.iter().any(|kind| kind.is_of_disk()) {
        if SmallDisk::is_possible() {
            config.small_disks.insert(NodeId::broker(config.brokers), disk_bytes);
        } else {
            kinds.retain(|kind| !kind.is_of_disk());
            without.push("disk-full is left out: this process may not mount a file system (root may)".to_owned());
        }
    }
    // A pause of a coordinator works without proxies, but is aimed better with them.
    if kinds.iter().any(|kind| kind.is_of_network() || kind.is_long()) {
        if crate::proxy::Network::knows_origins() {
            config.proxied = true;
        } else {
            kinds.retain(|kind| !kind.is_of_network());
            without
                .push("faults of the network are left out: there is no /proc/net/tcp to tell who connects".to_owned());
        }
    }
    (config, without)
}

/// Runs one round: load, faults, recovery, and the check of the history. Once `stop` is set, the faults end
/// immediately. `say` is called with a line for each fault.
pub async fn round(
    subject: &mut ClusterUnderTest,
    config: &RoundConfig,
    stop: &mut watch::Receiver<bool>,
    say: &mut (dyn FnMut(&str) + Send),
) -> Result<Round, ChaosError> {
    let bootstrap = subject.bootstrap();
    let client = Client::builder().bootstrap([&bootstrap]).connect_timeout(START_MAX).build().await?;
    let brokers = subject.nodes().iter().filter(|node| node.is_broker()).count();
    let stamp = format!("{}-{:08x}", config.seed, OsEntropy.next_u64() >> 32);
    let topics = Topics::new(&stamp, config.partitions);
    topics.create(&client, u32::try_from(brokers).unwrap_or(u32::MAX)).await?;
    let shape = ClusterShape {
        nodes: subject.nodes(),
        partitions: config.partitions,
        small_disks: subject.nodes().into_iter().filter(|node| subject.disk(*node).is_some()).collect(),
        disk_reserve_bytes: DISK_RESERVE_BYTES,
    };
    let schedule = Schedule::draw(config.seed, &shape, &config.kinds, RUN_IN, config.length);

    let history = History::new();
    let load = Load::start(&client, &bootstrap, &history, &topics, config);
    let mut watcher = Watcher::new(&client, &history, &topics);
    let mut findings = Vec::new();
    if until(START_MAX, async || watcher.has_load_started()).await.is_none() {
        let what = format!("before any fault, writes or transactions did not succeed within {START_MAX:?}");
        findings.push(ChaosFinding::liveness(history.now(), what));
    }
    let began = history.now();
    let driver = Driver::new(subject, &client, &topics, &history, &schedule, say);
    let (injected, found) = driver.run(config.length, stop).await?;
    findings.extend(found);

    let healed_at = history.now();
    history.record(Event::Healed);
    let whole_after = until(config.heals_within, async || watcher.is_whole_since(healed_at).await).await;
    let ended = history.now();
    if whole_after.is_none() {
        let what =
            format!("{:?} after the last fault: {}", config.heals_within, watcher.missing_since(healed_at).await);
        findings.push(ChaosFinding::liveness(ended, what));
    }
    findings.extend(load.stop(async || watcher.group_reads_all(config.heals_within).await).await);
    let checked = verdict::read_back_and_check(&client, &history, &topics, READ_MAX).await;
    findings.extend(checked.findings);
    topics.delete(&client).await;

    let events = history.events();
    let availability =
        availability::Availability::from_events(&events, &topics.events, topics.partitions, began, ended);
    if brokers >= REPLICAS_MAX as usize {
        findings.extend(injected.iter().flat_map(|fault| availability.check_progress(fault)));
    }
    let path = if findings.is_empty() { None } else { write_history(&history, config.seed) };
    Ok(Round {
        seed: config.seed,
        seconds: (ended - began).as_secs_f64(),
        impacts: availability.impacts(&injected),
        stalls: availability.stalls(),
        stall_overall: availability.stall_overall(),
        whole_after: whole_after.map(|duration| duration.as_secs_f64()),
        counts: checked.counts,
        findings,
        history: path,
    })
}

/// Writes the history of a round with findings to a file, and returns its path.
pub fn write_history(history: &History, seed: u64) -> Option<PathBuf> {
    let path = std::env::temp_dir().join(format!("highwater-chaos-{seed}-{}.jsonl", std::process::id()));
    match std::fs::write(&path, history.to_json_lines()) {
        Ok(()) => Some(path),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "the history was not written");
            None
        }
    }
}
