//! Finds out how long writers had to wait for acknowledgements, and which fault made them wait.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::driver::InjectedFault;
use super::fault::FaultKind;
use crate::history::{Event, PartitionName, Timed};

/// A partition is stalled if it acknowledges nothing for at least this long although it is written to all the time.
/// The limit is well above the time that an fsync takes on a busy machine.
pub const STALL_MIN: Duration = Duration::from_millis(250);
/// A fault is blamed for a stall that begins at most this long after the fault has ended.
const BLAMED_WITHIN: Duration = Duration::from_secs(1);

/// A time without an acknowledgement, from one partition or from all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Gap {
    from: Duration,
    to: Duration,
}

impl Gap {
    fn lasted(self) -> Duration {
        self.to - self.from
    }
}

/// The effect of one fault on the writers. Faults overlap, so a stall may count for several of them.
#[derive(Debug, Clone, Serialize)]
pub struct Impact {
    pub kind: &'static str,
    pub what: String,
    /// When the fault began and ended, in seconds since the round began.
    pub from: f64,
    pub to: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<String>,
    /// True if another fault went on at the same time.
    pub overlapped: bool,
    /// The number of partitions that were stalled.
    pub partitions_stalled: usize,
    pub partitions: usize,
    /// The longest stall of a partition, in seconds.
    pub stall: f64,
    /// The longest time in which no partition acknowledged anything, in seconds.
    pub stall_overall: f64,
    /// Seconds from the start of the fault until every partition that it stalled had acknowledged a write again.
    /// `None` if it stalled none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<f64>,
}

/// The stalls of all partitions in a run. Times are in seconds.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Stalls {
    /// The number of stalls.
    pub count: usize,
    pub p50: f64,
    pub p99: f64,
    pub max: f64,
}

/// The times in which a partition, or the whole topic, acknowledged nothing.
pub struct Availability {
    gaps: BTreeMap<PartitionName, Vec<Gap>>,
    overall: Vec<Gap>,
}

impl Availability {
    /// Finds the stalls of `topic` between `from` and `to`. Both moments count as acknowledgements, because nobody
    /// wrote before and after them.
    pub fn from_events(events: &[Timed], topic: &str, partitions: u32, from: Duration, to: Duration) -> Self {
        let tps = (0..partitions).map(|partition| (PartitionName::new(topic, partition), vec![from]));
        let mut times: BTreeMap<PartitionName, Vec<Duration>> = tps.collect();
        let mut all = vec![from];
        for timed in events.iter().filter(|timed| timed.at >= from && timed.at <= to) {
            if let Event::Acknowledged { partition: tp, .. } = &timed.event
                && let Some(times) = times.get_mut(tp)
            {
                times.push(timed.at);
                all.push(timed.at);
            }
        }
        let gaps = |mut times: Vec<Duration>| -> Vec<Gap> {
            times.push(to);
            let gaps = times.windows(2).map(|pair| Gap { from: pair[0], to: pair[1] });
            gaps.filter(|gap| gap.lasted() >= STALL_MIN).collect()
        };
        Self { gaps: times.into_iter().map(|(tp, times)| (tp, gaps(times))).collect(), overall: gaps(all) }
    }

    /// Returns the effect of each fault on the writers.
    pub fn impacts(&self, injected: &[InjectedFault]) -> Vec<Impact> {
        let one = |(number, fault): (usize, &InjectedFault)| {
            let others = injected.iter().enumerate().filter(|(other, it)| *other != number && it.skipped.is_none());
            let overlapped = others.map(|(_, it)| it).any(|it| it.from <= fault.to && it.to >= fault.from);
            self.impact(fault, overlapped)
        };
        injected.iter().enumerate().map(one).collect()
    }

