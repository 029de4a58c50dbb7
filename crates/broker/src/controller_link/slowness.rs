//! Decides whether this broker is so much slower than the others that they do better without it. No I/O: time is an
//! argument.
//!
//! A broker can meet each timeout and still stall clients: a transaction waits for it about a dozen times. Its *delay*
//! is the longest of three times: a running fsync, the wait for the CPU, and two round trips to its nearest peer.
//!
//! Example with a limit of 750 ms: from 0 s on, each fsync of broker 1 takes 2 s. At about 4 s it counts as slow, and
//! gives up its roles. If broker 2 also has delays of over 250 ms, the cause is a common one, and nothing changes.
//!
//! If only the link between two quick brokers is slow, the one with the higher id counts as slow.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use highwater_types::BrokerId;
use tokio::time::Instant;

/// Long delays must go on for this long. A single pause or a single slow fsync moves no leadership.
const SLOW_AFTER: Duration = Duration::from_secs(3);
/// Delays that are further apart are separate incidents.
const GAP_MAX: Duration = Duration::from_secs(4);
/// The time without a long delay after which a slow broker takes its roles again.
const RECOVERED_AFTER: Duration = Duration::from_secs(8);
/// A quick broker stays below the limit by this factor.
const QUICK_FACTOR: u32 = 3;
/// A write waits for one fsync, but crosses the network twice: from the caller, and to a follower.
const ROUND_TRIPS_PER_WRITE: u32 = 2;

/// The result of the last ping of another broker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerSpeed {
    pub round_trip: Duration,
    pub measured_at: Instant,
    pub has_lower_id: bool,
    /// The pinged broker has had no notable delay: see [`Slowness::is_quick`].
    pub is_quick: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Slowness {
    /// The brokers that respond to pings.
    peers: BTreeMap<BrokerId, PeerSpeed>,
    /// The first slow ping on each slow link for which this broker has to step back.
    slow_links: BTreeMap<BrokerId, Instant>,
    /// The last time at which this broker was not quick.
    delayed_at: Option<Instant>,
    /// The first and the last delay over the limit, in the current incident.
    incident: Option<Range<Instant>>,
    is_slow: bool,
}

impl Slowness {
    /// `None`: the broker has not responded.
    pub fn note_peer(&mut self, broker: BrokerId, speed: Option<PeerSpeed>) {
        match speed {
            Some(speed) => self.peers.insert(broker, speed),
            None => self.peers.remove(&broker),
        };
    }

    /// Notes the current delay of the disks and the CPU. Call it several times within `limit`.
    pub fn note_delay(&mut self, local: Duration, limit: Duration, now: Instant) {
        let nearest = self.nearest_peer();
        let delay = local.max(nearest.unwrap_or_default());
        if delay > limit / QUICK_FACTOR {
            self.delayed_at = Some(now);
        }
        let gap_max = if self.is_slow { RECOVERED_AFTER } else { GAP_MAX };
        self.incident.take_if(|incident| now > incident.end + gap_max);
        if local > limit || nearest.is_some_and(|round_trip| round_trip * ROUND_TRIPS_PER_WRITE > limit) {
            self.incident.get_or_insert(now..now).end = now;
        }
        if let Some(since) = self.find_slow_link(limit) {
            self.incident = Some(since..now);
        }
        let is_lasting = self.incident.as_ref().is_some_and(|incident| incident.end >= incident.start + SLOW_AFTER);
        let mut peers = self.peers.values();
        // The others take over this broker's work, so a delay at one of them does not end the state.
        let is_outlier = if self.is_slow {
            peers.any(|peer| peer.is_quick) || nearest.is_none()
        } else {
            peers.all(|peer| peer.is_quick) && nearest.is_some()
        };
        self.is_slow = is_lasting && is_outlier;
    }

    /// Returns since when a link has been slow. By its later pings, a peer would have noticed that it is the cause.
    fn find_slow_link(&mut self, limit: Duration) -> Option<Instant> {
        let is_slow =
            |peer: &PeerSpeed| peer.round_trip * ROUND_TRIPS_PER_WRITE > limit && peer.is_quick && peer.has_lower_id;
        self.slow_links.retain(|id, _| self.peers.get(id).is_some_and(is_slow));
        self.peers.iter().filter(|(_, peer)| is_slow(peer)).find_map(|(id, peer)| {
            let since = *self.slow_links.entry(*id).or_insert(peer.measured_at);
            (peer.measured_at >= since + SLOW_AFTER).then_some(since)
        })
    }

    /// Returns the round trip to each broker that responds.
    pub fn round_trips(&self) -> Vec<(u32, Duration)> {
        self.peers.iter().map(|(id, peer)| (id.get(), peer.round_trip)).collect()
    }

    fn nearest_peer(&self) -> Option<Duration> {
        self.peers.values().map(|peer| peer.round_trip).min()
    }

    pub fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Returns whether all recent delays were far below the limit.
    pub fn is_quick(&self, now: Instant) -> bool {
        self.delayed_at.is_none_or(|at| now > at + GAP_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(750);
    const NEAR: (u64, bool) = (1, true);

    /// Returns the times at which the decision changes within a minute. `peers` has round trips, and whether each peer
    /// is quick. Only the first has a lower id. All times are in milliseconds.
    fn changes(peers: &[(u64, bool)], delay_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let (start, mut slowness) = (Instant::now(), Slowness::default());
        let has_changed = |at: &u64| {
            for (id, &(round_trip, is_quick)) in (1..).zip(peers) {
                let (round_trip, measured_at) = (Duration::from_millis(round_trip), start + Duration::from_millis(*at));
                let speed = PeerSpeed { round_trip, measured_at, has_lower_id: id == 1, is_quick };
                slowness.note_peer(BrokerId::new(id), Some(speed));
            }
            let was_slow = slowness.is_slow();
            slowness.note_delay(Duration::from_millis(delay_at(*at)), LIMIT, start + Duration::from_millis(*at));
            slowness.is_slow() != was_slow
        };
        (0..60_000).step_by(250).filter(has_changed).collect()
    }

    #[test]
    fn a_broker_is_slow_while_its_long_delays_recur() {
        assert_eq!(changes(&[NEAR, NEAR], |at| if at < 20_000 { at % 2_000 } else { 0 }), [5_000, 28_000]);
        assert_eq!(changes(&[(400, true), (2_000, true)], |_| 0), [3_000]);
    }

    #[test]
    fn single_delays_make_no_broker_slow() {
        assert!(changes(&[NEAR, NEAR], |at| if at % 5_000 == 0 { 2_500 } else { 0 }).is_empty());
    }

    #[test]
    fn only_one_end_of_a_slow_link_is_slow() {
        assert_eq!(changes(&[(2_000, true), NEAR], |_| 0), [3_000]);
        assert!(changes(&[(2_000, false), NEAR], |_| 0).is_empty());
        assert!(changes(&[NEAR, (2_000, true)], |_| 0).is_empty());
    }

    #[test]
    fn a_broker_is_not_slow_unless_all_others_are_quick() {
        assert!(changes(&[NEAR, (1, false)], |_| 2_000).is_empty());
        assert!(changes(&[], |_| 2_000).is_empty());
    }

    #[test]
    fn a_broker_is_not_quick_long_before_it_is_slow() {
        let (now, mut slowness) = (Instant::now(), Slowness::default());
        slowness.note_delay(LIMIT / 2, LIMIT, now);
        assert!(!slowness.is_quick(now + GAP_MAX) && slowness.is_quick(now + GAP_MAX * 2));
    }
}
