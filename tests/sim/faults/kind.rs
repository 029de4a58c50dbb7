//! The kinds of faults, by their names on the command line.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// The kinds of faults to draw from. Those from `LeftBehind` on are scenarios, which `directed` describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A process dies, perhaps in the middle of a disk operation, and perhaps again while it starts.
    Crash,
    /// One machine or all of them lose power. What was not synced is lost, or partly written.
    Power,
    /// A node hangs: for a while nothing leaves it, reaches it or gets to its disk. Then everything does in one burst.
    Hang,
    /// A broker's disk is full, slow, or fails to sync, write or read.
    Disk,
    /// Bits flip in the files of a running broker, or during an outage.
    Bits,
    /// Links are cut, one or both ways, once or repeatedly. Nodes are isolated, messages are late, connections are
    /// reset.
    Network,
    /// Wall clocks are wrong, and jump. One may be weeks ahead.
    Clock,
    /// Nodes are shut down cleanly and started again, one after the other.
    Restart,
    /// Controllers are added to the quorum and removed from it.
    Membership,
    /// Members of groups and pipelines die, or lose their brokers.
    Members,
    /// Brokers are added, drained and removed, one may die for good, and replicas move. Other faults go on meanwhile.
    Scaling,
    /// Replicas move to other brokers and back, and moves are cancelled.
    Moves,
    /// Replicas move between the two data directories of their brokers.
    LogMoves,
    /// Brokers go down in a random order, and come back in another one.
    Outage,
    /// An outage in which brokers get new disks.
    EmptyDisk,
    /// An outage in which the files of partitions are removed, and their directories stay.
    EmptyDirectories,
    /// An outage in which backups or snapshots of disks are put back.
    OldDisk,
    /// An outage after which brokers run on empty mount points for a while.
    Unmounted,
    /// An outage after which two brokers have each other's disks for a while.
    Swapped,
    /// The files of all partitions are removed under a running broker.
    RemovedFiles,
    /// Brokers can't open one more file.
    Descriptors,
    /// One controller loses its disk, or all but one do, and the operator rebuilds the quorum.
    ControllerDisks,
    /// All controllers lose their disks, and the operator restores a backup of the metadata.
    Restore,
    /// Topic configs and the shape of the cluster are drawn. This is not a fault.
    Configs,
    /// The bucket is slow, rejects calls, loses responses, or is away. Only tiered runs have a bucket.
    Bucket,
    /// Topics are deleted and created again, get partitions, lose records, and change their configs and ACLs.
    Administration,
    /// Cluster configs change, retention is extended, compaction is turned off, and preferred leaders are elected.
    Reconfiguration,
    /// Nodes are paused or cut off in turn, each just after an operation, and return during a later one.
    Moments,
    /// A single node keeps a fault until the progress of all clients has been judged. The run has no other fault.
    Lasting,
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
    /// All brokers die. The last one is restored from a snapshot of its running process, and is back first.
    SnapshotReturnsFirst,
    /// All brokers die. Bits flip in the newest batches and in other files of the last one, which is back first.
    CorruptReturnsFirst,
    /// One controller lags behind, the second loses its disk, and the third is off.
    Wiped,
    /// Moves to new brokers are cancelled while a new replica leads, and while old replicas are dead.
    Cancelled,
    /// A broker is down while its replicas move away and back. Then it leads.
    Returned,
    /// The bucket is away for longer than the local retention, while a disk is replaced and a leader dies.
    BucketOutage,
    /// A leader is replaced between an upload and its commit.
    DeposedUploader,
    /// Retries of uploaded batches reach a leader that has started at the tier's end.
    RetryAtTierEnd,
    /// An unclean election is won by a replica that has other records than the tier.
    DivergedFromTier,
}

impl Kind {
    /// These kinds have a generator of their own, so that a seed has the same other faults with and without them.
    pub const INDEPENDENT: [Self; 5] =
        [Self::Bucket, Self::Administration, Self::Reconfiguration, Self::Moments, Self::Lasting];

    /// The kinds of `--faults all`: all but the scenarios.
    pub fn swarm() -> BTreeSet<Self> {
        Self::value_variants().iter().copied().filter(|kind| !kind.is_directed()).collect()
    }

    /// Returns whether this kind is a scenario. Only those of tiered storage are also drawn without being named.
    pub fn is_directed(self) -> bool {
        self >= Self::LeftBehind
    }

    /// Returns whether this kind tests tiered storage. A run is tiered if such a kind is named.
    pub fn needs_bucket(self) -> bool {
        self == Self::Bucket || self >= Self::BucketOutage
    }

    /// Returns whether faults of this kind destroy the logs of stopped brokers.
    pub fn destroys_disks(self) -> bool {
        matches!(self, Self::EmptyDisk | Self::EmptyDirectories | Self::OldDisk)
    }

    /// Returns whether faults of this kind make replicas bad, in the sense of the fault model.
    pub fn harms_disks(self) -> bool {
        self.destroys_disks() || matches!(self, Self::Bits | Self::Unmounted | Self::RemovedFiles)
    }

    /// About how much longer an action of this kind takes than its fault lasts.
    pub fn overhead(self) -> Duration {
        Duration::from_secs(match self {
            Self::OldDisk | Self::Restore => 14,
            Self::Unmounted => 8,
            Self::Outage | Self::EmptyDisk | Self::EmptyDirectories | Self::Swapped | Self::ControllerDisks => 4,
            _ => 2,
        })
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no kind is hidden").get_name())
    }
}
