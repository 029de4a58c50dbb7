//! A [`Partition`] is this broker's replica of a partition: its log, its role (leader or follower), and the requests
//! that wait for it.
//!
//! All state is behind one mutex, and no call blocks for longer than a write to the page cache. Fsyncs and reads from
//! files are returned as jobs, which the caller runs without the lock. The crate `highwater-replication-core` decides;
//! its decisions are carried out before the lock is released. Tasks are woken after the lock is released
//! (`DeferredWakeups`).
//!
//! **Invariants**
//! - A log takes appends only in the leader epoch of the newest metadata. All checks come before the append.
//! - A produce request that waits for its acknowledgement gets exactly one response. The response is a success once the
//!   high watermark passes its records (with `acks=leader`: once they are on this disk). It is "outcome unknown" if
//!   the records are truncated, or if they are not known to be committed within the timeout in `outcomes` after this
//!   broker stopped leading.
//! - Consumers never read at or above the high watermark (T26).

mod acks;
mod append;
mod change_dir;
mod compact;
mod coordinate;
mod deferred_wakeups;
mod delays;
mod describe;
mod error;
mod fetch;
mod fetch_waiters;
mod files;
mod follow;
mod gauges;
mod idle;
mod invariants;
mod leader_append;
mod local_log;
mod marker;
mod mirror;
mod offsets;
mod outcomes;
mod producer_admission;
mod rejected_batches;
mod repair;
mod retention;
mod role;
mod role_state;
mod safety;
mod snapshot;
mod stall;
mod subscription;
mod sync;
mod tier;
mod times;
mod verifications;
mod waiting;

use parking_lot::{Mutex, RwLock};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use highwater_metadata::TopicMirror;
use highwater_metrics::Counter;
use highwater_record::EpochHistory;
use highwater_replication_core::{Effects, Leader, LogOffsets, Proposal, ProposalOutcome};
use highwater_storage::{DataDir, FlushHandle, Flusher, Log};
use highwater_types::mutation::{self, Mutation};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerId, LeaderEpoch, Offset, TimestampMs, TopicConfig, TopicPartition};
use tokio::sync::{Notify, mpsc};

pub(crate) use acks::AckWaiter;
pub use acks::{Acks, PendingProduce, ProduceReply, ProduceResult, Produced};
pub use append::ToAppend;
pub(crate) use change_dir::{PAUSE_MAX, TakeOutcome};
pub(crate) use compact::CompactionPlan;
pub use coordinate::{LeaderPositions, OwnAppend};
pub use delays::{LaggingFollower, OldestTransaction};
pub use describe::ReplicaSize;
pub use error::{PartitionError, current_leader, partition_error};
pub use fetch::ReadBounds;
pub use fetch::{CaughtUp, FetchFrom, NearbyBrokers, PartitionRead};
pub use fetch_waiters::{FetchWaiter, FetchWatch};
pub use files::MISSING_FILE_PAUSE;
pub use follow::{AcknowledgedFetch, AppliedResponse, ReplicaRead};
pub use highwater_storage::ProducerDescription;
pub(crate) use local_log::FilesToCheck;
pub use marker::{EndedBy, TransactionEnd};
pub use mirror::{MirrorHandle, MirrorPosition};
pub use offsets::{FoundOffset, OFFSET_SEARCHES_PARALLEL_MAX, SearchDeadline};
pub(crate) use producer_admission::SharedAdmissions;
pub use repair::RepairHandle;
pub(crate) use repair::RepairPlan;
pub(crate) use retention::Expired;
pub(crate) use role::Assignment;
pub use snapshot::SnapshotReader;
pub use subscription::{ChangedPartitions, PartitionChange, Subscription};
pub(crate) use tier::{Activity, Preparation, TierHandle, TierTerm, TierView, UploadPlan};
pub use verifications::{InTransaction, TransactionGuard, Verification, Verifier};

