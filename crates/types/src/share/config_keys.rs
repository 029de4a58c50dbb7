//! The table of group configs, and how their values are parsed into a [`ShareConfig`].

use std::collections::BTreeMap;
use std::time::Duration;

use super::config::{ShareConfig, ShareOrdering, ShareStart};
use super::dead_letter;
use super::iso_duration::parse_iso_duration;
use crate::{ConfigType, DescribedConfig, IsolationLevel, TopicName};

/// The group config that names the topic for dead letters.
pub const DEAD_LETTER_TOPIC_KEY: &str = "errors.deadletterqueue.topic.name";
/// The group config that makes dead letters copies of their originals.
pub const COPY_RECORD_KEY: &str = "errors.deadletterqueue.copy.record.enable";
/// Stored among a group's configs: the client that has set its dead-letter topic, whose permissions and quota apply to
/// dead letters. Absent if a node has set it, or an anonymous client without access control.
pub const DEAD_LETTER_OWNER_KEY: &str = "highwater.dead.letter.owner";
/// Stored among a group's configs: the mirror that has copied them, until a client changes one of them.
pub const COPIED_BY_KEY: &str = "highwater.copied.by";
const START: &str = "share.auto.offset.reset";
const DELIVERY_COUNT_LIMIT: &str = "share.delivery.count.limit";
const HEARTBEAT_INTERVAL: &str = "share.heartbeat.interval.ms";
const ISOLATION: &str = "share.isolation.level";
const ORDERING: &str = "share.ordering";
const PENDING_MAX: &str = "share.partition.max.pending.records";
const LOCKS_MAX: &str = "share.partition.max.record.locks";
const LOCK_DURATION: &str = "share.record.lock.duration.ms";
const BACKOFF_MAX: &str = "share.redelivery.backoff.max.ms";
const BACKOFF: &str = "share.redelivery.backoff.ms";
/// The group config that allows renewals. The error of a renewal names it if the lock itself is still valid.
pub const RENEWAL_KEY: &str = "share.renew.acknowledge.enable";
const SESSION_TIMEOUT: &str = "share.session.timeout.ms";

/// The cluster configs that are defaults for share groups, each with its group config. They have the names of Kafka's
/// broker configs. If two of them contradict each other, the earlier one applies.
pub const GROUP_DEFAULTS: &[(&str, &str)] = &[
    ("group.share.delivery.count.limit", DELIVERY_COUNT_LIMIT),
    ("group.share.partition.max.record.locks", LOCKS_MAX),
    ("group.share.record.lock.duration.ms", LOCK_DURATION),
    ("group.share.session.timeout.ms", SESSION_TIMEOUT),
    ("group.share.heartbeat.interval.ms", HEARTBEAT_INTERVAL),
];

const HOUR_MS: u32 = 3_600_000;
/// The longest value of any group config. Each broker has all values in memory.
const VALUE_BYTES_MAX: usize = TopicName::LENGTH_MAX;

/// A row of the table of group configs.
#[derive(Debug, Clone, Copy)]
pub struct GroupConfigInfo {
    pub key: &'static str,
    pub config_type: ConfigType,
    /// Empty: the config has no value unless it is set. Such a config may also be set to the empty value.
    pub default: &'static str,
    pub allowed: &'static str,
    pub help: &'static str,
}

macro_rules! group_config_keys {
    ($($key:ident, $config_type:ident, $default:literal, $allowed:literal, $help:literal;)*) => {
        /// All group configs, sorted by name.
        pub const GROUP_CONFIG_KEYS: &[GroupConfigInfo] = &[$(GroupConfigInfo {
            key: $key,
            config_type: ConfigType::$config_type,
            default: $default,
            allowed: $allowed,
            help: $help,
        },)*];
    };
}

