//! Notices log files that somebody removed while the broker runs, and hands out the log so that they are restored
//! ([`highwater_storage::Log::restore_files`]).

use std::time::Duration;

use highwater_storage::{Log, LogFiles};
use highwater_types::mutation::{self, Mutation};

use super::{Partition, Role, Storage};

/// Time after which a reader looks again that did not find a file. If somebody has removed the file, each attempt fails
/// until the file is restored. Without a pause the reader would keep a processor and the disk busy.
pub const MISSING_FILE_PAUSE: Duration = Duration::from_millis(50);

/// Log files whose presence on the disk is to be checked.
pub(crate) enum FilesToCheck {
    /// Some files are known to be missing.
    Lost,
    Look(LogFiles),
}

impl Partition {
    /// Returns the files to check. All files, if it is this partition's turn, or if a reader has found one missing.
    /// Otherwise only the file that is written to, and only if records were written since the last call.
    pub(crate) fn files_to_check(&self, is_its_turn: bool) -> Option<FilesToCheck> {
        if mutation::is_on(Mutation::RemovedFilesUnnoticed) {
            return None;
        }
        let state = &mut *self.lock();
        let Storage::Open(log) = &state.storage else { return None };
        if log.lost_files().is_some() {
            return Some(FilesToCheck::Lost);
        }
        let all = std::mem::take(&mut state.file_was_missing) || is_its_turn;
        let was_written = std::mem::replace(&mut state.files_checked_at, log.end_offset()) != log.end_offset();
        (all || was_written).then(|| FilesToCheck::Look(log.files(all)))
    }

    /// Notes that a reader did not find a file. Retention may have deleted it just before, or somebody has removed it.
    pub fn note_missing_file(&self) {
        self.lock().file_was_missing = true;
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
            let Storage::Open(log) = &mut state.storage else { return None };
            if !log.has_lost_files() {
                return None;
            }
            wakeups.report_unusable();
            let why = log.lost_files().filter(|_| !log.is_syncing()).cloned()?;
            match std::mem::replace(&mut state.storage, Storage::Unusable(why)) {
                Storage::Open(log) => Some(log),
                _ => None,
            }
        })
    }

    /// Gives back the log that [`take_log_to_restore`](Self::take_log_to_restore) returned, restored or not. The
    /// caller must then assign the partition its role again.
    pub(crate) fn give_log_back(&self, mut log: Box<Log>) {
        self.with_state(|state, wakeups| {
            // The partition was deleted meanwhile, or the broker stops.
            if !matches!(state.storage, Storage::Unusable(_)) {
                return;
            }
            let config = log.config().clone().with_topic(&state.config);
            log.update_config(config);
            state.storage = Storage::Open(log);
            // A leader keeps its state, because an ISR proposal may be in flight. A follower starts over, because its
            // open fetches were dropped.
            if let Role::Follower(_) = state.role {
                state.role = Role::None;
            }
            wakeups.request_flush();
            wakeups.report_unusable();
        });
    }
}
