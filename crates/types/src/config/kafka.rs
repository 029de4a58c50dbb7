//! Topic configs under the names and values that Kafka's tools use, and how Highwater treats each one.
//!
//! A config that Highwater has, under the same or another name, is honoured. One that only tunes Kafka's implementation
//! is noted: it is stored and returned, so that tools see no drift, and has no effect. A value that promises what
//! Highwater does not do is rejected.

use std::collections::BTreeMap;

use super::{ACCEPTS_DEAD_LETTERS_KEY, ConfigError, ConfigKeyInfo, QUEUE_WAIT_KEY, TOPIC_CONFIG_KEYS, TopicConfig};

/// The type of a config's value, as Kafka's protocol states it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigType {
    Boolean,
    String,
    Int,
    Long,
    Double,
    List,
}

impl ConfigType {
    /// Returns `value` in the one spelling that is checked and stored. Kafka ignores spaces around a value and around
    /// the items of a list, and the case of `true` and `false`.
    pub(crate) fn normalize(self, value: &str) -> String {
        match self {
            Self::Boolean => value.trim().to_ascii_lowercase(),
            Self::List => changed_list("", value, true),
            Self::String | Self::Int | Self::Long | Self::Double => value.trim().to_owned(),
        }
    }
}

/// The effect in Highwater of a config that Kafka has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigSupport {
    /// The config sets Highwater's own config `key`. `values` says how its values are translated.
    Honoured { key: &'static str, values: ValueTranslation },
    /// The value is stored, and has no effect. `why` is told to a client that reads the config. A config without a
    /// `default` was removed in Kafka 4, and is listed only while it is set.
    Noted { default: Option<&'static str>, why: &'static str },
}

/// The translation of a config's values between Kafka and Highwater.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueTranslation {
    /// Kafka and Highwater use the same values.
    Alike,
    /// Kafka writes "no limit" as the largest 64-bit number, and Highwater as -1.
    LargestIsNone,
    /// Kafka's `true` is Highwater's `proactive`, and `false` is `none`.
    UncleanElection,
}

/// A row of the table of Kafka's topic configs.
#[derive(Debug, Clone, Copy)]
pub struct KafkaConfigInfo {
    pub key: &'static str,
    pub config_type: ConfigType,
    pub support: ConfigSupport,
}

/// The value with which Kafka writes "no limit".
const LARGEST: &str = "9223372036854775807";

const fn honoured(key: &'static str, config_type: ConfigType) -> KafkaConfigInfo {
    KafkaConfigInfo { key, config_type, support: ConfigSupport::Honoured { key, values: ValueTranslation::Alike } }
}

const fn mapped(
    key: &'static str,
    config_type: ConfigType,
    to: &'static str,
    values: ValueTranslation,
) -> KafkaConfigInfo {
    KafkaConfigInfo { key, config_type, support: ConfigSupport::Honoured { key: to, values } }
}

const fn noted(
    key: &'static str,
    config_type: ConfigType,
    default: Option<&'static str>,
    why: &'static str,
) -> KafkaConfigInfo {
    KafkaConfigInfo { key, config_type, support: ConfigSupport::Noted { default, why } }
}

const FLUSH: &str = "no effect: with durability=sync, every record is fsynced before it is acknowledged";
const THROTTLE: &str = "no effect: a throttle applies to all replicas that a move adds";
const COMPRESSED: &str = "no effect: brokers store batches as the producer compressed them";
const FORMAT: &str = "no effect: all batches have format v2";

