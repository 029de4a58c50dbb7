//! The reasons for which the group coordinator rejects requests.

use std::time::Duration;

use highwater_types::{
    ErrorCode, Generation, GroupId, InstanceId, LeaderEpoch, MemberEpoch, MemberId, Offset, TopicId, TopicPartition,
};

/// The reason why a request is rejected. A rejected request changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the group {0:?} does not exist")]
    UnknownGroup(GroupId),
    #[error("{member:?} is not a member of group {group:?}, or no longer one: join the group again")]
    UnknownMember { group: GroupId, member: MemberId },
    #[error(
        "member {member:?} of group {group:?} is fenced: it has sent epoch {found} and is in epoch {current}, or \
         names a partition of another member; release all partitions and rejoin"
    )]
    FencedEpoch { group: GroupId, member: MemberId, current: MemberEpoch, found: MemberEpoch },
    #[error(
        "member {member:?} of group {group:?} is in epoch {current}, and {found} is outdated: \
         send a heartbeat, then try again"
    )]
    StaleEpoch { group: GroupId, member: MemberId, current: MemberEpoch, found: MemberEpoch },
    #[error("instance {instance:?} of group {group:?} belongs to another member now")]
    FencedInstance { group: GroupId, instance: InstanceId },
    #[error(
        "instance {instance:?} of group {group:?} belongs to a live member: it is free when that member leaves, \
         or {session:?} after its last heartbeat"
    )]
    UnreleasedInstance { group: GroupId, instance: InstanceId, session: Duration },
    #[error("unknown assignor {0:?}: use uniform or range")]
    UnsupportedAssignor(String),
    #[error("group {group:?} already has the maximum of {max} members")]
    GroupFull { group: GroupId, max: usize },
    #[error(
        "the group {group:?} can't be created: its coordinator has {found} groups, and \
         limits.groups_per_coordinator_max allows {max}; delete groups that are not used, or raise that setting"
    )]
    TooManyGroups { group: GroupId, found: usize, max: usize },
    #[error("the topic pattern {pattern:?} is not valid: {problem}")]
    InvalidPattern { pattern: String, problem: String },
    #[error("a new member must state its subscription")]
    MissingSubscription,
    #[error("group {0:?} has members: stop them first")]
    NonEmpty(GroupId),
    #[error("members of group {0:?} are subscribed to a topic whose offsets should be deleted: stop them first")]
    SubscribedToTopic(GroupId),
    #[error("the metadata of an offset has {length} bytes, and at most {max} are allowed")]
    MetadataTooLarge { length: usize, max: usize },
    #[error("the coordinator does not know a topic with id {0}: it was deleted, or is too new")]
    UnknownTopic(TopicId),
    #[error("the coordinator does not know partition {0}: it does not exist, or is too new")]
    UnknownPartition(TopicPartition),
    #[error("{0} is not a valid member epoch for a heartbeat")]
    InvalidEpoch(MemberEpoch),
    #[error("heartbeat {found} of member {member:?} of group {group:?} is outdated: it arrived after heartbeat {seen}")]
    OutdatedHeartbeat { group: GroupId, member: MemberId, seen: u64, found: u64 },
    #[error("group {0:?} has members of the other group protocol, which this member can't join: stop them first")]
    IncompatibleMembers(GroupId),
    #[error(
        "the protocol type or the protocols do not match those of the other members of group {0:?}, or are missing"
    )]
    InconsistentProtocol(GroupId),
    #[error("the member offers the assignors {offered}, but the members of group {group:?} share only {shared}")]
    NoCommonAssignor { group: GroupId, offered: String, shared: String },
    #[error("group {group:?} is in generation {current}, not {found}: join again")]
    IllegalGeneration { group: GroupId, current: Generation, found: Generation },
    #[error("group {0:?} is rebalancing: join again")]
    RebalanceInProgress(GroupId),
    #[error(
        "the session timeout of {found:?} is not allowed: it must be between {min:?} and {max:?} \
         (broker.group_classic_session_timeout_min_ms and broker.group_classic_session_timeout_max_ms)"
    )]
    InvalidSessionTimeout { min: Duration, max: Duration, found: Duration },
    #[error("the request needs a record or batch of {found} bytes for group {group:?}, and at most {max} are allowed")]
    TooLarge { group: GroupId, found: usize, max: usize },
    #[error("no member of group {group:?} has the instance {instance:?}")]
    UnknownInstance { group: GroupId, instance: InstanceId },
    #[error("a request to leave must state the member id, the instance id, or both")]
    UnnamedMember,
    #[error("{0:?} is a consumer group, and not a share group (queue): use another group id")]
    NotShareGroup(GroupId),
    #[error("{0:?} is a share group (queue), and not a consumer group: use another group id")]
    IsShareGroup(GroupId),
    #[error("{0:?} is a share group (queue), which consumers can't join: use another group id")]
    JoinsShareGroup(GroupId),
    #[error("a member of a share group can't state {0}")]
    NotForShareGroups(&'static str),
    #[error("the start offset can't be {0}")]
    NegativeOffset(Offset),
    #[error("the leader of {partition} in epoch {found} was replaced by that of epoch {current}")]
    ReplacedLeader { partition: TopicPartition, found: LeaderEpoch, current: LeaderEpoch },
    #[error("the state of queue {group:?} in {partition} was reset, deleted, or opened by another leader")]
    NotShareOwner { group: GroupId, partition: TopicPartition },
    #[error("the offsets for group {0:?} may be late ones of an earlier transaction: send them again")]
    PossiblyLate(GroupId),
}

