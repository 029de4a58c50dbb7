//! Measures the delays of this broker's disks and CPU. A broker that is much slower than the others gives up its roles.

use std::sync::Arc;
use std::time::Duration;

use highwater_replica::Partitions;
use tokio::time::{Instant, sleep_until};

use crate::controller_link::ClusterLink;
use crate::metrics::BrokerMetrics;

const PERIOD: Duration = Duration::from_millis(200);

pub(crate) async fn run(
    partitions: Arc<Partitions>,
    link: ClusterLink,
    metrics: Arc<BrokerMetrics>,
    sync_time_max: Duration,
) {
    // The default limit is 750 ms, so the dozen waits of a transaction fit into the 15 s of the fault model.
    let limit = sync_time_max * 3 / 10;
    loop {
        let due = Instant::now() + PERIOD;
        sleep_until(due).await;
        let now = Instant::now();
        let (cpu_wait, fsync) = (now - due, partitions.oldest_sync().map_or(Duration::ZERO, |began| now - began));
        metrics.cpu_wait.record(cpu_wait);
        let is_slow = {
            let mut slowness = link.slowness();
            slowness.note_delay(cpu_wait.max(fsync), limit, now);
            slowness.is_slow()
        };
        match (partitions.set_slow(is_slow), is_slow) {
            (false, _) => {}
            (true, true) => tracing::warn!(
                ?cpu_wait, ?fsync, round_trips = ?link.slowness().round_trips(),
                "this broker is much slower than the others; they take over where enough replicas are in sync"
            ),
            (true, false) => tracing::info!("this broker is as fast as the others, and can lead again"),
        }
    }
}
