//! Limits the byte rate of background work.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Tells when the next transfer may begin. Unlike a token bucket, it allows no burst after an idle time.
///
/// Example with 1 MB/s: a read of 2 MB begins at second 10, and takes 0.5 s. The next read may begin at second 12.
#[derive(Debug, Clone)]
pub struct Pacer {
    ready_at: Instant,
}

impl Default for Pacer {
    fn default() -> Self {
        Self { ready_at: Instant::now() }
    }
}

impl Pacer {
    /// Counts a transfer. Its share of time runs from `since`, or from the end of the earlier shares if that is later.
    /// A rate of 0 is taken as 1.
    pub fn charge(&mut self, bytes: u64, bytes_per_second: u64, since: Instant) {
        let share = Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);
        self.ready_at = self.ready_at.max(since) + share;
    }

    /// Returns when the next transfer may begin.
    pub fn ready_at(&self) -> Instant {
        self.ready_at
    }

    /// Waits until the next transfer may begin.
    pub async fn ready(&self) {
        sleep_until(self.ready_at).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_transfers_share_the_rate_and_idle_time_is_not_saved() {
        let mut pacer = Pacer::default();
        let start = pacer.ready_at();
        for (bytes, rate, since, ready) in [(200, 100, 0, 2), (100, 100, 1, 3), (100, 50, 60, 62), (5, 0, 62, 67)] {
            pacer.charge(bytes, rate, start + Duration::from_secs(since));
            assert_eq!(pacer.ready_at() - start, Duration::from_secs(ready));
        }
    }
}
