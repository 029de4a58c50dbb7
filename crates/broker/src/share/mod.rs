//! Delivers the records of the partitions that this broker leads to share groups (KIP-932).
//!
//! The rules are in [`highwater_coordination::share`]. This module has the I/O around them:
//! - `session` and `fetch`: the requests of one member.
//! - `led`: a share-partition in memory, which requests and its task share.
//! - `acquire` and `batches`: read the log for a fetch, and cut the acquired records out of their batches.
//! - `task`: opens the state at the coordinator, saves it, runs its timers, and unloads it.
//! - `dead_letters`: writes dead letters.
//! - `calls`: the calls to other brokers.
//!
//! **Invariants**
//! - A share-partition belongs to one leader epoch, and to one owner token at the coordinator.
//! - An acknowledgement is confirmed only after its save is committed (Q2).
//! - A session that has ended or was replaced changes nothing.

mod acquire;
mod batches;
mod calls;
mod dead_letters;
mod fetch;
mod led;
mod request;
mod session;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use highwater_env::Entropy;
use highwater_limits::{FairSlots, LogLimiter, Slot};
use highwater_replica::partition::{PartitionError, partition_error};
use highwater_replica::{Clock, Partitions, Tasks};
use highwater_security::{Operation, ShareOwner};
use highwater_settings::Limits;
use highwater_transport::Budget;
use highwater_types::share::{Intervention, QueueCounters, QueueStatus, ShareStart};
use highwater_types::{
    BrokerId, ErrorCode, GroupId, MemberId, Offset, PartitionId, RequestError, TopicId, TopicPartition,
};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub use self::calls::NodeCalls;
use self::led::LedSharePartition;
pub use self::request::{
    AcknowledgeResults, AcquiredRecords, PartitionAcknowledgements, ShareFetch, ShareFetchFrom, ShareFetchReply,
};
use self::session::SessionState;
pub use self::session::{PendingAcknowledgements, ShareSession};
use crate::access::{AccessControl, Caller};
use crate::audit::{AdminChange, partition_name};
use crate::controller_link::ClusterLink;
use crate::quotas::QuotaMeter;
use crate::records::RecordRequests;

/// The time for which a request waits for the coordinator.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The most offsets in one redrive.
const REDRIVE_OFFSETS_MAX: usize = 1000;
/// The most groups and topics whose counters are kept after their share-partitions are unloaded.
const TOTALS_MAX: usize = 10_000;
/// The memory of a share-partition has room for so many sessions, on average.
const SESSIONS_PER_PARTITION: usize = 4;

/// The share sessions and share-partitions of one broker.
pub struct ShareRequests {
    records: Arc<RecordRequests>,
    quotas: Arc<QuotaMeter>,
    link: ClusterLink,
    clock: Clock,
    tasks: Tasks,
    entropy: Arc<dyn Entropy>,
    limits: Limits,
    sessions: Mutex<BTreeMap<(GroupId, MemberId), OpenSession>>,
    /// Shares `limits.share_sessions_max` among users.
    session_slots: FairSlots<ShareOwner>,
    /// Shares `limits.share_partitions_max` among users. A share-partition counts for the user who has loaded it.
    partition_slots: FairSlots<ShareOwner>,
    /// Has a slot for each partition of each session.
    session_partition_slots: FairSlots<ShareOwner>,
    /// Limits the calls that are in flight to each broker.
    call_permits: Mutex<BTreeMap<BrokerId, Arc<Semaphore>>>,
    led: Mutex<LedSharePartitions>,
    /// The number of records in all windows.
    window_records: AtomicUsize,
    /// The memory of all batches that share-partitions keep.
    cached_bytes: Arc<AtomicUsize>,
    /// Limits the reads of batches that are larger than an ordinary read.
    large_reads: Budget,
    /// Numbers sessions and fetches in the order of their arrival.
    arrivals: AtomicU64,
    warnings: LogLimiter,
}

struct OpenSession {
    state: Arc<SessionState>,
    slot: Slot<ShareOwner>,
}

#[derive(Default)]
struct LedSharePartitions {
    loaded: BTreeMap<(GroupId, TopicPartition), Arc<LedSharePartition>>,
    /// Has the same keys as `loaded`.
    slots: BTreeMap<(GroupId, TopicPartition), Slot<ShareOwner>>,
    /// The sums of the counters of those that were unloaded.
    totals: BTreeMap<(GroupId, TopicId), QueueCounters>,
}

