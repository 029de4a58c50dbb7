//! Creates the files of the logs that were created in bulk, and so have only a placeholder and the journal.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use highwater_limits::LogLimiter;
use highwater_storage::run_on;
use highwater_types::TopicPartition;

use super::every;
use crate::partitions::Partitions;

const LOOK_PERIOD: Duration = Duration::from_secs(1);
/// Time for which a new log stays in memory. The first writes to a new topic do not compete with its files then, and a
/// topic that is deleted soon never gets any.
const DELAY: Duration = Duration::from_secs(10);
/// The number of logs that are flushed at a time. Appends to a log wait for its flush, so none is marked long before.
const FLUSHED_AT_ONCE_MAX: usize = 4;
/// Time after which the next log is flushed, if the disk is slow or the log is being moved.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn run(partitions: Arc<Partitions>) {
    let mut interval = every(LOOK_PERIOD);
    let warnings = LogLimiter::every(Duration::from_secs(60));
    loop {
        interval.tick().await;
        // On a full disk the files use the reserve, before something else does.
        let is_full = partitions.data_dirs().any(|dir| dir.status().is_full());
        let due = stream::iter(partitions.logs_with_placeholders(if is_full { Duration::ZERO } else { DELAY }));
        due.for_each_concurrent(FLUSHED_AT_ONCE_MAX, |tp| flush(&partitions, tp, &warnings)).await;
    }
}

async fn flush(partitions: &Partitions, tp: TopicPartition, warnings: &LogLimiter) {
    let Ok(partition) = partitions.find(tp) else { return };
    let dir = partition.dir();
    match run_on(&**dir.disk(), move || partition.flush_new_log()).await {
        Ok(Ok(Some(sync_ended))) => _ = tokio::time::timeout(FLUSH_TIMEOUT, sync_ended).await,
        Ok(Err(error)) if warnings.admit().is_some() => tracing::warn!(
            partition = %tp, path = %dir.path().display(), %error,
            "can't create the files of a new log, so it accepts only a few more records; check the free space, the \
             free inodes and the limit of open files"
        ),
        Ok(_) | Err(_) => {}
    }
}