use crate::clock::Clock;
use crate::metrics::{ReplicaMetrics, TopicCounters};
use crate::tiering::{TierProposals, Tiering};
use deferred_wakeups::DeferredWakeups;
use idle::IdleProducers;
use invariants::StateGuard;
use local_log::LocalLog;
use producer_admission::ProducerAdmission;
use rejected_batches::RejectedBatches;
use role_state::RoleState;
use verifications::Verifications;
use waiting::WaitingRequests;

/// An ISR proposal of one partition, for the controller. The controller's response goes to
/// [`Partition::on_proposal_result`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IsrProposal {
    pub partition: TopicPartition,
    pub proposal: Proposal,
}

/// Tells the fetchers that a partition has another leader to fetch from, or none.
#[derive(Clone)]
pub struct FollowChange {
    pub partition: Arc<Partition>,
    /// The leader to fetch from. `None`: stop fetching the partition.
    pub leader: Option<BrokerId>,
}

/// State and channels that all partitions of a broker share.
pub(crate) struct PartitionContext {
    pub me: BrokerId,
    pub clock: Clock,
    pub replica_lag_time_max: Duration,
    /// Memory, in bytes, for the newest batches of a log that this broker leads. All logs together take no more than
    /// this either.
    pub cache_bytes: usize,
    pub proposals: mpsc::UnboundedSender<IsrProposal>,
    pub following: mpsc::UnboundedSender<FollowChange>,
    /// `None`: the broker has no bucket.
    pub tiering: Option<Arc<Tiering>>,
    pub tier_proposals: TierProposals,
    /// Notified when a partition becomes unusable or usable again, so that the controllers are told.
    pub unusable: Notify,
    /// The broker is much slower than the others.
    pub is_slow: AtomicBool,
    pub producer_admissions: SharedAdmissions,
    /// The single permit for a search by time that has a large batch in memory.
    pub large_search: Arc<tokio::sync::Semaphore>,
    /// Asks transaction coordinators. Unset until this broker can reach other brokers.
    pub verifier: OnceLock<Arc<dyn Verifier>>,
    pub metrics: Arc<ReplicaMetrics>,
    /// Slow requests are traced, so the times of their steps are noted.
    pub is_traced: bool,
}

/// This broker's replica of a partition. See the [module](self).
pub struct Partition {
    tp: TopicPartition,
    context: Arc<PartitionContext>,
    /// May be locked while `state` is locked, but not the other way round.
    place: RwLock<LogLocation>,
    batch_bytes_max: AtomicU32,
    /// True for compacted topics: every record needs a key.
    keys_required: AtomicBool,
    accepts_dead_letters: AtomicBool,
    /// True for the cluster's own topics, which only coordinators write to.
    internal: AtomicBool,
    /// [`LockedState::is_idle`], as of the last release of the lock.
    is_idle: AtomicBool,
    counters: Arc<TopicCounters>,
    /// Bytes that clients have written to this replica and read from it.
    client_bytes: Counter,
    /// Held by work that changes the log's files without holding `state`.
    files: files::FilesLock,
    state: Mutex<LockedState>,
}

/// The data directory that has the log, and the handle of the flusher there. `None`: the log is not open.
struct LogLocation {
    dir: Arc<DataDir>,
    flush: Option<FlushHandle>,
}

/// The state behind a partition's lock. Each part keeps its fields to itself.
struct LockedState {
    role: RoleState,
    waiting: WaitingRequests,
    log: LocalLog,
    config: Arc<TopicConfig>,
    /// The metadata was restored from an older copy, and the topic may have been tiered after that copy was made.
    may_have_lost_tier: bool,
    /// First records of transactions, until the transaction's coordinator has confirmed that the partition takes part.
    awaiting_verification: Verifications<ToAppend>,
    written_markers: marker::WrittenMarkers,
    rejected_batches: RejectedBatches,
    producer_admission: ProducerAdmission,
    idle_producers: IdleProducers,
    /// `None`: the topic is not tiered.
    tier: Option<Box<tier::ReplicaTier>>,
    snapshot: snapshot::SnapshotState,
    /// `None`: the topic has never been mirrored.
    mirror: Option<Arc<TopicMirror>>,
}