/// All topic configs that Kafka clients can set and read, sorted by name.
pub const KAFKA_TOPIC_CONFIGS: &[KafkaConfigInfo] = &[
    honoured("backup.enable", ConfigType::Boolean),
    honoured("cleanup.policy", ConfigType::List),
    noted("compression.gzip.level", ConfigType::Int, Some("-1"), COMPRESSED),
    noted("compression.lz4.level", ConfigType::Int, Some("9"), COMPRESSED),
    noted("compression.type", ConfigType::String, Some("producer"), COMPRESSED),
    noted("compression.zstd.level", ConfigType::Int, Some("3"), COMPRESSED),
    honoured("delete.retention.ms", ConfigType::Long),
    honoured("durability", ConfigType::String),
    honoured(ACCEPTS_DEAD_LETTERS_KEY, ConfigType::Boolean),
    noted(
        "file.delete.delay.ms",
        ConfigType::Long,
        Some("0"),
        "no effect: files are deleted as soon as nobody reads them",
    ),
    noted("flush.messages", ConfigType::Long, Some(LARGEST), FLUSH),
    noted("flush.ms", ConfigType::Long, Some(LARGEST), FLUSH),
    noted("follower.replication.throttled.replicas", ConfigType::List, Some(""), THROTTLE),
    honoured("index.interval.bytes", ConfigType::Int),
    noted("leader.replication.throttled.replicas", ConfigType::List, Some(""), THROTTLE),
    honoured("local.retention.bytes", ConfigType::Long),
    honoured("local.retention.ms", ConfigType::Long),
    mapped("max.compaction.lag.ms", ConfigType::Long, "max.compaction.lag.ms", ValueTranslation::LargestIsNone),
    honoured("max.message.bytes", ConfigType::Int),
    noted("message.downconversion.enable", ConfigType::Boolean, None, FORMAT),
    noted("message.format.version", ConfigType::String, None, FORMAT),
    mapped(
        "message.timestamp.after.max.ms",
        ConfigType::Long,
        "message.timestamp.after.max.ms",
        ValueTranslation::LargestIsNone,
    ),
    mapped(
        "message.timestamp.before.max.ms",
        ConfigType::Long,
        "message.timestamp.before.max.ms",
        ValueTranslation::LargestIsNone,
    ),
    noted("message.timestamp.difference.max.ms", ConfigType::Long, None, "no effect: any limit is rejected"),
    honoured("message.timestamp.type", ConfigType::String),
    honoured("min.cleanable.dirty.ratio", ConfigType::Double),
    honoured("min.compaction.lag.ms", ConfigType::Long),
    honoured("min.insync.replicas", ConfigType::Int),
    noted("preallocate", ConfigType::Boolean, Some("true"), "no effect: segment files are preallocated"),
    honoured("remote.log.copy.disable", ConfigType::Boolean),
    honoured("remote.log.delete.on.disable", ConfigType::Boolean),
    honoured("remote.storage.enable", ConfigType::Boolean),
    honoured("retention.bytes", ConfigType::Long),
    honoured("retention.ms", ConfigType::Long),
    honoured(QUEUE_WAIT_KEY, ConfigType::Long),
    honoured("segment.bytes", ConfigType::Int),
    noted(
        "segment.index.bytes",
        ConfigType::Int,
        Some("10485760"),
        "no effect: an index has the size that its segment and index.interval.bytes give it",
    ),
    noted(
        "segment.jitter.ms",
        ConfigType::Long,
        Some("0"),
        "no effect: segments are rolled by segment.ms and segment.bytes alone",
    ),
    honoured("segment.ms", ConfigType::Long),
    honoured("unclean.leader.election", ConfigType::String),
    mapped(
        "unclean.leader.election.enable",
        ConfigType::Boolean,
        "unclean.leader.election",
        ValueTranslation::UncleanElection,
    ),
];

/// The reason why a config from a Kafka client was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KafkaConfigError {
    #[error("unknown topic config {key:?}; expected one of {}", known_keys())]
    UnknownKey { key: String },
    #[error(
        "topic configs {one} and {other} are two names of the same config, and state different values: set only one \
         of them"
    )]
    TwoNames { one: String, other: String },
    #[error("topic config {key} is set twice, to {one:?} and to {other:?}: set it once")]
    Twice { key: String, one: String, other: String },
    #[error(transparent)]
    Config(#[from] ConfigError),
}

fn known_keys() -> String {
    KAFKA_TOPIC_CONFIGS.iter().map(|info| info.key).collect::<Vec<_>>().join(", ")
}

/// Returns the table's row for `key`.
pub fn kafka_topic_config(key: &str) -> Result<&'static KafkaConfigInfo, KafkaConfigError> {
    let found = KAFKA_TOPIC_CONFIGS.iter().find(|info| info.key == key);
    found.ok_or_else(|| KafkaConfigError::UnknownKey { key: key.to_owned() })
}