    fn impact(&self, fault: &InjectedFault, overlapped: bool) -> Impact {
        let until = fault.to + BLAMED_WITHIN;
        let hit = |gap: &&Gap| fault.skipped.is_none() && gap.to > fault.from && gap.from < until;
        let mut stall = Duration::ZERO;
        let mut recovery = None;
        let mut stalled = 0;
        for gaps in self.gaps.values() {
            let own: Vec<&Gap> = gaps.iter().filter(hit).collect();
            let Some(first) = own.first() else { continue };
            stalled += 1;
            stall = own.iter().map(|gap| gap.lasted()).max().unwrap_or_default().max(stall);
            recovery = recovery.max(Some(first.to - fault.from));
        }
        let overall = self.overall.iter().filter(hit).map(|gap| gap.lasted()).max().unwrap_or_default();
        Impact {
            kind: fault.fault.kind().name(),
            what: fault.describe(),
            from: fault.from.as_secs_f64(),
            to: fault.to.as_secs_f64(),
            skipped: fault.skipped.clone(),
            overlapped,
            partitions_stalled: stalled,
            partitions: self.gaps.len(),
            stall: stall.as_secs_f64(),
            stall_overall: overall.as_secs_f64(),
            recovery: recovery.map(|recovery| recovery.as_secs_f64()),
        }
    }

    /// The length of each stall of each partition, in seconds.
    pub fn stalls(&self) -> Vec<f64> {
        self.gaps.values().flatten().map(|gap| gap.lasted().as_secs_f64()).collect()
    }

    /// The longest time in which no partition acknowledged anything, in seconds.
    pub fn stall_overall(&self) -> f64 {
        self.overall.iter().map(|gap| gap.lasted().as_secs_f64()).fold(0.0, f64::max)
    }
}

impl Stalls {
    pub fn from_seconds(mut seconds: Vec<f64>) -> Self {
        seconds.sort_by(f64::total_cmp);
        let max = seconds.last().copied().unwrap_or(0.0);
        Self { count: seconds.len(), p50: quantile(&seconds, 0.5), p99: quantile(&seconds, 0.99), max }
    }
}

