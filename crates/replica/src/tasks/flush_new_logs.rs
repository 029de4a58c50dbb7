//! Creates the files of the logs that were created in bulk, and so have only a placeholder and the journal.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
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
    loop {
        interval.tick().await;
        let due = stream::iter(partitions.logs_with_placeholders(DELAY));
        due.for_each_concurrent(FLUSHED_AT_ONCE_MAX, |tp| flush(&partitions, tp)).await;
    }
}

async fn flush(partitions: &Partitions, tp: TopicPartition) {
    let Ok(partition) = partitions.find(tp) else { return };
    let dir = partition.dir();
    if let Ok(Some(sync_ended)) = run_on(&**dir.disk(), move || partition.flush_new_log()).await {
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, sync_ended).await;
    }
}
