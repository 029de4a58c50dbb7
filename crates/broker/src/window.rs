//! Keeps recent samples of a value, to measure how it has changed.

use std::collections::VecDeque;
use std::time::Duration;

/// The samples of a value that are younger than `span`, and one older sample to compare the current value with. All
/// times are measured from the same start.
#[derive(Debug)]
pub(crate) struct Window<T> {
    span: Duration,
    /// The newest sample that was at least `span` old when the last one was taken. If there is none, the first sample.
    oldest: (Duration, T),
    newer: VecDeque<(Duration, T)>,
}

impl<T> Window<T> {
    /// Creates a window that reaches back by `span`. `first` is the value at the time `now`.
    pub fn new(span: Duration, now: Duration, first: T) -> Self {
        Self { span, oldest: (now, first), newer: VecDeque::new() }
    }

    pub fn push(&mut self, now: Duration, sample: T) {
        self.newer.push_back((now, sample));
        while self.newer.front().is_some_and(|(at, _)| now.saturating_sub(*at) >= self.span) {
            if let Some(next) = self.newer.pop_front() {
                self.oldest = next;
            }
        }
    }

    /// Returns the sample to compare the current value with, and its time.
    pub fn oldest(&self) -> (Duration, &T) {
        (self.oldest.0, &self.oldest.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_reaches_back_by_its_span_and_keeps_nothing_older() {
        let seconds = Duration::from_secs;
        let mut window = Window::new(seconds(30), seconds(0), 0);
        for at in (5..=30).step_by(5) {
            assert_eq!(window.oldest(), (seconds(0), &0));
            window.push(seconds(at), at);
        }
        assert_eq!(window.oldest(), (seconds(0), &0), "no later sample is 30 s old");
        window.push(seconds(35), 35);
        assert_eq!(window.oldest(), (seconds(5), &5));
        // The task that takes the samples was held up for a long time.
        window.push(seconds(500), 500);
        assert_eq!((window.oldest(), window.newer.len()), ((seconds(35), &35), 1));
    }
}
