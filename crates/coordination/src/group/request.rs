//! Requests to the group coordinator, and its responses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use highwater_security::ClientIdentity;
use highwater_types::{
    Generation, GroupId, InstanceId, LeaderEpoch, MemberChange, MemberEpoch, MemberId, MemberStatus, Offset,
    TimestampMs, TopicId, TopicPartition,
};

use super::{
    Error, Hold, JoinReply, JoinRequest, LeavingMember, LeftMember, MirrorTarget, OffsetsCopy, ShareRequest,
    ShareResponse, Subscription, SubscriptionChange, SyncReply, SyncRequest,
};
use crate::ProducerIdentity;
use crate::transaction::ConnectionNumber;

/// Settings that apply to all groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupConfig {
    /// Time without a heartbeat after which a KIP-848 member is removed.
    pub session_timeout: Duration,
    /// Time between two heartbeats of a KIP-848 member.
    pub heartbeat_interval: Duration,
    /// The longest time for which the response to a KIP-848 heartbeat waits for news. Zero: none waits.
    pub heartbeat_hold: Duration,
    /// The most members that one group may have.
    pub members_max: usize,
    /// The size from which the joins and leaves of a group can share an assignment.
    pub batched_members_min: usize,
    /// The most groups that requests may create in one shard. A log may have more.
    pub groups_max: usize,
    /// The most memory to which requests may make the groups of one shard grow, in bytes. A log may have more.
    pub bytes_max: usize,
    /// The most metadata that may be committed with one offset, in bytes.
    pub metadata_bytes_max: usize,
    /// Time for which offsets are kept after the group's last member has left. `None`: until the shard needs room.
    pub offsets_retention: Option<Duration>,
    /// The shortest session timeout that a classic member may ask for.
    pub classic_session_timeout_min: Duration,
    /// The longest session timeout that a classic member may ask for.
    pub classic_session_timeout_max: Duration,
    /// The largest size of one record or batch, in bytes. It limits the metadata and assignments of all members of a
    /// classic group, the subscription of one KIP-848 member, and the offsets of one commit.
    pub classic_bytes_max: usize,
    /// Time that the first member of an empty classic group waits for others to join. Each new member prolongs it.
    /// Zero: the first member does not wait.
    pub classic_initial_delay: Duration,
}

impl GroupConfig {
    /// The time for which a coordinator responds to KIP-848 heartbeats without writing a record.
    ///
    /// A coordinator that is cut off from the controllers does not know that it was replaced. But it can't commit a
    /// record any more, and responses wait for all earlier records. So it prolongs sessions for this time at most (P5).
    ///
    /// **Example** with sessions of 10 s: broker 2 copies the last record of broker 1 at second 100, and then replaces
    /// it. Broker 1 responds until second 101, so a member may keep its partitions until second 111. Broker 2 does
    /// not give them away before then.
    pub fn lease_period(&self) -> Duration {
        self.session_timeout / 10
    }
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            session_timeout: Duration::from_secs(10),
            heartbeat_interval: Duration::from_secs(1),
            heartbeat_hold: Duration::from_millis(250),
            members_max: 10_000,
            batched_members_min: 50,
            groups_max: 50_000,
            bytes_max: 256 << 20,
            metadata_bytes_max: 4096,
            offsets_retention: None,
            classic_session_timeout_min: Duration::from_secs(6),
            classic_session_timeout_max: Duration::from_secs(1800),
            classic_bytes_max: 4 << 20,
            classic_initial_delay: Duration::from_secs(3),
        }
    }
}

