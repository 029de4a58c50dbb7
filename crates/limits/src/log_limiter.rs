//! Rate-limits log lines that a remote client can trigger.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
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

    /// Returns whether the next line would pass.
    fn is_idle(&self) -> bool {
        self.state.lock().last_line_at.is_none_or(|at| at.elapsed() >= self.every)
    }
}

/// Limits log lines for each of many keys, such as the names of users. A client that makes up names can fill neither
/// the log nor the memory: once there are too many keys, all further ones share one limit.
#[derive(Debug)]
pub struct KeyedLogLimiter {
    every: Duration,
    keys_max: usize,
    /// The limits, by the hashes of their keys.
    by_key: Mutex<BTreeMap<u64, LogLimiter>>,
    /// The limit of all keys that have none of their own.
    others: LogLimiter,
}

impl KeyedLogLimiter {
    /// Lets one line pass for each key in each interval. At most `keys_max` keys have a limit of their own at a time.
    pub fn new(every: Duration, keys_max: usize) -> Self {
        Self { every, keys_max, by_key: Mutex::default(), others: LogLimiter::every(every) }
    }

    /// Returns `None` if the line must not be logged. Otherwise returns how many lines with the same limit were held
    /// back since the last one.
    pub fn admit(&self, key: &impl Hash) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let key = hasher.finish();
        let mut by_key = self.by_key.lock();
        if by_key.len() >= self.keys_max && !by_key.contains_key(&key) {
            by_key.retain(|_, limiter| !limiter.is_idle());
            if by_key.len() >= self.keys_max {
                return self.others.admit();
            }
        }
        by_key.entry(key).or_insert_with(|| LogLimiter::every(self.every)).admit()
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

    #[tokio::test(start_paused = true)]
    async fn each_key_has_a_limit_and_too_many_keys_share_one() {
        let limiter = KeyedLogLimiter::new(Duration::from_secs(10), 2);
        assert_eq!([limiter.admit(&"a"), limiter.admit(&"b")], [Some(0), Some(0)]);
        assert_eq!([limiter.admit(&"a"), limiter.admit(&"a")], [None, None]);
        // There is no space for these keys, so the second one waits for the first.
        assert_eq!([limiter.admit(&"c"), limiter.admit(&"d")], [Some(0), None]);
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(limiter.admit(&"a"), Some(2));
        // The limit of "b" has no use any more, and makes space.
        assert_eq!([limiter.admit(&"d"), limiter.admit(&"e")], [Some(0), Some(1)]);
    }
}
