//! Members that use the protocol of KIP-848. They join, stay in the group and leave it by heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_types::reach::{self, Mark};
use highwater_types::{GroupId, MemberChangeKind, MemberEpoch, MemberId};

use super::shard::GroupShard;
use super::state::{Group, Member};
use super::subscription::{CompiledPatterns, CompiledSubscription};
use super::timers::Timer;
use super::{Error, Heartbeat, HeartbeatReply, Subscription, SubscriptionChange, record};
use crate::assignor::Assignor;
use crate::{CoordinatorRecord, Now, Topics};

/// The rebalance timeout of members that state none.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(300);

impl GroupShard {
    /// Handles a heartbeat of a KIP-848 member. Returns the response, and the records to write.
    ///
    /// Rejects a heartbeat that arrives after a later one of the same member, because its content is outdated (P5).
    /// Example: a member sends heartbeat 2, which says that it owns nothing yet. It is assigned partition 0, and says
    /// so in heartbeat 3. If heartbeat 2 arrived last and were accepted, partition 0 would seem to be free, and two
    /// members would own it.
    pub(super) fn heartbeat(
        &mut self,
        now: Now,
        request: Heartbeat,
    ) -> Result<(HeartbeatReply, Vec<CoordinatorRecord>), Error> {
        let group = request.group.clone();
        let member = request.member.clone();
        let found = request.number;
        let seen =
            self.heartbeat_numbers.get(&group).and_then(|numbers| numbers.get(&member)).copied().unwrap_or_default();
        if found != 0 && found <= seen {
            reach::mark(Mark::HeartbeatOvertaken);
            return Err(Error::OutdatedHeartbeat { group, member, seen, found });
        }
        self.patterns.on_time(now.elapsed);
        let taken = self.heartbeat_in_order(now, request)?;
        let stays = self.timers.is_set(&group, Timer::Session(member.clone()));
        if found != 0 && stays {
            self.heartbeat_numbers.entry(group).or_default().insert(member, found);
        }
        Ok(taken)
    }

