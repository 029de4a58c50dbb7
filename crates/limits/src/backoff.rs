//! Random, growing pauses between attempts.

use std::time::Duration;

use highwater_env::Entropy;

/// The longest pause. Without this limit, a configured `Duration::MAX` would overflow in calculations.
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The pauses between attempts. They begin with `first` and double with each failure, up to `max`. Each pause is varied
/// at random, so that several callers do not retry at the same moment.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    jitter: Jitter,
    failures: u32,
}

#[derive(Debug, Clone, Copy)]
enum Jitter {
    Fifth,
    Half,
}

impl Backoff {
    /// Returns pauses that are up to a fifth shorter or longer than their nominal length.
    pub fn new(first: Duration, max: Duration) -> Self {
        Self { first, max: max.min(PAUSE_MAX), jitter: Jitter::Fifth, failures: 0 }
    }

    /// Returns pauses that take between half of their nominal length and all of it.
    pub fn with_half_jitter(first: Duration, max: Duration) -> Self {
        Self { jitter: Jitter::Half, ..Self::new(first, max) }
    }

    /// Returns the pause after another failure.
    pub fn next(&mut self, entropy: &dyn Entropy) -> Duration {
        let nominal = self.first.saturating_mul(1 << self.failures.min(16)).min(self.max);
        self.failures = self.failures.saturating_add(1);
        let (shortest, range_micros) = match self.jitter {
            Jitter::Fifth => {
                let fifth = nominal.as_micros() as u64 / 5;
                (nominal - Duration::from_micros(fifth), 2 * fifth)
            }
            Jitter::Half => (nominal / 2, (nominal / 2).as_micros() as u64),
        };
        shortest + Duration::from_micros(entropy.below(range_micros + 1))
    }

    /// Returns whether so many attempts have failed in a row that the cluster's metadata may be stale.
    pub fn suggests_stale_metadata(&self) -> bool {
        self.failures >= 4
    }

    /// Begins again with the first pause, after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_env::SeededEntropy;

    /// Checks that each pause is between `shortest` and `longest` percent of its nominal length.
    fn check(mut backoff: Backoff, shortest: u128, longest: u128) {
        let entropy = SeededEntropy::new(1);
        for nominal_ms in [10, 20, 40, 80, 80, 80].into_iter().chain([80; 40]) {
            let pause = backoff.next(&entropy).as_micros();
            assert!((nominal_ms * shortest * 10..=nominal_ms * longest * 10).contains(&pause), "{pause} µs");
        }
        backoff.reset();
        assert!(backoff.next(&entropy).as_micros() <= 10 * longest * 10);
    }

    #[test]
    fn pauses_double_up_to_the_maximum_and_restart_after_a_success() {
        let first = Duration::from_millis(10);
        let max = Duration::from_millis(80);
        check(Backoff::new(first, max), 80, 120);
        check(Backoff::with_half_jitter(first, max), 50, 100);
    }

    #[test]
    fn the_longest_duration_is_a_valid_maximum() {
        let mut backoff = Backoff::new(Duration::MAX, Duration::MAX);
        assert!(backoff.next(&SeededEntropy::new(1)) <= PAUSE_MAX * 6 / 5);
    }
}
