//! The events that a history consists of.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use highwater_types::{BrokerId, LeaderEpoch, Offset, PartitionId};
use serde::{Deserialize, Serialize};

use super::QueueEvent;

/// Identifies a record within a history: the `number`-th record that writer `writer` sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordId {
    pub writer: u32,
    pub number: u64,
}

impl std::fmt::Display for RecordId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "record {} of writer {}", self.number, self.writer)
    }
}

/// A topic's name and a partition number. A topic that was deleted and created again has another name for the checkers:
/// see [`life_of`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionName {
    pub topic: Arc<str>,
    pub partition: PartitionId,
}

impl PartitionName {
    pub fn new(topic: &str, partition: u32) -> Self {
        Self { topic: topic.into(), partition: PartitionId::new(partition) }
    }
}

impl std::fmt::Display for PartitionName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)
    }
}

/// The name that the checkers use for the `life`-th topic called `topic`: `orders#2` for the second topic `orders`.
pub fn life_of(topic: &str, life: u32) -> Arc<str> {
    format!("{topic}#{life}").into()
}

/// Identifies a transaction within a history: transaction `number` of writer `writer`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TransactionId {
    pub writer: u32,
    pub number: u64,
}

impl std::fmt::Display for TransactionId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "transaction {} of writer {}", self.number, self.writer)
    }
}

/// Identifies a commit of offsets within a history: commit `number` of the member or producer `client`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CommitId {
    pub client: u32,
    pub number: u64,
}

/// Why a stock consumer has moved its position by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResetCause {
    OutOfRange,
    UnknownEpoch,
    Truncation,
    EpochOfDeletedTopic,
}

impl std::fmt::Display for ResetCause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::OutOfRange => "Fetch failed with OFFSET_OUT_OF_RANGE",
            Self::UnknownEpoch => "OffsetForLeaderEpoch did not know the position's epoch",
            Self::Truncation => "OffsetForLeaderEpoch said that the position's epoch ends earlier",
            Self::EpochOfDeletedTopic => "OffsetForLeaderEpoch confirmed a position in a deleted topic of that name",
        })
    }
}

/// The end of a transaction, as far as its producer was told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReportedResult {
    Committed,
    Aborted,
    /// The producer was cut off or killed while it asked for the end, so it does not know the outcome.
    Unknown,
}

/// Which replicas must have a record before its producer is told that it is written (`acks`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AckedBy {
    Nobody,
    Leader,
    All,
}

/// The way in which a topic loses records on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Removal {
    /// Only delete-records removes records. The history has each such request.
    #[default]
    OnRequest,
    /// Retention deletes the oldest records, so the log start offset moves without a request.
    Retention,
    /// Compaction removes a record once its key has a newer one.
    Compaction,
}

/// Evidence that a part of the cluster works again after the faults.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "sign")]
pub enum ProgressSignal {
    /// A write to this partition with `acks=all` was acknowledged, and the record was read back.
    Written { partition: PartitionName },
    /// All replicas of this partition are in sync.
    InSync { partition: PartitionName },
    /// A transaction that wrote to all partitions of this topic was committed.
    Transacted { topic: Arc<str> },
    /// The group has committed offsets past records that were written after the last fault.
    Consumed { group: Arc<str> },
    /// A reader that ran during the faults has reached the end of every partition of this topic.
    CaughtUp { reader: u32, topic: Arc<str> },
    /// The queue has no lag in any partition.
    Drained { group: Arc<str> },
}

impl std::fmt::Display for ProgressSignal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Written { partition } => write!(f, "a write to {partition} that is acknowledged and read"),
            Self::InSync { partition } => write!(f, "all replicas of {partition} in sync"),
            Self::Transacted { topic } => write!(f, "a committed transaction over {topic}"),
            Self::Consumed { group } => write!(f, "progress of group {group}"),
            Self::CaughtUp { reader, topic } => write!(f, "reader {reader} at the end of {topic}"),
            Self::Drained { group } => write!(f, "queue {group} without lag"),
        }
    }
}

/// The work in which a watched client must make progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Activity {
    /// Records of these writers are acknowledged.
    Writes(Range<u32>),
    /// Transactions of these writers are committed.
    Transacts(Range<u32>),
    /// These readers are given records that none of them has had before.
    Reads(Range<u32>),
    /// This group commits offsets.
    Commits(Arc<str>),
}

