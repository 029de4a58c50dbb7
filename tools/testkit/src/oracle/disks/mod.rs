//! The part of the oracle that needs the brokers' disks, which only a simulation can look at.
//!
//! - [`LogImage`] is a log as a disk has it, and compares logs.
//! - [`ObjectImage`] is an object of a tier as the bucket has it.
//! - [`ImpairmentLedger`] knows which copies of a partition the injected faults have impaired, and so which loss is
//!   excusable.
//! - [`UnnoticedFaults`] knows which faults a broker can have missed when it deleted a log.
//!
//! The simulation adds their verdicts to the history, as [`Event::Destroyed`] and [`Event::WrongOnDisk`].

mod journal_image;
mod ledger;
mod log_image;
mod object_image;
mod unnoticed;

pub use journal_image::Origin;
pub use ledger::{ExcusedLoss, Harm, Impairment, ImpairmentLedger};
pub use log_image::LogImage;
pub use object_image::ObjectImage;
pub use unnoticed::UnnoticedFaults;

use super::facts::Facts;
use super::{Anomaly, Violation};
use crate::history::{DiskFinding, Event};

pub(super) fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for timed in facts.events {
        let Event::WrongOnDisk { finding, what } = &timed.event else { continue };
        let anomaly = match finding {
            DiskFinding::DeletedWithoutCopy => Anomaly::DeletedWithoutCopy,
            DiskFinding::IncompleteReplica => Anomaly::IncompleteReplica,
            DiskFinding::DeletedBeforeUpload => Anomaly::DeletedBeforeUpload,
            DiskFinding::IncompleteTier => Anomaly::IncompleteTier,
            DiskFinding::GoneTooSoon => Anomaly::GoneTooSoon,
            DiskFinding::ReplicasDiffer => Anomaly::ReplicasDiffer,
        };
        violations.push(Violation::new(anomaly, timed.at, what.clone()));
    }
}
