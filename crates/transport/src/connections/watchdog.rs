//! Decides when a connection is closed because its peer does not authenticate, or is too slow for the memory that it
//! holds.
//!
//! The connection asks its watchdog whenever it reads, and whenever a write has to wait. The streams of a connection
//! can't do that themselves, because HTTP/2 does not poll a stream whose client does not read.
//!
//! **Invariant**: a slow peer is closed only while others lack the memory that it holds.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use super::memory::ConnectionMemory;
use crate::metrics::TooSlow;

/// The time between two samples of a connection's progress.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// A client has to read fast enough to get its unsent responses within this many intervals, which is 40 s. Most clients
/// give up on a request after 30 s.
const READ_INTERVALS_MAX: u64 = 8;
/// The bytes that a client has to send in an interval: 64 KiB a second.
const SEND_BYTES_MIN: u64 = (64 << 10) * SAMPLE_INTERVAL.as_secs();

/// Why a connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum TimeoutReason {
    #[error("no client has authenticated, and no node has made a call, within limits.handshake_ms")]
    NoCaller,
    #[error("the client read its responses too slowly while other clients needed the memory (limits.unsent_bytes_max)")]
    SlowReader,
    #[error("a request arrived too slowly while others waited for the memory that it takes (limits.produce_bytes_max)")]
    SlowSender,
}

impl TimeoutReason {
    /// Returns the reason under which the metrics count the connection.
    pub(super) const fn reason(self) -> TooSlow {
        match self {
            Self::NoCaller => TooSlow::Handshake,
            Self::SlowReader => TooSlow::Reading,
            Self::SlowSender => TooSlow::Sending,
        }
    }
}

/// The state of a connection and of the budgets at one time. Counts are totals since the start.
#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    received_bytes: u64,
    sent_bytes: u64,
    made_bytes: u64,
    freed_bytes: u64,
    response_shortages: u64,
    /// True if a request of this connection has a share of the budget, and does not wait for more of it.
    holds_request: bool,
    request_waits: u64,
    /// True if requests of any connection wait for memory that the user of this one holds.
    requests_wait: bool,
}

impl Sample {
    /// Returns a reason to close the connection, if the peer was too slow between `before` and this sample.
    fn timeout_reason_since(&self, before: &Self) -> Option<TimeoutReason> {
        let unsent_before = before.made_bytes.saturating_sub(before.freed_bytes);
        let has_old_responses = self.freed_bytes < before.made_bytes;
        let reads_slowly = self.sent_bytes - before.sent_bytes < unsent_before / READ_INTERVALS_MAX;
        if has_old_responses && reads_slowly && self.response_shortages > before.response_shortages {
            return Some(TimeoutReason::SlowReader);
        }
        // A wait for the budget is not the client's fault.
        let could_send = before.holds_request && self.holds_request && self.request_waits == before.request_waits;
        let sends_slowly = self.received_bytes - before.received_bytes < SEND_BYTES_MIN;
        (could_send && sends_slowly && self.requests_wait).then_some(TimeoutReason::SlowSender)
    }
}

/// Watches one connection.
pub(super) struct Watchdog {
    pub memory: Arc<ConnectionMemory>,
    /// Set once a node or a client that has authenticated has made a call.
    pub has_caller: Arc<AtomicBool>,
    /// The timeout for `has_caller`. `None`: the connection needs no caller, or has one.
    pub caller_timer: Option<Pin<Box<Sleep>>>,
    pub received_bytes: u64,
    sent_bytes: u64,
    sample_timer: Pin<Box<Sleep>>,
    last_sample: Sample,
}

impl Watchdog {
    /// `caller_within` is the timeout for the first call of a node or an authenticated client. `None`: there is no
    /// limit.
    pub(super) fn new(memory: Arc<ConnectionMemory>, caller_within: Option<Duration>) -> Self {
        Self {
            memory,
            has_caller: Arc::default(),
            caller_timer: caller_within.map(|time| Box::pin(sleep(time))),
            received_bytes: 0,
            sent_bytes: 0,
            sample_timer: Box::pin(sleep(SAMPLE_INTERVAL)),
            last_sample: Sample::default(),
        }
    }