/// The roles of a partition's replicas and the states of their brokers, according to the committed metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaRoles {
    pub replicas: Vec<BrokerId>,
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    /// The leader epoch that the newest unclean election has begun.
    pub unclean_epoch: Option<LeaderEpoch>,
    pub isr: Vec<BrokerId>,
    /// The replicas outside the ISR that may have all committed records: the ELR and the last known ELR.
    pub eligible: Vec<BrokerId>,
    /// `min.insync.replicas`, bounded by the replication factor.
    pub min_insync: usize,
    /// The replicas that can be asked to lead: they are intact, and their brokers are unfenced and not drained.
    pub willing: Vec<BrokerId>,
    /// The replicas on drained brokers.
    pub drained: Vec<BrokerId>,
    /// The replicas on brokers that are not registered.
    pub unregistered: Vec<BrokerId>,
}

impl std::fmt::Display for ReplicaRoles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.leader {
            Some(leader) => write!(f, "leader {leader} in epoch {}", self.leader_epoch)?,
            None => write!(f, "no leader in epoch {}", self.leader_epoch)?,
        }
        let lists = [
            ("replicas", &self.replicas),
            ("ISR", &self.isr),
            ("eligible", &self.eligible),
            ("drained", &self.drained),
            ("unregistered", &self.unregistered),
        ];
        for (name, brokers) in lists.into_iter().filter(|(_, brokers)| !brokers.is_empty()) {
            write!(f, ", {name} {:?}", brokers.iter().map(|broker| broker.get()).collect::<Vec<_>>())?;
        }
        Ok(())
    }
}

/// A group, and a topic of which it must be given every acknowledged record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    pub group: Arc<str>,
    pub topic: Arc<str>,
    /// The reader numbers of the group's members.
    pub readers: Range<u32>,
    /// True if the group continues at the log end offset where it has no valid committed offset.
    pub starts_at_latest: bool,
    /// True if the members commit all that they have read before they leave. Only faults then repeat a record.
    pub leaves_in_order: bool,
}

/// What a look at the brokers' disks can find. [`Anomaly`](crate::oracle::Anomaly) describes each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskFinding {
    DeletedWithoutCopy,
    IncompleteReplica,
    DeletedBeforeUpload,
    IncompleteTier,
    GoneTooSoon,
    ReplicasDiffer,
}

