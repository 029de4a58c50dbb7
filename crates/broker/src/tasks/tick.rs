//! Lets leaders act on the time that has passed: lagging followers leave the ISR (T22), and ISR proposals without an
//! answer are repeated. Also adapts the rate of copies to the latency of produce requests.

use std::sync::Arc;
use std::time::Duration;

use super::{every, for_each_partition};
use crate::core::Core;
use crate::replication::ProducerLoad;

/// Number of ticks within `replica_lag_time_max`.
const LOOKS: u32 = 8;
const PERIOD_MIN: Duration = Duration::from_millis(20);
const PERIOD_MAX: Duration = Duration::from_millis(500);

pub(super) async fn run(core: Arc<Core>) {
    let period = (core.config.replica_lag_time_max() / LOOKS).clamp(PERIOD_MIN, PERIOD_MAX);
    let mut interval = every(period);
    loop {
        interval.tick().await;
        core.copying.observe(producer_load(&core));
        for_each_partition(&core, |partition| partition.tick()).await;
        core.partitions.delete_replaced_logs();
    }
}

fn producer_load(core: &Core) -> ProducerLoad {
    let metrics = core.partitions.metrics();
    ProducerLoad {
        answered: metrics.produce_took.count(),
        took_micros: metrics.produce_took.sum_micros(),
        latencies: metrics.produce_took.counts(),
        is_waiting: core.produce_budget.used() > 0,
        appended_bytes: metrics.topics.bytes_in(),
    }
}
