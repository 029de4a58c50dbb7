//! Background tasks of a broker. Each ends when the broker stops.

mod carry_proposals;
mod checkpoint;
mod compact;
mod confirm_moves;
mod export_traces;
mod follow_access;
mod follow_metadata;
mod measure;
mod move_logs;
mod remember_metadata;
mod report_disks;
mod report_traffic;
mod retain;
mod tick;
mod watch_storage;
mod watch_syncs;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use tokio_util::task::TaskTracker;

use crate::controller_link::ClusterLink;
use crate::coordinator::Coordinators;
use crate::core::Core;
use crate::partition::{IsrProposal, Partition};
use crate::requests::OtherBrokers;

/// Number of partitions that a task works on before it lets other tasks run.
const PARTITIONS_PER_TURN: usize = 32;

/// Starts all tasks.
pub(crate) fn start(
    tracker: &TaskTracker,
    core: &Arc<Core>,
    link: &ClusterLink,
    proposals: mpsc::UnboundedReceiver<IsrProposal>,
) {
    let stop = || core.stopping.clone().cancelled_owned();
    tracker.spawn(run_until(stop(), follow_metadata::run(Arc::clone(core), link.clone())));
    tracker.spawn(run_until(stop(), follow_access::run(Arc::clone(core))));
    tracker.spawn(run_until(stop(), carry_proposals::run(Arc::clone(core), link.clone(), proposals)));
    tracker.spawn(run_until(stop(), report_disks::run(Arc::clone(core), link.clone())));
    tracker.spawn(run_until(stop(), report_traffic::run(Arc::clone(core), link.clone())));
    start_without_cluster(tracker, core);
}

/// Starts the tasks that need no controller.
pub(crate) fn start_without_cluster(tracker: &TaskTracker, core: &Arc<Core>) {
    let stop = || core.stopping.clone().cancelled_owned();
    tracker.spawn(run_until(stop(), checkpoint::run(Arc::clone(core))));
    tracker.spawn(run_until(stop(), retain::run(Arc::clone(core))));
    tracker.spawn(run_until(stop(), compact::run(Arc::clone(core))));
    tracker.spawn(run_until(stop(), move_logs::run(Arc::clone(core))));
    tracker.spawn(run_until(stop(), tick::run(Arc::clone(core))));
    tracker.spawn(run_until(stop(), watch_storage::run(Arc::clone(core))));
    tracker.spawn(run_until(stop(), watch_syncs::run(Arc::clone(core))));
    tracker.spawn(run_until(stop(), remember_metadata::run(Arc::clone(core))));
    if let Some(tracer) = core.partitions.tracer() {
        tracker.spawn(run_until(stop(), export_traces::run(Arc::clone(core), Arc::clone(tracer))));
    }
    tracker.spawn(run_until(stop(), measure::run(Arc::clone(core))));
}

/// Starts the task that deletes the logs of partitions that have moved away.
pub(crate) fn start_confirming_moves(tracker: &TaskTracker, core: &Core, others: Arc<dyn OtherBrokers>) {
    let stop = core.stopping.clone().cancelled_owned();
    tracker.spawn(run_until(stop, confirm_moves::run(Arc::clone(&core.partitions), others)));
}

/// Starts the task that samples the lag of the groups that this broker coordinates.
pub(crate) fn start_lag_samples(tracker: &TaskTracker, core: &Arc<Core>, coordinators: &Arc<Coordinators>) {
    let stop = core.stopping.clone().cancelled_owned();
    tracker.spawn(run_until(stop, measure::run_for_lags(Arc::clone(core), Arc::clone(coordinators))));
}

/// Runs `work` until `stop` resolves.
async fn run_until(stop: impl Future<Output = ()>, work: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        () = stop => {}
        () = work => {}
    }
}

/// Returns an interval whose first tick comes after `period`.
fn every(period: Duration) -> tokio::time::Interval {
    let period = period.max(Duration::from_millis(1));
    // The first tick is delayed, because the broker is busy when it starts.
    let mut interval = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// Calls `work` for each partition, and lets other tasks run in between.
pub(crate) async fn for_each_partition(core: &Core, mut work: impl FnMut(&Partition)) {
    let partitions = core.partitions.all();
    for (count, partition) in partitions.values().enumerate() {
        if count % PARTITIONS_PER_TURN == PARTITIONS_PER_TURN - 1 {
            tokio::task::yield_now().await;
        }
        work(partition);
    }
}
