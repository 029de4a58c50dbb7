//! Topic configs: the types of their values, and what follows from several configs together. `topic.rs` has the table.

pub mod cluster;
pub(crate) mod kafka;
pub(crate) mod row;
mod topic;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::row::ConfigKeyInfo;
pub use self::topic::{TOPIC_CONFIG_KEYS, TierConfig, TopicConfig};
use crate::TimestampMs;

/// The size of the largest record batch of any topic, in bytes. Messages between nodes have room for one such batch.
pub const BATCH_BYTES_MAX: u32 = 64 << 20;

/// The topic config that lets share groups write their dead letters to the topic (KIP-1191).
pub const ACCEPTS_DEAD_LETTERS_KEY: &str = "errors.deadletterqueue.group.enable";

/// The safety with which a replica must have stored a record before it acknowledges it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// The record is on the replica's disk (fsync). The high watermark then means "on the disk of every in-sync
    /// replica".
    #[default]
    Sync,
    /// The record is in the replica's page cache, as with Kafka's default.
    Replicated,
}

/// The policy for an unclean election: whether a replica that may lack committed records can lead, when no
/// replica in the ISR or ELR is available.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UncleanElection {
    /// The partition stays offline while a replica is away that may have the only complete log. An election is unclean
    /// only if all such replicas are back, and no log is known to be complete.
    #[default]
    None,
    /// An unclean election takes place once every last-known eligible replica has had the chance to return. The
    /// replica with the highest (leader epoch, log end offset) wins.
    Balanced,
    /// An unclean election takes place immediately, among the replicas that are up. The replica with the highest
    /// (leader epoch, log end offset) wins.
    Proactive,
}

/// The clock that a record's timestamp comes from: the producer's (`CreateTime`) or the leader's at the append
/// (`LogAppendTime`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum TimestampType {
    #[default]
    CreateTime,
    LogAppendTime,
}

/// Fails if a new value for a topic config is too long. Values are stored as they are given, and every node gets them.
/// Lists of replicas have Kafka's limit. A number may have any number of leading zeros, so its range is no limit.
pub fn check_config_length(key: &str, value: &str) -> Result<(), String> {
    let bytes_max = if key.ends_with(".throttled.replicas") { i16::MAX as usize } else { 100 };
    if value.len() <= bytes_max {
        return Ok(());
    }
    Err(format!("the value of {key:.100} has {} bytes, and the limit is {bytes_max}", value.len()))
}

/// The way in which old records are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum CleanupPolicy {
    /// Old segments are deleted by age and size.
    #[default]
    Delete,
    /// A record is removed once there is a newer one with the same key (log compaction).
    Compact,
    CompactAndDelete,
    /// The empty list: all records are kept, whatever the retention is (KIP-1161).
    Keep,
}

impl CleanupPolicy {
    pub const fn deletes(self) -> bool {
        matches!(self, Self::Delete | Self::CompactAndDelete)
    }
    pub const fn compacts(self) -> bool {
        matches!(self, Self::Compact | Self::CompactAndDelete)
    }
}

impl TierConfig {
    /// Returns whether new records are uploaded to the tier.
    pub const fn uploads(self) -> bool {
        self.is_enabled && !self.is_paused
    }

    pub const fn uses_bucket(self) -> bool {
        self.is_enabled || self.is_backed_up
    }
}

/// The reason why a topic config was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("unknown topic config {key:?}; expected one of {known}", known = TopicConfig::known_keys())]
    UnknownKey { key: String },
    #[error("topic config {key}={value:?} is not allowed: {allowed}")]
    BadValue { key: &'static str, value: String, allowed: &'static str },
}

impl TopicConfig {
    /// Returns whether compaction may have removed different records from the logs of the topic's replicas.
    pub fn may_be_compacted(&self) -> bool {
        self.was_compacted || self.cleanup_policy.compacts()
    }

    /// Returns the configs of tiering that are set and have no effect, each with the reason. They are accepted, because
    /// tools set one config at a time.
    pub fn ineffective_tier_configs(&self) -> Vec<(&'static str, &'static str)> {
        let TierConfig { is_enabled, is_paused, local_retention_ms, local_retention_bytes, .. } = self.tier;
        let untiered = (!is_enabled).then_some("without remote.storage.enable=true");
        let of_local = |local: Option<u64>, total: Option<u64>| {
            let exceeds =
                (local? > total.unwrap_or(u64::MAX)).then_some("because the topic's whole retention is smaller");
            untiered.or(is_paused.then_some("with remote.log.copy.disable=true")).or(exceeds)
        };
        let all = [
            ("local.retention.ms", of_local(local_retention_ms, self.retention_ms)),
            ("local.retention.bytes", of_local(local_retention_bytes, self.retention_bytes)),
            ("remote.log.copy.disable", untiered.filter(|_| is_paused)),
        ];
        all.into_iter().filter_map(|(key, reason)| Some((key, reason?))).collect()
    }

