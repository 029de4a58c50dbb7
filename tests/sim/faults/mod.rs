//! The faults of the simulation, and the schedule that is drawn from a seed.

mod apply;
mod directed;
mod draw;
mod scaling;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use clap::ValueEnum;

pub use apply::{FaultInjector, MESSAGE_MAX};
pub use draw::Plan;

/// The kinds of faults to draw from. Those from `LeftBehind` on are scenarios, which [`directed`] describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    /// A process dies, perhaps in the middle of a disk operation, and perhaps again while it starts.
    Crash,
    /// One machine or all of them lose power. What was not synced is lost, or partly written.
    Power,
    /// A node hangs: for a while nothing leaves it, reaches it or gets to its disk. Then everything does at once.
    Hang,
    /// A broker's disk is full, slow, or fails to sync, write or read.
    Disk,
    /// Bits flip in the log of one broker.
    Bits,
    /// Links are cut, one or both ways, once or repeatedly. Nodes are isolated, messages are late, connections are
    /// reset.
    Network,
    /// Wall clocks are wrong, and jump.
    Clock,
    /// Nodes are shut down cleanly and started again, one after the other.
    Restart,
    /// Controllers are added to the quorum and removed from it.
    Membership,
    /// Members of groups and pipelines die, or lose their brokers.
    Members,
    /// Brokers are added, drained and removed, one may die for good, and replicas move. Other faults go on meanwhile.
    Scaling,
    /// All replicas die but one, which was cut off while the others went on.
    LeftBehind,
    /// All replicas die but one, which has just joined the ISR or is about to.
    Rejoin,
    /// A leader's ISR proposal reaches the controllers when it is no longer true.
    Stale,
    /// The ISR shrinks to the leader alone, which then dies.
    Shrink,
    /// Leaders die one after the other, while they are cut off from each other.
    Cascade,
    /// Two leaders die with records that the next one lacks. Then the second leads again, and after it the first.
    StaleEpochCache,
    /// A leader with uncommitted records is replaced, comes back, and leads again.
    Deposed,
    /// All brokers lose power while their disks are slow or fail to sync.
    PowerLossDuringFsync,
    /// All controllers die just after a leader was replaced.
    ControllersRestart,
    /// A controller dies after it has voted for one candidate, and takes part in the election of another.
    DoubleVote,
    /// A replica is away for a long time, and then leads.
    Absent,
    /// Bits flip in the log of one broker. All brokers die, that one last, and it is back first.
    BitRot,
    /// Corrupts whole segments, and is otherwise the same as `BitRot`.
    CorruptSegments,
    /// All brokers die. The last one loses the files of its partitions, and is back first.
    Emptied,
    /// All brokers run on empty disks for a while, and then on their own again.
    Unmounted,
    /// All brokers die. The last one gets an older copy of its disk, and is back first.
    Restored,
    /// All controllers get an older copy of their disks, and a broker that the others went on without is back first.
    RolledBack,
    /// Of three controllers, one lags behind, one loses its disk, and one is off.
    Wiped,
    /// Two of three controllers lose their disks while the third is off. An operator has the cluster rebuilt from the
    /// third.
    QuorumRebuild,
    /// The files of all partitions are removed under each running broker in turn. Then all brokers die.
    Cleaned,
    /// The clock of one broker is weeks ahead for some seconds.
    Ahead,
    /// No broker can open one more file for some seconds.
    Exhausted,
    /// Replicas move from broker to broker, and back to brokers that had them before.
    Moved,
    /// Replicas move between the data dirs of their brokers, which die meanwhile. Only with this kind, brokers have two
    /// data dirs.
    Relocated,
    /// Moves to new brokers are cancelled while a new replica leads, and while old replicas are dead.
    Cancelled,
    /// A broker is down while its replicas move away and back. Then it leads.
    Returned,
}

