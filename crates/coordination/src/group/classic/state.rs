//! The state of a classic group: the part that is in its record, and the part that a failover loses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_types::{Generation, GroupId, InstanceId, MemberId, TopicId, words};

use super::super::Error;
use super::{JoinReply, JoinRequest, JoinedMember, Protocol, SyncReply};
use crate::RequestId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in super::super) struct ClassicMember {
    pub instance: Option<InstanceId>,
    pub client_id: String,
    pub client_host: String,
    pub session_timeout: Duration,
    pub rebalance_timeout: Duration,
    /// The protocols that the member supports, in order of preference.
    pub protocols: Vec<Protocol>,
    /// The member's assignment in this generation. Empty until the leader has assigned.
    pub assignment: Bytes,
}

impl ClassicMember {
    pub(super) fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|other| other.name == protocol)
    }

    /// The approximate size of the member in the group's record, in bytes.
    fn bytes(&self) -> usize {
        let protocols: usize =
            self.protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len()).sum();
        protocols + self.client_id.len() + self.client_host.len() + self.assignment.len()
    }

    pub(super) fn metadata(&self, protocol: &str) -> Bytes {
        self.protocols
            .iter()
            .find(|other| other.name == protocol)
            .map(|protocol| protocol.metadata.clone())
            .unwrap_or_default()
    }
}

/// The state that a classic group's record has. The generation is not part of it: it is the group's epoch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in super::super) struct StoredClassicGroup {
    pub protocol_type: String,
    /// The protocol that the members have chosen. Empty if there are no members.
    pub protocol: String,
    pub leader: Option<MemberId>,
    /// Whether the leader has assigned in this generation.
    pub is_assigned: bool,
    /// The group was a KIP-848 group until this generation, so its members have to join again.
    pub must_rejoin: bool,
    pub members: BTreeMap<MemberId, Arc<ClassicMember>>,
}

/// The phase of a classic group. The [module](super) explains them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RebalancePhase {
    Empty,
    /// Members have to join, or to join again.
    Preparing {
        /// Set if the group was empty: more members will probably join soon.
        initial_delay: Option<InitialDelay>,
    },
    /// The leader has to send the assignments.
    Completing,
    /// Every member has its assignment.
    Stable,
}

/// The time during which an empty group waits for its first members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InitialDelay {
    /// The wait is not prolonged beyond this time (as `Now::elapsed`).
    pub until: Duration,
    /// Whether a member has joined since the wait was last prolonged.
    pub has_grown: bool,
}

/// A request of a member that gets its response later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitingRequest {
    Join(RequestId),
    Sync(RequestId),
}

impl WaitingRequest {
    pub(super) const fn request_id(self) -> RequestId {
        match self {
            Self::Join(request_id) | Self::Sync(request_id) => request_id,
        }
    }
}

/// A classic group in memory. It exists while the group has members or promised member ids. In every phase but
/// `Preparing` it agrees with the group's record.
#[derive(Debug, Clone)]
pub(in super::super) struct ClassicGroup {
    pub(super) generation: i32,
    pub(super) phase: RebalancePhase,
    pub(super) protocol_type: String,
    pub(super) protocol: String,
    pub(super) leader: Option<MemberId>,
    pub(super) members: BTreeMap<MemberId, Arc<ClassicMember>>,
    /// The request of each member that waits for its response.
    pub(super) waiting_requests: BTreeMap<MemberId, WaitingRequest>,
    /// Members that have joined but are not in any generation yet.
    pub(super) new_members: BTreeSet<MemberId>,
    /// Members of this generation that have not fetched their assignments yet.
    pub(super) unsynced: BTreeSet<MemberId>,
    /// Member ids that were given to clients, and which nobody has joined with yet (KIP-394).
    pub(super) promised_ids: BTreeSet<MemberId>,
    /// See [`StoredClassicGroup::must_rejoin`].
    pub(super) must_rejoin: bool,
    /// When this coordinator learned of the current assignment (as `Now::elapsed`): from the leader or from the log.
    pub(super) assignment_known_since: Duration,
    /// The topics that were created again during this generation. Members may have positions in their predecessors.
    pub(in super::super) replaced_topics: BTreeSet<TopicId>,
}