    /// Handles a heartbeat that is not outdated.
    fn heartbeat_in_order(
        &mut self,
        now: Now,
        request: Heartbeat,
    ) -> Result<(HeartbeatReply, Vec<CoordinatorRecord>), Error> {
        let id = request.group.clone();
        let member = request.member.clone();
        let before = self.groups.copy_of(&id);
        let joins = request.epoch == MemberEpoch::FIRST;
        let mut after = if joins { self.with_classic_members(now, &id, &before)? } else { before.clone() };
        if after.members.get(&member).is_some_and(|known| known.classic.is_some()) {
            return Err(Error::IncompatibleMembers(id));
        }
        let changed = match request.epoch {
            MemberEpoch::FIRST => self.join_member(&mut after, &request)?,
            MemberEpoch::LEAVE | MemberEpoch::LEAVE_STATIC => return self.leave_group(now, before, &request),
            epoch if epoch.get() < 0 => return Err(Error::InvalidEpoch(epoch)),
            _ => {
                check_epoch(&after, &request)? | update_member(&mut after, &request, &self.topics, &mut self.patterns)?
            }
        };
        if let Some(known) = after.members.get(&member) {
            self.check_record_size(&known.subscription, &request)?;
        }
        if changed {
            self.assign_after_heartbeat(now, &id, &mut after, &member);
        }
        after.empty_since = None;
        let Some(known) = after.members.get(&member).cloned() else {
            return Err(Error::UnknownMember { group: id, member });
        };
        if !before.members.contains_key(&member) {
            let is_new = after.members.len() > before.members.len();
            let kind = if is_new { MemberChangeKind::Joined } else { MemberChangeKind::Restarted };
            self.note_change(now, &id, kind, (&member, &known));
        }
        let mut next = after.reconcile(&member, &known, request.owned.as_ref());
        if joins {
            // A member that joins need not confirm that it gave up partitions which it does not own. Otherwise it would
            // stay in epoch 0, and its next heartbeat would count as another join.
            next = after.reconcile(&member, &next, Some(request.owned.as_ref().unwrap_or(&BTreeSet::new())));
        }
        let pace = self.decide_hold(&after, &request, &known, &mut next);
        let told = before.members.get(&member).map(|member| (member.epoch, member.assignment()));
        // The member is told its assignment again if it states another epoch than the current one: the last response
        // may have been lost. So may the response after a hold, without the member noticing.
        let repeats = request.epoch != next.epoch || self.holds.is_unconfirmed(&request);
        let news = joins || repeats || request.owned.is_some() || told != Some((next.epoch, next.assignment()));
        let response = HeartbeatReply {
            member: member.clone(),
            epoch: next.epoch,
            heartbeat_interval: pace.interval,
            session_timeout: self.config.session_timeout,
            assignment: news.then(|| next.assignment()),
            hold: pace.hold,
        };
        self.timers.set(&id, Timer::Session(member.clone()), Some(now.elapsed + self.config.session_timeout));
        let is_revoking = !next.revoking.is_empty();
        if is_revoking != self.timers.is_set(&id, Timer::Rebalance(member.clone())) {
            let at = is_revoking.then(|| now.elapsed + next.rebalance_timeout);
            self.timers.set(&id, Timer::Rebalance(member.clone()), at);
        }
        let upgrade = if joins { self.finish_upgrade(now, &id, &after).into_iter().collect() } else { Vec::new() };
        let (epoch, empty_since) = (after.epoch, after.empty_since);
        let mut records = record::changes_with_member(&id, &before, after, &member, next);
        records.extend(upgrade);
        if records.is_empty() && self.lease_renewed_at.is_none_or(|at| at + self.config.lease_period() <= now.elapsed) {
            records.push(record::group(&id, epoch, empty_since));
        }
        if !records.is_empty() {
            self.lease_renewed_at = Some(now.elapsed);
        }
        Ok((response, records))
    }

    /// Checks that the member fits into one record. If an append failed because a record is too large, the driver would
    /// have to reload the whole coordinator.
    pub(super) fn check_record_size(&self, subscription: &Subscription, request: &Heartbeat) -> Result<(), Error> {
        let stated = [&request.client_id, &request.client_host].map(String::len);
        let found = subscription.bytes() + stated.iter().sum::<usize>() + request.rack.as_ref().map_or(0, String::len);
        let max = self.config.classic_bytes_max;
        if found <= max { Ok(()) } else { Err(Error::TooLarge { group: request.group.clone(), found, max }) }
    }