/// Translates the configs that a client of either protocol sets into Highwater's own keys and values, and checks them
/// all.
pub fn topic_configs_from_kafka<'a>(
    set: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<BTreeMap<String, String>, KafkaConfigError> {
    let mut configs: BTreeMap<String, String> = BTreeMap::new();
    let mut stated: BTreeMap<&str, String> = BTreeMap::new();
    let mut given: BTreeMap<&str, &str> = BTreeMap::new();
    for (key, value) in set {
        let info = kafka_topic_config(key)?;
        let value = &*info.config_type.normalize(value);
        if let Some(one) = stated.insert(key, value.to_owned()).filter(|before| before != value) {
            return Err(KafkaConfigError::Twice { key: key.to_owned(), one, other: value.to_owned() });
        }
        match info.support {
            ConfigSupport::Noted { .. } => _ = configs.insert(key.to_owned(), value.to_owned()),
            ConfigSupport::Honoured { key: native, values } => {
                let value = values.to_native(value)?;
                if let (Some(other), Some(before)) = (given.insert(native, key), configs.get(native)) {
                    // A tool that copies all configs of a topic states both names of the policy for unclean
                    // elections. That is allowed as long as Kafka's name for both values is the same.
                    let in_kafka = |value: &str| ValueTranslation::UncleanElection.to_kafka(value);
                    if in_kafka(before) != in_kafka(&value) {
                        return Err(KafkaConfigError::TwoNames { one: other.to_owned(), other: key.to_owned() });
                    }
                    if values != ValueTranslation::Alike {
                        continue;
                    }
                }
                configs.insert(native.to_owned(), value);
            }
        }
    }
    TopicConfig::from_overrides(&configs)?;
    Ok(configs)
}

/// Returns whether `key` is a config that is stored for tools, and has no effect ([`ConfigSupport::Noted`]).
pub fn topic_config_is_noted(key: &str) -> bool {
    kafka_topic_config(key).is_ok_and(|info| matches!(info.support, ConfigSupport::Noted { .. }))
}

/// Checks the value of a config that is stored for tools. Fails if `key` is another config.
pub(super) fn check_noted_config(key: &str, value: &str) -> Result<(), ConfigError> {
    let info = kafka_topic_config(key).ok().filter(|info| topic_config_is_noted(info.key));
    let info = info.ok_or_else(|| ConfigError::UnknownKey { key: key.to_owned() })?;
    let is_number = |part: &str| part.parse::<u32>().is_ok();
    let is_replica = |item: &str| {
        item.trim().split_once(':').is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
    };
    let (is_valid, allowed) = match (key, info.config_type) {
        ("compression.type", _) => (
            ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"].contains(&value),
            "producer, uncompressed, gzip, snappy, lz4 or zstd",
        ),
        ("message.timestamp.difference.max.ms", _) => {
            (value == LARGEST, "set message.timestamp.before.max.ms and message.timestamp.after.max.ms instead")
        }
        (_, ConfigType::List) => (
            value.is_empty() || value == "*" || value.split(',').all(is_replica),
            "*, or PARTITION:BROKER for each replica, such as 0:1,0:2",
        ),
        (_, ConfigType::Boolean) => (value.parse::<bool>().is_ok(), "true or false"),
        (_, ConfigType::Int) => (value.parse::<i32>().is_ok(), "a whole number"),
        (_, ConfigType::Long) => (value.parse::<i64>().is_ok_and(|number| number >= 0), "a whole number from 0"),
        (_, ConfigType::String | ConfigType::Double) => (value.len() <= 32, "at most 32 bytes"),
    };
    if is_valid { Ok(()) } else { Err(ConfigError::BadValue { key: info.key, value: value.to_owned(), allowed }) }
}

/// Fails if `configs` ask for fsyncs. Only a topic with `durability=sync` does at least what they promise.
pub(super) fn check_no_flush(configs: &BTreeMap<String, String>) -> Result<(), ConfigError> {
    for key in ["flush.messages", "flush.ms"] {
        if let Some(value) = configs.get(key).filter(|value| *value != LARGEST) {
            return Err(ConfigError::BadValue { key, value: value.clone(), allowed: "it needs durability=sync" });
        }
    }
    Ok(())
}

