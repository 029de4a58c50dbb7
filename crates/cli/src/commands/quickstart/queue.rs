//! Lets many more workers than there are partitions work through the input as an ordered queue.

use std::time::Duration;

use highwater_client::{GroupAlteration, QueueConfig};
use highwater_loadgen::{WorkTotals, Workers, WorkersConfig};

use super::{QuickstartRun, STEP_MAX};
use crate::failure::{Failure, Outcome};

pub const WORKERS: u32 = 32;
const QUEUE: &str = "quickstart-queue";
/// The workers stop after this time. An input with few keys would take long, because a key has one worker at a time.
const WORK_TIME_MAX: Duration = Duration::from_secs(4);

impl QuickstartRun {
    /// Works on the `records` of the topic, of which one in a hundred fails once. Fails if a key's order was not kept.
    pub async fn run_queue(&self, records: u64) -> Outcome<WorkTotals> {
        let configs = GroupAlteration::new().set("share.ordering", "key").set("share.auto.offset.reset", "earliest");
        self.client.admin().alter_group_configs(QUEUE, configs).await?;
        let config = WorkersConfig {
            workers: WORKERS,
            worker: QueueConfig::new(QUEUE, [&self.topic]).prefetch(64),
            work: Duration::from_millis(1),
            release_one_in: Some(100),
            stamps: None,
        };
        let mut workers = Workers::start(&self.client, &config)?;
        workers.wait_for(1, STEP_MAX).await?;
        if let Ok(finished) = tokio::time::timeout(WORK_TIME_MAX, workers.wait_for(records, STEP_MAX)).await {
            finished?;
        }
        let done = workers.stop().await?;
        match (done.records, done.out_of_order) {
            (0, _) => Err(Failure::verification(format!("the queue delivered nothing within {STEP_MAX:?}"))),
            (_, 0) => Ok(done),
            (_, count) => Err(Failure::verification(format!("the queue delivered {count} record(s) out of order"))),
        }
    }
}
