//! Consumer groups, as their coordinators see them.

use std::time::Duration;

use highwater_types::{BrokerId, GroupId, MemberChange, MemberStatus, Offset, TimestampMs, TopicPartition};
use serde::{Deserialize, Serialize};

use super::{HotKey, RepeatedFetch};
use crate::report_json::{known_entries, rate};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GroupReport {
    pub group: GroupId,
    /// The coordinator of the group.
    pub coordinator: BrokerId,
    pub state: GroupState,
    pub members: u32,
    pub partitions: Vec<GroupPartition>,
    /// The time of the newest commit. `None`: nothing is committed.
    pub last_commit: Option<TimestampMs>,
    /// The number of records by which the whole lag shrinks in a second. Negative: it grows. `None`: not known yet.
    pub catch_up_rate: Option<f64>,
    /// The newest changes of the members, the oldest first.
    #[serde(deserialize_with = "known_entries")]
    pub changes: Vec<MemberChange>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupState {
    /// The group has no members.
    Empty,
    Stable,
    /// The members are agreeing on who reads what. A state that only a later release knows counts as this one.
    #[serde(other)]
    Rebalancing,
}

/// The position of a group in one partition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GroupPartition {
    pub partition: TopicPartition,
    /// The next record that the group reads. `None`: the partition's leader did not respond.
    pub next: Option<Offset>,
    /// The high watermark. `None`: the partition's leader did not respond.
    pub end: Option<Offset>,
    pub last_commit: Option<TimestampMs>,
    /// The client id and the host of the member that owns the partition.
    pub member: Option<(String, String)>,
    /// The member has committed nothing for much longer than usual, although a record has waited for that long. A
    /// member that waits for an open transaction, or works through another partition, does not count.
    pub is_stalled: bool,
    #[serde(default, skip_serializing_if = "Backlog::is_default")]
    pub backlog: Backlog,
}

/// The coordinator's observations of the records that a group has not read in one partition.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backlog {
    /// The offset and the timestamp of the oldest unread record. `None`: there is none, or it is not known yet.
    pub oldest: Option<(Offset, TimestampMs)>,
    /// An unread record has been in the log for at least this time. Unlike timestamps, producers can't influence it.
    pub waited: Duration,
    /// `waited` is longer than the group's way of committing explains.
    pub is_overdue: bool,
    /// The group has read everything up to an open transaction.
    pub waits_for_transaction: bool,
    /// The member's fetch offset still moves. `None`: the leader has seen no fetch of the member.
    pub is_fetching: Option<bool>,
    /// Members fetch from the same offset again and again, and commit nothing.
    pub repeated: Option<RepeatedFetch>,
    /// An estimate of the size of the unread records.
    pub unread_bytes: u64,
    /// The number of records that producers write to the partition in a second. Only set if the group is behind.
    #[serde(deserialize_with = "rate")]
    pub written_per_second: f64,
    pub hot_key: Option<HotKey>,
    pub lost: Option<LostRecords>,
    /// The member that owns the partition. This and the following fields are only set once a record has waited for a
    /// while.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<MemberStatus>,
    /// True if a member subscribes to the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_subscribed: Option<bool>,
    /// The offset after the last records that the leader has sent to the owner, and the time since then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub received: Option<(Offset, Duration)>,
    /// The committed offset has not changed for at least this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchanged_for: Option<Duration>,
}

impl Backlog {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Records that were deleted before the group had read them. A coordinator reports them for a day.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRecords {
    /// The number of offsets. Transaction markers and compacted records count too.
    pub records: u64,
    /// The offset after the last lost one.
    pub below: Offset,
    /// The time at which the coordinator last noticed a loss.
    pub noticed_at: TimestampMs,
}
