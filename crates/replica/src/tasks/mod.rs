//! Background tasks that work on logs: checkpoints, retention, compaction, scrubbing, moves, and watching the disks.

pub(crate) mod checkpoint;
pub(crate) mod compact;
pub(crate) mod export_traces;
pub(crate) mod flush_new_logs;
pub(crate) mod free_journal;
pub(crate) mod limit_producers;
pub(crate) mod move_logs;
pub(crate) mod remember_metadata;
pub(crate) mod retain;
pub(crate) mod scrub;
pub(crate) mod tick;
pub(crate) mod watch_storage;
pub(crate) mod watch_syncs;

use std::time::Duration;

use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The background tasks of one broker. Cheap to clone.
#[derive(Clone, Default)]
pub struct Tasks {
    pub tracker: TaskTracker,
    /// Cancelled when the broker stops. Streams then accept no more requests, and end soon.
    pub stopping: CancellationToken,
}

impl Tasks {
    /// Runs `work` until it ends or the broker stops.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(work));
    }

    /// With a trait object, tokio's task is not compiled again for each kind of work.
    fn spawn_boxed(&self, work: futures::future::BoxFuture<'static, ()>) {
        let stop = self.stopping.clone().cancelled_owned();
        self.tracker.spawn(async move {
            tokio::select! {
                biased;
                () = stop => {}
                () = work => {}
            }
        });
    }

    /// Stops all tasks, and waits until they have ended.
    pub async fn stop(&self) {
        self.stopping.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}

/// Returns an interval whose first tick comes after `period`.
pub fn every(period: Duration) -> tokio::time::Interval {
    let period = period.max(Duration::from_millis(1));
    // The first tick is delayed, because the broker is busy when it starts.
    let mut interval = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
