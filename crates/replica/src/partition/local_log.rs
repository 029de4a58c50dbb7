//! The log of a replica on this broker's disk, with the state of the work on its files: syncs, checkpoints, checks for
//! missing files, and moves between data directories.

use std::sync::Arc;
use std::time::Duration;

use highwater_storage::{Log, LogFiles, SyncJob};
use highwater_types::invariant::Violation;
use highwater_types::{LeaderEpoch, Offset};
use tokio::sync::oneshot;

use super::error::PartitionError;

/// See the [module](self).
#[derive(Default)]
pub(super) struct LocalLog {
    storage: Storage,
    /// Minute of the last checkpoint, counted from the broker's start. `None` before the first one.
    last_checkpoint_minute: Option<u64>,
    /// Callers that wait for the end of the running sync.
    sync_end_waiters: Vec<oneshot::Sender<()>>,
    /// Log end offset at the last check that the log's files still exist. `None` before the first check.
    files_checked_at: Option<Offset>,
    /// A reader has found a file missing since the last check of the files.
    file_was_missing: bool,
    /// The log is about to move to another data directory, so no sync may begin.
    is_to_be_moved: bool,
    /// Set while the log is out of the partition, because it changes its data directory, and after that has failed.
    moving: Option<MovingLog>,
    /// A corrupt offset for which a peer's batch was not identical to the lost one.
    unrepairable_at: Option<Offset>,
    /// A read error has kept the log from being opened.
    pub(super) is_unreadable: bool,
    /// The safety check that has failed. The log is not used again in this process.
    violation: Option<Violation>,
    /// The log after a violation. It is only flushed, which completes its files and unpins the journal.
    halted: Option<Box<Log>>,
}

#[derive(Default)]
enum Storage {
    Open(Box<Log>),
    /// The log can't be used, for the given reason.
    Unusable(Arc<str>),
    /// The partition was deleted, or the broker stops.
    #[default]
    Closed,
}

/// A log that is out of its partition, because it changes its data directory.
struct MovingLog {
    /// Time until which nobody hears that the log can't be used.
    until: Duration,
    /// The latest leader epoch in the log. `None` if the log is empty.
    latest_epoch: Option<LeaderEpoch>,
}

/// Log files whose presence on the disk is to be checked.
pub(crate) enum FilesToCheck {
    /// Some files are known to be missing.
    Lost,
    Look(LogFiles),
}

impl LocalLog {
    pub fn new(log: Log) -> Self {
        Self { storage: Storage::Open(Box::new(log)), ..Self::default() }
    }

    /// Stands for a log that could not be opened.
    pub fn unusable(why: &str) -> Self {
        Self { storage: Storage::Unusable(why.into()), ..Self::default() }
    }

    /// Returns the log, if it is open.
    pub fn open(&self) -> Option<&Log> {
        if let Storage::Open(log) = &self.storage { Some(log) } else { None }
    }

    pub fn open_mut(&mut self) -> Option<&mut Log> {
        if let Storage::Open(log) = &mut self.storage { Some(log) } else { None }
    }

    /// Returns the log, or the error for a request that needs it.
    pub fn get(&self) -> Result<&Log, PartitionError> {
        self.open().ok_or_else(|| self.error())
    }

    pub fn get_mut(&mut self) -> Result<&mut Log, PartitionError> {
        match &mut self.storage {
            Storage::Open(log) => Ok(log),
            Storage::Unusable(why) => Err(PartitionError::Unusable(why.clone())),
            Storage::Closed => Err(PartitionError::ShuttingDown),
        }
    }

    /// Returns the error for a request that this replica should serve, and can't.
    pub fn error(&self) -> PartitionError {
        match &self.storage {
            Storage::Unusable(why) => PartitionError::Unusable(why.clone()),
            Storage::Open(_) | Storage::Closed => PartitionError::ShuttingDown,
        }
    }

    /// Returns why the log is not open. `None` also if it was closed, or if a move has taken it for a short time.
    pub fn unopened_because(&self, now: Duration) -> Option<Arc<str>> {
        let Storage::Unusable(why) = &self.storage else { return None };
        self.moving.as_ref().is_none_or(|moving| now >= moving.until).then(|| why.clone())
    }

