//! The two clocks of a broker: elapsed time for timeouts, and wall-clock time for timestamps and retention.
//!
//! Any one machine's wall clock may be wrong. So the start of a wait is stamped with a time that is not too early
//! ([`Clock::arrival_time`]), and its end is judged by a time that is not too late ([`Clock::expiry_time`]).

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use highwater_env::{CLOCK_SKEW_MAX, Skew, SkewWatch, WallClock};
use highwater_types::TimestampMs;
use highwater_types::mutation::{self, Mutation};
use tokio::time::Instant;

/// The cluster's time goes back only after so many heartbeats in a row have stated an earlier one. A heartbeat that is
/// late states too early a time.
const HEARTBEATS_TO_GO_BACK: usize = 16;
/// A warning is logged after so many heartbeats without a time.
const HEARTBEATS_TO_WARN: u64 = 120;
/// The value of a bound that is not known.
const UNKNOWN: i64 = i64::MIN;

/// The clocks of one broker. Elapsed time counts from the broker's start. Cheap to clone.
#[derive(Clone)]
pub struct Clock {
    start: Instant,
    wall: Arc<dyn WallClock>,
    cluster: Arc<ClusterTime>,
}

/// The bounds of the cluster's time that the active controller states with a heartbeat, in milliseconds since 1970.
/// They differ if an even number of brokers is connected, and their clocks disagree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatedTime {
    pub earliest_ms: i64,
    pub latest_ms: i64,
    /// At least two brokers have voted. So the true time is within the bounds, even if one machine's clock is wrong.
    pub is_confirmed: bool,
}

/// The cluster's time, which is the median of the brokers' clocks. Between heartbeats it advances by elapsed time.
#[derive(Debug)]
pub struct ClusterTime {
    origin: Instant,
    /// The bounds at `origin`, or [`UNKNOWN`]. Each append reads them, so they are not behind the lock.
    earliest_ms: AtomicI64,
    latest_ms: AtomicI64,
    heartbeats: Mutex<Heartbeats>,
}

#[derive(Debug, Default)]
struct Heartbeats {
    /// The later bounds of the last heartbeats, at [`ClusterTime::origin`]. Empty unless the time is confirmed.
    confirmed: VecDeque<i64>,
    /// The number of heartbeats in a row after which the time was not known.
    without_time: u64,
    /// Notices if this broker's clock differs from the cluster's time.
    skew: SkewWatch,
}

impl Default for ClusterTime {
    fn default() -> Self {
        let [earliest_ms, latest_ms] = [UNKNOWN; 2].map(AtomicI64::new);
        Self { origin: Instant::now(), earliest_ms, latest_ms, heartbeats: Mutex::default() }
    }
}

impl ClusterTime {
    /// Takes the cluster's time from a heartbeat. `wall_ms` is the time of this broker's own clock at the same moment.
    ///
    /// A confirmed time stays while new bounds include it. Example: all three brokers are connected, and one is 30 days
    /// behind. Another one restarts, and the earlier bound falls by 30 days. This broker keeps the right time.
    pub fn set_from_heartbeat(&self, stated: Option<StatedTime>, wall_ms: i64) {
        let mut heartbeats = self.heartbeats.lock();
        let Some(stated) = stated else { return self.note_missing_time(&mut heartbeats) };
        // This is rounded up, so that the earlier bound is never ahead of what was stated.
        let elapsed_ms = i64::try_from(self.origin.elapsed().as_nanos().div_ceil(1_000_000)).unwrap_or(i64::MAX);
        let latest = stated.latest_ms.saturating_sub(elapsed_ms);
        let mut earliest = stated.earliest_ms.saturating_sub(elapsed_ms);
        let confirmed = &mut heartbeats.confirmed;
        if stated.is_confirmed {
            let known = if confirmed.is_empty() { UNKNOWN } else { self.earliest_ms.load(Ordering::Relaxed) };
            if confirmed.len() == HEARTBEATS_TO_GO_BACK {
                confirmed.pop_front();
            }
            confirmed.push_back(latest);
            earliest = earliest.max(known.min(confirmed.iter().copied().fold(latest, i64::max)));
        } else {
            confirmed.clear();
        }
        self.latest_ms.store(latest.max(earliest), Ordering::Relaxed);
        self.earliest_ms.store(earliest, Ordering::Relaxed);
        heartbeats.without_time = 0;
        match heartbeats.skew.note(Skew::between(wall_ms, earliest.saturating_add(elapsed_ms))) {
            None => {}
            Some(Skew::None) => tracing::info!("the clock of this broker agrees with those of the other nodes again"),
            Some(skew) => tracing::warn!(
                ?skew,
                "the clock of this broker differs from those of most nodes: correct it. Until then, records are \
                 deleted only if they are too old by both this clock and the cluster's time"
            ),
        }
    }

