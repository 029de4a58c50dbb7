//! Notices that a worker thread of the node's runtimes is stuck, in a task that loops or blocks without yielding.
//!
//! Each worker is watched by itself. A heartbeat task would miss a stuck worker for as long as another one runs it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::runtime::RuntimeMetrics;
use tracing::{error, info, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A worker is stuck after so many checks without progress. Checks are counted instead of time, so that a pause of the
/// whole process does not count.
const STUCK_AFTER_CHECKS: u32 = 30;
/// A worker of the broker is blocked after so many checks without progress. That is the default session timeout, after
/// which a broker with only this worker is fenced.
const BLOCKED_AFTER_CHECKS: u32 = 3;

/// The findings of the watchdog. Clones share them.
#[derive(Clone, Default)]
pub struct RuntimeHealth {
    stuck_workers: Arc<AtomicUsize>,
    /// Set while a worker of the broker's runtime is blocked, so that the other workers send no heartbeats.
    pub is_broker_blocked: Arc<AtomicBool>,
}

impl RuntimeHealth {
    pub fn is_stuck(&self) -> bool {
        self.stuck_workers.load(Ordering::Relaxed) > 0
    }

    /// Sets the number of stuck workers, and logs a change.
    pub fn report(&self, stuck_workers: usize) {
        if self.stuck_workers.swap(stuck_workers, Ordering::Relaxed) == stuck_workers {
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

    /// Notes whether a worker of the broker's runtime is blocked, and logs a change.
    fn report_blocked(&self, is_blocked: bool) {
        match (self.is_broker_blocked.swap(is_blocked, Ordering::Relaxed), is_blocked) {
            (false, true) => warn!(
                "a worker thread is blocked, perhaps by a frozen file system: a broker sends no heartbeats until it \
                 continues, so that other brokers take over its partitions"
            ),
            (true, false) => info!("no worker thread is blocked any more"),
            (false, false) | (true, true) => {}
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
    /// Notes the worker's current counters, and returns the number of checks since its last progress.
    fn check(&mut self, parks_and_unparks: u64, busy: Duration) -> u32 {
        let is_parked = parks_and_unparks % 2 == 1;
        let counters = (parks_and_unparks, busy);
        let checks_without_progress =
            if is_parked || counters != self.counters { 0 } else { self.checks_without_progress + 1 };
        *self = Self { counters, checks_without_progress };
        checks_without_progress
    }
}

/// The workers of one runtime.
struct Workers {
    runtime: RuntimeMetrics,
    progress: Vec<WorkerProgress>,
}

impl Workers {
    fn new(runtime: RuntimeMetrics) -> Self {
        Self { progress: vec![WorkerProgress::default(); runtime.num_workers()], runtime }
    }

    /// Returns the result of [`WorkerProgress::check`] for each worker.
    fn check(&mut self) -> Vec<u32> {
        let runtime = &self.runtime;
        let check = |(index, worker): (usize, &mut WorkerProgress)| {
            worker.check(runtime.worker_park_unpark_count(index), runtime.worker_total_busy_duration(index))
        };
        self.progress.iter_mut().enumerate().map(check).collect()
    }
}

/// Keeps `health` up to date, forever. Must run outside of the runtimes that it watches.
pub async fn watch_runtimes(broker: RuntimeMetrics, controller: Option<RuntimeMetrics>, health: RuntimeHealth) {
    let mut broker = Workers::new(broker);
    let mut controller = controller.map(Workers::new);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mut checks = broker.check();
        health.report_blocked(checks.iter().any(|checks| *checks >= BLOCKED_AFTER_CHECKS));
        checks.extend(controller.iter_mut().flat_map(Workers::check));
        health.report(checks.iter().filter(|checks| **checks >= STUCK_AFTER_CHECKS).count());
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
            assert_eq!((idle.check(1, Duration::ZERO), busy.check(2, CHECK_INTERVAL * check)), (0, 0));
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
        tokio::spawn(watch_runtimes(watched.metrics(), None, health.clone()));
        let found = || (health.stuck_workers.load(Ordering::Relaxed), health.is_broker_blocked.load(Ordering::Relaxed));
        let until_found = async |expected: (usize, bool)| {
            let deadline = Instant::now() + Duration::from_secs(30);
            while found() != expected {
                assert!(Instant::now() < deadline, "never {expected:?}");
                tokio::time::advance(CHECK_INTERVAL).await;
            }
        };
        until_found((0, true)).await;
        until_found((1, true)).await;
        release.send(()).unwrap();
        until_found((0, false)).await;
        watched.shutdown_background();
    }
}
