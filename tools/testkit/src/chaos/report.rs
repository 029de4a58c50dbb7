//! The report of a run, for people and for scripts.

use std::fmt;
use std::path::PathBuf;

use serde::Serialize;

use super::availability::{ClientKind, Impact, KindSummary, Stalls};
use super::verdict::ChaosFinding;
use crate::oracle::Suppressed;

/// The numbers of records, of transactions and of suppressed checks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    pub sent: u64,
    pub acknowledged: u64,
    pub rejected: u64,
    pub unknown: u64,
    pub read: u64,
    /// The numbers of transactions that were committed, that were aborted, and whose outcome is unknown.
    pub transactions: [u64; 3],
    pub suppressed: Suppressed,
}

/// The result of one round.
#[derive(Debug, Clone, Serialize)]
pub struct Round {
    pub seed: u64,
    /// Seconds from the start of the faults until everything worked again.
    pub seconds: f64,
    pub impacts: Vec<Impact>,
    /// The length of each stall of each partition, in seconds.
    #[serde(skip)]
    pub stalls: Vec<f64>,
    /// The longest time in which no partition acknowledged anything, in seconds.
    pub stall_overall: f64,
    /// Seconds from the last fault until all replicas were in sync and everything worked. `None`: that took longer
    /// than allowed.
    pub whole_after: Option<f64>,
    pub counts: Counts,
    pub findings: Vec<ChaosFinding>,
    /// The file with the round's history, if there are findings.
    pub history: Option<PathBuf>,
}

/// The result of a run.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub seed: u64,
    /// Kinds of faults that were asked for and are not possible on this machine, with the reasons.
    pub left_out: Vec<String>,
    /// Seconds for which the cluster was under load and faults.
    pub seconds: f64,
    pub counts: Counts,
    /// Stalls of single partitions.
    pub stalls: Stalls,
    /// The longest time in which no partition acknowledged anything, in seconds.
    pub stall_overall: f64,
    /// The longest time that a round needed until everything worked again after the last fault, in seconds. `None`: in
    /// some round that took longer than allowed.
    pub whole_after: Option<f64>,
    pub kinds: Vec<KindSummary>,
    pub anomalies: usize,
    pub rounds: Vec<Round>,
}

impl Report {
    pub fn new(seed: u64, left_out: Vec<String>, rounds: Vec<Round>) -> Self {
        let all = || rounds.iter().map(|round| &round.counts);
        let sum = |of: fn(&Counts) -> u64| all().map(of).sum();
        let mut suppressed = Suppressed::default();
        all().for_each(|counts| suppressed.merge(&counts.suppressed));
        let counts = Counts {
            sent: sum(|it| it.sent),
            acknowledged: sum(|it| it.acknowledged),
            rejected: sum(|it| it.rejected),
            unknown: sum(|it| it.unknown),
            read: sum(|it| it.read),
            transactions: [0, 1, 2].map(|index| all().map(|it| it.transactions[index]).sum()),
            suppressed,
        };
        let impacts: Vec<Impact> = rounds.iter().flat_map(|round| round.impacts.iter().cloned()).collect();
        let most = |of: fn(&Round) -> f64| rounds.iter().map(of).fold(0.0, f64::max);
        Self {
            seed,
            left_out,
            seconds: rounds.iter().map(|round| round.seconds).sum(),
            counts,
            stalls: Stalls::from_seconds(rounds.iter().flat_map(|round| round.stalls.iter().copied()).collect()),
            stall_overall: most(|round| round.stall_overall),
            whole_after: rounds.iter().try_fold(0.0, |longest: f64, round| Some(longest.max(round.whole_after?))),
            kinds: KindSummary::summaries(&impacts),
            anomalies: rounds.iter().map(|round| round.findings.len()).sum(),
            rounds,
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for left_out in &self.left_out {
            writeln!(f, "{left_out}")?;
        }
        write!(f, "Longest stall for each kind of fault:\n{:16} {:>6}", "FAULT", "COUNT")?;
        for client in ClientKind::ALL {
            write!(f, " {:>15}", client.name().to_uppercase())?;
        }
        for kind in &self.kinds {
            write!(f, "\n{:16} {:>6}", kind.kind, kind.faults)?;
            for client in ClientKind::ALL {
                match kind.client_stalls.get(&client) {
                    Some(seconds) => write!(f, " {seconds:>13.1} s")?,
                    None => write!(f, " {:>15}", "-")?,
                }
            }
        }
        let skipped = self.rounds.iter().flat_map(|round| &round.impacts).filter(|it| it.skipped.is_some()).count();
        writeln!(
            f,
            "\nA stall is {:?} or more without progress. Where faults overlap, it is listed for each of them.",
            super::availability::STALL_MIN
        )?;
        if skipped > 0 {
            writeln!(f, "{skipped} fault(s) found nobody to hit.")?;
        }
        let Counts { sent, acknowledged, rejected, unknown, read, transactions: [committed, aborted, unclear], .. } =
            self.counts;
        writeln!(
            f,
            "\n{:.0} s in {} round(s): {sent} records sent, {acknowledged} acknowledged, {rejected} rejected, \
             {unknown} unknown, {read} read; transactions: {committed} committed, {aborted} aborted, {unclear} unknown",
            self.seconds,
            self.rounds.len()
        )?;
        writeln!(
            f,
            "stalls of a partition: {}, p50 {:.2} s, p99 {:.2} s, max {:.2} s; of all simultaneously: {:.2} s at most",
            self.stalls.count, self.stalls.p50, self.stalls.p99, self.stalls.max, self.stall_overall
        )?;
        writeln!(f, "{}", self.counts.suppressed)?;
        match self.whole_after {
            Some(seconds) => write!(f, "whole again within {seconds:.1} s of the last fault")?,
            None => {
                let not_whole = self.rounds.iter().filter(|round| round.whole_after.is_none()).count();
                write!(f, "NOT WHOLE AGAIN in time after the last fault, in {not_whole} round(s)")?;
            }
        }
        write!(f, "; {} anomalies", self.anomalies)?;
        for round in self.rounds.iter().filter(|round| !round.findings.is_empty()) {
            write!(f, "\n\nround of seed {}", round.seed)?;
            if let Some(path) = &round.history {
                write!(f, ", history in {}", path.display())?;
            }
            for finding in &round.findings {
                write!(f, "\n  {} at {:.2} s: {}", finding.promise, finding.at, finding.what)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(whole_after: Option<f64>) -> Round {
        Round {
            seed: 1,
            seconds: 60.0,
            impacts: Vec::new(),
            stalls: Vec::new(),
            stall_overall: 0.0,
            whole_after,
            counts: Counts::default(),
            findings: Vec::new(),
            history: None,
        }
    }

    #[test]
    fn a_round_that_was_never_whole_again_does_not_pass_for_a_quick_one() {
        let text = |rounds| Report::new(1, Vec::new(), rounds).to_string();
        assert!(text(vec![round(Some(3.0)), round(Some(2.0))]).contains("whole again within 3.0 s"));
        let said = text(vec![round(Some(3.0)), round(None)]);
        assert!(said.contains("NOT WHOLE AGAIN") && said.contains("in 1 round(s)"), "{said}");
    }
}
