//! Holds back the produce requests of a client that has used up its quota on other connections.
//!
//! **Invariant**: a request that is held back keeps its memory only while nobody else waits for memory, and for a limited
//! time. After that its connection is closed, and the request is neither stored nor charged. It is not rejected, because a
//! later request of an idempotent producer could then overtake it.

use std::time::Duration;

use highwater_broker::quotas::{DEBT_CHECK_INTERVAL, QuotaGate};
use highwater_security::{QuotaKey, THROTTLE_MAX};

use crate::apis::{Call, CloseConnection};

/// The longest time for which a request is held back. Clients have given it up by then.
const HOLD_MAX: Duration = THROTTLE_MAX.saturating_mul(2);

/// The state of one connection. Times count from the broker's start.
#[derive(Default)]
pub(crate) struct ProduceGate {
    gate: QuotaGate,
    /// The time since which the present request is held back.
    held_since: Option<Duration>,
    /// The time at which `gate` is asked again.
    held_until: Duration,
}

impl ProduceGate {
    /// Returns whether a produce request may start now. If not, the connection is throttled, and has to ask again with the
    /// same request afterwards.
    pub(crate) fn admits(&mut self, call: &Call) -> Result<bool, CloseConnection> {
        let now = call.now();
        if now >= self.held_until {
            self.held_until = now + self.gate.delay(call.metered_client().as_ref(), QuotaKey::ProducerByteRate, now);
        }
        if now >= self.held_until {
            self.held_since = None;
            return Ok(true);
        }
        let held_for = now - *self.held_since.get_or_insert(now);
        if held_for >= HOLD_MAX || (!held_for.is_zero() && call.listener.api.records.produce_budget.is_short()) {
            return Err(CloseConnection::QuotaExceeded);
        }
        call.throttle((self.held_until - now).min(DEBT_CHECK_INTERVAL));
        Ok(false)
    }
}
