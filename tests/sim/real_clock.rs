//! Hides the machine's clocks from the thread of a simulation.
//!
//! Dependencies such as the HTTP/2 stack read `std::time` directly, and not tokio's simulated clock. So the speed of
//! the machine could change the history of a seed. This program therefore replaces `clock_gettime` of the C library, by
//! which the standard library reads all clocks on Linux.

use std::cell::Cell;

thread_local! {
    static IS_FROZEN: Cell<bool> = const { Cell::new(false) };
}

/// Stops `std::time::Instant` and `SystemTime` for the calling thread, for the rest of its life.
pub fn freeze() {
    IS_FROZEN.set(true);
}

#[cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
#[allow(unsafe_code, reason = "only a symbol with the C library's name can replace its function")]
mod linux {
    use std::ffi::{c_char, c_int, c_void};
    use std::sync::LazyLock;

    /// Seconds and nanoseconds, as in `struct timespec`.
    type Timespec = [i64; 2];

    unsafe extern "C" {
        fn dlsym(handle: *mut c_void, name: *const c_char) -> Option<ClockGettime>;
    }

    type ClockGettime = unsafe extern "C" fn(c_int, *mut Timespec) -> c_int;

    /// The C library's function.
    static REAL: LazyLock<ClockGettime> = LazyLock::new(|| {
        // SAFETY: the handle -1 is `RTLD_NEXT`, and the name ends with a zero byte.
        unsafe { dlsym(usize::MAX as *mut c_void, c"clock_gettime".as_ptr()) }.expect("the C library has clock_gettime")
    });

    #[unsafe(no_mangle)]
    unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
        if super::IS_FROZEN.get() {
            // SAFETY: callers of `clock_gettime` pass a pointer to a `struct timespec` that may be written.
            unsafe { time.write([1_800_000_000, 0]) };
            return 0;
        }
        // SAFETY: the function has the same contract as this one.
        unsafe { REAL(clock, time) }
    }
}