    /// Counts `bytes` that were written to the connection, and returns them.
    pub(super) fn count_sent(&mut self, bytes: usize) -> usize {
        self.sent_bytes += bytes as u64;
        bytes
    }

    /// Returns why the connection from `peer` has to close now. Otherwise arranges for the task to be woken for the
    /// next check.
    pub(super) fn poll_timeout_reason(&mut self, cx: &mut Context<'_>, peer: Option<IpAddr>) -> Option<TimeoutReason> {
        if let Some(timer) = &mut self.caller_timer {
            if self.has_caller.load(Relaxed) {
                self.caller_timer = None;
            } else if timer.as_mut().poll(cx).is_ready() {
                tracing::debug!(?peer, "closed a connection: {}", TimeoutReason::NoCaller);
                return Some(TimeoutReason::NoCaller);
            }
        }
        while self.sample_timer.as_mut().poll(cx).is_ready() {
            self.sample_timer.as_mut().reset(Instant::now() + SAMPLE_INTERVAL);
            let sample = self.sample(peer);
            if let Some(timeout_reason) = sample.timeout_reason_since(&self.last_sample) {
                self.memory.budgets.log_closing(peer, &timeout_reason);
                return Some(timeout_reason);
            }
            self.last_sample = sample;
        }
        None
    }

    fn sample(&self, peer: Option<IpAddr>) -> Sample {
        let memory = &self.memory;
        let requests = &memory.requests;
        Sample {
            received_bytes: self.received_bytes,
            sent_bytes: self.sent_bytes,
            made_bytes: memory.made_bytes.load(Relaxed),
            freed_bytes: memory.freed_bytes.load(Relaxed),
            response_shortages: memory.budgets.response_shortages.load(Relaxed),
            holds_request: requests.streams_in_budget.load(Relaxed) > requests.streams_waiting.load(Relaxed),
            request_waits: requests.waits.load(Relaxed),
            requests_wait: memory.budgets.requests.is_needed_from(&memory.owner(peer)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_reader_is_closed_only_while_others_lack_memory() {
        let before = Sample { made_bytes: 900, freed_bytes: 100, ..Sample::default() };
        let slow = Sample { sent_bytes: 99, response_shortages: 1, ..before };
        assert_eq!(slow.timeout_reason_since(&before), Some(TimeoutReason::SlowReader));
        assert_eq!(Sample { response_shortages: 0, ..slow }.timeout_reason_since(&before), None);
        assert_eq!(Sample { sent_bytes: 100, ..slow }.timeout_reason_since(&before), None);
        // The client has taken the last bytes of its response, and has a new one.
        assert_eq!(Sample { made_bytes: 2_000, freed_bytes: 900, ..slow }.timeout_reason_since(&before), None);
    }

    #[test]
    fn a_slow_sender_is_closed_only_while_others_wait_and_if_it_could_have_sent() {
        let before = Sample { holds_request: true, ..Sample::default() };
        let slow = Sample { received_bytes: SEND_BYTES_MIN - 1, requests_wait: true, ..before };
        assert_eq!(slow.timeout_reason_since(&before), Some(TimeoutReason::SlowSender));
        assert_eq!(slow.timeout_reason_since(&Sample::default()), None, "the request is new");
        for innocent in [
            Sample { requests_wait: false, ..slow },
            Sample { received_bytes: SEND_BYTES_MIN, ..slow },
            Sample { request_waits: 1, ..slow },
            Sample { holds_request: false, ..slow },
        ] {
            assert_eq!(innocent.timeout_reason_since(&before), None, "{innocent:?}");
        }
    }
}
