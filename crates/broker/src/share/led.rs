//! A share-partition whose partition this broker leads.
//!
//! Requests and the share-partition's task change its state through [`LedSharePartition::update`], which then wakes
//! whoever has something to do. So no change needs to know who waits for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use highwater_coordination::Now;
use highwater_coordination::share::{LockId, SaveNumber, SharePartition, WindowUsage};
use highwater_replica::partition::{LeaderPositions, Partition};
use highwater_types::share::{QueueCounters, QueueStatus, ShareConfig};
use highwater_types::{ErrorCode, GroupId, LeaderEpoch, Offset, Outcome, RequestError, TimestampMs};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use super::batches::BatchCache;
use super::session::SessionState;
use super::{SAVE_TIMEOUT, ShareRequests};
use crate::access::Caller;

/// The state of one group in one partition, for one leader epoch.
pub(super) struct LedSharePartition {
    pub shares: Arc<ShareRequests>,
    pub group: GroupId,
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    /// The number of records in all windows of the group at this broker.
    pub group_records: Arc<AtomicUsize>,
    state: Mutex<State>,
    progress: watch::Sender<Progress>,
    /// Lets one fetch at a time read the log, so that a batch is decompressed once.
    pub read_turn: tokio::sync::Mutex<()>,
    pub save_needed: Notify,
    pub timer_changed: Notify,
    pub dead_letters_due: Notify,
}

#[derive(Default)]
struct State {
    /// `None`: the coordinator has not responded yet.
    loaded: Option<Loaded>,
    /// The error for all further requests. Changes that were made before may still be saved.
    ended: Option<RequestError>,
    /// The fetches that wait, in the order of their arrival.
    waiters: BTreeMap<u64, Waiter>,
}

struct Waiter {
    wake: Arc<Notify>,
    /// The fetch can acquire nothing before this save is committed.
    after: SaveNumber,
}

/// The part of the state that requests wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Loading,
    /// The last save that is committed.
    Saved(SaveNumber),
    /// No further save will be committed. `None`: the state was never loaded.
    Over(Option<SaveNumber>),
}

/// The state once the coordinator has made this leader its owner.
pub(super) struct Loaded {
    pub queue: SharePartition,
    pub token: u64,
    pub batches: BatchCache,
    pub high_watermark: Offset,
    /// The log has nothing for the group from this offset on, until the high watermark moves or a second has passed.
    /// It is below the high watermark behind an open transaction, or behind corrupt records.
    pub readable_end: Offset,
    /// The sessions that have fetched, by their number.
    pub sessions: BTreeMap<u64, FetchingSession>,
    /// The number of those that have fetched lately, among which the records are shared.
    pub active_sessions: usize,
    pub is_coordinator_full: bool,
    pub dead_letter_error: Option<String>,
    /// The clients with quotas whose requests have caused the dead letters that are yet to be written.
    pub dead_letter_causes: BTreeMap<Offset, Arc<Caller>>,
    /// The time (as `Now::elapsed`) at which the task runs the timers next.
    pub timer_at: Duration,
    /// This window's part of [`ShareRequests::window_records`].
    counted_records: usize,
    has_memory: bool,
}

pub(super) struct FetchingSession {
    pub state: Arc<SessionState>,
    /// The id of the last fetch that got records here, and their lock.
    pub last_delivery: Option<(u64, LockId)>,
    /// The session gets records once this save has shown that the group was not reset meanwhile.
    pub served_after: SaveNumber,
    /// The time (as `Now::elapsed`) of its last fetch. `None`: it does not count as active.
    pub fetched_at: Option<Duration>,
}

impl Loaded {
    pub fn new(queue: SharePartition, token: u64, batches: BatchCache, is_coordinator_full: bool) -> Self {
        Self {
            queue,
            token,
            batches,
            high_watermark: Offset::ZERO,
            readable_end: Offset::ZERO,
            sessions: BTreeMap::new(),
            active_sessions: 0,
            is_coordinator_full,
            dead_letter_error: None,
            dead_letter_causes: BTreeMap::new(),
            timer_at: Duration::ZERO,
            counted_records: 0,
            has_memory: true,
        }
    }

