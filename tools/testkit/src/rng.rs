//! Random choices that follow from a seed.

use std::ops::Range;
use std::time::Duration;

use highwater_env::{Entropy, SeededEntropy};

pub struct Rng(SeededEntropy);

impl Rng {
    /// Generators with the same seed and different purposes are independent of each other.
    pub fn new(seed: u64, purpose: &str) -> Self {
        let mixed = purpose.bytes().fold(seed, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
        Self(SeededEntropy::new(mixed))
    }

    pub fn seed(&self) -> u64 {
        self.0.next_u64()
    }

    /// Returns 0 if `bound` is 0.
    pub fn below(&self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    pub fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns the start of the range if it is empty.
    pub fn millis(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(range.start + self.below(range.end.saturating_sub(range.start)))
    }

    /// # Panics
    /// If there are no items.
    pub fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize].clone()
    }

    pub fn shuffled<T>(&self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut items: Vec<T> = items.into_iter().collect();
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last as u64 + 1) as usize);
        }
        items
    }
}
