//! Flushes the logs that pin the older half of a data directory's journal, so that it does not become full. Erases old
//! entries, so that a record which was deleted from its log does not stay in the journal.
//!
//! Each log is flushed every ten minutes by its checkpoint. So logs are overdue only if half of the journal is written
//! in less.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use highwater_storage::Journal;
use highwater_types::TopicPartition;
use tokio_util::sync::CancellationToken;

use super::every;
use crate::partitions::Partitions;

/// The number of logs that are flushed at a time. Appends to a log wait for its flush, so none is marked long before.
const FLUSHED_AT_ONCE_MAX: usize = 4;
/// Time after which the next log is flushed, if this one has failed or is being moved.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// An entry is erased one to two periods after it was written. The documented limit of 30 minutes allows for one more.
const ERASE_PERIOD: Duration = Duration::from_secs(10 * 60);

pub(crate) async fn run(partitions: Arc<Partitions>, journal: Arc<Journal>) {
    loop {
        journal.wait_until_filling().await;
        flush_overdue(&partitions, &journal).await;
    }
}

/// Erases old entries until the broker stops. It ends by itself, because a write to the journal must not be dropped.
pub(crate) async fn erase(partitions: Arc<Partitions>, journal: Arc<Journal>, stopping: CancellationToken) {
    let mut interval = every(ERASE_PERIOD);
    while !stopping.is_cancelled() {
        tokio::select! {
            biased;
            () = stopping.cancelled() => {}
            () = async {
                interval.tick().await;
                journal.expire_entries();
                flush_overdue(&partitions, &journal).await;
            } => {}
        }
        while !stopping.is_cancelled() && journal.erase_expired().await {}
    }
}

async fn flush_overdue(partitions: &Partitions, journal: &Journal) {
    let overdue = stream::iter(journal.overdue());
    overdue.for_each_concurrent(FLUSHED_AT_ONCE_MAX, |tp| flush(partitions, journal, tp)).await;
}

async fn flush(partitions: &Partitions, journal: &Journal, tp: TopicPartition) {
    if let (true, Ok(partition)) = (journal.is_overdue(tp), partitions.find(tp)) {
        partition.flush();
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, journal.wait_until_flushed(tp)).await;
    }
}

#[cfg(test)]
mod tests {
    use highwater_storage::{JOURNAL_FILE, OpenMode};

    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, partition_of};

    #[tokio::test(start_paused = true)]
    async fn a_record_leaves_a_quiet_journal_within_thirty_minutes() {
        let mut test = TestReplicas::start().await;
        let tp = partition_of(test.create_topic(1, &[ME], &[("retention.ms", "-1")]).await, 0);
        let path = test.partition(tp).dir().path().join(JOURNAL_FILE);
        let is_in_journal = || {
            let file = test.disk.mount().open(&path, OpenMode::Read).unwrap();
            file.read_at(0, 1 << 20).unwrap().windows(6).any(|bytes| bytes == b"secret")
        };
        for value in ["first", "secret"] {
            test.append(tp, Acks::All, None, batch(&[value])).await.unwrap();
        }
        assert!(is_in_journal());
        // The clock is paused, so this takes no real time.
        tokio::time::sleep(Duration::from_secs(30 * 60)).await;
        assert!(!is_in_journal());
    }
}