    /// Returns the number of records to read ahead now.
    pub fn records_wanted(&self) -> usize {
        if self.queue.end() < self.readable_end { self.queue.records_wanted(self.has_memory) } else { 0 }
    }

    /// Returns whether a fetch would acquire a record, or read further.
    fn has_work_for_fetch(&self) -> bool {
        self.queue.first_ready().is_some_and(|offset| offset < self.readable_end) || self.records_wanted() > 0
    }

    /// Brings the state up to date with the log, the configs and the time.
    fn refresh(&mut self, positions: LeaderPositions, config: ShareConfig, now: Now) {
        if positions.high_watermark > self.high_watermark || config.isolation != self.queue.config().isolation {
            self.high_watermark = self.high_watermark.max(positions.high_watermark);
            self.readable_end = self.high_watermark;
        }
        self.batches.set_isolation(config.isolation);
        self.queue.set_config(config);
        self.queue.on_time(now);
        self.queue.drop_below(positions.log_start);
        for member in self.queue.take_late_members() {
            let sessions = self.sessions.values().filter(|session| session.state.member == member);
            sessions.for_each(|session| session.state.fetch_limit.lock().on_lock_expired());
        }
    }

    /// Lets fetches try again to read the records that could not be read.
    pub const fn retry_reads(&mut self) {
        self.readable_end = self.high_watermark;
        self.queue.set_readable_from(Offset::ZERO);
    }
}

impl LedSharePartition {
    pub fn new(
        shares: Arc<ShareRequests>,
        group: GroupId,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        group_records: Arc<AtomicUsize>,
    ) -> Arc<Self> {
        Arc::new(Self {
            shares,
            group,
            partition,
            epoch,
            group_records,
            state: Mutex::default(),
            progress: watch::Sender::new(Progress::Loading),
            read_turn: tokio::sync::Mutex::default(),
            save_needed: Notify::new(),
            timer_changed: Notify::new(),
            dead_letters_due: Notify::new(),
        })
    }

    /// Returns the time. Due times go by the cluster's clock, so one wrong clock neither shortens nor prolongs a delay.
    /// Without that clock, nothing becomes due.
    pub fn now(&self) -> Now {
        let clock = &self.shares.clock;
        match clock.cluster_time().now_ms() {
            Some(now_ms) => Now::new(clock.now(), TimestampMs::new(now_ms)),
            None => Now::new(clock.now(), clock.timestamp()).with_earliest(clock.expiry_time()),
        }
    }

    /// Returns the time by which the cluster's clock is behind this broker's, because heartbeats take time. A
    /// difference of more than a second means that this broker's clock is wrong.
    fn clock_lag(&self, now: Now) -> Duration {
        let lag_ms = self.shares.clock.timestamp().get().saturating_sub(now.wall.get());
        Duration::from_millis(lag_ms.clamp(0, 1000).unsigned_abs())
    }

    /// Returns the group's configs, as they apply to this partition.
    pub fn config(&self) -> ShareConfig {
        let image = self.shares.partitions().image();
        let mut config = image.share_config(&self.group);
        // A record of the dead-letter topic itself is not written there again.
        let topic = image.topic(self.partition.tp().topic);
        config.dead_letter_topic.take_if(|name| topic.is_some_and(|topic| topic.name == *name));
        config
    }

    /// Fails if this broker does not lead in [`epoch`](Self::epoch) any more.
    pub fn positions(&self) -> Result<LeaderPositions, RequestError> {
        match self.partition.leader_positions() {
            Ok(positions) if positions.leader_epoch == self.epoch => Ok(positions),
            Ok(_) => Err(reloading("the partition has entered another leader epoch")),
            Err(error) => Err(self.shares.partition_error(&error)),
        }
    }

