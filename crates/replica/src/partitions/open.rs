//! Opens or creates the log of one partition, and notes what recovery has found.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::stream::{self, StreamExt};
use highwater_storage::{Fault, Log, LogOrigin, OpenError, is_shortage};
use highwater_types::{BrokerEpoch, LeaderEpoch, TopicConfig, TopicPartition};

use super::copies::FoundAtStart;
use super::local_replica::LocalReplica;
use super::log_moves::UNDECIDED;
use super::recovery_report::log_recovery_report;
use super::{DirWithFlusher, Partitions};
use crate::partition::Partition;

/// The result of an attempt to open a log.
pub(super) struct OpenedLog {
    /// Unusable if the attempt has failed.
    pub(super) partition: Arc<Partition>,
    pub(super) found: Option<FoundLog>,
}

/// A log that was on the disk, whether it could be opened or not.
#[derive(Debug, Clone, Copy)]
pub(super) struct FoundLog {
    /// The run that has created the log. `None`: not known.
    pub(super) created_in: Option<BrokerEpoch>,
    /// The log had a fault that no crash of a process leaves: that only cuts a write short.
    may_have_lost_writes: bool,
}

impl Partitions {
    /// Opens the logs in `found`, which has the index of each one's data dir.
    pub(super) async fn open_found(
        &self,
        found: BTreeMap<TopicPartition, usize>,
        second_directories: Vec<(TopicPartition, usize)>,
    ) -> FoundAtStart {
        let count = found.len();
        // The topics' configurations come with the first metadata image.
        let config = TopicConfig::default();
        let opens = found.into_iter().map(|(tp, dir)| self.open_log(tp, &self.dirs[dir], &config, LeaderEpoch::NONE));
        let opened: Vec<OpenedLog> = stream::iter(opens).buffer_unordered(self.open_parallel_max).collect().await;
        let logs: BTreeMap<TopicPartition, FoundLog> =
            opened.iter().filter_map(|log| Some((log.partition.tp(), log.found?))).collect();
        self.add_partitions(opened.into_iter().map(|log| log.partition).collect());
        if count > 0 {
            tracing::info!(partitions = count, "all logs on this broker's disks are open");
        }
        let may_have_lost_writes = logs.values().any(|log| log.may_have_lost_writes);
        FoundAtStart { logs, second_directories, may_have_lost_writes }
    }

    /// Notes that the broker relies on a kept page cache also for the logs that it could not open. An error of opening says
    /// nothing about the page cache. But such a log is in doubt if it has a fault when it is opened later.
    pub(super) fn note_unchecked_logs(&self) {
        for partition in self.all().values().filter(|partition| partition.is_unopened()) {
            self.update_local(partition.tp(), |replica| replica.is_unchecked = true);
        }
    }

