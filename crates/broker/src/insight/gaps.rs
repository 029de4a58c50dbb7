//! Measures how fast gaps grow and shrink. A gap is a number that should be 0, such as the number of records that a
//! follower lacks.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::window::Window;

/// The latest sizes of many gaps, each with a key.
#[derive(Debug)]
pub(super) struct Gaps<K> {
    /// The time over which changes are measured.
    span: Duration,
    /// A shorter time does not show at which rate a gap changes.
    time_min: Duration,
    by_key: BTreeMap<K, KnownGap>,
}

#[derive(Debug)]
struct KnownGap {
    /// The time of the first sample.
    since: Duration,
    sizes: Window<u64>,
}

impl<K: Ord> Gaps<K> {
    pub fn new(span: Duration, time_min: Duration) -> Self {
        Self { span, time_min, by_key: BTreeMap::new() }
    }

    /// Takes a sample of all gaps that there are now. Forgets all others, and returns for how long each of them was
    /// known.
    pub fn sample(&mut self, now: Duration, current: impl IntoIterator<Item = (K, u64)>) -> Vec<(K, Duration)> {
        let mut known = std::mem::take(&mut self.by_key);
        for (key, size) in current {
            let gap = match known.remove(&key) {
                Some(mut gap) => {
                    gap.sizes.push(now, size);
                    gap
                }
                None => KnownGap { since: now, sizes: Window::new(self.span, now, size) },
            };
            self.by_key.insert(key, gap);
        }
        known.into_iter().map(|(key, gap)| (key, now.saturating_sub(gap.since))).collect()
    }

    /// Returns the rate at which the gap has shrunk, per second. `size` is its current size. The rate is negative if
    /// the gap has grown, and `None` if the gap has not been known for long enough.
    pub fn catch_up_rate(&self, key: &K, now: Duration, size: u64) -> Option<f64> {
        let (since, before) = self.by_key.get(key)?.sizes.oldest();
        let time = now.saturating_sub(since);
        (time >= self.time_min).then(|| (*before as f64 - size as f64) / time.as_secs_f64())
    }

    /// Returns the time since the first sample of the gap. Returns `None` if no sample has it.
    pub fn known_for(&self, key: &K, now: Duration) -> Option<Duration> {
        self.by_key.get(key).map(|gap| now.saturating_sub(gap.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_has_a_rate_once_it_is_known_for_a_while_and_is_forgotten_when_it_closes() {
        let seconds = Duration::from_secs;
        let mut gaps = Gaps::new(seconds(30), seconds(3));
        assert_eq!((gaps.catch_up_rate(&"a", seconds(0), 7), gaps.known_for(&"a", seconds(0))), (None, None));
        gaps.sample(seconds(0), [("a", 1_000), ("b", 10)]);
        assert_eq!(gaps.catch_up_rate(&"a", seconds(2), 900), None, "it is too early");
        assert_eq!(gaps.catch_up_rate(&"a", seconds(4), 600), Some(100.0));
        gaps.sample(seconds(5), [("a", 500), ("b", 60)]);
        assert_eq!(gaps.catch_up_rate(&"b", seconds(10), 110), Some(-10.0), "it grows");
        assert_eq!(gaps.known_for(&"a", seconds(10)), Some(seconds(10)));
        gaps.sample(seconds(10), [("b", 110)]);
        gaps.sample(seconds(15), [("a", 5)]);
        assert_eq!(gaps.known_for(&"a", seconds(16)), Some(seconds(1)), "this is another gap");
        assert_eq!(gaps.known_for(&"b", seconds(16)), None);
    }
}
