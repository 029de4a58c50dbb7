//! The group coordinator: keeps the members of each group, their partitions, and the committed offsets.
//!
//! There are two group protocols, which share the offsets:
//! - In the protocol of KIP-848 the coordinator assigns the partitions. The group has an epoch, which grows with every
//!   change of members, subscriptions or topics. For each epoch there is one target assignment. Members reach it step
//!   by step: a member first gives up the partitions that it must not keep, then gets those that no other member has.
//! - In the classic protocol one of the members assigns the partitions: see `classic`.
//!
//! Share groups are a third kind, with their own state instead of offsets: see `share`. A mirror can give a group
//! its offsets from another cluster: see `mirrored`.
//!
//! A consumer group without members can be joined with either protocol. A group of consumers can change its protocol
//! while it has members: see `migration`.
//!
//! Example of KIP-848: member A is alone in epoch 1 and owns partitions 0 to 3.
//! 1. Member B joins. The group enters epoch 2, with the target A: 0, 1 and B: 2, 3. B gets no partition yet, because A
//!    still owns all of them.
//! 2. A sends a heartbeat, and is told to keep only 0 and 1. It stays in epoch 1.
//! 3. A has stopped reading 2 and 3, and says so with its next heartbeat. It enters epoch 2.
//! 4. B sends a heartbeat and gets 2 and 3.
//!
//! Steps 2 and 4 need not wait for the next heartbeat: see `hold`. In a large group, several joins share step 1: see
//! `batching`.
//!
//! **Invariants**
//! - A partition is given to a member only when no other member owns it or has yet to confirm that it gave it up (P5).
//! - A member can commit an offset only in its current epoch, or in an older one since which it has kept the partition
//!   (T40).
//! - Offsets that are committed within a transaction take effect only when the transaction commits (T37).
//! - A classic group has only classic members. The epoch of a group only grows; in a classic group it is the
//!   generation.
//! - No request creates a group beyond [`GroupConfig::groups_max`]. Requests to existing groups and the replay of a log
//!   are never rejected for that limit.

mod added_partitions;
mod admin;
mod batching;
mod classic;
mod consumer;
mod empty_starts;
mod error;
mod expiry;
mod history;
mod hold;
mod invariants;
mod members;
mod migration;
mod mirrored;
mod offset_store;
mod offsets;
mod progress;
mod reconcile;
mod record;
mod replayed;
mod request;
mod room;
mod shard;
mod share;
mod size;
mod state;
mod subscription;
#[cfg(test)]
mod tests;
mod timers;

pub use classic::{JoinReply, JoinRequest, JoinedMember, LeavingMember, LeftMember, Protocol, SyncReply, SyncRequest};
pub use error::Error;
pub use expiry::IDLE_TIME_MIN;
pub use hold::Hold;
pub use mirrored::{CopiedOffset, MirrorMark, MirrorTarget, MirroredTopic, OffsetsCopy};
pub use request::{
    CommittedOffset, DescribedGroup, DescribedMember, GroupConfig, GroupCounts, GroupKind, GroupProgress, Heartbeat,
    HeartbeatReply, ListedGroup, OffsetCommit, OffsetsInTransaction, OpaqueParts, PartitionProgress, Request, Response,
    Unstable,
};
pub use shard::GroupShard;
pub use share::{OpenSharePartition, ShareRequest, ShareResponse};
pub use subscription::{Subscription, SubscriptionChange};

/// Work that the group coordinator asks its driver to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Tell the operator that these groups were deleted to make room. A shard asks at most once in ten minutes.
    ReportEvictions(Vec<highwater_types::GroupId>),
    /// Tell the operator that partitions of these groups wait for memory. A shard asks at most once a minute.
    ReportUnassigned(Vec<highwater_types::GroupId>),
}