group_config_keys! {
    COPY_RECORD_KEY, Boolean, "true", "true or false",
        "whether a dead letter has the key, value and headers of its record, or only a reference to it";
    DEAD_LETTER_TOPIC_KEY, String, "", "the name of a topic that begins with \"dlq.\"",
        "dead-letter topic for records that are rejected or reach the delivery limit; if it is not set, the queue \
         keeps them for a redrive; the empty value drops them";
    START, String, "latest", "earliest, latest, or by_duration: and an ISO 8601 duration, such as by_duration:PT1H",
        "start position in a partition for which the group has no start offset yet; if it is not set, workers that \
         use gRPC begin at earliest";
    DELIVERY_COUNT_LIMIT, Int, "5", "a whole number from 1 to 32767",
        "maximum delivery attempts per record";
    HEARTBEAT_INTERVAL, Int, "", "a whole number of milliseconds from 10 to 600000",
        "heartbeat interval of members; defaults to that of consumer groups";
    ISOLATION, String, "read_committed", "read_uncommitted or read_committed",
        "read_committed: records of open transactions wait, and those of aborted ones are never delivered";
    ORDERING, String, "none", "none or key",
        "key: a record is delivered only after all earlier records of its key in the partition are finished";
    PENDING_MAX, Int, "100000", "a whole number from 1 to 250000",
        "maximum unfinished records per partition that the leader tracks while it reads past waiting ones";
    LOCKS_MAX, Int, "2000", "a whole number from 1 to 10000",
        "maximum locked records per partition";
    LOCK_DURATION, Int, "30000", "a whole number of milliseconds from 1000 to 3600000",
        "lock duration, after which an unacknowledged record is redelivered";
    BACKOFF_MAX, Int, "60000", "a whole number of milliseconds from 0 to 86400000",
        "maximum redelivery back-off";
    BACKOFF, Int, "1000", "a whole number of milliseconds from 0 to 86400000",
        "initial redelivery back-off; doubles with each delivery";
    RENEWAL_KEY, Boolean, "true", "true or false",
        "whether a worker can renew its locks";
    SESSION_TIMEOUT, Int, "", "a whole number of milliseconds from 100 to 3600000",
        "a member that sends no heartbeat for this long is removed; defaults to the session timeout of consumer groups";
}

/// The reason why a group config was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupConfigError {
    #[error("unknown group config {key:?}; expected one of {}", known_keys())]
    UnknownKey { key: String },
    #[error(
        "group config {key:?} is not supported: only share groups have configs; for consumer groups, set \
         broker.group_session_timeout_ms and broker.group_heartbeat_interval_ms on the brokers"
    )]
    OtherKindOfGroup { key: String },
    #[error("group config {key} can't be {value:?}; expected {allowed}")]
    BadValue { key: &'static str, value: String, allowed: &'static str },
    #[error("group config {key}={value} must be {relation} {other}={other_value}; change one of them")]
    Conflict { key: &'static str, value: String, relation: &'static str, other: &'static str, other_value: String },
}

fn known_keys() -> String {
    GROUP_CONFIG_KEYS.iter().map(|info| info.key).collect::<Vec<_>>().join(", ")
}

/// Returns whether `key` says who has set a group's configs. Clients can't see, set or unset such a key.
pub fn is_origin_key(key: &str) -> bool {
    matches!(key, DEAD_LETTER_OWNER_KEY | COPIED_BY_KEY)
}

/// Returns the table's row for `key`. Fails for all other keys, also for those that only Apache Kafka has.
pub fn group_config(key: &str) -> Result<&'static GroupConfigInfo, GroupConfigError> {
    GROUP_CONFIG_KEYS.iter().find(|info| info.key == key).ok_or_else(|| {
        let key = key.to_owned();
        if key.starts_with("consumer.") || key.starts_with("streams.") {
            GroupConfigError::OtherKindOfGroup { key }
        } else {
            GroupConfigError::UnknownKey { key }
        }
    })
}

/// Checks one config that a client sets, and returns its value in the spelling that is stored. As in Kafka, spaces
/// around the value are ignored, and so is the case of `true` and `false`.
pub fn normalize_group_config(key: &str, value: &str) -> Result<String, GroupConfigError> {
    let value = group_config(key)?.config_type.normalize(value);
    ShareConfig::default().set(key, &value)?;
    Ok(value)
}

/// Returns all configs of a group on which `set` is set, in the order of the table. `of_cluster` are the cluster
/// configs.
pub fn describe_group_configs(
    set: &BTreeMap<String, String>,
    of_cluster: &BTreeMap<String, String>,
) -> Vec<DescribedConfig> {
    let config = ShareConfig::parse_lenient(set).with_cluster_defaults(set, of_cluster);
    let millis = |time: Duration| time.as_millis().to_string();
    let describe = |info: &GroupConfigInfo| {
        let value = match info.key {
            BACKOFF => millis(config.backoff),
            BACKOFF_MAX => millis(config.backoff_max),
            DELIVERY_COUNT_LIMIT => config.delivery_count_limit.to_string(),
            HEARTBEAT_INTERVAL => config.heartbeat_interval.map(millis).unwrap_or_default(),
            LOCK_DURATION => millis(config.lock_duration),
            LOCKS_MAX => config.locks_max.to_string(),
            SESSION_TIMEOUT => config.session_timeout.map(millis).unwrap_or_default(),
            key => set.get(key).map_or(info.default, String::as_str).to_owned(),
        };
        let overridden = set.contains_key(info.key);
        DescribedConfig {
            key: info.key,
            // Some defaults depend on the configs that are set.
            default: if overridden { info.default.to_owned() } else { value.clone() },
            value,
            overridden,
            config_type: info.config_type,
            documentation: info.help,
        }
    };
    GROUP_CONFIG_KEYS.iter().map(describe).collect()
}

