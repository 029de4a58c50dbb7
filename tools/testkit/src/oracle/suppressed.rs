//! The names of all excuses, and how many checks each has suppressed in a run.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

/// The beginning of the line that [`Suppressed`] prints.
const PREFIX: &str = "checks suppressed by excuses: ";

/// A reason for which an injected fault suppresses a check that would fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// A destroyed record is missing or stored again, or another record has its offset.
    LostRecord,
    /// A log has lost its end, so positions, markers and the states of producers are outdated.
    TruncatedLog,
    /// A transaction has lost a record, a marker, or its state at the coordinator.
    BrokenTransaction,
    /// The coordinator of a group or queue has lost records.
    LostGroupState,
    /// The input, the output or a coordinator of a pipeline has lost records.
    BrokenPipeline,
    /// Wrong clocks, or late messages between nodes, have let a time expire early.
    WrongTime,
    /// The run has left the fault model, so only the rules for its disks are checked. This counts once for a run.
    BeyondFaultModel,
    /// A check of the disks meets a bad replica that its broker can't have noticed. This excuses no loss.
    UnnoticedFault,
    /// A partition waits for the operator, because a broker that it needs is permanently gone.
    BrokerGone,
    /// The operator aborts a transaction, because its partition or a coordinator has lost records.
    HangingTransaction,
    /// The operator has repeated a delete-records request that a restore of the metadata had undone.
    ForgottenDeletion,
}

/// The number of checks that each [`Excuse`] has suppressed, by its name. It prints as one line, without zeros.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Suppressed(BTreeMap<String, u64>);

impl Suppressed {
    /// Counts `checks` more checks that `excuse` has suppressed.
    pub fn count(&mut self, excuse: Excuse, checks: u64) {
        if checks > 0 {
            *self.0.entry(format!("{excuse:?}")).or_default() += checks;
        }
    }

    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (name, checks) in &other.0 {
            *self.0.entry(name.clone()).or_default() += checks;
        }
    }

    /// Reads the counts from the first line of `printed` that has them. Empty if there is no such line.
    pub fn find_in(printed: &str) -> Self {
        let line = printed.lines().find_map(|line| line.strip_prefix(PREFIX)).unwrap_or_default();
        let counts = line.split(", ").filter_map(|entry| {
            let (name, checks) = entry.split_once(' ')?;
            Some((name.to_owned(), checks.parse().ok()?))
        });
        Self(counts.collect())
    }
}

impl fmt::Display for Suppressed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<String> = self.0.iter().map(|(name, checks)| format!("{name} {checks}")).collect();
        if counts.is_empty() { write!(f, "{PREFIX}none") } else { write!(f, "{PREFIX}{}", counts.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_of_several_runs_add_up() {
        let mut run = Suppressed::default();
        run.count(Excuse::LostRecord, 12);
        run.count(Excuse::WrongTime, 1);
        run.count(Excuse::BrokerGone, 0);
        let mut sums = Suppressed::default();
        assert_eq!(sums.to_string(), "checks suppressed by excuses: none");
        for printed in [format!("a fault\n{run}\nseed 1 passed"), run.to_string(), sums.to_string(), String::new()] {
            sums.merge(&Suppressed::find_in(&printed));
        }
        assert_eq!(sums.to_string(), "checks suppressed by excuses: LostRecord 24, WrongTime 2");
    }
}
