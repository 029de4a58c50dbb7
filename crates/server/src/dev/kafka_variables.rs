//! Translates the environment variables of Kafka's container images. `KAFKA_NUM_PARTITIONS` is the config
//! `num.partitions`.
//!
//! Each variable has one of four outcomes: it is applied, it describes what the node does anyway, it is named in a
//! warning, or it stops the start. Warnings do not show values, which can be passwords.

use std::collections::BTreeMap;
use std::path::Path;

use highwater_kafka_server::setting_of_broker_config;
use highwater_settings::{BrokerSettings, Config, Listeners, RawValue, SETTINGS, Setting, SettingValue as _};
use highwater_types::HostPort;
use highwater_types::cluster_config::{self, AUTO_CREATE_KEY};

use super::{ALL_ADDRESSES, LOOPBACK};
use crate::config::{GivenSetting, Origin, is_from_kubernetes};

/// Configs in larger units: each with the config in milliseconds, and its unit. As in Kafka, the smaller unit wins.
const UNITS: [(&str, &str, i64); 3] = [
    ("log.retention.minutes", "log.retention.ms", 60_000),
    ("log.retention.hours", "log.retention.ms", 3_600_000),
    ("log.roll.hours", "log.roll.ms", 3_600_000),
];

/// The class names of Kafka's own authorizers, without their packages.
const AUTHORIZERS: [&str; 3] = ["StandardAuthorizer", "AclAuthorizer", "SimpleAclAuthorizer"];
const ANONYMOUS: &str = "User:ANONYMOUS";

#[derive(Clone)]
struct Variable {
    name: String,
    value: String,
}

/// The variables by the names of their configs.
type Variables = BTreeMap<String, Variable>;

impl Variable {
    fn items(&self) -> impl Iterator<Item = &str> {
        self.value.split(',').map(str::trim).filter(|item| !item.is_empty())
    }

    fn error(&self, what: &str) -> String {
        format!("environment variable {}: {what}", self.name)
    }

    fn security_error(&self) -> String {
        self.error("it asks for TLS, authentication or ACLs, and --dev has no security; see docs/guides/security.md")
    }

    /// Parses listeners. An empty host stands for all addresses.
    fn listeners(&self) -> Result<Listeners, String> {
        Listeners::from_text(&self.value.replace("://:", &format!("://{ALL_ADDRESSES}:")))
            .map_err(|what| self.error(&what))
    }
}

/// Returns whether a setting can have this value. Kafka allows some that it can't, such as -1 for "no limit".
fn accepts(setting: &Setting, value: &str) -> bool {
    let mut config = Config::default();
    setting.set(&mut config, &RawValue::Text(value.to_owned())).and_then(|()| setting.check(&config)).is_ok()
}

/// Returns a warning if Kafka has stored data in `directory`.
pub(super) fn kafka_data_warning(directory: &str) -> Option<String> {
    let has_data = Path::new(directory).join("meta.properties").exists();
    has_data.then(|| format!("{directory} has topics of Kafka, which Highwater does not read"))
}

/// The effects of all variables.
#[derive(Default)]
pub(super) struct Translation {
    pub settings: Vec<GivenSetting>,
    /// The cluster configs that are defaults for topics and share groups.
    pub defaults: BTreeMap<String, String>,
    /// Set if the variables ask for an authorizer that allows everyone.
    pub super_user: Option<&'static str>,
    pub warnings: Vec<String>,
}

impl Translation {
    /// Fails if a variable is invalid, or asks for security or for several nodes.
    pub fn of(environment: impl Iterator<Item = (String, String)>) -> Result<Self, String> {
        let variables = environment.filter(|(_, value)| !value.trim().is_empty()).filter_map(|(name, value)| {
            let key = name.strip_prefix("KAFKA_CFG_").or_else(|| name.strip_prefix("KAFKA_"));
            let key = key.or((name == "CLUSTER_ID").then_some("CLUSTER_ID"))?.to_ascii_lowercase();
            // Kubernetes gives the variable of a service that ends with `_PORT` a URL.
            if is_from_kubernetes(&key)
                && (!key.ends_with("port")
                    || key.ends_with("service_port")
                    || value.contains("://")
                    || key.ends_with("tcp_port"))
            {
                return None;
            }
            Some((key.replace('_', "."), Variable { name, value: value.trim().to_owned() }))
        });
        let (mut variables, mut this, mut ignored): (Variables, _, _) =
            (variables.collect(), Self::default(), Vec::new());
        for (key, in_milliseconds, unit) in UNITS {
            if let Some(given) = variables.remove(key) {
                let number: i64 = given.value.parse().map_err(|_| given.error("must be a whole number"))?;
                let value = number.saturating_mul(unit).max(-1).to_string();
                variables.entry(in_milliseconds.to_owned()).or_insert(Variable { value, ..given });
            }
        }
        this.take_listeners(&mut variables)?;
        this.take_authorizer(&mut variables)?;
        this.take_zookeeper(&mut variables)?;
        for (key, variable) in variables {
            if !this.apply(&key, &variable)? {
                ignored.push(variable.name);
            }
        }
        if !ignored.is_empty() {
            this.warnings.push(format!("these environment variables have no effect: {}", ignored.join(", ")));
        }
        Ok(this)
    }

