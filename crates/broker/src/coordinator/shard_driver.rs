//! The driver of one coordinator shard, for one leader epoch of its partition.
//!
//! The driver loads the shard from the partition's log, and calls it for one request at a time. It appends the
//! records that the shard returns, and sends the responses once the records are committed. If an append fails, it
//! discards the shard, and loads a new one once the partition takes appends again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_coordination::{CoordinatorRecord, Creators, Effects, Now, ProducerIdentity, RequestId, Shard, Write};
use highwater_record::{Batch, BatchBuilder, BatchError, Compression};
use highwater_replica::partition::{
    ChangedPartitions, OwnAppend, Partition, PartitionChange, PartitionError, Subscription, TransactionEnd,
    TransactionGuard,
};
use highwater_security::ShareOwner;
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, PartitionId, Sequence};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::load::{LoadError, replay_log, to_end_marker};
use super::runtime::DriverContext;
use super::{CallError, CoordinatorAction, MarkerRejected};

/// The pause before the next attempt to load a shard, or to run timers whose records could not be appended.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Time of work on calls after which other tasks get a turn. One join of a large group can take as long.
pub(super) const TURN: Duration = Duration::from_millis(5);

/// The size from which the records of one call are split into several batches, where the shard allows it.
const BATCH_BYTES: usize = 1 << 20;

/// Tells callers whether a shard takes requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ShardPhase {
    Loading,
    Serving,
    /// The shard could not be loaded, for this reason. With only a part of its state, it must not respond.
    Rejecting(Arc<str>),
}

impl ShardPhase {
    /// Returns the error for a call in this phase. `None`: the shard takes calls.
    pub(super) fn rejection<E>(&self, partition: PartitionId) -> Option<CallError<E>> {
        match self {
            Self::Serving => None,
            Self::Loading => Some(CallError::Loading { partition }),
            Self::Rejecting(why) => Some(CallError::Unavailable { why: why.to_string() }),
        }
    }
}

type Response<T, E> = oneshot::Sender<Result<T, CallError<E>>>;

type Reply<S> = (RequestId, Result<<S as Shard>::Response, <S as Shard>::Error>);

/// A call in the queue of a shard's driver.
pub(super) enum QueuedCall<S: Shard> {
    /// A request for the shard. If `guard` is outdated when the request's turn comes, the request is rejected.
    /// `user` is the client who is charged for the id, if the request creates one.
    Request {
        request: S::Request,
        user: Option<ShareOwner>,
        guard: Option<TransactionGuard>,
        response: Response<S::Response, S::Error>,
    },
    /// A transaction marker for the shard's partition.
    Marker { end: TransactionEnd, response: Response<(), S::Error> },
}

impl<S: Shard> QueuedCall<S> {
    /// Responds with an error. The shard has not seen the call, so it has no effect.
    fn reject(self, error: CallError<S::Error>) {
        // Sending fails if the caller no longer waits.
        match self {
            Self::Request { response, .. } => _ = response.send(Err(error)),
            Self::Marker { response, .. } => _ = response.send(Err(error)),
        }
    }
}

/// The results of a call, which are held back until the high watermark reaches `until`.
struct HeldEffects<S: Shard> {
    until: Offset,
    replies: Vec<Reply<S>>,
    actions: Vec<S::Action>,
    /// The sender of a transaction marker, who waits until the marker is committed.
    marker: Option<Response<(), S::Error>>,
}

/// The shard must be discarded: the leader epoch has ended, the broker stops, or an append failed. After a failed
/// append, the shard's state may differ from the log.
struct MustDiscard;

/// Loads a shard again and again, and runs it, until `unload` is cancelled.
pub(super) struct ShardDriver<S: Shard> {
    context: Arc<DriverContext<S>>,
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    phase: watch::Sender<ShardPhase>,
    /// Cancelled when this broker no longer leads the partition in `epoch`, or stops.
    unload: CancellationToken,
    /// Notifies the driver when the partition's positions or its leader change.
    changes: Arc<ChangedPartitions>,
    subscription: Arc<Subscription>,
}

