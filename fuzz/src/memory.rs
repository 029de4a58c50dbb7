//! Limits the memory that a piece of code allocates (T47). The counts are per thread, so tests can run concurrently.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The system's allocator. It also records how many bytes the current thread holds now, and the most that it has held.
struct Counting;

thread_local! {
    static HELD: Cell<usize> = const { Cell::new(0) };
    static PEAK: Cell<usize> = const { Cell::new(0) };
}

#[allow(unsafe_code, reason = "an allocator can't be written otherwise; each call is passed on as it came")]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HELD.with(|held| {
            held.set(held.get().saturating_add(layout.size()));
            PEAK.with(|peak| peak.set(peak.get().max(held.get())));
        });
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        HELD.with(|held| held.set(held.get().saturating_sub(layout.size())));
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Calls `run`, and panics if it held more than `bytes_max` bytes at any moment. Calls may be nested.
#[track_caller]
pub fn with_memory_limit<T>(bytes_max: usize, run: impl FnOnce() -> T) -> T {
    let (result, used) = measure_peak(run);
    assert!(used <= bytes_max, "{used} bytes were allocated, and the limit is {bytes_max}");
    result
}

/// Calls `run`. Returns its result, and the most bytes that it held at any moment.
pub fn measure_peak<T>(run: impl FnOnce() -> T) -> (T, usize) {
    let before = HELD.get();
    let outer_peak = PEAK.replace(before);
    let result = run();
    let used = PEAK.get() - before;
    PEAK.set(PEAK.get().max(outer_peak));
    (result, used)
}
