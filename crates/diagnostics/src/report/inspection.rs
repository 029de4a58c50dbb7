//! The questions that the coordinator of a group asks the leaders of partitions, and their responses.

use std::time::Duration;

use highwater_types::{Offset, TimestampMs, TopicPartition};
use serde::{Deserialize, Serialize};

/// Asks about the records of a partition that a group has not read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspection {
    pub partition: TopicPartition,
    /// The first offset that the group may not have read.
    pub from: Offset,
    /// Whether the inspection also looks for a key that most of the unread records have.
    pub with_keys: bool,
    /// The client id and the host of the partition's member, if it has one.
    pub member: Option<(String, String)>,
    /// The same of the members that have left lately.
    pub former_members: Vec<(String, String)>,
}

/// The response to an [`Inspection`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Inspected {
    pub unread: Unread,
    /// The size of the whole log.
    pub log_bytes: u64,
    pub hot_key: Option<HotKey>,
    pub fetches: Fetches,
}

/// The result of a search for a record that consumers see. They see neither transaction markers nor aborted records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unread {
    /// The offset and the timestamp of the first record.
    Record(Offset, TimestampMs),
    /// There is no record below this offset.
    NothingBelow(Offset),
    /// There is no record below an open transaction.
    OpenTransaction,
}

/// A key that at least half of a sample of records have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKey {
    /// The beginning of the key as text. `None` if the cluster has access control: those who may describe the cluster
    /// may not have permission to read the topic.
    pub key: Option<String>,
    /// The offset of a record with the key.
    pub example: Offset,
    /// The number of records with the key, and the size of the sample.
    pub records: u32,
    pub sampled: u32,
}

/// The fetches of the members, as the leader has seen them. Fetches do not name their group, so the leader goes by
/// client id and address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetches {
    /// The time since the current member last got records from a new offset. `None`: it has got none lately.
    pub idle_for: Option<Duration>,
    /// The offset after those records.
    pub received_below: Option<Offset>,
    pub repeated: Option<RepeatedFetch>,
    /// A member has asked for the first of these offsets, when the log began at the second one.
    pub out_of_range: Option<(Offset, Offset)>,
}

/// An offset from which members have begun to read several times, after a restart or a seek.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepeatedFetch {
    pub offset: Offset,
    pub times: u32,
    /// The time since the first and since the last of these fetches.
    pub first_ago: Duration,
    pub last_ago: Duration,
}
