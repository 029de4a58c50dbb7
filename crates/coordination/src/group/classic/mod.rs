//! The classic group protocol: members join, one of them assigns the partitions, and all fetch their assignments
//! (KIP-394, KIP-345, KIP-814).
//!
//! A rebalance begins when members join, leave or change:
//! - `PreparingRebalance`: all members have to join again. This phase ends when all of them have, or after the longest
//!   of their rebalance timeouts. The members that have joined form the next generation. One of them is the leader, and
//!   gets the list of all members.
//! - `CompletingRebalance`: the members wait for the leader's assignments.
//! - `Stable`: every member has its assignment.
//!
//! The coordinator does not look into the metadata and the assignments that members and leader exchange.
//!
//! Example: A (the leader) and B form generation 4.
//! 1. C joins. A and B are told to join again when they send their next heartbeats.
//! 2. A and B have joined. The coordinator writes generation 5 with all three members, and responds to their joins.
//! 3. A sends the assignments with its sync. The coordinator writes them, and responds to the syncs of A, B and C.
//!
//! If B had not joined in time, generation 5 would have begun without it.
//!
//! **Invariants**
//! - A generation has one protocol, one leader and one assignment, and its number is never used again (T38). For that
//!   the members of a generation are written before anybody is told its number, and the assignments before any member
//!   gets one.
//! - A new coordinator continues where the previous one was: generations, member ids and instance ids stay valid. Only
//!   requests that were waiting are lost, and members that were not in any generation yet. Both have to send their
//!   requests again.
//! - Each request gets exactly one response: immediately, later, or when a newer request of the member replaces it.
//! - A member can commit offsets only in the current generation (T40).

pub(super) mod consumer_protocol;
mod describe;
mod invariants;
mod join;
mod leave;
mod rebalance;
mod record;
mod request;
mod state;
mod sync;
#[cfg(test)]
mod tests;

use highwater_types::reach::{self, Mark};
use highwater_types::{GroupId, InstanceId, MemberChangeKind, MemberId};

pub(super) use self::record::{ProtocolValue, encode_group, parse_group};
pub use self::request::{
    JoinReply, JoinRequest, JoinedMember, LeavingMember, LeftMember, Protocol, SyncReply, SyncRequest,
};
use self::state::WaitingRequest;
pub(super) use self::state::{ClassicGroup, ClassicMember, StoredClassicGroup};
use super::history::{ChangedMember, MemberHistory};
use super::record as group_record;
use super::timers::{GroupTimers, Timer};
use super::{Error, GroupConfig, Response};
use crate::{CoordinatorRecord, Now, RequestId};

/// The records to write and the replies to send after an operation on a classic group.
#[derive(Debug, Default)]
pub(super) struct ClassicEffects {
    pub records: Vec<CoordinatorRecord>,
    pub replies: Vec<(RequestId, Result<Response, Error>)>,
}

/// An operation on one classic group, with everything that it may read or change.
pub(super) struct ClassicOperation<'a> {
    pub id: &'a GroupId,
    pub now: Now,
    pub config: &'a GroupConfig,
    /// The time for which the first member of the empty group waits for others.
    pub initial_delay: std::time::Duration,
    pub timers: &'a mut GroupTimers,
    pub history: &'a mut MemberHistory,
    pub group: &'a mut ClassicGroup,
    pub out: &'a mut ClassicEffects,
}

impl ClassicOperation<'_> {
    pub(super) fn reply(&mut self, request_id: RequestId, reply: Result<Response, Error>) {
        self.out.replies.push((request_id, reply));
    }

    /// Notes a change of a member that is in the group.
    fn note_change(&mut self, id: &MemberId, kind: MemberChangeKind) {
        let Some(known) = self.group.members.get(id) else { return };
        let others = self.group.members.len() - 1;
        let member = ChangedMember {
            id,
            client_id: &known.client_id,
            host: &known.client_host,
            others,
            rebalance_timeout: known.rebalance_timeout,
        };
        self.history.note(self.now, self.id, kind, &member);
    }

    fn unknown_member(&self, member: &MemberId) -> Error {
        Error::UnknownMember { group: self.id.clone(), member: member.clone() }
    }

    fn fenced_instance(&self, instance: &InstanceId) -> Error {
        Error::FencedInstance { group: self.id.clone(), instance: instance.clone() }
    }

    fn rebalance_in_progress(&self) -> Error {
        Error::RebalanceInProgress(self.id.clone())
    }

    /// Checks the size of the group's record. If an append failed because the record is too large, the driver would
    /// have to reload the whole coordinator.
    fn check_record_size(&self, found: usize) -> Result<(), Error> {
        let max = self.config.classic_bytes_max;
        if found <= max { Ok(()) } else { Err(Error::TooLarge { group: self.id.clone(), found, max }) }
    }

    /// Keeps a request until its response is ready. If an earlier request of the member is waiting, that one is
    /// rejected.
    fn keep_waiting(&mut self, member: &MemberId, wait: WaitingRequest) {
        if let Some(before) = self.group.waiting_requests.insert(member.clone(), wait) {
            let error = self.rebalance_in_progress();
            reach::mark(Mark::WaitingRequestReplaced);
            self.reply(before.request_id(), Err(error));
        }
        // A member sends no heartbeats while its request waits, so its session is suspended. A new member keeps its
        // timer, because its client may be gone already.
        if !self.group.new_members.contains(member) {
            self.timers.set(self.id, Timer::ClassicSession(member.clone()), None);
        }
    }

    /// Restarts the session of a member that has sent a request. While a request of the member waits, its session stays
    /// suspended.
    fn restart_session(&mut self, member: &MemberId) {
        if let Some(known) =
            self.group.members.get(member).filter(|_| !self.group.waiting_requests.contains_key(member))
        {
            let at = self.now.elapsed + known.session_timeout;
            self.timers.set(self.id, Timer::ClassicSession(member.clone()), Some(at));
        }
    }

    /// Writes the current state of the group to the log.
    fn write_group(&mut self) {
        let empty_since = self.group.members.is_empty().then_some(self.now.wall);
        self.out.records.push(group_record::group(self.id, self.group.generation, empty_since));
        self.out.records.push(group_record::classic(self.id, Some(&self.group.to_stored())));
    }

    /// Continues a group that this coordinator has just loaded, or that has just become a classic one. All timeouts
    /// restart.
    pub(super) fn resume(&mut self) {
        let members: Vec<MemberId> = self.group.members.keys().cloned().collect();
        members.iter().for_each(|member| self.restart_session(member));
        self.group.assignment_known_since = self.now.elapsed;
        reach::mark_if(self.group.phase == state::RebalancePhase::Completing, Mark::LoadedBeforeAssignment);
        if self.group.must_rejoin { self.rebalance() } else { self.expect_syncs() }
    }

    pub(super) fn on_timer(&mut self, timer: &Timer) {
        match timer {
            Timer::ClassicSession(member) | Timer::PromisedId(member) => self.remove_expired(member),
            Timer::Join => self.on_join_timeout(),
            Timer::Sync => self.on_sync_timeout(),
            Timer::Session(_) | Timer::Rebalance(_) | Timer::Assignment => {}
        }
    }
}
