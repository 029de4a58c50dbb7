//! Notices that a worker thread of the node's runtimes is stuck, in a task that loops or blocks without yielding.
//!
//! Each worker is watched by itself. A heartbeat task would miss a stuck worker for as long as another one runs it.
//!
//! **Invariant**: a worker that is slow does not count as blocked, because an overload would then fence all brokers.
//! tokio's own counters can't show that: a busy worker publishes them only after 61 tasks, which is 3 s if each takes
//! 50 ms. So each poll is counted here. Each file call counts too, because one poll may write to many partitions.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use highwater_storage::FileCalls;
use tokio::runtime::{Builder, Runtime, RuntimeMetrics};
use tracing::{error, info, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A worker is stuck after so many checks within one poll. Checks are counted instead of time, so that a pause of the
/// whole process does not count.
const STUCK_AFTER_CHECKS: u32 = 30;
/// A worker of the broker is blocked after so many checks within one poll and without a new file call. That is the
/// default session timeout, after which a broker with only this worker is fenced.
const BLOCKED_AFTER_CHECKS: u32 = 3;
/// Polls can be counted only with `--cfg tokio_unstable`, which `.cargo/config.toml` sets. In a build without it, no
/// worker counts as blocked.
pub const ARE_POLLS_COUNTED: bool = cfg!(tokio_unstable);

/// The findings of the watchdog. Clones share them.
#[derive(Clone, Default)]
pub struct RuntimeHealth {
    stuck_workers: Arc<AtomicUsize>,
    /// Set while a worker of the broker's runtime is blocked, so that the broker sends no heartbeats.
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
                "the runtime is stuck: a worker thread has made no progress for {time:?}, so /healthz fails; restart \
                 the node"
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

/// The counters of one worker. They have a cache line of their own, so that workers do not slow each other down.
#[derive(Default)]
#[repr(align(128))]
struct WorkerCounters {
    polls: AtomicU64,
    file_calls: OnceLock<FileCalls>,
}

/// The counters of one worker at a check.
#[derive(Clone, Copy, Default)]
struct WorkerSample {
    parks_and_unparks: u64,
    busy: Duration,
    polls: u64,
    file_calls: u64,
}

/// The progress of one worker.
#[derive(Clone, Default)]
struct WorkerProgress {
    last: WorkerSample,
    checks_in_poll: u32,
    /// The checks in the current poll since its last file call began.
    checks_in_call: u32,
}

impl WorkerProgress {
    fn check(&mut self, now: WorkerSample) {
        let last = std::mem::replace(&mut self.last, now);
        let is_parked = now.parks_and_unparks % 2 == 1;
        let is_same_poll = !is_parked
            && (now.parks_and_unparks, now.busy, now.polls) == (last.parks_and_unparks, last.busy, last.polls);
        let is_same_call = is_same_poll && now.file_calls == last.file_calls;
        self.checks_in_poll = if is_same_poll { self.checks_in_poll + 1 } else { 0 };
        self.checks_in_call = if is_same_call { self.checks_in_call + 1 } else { 0 };
    }

    fn is_blocked(&self) -> bool {
        self.checks_in_call >= BLOCKED_AFTER_CHECKS
    }

    fn is_stuck(&self) -> bool {
        self.checks_in_poll >= STUCK_AFTER_CHECKS
    }
}

/// The workers of one runtime.
pub struct Workers {
    runtime: RuntimeMetrics,
    counters: Arc<[WorkerCounters]>,
    progress: Vec<WorkerProgress>,
}

impl Workers {
    /// Checks each worker, and returns their progress.
    fn check(&mut self) -> &[WorkerProgress] {
        for (index, (progress, counters)) in self.progress.iter_mut().zip(&*self.counters).enumerate() {
            progress.check(WorkerSample {
                parks_and_unparks: self.runtime.worker_park_unpark_count(index),
                busy: self.runtime.worker_total_busy_duration(index),
                polls: counters.polls.load(Ordering::Relaxed),
                file_calls: counters.file_calls.get().map_or(0, FileCalls::count),
            });
        }
        &self.progress
    }
}

/// Builds a runtime with `threads` workers that [`watch_runtimes`] can watch.
pub fn build_watched_runtime(builder: &mut Builder, threads: usize) -> io::Result<(Runtime, Workers)> {
    let counters: Arc<[WorkerCounters]> = (0..threads).map(|_| WorkerCounters::default()).collect();
    #[cfg(tokio_unstable)]
    {
        let counters = Arc::clone(&counters);
        builder.on_before_task_poll(move |_| {
            let Some(worker) = tokio::runtime::worker_index().and_then(|index| counters.get(index)) else { return };
            worker.file_calls.get_or_init(FileCalls::of_this_thread);
            // Only this worker writes the counter, so the increment need not be atomic.
            worker.polls.store(worker.polls.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        });
    }
    let runtime = builder.worker_threads(threads).build()?;
    let workers = Workers { runtime: runtime.metrics(), counters, progress: vec![WorkerProgress::default(); threads] };
    Ok((runtime, workers))
}

/// Keeps `health` up to date, forever. Must run outside of the runtimes that it watches.
pub async fn watch_runtimes(mut broker: Workers, mut controller: Option<Workers>, health: RuntimeHealth) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let of_broker = broker.check();
        health.report_blocked(ARE_POLLS_COUNTED && of_broker.iter().any(WorkerProgress::is_blocked));
        let all = of_broker.iter().chain(controller.iter_mut().flat_map(Workers::check));
        health.report(all.filter(|worker| worker.is_stuck()).count());
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::sync::mpsc::{channel, sync_channel};
    use std::time::Instant;

    use highwater_storage::{Disk, OpenMode, RealDisk};

    use super::*;

    #[test]
    fn neither_an_idle_worker_nor_one_that_never_parks_is_stuck() {
        let mut idle = WorkerProgress::default();
        let mut busy = WorkerProgress::default();
        for check in 0..2 * STUCK_AFTER_CHECKS {
            idle.check(WorkerSample { parks_and_unparks: 1, ..WorkerSample::default() });
            busy.check(WorkerSample { parks_and_unparks: 2, busy: CHECK_INTERVAL * check, ..WorkerSample::default() });
            assert_eq!((idle.checks_in_poll, busy.checks_in_poll), (0, 0));
        }
    }

    /// Runs a task that calls `step` before each check of its only worker. Returns whether any check finds the worker
    /// blocked, and whether any finds it stuck.
    fn watch_steps<F: Future<Output = ()> + Send>(step: impl Fn() -> F + Send + 'static) -> (bool, bool) {
        let (watched, mut workers) = build_watched_runtime(&mut Builder::new_multi_thread(), 1).unwrap();
        let ((pause, paused), (resume, resumed)) = (sync_channel(0), sync_channel(0));
        watched.spawn(async move {
            loop {
                step().await;
                if pause.send(()).is_err() || resumed.recv().is_err() {
                    break;
                }
            }
        });
        let mut found = (false, false);
        for _ in 0..=STUCK_AFTER_CHECKS {
            paused.recv().unwrap();
            let worker = &workers.check()[0];
            found = (found.0 || worker.is_blocked(), found.1 || worker.is_stuck());
            resume.send(()).unwrap();
        }
        found
    }

    #[test]
    #[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
    fn a_worker_with_many_slow_polls_is_not_blocked() {
        // Unlike `tokio::task::yield_now`, this does not make the worker park.
        let end_poll = || {
            let mut has_yielded = false;
            std::future::poll_fn(move |context| {
                if std::mem::replace(&mut has_yielded, true) {
                    return std::task::Poll::Ready(());
                }
                context.waker().wake_by_ref();
                std::task::Poll::Pending
            })
        };
        assert_eq!(watch_steps(end_poll), (false, false));
        assert_eq!(watch_steps(|| async {}), (true, true), "the poll never ends");
    }

    #[test]
    #[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
    fn a_poll_with_many_slow_writes_is_not_blocked_but_stuck_in_the_end() {
        let directory = tempfile::tempdir().unwrap();
        let file = RealDisk::new().open(&directory.path().join("file"), OpenMode::Create).unwrap();
        let write = move || {
            file.write_at(0, &[IoSlice::new(b"record")]).unwrap();
            async {}
        };
        assert_eq!(watch_steps(write), (false, true));
    }

    #[tokio::test(start_paused = true)]
    #[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS is set without --cfg tokio_unstable")]
    async fn one_blocked_worker_of_two_is_reported_until_it_continues() {
        let (watched, workers) = build_watched_runtime(&mut Builder::new_multi_thread(), 2).unwrap();
        let ((block, blocked), (release, released)) = (channel(), channel());
        watched.spawn(async move {
            block.send(()).unwrap();
            released.recv()
        });
        blocked.recv().unwrap();
        let health = RuntimeHealth::default();
        tokio::spawn(watch_runtimes(workers, None, health.clone()));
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
