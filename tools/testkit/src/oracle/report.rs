//! The oracle's report.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::Suppressed;
use super::facts::Facts;
use crate::history::{Event, PartitionName, QueueEvent, ReportedResult};

/// A guarantee of `docs/concepts/guarantees.md`; or liveness, which means that everything works again after the last
/// fault; or the rules of the committed metadata, on which the guarantees rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    P1Durable,
    P2Immutable,
    P3OrderedOnce,
    P4Atomic,
    P5OneOwner,
    P6Honest,
    P7Authorized,
    Q1AtLeastOnce,
    Q2Final,
    Q3OneHolder,
    Q4KeyOrder,
    Q5NotEarly,
    Q6DeadLetters,
    Q7Counts,
    Liveness,
    Metadata,
}

impl Promise {
    /// Returns `P1` to `P7`, `Q1` to `Q7`, `liveness` or `metadata`.
    pub fn name(self) -> &'static str {
        let text = self.name_and_meaning();
        text.split_once(' ').map_or(text, |(name, _)| name)
    }

    const fn name_and_meaning(self) -> &'static str {
        match self {
            Self::P1Durable => "P1 (durable: acknowledged records are not lost)",
            Self::P2Immutable => "P2 (immutable: what readers were given does not change)",
            Self::P3OrderedOnce => "P3 (ordered and once: no record is out of order or duplicated)",
            Self::P4Atomic => "P4 (atomic: a transaction is visible wholly or not at all)",
            Self::P5OneOwner => "P5 (one owner: a partition has one owner in a group)",
            Self::P6Honest => "P6 (honest: every request gets a truthful response)",
            Self::P7Authorized => "P7 (authorized: clients and nodes do what they are authorized to, and nothing else)",
            Self::Q1AtLeastOnce => "Q1 (at least once: a queue delivers each record until it is finished)",
            Self::Q2Final => "Q2 (final: a finished record is not delivered again)",
            Self::Q3OneHolder => "Q3 (one holder: no other worker gets a locked record)",
            Self::Q4KeyOrder => "Q4 (key order: a record waits for the earlier ones of its key)",
            Self::Q5NotEarly => "Q5 (not early: no record is delivered before it is due)",
            Self::Q6DeadLetters => "Q6 (dead letters: rejected and exhausted records reach their topic)",
            Self::Q7Counts => "Q7 (counts: delivery counts grow, up to their limit)",
            Self::Liveness => "liveness",
            Self::Metadata => "metadata (the controllers' decisions about replicas keep their rules)",
        }
    }
}

impl fmt::Display for Promise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name_and_meaning())
    }
}