impl Partition {
    /// Creates a partition with an open log and no role.
    pub(crate) fn new(
        tp: TopicPartition,
        context: Arc<PartitionContext>,
        log: Log,
        dir: Arc<DataDir>,
        flusher: &Flusher,
    ) -> Arc<Self> {
        let this = Arc::new(Self::with_log(tp, context, dir, LocalLog::new(log)));
        let handle = flusher.handle(&this);
        // Recovery may have found records that were never synced. They count as durable only after this sync.
        handle.request();
        this.place.write().flush = Some(handle);
        this
    }

    /// Creates a partition whose log could not be opened. It rejects every request with the reason `why`.
    pub(crate) fn unusable(
        tp: TopicPartition,
        context: Arc<PartitionContext>,
        dir: Arc<DataDir>,
        why: &str,
    ) -> Arc<Self> {
        Arc::new(Self::with_log(tp, context, dir, LocalLog::unusable(why)))
    }

    fn with_log(tp: TopicPartition, context: Arc<PartitionContext>, dir: Arc<DataDir>, log: LocalLog) -> Self {
        let config = Arc::new(TopicConfig::default());
        let counters = context.metrics.topics.counters_of(tp.topic);
        Self {
            tp,
            context,
            place: RwLock::new(LogLocation { dir, flush: None }),
            batch_bytes_max: AtomicU32::new(config.max_message_bytes),
            keys_required: AtomicBool::new(false),
            accepts_dead_letters: AtomicBool::new(false),
            internal: AtomicBool::new(false),
            is_idle: AtomicBool::new(false),
            counters,
            client_bytes: Counter::new(),
            files: files::FilesLock::default(),
            state: Mutex::new(LockedState {
                role: RoleState::default(),
                waiting: WaitingRequests::default(),
                log,
                config,
                may_have_lost_tier: false,
                awaiting_verification: Verifications::default(),
                written_markers: marker::WrittenMarkers::default(),
                rejected_batches: RejectedBatches::default(),
                producer_admission: ProducerAdmission::default(),
                idle_producers: IdleProducers::default(),
                tier: None,
                snapshot: snapshot::SnapshotState::default(),
                mirror: None,
            }),
        }
    }

    pub fn tp(&self) -> TopicPartition {
        self.tp
    }
    /// Counts records that were sent to a consumer.
    pub fn count_sent(&self, records: &[Bytes]) {
        self.counters.sent(records);
        self.client_bytes.add(records.iter().map(|piece| piece.len() as u64).sum());
    }
    /// Returns the bytes that clients have written and read, if this broker leads the partition.
    pub fn led_client_bytes(&self) -> Option<u64> {
        self.is_leader().then(|| self.client_bytes.get())
    }
    /// Returns the data directory that has the log. It can change while nobody holds [`lock_files`](Self::lock_files).
    pub fn dir(&self) -> Arc<DataDir> {
        Arc::clone(&self.place.read().dir)
    }
    /// Returns whether only coordinators write to this partition.
    pub fn is_internal(&self) -> bool {
        self.internal.load(Ordering::Relaxed)
    }
    /// Returns whether every record needs a key, because the topic is compacted.
    pub fn keys_required(&self) -> bool {
        self.keys_required.load(Ordering::Relaxed)
    }
    /// Returns whether the topic is for the dead letters of queues.
    pub fn accepts_dead_letters(&self) -> bool {
        self.accepts_dead_letters.load(Ordering::Relaxed)
    }
    /// Returns the size of the largest batch that a producer may send, in bytes.
    pub fn batch_bytes_max(&self) -> usize {
        self.batch_bytes_max.load(Ordering::Relaxed) as usize
    }

