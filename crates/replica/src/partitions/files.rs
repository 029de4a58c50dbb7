//! Checks that the files of the logs still exist, and restores those that somebody removed.

use std::sync::Arc;

use highwater_storage::{CorruptRange, DataDir, run_on};

use super::Partitions;
use crate::partition::{FilesToCheck, Partition};

/// Number of partitions whose files are all checked in one round. Files that are written to are checked in every
/// round.
const PARTITIONS_PER_TURN: usize = 128;

impl Partitions {
    /// Returns the files to check in one data directory. `look` is the number of the round: each round covers another
    /// group of partitions.
    pub(crate) fn files_to_check(&self, dir: &Arc<DataDir>, look: usize) -> Vec<(Arc<Partition>, FilesToCheck)> {
        let map = self.all();
        let turns = map.len().div_ceil(PARTITIONS_PER_TURN).max(1);
        let with_turns = map.values().enumerate().map(|(index, partition)| (partition, index % turns == look % turns));
        let due = with_turns.filter(|(partition, is_its_turn)| *is_its_turn || !partition.is_idle());
        let here = due.filter(|(partition, _)| Arc::ptr_eq(&partition.dir(), dir));
        let to_check = here.filter_map(|(partition, is_its_turn)| {
            let files = partition.files_to_check(is_its_turn)?;
            Some((Arc::clone(partition), files))
        });
        to_check.collect()
    }

    /// Restores the files of a log that are known to be missing. Does nothing while other work uses the files, and the
    /// next check finds the log again.
    pub(crate) async fn restore_files(&self, partition: Arc<Partition>) {
        let Some(_files) = partition.try_lock_files() else { return };
        let Some(mut log) = partition.take_log_to_restore() else { return };
        let tp = partition.tp();
        let dir = partition.dir();
        let restored = run_on(&**dir.disk(), move || {
            let restored = log.restore_files();
            (log, restored)
        });
        let Ok((log, restored)) = restored.await else { return };
        match restored {
            Ok(restored) if restored.lost.is_empty() => tracing::warn!(
                partition = %tp, segments = restored.copied,
                "another process removed files of this log; they were restored, and no record is lost"
            ),
            Ok(restored) => tracing::error!(
                partition = %tp, segments = restored.copied,
                "another process removed files of this log; they were restored, except for {}, which are fetched from \
                 another replica if one has them",
                CorruptRange::describe_all(&restored.lost)
            ),
            Err(error) => {
                tracing::error!(
                    partition = %tp, %error,
                    "another process removed files of this log, and they could not be restored; the next check tries \
                     again"
                )
            }
        }
        partition.give_log_back(log);
        self.update_local(tp, |replica| replica.set_needs_role(true));
        self.unusable_changed().notify_one();
    }
}
