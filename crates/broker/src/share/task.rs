//! The task of a share-partition: loads it, saves its changes, runs its timers, and unloads it.

use std::sync::Arc;
use std::time::Duration;

use highwater_coordination::group::OpenSharePartition;
use highwater_coordination::share::{Save, SessionEnd, SharePartition};
use highwater_limits::Backoff;
use highwater_replica::partition::{ChangedPartitions, Partition, PartitionChange, PartitionError, Subscription};
use highwater_types::share::ShareStart;
use highwater_types::{ErrorCode, Offset, OffsetAt, RequestError, TimestampMs};
use tokio::time::{Instant, sleep, sleep_until};

use super::SAVE_TIMEOUT;
use super::batches::BatchCache;
use super::led::{LedSharePartition, Loaded, reloading};

const RETRY_FIRST: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_millis(100);
/// The time between two looks at the configs, the sessions and the unused batches.
const TICK: Duration = Duration::from_secs(1);
/// The time between two saves that only check whether the group was reset.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A session counts for the fair share until this time after its last fetch.
const ACTIVE_TIME: Duration = Duration::from_secs(30);
/// A share-partition is unloaded after this time without sessions, locks and changes.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// Unloads the share-partition when its task ends, also if that is because the broker stops.
struct UnloadOnDrop(Arc<LedSharePartition>);

impl Drop for UnloadOnDrop {
    fn drop(&mut self) {
        let led = &self.0;
        led.end(led.shares.partition_error(&PartitionError::ShuttingDown));
        led.shares.unload(led);
        led.discard();
    }
}

struct Subscribed<'a>(&'a Partition, Arc<Subscription>);

impl Drop for Subscribed<'_> {
    fn drop(&mut self) {
        self.0.unsubscribe(&self.1);
    }
}

/// Runs a share-partition until its leader epoch ends, the coordinator rejects it, or it is idle.
///
/// The futures of calls and look-ups are boxed, so that they take no memory while the share-partition only waits.
pub(super) fn run(led: Arc<LedSharePartition>, default_start: ShareStart) -> impl Future<Output = ()> {
    let guard = UnloadOnDrop(led);
    async move {
        let guard = guard;
        let led = &*guard.0;
        let loaded = tokio::select! {
            biased;
            error = led.follow_log() => Err(error),
            loaded = Box::pin(led.load(default_start)) => loaded,
        };
        match loaded {
            Ok(loaded) => led.set_loaded(loaded),
            Err(error) => return led.end(error),
        }
        tokio::select! {
            biased;
            error = led.save_changes() => led.end(error),
            () = led.serve_then_flush() => {}
        }
    }
}

impl LedSharePartition {
    /// Serves until the share-partition ends. Then gives the last changes time to be saved: the next leader may not
    /// have opened the state yet, and would otherwise deliver acknowledged records again.
    async fn serve_then_flush(&self) {
        self.end(tokio::select! {
            biased;
            error = self.follow_log() => error,
            error = self.run_timers() => error,
            never = self.release_departed() => match never {},
            never = self.write_dead_letters() => match never {},
        });
        if let Some(save) = self.update(|loaded| loaded.queue.save_of_changes()) {
            let _ = Box::pin(self.wait_until_saved(save, Instant::now() + SAVE_TIMEOUT)).await;
        }
    }

    /// Ends the locks that members have from an earlier leader, once they have left the group and have no session here.
    async fn release_departed(&self) -> ! {
        loop {
            sleep(TICK).await;
            let Some(holders) = self.update(|loaded| loaded.queue.inherited_holders()).filter(|all| !all.is_empty())
            else {
                std::future::pending::<!>().await
            };
            let Ok(members) = Box::pin(self.members_at_coordinator()).await else { continue };
            for departed in holders.into_iter().filter(|holder| !members.iter().any(|id| id == holder.as_str())) {
                let sessions = self.shares.sessions.lock();
                let now = self.now();
                if !sessions.contains_key(&(self.group.clone(), departed.clone())) {
                    self.update(|loaded| loaded.queue.end_session(&departed, SessionEnd::Lost, now));
                }
            }
        }
    }

