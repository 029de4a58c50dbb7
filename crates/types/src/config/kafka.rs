//! Topic configs under the names and values that Kafka's tools use, and how Highwater treats each one.
//!
//! A config that Highwater has, under the same or another name, is honoured. One that only tunes Kafka's implementation
//! is noted: it is stored and returned, so that tools see no drift, and has no effect. A value that promises what
//! Highwater does not do is rejected.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::{ConfigError, ConfigKeyInfo, TOPIC_CONFIG_KEYS, TopicConfig};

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
    /// The config has the effect that Kafka documents, or is one of Highwater's own.
    Honoured,
    /// The value is stored, and has no effect. The config's help says why.
    Noted,
    /// The config is noted, and was removed in Kafka 4. It is listed only while it is set.
    Obsolete,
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

/// The value with which Kafka writes "no limit".
const LARGEST: &str = "9223372036854775807";

const fn noted(key: &'static str, config_type: ConfigType, default: &'static str, why: &'static str) -> ConfigKeyInfo {
    ConfigKeyInfo { default, support: ConfigSupport::Noted, ..ConfigKeyInfo::new(key, config_type, why) }
}

const fn obsolete(key: &'static str, config_type: ConfigType, why: &'static str) -> ConfigKeyInfo {
    ConfigKeyInfo { support: ConfigSupport::Obsolete, ..ConfigKeyInfo::new(key, config_type, why) }
}

const FLUSH: &str = "no effect: with durability=sync, every record is fsynced before it is acknowledged";
const THROTTLE: &str = "no effect: a throttle applies to all replicas that a move adds";
const COMPRESSED: &str = "no effect: brokers store batches as the producer compressed them";
const FORMAT: &str = "no effect: all batches have format v2";

/// Kafka's topic configs that have no effect in Highwater.
const NOTED: &[ConfigKeyInfo] = &[
    noted("compression.gzip.level", ConfigType::Int, "-1", COMPRESSED),
    noted("compression.lz4.level", ConfigType::Int, "9", COMPRESSED),
    ConfigKeyInfo {
        cluster_key: Some("compression.type"),
        ..noted("compression.type", ConfigType::String, "producer", COMPRESSED)
    },
    noted("compression.zstd.level", ConfigType::Int, "3", COMPRESSED),
    noted("file.delete.delay.ms", ConfigType::Long, "0", "no effect: files are deleted as soon as nobody reads them"),
    noted("flush.messages", ConfigType::Long, LARGEST, FLUSH),
    noted("flush.ms", ConfigType::Long, LARGEST, FLUSH),
    noted("follower.replication.throttled.replicas", ConfigType::List, "", THROTTLE),
    noted("leader.replication.throttled.replicas", ConfigType::List, "", THROTTLE),
    obsolete("message.downconversion.enable", ConfigType::Boolean, FORMAT),
    obsolete("message.format.version", ConfigType::String, FORMAT),
    obsolete("message.timestamp.difference.max.ms", ConfigType::Long, "no effect: any limit is rejected"),
    noted("preallocate", ConfigType::Boolean, "true", "no effect: segment files are preallocated"),
    noted(
        "segment.index.bytes",
        ConfigType::Int,
        "10485760",
        "no effect: an index has the size that its segment and index.interval.bytes give it",
    ),
    noted(
        "segment.jitter.ms",
        ConfigType::Long,
        "0",
        "no effect: segments are rolled by segment.ms and segment.bytes alone",
    ),
];

/// Returns the row for Kafka's name of `unclean.leader.election`.
fn unclean_election_enable() -> ConfigKeyInfo {
    let key = "unclean.leader.election.enable";
    let stored = TOPIC_CONFIG_KEYS.iter().find(|info| info.key == "unclean.leader.election");
    ConfigKeyInfo {
        key,
        config_type: ConfigType::Boolean,
        remark: "`true` is `unclean.leader.election=proactive`, `false` is `none`",
        cluster_key: Some(key),
        values: ValueTranslation::UncleanElection,
        ..*stored.expect("the table has the config")
    }
}

