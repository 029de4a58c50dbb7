//! The report of a run with `--bootstrap`, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use highwater_testkit::history::{Event, ReportedResult, Timed};
use highwater_testkit::oracle;
use serde::Serialize;

/// The text shows this many anomalies of one kind in a round. JSON has all.
const SHOWN_MAX: usize = 10;
/// A fault counts as noticed if writes have waited for this many seconds.
const NOTICED_STALL: f64 = 1.0;

#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The seed of the first round.
    pub seed: u64,
    /// The checks that were left out, each with its reason.
    pub left_out: Vec<String>,
    pub rounds: Vec<Round>,
    /// Why the run could not be finished.
    pub error: Option<String>,
    /// Why the run may prove less than it seems to.
    pub hint: Option<&'static str>,
}

/// Times are in seconds since the start of the round, as in its history.
#[derive(Debug, Serialize)]
pub struct Round {
    pub seed: u64,
    pub acknowledged: u64,
    /// Records that were reported as failed, whether or not they may be stored.
    pub failed: u64,
    pub read: u64,
    pub transactions_committed: u64,
    /// Accepted commits of offsets, by members and in transactions.
    pub offset_commits: u64,
    /// The longest time in which a partition acknowledged nothing although records waited.
    pub longest_stall: f64,
    /// The commands that were run, each with its time.
    pub faults: Vec<(f64, String)>,
    pub anomalies: Vec<Anomaly>,
    /// The file with the history. Only a round with an anomaly or an error has one.
    pub history: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
pub struct Anomaly {
    pub kind: String,
    pub guarantee: String,
    /// When a client could see it first.
    pub at: f64,
    /// Which client saw what.
    pub evidence: String,
}

impl Round {
    pub fn new(seed: u64, events: &[Timed], checked: oracle::Report) -> Self {
        let faults = events.iter().filter_map(|timed| match &timed.event {
            Event::Fault { what } => Some((timed.at.as_secs_f64(), what.clone())),
            _ => None,
        });
        let longest_stall = checked.longest_stall().map_or(0.0, |stall| stall.lasted.as_secs_f64());
        let anomalies = checked.violations.into_iter().map(|violation| Anomaly {
            kind: format!("{:?}", violation.anomaly),
            guarantee: violation.promise.to_string(),
            at: violation.at.as_secs_f64(),
            evidence: violation.what,
        });
        let is_commit =
            |timed: &&Timed| matches!(timed.event, Event::CommitEnded { result: ReportedResult::Committed, .. });
        Self {
            seed,
            acknowledged: checked.acknowledged,
            failed: checked.rejected + checked.unknown,
            read: checked.read,
            transactions_committed: checked.transactions[0],
            offset_commits: events.iter().filter(is_commit).count() as u64,
            longest_stall,
            faults: faults.collect(),
            anomalies: anomalies.collect(),
            history: None,
        }
    }

    fn write_anomalies(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Anomalies in the round with seed {}:", self.seed)?;
        let mut by_kind: BTreeMap<_, Vec<&Anomaly>> = BTreeMap::new();
        for anomaly in &self.anomalies {
            by_kind.entry((&anomaly.guarantee, &anomaly.kind)).or_default().push(anomaly);
        }
        for ((guarantee, kind), anomalies) in by_kind {
            writeln!(f, "  {} x {kind}, against {guarantee}", anomalies.len())?;
            for anomaly in anomalies.iter().take(SHOWN_MAX) {
                writeln!(f, "  {:8.2} s  {}", anomaly.at, anomaly.evidence)?;
            }
            if anomalies.len() > SHOWN_MAX {
                writeln!(f, "              and {} more", anomalies.len() - SHOWN_MAX)?;
            }
        }
        writeln!(f, "  {}", if self.faults.is_empty() { "There were no faults." } else { "Faults:" })?;
        self.faults.iter().try_for_each(|(at, what)| writeln!(f, "  {at:8.2} s  {what}"))?;
        self.history.iter().try_for_each(|path| writeln!(f, "  History: {}", path.display()))?;
        writeln!(f)
    }
}

impl Report {
    /// Completes the report after the last round. A run that has checked no round always has an error.
    pub fn finish(&mut self, errors: &[String]) {
        if !errors.is_empty() {
            self.error = Some(errors.join("\n"));
        } else if self.rounds.is_empty() {
            self.error = Some("the run was stopped before its first round; nothing is checked".to_owned());
        }
        let has_faults = self.rounds.iter().any(|round| !round.faults.is_empty());
        let was_noticed = self.anomalies() > 0 || self.rounds.iter().any(|round| round.longest_stall >= NOTICED_STALL);
        self.hint = (has_faults && !was_noticed)
            .then_some("no fault has delayed a write by a second; check that the commands really hit the nodes");
    }

    pub fn anomalies(&self) -> usize {
        self.rounds.iter().map(|round| round.anomalies.len()).sum()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rounds
            .iter()
            .filter(|round| !round.anomalies.is_empty())
            .try_for_each(|round| round.write_anomalies(f))?;
        self.left_out.iter().try_for_each(|text| writeln!(f, "{text}"))?;
        let sum = |count: fn(&Round) -> u64| self.rounds.iter().map(count).sum::<u64>();
        let lines = [
            ("first seed", self.seed),
            ("rounds", self.rounds.len() as u64),
            // Each fault has two commands.
            ("faults", sum(|round| round.faults.len() as u64 / 2)),
            ("records acknowledged", sum(|round| round.acknowledged)),
            ("records failed", sum(|round| round.failed)),
            ("records read", sum(|round| round.read)),
            ("transactions committed", sum(|round| round.transactions_committed)),
            ("commits of offsets", sum(|round| round.offset_commits)),
        ];
        lines.iter().try_for_each(|(name, count)| writeln!(f, "{name:<24}{count}"))?;
        if self.rounds.is_empty() {
            write!(f, "{:<24}not checked", "anomalies")?;
        } else {
            let unfinished = if self.error.is_some() { ", but the run could not be finished" } else { "" };
            write!(f, "{:<24}{}{unfinished}", "anomalies", self.anomalies())?;
        }
        self.hint.iter().try_for_each(|hint| write!(f, "\nhint: {hint}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_a_round_does_not_pass() {
        let mut report = Report::default();
        report.finish(&[]);
        assert!(report.error.is_some() && report.to_string().ends_with("not checked"));
    }

    #[test]
    fn faults_that_delay_no_write_get_a_hint() {
        let has_hint = |longest_stall| {
            let faults = vec![(1.0, "kill a".to_owned())];
            let round = Round { longest_stall, faults, ..Round::new(1, &[], oracle::Report::default()) };
            let mut report = Report { rounds: vec![round], ..Report::default() };
            report.finish(&[]);
            report.hint.is_some()
        };
        assert!(has_hint(0.1) && !has_hint(4.0));
    }
}