/// A heartbeat of a KIP-848 member. Heartbeats also join and leave the group. A field that is `None` has not changed
/// since the last heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    pub group: GroupId,
    pub member: MemberId,
    /// The member's epoch. `FIRST` joins the group, `LEAVE` leaves it, and `LEAVE_STATIC` leaves it temporarily.
    pub epoch: MemberEpoch,
    /// Grows with each heartbeat of the member, so that outdated ones are detected. Zero: the member does not number
    /// its heartbeats.
    pub number: u64,
    pub instance: Option<InstanceId>,
    pub rack: Option<String>,
    pub rebalance_timeout: Option<Duration>,
    pub subscription: SubscriptionChange,
    pub assignor: Option<String>,
    /// The partitions that the member owns at the moment.
    pub owned: Option<BTreeSet<TopicPartition>>,
    pub client_id: String,
    pub client_host: String,
    /// The client, if ACLs decide which topics it may see. Its pattern then matches only those. `None`: the pattern can
    /// match all topics.
    pub viewer: Option<ClientIdentity>,
    pub hold: Hold,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatReply {
    pub member: MemberId,
    pub epoch: MemberEpoch,
    pub heartbeat_interval: Duration,
    pub session_timeout: Duration,
    /// The partitions that the member may keep or has been given. The member gives up all others, and confirms that
    /// with its next heartbeat. `None`: unchanged.
    pub assignment: Option<BTreeSet<TopicPartition>>,
    /// The time from the heartbeat's arrival for which this reply may wait for [`Request::AwaitNews`].
    pub hold: Duration,
}

/// An offset to commit for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetCommit {
    pub partition: TopicPartition,
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub metadata: String,
}

/// An offset that was committed for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub metadata: String,
    /// The time of the commit.
    pub at: TimestampMs,
}

/// Marks a commit as part of a producer's transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetsInTransaction {
    pub producer: ProducerIdentity,
    /// The Kafka connection of a producer that keeps its epoch, by which a late request is recognized.
    pub connection: Option<ConnectionNumber>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    Heartbeat(Heartbeat),
    /// Waits until a heartbeat would change the partitions of a member whose reply is held. Changes nothing.
    AwaitNews {
        group: GroupId,
        member: MemberId,
    },
    Join(JoinRequest),
    Sync(SyncRequest),
    ClassicHeartbeat {
        group: GroupId,
        member: MemberId,
        generation: Generation,
        instance: Option<InstanceId>,
    },
    Leave {
        group: GroupId,
        members: Vec<LeavingMember>,
    },
    CommitOffsets {
        group: GroupId,
        /// The member that commits, with its epoch, or with its generation in a classic group. `None`: the sender is
        /// not a member. That is allowed while the group has no members, and within a transaction.
        member: Option<(MemberId, MemberEpoch)>,
        instance: Option<InstanceId>,
        offsets: Vec<OffsetCommit>,
        transaction: Option<OffsetsInTransaction>,
    },
    FetchOffsets {
        group: GroupId,
        /// `None`: all partitions that have an offset.
        partitions: Option<Vec<TopicPartition>>,
        /// Do not return an offset that an open transaction may still change.
        require_stable: bool,
        /// The member that asks, fenced by its epoch as for a commit. `None`: the sender is not a member.
        member: Option<(MemberId, MemberEpoch)>,
    },
    /// Reports that these partitions are empty, with their log ends. The group begins there if it has no other start.
    NoteEmptyStarts(GroupId, BTreeMap<TopicPartition, Offset>),
    DeleteOffsets {
        group: GroupId,
        partitions: Vec<TopicPartition>,
    },
    /// Deletes those of the offsets that still have these values.
    DeleteUnchangedOffsets(GroupId, BTreeMap<TopicPartition, Offset>),
    ListGroups,
    CountGroups,
    /// Asks for the lowest offset that a queue has not finished, in each partition of these topics that a queue reads.
    FindQueueStarts {
        topics: BTreeSet<TopicId>,
        /// The topics that are mirrored and not promoted. A queue that has not moved here needs none of their records.
        mirrored: BTreeSet<TopicId>,
    },
    /// Asks for the progress of a group, or of all consumer groups if it is `None`.
    DescribeProgress(Option<GroupId>),
    /// Asks for the progress of all consumer groups with members, and of the most recently used ones without. The
    /// latter have a total [weight](GroupProgress::weight) of `idle_weight_max` at most.
    SampleProgress {
        idle_weight_max: usize,
    },
    DescribeGroup(GroupId),
    DeleteGroup(GroupId),
    Share(GroupId, ShareRequest),
    DescribeMirrorTarget(GroupId),
    CopyOffsets(GroupId, OffsetsCopy),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Heartbeat(HeartbeatReply),
    /// The end of a wait for news. `true`: the member has news. `false`: a later request for it waits instead.
    News(bool),
    Joined(JoinReply),
    /// The classic member has to join again with this id (KIP-394).
    MemberIdRequired(MemberId),
    Synced(SyncReply),
    /// The heartbeat of a classic member is accepted.
    Alive,
    Left(Vec<LeftMember>),
    /// One result for each partition, in the order of the request.
    Committed(Vec<(TopicPartition, Result<(), Error>)>),
    /// The offset of each partition. `None`: no offset is committed. `Err`: an open transaction may still change it.
    Offsets {
        found: Vec<(TopicPartition, Result<Option<CommittedOffset>, Unstable>)>,
        /// Partitions that were added to their topics after the group had begun to read them.
        added_later: BTreeSet<TopicPartition>,
        /// The offsets at which earlier members began in the requested partitions that were empty.
        empty_starts: BTreeMap<TopicPartition, Offset>,
        /// The named partitions for which [`Request::NoteEmptyStarts`] would store a start.
        without_start: BTreeSet<TopicPartition>,
    },
    Noted,
    Deleted,
    Groups(Vec<ListedGroup>),
    Counted(GroupCounts),
    QueueStarts(BTreeMap<TopicPartition, Offset>),
    Progress(Vec<GroupProgress>),
    /// The sampled groups, and the number of those that were left out.
    Sample(Vec<GroupProgress>, usize),
    Group(DescribedGroup),
    Share(ShareResponse),
    MirrorTarget(MirrorTarget),
    Copied,
}

