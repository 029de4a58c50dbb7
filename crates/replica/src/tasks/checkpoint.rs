//! Writes down at intervals how far each log is committed and on disk. Recovery starts there.

use std::sync::Arc;
use std::time::Duration;

use super::every;
use crate::partitions::Partitions;

pub(crate) async fn run(partitions: Arc<Partitions>, period: Duration) {
    let mut interval = every(period);
    loop {
        interval.tick().await;
        partitions.for_each(|partition| partition.checkpoint()).await;
    }
}
