//! Syncs, checkpoints, retention and closing of a partition's log.

use std::io;
use std::time::Duration;

use highwater_storage::{Flushable, Log, LogError, SyncJob};
use highwater_types::{Durability, Offset};
use tokio::sync::oneshot;

use super::{Partition, PartitionChange, PartitionError};

/// Time between two full checkpoints of a log that grows little.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
/// The number of those intervals for which a log stays unflushed if the journal has its records. A journal that fills
/// up flushes it earlier.
const JOURNALED_INTERVALS: u64 = 10;

impl Flushable for Partition {
    fn begin_sync(&self) -> Option<SyncJob> {
        self.lock().log.begin_sync(Log::begin_sync)
    }

    fn begin_journal_sync(&self) -> Option<SyncJob> {
        self.lock().log.begin_sync(Log::begin_journal_sync)
    }

    /// Takes the result of a sync, completes the requests that waited for the disk, and acknowledges the records to
    /// the leader.
    fn finish_sync(&self, job: SyncJob, result: io::Result<()>) {
        self.with_state(|state, wakeups| {
            state.log.on_sync_ended();
            // If the partition was deleted meanwhile, the log is closed, and the result of the sync does not matter.
            let Some(log) = state.log.syncable() else { return };
            if let Err(error) = result {
                log.fail_sync(job, &error);
                return wakeups.report_unusable();
            }
            let began = job.began();
            let before = log.durable_offset();
            let start_before = log.durable_start_offset();
            let durable = log.finish_sync(job);
            if log.has_unsynced_start() {
                wakeups.request_flush();
            }
            let start_moved = log.durable_start_offset() > start_before;
            if durable == before && !start_moved {
                return;
            }
            if self.context.is_traced {
                state.note_sync(before, durable, began);
            }
            state.on_durable(self, durable, wakeups);
        });
    }

    /// Returns whether a producer may wait for this replica. None waits for a replica outside the ISR, unless
    /// `acks=all` writes are rejected without it. Once it has all committed records, it is about to join the ISR, and
    /// the high watermark waits for it already (T12).
    fn is_awaited(&self) -> bool {
        let state = self.lock();
        let (Some(follower), Some(log)) = (state.role.follower(), state.log.open()) else { return true };
        let view = follower.view();
        view.isr.contains(&self.context.me)
            || view.isr.len() < state.config.min_insync_effective(view.replication_factor)
            || follower.lacks(log.end_offset()) == 0
    }
}

impl Partition {
    /// Writes down the high watermark and the recovery point, and drops older batches from the cache. Once a
    /// minute, or earlier if the log needs it, makes a full checkpoint, which the next sync makes durable. With
    /// thousands of partitions, full checkpoints each time would delay the syncs that appends wait for.
    pub fn checkpoint(&self) {
        let minute = (self.context.clock.now() + self.checkpoint_phase()).as_secs() / CHECKPOINT_INTERVAL.as_secs();
        self.with_state(|state, wakeups| {
            let high_watermark = state.high_watermark();
            let is_new_minute = state.log.open().is_some() && state.log.note_checkpoint(minute);
            let Some(log) = state.log.open_mut() else { return };
            log.age_cache();
            let may_wait = log.relies_on_journal() && !minute.is_multiple_of(JOURNALED_INTERVALS);
            let is_due = (is_new_minute && !may_wait) || log.needs_checkpoint();
            let written = if is_due { log.checkpoint(high_watermark) } else { log.note_positions(high_watermark) };
            match written {
                // A sync of the journal may be running, which does not cover the checkpoint.
                Ok(()) if is_due && (log.needs_sync() || log.is_syncing()) => wakeups.request_flush(),
                Ok(()) | Err(LogError::DiskFull) => {}
                Err(error) => {
                    tracing::debug!(
                        partition = %self.tp, %error,
                        "the checkpoint of the log failed; retrying at the next interval"
                    );
                    wakeups.report_unusable();
                }
            }
        });
    }

    /// Has the log's segments fsynced, so that the log does not pin the journal any more.
    pub(crate) fn flush(&self) {
        self.with_state(|state, wakeups| {
            if let Some(log) = state.log.syncable() {
                log.request_flush();
                wakeups.request_flush();
            }
        });
    }

    /// Creates the files of a log that has a placeholder, and has them fsynced. Returns a receiver that resolves at the
    /// end of a sync, or `None` if there is nothing to wait for. Blocks, so run it with [`highwater_storage::run_on`].
    pub(crate) fn flush_new_log(&self) -> Result<Option<oneshot::Receiver<()>>, LogError> {
        self.with_state(|state, wakeups| {
            let Some(log) = state.log.open_mut().filter(|log| log.has_placeholder() && !log.is_failed()) else {
                return Ok(None);
            };
            log.create_files()?;
            log.request_flush();
            wakeups.request_flush();
            Ok(Some(state.log.end_of_next_sync()))
        })
    }

