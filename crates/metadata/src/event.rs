//! The newest events of the cluster, such as the death of a broker or the election of a leader.
//!
//! Each node derives the events from the metadata records (`derive.rs`), and keeps the newest (`newest.rs`).

mod derive;
mod newest;
mod partition_diff;
mod text;

use highwater_types::{BrokerId, ControllerId, MoveReason, PartitionId, TimestampMs, TopicName};
use serde::{Deserialize, Serialize};

pub(crate) use derive::derive_events;

/// The number of events that an image keeps.
pub const EVENTS_MAX: usize = 1000;

/// A change of the cluster that operators may want to know of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The time of the event, by the clock of the active controller.
    pub at: TimestampMs,
    #[serde(flatten)]
    pub kind: EventKind,
}

/// The kind of an event, with its cause and its length where they are known. If an event is about several partitions,
/// its length is the longest of theirs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum EventKind {
    /// A broker is unfenced. `away_ms`: the time for which it was not. `None`: the broker is new, or the time is not
    /// known.
    BrokerUnfenced {
        broker: BrokerId,
        away_ms: Option<u64>,
    },
    /// A broker is fenced. `unheard_ms`: as in [`FenceReason`].
    BrokerFenced {
        broker: BrokerId,
        cause: FenceCause,
        unheard_ms: Option<u64>,
    },
    BrokerDrained {
        broker: BrokerId,
        drained: bool,
    },
    BrokerRemoved {
        broker: BrokerId,
    },
    /// Partitions have another leader. `from` is `None` if they had no leader before, and `to` if no replica can lead
    /// them. `leaderless_ms`: the time without a leader. If the old leader has died, it is the time since the
    /// controllers last heard from it.
    LeaderChanged {
        from: Option<BrokerId>,
        to: Option<BrokerId>,
        cause: LeaderCause,
        leaderless_ms: Option<u64>,
        partitions: EventPartitions,
    },
    /// A replica has left the in-sync replicas of partitions.
    LeftIsr {
        broker: BrokerId,
        cause: IsrCause,
        partitions: EventPartitions,
    },
    /// A replica has joined the in-sync replicas of partitions again. `away_ms`: the time for which it was not in them.
    JoinedIsr {
        broker: BrokerId,
        away_ms: Option<u64>,
        partitions: EventPartitions,
    },
    /// Replicas begin to move. `from`: the brokers that give up their replicas. `to`: those that get one.
    MoveBegan {
        from: Vec<BrokerId>,
        to: Vec<BrokerId>,
        reason: MoveReason,
        partitions: EventPartitions,
    },
    /// Replicas have moved, or the move was cancelled.
    MoveEnded {
        from: Vec<BrokerId>,
        to: Vec<BrokerId>,
        is_cancelled: bool,
        took_ms: Option<u64>,
        partitions: EventPartitions,
    },
    TopicCreated {
        topic: TopicName,
        partitions: u32,
    },
    TopicDeleted {
        topic: TopicName,
    },
    ControllerAdded {
        controller: ControllerId,
    },
    ControllerRemoved {
        controller: ControllerId,
    },
    /// Another controller is the active one.
    ControllerActive {
        controller: ControllerId,
    },
    /// A later version of the program has written this event.
    #[serde(other)]
    Other,
}

/// The reason for which the controllers fence a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceReason {
    pub cause: FenceCause,
    /// The time since the broker closed its connection, or since its last heartbeat if the connection is still open.
    /// `None`: the active controller has never heard from it.
    pub unheard_ms: Option<u64>,
}

/// The cause for which a broker is fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FenceCause {
    /// The broker shut down cleanly.
    Stopped,
    /// The broker's connection was closed, and it did not connect again. Its process has probably ended.
    ConnectionClosed,
    /// The broker sent nothing for the session timeout. The process, the machine or the network is stalled.
    Silent,
    /// A new process of the broker has registered.
    Restarted,
    #[serde(other)]
    Unknown,
}

/// The cause for which partitions have another leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaderCause {
    /// The old leader is fenced, or shuts down.
    LeaderGone,
    /// The first replica leads again.
    Preferred,
    /// No replica with every committed record was left. Records may be lost.
    Unclean,
    /// The replicas were moved, or the leader was drained.
    Moved,
    /// The old leader can't use its copy, or its followers can't reach it.
    Unusable,
    #[serde(other)]
    Unknown,
}

/// The cause for which a replica has left the in-sync replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IsrCause {
    /// The leader reported that the replica did not keep up.
    Slow,
    /// The broker is fenced.
    BrokerGone,
    /// The broker can't use its copy.
    Unusable,
    /// The replica was moved away.
    Moved,
    /// Another leader was elected, and the replica has to catch up with it first.
    #[serde(other)]
    Unknown,
}

/// The partitions of one event: their number, and the names of some.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPartitions {
    pub count: u32,
    /// The first three, and then one of each further topic, so that events can be found by topic. At most
    /// [`EventPartitions::NAMED_MAX`].
    pub first: Vec<(TopicName, PartitionId)>,
}

impl EventPartitions {
    /// The number of partitions that an event names.
    pub const NAMED_MAX: usize = 32;
    /// The number of partitions that an event names even if they are of the same topic.
    const SHOWN_MAX: usize = 3;

    fn one(topic: TopicName, partition: PartitionId) -> Self {
        Self { count: 1, first: vec![(topic, partition)] }
    }

    /// Adds a partition, unless it is named already.
    fn add(&mut self, partition: (TopicName, PartitionId)) {
        if self.first.contains(&partition) {
            return;
        }
        self.count = self.count.saturating_add(1);
        let is_named = self.first.iter().any(|(topic, _)| *topic == partition.0);
        if self.first.len() < Self::SHOWN_MAX || (!is_named && self.first.len() < Self::NAMED_MAX) {
            self.first.push(partition);
        }
    }

    /// Returns whether partitions of the topic are among these. If there are too many topics to name them all, the
    /// response is true for every topic.
    pub fn may_concern(&self, topic: &TopicName) -> bool {
        let names_all = self.first.len() < Self::NAMED_MAX || self.first.len() == self.count as usize;
        !names_all || self.first.iter().any(|(named, _)| named == topic)
    }

    /// Returns whether the partition may be among these. The response is exact while all of them are named.
    fn may_include(&self, topic: &TopicName, partition: PartitionId) -> bool {
        if self.first.len() == self.count as usize {
            self.first.iter().any(|(named, id)| named == topic && *id == partition)
        } else {
            self.may_concern(topic)
        }
    }
}