    /// Adds a member to the group, or lets a known one begin again. Returns whether the group needs a new target
    /// assignment.
    fn join_member(&mut self, group: &mut Group, request: &Heartbeat) -> Result<bool, Error> {
        if let Some(known) = group.members.get(&request.member) {
            reach::mark(Mark::MemberJoinsAgain);
            // The response to the first join was lost, or the member has restarted. It begins again with the first
            // epoch.
            let again =
                Member { epoch: MemberEpoch::FIRST, previous_epoch: MemberEpoch::FIRST, ..Member::clone(known) };
            group.members.insert(request.member.clone(), Arc::new(again));
            return update_member(group, request, &self.topics, &mut self.patterns);
        }
        if request.subscription == SubscriptionChange::default() {
            return Err(Error::MissingSubscription);
        }
        let stated = request.subscription.apply(&Subscription::default());
        let subscription = check_subscription(stated, request.assignor.as_deref(), request, &mut self.patterns)?;
        let mut new = Member {
            instance: request.instance.clone(),
            rack: request.rack.clone(),
            client_id: request.client_id.clone(),
            client_host: request.client_host.clone(),
            subscription,
            assignor: request.assignor.clone().unwrap_or_default(),
            rebalance_timeout: request.rebalance_timeout.unwrap_or(REBALANCE_TIMEOUT),
            epoch: MemberEpoch::FIRST,
            previous_epoch: MemberEpoch::FIRST,
            assigned: BTreeMap::new(),
            revoking: BTreeMap::new(),
            classic: None,
            share_session_timeout: None,
        };
        let same_instance = |(_, member): &(&MemberId, &Arc<Member>)| member.instance == request.instance;
        let other = request.instance.as_ref().and_then(|_| group.members.iter().find(same_instance));
        let Some((old_id, old)) = other.map(|(id, member)| (id.clone(), Arc::clone(member))) else {
            if group.members.len() >= self.config.members_max {
                return Err(Error::GroupFull { group: request.group.clone(), max: self.config.members_max });
            }
            group.members.insert(request.member.clone(), Arc::new(new));
            return Ok(true);
        };
        // A KIP-848 member that is alive keeps its instance id. A classic member loses it to the member that joins
        // last.
        if old.epoch != MemberEpoch::LEAVE_STATIC && old.classic.is_none() {
            let group = request.group.clone();
            let session = self.config.session_timeout;
            let instance = old.instance.clone().or_else(|| request.instance.clone());
            return Err(match instance {
                Some(instance) => Error::UnreleasedInstance { group, instance, session },
                None => Error::UnknownMember { group, member: request.member.clone() },
            });
        }
        // A static member has returned under a new member id. It gets its own partitions back, and no other partition
        // moves.
        let same = (&old.subscription, &old.assignor) == (&new.subscription, &new.assignor);
        let has_moved = old.rack != new.rack;
        reach::mark(Mark::StaticMemberReturns);
        new.assigned = old.assigned.clone();
        group.members.remove(&old_id);
        group.members.insert(request.member.clone(), Arc::new(new));
        if let Some(target) = group.target.remove(&old_id) {
            group.target.insert(request.member.clone(), target);
        }
        self.forget_member(&request.group, &old_id);
        Ok(!same || (has_moved && group.has_better_target(None, &self.topics)))
    }

    /// Handles a heartbeat that leaves the group. A static member may leave temporarily: it keeps its partitions until
    /// its session expires.
    fn leave_group(
        &mut self,
        now: Now,
        before: Group,
        request: &Heartbeat,
    ) -> Result<(HeartbeatReply, Vec<CoordinatorRecord>), Error> {
        let id = &request.group;
        let member = &request.member;
        let known = before.find_member(id, member, request.instance.as_ref())?;
        let records = if request.epoch == MemberEpoch::LEAVE_STATIC && known.instance.is_some() {
            let mut away = Member::clone(known);
            away.epoch = MemberEpoch::LEAVE_STATIC;
            // A member that has stopped no longer owns the partitions that it was giving up.
            away.revoking.clear();
            let mut after = before.clone();
            after.members.insert(member.clone(), Arc::new(away));
            self.timers.set(id, Timer::Rebalance(member.clone()), None);
            self.timers.set(id, Timer::Session(member.clone()), Some(now.elapsed + self.config.session_timeout));
            record::changes(id, &before, &after)
        } else {
            self.remove_members(now, id, &before, [(member, MemberChangeKind::Left)])
        };
        let response = HeartbeatReply {
            member: member.clone(),
            epoch: request.epoch,
            heartbeat_interval: self.config.heartbeat_interval,
            session_timeout: self.config.session_timeout,
            assignment: None,
            hold: Duration::ZERO,
        };
        Ok((response, records))
    }

    /// Drops what only this coordinator knows of a member that has left: its timers and the number of its last
    /// heartbeat.
    pub(super) fn forget_member(&mut self, id: &GroupId, member: &MemberId) {
        self.timers.clear_member(id, member);
        if let Some(heartbeat_numbers) = self.heartbeat_numbers.get_mut(id) {
            heartbeat_numbers.remove(member);
            if heartbeat_numbers.is_empty() {
                self.heartbeat_numbers.remove(id);
            }
        }
    }

