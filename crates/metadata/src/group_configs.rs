//! The configs that are set on groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_types::share::{COPIED_BY_KEY, ShareConfig, describe_group_configs, is_origin_key};
use highwater_types::{DescribedConfig, GroupId};
use serde::{Deserialize, Serialize};

use crate::image::ClusterImage;

/// The most groups that have configs of their own. Each broker has all of them in memory.
pub const CONFIGURED_GROUPS_MAX: usize = 10_000;

/// The configs of all groups that have any. They do not depend on whether the group exists at its coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GroupConfigs {
    /// No group is without a config.
    by_group: BTreeMap<GroupId, Arc<ConfiguredGroup>>,
}

/// The configs of one group. A snapshot has only `set`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, String>", into = "BTreeMap<String, String>")]
struct ConfiguredGroup {
    set: BTreeMap<String, String>,
    parsed: ShareConfig,
}

impl From<BTreeMap<String, String>> for ConfiguredGroup {
    fn from(set: BTreeMap<String, String>) -> Self {
        Self { parsed: ShareConfig::parse_lenient(&set), set }
    }
}

impl From<ConfiguredGroup> for BTreeMap<String, String> {
    fn from(group: ConfiguredGroup) -> Self {
        group.set
    }
}

impl GroupConfigs {
    pub fn is_empty(&self) -> bool {
        self.by_group.is_empty()
    }

    /// Returns the groups that have configs, in the order of their ids.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = &GroupId> {
        self.by_group.keys()
    }

    /// Returns the configs that are set on a group, without defaults.
    pub fn of_group(&self, group: &GroupId) -> &BTreeMap<String, String> {
        static NONE: BTreeMap<String, String> = BTreeMap::new();
        self.by_group.get(group).map_or(&NONE, |configured| &configured.set)
    }

    /// Returns the configs that clients can set on a group, as in `share.delivery.count.limit=3, share.ordering=key`.
    pub fn to_text(&self, group: &GroupId) -> String {
        let visible = self.of_group(group).iter().filter(|(key, _)| !is_origin_key(key));
        visible.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(", ")
    }

    /// Returns whether `mirror` may set the configs of a group: the group has none, or only those from that mirror.
    pub fn follow_mirror(&self, group: &GroupId, mirror: &str) -> bool {
        let configs = self.of_group(group);
        configs.is_empty() || configs.get(COPIED_BY_KEY).is_some_and(|name| name == mirror)
    }

    /// Replaces all configs of a group.
    pub(crate) fn replace(&mut self, group: &GroupId, configs: &BTreeMap<String, String>) {
        if configs.is_empty() {
            self.by_group.remove(group);
        } else {
            self.by_group.insert(group.clone(), Arc::new(configs.clone().into()));
        }
    }
}

impl ClusterImage {
    /// Returns the effective configs of a share group, which need not exist. Allocates nothing.
    pub fn share_config(&self, group: &GroupId) -> ShareConfig {
        let own = self.group_configs.by_group.get(group).map(|configured| configured.parsed.clone());
        own.unwrap_or_default().with_cluster_defaults(self.group_configs.of_group(group), &self.cluster_configs.values)
    }

    /// Returns all configs of a share group, which need not exist.
    pub fn describe_group_configs(&self, group: &GroupId) -> Vec<DescribedConfig> {
        describe_group_configs(self.group_configs.of_group(group), &self.cluster_configs.values)
    }
}