impl ShareConfig {
    /// Returns the defaults with `set` applied. Fails on the first unknown key or invalid value, and if two values
    /// contradict each other.
    ///
    /// A default never causes such a conflict. The default of the most locks is lowered to the most pending records,
    /// and the default of the first or the longest back-off gives way to the other one.
    pub fn parse(set: &BTreeMap<String, String>) -> Result<Self, GroupConfigError> {
        let mut config = Self::default();
        for (key, value) in set.iter().filter(|(key, _)| !is_origin_key(key)) {
            config.set(key, value)?;
        }
        config.adapt_defaults(set);
        let Some((key, relation, other)) = config.conflict() else { return Ok(config) };
        let value_of = |key: &str| set.get(key).cloned().unwrap_or_default();
        Err(GroupConfigError::Conflict { key, value: value_of(key), relation, other, other_value: value_of(other) })
    }

    /// Returns two configs whose values contradict each other, and between them the relation that must hold.
    fn conflict(&self) -> Option<(&'static str, &'static str, &'static str)> {
        if self.heartbeat_interval.zip(self.session_timeout).is_some_and(|(interval, timeout)| interval >= timeout) {
            Some((HEARTBEAT_INTERVAL, "less than", SESSION_TIMEOUT))
        } else if self.backoff > self.backoff_max {
            Some((BACKOFF, "at most", BACKOFF_MAX))
        } else {
            (self.locks_max > self.pending_max).then_some((LOCKS_MAX, "at most", PENDING_MAX))
        }
    }

    /// Applies the [`GROUP_DEFAULTS`] among the cluster configs to a group on which `set` is set. A default is left out
    /// if the group sets that config itself, or if it would contradict another config.
    #[must_use]
    pub fn with_cluster_defaults(
        mut self,
        set: &BTreeMap<String, String>,
        of_cluster: &BTreeMap<String, String>,
    ) -> Self {
        for (cluster_key, key) in GROUP_DEFAULTS {
            if let Some(value) = of_cluster.get(*cluster_key).filter(|_| !set.contains_key(*key)) {
                let mut changed = self.clone();
                if changed.set_known(key, value).is_some() && changed.conflict().is_none() {
                    self = changed;
                }
            }
        }
        self
    }

    /// Parses configs that a controller has accepted. Ignores the keys and values that only a later release knows.
    pub fn parse_lenient(set: &BTreeMap<String, String>) -> Self {
        let mut config = Self::default();
        for (key, value) in set {
            let _ = config.set(key, value);
        }
        config.adapt_defaults(set);
        config
    }

    fn adapt_defaults(&mut self, set: &BTreeMap<String, String>) {
        if !set.contains_key(LOCKS_MAX) {
            self.locks_max = self.locks_max.min(self.pending_max);
        }
        if !set.contains_key(BACKOFF_MAX) {
            self.backoff_max = self.backoff_max.max(self.backoff);
        }
        if !set.contains_key(BACKOFF) {
            self.backoff = self.backoff.min(self.backoff_max);
        }
    }

    /// Sets one config. Changes nothing if it fails.
    fn set(&mut self, key: &str, value: &str) -> Result<(), GroupConfigError> {
        let info = group_config(key)?;
        if value.is_empty() && info.default.is_empty() {
            self.drops_dead_records |= key == DEAD_LETTER_TOPIC_KEY;
            return Ok(());
        }
        let is_valid = value.len() <= VALUE_BYTES_MAX && self.set_known(info.key, value).is_some();
        let bad = || GroupConfigError::BadValue { key: info.key, value: value.to_owned(), allowed: info.allowed };
        is_valid.then_some(()).ok_or_else(bad)
    }

