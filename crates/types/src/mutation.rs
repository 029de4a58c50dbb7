//! Deliberate bugs that test the tests. Each one makes the product behave as a naive implementation does. If
//! the simulation does not notice a bug, it lacks a fault, a workload or a checker.
//!
//! A switch obscures the rule that it bends. So a bug belongs here only if a checker of the oracle needs it, if it is a
//! fault from the field that random seeds must find, or if no lower test holds its rule.
//!
//! **Invariant**: without the feature `mutations`, which only the mutation tests turn on, [`is_on`] is a
//! constant `false`, and the compiler removes every bug from the program. With the feature, a process has at
//! most one bug, for all of its life.

/// Declares the bugs. Each row has the variant, its name on the command line, the number of its trap in
/// `docs/internals/traps.md`, the promises of which it breaks at least one, and what it does.
macro_rules! mutations {
    ($($variant:ident = $name:literal, $trap:literal, $promises:literal, $what:literal;)*) => {
        /// A deliberate bug; see the module.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Mutation {
            $(#[doc = $what] $variant,)*
        }

        #[cfg(feature = "mutations")]
        impl Mutation {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The bug's name on the command line.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
            /// The number in `docs/internals/traps.md` of the mistake that this bug makes.
            pub const fn trap(self) -> &'static str {
                match self { $(Self::$variant => $trap,)* }
            }
            /// The promises of which the bug breaks at least one, by their names in `highwater-sim --json`.
            pub const fn promises(self) -> &'static str {
                match self { $(Self::$variant => $promises,)* }
            }
            /// Says what the bug does.
            pub const fn what(self) -> &'static str {
                match self { $(Self::$variant => $what,)* }
            }
        }
    };
}

