//! Decides how fast replicas that are not in sync get old records from this broker, so that producers do not notice.
//! Pure code: [`ReplicationThrottle`](super::ReplicationThrottle) has the clock, and waits.
//!
//! The rate is adaptive. It is halved whenever produce requests take longer than usual, and grows by a tenth while
//! they do not. Example: produce requests usually take 4 ms, and copies get 64 MiB/s. Then the requests take 9 ms,
//! which is above the limit of 1.5 * 4 ms + 2 ms = 8 ms. Copies get 32 MiB/s immediately, and 35 MiB/s once requests
//! are below 8 ms again.
//!
//! The slowest requests count as well, because the average hides them: of 100 requests, 98 may take 3 ms, and 2 wait
//! 150 ms for a disk that is busy with copies. So the rate is also halved if the p99 stays above twice its usual value.
//!
//! **Invariant**: unless somebody has set a limit, copies get at least [`RATE_MIN`] more than producers write to this
//! broker. So every copy reaches the end of its log.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_metrics::HistogramCounts;

const MIB: f64 = (1 << 20) as f64;
/// The rate of a broker that has just started, in bytes per second.
const RATE_FIRST: f64 = 32.0 * MIB;
/// Copies get this rate, and what producers write, however slow the requests of producers are.
const RATE_MIN: f64 = MIB;
/// No disk or network is faster. The limit keeps the rate a sensible number.
const RATE_MAX: f64 = 4096.0 * MIB;
/// Reads can be ahead of the rate by this time, in seconds. The disks get the copies in small steps then, so that the
/// syncs of producers never wait for many bytes.
const AHEAD: f64 = 0.02;
/// The rate grows by this factor while produce requests are as fast as usual. With a larger one, copies would be too
/// fast in a large part of the time.
const GROWTH: f64 = 1.1;
/// Time over which the requests of producers are looked at. In a shorter time there are too few.
const OBSERVATION_MIN: Duration = Duration::from_millis(250);
/// Produce requests are slow if they take longer than this many times their usual latency, and [`SLOWER_BY`].
const SLOWER_TIMES: f64 = 1.5;
/// The same for their p99. It varies more, so it has to be too high in two observations in a row.
const P99_SLOWER_TIMES: f64 = 2.0;
/// In seconds. Keeps small changes of very short latencies from counting.
const SLOWER_BY: f64 = 0.002;
/// Number of observations over which the usual latency is averaged.
const USUAL_OVER: f64 = 8.0;
/// A shorter wait could be rounded to none.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// What this broker has done for producers since it started.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProducerLoad {
    /// Number of produce requests that got a response.
    pub responded: u64,
    /// The time that these requests took together, in microseconds.
    pub took_micros: u64,
    /// The number of requests by the time that they took.
    pub latencies: HistogramCounts,
    /// Produce requests wait for their responses now.
    pub is_waiting: bool,
    pub appended_bytes: u64,
}

/// The rate for all copies that this broker serves. `now` is the time since any fixed start, in all methods.
pub(super) struct CopyRate {
    /// The adaptive rate, in bytes per second.
    adaptive: f64,
    /// The least value of `adaptive` at the last observation.
    least: f64,
    /// Limits that somebody has set, in bytes per second, by the name of the setting. The smallest one counts.
    bounds: BTreeMap<&'static str, u64>,
    latency: UsualLatency,
    p99: UsualLatency,
    /// Whether the p99 was too high at the last observation.
    had_high_p99: bool,
    /// Bytes that were taken, and not paid for by the passing of time.
    debt: f64,
    /// Time up to which `debt` is paid for.
    paid_to: Duration,
    /// Bytes that were taken since the last observation.
    copied: f64,
    observed: (Duration, ProducerLoad),
}