/// Something that happened to a client or to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "event")]
pub enum Event {
    /// A writer starts, and asks for these guarantees. For a writer without this event,
    /// [`Expectations`](crate::oracle::Expectations) say what it asks for.
    Writer { writer: u32, acks: AckedBy, idempotent: bool },
    /// The writer is a gRPC client with a publisher id. Brokers store each of its requests in a transaction, and the
    /// request's sequence number in a group.
    Publisher { writer: u32, transactional_id: Arc<str>, group: Arc<str> },
    /// A topic exists. `synced`: its replicas fsync a record before they acknowledge it. `dense`: every offset holds
    /// a record, so none is used by a transaction marker.
    Topic { topic: Arc<str>, synced: bool, removal: Removal, dense: bool },
    /// Retention must leave these records in the topic: the last `records` offsets of each partition, and every
    /// record younger than `age`. Retention may delete everything else.
    Keeps { topic: Arc<str>, records: Option<u64>, age: Option<Duration> },
    /// An administrator was told that the topic now keeps its records for the longer time `age`. `None`: forever.
    RetentionExtended { topic: Arc<str>, age: Option<Duration> },
    /// An administrator was told that the topic is no longer compacted. It has kept tombstones for `tombstone_age`.
    CompactionStopped { topic: Arc<str>, tombstone_age: Duration },
    /// A pipeline copies each record of topic `from` to topic `to` exactly once. Its transactions also commit the
    /// offsets of `group`.
    Copies { group: Arc<str>, from: Arc<str>, to: Arc<str> },
    /// A writer handed a record to its producer. The numbers of a writer's records grow in the order in which it
    /// sends them.
    Sent {
        id: RecordId,
        topic: Arc<str>,
        checksum: u32,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<Arc<str>>,
        /// True if the record is a tombstone, which deletes its key.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        tombstone: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        transaction: Option<TransactionId>,
    },
    /// The producer reported that the record is written, on as many replicas as the writer's `acks` ask for.
    Acknowledged { id: RecordId, partition: PartitionName, offset: Offset },
    /// Like [`Self::Acknowledged`], but the producer does not know the offset. A stock client reports that after
    /// DUPLICATE_SEQUENCE_NUMBER, and librdkafka also when a later batch is acknowledged.
    AcknowledgedWithoutOffset { id: RecordId, partition: PartitionName },
    /// A stock client gave up another record, and therefore sent this one with a second sequence number. No broker can
    /// recognize such a duplicate.
    Renumbered { id: RecordId },
    /// A stock client that writes to `topic` has ended with an error that its application did not cause.
    Fatal { client: String, topic: Arc<str>, transactional: bool, why: String },
    /// The producer reported a failure, and that nothing was written.
    Rejected { id: RecordId, why: String },
    /// The producer reported a failure, and does not know whether the record was written.
    Unknown { id: RecordId, why: String },
    /// The coordinator accepted the `instance`-th producer with the transactional id `producer`. That fences the
    /// earlier instances.
    LetIn { producer: Arc<str>, instance: u32 },
    /// A producer began a transaction. `producer` and `instance` are those of [`Self::LetIn`].
    Began { transaction: TransactionId, producer: Arc<str>, instance: u32 },
    /// A producer learned that a record of its open transaction is in the log.
    Appended { transaction: TransactionId },
    /// A producer learned how a transaction ended. `asked`: when it asked for the end.
    Ended { transaction: TransactionId, reported: ReportedResult, asked: Duration, why: String },
    /// The reader has the isolation level `read_committed`. A reader without this event reads everything.
    ReadsCommitted { reader: u32 },
    /// A reader was given this record. `id` is `None` if the record carries no id.
    Read {
        reader: u32,
        partition: PartitionName,
        offset: Offset,
        id: Option<RecordId>,
        checksum: u32,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        timestamp_ms: Option<i64>,
    },
    /// A reader has read every record of `partition` from `from` (inclusive) to `to` (exclusive). `began`: a time
    /// before the reader asked for the log end offset.
    ReadWhole { reader: u32, partition: PartitionName, from: Offset, to: Offset, began: Duration },
    /// A reader continues at offset `to`. `None`: at an offset that the reader does not know, such as the group's
    /// committed offset.
    Sought { reader: u32, partition: PartitionName, to: Option<Offset> },
    /// A reader asked for `offset`, and was told that the log has only the offsets from `start` to `end` (exclusive).
    OutOfRange { reader: u32, partition: PartitionName, offset: Offset, start: Offset, end: Offset },
    /// A reader was given records from `offset` on, although it stated `leader_epoch` for the record before that
    /// offset, which has a later one.
    DivergenceMissed { partition: PartitionName, offset: Offset, leader_epoch: LeaderEpoch },
    /// A request failed. `what` says what was asked, and `why` is the error's text.
    Failed { what: String, why: String },
    /// A lookup by time returned `offset` as the first record with `timestamp_ms` or a later time. `None`: there is
    /// no such record. `asked`: when the lookup began.
    FoundByTime { partition: PartitionName, timestamp_ms: i64, offset: Option<Offset>, asked: Duration },
    /// A client asks to delete all records before the offset `before`.
    DeleteRecords { partition: PartitionName, before: Offset },
    /// A client was told that its delete-records is done. The partition begins at `start` from now on, whoever leads
    /// it.
    Deleted { partition: PartitionName, start: Offset },
    /// The partition's leader reported `offset` as its log start offset. `asked`: when it was asked.
    Starts { partition: PartitionName, offset: Offset, asked: Duration },
    /// A member of a group was assigned the partition. A member that is started again has a new number.
    Assigned { group: Arc<str>, member: u32, partition: PartitionName },
    /// The member gave the partition back, or learned that it has lost it.
    Released { group: Arc<str>, member: u32, partition: PartitionName },
    /// The member was killed or paused. From now on others may be assigned its partitions without its knowledge.
    MemberGone { member: u32 },
    /// A static member got FENCED_INSTANCE_ID, although no other process has its instance id.
    InstanceFenced { group: Arc<str>, member: u32 },
    /// The members of a group are told to stop, because they must have read everything by now.
    GroupStops(Subscription),
    /// The coordinator accepted a committed offset. `began`: when the member asked for the commit.
    Committed { group: Arc<str>, member: u32, partition: PartitionName, offset: Offset, began: Duration },
    /// The group's committed offset, as its coordinator reported it while no transaction could change it.
    GroupIsAt { group: Arc<str>, partition: PartitionName, offset: Offset },
    /// A stock consumer has moved its position by itself. `to_latest`: it has `auto.offset.reset=latest`.
    Reset { reader: u32, partition: PartitionName, from: Offset, to: Offset, to_latest: bool, cause: ResetCause },
    /// A stock member was assigned the partition in this generation, or in this member epoch (KIP-848).
    AssignedIn { group: Arc<str>, member: u32, partition: PartitionName, generation: i32 },
    /// A stock client begins to commit offsets, directly or in a transaction. `as_member`: it is a member of the group.
    /// Without a [`Self::CommitEnded`] the outcome is unknown.
    CommitSent { commit: CommitId, group: Arc<str>, as_member: bool, offsets: Vec<(PartitionName, Offset)> },
    /// The client has learned the outcome of its commit. `written`: when the coordinator had accepted the offsets;
    /// `None` if an earlier attempt may still arrive.
    CommitEnded { commit: CommitId, result: ReportedResult, written: Option<Duration> },
    /// OffsetFetch returned this committed offset, while no transaction could change it. `asked`: when it was sent.
    OffsetFetched { group: Arc<str>, partition: PartitionName, offset: Option<Offset>, asked: Duration },
    /// Something happened in the queue `group`.
    Queue { group: Arc<str>, what: Box<QueueEvent> },
    /// ACLs forbade this record: its user had no permission to write to the topic when it was sent, and all unfenced
    /// brokers knew that.
    Forbidden { id: RecordId },
    /// The cluster decided wrongly about a permission. `granted`: it carried out a request that the sender was not
    /// authorized for. Otherwise it rejected one that the sender was authorized for.
    WrongAccess { granted: bool, what: String },
    /// The controllers have committed a change of the partition. Changes that follow each other closely may appear as
    /// one.
    Decided { partition: PartitionName, roles: Box<ReplicaRoles> },
    /// A subscriber was told that its commit of `offset` has succeeded. After that, the coordinator reported `stored`.
    CommitConfirmed {
        group: Arc<str>,
        partition: PartitionName,
        offset: Offset,
        stored: Option<Offset>,
        began: Duration,
    },
    /// An administrator begins to delete the topic, or to deny access to it. Clients may get such errors from now on.
    TopicWithdrawn { topic: Arc<str> },
    /// The controllers have deleted the topic. Brokers may still serve it.
    TopicDeleted { topic: Arc<str> },
    /// No broker serves the oldest deleted topic of this name any more.
    TopicGone { topic: Arc<str> },
    /// The controllers have created the successor of a deleted topic. Events call both by the same name.
    TopicRecreated { topic: Arc<str> },
    /// A fault was injected, or ended.
    Fault { what: String },
    /// A client always has work, and must make progress during a [`Self::LastingFault`]. It needs `timeout` to notice a
    /// silent broker.
    Watched { client: String, activity: Activity, timeout: Duration },
    /// The cluster's only fault begins at `node`. `is_silent`: a broker neither responds nor closes its connections.
    LastingFault { node: String, is_silent: bool },
    /// The time in which clients had to make progress is over, and the fault is about to be repaired.
    LastingFaultEnds,
    /// The controllers have fenced this broker.
    Fenced { node: String },
    /// The metadata was restored from a backup. The next [`Self::Decided`] continue that one.
    MetadataRestored,
    /// Faults have destroyed the records from offset `from` on, on every replica that is eligible to lead. That excuses
    /// their loss, if they were sent up to now. `by_power_loss`: they were only in page caches.
    Destroyed { partition: PartitionName, from: Offset, by_power_loss: bool },
    /// The brokers' disks show that a guarantee is broken, whether or not a client has noticed it.
    WrongOnDisk { finding: DiskFinding, what: String },
    /// From now on, the wall clock of a broker or a controller is wrong, or right.
    NodeClock { node: String, is_wrong: bool },
    /// From now on, the wall clock is wrong, or right, by which writers stamp the records of topics with
    /// [`Event::Keeps`].
    WriterClock { is_wrong: bool },
    /// A fault begins or ends that can set the cluster's time back: a wrong clock, or late messages between nodes.
    ClusterTimeInDoubt,
    /// A new cluster has restored a partition from the bucket.
    Restored(Box<super::RestoredPartition>),
    /// All injected faults are over.
    Healed,
    /// A part of the cluster was seen to work.
    Works { signal: ProgressSignal },
}

