//! Random numbers.

use parking_lot::Mutex;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// A source of random numbers, for ids, jitter and seeds of decisions; not for cryptography.
pub trait Entropy: Send + Sync + 'static {
    fn next_u64(&self) -> u64;

    fn next_u128(&self) -> u128 {
        (u128::from(self.next_u64()) << 64) | u128::from(self.next_u64())
    }

    /// Returns a number in `0..bound`, or 0 if `bound` is 0. The distribution is uniform enough for jitter and
    /// choices.
    fn below(&self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.next_u64() % bound }
    }
}

/// A generator that is seeded by the operating system.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsEntropy;

impl Entropy for OsEntropy {
    fn next_u64(&self) -> u64 {
        rand::rng().next_u64()
    }
}

/// A generator that yields the same numbers for the same seed.
#[derive(Debug)]
pub struct SeededEntropy(Mutex<StdRng>);

impl SeededEntropy {
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(StdRng::seed_from_u64(seed)))
    }
}

impl Entropy for SeededEntropy {
    fn next_u64(&self) -> u64 {
        // A panic of another thread leaves the generator in a valid state, so a poisoned lock is ignored.
        self.0.lock().next_u64()
    }
}