    /// Keeps a confirmed time, and forgets any other one: it is from when the cluster had only one broker.
    fn note_missing_time(&self, heartbeats: &mut Heartbeats) {
        if !heartbeats.confirmed.is_empty() {
            return;
        }
        self.earliest_ms.store(UNKNOWN, Ordering::Relaxed);
        self.latest_ms.store(UNKNOWN, Ordering::Relaxed);
        heartbeats.without_time += 1;
        if heartbeats.without_time == HEARTBEATS_TO_WARN {
            tracing::warn!(
                "no other broker has confirmed the time since this broker started, so nothing expires by age and \
                 delayed records of queues wait. Start a second broker, or remove the brokers that are gone"
            );
        }
    }

    /// Returns the earlier bound of the cluster's time, in milliseconds since 1970. `None` until the controller has
    /// stated it.
    pub fn now_ms(&self) -> Option<i64> {
        self.bounds_ms().map(|(earliest, _)| earliest)
    }

    fn bounds_ms(&self) -> Option<(i64, i64)> {
        let [earliest, latest] = [&self.earliest_ms, &self.latest_ms].map(|bound| bound.load(Ordering::Relaxed));
        (earliest != UNKNOWN).then(|| {
            let elapsed_ms = i64::try_from(self.origin.elapsed().as_millis()).unwrap_or(i64::MAX);
            (earliest.saturating_add(elapsed_ms), latest.max(earliest).saturating_add(elapsed_ms))
        })
    }
}

/// One reading of a broker's wall clock and of the cluster's time. [`Clock`] has a method for each field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WallTimes {
    pub own: TimestampMs,
    pub timestamp: TimestampMs,
    pub arrival: TimestampMs,
    pub expiry: TimestampMs,
}

impl WallTimes {
    /// Returns the time of arrival, unless only this machine's clock vouches for it.
    pub(crate) fn confirmed_arrival(self) -> Option<TimestampMs> {
        (self.expiry.get() > 0).then_some(self.arrival)
    }
}

impl Clock {
    pub fn new(wall: Arc<dyn WallClock>) -> Self {
        Self { start: Instant::now(), wall, cluster: Arc::default() }
    }

    /// Returns the time since the broker's start.
    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Returns the instant at which [`Clock::now`] returns `at`.
    pub fn instant(&self, at: Duration) -> Instant {
        self.start + at
    }

    pub fn wall_times(&self) -> WallTimes {
        let own = self.wall.now_ms();
        let [timestamp, arrival, expiry] = match self.cluster.bounds_ms() {
            _ if mutation::is_on(Mutation::ExpiryByOwnClock) => [own; 3],
            None => [own, own, 0],
            Some((earliest, latest)) => {
                let credible = latest.saturating_add(CLOCK_SKEW_MAX.as_millis() as i64);
                [own.max(earliest), own.clamp(latest, credible), own.min(earliest)]
            }
        };
        let [own, timestamp, arrival, expiry] = [own, timestamp, arrival, expiry].map(TimestampMs::new);
        WallTimes { own, timestamp, arrival, expiry }
    }

    /// Returns the time of this machine's wall clock, which may be wrong.
    pub fn own_time(&self) -> TimestampMs {
        TimestampMs::new(self.wall.now_ms())
    }

    /// Returns the timestamp for a record: the later of this broker's time and the cluster's.
    pub fn timestamp(&self) -> TimestampMs {
        self.wall_times().timestamp
    }

    /// Returns the cluster's time. Until the controller has stated it, returns the time of the wall clock.
    pub fn cluster_timestamp(&self) -> TimestampMs {
        TimestampMs::new(self.cluster.now_ms().unwrap_or_else(|| self.wall.now_ms()))
    }

    /// Returns the time from which retention counts for what arrives now: the later bound of the cluster's time. This
    /// broker's clock counts if it is up to a minute later, because heartbeats take time.
    pub fn arrival_time(&self) -> TimestampMs {
        self.wall_times().arrival
    }

    /// Returns the time by which things expire: the earlier of this broker's time and the cluster's. Without the
    /// cluster's time it is 1970, so that nothing expires.
    ///
    /// Example: an administrator sets this broker's clock ahead by 30 days. The cluster's time is still right, so
    /// records with a retention of 7 days stay.
    pub fn expiry_time(&self) -> TimestampMs {
        self.wall_times().expiry
    }

