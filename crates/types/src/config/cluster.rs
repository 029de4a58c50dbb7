//! The configs of a whole cluster, which change without a restart. They have the names of Kafka's broker configs
//! (KIP-226).

use std::collections::BTreeMap;

use super::kafka::{ConfigType, DescribedConfig, describe_topic_configs, kafka_topic_config, topic_configs_from_kafka};
use crate::share::{GROUP_DEFAULTS, group_config, normalize_group_config};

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

/// The cluster configs that are defaults for topics, each with its topic config.
pub const TOPIC_DEFAULTS: &[(&str, &str)] = &[
    ("compression.type", "compression.type"),
    ("durability", "durability"),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms"),
    ("log.cleaner.max.compaction.lag.ms", "max.compaction.lag.ms"),
    ("log.cleaner.min.cleanable.ratio", "min.cleanable.dirty.ratio"),
    ("log.cleaner.min.compaction.lag.ms", "min.compaction.lag.ms"),
    ("log.cleanup.policy", "cleanup.policy"),
    ("log.index.interval.bytes", "index.interval.bytes"),
    ("log.local.retention.bytes", "local.retention.bytes"),
    ("log.local.retention.ms", "local.retention.ms"),
    ("log.message.timestamp.after.max.ms", "message.timestamp.after.max.ms"),
    ("log.message.timestamp.before.max.ms", "message.timestamp.before.max.ms"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.retention.ms", "retention.ms"),
    ("log.roll.ms", "segment.ms"),
    ("log.segment.bytes", "segment.bytes"),
    ("message.max.bytes", "max.message.bytes"),
    ("min.insync.replicas", "min.insync.replicas"),
    ("unclean.leader.election.enable", "unclean.leader.election.enable"),
];

type Configs = BTreeMap<String, String>;

/// Returns the names of all cluster configs.
pub fn keys() -> impl Iterator<Item = &'static str> {
    let defaults = TOPIC_DEFAULTS.iter().chain(GROUP_DEFAULTS).map(|(key, _)| *key);
    [AUTO_CREATE_KEY, DELETION_PAUSED_KEY, LOG_LEVEL_KEY, PARTITIONS_KEY, REPLICATION_FACTOR_KEY]
        .into_iter()
        .chain(defaults)
}

/// Fails, with a message for the user, if unknown cluster config `key`.
pub fn check_key(key: &str) -> Result<(), String> {
    if keys().any(|known| known == key) {
        return Ok(());
    }
    let its_default = TOPIC_DEFAULTS.iter().chain(GROUP_DEFAULTS).find(|(_, of)| *of == key).map(|(known, _)| *known);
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
    if let Some((_, of_topic)) = TOPIC_DEFAULTS.iter().find(|(known, _)| *known == key) {
        let info = topic_configs_from_kafka([(*of_topic, value)]).and_then(|_| kafka_topic_config(of_topic));
        return info.map(|info| info.config_type.normalize(value)).map_err(|error| format!("{key}: {error}"));
    }
    if let Some((_, of_group)) = GROUP_DEFAULTS.iter().find(|(known, _)| *known == key) {
        return normalize_group_config(of_group, value).map_err(|error| format!("{key}: {error}"));
    }
    if key == PARTITIONS_KEY || key == REPLICATION_FACTOR_KEY {
        let count = value.trim().parse::<i32>().ok().filter(|count| *count > 0).map(|count| count.to_string());
        return count.ok_or_else(|| format!("{key} must be a positive whole number, not {value:?}"));
    }
    let allowed: &[&str] =
        if key == LOG_LEVEL_KEY { &["error", "warn", "info", "debug", "trace"] } else { &["true", "false"] };
    let value = value.trim().to_ascii_lowercase();
    if allowed.contains(&value.as_str()) {
        Ok(value)
    } else {
        Err(format!("{key} must be one of {}, not {value:?}", allowed.join(", ")))
    }
}

/// Returns the defaults among the valid cluster configs `set`, with the keys and values that a topic stores.
pub fn topic_defaults(set: &Configs) -> Configs {
    let given = TOPIC_DEFAULTS.iter().filter_map(|(key, of_topic)| Some((*of_topic, set.get(*key)?.as_str())));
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
    let of_groups = GROUP_DEFAULTS.iter().filter_map(|(key, of_group)| {
        let info = group_config(of_group).ok()?;
        Some((*key, info.default.to_owned(), info.config_type, info.help))
    });
    let of_topics = describe_topic_configs(&Configs::new());
    let defaults = TOPIC_DEFAULTS.iter().filter_map(|(key, of_topic)| {
        let config = of_topics.iter().find(|config| config.key == *of_topic)?;
        Some((*key, config.default.clone(), config.config_type, config.documentation))
    });
    let others = [
        (AUTO_CREATE_KEY, auto_create.to_string(), ConfigType::Boolean, "whether a topic is created on its first use"),
        (DELETION_PAUSED_KEY, "false".to_owned(), ConfigType::Boolean, "whether retention and compaction are paused"),
        (LOG_LEVEL_KEY, log_level.to_owned(), ConfigType::String, "the log level of all nodes; reverts after a time"),
        (PARTITIONS_KEY, number(partitions), ConfigType::Int, "default partition count of a new topic"),
        (
            REPLICATION_FACTOR_KEY,
            number(replication_factor),
            ConfigType::Int,
            "default replication factor of a new topic",
        ),
    ];
    let described =
        defaults.chain(of_groups).chain(others).map(|(key, default, config_type, documentation)| DescribedConfig {
            key,
            value: set.get(key).unwrap_or(&default).clone(),
            default,
            overridden: set.contains_key(key),
            config_type,
            documentation,
        });
    let mut all: Vec<_> = described.collect();
    all.sort_by_key(|config| config.key);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_config_is_documented_takes_its_default_and_rejects_nonsense() {
        let page = include_str!("../../../../docs/reference/cluster-configs.md");
        let settings = OverriddenSettings {
            auto_create: false,
            log_level: "info",
            partitions: Some(1),
            replication_factor: Some(3),
        };
        let all = describe(&Configs::new(), &settings);
        assert_eq!(all.len(), keys().count());
        for DescribedConfig { key, default, .. } in all {
            assert!(page.contains(&format!("| `{key}` |")), "{key}");
            assert_eq!(normalize(key, &default), Ok(default));
            assert!(normalize(key, "nonsense").unwrap_err().contains(key));
        }
        assert!(normalize("log.roll.ms", &format!("{:0>101}", 1)).unwrap_err().contains("the limit is 100"));
        assert!(check_key("segment.ms").unwrap_err().contains("did you mean log.roll.ms?"));
    }
}