/// Every kind of violation that the oracle can find. Its reports use these names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// A read of the whole partition does not have an acknowledged record.
    Lost,
    /// A compacted topic has lost the newest acknowledged value of a key, and has nothing newer in its place.
    ValueLost,
    /// A deleted key has its old value again.
    KeyResurrected,
    /// A broker deleted committed records that no other broker provably had.
    DeletedWithoutCopy,
    /// The disk of a leader, or of an in-sync replica after the faults, lacks committed records.
    IncompleteReplica,
    /// A broker deleted records of a tiered topic before the controllers had committed their upload.
    DeletedBeforeUpload,
    /// The bucket lacks records of a committed tier, or a tier has become shorter.
    IncompleteTier,
    /// A restore from the bucket lacks records that were uploaded.
    NotRestored,

    /// Two readers were given different records at one offset.
    Changed,
    /// A reader was given a record that a later reader was not.
    Disappeared,
    /// Offsets have no record although nothing has removed one there.
    Skipped,
    /// A reader was given an older offset without having sought back.
    WentBack,
    /// Retention has deleted records that the topic must keep.
    GoneTooSoon,
    /// The log start offset moved back after records were deleted for good.
    StartWentBack,
    /// A reader was given a record that had been deleted before the reader sought it.
    DeletedButServed,
    /// A reader was given a record that nobody sent, or that was sent with other content.
    NeverSent,
    /// A reader was given a record that was sent to another topic.
    Foreign,
    /// A stock consumer has reset its position, and so skips or repeats records that should be in the log.
    NeedlessReset,
    /// A topic that is only compacted has deleted records on request.
    CompactedRecordsDeleted,
    /// Two in-sync replicas, or one and the tier, would give consumers different records.
    ReplicasDiffer,
    /// A reader whose last record is not in the log was not told so.
    DivergenceMissed,
    /// A restore from the bucket has another record at an offset than the old cluster had.
    RestoredOtherRecord,

    /// A record is stored more than once.
    Duplicated,
    /// A record is stored before another one that its writer had sent earlier.
    Reordered,

    /// Some records of a transaction are visible, and some are not.
    Torn,
    /// A reader of committed records was given a record of an aborted transaction.
    ReadOfAborted,
    /// No record of a committed transaction is visible.
    CommitLost,
    /// A partition has the transactions of one producer in the wrong order.
    Interleaved,
    /// A transaction was committed although its producer had been fenced before it asked.
    CommitOfFenced,
    /// A pipeline did not copy an input record.
    NotCopied,
    /// A pipeline copied an input record more than once.
    CopiedTwice,
    /// The output of a pipeline has a record that its input never had.
    CopiedFromNothing,
    /// The committed offset of a pipeline is past an input record that it did not copy.
    OffsetsWithoutRecords,
    /// The committed offset of a pipeline is not past an input record that it copied.
    RecordsWithoutOffsets,

    /// A partition was assigned to a member while another member had it.
    TwoOwners,
    /// A group whose members commit what they read was given a record twice, without a fault.
    ReadTwice,
    /// A member's commit was accepted although another member had the partition when the commit began.
    CommitByFormerOwner,
    /// The commit of a member was accepted that never had the partition.
    CommitByNonOwner,
    /// A committed offset is past a record that no member was given.
    PositionSkipped,
    /// A group has stopped, and no member was given an acknowledged record.
    NeverRead,
    /// A committed offset is lower than one that was committed earlier.
    CommitWentBack,
    /// A new owner of a partition started before the offset that the last owner had committed.
    CommitForgotten,
    /// A group has a committed offset that nobody committed, or whose commit was rejected or aborted.
    OffsetNeverCommitted,
    /// A committed offset has changed although nobody committed one.
    OffsetChangedByItself,
    /// After a restore from the bucket, a group has an offset beyond the end of its partition.
    OffsetBeyondRestore,

    /// A record is stored although its producer was told that it is not.
    RejectedButStored,
    /// A record was neither acknowledged nor reported as failed.
    AwaitingResponse,
    /// An error has no text.
    ErrorWithoutText,
    /// A record was acknowledged at an offset that has another record.
    AcknowledgedElsewhere,
    /// A reader was told that an offset is out of range, and it is not.
    FalselyOutOfRange,
    /// A stock producer or a static member has ended with a fatal error that its application did not cause.
    FatalError,
    /// A lookup by time did not return the first record from that time on.
    WrongByTime,

    /// A request was carried out that its sender was not authorized for.
    GrantedWithoutPermission,
    /// A request was denied although its sender was authorized for it.
    DeniedDespitePermission,

    /// A queue has passed a record that no worker was given.
    NeverDelivered,
    /// A queue has stopped delivering a record that was not finished.
    Abandoned,
    /// A record was delivered after its acceptance or rejection was confirmed.
    DeliveredAfterFinish,
    /// Two workers had a lock on the same record at the same time.
    TwoHolders,
    /// An ordered queue delivered a record while an earlier one of its key was not finished.
    KeyOutOfOrder,
    /// A record was delivered before its delivery time.
    DeliveredEarly,
    /// A record was delivered during the back-off after a confirmed release.
    BackoffIgnored,
    /// A rejected or exhausted record is not in the dead-letter topic.
    DeadLetterMissing,
    /// The dead-letter topic has a record that was neither rejected nor exhausted.
    NeedlessDeadLetter,
    /// A delivery count is 0, or above the queue's limit.
    CountOutOfRange,
    /// A delivery has a count that is not above that of an earlier one.
    CountRepeated,

    /// Something that worked before the faults does not work again.
    NotRecovered,
    /// Something works again after the faults, but later than allowed.
    RecoveredLate,
    /// A client has made no progress for too long, while one node had a lasting fault.
    ClientStalled,
    /// A broker was fenced while another node had a lasting fault.
    HealthyBrokerFenced,

    /// A broker that has no replica of a partition is in its ISR or ELR.
    InSyncWithoutReplica,
    /// The leader of a partition is not in its ISR.
    LeaderOutsideIsr,
    /// A drained broker leads although another in-sync replica could.
    DrainedLeader,
    /// A partition has a replica on a broker that is not registered.
    ReplicaWithoutBroker,
    /// A replica with committed records has left, and fewer than `min.insync.replicas` such replicas remain.
    TooFewCopiesLeft,
    /// A replica has left, and no new leader epoch has begun.
    LeftInSameEpoch,
}

