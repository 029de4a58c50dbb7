//! Values that follow from several settings together.

use std::collections::BTreeMap;
use std::path::PathBuf;

use highwater_types::{DEFAULT_REPLICATION_FACTOR, HostPort};

use crate::{
    BrokerSettings, ClientAuthMode, Config, ConsoleAddress, ControllerSettings, SETTINGS, SecurityProtocol,
    SecuritySettings,
};

/// Returns the number of replicas for a result of [`Config::replication_factor`], in a cluster of so many `brokers`. A
/// node can't tell from its settings whether other brokers will join it.
pub fn replication_factor_with(brokers: usize, setting: u32) -> u32 {
    if setting == 0 { brokers.clamp(1, DEFAULT_REPLICATION_FACTOR as usize) as u32 } else { setting }
}

/// The port of the console, if no setting says otherwise.
pub const CONSOLE_PORT: u16 = 8092;
/// The name of the listener at `broker.listen`.
const DEFAULT_LISTENER: &str = "DEFAULT";

impl ControllerSettings {
    /// Returns the address at which others reach this controller.
    pub fn endpoint(&self) -> &HostPort {
        self.advertised.as_ref().unwrap_or(&self.listen)
    }
}

/// The port for other nodes, if `broker.internal_listen` does not say otherwise and the host is not a loopback address.
const INTERNAL_PORT: u16 = 9091;

impl BrokerSettings {
    /// Returns the address on which the broker listens for other nodes. Port 0 stands for any free port.
    pub fn internal_listen(&self) -> HostPort {
        self.internal_listen.clone().unwrap_or_else(|| {
            // On a loopback address, several brokers of one machine can take the defaults, and there is no firewall
            // that has to know the port.
            let port = if self.listen.is_loopback() { 0 } else { INTERNAL_PORT };
            HostPort::new(self.listen.host.clone(), port)
        })
    }

    /// Returns the address at which other nodes reach the broker, once it listens for them on `port`.
    pub fn internal_endpoint(&self, port: u16) -> HostPort {
        let listen = self.internal_listen();
        let stated = self.internal_advertised.as_ref();
        let host = match (stated, &self.advertised) {
            (Some(at), _) => &at.host,
            // If the listener has an address of its own, that is in another network than the one for clients.
            (None, Some(at)) if listen.is_unspecified() || listen.host == self.listen.host => &at.host,
            (None, _) => &listen.host,
        };
        let stated_port = stated.map_or(0, |at| at.port);
        HostPort::new(host.clone(), if stated_port == 0 { port } else { stated_port })
    }
}

impl SecuritySettings {
    /// Returns the CA that signs the certificates of the clients of `listener`.
    pub fn client_ca_of(&self, listener: &str) -> Option<&PathBuf> {
        self.listener_client_cas.0.get(listener).or(self.client_ca.as_ref())
    }

    /// Returns whether `listener` asks its clients for a certificate, if it has TLS.
    pub fn client_auth_of(&self, listener: &str) -> ClientAuthMode {
        match self.listener_client_auth.0.get(listener) {
            Some(mode) => *mode,
            None if self.client_certificate_required => ClientAuthMode::Required,
            None if self.client_ca_of(listener).is_some() => ClientAuthMode::Requested,
            None => ClientAuthMode::None,
        }
    }
}

impl Config {
    /// Returns the settings that differ from their defaults, as a map from name to value as text.
    pub fn changed_settings(&self) -> BTreeMap<String, String> {
        let default = Self::default();
        let changed = SETTINGS.iter().filter(|setting| setting.get(self) != setting.get(&default));
        changed.map(|setting| (setting.name.clone(), setting.get(self).to_string())).collect()
    }

    /// Returns whether this process is a whole cluster: one controller and one broker, without others.
    pub fn is_alone(&self) -> bool {
        let controller = &self.controller;
        let bootstraps = self.node.roles.controller() && controller.voters.0.len() <= 1 && !controller.join;
        bootstraps && self.node.roles.broker() && self.broker.controllers.iter().all(|at| at == controller.endpoint())
    }

    /// Returns the address on which the console listens. Port 0 stands for any free port. `None`: there is no console.
    pub fn console_listen(&self) -> Option<HostPort> {
        match &self.node.console_listen {
            _ if !self.node.roles.broker() => None,
            ConsoleAddress::Off => None,
            ConsoleAddress::At(at) => Some(at.clone()),
            ConsoleAddress::Auto => self.is_alone().then(|| {
                let others = [&self.broker.listen, &self.controller.listen].into_iter();
                let further = self.broker.internal_listen.iter().chain(&self.node.metrics_listen);
                let further = further.chain(self.kafka.listeners.0.iter().map(|(_, at)| at));
                let is_taken = others.chain(further).any(|at| at.port == CONSOLE_PORT);
                HostPort::new("127.0.0.1", if is_taken { 0 } else { CONSOLE_PORT })
            }),
        }
    }

    /// Returns how browsers connect to the console: in the same way as clients to `broker.listen`.
    pub fn console_protocol(&self) -> SecurityProtocol {
        self.security.protocols.get(DEFAULT_LISTENER)
    }

