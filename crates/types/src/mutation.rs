//! Deliberate bugs that test the tests. Each one makes the product behave as a naive implementation does. If
//! the simulation does not notice a bug, it lacks a fault, a workload or a checker.
//!
//! **Invariant**: without the feature `mutations`, which only the mutation tests turn on, [`is_on`] is a
//! constant `false`, and the compiler removes every bug from the program. With the feature, a process has at
//! most one bug, for all of its life.

/// Declares the bugs. Each row has the variant, its name on the command line, the number of its trap in
/// `docs/internals/traps.md`, the promises of which it breaks at least one (L: liveness; M: a rule of the committed metadata),
/// and what it does.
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
            /// The promises of which the bug breaks at least one. L is liveness.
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
    SkipDivergenceCheck = "skip-divergence-check", "T2", "P1 P2",
        "a leader does not check whether a follower's log is a prefix of its own";
    ForgetProducersOnTruncation = "forget-producers-on-truncation", "T3", "P1 P3 P6",
        "truncating the log does not truncate the producer state";
    EpochsNotTruncated = "epochs-not-truncated", "T3", "P1 P2 L",
        "truncating the log does not truncate the history of leader epochs, whose order is not checked either";
    TrustIsr = "trust-isr", "T7", "P1 P2",
        "a new leader assumes that the ISR has all of its log, before any follower has acknowledged it";
    BrokerEpochNotChecked = "broker-epoch-not-checked", "T8", "P1 P2",
        "what a follower acknowledged before a restart still counts after it";
    JoinWithoutCatchingUp = "join-without-catching-up", "T9", "P1 P2",
        "a replica joins the ISR with its first fetch, however far behind it is";
    ForgetMaximalIsr = "forget-maximal-isr", "T11", "P1 P2",
        "the high watermark does not wait for replicas whose admission to the ISR is proposed or about to be";
    IsrNotCompared = "isr-not-compared", "T13", "P1 P2 L",
        "an ISR change that was decided on an older state of the partition is still proposed and accepted";
    CommitBelowMinIsr = "commit-below-min-isr", "T14", "P1 P2",
        "the high watermark advances while the ISR is smaller than min.insync.replicas";
    MinIsrNotChecked = "min-isr-not-checked", "T15", "P1 P2",
        "writes with acks=all are appended and acknowledged however few replicas are in sync";
    ElectOutsideIsr = "elect-outside-isr", "T17", "P1 P2",
        "any replica that is up can be elected, also one outside of the ISR and the ELR";
    UncleanUnasked = "unclean-unasked", "T19", "P1 P2",
        "an unclean election takes place also with unclean.leader.election=none";
    IdFromName = "id-from-name", "T21", "P1 P2 P3 L",
        "a topic's id is derived from its name, so that a topic that is created again has the id of the deleted one";
    OldReplicaGoesTooEarly = "old-replica-goes-too-early", "T23", "P1 P2",
        "the new replicas of a partition count as in sync immediately, so the old ones go before they were copied";
    RemovedReplicaInIsr = "removed-replica-in-isr", "T23", "P1 P2 L M",
        "the old replicas stay in the ISR after a move, and one of them leads on, although it deletes its log";
    CancelledMoveKeepsLeader = "cancelled-move-keeps-leader", "T23", "P1 P2 L M",
        "a new replica leads on after its move was cancelled, although it deletes its log";
    CancelledMoveLosesCopies = "cancelled-move-loses-copies", "T23", "P1 P2 M",
        "a move can be cancelled although only the new replicas have all committed records";
    OldCopyGoesOn = "old-copy-goes-on", "T23", "P1 P2",
        "a replica that was moved away and back goes on with its old log, and not with an empty one";
    MoveKeepsLeaderEpoch = "move-keeps-leader-epoch", "T7", "P1 P2 M",
        "a replica leaves without a new leader epoch, so its fetches from before count when it is back without records";
    EmptyReplicaIsCandidate = "empty-replica-is-candidate", "T19", "P1 P2 L",
        "an unclean election counts on new replicas that have copied nothing yet";
    DrainedBrokerLeads = "drained-broker-leads", "T23", "L M",
        "a drained broker is elected although others are in sync, so it never gets rid of its partitions";
    BrokerRemovedWithReplicas = "broker-removed-with-replicas", "T23", "L M",
        "a broker that is down can be removed from the cluster although partitions still have replicas on it";
    LastSegmentNotCopied = "last-segment-not-copied", "T23", "P1 P2 P6 L",
        "a log goes on in another data dir of its broker although its last segment was not copied there";
    DirectoryNotSynced = "directory-not-synced", "T24", "P1 P2",
        "the directory is not synced after a file in it was created or renamed";
    SuccessWhenDeposed = "success-when-deposed", "T25", "P1 P6",
        "producers that wait when a leader is replaced are told immediately that their records are committed";
    RejectionWhenDeposed = "rejection-when-deposed", "T15", "P6",
        "producers that wait when a leader is replaced are told immediately that their records were not written";
    ReadAboveHighWatermark = "read-above-high-watermark", "T26", "P2",
        "consumers are given records that are not committed";
    DedupWindowOfOne = "dedup-window-of-one", "T29", "P1 P3 P6 L",
        "only the last batch of each producer is remembered, and a resent older batch is taken for that one";
    DuplicateStoredAgain = "duplicate-stored-again", "T29", "P3",
        "a batch that a producer sends again is appended again";
    DuplicateGetsNewOffset = "duplicate-gets-new-offset", "T31", "P1 P2 P6",
        "a batch that a producer sends again gets the end of the log, not with its offset";
    FollowersLearnNoProducers = "followers-learn-no-producers", "T30", "P3 P4",
        "followers do not record the state of producers as they append";
    ForgetProducersOnRestart = "forget-producers-on-restart", "T30", "P3 P4",
        "the state of producers is not rebuilt from the log when the log is opened";
    ForgetProducersOnRetention = "forget-producers-on-retention", "T30", "P3 P4",
        "the state of producers is deleted with the oldest segment";
    StableOffByOne = "stable-off-by-one", "T32", "P2 P4",
        "the last stable offset is one too high: the first record of an open transaction counts as stable";
    AbortedNotListed = "aborted-not-listed", "T32", "P4",
        "readers of committed records are not told which transactions were aborted";
    MarkerForgotten = "marker-forgotten", "T33", "P4 L",
        "the last partition of a transaction gets no transaction marker";
    OldProducerTaken = "old-producer-taken", "T34", "P4",
        "partitions accept records of a fenced producer epoch, and the coordinator accepts transactions of one";
    OpenTransactionInherited = "open-transaction-inherited", "T35", "P4",
        "a producer that takes over a transactional id continues the transaction that the previous one left open";
    OffsetsCommittedAtOnce = "offsets-committed-at-once", "T37", "P4 P5 L",
        "offsets that are committed in a transaction count before the transaction is committed";
    ServeBeforeLoaded = "serve-before-loaded", "T38", "P4 P5",
        "a coordinator responds to requests before it has read its log";
    RespondUncommitted = "respond-uncommitted", "T39", "P4 P5 L",
        "a coordinator sends responses that depend on records which are not committed yet";
    CoordinatorNotFenced = "coordinator-not-fenced", "T38", "P4 P5 L",
        "a coordinator goes on with its state from an earlier leader epoch";
    CommitNotFenced = "commit-not-fenced", "T40", "P5",
        "offset commits are accepted from anybody, also from clients that are not members of the group";
    PartitionGivenTwice = "partition-given-twice", "T40", "P5",
        "a partition is assigned to its next member before the previous one has given it up";
    AckBeforeSync = "ack-before-sync", "T43", "P1 P2",
        "records in the page cache count as being on disk";
    JournalAckedBeforeSync = "journal-acked-before-sync", "T43", "P1 P2",
        "records count as durable once they are written to the journal, without an fdatasync";
    JournalReusedEarly = "journal-reused-early", "T43", "P1 P2",
        "the journal gives up records before their segments are fsynced";
    RecoveryPointPassesFlushed = "recovery-point-passes-flushed", "T43", "P1 P2 L",
        "the recovery point counts records as fsynced in their segments that are only in the journal";
    FailedSyncForgotten = "failed-sync-forgotten", "T44", "P1 P2",
        "after a failed fsync the broker goes on as if it had succeeded";
    VoteNotSynced = "vote-not-synced", "T45", "P1 P2 L",
        "a controller responds before its vote is on its disk";
    EntriesNotSynced = "entries-not-synced", "T45", "P1 P2 L",
        "a controller responds before its Raft entries are on its disk";
    CorruptionTruncatedSilently = "corruption-truncated-silently", "T43", "P1 P2",
        "recovery truncates corrupt records below the synced offset without reporting them, as if they were a torn \
         tail";
    CrcNotChecked = "crc-not-checked", "T43", "P1 P2 P6 L",
        "neither recovery nor reads from disk check CRCs";
    CompactionDropsNewest = "compaction-drops-newest", "T30", "P1 P2",
        "compaction keeps the oldest value of a key";
    TombstonesGoAtOnce = "tombstones-go-at-once", "T30", "P1 P2",
        "compaction removes a tombstone that a replica may not have received yet";
    EmptyDirectoryIsComplete = "empty-directory-is-complete", "T52", "P1 P2",
        "a partition directory without files counts as a complete replica";
    OldDiskIsNewest = "old-disk-is-newest", "T53", "P1 P2",
        "an older copy of a data dir counts as the one that was last in use";
    MissingDiskIsGone = "missing-disk-is-gone", "T52", "P1 P2",
        "a data dir that is missing counts as permanently lost, although it may return";
    LostDiskNeverReturns = "lost-disk-never-returns", "T53", "L",
        "the copies on a data dir that was missing for a while never count again";
    RestoreNotNoticed = "restore-not-noticed", "T53", "P1 P2",
        "metadata that was restored from an older copy counts as the newest, although a broker knows more";
    RemovedFilesUnnoticed = "removed-files-unnoticed", "T52", "P1 P2 L",
        "a broker does not notice that somebody removes the files of its partitions";
    SilentControllersAreEmpty = "silent-controllers-are-empty", "T52", "P1 P2 L",
        "controllers without metadata bootstrap a new cluster although another controller has not responded yet";
    AbortOutlivesItsMarker = "abort-outlives-its-marker", "T54", "P2 P4 L",
        "readers are told of an aborted transaction whose marker compaction has removed";
    ExpiryByOwnClock = "expiry-by-own-clock", "T53", "P2",
        "retention goes by the clock of a single broker";
    EmptyControllerVotes = "empty-controller-votes", "T52", "P1 P2 L",
        "a controller that lost its disk helps to elect one that lacks committed metadata";
    DenyIgnored = "deny-ignored", "T63", "P7",
        "an ACL that denies has no effect if another one allows";
    StaleDecisions = "stale-decisions", "T64", "P7",
        "brokers decide by the ACLs that they had when they decided first";
    NodeIdNotCompared = "node-id-not-compared", "T65", "P7",
        "a node may say that it is another node, whatever its certificate says";
    EmptyMemberIdUnfenced = "empty-member-id-unfenced", "T40", "P4 P5",
        "an offset commit with a generation and an empty member id is not fenced";
    FollowerEpochsForConsumers = "follower-epochs-for-consumers", "T41", "P1 P2 P4 P5 L",
        "consumers get no end for a leader epoch that is older than the log, and the log's end for a future one";
    LaterBatchOvertakes = "later-batch-overtakes", "T29", "P1 P3 P6 L",
        "a producer that a partition does not know may begin with any sequence number, unless the log ends at 0";
    OldDiskContinuesItsLog = "old-disk-continues-its-log", "T53", "P1 P2 P4",
        "a replica continues the log of an older disk, although compaction has removed tombstones and markers since";
    RestoreAsksOnlyNamedReplicas = "restore-asks-only-named-replicas", "T52", "P1 P2",
        "after a restore of the metadata only the replicas that it names are asked for logs, and an empty one may lead";
    MovedLogDeletedUnconfirmed = "moved-log-deleted-unconfirmed", "T23", "P1 P2",
        "a broker deletes a log as soon as the metadata names other replicas, also if the partition has no leader";
    MoveEndsBeforeFsync = "move-ends-before-fsync", "T23", "P1 P2",
        "a move ends, and the old logs are deleted, while the new replicas have the records only in the page cache";
    CompactedRecordsDeleted = "compacted-records-deleted", "T43", "P1 P2",
        "delete-records is carried out for a topic whose cleanup.policy is only compact";
    LastEndedOffsetWins = "last-ended-offset-wins", "T55", "P4 P5",
        "of two transactions that commit an offset the one that ends last wins, until the compacted log is loaded";
    AcknowledgedBeforeSave = "acknowledged-before-save", "T66", "Q2",
        "the acknowledgement of a queue's record is confirmed before the coordinator has stored it";
    ShareOwnerNotChecked = "share-owner-not-checked", "T67", "Q1 Q2 Q3 Q4",
        "a coordinator stores the changes of a queue that a replaced leader sends";
    ShareUpdateNumberReused = "share-update-number-reused", "T68", "Q1 Q2 Q3 Q4",
        "all updates of a queue's state have the same key, so compaction keeps only the last one";
    ShareLocksNotSaved = "share-locks-not-saved", "T69", "Q3 Q4",
        "a new leader does not know the locks of an ordered queue";
    DisconnectReleasesOrdered = "disconnect-releases-ordered", "T69", "Q3 Q4",
        "a lost connection releases the records of an ordered queue";
    ShareStartNotStored = "share-start-not-stored", "T70", "Q1",
        "a queue's start offset is chosen again by each leader until a record is acknowledged";
    ShareStateNotTruncated = "share-state-not-truncated", "T70", "Q1 L",
        "a queue keeps its state for offsets that an unclean election has truncated";
    DueTimesNotSaved = "due-times-not-saved", "T71", "Q5",
        "a new leader does not know the back-off or the delivery time of a queue's records";
    FinishedBeforeDeadLetter = "finished-before-dead-letter", "T71", "Q6",
        "a rejected record is finished although its dead letter could not be written";
    AbortedRecordsShared = "aborted-records-shared", "T32", "P4",
        "a queue with share.isolation.level=read_committed delivers records of aborted transactions";
    TierDeletesBeforeCommit = "tier-deletes-before-commit", "T72", "P1 P2",
        "local retention deletes records whose upload the controllers have not committed";
    TierUploadsUncommitted = "tier-uploads-uncommitted", "T73", "P1 P2 P4",
        "a leader uploads up to the end of its log, and not only up to the last stable offset";
    TierEpochNotCompared = "tier-epoch-not-compared", "T73", "P1 P2",
        "a leader continues the tier although its log has records of another leader epoch at the tier's end";
    TierForgetsProducers = "tier-forgets-producers", "T74", "P3",
        "a replica that starts at the tier's end does not know the sequence numbers of producers";
    RestoreAdoptsProducers = "restore-adopts-producers", "T74", "P1",
        "a restored topic takes over the sequence numbers that producers had in its source";
    TierForgetsEpochs = "tier-forgets-epochs", "T74", "P1 P2 L",
        "a leader does not know the leader epochs of records that are only in the bucket";
    TierSizeCountedTwice = "tier-size-counted-twice", "T75", "P1 P2",
        "retention by size counts records twice that are both in the bucket and on the disk";
    TierTrustsRestoredMetadata = "tier-trusts-restored-metadata", "T53", "P1 P2 L",
        "after a restore of the metadata a tier ends where the older copy says";
    RestoreKeepsLaterOffsets = "restore-keeps-later-offsets", "T76", "P5",
        "a restore from the bucket commits offsets of groups that lie beyond the restored records";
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
