//! The threads of the real disk. A pool starts a thread only when work is waiting and no thread is idle. So a broker
//! has no more of them than it has needed at the same time.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use super::DiskJob;

const STACK_BYTES: usize = 512 << 10;

/// A bounded pool of threads for work that waits for the device.
pub(super) struct DiskThreads {
    name: &'static str,
    threads_max: usize,
    shared: Arc<PoolShared>,
}

struct PoolShared {
    state: Mutex<PoolState>,
    work: Condvar,
}

#[derive(Default)]
struct PoolState {
    queue: VecDeque<DiskJob>,
    threads: usize,
    idle: usize,
    closed: bool,
}

impl PoolShared {
    fn state(&self) -> MutexGuard<'_, PoolState> {
        // No job runs under this lock. So a panic can't leave the state half changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self) {
        let mut state = self.state();
        loop {
            if let Some(job) = state.queue.pop_front() {
                drop(state);
                // If a job panics, its caller gets an error, because the sender of the result is dropped. The thread
                // goes on.
                let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(job));
                state = self.state();
            } else if state.closed {
                return;
            } else {
                state.idle += 1;
                state = self.work.wait(state).unwrap_or_else(PoisonError::into_inner);
                state.idle -= 1;
            }
        }
    }
}

impl DiskThreads {
    pub(super) fn new(name: &'static str, threads_max: usize) -> Self {
        let shared = PoolShared { state: Mutex::default(), work: Condvar::new() };
        Self { name, threads_max, shared: Arc::new(shared) }
    }

    pub(super) fn submit(&self, job: DiskJob) {
        let mut state = self.shared.state();
        state.queue.push_back(job);
        if state.idle >= state.queue.len() {
            // Otherwise the thread would wake up only to wait for the lock.
            drop(state);
            self.shared.work.notify_one();
        } else if state.threads < self.threads_max {
            state.threads += 1;
            let shared = self.shared.clone();
            let spawned = std::thread::Builder::new()
                .name(self.name.to_owned())
                .stack_size(STACK_BYTES)
                .spawn(move || shared.run());
            if let Err(error) = spawned {
                state.threads -= 1;
                if state.threads == 0 {
                    // There is no thread that could ever run the job. So it runs on the calling thread.
                    tracing::error!(%error, "can't start a disk thread; the work runs on the calling thread");
                    let job = state.queue.pop_back();
                    drop(state);
                    job.into_iter().for_each(|job| job());
                }
            }
        }
    }
}

impl Drop for DiskThreads {
    fn drop(&mut self) {
        self.shared.state().closed = true;
        self.shared.work.notify_all();
    }
}
