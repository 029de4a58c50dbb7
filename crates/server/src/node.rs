//! A node: a controller, a broker, or both. The binary and the simulation both start their nodes here.
//!
//! A node reaches network, clock, randomness and storage only through what it is given. Signals, TLS files, the
//! console and the port for metrics belong to the [process](crate::process).

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_broker::authentication::TokenVerifier;
use highwater_broker::{BrokerConfig, ListenerConfig};
use highwater_controller::{Controller, ControllerConfig, ControllerHandle, MetaStore};
use highwater_env::Env;
use highwater_metadata::ClusterImage;
use highwater_mirror::SourceDirectory;
use highwater_settings::{BrokerSettings, Config, ControllerSettings, Limits};
use highwater_storage::{DataDirError, Disk, RealDisk, check_format};
use highwater_tier::Bucket;
use highwater_types::HostPort;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::broker::{Broker, BrokerHandle};
use crate::descriptors::DescriptorShares;
use crate::error::ServerError;
use crate::mirror_sources::SourceFiles;

/// Timeout for the start of a broker that replaces another one in this process.
const BROKER_RESTART_MAX: Duration = Duration::from_secs(10);
/// Time between two attempts to start such a broker.
const BROKER_RESTART_PAUSE: Duration = Duration::from_millis(100);

/// The roles of a node, and the environment in which it runs.
pub struct NodeSetup {
    pub env: Env,
    pub controller: Option<ControllerSetup>,
    pub broker: Option<BrokerSetup>,
}

pub struct ControllerSetup {
    pub config: ControllerConfig,
    /// `None`: the store is in the controller's data directory.
    pub store: Option<Arc<dyn MetaStore>>,
    /// The runtime of the controller's tasks and connections. `None`: the one that starts the node.
    pub runtime: Option<Handle>,
}

pub struct BrokerSetup {
    pub config: BrokerConfig,
    /// `None`: the data directories are on this machine's disks.
    pub disk: Option<Arc<dyn Disk>>,
    /// `None`: clients can't authenticate with tokens.
    pub tokens: Option<Arc<dyn TokenVerifier>>,
    /// `None`: the sources of mirrors are described by the files in `mirror.sources_dir`.
    pub sources: Option<Arc<dyn SourceDirectory>>,
}

/// A running node.
pub struct Node {
    env: Env,
    controller: Option<ControllerHandle>,
    broker_setup: Option<BrokerSetup>,
    /// `None` also after a restart of the broker has failed.
    broker: Option<BrokerHandle>,
}

/// A failure after which the broker or the controller can't go on, with its reason.
pub enum NodeFailure {
    /// The process has to end.
    EndProcess(String),
    /// A new broker in this process can take over, with the same data directories.
    RestartBroker(String),
}

impl NodeSetup {
    /// Describes the node that `config` asks for, on this machine's disks.
    pub(crate) fn new(
        config: &Config,
        env: Env,
        shares: DescriptorShares,
        tokens: Option<Arc<dyn TokenVerifier>>,
        bucket: Option<Arc<dyn Bucket>>,
        console_port: Option<u16>,
        controller_runtime: Option<Handle>,
    ) -> Self {
        let controller =
            || ControllerSetup { config: controller_config(config), store: None, runtime: controller_runtime };
        let broker = || BrokerSetup {
            config: broker_config(config, shares, bucket, console_port),
            disk: None,
            tokens,
            sources: None,
        };
        let roles = &config.node.roles;
        Self { env, controller: roles.controller().then(controller), broker: roles.broker().then(broker) }
    }
}