impl<S: Shard> ShardDriver<S> {
    pub(super) fn new(
        context: Arc<DriverContext<S>>,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        phase: watch::Sender<ShardPhase>,
        unload: CancellationToken,
    ) -> Self {
        let changes = ChangedPartitions::new();
        let subscription = changes.subscription(partition.tp(), &[PartitionChange::POSITIONS, PartitionChange::ROLE]);
        partition.subscribe(Arc::clone(&subscription));
        Self { context, partition, epoch, phase, unload, changes, subscription }
    }

    /// Runs the shard for the calls in a queue. Responds to every call, also while no shard is loaded.
    pub(super) async fn run(mut self, mut calls: mpsc::Receiver<QueuedCall<S>>) {
        while let Some(loaded) = self.reject_calls_until(&mut calls, self.load()).await {
            match loaded {
                Ok((shard, end)) => {
                    let tp = self.partition.tp();
                    tracing::info!(
                        partition = %tp,
                        epoch = %self.epoch,
                        %end,
                        "loaded a coordinator from its partition"
                    );
                    LoadedShard::new(&self, shard, end).serve(&mut calls).await;
                    self.wait_until_appendable(&mut calls).await;
                }
                Err(LoadError::Corrupt(error)) => {
                    tracing::error!(
                        partition = %self.partition.tp(),
                        offset = %error.offset,
                        %error,
                        "a coordinator can't be loaded: its partition has a record that can't be read"
                    );
                    let why = format!("partition {}: {error}", self.partition.tp());
                    self.phase.send_replace(ShardPhase::Rejecting(why.into()));
                    self.reject_calls_until(&mut calls, std::future::pending::<()>()).await;
                    return;
                }
                Err(LoadError::Partition(error)) => {
                    tracing::debug!(
                        partition = %self.partition.tp(),
                        epoch = %self.epoch,
                        %error,
                        "a coordinator can't be loaded now; trying again"
                    );
                    self.phase.send_replace(ShardPhase::Rejecting(error.to_string().into()));
                    self.reject_calls_until(&mut calls, tokio::time::sleep(RETRY_PAUSE)).await;
                    self.follow_reopened_partition();
                }
            }
        }
    }

    /// Pauses after a shard was discarded, and then waits until the partition takes appends or the driver has to end.
    ///
    /// A shard may write as soon as it is loaded, for example to forget a deleted topic. On a full disk or with too few
    /// in-sync replicas, each new shard would replay the whole log only to be discarded.
    async fn wait_until_appendable(&mut self, calls: &mut mpsc::Receiver<QueuedCall<S>>) {
        loop {
            if let Err(error) = self.partition.check_append_own(self.epoch) {
                self.phase.send_replace(ShardPhase::Rejecting(error.to_string().into()));
            }
            let Some(()) = self.reject_calls_until(calls, tokio::time::sleep(RETRY_PAUSE)).await else { return };
            self.follow_reopened_partition();
            if self.partition.check_append_own(self.epoch).is_ok() {
                self.phase.send_replace(ShardPhase::Loading);
                return;
            }
        }
    }

    /// Switches to the broker's current replica. When a log is opened again, for example after a lack of file
    /// descriptors, a new [`Partition`] replaces the unusable one within the same leader epoch.
    fn follow_reopened_partition(&mut self) {
        if let Ok(current) = self.context.partitions.find(self.partition.tp())
            && !Arc::ptr_eq(&current, &self.partition)
        {
            reach::mark(Mark::CoordinatorLogReopened);
            *self = Self::new(Arc::clone(&self.context), current, self.epoch, self.phase.clone(), self.unload.clone());
        }
    }

