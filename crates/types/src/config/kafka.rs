//! Topic configs under the names and values that Kafka's tools use, and how Highwater treats each one.
//!
//! A config that Highwater has, under the same or another name, is honoured. A config that Highwater does not
//! have is rejected, with two exceptions: Kafka's own default value, which asks for nothing, and a value that
//! describes what Highwater does anyway. These are accepted and not stored. Two configs that tools set on their own
//! during moves are stored, so that the tools can read them back, and have no effect.

use std::collections::BTreeMap;

use super::{ACCEPTS_DEAD_LETTERS_KEY, ConfigError, TOPIC_CONFIG_KEYS, TopicConfig};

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
    /// The config can't be changed: Highwater always behaves like `value`. The `accepted` values are allowed
    /// and have no effect. `why` is told to a client that asks for another value.
    Fixed { value: &'static str, accepted: &'static [&'static str], why: &'static str },
    /// The value is stored, and has no effect. `why` is told to a client that reads the config.
    Noted { why: &'static str },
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

const fn fixed(
    key: &'static str,
    config_type: ConfigType,
    value: &'static str,
    accepted: &'static [&'static str],
    why: &'static str,
) -> KafkaConfigInfo {
    KafkaConfigInfo { key, config_type, support: ConfigSupport::Fixed { value, accepted, why } }
}

const fn noted(key: &'static str, config_type: ConfigType, why: &'static str) -> KafkaConfigInfo {
    KafkaConfigInfo { key, config_type, support: ConfigSupport::Noted { why } }
}

const FLUSH: &str = "the config durability decides when records are synced to disk";
const THROTTLE: &str = "a throttle holds for all replicas that a move adds";
const COMPRESSED: &str = "brokers store batches as the producer compressed them";

/// All topic configs that Kafka clients can set and read, sorted by name.
pub const KAFKA_TOPIC_CONFIGS: &[KafkaConfigInfo] = &[
    honoured("backup.enable", ConfigType::Boolean),
    honoured("cleanup.policy", ConfigType::List),
    fixed("compression.gzip.level", ConfigType::Int, "-1", &["-1"], COMPRESSED),
    fixed("compression.lz4.level", ConfigType::Int, "9", &["9"], COMPRESSED),
    fixed("compression.type", ConfigType::String, "producer", &["producer"], COMPRESSED),
    fixed("compression.zstd.level", ConfigType::Int, "3", &["3"], COMPRESSED),
    honoured("delete.retention.ms", ConfigType::Long),
    honoured("durability", ConfigType::String),
    honoured(ACCEPTS_DEAD_LETTERS_KEY, ConfigType::Boolean),
    fixed(
        "file.delete.delay.ms",
        ConfigType::Long,
        "0",
        &["0", "60000"],
        "files are deleted as soon as nobody reads them",
    ),
    fixed("flush.messages", ConfigType::Long, LARGEST, &[LARGEST], FLUSH),
    fixed("flush.ms", ConfigType::Long, LARGEST, &[LARGEST], FLUSH),
    noted("follower.replication.throttled.replicas", ConfigType::List, THROTTLE),
    honoured("index.interval.bytes", ConfigType::Int),
    noted("leader.replication.throttled.replicas", ConfigType::List, THROTTLE),
    honoured("local.retention.bytes", ConfigType::Long),
    honoured("local.retention.ms", ConfigType::Long),
    mapped("max.compaction.lag.ms", ConfigType::Long, "max.compaction.lag.ms", ValueTranslation::LargestIsNone),
    honoured("max.message.bytes", ConfigType::Int),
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
    honoured("message.timestamp.type", ConfigType::String),
    honoured("min.cleanable.dirty.ratio", ConfigType::Double),
    honoured("min.compaction.lag.ms", ConfigType::Long),
    honoured("min.insync.replicas", ConfigType::Int),
    fixed("preallocate", ConfigType::Boolean, "true", &["true", "false"], "segment files are preallocated"),
    honoured("remote.log.copy.disable", ConfigType::Boolean),
    honoured("remote.log.delete.on.disable", ConfigType::Boolean),
    honoured("remote.storage.enable", ConfigType::Boolean),
    honoured("retention.bytes", ConfigType::Long),
    honoured("retention.ms", ConfigType::Long),
    honoured("segment.bytes", ConfigType::Int),
    fixed(
        "segment.index.bytes",
        ConfigType::Int,
        "10485760",
        &["10485760"],
        "an index has the size that its segment and index.interval.bytes give it",
    ),
    fixed(
        "segment.jitter.ms",
        ConfigType::Long,
        "0",
        &["0"],
        "segments are rolled by segment.ms and segment.bytes alone",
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
    #[error("there is no topic config {key:?}; known are {}", known_keys())]
    UnknownKey { key: String },
    #[error("topic config {key} can't be {value:?}, only {}: {why}", accepted.join(" or "))]
    NotChangeable { key: &'static str, value: String, accepted: &'static [&'static str], why: &'static str },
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

/// Translates the configs that a client of either protocol sets into Highwater's own keys and values, and checks them all.
/// Values that have no effect are left out (see [`ConfigSupport`]).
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
            ConfigSupport::Fixed { accepted, .. } if accepted.contains(&value) => {}
            ConfigSupport::Fixed { accepted, why, .. } => {
                return Err(KafkaConfigError::NotChangeable { key: info.key, value: value.to_owned(), accepted, why });
            }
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

/// Returns the config that goes back to its default when a Kafka client deletes `key`. Returns `None` if `key` is never
/// stored.
pub fn topic_config_unset_by_kafka(key: &str) -> Result<Option<&'static str>, KafkaConfigError> {
    Ok(kafka_topic_config(key)?.stored_key())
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
    if value.is_empty() || value == "*" || value.split(',').all(is_replica) {
        return Ok(());
    }
    let allowed = "*, or PARTITION:BROKER for each replica, such as 0:1,0:2";
    Err(ConfigError::BadValue { key: info.key, value: value.to_owned(), allowed })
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
    /// True if the value always stays the same; see [`ConfigSupport::Fixed`].
    pub read_only: bool,
    pub documentation: &'static str,
}

/// Returns all configs of a topic on which `overrides` are set.
pub fn describe_topic_configs(overrides: &BTreeMap<String, String>) -> Vec<DescribedConfig> {
    let one = |info: &KafkaConfigInfo| match info.support {
        ConfigSupport::Fixed { value, why, .. } => DescribedConfig {
            key: info.key,
            value: value.to_owned(),
            default: value.to_owned(),
            overridden: false,
            config_type: info.config_type,
            read_only: true,
            documentation: why,
        },
        ConfigSupport::Noted { why } => DescribedConfig {
            key: info.key,
            value: overrides.get(info.key).cloned().unwrap_or_default(),
            default: String::new(),
            overridden: overrides.contains_key(info.key),
            config_type: info.config_type,
            read_only: false,
            documentation: why,
        },
        ConfigSupport::Honoured { key, values } => {
            let native = TOPIC_CONFIG_KEYS.iter().find(|native| native.key == key);
            let (default, documentation) = native.map_or(("", ""), |native| (native.default, native.help));
            let set = overrides.get(key);
            DescribedConfig {
                key: info.key,
                value: values.to_kafka(set.map_or(default, String::as_str)),
                default: values.to_kafka(default),
                overridden: set.is_some(),
                config_type: info.config_type,
                read_only: false,
                documentation,
            }
        }
    };
    KAFKA_TOPIC_CONFIGS.iter().map(one).collect()
}

/// Returns whether a topic stores a list under `key`.
pub fn topic_config_is_list(key: &str) -> bool {
    KAFKA_TOPIC_CONFIGS.iter().any(|info| info.config_type == ConfigType::List && info.stored_key() == Some(key))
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
    /// Returns the key under which a topic stores the config. Returns `None` if it is never stored.
    pub const fn stored_key(&self) -> Option<&'static str> {
        match self.support {
            ConfigSupport::Honoured { key, .. } => Some(key),
            ConfigSupport::Noted { .. } => Some(self.key),
            ConfigSupport::Fixed { .. } => None,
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
                ConfigSupport::Fixed { value, accepted, .. } => assert!(accepted.contains(&value), "{}", info.key),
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
                ConfigSupport::Noted { why } => format!("| `{}` | noted | | {why} |", info.key),
                ConfigSupport::Fixed { accepted, why, .. } => {
                    let told = |value: &&str| if value.is_empty() { "empty".to_owned() } else { format!("`{value}`") };
                    let accepted: Vec<String> = accepted.iter().map(told).collect();
                    format!("| `{}` | fixed | {} | {why} |", info.key, accepted.join(" or "))
                }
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
        assert_eq!(topic_config_unset_by_kafka("unclean.leader.election.enable"), Ok(Some("unclean.leader.election")));
        assert_eq!(topic_config_unset_by_kafka("compression.type"), Ok(None));
    }

    #[test]
    fn unsupported_values_are_rejected_and_values_without_effect_are_not_stored() {
        assert_eq!(from_kafka(&[("compression.type", "producer"), ("flush.ms", LARGEST)]), Ok(vec![]));
        let error = from_kafka(&[("compression.type", "zstd")]).unwrap_err().to_string();
        assert!(error.contains("compression.type can't be \"zstd\", only producer"), "{error}");
        let error = from_kafka(&[("flush.messages", "1")]).unwrap_err().to_string();
        assert!(error.contains("durability"), "{error}");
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
            assert_eq!((read.value.as_str(), read.overridden, read.read_only), (value, true, false));
        }
        assert_eq!((described(&[], key).value.as_str(), described(&[], key).overridden), ("", false));
        assert_eq!(topic_config_unset_by_kafka(key), Ok(Some(key)));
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