impl Error {
    /// Returns the error code that clients get.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownGroup(_) | Self::NotShareGroup(_) | Self::IsShareGroup(_) => ErrorCode::GroupIdNotFound,
            Self::UnknownMember { .. } | Self::UnknownInstance { .. } | Self::UnnamedMember => {
                ErrorCode::UnknownMemberId
            }
            Self::FencedEpoch { .. } => ErrorCode::FencedMemberEpoch,
            Self::StaleEpoch { .. } => ErrorCode::StaleMemberEpoch,
            Self::OutdatedHeartbeat { .. } => ErrorCode::Conflict,
            Self::FencedInstance { .. } => ErrorCode::FencedInstanceId,
            Self::UnreleasedInstance { .. } => ErrorCode::UnreleasedInstanceId,
            Self::UnsupportedAssignor(_) => ErrorCode::UnsupportedAssignor,
            Self::GroupFull { .. } => ErrorCode::GroupMaxSizeReached,
            Self::TooManyGroups { .. } => ErrorCode::CoordinatorFull,
            Self::InvalidPattern { .. } => ErrorCode::InvalidRegularExpression,
            Self::MissingSubscription
            | Self::InvalidEpoch(_)
            | Self::NotForShareGroups(_)
            | Self::NegativeOffset(_) => ErrorCode::InvalidRequest,
            Self::ReplacedLeader { .. } | Self::NotShareOwner { .. } => ErrorCode::FencedLeaderEpoch,
            Self::UnknownTopic(_) => ErrorCode::UnknownTopicId,
            Self::UnknownPartition(_) => ErrorCode::UnknownPartition,
            Self::IncompatibleMembers(_)
            | Self::InconsistentProtocol(_)
            | Self::NoCommonAssignor { .. }
            | Self::JoinsShareGroup(_) => ErrorCode::InconsistentGroupProtocol,
            Self::IllegalGeneration { .. } => ErrorCode::IllegalGeneration,
            Self::RebalanceInProgress(_) => ErrorCode::RebalanceInProgress,
            Self::TooLarge { .. } => ErrorCode::RecordTooLarge,
            Self::InvalidSessionTimeout { .. } => ErrorCode::InvalidSessionTimeout,
            // All Kafka clients retry TxnOffsetCommit after this error.
            Self::PossiblyLate(_) => ErrorCode::CoordinatorLoadInProgress,
            Self::NonEmpty(_) => ErrorCode::NonEmptyGroup,
            Self::SubscribedToTopic(_) => ErrorCode::GroupSubscribedToTopic,
            Self::MetadataTooLarge { .. } => ErrorCode::OffsetMetadataTooLarge,
        }
    }
}
