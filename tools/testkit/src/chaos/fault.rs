//! The faults that can be injected into a cluster of processes.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::local_cluster::NodeId;

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal, $about:literal;)*) => {
        /// A kind of fault, as it is chosen on the command line.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum FaultKind { $($(#[$doc])* $kind,)* }

        impl FaultKind {
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }
            /// A description of a few words.
            pub fn about(self) -> &'static str {
                match self { $(Self::$kind => $about,)* }
            }
        }
    };
}

kinds! {
    Kill = "kill", "kill -9 of a node, which is started again";
    Hang = "hang", "SIGSTOP of a node, and SIGCONT";
    Restart = "restart", "SIGTERM of a node, its clean shutdown, and its start";
    KillBrokers = "kill-brokers", "kill -9 of all brokers simultaneously, and their start";
    KillControllers = "kill-controllers", "kill -9 of all controllers simultaneously, and their start";
    KillAll = "kill-all", "kill -9 of every process simultaneously, and their start";
    Cut = "cut", "no bytes between two nodes, either way";
    OneWay = "one-way", "no bytes from one node to another; those the other way arrive";
    Isolate = "isolate", "no bytes between a node and all others, clients among them";
    Flap = "flap", "a cut between two nodes that comes and goes";
    Delay = "delay", "what a node sends and is sent arrives late";
    Throttle = "throttle", "few bytes a second from and to a node";
    Reset = "reset", "all connections of a node are reset simultaneously";
    DiskFull = "disk-full", "no space left on the disk of a broker";
    Move = "move", "a partition moves off its leader, and back";
    Drain = "drain", "a broker is drained, and undrained";
    Remove = "remove", "a broker is emptied, killed and unregistered, and joins again as a new one";
    HangCoordinator = "hang-coordinator", "a long SIGSTOP of a transaction coordinator that has just sent markers";
    CutNodes = "cut-nodes", "a long cut between a leader and all other nodes; clients still reach it";
    CutControllers = "cut-controllers", "a long cut between a leader and the controllers";
}

impl FaultKind {
    /// Returns whether the fault needs connections that go through proxies.
    pub fn is_of_network(self) -> bool {
        matches!(
            self,
            Self::Cut
                | Self::OneWay
                | Self::Isolate
                | Self::Flap
                | Self::Delay
                | Self::Throttle
                | Self::Reset
                | Self::CutNodes
                | Self::CutControllers
        )
    }
    /// Returns whether the fault lasts longer than the cluster may take to work around it. No other fault overlaps it.
    pub fn is_long(self) -> bool {
        matches!(self, Self::HangCoordinator | Self::CutNodes | Self::CutControllers)
    }
    /// Returns whether the fault needs a disk that can be filled.
    pub fn is_of_disk(self) -> bool {
        self == Self::DiskFull
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for FaultKind {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let names = || Self::ALL.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(", ");
        Self::ALL.iter().copied().find(|kind| kind.name() == text).ok_or_else(|| format!("must be one of {}", names()))
    }
}

/// The node that a fault hits: a certain node, or the one that has a certain role when the fault begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Node(NodeId),
    /// The leader of this partition of the topic under load.
    Leader(u32),
    ActiveController,
    /// The coordinator of the first producer of transactions.
    TransactionCoordinator,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => node.fmt(f),
            Self::Leader(partition) => write!(f, "the leader of partition {partition}"),
            Self::ActiveController => f.write_str("the active controller"),
            Self::TransactionCoordinator => f.write_str("a transaction coordinator"),
        }
    }
}

/// A fault and its parameters. [`Episode`](super::Episode) says when it begins and ends. `resets`: connections are
/// reset after the cut; otherwise the bytes that were held back arrive late.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    Kill(Target),
    Hang(Target),
    Restart(Target),
    KillBrokers,
    KillControllers,
    KillAll,
    Cut {
        between: [Target; 2],
        resets: bool,
    },
    OneWay {
        from: Target,
        to: Target,
        resets: bool,
    },
    Isolate {
        node: Target,
        resets: bool,
    },
    Flap {
        between: [Target; 2],
        period: Duration,
    },
    Delay {
        node: Target,
        delay: Duration,
    },
    Throttle {
        node: Target,
        bytes_per_second: u64,
    },
    Reset(Target),
    /// Fills the disk until only `left` bytes are free.
    DiskFull {
        broker: NodeId,
        left: u64,
    },
    /// Moves this partition of the topic under load off its leader, and back at the end.
    Move {
        partition: u32,
    },
    Drain {
        broker: NodeId,
    },
    /// Removes the broker from the cluster, and adds it again. The fault lasts until both are done.
    Remove {
        broker: NodeId,
    },
    HangCoordinator,
    CutNodes(Target),
    CutControllers(Target),
}

