//! Applies the cluster's metadata to the assignment, starts a fetcher for each broker that is read from, looks up
//! positions, and warns of stalled partitions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::AdminError;
use crate::consumer::StartAt;
use crate::consumer::assignment::{LookupTarget, PositionLookup};
use crate::consumer::shared::ConsumerShared;
use crate::consumer::start::{self, StartPoint};
use crate::consumer::tasks::fetch::Fetcher;

/// A shorter stall is not logged, because a failover can take this long.
const STALL_WARNING_TIME: Duration = Duration::from_secs(5);
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reports to the consumer that its supervisor has ended early. It does when its tokio runtime ends, and the fetchers
/// with it.
struct RuntimeEndGuard(Arc<ConsumerShared>);

impl Drop for RuntimeEndGuard {
    fn drop(&mut self) {
        if !*self.0.done.borrow() {
            self.0.runtime_ended.store(true, Ordering::Release);
            self.0.arrived.notify_one();
        }
    }
}

/// Starts the supervisor. The guard is created here, because a runtime can end before it has polled the task.
pub(crate) fn spawn(shared: &Arc<ConsumerShared>) {
    tokio::spawn(supervise(Arc::clone(shared), RuntimeEndGuard(Arc::clone(shared))));
}

/// Runs until the consumer is dropped. Its fetchers end with it.
async fn supervise(shared: Arc<ConsumerShared>, _on_end: RuntimeEndGuard) {
    let mut image = shared.client.watch_image();
    let mut done = shared.done.subscribe();
    let mut fetchers = JoinSet::new();
    fetchers.spawn(warn_of_stalls(Arc::clone(&shared)));
    let mut lookups = JoinSet::new();
    loop {
        image.mark_unchanged();
        let now = shared.client.image();
        {
            let mut assignment = shared.lock();
            assignment.refresh(&now);
            for (id, broker) in &mut assignment.brokers {
                if !broker.fetcher_runs {
                    broker.fetcher_runs = true;
                    fetchers.spawn(Fetcher::new(Arc::clone(&shared), *id, Arc::clone(&broker.wake)).run());
                }
            }
            for lookup in assignment.take_lookups() {
                lookups.spawn(look_up_position(Arc::clone(&shared), lookup));
            }
        }
        // The new metadata may have caused an error, such as a deleted topic.
        shared.arrived.notify_one();
        tokio::select! {
            biased;
            _ = done.wait_for(|done| *done) => return,
            _ = image.changed() => {}
            () = shared.attention.notified() => {}
            Some(_) = lookups.join_next() => {}
        }
    }
}

/// Logs the stalls that last, until the task is aborted. The client limits the rate of these warnings.
async fn warn_of_stalls(shared: Arc<ConsumerShared>) {
    loop {
        sleep(STALL_CHECK_INTERVAL).await;
        let stalls: Vec<_> =
            shared.lock().stalled().filter(|stall| stall.since.elapsed() >= STALL_WARNING_TIME).cloned().collect();
        for stall in stalls {
            let what = format!("read {}-{} at offset {}", stall.topic, stall.partition, stall.offset);
            shared.client.rejection_log.warn(&AdminError::new(what, stall.code, stall.message));
        }
    }
}

/// Looks up where the partition goes on.
async fn look_up_position(shared: Arc<ConsumerShared>, lookup: PositionLookup) {
    let image = shared.client.image();
    let at = match lookup.target {
        LookupTarget::Start(at) => at,
        LookupTarget::Age(age) => StartAt::Timestamp(start::time_before_now(&shared.client, age)),
    };
    let found = match StartPoint::find(&image, lookup.id, &lookup.topic, at) {
        Some(point) => start::find_position(&shared.client, shared.config.isolation, point).await,
        None => Err(start::unknown_topic(&shared.client, lookup.topic.as_str())),
    };
    shared.lock().on_position_found(&lookup, found, Instant::now(), &*shared.client.env.entropy);
    // The look-up may have failed for good.
    shared.arrived.notify_one();
}
