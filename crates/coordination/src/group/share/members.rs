//! The heartbeats of the members of share groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use highwater_types::share::{ShareConfig, ShareStart};
use highwater_types::{MemberChangeKind, MemberEpoch};

use super::{Handled, ShareResponse};
use crate::Now;
use crate::group::consumer::check_epoch;
use crate::group::shard::GroupShard;
use crate::group::state::{Group, Member};
use crate::group::subscription::CompiledSubscription;
use crate::group::timers::Timer;
use crate::group::{Error, Heartbeat, HeartbeatReply, record};

impl GroupShard {
    /// Lets a member join, stay or leave. It gets its whole target assignment in one step.
    pub(super) fn share_heartbeat(&mut self, now: Now, request: &Heartbeat, config: &ShareConfig) -> Handled {
        check_heartbeat(request)?;
        let Heartbeat { group: id, member, .. } = request;
        let (session_timeout, heartbeat_interval) =
            config.member_timing(self.config.session_timeout, self.config.heartbeat_interval);
        let reply = |epoch, assignment| {
            let member = member.clone();
            let hold = Duration::ZERO;
            ShareResponse::Heartbeat(HeartbeatReply {
                member,
                epoch,
                heartbeat_interval,
                session_timeout,
                assignment,
                hold,
            })
        };
        let joins = request.epoch == MemberEpoch::FIRST;
        if !joins {
            self.groups.find(id)?.group.find_member(id, member, None)?;
        }
        let (before, mut after) = self.groups.share_group(id);
        if request.epoch == MemberEpoch::LEAVE {
            let records = self.remove_members(now, id, &before, [(member, MemberChangeKind::Left)]);
            return Ok((reply(request.epoch, None), records));
        }
        let known = before.members.get(member);
        let mut next = self.share_member(&before, request)?;
        next.share_session_timeout = Some(session_timeout);
        if known.is_none_or(|known| known.subscription != next.subscription) {
            self.check_record_size(&next.subscription, request)?;
            after.members.insert(member.clone(), Arc::new(next.clone()));
            after.empty_since = None;
            self.assign_after_heartbeat(now, id, &mut after, member);
            if config.start == Some(ShareStart::Earliest) {
                // All partitions of a new topic count as added, so their records wait before any worker has fetched.
                let new = after.first_partitions.iter_mut().filter(|(id, _)| !before.first_partitions.contains_key(id));
                new.for_each(|(_, first)| *first = 0);
            }
        }
        if known.is_none() {
            self.note_change(now, id, MemberChangeKind::Joined, (member, &next));
        }
        let epoch = MemberEpoch::new(after.epoch);
        if next.epoch != epoch {
            // The member states the same epoch again if this response is lost.
            (next.previous_epoch, next.epoch) = (request.epoch, epoch);
            next.assigned = after.target_of(member).into_iter().map(|tp| (tp, epoch)).collect();
        }
        let has_news = request.epoch != epoch || request.subscription.topics.is_some();
        let response = reply(epoch, has_news.then(|| next.assignment()));
        self.timers.set(id, Timer::Session(member.clone()), Some(now.elapsed + session_timeout));
        Ok((response, record::changes_with_member(id, &before, after, member, next)))
    }

    /// Returns the member with the subscription that its heartbeat states, or a new member.
    fn share_member(&self, group: &Group, request: &Heartbeat) -> Result<Member, Error> {
        let joins = request.epoch == MemberEpoch::FIRST;
        let stated = request.subscription.topics.clone().map(CompiledSubscription::to_topics);
        if joins && stated.as_ref().is_none_or(|stated| stated.topics.is_empty()) {
            return Err(Error::MissingSubscription);
        }
        let Some(known) = group.members.get(&request.member) else {
            if group.members.len() >= self.config.members_max {
                return Err(Error::GroupFull { group: request.group.clone(), max: self.config.members_max });
            }
            return Ok(Member {
                instance: None,
                rack: request.rack.clone(),
                client_id: request.client_id.clone(),
                client_host: request.client_host.clone(),
                subscription: stated.unwrap_or_default(),
                assignor: String::new(),
                rebalance_timeout: Duration::ZERO,
                epoch: MemberEpoch::FIRST,
                previous_epoch: MemberEpoch::FIRST,
                assigned: BTreeMap::new(),
                revoking: BTreeMap::new(),
                classic: None,
                share_session_timeout: None,
            });
        };
        if !joins {
            check_epoch(group, &Heartbeat { owned: None, ..request.clone() })?;
        }
        Ok(Member { subscription: stated.unwrap_or_else(|| known.subscription.clone()), ..Member::clone(known) })
    }
}

/// Rejects what only members of consumer groups can state.
fn check_heartbeat(request: &Heartbeat) -> Result<(), Error> {
    let is_stated = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    if request.epoch < MemberEpoch::LEAVE {
        Err(Error::InvalidEpoch(request.epoch))
    } else if request.instance.is_some() {
        Err(Error::NotForShareGroups("an instance id"))
    } else if is_stated(&request.subscription.pattern) {
        Err(Error::NotForShareGroups("a topic pattern"))
    } else if is_stated(&request.assignor) {
        Err(Error::NotForShareGroups("an assignor"))
    } else {
        Ok(())
    }
}
