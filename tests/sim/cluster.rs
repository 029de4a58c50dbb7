//! A whole cluster in one process: the real controllers and brokers on a simulated network, disks, clocks and
//! entropy.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use highwater_broker::BrokerConfig;
use highwater_controller::{ControllerConfig, MemStore};
use highwater_server::{BrokerSetup, ControllerSetup, NodeFailure, NodeSetup};
use highwater_settings::{BrokerSettings, ControllerSettings, Voters};
use highwater_storage::sim::{SimDisk, SimLatency};
use highwater_types::{BrokerId, ControllerId, HostPort};

use crate::administration;
use crate::faults::Kind;
use crate::node::{Node, Storage, Switch};
use crate::tier;
use crate::workloads::mix::Workload;
use crate::workloads::permissions;
use crate::world::World;

/// The number of controllers that a cluster starts with, unless it has only one.
pub const CONTROLLERS: u64 = 3;
/// The fewest brokers that a cluster has.
pub const BROKERS: u32 = 3;
/// The number of brokers including the spare ones. Only runs that add and remove brokers have spare ones.
pub const ALL_BROKERS: u32 = 5;
pub const PORT: u16 = 9092;
/// The data directories of each broker. Most runs use only the first one.
pub const DATA_DIRS: [&str; 2] = ["/data", "/data2"];

pub fn controller_host(id: u64) -> String {
    format!("controller-{id}")
}

pub fn broker_host(id: u32) -> String {
    format!("broker-{id}")
}

/// The broker that runs on the host, if any.
pub fn broker_of(host: &str) -> Option<BrokerId> {
    host.strip_prefix("broker-")?.parse().ok().map(BrokerId::new)
}

/// The hosts of the first [`CONTROLLERS`].
pub fn voters() -> Vec<String> {
    (1..=CONTROLLERS).map(controller_host).collect()
}

pub fn bootstrap() -> Vec<String> {
    (1..=BROKERS).map(|id| format!("{}:{PORT}", broker_host(id))).collect()
}

pub fn brokers() -> Vec<String> {
    (1..=BROKERS).map(broker_host).collect()
}

/// Returns whether the cluster of this seed balances itself. Automatic moves are one more cause of changes, so only
/// some runs have them.
pub fn balances_itself(seed: u64) -> bool {
    seed.is_multiple_of(4)
}

/// All nodes, by host name.
pub type Nodes = BTreeMap<String, Node>;

/// How often brokers delete old records in runs that test retention.
const RETENTION_INTERVAL_MS: u64 = 500;

/// Registers all nodes with the simulation. Some workloads and faults need brokers with other settings.
pub fn build(sim: &mut turmoil::Sim<'_>, world: &World, has_spares: bool) -> Nodes {
    let controllers =
        world.swarm.controllers().into_iter().zip(1..).map(|(host, id)| (host, add_controller(sim, world, id)));
    let mut nodes: Nodes = controllers.collect();
    let data_dirs: Vec<PathBuf> = DATA_DIRS[..world.swarm.data_dirs].iter().map(PathBuf::from).collect();
    let brokers = if has_spares { ALL_BROKERS } else { world.swarm.brokers };
    nodes.extend((1..=brokers).map(|id| (broker_host(id), add_broker(sim, world, id, &data_dirs))));
    nodes
}

fn initial_voters(world: &World) -> BTreeMap<ControllerId, HostPort> {
    (1..=world.swarm.voter_count())
        .map(|id| (ControllerId::new(id), HostPort::new(controller_host(id), PORT)))
        .collect()
}

fn add_controller(sim: &mut turmoil::Sim<'_>, world: &World, id: u64) -> Node {
    let host = controller_host(id);
    let store = Arc::new(MemStore::new(Duration::from_micros(500)));
    let node = Node::new(Storage::Store(Arc::clone(&store)), world.seed().wrapping_add(id).rotate_left(9));
    node.switch.set_joins(id > CONTROLLERS);
    let world = world.clone();
    let switch = node.switch.clone();
    let name = host.clone();
    sim.host(host.as_str(), move || {
        switch.started();
        let plain = ControllerConfig::default();
        let settings = ControllerSettings {
            id: ControllerId::new(id),
            listen: HostPort::new(name.clone(), PORT),
            voters: Voters(if switch.joins() { BTreeMap::new() } else { initial_voters(&world) }),
            join: switch.joins(),
            rebuild_from_survivors: switch.rebuilds(),
            // A low value, so that logs are purged and snapshots are sent during a run.
            snapshot_interval_entries: 200,
            // Longer than most faults, and short enough for a recovery after a broker has died for good.
            replica_wait_ms: 8_000,
            auto_balance: balances_itself(world.seed()),
            ..plain.settings
        };
        // A low value, so that most nodes get the metadata in several pieces when they start.
        let config = ControllerConfig { settings, delta_bytes_max: 2_000, ..ControllerConfig::default() };
        let world = world.clone();
        let store = Arc::clone(&store);
        let switch = switch.clone();
        let name = name.clone();
        async move {
            let controller = Some(ControllerSetup { config, store: Some(store), runtime: None });
            let setup = NodeSetup { env: world.env(&name), controller, broker: None };
            switch.record_end(run_node(setup, &world, &name, &switch).await);
            Ok(())
        }
    });
    node
}