impl CopyRate {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            adaptive: RATE_FIRST,
            least: RATE_MIN,
            bounds: BTreeMap::new(),
            latency: UsualLatency::default(),
            p99: UsualLatency::default(),
            had_high_p99: false,
            debt: 0.0,
            paid_to: now,
            copied: 0.0,
            observed: (now, ProducerLoad::default()),
        }
    }

    /// Returns a rate that is limited only by its bounds, as long as nobody calls [`observe`](Self::observe).
    pub(super) fn unlimited(now: Duration) -> Self {
        Self { adaptive: RATE_MAX, ..Self::new(now) }
    }

    /// Sets the limit with this name, in bytes per second, or removes it.
    pub(super) fn set_bound(&mut self, name: &'static str, bytes_per_second: Option<u64>) {
        match bytes_per_second {
            Some(rate) => self.bounds.insert(name, rate),
            None => self.bounds.remove(name),
        };
    }

    /// Returns the current rate: the adaptive one, or the smallest limit if that is smaller.
    pub(super) fn bytes_per_second(&self) -> f64 {
        let bound = self.bounds.values().min().map_or(f64::INFINITY, |bound| *bound as f64);
        self.adaptive.min(bound).max(1.0)
    }

    /// Takes `bytes` for one read, or returns how long the read has to wait before it asks again.
    pub(super) fn try_take(&mut self, bytes: usize, now: Duration) -> Result<(), Duration> {
        let rate = self.bytes_per_second();
        let elapsed = now.saturating_sub(self.paid_to);
        self.debt = (self.debt - rate * elapsed.as_secs_f64()).max(0.0);
        self.paid_to = self.paid_to.max(now);
        let excess = self.debt - rate * AHEAD;
        if excess > 0.0 {
            return Err(Duration::from_secs_f64(excess / rate).max(WAIT_MIN));
        }
        self.debt += bytes as f64;
        self.copied += bytes as f64;
        Ok(())
    }

    /// Corrects the size of a read that took `taken` bytes in advance, and has found `found` bytes.
    pub(super) fn correct(&mut self, taken: usize, found: usize) {
        let more = found as f64 - taken as f64;
        self.debt = (self.debt + more).max(0.0);
        self.copied += more;
    }

    /// Adapts the rate to the latency of produce requests. Call this regularly.
    pub(super) fn observe(&mut self, load: ProducerLoad, now: Duration) {
        let (before_at, before) = self.observed;
        let elapsed = now.saturating_sub(before_at);
        if elapsed < OBSERVATION_MIN {
            return;
        }
        self.observed = (now, load);
        let seconds = elapsed.as_secs_f64();
        let copied = std::mem::take(&mut self.copied);
        let is_slow = match load.responded.saturating_sub(before.responded) {
            0 => before.is_waiting && load.is_waiting,
            responded => {
                // If copies have the least rate already, they are not the cause of a higher latency either.
                let learns = copied <= 0.0 || self.adaptive <= self.least;
                self.note_latencies(&load, &before, responded, learns)
            }
        };
        let is_used = copied >= self.adaptive * seconds / 2.0;
        let factor = match is_slow {
            // If nothing was copied, something else makes the requests slow.
            true if copied > 0.0 => 0.5,
            false if is_used => GROWTH,
            _ => 1.0,
        };
        let appended = load.appended_bytes.saturating_sub(before.appended_bytes) as f64 / seconds;
        self.least = RATE_MIN + appended;
        self.adaptive = (self.adaptive * factor).min(RATE_MAX).max(self.least);
    }

    /// Takes the latencies of the requests that got a response since `before`. Returns whether they are slower than
    /// usual. With `learns`, copies are not the cause if they are.
    fn note_latencies(&mut self, load: &ProducerLoad, before: &ProducerLoad, responded: u64, learns: bool) -> bool {
        let average = load.took_micros.saturating_sub(before.took_micros) as f64 / 1e6 / responded as f64;
        // The first requests may have been slow because of copies. So a lower average always counts.
        let is_lower = self.latency.0.is_some_and(|usual| average < usual);
        let is_slow = self.latency.note(average, SLOWER_TIMES, learns || is_lower);
        let p99 = load.latencies.p99_since(&before.latencies);
        let has_high_p99 = p99.is_some_and(|p99| self.p99.note(p99.as_secs_f64(), P99_SLOWER_TIMES, learns));
        let had_high_p99 = std::mem::replace(&mut self.had_high_p99, has_high_p99);
        is_slow || (has_high_p99 && had_high_p99)
    }
}

/// The latency of produce requests, in seconds, while copies do not make them slow. `None`: there were no requests yet.
#[derive(Default)]
struct UsualLatency(Option<f64>);

impl UsualLatency {
    /// Returns whether a latency is more than `times` the usual one. With `learns`, it becomes a part of the usual one.
    ///
    /// So copies return to a higher rate if producers are slow for another reason, and never get producers used to slow
    /// responses.
    fn note(&mut self, latency: f64, times: f64, learns: bool) -> bool {
        let usual = *self.0.get_or_insert(latency);
        if learns {
            self.0 = Some(usual + (latency - usual) / USUAL_OVER);
        }
        latency > usual * times + SLOWER_BY
    }
}

#[cfg(test)]
mod tests {
    use highwater_metrics::Histogram;

    use super::*;

    const READ: usize = 1 << 20;

    /// A broker that copies as fast as it may, while it serves producers.
    struct TestReplicas {
        rate: CopyRate,
        now: Duration,
        /// The time of the last observation. The last read may have waited for a little longer.
        observed: Duration,
        load: ProducerLoad,
        took: Histogram,
    }

    impl TestReplicas {
        fn new() -> Self {
            let now = Duration::ZERO;
            let observed = Duration::ZERO;
            Self { rate: CopyRate::new(now), now, observed, load: ProducerLoad::default(), took: Histogram::default() }
        }

        /// Serves producers for `seconds`, with 100 requests in half a second, each of `latency_ms`. Returns the number
        /// of bytes that were copied.
        fn run(&mut self, seconds: u64, latency_ms: u64, has_copies: bool) -> usize {
            (0..seconds * 2).map(|_| self.run_half_second(&[(100, latency_ms)], has_copies)).sum()
        }

