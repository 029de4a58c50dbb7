//! Responds to classic members in a KIP-848 group. The coordinator translates their requests into steps towards the
//! target assignment.

use std::collections::BTreeSet;
use std::sync::Arc;

use highwater_types::{Generation, GroupId, InstanceId, MemberChangeKind, MemberEpoch, MemberId, TopicPartition};

use super::super::classic::{LeavingMember, LeftMember};
use super::super::shard::GroupShard;
use super::super::state::{ClassicMemberSettings, Group, Member};
use super::super::subscription::CompiledSubscription;
use super::super::timers::Timer;
use super::super::{Error, JoinReply, JoinRequest, Request, Response, SyncReply, SyncRequest, record};
use super::{CONSUMER, ConsumerSubscription, existing_partitions, parse_protocols};
use crate::{CoordinatorRecord, Now};

/// The response, and the records to write.
type Translated = Result<(Response, Vec<CoordinatorRecord>), Error>;

/// The member that the sender of a join request becomes.
enum JoiningAs {
    /// A member that is in the group already.
    Itself(MemberId),
    /// The successor of this static member, under a new member id.
    SuccessorOf(MemberId),
    /// A new member with this id.
    New(MemberId),
}

impl GroupShard {
    /// Returns whether this is a request of the classic protocol for a group of KIP-848.
    pub(in super::super) fn is_translated(&self, request: &Request) -> bool {
        let group = match request {
            Request::Join(JoinRequest { group, .. })
            | Request::Sync(SyncRequest { group, .. })
            | Request::ClassicHeartbeat { group, .. }
            | Request::Leave { group, .. } => group,
            _ => return false,
        };
        self.groups.get(group).is_some_and(|entry| !entry.group.members.is_empty())
    }

    pub(in super::super) fn translate(&mut self, now: Now, request: Request) -> Translated {
        match request {
            Request::Join(request) => self.translated_join(now, request),
            Request::Sync(request) => self.translated_sync(now, &request),
            Request::ClassicHeartbeat { group, member, generation, instance } => {
                self.translated_heartbeat(now, &group, &member, generation, instance.as_ref())
            }
            Request::Leave { group, members } => Ok(self.translated_leave(now, &group, members)),
            _ => Ok((Response::Alive, Vec::new())),
        }
    }

    /// Returns whether the join subscribes to a topic to which the member `known` is not subscribed.
    pub(in super::super) fn joins_with_more_topics(
        &self,
        group: &Group,
        known: &Member,
        request: &JoinRequest,
    ) -> bool {
        let is_new = |name: &String| !known.subscription.topics.contains(name);
        self.check_join(group, request).is_ok_and(|subscription| subscription.topics.iter().any(is_new))
    }

    fn translated_join(&mut self, now: Now, mut request: JoinRequest) -> Translated {
        let id = request.group.clone();
        let before = self.groups.copy_of(&id);
        let subscription = self.check_join(&before, &request)?;
        if request.rebalance_timeout.is_zero() {
            request.rebalance_timeout = request.session_timeout;
        }
        let Some(place) = self.resolve_joining_member(&before, &request)? else {
            let at = now.elapsed + request.session_timeout;
            self.timers.set(&id, Timer::PromisedId(request.fresh.clone()), Some(at));
            return Ok((Response::MemberIdRequired(request.fresh), Vec::new()));
        };
        let owned = existing_partitions(&subscription.owned, &self.topics);
        let mut after = before.clone();
        let (member, old) = match place {
            JoiningAs::Itself(member) => (member.clone(), before.members.get(&member).cloned()),
            JoiningAs::New(member) => (member, None),
            JoiningAs::SuccessorOf(old) => {
                let known = after.members.remove(&old);
                if let Some(target) = after.target.remove(&old) {
                    after.target.insert(request.fresh.clone(), target);
                }
                self.forget_member(&id, &old);
                (request.fresh.clone(), known)
            }
        };
        self.timers.set(&id, Timer::PromisedId(member.clone()), None);
        let next = joined_member(&request, subscription, before.members.get(&member), old.as_deref());
        let asks = |member: &Member| (member.subscription.clone(), member.assignor.clone());
        let has_changed = old.as_ref().is_none_or(|old| asks(old) != asks(&next));
        let has_moved = old.as_ref().is_some_and(|old| old.rack != next.rack);
        if !before.members.contains_key(&member) {
            let kind = if old.is_none() { MemberChangeKind::Joined } else { MemberChangeKind::Restarted };
            self.note_change(now, &id, kind, (&member, &next));
        }
        after.members.insert(member.clone(), Arc::new(next));
        if has_changed || (has_moved && after.has_better_target(None, &self.topics)) {
            self.assign_after_member_change(now, &id, &mut after);
        }
        after.reconcile_classic_member(&member, &owned);
        let joined = after.members.get(&member).cloned();
        let unknown = || Error::UnknownMember { group: id.clone(), member: member.clone() };
        let joined = joined.ok_or_else(unknown)?;
        self.restart_classic_session(now, &id, &member, &joined);
        if joined.revoking.is_empty() {
            // The member has given up all that it had to. The timer set next is for its sync.
            self.timers.set(&id, Timer::Rebalance(member.clone()), None);
        }
        self.start_rebalance_timer(now, &id, &member, &joined);
        let response = JoinReply {
            generation: Generation::new(joined.epoch.get()),
            protocol_type: CONSUMER.to_owned(),
            protocol: joined.preferred_protocol(),
            // Names another member as the leader, so that this one does not try to assign: the coordinator does.
            leader: after.any_kip_848_member().unwrap_or_else(|| member.clone()),
            member,
            skip_assignment: false,
            members: Vec::new(),
        };
        Ok((Response::Joined(response), record::changes(&id, &before, &after)))
    }

