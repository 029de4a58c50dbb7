//! Keeps a leader or a candidate in its role while Raft's own calls are slow, because of a disk, their size or
//! distance.
//!
//! openraft sends nothing while it writes, and a follower responds only after its own write. Longer election timeouts
//! would hide that, but delay each failover. So a controller that waits sends keep-alives, which need no disk at either
//! end. A dead leader sends none, and is replaced as quickly as ever.
//!
//! The receiver compares the sender's disk with its own. **Example**: the leader has been writing for 2 s. A follower
//! whose last write took 1 s goes on waiting, because no other leader would be faster. One whose last write took 5 ms
//! has ignored the keep-alives for a second, and holds an election.
//!
//! Safety does not depend on any of this: a keep-alive only delays elections.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Vote;

/// The lowest rate at which entries are sent, parsed and written.
const BYTES_PER_SECOND_MIN: f64 = (512 << 10) as f64;
/// The time for which a controller with a fast disk waits for a write of the leader.
const PATIENCE_MIN: Duration = Duration::from_secs(1);
/// It also waits for so many times as long as its own last write has taken.
const PATIENCE_WRITES: u32 = 3;
/// A disk that has not finished a write after this time is stalled, however slow the others are.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// Returns the time that is allowed for sending or writing so many bytes, in addition to any timeout.
pub(super) fn time_for(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND_MIN)
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct KeepAliveRequest {
    /// The sender's vote for itself, which it may still be writing.
    pub vote: Vote,
    /// The sender's [`WriteTimes::delay`].
    pub delay: Duration,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct KeepAliveResponse {
    /// The receiver has restarted its election timeout.
    pub is_followed: bool,
}

/// The durations of the writes that Raft waits for. No I/O: time is an argument.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WriteTimes {
    /// The start of the running write, and the time that its size explains.
    running: Option<(Instant, Duration)>,
    last_delay: Duration,
}

impl WriteTimes {
    /// Notes that a write begins, or how large the running one is.
    pub(super) fn begin(&mut self, bytes: usize, now: Instant) {
        self.running = Some((self.running.map_or(now, |(since, _)| since), time_for(bytes)));
    }

    pub(super) fn end(&mut self, now: Instant) {
        *self = Self { running: None, last_delay: self.delay(now) };
    }

    /// Returns for how long the running write has taken. `None`: nothing is being written.
    pub(crate) fn writing_for(&self, now: Instant) -> Option<Duration> {
        self.running.map(|(since, _)| now.saturating_duration_since(since))
    }

    /// Returns by how much the running write has taken longer than its size explains.
    pub(super) fn delay(&self, now: Instant) -> Duration {
        self.running.map_or(Duration::ZERO, |(since, allowed)| now.saturating_duration_since(since + allowed))
    }

    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        self.delay(now) > STALLED_AFTER
    }

    /// Returns whether to go on waiting for another controller whose write has this delay.
    pub(super) fn tolerates(&self, delay: Duration, now: Instant) -> bool {
        delay <= (PATIENCE_MIN + self.last_delay.max(self.delay(now)) * PATIENCE_WRITES).min(STALLED_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_slow_leader_is_tolerated_only_by_controllers_that_are_slow_too() {
        let (start, mut times) = (Instant::now(), WriteTimes::default());
        assert!(times.tolerates(SECOND, start) && !times.tolerates(SECOND * 2, start));
        times.begin(0, start);
        times.end(start + SECOND * 5);
        assert!(times.tolerates(STALLED_AFTER, start) && !times.tolerates(STALLED_AFTER + SECOND, start));
    }

    #[test]
    fn a_large_write_is_delayed_only_after_the_time_for_its_size() {
        let (start, mut times) = (Instant::now(), WriteTimes::default());
        times.begin(0, start);
        times.begin(10 << 20, start + SECOND);
        assert_eq!([20, 21].map(|seconds| times.delay(start + SECOND * seconds)), [Duration::ZERO, SECOND]);
        assert!(!times.is_stalled(start + SECOND * 30) && times.is_stalled(start + SECOND * 31));
    }
}
