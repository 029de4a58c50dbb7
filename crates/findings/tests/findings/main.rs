//! Each test breaks a healthy cluster in one way, and compares all findings, word for word.
#![allow(clippy::unwrap_used)]

mod brokers;
mod certificates;
mod clients;
mod controllers;
mod disks;
mod groups;
mod partitions;
mod queues;
mod rebalances;
mod scene;
mod selection;
mod symptoms;
mod tier;

use highwater_findings::{Finding, Subject, find, summary};

use scene::Scene;

#[test]
fn a_healthy_cluster_has_no_findings() {
    let scene = Scene::with_payments();
    assert_eq!(scene.texts(), Vec::<String>::new());
    let findings: Vec<Finding> = find(&scene.report);
    let summary = summary(&findings, &Subject::Cluster, &scene.report);
    assert_eq!(summary, "All is well: 3 brokers, 1 topic with 12 partitions.");
}