    /// Opens a partition's log, or creates it in `leader_epoch`.
    pub(super) async fn open_log(
        &self,
        tp: TopicPartition,
        dir: &DirWithFlusher,
        config: &TopicConfig,
        leader_epoch: LeaderEpoch,
    ) -> OpenedLog {
        let unusable = |why: &str| Partition::unusable(tp, Arc::clone(&self.context), Arc::clone(&dir.data_dir), why);
        if self.update_local(tp, LocalReplica::await_removal) {
            return OpenedLog { partition: unusable("an earlier copy of the partition is being deleted"), found: None };
        }
        if self.read_local(tp, |replica| replica.is_undecided) {
            self.update_local(tp, |replica| replica.on_open_failed(None, false));
            return OpenedLog { partition: unusable(UNDECIDED), found: None };
        }
        let log_config = self.log_config.clone().with_topic(config);
        // The new log's origin must be durable: it is the only evidence of a loss until the controllers know of it.
        let is_lost = self.read_local(tp, |replica| replica.presence.is_lost());
        let claimed = if is_lost { dir.data_dir.claim_durably(tp, leader_epoch).await } else { Ok(()) };
        let opened = match claimed {
            Ok(()) => {
                dir.data_dir.open_log_in_epoch(tp, leader_epoch, log_config, self.context.clock.timestamp()).await
            }
            Err(error) => Err(error),
        };
        match opened {
            Ok((log, report)) => {
                log_recovery_report(tp, &report);
                let found = FoundLog {
                    created_in: report.origin.map(|origin| origin.run),
                    may_have_lost_writes: report.good_after_cut
                        || report.cut_because.as_ref().is_some_and(|fault| *fault != Fault::Cut),
                };
                self.update_local(tp, |replica| {
                    replica.is_doubtful |= std::mem::take(&mut replica.is_unchecked) && found.may_have_lost_writes;
                });
                OpenedLog { partition: self.partition_for(log, dir), found: (!report.created).then_some(found) }
            }
            Err(error) => {
                tracing::error!(
                    partition = %tp, %error,
                    "the log of this partition can't be opened, so this replica is offline"
                );
                let will_retry = matches!(&error, OpenError::Io { source, .. } if is_shortage(source));
                let origin = dir.data_dir.origin(tp).or((!will_retry).then_some(LogOrigin::OLDEST));
                self.update_local(tp, |replica| replica.on_open_failed(origin, will_retry));
                let created_in = dir.data_dir.origin_at_start(tp).map(|origin| origin.run);
                let found = FoundLog { created_in, may_have_lost_writes: false };
                OpenedLog { partition: unusable(&error.to_string()), found: Some(found) }
            }
        }
    }

    /// Returns a partition without a role for a log that was just opened in `dir`.
    pub(super) fn partition_for(&self, log: Log, dir: &DirWithFlusher) -> Arc<Partition> {
        let tp = log.partition();
        let context = Arc::clone(&self.context);
        let data_dir = Arc::clone(&dir.data_dir);
        let Some(flusher) = &*dir.flusher.lock() else {
            self.update_local(tp, |replica| replica.on_open_failed(None, false));
            return Partition::unusable(tp, context, data_dir, "the broker is shutting down");
        };
        let origin = log.origin().unwrap_or(LogOrigin::OLDEST);
        self.update_local(tp, |replica| replica.on_opened(origin, log.doubt().is_some()));
        Partition::new(tp, context, log, data_dir, flusher)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, eventually, partition_of, settings};

    /// Kills a broker with one log, whose second record is only in the page cache. Starts it while that log can't be read.
    async fn start_with_unopened_log(is_corrupt: bool) -> (TestReplicas, TopicPartition) {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[ME], &[("durability", "replicated")]).await, 0);
        for value in ["a", "b"] {
            test.append(tp, Acks::All, None, batch(&[value])).await.unwrap();
            eventually(|| test.partition(tp).positions().unwrap().0.durable.get() == 1).await;
        }
        let segment = test.partition(tp).dir().partition_path(tp).join("00000000000000000000.log");
        let image = test.image.clone();
        let disk = test.kill().await;
        if is_corrupt {
            disk.flip_bit(&segment, 2 * batch(&["a"]).len() as u64 - 2, 0).unwrap();
        }
        disk.fail_reads(Some("leader-epochs"));
        let test = TestReplicas::start_with(disk, image, &settings(ME)).await;
        assert!(test.partition(tp).is_unopened());
        (test, tp)
    }

    #[tokio::test]
    async fn a_log_that_can_t_be_opened_does_not_contradict_a_kept_page_cache() {
        let (test, _) = start_with_unopened_log(false).await;
        assert_eq!(test.last_run.kept_page_cache, Some(BrokerEpoch::new(11)));
    }

    #[tokio::test]
    async fn a_log_that_is_opened_later_is_in_doubt_if_its_end_is_corrupt() {
        for is_corrupt in [false, true] {
            let (test, tp) = start_with_unopened_log(is_corrupt).await;
            test.disk.fail_reads(None);
            test.partitions.update_local(tp, |replica| replica.on_failed(true));
            test.partitions.reopen().await;
            assert!(!test.partition(tp).is_unopened());
            assert_eq!(test.partitions.doubtful().contains(&tp), is_corrupt);
        }
    }
}