/// The offset may still change, because it is part of an open transaction (KIP-447).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unstable;

/// Numbers of groups and members in a shard, for metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupCounts {
    pub by_state: BTreeMap<&'static str, u64>,
    pub members: u64,
    /// The sum of all groups' epochs and generations. It grows with every rebalance.
    pub epochs: u64,
}

impl GroupCounts {
    pub(super) fn add(&mut self, state: &'static str, members: usize, epoch: i32) {
        *self.by_state.entry(state).or_default() += 1;
        self.members += members as u64;
        self.epochs += u64::try_from(epoch).unwrap_or(0);
    }
}

/// The progress of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupProgress {
    pub group: GroupId,
    /// The same as [`ListedGroup::state`].
    pub state: &'static str,
    pub members: BTreeMap<MemberId, MemberStatus>,
    /// One entry for each partition that the group reads.
    pub partitions: Vec<(TopicPartition, PartitionProgress)>,
    /// The newest changes of the members, the oldest first.
    pub changes: Vec<MemberChange>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionProgress {
    /// `None`: no offset is committed, so a member starts where its configuration says.
    pub committed: Option<CommittedOffset>,
    /// The member that owns the partition.
    pub member: Option<MemberId>,
    /// True if a member subscribes to the topic. `None`: there are no members, or their subscriptions can't be decoded.
    pub is_subscribed: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedGroup {
    pub group: GroupId,
    pub kind: GroupKind,
    /// `Empty`, `Reconciling` or `Stable`. A classic group is `Empty`, `PreparingRebalance`, `CompletingRebalance` or
    /// `Stable`.
    pub state: &'static str,
    /// `consumer` for a KIP-848 group, and `share` for a share group. Members of a classic group choose it. Empty if
    /// the group consists only of offsets.
    pub protocol_type: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupKind {
    /// The protocol of KIP-848.
    Consumer,
    Classic,
    /// A queue (KIP-932).
    Share,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedGroup {
    pub listed: ListedGroup,
    /// The epoch of the group, or the generation of a classic one.
    pub epoch: i32,
    /// The assignor, or the protocol that the members of a classic group have chosen.
    pub assignor: String,
    pub members: Vec<DescribedMember>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedMember {
    pub member: MemberId,
    pub instance: Option<InstanceId>,
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub epoch: MemberEpoch,
    pub subscription: Subscription,
    pub assignment: BTreeSet<TopicPartition>,
    /// The partitions that the member will own when the rebalance is complete.
    pub target: BTreeSet<TopicPartition>,
    /// Only set for classic members. Their subscription and assignment are decoded from it where that is possible.
    pub opaque: Option<OpaqueParts>,
}

/// The bytes that a classic member and the leader of its group exchange through the coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpaqueParts {
    /// The bytes that the member has sent to the leader.
    pub metadata: Bytes,
    /// The bytes that the leader has sent to the member.
    pub assignment: Bytes,
}
