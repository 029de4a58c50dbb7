//! Limits the memory of gRPC requests that have fully arrived, and wait for their response.
//!
//! Such a request is in memory already, so waiting would not help. It is rejected before its service sees it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use highwater_limits::Charge;
use highwater_proto::status_from_error;
use highwater_security::ShareOwner;
use highwater_transport::ConnectionMemory;
use highwater_types::{ErrorCode, RequestError};
use tonic::Status;

/// Counts a request against its connection's allowance, or against its user's share, until this is dropped.
pub(super) enum WaitingRequest {
    InAllowance(Arc<ConnectionMemory>, usize),
    InBudget { _charge: Charge<ShareOwner> },
}

impl WaitingRequest {
    pub fn admit(memory: &Arc<ConnectionMemory>, user: Option<&ShareOwner>, bytes: usize) -> Result<Self, Status> {
        let add = |used: usize| Some(used + bytes).filter(|sum| *sum <= memory.allowance_bytes());
        if memory.requests.bytes_waiting.try_update(Relaxed, Relaxed, add).is_ok() {
            return Ok(Self::InAllowance(Arc::clone(memory), bytes));
        }
        let share = memory.budgets.waiting.share(user.cloned().unwrap_or(ShareOwner::Address(None)));
        if !share.has_room(bytes) {
            let message = "this client has reached its share of the memory for requests that wait for their response, \
                           which follows node.memory_bytes; this request had no effect, so send it again later";
            return Err(status_from_error(RequestError::new(ErrorCode::Throttled, message)));
        }
        Ok(Self::InBudget { _charge: share.charge(bytes) })
    }
}

impl Drop for WaitingRequest {
    fn drop(&mut self) {
        if let Self::InAllowance(memory, bytes) = self {
            memory.requests.bytes_waiting.fetch_sub(*bytes, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_security::Principal;
    use highwater_settings::Limits;
    use highwater_transport::ClientBudgets;

    use super::*;

    #[test]
    fn a_user_at_its_share_is_left_with_small_requests_and_other_users_go_on() {
        let budgets = ClientBudgets::new(&Limits { connection_buffer_bytes_max: 8 << 20, ..Limits::default() });
        let memory = ConnectionMemory::new(Arc::clone(&budgets));
        let admit = |user, bytes| WaitingRequest::admit(&memory, Some(&ShareOwner::User(Principal::user(user))), bytes);
        let held: Vec<_> = (0..100).map_while(|_| admit("alice", 1 << 20).ok()).collect();
        assert_eq!(held.len(), 6);
        assert!(admit("alice", 1000).is_ok() && admit("bob", 1 << 20).is_ok());
        drop(held);
        assert_eq!((budgets.waiting.used(), memory.requests.bytes_waiting.load(Relaxed)), (0, 0));
    }
}
