//! Descriptions of the cluster, its partitions and configs.

use highwater_proto::v1;
use highwater_types::{ControllerId, HostPort, MetadataVersion};
use highwater_views::ConfigEntry;

use crate::metadata::{BrokerMetadata, broker_from_wire};

/// Changes of an existing topic.
#[derive(Debug, Clone, Default)]
pub struct TopicAlteration {
    set: Vec<(String, String)>,
    unset: Vec<String>,
    partitions: u32,
}

impl TopicAlteration {
    /// Creates an empty change.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a config to this value.
    #[must_use]
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.set.push((key.into(), value.into()));
        self
    }

    /// Sets a config back to its default.
    #[must_use]
    pub fn unset(mut self, key: impl Into<String>) -> Self {
        self.unset.push(key.into());
        self
    }

    /// Sets a higher number of partitions. Records may then go to another partition than earlier records with the same
    /// key.
    #[must_use]
    pub fn partitions(mut self, count: u32) -> Self {
        self.partitions = count;
        self
    }

    pub(crate) fn into_wire(self, name: &str) -> v1::AlterTopicRequest {
        v1::AlterTopicRequest {
            name: name.to_owned(),
            set_configs: self.set.into_iter().collect(),
            unset_configs: self.unset,
            partitions: self.partitions,
            ..v1::AlterTopicRequest::default()
        }
    }
}

/// A config of a topic.
pub type TopicConfigEntry = ConfigEntry;

/// The nodes of a cluster, and the state of its partitions as a whole.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterDescription {
    /// The cluster's id.
    pub cluster_id: String,
    /// The version of the cluster's metadata.
    pub metadata_version: MetadataVersion,
    /// All registered brokers.
    pub brokers: Vec<BrokerMetadata>,
    /// All controllers.
    pub controllers: Vec<ControllerDescription>,
    /// The controller that leads the quorum. `None` while there is none.
    pub active_controller: Option<ControllerId>,
    /// The number of topics.
    pub topics: u32,
    /// The number of partitions.
    pub partitions: u32,
    /// The number of partitions with replicas that are not in sync.
    pub under_replicated_partitions: u32,
    /// The number of partitions without a leader.
    pub offline_partitions: u32,
}

/// A controller of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ControllerDescription {
    /// The controller's id.
    pub id: ControllerId,
    /// The address at which the controller listens, if known.
    pub address: Option<HostPort>,
    /// True if the controller is a voter of the quorum.
    pub voter: bool,
    /// The index of the last Raft log entry that this controller is known to have, as the active controller sees it. 0
    /// if unknown.
    pub matched_index: u64,
}

impl From<v1::DescribeClusterResponse> for ClusterDescription {
    fn from(wire: v1::DescribeClusterResponse) -> Self {
        let controllers = wire.controllers.into_iter().map(|controller| ControllerDescription {
            id: ControllerId::new(controller.controller_id),
            address: controller.endpoint.and_then(|endpoint| HostPort::try_from(endpoint).ok()),
            voter: controller.voter,
            matched_index: controller.matched_index,
        });
        Self {
            cluster_id: wire.cluster_id,
            metadata_version: MetadataVersion::new(wire.metadata_version),
            brokers: wire.brokers.iter().filter_map(broker_from_wire).collect(),
            controllers: controllers.collect(),
            active_controller: wire.active_controller.map(ControllerId::new),
            topics: wire.topics,
            partitions: wire.partitions,
            under_replicated_partitions: wire.under_replicated_partitions,
            offline_partitions: wire.offline_partitions,
        }
    }
}
