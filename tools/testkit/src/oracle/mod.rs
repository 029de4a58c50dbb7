//! Checks a history against P1 to P7 of `docs/concepts/guarantees.md`, and Q1 to Q7 of `queue-guarantees.md` beside it.
//! Each has a checker in a file that is named after it. One more checker, `liveness`, checks that everything works
//! again once all faults are over. Another one, `metadata`, checks the decisions of the controllers, if the history has
//! them.
//! [`Excuses`] are the losses that the injected faults allow, and [`disks`] judges the disks of a simulation.
//!
//! The oracle shares only ids, offsets, the format of batches and the hash of keys with the product's code. It reports
//! only what is certainly wrong. If the outcome of a request is unknown, every possible outcome is allowed.

mod deletions;
pub mod disks;
mod excuses;
mod facts;
#[cfg(test)]
mod history_builder;
mod liveness;
mod lives;
mod metadata;
mod p1_durable;
mod p2_immutable;
mod p2_reconfigured;
mod p2_resets;
mod p2_retention;
mod p3_ordered_once;
mod p4_atomic;
mod p5_generations;
mod p5_one_owner;
mod p5_repeats;
mod p5_unread;
mod p6_honest;
mod p7_authorized;
mod progress;
mod queues;
mod report;
mod restore;
mod stock_producers;
mod suppressed;

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::Offset;

use crate::history::{AckedBy, PartitionName, ProgressSignal, Timed};
pub use excuses::Excuses;
pub(crate) use excuses::location_of;
use facts::Facts;
pub use lives::split_lives;
pub(crate) use p5_unread::{KeptRecord, acknowledged_and_kept, unread};
pub use progress::STALL_MAX;
pub use report::{Anomaly, Promise, Report, Stall, Violation};
pub use suppressed::{Excuse, Suppressed};

/// The oracle's assumptions about a history, where the history itself does not say.
#[derive(Debug, Clone)]
pub struct Expectations {
    /// The `acks` of writers without a [`Event::Writer`](crate::Event::Writer).
    pub acks: AckedBy,
    /// True if such writers are idempotent.
    pub idempotent: bool,
    /// The effects of a fault may last for this long after it.
    ///
    /// A producer without idempotence may leave a duplicate if the record's outcome is unknown, or if it was
    /// acknowledged within this time after a fault. A record with `acks=leader` must survive only if all faults were
    /// over for this long when it was sent.
    pub settle: Duration,
    /// Log start offsets that were moved on purpose and are not in the history. Records before them may be gone.
    pub starts: BTreeMap<PartitionName, Offset>,
    /// True if the history has every delete-records request and every topic with retention. A record before the log
    /// start offset is then lost, unless one of those explains it.
    pub knows_all_deletions: bool,
    /// The parts of the cluster that must work again after the last fault.
    pub recovery: Option<Recovery>,
    /// The time of a round trip between two nodes, which limits the rate at which a queue delivers.
    pub round_trip: Duration,
}

/// Everything in `signals` must be seen within `within` after the last fault.
#[derive(Debug, Clone)]
pub struct Recovery {
    pub within: Duration,
    pub signals: Vec<ProgressSignal>,
}

impl Default for Expectations {
    /// `acks=all` with idempotence, the producer's defaults: no duplicates, whatever fails.
    fn default() -> Self {
        Self {
            acks: AckedBy::All,
            idempotent: true,
            settle: Duration::from_secs(15),
            starts: BTreeMap::new(),
            knows_all_deletions: false,
            recovery: None,
            round_trip: Duration::ZERO,
        }
    }
}

impl Expectations {
    /// `acks=all` without idempotence: duplicates are allowed up to 15 s after a fault.
    pub fn at_least_once() -> Self {
        Self { idempotent: false, ..Self::default() }
    }

    /// Also expects all `signals` within `within` after the last fault.
    #[must_use]
    pub fn recovers(self, within: Duration, signals: Vec<ProgressSignal>) -> Self {
        Self { recovery: Some(Recovery { within, signals }), ..self }
    }
}

/// Checks a history against all guarantees. The oracle can tell that a record is lost only where a reader has read
/// the whole partition ([`Event::ReadWhole`](crate::Event::ReadWhole)).
pub fn check(events: &[Timed], expectations: &Expectations) -> Report {
    let events = split_lives(events);
    let mut facts = Facts::gather(&events, expectations);
    let mut report = Report::from_facts(&facts);
    report.violations = find_violations(&facts);
    report.violations.sort();
    report.suppressed = count_suppressed(&mut facts, report.violations.len());
    report
}

/// Withdraws one excuse after the other, and counts the violations that appear with each. `reported` is their number
/// with all excuses.
fn count_suppressed(facts: &mut Facts<'_>, mut reported: usize) -> Suppressed {
    let mut suppressed = Suppressed::default();
    for excuse in excuses::OF_HISTORY.iter().rev() {
        if facts.excuses.withdraw(*excuse) {
            let more = find_violations(facts).len().saturating_sub(reported);
            suppressed.count(*excuse, more as u64);
            reported += more;
        }
    }
    suppressed
}

fn find_violations(facts: &Facts<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for checker in [
        p1_durable::check,
        p2_immutable::check,
        p2_reconfigured::check,
        p2_resets::check,
        p2_retention::check,
        p3_ordered_once::check,
        p4_atomic::check,
        p5_generations::check,
        p5_one_owner::check,
        p5_repeats::check,
        p5_unread::check,
        p6_honest::check,
        p7_authorized::check,
        queues::check,
        stock_producers::check,
        liveness::check,
        progress::check,
        metadata::check,
        disks::check,
        restore::check,
    ] {
        checker(facts, &mut violations);
    }
    violations
}