    /// Returns the defaults with `overrides` applied. Fails on the first unknown key or invalid value.
    pub fn from_overrides(overrides: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        let mut config = Self::default();
        for (key, value) in overrides {
            config.set(key, value)?;
        }
        if config.accepts_dead_letters && !overrides.contains_key("retention.ms") {
            config.retention_ms = None;
        }
        if config.durability == Durability::Replicated {
            kafka::check_no_flush(overrides)?;
        }
        Ok(config)
    }

    /// Returns whether these configs can delete or lose a record that `before` keeps.
    pub fn keeps_less_than(&self, before: &Self) -> bool {
        let limits = |config: &Self| {
            let by_retention = |limit: Option<u64>| limit.filter(|_| config.cleanup_policy.deletes());
            let by_compaction = |limit: u64| config.cleanup_policy.compacts().then_some(limit);
            [
                by_retention(config.retention_ms),
                by_retention(config.retention_bytes),
                by_retention(config.queue_wait_ms_max),
                by_compaction(config.compaction_lag_ms_min),
                by_compaction(config.delete_retention_ms),
                by_compaction(config.dirty_millionths_min.into()),
                config.compaction_lag_ms_max.and_then(by_compaction),
            ]
            .map(|limit| limit.unwrap_or(u64::MAX))
        };
        let allows_truncation = (before.unclean_election == UncleanElection::None
            && self.unclean_election != UncleanElection::None)
            || (before.durability, self.durability) == (Durability::Sync, Durability::Replicated);
        allows_truncation || limits(self).into_iter().zip(limits(before)).any(|(after, before)| after < before)
    }

    /// Returns `min.insync.replicas`, capped at the replication factor (T15). A topic with one replica and
    /// `min.insync.replicas=2` could otherwise never be written to.
    pub fn min_insync_effective(&self, replication_factor: usize) -> usize {
        (self.min_insync_replicas as usize).min(replication_factor).max(1)
    }

    /// Returns whether a partition has several replicas, and rejects writes with `acks=all` unless all are in sync.
    pub fn needs_all_replicas(&self, replication_factor: usize) -> bool {
        replication_factor > 1 && self.min_insync_effective(replication_factor) == replication_factor
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), ConfigError> {
        let Some(info) = TOPIC_CONFIG_KEYS.iter().find(|info| info.key == key) else {
            return kafka::check_noted_config(key, value);
        };
        let bad = || ConfigError::BadValue { key: info.key, value: value.to_owned(), allowed: info.allowed };
        self.set_field(key, value).or_else(|| self.tier.set_field(key, value)).ok_or_else(bad)
    }

    /// Returns the lowest and the highest timestamp that a producer's record may have. `now` is the earliest
    /// and the latest time that it may be, since clocks differ.
    pub fn timestamps_allowed(&self, now: (TimestampMs, TimestampMs)) -> (TimestampMs, TimestampMs) {
        let bound = |limit: Option<u64>| limit.filter(|_| self.timestamp_type == TimestampType::CreateTime);
        let [before, after] = [self.timestamp_before_ms_max, self.timestamp_after_ms_max].map(bound);
        let min = before.map_or(i64::MIN, |limit| now.0.get().saturating_sub_unsigned(limit));
        let max = after.map_or(i64::MAX, |limit| now.1.get().saturating_add_unsigned(limit));
        (TimestampMs::new(min), TimestampMs::new(max))
    }

    /// Returns the age at which the active segment is closed and a new one begins. For a compacted topic that
    /// is no later than `max.compaction.lag.ms`, because only closed segments are compacted.
    pub fn segment_ms_effective(&self) -> u64 {
        let lag = self.compaction_lag_ms_max.filter(|_| self.cleanup_policy.compacts());
        self.segment_ms.min(lag.unwrap_or(u64::MAX))
    }

