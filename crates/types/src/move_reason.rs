//! The reasons for which replicas move to other brokers.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a partition gets other replicas, or another order of them. If a plan has several reasons for one partition, the
/// first of them in this list counts.
///
/// As text, a reason is a clause that can follow "because".
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveReason {
    /// A broker is removed from the cluster.
    Removal,
    /// The partition was created when the cluster had too few brokers for the default replication factor.
    ClusterGrowth,
    /// Two replicas are in the same rack, and another rack has none.
    Racks,
    /// The disks of a broker are too full.
    DiskSpace,
    /// Brokers have different numbers of replicas.
    Load,
    /// Brokers are the preferred leaders of different numbers of partitions.
    Leaders,
    /// The partitions that a broker leads have much more traffic than those of others.
    Traffic,
    /// An operator or a tool has chosen the replicas, and not a plan of the cluster.
    Requested,
    /// The partition is not being moved, or the stored reason is one that only later releases know.
    #[default]
    #[serde(other)]
    Unknown,
}

impl MoveReason {
    /// Returns whether this is [`MoveReason::Unknown`].
    pub const fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown)
    }

    /// Returns the end of a sentence about a move, as in `, because a disk was too full`. The text is empty if the
    /// reason is not known.
    pub fn because(self) -> String {
        if self.is_unknown() { String::new() } else { format!(", because {self}") }
    }
}

impl fmt::Display for MoveReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Removal => "a broker is being removed",
            Self::ClusterGrowth => "the cluster has brokers for more replicas",
            Self::Racks => "two replicas shared a rack",
            Self::DiskSpace => "a disk was too full",
            Self::Load => "brokers had uneven numbers of replicas",
            Self::Leaders => "brokers led uneven numbers of partitions",
            Self::Traffic => "a broker had much more traffic than others",
            Self::Requested => "an operator or a tool asked for it",
            Self::Unknown => "the reason is not known",
        })
    }
}