    fn set(&mut self, name: &str, value: impl ToString, by: &Variable) {
        let setting = SETTINGS.iter().find(|setting| setting.name == name).expect("the setting exists");
        let origin = Origin::Environment { variable: by.name.clone() };
        self.settings.push(GivenSetting { setting, text: value.to_string(), origin });
    }

    /// Returns false if the variable asks for something that the node does not do.
    fn apply(&mut self, key: &str, variable: &Variable) -> Result<bool, String> {
        let value = variable.value.as_str();
        let items = variable.items().count();
        let several_nodes =
            || variable.error("it asks for several nodes, and --dev is one; see docs/guides/deployment.md");
        let is_about_security = key.split('.').any(|word| matches!(word, "ssl" | "sasl" | "authorizer" | "security"));
        let is_off = ["plaintext", "none", "false"].iter().any(|off| value.eq_ignore_ascii_case(off));
        match key {
            _ if is_about_security && !is_off => return Err(variable.security_error()),
            _ if key.ends_with(".replication.factor") || key.ends_with(".min.isr") => return Ok(value == "1"),
            "process.roles" if items == 1 => return Err(several_nodes()),
            "controller.quorum.voters" | "controller.quorum.bootstrap.servers" if items > 1 => {
                return Err(several_nodes());
            }
            "process.roles"
            | "controller.quorum.voters"
            | "controller.quorum.bootstrap.servers"
            | "inter.broker.listener.name" => {}
            "delete.topic.enable" => return Ok(!is_off),
            "cluster.id" => self.set("controller.cluster_id", value, variable),
            "log.dirs" | "log.dir" => self.set_directories(variable),
            "offsets.retention.minutes" => self.set("broker.offsets_retention_ms", format!("{value}m"), variable),
            AUTO_CREATE_KEY => self.set("kafka.auto_create_topics", value.to_ascii_lowercase(), variable),
            _ if cluster_config::defaults().any(|(known, _)| known == key) => {
                let value = cluster_config::normalize(key, value).map_err(|what| variable.error(&what))?;
                self.defaults.insert(key.to_owned(), value);
            }
            _ => match setting_of_broker_config(key) {
                Some(setting) if accepts(setting, value) => self.set(&setting.name, value, variable),
                Some(_) | None => return Ok(false),
            },
        }
        Ok(true)
    }

    /// Uses subdirectories, so that the files that Kafka has left in a volume stay as they are.
    fn set_directories(&mut self, variable: &Variable) {
        let Some(first) = variable.items().next() else { return };
        let of_broker: Vec<_> = variable.items().map(|directory| format!("{directory}/highwater/broker")).collect();
        self.set("broker.data_dirs", of_broker.join(","), variable);
        self.set("controller.data_dir", format!("{first}/highwater/controller"), variable);
        self.warnings.extend(kafka_data_warning(first));
    }

    /// Accepts Kafka's own authorizer if it allows anonymous clients, which all clients of this node are.
    fn take_authorizer(&mut self, variables: &mut Variables) -> Result<(), String> {
        let Some(class) = variables.remove("authorizer.class.name") else { return Ok(()) };
        if !class.value.rsplit('.').next().is_some_and(|name| AUTHORIZERS.contains(&name)) {
            return Err(class.security_error());
        }
        let [allow_everyone, super_users] =
            ["allow.everyone.if.no.acl.found", "super.users"].map(|key| variables.remove(key));
        if super_users.is_some_and(|users| users.value.split(';').any(|user| user.trim() == ANONYMOUS)) {
            self.super_user = Some(ANONYMOUS);
        } else if allow_everyone.is_some_and(|allow| allow.value.eq_ignore_ascii_case("true")) {
            // Only a super user enables ACLs. No client can authenticate as this one, so ACLs apply to all clients.
            self.super_user = Some("User:nobody");
        } else {
            return Err(class.error(
                "--dev has no security, so all clients are anonymous and would be denied; set \
                 KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND=true",
            ));
        }
        Ok(())
    }

