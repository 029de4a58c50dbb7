//! The [configs of the whole cluster](highwater_types::cluster_config) that are set.
//!
//! The controller copies defaults into each topic that does not set them itself. So replicas, clients and backups read
//! a topic's configs in one place, and a new default passes the same checks as a change of the topic.
//!
//! Example: the cluster has `log.retention.ms=1000`, and a topic sets `segment.ms=5`. The topic's `configs` are then
//! `retention.ms=1000` and `segment.ms=5`, and its `defaulted` is `retention.ms`.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::cluster_config::{
    self, AUTO_CREATE_KEY, DELETION_PAUSED_KEY, LOG_LEVEL_KEY, PARTITIONS_KEY, REPLICATION_FACTOR_KEY,
};
use highwater_types::{GROUPS_TOPIC, TOPIC_CONFIG_KEYS, TimestampMs, TopicName, is_internal_topic};
use serde::{Deserialize, Serialize};

use crate::image::TopicState;

/// The cluster configs that are set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterConfigs {
    pub(crate) values: BTreeMap<String, String>,
    /// The time from which `log.level` counts as not set.
    pub(crate) log_level_until: Option<TimestampMs>,
}

/// A request to change cluster configs. Either all changes apply, or none.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterConfigChange {
    /// The new value of each config. `None` unsets it.
    pub values: BTreeMap<String, Option<String>>,
    /// Allows a change that can delete records of a topic. The controller rejects such a change otherwise.
    pub accept_deletion: bool,
    pub validate_only: bool,
}

/// A topic whose configs a [`ClusterConfigChange`] changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AffectedTopic {
    pub name: TopicName,
    pub may_lose_records: bool,
}

impl ClusterConfigs {
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns whether topics are created on their first use, at a broker whose own setting is `of_broker`.
    pub fn auto_creates_topics(&self, of_broker: bool) -> bool {
        self.values.get(AUTO_CREATE_KEY).map_or(of_broker, |value| value == "true")
    }

    /// See [`PARTITIONS_KEY`].
    pub fn default_partitions(&self) -> Option<u32> {
        self.values.get(PARTITIONS_KEY)?.parse().ok()
    }

    /// See [`REPLICATION_FACTOR_KEY`].
    pub fn default_replication_factor(&self) -> Option<u32> {
        self.values.get(REPLICATION_FACTOR_KEY)?.parse().ok()
    }

    /// See [`DELETION_PAUSED_KEY`].
    pub fn is_deletion_paused(&self) -> bool {
        self.values.get(DELETION_PAUSED_KEY).is_some_and(|value| value == "true")
    }

    /// Returns these configs with [`DELETION_PAUSED_KEY`] set.
    #[must_use]
    pub fn with_deletion_paused(&self) -> Self {
        let mut configs = self.clone();
        configs.values.insert(DELETION_PAUSED_KEY.to_owned(), "true".to_owned());
        configs
    }

    /// Returns the log level and the time at which it reverts, unless that has passed.
    pub fn log_level(&self, now: TimestampMs) -> Option<(&str, TimestampMs)> {
        Some((self.values.get(LOG_LEVEL_KEY)?, self.log_level_until.filter(|until| now < *until)?))
    }

    /// Returns the configs that do not revert.
    pub fn lasting(&self) -> BTreeMap<String, String> {
        let mut values = self.values.clone();
        values.remove(LOG_LEVEL_KEY);
        values
    }

    pub(crate) fn topic_defaults(&self) -> BTreeMap<String, String> {
        cluster_config::topic_defaults(&self.values)
    }

    /// Adds the built-in default for each config that would otherwise get the cluster's. Configs from a backup need
    /// this: a shorter default retention of this cluster must not delete the restored records.
    pub(crate) fn shield_from_defaults(&self, mut configs: BTreeMap<String, String>) -> BTreeMap<String, String> {
        let defaults = self.topic_defaults();
        for info in TOPIC_CONFIG_KEYS.iter().filter(|info| defaults.contains_key(info.key)) {
            let default = info.default_with(&configs);
            configs.entry(info.key.to_owned()).or_insert_with(|| default.to_owned());
        }
        configs
    }
}

impl TopicState {
    /// Returns the configs that are set on the topic itself.
    pub fn own_configs(&self) -> BTreeMap<String, String> {
        let mut configs = self.configs.clone();
        configs.retain(|key, _| !self.defaulted.contains(key));
        configs
    }

    /// Gives the topic the configs `own`, and the cluster's `defaults` for all others.
    ///
    /// Internal topics get no defaults, with one exception that Kafka has too: `min.insync.replicas` of the groups.
    pub(crate) fn set_configs(&mut self, own: BTreeMap<String, String>, defaults: &BTreeMap<String, String>) {
        (self.configs, self.defaulted) = (own, BTreeSet::new());
        let name = self.name.as_str();
        for (key, value) in defaults {
            let applies = !is_internal_topic(name) || (name == GROUPS_TOPIC && key == "min.insync.replicas");
            if applies && !self.configs.contains_key(key) {
                self.configs.insert(key.clone(), value.clone());
                self.defaulted.insert(key.clone());
            }
        }
    }
}
