//! Deletes old records as the topics' retention says, and forgets producers that have stopped writing.

use std::sync::Arc;
use std::time::Duration;

use super::every;
use crate::clock::Clock;
use crate::partitions::Partitions;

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
            _ = interval.tick() => {
                let now = clock.expiry_time();
                partitions.for_each(|partition| partition.apply_retention(now)).await;
            }
        }
    }
}
