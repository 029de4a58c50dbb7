//! Flushes the logs that pin the older half of a data dir's journal, so that it does not become full.
//!
//! Each log is flushed every ten minutes by its checkpoint. This task has work only if half of the journal is written in less.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use highwater_storage::Journal;
use highwater_types::TopicPartition;

use crate::partitions::Partitions;

/// The number of logs that are flushed at a time. Appends to a log wait for its flush, so none is marked long before.
const FLUSHED_AT_ONCE_MAX: usize = 4;
/// Time after which the next log is flushed, if this one has failed or is being moved.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn run(partitions: Arc<Partitions>, journal: Arc<Journal>) {
    loop {
        journal.wait_until_filling().await;
        let overdue = stream::iter(journal.overdue());
        overdue.for_each_concurrent(FLUSHED_AT_ONCE_MAX, |tp| flush(&partitions, &journal, tp)).await;
    }
}

async fn flush(partitions: &Partitions, journal: &Journal, tp: TopicPartition) {
    if let (true, Ok(partition)) = (journal.is_overdue(tp), partitions.find(tp)) {
        partition.flush();
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, journal.wait_until_flushed(tp)).await;
    }
}