impl Fault {
    pub fn kind(&self) -> FaultKind {
        match self {
            Self::Kill(_) => FaultKind::Kill,
            Self::Hang(_) => FaultKind::Hang,
            Self::Restart(_) => FaultKind::Restart,
            Self::KillBrokers => FaultKind::KillBrokers,
            Self::KillControllers => FaultKind::KillControllers,
            Self::KillAll => FaultKind::KillAll,
            Self::Cut { .. } => FaultKind::Cut,
            Self::OneWay { .. } => FaultKind::OneWay,
            Self::Isolate { .. } => FaultKind::Isolate,
            Self::Flap { .. } => FaultKind::Flap,
            Self::Delay { .. } => FaultKind::Delay,
            Self::Throttle { .. } => FaultKind::Throttle,
            Self::Reset(_) => FaultKind::Reset,
            Self::DiskFull { .. } => FaultKind::DiskFull,
            Self::Move { .. } => FaultKind::Move,
            Self::Drain { .. } => FaultKind::Drain,
            Self::Remove { .. } => FaultKind::Remove,
            Self::HangCoordinator => FaultKind::HangCoordinator,
            Self::CutNodes(_) => FaultKind::CutNodes,
            Self::CutControllers(_) => FaultKind::CutControllers,
        }
    }

    /// The targets that the fault names. A fault that hits all nodes of a kind names none.
    pub fn targets(&self) -> Vec<Target> {
        match self {
            Self::Kill(target) | Self::Hang(target) | Self::Restart(target) | Self::Reset(target) => vec![*target],
            Self::Isolate { node, .. } | Self::Delay { node, .. } | Self::Throttle { node, .. } => vec![*node],
            Self::Cut { between, .. } | Self::Flap { between, .. } => between.to_vec(),
            Self::OneWay { from, to, .. } => vec![*from, *to],
            Self::DiskFull { broker, .. } | Self::Drain { broker } | Self::Remove { broker } => {
                vec![Target::Node(*broker)]
            }
            Self::Move { partition } => vec![Target::Leader(*partition)],
            Self::HangCoordinator => vec![Target::TransactionCoordinator],
            Self::CutNodes(target) | Self::CutControllers(target) => vec![*target],
            Self::KillBrokers | Self::KillControllers | Self::KillAll => Vec::new(),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = |resets: &bool| if *resets { ", then resets" } else { "" };
        write!(f, "{}", self.kind())?;
        match self {
            Self::Kill(target) | Self::Hang(target) | Self::Restart(target) | Self::Reset(target) => {
                write!(f, " {target}")
            }
            Self::KillBrokers | Self::KillControllers | Self::KillAll | Self::HangCoordinator => Ok(()),
            Self::CutNodes(target) | Self::CutControllers(target) => write!(f, " from {target}"),
            Self::Cut { between: [a, b], resets } => write!(f, " {a} <-> {b}{}", end(resets)),
            Self::OneWay { from, to, resets } => write!(f, " {from} -> {to}{}", end(resets)),
            Self::Isolate { node, resets } => write!(f, " {node}{}", end(resets)),
            Self::Flap { between: [a, b], period } => write!(f, " {a} <-> {b} every {period:?}"),
            Self::Delay { node, delay } => write!(f, " {node} by {delay:?}"),
            Self::Throttle { node, bytes_per_second } => write!(f, " {node} to {} KiB/s", bytes_per_second >> 10),
            Self::DiskFull { broker, left } => write!(f, " {broker}, {} KiB left", left >> 10),
            Self::Move { partition } => write!(f, " partition {partition} off its leader"),
            Self::Drain { broker } | Self::Remove { broker } => write!(f, " {broker}"),
        }
    }
}

/// Parses a list of kinds from the command line: names, `all`, `none`, and `-NAME` to leave one out. A list that
/// begins with `-NAME` stands for all other kinds.
pub fn parse_kinds(text: &str) -> Result<BTreeSet<FaultKind>, String> {
    let mut kinds = BTreeSet::new();
    let words: Vec<&str> = text.split(',').map(str::trim).filter(|word| !word.is_empty()).collect();
    if words.first().is_some_and(|word| word.starts_with('-')) {
        kinds.extend(FaultKind::ALL);
    }
    for word in words {
        match (word, word.strip_prefix('-')) {
            ("all", _) => kinds.extend(FaultKind::ALL),
            ("none", _) => kinds.clear(),
            (_, Some(name)) => _ = kinds.remove(&name.parse()?),
            (name, None) => _ = kinds.insert(name.parse()?),
        }
    }
    Ok(kinds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_chosen_by_name() {
        let kinds = |text| parse_kinds(text).map(|kinds| kinds.into_iter().collect::<Vec<_>>());
        assert_eq!(kinds("kill, flap"), Ok(vec![FaultKind::Kill, FaultKind::Flap]));
        assert_eq!(kinds("all").unwrap(), FaultKind::ALL);
        assert_eq!(kinds("none"), Ok(vec![]));
        assert_eq!(kinds("-kill-all").unwrap().len(), FaultKind::ALL.len() - 1);
        assert!(kinds("meteor").unwrap_err().contains("disk-full"));
    }
}
