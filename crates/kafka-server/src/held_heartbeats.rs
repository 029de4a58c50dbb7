//! The state of a connection's held KIP-848 heartbeats. The coordinator decides which ones are held.

use std::sync::Once;
use std::time::Duration;

use highwater_coordination::group::Hold;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The largest heartbeat that is held. It gives its share of the memory budget back when it starts.
pub(crate) const HELD_BYTES_MAX: usize = 32 << 10;

pub(crate) struct HeldHeartbeats {
    /// `None`: the heartbeats of this connection are not held.
    round_trip: Mutex<Option<RoundTrip>>,
    first_request: Once,
    /// Notified when a request arrives behind the one in progress.
    pub next_request: Notify,
}

/// An upper bound of the time that a response and the next request spend in the network.
///
/// A client sends its first request only after the response to ApiVersions, and a heartbeat only after the response to
/// the one before it. So each such pause is at least a round trip, also through a proxy. The first one is usually close
/// to the truth. The others can be long: an application may subscribe long after it has connected, and acknowledges
/// only when it polls.
struct RoundTrip {
    pause_began: Instant,
    shortest_pause: Duration,
}

impl HeldHeartbeats {
    pub(crate) fn new(connected: Instant) -> Self {
        let round_trip = RoundTrip { pause_began: connected, shortest_pause: Duration::MAX };
        Self { round_trip: Mutex::new(Some(round_trip)), first_request: Once::new(), next_request: Notify::new() }
    }

    /// Holds no further heartbeat of this connection.
    pub(crate) fn disable(&self) {
        *self.round_trip.lock() = None;
    }

    /// Notes a request other than ApiVersions.
    pub(crate) fn on_request(&self, now: impl FnOnce() -> Instant) {
        self.first_request.call_once(|| _ = self.on_heartbeat(now()));
    }

    /// Notes a heartbeat, and returns whether it can be held.
    pub(crate) fn on_heartbeat(&self, arrived: Instant) -> Hold {
        let mut round_trip = self.round_trip.lock();
        let Some(RoundTrip { pause_began, shortest_pause }) = &mut *round_trip else { return Hold::Never };
        // A heartbeat that leaves the group does not wait for the response to the one before it.
        if let Some(pause) = arrived.checked_duration_since(*pause_began) {
            *shortest_pause = pause.min(*shortest_pause);
        }
        Hold::Allowed { round_trip: *shortest_pause }
    }

    pub(crate) fn on_response(&self, now: Instant) {
        if let Some(round_trip) = &mut *self.round_trip.lock() {
            round_trip.pause_began = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_subscribes_late_does_not_count_as_far_away() {
        let connected = Instant::now();
        let at = |ms| connected + Duration::from_millis(ms);
        let held = HeldHeartbeats::new(connected);
        held.on_request(|| at(2));
        assert_eq!(held.on_heartbeat(at(900)), Hold::Allowed { round_trip: Duration::from_millis(2) });
        held.on_response(at(901));
        // Other requests do not wait for a response.
        held.on_request(|| at(901));
        assert_eq!(held.on_heartbeat(at(1900)), Hold::Allowed { round_trip: Duration::from_millis(2) });
    }

    #[test]
    fn the_round_trip_is_the_shortest_pause_before_a_heartbeat() {
        let connected = Instant::now();
        let at = |ms| connected + Duration::from_millis(ms);
        let held = HeldHeartbeats::new(connected);
        for (arrived, responded, expected) in [(80, 90, 80), (120, 370, 30), (369, 371, 30), (700, 701, 30)] {
            assert_eq!(held.on_heartbeat(at(arrived)), Hold::Allowed { round_trip: Duration::from_millis(expected) });
            held.on_response(at(responded));
        }
        held.disable();
        assert_eq!(held.on_heartbeat(at(1000)), Hold::Never);
    }
}
