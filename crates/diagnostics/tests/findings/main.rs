//! Each test breaks a healthy cluster in one way, and compares all findings, word for word.
#![allow(clippy::unwrap_used)]

mod brokers;
mod certificates;
mod clients;
mod controllers;
mod disks;
mod elections;
mod fixture;
mod groups;
mod internal_topics;
mod lag_chain;
mod merging;
mod mirrors;
mod partitions;
mod queues;
mod rebalances;
mod restarts;
mod selection;
mod symptoms;
mod tier;

use highwater_diagnostics::{Finding, Subject, find, summary};

use fixture::Fixture;

#[test]
fn a_healthy_cluster_has_no_findings() {
    let fixture = Fixture::with_payments();
    assert_eq!(fixture.texts(), Vec::<String>::new());
    let findings: Vec<Finding> = find(&fixture.report);
    let summary = summary(&findings, &Subject::Cluster, &fixture.report);
    assert_eq!(summary, "Healthy, no findings: 3 brokers, 1 topic with 12 partitions.");
}
