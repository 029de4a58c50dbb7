//! The report of a run with `--bootstrap`, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use highwater_testkit::history::{Event, ReportedResult, Timed};
use highwater_testkit::oracle;
use serde::Serialize;

/// The text shows this many anomalies of one kind in a round. JSON has all.
const SHOWN_MAX: usize = 10;

#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The seed of the first round.
    pub seed: u64,
    /// The checks that were left out, each with its reason.
    pub left_out: Vec<String>,
    pub rounds: Vec<Round>,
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
        write!(f, "{:<24}{}", "anomalies", self.anomalies())
    }
}
