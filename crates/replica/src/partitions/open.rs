//! Opens or creates the log of one partition, and notes what recovery has found.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use highwater_storage::{Log, LogOrigin, OpenError, is_shortage, run_on};
use highwater_types::{BrokerEpoch, LeaderEpoch, TopicConfig, TopicPartition};
use parking_lot::Mutex;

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
}

impl Partitions {
    /// Opens the logs in `found`, which has the index of each one's data directory.
    pub(super) async fn open_found(
        &self,
        found: BTreeMap<TopicPartition, usize>,
        second_directories: Vec<(TopicPartition, usize)>,
    ) -> FoundAtStart {
        let count = found.len();
        let opens = self.dirs.iter().enumerate().map(|(index, dir)| {
            self.open_all_in(dir, found.iter().filter(|(_, dir)| **dir == index).map(|(tp, _)| *tp).collect())
        });
        let opened: Vec<OpenedLog> = join_all(opens).await.into_iter().flatten().collect();
        let logs: BTreeMap<TopicPartition, FoundLog> =
            opened.iter().filter_map(|log| Some((log.partition.tp(), log.found?))).collect();
        self.add_partitions(opened.into_iter().map(|log| log.partition).collect());
        if count > 0 {
            tracing::info!(partitions = count, "all logs on this broker's disks are open");
        }
        FoundAtStart { logs, second_directories }
    }

    /// Opens logs that are in `dir`. Syncs them together if the disk can, and otherwise leaves that to the flusher.
    async fn open_all_in(&self, dir: &DirWithFlusher, partitions: Vec<TopicPartition>) -> Vec<OpenedLog> {
        let disk = &**dir.data_dir.disk();
        let (data_dir, all) = (Arc::clone(&dir.data_dir), partitions.clone());
        let are_synced_together = run_on(disk, move || data_dir.begin_opening(&all)).await.unwrap_or(false);
        // The topics' configurations come with the first metadata image.
        let config = TopicConfig::default();
        let opens = partitions.into_iter().map(|tp| self.try_open_log(tp, dir, &config, LeaderEpoch::NONE));
        let mut opens = stream::iter(opens).buffer_unordered(self.open_parallel_max);
        let (mut failed, mut found, logs) = (Vec::new(), Vec::new(), Arc::new(Mutex::new(Vec::new())));
        while let Some(result) = opens.next().await {
            match result {
                Ok((log, found_log)) => {
                    logs.lock().push(log);
                    found.push(found_log);
                }
                Err(unusable) => failed.push(unusable),
            }
        }
        if are_synced_together {
            let (data_dir, logs) = (Arc::clone(&dir.data_dir), Arc::clone(&logs));
            let _ = run_on(disk, move || data_dir.finish_opening(&mut logs.lock())).await;
        }
        let logs = std::mem::take(&mut *logs.lock()).into_iter().zip(found);
        logs.map(|(log, found)| OpenedLog { partition: self.partition_for(log, dir), found }).chain(failed).collect()
    }

    /// Opens a partition's log, or creates it in `leader_epoch`.
    pub(super) async fn open_log(
        &self,
        tp: TopicPartition,
        dir: &DirWithFlusher,
        config: &TopicConfig,
        leader_epoch: LeaderEpoch,
    ) -> OpenedLog {
        match self.try_open_log(tp, dir, config, leader_epoch).await {
            Ok((log, found)) => OpenedLog { partition: self.partition_for(log, dir), found },
            Err(failed) => failed,
        }
    }

    /// Returns the log, or else an unusable partition.
    async fn try_open_log(
        &self,
        tp: TopicPartition,
        dir: &DirWithFlusher,
        config: &TopicConfig,
        leader_epoch: LeaderEpoch,
    ) -> Result<(Log, Option<FoundLog>), OpenedLog> {
        let unusable = |why: &str| Partition::unusable(tp, Arc::clone(&self.context), Arc::clone(&dir.data_dir), why);
        if self.update_local(tp, LocalReplica::await_removal) {
            let partition = unusable("an earlier copy of the partition is being deleted");
            return Err(OpenedLog { partition, found: None });
        }
        if self.read_local(tp, |replica| replica.is_undecided) {
            self.update_local(tp, |replica| replica.on_open_failed(None, false));
            return Err(OpenedLog { partition: unusable(UNDECIDED), found: None });
        }
        let log_config = self.log_config.clone().with_topic(config);
        let is_new = !dir.data_dir.has_partition(tp);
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
                let found = FoundLog { created_in: report.origin.map(|origin| origin.run) };
                Ok((log, (!report.created).then_some(found)))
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
                let found = FoundLog { created_in };
                let partition = unusable(&error.to_string());
                // If even a new log is unreadable, the device has failed, and another one would not help.
                if error.is_unreadable() && !is_new {
                    partition.note_unreadable();
                }
                Err(OpenedLog { partition, found: Some(found) })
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
        self.update_local(tp, |replica| replica.on_opened(origin, log.possibly_truncated_at().is_some()));
        Partition::new(tp, context, log, data_dir, flusher)
    }
}
