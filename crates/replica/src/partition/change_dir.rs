//! Lets the log of a replica move to another data dir of this broker (KIP-113).
//!
//! The log is copied while it is in use. Only for the last step, it is taken out of the partition for a few
//! milliseconds. Requests that come meanwhile fail with an error after which clients try again. The replica keeps its
//! role. The controllers are told only if the disk takes longer than [`PAUSE_MAX`].

use std::sync::Arc;
use std::time::Duration;

use highwater_storage::{AppendError, CopySource, DataDir, Flusher, Log, LogCopy};
use highwater_types::{LeaderEpoch, Offset};
use tokio::sync::oneshot;

use super::{LockedState, LogPlace, Partition, Role, Storage};

/// Time after which a replica without its log counts as unusable, so that other replicas take over.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(5);

/// A log that is out of its partition, because it changes its data dir.
pub(super) struct MovingLog {
    /// Time until which nobody hears that the log can't be used.
    until: Duration,
    /// The latest leader epoch in the log. `None` if the log is empty.
    pub(super) latest_epoch: Option<LeaderEpoch>,
}

/// The answer to [`Partition::take_log_to_move`].
pub(crate) enum TakeOutcome {
    /// The log and its high watermark. The caller calls [`Partition::end_move`] or [`Partition::fail_move`] afterwards.
    Taken(Box<Log>, Offset),
    /// The copy lacks so much that the last step would take long. Copy more, and ask again.
    CopyIsBehind,
    /// The log can't be moved now.
    Refused,
}

impl LockedState {
    /// Returns whether the log can be moved: it is open, and nothing is wrong with it.
    fn can_be_moved(&self) -> bool {
        let is_sound =
            |log: &Log| log.damage().is_none() && !log.is_failed() && log.config().status.offline_reason().is_none();
        matches!(&self.storage, Storage::Open(log) if is_sound(log))
    }

    /// Returns whether the log is out of the partition for a short time only.
    pub(super) fn is_moving(&self, partition: &Partition) -> bool {
        self.moving.as_ref().is_some_and(|moving| partition.context.clock.now() < moving.until)
    }
}

impl Partition {
    /// Returns the present segments of the log, to copy them to another data dir. `None` if the log can't be moved now.
    pub(crate) fn copy_source(&self) -> Option<CopySource> {
        let mut state = self.lock();
        if !state.can_be_moved() {
            return None;
        }
        state.log_mut().ok().map(Log::copy_source)
    }

    /// Takes the log out of the partition once no sync is running. The caller holds [`lock_files`](Self::lock_files).
    ///
    /// The wait for a sync can take long. So this compares `copy` with the log again. Example: the copy of a follower
    /// lacks 10 kB. While a sync runs, the follower truncates its log, and fetches 500 MB anew.
    pub(crate) async fn take_log_to_move(&self, copy: &mut LogCopy) -> TakeOutcome {
        loop {
            match self.try_take_log(copy) {
                Ok(taken) => return taken,
                Err(sync_ended) => _ = sync_ended.await,
            }
        }
    }

    fn try_take_log(&self, copy: &mut LogCopy) -> Result<TakeOutcome, oneshot::Receiver<()>> {
        self.with_state(|state, wakeups| {
            state.is_to_be_moved = false;
            if !state.can_be_moved() {
                // Requests to sync may have been refused meanwhile.
                wakeups.request_flush();
                return Ok(TakeOutcome::Refused);
            }
            if state.log().is_ok_and(Log::is_syncing) {
                // Under load, each sync is followed by the next one at once.
                state.is_to_be_moved = true;
                let (ended, end) = oneshot::channel();
                state.sync_end_waiters.push(ended);
                return Err(end);
            }
            let high_watermark = state.high_watermark();
            let Storage::Open(log) = &mut state.storage else { return Ok(TakeOutcome::Refused) };
            if !copy.update(&log.copy_source()).can_be_finished {
                wakeups.request_flush();
                return Ok(TakeOutcome::CopyIsBehind);
            }
            let until = self.context.clock.now() + PAUSE_MAX;
            state.moving = Some(MovingLog { until, latest_epoch: log.epochs().latest() });
            let moving = Storage::Unusable("the log is being moved to another data dir; try again".into());
            match std::mem::replace(&mut state.storage, moving) {
                Storage::Open(log) => Ok(TakeOutcome::Taken(log, high_watermark)),
                _ => Ok(TakeOutcome::Refused),
            }
        })
    }

    /// Notes that the log is in `dir` now. `None` for `flusher`: the broker stops.
    pub(crate) fn change_dir(self: &Arc<Self>, dir: Arc<DataDir>, flusher: Option<&Flusher>) {
        let flush = flusher.map(|flusher| flusher.handle(self));
        *self.place.write() = LogPlace { dir, flush };
    }

    /// Gives back the log that was closed and opened again, in the same data dir or in another one. The caller must then
    /// assign the partition its role again.
    pub(crate) fn end_move(&self, log: Box<Log>) {
        self.give_log_back(log);
        self.with_state(|state, wakeups| {
            state.moving = None;
            let Storage::Open(log) = &mut state.storage else { return };
            // A log that was opened again has forgotten the leader's epoch, if that has no record yet.
            if let Role::Leader(leader) = &state.role {
                match log.begin_epoch(leader.leader_epoch()) {
                    // On a full disk, the first append writes down the epoch.
                    Ok(()) | Err(AppendError::DiskFull) => {}
                    Err(_) => wakeups.report_unusable(),
                }
            }
            // Closing the log has synced everything.
            let durable = log.durable_offset();
            state.on_durable(self, durable, wakeups);
        });
    }

    /// Leaves the replica out of service, because its log could not be opened again.
    pub(crate) fn fail_move(&self, why: &str) {
        self.with_state(|state, wakeups| {
            if let Some(moving) = &mut state.moving {
                moving.until = Duration::ZERO;
            }
            if matches!(state.storage, Storage::Unusable(_)) {
                state.storage = Storage::Unusable(why.into());
            }
            wakeups.report_unusable();
        });
    }
}
