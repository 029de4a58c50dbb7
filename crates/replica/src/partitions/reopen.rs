//! Opens logs again that could not be opened: for lack of disk space or file descriptors (T46), or because an earlier
//! copy was being deleted. A log that ran out of file descriptors in the middle of a change is recovered in the same
//! way, as after a crash of the process. Gives partitions their role again after their files were restored.

use std::sync::Arc;

use highwater_types::TopicPartition;

use super::Partitions;
use super::assignment::assignment_of;

impl Partitions {
    pub(super) fn reopen_later(&self, tp: TopicPartition) {
        self.to_reopen.lock().insert(tp);
    }

    /// Returns whether [`reopen`](Self::reopen) has something to do.
    pub fn may_reopen(&self) -> bool {
        if !self.awaiting_assignment.lock().is_empty() {
            return true;
        }
        let waiting = self.to_reopen.lock().clone();
        let map = self.all();
        waiting.iter().filter_map(|tp| map.get(tp)).any(|partition| !partition.dir().status().is_full())
    }

    /// Opens the logs that can be opened now. Must not run while a metadata image is applied.
    pub async fn reopen(&self) {
        self.to_reopen.lock().extend(self.all().values().filter(|one| one.needs_recovery()).map(|one| one.tp()));
        let waiting = self.to_reopen.lock().clone();
        let image = self.image();
        let restored = std::mem::take(&mut *self.awaiting_assignment.lock());
        for partition in restored.iter().filter_map(|tp| self.all().get(tp).cloned()) {
            if let Some(assignment) = assignment_of(&image, partition.tp()) {
                partition.assign(&assignment);
            }
        }
        for tp in waiting {
            // The partition may have been moved away since, and have come back.
            let Some(before) = self.all().get(&tp).filter(|one| one.is_unopened() || one.needs_recovery()).cloned()
            else {
                self.to_reopen.lock().remove(&tp);
                continue;
            };
            if before.needs_recovery() && !before.drop_failed_log() {
                continue;
            }
            let dir = self.dirs.iter().find(|dir| Arc::ptr_eq(&dir.data_dir, &before.dir()));
            let (Some(dir), Some(assignment)) = (dir, assignment_of(&image, tp)) else { continue };
            if dir.data_dir.status().is_full() || self.is_being_deleted(tp) {
                continue;
            }
            self.to_reopen.lock().remove(&tp);
            let partition = self.open_replica(tp, dir, &assignment, &image).await;
            before.retire(false);
            partition.assign(&assignment);
            tracing::info!(
                partition = %tp, usable = partition.unusable_because().is_none(),
                "tried again to open the log of this partition"
            );
            self.add_partitions(vec![partition]);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use highwater_storage::Flushable;

    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, partition_of};

    /// Linux's error number for a process without free file descriptors.
    const EMFILE: i32 = 24;

    #[tokio::test]
    async fn a_log_that_failed_for_lack_of_file_descriptors_is_opened_again() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
        test.append(tp, Acks::All, None, batch(&["a"])).await.unwrap();
        let failed = test.partition(tp);
        let _unanswered = test.append(tp, Acks::All, None, batch(&["b"]));
        let job = failed.begin_sync().unwrap();
        failed.finish_sync(job, Err(io::Error::from_raw_os_error(EMFILE)));
        assert!(test.partitions.unusable().contains(&tp));
        test.partitions.reopen().await;
        assert!(test.partitions.unusable().is_empty());
        test.append(tp, Acks::All, None, batch(&["c"])).await.unwrap();
        assert_eq!(test.high_watermark(tp), 3);
    }
}
