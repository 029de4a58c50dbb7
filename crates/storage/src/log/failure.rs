//! Decides which errors end writing to a log, and which of them take its data directory offline.

use std::io;
use std::sync::Arc;

use super::{Log, LogState};
use crate::disk;
use crate::error::{AppendError, LogError};

impl Log {
    pub(super) fn check_open(&self) -> Result<(), LogError> {
        match &self.state {
            LogState::Closed => Err(LogError::Closed),
            LogState::Failed(why) | LogState::FilesLost(why) => Err(LogError::Offline(why.clone())),
            LogState::Open => self.config.status.offline_reason().map_or(Ok(()), |why| Err(LogError::Offline(why))),
        }
    }

    /// Fails as an append would fail now, as far as that can be known beforehand.
    pub fn check_appendable(&self) -> Result<(), AppendError> {
        match self.check_open() {
            Ok(()) if self.config.status.is_full() => Err(AppendError::DiskFull),
            Ok(()) => Ok(()),
            Err(LogError::Offline(why)) => Err(AppendError::Offline(why)),
            Err(_) => Err(AppendError::Closed),
        }
    }

    /// Ends all writing to this log, and takes its whole data directory offline. After a failed write or sync the page
    /// cache may differ from the disk, and a later sync would not show it (T44).
    pub fn fail(&mut self, why: &str) {
        self.checked(|log| {
            if !log.is_failed() {
                log.state = LogState::Failed(why.into());
            }
            log.config.status.take_offline(why);
        });
    }

    /// Ends writing to this log after `error`. The data directory goes offline too ([`fail`](Self::fail)), unless the
    /// other logs are safe: the process ran out of file descriptors, a read failed, or somebody removed a file.
    pub(super) fn fail_after(&mut self, doing: &str, error: &io::Error) {
        let why = format!("{doing} {} failed: {error}", self.dir.display());
        if error.kind() == io::ErrorKind::NotFound {
            return self.note_lost_files(&why);
        }
        if !disk::is_out_of_descriptors(error) && !disk::is_failed_read(error) {
            return self.fail(&why);
        }
        if !self.is_failed() {
            tracing::error!(
                partition = %self.partition,
                why,
                "a log accepts no more writes until it is opened again"
            );
            self.state = LogState::Failed(why.into());
        }
    }

    /// Returns why the log accepts no more writes, if a write or a sync has failed.
    pub fn failure(&self) -> Option<Arc<str>> {
        match &self.state {
            LogState::Failed(why) => Some(why.clone()),
            LogState::Open | LogState::Closed | LogState::FilesLost(_) => None,
        }
    }

    /// Passes a result on. An error ends writing to the log, unless it only says that the disk is full.
    pub(super) fn check_io<T>(&mut self, result: io::Result<T>) -> Result<T, LogError> {
        result.map_err(|error| {
            if disk::is_disk_full(&error) {
                return LogError::DiskFull;
            }
            self.fail_after("changing", &error);
            LogError::Io(error)
        })
    }

    /// Does the same as [`Self::check_io`] for a step that has changed nothing if it lacked a file descriptor. The
    /// caller can try again then.
    pub(super) fn check_retriable_io<T>(&mut self, result: io::Result<T>) -> Result<T, LogError> {
        match result {
            Err(error) if disk::is_out_of_descriptors(&error) => Err(LogError::Io(error)),
            result => self.check_io(result),
        }
    }

    /// Handles the error of an append that has stored no batch. After a shortage the append can be retried.
    pub(super) fn reject_append(&mut self, error: io::Error) -> AppendError {
        if disk::is_disk_full(&error) {
            AppendError::DiskFull
        } else if disk::is_out_of_descriptors(&error) {
            AppendError::OutOfDescriptors
        } else {
            self.fail_append(error)
        }
    }

    pub(super) fn fail_append(&mut self, error: io::Error) -> AppendError {
        self.fail_after("writing to", &error);
        AppendError::Io(error)
    }
}
