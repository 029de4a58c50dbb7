//! Reads everything back at the end of a round, and checks the history.

use std::time::Duration;

use highwater_client::Client;
use serde::Serialize;

use super::load::{LAST, Topics};
use super::report::Counts;
use crate::history::History;
use crate::oracle::{Expectations, check};
use crate::workloads::readers::{Reader, read_whole_as};

/// The number of findings that a round reports. Of the others it reports only how many there are.
const FINDINGS_MAX: usize = 50;

/// Something that the cluster or a client did wrong.
#[derive(Debug, Clone, Serialize)]
pub struct ChaosFinding {
    /// The guarantee that is broken (`docs/concepts/guarantees.md`), or `liveness`.
    pub promise: String,
    /// Seconds since the round began.
    pub at: f64,
    pub what: String,
}

impl ChaosFinding {
    pub fn new(promise: &str, at: Duration, what: String) -> Self {
        Self { promise: promise.to_owned(), at: at.as_secs_f64(), what }
    }
    pub fn liveness(at: Duration, what: String) -> Self {
        Self::new("liveness", at, what)
    }
}

pub struct CheckedHistory {
    pub counts: Counts,
    pub findings: Vec<ChaosFinding>,
}

/// Reads both topics back from `client`, and checks the history against all guarantees.
pub async fn read_back_and_check(
    client: &Client,
    history: &History,
    topics: &Topics,
    deadline: Duration,
) -> CheckedHistory {
    let mut findings = Vec::new();
    let readers = [(Reader::of_all(LAST[0]), &topics.events), (Reader::of_committed(LAST[1]), &topics.ledger)];
    for (reader, topic) in readers {
        if let Err(error) = read_whole_as(client, history, reader, topic, deadline).await {
            findings.push(ChaosFinding::liveness(history.now(), format!("reading all of {topic} back: {error}")));
        }
    }
    let now = history.now();
    let report = check(&history.events(), &Expectations::default());
    findings.extend(report.violations.iter().map(|violation| ChaosFinding {
        promise: violation.promise.to_string(),
        at: violation.at.as_secs_f64(),
        what: format!("{:?}: {}", violation.anomaly, violation.what),
    }));
    let more = findings.len().saturating_sub(FINDINGS_MAX);
    findings.truncate(FINDINGS_MAX);
    if more > 0 {
        findings.push(ChaosFinding::liveness(now, format!("and {more} more findings")));
    }
    let counts = Counts {
        sent: report.sent,
        acknowledged: report.acknowledged,
        rejected: report.rejected,
        unknown: report.unknown,
        read: report.read,
        transactions: report.transactions,
        suppressed: report.suppressed,
    };
    CheckedHistory { counts, findings }
}