fn add_broker(sim: &mut turmoil::Sim<'_>, world: &World, id: u32, data_dirs: &[PathBuf]) -> Node {
    let host = broker_host(id);
    let disk = SimDisk::new(world.seed().wrapping_add(u64::from(id)));
    disk.set_latency(SimLatency::ssd());
    disk.set_syncs_together(world.swarm.syncs_together);
    let node = Node::new(Storage::Disk(disk.clone()), world.seed());
    if id > world.swarm.brokers {
        node.switch.end_use();
    }
    let plain = BrokerConfig::default();
    let swarm = &world.swarm;
    let mix = &swarm.mix;
    let has_retention = swarm.has_steady_clients()
        || !mix.is_disjoint(
            &[Workload::Retention, Workload::KafkaRetention, Workload::PrunedQueue, Workload::Tiered].into(),
        );
    let settings = BrokerSettings {
        id: BrokerId::new(id),
        listen: HostPort::new(host.clone(), PORT),
        controllers: initial_voters(world).into_values().collect(),
        data_dirs: data_dirs.to_vec(),
        // Shorter than the longest fault, so that other members take over the partitions of a dead one.
        // The limit for progress under a lasting fault has to hold with the default.
        group_session_timeout_ms: if swarm.lasting.is_some() { plain.settings.group_session_timeout_ms } else { 3_000 },
        cache_bytes: swarm.cache_bytes.unwrap_or(plain.settings.cache_bytes),
        // On odd seeds, the brokers have one, two and three streams to each leader.
        replica_fetchers: if world.seed() % 2 == 1 { 1 + id % 3 } else { 1 },
        compaction_interval_ms: 1_000,
        scrub_interval_ms: if swarm.scrubs { 1_000 } else { 0 },
        journal_bytes: swarm.journal_bytes,
        bulk_creation_logs_min: if swarm.creates_in_bulk { 1 } else { usize::MAX },
        checkpoint_interval_ms: swarm.checkpoint_interval_ms.unwrap_or(plain.settings.checkpoint_interval_ms),
        offsets_topic_partitions: swarm.internal_partitions.unwrap_or(plain.settings.offsets_topic_partitions),
        transaction_topic_partitions: swarm.internal_partitions.unwrap_or(plain.settings.transaction_topic_partitions),
        retention_interval_ms: if has_retention { RETENTION_INTERVAL_MS } else { plain.settings.retention_interval_ms },
        ..plain.settings
    };
    let security = if swarm.has(Kind::Administration) {
        administration::security()
    } else if mix.contains(&Workload::Permissions) {
        permissions::security()
    } else {
        plain.security
    };
    // With small segments, the coordinators' logs are compacted during a run.
    let internal_segment_bytes = if world.seed().is_multiple_of(3) { plain.internal_segment_bytes } else { 4 << 10 };
    let mut config = BrokerConfig { settings, security, internal_segment_bytes, ..plain };
    if swarm.has_small_limits {
        config.limits.produce_bytes_max = 16 << 10;
        config.limits.produce_stream_bytes_max = 4 << 10;
        config.limits.fetch_bytes_max = 4 << 10;
    }
    if mix.contains(&Workload::Tiered) {
        config.tier = tier::settings(world.seed());
        config.tier.scrub_interval_ms = config.settings.scrub_interval_ms;
        config.bucket = Some(Arc::new(world.bucket.clone()));
    }
    let world = world.clone();
    let switch = node.switch.clone();
    let name = host.clone();
    sim.host(host.as_str(), move || {
        switch.started();
        let config = config.clone();
        let world = world.clone();
        let disk = disk.clone();
        let switch = switch.clone();
        let name = name.clone();
        async move {
            switch.record_end(run_broker(config, &world, &name, &disk, &switch).await);
            Ok(())
        }
    });
    node
}

/// Runs the process of a node. Returns why it ended. A broker that could be replaced within its process ends as well,
/// and the run starts it again.
pub async fn run_node(setup: NodeSetup, world: &World, host: &str, switch: &Switch) -> String {
    let node = match highwater_server::Node::start(setup).await {
        Ok(node) => node,
        Err(error) => return format!("could not start: {error}"),
    };
    if let Some(controller) = node.controller() {
        world.metadata.follow(host, controller.watch_image());
    }
    let _followed = node.broker_api().map(|broker| world.metadata.follow_broker(broker));
    let why = tokio::select! {
        biased;
        () = switch.stopped() => "was told to stop".to_owned(),
        never = publish_role(&node, switch), if node.controller().is_some() => never,
        failure = node.wait_for_failure() => match failure {
            NodeFailure::EndProcess(why) | NodeFailure::RestartBroker(why) => why,
        },
    };
    match node.shutdown().await {
        Ok(()) => why,
        Err(error) => format!("{why}; {error}"),
    }
}

/// Tells the run the state of the node's controller, for as long as the process lives.
async fn publish_role(node: &highwater_server::Node, switch: &Switch) -> String {
    loop {
        if let Some(controller) = node.controller() {
            switch.set_active(controller.is_active());
            switch.set_incomplete(controller.is_incomplete());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Runs a broker's process. Returns why it ended.
async fn run_broker(config: BrokerConfig, world: &World, host: &str, disk: &SimDisk, switch: &Switch) -> String {
    if !switch.wait_for_use().await {
        return "was not in use".to_owned();
    }
    let broker = Some(BrokerSetup { config, disk: Some(disk.mount()), tokens: None, sources: None });
    run_node(NodeSetup { env: world.env(host), controller: None, broker }, world, host, switch).await
}