    /// Waits for `work`, and rejects all calls that arrive meanwhile. Returns `None` if the driver has to end before.
    ///
    /// Calls can arrive while no shard is loaded. Example: a caller finds the shard serving, and waits for room in the
    /// queue. The shard is discarded, which makes room. The call is then in a queue from which no shard may ever take
    /// it, because the log turns out to be corrupt.
    async fn reject_calls_until<T>(
        &self,
        calls: &mut mpsc::Receiver<QueuedCall<S>>,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                () = self.unload.cancelled() => return None,
                done = &mut work => return Some(done),
                Some(call) = calls.recv() => {
                    let partition = self.partition.tp().partition;
                    let rejection = self.phase.borrow().rejection(partition);
                    call.reject(rejection.unwrap_or(CallError::Loading { partition }));
                }
            }
        }
    }

    /// Creates a shard, replays the whole log on it, and waits until all of that is committed. Returns the shard and
    /// the end of the log.
    async fn load(&self) -> Result<(S, Offset), LoadError> {
        let mut shard = (self.context.make)();
        let end = replay_log(&mut shard, &self.partition, self.epoch, self.context.decompressed_bytes_max).await?;
        loop {
            self.changes.take_changes();
            if self.high_watermark()? >= end {
                return Ok((shard, end));
            }
            self.changes.changed().await;
        }
    }

    /// Returns the high watermark. Fails if this broker no longer leads the partition in the driver's leader epoch.
    fn high_watermark(&self) -> Result<Offset, PartitionError> {
        self.partition.check_leads(self.epoch)?;
        Ok(self.partition.leader_positions()?.high_watermark)
    }
}

impl<S: Shard> Drop for ShardDriver<S> {
    fn drop(&mut self) {
        self.partition.unsubscribe(&self.subscription);
    }
}

/// A loaded shard, with everything that its driver needs to run it.
struct LoadedShard<S: Shard> {
    context: Arc<DriverContext<S>>,
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    phase: watch::Sender<ShardPhase>,
    unload: CancellationToken,
    changes: Arc<ChangedPartitions>,
    shard: S,
    /// The end of the log. The shard has replayed all records below it.
    log_end: Offset,
    held: VecDeque<HeldEffects<S>>,
    /// The callers whose requests were passed to the shard and have no response yet.
    waiting: BTreeMap<RequestId, Response<S::Response, S::Error>>,
    next_request_id: u64,
    topics: watch::Receiver<highwater_coordination::Topics>,
    /// The time (as `Now::elapsed`) before which timers must not run, because records could not be appended.
    not_before: Option<Duration>,
    /// The cluster's topics have changed, and the shard has not been told.
    topics_pending: bool,
    /// This shard's part of [`DriverContext::bytes`].
    counted_bytes: usize,
    /// Cancelled when the shard is discarded. Its actions must then not be carried out any more.
    unloaded: CancellationToken,
}

impl<S: Shard> LoadedShard<S> {
    fn new(driver: &ShardDriver<S>, shard: S, log_end: Offset) -> Self {
        Self {
            context: Arc::clone(&driver.context),
            partition: Arc::clone(&driver.partition),
            epoch: driver.epoch,
            phase: driver.phase.clone(),
            unload: driver.unload.clone(),
            changes: Arc::clone(&driver.changes),
            shard,
            log_end,
            held: VecDeque::new(),
            waiting: BTreeMap::new(),
            next_request_id: 0,
            topics: driver.context.topics.subscribe(),
            not_before: None,
            topics_pending: false,
            counted_bytes: 0,
            unloaded: CancellationToken::new(),
        }
    }