    /// Lets waiting fetches know of new records. Returns when this broker does not lead in its epoch any more.
    async fn follow_log(&self) -> RequestError {
        let changes = ChangedPartitions::new();
        let wanted = [PartitionChange::POSITIONS, PartitionChange::ROLE];
        let subscribed = Subscribed(&self.partition, changes.subscription(self.partition.tp(), &wanted));
        self.partition.subscribe(Arc::clone(&subscribed.1));
        loop {
            changes.take_changes();
            // The change may be the end of a download from the bucket.
            if let Err(error) = self.serve(|loaded, _| loaded.retry_reads()) {
                return error;
            }
            changes.changed().await;
        }
    }

    /// Opens the state at the coordinator. Tries again while the coordinator is away and somebody may wait.
    async fn load(&self, default_start: ShareStart) -> Result<Loaded, RequestError> {
        let began = Instant::now();
        let mut pause = Backoff::with_half_jitter(RETRY_FIRST, RETRY_MAX);
        let mut start_offset = None;
        loop {
            match self.try_load(default_start, &mut start_offset).await {
                Ok(loaded) => return Ok(loaded),
                Err(error) if error.code == ErrorCode::GroupIdNotFound => return Err(error),
                Err(error) if error.code == ErrorCode::FencedLeaderEpoch => return Err(reloading(&error.message)),
                Err(_) if began.elapsed() >= IDLE_TIME && !self.has_waiters() => {
                    return Err(reloading("its coordinator was not available"));
                }
                Err(error) => self.warn_if_slow(began, &error),
            }
            sleep(pause.next(&*self.shares.entropy)).await;
        }
    }

    /// `start_offset` keeps the result of `share.auto.offset.reset` from the first attempt, so that a group with
    /// `latest` does not skip the records that arrive while its coordinator is away.
    async fn try_load(
        &self,
        default_start: ShareStart,
        start_offset: &mut Option<Offset>,
    ) -> Result<Loaded, RequestError> {
        let start_offset = match *start_offset {
            Some(offset) => offset,
            None => *start_offset.insert(
                Box::pin(self.find_start(default_start)).await.map_err(|error| self.shares.partition_error(&error))?,
            ),
        };
        // Each attempt has its own token, so that a delayed one can't make an earlier state the current one again.
        let token = self.shares.entropy.next_u64();
        let open = OpenSharePartition {
            partition: self.partition.tp(),
            leader_epoch: self.epoch,
            is_epoch_confirmed: false,
            token,
            start_offset,
            log_start: self.positions()?.log_start,
        };
        let (stored, is_coordinator_full) = self.open_at_coordinator(open).await?;
        let log_end = self.positions()?.log_end;
        let common_end = stored.common_end(|epoch| {
            let found = self.partition.epoch_end(self.epoch, epoch);
            found.map(|found| found.map_or((epoch, log_end), |found| (found.epoch, found.end)))
        });
        let common_end = common_end.map_err(|error| self.shares.partition_error(&error))?;
        let epochs =
            self.partition.epochs_as_leader(self.epoch).map_err(|error| self.shares.partition_error(&error))?;
        if common_end < stored.end {
            tracing::warn!(
                group = %self.group,
                partition = %self.partition.tp(),
                stored_end = %stored.end,
                continues_at = %common_end,
                "a queue's position is beyond this leader's log, after an unclean election or a reset; moving it back"
            );
        }
        let queue = SharePartition::load(stored, common_end, self.epoch, epochs, self.config(), self.now());
        let batches = BatchCache::new(Arc::clone(&self.shares.cached_bytes), self.shares.limits.share_batch_bytes_max);
        Ok(Loaded::new(queue, token, batches, is_coordinator_full))
    }

