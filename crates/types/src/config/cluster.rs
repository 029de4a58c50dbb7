//! The configs of a whole cluster, which change without a restart. They have the names of Kafka's broker configs
//! (KIP-226).

use std::collections::BTreeMap;

use super::ConfigKeyInfo;
use super::kafka::{ConfigType, DescribedConfig, KAFKA_TOPIC_CONFIGS, topic_configs_from_kafka};
use crate::share::{GROUP_CONFIG_KEYS, normalize_group_config};

/// Overrides the setting `kafka.auto_create_topics` of all brokers.
pub const AUTO_CREATE_KEY: &str = "auto.create.topics.enable";
/// Pauses retention, compaction and the deletion of objects. The controllers set it when the metadata has gone back in
/// time, because topics may then have older configs. An operator unsets it.
pub const DELETION_PAUSED_KEY: &str = "log.deletion.paused";
/// Overrides the setting `log.level` of all nodes, for a limited time.
pub const LOG_LEVEL_KEY: &str = "log.level";
/// Overrides the setting `controller.default_partitions` of all controllers.
pub const PARTITIONS_KEY: &str = "num.partitions";
/// Overrides the setting `controller.default_replication_factor` of all controllers.
pub const REPLICATION_FACTOR_KEY: &str = "default.replication.factor";

/// The cluster configs that are not defaults for topics or groups. Those are the `cluster_key` of their config's row.
///
/// An `Int` must be positive. For any other type, `allowed` lists the values. A config without a `default` overrides
/// one of the [`OverriddenSettings`].
pub const CLUSTER_CONFIG_KEYS: &[ConfigKeyInfo] = &[
    ConfigKeyInfo {
        allowed: "true, false",
        remark: "Overrides the setting `kafka.auto_create_topics`. A topic is created when a Kafka client asks for \
            that, when a gRPC client writes to it, or when a gRPC client reads it without a group. The user needs \
            `Create`",
        ..ConfigKeyInfo::new(AUTO_CREATE_KEY, ConfigType::Boolean, "whether a topic is created on its first use")
    },
    ConfigKeyInfo {
        allowed: "a positive whole number",
        remark: "Overrides the setting `controller.default_replication_factor`, for new topics",
        ..ConfigKeyInfo::new(REPLICATION_FACTOR_KEY, ConfigType::Int, "default replication factor of a new topic")
    },
    ConfigKeyInfo {
        default: "false",
        allowed: "true, false",
        remark: "Pauses retention, compaction and the deletion of objects. The controllers set it [after a restore of \
            the metadata](../runbooks/deletion-paused.md). Unsetting it asks no further question",
        ..ConfigKeyInfo::new(DELETION_PAUSED_KEY, ConfigType::Boolean, "whether retention and compaction are paused")
    },
    ConfigKeyInfo {
        allowed: "error, warn, info, debug, trace",
        remark: "`error`, `warn`, `info`, `debug` or `trace`, for all brokers and controllers. It reverts after 15 \
            minutes, or after `--for`. The audit log stays on",
        ..ConfigKeyInfo::new(LOG_LEVEL_KEY, ConfigType::String, "the log level of all nodes; reverts after a time")
    },
    ConfigKeyInfo {
        allowed: "a positive whole number",
        remark: "Overrides the setting `controller.default_partitions`, for new topics",
        ..ConfigKeyInfo::new(PARTITIONS_KEY, ConfigType::Int, "default partition count of a new topic")
    },
];

type Configs = BTreeMap<String, String>;

/// Returns the cluster configs that are defaults for the configs of `table`, each with the row of its config.
pub fn defaults_for(table: &[ConfigKeyInfo]) -> impl DoubleEndedIterator<Item = (&'static str, &ConfigKeyInfo)> {
    table.iter().filter_map(|info| Some((info.cluster_key?, info)))
}

/// Returns the cluster configs that are defaults for topics or groups, each with the row of its config.
pub fn defaults() -> impl Iterator<Item = (&'static str, &'static ConfigKeyInfo)> {
    defaults_for(&KAFKA_TOPIC_CONFIGS).chain(defaults_for(GROUP_CONFIG_KEYS))
}

/// Returns the names of all cluster configs.
pub fn keys() -> impl Iterator<Item = &'static str> {
    CLUSTER_CONFIG_KEYS.iter().map(|info| info.key).chain(defaults().map(|(key, _)| key))
}