    /// Runs the shard until it has to be discarded.
    async fn serve(mut self, calls: &mut mpsc::Receiver<QueuedCall<S>>) {
        let topics = self.topics.borrow_and_update().clone();
        if let Some(time) = self.partition.take_last_copied_at() {
            self.shard.set_last_foreign_write(time);
        }
        let effects = self.shard.loaded(self.now(), self.epoch, &topics);
        let mut step = self.apply_effects(effects);
        if step.is_ok() {
            self.phase.send_replace(ShardPhase::Serving);
        }
        let mut worked = Duration::ZERO;
        // Timers that are due wait for the calls that are queued by then. So no session expires whose heartbeat has
        // arrived, however busy the shard is.
        let mut calls_before_timers: Option<usize> = None;
        while step.and_then(|()| self.release_committed()).is_ok() {
            let bytes = self.shard.creators().map_or(0, |creators| creators.bytes());
            self.count_bytes(bytes);
            let timer = self.next_timer().filter(|_| calls_before_timers.is_none_or(|left| left == 0));
            let changes = Arc::clone(&self.changes);
            let unload = self.unload.clone();
            step = tokio::select! {
                biased;
                () = unload.cancelled() => Err(MustDiscard),
                // Responses whose records are committed are sent before more requests are taken.
                () = changes.changed() => { changes.take_changes(); Ok(()) }
                () = sleep_until(&self.context.clock, timer) => {
                    calls_before_timers = (calls_before_timers.is_none() && !calls.is_empty()).then(|| calls.len());
                    if calls_before_timers.is_some() { Ok(()) } else { self.run_timers() }
                }
                changed = self.topics.changed(), if !self.topics_pending => match changed {
                    Ok(()) => { self.topics_pending = true; self.follow_topics().map(drop) }
                    Err(_) => Err(MustDiscard),
                },
                call = calls.recv() => match call {
                    Some(call) => {
                        calls_before_timers = calls_before_timers.and_then(|left| left.checked_sub(1));
                        let began = Instant::now();
                        let handled = self.handle(call);
                        worked += began.elapsed();
                        handled
                    }
                    None => Err(MustDiscard),
                },
            };
            if worked >= TURN {
                worked = Duration::ZERO;
                tokio::task::yield_now().await;
            }
        }
        self.count_bytes(0);
        self.discard(calls);
    }

