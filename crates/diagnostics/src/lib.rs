//! Finds the problems of a cluster, and says what they mean for clients and what to do.
//!
//! A broker collects a [`ClusterReport`]: the metadata, and what each node says about itself. [`find`] turns it into
//! [`Finding`]s, the worst first. The command line, the console and the metrics all show these findings.
//! `docs/reference/findings.md` lists all kinds of them.
//!
//! This crate is pure: the same report always gives the same findings.
//!
//! **Rules for findings**
//! - A symptom is a finding even if its cause is not known: requests that are rejected or slow, records that go unread,
//!   groups that keep rebalancing, limits that come near. A cause comes with its evidence, and a guess is called one.
//! - If clients notice a problem, the finding says what they notice. The cause is in [`Finding::why`], and has no
//!   finding of its own. Example: broker 2 is down, and so writes are rejected on 4 partitions. That is one finding.
//! - There are at most a few findings of each kind, and the last one counts what the others leave out. Groups and
//!   rejected clients each have their own, because their causes differ. [`condense`] shortens a list of them, and
//!   merges findings that have one cause.

mod absence;
mod clients;
pub mod commands;
mod evidence;
mod facts;
mod finding;
mod kinds;
mod lag;
mod members;
mod merge;
mod report;
mod report_json;
mod rules;
mod scan;
mod stop;
mod summary;
mod words;

pub use clients::{ClientSummary, clients};
pub use evidence::missing_evidence;
pub use facts::facts;
pub use finding::{Finding, Severity, SharedCause, Subject};
pub use kinds::{FINDING_KINDS, FindingKind};
pub use lag::lag_between;
pub use members::{GroupEvent, group_events};
pub use report::*;
pub use report_json::JsonReport;
pub use rules::unreachable_address;
pub use stop::stop_blockers;
pub use summary::{about, condense, summary};

/// Returns all problems of the cluster, the worst first.
pub fn find(report: &ClusterReport) -> Vec<Finding> {
    rules::find(report)
}