impl Anomaly {
    pub fn promise(self) -> Promise {
        match self {
            Self::Lost
            | Self::ValueLost
            | Self::KeyResurrected
            | Self::DeletedWithoutCopy
            | Self::DeletedBeforeUpload
            | Self::IncompleteTier
            | Self::NotRestored
            | Self::IncompleteReplica => Promise::P1Durable,
            Self::Changed
            | Self::Disappeared
            | Self::Skipped
            | Self::WentBack
            | Self::GoneTooSoon
            | Self::StartWentBack
            | Self::DeletedButServed
            | Self::NeverSent
            | Self::NeedlessReset
            | Self::CompactedRecordsDeleted
            | Self::ReplicasDiffer
            | Self::DivergenceMissed
            | Self::RestoredOtherRecord
            | Self::Foreign => Promise::P2Immutable,
            Self::Duplicated | Self::Reordered => Promise::P3OrderedOnce,
            Self::Torn
            | Self::ReadOfAborted
            | Self::CommitLost
            | Self::Interleaved
            | Self::CommitOfFenced
            | Self::NotCopied
            | Self::CopiedTwice
            | Self::CopiedFromNothing
            | Self::OffsetsWithoutRecords
            | Self::RecordsWithoutOffsets => Promise::P4Atomic,
            Self::TwoOwners
            | Self::ReadTwice
            | Self::CommitByFormerOwner
            | Self::CommitByNonOwner
            | Self::PositionSkipped
            | Self::NeverRead
            | Self::CommitWentBack
            | Self::OffsetNeverCommitted
            | Self::OffsetChangedByItself
            | Self::OffsetBeyondRestore
            | Self::CommitForgotten => Promise::P5OneOwner,
            Self::RejectedButStored
            | Self::AwaitingResponse
            | Self::ErrorWithoutText
            | Self::AcknowledgedElsewhere
            | Self::FalselyOutOfRange
            | Self::FatalError
            | Self::WrongByTime => Promise::P6Honest,
            Self::GrantedWithoutPermission | Self::DeniedDespitePermission => Promise::P7Authorized,
            Self::NeverDelivered | Self::Abandoned => Promise::Q1AtLeastOnce,
            Self::DeliveredAfterFinish => Promise::Q2Final,
            Self::TwoHolders => Promise::Q3OneHolder,
            Self::KeyOutOfOrder => Promise::Q4KeyOrder,
            Self::DeliveredEarly | Self::BackoffIgnored => Promise::Q5NotEarly,
            Self::DeadLetterMissing | Self::NeedlessDeadLetter => Promise::Q6DeadLetters,
            Self::CountOutOfRange | Self::CountRepeated => Promise::Q7Counts,
            Self::NotRecovered | Self::RecoveredLate | Self::ClientStalled | Self::HealthyBrokerFenced => {
                Promise::Liveness
            }
            Self::InSyncWithoutReplica
            | Self::LeaderOutsideIsr
            | Self::DrainedLeader
            | Self::ReplicaWithoutBroker
            | Self::TooFewCopiesLeft
            | Self::LeftInSameEpoch => Promise::Metadata,
        }
    }
}

/// A broken guarantee: what was seen, by which client, and when.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    pub promise: Promise,
    pub anomaly: Anomaly,
    /// The earliest time at which the violation could be seen, counted from the start of the history.
    pub at: Duration,
    pub what: String,
}

impl Violation {
    pub(super) fn new(anomaly: Anomaly, at: Duration, what: String) -> Self {
        Self { promise: anomaly.promise(), anomaly, at, what }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} (at {:.3} s): {}", self.anomaly, self.at.as_secs_f64(), self.what)
    }
}

/// A time in which a partition acknowledged nothing although records waited to be written to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    pub partition: PartitionName,
    pub from: Duration,
    pub lasted: Duration,
}

/// The result of a check.
#[derive(Debug, Clone, Default)]
pub struct Report {
    pub sent: u64,
    pub acknowledged: u64,
    pub rejected: u64,
    pub unknown: u64,
    /// Offsets at which a reader was given a record.
    pub read: u64,
    /// Records that are stored more than once, allowed or not.
    pub duplicated: u64,
    /// The numbers of transactions that were committed, that were aborted, and whose outcome is unknown.
    pub transactions: [u64; 3],
    /// Accepted commits of members of groups, one for each partition.
    pub commits: u64,
    /// The records that queues have given to workers, with repetitions.
    pub deliveries: u64,
    /// The longest stall of each partition.
    pub stalls: Vec<Stall>,
    /// The time from the last fault to the last sign that something works.
    pub recovered_after: Option<Duration>,
    /// The topics in which the faults excuse a loss.
    pub excused: Vec<String>,
    /// The violations that would be reported without each excuse.
    pub suppressed: Suppressed,
    /// Sorted by guarantee, then by anomaly, then by time.
    pub violations: Vec<Violation>,
}