    /// Returns the earliest and the latest of this broker's time and the cluster's bounds. A producer's timestamp is
    /// rejected only if it is wrong by both.
    pub(crate) fn time_range(&self) -> (TimestampMs, TimestampMs) {
        let own = self.wall.now_ms();
        let (earliest, latest) = self.cluster.bounds_ms().unwrap_or((own, own));
        (TimestampMs::new(own.min(earliest)), TimestampMs::new(own.max(latest)))
    }

    pub fn cluster_time(&self) -> &Arc<ClusterTime> {
        &self.cluster
    }
}

/// A client inside the broker stamps records as the broker does, but not far ahead of the cluster's time. Their leader
/// may be another broker, which would reject them.
impl WallClock for Clock {
    fn now_ms(&self) -> i64 {
        let times = self.wall_times();
        times.timestamp.min(times.arrival).get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const FAST: i64 = NOW + 30 * 24 * 3600 * 1000;
    const SLOW: i64 = NOW - 30 * 24 * 3600 * 1000;

    struct StoppedClock(i64);

    impl WallClock for StoppedClock {
        fn now_ms(&self) -> i64 {
            self.0
        }
    }

    fn confirmed(earliest_ms: i64, latest_ms: i64) -> Option<StatedTime> {
        Some(StatedTime { earliest_ms, latest_ms, is_confirmed: true })
    }

    fn clock_after(own: i64, heartbeats: &[Option<StatedTime>]) -> Clock {
        let clock = Clock::new(Arc::new(StoppedClock(own)));
        heartbeats.iter().for_each(|stated| clock.cluster_time().set_from_heartbeat(*stated, own));
        clock
    }

    #[tokio::test(start_paused = true)]
    async fn one_wrong_clock_neither_stamps_too_early_nor_expires_too_soon() {
        let times = |own, stated| {
            let WallTimes { timestamp, arrival, expiry, .. } = clock_after(own, &[stated]).wall_times();
            [timestamp, arrival, expiry].map(TimestampMs::get)
        };
        assert_eq!(times(SLOW, confirmed(NOW, NOW)), [NOW, NOW, SLOW]);
        assert_eq!(times(FAST, confirmed(NOW, NOW)), [FAST, NOW + 60_000, NOW]);
        assert_eq!(times(SLOW, confirmed(SLOW, NOW)), [SLOW, NOW, SLOW]);
        assert_eq!(times(NOW, confirmed(NOW, FAST)), [NOW, FAST, NOW]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_inside_a_broker_with_a_wrong_clock_stamps_the_cluster_s_time() {
        let stamps = [SLOW, FAST].map(|own| clock_after(own, &[confirmed(NOW, NOW)]).now_ms());
        assert_eq!(stamps, [NOW, NOW + 60_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_expires_without_the_cluster_s_time() {
        let alone = Some(StatedTime { earliest_ms: FAST, latest_ms: FAST, is_confirmed: false });
        let expiry = |heartbeats| clock_after(FAST, heartbeats).expiry_time().get();
        let heartbeats = [alone, None, confirmed(NOW, NOW), None];
        assert_eq!([0, 1, 2, 3, 4].map(|count| expiry(&heartbeats[..count])), [0, FAST, 0, NOW, NOW]);
        assert_eq!(clock_after(FAST, &[alone, confirmed(NOW, FAST)]).expiry_time().get(), NOW);
    }

    #[tokio::test(start_paused = true)]
    async fn the_cluster_s_time_does_not_fall_behind_while_a_slow_clock_has_half_of_the_votes() {
        let clock = clock_after(SLOW, &[confirmed(NOW, NOW)]);
        for second in 1..100 {
            tokio::time::advance(Duration::from_secs(1)).await;
            clock.cluster_time().set_from_heartbeat(confirmed(SLOW + second * 1000, NOW + second * 1000), SLOW);
            assert_eq!(clock.cluster_timestamp().get(), NOW + second * 1000);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_cluster_s_time_goes_back_for_corrected_clocks_but_not_for_a_late_heartbeat() {
        let after = |count| {
            let heartbeats = [vec![confirmed(NOW, NOW)], vec![confirmed(NOW - 3000, NOW - 3000); count]].concat();
            clock_after(NOW, &heartbeats).cluster_timestamp().get()
        };
        assert_eq!([1, HEARTBEATS_TO_GO_BACK - 1, HEARTBEATS_TO_GO_BACK].map(after), [NOW, NOW, NOW - 3000]);
    }
}
