//! Converts the configs of topics and groups.

use highwater_views::ConfigEntry;

use crate::v1;

impl From<ConfigEntry> for v1::TopicConfigEntry {
    fn from(entry: ConfigEntry) -> Self {
        Self { key: entry.key, value: entry.value, overridden: entry.overridden, help: entry.help }
    }
}

impl From<v1::TopicConfigEntry> for ConfigEntry {
    fn from(wire: v1::TopicConfigEntry) -> Self {
        Self { key: wire.key, value: wire.value, overridden: wire.overridden, help: wire.help }
    }
}

impl From<ConfigEntry> for v1::GroupConfigEntry {
    fn from(entry: ConfigEntry) -> Self {
        Self { name: entry.key, value: entry.value, is_set: entry.overridden, description: entry.help }
    }
}

impl From<v1::GroupConfigEntry> for ConfigEntry {
    fn from(wire: v1::GroupConfigEntry) -> Self {
        Self { key: wire.name, value: wire.value, overridden: wire.is_set, help: wire.description }
    }
}
