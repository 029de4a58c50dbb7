//! Shows progress on standard error: as a bar at a terminal, and otherwise as a line every few seconds.

use std::time::Duration;

use highwater_types::words::printable;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::Instant;

use crate::output::print_message;

const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// The bar disappears when this is dropped.
pub(super) struct Progress {
    bar: ProgressBar,
    last_line_at: Instant,
}

impl Progress {
    pub fn new() -> Self {
        let bar = ProgressBar::new(1);
        if let Ok(style) = ProgressStyle::with_template("  {bar:30} {wide_msg}") {
            bar.set_style(style);
        }
        Self { bar, last_line_at: Instant::now() }
    }

    /// Shows that `done` of `total` are done. `text` says the same in words.
    pub fn show(&mut self, done: u64, total: u64, text: String) {
        if !self.bar.is_hidden() {
            self.bar.set_length(total.max(1));
            self.bar.set_position(done);
            self.bar.set_message(text);
        } else if self.last_line_at.elapsed() >= LINE_INTERVAL {
            print_message(text);
            self.last_line_at = Instant::now();
        }
    }

    /// Prints a line that stays, above the bar.
    pub fn print(&self, line: &str) {
        self.bar.suspend(|| print_message(printable(line)));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