impl Kind {
    /// Whether this is a scenario. Scenarios are drawn only when they are named.
    pub fn is_directed(self) -> bool {
        self >= Self::LeftBehind
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// The process dies. With power loss, what was not synced is lost too.
    Crash {
        host: String,
        power_loss: bool,
    },
    /// The process dies after `calls` more calls to its disk.
    CrashAtCall {
        host: String,
        calls: u64,
        power_loss: bool,
    },
    Restart {
        host: String,
    },
    /// The process is told to shut down, and is started again after that.
    Stop {
        host: String,
    },
    /// Nothing leaves the host, reaches it, or gets to its disk.
    Hang {
        host: String,
    },
    /// Ends a hang. What was held back arrives at once.
    Resume {
        host: String,
    },
    /// The disk has no free space left.
    FullDisk {
        host: String,
    },
    Space {
        host: String,
    },
    /// Every sync fails. The broker must not continue as if the data were on the disk (T44: after a failed fsync the
    /// page cache lies).
    FailSyncs {
        host: String,
    },
    /// Every write fails after a part of it was written.
    FailWrites {
        host: String,
    },
    FailReads {
        host: String,
    },
    /// Syncs, writes and reads succeed again.
    DiskWorks {
        host: String,
    },
    /// A bit of a log file flips, in the page cache and on the device.
    FlipBit {
        host: String,
    },
    /// A bit flips in one of the older segments of a log.
    FlipOldBit {
        host: String,
    },
    /// Bits flip in every batch of one of the older segments of a log.
    Spoil {
        host: String,
    },
    /// The disk is replaced with a new, empty one. The host must be down.
    NewDisk {
        host: String,
    },
    /// The files of all partitions are removed. Their directories stay.
    RemoveFiles {
        host: String,
    },
    /// An empty disk takes the place of the disk, which is put aside. The host must be down.
    TakeDiskAway {
        host: String,
    },
    /// The disk is copied. The host must be down.
    CopyDisk {
        host: String,
    },
    /// Puts back the content that was put aside or copied. The host must be down.
    PutDiskBack {
        host: String,
    },
    /// The process can open only one more file than it has open.
    FewFiles {
        host: String,
    },
    ManyFiles {
        host: String,
    },
    /// At its next start, the controller is told by its operator that most disks are lost.
    RebuildFromSurvivors {
        host: String,
    },
    /// Syncs and reads that miss the cache take a hundred times as long.
    SlowDisk {
        host: String,
    },
    FastDisk {
        host: String,
    },
    /// From now on the host's wall clock is wrong by this many milliseconds; 0: it is right.
    Clock {
        host: String,
        ms: i64,
    },
    /// Drops all messages from any host in `from` to any host in `to`.
    Cut {
        from: Vec<String>,
        to: Vec<String>,
        way: Way,
    },
    Heal {
        from: Vec<String>,
        to: Vec<String>,
        way: Way,
    },
    /// Holds back the messages between two hosts. They arrive together when the link is released.
    Hold {
        a: String,
        b: String,
    },
    Release {
        a: String,
        b: String,
    },
    /// Messages between two hosts take up to `ms` milliseconds.
    Delay {
        a: String,
        b: String,
        ms: u64,
    },
    NoDelay {
        a: String,
        b: String,
    },
    /// Resets the connections of the host, or only those to `peer`.
    Reset {
        host: String,
        peer: Option<String>,
    },
    /// The administrator adds this controller to the quorum.
    AddController {
        id: u64,
    },
    /// The administrator removes this controller from the quorum. Its process is ended and its disk wiped. Then it
    /// waits to be added again.
    RemoveController {
        id: u64,
    },
    /// The administrator gives each partition other replicas, which are drawn from the number `draw`.
    MoveReplicas {
        draw: u64,
        /// Every broker gets a replica. Otherwise some partitions stay as they are, and others get two replicas.
        to_all: bool,
    },
    /// The administrator cancels all moves of replicas.
    CancelMoves,
    /// The administrator chooses a data dir for each replica, by the number `draw`.
    MoveLogs {
        draw: u64,
    },
    /// The administrator gives each partition up to three replicas on these brokers. `draw` determines the choice.
    MoveAmong {
        brokers: Vec<u32>,
        draw: u64,
    },
    /// Something happens to a broker as a member of the cluster.
    Broker {
        id: u32,
        change: BrokerChange,
    },
    /// From now on, every broker is to get its share of the replicas.
    Balance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerChange {
    /// The broker is started for the first time, or again after its removal.
    Add,
    Drain,
    Undrain,
    /// The administrator drains the broker, moves its replicas away, stops it and unregisters it.
    Remove,
    /// The broker loses power, and never comes back.
    Lose,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    One,
    Both,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ways = |way: &Way| if *way == Way::Both { "<->" } else { "->" };
        let with = |power_loss: &bool| if *power_loss { "loses power" } else { "is killed" };
        match self {
            Self::Crash { host, power_loss } => write!(f, "{host} {}", with(power_loss)),
            Self::CrashAtCall { host, calls, power_loss } => {
                write!(f, "{host} {} at the {calls}th disk call from now", with(power_loss))
            }
            Self::Restart { host } => write!(f, "{host} is started"),
            Self::Stop { host } => write!(f, "{host} is told to stop cleanly"),
            Self::Hang { host } => write!(f, "{host} hangs"),
            Self::Resume { host } => write!(f, "{host} goes on"),
            Self::FullDisk { host } => write!(f, "the disk of {host} is full"),
            Self::Space { host } => write!(f, "the disk of {host} has space"),
            Self::FailSyncs { host } => write!(f, "syncs fail on {host}"),
            Self::FailWrites { host } => write!(f, "writes fail on {host}"),
            Self::FailReads { host } => write!(f, "reads fail on {host}"),
            Self::DiskWorks { host } => write!(f, "the disk of {host} works"),
            Self::FlipBit { host } => write!(f, "a bit turns on the disk of {host}"),
            Self::FlipOldBit { host } => write!(f, "an old bit turns on the disk of {host}"),
            Self::Spoil { host } => write!(f, "an old segment is spoiled on the disk of {host}"),
            Self::NewDisk { host } => write!(f, "{host} has got a new disk"),
            Self::RemoveFiles { host } => write!(f, "the files of partitions are removed from the disk of {host}"),
            Self::TakeDiskAway { host } => write!(f, "{host} has an empty disk instead of its own"),
            Self::CopyDisk { host } => write!(f, "the disk of {host} is copied"),
            Self::PutDiskBack { host } => write!(f, "{host} has the disk again that was put aside"),
            Self::FewFiles { host } => write!(f, "{host} has no file descriptors left"),
            Self::ManyFiles { host } => write!(f, "{host} has file descriptors again"),
            Self::RebuildFromSurvivors { host } => write!(f, "{host} is to be rebuilt from the survivors"),
            Self::SlowDisk { host } => write!(f, "the disk of {host} is slow"),
            Self::FastDisk { host } => write!(f, "the disk of {host} is fast"),
            Self::Clock { host, ms: 0 } => write!(f, "the clock of {host} is right"),
            Self::Clock { host, ms } => write!(f, "the clock of {host} is off by {:.3} s", *ms as f64 / 1_000.0),
            Self::Cut { from, to, way } => write!(f, "cut: {} {} {}", from.join("+"), ways(way), to.join("+")),
            Self::Heal { from, to, way } => write!(f, "healed: {} {} {}", from.join("+"), ways(way), to.join("+")),
            Self::Hold { a, b } => write!(f, "held: {a} <-> {b}"),
            Self::Release { a, b } => write!(f, "released: {a} <-> {b}"),
            Self::Delay { a, b, ms } => write!(f, "up to {ms} ms: {a} <-> {b}"),
            Self::NoDelay { a, b } => write!(f, "no delay: {a} <-> {b}"),
            Self::Reset { host, peer: Some(peer) } => write!(f, "connections reset: {host} <-> {peer}"),
            Self::Reset { host, peer: None } => write!(f, "connections reset: all of {host}"),
            Self::AddController { id } => write!(f, "controller {id} is to be added"),
            Self::RemoveController { id } => write!(f, "controller {id} is to be removed"),
            Self::MoveReplicas { to_all: true, .. } => write!(f, "every broker is to have every replica"),
            Self::MoveReplicas { draw, .. } => write!(f, "replicas are to move, as {draw:x} says"),
            Self::CancelMoves => write!(f, "moves of replicas are to be cancelled"),
            Self::MoveLogs { draw } => write!(f, "replicas are to change their data dirs, as {draw:x} says"),
            Self::MoveAmong { brokers, draw } => write!(f, "replicas are to move to {brokers:?}, as {draw:x} says"),
            Self::Broker { id, change } => write!(f, "broker {id} {change}"),
            Self::Balance => write!(f, "every broker is to get its share of the replicas"),
        }
    }
}

impl fmt::Display for BrokerChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Add => "is added",
            Self::Drain => "is to be drained",
            Self::Undrain => "is to be undrained",
            Self::Remove => "is to be removed",
            Self::Lose => "dies for good",
        })
    }
}