        /// Serves as many produce requests of each latency as `requests` says.
        fn run_half_second(&mut self, requests: &[(u64, u64)], has_copies: bool) -> usize {
            let mut copied = 0;
            self.observed += Duration::from_millis(500);
            while has_copies && self.now < self.observed {
                match self.rate.try_take(READ, self.now) {
                    Ok(()) => copied += READ,
                    Err(wait) => self.now += wait,
                }
            }
            self.now = self.now.max(self.observed);
            for (count, latency_ms) in requests {
                (0..*count).for_each(|_| self.took.record(Duration::from_millis(*latency_ms)));
            }
            self.load.responded = self.took.count();
            self.load.took_micros = self.took.sum_micros();
            self.load.latencies = self.took.counts();
            self.rate.observe(self.load, self.observed);
            copied
        }
    }

    #[test]
    fn copies_give_way_when_produce_requests_become_slower_and_return_when_they_are_fast() {
        let mut broker = TestReplicas::new();
        broker.run(10, 4, false);
        assert_eq!(broker.rate.adaptive, RATE_FIRST);
        broker.run(5, 4, true);
        let calm = broker.rate.adaptive;
        assert!(calm > 2.0 * RATE_FIRST, "{calm}");
        broker.run(1, 9, true);
        assert_eq!(broker.rate.adaptive, calm / 4.0);
        broker.run(10, 5, true);
        assert!(broker.rate.adaptive > calm, "{}", broker.rate.adaptive);
    }

    #[test]
    fn copies_give_way_when_a_few_requests_take_very_long() {
        let mut broker = TestReplicas::new();
        broker.run(10, 3, false);
        broker.run(5, 3, true);
        let calm = broker.rate.adaptive;
        broker.run_half_second(&[(98, 3), (2, 150)], true);
        assert!(broker.rate.adaptive >= calm, "once can be an accident");
        let before = broker.rate.adaptive;
        broker.run_half_second(&[(98, 3), (2, 150)], true);
        assert_eq!(broker.rate.adaptive, before / 2.0);
    }

    #[test]
    fn copies_always_get_more_than_producers_write() {
        let mut broker = TestReplicas::new();
        broker.run(5, 4, false);
        for latency_ms in (0..20).map(|n| 20_u64 << n) {
            broker.load.appended_bytes += 5 << 20;
            broker.run(1, latency_ms, true);
            assert!(broker.rate.adaptive >= RATE_MIN);
        }
        broker.load.appended_bytes += 5 << 20;
        broker.rate.observe(broker.load, broker.observed + Duration::from_millis(500));
        assert!(broker.rate.adaptive >= 11.0 * MIB, "5 MiB in half a second, and 1 MiB/s");
    }

    #[test]
    fn a_latency_that_does_not_come_from_copies_becomes_the_usual_one() {
        let mut broker = TestReplicas::new();
        broker.run(5, 4, false);
        broker.run(5, 40, true);
        assert!(broker.rate.adaptive < 4.0 * MIB, "{}", broker.rate.adaptive);
        broker.run(60, 40, true);
        assert!(broker.rate.adaptive > RATE_FIRST, "{}", broker.rate.adaptive);
    }

    #[test]
    fn copies_give_way_when_no_produce_request_gets_a_response() {
        let mut broker = TestReplicas::new();
        broker.load.is_waiting = true;
        for _ in 0..3 {
            broker.rate.try_take(READ, broker.now).unwrap();
            broker.now += Duration::from_secs(1);
            broker.rate.observe(broker.load, broker.now);
        }
        assert_eq!(broker.rate.adaptive, RATE_FIRST / 4.0, "the first observation does not know how long they waited");
    }

    #[test]
    fn the_smallest_bound_counts_and_is_kept_exactly() {
        let mut broker = TestReplicas::new();
        broker.rate.set_bound("one", Some(2 << 20));
        broker.rate.set_bound("other", Some(8 << 20));
        let copied = broker.run(100, 4, true) as f64;
        assert!((copied - 200.0 * MIB).abs() <= 2.0 * MIB, "{copied}");
        broker.rate.set_bound("one", None);
        let copied = broker.run(100, 4, true) as f64;
        assert!((copied - 800.0 * MIB).abs() <= 8.0 * MIB, "{copied}");
    }

    #[test]
    fn a_read_that_finds_little_counts_for_little() {
        let mut rate = CopyRate::new(Duration::ZERO);
        for _ in 0..100 {
            rate.try_take(READ, Duration::ZERO).unwrap();
            rate.correct(READ, 1000);
        }
        rate.try_take(READ, Duration::ZERO).unwrap();
        rate.correct(READ, 20 << 20);
        assert!(rate.try_take(READ, Duration::ZERO).is_err());
    }
}