impl BrokerSetup {
    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone().unwrap_or_else(|| Arc::new(RealDisk::default()))
    }

    /// Fails if a data directory has an unsupported format. The start of the broker reports all other errors. Blocks.
    fn check_formats(&self) -> Result<(), ServerError> {
        let disk = self.disk();
        for dir in &self.config.settings.data_dirs {
            if let Err(error @ DataDirError::Format { .. }) = check_format(&*disk, dir) {
                return Err(self.failure(highwater_broker::StartError::DataDirs(error.into())));
            }
        }
        Ok(())
    }

    async fn start(&self, env: &Env) -> Result<BrokerHandle, ServerError> {
        let disk = self.disk();
        let files = || Arc::new(SourceFiles::new(self.config.mirror.sources_dir.clone())) as Arc<dyn SourceDirectory>;
        let sources = self.sources.clone().unwrap_or_else(files);
        let started = Broker::start(self.config.clone(), env.clone(), disk, self.tokens.clone(), sources).await;
        started.map_err(|error| self.failure(error))
    }

    fn failure(&self, error: highwater_broker::StartError) -> ServerError {
        ServerError::Failed(format!("broker {} can't start: {error}", self.config.settings.id))
    }
}

impl ControllerSetup {
    /// Runs a step of the start in the controller's runtime, so that the sockets and tasks that it creates belong to
    /// it.
    async fn run<T: Send + 'static>(
        &self,
        step: BoxFuture<'static, Result<T, highwater_controller::StartError>>,
    ) -> Result<T, ServerError> {
        let outcome = match &self.runtime {
            Some(runtime) => runtime.spawn(step).await.map_err(|error| ServerError::Failed(error.to_string()))?,
            None => step.await,
        };
        outcome.map_err(|error| self.failure(error))
    }

    fn failure(&self, error: highwater_controller::StartError) -> ServerError {
        ServerError::Failed(format!("controller {} can't start: {error}", self.config.settings.id))
    }
}

impl Node {
    /// Starts the controller, and then the broker.
    pub fn start(setup: NodeSetup) -> BoxFuture<'static, Result<Self, ServerError>> {
        Box::pin(Self::start_in_order(setup))
    }

    async fn start_in_order(NodeSetup { env, controller, broker }: NodeSetup) -> Result<Self, ServerError> {
        // All ports come before any file is written. Otherwise a server whose broker can't listen would have
        // bootstrapped a cluster.
        let listener = match &controller {
            Some(setup) => Some(setup.run(Controller::bind(&setup.config, &env)).await?),
            None => None,
        };
        if let Some(setup) = &broker {
            Broker::check_ports(&setup.config, &env).await.map_err(|error| setup.failure(error))?;
        }
        let mut node = Self { env, controller: None, broker_setup: broker, broker: None };
        if let Some((setup, listener)) = controller.zip(listener) {
            // If the broker is rejected, the previous release must still be able to open the controller's store.
            if let Some(broker) = &node.broker_setup {
                broker.check_formats()?;
            }
            let store = setup.store.clone().map_or_else(|| Controller::open_store(&setup.config), Ok);
            let store = store.map_err(|error| setup.failure(error))?;
            let start = Controller::start_on(listener, setup.config.clone(), node.env.clone(), store);
            node.controller = Some(setup.run(start).await?);
        }
        if let Some(setup) = &mut node.broker_setup {
            for own in setup.config.settings.controllers.iter_mut().filter(|at| at.port == 0) {
                own.port = node.controller.as_ref().map_or(0, ControllerHandle::port);
            }
            node.broker = Some(setup.start(&node.env).await?);
        }
        Ok(node)
    }

    pub fn controller(&self) -> Option<&ControllerHandle> {
        self.controller.as_ref()
    }

    pub fn broker_api(&self) -> Option<&highwater_broker::BrokerApi> {
        self.broker().map(BrokerHandle::api)
    }

    pub(crate) fn broker(&self) -> Option<&BrokerHandle> {
        self.broker.as_ref()
    }

    pub(crate) fn watch_image(&self) -> Option<watch::Receiver<Arc<ClusterImage>>> {
        self.controller().map(ControllerHandle::watch_image).or_else(|| Some(self.broker_api()?.link.subscribe()))
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.env.clock.now_ms()
    }

    /// Waits until the broker or the controller can't go on.
    pub async fn wait_for_failure(&self) -> NodeFailure {
        let broker = async { Some(self.broker.as_ref()?.fatal().await) };
        let controller = async { Some(self.controller.as_ref()?.failed().await) };
        tokio::select! {
            biased;
            Some(why) = broker => {
                let failure = if why.can_restart() { NodeFailure::RestartBroker } else { NodeFailure::EndProcess };
                failure(why.to_string())
            }
            Some(why) = controller => NodeFailure::EndProcess(why),
            else => std::future::pending().await,
        }
    }

    /// Shuts the broker down, and starts a new one that listens on the same port.
    pub(crate) async fn restart_broker(&mut self) -> Result<(), ServerError> {
        let (Some(setup), Some(old)) = (&mut self.broker_setup, self.broker.take()) else { return Ok(()) };
        setup.config.settings.listen.port = old.port();
        // The new broker recovers the logs that the old one could not close.
        let _ = old.shutdown().await;
        let begun = Instant::now();
        loop {
            match setup.start(&self.env).await {
                // Connections of the old broker may hold its port and its data directories for a moment.
                Err(_) if begun.elapsed() < BROKER_RESTART_MAX => tokio::time::sleep(BROKER_RESTART_PAUSE).await,
                started => return started.map(|new| self.broker = Some(new)),
            }
        }
    }

    /// Stops the node. The broker stops first, because it needs a controller to move its leadership away.
    /// Fails if a log could not be synced.
    pub async fn shutdown(self) -> Result<(), ServerError> {
        let closed = match self.broker {
            Some(broker) => broker.shutdown().await,
            None => Ok(()),
        };
        if let Some(controller) = self.controller {
            controller.shutdown().await;
        }
        closed.map_err(|error| ServerError::Failed(format!("the shutdown was not clean: {error}")))
    }
}

