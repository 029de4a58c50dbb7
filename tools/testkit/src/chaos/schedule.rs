//! Draws from a seed which faults are injected, and when.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use highwater_env::{Entropy as _, SeededEntropy};

use super::fault::{Fault, FaultKind, Target};
use super::load::REPLICAS_MAX;
use crate::local_cluster::NodeId;

/// The parts of the cluster that faults can hit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterShape {
    pub nodes: Vec<NodeId>,
    /// The number of partitions of the topic under load.
    pub partitions: u32,
    /// Brokers whose disk can be filled.
    pub small_disks: Vec<NodeId>,
    /// The free space that brokers keep on their disks.
    pub disk_reserve_bytes: u64,
}

/// A fault, and when it begins and ends. Times count from the start of the faults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Episode {
    pub from: Duration,
    pub to: Duration,
    pub fault: Fault,
}

impl fmt::Display for Episode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:6.2} s to {:6.2} s  {}", self.from.as_secs_f64(), self.to.as_secs_f64(), self.fault)
    }
}

/// The faults of a round, in the order in which they begin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Schedule(pub Vec<Episode>);

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(number, episode)| writeln!(f, "{number:4}  {episode}"))
    }
}

/// Groups of faults: of processes, of the network, of disks, moves of replicas, and removals of brokers. Faults of one
/// track never overlap. Those of different tracks do.
const TRACKS: [&[FaultKind]; 5] = [
    &[
        FaultKind::Kill,
        FaultKind::Hang,
        FaultKind::Restart,
        FaultKind::KillBrokers,
        FaultKind::KillControllers,
        FaultKind::KillAll,
    ],
    &[
        FaultKind::Cut,
        FaultKind::OneWay,
        FaultKind::Isolate,
        FaultKind::Flap,
        FaultKind::Delay,
        FaultKind::Throttle,
        FaultKind::Reset,
    ],
    &[FaultKind::DiskFull],
    &[FaultKind::Move, FaultKind::Drain],
    &[FaultKind::Remove],
];

/// The length of a [long fault](FaultKind::is_long). It exceeds the 15 s within which clients must resume, and the 5 s
/// after which a coordinator sends a marker again.
const LONG_FAULT: Duration = Duration::from_secs(20);
/// The time without faults after a long one, in which the broker rejoins.
const AFTER_LONG_FAULT: Duration = Duration::from_secs(5);

impl Schedule {
    /// Draws faults of these kinds that begin at `start` or later and end by `end`. The same arguments give the same
    /// schedule.
    ///
    /// A round begins with one long fault, if it has time for that. Consecutive seeds take the long kinds in turn. If
    /// there are no other kinds, long faults fill the round.
    pub fn draw(seed: u64, shape: &ClusterShape, kinds: &BTreeSet<FaultKind>, start: Duration, end: Duration) -> Self {
        let long: Vec<FaultKind> = kinds.iter().copied().filter(|kind| kind.is_long()).collect();
        let count = if long.len() == kinds.len() { usize::MAX } else { 1 };
        let first = seed.checked_rem(long.len() as u64).unwrap_or(0) as usize;
        let draw = Draw { random: SeededEntropy::new(seed), shape };
        let mut episodes = Vec::new();
        let mut start = start;
        for kind in long.iter().cycle().skip(first).take(count) {
            let to = start + LONG_FAULT;
            if to + AFTER_LONG_FAULT > end {
                break;
            }
            episodes.extend(draw.fault(*kind).map(|fault| Episode { from: start, to, fault }));
            start = to + AFTER_LONG_FAULT;
        }
        for (number, track) in TRACKS.iter().enumerate() {
            let kinds: Vec<FaultKind> = track.iter().copied().filter(|kind| kinds.contains(kind)).collect();
            let random = SeededEntropy::new(seed.rotate_left(17) ^ number as u64);
            let draw = Draw { random, shape };
            episodes.extend(draw.track(&kinds, start, end));
        }
        episodes.sort_by_key(|episode| episode.from);
        Self(episodes)
    }
}

