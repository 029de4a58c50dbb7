//! Opens logs again that could not be opened: for lack of disk space or file descriptors (T46), or because an earlier
//! copy was being deleted. A log that ran out of file descriptors or met a read error in the middle of a change is
//! recovered in the same way, as after a crash of the process. Gives partitions their role again after their files were
//! restored.

use std::sync::Arc;

use highwater_metadata::ClusterImage;
use highwater_types::reach::{self, Mark};

use super::Partitions;
use super::assignment::assignment_of;
use super::local_replica::Work;
use super::moved::Disposal;
use crate::partition::Partition;

impl Partitions {
    /// Returns whether [`reopen`](Self::reopen) has something to do.
    pub fn may_reopen(&self) -> bool {
        if self.local.lock().needing(Work::AssignRole).next().is_some() {
            return true;
        }
        let waiting = self.local.lock().partitions_needing(Work::Reopen);
        let map = self.all();
        waiting.iter().filter_map(|tp| map.get(tp)).any(|partition| !partition.dir().status().is_full())
    }

    /// Opens the logs that can be opened now. Must not run while a metadata image is applied.
    pub async fn reopen(&self) {
        for partition in self.all().values().filter(|partition| partition.needs_recovery()) {
            self.update_local(partition.tp(), |replica| replica.on_failed(true));
        }
        let waiting = self.local.lock().partitions_needing(Work::Reopen);
        let image = self.image();
        let restored = self.local.lock().update_needing(Work::AssignRole, |_, replica| replica.set_needs_role(false));
        for tp in restored {
            let Some(partition) = self.all().get(&tp).cloned() else { continue };
            self.resume_role(partition, &image).await;
        }
        for tp in waiting {
            // The data directory of a failed log may have gone offline since.
            let Some(before) = self.all().get(&tp).filter(|one| one.is_unopened() || one.needs_recovery()).cloned()
            else {
                self.update_local(tp, |replica| replica.on_failed(false));
                continue;
            };
            let has_failed = before.needs_recovery();
            if has_failed && !before.drop_failed_log() {
                continue;
            }
            let dir = self.dirs.iter().find(|dir| Arc::ptr_eq(&dir.data_dir, &before.dir()));
            let (Some(dir), Some(assignment)) = (dir, assignment_of(&image, tp)) else { continue };
            if dir.data_dir.status().is_full() {
                continue;
            }
            let partition = self.open_replica(tp, dir, &assignment, &image).await;
            before.retire(false);
            partition.assign(&assignment);
            let usable = partition.unusable_because().is_none();
            reach::mark_if(usable, if has_failed { Mark::FailedLogRecovered } else { Mark::UnopenedLogOpened });
            tracing::info!(partition = %tp, usable, "tried again to open the log of this partition");
            self.add_partitions(vec![partition]);
        }
    }

    /// Gives a partition its role after its log was out for a while. An election may have outdated the log meanwhile.
    async fn resume_role(&self, partition: Arc<Partition>, image: &ClusterImage) {
        let tp = partition.tp();
        let Some(assignment) = assignment_of(image, tp) else { return };
        if !self.must_begin_empty(&partition, image) {
            return partition.assign(&assignment);
        }
        let Some(index) = self.index_of(&partition.dir()) else { return };
        let disposal = Disposal::of_outdated(&partition, image);
        self.remove_logs(vec![(partition, disposal)]);
        let empty = self.open_replica(tp, &self.dirs[index], &assignment, image).await;
        empty.assign(&assignment);
        self.add_partitions(vec![empty]);
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use highwater_storage::Flushable;

    use crate::partition::Acks;
    use crate::testing::{EMFILE, ME, TestReplicas, batch, partition_of};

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
