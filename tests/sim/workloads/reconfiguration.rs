//! Administration that takes nothing away from clients: cluster configs, topic configs that keep more records, and
//! elections of preferred leaders. So it can also run while the progress of clients is judged.

use std::time::Duration;

use highwater_client::{Admin, AdminError, Client, ClusterAlteration, TopicAlteration};
use highwater_testkit::history::Event;
use highwater_testkit::workloads::{PAUSE, sleep_unless_stopped};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::mix::Workload;
use super::steady::EXPIRING;
use super::{RETAINED, TABLE, Workloads};
use crate::event_log::EventLog;
use crate::rng::Rng;

/// A change is given up after this time. Its request may still arrive later.
const CHANGE_MAX: Duration = Duration::from_secs(8);
/// Longer than the retention of every workload.
const LONGER_RETENTION: Duration = Duration::from_secs(20);

/// Defaults with which every workload keeps its guarantees.
const CLUSTER_CONFIGS: [(&str, &str); 8] = [
    ("log.retention.ms", "-1"),
    ("log.retention.bytes", "1073741824"),
    ("log.roll.ms", "1000"),
    ("log.index.interval.bytes", "2048"),
    ("log.cleaner.min.compaction.lag.ms", "2000"),
    ("log.cleaner.max.compaction.lag.ms", "4000"),
    ("message.max.bytes", "2097152"),
    ("min.insync.replicas", "2"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reconfiguration {
    SetClusterConfig(&'static str, &'static str),
    UnsetClusterConfigs,
    /// Extends or lifts the retention of the topics that have a short one, and turns compaction off.
    KeepRecords,
    ElectPreferredLeaders,
}

impl Reconfiguration {
    pub fn draw(rng: &Rng) -> Self {
        let (key, value) = rng.pick(&CLUSTER_CONFIGS);
        match rng.below(10) {
            0..5 => Self::KeepRecords,
            5..8 => Self::SetClusterConfig(key, value),
            8 => Self::UnsetClusterConfigs,
            _ => Self::ElectPreferredLeaders,
        }
    }
}

impl Workloads {
    /// Queues a change, which begins within [`PAUSE`].
    pub fn reconfigure(&self, change: Reconfiguration) {
        self.reconfigurations.borrow_mut().push(change);
    }

    /// Makes the queued changes concurrently, until the load has ended and none is left.
    pub(super) async fn run_reconfigurations(&self, client: &Client, event_log: &EventLog) {
        let mut running = JoinSet::new();
        let mut stopping = self.stop.subscribe();
        let mut goes_on = true;
        while goes_on {
            goes_on = sleep_unless_stopped(&mut stopping, PAUSE).await;
            for change in self.reconfigurations.take() {
                let (work, admin, event_log) = (self.clone(), client.admin(), event_log.clone());
                running.spawn_local(async move {
                    let result = timeout(CHANGE_MAX, Box::pin(work.apply(&admin, change))).await;
                    event_log.add(format!("{change:?}: {result:?}"));
                });
            }
        }
        running.join_all().await;
    }

    async fn apply(&self, admin: &Admin, change: Reconfiguration) -> Result<(), AdminError> {
        let alteration = ClusterAlteration::default().accept_deletion(true);
        match change {
            Reconfiguration::SetClusterConfig(key, value) => {
                admin.alter_cluster_configs(alteration.set(vec![(key.to_owned(), value.to_owned())])).await.map(drop)
            }
            Reconfiguration::UnsetClusterConfigs => {
                let keys = CLUSTER_CONFIGS.iter().map(|(key, _)| (*key).to_owned()).collect();
                admin.alter_cluster_configs(alteration.unset(keys)).await.map(drop)
            }
            Reconfiguration::KeepRecords => {
                self.extend_retention(admin, EXPIRING).await?;
                self.extend_retention(admin, RETAINED).await?;
                self.stop_compaction(admin).await
            }
            Reconfiguration::ElectPreferredLeaders => admin.elect_preferred_leaders(&[]).await.map(drop),
        }
    }

    /// A topic always gets the same new retention, so that a late request can't shorten it.
    async fn extend_retention(&self, admin: &Admin, topic: &str) -> Result<(), AdminError> {
        if self.world.metadata.newest().topic_by_name(topic).is_none() {
            return Ok(());
        }
        let unlimited = TopicAlteration::new().set("retention.bytes", "-1");
        let (alteration, age) = match self.rng(&format!("retention of {topic}")).below(3) {
            0 => (unlimited.set("retention.ms", LONGER_RETENTION.as_millis().to_string()), Some(LONGER_RETENTION)),
            1 => (unlimited.set("retention.ms", "-1"), None),
            // The cluster's default is longer than any run.
            _ => (unlimited.unset("retention.ms"), None),
        };
        admin.alter_topic(topic, alteration).await?;
        self.history.record(Event::RetentionExtended { topic: topic.into(), age });
        Ok(())
    }

    async fn stop_compaction(&self, admin: &Admin) -> Result<(), AdminError> {
        let image = self.world.metadata.newest();
        let Some(config) = image.topic_by_name(TABLE).map(|topic| topic.config()) else { return Ok(()) };
        // In a tiered run the topic is backed up, and the check of its restore expects a compacted topic.
        if self.has(Workload::Tiered) {
            return Ok(());
        }
        admin.alter_topic(TABLE, TopicAlteration::new().set("cleanup.policy", "delete")).await?;
        let tombstone_age = Duration::from_millis(config.delete_retention_ms);
        self.history.record(Event::CompactionStopped { topic: TABLE.into(), tombstone_age });
        Ok(())
    }
}
