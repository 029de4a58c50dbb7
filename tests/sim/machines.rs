//! Machines whose one process is both a controller and a broker. Both roles and the disk share the machine's clock.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use highwater_broker::BrokerConfig;
use highwater_controller::{ControllerConfig, MemStore};
use highwater_metadata::ClusterImage;
use highwater_server::{BrokerSetup, ControllerSetup, NodeSetup};
use highwater_settings::Voters;
use highwater_storage::sim::{SimDisk, SimLatency};
use highwater_testkit::History;
use highwater_types::{BrokerId, ControllerId, HostPort};

use crate::cluster::{DATA_DIRS, PORT, run_node};
use crate::node::{Node, Storage};
use crate::size::Size;
use crate::swarm::Swarm;
use crate::world::World;

/// The ids of the machines, which their controllers and brokers have too.
pub const IDS: [u32; 3] = [1, 2, 3];
const RETENTION_INTERVAL: Duration = Duration::from_millis(250);
const CONTROLLER_PORT: u16 = 9099;

/// Returns the host of a machine. Its certificate names both roles.
pub fn node_host(id: u32) -> String {
    format!("node-{id}")
}

/// What happens to a machine's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Power {
    ShutDown,
    Kill,
    Cut,
    Start,
}

struct Machine {
    broker: Node,
    controller: Node,
}

pub struct Machines {
    pub world: World,
    machines: Vec<Machine>,
    /// A client can't reach the simulation that runs it, so its orders wait here for the next step.
    orders: RefCell<Vec<(u32, Power)>>,
}

impl Machines {
    /// Registers the machines with the simulation. `configure` changes the config of each broker.
    pub fn start(sim: &mut turmoil::Sim<'_>, seed: u64, configure: fn(&mut BrokerConfig)) -> Self {
        let world = World::new(Swarm::draw(seed, Size::Small, &[].into()));
        let machines = IDS.into_iter().map(|id| add_machine(sim, &world, id, configure)).collect();
        Self { world, machines, orders: RefCell::default() }
    }

    pub fn order(&self, id: u32, power: Power) {
        self.orders.borrow_mut().push((id, power));
    }

    /// Returns whether the process has ended by itself. Says so only once.
    pub fn has_ended(&self, id: u32) -> bool {
        self.machine(id).broker.switch.take_end().is_some()
    }

    pub fn active_controller(&self) -> Option<u32> {
        IDS.into_iter().find(|id| self.machine(*id).broker.switch.is_active())
    }

    /// Returns the newest metadata that the controllers have committed, without a request.
    pub fn image(&self) -> Arc<ClusterImage> {
        self.world.metadata.record_changes(&History::new(), Duration::ZERO);
        self.world.metadata.newest()
    }

    /// Carries out the orders, and lets the disks follow their machines' clocks.
    pub fn advance(&self, sim: &mut turmoil::Sim<'_>) {
        for (id, power) in self.orders.take() {
            let (Machine { broker, controller }, host) = (self.machine(id), node_host(id));
            if power == Power::ShutDown {
                broker.switch.stop();
                continue;
            }
            sim.crash(host.as_str());
            broker.switch.set_active(false);
            [broker, controller].iter().for_each(|role| role.crash(power == Power::Cut));
            if power == Power::Start {
                sim.bounce(host.as_str());
            } else {
                self.world.connections.refuse(&host);
            }
        }
        for id in IDS {
            self.world.set_disk_time(&node_host(id), &self.machine(id).broker, sim.elapsed());
        }
    }

    fn machine(&self, id: u32) -> &Machine {
        &self.machines[id as usize - 1]
    }
}

fn add_machine(sim: &mut turmoil::Sim<'_>, world: &World, id: u32, configure: fn(&mut BrokerConfig)) -> Machine {
    let seed = world.seed().wrapping_add(id.into());
    let disk = SimDisk::new(seed);
    disk.set_latency(SimLatency::ssd());
    let store = Arc::new(MemStore::new(Duration::from_micros(500)));
    let machine = Machine {
        broker: Node::new(Storage::Disk(disk.clone()), seed),
        controller: Node::new(Storage::Store(Arc::clone(&store)), seed),
    };
    let (world, switch) = (world.clone(), machine.broker.switch.clone());
    sim.host(node_host(id), move || {
        switch.started();
        let controller = ControllerSetup { config: controller_config(id), store: Some(store.clone()), runtime: None };
        let mut config = broker_config(id);
        configure(&mut config);
        let broker = BrokerSetup { config, disk: Some(disk.mount()), tokens: None, sources: None };
        let (world, switch, host) = (world.clone(), switch.clone(), node_host(id));
        async move {
            let setup = NodeSetup { env: world.env(&host), controller: Some(controller), broker: Some(broker) };
            switch.record_end(run_node(setup, &world, &host, &switch).await);
            Ok(())
        }
    });
    machine
}

fn controller_address(id: u32) -> HostPort {
    HostPort::new(node_host(id), CONTROLLER_PORT)
}

fn controller_config(id: u32) -> ControllerConfig {
    let mut config = ControllerConfig::default();
    config.settings.id = ControllerId::new(id.into());
    config.settings.listen = controller_address(id);
    config.settings.voters = Voters(IDS.map(|id| (ControllerId::new(id.into()), controller_address(id))).into());
    config.settings.auto_balance = false;
    config
}

fn broker_config(id: u32) -> BrokerConfig {
    let mut config = BrokerConfig::default();
    config.settings.id = BrokerId::new(id);
    config.settings.listen = HostPort::new(node_host(id), PORT);
    config.settings.controllers = IDS.map(controller_address).into();
    config.settings.data_dirs = vec![DATA_DIRS[0].into()];
    config.settings.retention_interval_ms = RETENTION_INTERVAL.as_millis() as u64;
    config.settings.offsets_topic_partitions = 3;
    config
}