    /// Returns the address for browsers, once the console listens at `at`.
    pub fn console_url(&self, at: &HostPort) -> String {
        let scheme = if self.console_protocol().is_encrypted() { "https" } else { "http" };
        // A certificate has the name at which clients reach the broker.
        let shares_name = at.is_unspecified() || at.host == self.broker.listen.host;
        let host = match self.broker.advertised.as_ref().filter(|_| shares_name) {
            Some(advertised) => advertised.host.as_str(),
            None if at.is_unspecified() => "127.0.0.1",
            None => at.host.as_str(),
        };
        format!("{scheme}://{}", HostPort::new(host, at.port))
    }

    /// Returns the number of replicas for a setting, of which 0 stands for [`DEFAULT_REPLICATION_FACTOR`]. If this
    /// process can be a whole cluster, 0 stays, and [`replication_factor_with`] decides when a topic is created.
    pub fn replication_factor(&self, setting: u32) -> u32 {
        if setting == 0 && !self.is_alone() { DEFAULT_REPLICATION_FACTOR } else { setting }
    }

    /// Returns the controllers that the broker connects to at its start. Without `broker.controllers`, these are the
    /// initial voters, or the controller in this process.
    pub fn controllers_of_broker(&self) -> Vec<HostPort> {
        if !self.broker.controllers.is_empty() {
            return self.broker.controllers.clone();
        }
        let voters: Vec<HostPort> = self.controller.voters.0.values().cloned().collect();
        if voters.is_empty() && self.node.roles.controller() {
            return vec![self.controller.endpoint().clone()];
        }
        voters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_is_a_cluster_of_its_own_has_a_console_on_this_machine() {
        let listen = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            config.console_listen().map(|at| at.to_string())
        };
        let at = |text: &str| Some(text.to_owned());
        assert_eq!(listen(|_| {}), at("127.0.0.1:8092"));
        assert_eq!(listen(|c| c.broker.listen.port = CONSOLE_PORT), at("127.0.0.1:0"));
        assert_eq!(listen(|c| c.node.console_listen = ConsoleAddress::Off), None);
        assert_eq!(listen(|c| c.broker.controllers = vec![HostPort::new("c1", 9093)]), None, "it is one of several");
        assert_eq!(
            listen(|c| {
                c.broker.controllers = vec![HostPort::new("c1", 9093)];
                c.node.console_listen = ConsoleAddress::At(HostPort::new("10.0.0.1", 80));
            }),
            at("10.0.0.1:80")
        );
    }

    #[test]
    fn the_only_voter_has_as_many_replicas_as_brokers_and_a_quorum_waits_for_three() {
        let factors = |voters: &str| {
            let mut config = Config::default();
            config.controller.voters = crate::SettingValue::from_text(voters).unwrap();
            [1, 2, 5].map(|brokers| replication_factor_with(brokers, config.replication_factor(0)))
        };
        assert_eq!(["", "1@a:1", "1@a:1,2@b:1,3@c:1"].map(factors), [[1, 2, 3], [1, 2, 3], [3, 3, 3]]);
    }

    #[test]
    fn browsers_are_sent_to_the_name_that_is_in_the_certificate() {
        let mut config = Config::default();
        let url = |config: &Config, at: &str| config.console_url(&at.parse().unwrap());
        assert_eq!(url(&config, "127.0.0.1:8092"), "http://127.0.0.1:8092");
        assert_eq!(url(&config, "0.0.0.0:8092"), "http://127.0.0.1:8092");
        config.broker.advertised = Some(HostPort::new("b1.example.org", 9092));
        config.security.protocols.0.insert("DEFAULT".to_owned(), SecurityProtocol::SaslSsl);
        assert_eq!(url(&config, "0.0.0.0:8092"), "https://b1.example.org:8092");
        assert_eq!(url(&config, "10.0.0.7:8092"), "https://10.0.0.7:8092");
    }

    #[test]
    fn the_address_for_other_nodes_follows_from_that_for_clients() {
        let addresses = |listen: &str, advertised: Option<&str>, internal: Option<&str>| {
            let at = |text: &str| text.parse::<HostPort>().unwrap();
            let settings = BrokerSettings {
                listen: at(listen),
                advertised: advertised.map(at),
                internal_listen: internal.map(at),
                ..BrokerSettings::default()
            };
            let listen = settings.internal_listen();
            let port = if listen.port == 0 { 7 } else { listen.port };
            (listen.to_string(), settings.internal_endpoint(port).to_string())
        };
        let expect = |listen: &str, endpoint: &str| (listen.to_owned(), endpoint.to_owned());
        assert_eq!(addresses("127.0.0.1:9092", None, None), expect("127.0.0.1:0", "127.0.0.1:7"));
        assert_eq!(addresses("0.0.0.0:9092", Some("b1:9092"), None), expect("0.0.0.0:9091", "b1:9091"));
        assert_eq!(addresses("10.0.0.1:9092", None, None), expect("10.0.0.1:9091", "10.0.0.1:9091"));
        let other_network = addresses("0.0.0.0:9092", Some("b1.example.org:9092"), Some("10.0.0.1:9191"));
        assert_eq!(other_network, expect("10.0.0.1:9191", "10.0.0.1:9191"));
    }
}