impl ClassicGroup {
    /// Returns the group as its record has it, in the given generation. `None`: there is no such record.
    pub(in super::super) fn new(generation: i32, stored: Option<&StoredClassicGroup>) -> Self {
        let stored = stored.cloned().unwrap_or_default();
        let phase = if stored.members.is_empty() {
            RebalancePhase::Empty
        } else if stored.is_assigned {
            RebalancePhase::Stable
        } else {
            RebalancePhase::Completing
        };
        // A static member may have been absent when the generation began, so its sync is not waited for.
        let expected = stored
            .members
            .iter()
            .filter(|(_, member)| phase == RebalancePhase::Completing && member.instance.is_none());
        Self {
            generation,
            phase,
            unsynced: expected.map(|(id, _)| id.clone()).collect(),
            protocol_type: stored.protocol_type,
            protocol: stored.protocol,
            leader: stored.leader,
            members: stored.members,
            waiting_requests: BTreeMap::new(),
            new_members: BTreeSet::new(),
            promised_ids: BTreeSet::new(),
            must_rejoin: stored.must_rejoin,
            assignment_known_since: Duration::ZERO,
            replaced_topics: BTreeSet::new(),
        }
    }

    pub(in super::super) fn to_stored(&self) -> StoredClassicGroup {
        StoredClassicGroup {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            is_assigned: self.phase == RebalancePhase::Stable,
            must_rejoin: self.must_rejoin,
            members: self.members.clone(),
        }
    }

    /// Returns whether there is nothing to keep in memory, because the group has neither members nor promised member
    /// ids.
    pub(in super::super) fn is_idle(&self) -> bool {
        self.members.is_empty() && self.promised_ids.is_empty()
    }

    pub(in super::super) fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    pub(in super::super) fn is_stable(&self) -> bool {
        self.phase == RebalancePhase::Stable
    }

    pub(in super::super) fn assignment_known_since(&self) -> Duration {
        self.assignment_known_since
    }

    pub(in super::super) fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    pub(in super::super) fn all_members(&self) -> &BTreeMap<MemberId, Arc<ClassicMember>> {
        &self.members
    }

    pub(in super::super) fn promised_member_ids(&self) -> impl Iterator<Item = &MemberId> {
        self.promised_ids.iter()
    }