    /// Checks the parts of a join request that do not depend on the sender's identity. Returns the sender's
    /// subscription.
    pub(super) fn check_join(&self, group: &Group, request: &JoinRequest) -> Result<ConsumerSubscription, Error> {
        let min = self.config.classic_session_timeout_min;
        let max = self.config.classic_session_timeout_max;
        if !(min..=max).contains(&request.session_timeout) {
            return Err(Error::InvalidSessionTimeout { min, max, found: request.session_timeout });
        }
        let is_itself = |id: &MemberId, it: &Member| {
            request.member.as_ref() == Some(id) || (request.instance.is_some() && it.instance == request.instance)
        };
        let others = || {
            let others = group.members.iter().filter(|(id, member)| !is_itself(id, member));
            others.filter_map(|(_, it)| it.classic.as_ref())
        };
        let is_shared = |name: &str| others().all(|other| other.protocols.iter().any(|protocol| protocol.name == name));
        let read = parse_protocols(&request.protocols).filter(|_| request.protocol_type == CONSUMER);
        // All classic members need a protocol in common, for the time when the group becomes a classic one again.
        let read = read.filter(|_| request.protocols.iter().any(|protocol| is_shared(&protocol.name)));
        let read = read.ok_or_else(|| Error::InconsistentProtocol(request.group.clone()))?;
        // If the group becomes a classic one again, all of its members are in one record.
        let bytes = |protocols: &[super::Protocol]| -> usize {
            protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len()).sum()
        };
        let found = others().map(|other| bytes(&other.protocols)).sum::<usize>() + bytes(&request.protocols);
        let max = self.config.classic_bytes_max;
        if found > max {
            return Err(Error::TooLarge { group: request.group.clone(), found, max });
        }
        Ok(read)
    }

    /// Decides which member the sender of a join request becomes. Returns `None` if it gets a member id first, and has
    /// to join again with it (KIP-394).
    fn resolve_joining_member(&self, group: &Group, request: &JoinRequest) -> Result<Option<JoiningAs>, Error> {
        let id = &request.group;
        let is_full = group.members.len() >= self.config.members_max;
        let full = || Error::GroupFull { group: id.clone(), max: self.config.members_max };
        if let Some(member) = &request.member {
            let is_promised = self.timers.is_set(id, Timer::PromisedId(member.clone()));
            if request.instance.is_none() && is_promised && !group.members.contains_key(member) {
                return if is_full { Err(full()) } else { Ok(Some(JoiningAs::New(member.clone()))) };
            }
            group.classic_member(id, member, request.instance.as_ref())?;
            return Ok(Some(JoiningAs::Itself(member.clone())));
        }
        let with_instance = request
            .instance
            .as_ref()
            .and_then(|instance| group.members.iter().find(|(_, member)| member.instance.as_ref() == Some(instance)));
        if let Some((old, known)) = with_instance {
            if known.classic.is_none() && known.epoch != MemberEpoch::LEAVE_STATIC {
                let instance = known.instance.clone().ok_or_else(full)?;
                let session = self.config.session_timeout;
                return Err(Error::UnreleasedInstance { group: id.clone(), instance, session });
            }
            return Ok(Some(JoiningAs::SuccessorOf(old.clone())));
        }
        if is_full {
            return Err(full());
        }
        if request.require_known_member && request.instance.is_none() {
            if self.timers.count_promised_ids(id) >= self.config.members_max {
                return Err(full());
            }
            return Ok(None);
        }
        Ok(Some(JoiningAs::New(request.fresh.clone())))
    }

    fn translated_sync(&mut self, now: Now, request: &SyncRequest) -> Translated {
        let group = self.groups.copy_of(&request.group);
        let known = group.classic_member_in_generation(
            &request.group,
            &request.member,
            request.generation,
            request.instance.as_ref(),
        )?;
        let supports = |name: &String| {
            known.classic.iter().any(|classic| classic.protocols.iter().any(|protocol| protocol.name == *name))
        };
        let is_other_type = request.protocol_type.as_ref().is_some_and(|protocol_type| protocol_type != CONSUMER);
        if is_other_type || request.protocol.as_ref().is_some_and(|name| !supports(name)) {
            return Err(Error::InconsistentProtocol(request.group.clone()));
        }
        self.restart_classic_session(now, &request.group, &request.member, known);
        // A member in an older epoch has to join again. But if it must give up partitions, it first gets a response
        // here that tells it which ones it keeps.
        if known.epoch.get() != group.epoch && known.revoking.is_empty() {
            return Err(Error::RebalanceInProgress(request.group.clone()));
        }
        if known.revoking.is_empty() {
            self.timers.set(&request.group, Timer::Rebalance(request.member.clone()), None);
        }
        let response = SyncReply {
            protocol_type: CONSUMER.to_owned(),
            protocol: request.protocol.clone().unwrap_or_else(|| known.preferred_protocol()),
            assignment: known.encoded_assignment(&self.topics),
        };
        Ok((Response::Synced(response), Vec::new()))
    }

    fn translated_heartbeat(
        &mut self,
        now: Now,
        id: &GroupId,
        member: &MemberId,
        generation: Generation,
        instance: Option<&InstanceId>,
    ) -> Translated {
        let group = self.groups.copy_of(id);
        let known = group.classic_member_in_generation(id, member, generation, instance)?;
        self.restart_classic_session(now, id, member, known);
        let is_behind = known.epoch.get() != group.epoch || !known.revoking.is_empty();
        let is_to_join = is_behind || !group.unowned_targets(member, known).is_empty();
        if is_to_join {
            self.start_rebalance_timer(now, id, member, known);
            return Err(Error::RebalanceInProgress(id.clone()));
        }
        Ok((Response::Alive, Vec::new()))
    }

    fn translated_leave(
        &mut self,
        now: Now,
        id: &GroupId,
        members: Vec<LeavingMember>,
    ) -> (Response, Vec<CoordinatorRecord>) {
        let before = self.groups.copy_of(id);
        let mut gone: BTreeSet<MemberId> = BTreeSet::new();
        let mut left = Vec::with_capacity(members.len());
        for request in members {
            let found = match (&request.member, &request.instance) {
                (Some(member), None) if self.timers.is_set(id, Timer::PromisedId(member.clone())) => {
                    self.timers.set(id, Timer::PromisedId(member.clone()), None);
                    Ok(None)
                }
                // Administrators remove members of both protocols with this request.
                (Some(member), instance) => {
                    before.find_member(id, member, instance.as_ref()).map(|_| Some(member.clone()))
                }
                (None, Some(instance)) => {
                    let is_it = |member: &Member| member.instance.as_ref() == Some(instance);
                    let found = before.members.iter().find(|(_, member)| is_it(member)).map(|(id, _)| Some(id.clone()));
                    found.ok_or_else(|| Error::UnknownInstance { group: id.clone(), instance: instance.clone() })
                }
                (None, None) => Err(Error::UnnamedMember),
            };
            let is_twice = matches!(&found, Ok(Some(member)) if gone.contains(member));
            let result = match found {
                Ok(Some(member)) if is_twice => Err(Error::UnknownMember { group: id.clone(), member }),
                Ok(member) => {
                    gone.extend(member);
                    Ok(())
                }
                Err(error) => Err(error),
            };
            left.push(LeftMember { asked: request, result });
        }
        let leaving = gone.iter().map(|member| (member, MemberChangeKind::Left));
        let records = if gone.is_empty() { Vec::new() } else { self.remove_members(now, id, &before, leaving) };
        (Response::Left(left), records)
    }

    /// Restarts the session of a classic member, because a request of it has arrived.
    pub(in super::super) fn restart_classic_session(
        &mut self,
        now: Now,
        id: &GroupId,
        member: &MemberId,
        known: &Member,
    ) {
        let at = now.elapsed + known.session_timeout(&self.config);
        self.timers.set(id, Timer::Session(member.clone()), Some(at));
    }

    /// Starts the member's rebalance timeout, unless it is running. Within this time a member has to join again and
    /// give up partitions if it is told to, and to sync after it has joined.
    fn start_rebalance_timer(&mut self, now: Now, id: &GroupId, member: &MemberId, told: &Member) {
        let timer = Timer::Rebalance(member.clone());
        if !self.timers.is_set(id, timer.clone()) {
            self.timers.set(id, timer, Some(now.elapsed + told.rebalance_timeout));
        }
    }
}

