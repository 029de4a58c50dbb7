//! Opens and closes many logs with a few syncs of their file system, instead of up to ten fsyncs for each log.
//!
//! A log takes the same steps as it does alone. But all logs take a step, and one sync covers it for all, before any
//! takes the next. Where the disk can't sync them together, [`DataDir::begin_opening`] and [`DataDir::begin_closing`]
//! say so.

use std::io;

use highwater_types::TopicPartition;

use super::DataDir;
use crate::error::LogError;
use crate::log::Log;

type StepResult = Result<(), LogError>;

impl DataDir {
    /// Syncs the logs of `partitions`, which are not open yet, so that opening them needs no fsync. Returns whether it
    /// has. If so, open them, and pass them to [`DataDir::finish_opening`] before any use, and before the journal
    /// starts. Blocks.
    pub fn begin_opening(&self, partitions: &[TopicPartition]) -> bool {
        let is_synced = self.sync_together(partitions).unwrap_or(false);
        if is_synced {
            self.synced.lock().extend(partitions);
        }
        is_synced
    }

    /// Makes durable what recovery has found and written. A log whose sync fails takes no more writes. Blocks.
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
        let is_covered = if syncs.is_empty() { Ok(false) } else { self.sync_together(&partitions) };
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
