//! The configs of the whole cluster: defaults for topics, automatic creation of topics, and the log level.

use std::time::Duration;

use highwater_proto::v1::cluster_configs_client::ClusterConfigsClient;
use highwater_proto::{MESSAGE_SIZE_MAX, Wire, convert, v1};
use highwater_types::TimestampMs;

use crate::setters::setters;
use crate::{Admin, AdminError};

/// A config of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterConfigEntry {
    /// The config's name, which is that of Kafka's broker config.
    pub key: String,
    /// The value in force.
    pub value: String,
    /// True if the value is set for the cluster. False if it is the default, or a setting of the broker that has
    /// responded.
    pub overridden: bool,
    /// A description of the config.
    pub help: String,
    /// The time at which the value reverts. Only `log.level` does.
    pub reverts_at: Option<TimestampMs>,
}

/// Changes of cluster configs, for [`Admin::alter_cluster_configs`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ClusterAlteration {
    /// The names and values of the configs to set.
    pub set: Vec<(String, String)>,
    /// The configs that go back to their defaults.
    pub unset: Vec<String>,
    /// Allows a change that can delete records, such as a shorter default retention.
    pub accept_deletion: bool,
    /// Returns the same result, and changes nothing.
    pub validate_only: bool,
    /// The time after which `log.level` reverts, at most a day. `None`: 15 minutes.
    pub revert_after: Option<Duration>,
}

setters!(ClusterAlteration {
    set: Vec<(String, String)>,
    unset: Vec<String>,
    accept_deletion: bool,
    validate_only: bool,
    revert_after: Option<Duration>,
});

/// A topic that gets other defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AffectedTopic {
    /// The topic's name.
    pub name: String,
    /// True if the new configs can delete records that the old ones keep.
    pub may_lose_records: bool,
}

convert! { ClusterConfigEntry = v1::ClusterConfigEntry { key, value, overridden, help, reverts_at: reverts_at_ms } }

convert! { AffectedTopic = v1::AffectedTopic { name, may_lose_records } }

impl Admin {
    /// Returns all cluster configs by name. Needs the permission `DescribeConfigs` on the cluster.
    pub async fn describe_cluster_configs(&self) -> Result<Vec<ClusterConfigEntry>, AdminError> {
        let send = |channel| async move {
            ClusterConfigsClient::new(channel).describe_cluster_configs(v1::DescribeClusterConfigsRequest {}).await
        };
        Ok(Wire::from_wire(self.call_read_only("describe the cluster configs", send).await?.configs))
    }

    /// Applies all changes or none, and returns the affected topics by name. Needs the permission `AlterConfigs` on the
    /// cluster. Fails with `InvalidConfig` for a wrong name or value, and for a deletion that is not accepted.
    pub async fn alter_cluster_configs(&self, change: ClusterAlteration) -> Result<Vec<AffectedTopic>, AdminError> {
        let request = &v1::AlterClusterConfigsRequest {
            set: change.set.into_iter().collect(),
            unset: change.unset,
            accept_deletion: change.accept_deletion,
            validate_only: change.validate_only,
            revert_after_ms: change.revert_after.into_wire(),
        };
        let send = |channel| async move {
            let mut client = ClusterConfigsClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX);
            client.alter_cluster_configs(request.clone()).await
        };
        Ok(Wire::from_wire(self.call_change("alter the cluster configs", send).await?.topics))
    }
}