impl Event {
    /// Builds the [`Self::Sent`] of a record without a key, outside of transactions.
    pub fn sent(id: RecordId, topic: &Arc<str>, checksum: u32) -> Self {
        Self::sent_in(None, id, topic, checksum)
    }

    /// Builds the [`Self::Sent`] of a record without a key, in `transaction` if there is one.
    pub fn sent_in(transaction: Option<TransactionId>, id: RecordId, topic: &Arc<str>, checksum: u32) -> Self {
        Self::Sent { id, topic: Arc::clone(topic), checksum, key: None, tombstone: false, transaction }
    }
}

/// Readers with this number or a higher one are members of groups. Each assignment makes a member a new reader,
/// because it may continue at another offset.
pub const FIRST_MEMBER_READER: u32 = 10_000;

/// The reader number of `member` after its `lives`-th assignment.
pub fn reader_of(member: u32, lives: u32) -> u32 {
    member * FIRST_MEMBER_READER + lives
}

/// The member that `reader` belongs to; `None` for a reader without a group.
pub fn member_of(reader: u32) -> Option<u32> {
    Some(reader / FIRST_MEMBER_READER).filter(|member| *member > 0)
}

/// An event, and when it happened. `at` counts from the start of the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timed {
    pub at: Duration,
    #[serde(flatten)]
    pub event: Event,
}
