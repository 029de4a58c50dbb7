//! `highwater server --dev`: one node for development and tests.
//!
//! The mode changes only defaults, so the node has the same code and durability as any other. In the container image it
//! also reads [Kafka's variables](kafka_variables), and gives [other containers](container_net) an address that they
//! can reach.

mod container_net;
mod kafka_variables;
mod volumes;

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
use self::volumes::Volumes;
use crate::config::{Origin, SettingFlags, load_over};

const LOOPBACK: &str = "127.0.0.1";
const ALL_ADDRESSES: &str = "0.0.0.0";
/// The file in the first data directory with the topic defaults from the variables of the last start, as lines of
/// `KEY=VALUE`.
const LAST_DEFAULTS_FILE: &str = "kafka-variables";

type Configs = BTreeMap<String, String>;

/// The parts of a development node that are not settings.
pub struct DevNode {
    warnings: Vec<String>,
    /// The cluster configs from Kafka's variables.
    cluster_configs: Configs,
    /// Kafka's variables are read, and name no authorizer. Kafka would then ignore its ACLs.
    lacks_authorizer: bool,
    net: Option<Arc<ContainerNet>>,
}

impl DevNode {
    /// Reads the settings of a development node. Kafka's variables override all but flags. Fails, with a message for
    /// the user, if the settings are wrong, or ask for security or for other nodes.
    pub fn load(file: Option<&Path>, flags: &SettingFlags, is_container: bool) -> Result<(Config, Self), String> {
        // Outside of the image, variables such as KAFKA_SASL_USERNAME are meant for clients.
        let variables = std::env::vars_os().filter(|_| is_container);
        let variables = variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let Translation { settings, defaults: cluster_configs, super_user, mut warnings } = Translation::of(variables)?;
        let mut given = [flags.0.clone(), settings].concat();
        given.sort_by_key(|given| matches!(given.origin, Origin::Flag { .. }));
        let mut config =
            load_over(defaults(is_container), file, &SettingFlags(given)).map_err(|problems| problems.to_string())?;
        let has_security =
            SecuritySettings { insecure: false, ..config.security.clone() } != SecuritySettings::default();
        if has_security || !config.is_alone() {
            let what = if has_security { "security" } else { "other nodes" };
            return Err(format!(
                "--dev is a single node without security, but the settings ask for {what}; use the command `server` \
                 without --dev"
            ));
        }
        if let Some(super_user) = super_user {
            config.security.super_users = vec![super_user.parse().expect("the principal is valid")];
            config.security.allow_everyone_if_no_acl = true;
        }
        if is_container {
            let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
            warnings.extend(Volumes::in_mounts(&mounts).place_data(&mut config)?);
        }
        let net = is_container.then(|| ContainerNet::add_listener(&mut config)).flatten().map(Arc::new);
        let lacks_authorizer = is_container && super_user.is_none();
        Ok((config, Self { warnings, cluster_configs, lacks_authorizer, net }))
    }

    pub(crate) fn log_warnings(&self) {
        warn!("development mode has no security: anyone who can reach this node can read and change everything");
        for warning in &self.warnings {
            warn!("{warning}");
        }
    }

    pub(crate) fn env(&self) -> Env {
        self.net.clone().map_or_else(Env::real, |net| Env { net, ..Env::real() })
    }

    /// Applies what needs the metadata, once the broker has it.
    pub(crate) async fn on_broker_started(&self, broker: &BrokerApi) {
        if self.lacks_authorizer && !broker.link.image().access.acls.is_empty() {
            warn!(
                "the ACLs of an earlier start still apply; to delete them, set \
                 KAFKA_AUTHORIZER_CLASS_NAME=StandardAuthorizer and KAFKA_SUPER_USERS=User:ANONYMOUS"
            );
        }
        self.set_cluster_configs(broker).await;
    }

    async fn set_cluster_configs(&self, broker: &BrokerApi) {
        let file = broker.config.settings.data_dirs[0].join(LAST_DEFAULTS_FILE);
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let last = text.lines().filter_map(|line| line.split_once('=')).map(|(key, value)| (key.into(), value.into()));
        let values =
            follow_variables(&broker.link.image().cluster_configs.lasting(), &last.collect(), &self.cluster_configs);
        if values.is_empty() {
            return;
        }
        let change = ClusterConfigChange { values, accept_deletion: true, validate_only: false };
        let lines: String = self.cluster_configs.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
        let applied = broker.alter_cluster_configs(&Caller::local(), change, None).await.map_err(|error| error.message);
        if let Err(error) = applied.and_then(|_| std::fs::write(file, lines).map_err(|error| error.to_string())) {
            warn!(error, "the defaults for topics and groups in Kafka's variables can't be stored");
        }
    }
}

/// Returns the changes by which the `stored` configs follow the variables from their `last` values to their `current`
/// ones. As in Kafka, a value that an administrator has set overrides the variable.
fn follow_variables(stored: &Configs, last: &Configs, current: &Configs) -> BTreeMap<String, Option<String>> {
    let keys = last
        .keys()
        .chain(current.keys())
        .filter(|key| stored.get(*key).is_none_or(|value| Some(value) == last.get(*key)));
    keys.map(|key| (key.clone(), current.get(key).cloned())).collect()
}

fn defaults(is_container: bool) -> Config {
    let mut config = Config::default();
    let any_port = HostPort::new(LOOPBACK, 0);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_follow_their_variables_unless_an_administrator_has_set_them() {
        let configs = |text: &str| {
            text.split(' ')
                .map(|pair| pair.split_once('=').unwrap())
                .map(|(key, value)| (key.into(), value.into()))
                .collect()
        };
        let changes = follow_variables(
            &configs("gone=1 manual=9 other=9"),
            &configs("gone=1 manual=1"),
            &configs("manual=2 new=2"),
        );
        assert_eq!(changes, [("gone".into(), None), ("new".into(), Some("2".into()))].into());
    }
}
