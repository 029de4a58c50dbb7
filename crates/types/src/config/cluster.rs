//! The configs of a whole cluster, which change without a restart. They have the names of Kafka's broker configs (KIP-226).

use std::collections::BTreeMap;

use super::kafka::{ConfigType, DescribedConfig, describe_topic_configs, kafka_topic_config, topic_configs_from_kafka};

/// Overrides the setting `kafka.auto_create_topics` of all brokers.
pub const AUTO_CREATE_KEY: &str = "auto.create.topics.enable";
/// Pauses retention, compaction and the deletion of objects. The controllers set it when the metadata has gone back in
/// time, because topics may then have older configs. An operator unsets it.
pub const DELETION_PAUSED_KEY: &str = "log.deletion.paused";
/// Overrides the setting `log.level` of all nodes, for a limited time.
pub const LOG_LEVEL_KEY: &str = "log.level";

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
    [AUTO_CREATE_KEY, DELETION_PAUSED_KEY, LOG_LEVEL_KEY].into_iter().chain(TOPIC_DEFAULTS.iter().map(|(key, _)| *key))
}

/// Fails, with a message for the user, if there is no cluster config `key`.
pub fn check_key(key: &str) -> Result<(), String> {
    if keys().any(|known| known == key) {
        return Ok(());
    }
    let of_topic_config = TOPIC_DEFAULTS.iter().find(|(_, of_topic)| *of_topic == key).map(|(known, _)| *known);
    Err(match of_topic_config.or_else(|| crate::words::find_similar(key, keys())) {
        Some(known) => format!("there is no cluster config {key:?}; did you mean {known}?"),
        None => format!(
            "there is no cluster config {key:?}; `highwater cluster config get` lists them. All other settings are in \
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

/// Returns all cluster configs by name. `auto_create` and `log_level` are the settings of the broker that responds.
pub fn describe(set: &Configs, auto_create: bool, log_level: &str) -> Vec<DescribedConfig> {
    let of_topics = describe_topic_configs(&Configs::new());
    let defaults = TOPIC_DEFAULTS.iter().filter_map(|(key, of_topic)| {
        let config = of_topics.iter().find(|config| config.key == *of_topic)?;
        Some((*key, config.default.clone(), config.config_type, config.documentation))
    });
    let others = [
        (AUTO_CREATE_KEY, auto_create.to_string(), ConfigType::Boolean, "whether a topic is created on its first use"),
        (DELETION_PAUSED_KEY, "false".to_owned(), ConfigType::Boolean, "whether retention and compaction are paused"),
        (LOG_LEVEL_KEY, log_level.to_owned(), ConfigType::String, "the log level of all nodes; reverts after a time"),
    ];
    let described = defaults.chain(others).map(|(key, default, config_type, documentation)| DescribedConfig {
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
        let all = describe(&Configs::new(), false, "info");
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
