//! The cluster's time. Brokers state their time with each heartbeat, and the active controller takes the
//! median.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_env::{Skew, SkewWatch, WallClock};
use highwater_types::BrokerId;
use tokio::time::Instant;

/// Compares the brokers' clocks with this controller's. Clones share their state.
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

impl ClockOffsets {
    /// Returns the cluster's time while this controller's clock shows `now_ms`.
    fn cluster_ms(&self, now_ms: i64) -> i64 {
        let ahead_ms = |(time_ms, at): &(i64, Instant)| {
            let elapsed_ms = i64::try_from(at.elapsed().as_millis()).unwrap_or(i64::MAX);
            time_ms.saturating_add(elapsed_ms).saturating_sub(now_ms)
        };
        now_ms.saturating_add(cluster_ahead_ms(self.stated.values().map(ahead_ms)))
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
        let cluster_ms = offsets.cluster_ms(now_ms);
        match offsets.own.note(Skew::between(now_ms, cluster_ms)) {
            None => {}
            Some(Skew::None) => tracing::info!("the clock of this controller agrees with those of the brokers again"),
            Some(skew) => {
                tracing::warn!(?skew, "the clock of this controller differs from those of most nodes: correct it")
            }
        }
    }

    /// Forgets a broker's clock after its stream has ended.
    pub(super) fn forget(&self, broker: BrokerId) {
        self.offsets.lock().stated.remove(&broker);
    }

    /// Returns the cluster's time, in milliseconds since the Unix epoch.
    pub(crate) fn cluster_time_ms(&self) -> i64 {
        self.offsets.lock().cluster_ms(self.wall.now_ms())
    }
}

/// Milliseconds by which the cluster's time is ahead of this controller's clock. It is the median of all
/// clocks, this one included, so that no minority of wrong clocks can move it. Of an even number it is the
/// earlier of the middle two, because too early a time deletes nothing.
///
/// Example: the clocks of brokers 1 and 2 agree with the controller's, and broker 3 is 30 days ahead. The
/// median of 0, 0, 0 and 30 days is 0.
fn cluster_ahead_ms(brokers: impl Iterator<Item = i64>) -> i64 {
    let mut all: Vec<i64> = brokers.chain([0]).collect();
    all.sort_unstable();
    all[(all.len() - 1) / 2]
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};
    use std::time::Duration;

    use super::*;

    struct JumpingClock(AtomicI64);

    impl WallClock for JumpingClock {
        fn now_ms(&self) -> i64 {
            self.0.load(Ordering::Relaxed)
        }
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

    #[test]
    fn the_clusters_time_is_the_median_of_all_clocks() {
        const DAYS: i64 = 30 * 24 * 3600 * 1000;
        let ahead = |brokers: &[i64]| cluster_ahead_ms(brokers.iter().copied());
        assert_eq!(ahead(&[]), 0);
        assert_eq!(ahead(&[3, -2, DAYS]), 0, "one broker is wrong");
        assert_eq!(ahead(&[-DAYS, 0, -DAYS]), -DAYS, "this controller is wrong, and the broker on its machine");
        assert_eq!((ahead(&[DAYS]), ahead(&[-DAYS])), (0, -DAYS), "of two clocks, the earlier one");
    }
}