/// Returns the member as its join request describes it. `own` is its previous state under the same id. `old` is the
/// same, or the state of the static member that it replaces; the new member takes over its partitions.
fn joined_member(
    request: &JoinRequest,
    subscription: ConsumerSubscription,
    own: Option<&Arc<Member>>,
    old: Option<&Member>,
) -> Member {
    Member {
        instance: request.instance.clone(),
        rack: subscription.rack,
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        subscription: CompiledSubscription::to_topics(subscription.topics),
        assignor: String::new(),
        rebalance_timeout: request.rebalance_timeout,
        epoch: own.map_or(MemberEpoch::FIRST, |own| own.epoch),
        previous_epoch: own.map_or(MemberEpoch::FIRST, |own| own.previous_epoch),
        assigned: old.map(|old| old.assigned.clone()).unwrap_or_default(),
        revoking: own.map(|own| own.revoking.clone()).unwrap_or_default(),
        classic: Some(Arc::new(ClassicMemberSettings {
            session_timeout: request.session_timeout,
            protocols: request.protocols.clone(),
        })),
        share_session_timeout: None,
    }
}

impl Member {
    /// Returns the protocol that the member prefers. Any protocol would do, because the coordinator assigns.
    fn preferred_protocol(&self) -> String {
        self.classic.iter().flat_map(|classic| classic.protocols.first()).map(|it| it.name.clone()).collect()
    }
}