impl ShareRequests {
    pub(crate) fn new(
        records: Arc<RecordRequests>,
        quotas: Arc<QuotaMeter>,
        link: ClusterLink,
        clock: Clock,
        tasks: Tasks,
        entropy: Arc<dyn Entropy>,
        limits: Limits,
    ) -> Arc<Self> {
        let peers = link.peers().clone();
        records
            .partitions
            .find_queue_starts_with(move |image, topics| calls::find_queue_starts(peers.clone(), image, topics));
        Arc::new(Self {
            records,
            quotas,
            link,
            clock,
            tasks,
            entropy,
            session_slots: FairSlots::new(limits.share_sessions_max),
            large_reads: Budget::new(limits.share_batch_bytes_max),
            partition_slots: FairSlots::new(limits.share_partitions_max),
            session_partition_slots: FairSlots::new(
                limits
                    .share_partitions_max
                    .saturating_mul(SESSIONS_PER_PARTITION)
                    .saturating_add(limits.share_sessions_max),
            ),
            call_permits: Mutex::default(),
            limits,
            sessions: Mutex::default(),
            led: Mutex::default(),
            window_records: AtomicUsize::new(0),
            cached_bytes: Arc::default(),
            arrivals: AtomicU64::new(0),
            warnings: LogLimiter::every(Duration::from_secs(10)),
        })
    }

    fn partitions(&self) -> &Partitions {
        &self.records.partitions
    }

    fn access(&self) -> &AccessControl {
        &self.records.access
    }

    fn partition_error(&self, error: &PartitionError) -> RequestError {
        partition_error(error, &self.partitions().image())
    }

    /// Returns the share-partition of the current leader epoch, and begins to load it if necessary. Fails if this
    /// broker does not lead the partition, or if the caller has its share of the share-partitions. `default_start`
    /// applies if the group has neither a start offset in the partition nor a config for it.
    fn find(
        self: &Arc<Self>,
        caller: &Caller,
        group: &GroupId,
        tp: TopicPartition,
        default_start: ShareStart,
    ) -> Result<Arc<LedSharePartition>, RequestError> {
        let partition = self.partitions().find(tp).map_err(|error| self.partition_error(&error))?;
        let epoch = partition.leader_positions().map_err(|error| self.partition_error(&error))?.leader_epoch;
        let key = (group.clone(), tp);
        let mut all = self.led.lock();
        if let Some(led) = all.loaded.get(&key).filter(|led| led.epoch >= epoch && !led.has_ended()) {
            return Ok(Arc::clone(led));
        }
        if !all.loaded.contains_key(&key) {
            let slot = self.partition_slots.try_acquire(caller.share_owner());
            all.slots.insert(key.clone(), slot.ok_or_else(|| self.too_many_share_partitions(group, tp))?);
        }
        let led = LedSharePartition::new(Arc::clone(self), group.clone(), partition, epoch, all.group_records(group));
        if let Some(replaced) = all.loaded.insert(key, Arc::clone(&led)) {
            all.add_to_totals(&replaced);
        }
        drop(all);
        self.tasks.spawn(task::run(Arc::clone(&led), default_start));
        Ok(led)
    }

    /// Returns an error after which clients try again. Kafka's protocol has no code for this limit.
    fn too_many_share_partitions(&self, group: &GroupId, tp: TopicPartition) -> RequestError {
        let max = self.limits.share_partitions_max;
        let why = format!(
            "this user has reached its share of the {max} partitions of queues in \
            limits.share_partitions_max"
        );
        if let Some(held_back) = self.warnings.admit() {
            tracing::warn!(%group, partition = %tp, held_back, "a queue gets no records of a partition, because {why}");
        }
        RequestError::new(ErrorCode::NotLeader, why)
    }

    fn loaded(&self, group: &GroupId, tp: TopicPartition) -> Option<Arc<LedSharePartition>> {
        self.led.lock().loaded.get(&(group.clone(), tp)).cloned()
    }

    /// Forgets a share-partition that has ended, unless a newer one has replaced it.
    fn unload(&self, led: &Arc<LedSharePartition>) {
        let key = (led.group.clone(), led.partition.tp());
        let mut all = self.led.lock();
        if all.loaded.get(&key).is_some_and(|current| Arc::ptr_eq(current, led)) {
            all.loaded.remove(&key);
            all.slots.remove(&key);
            all.add_to_totals(led);
        }
    }