    /// Returns false once the log's own files are known to be durable.
    pub(crate) fn may_have_placeholder(&self) -> bool {
        self.lock().log.open().is_none_or(Log::has_placeholder)
    }

    /// Returns this partition's offset in time, which spreads the checkpoints of all partitions evenly.
    fn checkpoint_phase(&self) -> Duration {
        let topic = self.tp.topic.as_bytes().iter().fold(0, |sum, byte| sum + u64::from(*byte));
        let period = CHECKPOINT_INTERVAL.as_secs() * JOURNALED_INTERVALS;
        Duration::from_secs((topic + u64::from(self.tp.partition.get())) % period)
    }

    /// Syncs everything and closes the log. Blocks, so run it with [`highwater_storage::run_on`]. No sync may be
    /// running.
    pub fn close(&self) -> Result<(), PartitionError> {
        self.lock().close()
    }

    /// Takes the log out, so that the caller closes it together with others. Returns `None` if it is closed already.
    pub(crate) fn take_log_to_close(&self) -> Result<Option<Log>, PartitionError> {
        let mut state = self.lock();
        let high_watermark = state.high_watermark();
        let mut log = state.log.take_to_close()?;
        log.iter_mut().for_each(|log| log.note_high_watermark(high_watermark));
        Ok(log)
    }

    /// Closes the log as [`close`](Self::close) does. If a sync is running, closes nothing, and returns a receiver
    /// that resolves when the sync has ended.
    pub(crate) fn close_unless_syncing(&self) -> Result<(), oneshot::Receiver<()>> {
        let mut state = self.lock();
        if let Some(end) = state.log.end_of_sync() {
            return Err(end);
        }
        if let Err(error) = state.close() {
            tracing::error!(
                partition = %self.tp, %error,
                "the log was not closed cleanly: the next start has to recover it"
            );
        }
        Ok(())
    }
}

impl super::LockedState {
    fn close(&mut self) -> Result<(), PartitionError> {
        let high_watermark = self.high_watermark();
        let Some(mut log) = self.log.take_to_close()? else { return Ok(()) };
        Ok(log.flush_and_close(high_watermark)?)
    }

    /// Completes the requests that waited for the disk. `durable` is the offset before which everything is there.
    pub(super) fn on_durable(&mut self, partition: &Partition, durable: Offset, wakeups: &mut super::DeferredWakeups) {
        self.waiting.on_durable(durable, wakeups);
        if let Some(leader) = self.role.leader_mut() {
            let effects = leader.on_local_durable(durable, partition.context.clock.now());
            self.apply_effects(partition, effects, wakeups);
            self.complete_deletes();
        } else if self.role.follower().is_some() {
            // The next fetch acknowledges the synced records.
            self.waiting.notify(PartitionChange::DURABLE, wakeups);
        }
    }

    /// Returns whether records must be fsynced before they count as written.
    pub(super) fn must_sync(&self) -> bool {
        self.config.durability == Durability::Sync
    }

    /// Tells the followers that the log start has moved. The next syncs delete the files before it.
    pub(super) fn log_start_moved(&mut self, partition: &Partition, wakeups: &mut super::DeferredWakeups) {
        let Some(log) = self.log.open() else { return };
        let start = log.start_offset();
        wakeups.request_flush();
        self.waiting.notify(PartitionChange::POSITIONS, wakeups);
        if let Some(leader) = self.role.leader_mut() {
            let effects = leader.on_log_start(start);
            self.apply_effects(partition, effects, wakeups);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, partition_of};

    #[tokio::test(start_paused = true)]
    async fn the_sync_before_a_new_log_start_requests_the_one_that_stores_it() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
        test.append(tp, Acks::All, None, batch(&["a"])).await.unwrap();
        let partition = test.partition(tp);
        let job = {
            let mut state = partition.lock();
            let log = state.log.open_mut().unwrap();
            log.advance_start(Offset::new(1)).unwrap();
            log.begin_sync().unwrap()
        };
        let result = job.run().await;
        partition.finish_sync(job, result);
        // The clock is paused, and passes this deadline before any regular checkpoint.
        let next_sync = partition.lock().log.end_of_next_sync();
        tokio::time::timeout(Duration::from_millis(100), next_sync).await.unwrap().unwrap();
        assert_eq!(partition.lock().log.open().unwrap().durable_start_offset(), Offset::new(1));
    }
}
