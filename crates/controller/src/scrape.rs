//! The metrics of a controller. All values are looked up when they are asked for.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use highwater_metadata::ClusterImage;
use highwater_metrics::{Page, families as f};
use openraft::rt::WatchReceiver;
use tokio::sync::watch;

use crate::active::Role;
use crate::raft::{AppliedState, MetricsReceiver};

/// Access to a controller's metrics. It does not keep the controller running.
#[derive(Clone)]
pub struct ControllerScrape {
    pub(crate) raft: MetricsReceiver,
    pub(crate) role: watch::Receiver<Role>,
    pub(crate) applied: AppliedState,
    pub(crate) command_bytes: Arc<AtomicUsize>,
}

impl ControllerScrape {
    /// Adds all metrics to `page`.
    pub fn write(&self, page: &mut Page) {
        let is_active = matches!(*self.role.borrow(), Role::Active { .. });
        page.add(&f::CONTROLLER_ACTIVE, &[], u8::from(is_active));
        let raft = self.raft.borrow_watched().clone();
        page.add(&f::RAFT_TERM, &[], raft.current_term);
        page.add(&f::RAFT_LOG_INDEX, &[], raft.last_log_index.unwrap_or(0));
        page.add(&f::RAFT_APPLIED_INDEX, &[], raft.last_applied.map_or(0, |id| id.index));
        page.add(&f::MEMORY_USED, &["commands"], self.command_bytes.load(Ordering::Relaxed));
        write_cluster(&self.applied.image(), page);
    }
}

fn write_cluster(image: &ClusterImage, page: &mut Page) {
    page.add(&f::CONTROLLER_METADATA_VERSION, &[], image.version.get());
    page.add(&f::MEMORY_USED, &["metadata"], image.estimated_bytes());
    let fenced = image.brokers.values().filter(|broker| broker.fenced).count();
    let shutting_down = image.brokers.values().filter(|broker| !broker.fenced && broker.shutting_down).count();
    page.add(&f::CLUSTER_BROKERS, &["active"], image.brokers.len() - fenced - shutting_down);
    page.add(&f::CLUSTER_BROKERS, &["fenced"], fenced);
    page.add(&f::CLUSTER_BROKERS, &["shutting_down"], shutting_down);
    let mut partitions = 0;
    let mut offline = 0;
    let mut under_replicated = 0;
    for (_, state) in image.partitions() {
        partitions += 1;
        offline += u32::from(state.is_unavailable());
        under_replicated += u32::from(state.is_under_replicated());
    }
    page.add(&f::CLUSTER_TOPICS, &[], image.topics.len());
    page.add(&f::CLUSTER_PARTITIONS, &[], partitions);
    page.add(&f::CLUSTER_OFFLINE, &[], offline);
    page.add(&f::CLUSTER_UNDER_REPLICATED, &[], under_replicated);
}

#[cfg(test)]
mod tests {
    use highwater_metadata::{Availability, PartitionState, Record, TopicState};
    use highwater_types::{BrokerId, TopicId, TopicName};

    use super::*;

    #[test]
    fn a_partition_whose_leader_cannot_open_its_log_counts_as_offline() {
        let broker = BrokerId::new(1);
        let served =
            PartitionState { leadership: Some(broker).into(), ..PartitionState::new(vec![broker], vec![broker]) };
        let mut unopened = served.clone();
        unopened.update_condition(broker, |condition| condition.availability = Availability::Unopened);
        let topic =
            TopicState::new(TopicId::from_u128(1), TopicName::new("t").unwrap(), vec![served, unopened], [].into());
        let (mut image, mut page) = (ClusterImage::default(), Page::default());
        image.replay(&Record::TopicCreated { topic }).unwrap();
        write_cluster(&image, &mut page);
        assert!(page.to_string().contains("\nhighwater_cluster_partitions_offline 1\n"));
    }
}
