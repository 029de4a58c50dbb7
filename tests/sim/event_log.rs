//! What happened in a run, as lines of text.

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;

/// A list of timed lines, which outlives a run that panics. Clones share it.
#[derive(Clone, Default)]
pub struct EventLog(Arc<Mutex<Vec<(Duration, String)>>>);

impl EventLog {
    /// Adds a line with the simulation's current time.
    pub fn add(&self, what: impl Into<String>) {
        self.add_at(turmoil::sim_elapsed().unwrap_or_default(), what);
    }

    /// Adds a line with a given time, for callers outside of the simulated hosts.
    pub fn add_at(&self, at: Duration, what: impl Into<String>) {
        self.lines().push((at, what.into()));
    }

    /// Prints the lines in the order of their times.
    pub fn print(&self) {
        let mut lines = self.lines();
        lines.sort_by_key(|(at, _)| *at);
        for (at, what) in lines.iter() {
            println!("{:>9.3} s  {what}", at.as_secs_f64());
        }
    }

    fn lines(&self) -> MutexGuard<'_, Vec<(Duration, String)>> {
        // Lines are appended whole, so the list is good even if a task panicked while it held the lock.
        self.0.lock()
    }
}