/// Fails, with a message for the user, if unknown cluster config `key`.
pub fn check_key(key: &str) -> Result<(), String> {
    if keys().any(|known| known == key) {
        return Ok(());
    }
    let its_default = defaults().find(|(_, info)| info.key == key).map(|(known, _)| known);
    Err(match its_default.or_else(|| crate::words::find_similar(key, keys())) {
        Some(known) => format!("unknown cluster config {key:?}; did you mean {known}?"),
        None => format!(
            "unknown cluster config {key:?}; `highwater cluster config get` lists them. All other settings are in \
             the configuration file, and need a restart"
        ),
    })
}

/// Checks a value, and returns it in the spelling that is stored. The error is a message for the user.
pub fn normalize(key: &str, value: &str) -> Result<String, String> {
    check_key(key)?;
    super::check_config_length(key, value)?;
    if let Some(info) = KAFKA_TOPIC_CONFIGS.iter().find(|info| info.cluster_key == Some(key)) {
        topic_configs_from_kafka([(info.key, value)]).map_err(|error| format!("{key}: {error}"))?;
        return Ok(info.config_type.normalize(value));
    }
    if let Some(info) = GROUP_CONFIG_KEYS.iter().find(|info| info.cluster_key == Some(key)) {
        return normalize_group_config(info.key, value).map_err(|error| format!("{key}: {error}"));
    }
    let info = CLUSTER_CONFIG_KEYS.iter().find(|info| info.key == key).expect("the key was checked");
    if info.config_type == ConfigType::Int {
        let count = value.trim().parse::<i32>().ok().filter(|count| *count > 0).map(|count| count.to_string());
        return count.ok_or_else(|| format!("{key} must be {}, not {value:?}", info.allowed));
    }
    let value = value.trim().to_ascii_lowercase();
    if info.allowed.split(", ").any(|allowed| allowed == value) {
        Ok(value)
    } else {
        Err(format!("{key} must be one of {}, not {value:?}", info.allowed))
    }
}

/// Returns the defaults among the valid cluster configs `set`, with the keys and values that a topic stores.
pub fn topic_defaults(set: &Configs) -> Configs {
    let given = defaults_for(&KAFKA_TOPIC_CONFIGS).filter_map(|(key, info)| Some((info.key, set.get(key)?.as_str())));
    given.flat_map(|config| topic_configs_from_kafka([config])).flatten().collect()
}

/// The settings that cluster configs override, as the broker that responds knows them.
#[derive(Debug, Clone, Copy)]
pub struct OverriddenSettings<'a> {
    pub auto_create: bool,
    pub log_level: &'a str,
    /// `None` until a controller has told the broker. The same applies to `replication_factor`.
    pub partitions: Option<u32>,
    pub replication_factor: Option<u32>,
}

/// Returns all cluster configs by name.
pub fn describe(set: &Configs, settings: &OverriddenSettings<'_>) -> Vec<DescribedConfig> {
    let OverriddenSettings { auto_create, log_level, partitions, replication_factor } = *settings;
    let number = |count: Option<u32>| count.map(|count| count.to_string()).unwrap_or_default();
    let own = CLUSTER_CONFIG_KEYS.iter().map(|info| {
        let default = match info.key {
            AUTO_CREATE_KEY => auto_create.to_string(),
            LOG_LEVEL_KEY => log_level.to_owned(),
            PARTITIONS_KEY => number(partitions),
            REPLICATION_FACTOR_KEY => number(replication_factor),
            _ => info.default.to_owned(),
        };
        (info.key, default, info)
    });
    let others = defaults().map(|(key, info)| (key, info.values.to_kafka(info.default), info));
    let described = own.chain(others).map(|(key, default, info)| DescribedConfig {
        key,
        value: set.get(key).unwrap_or(&default).clone(),
        default,
        overridden: set.contains_key(key),
        config_type: info.config_type,
        documentation: info.help,
    });
    let mut all: Vec<_> = described.collect();
    all.sort_by_key(|config| config.key);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_config_takes_its_default_and_rejects_nonsense() {
        let settings = OverriddenSettings {
            auto_create: false,
            log_level: "info",
            partitions: Some(1),
            replication_factor: Some(3),
        };
        let all = describe(&Configs::new(), &settings);
        assert_eq!(all.len(), keys().count());
        for DescribedConfig { key, default, .. } in all {
            assert_eq!(normalize(key, &default), Ok(default));
            assert!(normalize(key, "nonsense").unwrap_err().contains(key));
        }
        assert!(normalize("log.roll.ms", &format!("{:0>101}", 1)).unwrap_err().contains("the limit is 100"));
        assert!(check_key("segment.ms").unwrap_err().contains("did you mean log.roll.ms?"));
    }
}
