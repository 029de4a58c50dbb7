//! The files of a local cluster: `cluster.json` with its nodes and their ports, and a configuration file for each node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::node::{NodeId, NodeProcess, ProxiedPort};
use super::{ClusterError, LocalClusterConfig, ports};

/// The ports of all nodes, by node id. This is the content of `cluster.json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ClusterLayout {
    controllers: BTreeMap<u64, u16>,
    brokers: BTreeMap<u32, u16>,
    /// Controllers that were added while the cluster ran. They are not among the initial voters.
    joined: BTreeSet<u64>,
    /// The port of each proxy, by the port of the node behind it. Empty: the cluster has no proxies.
    proxies: BTreeMap<u16, u16>,
    /// The ports on which brokers listen for other nodes, by broker id, in a cluster with proxies. Without proxies each
    /// broker takes any free port.
    internal: BTreeMap<u32, u16>,
    /// The ports of the brokers' consoles, by broker id.
    consoles: BTreeMap<u32, u16>,
    /// The brokers have a bucket in [`BUCKET_DIRECTORY`].
    #[serde(default)]
    is_tiered: bool,
}

const LAYOUT_FILE: &str = "cluster.json";
const CONSOLE_SETTING: &str = "node.console_listen";
const BUCKET_DIRECTORY: &str = "bucket";
/// The settings of `[tier]` that are so short that a user sees their effect.
const TIER_INTERVALS_MS: [(&str, u64); 4] = [
    ("upload_interval_ms", 5_000),
    ("catalog_interval_ms", 10_000),
    ("snapshot_interval_ms", 30_000),
    ("delete_delay_ms", 30_000),
];

impl ClusterLayout {
    /// Reads the layout of the cluster in `dir`, and adds brokers if `config` has more. Creates a layout if there is
    /// none. Fails with [`ClusterError::OtherCluster`] if `config` has another number of controllers, or fewer brokers.
    pub fn load_or_create(dir: &Path, config: &LocalClusterConfig) -> Result<Self, ClusterError> {
        let mut layout = match Self::read(dir)? {
            None => Self::default(),
            Some(layout) => {
                let other = |asked: String| ClusterError::OtherCluster {
                    directory: dir.to_owned(),
                    controllers: layout.controllers.len(),
                    brokers: layout.brokers.len(),
                    asked,
                };
                if layout.controllers.len() != config.controllers as usize {
                    return Err(other(format!("it can't be started with {} controllers", config.controllers)));
                }
                if layout.brokers.len() > config.brokers as usize {
                    return Err(other(format!("it can't be started with only {} brokers", config.brokers)));
                }
                layout
            }
        };
        layout.is_tiered |= config.tiered;
        let first = config.first_port;
        for id in 1..=config.brokers {
            if !layout.brokers.contains_key(&id) {
                let wanted = first.and_then(|port| port.checked_add(u16::try_from(id - 1).ok()?));
                let port = layout.choose_port(wanted)?;
                layout.brokers.insert(id, port);
            }
        }
        for id in 1..=u64::from(config.controllers) {
            if !layout.controllers.contains_key(&id) {
                // Controller 1 prefers the port that is 100 above that of broker 1.
                let wanted = first.and_then(|port| port.checked_add(u16::try_from(id + 99).ok()?));
                let port = layout.choose_port(wanted)?;
                layout.controllers.insert(id, port);
            }
        }
        layout.choose_console_ports(config)?;
        if config.proxied || layout.is_proxied() {
            for id in 1..=config.brokers {
                if !layout.internal.contains_key(&id) {
                    let port = layout.choose_port(None)?;
                    layout.internal.insert(id, port);
                }
            }
            let internal = layout.internal.values().copied();
            for port in layout.nodes().map(|(_, port)| port).chain(internal).collect::<Vec<_>>() {
                layout.add_proxy(port)?;
            }
        }
        Ok(layout)
    }

