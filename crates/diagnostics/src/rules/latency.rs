//! Produce requests that have become slow, and the disk, the CPU or the link that causes it.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_types::BrokerId;

use super::keep_first;
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{DISK_SLOW, PRODUCE_SLOW};
use crate::report::{BrokerReport, ClusterReport, DataDirReport, Link, Median};
use crate::words::{brokers, list};

/// A median from this time on is slow: always for a disk, and for produce requests if they are usually much faster.
const SLOW: Duration = Duration::from_millis(100);
/// Produce requests with such a median are slow, whatever is usual.
const VERY_SLOW: Duration = Duration::from_secs(1);
const SLOWER_FACTOR: u32 = 4;
/// A disk, a link or a wait for a CPU that takes this long can explain slow requests.
const SUSPECT: Duration = Duration::from_millis(25);
/// The number of times that a measured fsync waits for a CPU. A disk thread is woken for it and after it, then the task
/// that measures it, and a sync of files can repeat this.
const CPU_WAITS_PER_FSYNC: u32 = 4;

/// Returns whether waits for a CPU can account for the duration of an fsync. It says nothing about the disk then.
pub(super) fn is_cpu_bound(fsync: Duration, cpu_wait: Option<Duration>) -> bool {
    cpu_wait.is_some_and(|wait| wait >= SUSPECT && wait * CPU_WAITS_PER_FSYNC >= fsync)
}

impl DataDirReport {
    /// Returns whether the disk is so slow that it has a finding. `cpu_wait` is the median of its broker.
    pub fn is_slow(&self, cpu_wait: Option<Median>) -> bool {
        self.disk_median(cpu_wait).is_some_and(|median| median.above >= SLOW)
    }

    /// Returns the median of the fsyncs, if it says something about the disk.
    fn disk_median(&self, cpu_wait: Option<Median>) -> Option<Median> {
        self.fsync_median.filter(|fsync| !is_cpu_bound(fsync.above, cpu_wait.map(|wait| wait.within)))
    }
}

impl BrokerReport {
    /// Returns whether fsyncs are slow, and waits for a CPU may be the only reason.
    pub(crate) fn has_cpu_bound_fsyncs(&self) -> bool {
        self.data_dirs.iter().any(|dir| dir.is_slow(None) && !dir.is_slow(self.cpu_wait_median))
    }
}

impl Median {
    /// Returns whether produce requests with this median have a finding.
    pub fn is_slow(&self) -> bool {
        self.above >= VERY_SLOW || (self.above >= SLOW && self.above >= self.usual * SLOWER_FACTOR)
    }
}

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let medians = report.brokers.iter().filter_map(|(id, broker)| Some((*id, broker.produce_median?)));
    let slow: Vec<(BrokerId, Median)> = medians.filter(|(_, median)| median.is_slow()).collect();
    let symptom = symptom(&slow);
    let slow_disks = disks(report).filter(|(.., median)| median.above >= SLOW);
    let found: Vec<Finding> =
        slow_disks.map(|(id, dir, median)| slow_disk(report, id, dir, median, symptom.as_deref())).collect();
    match symptom {
        Some(symptom) if found.is_empty() => vec![slow_produce(report, &slow, &symptom)],
        _ => keep_first(&found, "disk"),
    }
}

fn disks(report: &ClusterReport) -> impl Iterator<Item = (BrokerId, &DataDirReport, Median)> {
    let dirs =
        report.brokers.iter().flat_map(|(id, broker)| broker.data_dirs.iter().map(move |dir| (*id, broker, dir)));
    let online = dirs.filter(|(.., dir)| dir.error.is_none());
    online.filter_map(|(id, broker, dir)| Some((id, dir, dir.disk_median(broker.cpu_wait_median)?)))
}

fn ms(time: Duration) -> String {
    format!("{} ms", time.as_micros().div_ceil(1000))
}

/// Says what producers notice. `None`: nothing.
fn symptom(slow: &[(BrokerId, Median)]) -> Option<String> {
    let above = slow.iter().map(|(_, median)| median.above).min()?;
    let usual = slow.iter().map(|(_, median)| median.usual).max().filter(|usual| *usual < above);
    let usual = usual.map(|usual| format!(" In the last hour, the p50 was at most {}.", ms(usual)));
    let at: BTreeSet<BrokerId> = slow.iter().map(|(id, _)| *id).collect();
    Some(format!("The produce latency p50 of {} is above {}.{}", brokers(&at), ms(above), usual.unwrap_or_default()))
}

fn slow_disk(
    report: &ClusterReport,
    id: BrokerId,
    dir: &DataDirReport,
    median: Median,
    symptom: Option<&str>,
) -> Finding {
    let others = disks(report).filter(|(.., other)| other.above < SLOW).map(|(.., median)| median.within).max();
    let others = others.map(|time| format!(" On the other disks, the p50 is at most {}.", ms(time)));
    let effect = symptom.unwrap_or("Writes with `acks=all` wait for every in-sync replica.");
    Finding {
        subjects: vec![Subject::Broker(id)],
        what: format!("The disk of broker {id} at {} is slow.", dir.path),
        why: format!("Its fsync p50 is above {}.{} {effect}", ms(median.above), others.unwrap_or_default()),
        advice: "Check the disk, its IOPS limit, and what else uses it. Moving leadership does not help. If the \
                 other brokers are in sync, stop this one until the disk is repaired."
            .to_owned(),
        commands: vec![commands::explain_broker(id)],
        ..DISK_SLOW.finding()
    }
}

fn slow_produce(report: &ClusterReport, slow: &[(BrokerId, Median)], symptom: &str) -> Finding {
    let mut suspects = Vec::new();
    let mut subjects: Vec<Subject> = Vec::new();
    for (id, dir, median) in disks(report).filter(|(.., median)| median.above >= SUSPECT) {
        suspects.push(format!("the fsync p50 of broker {id} at {} is above {}", dir.path, ms(median.above)));
        subjects.push(Subject::Broker(id));
    }
    for (id, broker) in &report.brokers {
        if let Some(wait) = broker.cpu_wait_median.filter(|wait| wait.above >= SUSPECT) {
            suspects.push(format!("broker {id} usually waits over {} for a CPU", ms(wait.above)));
            subjects.push(Subject::Broker(*id));
        }
    }
    for (from, broker) in &report.brokers {
        for (to, link) in &broker.links {
            if let Link::RoundTrip(time) = link
                && *time >= SUSPECT
            {
                suspects.push(format!("a round trip from broker {from} to broker {to} takes {}", ms(*time)));
            }
        }
    }
    let (cause, advice) = if suspects.is_empty() {
        (
            "The cause is not known: no slow disk and no slow link was measured so far. The brokers may be overloaded."
                .to_owned(),
            "Check the CPU of the brokers, and whether a client sends more than before.",
        )
    } else {
        (
            format!("This may be because {}.", list(suspects)),
            "Check that cause, and whether the brokers are short of CPU.",
        )
    };
    subjects.extend(slow.iter().map(|(id, _)| Subject::Broker(*id)));
    Finding {
        subjects,
        what: "Produce requests have become slow.".to_owned(),
        why: format!("{symptom} {cause}"),
        advice: advice.to_owned(),
        commands: vec![commands::TOP.to_owned(), commands::CLIENTS.to_owned()],
        ..PRODUCE_SLOW.finding()
    }
}
