//! Requests of classic members, and the responses to them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use highwater_types::{Generation, GroupId, InstanceId, MemberId};

use super::super::Error;

/// A way of assigning partitions that a member supports, such as `range`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Protocol {
    pub name: String,
    /// Bytes for the leader, which the coordinator does not look into.
    pub metadata: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRequest {
    pub group: GroupId,
    /// `None`: the member does not have an id yet.
    pub member: Option<MemberId>,
    /// The id that the member gets if it has none.
    pub fresh: MemberId,
    /// Only set for static members.
    pub instance: Option<InstanceId>,
    pub session_timeout: Duration,
    /// Zero: the session timeout is used instead.
    pub rebalance_timeout: Duration,
    pub protocol_type: String,
    /// The protocols that the member supports, in order of preference.
    pub protocols: Vec<Protocol>,
    /// A member without an id gets one first, and has to join again with it (KIP-394).
    pub require_known_member: bool,
    pub client_id: String,
    pub client_host: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinReply {
    pub generation: Generation,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: MemberId,
    pub member: MemberId,
    /// The current assignment stays valid, so the leader does not have to send a new one (KIP-814).
    pub skip_assignment: bool,
    /// All members of the generation. Empty for members that are not the leader.
    pub members: Vec<JoinedMember>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedMember {
    pub member: MemberId,
    pub instance: Option<InstanceId>,
    pub metadata: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncRequest {
    pub group: GroupId,
    pub member: MemberId,
    pub generation: Generation,
    pub instance: Option<InstanceId>,
    /// Checked against the group's protocol type if it is set.
    pub protocol_type: Option<String>,
    /// Checked against the group's protocol if it is set.
    pub protocol: Option<String>,
    /// The assignment of each member. Only the leader sends them.
    pub assignments: BTreeMap<MemberId, Bytes>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncReply {
    pub protocol_type: String,
    pub protocol: String,
    pub assignment: Bytes,
}

/// A member that is to leave, named by its member id, its instance id, or both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeavingMember {
    pub member: Option<MemberId>,
    pub instance: Option<InstanceId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftMember {
    pub asked: LeavingMember,
    pub result: Result<(), Error>,
}