mutations! {
    TruncateByHighWatermark = "truncate-by-high-watermark", "T1", "P1 P2",
        "a new follower truncates its log at its own high watermark, and the leader does not compare leader epochs";
    BrokerRemovedWithReplicas = "broker-removed-with-replicas", "T23", "liveness metadata",
        "a broker that is down can be removed from the cluster although partitions still have replicas on it";
    DuplicateStoredAgain = "duplicate-stored-again", "T29", "P3",
        "a batch that a producer sends again is appended again";
    DuplicateGetsNewOffset = "duplicate-gets-new-offset", "T31", "P1 P2 P6",
        "a batch that a producer sends again gets the end of the log, not with its offset";
    AbortedNotListed = "aborted-not-listed", "T32", "P4",
        "readers of committed records are not told which transactions were aborted";
    MarkerForgotten = "marker-forgotten", "T33", "P4 liveness",
        "the last partition of a transaction gets no transaction marker";
    PartitionGivenTwice = "partition-given-twice", "T40", "P5",
        "a partition is assigned to its next member before the previous one has given it up";
    AckBeforeSync = "ack-before-sync", "T43", "P1 P2",
        "records in the page cache count as being on disk";
    TombstonesGoAtOnce = "tombstones-go-at-once", "T30", "P1 P2",
        "compaction removes a tombstone that a replica may not have received yet";
    OldDiskIsNewest = "old-disk-is-newest", "T53", "P1 P2",
        "an older copy of a data directory counts as the one that was last in use";
    CrashedReplicaStaysEligible = "crashed-replica-stays-eligible", "T17", "P1 P2",
        "a replica that has crashed may lead before its log is compared with another one";
    RemovedFilesUnnoticed = "removed-files-unnoticed", "T52", "P1 P2 liveness",
        "a broker does not notice that somebody removes the files of its partitions";
    SilentControllersAreEmpty = "silent-controllers-are-empty", "T52", "P1 P2 liveness",
        "controllers without metadata bootstrap a new cluster although another controller has not responded yet";
    AbortOutlivesItsMarker = "abort-outlives-its-marker", "T54", "P2 P4 liveness",
        "readers are told of an aborted transaction whose marker compaction has removed";
    ExpiryByOwnClock = "expiry-by-own-clock", "T53", "P2",
        "retention goes by the clock of a single broker";
    StaleDecisions = "stale-decisions", "T64", "P7",
        "brokers decide by the ACLs that they had when they decided first";
    EmptyMemberIdUnfenced = "empty-member-id-unfenced", "T40", "P4 P5",
        "an offset commit with a generation and an empty member id is not fenced";
    FollowerEpochsForConsumers = "follower-epochs-for-consumers", "T41", "P1 P2 P4 P5 liveness",
        "consumers get no end for a leader epoch that is older than the log, and the log's end for a future one";
    LaterBatchOvertakes = "later-batch-overtakes", "T29", "P1 P3 P6 liveness",
        "a producer that a partition does not know may begin with any sequence number, unless the log ends at 0";
    OldDiskContinuesItsLog = "old-disk-continues-its-log", "T53", "P1 P2 P4",
        "a replica continues the log of an older disk, although compaction has removed tombstones and markers since";
    MovedLogDeletedUnconfirmed = "moved-log-deleted-unconfirmed", "T23", "P1 P2",
        "a broker deletes a log as soon as the metadata names other replicas, also if the partition has no leader";
    MoveEndsBeforeFsync = "move-ends-before-fsync", "T23", "P1 P2",
        "a move ends, and the old logs are deleted, while the new replicas have the records only in the page cache";
    CompactedRecordsDeleted = "compacted-records-deleted", "T43", "P1 P2",
        "delete-records is carried out for a topic whose cleanup.policy is only compact";
    LastEndedOffsetWins = "last-ended-offset-wins", "T55", "P4 P5",
        "of two transactions that commit an offset the one that ends last wins, until the compacted log is loaded";
    RedundantMarkerSkipped = "redundant-marker-skipped", "T82", "P4",
        "a marker that ends no transaction is skipped, so its partition accepts late markers of the former coordinator";
    RetentionOnStaleMetadata = "retention-on-stale-metadata", "T83", "P1 P2",
        "retention and compaction use topic configs that the controllers have not confirmed";
    IsolatedBrokerKeepsClients = "isolated-broker-keeps-clients", "T84", "liveness",
        "a broker that is isolated from the other nodes keeps its Kafka clients and gRPC clients";
    AcknowledgedBeforeSave = "acknowledged-before-save", "T66", "Q2",
        "the acknowledgement of a queue's record is confirmed before the coordinator has stored it";
    ShareLocksNotSaved = "share-locks-not-saved", "T69", "Q3 Q4",
        "a new leader does not know the locks of an ordered queue";
    DisconnectReleasesOrdered = "disconnect-releases-ordered", "T69", "Q3 Q4",
        "a lost connection releases the records of an ordered queue";
    ShareStartNotStored = "share-start-not-stored", "T70", "Q1",
        "a queue's start offset is chosen again by each leader until a record is acknowledged";
    DueTimesNotSaved = "due-times-not-saved", "T71", "Q5",
        "a new leader does not know the back-off or the delivery time of a queue's records";
    FinishedBeforeDeadLetter = "finished-before-dead-letter", "T71", "Q6",
        "a rejected record is finished although its dead letter could not be written";
    RedeliveryNotCounted = "redelivery-not-counted", "T71", "Q7",
        "each delivery of a queue's record counts as its first, so it never reaches the delivery limit";
    AbortedRecordsShared = "aborted-records-shared", "T32", "P4",
        "a queue with share.isolation.level=read_committed delivers records of aborted transactions";
    TierUploadsUncommitted = "tier-uploads-uncommitted", "T73", "P1 P2 P4",
        "a leader uploads up to the end of its log, and not only up to the last stable offset";
    TierEpochNotCompared = "tier-epoch-not-compared", "T73", "P1 P2",
        "a leader continues the tier although its log has records of another leader epoch at the tier's end";
    TierSizeCountedTwice = "tier-size-counted-twice", "T75", "P1 P2",
        "retention by size counts records twice that are both in the bucket and on the disk";
    RestoreKeepsLaterOffsets = "restore-keeps-later-offsets", "T76", "P5",
        "a restore from the bucket commits offsets of groups that lie beyond the restored records";
    MirrorWritesOwnMarker = "mirror-writes-own-marker", "T77", "M1",
        "a mirrored partition takes the transaction markers of this cluster's coordinators";
    MirrorPromotesBeforeDrained = "mirror-promotes-before-drained", "T78", "M2",
        "a cut-over does not wait until the source's last records are committed here";
    MirrorAdmitsMembersEarly = "mirror-admits-members-early", "T79", "M3",
        "members join a mirrored group although it still has members at the source";
    MirrorOverwritesMovedGroup = "mirror-overwrites-moved-group", "T79", "M3",
        "the source's offsets replace those that a group has committed in this cluster";
    MirrorSkipsDivergenceCheck = "mirror-skips-divergence-check", "T80", "M4",
        "a mirror continues at its log's end without comparing its last records with the source's";
}

#[cfg(not(feature = "mutations"))]
mod switch {
    use super::Mutation;

    /// Returns false: this program has no deliberate bugs.
    #[inline(always)]
    pub const fn is_on(_: Mutation) -> bool {
        false
    }

    /// Returns false: this program has no deliberate bugs.
    #[inline(always)]
    pub const fn is_any_on() -> bool {
        false
    }
}

#[cfg(feature = "mutations")]
mod switch {
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::Mutation;

    const NONE: u8 = u8::MAX;

    static ON: AtomicU8 = AtomicU8::new(NONE);

    /// Returns whether this process has the bug `mutation`.
    pub fn is_on(mutation: Mutation) -> bool {
        ON.load(Ordering::Relaxed) == mutation as u8
    }

    /// Returns whether this process has a bug.
    pub fn is_any_on() -> bool {
        ON.load(Ordering::Relaxed) != NONE
    }

    /// Gives this process a bug until it ends. Only the first call has an effect.
    pub fn turn_on(mutation: Mutation) {
        let _ = ON.compare_exchange(NONE, mutation as u8, Ordering::Relaxed, Ordering::Relaxed);
    }
}

pub use switch::*;
