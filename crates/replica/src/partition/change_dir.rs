//! Lets the log of a replica move to another data directory of this broker (KIP-113).
//!
//! The log is copied while it is in use. Only for the last step, it is taken out of the partition for a few
//! milliseconds. Requests that come meanwhile fail with an error after which clients try again. The replica keeps its
//! role. The controllers are told only if the disk takes longer than [`PAUSE_MAX`].

use std::sync::Arc;
use std::time::Duration;

use highwater_storage::{AppendError, CopySource, DataDir, Flusher, Log, LogCopy};
use highwater_types::Offset;
use tokio::sync::oneshot;

use super::{LogLocation, Partition};

/// Time after which a replica without its log counts as unusable, so that other replicas take over.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The response to [`Partition::take_log_to_move`].
pub(crate) enum TakeOutcome {
    /// The log and its high watermark. The caller calls [`Partition::end_move`] or [`Partition::fail_move`] afterwards.
    Taken(Box<Log>, Offset),
    /// The copy lacks so much that the last step would take long. Copy more, and ask again.
    CopyIsBehind,
    /// The log can't be moved now.
    Rejected,
}

impl Partition {
    /// Returns the current segments of the log, to copy them to another data directory. `None` if the log can't be
    /// moved now.
    pub(crate) fn copy_source(&self) -> Option<CopySource> {
        let mut state = self.lock();
        if !state.log.can_be_moved() {
            return None;
        }
        let log = state.log.open_mut()?;
        log.create_files().ok()?;
        Some(log.copy_source())
    }

    /// Takes the log out of the partition once no sync is running. The caller holds [`lock_files`](Self::lock_files).
    ///
    /// The wait for a sync can take long. So this compares `copy` with the log again. Example: the copy of a follower
    /// lacks 10 kB. While a sync runs, the follower truncates its log, and fetches 500 MB again.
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
            state.log.set_to_be_moved(false);
            if !state.log.can_be_moved() {
                // Requests to sync may have been rejected meanwhile.
                wakeups.request_flush();
                return Ok(TakeOutcome::Rejected);
            }
            if let Some(end) = state.log.end_of_sync() {
                // Under load, each sync is followed by the next one immediately.
                state.log.set_to_be_moved(true);
                return Err(end);
            }
            let high_watermark = state.high_watermark();
            let Some(log) = state.log.open_mut() else { return Ok(TakeOutcome::Rejected) };
            if !copy.update(&log.copy_source()).can_be_finished {
                wakeups.request_flush();
                return Ok(TakeOutcome::CopyIsBehind);
            }
            let taken = state.log.take_to_move(self.context.clock.now() + PAUSE_MAX);
            Ok(taken.map_or(TakeOutcome::Rejected, |log| TakeOutcome::Taken(log, high_watermark)))
        })
    }

    /// Notes that the log is in `dir` now. `None` for `flusher`: the broker stops.
    pub(crate) fn change_dir(self: &Arc<Self>, dir: Arc<DataDir>, flusher: Option<&Flusher>) {
        let flush = flusher.map(|flusher| flusher.handle(self));
        *self.place.write() = LogLocation { dir, flush };
    }

    /// Gives back the log that was closed and opened again, in the same data directory or in another one. The caller
    /// must then assign the partition its role again.
    pub(crate) fn end_move(&self, log: Box<Log>) {
        self.give_log_back(log);
        self.with_state(|state, wakeups| {
            state.log.end_move();
            let Some(log) = state.log.open_mut() else { return };
            // A log that was opened again has forgotten the leader's epoch, if that has no record yet.
            if let Some(leader) = state.role.leader() {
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

    /// Leaves the replica offline, because its log could not be opened again.
    pub(crate) fn fail_move(&self, why: &str) {
        self.with_state(|state, wakeups| {
            state.log.fail_move(why);
            wakeups.report_unusable();
        });
    }
}
