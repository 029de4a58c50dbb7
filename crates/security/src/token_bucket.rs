//! Measures how much a client uses, and tells it how long to wait.

use std::time::Duration;

/// An idle client may use the amount of this many seconds in one burst.
const BURST_SECONDS: f64 = 10.0;

/// The longest time that a client is told to wait. If it has to wait longer in all, it hears so again.
pub const THROTTLE_MAX: Duration = Duration::from_secs(30);

/// A record of how much the clients that share a quota have used lately.
///
/// The bucket holds 10 seconds' worth of tokens, and is filled at the rate of the quota. Example with 1 MB/s: a client
/// that was idle produces 12 MB in one request. 10 MB were in the bucket, so it has to wait 2 s for the others. From
/// then on it gets 1 MB/s.
///
/// The rate is an argument of each call, so that a new quota counts immediately. `now` is the time since any fixed
/// start.
#[derive(Debug, Clone)]
pub struct TokenBucket {
    /// The number of tokens that are missing in the bucket. It can be more than the bucket holds.
    used: f64,
    updated: Duration,
}

impl TokenBucket {
    /// Returns a full bucket.
    pub fn new(now: Duration) -> Self {
        Self { used: 0.0, updated: now }
    }

    /// Takes tokens for a request that was served, also if there are too few, and returns how long the client has to
    /// wait. As KIP-219 demands, the broker then responds immediately, and reads no further request for that long.
    pub fn take(&mut self, rate: f64, tokens: f64, now: Duration) -> Duration {
        self.refill(rate, now);
        self.used += tokens;
        self.throttle_time(rate)
    }

    /// Takes tokens for a request that is yet to be served, or returns how long the client has to wait before it asks
    /// again. As KIP-599 demands, one request may take more tokens than there are, and the next ones then have to wait.
    pub fn try_take(&mut self, rate: f64, tokens: f64, now: Duration) -> Result<(), Duration> {
        self.refill(rate, now);
        let throttle_time = self.throttle_time(rate);
        if !throttle_time.is_zero() {
            return Err(throttle_time);
        }
        self.used += tokens;
        Ok(())
    }

    /// Returns tokens that were taken for a request that has failed.
    pub fn refund(&mut self, tokens: f64) {
        self.used = (self.used - tokens).max(0.0);
    }

    /// Returns whether the bucket is full. It then says no more than a new one, and can be dropped.
    pub fn is_full(&mut self, rate: f64, now: Duration) -> bool {
        self.refill(rate, now);
        self.used <= 0.0
    }

    fn refill(&mut self, rate: f64, now: Duration) {
        let elapsed = now.saturating_sub(self.updated);
        self.used = (self.used - rate * elapsed.as_secs_f64()).max(0.0);
        self.updated = self.updated.max(now);
    }

    fn throttle_time(&self, rate: f64) -> Duration {
        let missing = self.used - rate * BURST_SECONDS;
        if missing <= 0.0 {
            return Duration::ZERO;
        }
        // With a rate of 0 this is infinite, and so the longest time.
        Duration::from_secs_f64((missing / rate).min(THROTTLE_MAX.as_secs_f64()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_client_waits_until_the_bucket_has_what_it_took() {
        let mut bucket = TokenBucket::new(seconds(100));
        assert_eq!(bucket.take(5.0, 50.0, seconds(100)), Duration::ZERO);
        assert_eq!(bucket.take(5.0, 10.0, seconds(100)), seconds(2));
        assert_eq!(bucket.take(5.0, 0.0, seconds(102)), Duration::ZERO);
        assert_eq!(bucket.take(5.0, 5.0, seconds(102)), seconds(1));
    }

    #[test]
    fn a_steady_client_gets_exactly_its_rate() {
        let mut bucket = TokenBucket::new(Duration::ZERO);
        let mut now = Duration::ZERO;
        let mut taken = 0.0_f64;
        while now < seconds(1_000) {
            now += bucket.take(100.0, 250.0, now);
            taken += 250.0;
        }
        // 1,000 s at 100 tokens per second, and the full bucket at the start.
        let expected = 100.0 * 1_010.0;
        assert!((taken - expected).abs() <= 250.0, "{taken} instead of {expected}");
    }

    #[test]
    fn a_long_wait_is_told_in_parts() {
        let mut bucket = TokenBucket::new(Duration::ZERO);
        assert_eq!(bucket.take(1.0, 50.0, Duration::ZERO), THROTTLE_MAX);
        assert_eq!(bucket.take(1.0, 0.0, seconds(30)), seconds(10));
        // Nothing is allowed with a rate of 0.
        assert_eq!(bucket.take(0.0, 1.0, seconds(30)), THROTTLE_MAX);
    }

    #[test]
    fn a_request_that_waits_is_rejected_and_takes_nothing() {
        let mut bucket = TokenBucket::new(Duration::ZERO);
        assert_eq!(bucket.try_take(1.0, 15.0, Duration::ZERO), Ok(()));
        assert_eq!(bucket.try_take(1.0, 1.0, Duration::ZERO), Err(seconds(5)));
        assert_eq!(bucket.try_take(1.0, 1.0, seconds(3)), Err(seconds(2)));
        assert_eq!(bucket.try_take(1.0, 1.0, seconds(5)), Ok(()));
    }

    #[test]
    fn a_new_rate_counts_at_once_and_time_never_goes_back() {
        let mut bucket = TokenBucket::new(seconds(10));
        assert_eq!(bucket.take(1.0, 20.0, seconds(10)), seconds(10));
        assert_eq!(bucket.take(2.0, 0.0, seconds(10)), Duration::ZERO);
        assert_eq!(bucket.take(1.0, 0.0, seconds(5)), seconds(10));
        assert!(!bucket.is_full(1.0, seconds(29)));
        assert!(bucket.is_full(1.0, seconds(30)));
    }
}
