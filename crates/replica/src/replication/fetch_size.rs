//! Decides how many bytes of one partition a follower gets in one response. No I/O: time is an argument.
//!
//! A partition has one fetch in flight, so a distant follower needs large responses to keep up. But the other
//! partitions of the stream wait behind them. So the size grows only while distance, and not size, decides how long a
//! fetch takes.
//!
//! **Example**: the follower asks again 150 ms after 256 KiB were sent. 8 MiB take 220 ms, which is less than twice as
//! long, so the size reaches its maximum. On a link of 10 Mbit/s, 1 MiB takes 990 ms against 360 ms, and it stays
//! there.

use std::time::Duration;

use tokio::time::Instant;

pub(super) const FETCH_BYTES_MIN: usize = 256 << 10;
/// This much is always open of a stream's flow-control window, so it is sent in one round trip.
pub(super) const FETCH_BYTES_MAX: usize = 10 << 20;
/// A follower that asks again within this time is near. Its disk limits it, and not the size of responses.
const NEAR: Duration = Duration::from_millis(5);
/// The interval at which the round trip is measured anew, with smaller responses, because the route may have changed.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct FetchSize {
    bytes: usize,
    /// The shortest time from a response to the next fetch since `probed_at`.
    round_trip: Duration,
    probed_at: Instant,
}

impl FetchSize {
    pub(super) fn new(now: Instant) -> Self {
        Self { bytes: FETCH_BYTES_MIN, round_trip: Duration::MAX, probed_at: now }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Notes that the follower has asked for the next records `took` after `sent` bytes were sent.
    pub(super) fn note_fetch(&mut self, sent: usize, took: Duration, now: Instant) {
        self.round_trip = self.round_trip.min(took);
        let bytes = if now >= self.probed_at + PROBE_INTERVAL {
            (self.round_trip, self.probed_at) = (Duration::MAX, now);
            self.bytes / 4
        } else if self.round_trip < NEAR || took > self.round_trip * 4 {
            self.bytes / 2
        } else if sent > self.bytes / 2 && took < self.round_trip * 2 {
            self.bytes * 2
        } else {
            self.bytes
        };
        self.bytes = bytes.clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sizes of the responses to a follower that is far behind, during five minutes.
    fn sizes(round_trip_ms: u64, megabits: f64) -> Vec<usize> {
        let start = Instant::now();
        let (mut size, mut now) = (FetchSize::new(start), start);
        let fetch = || {
            let sent = size.bytes();
            let took = Duration::from_millis(round_trip_ms) + Duration::from_secs_f64(sent as f64 * 8e-6 / megabits);
            now += took;
            size.note_fetch(sent, took, now);
            (now < start + Duration::from_secs(300)).then_some(sent)
        };
        std::iter::from_fn(fetch).collect()
    }

    #[test]
    fn a_distant_follower_gets_at_least_8_mib_a_fetch() {
        let sizes = sizes(150, 1000.0);
        assert!(sizes.iter().sum::<usize>() / sizes.len() >= 8 << 20);
    }

    #[test]
    fn a_near_follower_and_a_thin_link_get_small_responses() {
        assert_eq!(sizes(1, 1000.0).into_iter().max(), Some(FETCH_BYTES_MIN));
        assert!(sizes(150, 10.0).into_iter().max() <= Some(2 << 20));
    }
}