    /// Gives each broker a port for its console, if `config` asks for consoles. Nobody has stored the ports of an
    /// earlier run, so others can take the place of those that are in use by now.
    fn choose_console_ports(&mut self, config: &LocalClusterConfig) -> Result<(), ClusterError> {
        self.consoles.clear();
        let is_set_by_caller = config.settings.iter().any(|(name, _)| name == CONSOLE_SETTING);
        let Some(first) = config.console_port.filter(|_| !is_set_by_caller) else { return Ok(()) };
        for id in 1..=config.brokers {
            let wanted = u16::try_from(id - 1).ok().and_then(|index| first.checked_add(index));
            let port = self.choose_port(wanted)?;
            self.consoles.insert(id, port);
        }
        Ok(())
    }

    /// Returns the port of the first broker's console, if there are consoles.
    pub fn console_port(&self) -> Option<u16> {
        self.consoles.values().next().copied()
    }

    fn add_proxy(&mut self, port: u16) -> Result<(), ClusterError> {
        if !self.proxies.contains_key(&port) {
            let proxy = self.choose_port(None)?;
            self.proxies.insert(port, proxy);
        }
        Ok(())
    }

    /// Returns whether the nodes are reached through proxies. A cluster that was created with proxies keeps them,
    /// because its controllers have stored each other's addresses in their logs.
    pub fn is_proxied(&self) -> bool {
        !self.proxies.is_empty()
    }

    /// Returns the port at which others reach the node that listens on `port`.
    fn advertised_port(&self, port: u16) -> u16 {
        self.proxies.get(&port).copied().unwrap_or(port)
    }

    /// Returns the node `id`, which listens on `port`, without starting it.
    pub fn node(&self, id: NodeId, port: u16, dir: &Path, config: &LocalClusterConfig) -> NodeProcess {
        let has_small_disk = config.small_disks.contains_key(&id);
        let mut node = NodeProcess::new(id, port, self.advertised_port(port), dir);
        if let NodeId::Broker(broker) = id {
            let internal = self.internal.get(&broker.get());
            node.internal = internal.map(|port| ProxiedPort { port: *port, proxy: self.advertised_port(*port) });
        }
        node.has_small_disk = has_small_disk;
        node
    }

