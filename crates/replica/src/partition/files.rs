//! The lock on a log's files. Also notices log files that somebody removed while the broker runs, and hands out the log
//! so that they are restored ([`highwater_storage::Log::restore_files`]).

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use highwater_storage::Log;
use highwater_types::mutation::{self, Mutation};
use tokio::sync::{Mutex, MutexGuard};

use super::{FilesToCheck, Partition};

/// Time after which a reader looks again that did not find a file. If somebody has removed the file, each attempt fails
/// until the file is restored. Without a pause the reader would keep a CPU and the disk busy.
pub const MISSING_FILE_PAUSE: Duration = Duration::from_millis(50);

/// Held by work that changes a log's files outside the partition's lock.
///
/// **Invariant**: nobody has to wait for a throttle to get this lock. Compaction is the only work that is throttled
/// while it holds the lock, and a pass ends as soon as the lock [is awaited](Self::is_awaited).
#[derive(Default)]
pub(super) struct FilesLock {
    mutex: Mutex<()>,
    waiters: AtomicUsize,
}

impl FilesLock {
    pub(super) fn is_awaited(&self) -> bool {
        self.waiters.load(Ordering::Relaxed) > 0
    }
}

/// Counts as a waiter until it is dropped.
struct Waiter<'a>(&'a AtomicUsize);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Partition {
    /// Waits until no compaction, repair, restore or move works on the log's files, and keeps others from beginning. A
    /// running compaction ends early for this.
    pub async fn lock_files(&self) -> MutexGuard<'_, ()> {
        self.files.waiters.fetch_add(1, Ordering::Relaxed);
        let _waiter = Waiter(&self.files.waiters);
        self.files.mutex.lock().await
    }

    /// Does the same as [`lock_files`](Self::lock_files), but returns `None` instead of waiting.
    pub(crate) fn try_lock_files(&self) -> Option<MutexGuard<'_, ()>> {
        self.files.mutex.try_lock().ok()
    }

    /// Returns the files whose presence is to be checked now. All of them, if it is this partition's turn.
    pub(crate) fn files_to_check(&self, is_its_turn: bool) -> Option<FilesToCheck> {
        if mutation::is_on(Mutation::RemovedFilesUnnoticed) {
            return None;
        }
        self.lock().log.files_to_check(is_its_turn)
    }

    /// Notes that a reader did not find a file. Retention may have deleted it just before, or somebody has removed it.
    pub fn note_missing_file(&self) {
        self.lock().log.note_missing_file();
    }

    /// Notes that a reader did not find a file, and waits until the reader should look again.
    pub async fn pause_for_missing_file(&self) {
        self.note_missing_file();
        tokio::time::sleep(MISSING_FILE_PAUSE).await;
    }

    /// Returns whether files of the log are missing. It then takes no writes until they are restored, and a running
    /// compaction or move ends. Blocks, so run it with [`highwater_storage::run_on`].
    pub(crate) fn confirm_lost_files(&self) -> bool {
        self.with_state(|state, wakeups| {
            let has_lost_files = state.log.open_mut().is_some_and(Log::has_lost_files);
            if has_lost_files {
                wakeups.report_unusable();
            }
            has_lost_files
        })
    }

    /// Takes the log out of the partition if files are known to be missing, so that they can be restored. Until the
    /// log is given back, nothing is served or acknowledged. `None`: all files are there, or a sync is still running.
    pub(crate) fn take_log_to_restore(&self) -> Option<Box<Log>> {
        self.with_state(|state, _| {
            let log = state.log.open()?;
            let why = log.lost_files().filter(|_| !log.is_syncing()).cloned()?;
            state.log.take(why)
        })
    }

    /// Gives back the log that [`take_log_to_restore`](Self::take_log_to_restore) returned, restored or not. The
    /// caller must then assign the partition its role again.
    pub(crate) fn give_log_back(&self, log: Box<Log>) {
        self.with_state(|state, wakeups| {
            let Some(log) = state.log.give_back(log) else { return };
            let config = log.config().clone().with_topic(&state.config);
            log.update_config(config);
            // A leader keeps its state, because an ISR proposal may be in flight. A follower starts over, because its
            // open fetches were dropped.
            if state.role.follower().is_some() {
                state.role.end();
            }
            wakeups.request_flush();
            wakeups.report_unusable();
        });
    }
}