fn controller_config(config: &Config) -> ControllerConfig {
    let given = &config.controller;
    let mut voters = given.voters.clone();
    if voters.0.is_empty() && !given.join {
        voters.0.insert(given.id, given.endpoint().clone());
    }
    let settings = ControllerSettings {
        voters,
        default_replication_factor: config.replication_factor(given.default_replication_factor),
        ..given.clone()
    };
    ControllerConfig { settings, ..ControllerConfig::default() }
}

fn broker_config(
    config: &Config,
    shares: DescriptorShares,
    bucket: Option<Arc<dyn Bucket>>,
    console_port: Option<u16>,
) -> BrokerConfig {
    let given = &config.broker;
    let settings = BrokerSettings {
        controllers: config.controllers_of_broker(),
        // The paths are absolute, because the broker reports them to users who work in other directories.
        data_dirs: given.data_dirs.iter().map(|dir| std::path::absolute(dir).unwrap_or_else(|_| dir.clone())).collect(),
        internal_topics_replication_factor: config.replication_factor(given.internal_topics_replication_factor),
        ..given.clone()
    };
    BrokerConfig {
        settings,
        limits: Limits { connections_max: shares.connections_max, ..config.limits.clone() },
        security: config.security.clone(),
        tracing: config.tracing.clone(),
        tier: config.tier.clone(),
        bucket,
        mirror: config.mirror.clone(),
        gateway: config.gateway.clone(),
        kafka: config.kafka.clone(),
        listeners: additional_listeners(config),
        metrics_port: config.node.metrics_listen.as_ref().map(|at| at.port).filter(|port| *port != 0),
        console_port,
        partitions_max: shares.partitions_max,
        changed_settings: config.changed_settings(),
        ..BrokerConfig::default()
    }
}

fn additional_listeners(config: &Config) -> Vec<ListenerConfig> {
    let listener = |(name, at): &(String, HostPort)| ListenerConfig {
        name: name.clone(),
        listen: at.clone(),
        advertised: config.kafka.advertised_listeners.get(name).cloned(),
    };
    config.kafka.listeners.0.iter().map(listener).collect()
}