    /// Reads the layout in `dir`. Returns `None` if there is none.
    pub fn read(dir: &Path) -> Result<Option<Self>, ClusterError> {
        let path = dir.join(LAYOUT_FILE);
        let file = |source| ClusterError::File { what: "read", path: path.clone(), source };
        match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(file(error)),
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| file(error.into())),
        }
    }

    fn choose_port(&self, wanted: Option<u16>) -> Result<u16, ClusterError> {
        let others = self.proxies.values().chain(self.internal.values()).chain(self.consoles.values()).copied();
        let taken: BTreeSet<u16> = self.nodes().map(|(_, port)| port).chain(others).collect();
        match wanted {
            Some(port) if !taken.contains(&port) && ports::is_free(port) => Ok(port),
            _ => ports::free_port(&taken).map_err(ClusterError::Ports),
        }
    }

    /// Adds a controller that is to join the running cluster, and returns its id.
    pub fn add_controller(&mut self, config: &LocalClusterConfig) -> Result<NodeId, ClusterError> {
        let id = self.controllers.keys().last().map_or(1, |last| last + 1);
        let wanted = config.first_port.and_then(|port| port.checked_add(u16::try_from(id + 99).ok()?));
        let port = self.choose_port(wanted)?;
        self.controllers.insert(id, port);
        self.joined.insert(id);
        if self.is_proxied() {
            self.add_proxy(port)?;
        }
        Ok(NodeId::controller(id))
    }

    /// Returns the numbers of controllers and brokers.
    pub fn size(&self) -> (u32, u32) {
        (self.controllers.len() as u32, self.brokers.len() as u32)
    }

    /// Returns every node with its port, the controllers first.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, u16)> {
        let controllers = self.controllers.iter().map(|(id, port)| (NodeId::controller(*id), *port));
        controllers.chain(self.brokers.iter().map(|(id, port)| (NodeId::broker(*id), *port)))
    }

    /// Writes `cluster.json`, and the directory and the configuration file of each node.
    pub fn write(&self, dir: &Path, config: &LocalClusterConfig) -> Result<(), ClusterError> {
        let put = |path: &Path, text: &str| {
            let file = |source| ClusterError::File { what: "write", path: path.to_owned(), source };
            std::fs::write(path, text).map_err(file)
        };
        if self.is_tiered {
            let path = dir.join(BUCKET_DIRECTORY);
            std::fs::create_dir_all(&path).map_err(|source| ClusterError::File { what: "create", path, source })?;
        }
        for (id, port) in self.nodes() {
            let node = self.node(id, port, dir, config);
            std::fs::create_dir_all(&node.dir).map_err(|source| ClusterError::File {
                what: "create",
                path: node.dir.clone(),
                source,
            })?;
            put(&node.config_path(), &self.config_text(&node, dir, config))?;
        }
        let json = serde_json::to_string_pretty(self).expect("maps of numbers are valid JSON");
        put(&dir.join(LAYOUT_FILE), &json)
    }

    /// Returns the text of a node's configuration file.
    fn config_text(&self, node: &NodeProcess, dir: &Path, config: &LocalClusterConfig) -> String {
        let data_dir = toml_string(&node.data_dir().display().to_string());
        let listen = toml_string(&format!("127.0.0.1:{}", node.port));
        let advertised = (node.advertised != node.port).then(|| toml_string(&format!("127.0.0.1:{}", node.advertised)));
        let reached = |port: &u16| self.advertised_port(*port);
        let mut settings: BTreeMap<(String, String), String> = BTreeMap::new();
        let mut set = |section: &str, key: &str, toml: String| {
            settings.insert((section.to_owned(), key.to_owned()), toml);
        };
        let initial_voters = self.controllers.iter().filter(|(id, _)| !self.joined.contains(id));
        match node.id {
            NodeId::Controller(id) => {
                set("node", "roles", "[\"controller\"]".to_owned());
                set("controller", "id", id.to_string());
                set("controller", "listen", listen);
                if let Some(advertised) = advertised {
                    set("controller", "advertised", advertised);
                }
                set("controller", "data_dir", data_dir);
                if let brokers @ 1..3 = self.brokers.len() {
                    set("controller", "default_replication_factor", brokers.to_string());
                }
                if self.joined.contains(&id.get()) {
                    set("controller", "join", "true".to_owned());
                } else {
                    let voters = initial_voters.map(|(id, port)| format!("{id}@127.0.0.1:{}", reached(port)));
                    set("controller", "voters", toml_list(voters));
                }
            }
            NodeId::Broker(id) => {
                set("node", "roles", "[\"broker\"]".to_owned());
                set("broker", "id", id.to_string());
                set("broker", "listen", listen);
                if let Some(advertised) = advertised {
                    set("broker", "advertised", advertised);
                }
                if let Some(ProxiedPort { port, proxy }) = node.internal {
                    set("broker", "internal_listen", toml_string(&format!("127.0.0.1:{port}")));
                    set("broker", "internal_advertised", toml_string(&format!("127.0.0.1:{proxy}")));
                }
                set("broker", "data_dirs", format!("[{data_dir}]"));
                let all = self.controllers.values().map(|port| format!("127.0.0.1:{}", reached(port)));
                set("broker", "controllers", toml_list(all));
                set("broker", "internal_topics_replication_factor", self.brokers.len().clamp(1, 3).to_string());
                if let Some(port) = self.consoles.get(&id.get()) {
                    set("node", "console_listen", toml_string(&format!("127.0.0.1:{port}")));
                }
                if self.is_tiered {
                    set("tier", "bucket", toml_string(&format!("file://{}", dir.join(BUCKET_DIRECTORY).display())));
                    set("broker", "retention_interval_ms", "2000".to_owned());
                    TIER_INTERVALS_MS.iter().for_each(|(key, ms)| set("tier", key, ms.to_string()));
                }
                if !config.racks.is_empty() {
                    let rack = &config.racks[(id.get() as usize - 1) % config.racks.len()];
                    set("broker", "rack", toml_string(rack));
                }
            }
        }
        for (name, toml) in &config.settings {
            if let Some((section, key)) = name.split_once('.') {
                set(section, key, toml.clone());
            }
        }
        let mut text = format!("# {}, of a local cluster\n", node.id);
        let mut open = String::new();
        for ((section, key), toml) in settings {
            if section != open {
                // Writing to a String can't fail.
                let _ = writeln!(text, "\n[{section}]");
                open = section;
            }
            let _ = writeln!(text, "{key} = {toml}");
        }
        text
    }
}