    /// Delivers finished or dead records of a group again. Returns once that is durable, with the offsets at which the
    /// log has no record for the group. Fails with `Throttled` if the window has no room, and with `Conflict` while the
    /// dead letter of one of the records is being written. With `stops_at_missing`, only the offsets that are listed
    /// before the first missing one are delivered.
    pub async fn redrive(
        self: &Arc<Self>,
        caller: &Caller,
        group: GroupId,
        partition: TopicPartition,
        offsets: Vec<Offset>,
        stops_at_missing: bool,
    ) -> Result<Vec<Offset>, RequestError> {
        self.access().check_group(caller, Operation::Read, group.as_str())?;
        self.access().topics(caller, Operation::Read).check(partition.topic)?;
        if offsets.len() > REDRIVE_OFFSETS_MAX || offsets.iter().any(|offset| *offset < Offset::ZERO) {
            let why = format!("a redrive can have {REDRIVE_OFFSETS_MAX} offsets at most, and no negative one");
            return Err(RequestError::invalid(why));
        }
        let led = self.find(caller, &group, partition, ShareStart::Earliest)?;
        let details = format!("{} records of {}", offsets.len(), partition_name(&self.partitions().image(), partition));
        let change = AdminChange::begin(caller, "redrive", group.as_str())?.with_details(details);
        change.end(led.redrive(&offsets, stops_at_missing).await)
    }

    /// Returns the oldest dead records of a group from the offset `from` on, for a [`redrive`](Self::redrive).
    pub async fn dead_records(
        self: &Arc<Self>,
        caller: &Caller,
        group: &GroupId,
        partition: TopicPartition,
        from: Offset,
        records_max: usize,
    ) -> Result<Vec<Offset>, RequestError> {
        self.access().check_group(caller, Operation::Read, group.as_str())?;
        self.access().topics(caller, Operation::Read).check(partition.topic)?;
        let led = self.find(caller, group, partition, ShareStart::Earliest)?;
        led.dead_records(from, records_max.min(REDRIVE_OFFSETS_MAX)).await
    }

    /// Releases or rejects one unfinished record of a group, whichever worker holds it. Returns once that is durable.
    pub async fn intervene(
        self: &Arc<Self>,
        caller: &Caller,
        group: GroupId,
        partition: TopicPartition,
        offset: Offset,
        intervention: Intervention,
    ) -> Result<(), RequestError> {
        self.access().check_group(caller, Operation::Read, group.as_str())?;
        self.access().topics(caller, Operation::Read).check(partition.topic)?;
        let led = self.find(caller, &group, partition, ShareStart::Earliest)?;
        let action = match intervention {
            Intervention::Release => "release record",
            Intervention::Reject => "reject record",
        };
        let details = format!("offset {offset} of {}", partition_name(&self.partitions().image(), partition));
        let change = AdminChange::begin(caller, action, group.as_str())?.with_details(details);
        change.end(led.intervene(caller, offset, intervention).await)
    }

    /// Returns the number of records in all windows, and the memory of the batches that they keep.
    pub(crate) fn memory_use(&self) -> (usize, usize) {
        (self.window_records.load(Ordering::Relaxed), self.cached_bytes.load(Ordering::Relaxed))
    }

    /// Returns the number of share-partitions.
    pub(crate) fn partition_count(&self) -> usize {
        self.led.lock().loaded.len()
    }

    /// Returns the number of open sessions.
    pub fn session_count(&self) -> usize {
        self.sessions.lock().len()
    }

    /// Returns the events of each group and topic at this broker since it has started.
    pub fn totals(&self) -> BTreeMap<(GroupId, TopicId), QueueCounters> {
        let image = self.partitions().image();
        let mut all = self.led.lock();
        all.totals.retain(|(_, topic), _| image.topic(*topic).is_some());
        let mut totals = all.totals.clone();
        for ((group, tp), led) in &all.loaded {
            if let Some(counters) = led.counters() {
                *totals.entry((group.clone(), tp.topic)).or_default() += counters;
            }
        }
        totals
    }

    /// Returns the owner token and the status of a share-partition. `None`: it is not loaded.
    fn status(&self, group: &GroupId, tp: TopicPartition) -> Option<(u64, QueueStatus)> {
        self.loaded(group, tp)?.status()
    }
}

impl LedSharePartitions {
    /// Returns the counter of records that all share-partitions of a group have in common.
    fn group_records(&self, group: &GroupId) -> Arc<AtomicUsize> {
        let lowest = (group.clone(), TopicPartition::new(TopicId::NIL, PartitionId::new(0)));
        let first = self.loaded.range(lowest..).next().filter(|(_, led)| led.group == *group);
        first.map_or_else(Arc::default, |(_, led)| Arc::clone(&led.group_records))
    }

    fn add_to_totals(&mut self, led: &LedSharePartition) {
        let key = (led.group.clone(), led.partition.tp().topic);
        if let Some(counters) = led.counters()
            && (self.totals.len() < TOTALS_MAX || self.totals.contains_key(&key))
        {
            *self.totals.entry(key).or_default() += counters;
        }
    }
}
