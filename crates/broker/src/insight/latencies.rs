//! Measures percentiles of recent durations, from the samples of a histogram.

use std::time::Duration;

use highwater_diagnostics::Median;
use highwater_metrics::HistogramCounts;

use crate::window::Window;

/// The time over which the 99th percentile is taken.
const LONG_SPAN: Duration = Duration::from_secs(60);
/// The time over which the median is taken, if it has enough operations. Slow operations are few, because each waits
/// for the one before it. So they become the median only once the fast ones have left the window.
const SHORT_SPAN: Duration = Duration::from_secs(20);
/// Fewer operations have no median.
const OPERATIONS_MIN: u64 = 15;
/// The time for which the lowest median counts as the usual one.
const USUAL_AGE_MAX: Duration = Duration::from_secs(3600);

pub(super) struct Latencies {
    short: Window<HistogramCounts>,
    long: Window<HistogramCounts>,
    /// The lowest upper bound of a median, and when it was last seen.
    usual: Option<(Duration, Duration)>,
}

impl Default for Latencies {
    /// Returns the samples at the start of the process, when the histogram is empty.
    fn default() -> Self {
        let window = |span| Window::new(span, Duration::ZERO, HistogramCounts::default());
        Self { short: window(SHORT_SPAN), long: window(LONG_SPAN), usual: None }
    }
}

impl Latencies {
    pub fn sample(&mut self, now: Duration, counts: HistogramCounts) {
        self.short.push(now, counts);
        self.long.push(now, counts);
        self.usual = self.usual.filter(|(_, at)| now.saturating_sub(*at) < USUAL_AGE_MAX);
        if let Some(median) = self.median(&counts).filter(|median| median.within == median.usual) {
            self.usual = Some((median.within, now));
        }
    }

    /// Returns the 99th percentile of the last minute. `counts` are the current ones.
    pub fn p99(&self, counts: &HistogramCounts) -> Option<Duration> {
        counts.p99_since(self.long.oldest().1)
    }

    pub fn median(&self, counts: &HistogramCounts) -> Option<Median> {
        let earlier = [&self.short, &self.long].map(|window| window.oldest().1);
        let earlier = earlier.into_iter().find(|earlier| counts.count_since(earlier) >= OPERATIONS_MIN)?;
        let bucket = counts.percentile_since(earlier, 50)?;
        let usual = self.usual.map_or(bucket.end, |(usual, _)| usual.min(bucket.end));
        Some(Median { above: bucket.start, within: bucket.end, usual })
    }
}

#[cfg(test)]
mod tests {
    use highwater_metrics::Histogram;

    use super::*;

    #[test]
    fn a_few_slow_operations_become_the_median_and_the_fast_ones_stay_the_usual() {
        let histogram = Histogram::default();
        let mut latencies = Latencies::default();
        let ms = Duration::from_millis;
        assert_eq!(latencies.median(&histogram.counts()), None);
        for (sample, took) in (1..).zip([20; 6].into_iter().chain([400; 4])) {
            (0..5000 / took).for_each(|_| histogram.record(ms(took)));
            latencies.sample(Duration::from_secs(5 * sample), histogram.counts());
        }
        assert_eq!(
            latencies.median(&histogram.counts()),
            Some(Median { above: ms(250), within: ms(500), usual: ms(25) })
        );
    }
}
