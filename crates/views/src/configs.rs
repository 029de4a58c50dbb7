//! The configs of topics and groups.

use serde::Serialize;

/// A config of a topic or of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ConfigEntry {
    /// The config's name, such as `retention.ms` or `share.ordering`.
    #[serde(rename = "name")]
    pub key: String,
    /// The value in force. Empty if the config has none.
    pub value: String,
    /// True if the value was set on this topic or group. False if it is the default.
    pub overridden: bool,
    /// A description of the config. JSON leaves an empty one out.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub help: String,
}