    /// Returns the latest leader epoch in the log. `None` if the log is empty, or could not be opened.
    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.open().map_or_else(|| self.moving.as_ref()?.latest_epoch, |log| log.epochs().latest())
    }

    /// Returns the log, if it is open or [halted](Self::halt).
    pub fn syncable(&mut self) -> Option<&mut Log> {
        if let Storage::Open(log) = &mut self.storage { Some(log) } else { self.halted.as_deref_mut() }
    }

    /// Takes the open log out for good. The next sync creates its files, if it has only a placeholder.
    pub fn halt(&mut self, violation: Violation) {
        self.halted = self.take(violation.to_string().into());
        self.violation = Some(violation);
        if let Some(log) = &mut self.halted {
            log.request_flush();
        }
    }

    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Calls `begin`, unless the log must not begin a sync now.
    pub fn begin_sync(&mut self, begin: fn(&mut Log) -> Option<SyncJob>) -> Option<SyncJob> {
        if self.is_to_be_moved { None } else { begin(self.syncable()?) }
    }

    /// Returns a receiver that resolves when the running sync has ended. `None` if no sync is running.
    pub fn end_of_sync(&mut self) -> Option<oneshot::Receiver<()>> {
        self.open().filter(|log| log.is_syncing())?;
        Some(self.end_of_next_sync())
    }

    /// Returns a receiver that resolves when a sync ends: the running one, or else the next one.
    pub fn end_of_next_sync(&mut self) -> oneshot::Receiver<()> {
        let (ended, end) = oneshot::channel();
        self.sync_end_waiters.push(ended);
        end
    }

    pub fn on_sync_ended(&mut self) {
        self.sync_end_waiters.drain(..).for_each(|waits| _ = waits.send(()));
    }

    /// Notes a checkpoint in `minute`. Returns whether a new minute has begun since the previous one.
    pub fn note_checkpoint(&mut self, minute: u64) -> bool {
        self.last_checkpoint_minute.replace(minute).is_some_and(|last| last != minute)
    }

    /// Returns the files to check. All files, if it is this partition's turn, or if a reader has found one missing.
    /// Otherwise only the file that is written to, and only if records were written since the last call.
    pub fn files_to_check(&mut self, is_its_turn: bool) -> Option<FilesToCheck> {
        let Storage::Open(log) = &self.storage else { return None };
        if log.lost_files().is_some() {
            return Some(FilesToCheck::Lost);
        }
        let all = std::mem::take(&mut self.file_was_missing) || is_its_turn;
        let was_written = self.files_checked_at.replace(log.end_offset()).unwrap_or(Offset::ZERO) != log.end_offset();
        (all || was_written).then(|| FilesToCheck::Look(log.files(all)))
    }

    /// Returns whether the log is open and intact, and was not written to since its files were checked.
    pub fn is_idle(&self) -> bool {
        self.open().is_some_and(|log| {
            self.files_checked_at.unwrap_or(Offset::ZERO) == log.end_offset()
                && !self.file_was_missing
                && !log.has_lost_state()
                && !log.is_failed()
                && log.corruption().is_none()
                && !log.has_deferred_work()
        })
    }

    pub fn note_unrepairable(&mut self, offset: Offset) {
        self.unrepairable_at = Some(offset);
    }

    /// Returns whether only a new copy repairs the log: it is unreadable, it has lost state, or the offset that was
    /// [noted](Self::note_unrepairable) last is still corrupt.
    pub fn is_unrepairable(&self) -> bool {
        let Some(log) = self.open() else { return self.is_unreadable };
        let is_corrupt = |offset| log.corrupt_ranges().iter().any(|range| range.contains(offset));
        log.has_lost_state() || self.unrepairable_at.is_some_and(is_corrupt)
    }

    pub fn note_missing_file(&mut self) {
        self.file_was_missing = true;
    }

    /// Takes the log out, if it is open. Requests fail with `why` until it is [given back](Self::give_back).
    pub fn take(&mut self, why: Arc<str>) -> Option<Box<Log>> {
        self.open()?;
        let Storage::Open(log) = std::mem::replace(&mut self.storage, Storage::Unusable(why)) else { return None };
        Some(log)
    }

    /// Puts back the log that was taken, and returns it. Drops it if the partition was deleted meanwhile, or if the
    /// broker stops.
    pub fn give_back(&mut self, log: Box<Log>) -> Option<&mut Log> {
        let Storage::Unusable(_) = self.storage else { return None };
        self.storage = Storage::Open(log);
        self.open_mut()
    }

    /// Returns whether the log can be moved: it is open, and nothing is wrong with it.
    pub fn can_be_moved(&self) -> bool {
        self.open().is_some_and(|log| {
            log.corruption().is_none() && !log.is_failed() && log.config().status.offline_reason().is_none()
        })
    }

    /// Says whether a move waits for the end of the running sync. No further sync begins meanwhile.
    pub fn set_to_be_moved(&mut self, is_to_be_moved: bool) {
        self.is_to_be_moved = is_to_be_moved;
    }

    /// Takes the log out for the last step of a move. It does not count as unopened before the time `until`.
    pub fn take_to_move(&mut self, until: Duration) -> Option<Box<Log>> {
        self.moving = Some(MovingLog { until, latest_epoch: self.open()?.epochs().latest() });
        self.take("the log is being moved to another data directory; try again".into())
    }

    pub fn end_move(&mut self) {
        self.moving = None;
    }

    /// Notes that the log which a move has taken could not be opened again.
    pub fn fail_move(&mut self, why: &str) {
        if let Some(moving) = &mut self.moving {
            moving.until = Duration::ZERO;
        }
        if let Storage::Unusable(reason) = &mut self.storage {
            *reason = why.into();
        }
    }

    /// Takes the log out for good, so that the caller closes it. Returns `None` if that was done before.
    pub fn take_to_close(&mut self) -> Result<Option<Log>, PartitionError> {
        self.halted = None;
        match std::mem::take(&mut self.storage) {
            Storage::Open(log) => Ok(Some(*log)),
            Storage::Unusable(why) => Err(PartitionError::Unusable(why)),
            Storage::Closed => Ok(None),
        }
    }

    /// Closes the log without a sync, because it is deleted.
    pub fn discard(&mut self) {
        self.halted = None;
        self.storage = Storage::Closed;
    }
}
