//! The table of group configs, and how their values are parsed into a [`ShareConfig`].
//!
//! To add a config, add a row, and run `just references`. `config/row.rs` explains the rows.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::config::{ShareOrdering, ShareStart};
use super::dead_letter;
use crate::cluster_config::defaults_for;
use crate::config::row::{boolean, configs, number, one_of};
use crate::{ConfigKeyInfo, DescribedConfig, IsolationLevel, TopicName};

/// The group config that names the topic for dead letters.
pub const DEAD_LETTER_TOPIC_KEY: &str = "errors.deadletterqueue.topic.name";
/// The group config that makes dead letters copies of their originals.
pub const COPY_RECORD_KEY: &str = "errors.deadletterqueue.copy.record.enable";
/// Stored among a group's configs: the client that has set its dead-letter topic, whose permissions and quota apply to
/// dead letters. Absent if a node has set it, or an anonymous client without access control.
pub const DEAD_LETTER_OWNER_KEY: &str = "highwater.dead.letter.owner";
/// Stored among a group's configs: the mirror that has copied them, until a client changes one of them.
pub const COPIED_BY_KEY: &str = "highwater.copied.by";
const DELIVERY_COUNT_LIMIT: &str = "share.delivery.count.limit";
const HEARTBEAT_INTERVAL: &str = "share.heartbeat.interval.ms";
const PENDING_MAX: &str = "share.partition.max.pending.records";
const LOCKS_MAX: &str = "share.partition.max.record.locks";
const LOCK_DURATION: &str = "share.record.lock.duration.ms";
const BACKOFF_MAX: &str = "share.redelivery.backoff.max.ms";
const BACKOFF: &str = "share.redelivery.backoff.ms";
/// The group config that allows renewals. The error of a renewal names it if the lock itself is still valid.
pub const RENEWAL_KEY: &str = "share.renew.acknowledge.enable";
const SESSION_TIMEOUT: &str = "share.session.timeout.ms";

const HOUR_MS: u64 = 3_600_000;
/// The longest value of any group config. Each broker has all values in memory.
const VALUE_BYTES_MAX: usize = TopicName::LENGTH_MAX;

/// All group configs, sorted by name.
pub const GROUP_CONFIG_KEYS: &[ConfigKeyInfo] = ShareConfig::ROWS;

