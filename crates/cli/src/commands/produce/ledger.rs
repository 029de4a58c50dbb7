//! Records which lines of the input were written, so that a user can go on after a run that stopped half way.

use highwater_client::Outcome;

use crate::output::format_thousands;

/// The status of one line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineStatus {
    Written,
    NotWritten,
    /// The response was lost. The record may or may not be in the log.
    Unknown,
}

impl From<Outcome> for LineStatus {
    /// Returns the status of a record that has failed.
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::NotApplied => Self::NotWritten,
            _ => Self::Unknown,
        }
    }
}

/// Consecutive lines with the same status, from `first` to `last` inclusive.
#[derive(Debug, Clone, Copy)]
struct LineRange {
    first: u64,
    last: u64,
    status: LineStatus,
}

/// The status of every line that was sent, in the order of the lines.
#[derive(Debug, Default)]
pub struct Ledger {
    ranges: Vec<LineRange>,
    written: u64,
}

impl Ledger {
    /// Records the status of a line. Lines come in their order, and those without a record are left out.
    pub fn record(&mut self, line: u64, status: LineStatus) {
        self.written += u64::from(status == LineStatus::Written);
        match self.ranges.last_mut() {
            Some(range) if range.status == status => range.last = line,
            _ => self.ranges.push(LineRange { first: line, last: line, status }),
        }
    }

    pub fn written(&self) -> u64 {
        self.written
    }

    /// Returns whether some line is in the log, or may be.
    pub fn has_effect(&self) -> bool {
        self.ranges.iter().any(|range| range.status != LineStatus::NotWritten)
    }

    /// Returns the line with which the user can go on: the one after the last written line. If no line is written, it
    /// is `first`, the first line of this run.
    ///
    /// Example: lines 1 to 3 are written, line 4 is not, line 5 is, and the response for line 6 was lost. The user goes
    /// on with line 6, and [`Ledger::summary`] says that line 4 is missing.
    pub fn next_line(&self, first: u64) -> u64 {
        self.ranges.iter().rfind(|range| range.status == LineStatus::Written).map_or(first, |range| range.last + 1)
    }

    /// Says in words which lines are written and which are not.
    pub fn summary(&self) -> String {
        let mut text = format!("{} record(s) written", format_thousands(self.written));
        if let Some(lines) = self.lines_below(u64::MAX, LineStatus::Written) {
            text.push_str(&format!(": {lines}"));
        }
        if let Some(lines) = self.lines_below(self.next_line(0), LineStatus::NotWritten) {
            text.push_str(&format!("; not written: {lines}"));
        }
        if let Some(lines) = self.lines_below(u64::MAX, LineStatus::Unknown) {
            text.push_str(&format!("; outcome unknown (timed out): {lines}"));
        }
        text
    }

    /// Names the lines with this status that are before `end`. Returns `None` if there are none.
    fn lines_below(&self, end: u64, status: LineStatus) -> Option<String> {
        /// The number of ranges that are named. The lines of further ones are only counted.
        const NAMED_MAX: usize = 10;
        let all: Vec<&LineRange> =
            self.ranges.iter().filter(|range| range.status == status && range.first < end).collect();
        let one = |range: &&LineRange| match range.last - range.first {
            0 => format!("line {}", range.first),
            _ => format!("lines {} to {}", range.first, range.last),
        };
        let mut named: Vec<String> = all.iter().take(NAMED_MAX).map(one).collect();
        let rest: u64 = all.iter().skip(NAMED_MAX).map(|range| range.last - range.first + 1).sum();
        if rest > 0 {
            named.push(format!("{} more", format_thousands(rest)));
        }
        (!named.is_empty()).then(|| named.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(first: u64, statuses: &[LineStatus]) -> Ledger {
        let mut ledger = Ledger::default();
        (first..).zip(statuses).for_each(|(line, status)| ledger.record(line, *status));
        ledger
    }

    #[test]
    fn the_summary_says_which_lines_are_written_and_which_one_comes_next() {
        use LineStatus::{NotWritten, Unknown, Written};
        for (first, statuses, summary, next) in [
            (1, vec![Written, Written, NotWritten, NotWritten], "2 record(s) written: lines 1 to 2", 3),
            (
                7,
                vec![Written, NotWritten, Written, NotWritten],
                "2 record(s) written: line 7, line 9; not written: line 8",
                10,
            ),
            (
                1,
                vec![Written, Unknown, Unknown],
                "1 record(s) written: line 1; outcome unknown (timed out): lines 2 to 3",
                2,
            ),
            (5, vec![], "0 record(s) written", 5),
        ] {
            let ledger = ledger(first, &statuses);
            assert_eq!((ledger.summary().as_str(), ledger.next_line(first)), (summary, next));
        }
        assert!(!ledger(1, &[NotWritten]).has_effect() && ledger(1, &[NotWritten, Unknown]).has_effect());
        let many: Vec<LineStatus> = (0..100).map(|n| if n % 2 == 0 { NotWritten } else { Written }).collect();
        let text = ledger(1, &many).summary();
        assert!(text.contains("line 20, 40 more; not written"), "{text}");
    }
}
