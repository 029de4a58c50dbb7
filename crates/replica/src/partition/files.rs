//! Notices log files that somebody removed while the broker runs, and hands out the log so that they are restored
//! ([`highwater_storage::Log::restore_files`]).

use std::time::Duration;

use highwater_storage::Log;
use highwater_types::mutation::{self, Mutation};

use super::{FilesToCheck, Partition};

/// Time after which a reader looks again that did not find a file. If somebody has removed the file, each attempt fails
/// until the file is restored. Without a pause the reader would keep a CPU and the disk busy.
pub const MISSING_FILE_PAUSE: Duration = Duration::from_millis(50);

impl Partition {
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

    /// Takes the log out of the partition if files are missing, so that they can be restored. Until the log is given
    /// back, nothing is served or acknowledged. `None`: all files are there, or a sync is still running.
    pub(crate) fn take_log_to_restore(&self) -> Option<Box<Log>> {
        self.with_state(|state, wakeups| {
            let log = state.log.open_mut()?;
            if !log.has_lost_files() {
                return None;
            }
            wakeups.report_unusable();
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
