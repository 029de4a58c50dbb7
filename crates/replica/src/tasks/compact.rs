//! Compacts the logs of compacted topics, one after the other. Overdue logs come first, then those with the largest
//! share of records to clean.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use highwater_storage::{CompactionError, CompactionNeed};
use highwater_types::{TimestampMs, TopicPartition};

use super::every;
use crate::clock::Clock;
use crate::metrics::ReplicaMetrics;
use crate::partition::Partition;
use crate::partitions::Partitions;
use crate::throttles::Throttles;

/// Interval at which a throttled pass looks whether a repair or a deletion waits for the log's files.
const LOOK_PERIOD: Duration = Duration::from_millis(200);

pub(crate) async fn run(
    partitions: Arc<Partitions>,
    clock: Clock,
    metrics: Arc<ReplicaMetrics>,
    throttles: Arc<Throttles>,
    period: Duration,
    keys_max: usize,
) {
    let mut interval = every(period);
    loop {
        interval.tick().await;
        // A log that could not be compacted is tried again in the next round.
        let mut failed = BTreeSet::new();
        while let Some(partition) = dirtiest(&partitions, clock.expiry_time(), keys_max, &failed) {
            if !compact(&partition, &clock, keys_max, &metrics, &throttles).await {
                failed.insert(partition.tp());
            }
        }
    }
}

/// Returns the partition whose log most needs compaction, if any does.
fn dirtiest(
    partitions: &Partitions,
    now: TimestampMs,
    keys_max: usize,
    failed: &BTreeSet<TopicPartition>,
) -> Option<Arc<Partition>> {
    let partitions = partitions.all();
    let candidates = partitions.values().filter(|partition| !failed.contains(&partition.tp()));
    let due = candidates.filter_map(|partition| Some((partition, partition.compaction_due(now, keys_max)?)));
    let urgency = |need: &CompactionNeed| (need.is_overdue, need.dirty_millionths());
    due.max_by_key(|(_, need)| urgency(need)).map(|(partition, _)| Arc::clone(partition))
}

/// Runs one pass of compaction. Returns true if it has cleaned all that was due.
async fn compact(
    partition: &Partition,
    clock: &Clock,
    keys_max: usize,
    metrics: &ReplicaMetrics,
    throttles: &Throttles,
) -> bool {
    let _files = partition.lock_files().await;
    let Some(job) = partition.begin_compaction(clock.expiry_time(), keys_max) else {
        return false;
    };
    let pace = |bytes| async move {
        let is_in_the_way = async {
            while partition.log_start_for_compaction().is_some() {
                tokio::time::sleep(LOOK_PERIOD).await;
            }
        };
        tokio::select! {
            biased;
            () = throttles.compaction.begin(bytes as usize) => {}
            () = is_in_the_way => {}
        }
        partition.log_start_for_compaction()
    };
    let result = job.run(|rewritten| partition.swap_compacted(rewritten), pace).await;
    partition.finish_compaction(&result);
    let tp = partition.tp();
    match result {
        Ok(done) => {
            metrics.compacted(done.bytes_before, done.bytes_after);
            tracing::info!(
                partition = %tp, cleaned_to = %done.cleaned_to, bytes_before = done.bytes_before,
                bytes_after = done.bytes_after, segments_before = done.segments_before,
                segments_after = done.segments_after, "compacted the log"
            );
            done.is_whole
        }
        Err(error @ CompactionError::Unsettled(_)) => {
            metrics.compactions_failed.inc();
            tracing::error!(partition = %tp, %error, "compaction has left the log's directory in an unknown state");
            false
        }
        Err(error) => {
            metrics.compactions_failed.inc();
            tracing::warn!(partition = %tp, %error, "the log could not be compacted; trying again later");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_settings::BrokerSettings;
    use highwater_storage::CorruptRange;
    use highwater_storage::sim::SimDisk;
    use highwater_types::Offset;

    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, partition_of, settings, soon, three_brokers};

    #[tokio::test(start_paused = true)]
    async fn a_throttled_pass_waits_for_its_rate_but_does_not_hold_up_a_repair() {
        let settings = BrokerSettings { compaction_bytes_per_second_max: 100, ..settings(ME) };
        let mut test = TestReplicas::start_with(SimDisk::new(1), three_brokers(), &settings).await;
        let configs = [("cleanup.policy", "compact"), ("segment.bytes", "20000")];
        let tp = partition_of(test.create_topic(1, &[ME], &configs).await, 0);
        for _ in 0..10 {
            test.append(tp, Acks::All, None, batch(&[&"v".repeat(15_000)])).await.unwrap();
        }
        tokio::time::sleep(Duration::from_secs(120)).await;
        let partition = test.partition(tp);
        assert!(futures::poll!(std::pin::pin!(partition.lock_files())).is_pending(), "the pass is running");
        partition.note_corruption(CorruptRange { start: Offset::new(5), end: Offset::new(6) });
        drop(soon(partition.lock_files()).await);
    }
}