    fn lock(&self) -> StateGuard<'_> {
        StateGuard::lock(self)
    }

    /// Runs `work` and the [safety checks](safety) under the lock. Wakes the collected tasks after its release.
    fn with_state<T>(&self, work: impl FnOnce(&mut LockedState, &mut DeferredWakeups) -> T) -> T {
        let mut wakeups = DeferredWakeups::default();
        let mut state = self.lock();
        let result = work(&mut state, &mut wakeups);
        state.halt_if_unsafe(self, &mut wakeups);
        drop(state);
        wakeups.run(self);
        result
    }

    /// Returns the latest leader epoch in the log. `None` if the log is empty, or could not be opened.
    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.lock().log.latest_epoch()
    }

    fn request_flush(&self) {
        if let Some(flush) = &self.place.read().flush {
            flush.request();
        }
    }

    /// Reports changes of this partition to `subscription`, until it is unsubscribed.
    pub fn subscribe(&self, subscription: Arc<Subscription>) {
        self.lock().waiting.subscribe(subscription);
    }

    pub fn unsubscribe(&self, subscription: &Arc<Subscription>) {
        self.lock().waiting.unsubscribe(subscription);
    }

    /// Returns the earliest and the latest timestamp that producers may give their records now.
    pub fn timestamps_allowed(&self) -> (TimestampMs, TimestampMs) {
        self.lock().config.timestamps_allowed(self.context.clock.time_range())
    }

    /// Fails as [`Partition::append`] does if this broker does not lead the partition in the leader epoch `asked`.
    pub fn check_leads(&self, asked: LeaderEpoch) -> Result<(), PartitionError> {
        self.lock().as_leader(self.context.me, asked).map(|_| ())
    }

    /// Takes the controller's response to an ISR proposal, or the fact that there was none.
    pub fn on_proposal_result(&self, proposal: &Proposal, outcome: ProposalOutcome) {
        self.with_state(|state, wakeups| {
            let now = self.context.clock.now();
            if let Some(leader) = state.role.leader_mut()
                && leader.leader_epoch() == proposal.leader_epoch
            {
                let effects = leader.on_proposal_result(proposal.partition_epoch, outcome, now);
                state.apply_effects(self, effects, wakeups);
            }
        });
    }

    /// Lets the replica act on the time that has passed. Leaders remove lagging followers from the ISR. Requests that
    /// have waited for too long since this broker stopped leading get their responses. A deferred sync is retried.
    pub fn tick(&self) {
        self.with_state(|state, wakeups| {
            let now = self.context.clock.now();
            state.fail_late_waiters(now, wakeups);
            if state.log.open().is_some_and(Log::has_deferred_sync) {
                reach::mark(Mark::DeferredSyncRetried);
                wakeups.request_flush();
            }
            if let Some(leader) = state.role.leader_mut() {
                let effects = leader.tick(now);
                state.apply_effects(self, effects, wakeups);
            }
        });
    }

    /// Returns whether the frequent background tasks have nothing to do here. Takes no lock.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_idle.load(Ordering::Relaxed)
    }

    /// Returns whether this broker leads the partition.
    pub fn is_leader(&self) -> bool {
        self.lock().role.leader().is_some()
    }
}

impl LockedState {
    /// Returns whether nothing is due before the state changes again: [`Partition::tick`] would do nothing, no written
    /// file waits to be checked, and the replica is usable if its data directory is.
    fn is_idle(&self) -> bool {
        self.log.is_idle()
            && self.waiting.outcome_deadline().is_none()
            && self.role.leader().is_none_or(Leader::is_steady)
    }

