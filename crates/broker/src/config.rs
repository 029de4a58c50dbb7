//! The configuration of a broker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use highwater_metadata::{DEFAULT_LISTENER, NODES_LISTENER, NamedEndpoint};
use highwater_settings::{
    BrokerSettings, DEFAULT_REPLICATION_FACTOR, GatewayLimits, KafkaSettings, Limits, MirrorSettings, PRODUCER_BYTES,
    SecuritySettings, TierSettings, TracingSettings,
};
use highwater_tier::Bucket;
use highwater_types::HostPort;

use crate::error::StartError;

/// The settings of a broker, and the facts that the process has found out for it.
#[derive(Debug, Clone)]
pub struct BrokerConfig {
    /// The section `[broker]` of the configuration file. The broker needs all addresses and numbers: where 0 or nothing
    /// stands for a value that depends on other settings, that value is here.
    pub settings: BrokerSettings,
    /// The section `[limits]`.
    pub limits: Limits,
    /// The section `[security]`.
    pub security: SecuritySettings,
    /// The section `[tracing]`.
    pub tracing: TracingSettings,
    /// The section `[tier]`.
    pub tier: TierSettings,
    /// The bucket that `tier` names. `None`: topics can't be tiered or backed up.
    pub bucket: Option<Arc<dyn Bucket>>,
    /// The section `[mirror]`.
    pub mirror: MirrorSettings,
    /// The section `[gateway]`.
    pub gateway: GatewayLimits,
    /// The section `[kafka]`.
    pub kafka: KafkaSettings,
    /// Further listeners, for clients that can't use the main address.
    pub listeners: Vec<ListenerConfig>,
    /// The port that serves metrics. HTTP clients that connect to the broker's own port are told of it. `None`:
    /// metrics are off.
    pub metrics_port: Option<u16>,
    /// The port of the console. Browsers that connect to the broker's own port are told of it. `None`: there is no
    /// console.
    pub console_port: Option<u16>,
    /// The `segment.bytes` of the internal topics that this broker creates. The default is small, because only sealed
    /// segments are compacted, and a coordinator reads the whole log when it loads.
    pub internal_segment_bytes: u64,
    /// Number of partitions for which this process has file descriptors. Topics that need more are rejected. `None`:
    /// not known.
    pub partitions_max: Option<u32>,
    /// The settings of the whole process that differ from their defaults. The broker only reports them, for the
    /// consoles of all brokers.
    pub changed_settings: BTreeMap<String, String>,
    /// The process sets this while a worker thread of the broker's runtime is blocked. The broker then sends no
    /// heartbeats.
    pub is_worker_blocked: Arc<AtomicBool>,
    /// The runtime of the broker's session with the active controller. `None`: the one that starts the broker.
    pub session_runtime: Option<tokio::runtime::Handle>,
}

/// A further address at which the broker listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerConfig {
    /// The listener's name. Clients that connect here are told the addresses that other brokers have under the same
    /// name.
    pub name: String,
    /// Port 0: any free port.
    pub listen: HostPort,
    /// The address at which clients reach the listener. A port of 0 stands for the port that it listens on. `None`: the
    /// host of `listen` and that port.
    pub advertised: Option<HostPort>,
}

impl ListenerConfig {
    /// Returns the address at which clients reach this listener, once it listens on `port`.
    pub fn endpoint(&self, port: u16) -> NamedEndpoint {
        NamedEndpoint { name: self.name.clone(), endpoint: advertised(&self.listen, self.advertised.as_ref(), port) }
    }
}

/// Returns the address to advertise for a server that has taken `port` to listen at `listen`.
fn advertised(listen: &HostPort, advertised: Option<&HostPort>, port: u16) -> HostPort {
    let host = &advertised.unwrap_or(listen).host;
    let stated = advertised.map_or(0, |at| at.port);
    HostPort::new(host.clone(), if stated == 0 { port } else { stated })
}

impl Default for BrokerConfig {
    /// Returns the default settings of a broker in a cluster of several processes. The broker listens on any free port.
    fn default() -> Self {
        let settings = BrokerSettings {
            listen: HostPort::new("127.0.0.1", 0),
            internal_topics_replication_factor: DEFAULT_REPLICATION_FACTOR,
            ..BrokerSettings::default()
        };
        Self {
            settings,
            limits: Limits::default(),
            security: SecuritySettings::default(),
            tracing: TracingSettings::default(),
            tier: TierSettings::default(),
            bucket: None,
            mirror: MirrorSettings::default(),
            gateway: GatewayLimits::default(),
            kafka: KafkaSettings::default(),
            listeners: Vec::new(),
            metrics_port: None,
            console_port: None,
            internal_segment_bytes: 16 << 20,
            partitions_max: None,
            changed_settings: BTreeMap::new(),
            is_worker_blocked: Arc::default(),
            session_runtime: None,
        }
    }
}

impl BrokerConfig {
    /// Returns the address at which clients reach `broker.listen`, once the broker listens on `port`.
    pub fn endpoint(&self, port: u16) -> HostPort {
        advertised(&self.settings.listen, self.settings.advertised.as_ref(), port)
    }

    /// Returns the number of producer states that the replicas keep. Beyond it, the least recent ones are forgotten.
    pub(crate) fn producers_max(&self) -> usize {
        self.limits.producer_bytes_max / PRODUCER_BYTES
    }

    pub(crate) fn check(&self) -> Result<(), StartError> {
        let wrong = |message: &str| Err(StartError::Config(message.to_owned()));
        if self.settings.data_dirs.is_empty() {
            return wrong("a broker needs at least one data directory");
        }
        let mut sorted = self.settings.data_dirs.clone();
        sorted.sort();
        sorted.dedup();
        if sorted.len() < self.settings.data_dirs.len() {
            return wrong("the same data directory is named twice");
        }
        let mut names: Vec<_> = self.listeners.iter().map(|listener| listener.name.as_str()).collect();
        names.extend([DEFAULT_LISTENER, NODES_LISTENER]);
        names.sort_unstable();
        if names.first().is_some_and(|name| name.is_empty()) || names.windows(2).any(|pair| pair[0] == pair[1]) {
            return wrong(
                "each listener needs a name of its own; broker.listen has the name DEFAULT, and broker.internal_listen \
                 the name NODES",
            );
        }
        Ok(())
    }
}
