//! The faults of the simulation, and the schedule that is drawn from a seed.

mod action;
mod apply;
mod bucket;
mod corruption;
mod directed;
mod disk_faults;
mod draw;
mod expand;
mod kind;
mod moments;
mod node_fault;
mod scaling;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use highwater_types::{BrokerId, TopicPartition};
use serde::{Deserialize, Serialize};

use crate::administration::TopicChange;
use crate::workloads::reconfiguration::Reconfiguration;
pub use action::{Action, Agenda, Trigger};
pub use apply::{FaultInjector, MESSAGE_MAX};
pub use bucket::BucketFault;
pub use draw::Plan;
pub use kind::Kind;
pub use node_fault::NodeFault;

/// The error of a clock by which every record is too old to keep: 30 days.
const FAR_AHEAD_MS: i64 = 30 * 24 * 3_600_000;

/// A step of a schedule or of an action. Those with `#[serde(skip)]` are only steps of actions, so no regression stores
/// them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// Stands for the faults that are chosen when it begins.
    Action(Action),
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
    /// The process is told to shut down, and stays down until [`Self::Restart`].
    ShutDown {
        host: String,
    },
    /// Nothing leaves the host, reaches it, or gets to its disk.
    Hang {
        host: String,
    },
    /// Like [`Self::Hang`], but the messages that the host has already sent arrive, as after SIGSTOP.
    Pause {
        host: String,
    },
    /// Ends a hang or a pause. What was held back arrives in one burst.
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
    /// A bit of any file flips, in the page cache and on the device. `seed` chooses it.
    FlipBit {
        host: String,
        seed: u64,
    },
    /// Any one file of a stopped broker is removed, or a block of it becomes unreadable. `seed` chooses.
    BadFile {
        host: String,
        seed: u64,
    },
    /// A bit flips in the last batch of each log.
    FlipNewestBits {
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
    /// The disk gets an unreadable block in about half of its segments, which `seed` chooses.
    BadBlocks {
        host: String,
        seed: u64,
    },
    /// The disk is replaced with a new, empty one. The host must be down.
    NewDisk {
        host: String,
    },
    /// The files of all partitions are removed. Their directories stay.
    RemoveFiles {
        host: String,
    },
    /// Empty directories take the place of these data directories. The host must be down.
    #[serde(skip)]
    Unmount {
        host: String,
        data_dirs: Vec<&'static str>,
    },
    /// Two brokers get each other's disks. Both must be down.
    SwapDisks {
        a: String,
        b: String,
    },
    /// Undoes [`Self::Unmount`] or [`Self::SwapDisks`]. The hosts must be down.
    Remount {
        host: String,
    },
    /// The disk is copied atomically, with its page cache. The host may be running.
    CopyDisk {
        host: String,
    },
    /// Puts back the content that was copied. The host must be down.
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
    /// All voters but one lose their disks. All must be down.
    LoseQuorum {
        survivor: String,
    },
    /// The store of this controller is copied. All voters must be down.
    BackUpMetadata {
        host: String,
    },
    /// All voters lose their disks, and the backup is put back. All must be down.
    RestoreMetadata,
    /// The controller starts with `rebuild_from_survivors` until it has the metadata again.
    RebuildFromSurvivors {
        host: String,
    },
    /// Syncs and reads that miss the cache take a hundred times as long.
    SlowDisk {
        host: String,
    },
    /// Each sync takes up to `ms` milliseconds, and at least half of that.
    SlowSyncs {
        host: String,
        ms: u64,
    },
    /// Calls to the disk wait from now on, or go on.
    StallDisk {
        host: String,
        is_stalled: bool,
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
    /// The open connections with `peers` deliver nothing to the host. New connections work.
    StallConnections {
        host: String,
        peers: Vec<String>,
    },
    /// The stalled connections deliver their data, even if their peers have closed them.
    ReleaseConnections {
        host: String,
    },
    /// Names the moment at which the next steps are aimed.
    #[serde(skip)]
    Aimed(String),
    /// Tells the oracle that the lasting fault begins.
    #[serde(skip)]
    Lasts {
        host: String,
        is_silent: bool,
    },
    /// Tells the oracle that the lasting fault is about to be repaired.
    #[serde(skip)]
    HasLasted,
    #[serde(skip)]
    Reconfigure(Reconfiguration),
    /// The administrator adds this controller to the quorum.
    AddController {
        id: u64,
    },
    /// The administrator removes this controller from the quorum. Its process is ended and its disk wiped. Then it
    /// waits to be added again.
    RemoveController {
        id: u64,
    },
    /// The administrator moves partitions to these replicas.
    #[serde(skip)]
    Move {
        targets: Vec<(TopicPartition, Vec<BrokerId>)>,
    },
    /// The administrator cancels all moves of replicas.
    CancelMoves,
    /// The administrator changes a topic. A deletion or a denial is undone after `lasts`.
    #[serde(skip)]
    ChangeTopic {
        topic: String,
        change: TopicChange,
        lasts: Duration,
    },
    /// The administrator chooses a data directory for each replica, by the number `draw`.
    MoveLogs {
        draw: u64,
    },
    /// The administrator moves all partitions to these brokers. `draw` determines their order.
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
    Bucket(BucketFault),
    BucketRecovers(BucketFault),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Way {
    One,
    Both,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ways = |way: &Way| if *way == Way::Both { "<->" } else { "->" };
        let with = |power_loss: &bool| if *power_loss { "loses power" } else { "is killed" };
        match self {
            Self::Action(action) => action.fmt(f),
            Self::Crash { host, power_loss } => write!(f, "{host} {}", with(power_loss)),
            Self::CrashAtCall { host, calls, power_loss } => {
                write!(f, "{host} {} at the {calls}th disk call from now", with(power_loss))
            }
            Self::Restart { host } => write!(f, "{host} is started"),
            Self::Stop { host } => write!(f, "{host} is told to stop cleanly"),
            Self::ShutDown { host } => write!(f, "{host} is told to stop cleanly, and stays down"),
            Self::Hang { host } => write!(f, "{host} hangs"),
            Self::Pause { host } => write!(f, "{host} is paused"),
            Self::SlowSyncs { host, ms } => write!(f, "syncs take up to {ms} ms on {host}"),
            Self::StallDisk { host, is_stalled: true } => write!(f, "the disk of {host} stalls"),
            Self::StallDisk { host, is_stalled: false } => write!(f, "the disk of {host} responds"),
            Self::StallConnections { host, peers } => write!(f, "connections stall: {} -> {host}", peers.join("+")),
            Self::ReleaseConnections { host } => write!(f, "the stalled connections of {host} deliver"),
            Self::Aimed(moment) => write!(f, "the moment: {moment}"),
            Self::Lasts { host, .. } => write!(f, "the lasting fault of {host} begins"),
            Self::HasLasted => write!(f, "the lasting fault is repaired"),
            Self::Reconfigure(change) => write!(f, "the administrator asks for {change:?}"),
            Self::Resume { host } => write!(f, "{host} goes on"),
            Self::FullDisk { host } => write!(f, "the disk of {host} is full"),
            Self::Space { host } => write!(f, "the disk of {host} has space"),
            Self::FailSyncs { host } => write!(f, "syncs fail on {host}"),
            Self::FailWrites { host } => write!(f, "writes fail on {host}"),
            Self::FailReads { host } => write!(f, "reads fail on {host}"),
            Self::DiskWorks { host } => write!(f, "the disk of {host} works"),
            Self::FlipBit { host, .. } => write!(f, "a bit flips on the disk of {host}"),
            Self::BadFile { host, .. } => write!(f, "a file is removed or becomes unreadable on the disk of {host}"),
            Self::FlipNewestBits { host } => write!(f, "a bit flips in the last batch of each log of {host}"),
            Self::FlipOldBit { host } => write!(f, "an old bit turns on the disk of {host}"),
            Self::BadBlocks { host, .. } => write!(f, "blocks become unreadable on the disk of {host}"),
            Self::Spoil { host } => write!(f, "an old segment is spoiled on the disk of {host}"),
            Self::NewDisk { host } => write!(f, "{host} has got a new disk"),
            Self::RemoveFiles { host } => write!(f, "the files of partitions are removed from the disk of {host}"),
            Self::Unmount { host, data_dirs } => write!(f, "{host} has not mounted {}", data_dirs.join(" and ")),
            Self::SwapDisks { a, b } => write!(f, "{a} and {b} have each other's disks"),
            Self::Remount { host } => write!(f, "{host} has its own disks again"),
            Self::LoseQuorum { survivor } => write!(f, "all controllers but {survivor} have got new disks"),
            Self::BackUpMetadata { host } => write!(f, "the metadata of {host} is backed up"),
            Self::RestoreMetadata => write!(f, "the backup of the metadata is restored"),
            Self::CopyDisk { host } => write!(f, "the disk of {host} is copied"),
            Self::PutDiskBack { host } => write!(f, "{host} has the older copy of its disk"),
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
            Self::Move { targets } => write!(f, "{} partitions are to move", targets.len()),
            Self::ChangeTopic { topic, change, .. } => write!(f, "topic {topic} is to change: {change:?}"),
            Self::CancelMoves => write!(f, "moves of replicas are to be cancelled"),
            Self::MoveLogs { draw } => write!(f, "replicas are to change their data directories, as {draw:x} says"),
            Self::MoveAmong { brokers, draw } => write!(f, "replicas are to move to {brokers:?}, as {draw:x} says"),
            Self::Broker { id, change } => write!(f, "broker {id} {change}"),
            Self::Bucket(fault) => write!(f, "the bucket {fault}"),
            Self::BucketRecovers(fault) => write!(f, "the bucket no longer {fault}"),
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

/// An action, or a whole scenario. Times count from the beginning of the load.
pub type Episode = Vec<(Duration, Fault)>;

/// The episodes of a run, in the order in which they begin. Those of the bucket come last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule(pub Vec<Episode>);

impl Schedule {
    /// Returns whether brokers are added or removed. Only such runs have spare brokers.
    pub fn changes_brokers(&self) -> bool {
        self.0.iter().flatten().any(|(_, fault)| matches!(fault, Fault::Broker { .. } | Fault::Balance))
    }

    /// Returns whether a broker dies for good, without closing its connections.
    pub fn loses_broker(&self) -> bool {
        self.0.iter().flatten().any(|(_, fault)| matches!(fault, Fault::Broker { change: BrokerChange::Lose, .. }))
    }

    /// The episodes whose numbers are in `only`, or all of them, each with its number.
    pub fn chosen<'a>(&'a self, only: Option<&'a BTreeSet<usize>>) -> impl Iterator<Item = (usize, &'a Episode)> {
        self.0.iter().enumerate().filter(move |(number, _)| only.is_none_or(|only| only.contains(number)))
    }

    /// The faults of these episodes.
    pub fn agenda(&self, only: Option<&BTreeSet<usize>>) -> Agenda {
        let mut agenda = Agenda::default();
        for (number, episode) in self.chosen(only) {
            episode.iter().for_each(|(at, fault)| agenda.add(*at, number, fault.clone()));
        }
        agenda
    }
}
