//! The members of a consumer group, and their changes. Each change causes a rebalance, unless the member is a static
//! one.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::TimestampMs;

/// A member of a consumer group, as its coordinator sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The member id.
    pub member: String,
    /// The `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The client id that the member states. Empty: none.
    pub client_id: String,
    /// The member's address. Kafka's protocol puts a `/` before it.
    pub host: String,
    pub session_timeout: Duration,
    /// Java and librdkafka send their `max.poll.interval.ms` as the rebalance timeout.
    pub rebalance_timeout: Duration,
    /// The time since the member's session was last renewed. `None`: the member waits for a rebalance, and owes no
    /// heartbeats.
    pub silent_for: Option<Duration>,
    /// A rebalance waits for this member to rejoin, to assign, or to revoke partitions.
    pub blocks_rebalance: bool,
}

/// A member has joined or left its group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberChange {
    /// The time by the coordinator's clock.
    pub at: TimestampMs,
    pub kind: MemberChangeKind,
    /// The member id.
    pub member: String,
    /// The client id that the member states. Empty: none.
    pub client_id: String,
    /// The member's address. Kafka's protocol puts a `/` before it.
    pub host: String,
    /// The number of the group's other members at that time.
    pub other_members: u32,
    /// See [`MemberStatus::rebalance_timeout`].
    pub rebalance_timeout: Duration,
}

/// The ways in which a member joins or leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberChangeKind {
    Joined,
    /// A member of a stable classic group has asked for a rebalance, for example because its subscription has changed.
    Rejoined,
    /// A static member (KIP-345) has returned under a new member id.
    Restarted,
    /// The member has said that it leaves. Clients also do so if the application exceeds `max.poll.interval.ms`.
    Left,
    /// The member has sent nothing during its session timeout.
    SessionExpired,
    /// The member has not done its part of a rebalance during its rebalance timeout.
    MissedRebalance,
}

impl MemberChangeKind {
    /// Returns whether the coordinator has removed the member, which did not leave by itself.
    pub const fn is_eviction(self) -> bool {
        matches!(self, Self::SessionExpired | Self::MissedRebalance)
    }
}
