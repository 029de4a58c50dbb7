//! Opens or creates the logs of partitions, and notes what recovery has found.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use highwater_settings::BrokerSettings;
use highwater_storage::{CacheBudget, Log, LogConfig, LogOrigin, NewLog, OpenError, is_shortage, run_on};
use highwater_types::{BrokerEpoch, LeaderEpoch, TopicConfig, TopicPartition};
use parking_lot::Mutex;

use super::copies::FoundAtStart;
use super::local_replica::{LocalReplica, LocalReplicas};
use super::log_moves::UNDECIDED;
use super::recovery_report::log_recovery_report;
use super::{DirWithFlusher, Partitions};
use crate::partition::{Assignment, Partition, PartitionContext};

/// A partition whose log is to be opened or created.
pub(super) type Assigned = (TopicPartition, Assignment);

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
            self.opener.open_all_in(dir, found.iter().filter(|(_, dir)| **dir == index).map(|(tp, _)| *tp).collect())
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
}

/// Turns directories into partitions. It notes each attempt in the [`LocalReplica`], and opens no log whose earlier
/// directory is being removed.
pub(super) struct LogOpener {
    context: Arc<PartitionContext>,
    local: Arc<Mutex<LocalReplicas>>,
    /// The configuration of all logs, before that of their topic is applied.
    log_config: LogConfig,
    parallel_max: usize,
    /// Fewer logs are not created in bulk.
    bulk_logs_min: usize,
}

impl LogOpener {
    pub(super) fn new(
        settings: &BrokerSettings,
        context: Arc<PartitionContext>,
        local: Arc<Mutex<LocalReplicas>>,
    ) -> Self {
        let log_config = LogConfig {
            cache_bytes: settings.cache_bytes,
            cache_budget: Arc::new(CacheBudget::new(settings.cache_bytes)),
            ..LogConfig::default()
        };
        Self {
            context,
            local,
            log_config,
            parallel_max: settings.recovery_parallel_max.max(1),
            bulk_logs_min: settings.bulk_creation_logs_min,
        }
    }

    /// Returns the memory that the caches of all logs take.
    pub(super) fn cached_bytes(&self) -> usize {
        self.log_config.cache_budget.used_bytes()
    }

    /// Returns the number of logs that may be opened concurrently.
    pub(super) fn parallel_max(&self) -> usize {
        self.parallel_max
    }

    /// Returns whether this number of new logs is created in bulk.
    pub(super) fn is_bulk(&self, logs: usize) -> bool {
        logs >= self.bulk_logs_min
    }

    /// Returns `None` if the data directory can't create logs in bulk now.
    pub(super) async fn create_in_bulk(&self, dir: &DirWithFlusher, logs: &[&Assigned]) -> Option<Vec<Arc<Partition>>> {
        let new_log = |(partition, assignment): &&Assigned| NewLog {
            partition: *partition,
            leader_epoch: assignment.view.leader_epoch,
            config: self.log_config.clone().with_topic(&assignment.config),
        };
        let new_logs = logs.iter().map(new_log).collect();
        let created = dir.data_dir.create_logs(new_logs).await?;
        Some(created.into_iter().map(|log| self.partition_for(log, dir)).collect())
    }

    /// Opens logs that are in `dir`. Syncs them together if the disk can, and otherwise leaves that to the flusher.
    async fn open_all_in(&self, dir: &DirWithFlusher, partitions: Vec<TopicPartition>) -> Vec<OpenedLog> {
        let disk = &**dir.data_dir.disk();
        let (data_dir, all) = (Arc::clone(&dir.data_dir), partitions.clone());
        let are_synced_together = run_on(disk, move || data_dir.begin_opening(&all)).await.unwrap_or(false);
        // The topics' configurations come with the first metadata image.
        let config = TopicConfig::default();
        let opens = partitions.into_iter().map(|tp| self.try_open_log(tp, dir, &config, LeaderEpoch::NONE));
        let mut opens = stream::iter(opens).buffer_unordered(self.parallel_max);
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
        if self.local.lock().update(tp, LocalReplica::await_removal) {
            let partition = unusable("an earlier copy of the partition is being deleted");
            return Err(OpenedLog { partition, found: None });
        }
        if self.local.lock().read(tp, |replica| replica.is_undecided) {
            self.local.lock().update(tp, |replica| replica.on_open_failed(None, false));
            return Err(OpenedLog { partition: unusable(UNDECIDED), found: None });
        }
        let log_config = self.log_config.clone().with_topic(config);
        let is_new = !dir.data_dir.has_partition(tp);
        // The new log's origin must be durable: it is the only evidence of a loss until the controllers know of it.
        let is_lost = self.local.lock().read(tp, |replica| replica.presence.is_lost());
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
                self.local.lock().update(tp, |replica| replica.on_open_failed(origin, will_retry));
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
    fn partition_for(&self, log: Log, dir: &DirWithFlusher) -> Arc<Partition> {
        let tp = log.partition();
        let context = Arc::clone(&self.context);
        let data_dir = Arc::clone(&dir.data_dir);
        let Some(flusher) = &*dir.flusher.lock() else {
            self.local.lock().update(tp, |replica| replica.on_open_failed(None, false));
            return Partition::unusable(tp, context, data_dir, "the broker is shutting down");
        };
        let origin = log.origin().unwrap_or(LogOrigin::OLDEST);
        self.local.lock().update(tp, |replica| replica.on_opened(origin, log.possibly_truncated_at().is_some()));
        Partition::new(tp, context, log, data_dir, flusher)
    }
}
