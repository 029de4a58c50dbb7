//! The cluster's time. Brokers state their time with each heartbeat, and the active controller takes the median.
//!
//! Only brokers vote. A controller may share its machine with a broker, and that machine's clock would count twice.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_env::{Skew, SkewWatch, WallClock};
use highwater_types::BrokerId;
use tokio::time::Instant;

/// The clocks of the connected brokers. Clones share their state.
#[derive(Clone)]
pub(crate) struct Clocks {
    wall: Arc<dyn WallClock>,
    offsets: Arc<Mutex<ClockOffsets>>,
}

#[derive(Default)]
struct ClockOffsets {
    /// The time that each broker stated in its last heartbeat, and when that arrived. It advances by elapsed time, so a
    /// jump of this controller's wall clock does not move it.
    stated: BTreeMap<BrokerId, (i64, Instant)>,
    own: SkewWatch,
}

/// The bounds of the cluster's time, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct TimeBounds {
    pub earliest_ms: i64,
    pub latest_ms: i64,
    /// At least two brokers have voted. So the true time is within the bounds, even if one machine's clock is wrong.
    pub is_confirmed: bool,
}

impl ClockOffsets {
    /// Returns the median of the brokers' clocks, which no minority of wrong clocks can move. Of an even number, the
    /// middle two are the bounds. With fewer than two brokers, this controller's clock `own_ms` is the other bound.
    ///
    /// Example: broker 3 is 30 days ahead. While brokers 1 and 2 are connected, both bounds are right. While broker 2
    /// restarts, nobody can tell which of the other two is wrong, and the bounds are 30 days apart.
    fn bounds(&self, own_ms: i64) -> TimeBounds {
        let now_ms = |(time_ms, at): &(i64, Instant)| {
            time_ms.saturating_add(i64::try_from(at.elapsed().as_millis()).unwrap_or(i64::MAX))
        };
        let mut all: Vec<i64> = self.stated.values().map(now_ms).collect();
        let is_confirmed = all.len() >= 2;
        if !is_confirmed {
            all.push(own_ms);
        }
        all.sort_unstable();
        TimeBounds { earliest_ms: all[(all.len() - 1) / 2], latest_ms: all[all.len() / 2], is_confirmed }
    }
}

impl Clocks {
    pub(crate) fn new(wall: Arc<dyn WallClock>) -> Self {
        Self { wall, offsets: Arc::default() }
    }

    /// Notes the time that a broker stated in a heartbeat that has just arrived. 0: it states none.
    pub(super) fn note(&self, broker: BrokerId, time_ms: i64) {
        if time_ms <= 0 {
            return;
        }
        let now_ms = self.wall.now_ms();
        let mut offsets = self.offsets.lock();
        offsets.stated.insert(broker, (time_ms, Instant::now()));
        let cluster_ms = offsets.bounds(now_ms).earliest_ms;
        match offsets.own.note(Skew::between(now_ms, cluster_ms)) {
            None => {}
            Some(Skew::None) => tracing::info!("the clock of this controller agrees with those of the brokers again"),
            Some(skew) => tracing::warn!(
                ?skew,
                "the clock of this controller differs from those of the brokers: correct the one that is wrong"
            ),
        }
    }

    /// Forgets a broker's clock after its stream has ended.
    pub(super) fn forget(&self, broker: BrokerId) {
        self.offsets.lock().stated.remove(&broker);
    }

    /// Returns the time to state to brokers. That takes two connected ones, unless the cluster `has_one_broker`.
    pub(super) fn stated_time(&self, has_one_broker: bool) -> Option<TimeBounds> {
        let bounds = self.offsets.lock().bounds(self.wall.now_ms());
        (bounds.is_confirmed || has_one_broker).then_some(bounds)
    }

    /// Returns the time with which decisions are stamped, in milliseconds since the Unix epoch. It is the later bound,
    /// because waits count from these stamps, such as the one before the objects of a deleted topic are purged.
    pub(crate) fn cluster_time_ms(&self) -> i64 {
        self.offsets.lock().bounds(self.wall.now_ms()).latest_ms
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};
    use std::time::Duration;

    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const FAST: i64 = NOW + 30 * 24 * 3600 * 1000;
    const SLOW: i64 = NOW - 30 * 24 * 3600 * 1000;

    struct JumpingClock(AtomicI64);

    impl WallClock for JumpingClock {
        fn now_ms(&self) -> i64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn clocks(controller: i64, brokers: &[i64]) -> Clocks {
        let clocks = Clocks::new(Arc::new(JumpingClock(AtomicI64::new(controller))));
        (1..).zip(brokers).for_each(|(broker, time_ms)| clocks.note(BrokerId::new(broker), *time_ms));
        clocks
    }

    fn stated(controller: i64, brokers: &[i64]) -> Option<(i64, i64)> {
        clocks(controller, brokers).stated_time(false).map(|bounds| (bounds.earliest_ms, bounds.latest_ms))
    }

    #[tokio::test(start_paused = true)]
    async fn a_jump_of_the_controller_s_clock_between_two_heartbeats_does_not_move_the_cluster_s_time() {
        let wall = Arc::new(JumpingClock(AtomicI64::new(1_000)));
        let clocks = Clocks::new(Arc::clone(&wall) as Arc<dyn WallClock>);
        (1..=3).for_each(|broker| clocks.note(BrokerId::new(broker), 1_000));
        tokio::time::advance(Duration::from_millis(200)).await;
        wall.0.store(3_600_000, Ordering::Relaxed);
        clocks.note(BrokerId::new(1), 1_200);
        assert_eq!(clocks.cluster_time_ms(), 1_200);
    }

    #[tokio::test(start_paused = true)]
    async fn a_machine_with_both_roles_has_one_vote() {
        assert_eq!(stated(FAST, &[FAST, NOW, NOW]), Some((NOW, NOW)));
        assert_eq!(stated(SLOW, &[SLOW, NOW, NOW]), Some((NOW, NOW)));
        assert_eq!(stated(FAST, &[FAST, NOW]), Some((NOW, FAST)), "the third node restarts");
        assert_eq!(stated(SLOW, &[SLOW, NOW]), Some((SLOW, NOW)));
        assert_eq!(stated(FAST, &[FAST]), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_only_broker_of_a_cluster_gets_a_time_that_is_not_confirmed() {
        let bounds = TimeBounds { earliest_ms: NOW, latest_ms: FAST, is_confirmed: false };
        assert_eq!(clocks(NOW, &[FAST]).stated_time(true), Some(bounds));
    }

    #[tokio::test(start_paused = true)]
    async fn one_slow_clock_does_not_stamp_decisions() {
        assert_eq!(clocks(SLOW, &[SLOW, NOW]).cluster_time_ms(), NOW);
    }
}