/// All topic configs that Kafka clients can set and read, sorted by name.
pub static KAFKA_TOPIC_CONFIGS: LazyLock<Vec<ConfigKeyInfo>> = LazyLock::new(|| {
    let mut all = [TOPIC_CONFIG_KEYS.as_slice(), NOTED, &[unclean_election_enable()]].concat();
    all.sort_by_key(|info| info.key);
    all
});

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
pub fn kafka_topic_config(key: &str) -> Result<&'static ConfigKeyInfo, KafkaConfigError> {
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
        let value = info.values.to_native(value)?;
        if let (Some(other), Some(before)) = (given.insert(info.stored_key, key), configs.get(info.stored_key)) {
            // The policy for unclean elections may be stated under both names, if Kafka's name for both values is the
            // same.
            let in_kafka = |value: &str| ValueTranslation::UncleanElection.to_kafka(value);
            if in_kafka(before) != in_kafka(&value) {
                return Err(KafkaConfigError::TwoNames { one: other.to_owned(), other: key.to_owned() });
            }
            if info.values != ValueTranslation::Alike {
                continue;
            }
        }
        configs.insert(info.stored_key.to_owned(), value);
    }
    TopicConfig::from_overrides(&configs)?;
    Ok(configs)
}

/// Returns whether `key` is a config that is stored for tools, and has no effect ([`ConfigSupport::Noted`]).
pub fn topic_config_is_noted(key: &str) -> bool {
    NOTED.iter().any(|info| info.key == key)
}

/// Returns the keys of the topic configs that mirrors copy, sorted by name.
pub fn mirrored_topic_configs() -> impl Iterator<Item = &'static str> {
    KAFKA_TOPIC_CONFIGS.iter().filter(|info| info.is_mirrored).map(|info| info.key)
}

/// Returns whether mirrors copy the topic config `key`.
pub fn topic_config_is_mirrored(key: &str) -> bool {
    mirrored_topic_configs().any(|mirrored| mirrored == key)
}

/// Checks the value of a config that is stored for tools. Fails if `key` is another config.
pub(super) fn check_noted_config(key: &str, value: &str) -> Result<(), ConfigError> {
    let info = NOTED.iter().find(|info| info.key == key);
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
    let one = |info: &ConfigKeyInfo| {
        let default = info.default_with(overrides);
        let set = overrides.get(info.stored_key);
        DescribedConfig {
            key: info.key,
            value: info.values.to_kafka(set.map_or(default, String::as_str)),
            default: info.values.to_kafka(default),
            overridden: set.is_some(),
            config_type: info.config_type,
            documentation: info.help,
        }
    };
    // A tool that changes one name of a config and writes both back would contradict itself. So the policy for unclean
    // elections has Kafka's name, unless that can't express its value.
    let is_balanced = overrides.get("unclean.leader.election").is_some_and(|value| value == "balanced");
    let is_listed = |info: &&ConfigKeyInfo| match info.stored_key {
        "unclean.leader.election" => (info.key == info.stored_key) == is_balanced,
        _ => overrides.contains_key(info.key) || info.support != ConfigSupport::Obsolete,
    };
    KAFKA_TOPIC_CONFIGS.iter().filter(is_listed).map(one).collect()
}

/// Returns the rows of Highwater's own configs, and then those of the noted configs among `overrides`.
pub fn listed_topic_configs(overrides: &BTreeMap<String, String>) -> impl Iterator<Item = ConfigKeyInfo> {
    let noted = NOTED.iter().filter(|info| overrides.contains_key(info.key)).copied();
    TOPIC_CONFIG_KEYS.iter().map(|info| ConfigKeyInfo { default: info.default_with(overrides), ..*info }).chain(noted)
}

/// Returns whether a topic stores a list under `key`.
pub fn topic_config_is_list(key: &str) -> bool {
    KAFKA_TOPIC_CONFIGS.iter().any(|info| info.config_type == ConfigType::List && info.stored_key == key)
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

    pub(super) fn to_kafka(self, value: &str) -> String {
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
    fn no_key_has_two_rows() {
        assert!(KAFKA_TOPIC_CONFIGS.is_sorted_by(|one, next| one.key < next.key));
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
    fn the_policy_for_unclean_elections_is_listed_under_one_name() {
        for (election, expected) in [
            ("none", "unclean.leader.election.enable=false"),
            ("proactive", "unclean.leader.election.enable=true"),
            ("balanced", "unclean.leader.election=balanced"),
        ] {
            let own = BTreeMap::from([("unclean.leader.election".to_owned(), election.to_owned())]);
            let listed = describe_topic_configs(&own).into_iter().filter(|config| config.key.starts_with("unclean"));
            assert_eq!(Vec::from_iter(listed.map(|config| format!("{}={}", config.key, config.value))), [expected]);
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
            described(&[("unclean.leader.election", "proactive")], "unclean.leader.election.enable").value,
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