    /// With ZooKeeper, no variable lists the other brokers. If each became a cluster of its own, a client that has
    /// several addresses would split its records among them. So this fails at any sign of a second broker.
    fn take_zookeeper(&mut self, variables: &mut Variables) -> Result<(), String> {
        let Some(zookeeper) = variables.remove("zookeeper.connect") else { return Ok(()) };
        let mut counts =
            variables.iter().filter(|(key, _)| *key == "broker.id" || key.ends_with(".replication.factor"));
        if let Some((_, variable)) = counts.find(|(_, variable)| variable.value.parse().is_ok_and(|n: i64| n > 1)) {
            let advice = format!("remove {} if this is the only broker", zookeeper.name);
            return Err(variable.error(&format!("it suggests several nodes, and --dev is one; {advice}")));
        }
        self.warnings.push(format!("{} has no effect: this node is a single-node cluster", zookeeper.name));
        Ok(())
    }

    /// Translates the listeners for clients. Port 9092 serves in any case, so that the image's health check finds it.
    fn take_listeners(&mut self, variables: &mut Variables) -> Result<(), String> {
        let [bound, advertised, protocols, of_controller] =
            ["listeners", "advertised.listeners", "listener.security.protocol.map", "controller.listener.names"]
                .map(|key| variables.remove(key));
        let (Some(by), Some(advertised)) =
            (bound.as_ref().or(advertised.as_ref()), advertised.as_ref().or(bound.as_ref()))
        else {
            return Ok(());
        };
        let told = advertised.listeners()?;
        let mut further = Listeners::default();
        let mut further_told = Listeners::default();
        let listeners = by.listeners()?;
        if let Some((name, _)) = told.0.iter().find(|(name, _)| listeners.get(name).is_none()) {
            return Err(advertised.error(&format!("{} has no listener {name}", by.name)));
        }
        // The node serves the advertised port and 9092 if `listeners` is not set, because Kafka's images use either.
        if let (None, [(_, only)]) = (&bound, &told.0[..])
            && !only.is_unspecified()
        {
            self.set("broker.advertised", only, advertised);
        }
        for (name, at) in listeners.0 {
            let mut mapped = protocols.iter().flat_map(Variable::items).filter_map(|item| item.split_once(':'));
            let protocol =
                mapped.find(|(of, _)| of.trim().eq_ignore_ascii_case(&name)).map_or(&*name, |(_, protocol)| protocol);
            if ["SSL", "SASL"].iter().any(|word| protocol.to_ascii_uppercase().contains(word)) {
                return Err(protocols.as_ref().unwrap_or(by).security_error());
            }
            if of_controller.iter().flat_map(Variable::items).any(|of| of.eq_ignore_ascii_case(&name)) {
                continue;
            }
            let is_default = at.port == BrokerSettings::default().listen.port;
            let mut told = told.get(&name).unwrap_or(&at).clone();
            if told.is_unspecified() {
                // Kafka advertises its host name then. The loopback address at port 9092 serves the host as well.
                told.host =
                    std::env::var("HOSTNAME").ok().filter(|_| !is_default).unwrap_or_else(|| LOOPBACK.to_owned());
            }
            let is_private = bound.is_some() && at.is_loopback();
            let listen = HostPort::new(if is_private { LOOPBACK } else { ALL_ADDRESSES }, at.port);
            if is_default {
                self.set("broker.listen", listen, by);
                self.set("broker.advertised", told, advertised);
            } else {
                further.0.push((name.clone(), listen));
                further_told.0.push((name, told));
            }
        }
        self.set("kafka.listeners", further.to_raw(), by);
        self.set("kafka.advertised_listeners", further_told.to_raw(), advertised);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{SettingFlags, load_over};

    fn translate(variables: &str) -> Result<Translation, String> {
        let pairs = variables.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        Translation::of(pairs.map(|(name, value)| (format!("KAFKA_{name}"), value.to_owned())))
    }

    #[test]
    fn the_variables_of_one_kafka_node_become_settings_defaults_and_a_warning() {
        let Translation { settings, defaults, warnings, .. } = translate(
            "NODE_ID=0 PROCESS_ROLES=broker,controller CONTROLLER_QUORUM_VOTERS=0@kafka:9093 \
             CONTROLLER_LISTENER_NAMES=RAFT
             LISTENERS=HOST://:9092,RAFT://:9093,DOCKER://kafka:29092 \
             ADVERTISED_LISTENERS=HOST://localhost:19092,DOCKER://kafka:29092
             LISTENER_SECURITY_PROTOCOL_MAP=HOST:PLAINTEXT,RAFT:PLAINTEXT,DOCKER:PLAINTEXT,SSL:SSL NUM_PARTITIONS=3
             OFFSETS_TOPIC_REPLICATION_FACTOR=1 OFFSETS_RETENTION_MINUTES=2 LOG_RETENTION_HOURS=1 \
             LOG_RETENTION_MINUTES=1
             AUTO_CREATE_TOPICS_ENABLE=False HEAP_OPTS=-Xmx1g MAX_CONNECTIONS=-1",
        )
        .unwrap();
        let config = load_over(super::super::defaults(true), None, &SettingFlags(settings)).unwrap();
        let changed = config.changed_settings();
        for (name, value) in [
            ("broker.id", "0"),
            ("broker.advertised", "localhost:19092"),
            ("kafka.listeners", "DOCKER://0.0.0.0:29092"),
            ("kafka.advertised_listeners", "DOCKER://kafka:29092"),
            ("controller.default_partitions", "3"),
            ("broker.offsets_retention_ms", "120000"),
        ] {
            assert_eq!(changed[name], value, "{name}");
        }
        assert!(!config.kafka.auto_create_topics);
        assert_eq!(defaults, [("log.retention.ms".to_owned(), "60000".to_owned())].into());
        assert_eq!(warnings, ["these environment variables have no effect: KAFKA_HEAP_OPTS, KAFKA_MAX_CONNECTIONS"]);
    }

    #[test]
    fn the_variables_of_groups_are_applied() {
        let Translation { settings, defaults, warnings, .. } = translate(
            "GROUP_MIN_SESSION_TIMEOUT_MS=100 GROUP_MAX_SESSION_TIMEOUT_MS=3600000 OFFSET_METADATA_MAX_BYTES=8192
             GROUP_SHARE_RECORD_LOCK_DURATION_MS=15000",
        )
        .unwrap();
        assert_eq!(warnings, [""; 0]);
        let broker = load_over(super::super::defaults(true), None, &SettingFlags(settings)).unwrap().broker;
        assert_eq!(broker.group_classic_session_timeout_min_ms, 100);
        assert_eq!(broker.group_classic_session_timeout_max_ms, 3_600_000);
        assert_eq!(broker.offset_metadata_bytes_max, 8192);
        assert_eq!(defaults, [("group.share.record.lock.duration.ms".to_owned(), "15000".to_owned())].into());
    }

    #[test]
    fn an_authorizer_that_allows_everyone_enables_acls() {
        for (allowing, expected) in [
            ("ALLOW_EVERYONE_IF_NO_ACL_FOUND=True", "User:nobody"),
            ("SUPER_USERS=User:admin;User:ANONYMOUS", ANONYMOUS),
        ] {
            let variables = format!("AUTHORIZER_CLASS_NAME=kafka.security.authorizer.AclAuthorizer {allowing}");
            let translation = translate(&variables).unwrap();
            assert_eq!(translation.super_user, Some(expected));
            assert!(translation.warnings.is_empty());
            assert_eq!(translate(allowing).unwrap().super_user, None);
        }
    }

    #[test]
    fn a_request_for_security_or_for_several_nodes_stops_the_start() {
        for (variables, expected) in [
            ("LISTENERS=SASL_PLAINTEXT://:9092", "no security"),
            ("ADVERTISED_LISTENERS=A://a:1 LISTENER_SECURITY_PROTOCOL_MAP=a:ssl", "no security"),
            ("AUTHORIZER_CLASS_NAME=StandardAuthorizer", "no security"),
            ("AUTHORIZER_CLASS_NAME=OpaAuthorizer ALLOW_EVERYONE_IF_NO_ACL_FOUND=true", "no security"),
            ("SSL_KEY_PASSWORD=hunter2", "no security"),
            ("PROCESS_ROLES=broker", "several nodes"),
            ("ZOOKEEPER_CONNECT=z:2181 BROKER_ID=2", "several nodes"),
            ("ZOOKEEPER_CONNECT=z:2181 BROKER_ID=1 OFFSETS_TOPIC_REPLICATION_FACTOR=3", "several nodes"),
            ("CONTROLLER_QUORUM_VOTERS=1@a:1,2@b:1", "several nodes"),
        ] {
            let error = translate(variables).err().unwrap_or_default();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{variables}: {error}");
        }
    }
}