fn toml_string(text: &str) -> String {
    // TOML escapes quotes, backslashes and control characters in the same way as JSON.
    serde_json::Value::from(text).to_string()
}

fn toml_list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.map(|item| toml_string(&item)).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(controllers: u32, brokers: u32) -> LocalClusterConfig {
        LocalClusterConfig { controllers, brokers, ..LocalClusterConfig::new("highwater") }
    }

    #[test]
    fn a_cluster_in_its_old_directory_keeps_its_ports_and_may_grow_brokers() {
        let dir = tempfile::tempdir().unwrap();
        let first = ClusterLayout::load_or_create(dir.path(), &config(3, 2)).unwrap();
        first.write(dir.path(), &config(3, 2)).unwrap();
        assert_eq!(crate::LocalCluster::stored_size(dir.path()).unwrap(), Some((3, 2)));
        let again = ClusterLayout::load_or_create(dir.path(), &config(3, 3)).unwrap();
        assert_eq!(again.controllers, first.controllers);
        assert_eq!(again.brokers[&1], first.brokers[&1]);
        assert_eq!(again.brokers.len(), 3);
        for (controllers, brokers) in [(1, 3), (3, 1)] {
            let rejected = ClusterLayout::load_or_create(dir.path(), &config(controllers, brokers));
            assert!(matches!(rejected, Err(ClusterError::OtherCluster { .. })));
        }
    }

    #[test]
    fn a_cluster_keeps_its_bucket_when_it_starts_again() {
        let dir = tempfile::tempdir().unwrap();
        let has_bucket = |tiered| {
            let config = LocalClusterConfig { tiered, ..config(1, 1) };
            ClusterLayout::load_or_create(dir.path(), &config).unwrap().write(dir.path(), &config).unwrap();
            std::fs::read_to_string(dir.path().join("broker-1/highwater.toml")).unwrap().contains("bucket = \"file:///")
        };
        assert_eq!([false, true, false].map(has_bucket), [false, true, true]);
    }

    #[test]
    fn settings_of_the_caller_override_the_defaults() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(1, 1).setting("broker.replica_lag_time_max_ms", 500).setting("log.level", "\"debug\"");
        let layout = ClusterLayout::load_or_create(dir.path(), &config).unwrap();
        layout.write(dir.path(), &config).unwrap();
        let text = std::fs::read_to_string(dir.path().join("broker-1/highwater.toml")).unwrap();
        assert!(text.contains("replica_lag_time_max_ms = 500") && text.contains("[log]\nlevel = \"debug\""), "{text}");
    }

    #[test]
    fn each_broker_has_a_console_if_that_is_wanted_and_no_setting_says_otherwise() {
        let dir = tempfile::tempdir().unwrap();
        let with_consoles = LocalClusterConfig { console_port: Some(18_092), ..config(1, 2) };
        let layout = ClusterLayout::load_or_create(dir.path(), &with_consoles).unwrap();
        layout.write(dir.path(), &with_consoles).unwrap();
        let text = std::fs::read_to_string(dir.path().join("broker-2/highwater.toml")).unwrap();
        let port = layout.consoles[&2];
        assert!(text.contains(&format!("console_listen = \"127.0.0.1:{port}\"")), "{text}");
        assert_ne!(layout.console_port(), Some(port));
        let without = with_consoles.setting(CONSOLE_SETTING, "\"off\"");
        assert_eq!(ClusterLayout::load_or_create(dir.path(), &without).unwrap().console_port(), None);
    }

    #[test]
    fn a_controller_added_later_is_told_to_join_and_not_named_as_an_initial_voter() {
        let dir = tempfile::tempdir().unwrap();
        let mut layout = ClusterLayout::load_or_create(dir.path(), &config(3, 1)).unwrap();
        assert_eq!(layout.add_controller(&config(3, 1)).unwrap(), NodeId::controller(4));
        layout.write(dir.path(), &config(3, 1)).unwrap();
        let of = |node: &str| std::fs::read_to_string(dir.path().join(node).join("highwater.toml")).unwrap();
        assert!(of("controller-4").contains("join = true"));
        assert!(!of("controller-1").contains("4@"));
        assert!(of("broker-1").contains(&layout.controllers[&4].to_string()));
    }
}
