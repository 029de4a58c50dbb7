//! The events of a cluster, as `highwater events` shows them.

use highwater_types::TimestampMs;
use serde::Serialize;

use crate::json;

/// A change of the cluster, such as the death of a broker or the election of a leader.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct ClusterEvent {
    /// The time by the clock of the active controller.
    #[serde(serialize_with = "json::time")]
    pub at: TimestampMs,
    /// The kind of the event, as in `leader_changed`. Programs can use it.
    pub kind: String,
    /// A description of the event, with its cause and its length where they are known.
    pub text: String,
}