    /// Returns the leader's state and its log. Fails if this broker does not lead the partition in the leader epoch
    /// `asked`. With [`LeaderEpoch::NONE`] any epoch will do.
    fn as_leader(&mut self, me: BrokerId, asked: LeaderEpoch) -> Result<(&mut Leader, &mut Log), PartitionError> {
        let Some(current) = self.role.leader().map(Leader::leader_epoch) else {
            return Err(self.not_leader_error(me, asked));
        };
        if asked != LeaderEpoch::NONE && asked != current {
            return Err(if asked < current {
                PartitionError::FencedLeaderEpoch { asked, current, leader: Some(me) }
            } else {
                PartitionError::UnknownLeaderEpoch { asked, current }
            });
        }
        Ok((self.role.leader_mut().ok_or(PartitionError::ShuttingDown)?, self.log.get_mut()?))
    }

    /// Returns the error for a request that only the leader in epoch `asked` can serve, sent to a replica that does
    /// not lead.
    fn not_leader_error(&self, me: BrokerId, asked: LeaderEpoch) -> PartitionError {
        let Some(view) = self.role.view() else {
            return PartitionError::NotLeader { leader: None, leader_epoch: LeaderEpoch::NONE };
        };
        let current = view.leader_epoch;
        if asked > current {
            return PartitionError::UnknownLeaderEpoch { asked, current };
        }
        match view.leader {
            None => PartitionError::NoLeader { leader_epoch: current },
            Some(_) if self.is_leading_postponed() || self.snapshot.is_loading() => PartitionError::LeaderAwaitsBucket,
            Some(leader) if leader == me => self.log.error(),
            leader => PartitionError::NotLeader { leader, leader_epoch: current },
        }
    }

    /// Returns the high watermark as far as this replica knows it. The leader's may be higher.
    fn high_watermark(&self) -> Offset {
        self.role.high_watermark().or_else(|| self.log.open().map(Log::checkpointed_hw)).unwrap_or(Offset::ZERO)
    }

    /// Carries out what the leader's state machine decided: sends an ISR proposal, and completes the requests that a
    /// higher high watermark allows.
    fn apply_effects(&mut self, partition: &Partition, effects: Effects, wakeups: &mut DeferredWakeups) {
        if self.halt_if_unsafe(partition, wakeups) {
            return;
        }
        let Effects { high_watermark, propose_isr } = effects;
        if let Some(proposal) = propose_isr {
            let proposal = IsrProposal { partition: partition.tp, proposal };
            // Sending fails only while the broker stops.
            let _ = partition.context.proposals.send(proposal);
        }
        if let Some(high_watermark) = high_watermark {
            partition.counters.committed.add(self.role.count_committed(high_watermark));
            if let Some(log) = self.log.open_mut() {
                log.note_high_watermark(high_watermark);
            }
            self.waiting.on_committed(high_watermark, self.role.leader().is_some_and(Leader::has_min_isr), wakeups);
            self.waiting.notify(PartitionChange::POSITIONS, wakeups);
        }
    }
}

fn log_offsets(log: &Log) -> LogOffsets {
    LogOffsets::new(log.start_offset(), log.end_offset(), log.durable_offset())
}

/// Compares a reader's position with this log. Returns `None` if all that the reader has read is in this log as well.
/// Otherwise returns the last leader epoch that both can have in common, and where it ends here (T2).
///
/// Example: this log has epoch 3 up to offset 50 and epoch 5 from there on. A reader that has read up to offset 60 in
/// epoch 3 has read records that were truncated since: it gets (epoch 3, end 50).
fn divergence_of_reader(
    epochs: &EpochHistory,
    log_end: Offset,
    asked: LeaderEpoch,
    offset: Offset,
) -> Option<highwater_replication_core::EpochEnd> {
    let (epoch, end) = if mutation::is_on(Mutation::FollowerEpochsForConsumers) {
        epochs.end_of(asked, log_end)?
    } else {
        epochs.end_for_consumer(asked, log_end)?
    };
    (epoch < asked || end < offset).then_some(highwater_replication_core::EpochEnd { epoch, end })
}
