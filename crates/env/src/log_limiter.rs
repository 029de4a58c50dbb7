//! Rate-limits log lines that a remote client can trigger.

use parking_lot::Mutex;
use std::time::Duration;

use tokio::time::Instant;

/// Lets one log line pass in each interval, and counts the others. The default interval is ten seconds.
#[derive(Debug)]
pub struct LogLimiter {
    every: Duration,
    state: Mutex<LimiterState>,
}

impl Default for LogLimiter {
    fn default() -> Self {
        Self::every(Duration::from_secs(10))
    }
}

#[derive(Debug, Default)]
struct LimiterState {
    last_line_at: Option<Instant>,
    held_back: u64,
}

impl LogLimiter {
    pub fn every(every: Duration) -> Self {
        Self { every, state: Mutex::default() }
    }

    /// Returns `None` if the line must not be logged. Otherwise returns how many lines were held back since the last
    /// one.
    pub fn admit(&self) -> Option<u64> {
        let mut state = self.state.lock();
        if state.last_line_at.is_some_and(|at| at.elapsed() < self.every) {
            state.held_back += 1;
            return None;
        }
        state.last_line_at = Some(Instant::now());
        Some(std::mem::take(&mut state.held_back))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_line_per_interval_passes_and_the_others_are_counted() {
        let limiter = LogLimiter::default();
        assert_eq!(limiter.admit(), Some(0));
        assert_eq!([limiter.admit(), limiter.admit()], [None, None]);
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(limiter.admit(), Some(2));
        assert_eq!(limiter.admit(), None);
    }
}
