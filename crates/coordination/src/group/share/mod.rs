//! Share groups (KIP-932), which users know as queues: their members, and the stored state of their partitions.
//!
//! Members join and leave by heartbeats, and have the same records and timers as those of KIP-848. Nothing is revoked,
//! because the leaders' locks protect the records. A share group does not expire.
//!
//! **Invariants**
//! - A group is a share group from its creation to its deletion, or never.
//! - The state of a partition has at most one *owner*: the leader that has opened it last. Only the owner's saves are
//!   stored, each once and in their order. A reset removes the owner.

mod members;
mod partitions;
mod stored;
#[cfg(test)]
mod tests;
mod topic_names;

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::share::{QueueStatus, ShareConfig};
use highwater_types::{GroupId, LeaderEpoch, MemberEpoch, MemberId, Offset, TopicId, TopicPartition};

use self::partitions::SharePartitions;
pub(super) use self::stored::{ShareRecord, StoredSharePartition};
use super::replayed::ReplayedGroups;
use super::shard::GroupShard;
use super::state::Group;
use super::{Error, Heartbeat, HeartbeatReply, OffsetsCopy, Request};
use crate::share::{Save, StoredWindow, WindowUsage};
use crate::{CoordinatorRecord, Now};

/// A request about one share group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShareRequest {
    ListMembers,
    /// `config` has the group's session timeout and heartbeat interval.
    Heartbeat {
        heartbeat: Box<Heartbeat>,
        config: Box<ShareConfig>,
    },
    Open(OpenSharePartition),
    Save {
        partition: TopicPartition,
        token: u64,
        save: Save,
    },
    /// Sets start offsets, and creates the group if it does not exist. Fails if it has members.
    ResetOffsets(Vec<(TopicPartition, Offset)>),
    /// Deletes the state of these topics. Fails if the group has members.
    DeleteOffsets(Vec<TopicId>),
    Describe {
        config: Box<ShareConfig>,
        /// The log start offsets, as far as they are known.
        log_starts: BTreeMap<TopicPartition, Offset>,
    },
}

/// Makes a leader the owner of a partition's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenSharePartition {
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    /// The controllers have confirmed that `leader_epoch` is the current one. It can be below the stored one then,
    /// after the metadata was restored from a backup.
    pub is_epoch_confirmed: bool,
    /// A random number, which the owner states in its saves.
    pub token: u64,
    /// The start offset if the partition has no state yet.
    pub start_offset: Offset,
    /// The start offset instead, if the partition was added after the group had begun to read its topic.
    pub log_start: Offset,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShareResponse {
    Heartbeat(HeartbeatReply),
    Members(Vec<MemberId>),
    /// The total of `usage` is that of the coordinator's shard.
    Opened {
        window: StoredWindow,
        usage: WindowUsage,
    },
    Saved {
        usage: WindowUsage,
    },
    /// One result for each partition, in the order of the request.
    Reset(Vec<(TopicPartition, Result<(), Error>)>),
    Deleted,
    /// Each partition that has a start offset, with the token of its owner.
    Described {
        members: Vec<MemberId>,
        partitions: BTreeMap<TopicPartition, (Option<u64>, QueueStatus)>,
        /// The entries of `partitions` that have no stored state yet, and begin at their start because they were added
        /// later.
        without_state: BTreeSet<TopicPartition>,
    },
}

impl ShareRequest {
    pub(super) fn may_create_group(&self) -> bool {
        match self {
            Self::Heartbeat { heartbeat, .. } => heartbeat.epoch == MemberEpoch::FIRST,
            Self::ResetOffsets(_) => true,
            Self::ListMembers | Self::Open(_) | Self::Save { .. } | Self::DeleteOffsets(_) | Self::Describe { .. } => {
                false
            }
        }
    }
}

type Handled = Result<(ShareResponse, Vec<CoordinatorRecord>), Error>;

impl GroupShard {
    /// Rejects a request about a consumer group if its id is that of a share group, and the other way round.
    pub(super) fn check_group_type(&self, request: &Request) -> Result<(), Error> {
        let is_share = |id: &GroupId| self.groups.get(id).is_some_and(|entry| entry.group.is_share);
        let group = match request {
            Request::Share(id, _) | Request::CopyOffsets(id, OffsetsCopy { is_queue: true, .. }) => {
                let exists = self.groups.contains_key(id) || self.classic.contains_key(id);
                return if exists && !is_share(id) { Err(Error::NotShareGroup(id.clone())) } else { Ok(()) };
            }
            // Clients of the classic protocol end with a clear message at this error, as with Kafka.
            Request::Join(join) if is_share(&join.group) => return Err(Error::JoinsShareGroup(join.group.clone())),
            Request::Heartbeat(heartbeat) => &heartbeat.group,
            Request::Sync(sync) => &sync.group,
            Request::ClassicHeartbeat { group, .. }
            | Request::Leave { group, .. }
            | Request::CommitOffsets { group, .. }
            | Request::CopyOffsets(group, _)
            | Request::NoteEmptyStarts(group, _)
            | Request::DeleteUnchangedOffsets(group, _)
            | Request::DeleteOffsets { group, .. } => group,
            Request::Join(_)
            | Request::AwaitNews { .. }
            | Request::FetchOffsets { .. }
            | Request::ListGroups
            | Request::CountGroups
            | Request::FindQueueStarts { .. }
            | Request::DescribeProgress(_)
            | Request::SampleProgress { .. }
            | Request::DescribeGroup(_)
            | Request::DescribeMirrorTarget(_)
            | Request::DeleteGroup(_) => return Ok(()),
        };
        if is_share(group) { Err(Error::IsShareGroup(group.clone())) } else { Ok(()) }
    }

    pub(super) fn share_partitions(&self) -> SharePartitions<'_> {
        SharePartitions::new(&self.groups, &self.topics)
    }

    /// Handles a request that has passed [`check_group_type`](Self::check_group_type).
    pub(super) fn handle_share(&mut self, now: Now, id: &GroupId, request: ShareRequest) -> Handled {
        match request {
            ShareRequest::Heartbeat { heartbeat, config } => self.share_heartbeat(now, &heartbeat, &config),
            ShareRequest::ListMembers => {
                Ok((ShareResponse::Members(self.groups.find(id)?.group.members.keys().cloned().collect()), Vec::new()))
            }
            ShareRequest::Open(open) => self.share_partitions().open(id, open),
            ShareRequest::Save { partition, token, save } => self.share_partitions().save(id, partition, token, save),
            ShareRequest::ResetOffsets(offsets) => {
                let marks = self.moved_marks(id, offsets.iter().map(|(tp, _)| *tp));
                self.share_partitions()
                    .reset_offsets(id, offsets)
                    .map(|(response, records)| (response, [records, marks].concat()))
            }
            ShareRequest::DeleteOffsets(topics) => self.share_partitions().delete_offsets(id, &topics),
            ShareRequest::Describe { config, log_starts } => {
                Ok((self.share_partitions().describe(now, id, &config, &log_starts)?, Vec::new()))
            }
        }
    }
}

impl ReplayedGroups {
    /// Returns the group as it is, and as a share group. They differ only if it does not exist yet.
    fn share_group(&self, id: &GroupId) -> (Group, Group) {
        let before = self.copy_of(id);
        (before.clone(), Group { is_share: true, ..before })
    }
}