/// A config in the form in which Kafka clients read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedConfig {
    pub key: &'static str,
    pub value: String,
    pub default: String,
    /// True if the value is set on the topic. Otherwise it is the default.
    pub overridden: bool,
    pub config_type: ConfigType,
    pub documentation: &'static str,
}

/// Returns all configs of a topic on which `overrides` are set.
pub fn describe_topic_configs(overrides: &BTreeMap<String, String>) -> Vec<DescribedConfig> {
    let one = |info: &KafkaConfigInfo| match info.support {
        ConfigSupport::Noted { default, why } => DescribedConfig {
            key: info.key,
            value: overrides.get(info.key).map(String::as_str).or(default).unwrap_or_default().to_owned(),
            default: default.unwrap_or_default().to_owned(),
            overridden: overrides.contains_key(info.key),
            config_type: info.config_type,
            documentation: why,
        },
        ConfigSupport::Honoured { key, values } => {
            let native = TOPIC_CONFIG_KEYS.iter().find(|native| native.key == key);
            let (default, documentation) =
                native.map_or(("", ""), |native| (native.default_with(overrides), native.help));
            let set = overrides.get(key);
            DescribedConfig {
                key: info.key,
                value: values.to_kafka(set.map_or(default, String::as_str)),
                default: values.to_kafka(default),
                // A tool would see drift if both names of this config were set, so ours counts only for what Kafka's
                // lacks.
                overridden: set.is_some_and(|value| info.key != "unclean.leader.election" || value == "balanced"),
                config_type: info.config_type,
                documentation,
            }
        }
    };
    let is_listed = |info: &&KafkaConfigInfo| {
        overrides.contains_key(info.key) || !matches!(info.support, ConfigSupport::Noted { default: None, .. })
    };
    KAFKA_TOPIC_CONFIGS.iter().filter(is_listed).map(one).collect()
}

/// Returns the rows of Highwater's own configs, and then those of the noted configs among `overrides`.
pub fn listed_topic_configs(overrides: &BTreeMap<String, String>) -> impl Iterator<Item = ConfigKeyInfo> {
    let noted = KAFKA_TOPIC_CONFIGS.iter().filter_map(|info| match info.support {
        ConfigSupport::Noted { default, why } if overrides.contains_key(info.key) => {
            Some(ConfigKeyInfo { key: info.key, default: default.unwrap_or_default(), allowed: "", help: why })
        }
        ConfigSupport::Noted { .. } | ConfigSupport::Honoured { .. } => None,
    });
    TOPIC_CONFIG_KEYS.iter().map(|info| ConfigKeyInfo { default: info.default_with(overrides), ..*info }).chain(noted)
}

/// Returns whether a topic stores a list under `key`.
pub fn topic_config_is_list(key: &str) -> bool {
    KAFKA_TOPIC_CONFIGS.iter().any(|info| info.config_type == ConfigType::List && info.stored_key() == key)
}

/// Adds `items` to the comma-separated list `current`, or removes them from it. Keeps the order, and lists each
/// item once.
pub fn changed_list(current: &str, items: &str, add: bool) -> String {
    let split = |text: &str| -> Vec<String> {
        text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
    };
    let mut list = split(current);
    let items = split(items);
    list.retain(|item| add || !items.contains(item));
    if add {
        for item in items {
            if !list.contains(&item) {
                list.push(item);
            }
        }
    }
    list.join(",")
}

impl KafkaConfigInfo {
    /// Returns the key under which a topic stores the config.
    pub const fn stored_key(&self) -> &'static str {
        match self.support {
            ConfigSupport::Honoured { key, .. } => key,
            ConfigSupport::Noted { .. } => self.key,
        }
    }
}

impl ValueTranslation {
    fn to_native(self, value: &str) -> Result<String, KafkaConfigError> {
        Ok(match (self, value) {
            (Self::LargestIsNone, LARGEST) => "-1".to_owned(),
            (Self::UncleanElection, "true") => "proactive".to_owned(),
            (Self::UncleanElection, "false") => "none".to_owned(),
            (Self::UncleanElection, _) => {
                let key = "unclean.leader.election.enable";
                let allowed = "true or false";
                return Err(ConfigError::BadValue { key, value: value.to_owned(), allowed }.into());
            }
            (Self::Alike | Self::LargestIsNone, value) => value.to_owned(),
        })
    }