    fn count_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.counted_bytes, bytes);
        if before != bytes {
            self.context.bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    fn now(&self) -> Now {
        // Committed offsets and transactional ids are stamped with the later time, and expire by the earlier one.
        let times = self.context.clock.wall_times();
        Now::new(self.context.clock.now(), times.arrival).with_earliest(times.expiry)
    }

    /// Returns the time (as `Now::elapsed`) at which [`Self::run_timers`] is due.
    fn next_timer(&self) -> Option<Duration> {
        let due = if self.topics_pending { Some(Duration::ZERO) } else { self.shard.next_timer() };
        due.map(|due| due.max(self.not_before.unwrap_or_default()))
    }

    /// Tells the shard about changed topics, and lets it handle the timers that are due.
    fn run_timers(&mut self) -> Result<(), MustDiscard> {
        let now = self.now();
        if self.follow_topics()? && self.shard.next_timer().is_some_and(|due| due <= now.elapsed) {
            let effects = self.shard.on_time(now);
            self.apply_effects(effects)?;
        }
        Ok(())
    }

    /// Tells the shard about changed topics. Returns `false` if it can't decide anything now.
    fn follow_topics(&mut self) -> Result<bool, MustDiscard> {
        let now = self.now();
        if self.partition.check_append_own(self.epoch).is_err() {
            // The shard must not decide anything while its records can't be appended. If the leader epoch has ended,
            // `release_committed` notices it next.
            self.not_before = Some(now.elapsed + RETRY_PAUSE);
            return Ok(false);
        }
        self.not_before = None;
        if std::mem::take(&mut self.topics_pending) {
            let topics = self.topics.borrow_and_update().clone();
            let effects = self.shard.on_topics(now, &topics);
            self.apply_effects(effects)?;
        }
        Ok(true)
    }

    fn handle(&mut self, call: QueuedCall<S>) -> Result<(), MustDiscard> {
        match call {
            QueuedCall::Request { request, user, guard, response } => {
                if !S::is_served_without_appends(&request)
                    && let Err(error) = self.partition.check_append_own(self.epoch)
                {
                    return self.reject_call(response, &error);
                }
                // T33: this driver appends the transaction markers as well. So the transaction can't end between this
                // check and the append.
                if guard.is_some_and(|guard| guard.is_outdated()) {
                    let _ = response.send(Err(CallError::Outdated));
                    return Ok(());
                }
                if let Some(growth) = self.shard.growth(&request)
                    && let Some(creators) = self.shard.creators()
                    && let Err(limit) = creators.admit(user.as_ref(), &growth)
                {
                    let _ = response.send(Err(CallError::Limit(limit)));
                    return Ok(());
                }
                let request_id = RequestId(self.next_request_id);
                self.next_request_id += 1;
                self.waiting.insert(request_id, response);
                let effects = self.shard.handle(self.now(), request_id, request);
                self.apply_effects(effects)
            }
            QueuedCall::Marker { end, response } => self.append_marker(&end, response),
        }
    }

    /// Appends a transaction marker, unless the log has it already, and replays it on the shard.
    fn append_marker(&mut self, end: &TransactionEnd, response: Response<(), S::Error>) -> Result<(), MustDiscard> {
        if let Err(error) = self.partition.check_append_own(self.epoch) {
            return self.reject_call(response, &error);
        }
        let appended = match self.partition.append_own_marker(end, self.epoch) {
            Err(
                error @ (PartitionError::Producer(_)
                | PartitionError::NoSuchTransaction { .. }
                | PartitionError::FencedLeaderEpoch { .. }
                | PartitionError::UnknownLeaderEpoch { .. }),
            ) => {
                let rejected = MarkerRejected { code: error.code(), why: error.to_string() };
                let _ = response.send(Err(rejected.into()));
                return Ok(());
            }
            appended => appended.transpose().map(|appended| self.on_append_result(appended)),
        };
        // If the log had the marker already, its offset is not known. It is committed at the latest when the whole
        // log is.
        self.respond_to_marker_once_committed(response);
        if let Some(base_offset) = appended {
            self.shard.replay_marker(base_offset?, to_end_marker(end.producer, end.marker));
        }
        Ok(())
    }

    /// Responds to the sender of a marker once the whole log is committed.
    fn respond_to_marker_once_committed(&mut self, response: Response<(), S::Error>) {
        let held =
            HeldEffects { until: self.log_end, replies: Vec::new(), actions: Vec::new(), marker: Some(response) };
        self.held.push_back(held);
    }

    /// Rejects a call, because no record can be appended now. The shard does not see the call. Fails if the leader
    /// epoch has ended.
    fn reject_call<T>(&self, response: Response<T, S::Error>, error: &PartitionError) -> Result<(), MustDiscard> {
        let is_over = self.partition.check_leads(self.epoch).is_err();
        let rejection = if is_over {
            CallError::NotCoordinator { partition: self.partition_id(), leader: self.current_leader() }
        } else {
            CallError::Unavailable { why: error.to_string() }
        };
        let _ = response.send(Err(rejection));
        if is_over { Err(MustDiscard) } else { Ok(()) }
    }

    /// Appends and replays the records of a call, and holds its responses and actions back. They wait until everything
    /// that the shard has replayed so far is committed.
    fn apply_effects(&mut self, effects: Effects<S::Response, S::Error, S::Action>) -> Result<(), MustDiscard> {
        let Effects { write, replies, actions } = effects;
        let written =
            write.filter(|write| !write.records.is_empty()).map_or(Ok(()), |write| self.append_and_replay(&write));
        if written.is_ok() && !(replies.is_empty() && actions.is_empty()) {
            self.held.push_back(HeldEffects { until: self.log_end, replies, actions, marker: None });
        }
        written?;
        while let Some(write) = self.shard.creators().and_then(Creators::take_unsaved) {
            self.append_and_replay(&write)?;
        }
        Ok(())
    }

    fn append_and_replay(&mut self, write: &Write) -> Result<(), MustDiscard> {
        for records in write.batches::<S>(BATCH_BYTES) {
            let base_offset = self.append(self.build_batch(write.transaction_of, records))?;
            for (index, record) in (0..).zip(records) {
                if let Err(error) = self.shard.replay(base_offset.plus(index), write.transaction_of, record) {
                    tracing::error!(
                        partition = %self.partition.tp(),
                        %error,
                        "a coordinator can't read a record that it has just written; discarding its state"
                    );
                    return Err(MustDiscard);
                }
            }
        }
        Ok(())
    }

    fn build_batch(
        &self,
        transaction_of: Option<ProducerIdentity>,
        records: &[CoordinatorRecord],
    ) -> Result<Batch, BatchError> {
        let mut builder = BatchBuilder::new(Compression::None, None);
        if let Some(producer) = transaction_of {
            builder.set_producer(producer.id, producer.epoch, Sequence::NONE);
            builder.set_transactional(true);
        }
        let timestamp = self.context.clock.timestamp();
        for record in records {
            builder.append(timestamp, Some(&record.key), record.value.as_deref(), &[])?;
        }
        Batch::from_bytes(builder.build()?)
    }

    /// Appends a batch of the shard. Returns the offset of its first record.
    fn append(&mut self, batch: Result<Batch, BatchError>) -> Result<Offset, MustDiscard> {
        let appended =
            batch.map_err(PartitionError::from).and_then(|batch| self.partition.append_own(&batch, self.epoch));
        self.on_append_result(appended)
    }

    fn on_append_result(&mut self, appended: Result<OwnAppend, PartitionError>) -> Result<Offset, MustDiscard> {
        match appended {
            Ok(appended) => {
                self.log_end = appended.end_offset;
                Ok(appended.base_offset)
            }
            Err(error) => {
                tracing::warn!(
                    partition = %self.partition.tp(),
                    %error,
                    "a coordinator can't append to its partition; loading its state again"
                );
                Err(MustDiscard)
            }
        }
    }

    /// Sends the responses and actions whose records are committed. Fails if the leader epoch has ended.
    fn release_committed(&mut self) -> Result<(), MustDiscard> {
        // T38: a coordinator may respond only in the leader epoch in which it was loaded.
        let positions = self.partition.leader_positions().map_err(|_| MustDiscard)?;
        if positions.leader_epoch != self.epoch {
            return Err(MustDiscard);
        }
        while let Some(held) = self.held.pop_front_if(|held| held.until <= positions.high_watermark) {
            for (request_id, result) in held.replies {
                if let Some(response) = self.waiting.remove(&request_id) {
                    // Sending fails if the caller no longer waits.
                    let _ = response.send(result.map_err(CallError::Shard));
                }
            }
            for action in held.actions {
                let partition = self.partition_id();
                let unloaded = self.unloaded.clone();
                // Sending fails only while the broker stops.
                let _ = self.context.actions.send(CoordinatorAction { partition, unloaded, action });
            }
            if let Some(response) = held.marker {
                let _ = response.send(Ok(()));
            }
        }
        Ok(())
    }

    fn partition_id(&self) -> PartitionId {
        self.partition.tp().partition
    }

    /// Returns the broker that coordinates instead of this one, and its leader epoch, if the metadata has them.
    fn current_leader(&self) -> Option<(highwater_types::BrokerId, LeaderEpoch)> {
        let image = self.context.partitions.image();
        let state = image.partition(self.partition.tp())?;
        state
            .leader()
            .filter(|leader| *leader != self.context.partitions.me())
            .map(|leader| (leader, state.leader_epoch))
    }

    /// Discards the shard. Responds to everybody who waits, and cancels the actions that were given out.
    fn discard(self, calls: &mut mpsc::Receiver<QueuedCall<S>>) {
        self.phase.send_if_modified(|phase| std::mem::replace(phase, ShardPhase::Loading) != ShardPhase::Loading);
        self.unloaded.cancel();
        let partition = self.partition_id();
        let leader = self.current_leader();
        let lost = || CallError::Lost { partition, leader };
        for response in self.waiting.into_values() {
            let _ = response.send(Err(lost()));
        }
        for response in self.held.into_iter().filter_map(|held| held.marker) {
            let _ = response.send(Err(lost()));
        }
        while let Ok(call) = calls.try_recv() {
            call.reject(CallError::NotCoordinator { partition, leader });
        }
    }
}

/// Waits until the clock shows `due`. `None`: waits forever.
async fn sleep_until(clock: &highwater_replica::Clock, due: Option<Duration>) {
    match due {
        Some(due) => tokio::time::sleep_until(clock.instant(due)).await,
        None => std::future::pending().await,
    }
}
