//! Notices that a worker thread of the node's runtimes is stuck, in a task that loops or blocks without yielding.
//!
//! Each worker is watched by itself. A heartbeat task would miss a stuck worker for as long as another one runs it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::runtime::RuntimeMetrics;
use tracing::{error, info};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A worker is stuck after so many checks without progress. Checks are counted instead of time, so that a pause of the
/// whole process does not count.
const STUCK_AFTER_CHECKS: u32 = 30;

/// The number of stuck workers. Clones share it.
#[derive(Clone, Default)]
pub struct RuntimeHealth(Arc<AtomicUsize>);

impl RuntimeHealth {
    pub fn is_stuck(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    /// Sets the number of stuck workers, and logs a change.
    pub fn report(&self, stuck_workers: usize) {
        if self.0.swap(stuck_workers, Ordering::Relaxed) == stuck_workers {
            return;
        }
        if stuck_workers == 0 {
            info!("the runtime is no longer stuck");
        } else {
            let time = CHECK_INTERVAL * STUCK_AFTER_CHECKS;
            error!(
                stuck_workers,
                "the runtime is stuck: a worker thread has made no progress for {time:?}, so /healthz fails; restart the node"
            );
        }
    }
}

/// The progress of one worker. tokio publishes its counters when it parks or wakes up, and after every few dozen tasks.
#[derive(Clone, Default)]
struct WorkerProgress {
    counters: (u64, Duration),
    checks_without_progress: u32,
}

impl WorkerProgress {
    /// Notes the worker's current counters, and returns whether it is stuck.
    fn check(&mut self, parks_and_unparks: u64, busy: Duration) -> bool {
        let is_parked = parks_and_unparks % 2 == 1;
        let counters = (parks_and_unparks, busy);
        let checks_without_progress =
            if is_parked || counters != self.counters { 0 } else { self.checks_without_progress + 1 };
        *self = Self { counters, checks_without_progress };
        checks_without_progress >= STUCK_AFTER_CHECKS
    }
}

/// Keeps `health` up to date, forever. Must run outside of the runtimes that it watches.
pub async fn watch_runtimes(runtimes: Vec<RuntimeMetrics>, health: RuntimeHealth) {
    let mut workers: Vec<_> = runtimes
        .iter()
        .flat_map(|runtime| (0..runtime.num_workers()).map(move |index| (runtime, index, WorkerProgress::default())))
        .collect();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mut stuck = 0;
        for (runtime, index, worker) in &mut workers {
            let is_stuck =
                worker.check(runtime.worker_park_unpark_count(*index), runtime.worker_total_busy_duration(*index));
            stuck += usize::from(is_stuck);
        }
        health.report(stuck);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Instant;

    use super::*;

    #[test]
    fn neither_an_idle_worker_nor_one_that_never_parks_is_stuck() {
        let mut idle = WorkerProgress::default();
        let mut busy = WorkerProgress::default();
        for check in 0..2 * STUCK_AFTER_CHECKS {
            assert!(!idle.check(1, Duration::ZERO) && !busy.check(2, CHECK_INTERVAL * check));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_blocked_worker_of_two_is_reported_until_it_continues() {
        let watched = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
        let ((block, blocked), (release, released)) = (channel(), channel());
        watched.spawn(async move {
            block.send(()).unwrap();
            released.recv()
        });
        blocked.recv().unwrap();
        let health = RuntimeHealth::default();
        tokio::spawn(watch_runtimes(vec![watched.metrics()], health.clone()));
        let until_stuck = async |workers: usize| {
            let deadline = Instant::now() + Duration::from_secs(30);
            while health.0.load(Ordering::Relaxed) != workers {
                assert!(Instant::now() < deadline, "never {workers} stuck workers");
                tokio::time::advance(CHECK_INTERVAL).await;
            }
        };
        until_stuck(1).await;
        release.send(()).unwrap();
        until_stuck(0).await;
        watched.shutdown_background();
    }
}
