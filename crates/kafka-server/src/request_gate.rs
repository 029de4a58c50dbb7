//! Holds back the requests of a client that has used up a quota on other connections. That applies to produce requests,
//! and to the versions of CreateTopics, CreatePartitions and DeleteTopics that have no error for an exceeded quota.
//!
//! **Invariant**: a request that is held back keeps its memory only while nobody else waits for memory, and for a
//! limited time. After that its connection is closed, and the request is neither carried out nor charged. It is not
//! rejected, because a later request of an idempotent producer could then overtake it.

use std::time::Duration;

use highwater_broker::quotas::{DEBT_CHECK_INTERVAL, QuotaGate};
use highwater_security::{QuotaKey, THROTTLE_MAX};
use kafka_protocol::messages::ApiKey;

use crate::apis::mutations::throttles_by_delay;
use crate::apis::{Call, CloseConnection};

/// The longest time for which a request is held back. Clients have given it up by then.
const HOLD_MAX: Duration = THROTTLE_MAX.saturating_mul(2);

/// The gates of one connection.
#[derive(Default)]
pub(crate) struct RequestGates {
    produce: RequestGate,
    mutations: RequestGate,
}

impl RequestGates {
    /// Returns whether a request may start now. If not, the connection is throttled, and has to ask again with the same
    /// request afterwards.
    pub(crate) fn admit(&mut self, api: ApiKey, call: &Call) -> Result<bool, CloseConnection> {
        if api == ApiKey::Produce {
            self.produce.admits(QuotaKey::ProducerByteRate, call)
        } else if throttles_by_delay(api, call.version) {
            self.mutations.admits(QuotaKey::ControllerMutationRate, call)
        } else {
            Ok(true)
        }
    }
}

/// The state of one connection for one quota. Times count from the broker's start.
#[derive(Default)]
struct RequestGate {
    gate: QuotaGate,
    /// The time since which the current request is held back.
    held_since: Option<Duration>,
    /// The time at which `gate` is asked again.
    held_until: Duration,
}

impl RequestGate {
    fn admits(&mut self, key: QuotaKey, call: &Call) -> Result<bool, CloseConnection> {
        let now = call.now();
        if now >= self.held_until {
            self.held_until = now + self.gate.delay(call.metered_client().as_ref(), key, now);
        }
        if now >= self.held_until {
            self.held_since = None;
            return Ok(true);
        }
        let held_for = now - *self.held_since.get_or_insert(now);
        if held_for >= HOLD_MAX || (!held_for.is_zero() && call.listener.api.records.produce_budget.is_short()) {
            return Err(CloseConnection::QuotaExceeded(key));
        }
        call.throttle((self.held_until - now).min(DEBT_CHECK_INTERVAL));
        Ok(false)
    }
}