configs! {
    /// The configs of one share group, with the defaults for those that are not set.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ShareConfig {
        /// The dead-letter topic is set to the empty value. A group in which it is not set keeps its dead records.
        pub drops_dead_records: bool,
    }

    copies_dead_letters: bool {
        key: COPY_RECORD_KEY, config_type: Boolean, default: "true",
        allowed: "true or false", parse: boolean,
        help: "whether a dead letter has the key, value and headers of its record, or only a reference to it",
    }
    dead_letter_topic: Option<TopicName> = None {
        key: DEAD_LETTER_TOPIC_KEY, config_type: String, default: "",
        allowed: "the name of a topic that begins with \"dlq.\"",
        parse: |value| TopicName::new(value).ok().filter(|_| value.starts_with(dead_letter::TOPIC_PREFIX)).map(Some),
        help: "dead-letter topic for records that are rejected or reach the delivery limit; if it is not set, the \
            queue keeps them for a redrive; the empty value drops them",
    }
    /// `None`: the protocol of the first worker decides.
    start: Option<ShareStart> = None {
        key: "share.auto.offset.reset", config_type: String, default: "latest",
        allowed: "earliest, latest, or by_duration: and an ISO 8601 duration, such as by_duration:PT1H",
        parse: |value| ShareStart::parse(value).map(Some),
        help: "start position in a partition for which the group has no start offset yet; if it is not set, workers \
            that use gRPC begin at earliest",
    }
    delivery_count_limit: u16 {
        key: DELIVERY_COUNT_LIMIT, config_type: Int, default: "5",
        allowed: "a whole number from 1 to 32767", parse: number(1..=32_767),
        help: "maximum delivery attempts per record",
        cluster_key: Some("group.share.delivery.count.limit"),
    }
    /// `None`: as for consumer groups.
    heartbeat_interval: Option<Duration> = None {
        key: HEARTBEAT_INTERVAL, config_type: Int, default: "",
        allowed: "a whole number of milliseconds from 10 to 600000",
        parse: |value| millis(10..=600_000)(value).map(Some),
        help: "heartbeat interval of members; defaults to that of consumer groups",
        cluster_key: Some("group.share.heartbeat.interval.ms"),
    }
    isolation: IsolationLevel {
        key: "share.isolation.level", config_type: String, default: "read_committed",
        allowed: "read_uncommitted or read_committed",
        parse: one_of([
            ("read_uncommitted", IsolationLevel::ReadUncommitted),
            ("read_committed", IsolationLevel::ReadCommitted),
        ]),
        help: "read_committed: records of open transactions wait, and those of aborted ones are never delivered",
    }
    ordering: ShareOrdering {
        key: "share.ordering", config_type: String, default: "none",
        allowed: "none or key", parse: one_of([("none", ShareOrdering::None), ("key", ShareOrdering::Key)]),
        help: "key: a record is delivered only after all earlier records of its key in the partition are finished",
    }
    pending_max: usize {
        key: PENDING_MAX, config_type: Int, default: "100000",
        allowed: "a whole number from 1 to 250000", parse: number(1..=250_000),
        help: "maximum unfinished records per partition that the leader tracks while it reads past waiting ones",
    }
    locks_max: usize {
        key: LOCKS_MAX, config_type: Int, default: "2000",
        allowed: "a whole number from 1 to 10000", parse: number(1..=10_000),
        help: "maximum locked records per partition",
        cluster_key: Some("group.share.partition.max.record.locks"),
    }
    lock_duration: Duration {
        key: LOCK_DURATION, config_type: Int, default: "30000",
        allowed: "a whole number of milliseconds from 1000 to 3600000", parse: millis(1000..=HOUR_MS),
        help: "lock duration, after which an unacknowledged record is redelivered",
        cluster_key: Some("group.share.record.lock.duration.ms"),
    }
    backoff_max: Duration {
        key: BACKOFF_MAX, config_type: Int, default: "60000",
        allowed: "a whole number of milliseconds from 0 to 86400000", parse: millis(0..=24 * HOUR_MS),
        help: "maximum redelivery back-off",
    }
    backoff: Duration {
        key: BACKOFF, config_type: Int, default: "1000",
        allowed: "a whole number of milliseconds from 0 to 86400000", parse: millis(0..=24 * HOUR_MS),
        help: "initial redelivery back-off; doubles with each delivery",
    }
    allows_renewal: bool {
        key: RENEWAL_KEY, config_type: Boolean, default: "true",
        allowed: "true or false", parse: boolean,
        help: "whether a worker can renew its locks",
    }
    /// `None`: as for consumer groups.
    session_timeout: Option<Duration> = None {
        key: SESSION_TIMEOUT, config_type: Int, default: "",
        allowed: "a whole number of milliseconds from 100 to 3600000",
        parse: |value| millis(100..=HOUR_MS)(value).map(Some),
        help: "a member that sends no heartbeat for this long is removed; defaults to the session timeout of consumer \
            groups",
        cluster_key: Some("group.share.session.timeout.ms"),
    }
}

fn millis(allowed: RangeInclusive<u64>) -> impl Fn(&str) -> Option<Duration> {
    let parse = number(allowed);
    move |value| parse(value).map(Duration::from_millis)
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
pub fn group_config(key: &str) -> Result<&'static ConfigKeyInfo, GroupConfigError> {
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
    let describe = |info: &ConfigKeyInfo| {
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

    /// Applies the defaults among the cluster configs to a group on which `set` is set. A default is left out if
    /// the group sets that config itself, or if it would contradict another config.
    #[must_use]
    pub fn with_cluster_defaults(
        mut self,
        set: &BTreeMap<String, String>,
        of_cluster: &BTreeMap<String, String>,
    ) -> Self {
        // In reverse order, the session timeout applies first. So a heartbeat interval that contradicts it is left out.
        for (cluster_key, info) in defaults_for(GROUP_CONFIG_KEYS).rev() {
            if let Some(value) = of_cluster.get(cluster_key).filter(|_| !set.contains_key(info.key)) {
                let mut changed = self.clone();
                if changed.set_field(info.key, value).is_some() && changed.conflict().is_none() {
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
        let is_valid = value.len() <= VALUE_BYTES_MAX && self.set_field(info.key, value).is_some();
        let bad = || GroupConfigError::BadValue { key: info.key, value: value.to_owned(), allowed: info.allowed };
        is_valid.then_some(()).ok_or_else(bad)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConfigType;

    const START: &str = "share.auto.offset.reset";
    const ISOLATION: &str = "share.isolation.level";
    const ORDERING: &str = "share.ordering";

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
        for (cluster_key, ConfigKeyInfo { key, .. }) in defaults_for(GROUP_CONFIG_KEYS) {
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
    fn the_session_timeout_applies_if_the_defaults_of_the_cluster_contradict_each_other() {
        let of_cluster =
            set(&[("group.share.heartbeat.interval.ms", "900"), ("group.share.session.timeout.ms", "800")]);
        let config = ShareConfig::default().with_cluster_defaults(&set(&[]), &of_cluster);
        assert_eq!((config.session_timeout, config.heartbeat_interval), (Some(Duration::from_millis(800)), None));
    }
}
