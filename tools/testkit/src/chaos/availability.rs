//! Finds out how long clients had to wait, and which fault made them wait.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::driver::InjectedFault;
use super::fault::FaultKind;
use super::load::{FOLLOWING, KAFKA_WRITER};
use super::verdict::ChaosFinding;
use crate::history::{Event, PartitionName, ReportedResult, Timed};

/// A partition is stalled if it acknowledges nothing for at least this long although it is written to all the time.
/// The limit is well above the time that an fsync takes on a busy machine.
pub const STALL_MIN: Duration = Duration::from_millis(250);
/// A fault is blamed for a stall that begins at most this long after the fault has ended.
const BLAMED_WITHIN: Duration = Duration::from_secs(1);
/// Clients must make progress within this time while one broker is cut off from other nodes.
const PROGRESS_WITHIN: Duration = Duration::from_secs(15);

/// The clients whose stalls are reported. All but the Kafka producer use the Rust client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientKind {
    Producer,
    Consumer,
    Transactions,
    KafkaProducer,
}

impl ClientKind {
    pub const ALL: [Self; 4] = [Self::Producer, Self::Consumer, Self::Transactions, Self::KafkaProducer];

    pub fn name(self) -> &'static str {
        match self {
            Self::Producer => "producer",
            Self::Consumer => "consumer",
            Self::Transactions => "transactions",
            Self::KafkaProducer => "Kafka producer",
        }
    }

    /// Returns whose progress the event shows: the kind, and the partition or the writer of transactions.
    fn progress_in(event: &Event) -> Option<(Self, u32)> {
        match event {
            Event::Acknowledged { id, partition, .. } => {
                let kind = if id.writer == KAFKA_WRITER { Self::KafkaProducer } else { Self::Producer };
                Some((kind, partition.partition.get()))
            }
            Event::Read { reader, partition, .. } if *reader == FOLLOWING[0] => {
                Some((Self::Consumer, partition.partition.get()))
            }
            Event::Ended { transaction, reported: ReportedResult::Committed, .. } => {
                (transaction.writer < KAFKA_WRITER).then_some((Self::Transactions, transaction.writer))
            }
            _ => None,
        }
    }
}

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
    /// The longest stall of each kind of client, in seconds.
    pub client_stalls: BTreeMap<ClientKind, f64>,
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
    /// The times in which a client made no progress in some partition, or committed no transaction.
    clients: BTreeMap<ClientKind, Vec<Gap>>,
}

impl Availability {
    /// Finds the stalls of `topic` between `from` and `to`. Both moments count as acknowledgements, because nobody
    /// wrote before and after them.
    pub fn from_events(events: &[Timed], topic: &str, partitions: u32, from: Duration, to: Duration) -> Self {
        let tps = (0..partitions).map(|partition| (PartitionName::new(topic, partition), vec![from]));
        let mut times: BTreeMap<PartitionName, Vec<Duration>> = tps.collect();
        let mut all = vec![from];
        let mut progress: BTreeMap<(ClientKind, u32), Vec<Duration>> = BTreeMap::new();
        for timed in events.iter().filter(|timed| timed.at >= from && timed.at <= to) {
            if let Some(key) = ClientKind::progress_in(&timed.event) {
                progress.entry(key).or_insert_with(|| vec![from]).push(timed.at);
            }
            if let Event::Acknowledged { id, partition: tp, .. } = &timed.event
                && id.writer != KAFKA_WRITER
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
        let mut clients: BTreeMap<ClientKind, Vec<Gap>> = BTreeMap::new();
        for ((kind, _), times) in progress {
            clients.entry(kind).or_default().extend(gaps(times));
        }
        Self { gaps: times.into_iter().map(|(tp, times)| (tp, gaps(times))).collect(), overall: gaps(all), clients }
    }

    /// Returns a finding for each kind of client that a long cut has stalled for more than [`PROGRESS_WITHIN`]. A long
    /// pause has no such limit, because a client of a silent broker first needs its own timeout.
    pub fn check_progress(&self, fault: &InjectedFault) -> Vec<ChaosFinding> {
        if !matches!(fault.fault.kind(), FaultKind::CutNodes | FaultKind::CutControllers) {
            return Vec::new();
        }
        let mut findings = Vec::new();
        for (client, gaps) in &self.clients {
            let stalls = gaps.iter().map(|gap| gap.to.min(fault.to).saturating_sub(gap.from.max(fault.from)));
            if let Some(stall) = stalls.max().filter(|stall| *stall > PROGRESS_WITHIN) {
                let what = format!("the {} stalled for {stall:.1?} during: {}", client.name(), fault.describe());
                findings.push(ChaosFinding::liveness(fault.from, what));
            }
        }
        findings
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
        let longest = |gaps: &[Gap]| gaps.iter().filter(hit).map(|gap| gap.lasted().as_secs_f64()).fold(0.0, f64::max);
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
            client_stalls: self.clients.iter().map(|(client, gaps)| (*client, longest(gaps))).collect(),
            stall_overall: longest(&self.overall),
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
    /// The longest stall of each kind of client.
    pub client_stalls: BTreeMap<ClientKind, f64>,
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
            let mut client_stalls = BTreeMap::new();
            for (client, stall) in those().flat_map(|impact| &impact.client_stalls) {
                let longest = client_stalls.entry(*client).or_insert(0.0);
                *longest = stall.max(*longest);
            }
            (!stalls.is_empty()).then(|| Self {
                kind: kind.name(),
                faults: stalls.len(),
                with_stall: recoveries.len(),
                stall_p50: quantile(&stalls, 0.5),
                stall_max: quantile(&stalls, 1.0),
                client_stalls,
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
    fn a_trapped_kafka_producer_is_reported_although_others_write() {
        let rust = (0..20_000).step_by(100).map(|at| (1, at));
        let acknowledgements = rust.chain([(KAFKA_WRITER, 1_000), (KAFKA_WRITER, 18_000)]).map(|(writer, at)| {
            let id = RecordId { writer, number: at };
            let event = Event::Acknowledged { id, partition: PartitionName::new("t", 0), offset: Offset::ZERO };
            Timed { at: ms(at), event }
        });
        let events: Vec<Timed> = acknowledgements.collect();
        let availability = Availability::from_events(&events, "t", 1, ms(0), ms(20_000));
        let cut = |to| InjectedFault { fault: Fault::CutNodes(Target::Leader(0)), ..kill(1_000, to) };
        let kinds = KindSummary::summaries(&availability.impacts(&[cut(18_000)]));
        let expected = BTreeMap::from([(ClientKind::Producer, 0.0), (ClientKind::KafkaProducer, 17.0)]);
        assert_eq!(kinds[0].client_stalls, expected);
        assert_eq!(availability.check_progress(&cut(18_000)).len(), 1);
        assert!(availability.check_progress(&cut(10_000)).is_empty());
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