/// A fault with its end, or a whole scenario. Times count from the beginning of the load.
pub type Episode = Vec<(Duration, Fault)>;

/// The episodes of a run, in the order in which they begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule(pub Vec<Episode>);

impl Schedule {
    /// Returns whether brokers are added or removed. Only such runs have spare brokers.
    pub fn changes_brokers(&self) -> bool {
        self.0.iter().flatten().any(|(_, fault)| matches!(fault, Fault::Broker { .. } | Fault::Balance))
    }

    /// The episodes whose numbers are in `only`, or all of them, each with its number.
    pub fn chosen<'a>(&'a self, only: Option<&'a BTreeSet<usize>>) -> impl Iterator<Item = (usize, &'a Episode)> {
        self.0.iter().enumerate().filter(move |(number, _)| only.is_none_or(|only| only.contains(number)))
    }

    /// The faults of these episodes in the order of their times, each with its episode's number.
    pub fn events(&self, only: Option<&BTreeSet<usize>>) -> Vec<(Duration, usize, Fault)> {
        let chosen = self.chosen(only);
        let mut events: Vec<_> = chosen
            .flat_map(|(number, episode)| episode.iter().map(move |(at, fault)| (*at, number, fault.clone())))
            .collect();
        events.sort_by_key(|(at, ..)| *at);
        events
    }
}
