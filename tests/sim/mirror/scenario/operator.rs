//! The life of a standby: operators change both clusters, the source deletes records, and the target's disks fill up.

use std::time::Duration;

use highwater_client::IsolationLevel::{ReadCommitted, ReadUncommitted};
use highwater_client::{AclFilter, MirrorAlteration, Permission, TopicAlteration};
use highwater_testkit::workloads::{BackgroundTask, Fallible, retry};
use tokio::time::{Instant, sleep};

use super::super::faults::{Fault, Scope};
use super::super::logs::{self, ORDERS, Origin, PARTITIONS};
use super::{MIRROR, Scenario, partitions_of, stop, wait_until};
use crate::workloads::PATIENCE;

impl Scenario {
    /// Changes the mirror and both clusters for a while. No change may harm the copy, whether it takes effect or not.
    pub(super) async fn administer(&self, lasts: Duration) {
        let until = Instant::now() + lasts;
        let (source, target) = (self.source.admin(), self.target.admin());
        while Instant::now() < until {
            sleep(self.rng.millis(200..1_500)).await;
            let number = self.rng.below(1000);
            let (what, result) = match self.rng.below(5) {
                0 => ("the rate limit", target.set_mirror_rate(MIRROR, Some(100_000 + number)).await),
                1 => {
                    let patterns = MirrorAlteration::default().exclude(Some(format!("other-{number}")));
                    ("the patterns", target.alter_mirror(MIRROR, patterns).await)
                }
                2 => {
                    let configs = TopicAlteration::new().set("segment.ms", (500 + number).to_string());
                    ("a config at the source", source.alter_topic(ORDERS, configs).await.map(drop))
                }
                3 => ("the source's leaders", source.elect_preferred_leaders(&[]).await.map(drop)),
                _ => ("the target's leaders", target.elect_preferred_leaders(&[]).await.map(drop)),
            };
            self.event_log.add(format!("an operator changes {what}: {:?}", result.map_err(|error| error.to_string())));
        }
    }

    /// Does what the runbook says about a fence that has arrived after its cut-over failed. A fence that the mirror
    /// does not report stays, so that the run fails.
    pub(super) async fn delete_reported_fences(&self) -> Fallible<()> {
        // The operator's own request must not be late as well.
        self.wait_for_health(&self.clusters.source).await?;
        let (source, target) = (self.source.admin(), self.target.admin());
        let topics = retry(PATIENCE, || target.describe_mirror(MIRROR)).await?.topics;
        for status in topics.into_iter().filter(|status| status.is_fenced && status.cut_over_failure.is_some()) {
            let (name, permission) = (Some(status.topic.clone()), Some(Permission::Deny));
            let fence = [AclFilter { name, permission, ..AclFilter::default() }];
            retry(PATIENCE, || source.delete_acls(&fence)).await?;
            self.event_log.add(format!("an operator has deleted the late fence of {}", status.topic));
        }
        Ok(())
    }

    /// The target must follow the source's deletions even while it can't append, and must catch up afterwards.
    pub(super) async fn stay_standby(&self, writers: [BackgroundTask; 2]) -> Fallible<()> {
        let target = &self.clusters.target;
        self.wait_for_health(target).await?;
        self.catch_up().await?;
        let full = Fault::FullDisks(target.brokers());
        self.faults.begin(&full);
        sleep(self.rng.millis(1_000..3_000)).await;
        let copied_to = logs::ends(&self.target, ReadUncommitted).await?;
        self.purge_source().await?;
        let source_starts = logs::starts(&self.source).await?;
        wait_until("the full disks have deleted what the source has deleted", async || {
            let starts = logs::starts(&self.target).await?;
            Ok(partitions_of(ORDERS).iter().all(|one| starts[one] >= source_starts[one].min(copied_to[one])))
        })
        .await?;
        self.faults.end(&full);
        self.faults.inject_random(Scope::Both, self.rng.millis(0..5_000));
        for _ in 0..3 {
            sleep(self.rng.millis(200..2_000)).await;
            self.purge_source().await?;
        }
        self.wait_for_source_beyond(&logs::ends(&self.source, ReadUncommitted).await?, &PARTITIONS).await?;
        stop(writers).await?;
        self.wait_for_health(&self.clusters.source).await?;
        let start_alike = async || Ok(logs::starts(&self.source).await? == logs::starts(&self.target).await?);
        wait_until("both logs start at the same offsets", start_alike).await?;
        self.compare_idle(&PARTITIONS, true).await?;
        // No transaction may stay open at the target.
        self.cut_over().await?;
        let writers = self.start_writers(Origin::Target);
        self.wait_for_writes(Origin::Target).await?;
        stop(writers).await?;
        let is_stable = async || {
            Ok(logs::ends(&self.target, ReadCommitted).await? == logs::ends(&self.target, ReadUncommitted).await?)
        };
        wait_until("no transaction is open at the target", is_stable).await
    }

    /// Deletes the source's records up to the last stable offset, as Kafka Streams does, or up to the end, as retention
    /// may.
    async fn purge_source(&self) -> Fallible<()> {
        let ends = logs::ends(&self.source, self.rng.pick(&[ReadCommitted, ReadUncommitted])).await?;
        let admin = self.source.admin();
        for partition in partitions_of(ORDERS) {
            retry(PATIENCE, || admin.delete_records(ORDERS, partition.id(), Some(ends[&partition]))).await?;
        }
        self.event_log.add(format!("the source has deleted the records of {ORDERS}"));
        Ok(())
    }
}
