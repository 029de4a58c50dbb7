//! The two clocks of a broker: elapsed time for timeouts, and wall-clock time for the timestamps of records.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

use highwater_env::{Skew, SkewWatch, WallClock};
use highwater_types::TimestampMs;
use highwater_types::mutation::{self, Mutation};
use tokio::time::Instant;

/// The clocks of one broker. Elapsed time counts from the broker's start. Cheap to clone.
#[derive(Clone)]
pub struct Clock {
    start: Instant,
    wall: Arc<dyn WallClock>,
    cluster: Arc<ClusterTime>,
}

/// The cluster's time, which is the median of all nodes' clocks. The active controller tells it with each heartbeat.
#[derive(Debug, Default)]
pub struct ClusterTime(Mutex<ClusterTimeState>);

#[derive(Debug, Default)]
struct ClusterTimeState {
    /// The cluster's time in milliseconds since 1970, and when it arrived. `None` until the controller has told it.
    time: Option<(Instant, i64)>,
    /// Notices if this broker's clock differs from the cluster's time.
    skew: SkewWatch,
}

impl ClusterTime {
    /// Takes the cluster's time from a heartbeat. `wall_ms` is the time of this broker's own clock at the same moment.
    pub fn set_from_heartbeat(&self, cluster_ms: i64, wall_ms: i64) {
        let mut state = self.0.lock();
        state.time = Some((Instant::now(), cluster_ms));
        match state.skew.note(Skew::between(wall_ms, cluster_ms)) {
            None => {}
            Some(Skew::None) => tracing::info!("the clock of this broker agrees with those of the other nodes again"),
            Some(skew) => tracing::warn!(
                ?skew,
                "the clock of this broker differs from those of most nodes: correct it. Until then, records are \
                 deleted only if they are too old by both this clock and the cluster's time"
            ),
        }
    }

    /// Returns the cluster's time now, in milliseconds since 1970. `None` until the controller has told it.
    pub fn now_ms(&self) -> Option<i64> {
        let (since, at) = self.0.lock().time?;
        Some(at.saturating_add(i64::try_from(since.elapsed().as_millis()).unwrap_or(i64::MAX)))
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

    /// Returns the time of the wall clock. Use it only for timestamps of records.
    pub fn timestamp(&self) -> TimestampMs {
        TimestampMs::new(self.wall.now_ms())
    }

    /// Returns the cluster's time. Until the controller has told it, returns the time of the wall clock.
    pub fn cluster_timestamp(&self) -> TimestampMs {
        TimestampMs::new(self.cluster.now_ms().unwrap_or_else(|| self.wall.now_ms()))
    }

    /// Returns the time by which old records are deleted: the earlier of this broker's time and the cluster's. So a
    /// clock that is ahead does not delete records too early, neither here nor on followers.
    ///
    /// Example: an administrator sets this broker's clock ahead by 30 days. The cluster's time is still right, so
    /// records with a retention of 7 days stay.
    pub fn expiry_time(&self) -> TimestampMs {
        if mutation::is_on(Mutation::ExpiryByOwnClock) {
            return self.timestamp();
        }
        self.time_range().0
    }

    /// Returns this broker's time and the cluster's, the earlier one first. A producer's timestamp is rejected only if
    /// it is wrong by both.
    pub(crate) fn time_range(&self) -> (TimestampMs, TimestampMs) {
        let own = self.wall.now_ms();
        let cluster = self.cluster.now_ms().unwrap_or(own);
        (TimestampMs::new(own.min(cluster)), TimestampMs::new(own.max(cluster)))
    }

    pub fn cluster_time(&self) -> &Arc<ClusterTime> {
        &self.cluster
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use super::*;

    struct SetClock(AtomicI64);

    impl WallClock for SetClock {
        fn now_ms(&self) -> i64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn records_expire_by_the_earlier_of_the_broker_s_and_the_cluster_s_time() {
        const DAYS: i64 = 30 * 24 * 3600 * 1000;
        let wall = Arc::new(SetClock(AtomicI64::new(DAYS)));
        let clock = Clock::new(Arc::clone(&wall) as Arc<dyn WallClock>);
        assert_eq!(clock.expiry_time().get(), DAYS, "nobody has told another time");
        clock.cluster_time().set_from_heartbeat(DAYS, DAYS);
        // The broker's clock jumps ahead between two heartbeats.
        wall.0.store(2 * DAYS, Ordering::Relaxed);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!((clock.expiry_time().get(), clock.timestamp().get()), (DAYS + 1000, 2 * DAYS));
        assert_eq!(clock.time_range(), (clock.expiry_time(), clock.timestamp()));
        wall.0.store(5, Ordering::Relaxed);
        assert_eq!(clock.expiry_time().get(), 5);
    }
}