impl Group {
    /// Applies the join of a classic member that owns only the partitions in `owned`. Partitions of its target stay
    /// assigned even if it has given them up: clients without cooperative rebalancing give up everything before they
    /// join, and get their partitions back with the sync.
    fn reconcile_classic_member(&mut self, id: &MemberId, owned: &BTreeSet<TopicPartition>) {
        let Some(known) = self.members.get(id) else { return };
        let mut joined = Member::clone(known);
        let target = self.target_of(id);
        joined.assigned.retain(|tp, _| owned.contains(tp) || target.contains(tp));
        let next = self.reconcile(id, &joined, Some(owned));
        self.members.insert(id.clone(), Arc::new(next));
    }

    /// Returns the partitions of the member's target that neither it nor any other member owns.
    fn unowned_targets(&self, id: &MemberId, member: &Member) -> BTreeSet<TopicPartition> {
        let missing = self.target_of(id).into_iter().filter(|tp| !member.assigned.contains_key(tp));
        missing.filter(|tp| !self.members.is_owned_by_other(id, tp)).collect()
    }

    fn classic_member(
        &self,
        id: &GroupId,
        member: &MemberId,
        instance: Option<&InstanceId>,
    ) -> Result<&Arc<Member>, Error> {
        let known = self.find_member(id, member, instance)?;
        let unknown = || Error::UnknownMember { group: id.clone(), member: member.clone() };
        Some(known).filter(|it| it.classic.is_some()).ok_or_else(unknown)
    }

    fn classic_member_in_generation(
        &self,
        id: &GroupId,
        member: &MemberId,
        found: Generation,
        instance: Option<&InstanceId>,
    ) -> Result<&Arc<Member>, Error> {
        let known = self.classic_member(id, member, instance)?;
        let current = Generation::new(known.epoch.get());
        if found == current { Ok(known) } else { Err(Error::IllegalGeneration { group: id.clone(), current, found }) }
    }

    fn any_kip_848_member(&self) -> Option<MemberId> {
        self.members.iter().find(|(_, member)| member.classic.is_none()).map(|(id, _)| id.clone())
    }
}