    pub(in super::super) fn state(&self) -> &'static str {
        match self.phase {
            RebalancePhase::Empty => "Empty",
            RebalancePhase::Preparing { .. } => "PreparingRebalance",
            RebalancePhase::Completing => "CompletingRebalance",
            RebalancePhase::Stable => "Stable",
        }
    }

    /// Returns whether a join request of the member is waiting.
    pub(super) fn is_joining(&self, member: &MemberId) -> bool {
        matches!(self.waiting_requests.get(member), Some(WaitingRequest::Join(_)))
    }

    /// Returns the id of the member that has this instance id.
    pub(in super::super) fn member_of_instance(&self, instance: &InstanceId) -> Option<&MemberId> {
        self.members.iter().find(|(_, member)| member.instance.as_ref() == Some(instance)).map(|(id, _)| id)
    }

    /// Checks that the group has this member. If an instance id is stated, it must belong to the member.
    pub(in super::super) fn check_member(
        &self,
        id: &GroupId,
        member: &MemberId,
        instance: Option<&InstanceId>,
    ) -> Result<(), Error> {
        let unknown = || Error::UnknownMember { group: id.clone(), member: member.clone() };
        if let Some(instance) = instance {
            let known = self.member_of_instance(instance).ok_or_else(unknown)?;
            if known != member {
                return Err(Error::FencedInstance { group: id.clone(), instance: instance.clone() });
            }
        }
        if self.members.contains_key(member) { Ok(()) } else { Err(unknown()) }
    }

    /// Checks that the group has this member, and that the member is in the current generation.
    pub(in super::super) fn check_generation(
        &self,
        id: &GroupId,
        member: &MemberId,
        instance: Option<&InstanceId>,
        found: Generation,
    ) -> Result<(), Error> {
        self.check_member(id, member, instance)?;
        let current = Generation::new(self.generation);
        if found == current {
            return Ok(());
        }
        Err(Error::IllegalGeneration { group: id.clone(), current, found })
    }

    /// Checks whether the member may commit offsets (T40). `None`: the sender is not a member.
    pub(in super::super) fn check_commit(
        &self,
        id: &GroupId,
        member: Option<&(MemberId, Generation)>,
        instance: Option<&InstanceId>,
        is_transaction: bool,
    ) -> Result<(), Error> {
        match member {
            Some((member, generation)) => self.check_generation(id, member, instance, *generation)?,
            // The offsets of a transaction are accepted without group metadata (KIP-447).
            None if is_transaction && instance.is_none() => {}
            None => return Err(Error::NonEmpty(id.clone())),
        }
        // The member has joined the new generation, and does not know its partitions yet.
        if self.phase == RebalancePhase::Completing && !is_transaction {
            return Err(Error::RebalanceInProgress(id.clone()));
        }
        Ok(())
    }

    /// Checks that the sender of a join request fits into the group. It must have the same protocol type as all
    /// other members, and a protocol that all of them support. `itself` is its current member id, if it has one.
    pub(super) fn check_protocols(&self, request: &JoinRequest, itself: Option<&MemberId>) -> Result<(), Error> {
        let others = || self.members.iter().filter(|(id, _)| Some(*id) != itself).map(|(_, member)| member);
        let is_shared = |protocol: &&Protocol| others().all(|other| other.supports(&protocol.name));
        let is_same_type = others().next().is_none() || self.protocol_type == request.protocol_type;
        if !is_same_type || request.protocol_type.is_empty() || request.protocols.is_empty() {
            return Err(Error::InconsistentProtocol(request.group.clone()));
        }
        if request.protocols.iter().any(|protocol| is_shared(&protocol)) {
            return Ok(());
        }
        let shared = others().take(1).flat_map(|other| &other.protocols).filter(is_shared);
        Err(Error::NoCommonAssignor {
            group: request.group.clone(),
            offered: quote_names(&request.protocols),
            shared: quote_names(shared),
        })
    }

    /// The approximate size of the group's record without the member `except`, in bytes. Leaves out the assignments if
    /// they are about to be replaced.
    pub(super) fn bytes(&self, except: Option<&MemberId>, with_assignments: bool) -> usize {
        let kept = self.members.iter().filter(|(id, _)| Some(*id) != except);
        kept.map(|(_, it)| it.bytes() - if with_assignments { 0 } else { it.assignment.len() }).sum()
    }

    /// Returns the protocol that most members prefer, among those that all members support. If several are equally
    /// popular, the first by name wins.
    pub(in super::super) fn elect_protocol(&self) -> String {
        let is_shared = |name: &str| self.members.values().all(|member| member.supports(name));
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            if let Some(best) = member.protocols.iter().find(|protocol| is_shared(&protocol.name)) {
                *votes.entry(&best.name).or_default() += 1;
            }
        }
        let most = votes.into_iter().rev().max_by_key(|(_, count)| *count);
        most.map(|(name, _)| name.to_owned()).unwrap_or_default()
    }

    /// Returns the longest rebalance timeout of all members.
    pub(super) fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.rebalance_timeout).max().unwrap_or_default()
    }

    /// Returns the response to a member's join. Only the leader gets the list of members.
    pub(super) fn join_response(&self, member: &MemberId, skip_assignment: bool) -> JoinReply {
        let leader = self.leader.clone().unwrap_or_else(|| member.clone());
        let leads = leader == *member;
        let one = |(id, it): (&MemberId, &Arc<ClassicMember>)| JoinedMember {
            member: id.clone(),
            instance: it.instance.clone(),
            metadata: it.metadata(&self.protocol),
        };
        JoinReply {
            generation: Generation::new(self.generation),
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader,
            member: member.clone(),
            skip_assignment: skip_assignment && leads,
            members: if leads { self.members.iter().map(one).collect() } else { Vec::new() },
        }
    }

    pub(super) fn sync_response(&self, member: &MemberId) -> SyncReply {
        SyncReply {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            assignment: self.members.get(member).map(|member| member.assignment.clone()).unwrap_or_default(),
        }
    }
}

/// Lists the first protocols for a message. Clients choose their number and their names, so both are limited.
fn quote_names<'a>(protocols: impl IntoIterator<Item = &'a Protocol>) -> String {
    words::join(protocols.into_iter().take(4).map(|protocol| format!("`{:.40}`", protocol.name)))
}