    /// Removes members from the group, and returns the records to write. The other members get the partitions. If only
    /// classic members are left, the group becomes a classic one, and its leader will assign.
    pub(super) fn remove_members<'a>(
        &mut self,
        now: Now,
        id: &GroupId,
        before: &Group,
        gone: impl IntoIterator<Item = (&'a MemberId, MemberChangeKind)>,
    ) -> Vec<CoordinatorRecord> {
        let mut after = before.clone();
        for (member, why) in gone {
            if let Some(known) = after.members.remove(member) {
                // The session of a static member that has left expires on purpose.
                let why = if known.epoch == MemberEpoch::LEAVE_STATIC { MemberChangeKind::Left } else { why };
                self.note_change(now, id, why, (member, &known));
            }
            self.forget_member(id, member);
        }
        let classic = self.downgrade_if_all_classic(now, id, &mut after);
        if classic.is_none() {
            self.assign_after_leave(now, id, &mut after);
            if after.members.is_empty() {
                after.empty_since = Some(now.wall);
            }
        }
        record::changes(id, before, &after).into_iter().chain(classic).collect()
    }
}

/// Checks a subscription and the name of an assignor. Returns the subscription with its pattern compiled.
fn check_subscription(
    stated: Subscription,
    assignor: Option<&str>,
    request: &Heartbeat,
    patterns: &mut CompiledPatterns,
) -> Result<CompiledSubscription, Error> {
    if let Some(name) = assignor.filter(|name| Assignor::from_name(name).is_none()) {
        return Err(Error::UnsupportedAssignor(name.to_owned()));
    }
    patterns
        .compile(stated, request.viewer.as_ref())
        .map_err(|(stated, error)| Error::InvalidPattern { pattern: stated.pattern, problem: error.to_string() })
}

/// Checks the epoch that the member states. If its last response was lost, the member still states its previous epoch.
/// That is accepted as long as it owns no partition that the coordinator has not given it. Always returns `false`: a
/// correct epoch needs no new target.
pub(super) fn check_epoch(group: &Group, request: &Heartbeat) -> Result<bool, Error> {
    let known = group.find_member(&request.group, &request.member, request.instance.as_ref())?;
    let owns_no_more = request.owned.as_ref().is_none_or(|owned| owned.iter().all(|tp| known.has(tp)));
    let repeats = request.epoch == known.previous_epoch && owns_no_more;
    reach::mark_if(repeats && request.epoch != known.epoch, Mark::PreviousMemberEpoch);
    if request.epoch == known.epoch || repeats {
        return Ok(false);
    }
    let current = known.epoch;
    let found = request.epoch;
    Err(Error::FencedEpoch { group: request.group.clone(), member: request.member.clone(), current, found })
}

/// Takes over the subscription and the settings that the heartbeat states. Returns whether the group needs a new target
/// assignment.
fn update_member(
    group: &mut Group,
    request: &Heartbeat,
    topics: &Topics,
    patterns: &mut CompiledPatterns,
) -> Result<bool, Error> {
    let Some(known) = group.members.get(&request.member) else { return Ok(false) };
    let mut next = Member::clone(known);
    if let Some(assignor) = &request.assignor {
        next.assignor.clone_from(assignor);
    }
    let stated = request.subscription.apply(&known.subscription);
    next.subscription = check_subscription(stated, Some(&next.assignor), request, patterns)?;
    next.rebalance_timeout = request.rebalance_timeout.unwrap_or(next.rebalance_timeout);
    if request.rack.is_some() {
        next.rack.clone_from(&request.rack);
    }
    let changed = (&next.subscription, &next.assignor) != (&known.subscription, &known.assignor);
    let has_moved = next.rack != known.rack;
    if next != **known {
        group.members.insert(request.member.clone(), Arc::new(next));
    }
    Ok(changed || (has_moved && group.has_better_target(None, topics)))
}