    pub fn set_loaded(&self, loaded: Loaded) {
        let mut state = self.state.lock();
        state.loaded = Some(loaded);
        self.progress.send_replace(Progress::Saved(SaveNumber::NONE));
        // Each of them has to begin its session.
        std::mem::take(&mut state.waiters).into_values().for_each(|waiter| waiter.wake.notify_one());
    }

    /// Changes the state, also after [`end`](Self::end). Returns `None` if it is not loaded.
    pub fn update<T>(&self, change: impl FnOnce(&mut Loaded) -> T) -> Option<T> {
        let now = self.now();
        let mut state = self.state.lock();
        let result = state.loaded.as_mut().map(change);
        self.after_change(&mut state, now);
        result
    }

    /// Does the same as [`update`](Self::update) for a request: fails if this leader has ended, and first applies what
    /// has happened to the log, the configs and the time.
    pub fn serve<T>(&self, change: impl FnOnce(&mut Loaded, Now) -> T) -> Result<Option<T>, RequestError> {
        let positions = self.positions()?;
        let now = self.now();
        let mut state = self.state.lock();
        // Read under the lock, so that an older config never replaces a newer one.
        let config = self.config();
        if let Some(error) = &state.ended {
            return Err(error.clone());
        }
        let result = state.loaded.as_mut().map(|loaded| {
            loaded.queue.set_clock_lag(self.clock_lag(now));
            let deleted = loaded.queue.counters().deleted;
            loaded.refresh(positions, config, now);
            self.warn_of_deletion(loaded.queue.counters().deleted - deleted, positions.log_start);
            change(loaded, now)
        });
        self.after_change(&mut state, now);
        Ok(result)
    }

    fn warn_of_deletion(&self, records: u64, log_start: Offset) {
        if records > 0
            && let Some(held_back) = self.shares.warnings.admit()
        {
            tracing::warn!(
                group = %self.group, partition = %self.partition.tp(), records, %log_start, held_back,
                "records were deleted before a queue had finished them; check retention.bytes and \
                 retention.queue.wait.max.ms of the topic"
            );
        }
    }

    fn after_change(&self, state: &mut State, now: Now) {
        let Some(loaded) = &mut state.loaded else { return };
        let before = loaded.counted_records;
        let records = loaded.queue.memory_in_records();
        let count = |sum: &AtomicUsize| sum.fetch_add(records.wrapping_sub(before), Relaxed) + records - before;
        let usage = WindowUsage { of_group: count(&self.group_records), total: count(&self.shares.window_records) };
        loaded.counted_records = records;
        let is_full = usage.is_full(self.shares.limits.share_state_bytes_max);
        loaded.has_memory = !loaded.is_coordinator_full && !is_full;
        loaded.queue.set_memory_full(is_full);
        if loaded.queue.needs_save() {
            self.save_needed.notify_one();
        }
        if loaded.queue.dead_letters().next().is_some() {
            self.dead_letters_due.notify_one();
        }
        if let Some(at) = loaded.queue.next_timer(now).filter(|at| *at < loaded.timer_at) {
            loaded.timer_at = at;
            self.timer_changed.notify_one();
        }
        let committed = loaded.queue.committed_save();
        self.progress.send_if_modified(|progress| {
            matches!(*progress, Progress::Saved(before) if before < committed) && {
                *progress = Progress::Saved(committed);
                true
            }
        });
        // One fetch is enough. Whatever it does then is a change, which wakes the next one.
        if loaded.has_work_for_fetch()
            && let Some((_, first)) = state.waiters.extract_if(.., |_, waiter| waiter.after <= committed).next()
        {
            first.wake.notify_one();
        }
    }

    /// Has `wake` notified when the fetch with the number `ticket` should try again.
    pub fn wait_for_records(&self, ticket: u64, session: u64, wake: &Arc<Notify>) {
        let now = self.now();
        let mut state = self.state.lock();
        let after = match &state.loaded {
            _ if state.ended.is_some() => return wake.notify_one(),
            None => SaveNumber::NONE,
            Some(loaded) => match loaded.sessions.get(&session) {
                Some(session) => session.served_after,
                None => return wake.notify_one(),
            },
        };
        state.waiters.insert(ticket, Waiter { wake: Arc::clone(wake), after });
        self.after_change(&mut state, now);
    }

