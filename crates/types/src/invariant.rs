//! Checks of invariants. [`verify!`](crate::verify) is for the few on which the safety of records rests. It is on in
//! all builds, and its caller takes the replica offline or rejects the command.
//!
//! [`invariant!`](crate::invariant!) is for all others. Debug builds check them after each change, so that a test or a
//! simulated seed fails at the cause, and not only if a client happens to see the effect.
//!
//! An invariant holds whatever clients send and whatever is on a disk: such input causes errors, never a failed
//! assertion. A check looks at what has changed, so that its cost does not grow with the state.

use crate::mutation;

/// Returns whether this process checks invariants: it has debug assertions, and no [deliberate bug](crate::mutation).
/// A deliberate bug has to be caught by what clients see.
#[inline(always)]
pub fn are_checked() -> bool {
    cfg!(debug_assertions) && !mutation::is_any_on()
}

/// Panics if the condition is false and invariants [are checked](crate::invariant::are_checked). The message begins
/// with `invariant: `, and has the condition and the formatted arguments, which should show the values.
#[macro_export]
macro_rules! invariant {
    ($holds:expr, $($values:tt)+) => {
        if $crate::invariant::are_checked() {
            let holds: bool = $holds;
            assert!(holds, "invariant: `{}` does not hold: {}", stringify!($holds), format_args!($($values)+));
        }
    };
}

/// A broken safety invariant, with its condition and the values.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a safety check has failed: {0}")]
pub struct Violation(pub String);

impl Violation {
    /// Panics if invariants [are checked](are_checked). Call it for a violation that only a bug can cause.
    #[track_caller]
    pub fn fail_in_debug_builds(&self) {
        assert!(!are_checked(), "invariant: {}", self.0);
    }
}

/// Returns from the function with a [`Violation`](crate::invariant::Violation) if the condition is false, unless a
/// deliberate bug is on. The condition must take constant time.
#[macro_export]
macro_rules! verify {
    ($holds:expr, $($values:tt)+) => {
        let holds: bool = $holds;
        if !holds && !$crate::mutation::is_any_on() {
            let text = format!("`{}` does not hold: {}", stringify!($holds), format_args!($($values)+));
            return Err($crate::invariant::Violation(text));
        }
    };
}

#[cfg(all(test, debug_assertions))]
mod tests {
    #[test]
    #[should_panic(expected = "invariant: `start <= end` does not hold: offsets 7..5")]
    fn a_broken_invariant_panics_with_its_condition_and_values() {
        let start = 7;
        let end = 5;
        invariant!(start <= end, "offsets {start}..{end}");
    }
}
