//! `highwater cluster health`: tells by its exit code whether the cluster is healthy.

use std::time::Duration;

use clap::Args;
use highwater_client::{Client, Explanation, Finding, Subject};
use highwater_types::utc;
use highwater_types::words::count;
use tokio::time::Instant;

use crate::args::{ConnectArgs, report_connection_loss, run_until_signal};
use crate::commands::consume::now;
use crate::commands::explain::{explain_and_probe, findings_text, headline, is_healthy, print_warnings};
use crate::failure::{Failure, Outcome};
use crate::output::print_line;
use crate::progress::Status;

/// The interval at which the cluster is asked again.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Check cluster health.
///
/// Exits with 0 if the cluster is healthy. If client requests are rejected or at risk, prints the findings and exits
/// with 1. Ignores mirrors, stalled or slow consumer groups, and brokers that only this machine can't reach. For
/// container health checks, use `highwater health`, which checks a single node.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater cluster health
  highwater cluster health --wait --timeout 120   # before the next step of an upgrade
  highwater cluster health --watch                # prints each change, until Ctrl-C")]
pub struct Health {
    /// Wait until the cluster is healthy, up to --timeout.
    #[arg(long)]
    wait: bool,
    /// Print health changes with timestamps. With --wait, exit once the cluster is healthy.
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Health {
    pub async fn run(self) -> Outcome {
        let client = self.connect.connect().await?;
        if self.wait || self.watch {
            report_connection_loss(&client);
            return run_until_signal(self.follow(&client)).await;
        }
        report(&explain_and_probe(&client, Subject::Cluster).await?)
    }

    /// Asks the cluster at each interval. With --wait, ends once the cluster is healthy or the time is over.
    async fn follow(&self, client: &Client) -> Outcome {
        let began = Instant::now();
        let is_late = || began.elapsed() >= self.connect.timeout;
        let mut last: Option<Explanation> = None;
        let mut status = Status::new();
        loop {
            match explain_and_probe(client, Subject::Cluster).await {
                Ok(explanation) => {
                    if self.watch {
                        for line in changes(last.as_ref(), &explanation) {
                            print_line(format!("{}  {line}", utc::format(now().get())))?;
                        }
                    }
                    if self.wait && is_healthy(&explanation) {
                        drop(status);
                        return if self.watch { Ok(()) } else { report(&explanation) };
                    }
                    last = Some(explanation);
                }
                // All brokers may be restarting.
                Err(error) if error.is_retriable() && (self.watch || !is_late()) => {}
                Err(error) => return Err(error.into()),
            }
            if self.wait && is_late() {
                drop(status);
                let pending = || Err(Failure::unreachable("timed out waiting for a broker to report cluster health"));
                return last.as_ref().map_or_else(pending, report);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            if !self.watch {
                let cause = last.as_ref().and_then(|last| last.findings.first()).map(headline);
                status.set(|| {
                    format!("waiting: {}", cause.as_deref().unwrap_or("no broker reports the cluster's health"))
                });
            }
        }
    }
}

/// Prints what is wrong. Fails if the cluster is not healthy.
fn report(explanation: &Explanation) -> Outcome {
    if is_healthy(explanation) {
        print_warnings(explanation, &["no_spare_replica", "balancer_paused"]);
        return print_line(healthy_text(explanation));
    }
    print_line(findings_text(&explanation.findings, now().get()))?;
    Err(Failure::failed("the cluster is not healthy"))
}

/// Returns one line about a healthy cluster.
fn healthy_text(explanation: &Explanation) -> String {
    match explanation.findings.len() {
        0 => explanation.summary.clone(),
        others => format!("the cluster is healthy; `highwater explain` shows {}", count(others, "other finding")),
    }
}

/// Describes what has changed since `before`, with a line for each finding that is new or over. `before` is `None` at
/// the first call, which describes the whole state.
fn changes(before: Option<&Explanation>, now: &Explanation) -> Vec<String> {
    let known = before.map(|before| before.findings.as_slice()).unwrap_or_default();
    // The text of a finding can change while it lasts, such as a number in it.
    let is_in = |findings: &[Finding], finding: &Finding| {
        findings.iter().any(|other| other.code == finding.code && other.subjects == finding.subjects)
    };
    let over = known.iter().filter(|finding| !is_in(&now.findings, finding));
    let new = now.findings.iter().filter(|finding| !is_in(known, finding));
    let mut lines: Vec<String> = over.map(|finding| format!("resolved: {}", finding.what)).collect();
    lines.extend(new.map(headline));
    if is_healthy(now) && before.is_none_or(|before| !is_healthy(before)) {
        lines.push(healthy_text(now));
    }
    lines
}

#[cfg(test)]
mod tests {
    use highwater_client::Severity;

    use super::*;
    use crate::commands::explain::tests::{explanation, finding};

    #[test]
    fn each_finding_is_told_when_it_begins_and_when_it_is_over() {
        console::set_colors_enabled(false);
        let state = |findings: &[(&str, Severity, &str)]| {
            let findings = findings.iter().map(|(code, severity, what)| finding(code, *severity, what));
            explanation("Healthy.", findings.collect())
        };
        let well = state(&[]);
        assert_eq!(changes(None, &well), ["Healthy."]);
        assert!(changes(Some(&well), &well).is_empty());
        let rejected = state(&[("rejected", Severity::Outage, "4 reject"), ("moves", Severity::Notice, "2 move")]);
        assert_eq!(changes(Some(&well), &rejected), ["OUTAGE: 4 reject", "NOTICE: 2 move"]);
        let fewer = state(&[("rejected", Severity::Outage, "3 reject"), ("moves", Severity::Notice, "1 moves")]);
        assert!(changes(Some(&rejected), &fewer).is_empty(), "only the numbers have changed");
        let moves = state(&[("moves", Severity::Notice, "2 move")]);
        let healthy = "the cluster is healthy; `highwater explain` shows 1 other finding";
        assert_eq!(changes(Some(&rejected), &moves), ["resolved: 4 reject", healthy]);
    }
}
