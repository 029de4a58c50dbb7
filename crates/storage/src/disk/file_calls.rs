//! Counts the file calls of each thread, so that a watchdog can tell a slow file system from a frozen one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

thread_local! {
    static OF_THIS_THREAD: FileCalls = FileCalls(Arc::default());
}

/// Has a cache line of its own, so that threads do not slow each other down.
#[derive(Default)]
#[repr(align(128))]
struct Counter(AtomicU64);

/// The number of times that one thread has begun or finished to open, read or write a file of a
/// [`RealDisk`](super::RealDisk). The number is odd while the thread is in such a call.
#[derive(Clone)]
pub struct FileCalls(Arc<Counter>);

impl FileCalls {
    pub fn of_this_thread() -> Self {
        OF_THIS_THREAD.with(Self::clone)
    }

    /// Returns the current number. Any thread may call this.
    pub fn count(&self) -> u64 {
        self.0.0.load(Ordering::Relaxed)
    }
}

/// A file call of this thread, which ends when this value is dropped. Calls must not be nested.
pub(super) struct FileCall(());

impl FileCall {
    pub(super) fn begin() -> Self {
        increment();
        Self(())
    }
}

impl Drop for FileCall {
    fn drop(&mut self) {
        increment();
    }
}

fn increment() {
    // Only this thread writes the counter, so the increment need not be atomic. A thread that is exiting has no
    // counter.
    let _ = OF_THIS_THREAD.try_with(|calls| calls.0.0.store(calls.count() + 1, Ordering::Relaxed));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_is_odd_during_a_call() {
        let calls = FileCalls::of_this_thread();
        let call = FileCall::begin();
        assert_eq!(calls.count() % 2, 1);
        drop(call);
        assert_eq!(calls.count() % 2, 0);
    }
}
