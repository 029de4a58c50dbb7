//! Deletes old records as the topics' retention says, and forgets producers that have stopped writing.

use std::sync::Arc;
use std::time::Duration;

use highwater_types::TimestampMs;

use super::every;
use crate::clock::Clock;
use crate::partitions::{Partitions, Turn};

const PRODUCERS_INTERVAL: Duration = Duration::from_secs(3600);

pub(crate) async fn run(partitions: Arc<Partitions>, clock: Clock, period: Duration) {
    let mut interval = every(period);
    let mut producers = every(PRODUCERS_INTERVAL);
    loop {
        tokio::select! {
            biased;
            _ = producers.tick() => {
                let now = clock.now();
                let wall = clock.expiry_time();
                partitions.for_each(|partition| partition.expire_producers(now, wall)).await;
            }
            _ = interval.tick() => delete_expired(&partitions, clock.expiry_time()).await,
        }
    }
}

async fn delete_expired(partitions: &Partitions, now: TimestampMs) {
    let mut plans = Vec::new();
    partitions
        .for_each(|partition| plans.extend(partition.plan_retention(now).map(|plan| (partition.tp(), plan))))
        .await;
    if plans.is_empty() || !partitions.confirm_deletion().await {
        return;
    }
    let waiting = plans.iter().filter(|(_, plan)| plan.expired.waits_for_queues());
    let queue_starts = partitions.find_queue_starts(waiting.map(|(tp, _)| tp.topic).collect()).await;
    let mut turn = Turn::default();
    for (tp, plan) in plans {
        turn.count_partition().await;
        if let Ok(partition) = partitions.find(tp) {
            partition.delete_expired(&plan, partitions.deletable_end(tp, plan.expired, queue_starts.as_ref()));
        }
    }
}
