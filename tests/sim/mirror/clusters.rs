//! The nodes of the source and of the target.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use highwater_broker::BrokerConfig;
use highwater_client::{Client, Principal};
use highwater_controller::{ControllerConfig, MemStore};
use highwater_metadata::ClusterImage;
use highwater_mirror::{SourceDirectory, SourceSettings};
use highwater_server::{BrokerSetup, ControllerSetup, NodeSetup};
use highwater_settings::Voters;
use highwater_storage::sim::{SimDisk, SimLatency};
use highwater_testkit::History;
use highwater_testkit::workloads::PAUSE;
use highwater_types::{BrokerId, ControllerId, HostPort};

use super::CLIENT;
use crate::cluster::{BROKERS, DATA_DIRS, Nodes, PORT, broker_host, controller_host, run_node};
use crate::node::{Node, Storage};
use crate::rng::Rng;
use crate::size::Size;
use crate::swarm::Swarm;
use crate::world::World;

/// The interval at which the mirror follows the source's topics and groups.
pub const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// A request to a broker that has lost power gets no response. The default timeout would double the length of such a
/// run.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Both clusters. They share one network.
pub struct Clusters {
    /// Has the brokers 1 to 3.
    pub source: Cluster,
    /// Has the brokers 11 to 13.
    pub target: Cluster,
}

pub struct Cluster {
    pub world: World,
    pub nodes: Nodes,
    first_id: u32,
}

/// Gives every mirror the same source.
struct OneSource(Arc<SourceSettings>);

impl SourceDirectory for OneSource {
    fn settings<'a>(
        &'a self,
        _: &'a str,
    ) -> Pin<Box<dyn Future<Output = Result<Arc<SourceSettings>, String>> + Send + 'a>> {
        Box::pin(async { Ok(Arc::clone(&self.0)) })
    }
}

impl Clusters {
    /// Registers the nodes of both clusters with the simulation.
    pub fn start(sim: &mut turmoil::Sim<'_>, seed: u64) -> Self {
        let world = |name| World::new(Swarm::draw(Rng::new(seed, name).seed(), Size::Small, &[].into()));
        let mut source = Cluster { world: world("source"), nodes: Nodes::new(), first_id: 1 };
        let mut target = Cluster { world: world("target"), nodes: Nodes::new(), first_id: 11 };
        target.world.connections = source.world.connections.clone();
        let bootstrap = source.bootstrap();
        source.add_nodes(sim, &[]);
        target.add_nodes(sim, &bootstrap);
        Self { source, target }
    }

    pub fn nodes(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.source.nodes.iter().chain(&self.target.nodes)
    }

    pub fn node(&self, host: &str) -> &Node {
        self.source.nodes.get(host).unwrap_or_else(|| &self.target.nodes[host])
    }
}

impl Cluster {
    pub fn hosts(&self) -> Vec<String> {
        self.nodes.keys().cloned().collect()
    }

    pub fn brokers(&self) -> Vec<String> {
        (self.first_id..self.first_id + BROKERS).map(broker_host).collect()
    }

    pub fn bootstrap(&self) -> Vec<HostPort> {
        self.brokers().into_iter().map(|host| HostPort::new(host, PORT)).collect()
    }

    /// Returns the newest metadata that the controllers have committed, without a request.
    pub fn image(&self) -> Arc<ClusterImage> {
        self.world.metadata.record_changes(&History::new(), Duration::ZERO);
        self.world.metadata.newest()
    }

    /// Returns the hosts of the brokers that are not fenced, in the order of their ids.
    pub fn active_brokers(&self) -> Vec<String> {
        let image = self.image();
        image.brokers.values().filter(|broker| broker.is_active()).map(|broker| broker_host(broker.id.get())).collect()
    }

    /// Returns whether all brokers are active, and all replicas are in sync.
    pub fn is_healthy(&self) -> bool {
        let image = self.image();
        self.active_brokers() == self.brokers()
            && image.partitions().all(|(_, state)| state.leader().is_some() && state.isr.len() == state.replicas.len())
    }

