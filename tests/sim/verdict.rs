//! The result of a process of the simulation, and its exit code.

use std::process::{ExitCode, ExitStatus};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Passed = 0,
    Failed = 1,
    /// An attempt of a regression has kept the guarantees, and has not reached all marks.
    Missed = 3,
}

impl Verdict {
    pub fn passed_if(has_passed: bool) -> Self {
        if has_passed { Self::Passed } else { Self::Failed }
    }

    /// Returns the verdict of another process. One that has ended without a verdict has failed.
    pub fn of(status: ExitStatus) -> Self {
        if status.code() == Some(Self::Missed as i32) { Self::Missed } else { Self::passed_if(status.success()) }
    }
}

impl From<Verdict> for ExitCode {
    fn from(verdict: Verdict) -> Self {
        Self::from(verdict as u8)
    }
}
