//! Limits the audit lines about changes that the log has not written yet, without dropping one.
//!
//! While the backlog is full, each user may add [`USER_BYTES_MAX`] more. Its further changes are rejected until the log
//! has caught up. So a user who floods the log hides no change, and does not stop the changes of other users.

use std::collections::BTreeMap;

use highwater_security::Principal;
use highwater_types::{ErrorCode, RequestError};
use parking_lot::Mutex;

use crate::caller::Caller;

/// The backlog is full at this many bytes. A move of 200,000 partitions has about 6 MiB of lines.
const BYTES_MAX: usize = 16 << 20;
const USER_BYTES_MAX: usize = 1 << 20;
/// The approximate size of a line without the texts that a client has chosen.
const LINE_OVERHEAD_BYTES: usize = 200;

/// The backlog of this process, which has one log. It stays empty unless the writer of the log reports to it.
pub static AUDIT_BACKLOG: AuditBacklog = AuditBacklog::new();

/// The lines about changes that wait to be written.
pub struct AuditBacklog(Mutex<State>);

struct State {
    bytes: usize,
    /// The bytes that each user has added since the backlog became full.
    excess: BTreeMap<Principal, usize>,
}

impl AuditBacklog {
    const fn new() -> Self {
        Self(Mutex::new(State { bytes: 0, excess: BTreeMap::new() }))
    }

    /// Notes that the log has queued a line about a change.
    pub fn note_queued(&self, bytes: usize) {
        self.0.lock().bytes += bytes;
    }

    /// Notes that the log has written such a line.
    pub fn note_written(&self, bytes: usize) {
        let mut state = self.0.lock();
        state.bytes -= bytes;
        if state.bytes < BYTES_MAX {
            state.excess.clear();
        }
    }

    /// Counts a line for `caller`, if the backlog is full.
    pub(super) fn charge(&self, caller: &Caller, text_bytes: usize) {
        let mut state = self.0.lock();
        if state.bytes >= BYTES_MAX && !caller.is_node {
            *state.excess.entry(caller.principal.clone()).or_default() += text_bytes + LINE_OVERHEAD_BYTES;
        }
    }

    /// Fails if `caller` must not begin another change now.
    pub(crate) fn check(&self, caller: &Caller) -> Result<(), RequestError> {
        if caller.is_node || self.0.lock().excess.get(&caller.principal).is_none_or(|bytes| *bytes < USER_BYTES_MAX) {
            return Ok(());
        }
        let message = format!(
            "nothing was changed, because this broker's audit log has yet to write too many changes of {}; try again \
             later, and check that the broker's log is being read",
            caller.principal
        );
        Err(RequestError::new(ErrorCode::Throttled, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_backlog_rejects_only_the_user_who_floods_it_and_only_until_the_log_catches_up() {
        let backlog = AuditBacklog::new();
        let [alice, bob] =
            ["alice", "bob"].map(|name| Caller { principal: Principal::user(name), is_node: false, ..Caller::local() });
        let change = |caller: &Caller, bytes| {
            backlog.check(caller).map_err(|error| error.code)?;
            backlog.charge(caller, bytes);
            backlog.note_queued(bytes);
            Ok::<_, ErrorCode>(())
        };
        assert_eq!((0..100).filter(|_| change(&alice, 1 << 20).is_ok()).count(), 17);
        assert_eq!([change(&alice, 100), change(&bob, 100)], [Err(ErrorCode::Throttled), Ok(())]);
        backlog.note_written(2 << 20);
        assert_eq!(change(&alice, 100), Ok(()));
    }
}
