//! Counters of the connections to a broker.

use highwater_metrics::Counter;

/// The step in which a peer was too slow, so that its connection was closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TooSlow {
    /// The first request or authentication has not come within `limits.handshake_ms`.
    Handshake,
    /// The client has not read its responses while others needed their memory.
    Reading,
    /// The client has not sent the rest of a request while others waited for its memory.
    Sending,
}

impl TooSlow {
    pub const ALL: [Self; 3] = [Self::Handshake, Self::Reading, Self::Sending];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Handshake => "handshake",
            Self::Reading => "reading",
            Self::Sending => "sending",
        }
    }
}

/// The counters of all listeners.
#[derive(Default)]
pub struct ConnectionMetrics {
    pub accepted: Counter,
    pub closed: Counter,
    pub rejected: Counter,
    too_slow: [Counter; TooSlow::ALL.len()],
}

impl ConnectionMetrics {
    /// Returns the counter of the connections that were closed for this reason.
    pub fn too_slow(&self, reason: TooSlow) -> &Counter {
        &self.too_slow[reason as usize]
    }
}
