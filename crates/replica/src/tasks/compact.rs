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
use crate::partition::{CompactionPlan, Partition};
use crate::partitions::Partitions;
use crate::throttles::Throttles;

/// Interval at which a throttled or paused pass looks whether it is in the way of other work on the log's files.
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
            let plan = partition.plan_compaction(clock.expiry_time(), keys_max);
            if !partitions.confirm_deletion().await {
                break;
            }
            if !compact(&partition, &plan, &metrics, &throttles).await {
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
    plan: &CompactionPlan,
    metrics: &ReplicaMetrics,
    throttles: &Throttles,
) -> bool {
    let Some(_files) = partition.try_lock_files() else { return false };
    let Some((mut job, limits)) = partition.begin_compaction(plan) else {
        return false;
    };
    job.count_keys_in(Arc::clone(&metrics.compaction_keys));
    let pace = |bytes| async move {
        let may_go_on = async {
            throttles.compaction.begin(bytes as usize).await;
            // If a snapshot ended the pass, a log with frequent snapshots would never be compacted.
            while partition.is_compaction_paused() {
                tokio::time::sleep(LOOK_PERIOD).await;
            }
        };
        let is_in_the_way = async {
            while partition.log_start_for_compaction().is_some() {
                tokio::time::sleep(LOOK_PERIOD).await;
            }
        };
        tokio::select! {
            biased;
            () = may_go_on => {}
            () = is_in_the_way => {}
        }
        partition.log_start_for_compaction()
    };
    let result = job.run(|rewritten| partition.swap_compacted(rewritten, &limits), pace).await;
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
    use highwater_storage::sim::SimDisk;
    use highwater_storage::{CompactionJob, CompactionLimits, CorruptRange};
    use highwater_types::Offset;
    use tokio::time::sleep;

    use super::*;
    use crate::partition::Acks;
    use crate::testing::{ME, TestReplicas, batch, broker, eventually, partition_of, settings, soon, three_brokers};

    /// Returns a partition in the middle of a pass that takes most of an hour.
    async fn begin_throttled_pass() -> (TestReplicas, Arc<Partition>) {
        let settings = BrokerSettings { compaction_bytes_per_second_max: 100, ..settings(ME) };
        let mut test = TestReplicas::start_with(SimDisk::new(1), three_brokers(), &settings).await;
        let configs = [("cleanup.policy", "compact"), ("segment.bytes", "20000"), ("backup.enable", "true")];
        let tp = partition_of(test.create_topic(1, &[ME], &configs).await, 0);
        for _ in 0..10 {
            test.append(tp, Acks::All, None, batch(&[&"v".repeat(15_000)])).await.unwrap();
        }
        sleep(Duration::from_secs(120)).await;
        let partition = test.partition(tp);
        assert!(is_running(&partition));
        (test, partition)
    }

    fn is_running(partition: &Partition) -> bool {
        partition.try_lock_files().is_none()
    }

    #[tokio::test(start_paused = true)]
    async fn a_throttled_pass_ends_when_its_log_needs_a_repair() {
        let (_test, partition) = begin_throttled_pass().await;
        partition.note_corruption(CorruptRange { start: Offset::new(5), end: Offset::new(6) });
        eventually(|| !is_running(&partition)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_throttled_pass_yields_to_whoever_waits_for_the_files() {
        let (_test, partition) = begin_throttled_pass().await;
        drop(soon(partition.lock_files()).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pass_that_may_remove_tombstones_replaces_nothing_once_a_replica_is_added() {
        let (mut test, partition) = begin_throttled_pass().await;
        // This ends the task's pass, and keeps it from beginning another one.
        let _files = soon(partition.lock_files()).await;
        let begin = || partition.begin_compaction(&partition.plan_compaction(TimestampMs::new(2_000), 100)).unwrap();
        let replaces = async |(job, limits): (CompactionJob, CompactionLimits)| {
            let swap = |rewritten| partition.swap_compacted(rewritten, &limits);
            job.run(swap, |_| std::future::ready(Some(Offset::ZERO))).await.unwrap().is_whole
        };
        let pass = begin();
        test.change(partition.tp(), |state| state.replicas.push(broker(2))).await;
        assert!(!replaces(pass).await);
        assert!(replaces(begin()).await, "a pass that keeps tombstones completes");
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_does_not_wait_for_a_pass_which_continues_afterwards() {
        let (test, partition) = begin_throttled_pass().await;
        let size = || partition.replica_size().unwrap().bytes;
        let reader = partition.begin_snapshot().unwrap();
        let before = size();
        test.throttles.compaction.set_bound("broker.compaction_bytes_per_second_max", None);
        sleep(Duration::from_secs(60)).await;
        assert_eq!((size(), is_running(&partition)), (before, true));
        drop(reader);
        eventually(|| size() < before).await;
    }
}
