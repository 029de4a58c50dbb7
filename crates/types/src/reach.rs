//! Marks of rare branches. The simulation reports the marks that no seed has reached: for those branches it lacks a
//! fault or a workload, and a passing run says nothing about them.
//!
//! To mark a branch, add a row to the table here, and call [`mark`] in the branch. Without debug assertions the call
//! does nothing, and the compiler removes it. No decision of the product may depend on a mark.
//!
//! The files in `tests/sim/regressions` name the marks that they must reach.

use std::sync::atomic::{AtomicBool, Ordering};

/// Declares the marks, by area. Each row has the variant, and what has happened when it is reached.
macro_rules! marks {
    ($($area:literal { $($variant:ident = $what:literal;)* })*) => {
        /// A rare branch; see the module.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mark {
            $($(#[doc = $what] $variant,)*)*
        }

        impl Mark {
            pub const ALL: &[Self] = &[$($(Self::$variant,)*)*];

            /// The name of the variant, by which the branch is found in the source.
            pub const fn name(self) -> &'static str {
                match self { $($(Self::$variant => stringify!($variant),)*)* }
            }
            /// The part of the product that has the branch.
            pub const fn area(self) -> &'static str {
                match self { $($(Self::$variant => $area,)*)* }
            }
            /// Says what has happened when the branch is reached.
            pub const fn what(self) -> &'static str {
                match self { $($(Self::$variant => $what,)*)* }
            }
        }
    };
}

