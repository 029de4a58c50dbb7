//! Shows progress on standard error: as a bar at a terminal, and otherwise as a line every few seconds.

use std::time::Duration;

use highwater_types::words::printable;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::Instant;

use crate::output::print_message;

const LINE_INTERVAL: Duration = Duration::from_secs(5);
const STATUS_DELAY: Duration = Duration::from_millis(500);
const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// The bar disappears when this is dropped.
pub struct Progress {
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

/// A status line that says what a command does or waits for. The line appears only at a terminal, and only if the
/// command takes more than a moment. It disappears when this is dropped.
pub struct Status {
    line: ProgressBar,
    began: Instant,
    next_at: Instant,
}

impl Status {
    pub fn new() -> Self {
        let style = ProgressStyle::with_template("{spinner} {wide_msg} {elapsed}").expect("the template is valid");
        let began = Instant::now();
        Self { line: ProgressBar::new_spinner().with_style(style), began, next_at: began + STATUS_DELAY }
    }

    /// Replaces the text. Calls `text` only when the line is due to change, so this can be called often.
    pub fn set(&mut self, text: impl FnOnce() -> String) {
        if self.line.is_hidden() || Instant::now() < self.next_at {
            return;
        }
        if self.next_at == self.began + STATUS_DELAY {
            self.line.enable_steady_tick(STATUS_INTERVAL);
        }
        self.next_at = Instant::now() + STATUS_INTERVAL;
        self.line.set_message(printable(&console::strip_ansi_codes(&text())));
    }
}

impl Drop for Status {
    fn drop(&mut self) {
        self.line.finish_and_clear();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