    pub fn stop_waiting(&self, ticket: u64) {
        let now = self.now();
        let mut state = self.state.lock();
        if state.waiters.remove(&ticket).is_none() {
            // The fetch may have been woken for records that it leaves to the next one.
            self.after_change(&mut state, now);
        }
    }

    pub fn has_waiters(&self) -> bool {
        !self.state.lock().waiters.is_empty()
    }

    /// Rejects all further requests with `error`.
    pub fn end(&self, error: RequestError) {
        let mut state = self.state.lock();
        state.ended.get_or_insert(error);
        std::mem::take(&mut state.waiters).into_values().for_each(|waiter| waiter.wake.notify_one());
    }

    pub fn has_ended(&self) -> bool {
        self.state.lock().ended.is_some()
    }

    /// Drops the state after [`end`](Self::end), and fails the requests that wait for a save.
    pub fn discard(&self) {
        let loaded = self.state.lock().loaded.take();
        for sum in [&self.shares.window_records, &self.group_records] {
            sum.fetch_sub(loaded.as_ref().map_or(0, |loaded| loaded.counted_records), Relaxed);
        }
        self.progress.send_replace(Progress::Over(loaded.map(|loaded| loaded.queue.committed_save())));
    }

    /// Waits until the state is loaded. An error means that the request has had no effect.
    pub async fn wait_until_loaded(&self, deadline: Instant) -> Result<(), RequestError> {
        self.wait_until_saved(SaveNumber::NONE, deadline)
            .await
            .map_err(|error| RequestError { outcome: Outcome::NotApplied, ..error })
    }

    /// Waits until `save` is committed. After an error, it may still be.
    pub async fn wait_until_saved(&self, save: SaveNumber, deadline: Instant) -> Result<(), RequestError> {
        let mut progress = self.progress.subscribe();
        let is_decided = |progress: &Progress| match progress {
            Progress::Loading => false,
            Progress::Saved(committed) => *committed >= save,
            Progress::Over(_) => true,
        };
        let waited = timeout_at(deadline, async { progress.wait_for(is_decided).await.map(|progress| *progress) });
        match waited.await {
            Ok(Ok(Progress::Saved(committed) | Progress::Over(Some(committed)))) if committed >= save => Ok(()),
            Ok(_) => {
                let error = self.state.lock().ended.clone().unwrap_or_else(unloaded);
                Err(RequestError { outcome: Outcome::Unknown, ..error })
            }
            Err(_) => Err(RequestError::new(
                ErrorCode::RequestTimedOut,
                format!("the coordinator of queue {:?} did not respond within {SAVE_TIMEOUT:?}", self.group),
            )),
        }
    }

    pub fn counters(&self) -> Option<QueueCounters> {
        self.state.lock().loaded.as_ref().map(|loaded| loaded.queue.counters())
    }

    /// Returns the owner token and the status. `None`: the state is not loaded, or has ended.
    pub fn status(&self) -> Option<(u64, QueueStatus)> {
        let describe = |loaded: &mut Loaded, now: Now| {
            let status = loaded.queue.status(loaded.has_memory, now.wall);
            let dead_letter_error = loaded.dead_letter_error.clone().filter(|_| status.dead_letters_pending > 0);
            (loaded.token, QueueStatus { dead_letter_error, ..status })
        };
        self.serve(describe).ok().flatten()
    }
}

/// Returns the error by which a client learns that this broker has dropped the state of a share-partition. Clients
/// react as to a change of the leader.
pub(super) fn reloading(why: &str) -> RequestError {
    RequestError::new(ErrorCode::NotLeader, format!("this broker has to load the queue's state again, because {why}"))
}

pub(super) fn unloaded() -> RequestError {
    reloading("it was unloaded")
}