marks! {
    "recovery" {
        EpochsRebuilt = "the leader epochs are rebuilt from the batches, because their file is corrupt or lost";
        CleanShutdownContradicted = "a log is scanned although its data directory was shut down cleanly";
        TruncatedAtMissingSegment = "a log is truncated at a gap between two segments";
        SyncedRangeMissing = "synced offsets are missing before a segment";
        SyncedTailMissing = "a log ends below its recovery point";
        InterruptedRestartFinished = "segments are left of a log that was emptied just before a crash";
        TruncatedBatchReturned = "a power loss has brought back a batch that was truncated";
        CorruptionFoundByRecovery = "a batch below the recovery point is corrupt, and intact ones follow";
        LogPossiblyTruncated = "a log is truncated although intact batches follow";
        RecoveryOnFullDisk = "recovery has no space for an index";
        EpochCorrectedByBatch = "a batch has a leader epoch that the file of epochs lacks";
        ProducerSnapshotUnusable = "a snapshot of the producers is corrupt, or belongs to a truncated log";
        ProducersRebuiltWithGaps = "corrupt batches are left out of the producer states";
        SnapshotOlderThanCompaction = "the producer states list aborted transactions whose markers are gone";
        CopyLostAtStart = "a starting broker lacks a log that the controllers count on";
        CopyReturnedAtStart = "a starting broker has a log back that counted as lost";
        SecondDirectoryWins = "of two directories of a partition, the one that was not opened first counts";
        UnopenedLogOpened = "a log that could not be opened is usable after another attempt";
        FailedLogRecovered = "a log that ran out of file descriptors in the middle of a change is usable again";
    }
    "journal" {
        JournalReplayed = "recovery takes records from the journal";
        JournalGroupTorn = "the newest group of the journal is incomplete";
        JournalMayHaveLostRecords = "the journal is corrupt, or has records that do not continue their log";
        JournalGroupWraps = "a group goes on at the start of the journal's file";
        JournalFull = "a log syncs its own files, because the journal has no room";
        LogRecoveredFromPlaceholder = "a log is opened of which only a placeholder was durable";
        NewLogStaysInMemory = "a new log has no disk space or file descriptor for its files";
        JournaledRecordsTruncated = "a truncation removes records that are in the journal";
    }
    "log" {
        TruncatedIntoStartBatch = "a truncation hits the batch that holds the log's start";
        TruncatedBelowRecoveryPoint = "committed and synced records are truncated";
        TruncatedIntoSealedSegment = "a truncation makes a sealed segment the active one";
        TruncatedDuringSync = "a log is truncated while an fsync runs";
        FillerClipped = "a follower appends the rest of a filler that begins before its log's end";
        StartBatchClipped = "an empty follower begins in the middle of a batch";
        RollWithoutDescriptors = "a segment grows beyond its size without a file descriptor";
        WriteFailedOnFullDisk = "a write fails half way because the disk is full";
        SyncFailed = "an fsync fails";
        SyncWaitsForEpochs = "no fsync begins, because the leader epochs can't be written";
        DeferredSyncRetried = "a sync that has lacked disk space or a file descriptor is requested again";
        CloseLacksDescriptor = "a log stays open, because its last sync lacks a file descriptor";
        SealedSegmentRestored = "a removed sealed segment is copied from its open file";
        SealedSegmentLost = "a sealed segment was removed under a running broker";
        ActiveSegmentRestored = "a removed active segment is copied from its open file";
        RepairRewritesSegment = "the leader's batches do not fit into the corrupt region";
        UnreadableSegmentReplaced = "a segment with unreadable blocks is copied to a new file";
        RepairedInPart = "a repair job repairs only the first part of a range";
        CorruptionBeginsEarlier = "the batches before a corrupt range are corrupt too";
        AbortMarkerRebuilt = "an abort marker that no replica has is rebuilt";
        RepairCancelled = "a repair job is stopped before its end";
        CompactionOutdated = "segments have changed while compaction rewrote them";
        MarkersCompacted = "compaction removes transaction markers";
        CorruptionFoundByCompaction = "compaction reads a corrupt batch";
        OpenTransactionDeleted = "the first records of an open transaction are deleted";
    }
    "election" {
        ElectedFromElr = "a replica from the ELR is elected";
        CorruptLogRefetched = "a replica has to replace its corrupt compacted log by a copy of the leader's";
        UnusableLeaderStays = "a leader with corrupt or offline data stays, because no other replica can lead";
        OnlyUnusableCopies = "all replicas with every committed record are unusable";
        UncleanElectionDiscardsRecords = "an unclean election discards records that another replica has";
        UncleanElectionWithoutAll = "an unclean election does not wait for a replica";
        UncleanElectionWaits = "an election waits for another log to compare";
        EveryLogGone = "a partition begins empty, because no replica can get its log back";
        RestoredTwice = "the same backup of the metadata was restored twice";
        MetadataRestored = "a broker proves that the metadata was restored from a backup";
        LogFoundOutsideReplicas = "after a restore, a broker that the metadata does not name has a log";
        LeaderKnowsLaterEpoch = "a leader's log has a later leader epoch than the metadata";
        ProposedMemberRestarted = "a proposed member of the ISR has restarted since its fetch";
        StaleIsrProposal = "an ISR proposal is based on an older partition epoch";
        ProposalEndsLeaderEpoch = "an accepted ISR proposal begins a new leader epoch";
        TruncatedCopyLeavesElr = "a candidate for an election reports that recovery has truncated its log";
        IsolatedBrokerLeft = "leadership leaves a broker that has lost its link to another broker";
        ClientsSentAway = "an isolated broker sends its clients to other brokers";
        DeletionUnconfirmed = "retention or compaction waits, because no controller confirms the metadata";
        IsolatedControllerHandsOver = "the active controller has lost several brokers, and hands over";
        CutOffLeaderReplaced = "a leader that its followers can't reach is replaced";
        FullReplicaElected = "a replica that has left because its disk is full is elected, and stays unusable";
    }
    "replication" {
        FetchFromEarlierRun = "a fetch comes from an earlier run of the follower's broker";
        IsrMemberLostRecords = "a member of the ISR fetches below the high watermark";
        FollowerOutOfSpace = "a follower lacks records because its disk is full";
        ProposalOutcomeUnknown = "an ISR proposal gets no response";
        UnknownProposalSettled = "a new partition epoch settles an ISR proposal without a response";
        FollowerHasUnknownEpoch = "a follower's last leader epoch is not in the leader's log";
        FollowerEpochDeleted = "the leader has deleted all records of a follower's last leader epoch";
        LateTruncationIgnored = "a response asks for a truncation of a log that has changed since the fetch";
        CommittedRecordsDiverge = "a follower discards records below its high watermark";
        TruncationRejected = "a safety check stops a follower that would truncate committed records";
        DivergedBeforeStart = "two logs diverge before the start of one of them";
        FollowerOutOfRange = "a follower empties its log, because the leader can't continue it";
        FollowerChangeFailed = "a follower can't append or truncate";
        FollowerChangeLacksDescriptor = "a follower retries a truncation or a restart of its log that lacked a file \
            descriptor";
        FollowerAppendLacksDescriptor = "a follower retries an append to a new log that could not get its files";
        LogStartRepeated = "a leader repeats its log start to a follower that lacks it";
        IdleReplicaRejoins = "a replica that has not fetched for long may join the ISR, because it has the whole log";
        DeletionWaitsForMinIsr = "a delete-records waits, because replicas outside the ISR may lead next";
        FormerLeaderLearnsOutcome = "a former leader learns a high watermark while its producers still wait";
        OutcomeNeverLearned = "a former leader does not learn in time whether records are committed";
        CorruptRecordsDiscarded = "corrupt records are discarded, because no other replica has them";
        ConsumerDiverged = "a consumer has read records that were truncated since";
        ConsumerKnowsLaterEpoch = "a consumer has read records of a later leader epoch than the broker knows";
    }
    "producers" {
        MarkerOfOldCoordinator = "a transaction marker comes from a coordinator that was replaced";
        BatchOfFencedProducer = "a batch has an older producer epoch than the log";
        BatchBehindRejected = "a batch follows one that was rejected with a retriable error";
        UnknownProducerContinues = "a producer that the log does not know begins above sequence number 0";
        UnknownProducerRejected = "a batch of an unknown producer is rejected, because an earlier one may be missing";
        DeletedBatchesAdopted = "an empty follower learns of the batches that its leader has deleted";
        VerificationOutdated = "a transaction ends while a partition asks its coordinator about it";
    }
    "moves" {
        MoveReplaced = "a move is asked for while another one runs";
        CancelRejected = "a move can't be cancelled, because its new replicas have committed records";
        MoveEndsWithoutReplica = "a move ends while a replica that stays is out of sync";
        LeftoverLogReplaced = "a new replica finds an outdated log of its partition";
        MovedAwayTwice = "a partition leaves a broker again before its first log is gone";
        OutdatedLogReplaced = "an outdated log is renamed until the leader has responded";
        LogQuarantined = "a log is renamed and kept, because it may have records that the leader does not have";
        MovedBackBeforeDeletion = "a partition moves back to a broker that has kept its old log";
        KeptLogUsedAgain = "a log that was kept becomes that of a replica again";
        MoveNotConfirmed = "a log that has moved away stays, because the leader's report does not prove enough";
        LogMoveFailed = "the last step of a move between data directories fails, and the log stays";
        LogMoveUndecided = "a disk fails at a moment at which either data directory may have the log";
    }
    "groups" {
        HeartbeatOvertaken = "a heartbeat arrives after a later one of its member";
        MemberJoinsAgain = "a known KIP-848 member joins again";
        StaticMemberReturns = "a static KIP-848 member takes over its partitions under a new member id";
        PreviousMemberEpoch = "a member has missed the response with its new epoch";
        CommitForOthersPartition = "a member commits for a partition that another one owns";
        StaleMemberEpoch = "a member uses a partition in an epoch in which it did not own it";
        PendingOffsetReplaced = "a later record replaces the offset of an open transaction";
        LoadedWhileRevoking = "a coordinator loads a group whose member is giving up partitions";
        LoadedBeforeAssignment = "a coordinator loads a classic generation that has no assignment yet";
        WaitingRequestReplaced = "a classic member's request replaces its waiting one";
        JoinRepeated = "a classic member repeats a join whose generation has begun";
        ClassicStaticMemberReturns = "a static classic member returns under a new member id";
        MemberMissesRebalance = "a generation begins without a member that has not joined in time";
        OnlyAbsentStaticMembers = "all members of a classic group are static and absent";
        SyncTimedOut = "a classic member does not fetch its assignment in time";
        GroupUpgraded = "a KIP-848 member joins a classic group";
        GroupDowngraded = "only classic members are left in a KIP-848 group";
        CoordinatorLogReopened = "a coordinator changes to a log that was opened again in the same leader epoch";
        QueueDivergedInEarlierEpoch = "a queue's log lacks the last leader epoch that the queue has stored";
    }
    "transactions" {
        EarlyAdditionBegins = "partitions that were added during the previous transaction begin the next one";
        EarlyAdditionTimedOut = "partitions wait too long for the previous transaction to be complete";
        InitRepeated = "a producer repeats InitProducerId after a lost response";
        ProducerRestartsTransaction = "a producer asks for its next epoch while its transaction is open";
        EndWithOtherResult = "a producer asks for the opposite of how its transaction has ended";
        TransactionTimedOut = "the coordinator aborts a transaction that exceeds its timeout";
        LoadedWhilePrepared = "a coordinator loads a transaction whose markers are being written";
        EndOnReplacedConnection = "an EndTxn request arrives on a connection that its producer may have replaced";
        LateMarkerIgnored = "a late copy of a marker arrives while the producer's next transaction is open";
        MarkerRepeated = "a partition gets a transaction marker that it does not need";
    }
    "tier" {
        TierRead = "a consumer gets records from the bucket";
        UsedCacheEntryEvicted = "a full cache evicts a footer or a block that a reader may need again";
        FollowerStartsAtTierEnd = "a leader sends a follower to the tier's end";
        LeaderStartsAtTierEnd = "a leader's log does not continue the tier, and restarts at its end";
        TierFoundByListing = "after a restore of the metadata, a leader finds the tier's end by a listing";
        RepairedFromTier = "corrupt local records are repaired from the bucket";
        TierCommitRejected = "the controllers reject the commit of an upload or of a new start";
    }
    "client" {
        RestoredMetadataAccepted = "a client accepts a lower version of the metadata, because it was restored";
        BrokerLacksNewPartition = "a broker with old metadata rejects a batch for a partition that was just added";
        UnusedPartitionRevoked = "a member has to give up a partition that it has not begun to read";
        DroppedAssignmentReported = "a member reports again what it owns, after it has dropped its assignment";
        DeniedMemberJoinsAgain = "a member that was not authorized joins again";
    }
}

static REACHED: [AtomicBool; Mark::ALL.len()] = [const { AtomicBool::new(false) }; Mark::ALL.len()];

/// Notes that this process has reached the branch.
#[inline(always)]
pub fn mark(mark: Mark) {
    mark_if(true, mark);
}

/// Notes that this process has reached the branch, if `condition` holds. The condition must have no side effects, so
/// that the compiler can remove it from a release build.
#[inline(always)]
pub fn mark_if(condition: bool, mark: Mark) {
    if cfg!(debug_assertions) && condition {
        REACHED[mark as usize].store(true, Ordering::Relaxed);
    }
}

/// Returns whether this process has reached the branch. Returns false in a release build.
pub fn is_reached(mark: Mark) -> bool {
    REACHED[mark as usize].load(Ordering::Relaxed)
}

/// Returns the marks that this process has reached, in the order of the table. Returns none in a release build.
pub fn reached() -> impl Iterator<Item = Mark> {
    Mark::ALL.iter().copied().filter(|mark| is_reached(*mark))
}