    /// Sets a config of the table. Returns `None` if the value is not allowed.
    fn set_known(&mut self, key: &str, value: &str) -> Option<()> {
        let number = |min: u32, max: u32| value.parse::<u32>().ok().filter(|number| (min..=max).contains(number));
        let millis = |min: u32, max: u32| number(min, max).map(|ms| Duration::from_millis(ms.into()));
        match (key, value) {
            (COPY_RECORD_KEY, _) => self.copies_dead_letters = value.parse().ok()?,
            (DEAD_LETTER_TOPIC_KEY, _) if value.starts_with(dead_letter::TOPIC_PREFIX) => {
                self.dead_letter_topic = Some(TopicName::new(value).ok()?);
            }
            (START, "earliest") => self.start = Some(ShareStart::Earliest),
            (START, "latest") => self.start = Some(ShareStart::Latest),
            (START, _) => {
                self.start = Some(ShareStart::ByDuration(parse_iso_duration(value.strip_prefix("by_duration:")?)?))
            }
            (DELIVERY_COUNT_LIMIT, _) => self.delivery_count_limit = number(1, 32_767)?.try_into().ok()?,
            (HEARTBEAT_INTERVAL, _) => self.heartbeat_interval = Some(millis(10, 600_000)?),
            (ISOLATION, "read_uncommitted") => self.isolation = IsolationLevel::ReadUncommitted,
            (ISOLATION, "read_committed") => self.isolation = IsolationLevel::ReadCommitted,
            (ORDERING, "none") => self.ordering = ShareOrdering::None,
            (ORDERING, "key") => self.ordering = ShareOrdering::Key,
            (PENDING_MAX, _) => self.pending_max = number(1, 250_000)? as usize,
            (LOCKS_MAX, _) => self.locks_max = number(1, 10_000)? as usize,
            (LOCK_DURATION, _) => self.lock_duration = millis(1000, HOUR_MS)?,
            (BACKOFF_MAX, _) => self.backoff_max = millis(0, 24 * HOUR_MS)?,
            (BACKOFF, _) => self.backoff = millis(0, 24 * HOUR_MS)?,
            (RENEWAL_KEY, _) => self.allows_renewal = value.parse().ok()?,
            (SESSION_TIMEOUT, _) => self.session_timeout = Some(millis(100, HOUR_MS)?),
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn parse(pairs: &[(&str, &str)]) -> Result<ShareConfig, GroupConfigError> {
        ShareConfig::parse(&set(pairs))
    }

    #[test]
    fn the_table_is_sorted_and_states_the_real_defaults() {
        assert!(GROUP_CONFIG_KEYS.is_sorted_by(|one, next| one.key < next.key));
        let stated: Vec<_> = GROUP_CONFIG_KEYS.iter().map(|info| (info.key, info.default)).collect();
        // These two configs mean something else if they are set than if they are not.
        let expected = ShareConfig { start: Some(ShareStart::Latest), drops_dead_records: true, ..Default::default() };
        assert_eq!(parse(&stated), Ok(expected));
    }

    #[test]
    fn each_key_sets_its_own_field() {
        let parsed = parse(&[
            (COPY_RECORD_KEY, "false"),
            (DEAD_LETTER_TOPIC_KEY, "dlq.billing"),
            (START, "by_duration:PT1H"),
            (DELIVERY_COUNT_LIMIT, "8"),
            (HEARTBEAT_INTERVAL, "200"),
            (ISOLATION, "read_uncommitted"),
            (ORDERING, "key"),
            (PENDING_MAX, "70"),
            (LOCKS_MAX, "60"),
            (LOCK_DURATION, "5000"),
            (BACKOFF_MAX, "4000"),
            (BACKOFF, "3000"),
            (RENEWAL_KEY, "false"),
            (SESSION_TIMEOUT, "2000"),
        ]);
        let expected = ShareConfig {
            start: Some(ShareStart::ByDuration(Duration::from_secs(3600))),
            isolation: IsolationLevel::ReadUncommitted,
            allows_renewal: false,
            lock_duration: Duration::from_secs(5),
            delivery_count_limit: 8,
            locks_max: 60,
            pending_max: 70,
            session_timeout: Some(Duration::from_secs(2)),
            heartbeat_interval: Some(Duration::from_millis(200)),
            dead_letter_topic: TopicName::new("dlq.billing").ok(),
            drops_dead_records: false,
            copies_dead_letters: false,
            ordering: ShareOrdering::Key,
            backoff: Duration::from_secs(3),
            backoff_max: Duration::from_secs(4),
        };
        assert_eq!(parsed, Ok(expected));
    }

    #[test]
    fn numbers_have_the_ranges_that_the_table_states() {
        for info in GROUP_CONFIG_KEYS.iter().filter(|info| info.config_type == ConfigType::Int) {
            let bounds: Vec<i64> = info.allowed.split(' ').filter_map(|word| word.parse().ok()).collect();
            let numbers = [bounds[0] - 1, bounds[0], bounds[1], bounds[1] + 1];
            let accepted = numbers.map(|number| parse(&[(info.key, &number.to_string())]).is_ok());
            assert_eq!(accepted, [false, true, true, false], "{}", info.key);
        }
        assert!(parse(&[(BACKOFF, &"0".repeat(VALUE_BYTES_MAX + 1))]).is_err());
    }

    #[test]
    fn errors_name_what_is_allowed() {
        let error = |key: &str, value: &str| parse(&[(key, value)]).unwrap_err().to_string();
        for info in GROUP_CONFIG_KEYS {
            let message = error(info.key, "nonsense");
            assert!(message.contains(info.key) && message.contains(info.allowed), "{message}");
        }
        assert!(error("share.order", "key").contains(ORDERING));
        assert!(error("consumer.session.timeout.ms", "50000").contains("only share groups have configs"));
        assert!(error(DEAD_LETTER_TOPIC_KEY, "dlq.a b").contains("the name of a topic"));
        assert!(error(ORDERING, "").contains("none or key"));
    }

    #[test]
    fn values_that_contradict_each_other_are_rejected() {
        for (lower, upper, may_be_equal) in
            [(HEARTBEAT_INTERVAL, SESSION_TIMEOUT, false), (BACKOFF, BACKOFF_MAX, true), (LOCKS_MAX, PENDING_MAX, true)]
        {
            let results = ["999", "1000", "1001"].map(|value| parse(&[(lower, value), (upper, "1000")]));
            assert_eq!(results.each_ref().map(Result::is_ok), [true, may_be_equal, false], "{lower}");
            let message = results[2].as_ref().unwrap_err().to_string();
            assert!(message.contains(&format!("{lower}=1001")) && message.contains(&format!("{upper}=1000")));
        }
    }

    #[test]
    fn a_default_gives_way_to_a_value_that_is_set() {
        let set = set(&[(PENDING_MAX, "50"), (BACKOFF, "300000")]);
        let config = ShareConfig::parse(&set).unwrap();
        assert_eq!((config.locks_max, config.backoff_max), (50, Duration::from_secs(300)));
        let described: BTreeMap<_, _> = describe_group_configs(&set, &BTreeMap::new())
            .into_iter()
            .map(|config| (config.key, config.value))
            .collect();
        let values = [LOCKS_MAX, BACKOFF_MAX, PENDING_MAX, ORDERING].map(|key| described[key].as_str());
        assert_eq!(values, ["50", "300000", "50", "none"]);
        assert_eq!(parse(&[(BACKOFF_MAX, "10")]).unwrap().backoff, Duration::from_millis(10));
    }

    #[test]
    fn each_default_of_the_cluster_is_described_as_the_default_of_a_group() {
        for (cluster_key, key) in GROUP_DEFAULTS {
            let all = describe_group_configs(&set(&[]), &set(&[(cluster_key, "1234")]));
            let config = all.iter().find(|config| config.key == *key).unwrap();
            assert_eq!((&*config.value, &*config.default, config.overridden), ("1234", "1234", false), "{key}");
        }
    }

    #[test]
    fn values_may_be_spelled_as_kafka_allows() {
        assert_eq!(normalize_group_config(RENEWAL_KEY, " FALSE"), Ok("false".to_owned()));
        assert_eq!(normalize_group_config(ORDERING, "key "), Ok("key".to_owned()));
        assert!(normalize_group_config(ORDERING, "value").is_err());
    }

    #[test]
    fn stored_configs_of_a_later_release_are_ignored() {
        let config = ShareConfig::parse_lenient(&set(&[("later", "1"), (ISOLATION, "later"), (ORDERING, "key")]));
        assert_eq!(config, ShareConfig { ordering: ShareOrdering::Key, ..ShareConfig::default() });
    }

    #[test]
    fn the_documentation_lists_every_config() {
        let page = include_str!("../../../../docs/reference/group-configs.md");
        let rows: Vec<&str> = page.lines().filter(|line| line.starts_with("| `")).collect();
        let row = |GroupConfigInfo { key, default, allowed, help, .. }: &GroupConfigInfo| {
            let default = if default.is_empty() { "none".to_owned() } else { format!("`{default}`") };
            format!("| `{key}` | {default} | {allowed} | {help} |")
        };
        assert_eq!(rows, GROUP_CONFIG_KEYS.iter().map(row).collect::<Vec<_>>());
    }
}
