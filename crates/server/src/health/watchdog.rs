//! Notices that a worker thread of the node's runtimes is stuck, in a task that loops or blocks without yielding.
//!
//! Each worker is watched by itself. A heartbeat task would miss a stuck worker for as long as another one runs it.
//!
//! **Invariant**: a worker that is slow does not count as blocked, because an overload would then fence all brokers.
//! tokio's counters alone can't show that: a busy worker publishes them only after a batch of 61 tasks, which is 3 s if
//! each takes 50 ms. So a worker counts as blocked early only if it waits: it stays in one file call, or uses no CPU
//! time. A worker that computes gets the time for a whole batch of slow tasks.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use highwater_storage::FileCalls;
use tokio::runtime::{Builder, Runtime, RuntimeMetrics};
use tracing::{error, info, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A worker is stuck after so many checks within one wait. Checks are counted instead of time, so that a pause of the
/// whole process does not count.
const STUCK_AFTER_CHECKS: u32 = 30;
/// A worker of the broker is blocked after so many checks within one wait. That is the default session timeout, after
/// which a broker with only this worker is fenced.
const BLOCKED_AFTER_CHECKS: u32 = 3;
/// The number of tasks after which a busy worker publishes tokio's counters. This is tokio's default.
const BATCH_TASKS: u32 = 61;
/// A worker is stuck after so many checks within one batch. It is also blocked if it makes no file call in that time.
const BATCH_CHECKS_MAX: u32 = BATCH_TASKS * BLOCKED_AFTER_CHECKS;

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

/// The thread of one worker.
struct WorkerThread {
    file_calls: FileCalls,
    /// The kernel's statistics of the thread. Only Linux has them.
    schedstat: Option<PathBuf>,
}

impl WorkerThread {
    fn current() -> Self {
        let schedstat = std::fs::canonicalize("/proc/thread-self/schedstat").ok();
        Self { file_calls: FileCalls::of_this_thread(), schedstat }
    }

    /// Returns the CPU time that the thread has used, if it is known. Some kernels report 0 instead of counting it.
    fn cpu_nanos(&self) -> Option<u64> {
        let schedstat = std::fs::read_to_string(self.schedstat.as_ref()?).ok()?;
        schedstat.split(' ').next()?.parse::<u64>().ok().filter(|&nanos| nanos > 0)
    }
}

/// The counters of one worker at a check.
#[derive(Clone, Copy, Default)]
struct WorkerSample {
    /// Odd while the worker is parked.
    parks_and_unparks: u64,
    busy: Duration,
    /// Odd while the worker is in a file call.
    file_calls: u64,
    cpu_nanos: Option<u64>,
}

/// The progress of one worker.
#[derive(Clone, Default)]
struct WorkerProgress {
    last: WorkerSample,
    checks_in_batch: u32,
    /// The checks in the current batch since a file call last began or ended.
    checks_since_call: u32,
    /// The checks during which the worker has stayed in one file call, or has used no CPU time.
    checks_in_wait: u32,
}

impl WorkerProgress {
    fn check(&mut self, now: WorkerSample) {
        let last = std::mem::replace(&mut self.last, now);
        let is_parked = now.parks_and_unparks % 2 == 1;
        let is_same_batch = !is_parked && (now.parks_and_unparks, now.busy) == (last.parks_and_unparks, last.busy);
        let has_no_new_call = is_same_batch && now.file_calls == last.file_calls;
        let is_in_call = now.file_calls % 2 == 1;
        let is_asleep = now.cpu_nanos.is_some() && now.cpu_nanos == last.cpu_nanos;
        let is_same_wait = has_no_new_call && (is_in_call || is_asleep);
        self.checks_in_batch = if is_same_batch { self.checks_in_batch + 1 } else { 0 };
        self.checks_since_call = if has_no_new_call { self.checks_since_call + 1 } else { 0 };
        self.checks_in_wait = if is_same_wait { self.checks_in_wait + 1 } else { 0 };
    }

    fn is_blocked(&self) -> bool {
        self.checks_in_wait >= BLOCKED_AFTER_CHECKS || self.checks_since_call >= BATCH_CHECKS_MAX
    }

    fn is_stuck(&self) -> bool {
        self.checks_in_wait >= STUCK_AFTER_CHECKS || self.checks_in_batch >= BATCH_CHECKS_MAX
    }
}

/// The workers of one runtime.
pub struct Workers {
    runtime: RuntimeMetrics,
    threads: Arc<[OnceLock<WorkerThread>]>,
    progress: Vec<WorkerProgress>,
}

impl Workers {
    /// Checks each worker, and returns their progress.
    fn check(&mut self) -> &[WorkerProgress] {
        for (index, (progress, thread)) in self.progress.iter_mut().zip(&*self.threads).enumerate() {
            let thread = thread.get().expect("each worker has registered its thread");
            progress.check(WorkerSample {
                parks_and_unparks: self.runtime.worker_park_unpark_count(index),
                busy: self.runtime.worker_total_busy_duration(index),
                file_calls: thread.file_calls.count(),
                cpu_nanos: thread.cpu_nanos(),
            });
        }
        &self.progress
    }
}

/// Builds a runtime with `workers` threads that [`watch_runtimes`] can watch. Its tasks must not call `block_in_place`,
/// which moves a worker to another thread.
pub fn build_watched_runtime(builder: &mut Builder, workers: usize) -> io::Result<(Runtime, Workers)> {
    let threads: Arc<[OnceLock<WorkerThread>]> = (0..workers).map(|_| OnceLock::new()).collect();
    let registered = Arc::clone(&threads);
    // In `on_thread_start`, a thread does not know yet which worker it will be.
    builder.on_thread_park(move || {
        if let Some(index) = tokio::runtime::worker_index() {
            registered[index].get_or_init(WorkerThread::current);
        }
    });
    let runtime = builder.worker_threads(workers).event_interval(BATCH_TASKS).build()?;
    // The runtime has no tasks yet, so each worker parks at once.
    for thread in &*threads {
        thread.wait();
    }
    let workers = Workers { runtime: runtime.metrics(), threads, progress: vec![WorkerProgress::default(); workers] };
    Ok((runtime, workers))
}

/// Keeps `health` up to date, forever. Must run outside of the runtimes that it watches.
pub async fn watch_runtimes(mut broker: Workers, mut controller: Option<Workers>, health: RuntimeHealth) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let of_broker = broker.check();
        health.report_blocked(of_broker.iter().any(WorkerProgress::is_blocked));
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
        for check in 0..2 * BATCH_CHECKS_MAX {
            idle.check(WorkerSample { parks_and_unparks: 1, ..WorkerSample::default() });
            busy.check(WorkerSample { parks_and_unparks: 2, busy: CHECK_INTERVAL * check, ..WorkerSample::default() });
            assert_eq!((idle.checks_in_batch, busy.checks_in_batch), (0, 0));
        }
    }

    #[test]
    fn only_a_worker_that_waits_is_blocked_early() {
        let checks_until_blocked = |file_calls: u64, cpu_nanos: fn(u64) -> Option<u64>| {
            let mut worker = WorkerProgress::default();
            (0..=BATCH_CHECKS_MAX).find(|&check| {
                let cpu_nanos = cpu_nanos(u64::from(check));
                worker.check(WorkerSample { parks_and_unparks: 2, busy: Duration::ZERO, file_calls, cpu_nanos });
                worker.is_blocked()
            })
        };
        assert_eq!(checks_until_blocked(1, Some), Some(BLOCKED_AFTER_CHECKS), "one file call that uses CPU time");
        assert_eq!(checks_until_blocked(1, |_| None), Some(BLOCKED_AFTER_CHECKS), "one file call");
        assert_eq!(checks_until_blocked(2, |_| Some(1)), Some(BLOCKED_AFTER_CHECKS), "asleep");
        assert_eq!(checks_until_blocked(2, Some), Some(BATCH_CHECKS_MAX), "computing");
        assert_eq!(checks_until_blocked(2, |_| None), Some(BATCH_CHECKS_MAX), "the CPU time is unknown");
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
        for _ in 0..=BATCH_CHECKS_MAX {
            paused.recv().unwrap();
            let worker = &workers.check()[0];
            found = (found.0 || worker.is_blocked(), found.1 || worker.is_stuck());
            resume.send(()).unwrap();
        }
        found
    }

    #[test]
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
    #[cfg_attr(not(target_os = "linux"), ignore = "needs the CPU time of a thread")]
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
