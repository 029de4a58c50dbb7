//! Decides when the active controller hands over because its own network may be at fault. No I/O: time is an argument.
//!
//! One lost broker is that broker's fault. If several are lost, one faulty node explains it only if that node is this
//! controller. It can still have its quorum, so Raft does not replace it.

use std::time::Duration;

use tokio::time::Instant;

/// Time after which the pings of other brokers show whether a fenced broker is dead.
const UNREACHABLE_MAX: Duration = Duration::from_secs(6);
/// The least time between two hand-overs of one controller. The lost brokers may reach no controller at all.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(30);

/// Outlasts the terms of one controller.
#[derive(Debug, Default)]
pub(crate) struct SelfCheck {
    unreachable_since: Option<Instant>,
    handed_over_at: Option<Instant>,
}

impl SelfCheck {
    /// Notes whether several fenced brokers seem to run. Returns whether that has lasted long enough for a hand-over.
    pub(super) fn note_unreachable(&mut self, are_unreachable: bool, now: Instant) -> bool {
        self.unreachable_since = are_unreachable.then(|| self.unreachable_since.unwrap_or(now));
        self.unreachable_since.is_some_and(|since| now >= since + UNREACHABLE_MAX)
    }

    /// Returns whether a hand-over may begin now, and counts it.
    pub(super) fn admit_hand_over(&mut self, now: Instant) -> bool {
        let is_admitted = self.handed_over_at.is_none_or(|at| now >= at + HAND_OVER_PAUSE);
        if is_admitted {
            *self = Self { unreachable_since: None, handed_over_at: Some(now) };
        }
        is_admitted
    }
}