impl Report {
    pub(super) fn from_facts(facts: &Facts<'_>) -> Self {
        let outcomes = || facts.outcomes.values();
        let count = |number: usize| number as u64;
        let reported =
            |reported| count(facts.transactions.values().filter(|one| one.reported() == Some(reported)).count());
        let recovered_after = facts.events.iter().rev().find_map(|timed| match timed.event {
            Event::Works { .. } => Some(timed.at.saturating_sub(facts.healed_at())),
            _ => None,
        });
        Self {
            sent: count(facts.outcomes.len()),
            acknowledged: count(outcomes().filter(|outcome| outcome.acknowledged.is_some()).count()),
            rejected: count(outcomes().filter(|outcome| outcome.rejected.is_some()).count()),
            unknown: count(outcomes().filter(|outcome| outcome.unknown.is_some()).count()),
            read: facts.partitions.values().map(|partition| count(partition.seen.len())).sum(),
            duplicated: count(
                facts.stored.iter().filter(|(id, partitions)| facts.copies_of(**id, partitions) > 1).count(),
            ),
            transactions: [
                reported(ReportedResult::Committed),
                reported(ReportedResult::Aborted),
                reported(ReportedResult::Unknown),
            ],
            commits: count(facts.events.iter().filter(|timed| matches!(timed.event, Event::Committed { .. })).count()),
            deliveries: count(facts.events.iter().filter(|timed| is_delivery(&timed.event)).count()),
            stalls: stalls(facts),
            recovered_after,
            excused: facts.excuses.topics().map(str::to_owned).collect(),
            suppressed: Suppressed::default(),
            violations: Vec::new(),
        }
    }

    /// The longest stall of any partition.
    pub fn longest_stall(&self) -> Option<&Stall> {
        self.stalls.iter().max_by_key(|stall| stall.lasted)
    }
}

fn is_delivery(event: &Event) -> bool {
    matches!(event, Event::Queue { what, .. } if matches!(**what, QueueEvent::Delivered { .. }))
}

/// Finds the longest stall of each partition. A stall ends with an acknowledgement. It begins with the
/// acknowledgement before it, or with the send of the record that ends it if that is later: before that, nobody
/// waited.
fn stalls(facts: &Facts<'_>) -> Vec<Stall> {
    let mut acknowledged: BTreeMap<&PartitionName, Vec<(Duration, Duration)>> = BTreeMap::new();
    for outcome in facts.outcomes.values() {
        if let Some(ack) = &outcome.acknowledged {
            acknowledged.entry(ack.partition).or_default().push((ack.at, outcome.sent_at));
        }
    }
    let longest = acknowledged.into_iter().filter_map(|(partition, mut acks)| {
        acks.sort_unstable();
        let mut last = Duration::ZERO;
        let waits = acks.into_iter().map(|(at, sent_at)| {
            let from = sent_at.max(last);
            last = at;
            (at.saturating_sub(from), from)
        });
        let (lasted, from) = waits.max()?;
        Some(Stall { partition: partition.clone(), from, lasted })
    });
    longest.collect()
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} sent, {} acknowledged, {} rejected, {} unknown, {} read, {} duplicated, {} violations",
            self.sent,
            self.acknowledged,
            self.rejected,
            self.unknown,
            self.read,
            self.duplicated,
            self.violations.len()
        )?;
        let [committed, aborted, unknown] = self.transactions;
        if self.transactions != [0; 3] {
            write!(f, "; transactions: {committed} committed, {aborted} aborted, {unknown} unknown")?;
        }
        if self.deliveries > 0 {
            write!(f, "; {} deliveries by queues", self.deliveries)?;
        }
        if let Some(stall) = self.longest_stall() {
            let lasted = stall.lasted.as_secs_f64();
            let from = stall.from.as_secs_f64();
            write!(f, "; longest stall {lasted:.3} s, of {} from {from:.3} s", stall.partition)?;
        }
        if let Some(after) = self.recovered_after {
            write!(f, "; whole {:.3} s after the last fault", after.as_secs_f64())?;
        }
        if !self.excused.is_empty() {
            write!(f, "; losses are excused in {}", self.excused.join(", "))?;
        }
        let mut promise = None;
        for violation in self.violations.iter().take(40) {
            if promise.replace(violation.promise) != Some(violation.promise) {
                write!(f, "\n {}", violation.promise)?;
            }
            write!(f, "\n  {violation}")?;
        }
        let more = self.violations.len().saturating_sub(40);
        if more > 0 { write!(f, "\n  and {more} more") } else { Ok(()) }
    }
}