    /// Returns a client once all brokers are active.
    pub async fn connect(&self) -> Client {
        loop {
            let builder = Client::builder().bootstrap(self.bootstrap().iter().map(HostPort::to_string));
            if self.is_healthy()
                && let Ok(client) = builder.request_timeout(REQUEST_TIMEOUT).env(self.world.env(CLIENT)).build().await
            {
                return client;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn add_nodes(&mut self, sim: &mut turmoil::Sim<'_>, source: &[HostPort]) {
        let controllers = (u64::from(self.first_id)..).take(self.world.swarm.voter_count() as usize);
        let voters: BTreeMap<_, _> =
            controllers.map(|id| (ControllerId::new(id), HostPort::new(controller_host(id), PORT))).collect();
        for (id, address) in &voters {
            let mut config = ControllerConfig::default();
            config.settings.id = *id;
            config.settings.listen = address.clone();
            config.settings.voters = Voters(voters.clone());
            let store = Arc::new(MemStore::new(Duration::from_micros(500)));
            self.add_node(sim, controller_host(id.get()), Storage::Store(Arc::clone(&store)), move || {
                (Some(ControllerSetup { config: config.clone(), store: Some(store.clone()), runtime: None }), None)
            });
        }
        for id in self.first_id..self.first_id + BROKERS {
            let config = self.broker_config(id, voters.values().cloned().collect());
            let disk = SimDisk::new(self.world.seed().wrapping_add(id.into()));
            disk.set_latency(SimLatency::ssd());
            let net = Arc::new(self.world.connections.net_for(&broker_host(id)));
            let settings = SourceSettings { bootstrap: source.to_vec(), sasl: None, net };
            let sources: Arc<dyn SourceDirectory> = Arc::new(OneSource(Arc::new(settings)));
            self.add_node(sim, broker_host(id), Storage::Disk(disk.clone()), move || {
                let sources = Some(Arc::clone(&sources));
                (None, Some(BrokerSetup { config: config.clone(), disk: Some(disk.mount()), tokens: None, sources }))
            });
        }
    }

    fn broker_config(&self, id: u32, controllers: Vec<HostPort>) -> BrokerConfig {
        let mut config = BrokerConfig::default();
        config.settings.id = BrokerId::new(id);
        config.settings.listen = HostPort::new(broker_host(id), PORT);
        config.settings.controllers = controllers;
        config.settings.data_dirs = vec![DATA_DIRS[0].into()];
        config.settings.journal_bytes = self.world.swarm.journal_bytes;
        config.settings.compaction_interval_ms = 1_000;
        config.settings.offsets_topic_partitions = 1;
        config.settings.transaction_topic_partitions = 1;
        config.mirror.refresh_interval_ms = REFRESH_INTERVAL.as_millis() as u64;
        // No client is this user, so the fence of a cut-over holds for all of them.
        config.security.super_users = vec![Principal::user("nobody")];
        config.security.allow_everyone_if_no_acl = true;
        config
    }

    fn add_node(
        &mut self,
        sim: &mut turmoil::Sim<'_>,
        host: String,
        storage: Storage,
        roles: impl Fn() -> (Option<ControllerSetup>, Option<BrokerSetup>) + 'static,
    ) {
        let node = Node::new(storage, Rng::new(self.world.seed(), &host).seed());
        let (world, switch) = (self.world.clone(), node.switch.clone());
        self.nodes.insert(host.clone(), node);
        sim.host(host.clone(), move || {
            switch.started();
            let ((controller, broker), world, switch, host) = (roles(), world.clone(), switch.clone(), host.clone());
            async move {
                let setup = NodeSetup { env: world.env(&host), controller, broker };
                switch.record_end(run_node(setup, &world, &host, &switch).await);
                Ok(())
            }
        });
    }
}
