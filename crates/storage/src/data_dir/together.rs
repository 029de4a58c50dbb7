//! Opens and closes many logs with a few syncs of their file system, instead of up to ten fsyncs for each log.
//!
//! A log takes the same steps as it does alone. But all logs take a step, and one sync covers it for all, before any
//! takes the next. Where the disk can't sync them together, [`DataDir::begin_opening`] and [`DataDir::begin_closing`]
//! say so.

use std::io;
use std::path::PathBuf;

use highwater_types::TopicPartition;

use super::DataDir;
use crate::error::LogError;
use crate::log::{Log, remove_files};

type StepResult = Result<(), LogError>;

impl DataDir {
    /// Syncs the logs of `partitions`, which are not open yet, so that opening them needs no fsync. Returns whether it
    /// has. If so, open them, and pass them to [`DataDir::finish_opening`] before any use, and before the journal
    /// starts. Blocks.
    pub fn begin_opening(&self, partitions: &[TopicPartition]) -> bool {
        let sync = || self.sync_together(partitions).unwrap_or(false);
        let is_synced = sync() && self.replace_placeholders(partitions, sync);
        if is_synced {
            self.synced.lock().extend(partitions);
        }
        is_synced
    }

    /// Gives the logs with placeholders their directories. Returns false if a sync has failed. A placeholder that stays
    /// is replaced when its log is opened.
    fn replace_placeholders(&self, partitions: &[TopicPartition], sync: impl Fn() -> bool) -> bool {
        let mut placeholders: Vec<_> = partitions.iter().filter_map(|partition| self.placeholder(*partition)).collect();
        if placeholders.is_empty() || !self.has_room_for_logs(0) {
            return true;
        }
        placeholders
            .retain(|placeholder| placeholder.write_directory(&*self.disk, &self.path, self.journal.id()).is_ok());
        if !sync() {
            return false;
        }
        let paths: Vec<_> = placeholders.iter().map(|placeholder| placeholder.path_in(&self.path)).collect();
        self.remove_placeholders(&paths).is_ok()
    }

    /// Removes the files of placeholders durably, with one fsync. Blocks.
    fn remove_placeholders(&self, paths: &[PathBuf]) -> io::Result<()> {
        let removed = remove_files(&*self.disk, paths);
        self.disk.sync_dir_blocking(&self.path).and(removed)
    }

    /// Makes durable what recovery has found and written. A log whose sync fails accepts no more writes. Blocks.
    pub fn finish_opening(&self, logs: &mut [Log]) {
        self.synced.lock().clear();
        // A log with a placeholder has no files, and gets them later.
        let mut logs: Vec<_> = logs.iter_mut().filter(|log| !log.has_placeholder()).map(|log| (log, Ok(()))).collect();
        self.step_and_sync(&mut logs, |_| Ok(()));
        self.step_and_sync(&mut logs, Log::leave_previous_journal);
        logs.into_iter().for_each(|(log, _)| log.fail_unless_journal_is_left());
    }

    /// Returns whether the logs of `partitions` can be [closed together](DataDir::close_together). Blocks.
    pub fn begin_closing(&self, partitions: &[TopicPartition]) -> bool {
        self.sync_together(partitions).unwrap_or(false)
    }

    /// Does [`Log::flush_and_close`] for each log, with its noted high watermark, and returns the results. Blocks.
    pub fn close_together(&self, logs: &mut [Log]) -> Vec<Result<(), LogError>> {
        let mut logs: Vec<_> = logs.iter_mut().map(|log| (log, Ok(()))).collect();
        self.step_and_sync(&mut logs, Log::prepare_close);
        self.step_and_sync(&mut logs, Log::mark_closed);
        logs.into_iter().map(|(_, result)| result).collect()
    }

    /// Runs `step` and then a sync for each log whose result is no error so far.
    fn step_and_sync(&self, logs: &mut [(&mut Log, StepResult)], step: fn(&mut Log) -> StepResult) {
        let partitions: Vec<_> = logs.iter().map(|(log, _)| log.partition()).collect();
        let mut syncs = Vec::new();
        for (log, result) in logs.iter_mut().filter(|(_, result)| result.is_ok()) {
            *result = step(log);
            if result.is_ok()
                && let Some(sync) = log.begin_sync_now()
            {
                syncs.push((log, result, sync));
            }
        }
        let mut is_covered = if syncs.is_empty() { Ok(false) } else { self.sync_together(&partitions) };
        if matches!(is_covered, Ok(true)) {
            let paths: Vec<_> = syncs.iter().filter_map(|(_, _, sync)| sync.removable_placeholder()).collect();
            if !paths.is_empty() {
                is_covered = self.remove_placeholders(&paths).and(is_covered);
            }
        }
        for (log, result, sync) in syncs {
            let is_covered = is_covered.as_ref().copied().map_err(|error| io::Error::other(error.to_string()));
            *result = log.end_sync_now(sync, is_covered);
        }
    }

    fn sync_together(&self, partitions: &[TopicPartition]) -> io::Result<bool> {
        let dirs: Vec<_> = partitions.iter().map(|partition| self.partition_path(*partition)).collect();
        self.lock.lock().as_ref().map_or(Ok(false), |lock| lock.sync_together_blocking(&dirs))
    }
}
