//! The transition from one generation to the next.

use std::sync::Arc;

use bytes::Bytes;
use highwater_types::reach::{self, Mark};
use highwater_types::{MemberChangeKind, MemberId, TopicId};

use super::super::Response;
use super::state::{InitialDelay, RebalancePhase, WaitingRequest};
use super::{ClassicOperation, Timer};

impl ClassicOperation<'_> {
    /// Reacts to a change of members: starts a rebalance, or completes the current one if everybody has joined.
    pub(super) fn rebalance(&mut self) {
        match self.group.phase {
            RebalancePhase::Preparing { .. } => self.complete_if_all_joined(),
            _ => self.start_rebalance(),
        }
    }

    /// Starts a rebalance after which the members ask for their offsets in these topics, which have replaced others.
    pub(in super::super) fn replace_topics(&mut self, topics: Vec<TopicId>) {
        self.group.replaced_topics.extend(topics);
        self.rebalance();
    }

    /// Starts a rebalance, in which every member has to join again.
    fn start_rebalance(&mut self) {
        let was_empty = self.group.phase == RebalancePhase::Empty;
        if self.group.phase == RebalancePhase::Completing {
            self.reject_waiting_syncs();
        }
        self.group.unsynced.clear();
        self.timers.set(self.id, Timer::Sync, None);
        let now = self.now.elapsed;
        let delay = self.initial_delay;
        let timeout = self.group.rebalance_timeout();
        let initial_delay =
            (was_empty && !delay.is_zero()).then(|| InitialDelay { until: now + delay.max(timeout), has_grown: false });
        self.group.phase = RebalancePhase::Preparing { initial_delay };
        let wait = if initial_delay.is_some() { delay } else { timeout };
        self.timers.set(self.id, Timer::Join, Some(now + wait));
        self.complete_if_all_joined();
    }

    /// Rejects the syncs that wait for an assignment. The leader's assignment would be for members that have changed
    /// since.
    fn reject_waiting_syncs(&mut self) {
        let syncs = self.group.waiting_requests.iter().filter(|(_, wait)| matches!(wait, WaitingRequest::Sync(_)));
        let syncs: Vec<_> = syncs.map(|(member, wait)| (member.clone(), wait.request_id())).collect();
        for (member, request_id) in syncs {
            self.group.waiting_requests.remove(&member);
            self.restart_session(&member);
            let error = self.rebalance_in_progress();
            self.reply(request_id, Err(error));
        }
    }

    /// Begins the next generation if every member has joined, and nobody is waited for.
    pub(super) fn complete_if_all_joined(&mut self) {
        let RebalancePhase::Preparing { initial_delay } = self.group.phase else { return };
        let all =
            self.group.promised_ids.is_empty() && self.group.members.keys().all(|member| self.group.is_joining(member));
        if self.group.members.is_empty() || (all && initial_delay.is_none()) {
            self.complete_joins();
        }
    }

    /// Begins the next generation although members may be missing. Only the initial delay of an empty group is
    /// prolonged first, if members have joined since it began.
    pub(super) fn on_join_timeout(&mut self) {
        let RebalancePhase::Preparing { initial_delay } = self.group.phase else { return };
        let now = self.now.elapsed;
        match initial_delay.filter(|initial_delay| initial_delay.has_grown && now < initial_delay.until) {
            Some(InitialDelay { until, .. }) => {
                self.group.phase =
                    RebalancePhase::Preparing { initial_delay: Some(InitialDelay { until, has_grown: false }) };
                let at = until.min(now + self.initial_delay);
                self.timers.set(self.id, Timer::Join, Some(at));
            }
            None => self.complete_joins(),
        }
    }

    /// Begins the next generation with the members that have joined, and removes the others. Absent static members keep
    /// their places until their sessions expire.
    fn complete_joins(&mut self) {
        let late =
            self.group.members.iter().filter(|(id, member)| member.instance.is_none() && !self.group.is_joining(id));
        let late: Vec<MemberId> = late.map(|(id, _)| id.clone()).collect();
        reach::mark_if(!late.is_empty(), Mark::MemberMissesRebalance);
        late.iter().for_each(|member| self.remove_member(member, MemberChangeKind::MissedRebalance));
        if !self.group.members.is_empty() {
            let joined = |member: &&MemberId| self.group.is_joining(member);
            let leader = self.group.leader.as_ref().filter(joined);
            let leader = leader.or_else(|| self.group.members.keys().find(joined)).cloned();
            if leader.is_none() {
                reach::mark(Mark::OnlyAbsentStaticMembers);
                // All members left are static and absent, so none of them can lead. The group waits for another
                // rebalance timeout.
                self.group.phase = RebalancePhase::Preparing { initial_delay: None };
                let at = self.now.elapsed + self.group.rebalance_timeout();
                return self.timers.set(self.id, Timer::Join, Some(at));
            }
            self.group.leader = leader;
        }
        self.timers.set(self.id, Timer::Join, None);
        self.group.generation += 1;
        self.group.replaced_topics.clear();
        self.group.must_rejoin = false;
        self.group.new_members.clear();
        self.group.protocol = self.group.elect_protocol();
        if self.group.members.is_empty() {
            self.group.leader = None;
            self.group.phase = RebalancePhase::Empty;
            return self.write_group();
        }
        self.group.phase = RebalancePhase::Completing;
        self.group.members.values_mut().filter(|member| !member.assignment.is_empty()).for_each(|member| {
            Arc::make_mut(member).assignment = Bytes::new();
        });
        self.write_group();
        let joins: Vec<_> = std::mem::take(&mut self.group.waiting_requests).into_iter().collect();
        for (member, wait) in joins {
            self.restart_session(&member);
            let response = self.group.join_response(&member, false);
            self.reply(wait.request_id(), Ok(Response::Joined(response)));
            self.group.unsynced.insert(member);
        }
        self.expect_syncs();
    }

    /// Starts the time within which every member has to fetch its assignment.
    pub(super) fn expect_syncs(&mut self) {
        let at = self.now.elapsed + self.group.rebalance_timeout();
        self.timers.set(self.id, Timer::Sync, (!self.group.unsynced.is_empty()).then_some(at));
    }

    /// Removes the members that have not fetched their assignments in time.
    pub(super) fn on_sync_timeout(&mut self) {
        let silent: Vec<MemberId> = std::mem::take(&mut self.group.unsynced).into_iter().collect();
        silent.iter().for_each(|member| self.remove_member(member, MemberChangeKind::MissedRebalance));
        if !silent.is_empty() {
            reach::mark(Mark::SyncTimedOut);
            self.rebalance();
        }
    }

    /// Removes a member, and rejects its waiting request. The caller decides whether a rebalance follows.
    pub(super) fn remove_member(&mut self, member: &MemberId, why: MemberChangeKind) {
        self.note_change(member, why);
        self.timers.clear_member(self.id, member);
        self.group.promised_ids.remove(member);
        self.group.members.remove(member);
        self.group.new_members.remove(member);
        self.group.unsynced.remove(member);
        if let Some(wait) = self.group.waiting_requests.remove(member) {
            let error = self.unknown_member(member);
            self.reply(wait.request_id(), Err(error));
        }
        if self.group.leader.as_ref() == Some(member) {
            self.group.leader = None;
        }
    }
}