    /// Returns the offset at which the group begins if it has no state yet.
    async fn find_start(&self, default_start: ShareStart) -> Result<Offset, PartitionError> {
        let config = self.config();
        let find = |at| self.partition.find_offset(self.epoch, at, config.isolation);
        let at = match config.start.unwrap_or(default_start) {
            ShareStart::Earliest => OffsetAt::Earliest,
            ShareStart::Latest => OffsetAt::Latest,
            ShareStart::ByDuration(age) => {
                let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
                OffsetAt::Timestamp(TimestampMs::new(self.now().wall.get().saturating_sub(age_ms).max(0)))
            }
        };
        // The end comes first, so that a record that arrives between the two look-ups is not skipped.
        let end = if matches!(at, OffsetAt::Timestamp(_)) { find(OffsetAt::Latest).await?.offset } else { None };
        find(at).await?.offset.or(end).ok_or(PartitionError::OffsetNotAvailable)
    }

    /// Sends one save after the other. Returns when the coordinator rejects one.
    async fn save_changes(&self) -> RequestError {
        loop {
            let Some((token, save)) = self.update(|loaded| Some((loaded.token, loaded.queue.begin_save()?))).flatten()
            else {
                self.save_needed.notified().await;
                continue;
            };
            match Box::pin(self.save_until_decided(token, save)).await {
                Ok(is_full) => self.update(|loaded| {
                    loaded.is_coordinator_full = is_full;
                    loaded.queue.on_save_committed();
                }),
                Err(error) => return reloading(&error.message),
            };
        }
    }

    /// Repeats a save until it is committed or rejected. Returns whether the coordinator's memory is full.
    async fn save_until_decided(&self, token: u64, save: Save) -> Result<bool, RequestError> {
        let began = Instant::now();
        let change = save.change.map(|change| change.encode());
        let mut pause = Backoff::with_half_jitter(RETRY_FIRST, RETRY_MAX);
        loop {
            match self.save_at_coordinator(token, save.sequence, change.clone()).await {
                Err(error) if matches!(error.code, ErrorCode::FencedLeaderEpoch | ErrorCode::GroupIdNotFound) => {
                    return Err(error);
                }
                Err(error) => self.warn_if_slow(began, &error),
                Ok(is_full) => return Ok(is_full),
            }
            sleep(pause.next(&*self.shares.entropy)).await;
        }
    }

    fn warn_if_slow(&self, began: Instant, error: &RequestError) {
        if began.elapsed() >= SAVE_TIMEOUT
            && let Some(held_back) = self.shares.warnings.admit()
        {
            tracing::warn!(
                group = %self.group,
                partition = %self.partition.tp(),
                error = error.message,
                held_back,
                "a queue can't load or store its state, so acknowledgements fail; retrying"
            );
        }
    }

    /// Expires locks and ends delays on time. Returns when the share-partition is idle or has ended.
    async fn run_timers(&self) -> RequestError {
        let clock = &self.shares.clock;
        let mut tick_at = clock.now() + TICK;
        let mut check_at = clock.now() + CHECK_INTERVAL;
        let mut used_at = clock.now();
        loop {
            let has_waiters = self.has_waiters();
            let next = self.serve(|loaded, now| {
                if tick_at <= now.elapsed {
                    tick_at = now.elapsed + TICK;
                    loaded.tick(now.elapsed);
                    if has_waiters || loaded.active_sessions > 0 || !loaded.queue.is_idle() {
                        used_at = now.elapsed;
                    }
                    if check_at <= now.elapsed && used_at == now.elapsed {
                        check_at = now.elapsed + CHECK_INTERVAL;
                        loaded.queue.request_save();
                    }
                }
                loaded.timer_at = loaded.queue.next_timer(now).map_or(tick_at, |at| at.min(tick_at));
                loaded.timer_at
            });
            let next = match next {
                Ok(Some(next)) if clock.now() < used_at + IDLE_TIME => next,
                Ok(_) => return reloading("it was idle"),
                Err(error) => return error,
            };
            tokio::select! {
                biased;
                () = self.timer_changed.notified() => {}
                () = sleep_until(clock.instant(next)) => {}
            }
        }
    }
}

impl Loaded {
    fn tick(&mut self, now: Duration) {
        self.retry_reads();
        self.batches.drop_unused(now);
        for session in self.sessions.values_mut() {
            self.active_sessions -= usize::from(session.fetched_at.take_if(|at| *at + ACTIVE_TIME < now).is_some());
        }
    }
}
