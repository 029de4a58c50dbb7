//! The health of a cluster: which nodes respond, how much disk space there is, and which problems there are.

use std::time::Duration;

use highwater_proto::{Wire, convert, v1};
use highwater_types::{BrokerId, ControllerId};
use highwater_views::{BrokerStatus, DataDirCheck};

use crate::AdminError;
use crate::admin::{Admin, ClusterDescription, admin_client};

/// The health of a cluster, after every node was asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterCheck {
    /// The cluster's description.
    pub cluster: ClusterDescription,
    /// The problems in words, the worst first. Empty if all is well.
    pub problems: Vec<String>,
    /// In the order of [`ClusterDescription::controllers`].
    pub controllers: Vec<ControllerCheck>,
    /// All brokers, by id.
    pub brokers: Vec<BrokerCheck>,
}

/// The health of a controller.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ControllerCheck {
    /// The controller.
    pub id: ControllerId,
    /// True if the controller does not respond.
    pub is_unreachable: bool,
    /// The time for which it has not responded to the other controllers. `None` if it responds, or if that is not
    /// known.
    pub unreachable_for: Option<Duration>,
}

/// A broker and its disks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerCheck {
    /// The broker.
    pub id: BrokerId,
    /// The broker's state.
    pub status: BrokerStatus,
    /// The time for which the broker has been in this state. `None` if that is not known.
    pub status_for: Option<Duration>,
    /// True if an operator has drained the broker: see [`Admin::set_broker_drained`].
    pub is_drained: bool,
    /// The broker's data directories. Empty if the broker did not respond.
    pub data_dirs: Vec<DataDirCheck>,
}

impl Admin {
    /// Asks every controller and every broker for its state. Takes about a second if some of them do not respond.
    pub async fn check_cluster(&self) -> Result<ClusterCheck, AdminError> {
        let send = |channel| async move { admin_client(channel).check_cluster(v1::CheckClusterRequest {}).await };
        self.call_read_only("check the cluster", send).await.map(ClusterCheck::from)
    }
}

convert! {
    ControllerCheck = v1::ControllerCheck { id: controller_id, is_unreachable, unreachable_for: unreachable_ms }
}

convert! {
    BrokerCheck = v1::BrokerCheck { id: broker_id, status, status_for: status_ms, is_drained: drained, data_dirs: dirs }
}

impl From<v1::CheckClusterResponse> for ClusterCheck {
    fn from(wire: v1::CheckClusterResponse) -> Self {
        Self {
            cluster: wire.cluster.unwrap_or_default().into(),
            problems: wire.problems,
            controllers: Wire::from_wire(wire.controllers),
            brokers: Wire::from_wire(wire.brokers),
        }
    }
}