struct Draw<'a> {
    random: SeededEntropy,
    shape: &'a ClusterShape,
}

impl Draw<'_> {
    fn track(&self, kinds: &[FaultKind], start: Duration, end: Duration) -> Vec<Episode> {
        let mut episodes: Vec<Episode> = Vec::new();
        if kinds.is_empty() {
            return episodes;
        }
        // Every kind comes once, in random order, before one comes again.
        let mut left: Vec<FaultKind> = Vec::new();
        let mut at = start + self.millis(0, 2_000);
        while at + Duration::from_millis(500) < end {
            if left.is_empty() {
                left = kinds.to_vec();
            }
            let kind = left.swap_remove(self.random.below(left.len() as u64) as usize);
            let lasts = match kind {
                FaultKind::Reset => Duration::ZERO,
                // These last for less time than it takes until a leader is replaced, or for more.
                FaultKind::Hang | FaultKind::Isolate | FaultKind::Cut | FaultKind::OneWay => self.millis(500, 7_000),
                FaultKind::Kill | FaultKind::Restart => self.millis(100, 4_000),
                FaultKind::KillAll | FaultKind::KillBrokers | FaultKind::KillControllers => self.millis(50, 2_000),
                _ => self.millis(1_000, 5_000),
            };
            if let Some(fault) = self.fault(kind) {
                episodes.push(Episode { from: at, to: (at + lasts).min(end), fault });
            }
            at = at + lasts + self.millis(1_000, 5_000);
        }
        episodes
    }

    fn millis(&self, low: u64, high: u64) -> Duration {
        Duration::from_millis(low + self.random.below(high - low))
    }

    fn coin(&self) -> bool {
        self.random.below(2) == 0
    }

    /// Draws a node. Half of the time it is the leader of a partition or the active controller.
    fn target(&self) -> Option<Target> {
        match self.random.below(4) {
            0 => Some(self.leader()),
            1 if self.shape.nodes.iter().any(|node| !node.is_broker()) => Some(Target::ActiveController),
            _ => self.one_of(&self.shape.nodes).map(Target::Node),
        }
    }

    fn leader(&self) -> Target {
        Target::Leader(self.random.below(self.shape.partitions.into()) as u32)
    }

    fn two(&self) -> Option<[Target; 2]> {
        // Both targets may be the same node when the fault begins. The fault is then skipped.
        let first = self.target()?;
        (0..10).find_map(|_| self.target().filter(|second| *second != first)).map(|second| [first, second])
    }

    fn brokers(&self) -> Vec<NodeId> {
        self.shape.nodes.iter().copied().filter(|node| node.is_broker()).collect()
    }

    fn one_of(&self, nodes: &[NodeId]) -> Option<NodeId> {
        nodes.get(self.random.below(nodes.len() as u64) as usize).copied()
    }

    fn fault(&self, kind: FaultKind) -> Option<Fault> {
        Some(match kind {
            FaultKind::Kill => Fault::Kill(self.target()?),
            FaultKind::Hang => Fault::Hang(self.target()?),
            FaultKind::Restart => Fault::Restart(self.target()?),
            FaultKind::KillBrokers => Fault::KillBrokers,
            FaultKind::KillControllers => Fault::KillControllers,
            FaultKind::KillAll => Fault::KillAll,
            FaultKind::Cut => Fault::Cut { between: self.two()?, resets: self.coin() },
            FaultKind::OneWay => {
                let [from, to] = self.two()?;
                Fault::OneWay { from, to, resets: self.coin() }
            }
            FaultKind::Isolate => Fault::Isolate { node: self.target()?, resets: self.coin() },
            FaultKind::Flap => Fault::Flap { between: self.two()?, period: self.millis(100, 1_000) },
            FaultKind::Delay => Fault::Delay { node: self.target()?, delay: self.millis(5, 200) },
            FaultKind::Throttle => {
                Fault::Throttle { node: self.target()?, bytes_per_second: (20 + self.random.below(200)) << 10 }
            }
            FaultKind::Reset => Fault::Reset(self.target()?),
            FaultKind::DiskFull => {
                let broker = self.one_of(&self.shape.small_disks)?;
                // Either less than the reserve of the brokers, which they notice by themselves, or nothing, which a
                // failing write tells them.
                let left = if self.coin() { self.shape.disk_reserve_bytes / 2 } else { 0 };
                Fault::DiskFull { broker, left }
            }
            FaultKind::Move => Fault::Move { partition: self.random.below(self.shape.partitions.into()) as u32 },
            FaultKind::Drain => Fault::Drain { broker: self.one_of(&self.brokers())? },
            // The other brokers must be enough for all replicas of a partition.
            FaultKind::Remove if self.brokers().len() <= REPLICAS_MAX as usize => return None,
            FaultKind::Remove => Fault::Remove { broker: self.one_of(&self.brokers())? },
            FaultKind::HangCoordinator => Fault::HangCoordinator,
            FaultKind::CutNodes => Fault::CutNodes(self.leader()),
            FaultKind::CutControllers => Fault::CutControllers(self.leader()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape() -> ClusterShape {
        let controllers = (1..=3).map(NodeId::controller);
        ClusterShape {
            nodes: controllers.chain((1..=4).map(NodeId::broker)).collect(),
            partitions: 3,
            small_disks: vec![NodeId::broker(3)],
            disk_reserve_bytes: 1 << 20,
        }
    }

    fn draw(seed: u64, kinds: &[FaultKind]) -> Schedule {
        let start = Duration::from_secs(2);
        let end = Duration::from_secs(120);
        Schedule::draw(seed, &shape(), &kinds.iter().copied().collect(), start, end)
    }

    #[test]
    fn a_seed_has_one_schedule_and_another_seed_another() {
        assert_eq!(draw(7, FaultKind::ALL), draw(7, FaultKind::ALL));
        assert_ne!(draw(7, FaultKind::ALL), draw(8, FaultKind::ALL));
    }

    #[test]
    fn every_kind_asked_for_comes_and_no_other_and_all_end_in_time() {
        let (long, short): (Vec<FaultKind>, Vec<FaultKind>) = FaultKind::ALL.iter().partition(|kind| kind.is_long());
        for seed in 0..50 {
            for kinds in [&long[..], &short[..], &[FaultKind::Kill, FaultKind::Flap], &[]] {
                let schedule = draw(seed, kinds);
                let drawn: BTreeSet<FaultKind> = schedule.0.iter().map(|episode| episode.fault.kind()).collect();
                assert_eq!(drawn, kinds.iter().copied().collect(), "seed {seed}");
                let in_time = |it: &Episode| it.from >= Duration::from_secs(2) && it.to <= Duration::from_secs(120);
                assert!(schedule.0.iter().all(in_time), "seed {seed}:\n{schedule}");
                assert!(schedule.0.is_sorted_by_key(|episode| episode.from));
            }
        }
    }

    #[test]
    fn consecutive_rounds_begin_with_each_long_fault_and_nothing_overlaps_it() {
        let first_kinds = [6, 7, 8].map(|seed| {
            let Schedule(episodes) = draw(seed, FaultKind::ALL);
            assert!(episodes[1..].iter().all(|other| other.from > episodes[0].to && !other.fault.kind().is_long()));
            episodes[0].fault.kind()
        });
        assert_eq!(first_kinds, [FaultKind::HangCoordinator, FaultKind::CutNodes, FaultKind::CutControllers]);
    }

    #[test]
    fn faults_of_one_track_do_not_overlap() {
        for seed in 0..50 {
            for track in TRACKS {
                let schedule = draw(seed, track);
                assert!(schedule.0.is_sorted_by(|one, next| one.to <= next.from), "seed {seed}:\n{schedule}");
            }
        }
    }

    #[test]
    fn without_a_small_disk_no_disk_fills_up() {
        let shape = ClusterShape { small_disks: Vec::new(), ..shape() };
        let kinds = BTreeSet::from([FaultKind::DiskFull]);
        assert_eq!(Schedule::draw(1, &shape, &kinds, Duration::ZERO, Duration::from_secs(60)), Schedule::default());
    }
}