/// The `q`-quantile of numbers in ascending order; 0 if there are none.
pub fn quantile(sorted: &[f64], q: f64) -> f64 {
    let rank = (q * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(0.0)
}

/// A summary of all faults of one kind. Times are in seconds.
#[derive(Debug, Clone, Serialize)]
pub struct KindSummary {
    pub kind: &'static str,
    pub faults: usize,
    /// The number of faults that stalled a partition.
    pub with_stall: usize,
    pub stall_p50: f64,
    pub stall_max: f64,
    pub recovery_p50: f64,
    pub recovery_p99: f64,
    pub recovery_max: f64,
    /// The number of faults that no other fault overlapped. The two fields after this one are about these faults
    /// only.
    pub alone: usize,
    pub alone_stall_max: f64,
    pub alone_recovery_max: f64,
}

impl KindSummary {
    /// Returns a summary for each kind of which a fault was injected.
    pub fn summaries(impacts: &[Impact]) -> Vec<Self> {
        let of_kind = |kind: &FaultKind| {
            let those = || impacts.iter().filter(|impact| impact.kind == kind.name() && impact.skipped.is_none());
            let sorted = |mut numbers: Vec<f64>| {
                numbers.sort_by(f64::total_cmp);
                numbers
            };
            let most = |numbers: &mut dyn Iterator<Item = f64>| numbers.fold(0.0, f64::max);
            let stalls = sorted(those().map(|impact| impact.stall).collect());
            let recoveries = sorted(those().filter_map(|impact| impact.recovery).collect());
            let alone = || those().filter(|impact| !impact.overlapped);
            (!stalls.is_empty()).then(|| Self {
                kind: kind.name(),
                faults: stalls.len(),
                with_stall: recoveries.len(),
                stall_p50: quantile(&stalls, 0.5),
                stall_max: quantile(&stalls, 1.0),
                recovery_p50: quantile(&recoveries, 0.5),
                recovery_p99: quantile(&recoveries, 0.99),
                recovery_max: quantile(&recoveries, 1.0),
                alone: alone().count(),
                alone_stall_max: most(&mut alone().map(|impact| impact.stall)),
                alone_recovery_max: most(&mut alone().filter_map(|impact| impact.recovery)),
            })
        };
        FaultKind::ALL.iter().filter_map(of_kind).collect()
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::Offset;

    use super::super::fault::{Fault, Target};
    use super::*;
    use crate::RecordId;
    use crate::local_cluster::NodeId;

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    /// Acknowledgements from partitions 0 and 1 every 10 ms, except during `stalls`.
    fn events(stalls: [std::ops::Range<u64>; 2]) -> Vec<Timed> {
        let mut events = Vec::new();
        for at in (0..10_000).step_by(10) {
            for (partition, stall) in stalls.iter().enumerate() {
                if !stall.contains(&at) {
                    let tp = PartitionName::new("t", partition as u32);
                    let id = RecordId { writer: 1, number: at };
                    let event = Event::Acknowledged { id, partition: tp, offset: Offset::ZERO };
                    events.push(Timed { at: ms(at), event });
                }
            }
        }
        events
    }

    fn kill(from: u64, to: u64) -> InjectedFault {
        let node = NodeId::broker(1);
        let fault = Fault::Kill(Target::Node(node));
        InjectedFault { fault, nodes: vec![node], from: ms(from), to: ms(to), skipped: None }
    }

    #[test]
    fn a_stall_counts_for_its_fault_and_recovery_is_measured_from_the_start_of_the_fault() {
        let events = events([2_010..3_000, 2_010..2_500]);
        let availability = Availability::from_events(&events, "t", 2, ms(0), ms(9_990));
        let impacts = availability.impacts(&[kill(1_900, 2_400), kill(5_000, 6_000)]);
        assert_eq!((impacts[0].partitions_stalled, impacts[0].stall, impacts[0].recovery), (2, 1.0, Some(1.1)));
        assert_eq!((impacts[0].stall_overall, impacts[0].overlapped), (0.5, false));
        assert_eq!((impacts[1].partitions_stalled, impacts[1].stall, impacts[1].recovery), (0, 0.0, None));
        let stalls = Stalls::from_seconds(availability.stalls());
        assert_eq!((stalls.count, stalls.p50, stalls.max), (2, 0.5, 1.0));
        let kinds = KindSummary::summaries(&impacts);
        assert_eq!((kinds.len(), kinds[0].faults, kinds[0].with_stall, kinds[0].recovery_max), (1, 2, 1, 1.1));
    }

    #[test]
    fn a_partition_that_never_acknowledges_is_stalled_all_the_time() {
        let mut none = events([0..10_000, 0..0]);
        let availability = Availability::from_events(&none, "t", 2, ms(0), ms(9_990));
        assert_eq!(availability.stalls(), [9.99]);
        none.clear();
        assert_eq!(Availability::from_events(&none, "t", 2, ms(0), ms(9_990)).stall_overall(), 9.99);
    }

    #[test]
    fn overlapping_faults_are_marked_and_skipped_faults_do_not_count() {
        let events = events([2_010..3_000, 0..0]);
        let availability = Availability::from_events(&events, "t", 2, ms(0), ms(9_990));
        let skipped = InjectedFault { skipped: Some("nobody led".to_owned()), ..kill(2_000, 2_000) };
        let impacts = availability.impacts(&[kill(2_000, 2_500), kill(2_400, 4_000), skipped]);
        assert_eq!(impacts.iter().map(|impact| impact.overlapped).collect::<Vec<_>>()[..2], [true, true]);
        assert_eq!((impacts[2].partitions_stalled, impacts[2].recovery), (0, None));
        assert_eq!(KindSummary::summaries(&impacts)[0].faults, 2);
    }
}
