//! Syncs, with which members fetch their assignments, and heartbeats.

use std::sync::Arc;

use highwater_types::{Generation, InstanceId, MemberId};

use super::super::{Error, Response};
use super::state::{RebalancePhase, WaitingRequest};
use super::{ClassicOperation, SyncRequest, Timer};
use crate::RequestId;

impl ClassicOperation<'_> {
    pub(in super::super) fn sync(&mut self, request_id: RequestId, request: SyncRequest) {
        if let Err(error) = self.try_sync(request_id, request) {
            self.reply(request_id, Err(error));
        }
    }

    fn try_sync(&mut self, request_id: RequestId, request: SyncRequest) -> Result<(), Error> {
        self.group.check_generation(self.id, &request.member, request.instance.as_ref(), request.generation)?;
        let is_other = |stated: &Option<String>, known: &str| stated.as_ref().is_some_and(|stated| stated != known);
        if is_other(&request.protocol_type, &self.group.protocol_type)
            || is_other(&request.protocol, &self.group.protocol)
        {
            return Err(Error::InconsistentProtocol(self.id.clone()));
        }
        match self.group.phase {
            RebalancePhase::Empty => Err(self.unknown_member(&request.member)),
            RebalancePhase::Preparing { .. } => Err(self.rebalance_in_progress()),
            RebalancePhase::Completing => {
                if self.group.leader.as_ref() == Some(&request.member) {
                    let assigned: usize = request.assignments.values().map(bytes::Bytes::len).sum();
                    self.check_record_size(self.group.bytes(None, false) + assigned)?;
                }
                self.mark_synced(&request.member);
                self.keep_waiting(&request.member, WaitingRequest::Sync(request_id));
                if self.group.leader.as_ref() == Some(&request.member) {
                    self.store_assignments(request);
                }
                Ok(())
            }
            RebalancePhase::Stable => {
                self.mark_synced(&request.member);
                self.restart_session(&request.member);
                let response = self.group.sync_response(&request.member);
                self.reply(request_id, Ok(Response::Synced(response)));
                Ok(())
            }
        }
    }

    /// Notes that the member has asked for its assignment.
    fn mark_synced(&mut self, member: &MemberId) {
        if self.group.unsynced.remove(member) && self.group.unsynced.is_empty() {
            self.timers.set(self.id, Timer::Sync, None);
        }
    }

    /// Stores the assignments that the leader has sent, and responds to all waiting syncs. A member that the leader has
    /// left out gets an empty assignment.
    fn store_assignments(&mut self, mut request: SyncRequest) {
        for (id, member) in &mut self.group.members {
            Arc::make_mut(member).assignment = request.assignments.remove(id).unwrap_or_default();
        }
        self.group.phase = RebalancePhase::Stable;
        self.group.assignment_known_since = self.now.elapsed;
        self.write_group();
        for (member, wait) in std::mem::take(&mut self.group.waiting_requests) {
            self.restart_session(&member);
            let response = self.group.sync_response(&member);
            self.reply(wait.request_id(), Ok(Response::Synced(response)));
        }
    }

    pub(in super::super) fn heartbeat(
        &mut self,
        member: &MemberId,
        instance: Option<&InstanceId>,
        generation: Generation,
    ) -> Result<(), Error> {
        self.group.check_generation(self.id, member, instance, generation)?;
        self.restart_session(member);
        match self.group.phase {
            RebalancePhase::Empty => Err(self.unknown_member(member)),
            RebalancePhase::Preparing { .. } => Err(self.rebalance_in_progress()),
            RebalancePhase::Completing | RebalancePhase::Stable => Ok(()),
        }
    }

    /// A commit extends the session of its member.
    pub(in super::super) fn on_commit(&mut self, member: &MemberId) {
        self.restart_session(member);
    }
}
