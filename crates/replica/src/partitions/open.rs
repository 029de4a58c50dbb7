//! Opens or creates the log of one partition, and notes what recovery has found.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::stream::{self, StreamExt};
use highwater_storage::{Fault, Log, LogOrigin, OpenError, is_shortage};
use highwater_types::{LeaderEpoch, TopicConfig, TopicPartition};

use super::log_moves::UNDECIDED;
use super::recovery_report::log_recovery_report;
use super::{DirWithFlusher, Partitions};
use crate::partition::Partition;

impl Partitions {
    pub(super) async fn open_found(&self, found: BTreeMap<TopicPartition, usize>) {
        let count = found.len();
        // The topics' configurations come with the first metadata image.
        let config = TopicConfig::default();
        let opens = found.into_iter().map(|(tp, dir)| self.open_log(tp, &self.dirs[dir], &config, LeaderEpoch::NONE));
        let opened: Vec<_> = stream::iter(opens).buffer_unordered(self.open_parallel_max).collect().await;
        self.add_partitions(opened);
        if count > 0 {
            tracing::info!(partitions = count, "all logs on this broker's disks are open");
        }
    }

    /// Opens a partition's log, or creates it in `leader_epoch`.
    pub(super) async fn open_log(
        &self,
        tp: TopicPartition,
        dir: &DirWithFlusher,
        config: &TopicConfig,
        leader_epoch: LeaderEpoch,
    ) -> Arc<Partition> {
        let unusable = |why: &str| Partition::unusable(tp, Arc::clone(&self.context), Arc::clone(&dir.data_dir), why);
        if self.is_being_deleted(tp) {
            self.reopen_later(tp);
            return unusable("an earlier copy of the partition is being deleted");
        }
        if self.is_undecided(tp) {
            return unusable(UNDECIDED);
        }
        let log_config = self.log_config.clone().with_topic(config);
        // The new log's origin must be durable: it is the only evidence of a loss until the controllers know of it.
        let is_lost = self.copies.lock().lost.contains(&tp);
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
                if report.good_after_cut || report.cut_because.as_ref().is_some_and(|fault| *fault != Fault::Cut) {
                    self.note_possibly_lost_writes();
                }
                if !report.created {
                    self.note_log_at_start(tp, report.origin);
                }
                self.partition_for(log, dir)
            }
            Err(error) => {
                tracing::error!(
                    partition = %tp, %error,
                    "the log of this partition can't be opened, so this replica is offline"
                );
                self.note_possibly_lost_writes();
                let mut origin = dir.data_dir.origin(tp);
                self.note_log_at_start(tp, dir.data_dir.origin_at_start(tp));
                if matches!(&error, OpenError::Io { source, .. } if is_shortage(source)) {
                    self.reopen_later(tp);
                } else {
                    origin.get_or_insert(LogOrigin::OLDEST);
                }
                self.origins.lock().extend(origin.map(|origin| (tp, origin)));
                unusable(&error.to_string())
            }
        }
    }

    /// Returns a partition without a role for a log that was just opened in `dir`.
    pub(super) fn partition_for(&self, log: Log, dir: &DirWithFlusher) -> Arc<Partition> {
        let tp = log.partition();
        let context = Arc::clone(&self.context);
        let data_dir = Arc::clone(&dir.data_dir);
        let Some(flusher) = &*dir.flusher.lock() else {
            return Partition::unusable(tp, context, data_dir, "the broker is shutting down");
        };
        self.origins.lock().insert(tp, log.origin().unwrap_or(LogOrigin::OLDEST));
        if log.doubt().is_some() {
            self.doubtful.lock().insert(tp);
        }
        Partition::new(tp, context, log, data_dir, flusher)
    }
}
