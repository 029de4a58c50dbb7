//! Lets leaders act on the time that has passed: lagging followers leave the ISR (T22), and ISR proposals without a
//! response are repeated. Also adapts the rate of copies to the latency of produce requests.

use std::sync::Arc;
use std::time::Duration;

use super::every;
use crate::partitions::Partitions;
use crate::throttles::{ProducerLoad, Throttles};

/// Number of ticks within `replica_lag_time_max`.
const LOOKS: u32 = 8;
const PERIOD_MIN: Duration = Duration::from_millis(20);
const PERIOD_MAX: Duration = Duration::from_millis(500);

pub(crate) async fn run(
    partitions: Arc<Partitions>,
    throttles: Arc<Throttles>,
    lag_time_max: Duration,
    producer_load: impl Fn() -> ProducerLoad,
) {
    let period = (lag_time_max / LOOKS).clamp(PERIOD_MIN, PERIOD_MAX);
    let mut interval = every(period);
    loop {
        interval.tick().await;
        throttles.copying.observe(producer_load());
        throttles.uploads.observe(producer_load());
        partitions.for_each_active(|partition| partition.tick()).await;
        partitions.delete_replaced_logs();
    }
}