    /// Returns the size at which a new segment begins. Only whole segments leave the disk, so `local.retention.bytes`
    /// lowers it, though not below 1 MiB.
    pub fn segment_bytes_effective(&self) -> u64 {
        let local = self.tier.local_retention_bytes.filter(|_| self.tier.uploads());
        local.map_or(self.segment_bytes, |local| self.segment_bytes.min(local.max(1 << 20)))
    }

    fn known_keys() -> String {
        TOPIC_CONFIG_KEYS.iter().map(|info| info.key).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(key: &str, value: &str) -> Result<TopicConfig, ConfigError> {
        TopicConfig::from_overrides(&BTreeMap::from([(key.to_owned(), value.to_owned())]))
    }

    #[test]
    fn the_table_states_the_real_defaults() {
        let stated = TOPIC_CONFIG_KEYS.iter().map(|i| (i.key.to_owned(), i.default.to_owned())).collect();
        assert_eq!(TopicConfig::from_overrides(&stated).unwrap(), TopicConfig::default());
    }

    #[test]
    fn dead_letters_expire_only_if_a_retention_is_set() {
        let mut overrides = BTreeMap::from([(ACCEPTS_DEAD_LETTERS_KEY.to_owned(), "true".to_owned())]);
        assert_eq!(TopicConfig::from_overrides(&overrides).unwrap().retention_ms, None);
        let described = kafka::describe_topic_configs(&overrides).into_iter().find(|row| row.key == "retention.ms");
        let listed = kafka::listed_topic_configs(&overrides).find(|row| row.key == "retention.ms");
        assert_eq!((described.unwrap().value.as_str(), listed.unwrap().default), ("-1", "-1"));
        overrides.insert("retention.ms".to_owned(), "5".to_owned());
        assert_eq!(TopicConfig::from_overrides(&overrides).unwrap().retention_ms, Some(5));
    }

    #[test]
    fn rejects_unknown_keys_and_bad_values_by_name() {
        assert!(one("retention", "1").unwrap_err().to_string().contains("retention.ms"));
        for info in TOPIC_CONFIG_KEYS.iter() {
            let error = one(info.key, "nonsense").unwrap_err().to_string();
            assert!(error.contains(info.key) && error.contains(info.allowed), "{error}");
        }
        assert!(one("segment.bytes", "1023").is_err());
    }

    #[test]
    fn cleanup_is_by_key_or_by_age_or_both() {
        assert!(one("cleanup.policy", "compact").unwrap().cleanup_policy == CleanupPolicy::Compact);
        for both in ["compact,delete", "delete,compact"] {
            let policy = one("cleanup.policy", both).unwrap().cleanup_policy;
            assert!(policy.compacts() && policy.deletes());
        }
        assert_eq!(one("min.cleanable.dirty.ratio", "0.25").unwrap().dirty_millionths_min, 250_000);
        for bad in ["1.01", "-0.1", "NaN", ""] {
            assert!(one("min.cleanable.dirty.ratio", bad).is_err());
        }
        assert!(one("max.compaction.lag.ms", "0").is_err());
        let keys = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "5000")];
        let set = |keys: &[(&str, &str)]| {
            let overrides = keys.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            TopicConfig::from_overrides(&overrides).unwrap().segment_ms_effective()
        };
        assert_eq!((set(&keys), set(&keys[1..])), (5000, TopicConfig::default().segment_ms));
    }

    #[test]
    fn producers_timestamps_are_bounded_as_in_kafka() {
        let allowed = |key: &str, value: &str| {
            let (min, max) =
                one(key, value).unwrap().timestamps_allowed((TimestampMs::new(5_000_000), TimestampMs::new(5_000_000)));
            (min.get(), max.get())
        };
        assert_eq!(allowed("durability", "sync"), (i64::MIN, 8_600_000), "an hour ahead by default");
        assert_eq!(allowed("message.timestamp.before.max.ms", "5000001"), (-1, 8_600_000));
        assert_eq!(allowed("message.timestamp.after.max.ms", "-1"), (i64::MIN, i64::MAX));
        assert_eq!(allowed("message.timestamp.type", "LogAppendTime"), (i64::MIN, i64::MAX));
    }

    #[test]
    fn min_insync_is_bounded_by_the_replication_factor() {
        let config = one("min.insync.replicas", "3").unwrap();
        assert_eq!(config.min_insync_effective(2), 2);
        assert_eq!(config.min_insync_effective(5), 3);
    }
}
