//! Closes logs: that of a retired partition, and all of them when the broker stops.

use std::fmt::Display;
use std::sync::Arc;

use futures::stream::{self, StreamExt};
use highwater_storage::{DataDir, run_on};
use highwater_types::{BrokerEpoch, TopicPartition};

use super::{DirWithFlusher, PartitionMap, Partitions};
use crate::partition::Partition;

/// The number of logs in one data directory that are closed concurrently: one for each thread on which its disk runs
/// work.
const CLOSED_AT_ONCE_MAX: usize = 8;

/// A shutdown has left logs behind whose newest records may not be on the disk.
#[derive(Debug, thiserror::Error)]
#[error(
    "{count} log(s) could not be synced and closed, such as {partition}: {why}; check the disk, and keep the other \
     replicas running until the next start has recovered these logs"
)]
pub struct LogsNotClosed {
    count: usize,
    partition: TopicPartition,
    why: String,
}

impl Partitions {
    /// Ends all roles, then syncs and closes every log. Writes the clean-shutdown marker into each data directory whose
    /// logs were all closed in order, if `broker_epoch` is known.
    pub async fn close(&self, broker_epoch: BrokerEpoch) -> Result<(), LogsNotClosed> {
        self.remember_metadata().await;
        let map = self.all();
        map.values().for_each(|partition| partition.retire(false));
        self.directory_work.close();
        self.directory_work.wait().await;
        for dir in &self.dirs {
            let flusher = dir.flusher.lock().take();
            if let Some(flusher) = flusher {
                flusher.shutdown().await;
            }
        }
        let mut failures = Vec::new();
        for dir in &self.dirs {
            failures.extend(self.close_dir(dir, &map, broker_epoch).await);
            dir.data_dir.release();
        }
        let count = failures.len();
        failures.into_iter().next().map_or(Ok(()), |(partition, why)| Err(LogsNotClosed { count, partition, why }))
    }

    /// Returns the logs that could not be closed, each with its error.
    async fn close_dir(
        &self,
        dir: &DirWithFlusher,
        map: &PartitionMap,
        broker_epoch: BrokerEpoch,
    ) -> Vec<(TopicPartition, String)> {
        let data_dir = &dir.data_dir;
        let is_in = |partition: &&Arc<Partition>| Arc::ptr_eq(&partition.dir(), data_dir);
        // A partition that waits for the deletion of an earlier copy has no log yet. There is nothing to close.
        let has_log = |partition: &&Arc<Partition>| !partition.is_unopened() || data_dir.has_partition(partition.tp());
        let partitions: Vec<_> = map.values().filter(is_in).filter(has_log).cloned().collect();
        let failures = close_logs(data_dir, partitions).await;
        for (tp, error) in &failures {
            tracing::error!(partition = %tp, error, "the log was not closed cleanly: the next start has to recover it");
        }
        let dir = Arc::clone(data_dir);
        if let Err(error) = run_step(data_dir, move || dir.remove_journal()).await {
            tracing::warn!(error, "the journal is kept: the next start replays it");
        }
        if !failures.is_empty() || broker_epoch == BrokerEpoch::NONE {
            return failures;
        }
        let dir = Arc::clone(data_dir);
        match run_step(data_dir, move || dir.write_clean_marker(broker_epoch)).await {
            Ok(()) => tracing::info!(
                path = %data_dir.path().display(), epoch = %broker_epoch,
                "all logs of this data directory were synced and closed"
            ),
            Err(error) => tracing::error!(
                error,
                "the clean-shutdown marker could not be written: the next start will run crash recovery"
            ),
        }
        failures
    }
}

/// Closes the logs of `partitions`, which are in `data_dir`. Returns those that have failed, each with its error.
async fn close_logs(data_dir: &Arc<DataDir>, partitions: Vec<Arc<Partition>>) -> Vec<(TopicPartition, String)> {
    let (dir, all) = (Arc::clone(data_dir), partitions.clone());
    match run_on(&**data_dir.disk(), move || close_together(&dir, &all)).await {
        Ok(Some(failures)) => failures,
        Ok(None) => {
            let closes = partitions.into_iter().map(|partition| async move {
                let tp = partition.tp();
                Some((tp, run_step(data_dir, move || partition.close()).await.err()?))
            });
            stream::iter(closes).buffer_unordered(CLOSED_AT_ONCE_MAX).filter_map(std::future::ready).collect().await
        }
        Err(error) => partitions.iter().map(|partition| (partition.tp(), error.to_string())).collect(),
    }
}

/// Does the same as [`close_logs`] with a few syncs of the file system. Returns `None` if that is not possible. Blocks.
fn close_together(data_dir: &DataDir, partitions: &[Arc<Partition>]) -> Option<Vec<(TopicPartition, String)>> {
    if !data_dir.begin_closing(&Vec::from_iter(partitions.iter().map(|partition| partition.tp()))) {
        return None;
    }
    let (mut logs, mut failures) = (Vec::new(), Vec::new());
    for partition in partitions {
        match partition.take_log_to_close() {
            Ok(log) => logs.extend(log),
            Err(error) => failures.push((partition.tp(), error.to_string())),
        }
    }
    let results = data_dir.close_together(&mut logs);
    let failed =
        logs.iter().zip(results).filter_map(|(log, result)| Some((log.partition(), result.err()?.to_string())));
    Some(failures.into_iter().chain(failed).collect())
}

/// Runs `step` on the threads of the data directory's disk. Returns the text of any error.
async fn run_step<E: Display + Send + 'static>(
    data_dir: &DataDir,
    step: impl FnOnce() -> Result<(), E> + Send + 'static,
) -> Result<(), String> {
    let result = run_on(&**data_dir.disk(), step).await.map_err(|error| error.to_string())?;
    result.map_err(|error| error.to_string())
}

/// Closes the log of a retired partition. Waits for a running sync first: after an unclean stop the first one may take
/// long.
pub(super) async fn close_in_order(partition: &Arc<Partition>) {
    let disk = Arc::clone(partition.dir().disk());
    loop {
        let closing = Arc::clone(partition);
        match run_on(&*disk, move || closing.close_unless_syncing()).await {
            Ok(Err(sync_ended)) => _ = sync_ended.await,
            Ok(Ok(())) | Err(_) => break,
        }
    }
}