    fn to_kafka(self, value: &str) -> String {
        match (self, value) {
            (Self::LargestIsNone, "-1") => LARGEST,
            (Self::UncleanElection, "none") => "false",
            (Self::UncleanElection, _) => "true",
            (Self::Alike | Self::LargestIsNone, value) => value,
        }
        .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(overrides: &[(&str, &str)], key: &str) -> DescribedConfig {
        let overrides = overrides.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        describe_topic_configs(&overrides).into_iter().find(|config| config.key == key).unwrap()
    }

    fn from_kafka(set: &[(&str, &str)]) -> Result<Vec<(String, String)>, KafkaConfigError> {
        topic_configs_from_kafka(set.iter().copied()).map(|configs| configs.into_iter().collect())
    }

    #[test]
    fn every_highwater_config_has_a_row_and_rows_are_sorted() {
        for native in TOPIC_CONFIG_KEYS {
            assert!(kafka_topic_config(native.key).is_ok(), "{}", native.key);
        }
        assert!(KAFKA_TOPIC_CONFIGS.is_sorted_by(|one, next| one.key < next.key));
        for info in KAFKA_TOPIC_CONFIGS {
            match info.support {
                ConfigSupport::Honoured { key, .. } => {
                    assert!(TOPIC_CONFIG_KEYS.iter().any(|native| native.key == key))
                }
                ConfigSupport::Noted { .. } => assert!(!TOPIC_CONFIG_KEYS.iter().any(|native| native.key == info.key)),
            }
        }
    }

    /// Kafka's tools copy a topic's configs: they read all of them and set them on another topic.
    #[test]
    fn configs_read_from_one_topic_can_be_set_on_another() {
        for election in ["none", "balanced", "proactive"] {
            let own = BTreeMap::from([("unclean.leader.election".to_owned(), election.to_owned())]);
            let told = describe_topic_configs(&own);
            let set: Vec<_> = told.iter().map(|config| (config.key, config.value.as_str())).collect();
            for set in [set.clone(), set.into_iter().rev().collect()] {
                let taken = topic_configs_from_kafka(set).unwrap();
                assert_eq!(TopicConfig::from_overrides(&taken), TopicConfig::from_overrides(&own));
            }
        }
    }

    #[test]
    fn the_documentation_lists_every_config() {
        let page = include_str!("../../../../docs/reference/topic-configs.md");
        let rows: Vec<&str> = page.lines().filter(|line| line.starts_with("| `")).collect();
        assert_eq!(rows.len(), KAFKA_TOPIC_CONFIGS.len());
        for (row, info) in rows.iter().zip(KAFKA_TOPIC_CONFIGS) {
            let expected = match info.support {
                ConfigSupport::Honoured { .. } => format!("| `{}` | honoured |", info.key),
                ConfigSupport::Noted { why, .. } => format!("| `{}` | noted | {why} |", info.key),
            };
            assert!(row.starts_with(&expected), "{row} is not {expected}");
        }
    }

    #[test]
    fn values_are_translated_both_ways() {
        let pair = |key: &str, value: &str| vec![(key.to_owned(), value.to_owned())];
        assert_eq!(
            from_kafka(&[("unclean.leader.election.enable", "true")]),
            Ok(pair("unclean.leader.election", "proactive"))
        );
        assert_eq!(
            described(&[("unclean.leader.election", "balanced")], "unclean.leader.election.enable").value,
            "true"
        );
        assert_eq!(described(&[], "unclean.leader.election.enable").value, "false");
        assert_eq!(from_kafka(&[("max.compaction.lag.ms", LARGEST)]), Ok(pair("max.compaction.lag.ms", "-1")));
        assert_eq!(described(&[], "max.compaction.lag.ms").value, LARGEST);
        let set = described(&[("retention.ms", "5")], "retention.ms");
        assert_eq!((set.value.as_str(), set.overridden, set.default.as_str()), ("5", true, "604800000"));
    }

    #[test]
    fn harmless_configs_are_read_back_as_they_were_set() {
        for (key, value) in
            [("compression.type", "lz4"), ("flush.messages", "1"), ("message.format.version", "3.0-IV1")]
        {
            assert_eq!(from_kafka(&[(key, value)]), Ok(vec![(key.to_owned(), value.to_owned())]));
            let read = described(&[(key, value)], key);
            assert!(read.overridden && read.value == value && read.documentation.starts_with("no effect"), "{read:?}");
        }
    }

    #[test]
    fn invalid_values_and_promises_that_are_not_kept_are_rejected() {
        assert!(from_kafka(&[("compression.type", "rar")]).is_err());
        assert!(from_kafka(&[("message.timestamp.difference.max.ms", "1000")]).is_err());
        let error = from_kafka(&[("flush.messages", "1"), ("durability", "replicated")]).unwrap_err().to_string();
        assert!(error.contains("durability=sync"), "{error}");
        assert!(matches!(from_kafka(&[("no.such", "1")]), Err(KafkaConfigError::UnknownKey { .. })));
        assert!(matches!(from_kafka(&[("retention.ms", "soon")]), Err(KafkaConfigError::Config(_))));
        assert!(matches!(from_kafka(&[("unclean.leader.election.enable", "maybe")]), Err(KafkaConfigError::Config(_))));
        let two_names = [("unclean.leader.election.enable", "true"), ("unclean.leader.election", "none")];
        assert!(matches!(from_kafka(&two_names), Err(KafkaConfigError::TwoNames { .. })));
    }

    #[test]
    fn tools_read_back_which_replicas_they_throttle() {
        let key = "leader.replication.throttled.replicas";
        for value in ["*", "0:1", "0:1,0:2,17:1"] {
            assert_eq!(from_kafka(&[(key, value)]), Ok(vec![(key.to_owned(), value.to_owned())]));
            let read = described(&[(key, value)], key);
            assert_eq!((read.value.as_str(), read.overridden), (value, true));
        }
        assert_eq!((described(&[], key).value.as_str(), described(&[], key).overridden), ("", false));
        assert!(topic_config_is_noted(key) && topic_config_is_list(key) && !topic_config_is_noted("cleanup.policy"));
        for wrong in ["0", "0:", "a:1", "0:1;0:2", "0:1:2"] {
            assert!(matches!(from_kafka(&[(key, wrong)]), Err(KafkaConfigError::Config(_))), "{wrong}");
        }
    }

    #[test]
    fn a_config_that_is_set_twice_to_different_values_is_rejected() {
        for (key, one, other) in [
            ("retention.ms", "5", "7"),
            ("cleanup.policy", "delete", "compact"),
            ("max.compaction.lag.ms", LARGEST, "7"),
            ("unclean.leader.election", "balanced", "proactive"),
            ("unclean.leader.election.enable", "true", "false"),
        ] {
            let rejected = from_kafka(&[(key, one), (key, other)]);
            assert!(matches!(rejected, Err(KafkaConfigError::Twice { .. })), "{key}: {rejected:?}");
            assert_eq!(from_kafka(&[(key, one), (key, one)]), from_kafka(&[(key, one)]));
        }
    }

    #[test]
    fn items_are_added_to_and_removed_from_lists() {
        assert_eq!(changed_list("delete", "compact", true), "delete,compact");
        assert_eq!(changed_list("compact,delete", "delete", true), "compact,delete");
        assert_eq!(changed_list("compact, delete", "delete", false), "compact");
        assert_eq!(changed_list("", "compact", true), "compact");
    }

    #[test]
    fn values_may_be_spelled_as_kafka_allows() {
        for (key, given, plain) in [
            ("cleanup.policy", " compact, delete ", "compact,delete"),
            ("unclean.leader.election.enable", "False", "false"),
            ("preallocate", "TRUE", "true"),
            ("retention.ms", " 1000 ", "1000"),
            ("message.timestamp.type", "LogAppendTime ", "LogAppendTime"),
        ] {
            assert_eq!(from_kafka(&[(key, given)]).unwrap(), from_kafka(&[(key, plain)]).unwrap(), "{key}");
        }
        let largest = topic_configs_from_kafka([("max.message.bytes", "2147483647")]).unwrap();
        assert_eq!(TopicConfig::from_overrides(&largest).unwrap().max_message_bytes, 64 << 20);
    }
}
