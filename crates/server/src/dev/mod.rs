//! `highwater server --dev`: one node for development and tests.
//!
//! The mode changes only defaults, so the node has the same code and durability as any other. In the container image it also
//! reads [Kafka's variables](kafka_variables), and gives [other containers](container_net) an address that they can reach.

mod container_net;
mod kafka_variables;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use highwater_broker::BrokerApi;
use highwater_broker::requests::Caller;
use highwater_env::Env;
use highwater_metadata::ClusterConfigChange;
use highwater_settings::{CONSOLE_PORT, Config, ConsoleAddress, SecuritySettings};
use highwater_types::HostPort;
use tracing::warn;

use self::container_net::ContainerNet;
use self::kafka_variables::Translation;
use crate::config::{Origin, SettingFlags, load_over};

const LOOPBACK: &str = "127.0.0.1";
const ALL_ADDRESSES: &str = "0.0.0.0";

/// The parts of a development node that are not settings.
pub struct DevNode {
    warnings: Vec<String>,
    /// The cluster configs from Kafka's variables.
    topic_defaults: BTreeMap<String, Option<String>>,
    net: Option<Arc<ContainerNet>>,
}

impl DevNode {
    /// Reads the settings of a development node. Kafka's variables override all but flags. Fails, with a message for the
    /// user, if the settings are wrong, or ask for security or for other nodes.
    pub fn load(file: Option<&Path>, flags: &SettingFlags, is_container: bool) -> Result<(Config, Self), String> {
        // Outside of the image, variables such as KAFKA_SASL_USERNAME are meant for clients.
        let variables = std::env::vars_os().filter(|_| is_container);
        let variables = variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let Translation { settings, topic_defaults, warnings } = Translation::of(variables)?;
        let mut given = [flags.0.clone(), settings].concat();
        given.sort_by_key(|given| matches!(given.origin, Origin::Flag { .. }));
        let mut config =
            load_over(defaults(is_container), file, &SettingFlags(given)).map_err(|problems| problems.to_string())?;
        let has_security =
            SecuritySettings { insecure: false, ..config.security.clone() } != SecuritySettings::default();
        if has_security || !config.is_alone() {
            let what = if has_security { "security" } else { "other nodes" };
            return Err(format!(
                "--dev is a single node without security, but the settings ask for {what}; use the command `server` without --dev"
            ));
        }
        let net = is_container.then(|| ContainerNet::add_listener(&mut config)).flatten().map(Arc::new);
        Ok((config, Self { warnings, topic_defaults, net }))
    }

    pub(crate) fn log_warnings(&self) {
        warn!("development mode has no security: whoever reaches this node can read and change everything");
        for warning in &self.warnings {
            warn!("{warning}");
        }
    }

    pub(crate) fn env(&self) -> Env {
        self.net.clone().map_or_else(Env::real, |net| Env { net, ..Env::real() })
    }

    pub(crate) async fn set_topic_defaults(&self, broker: &BrokerApi) {
        let change =
            ClusterConfigChange { values: self.topic_defaults.clone(), accept_deletion: true, validate_only: false };
        if !change.values.is_empty()
            && let Err(error) = broker.alter_cluster_configs(&Caller::local(), change, None).await
        {
            warn!(error = error.message, "the defaults for topics in Kafka's variables were not applied");
        }
    }
}

fn defaults(is_container: bool) -> Config {
    let (mut config, any_port) = (Config::default(), HostPort::new(LOOPBACK, 0));
    config.kafka.auto_create_topics = true;
    config.broker.group_initial_rebalance_delay_ms = 0;
    // Only this process uses these ports, so several nodes can run on one machine.
    config.controller.listen = any_port.clone();
    config.broker.internal_listen = Some(any_port.clone());
    config.broker.internal_advertised = Some(any_port.clone());
    if is_container {
        config.security.insecure = true;
        ALL_ADDRESSES.clone_into(&mut config.broker.listen.host);
        config.broker.advertised = Some(any_port);
        config.node.console_listen = ConsoleAddress::At(HostPort::new(ALL_ADDRESSES, CONSOLE_PORT));
    }
    config
}
